"""Reaches page servers for searches in the history, through `kubectl exec` in their pods."""

import asyncio
import json
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.kubernetes.kubectl import inside, kubectl
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.history.servers import OLD_RELEASE, Json, Servers
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.site import Port, Role

_ANSWER_SECONDS = 45.0
"""Longer than an admin port works on a request."""
_END_SECONDS = 2.0
_LINE_BYTES_MAX = 16 << 20


@asynccontextmanager
async def page_servers(namespace: str, name: str, status: ClusterStatus) -> AsyncGenerator[Servers]:
    """Yields the connection to the page servers of a lakebase or a branch."""
    relays: dict[str, Process] = {}

    async def post(pod: str, questions: list[Json]) -> list[Json]:
        try:
            if pod not in relays:
                relays[pod] = await _start_relay(namespace, pod)
            return await asyncio.wait_for(_exchange(relays[pod], questions), _ANSWER_SECONDS)
        except TimeoutError:
            raise CallFailed(CallProblem.TIMEOUT, f"{pod}: no answer within {_ANSWER_SECONDS:g} s") from None
        except OSError as error:
            raise CallFailed(CallProblem.OTHER, f"{pod}: {error}") from error

    try:
        yield Servers(name, status, post)
    finally:
        await asyncio.gather(*map(_end, relays.values()))


async def _start_relay(namespace: str, pod: str) -> Process:
    place = PodSite("").place(pod, Role.PAGE_SERVER)
    words = inside(namespace, pod, Role.PAGE_SERVER, "--stdin")
    words += ["lakebase", "history-relay", place.host, str(place.ports[Port.ADMIN])]
    words += [place.authority, place.certificate, place.key]
    return await asyncio.create_subprocess_exec(
        *kubectl(words), stdin=PIPE, stdout=PIPE, stderr=PIPE, limit=_LINE_BYTES_MAX
    )


async def _exchange(relay: Process, questions: list[Json]) -> list[Json]:
    """Raises: ConnectionError with what kubectl, the relay or the page server has said."""
    assert relay.stdin is not None, "it was asked for"
    assert relay.stdout is not None, "it was asked for"
    assert relay.stderr is not None, "it was asked for"
    relay.stdin.write(json.dumps(questions).encode() + b"\n")
    line = await relay.stdout.readline()
    if line.startswith(b"["):
        return json.loads(line)
    said = " ".join((line or await relay.stderr.read()).decode(errors="replace").split())
    raise ConnectionError(OLD_RELEASE if "unrecognized subcommand" in said else f"kubectl exec: {said}")


async def _end(relay: Process) -> None:
    """The relay in the pod ends with its input."""
    assert relay.stdin is not None, "it was asked for"
    relay.stdin.close()
    try:
        await asyncio.wait_for(relay.wait(), _END_SECONDS)
    except TimeoutError:
        with suppress(ProcessLookupError):
            relay.kill()
        await relay.wait()
