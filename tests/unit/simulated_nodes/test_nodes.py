"""Simulated nodes survive API errors. All pods of a test run depend on them."""

import asyncio
import base64
import subprocess
from collections import deque
from typing import cast

import pytest
from aiohttp import web

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.watch_cache import SELECTOR
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import certificate
from lakebase_testing.api_in_memory import ApiInMemory, served
from simulated_nodes.api_proxy import is_watch
from simulated_nodes.nodes import Kubelet, Nodes

# The test takes two seconds on an idle machine.
_WAIT_SECONDS = 60.0
_SHOP = "/api/v1/namespaces/shop"


class Refusing:
    """A fake API server with compute pods that are already bound to a node.

    It refuses every watch, so the nodes keep listing the pods in their initial state. It answers status updates with
    the given HTTP statuses.
    """

    def __init__(self, tls: Object, *answers: int) -> None:
        """answers: the HTTP statuses for the first status updates. 200 accepts the update."""
        self._tls = tls
        self._store = ApiInMemory()
        self._answers = deque(answers)
        self.reports: asyncio.Queue[tuple[str, object, int]] = asyncio.Queue()
        """Each status update: pod name, phase, and the HTTP status that was returned."""
        self.lists: asyncio.Queue[None] = asyncio.Queue()

    def add(self, name: str) -> None:
        """Adds a pod with its ConfigMap and certificate Secret."""
        manager, _, operator = SELECTOR.partition("=")
        labels = {manager: operator, naming.LABEL_ROLE: "compute", naming.LABEL_CLUSTER: "demo"}
        container = {"name": "compute", "image": "lakebase/engine:1"}
        pod: Object = {
            "metadata": {"name": name, "namespace": "shop", "labels": labels},
            "spec": {"nodeName": "simulated", "containers": [container]},
            "status": {"phase": "Pending"},
        }
        self._store.write(f"/api/v1/pods/{name}", pod)
        files: Object = {"compute.toml": f'writer = "{name}"\nbranch = "b"'}
        for path, data in ((f"configmaps/{name}", files), (f"secrets/{certificate(name)}", self._tls)):
            self._store.write(f"{_SHOP}/{path}", {"metadata": {}, "data": data})

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handles one request."""
        if is_watch(request.path_qs):
            return web.json_response({}, status=500)
        if request.path == "/api/v1/pods":
            self.lists.put_nowait(None)
        if request.method == "PATCH":
            status = self._answers.popleft() if self._answers else 200
            said = cast("dict[str, Object]", await request.json())
            self.reports.put_nowait((request.path.split("/")[-2], said["status"]["phase"], status))
            if status != 200:
                return web.json_response({}, status=status)
        return await self._store.answer(request)


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Object:
    """The data of a member's certificate Secret."""
    directory = tmp_path_factory.mktemp("tls")
    key, own = directory / "key", directory / "certificate"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=demo"
    subprocess.run([*command.split(), "-keyout", str(key), "-out", str(own)], check=True, capture_output=True)
    files = {"tls.crt": own, "tls.key": key, "ca.crt": own}
    return {name: base64.b64encode(file.read_bytes()).decode() for name, file in files.items()}


def test_refusals_end_neither_the_nodes_nor_what_they_report(tls: Object) -> None:
    """Regression: a single 422 for a replaced pod stopped all nodes, and the operator's API proxy with them."""

    async def whole() -> None:
        server = Refusing(tls, 422, 500, 200, 500, 200)
        async with served(server.answer) as access, asyncio.timeout(_WAIT_SECONDS):
            server.add("replaced")
            server.add("demo-0")
            api = Kubelet(access)
            nodes = Nodes(api, lambda: 0)
            running = asyncio.create_task(nodes.run())
            started = [await server.reports.get() for _ in range(3)]
            await nodes.kill("demo-0")
            ended = [await server.reports.get() for _ in range(2)]
            # The pod is still listed as Pending, which must not start it again.
            while not server.lists.empty():
                server.lists.get_nowait()
            for _ in range(2):
                await server.lists.get()

            assert started == [("replaced", "Running", 422), ("demo-0", "Running", 500), ("demo-0", "Running", 200)]
            assert ended == [("demo-0", "Failed", 500), ("demo-0", "Failed", 200)]
            assert server.reports.empty()
            assert not running.done()
            running.cancel()
            await asyncio.wait({running})
            await api.close()

    asyncio.run(whole())
