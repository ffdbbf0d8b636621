"""A real control plane without nodes: etcd, kube-apiserver and kube-controller-manager, as a context manager.

`scripts/kubernetes` provides the programs. `nodes.py` plays scheduler and kubelet, so no scheduler runs, and some
controllers are off.
"""

import http.client
import json
import os
import secrets
import shutil
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cached_property
from http import HTTPStatus
from types import TracebackType
from typing import Self, cast
from unittest.mock import patch

import yaml

from lakebase_operator.addresses import IpFamily
from lakebase_operator.resources.kubernetes.meta import KINDS
from lakebase_testing.environment import SAVES_CPU, Unavailable, is_root, scratch
from lakebase_testing.kubernetes import TOP, CommandFailed, Document, kubectl, wait_for
from lakebase_testing.kubernetes_operator import NAME, NAMESPACE
from lakebase_testing.ports import free_port
from lakebase_testing.process import Process
from simulated_nodes.kubeconfig import write_kubeconfig

_PROGRAMS = TOP / "scripts" / "kubernetes"
# Enough for two cores that are busy with a test run.
_START_SECONDS = 120
_ESTABLISHED_SECONDS = 60
_SERVICES = {IpFamily.IPV4: "10.96.0.0/16", IpFamily.IPV6: "fd00:10:96::/112"}
# The operator's RBAC rules come from the chart's golden file, which `tests/e2e/test_chart.py` keeps up to date.
_CHART = TOP / "tests" / "e2e" / "golden" / "chart-default.yaml"
_RIGHTS = ("ServiceAccount", "Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding", "FlowSchema")
# Go's default spends a fifth of the API server's processor time on collecting garbage. This takes up to 1 GB instead.
# With one thread, a Go program that has little to do wastes no time on waking others. Both hold for kubectl, too.
_GO = {"GOGC": "400", **({"GOMAXPROCS": "1"} if SAVES_CPU else {})}
_CONTROLLERS_OFF = (
    "node-lifecycle-controller",
    # There are no volumes, so it would keep writing warning events for every claim.
    "persistentvolume-binder-controller",
    # They write for each change of a pod, for the deprecated kind Endpoints, which the operator does not know.
    "endpoints-controller",
    "endpointslice-mirroring-controller",
)
_LOG_LINES = 20
_REQUEST_SECONDS = 120
# The API server closes a connection that has been idle for 90 s.
_IDLE_SECONDS_MAX = 30


class NotFound(CommandFailed):
    """The API server has no such object."""


class ApiServer:
    """An API server with Lakebase's CRDs and the chart's RBAC rules and FlowSchema. Entering the block sets KUBECONFIG."""

    def __init__(self, families: Sequence[IpFamily] = (IpFamily.IPV4,)) -> None:
        """Downloads the programs if they are missing. families: those of Services, the default first. Raises: Unavailable."""
        self.families = families
        self._programs = _programs()
        self._directory = scratch("api-server")
        self._port = free_port()
        self._token = secrets.token_hex()
        self._asked_at = time.monotonic()
        self._processes: list[Process] = []
        self._inside = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.callback(shutil.rmtree, self._directory)
            certificates = self._directory / "certificates"
            url = f"https://127.0.0.1:{self._port}"
            access = write_kubeconfig(self._directory / "kubeconfig", url, self._token, certificates / "apiserver.crt")
            stack.enter_context(patch.dict(os.environ))
            os.environ |= {"PATH": f"{self._programs}:{os.environ['PATH']}", "KUBECONFIG": str(access), **_GO}
            try:
                store = self._start_store(stack)
                self._start_server(stack, store)
                _install()
                # Last, because the garbage collector looks for new definitions only twice a minute.
                self._start_controllers(stack)
            except BaseException:
                print(self.report())
                raise
            self._inside = stack.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._inside.close()

    def request(self, method: str, path: str, body: object = None) -> Document:
        """Sends a request as the administrator; returns the answer. A PATCH is a merge patch. Raises: CommandFailed."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        if time.monotonic() - self._asked_at > _IDLE_SECONDS_MAX:
            self._connection.close()  # The next request opens it again.
        self._asked_at = time.monotonic()
        try:
            self._connection.request(method, path, data, headers)
            answer = self._connection.getresponse()
            text = answer.read().decode()
        except BaseException:
            # The next request would get the answer to this one.
            self._connection.close()
            raise
        if answer.status < HTTPStatus.BAD_REQUEST:
            return cast("Document", json.loads(text))
        is_status = answer.headers.get_content_type() == "application/json"
        failure = NotFound if answer.status == HTTPStatus.NOT_FOUND else CommandFailed
        raise failure(f"{method} {path}: {json.loads(text)['message'] if is_status else text}")

    @cached_property
    def _connection(self) -> http.client.HTTPSConnection:
        """One connection for all requests, because a TLS handshake costs more than most of them."""
        context = ssl.create_default_context(cafile=self._directory / "certificates" / "apiserver.crt")
        connection = http.client.HTTPSConnection("127.0.0.1", self._port, timeout=_REQUEST_SECONDS, context=context)
        self._inside.callback(connection.close)
        return connection

    def leader(self) -> str:
        """Returns the replica of the operator that holds the lease; empty if none does. Raises: CommandFailed."""
        lease = self.request("GET", KINDS["Lease"].path(NAMESPACE, NAME))
        return cast("dict[str, str]", lease["spec"]).get("holderIdentity", "")

    def wait_leader(self, name: str) -> None:
        """Waits until the replica of the operator that has this name holds the lease. Raises: AssertionError."""
        wait_for(f"{name} leads", lambda: self.leader() == name, _START_SECONDS)

    def report(self) -> str:
        """Returns the last lines of each program's log."""
        ends = {process.name: process.log_text().splitlines()[-_LOG_LINES:] for process in self._processes}
        return "\n".join(line for name, lines in ends.items() for line in (f"--- {name}", *lines))

    def _start_store(self, stack: ExitStack) -> str:
        """Starts etcd and returns its address."""
        url, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        process = self._start(
            stack,
            "etcd",
            f"--data-dir={self._directory / 'etcd'}",
            # Test data need not survive a power failure.
            "--unsafe-no-fsync",
            "--log-level=error",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls={peers}",
            f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}",
        )

        def is_healthy() -> bool:
            assert process.is_running, "etcd has ended"
            try:
                with urllib.request.urlopen(f"{url}/health", timeout=5):
                    return True
            except OSError:
                return False

        wait_for("etcd is healthy", is_healthy, _START_SECONDS)
        return url

    def _start_server(self, stack: ExitStack, store: str) -> None:
        key, tokens = self._directory / "accounts.key", self._directory / "tokens"
        subprocess.run(["openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", key], check=True)
        tokens.write_text(f'{self._token},admin,admin,"system:masters"\n')
        process = self._start(
            stack,
            "kube-apiserver",
            f"--etcd-servers={store}",
            "--bind-address=127.0.0.1",
            # It must be of the Services' first family.
            f"--advertise-address={'::1' if self.families[0] is IpFamily.IPV6 else '127.0.0.1'}",
            f"--secure-port={self._port}",
            # The API server generates a self-signed certificate in this directory.
            f"--cert-dir={self._directory / 'certificates'}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC",
            # As on OpenShift, setting an object's owner references requires permission to delete the object.
            "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-cluster-ip-range={','.join(_SERVICES[family] for family in self.families)}",
            # The API server advertises a loopback address, which is not valid in an endpoint.
            "--endpoint-reconciler-type=none",
        )

        def is_ready() -> bool:
            assert process.is_running, "kube-apiserver has ended"
            try:
                return kubectl("get", "--raw", "/readyz").strip() == "ok"
            except CommandFailed:
                return False

        wait_for("the API server is ready", is_ready, _START_SECONDS)

    def _start_controllers(self, stack: ExitStack) -> None:
        """Starts the controllers that collect garbage and create service accounts."""
        self._start(
            stack,
            "kube-controller-manager",
            f"--kubeconfig={self._directory / 'kubeconfig'}",
            f"--service-account-private-key-file={self._directory / 'accounts.key'}",
            f"--root-ca-file={self._directory / 'certificates' / 'apiserver.crt'}",
            "--secure-port=0",
            "--leader-elect=false",
            f"--controllers=*,{','.join(f'-{name}' for name in _CONTROLLERS_OFF)}",
            # A hundred lakebases leave thousands of objects to delete, and the default limit is 20 requests a second.
            "--kube-api-qps=1000",
            "--kube-api-burst=1000",
        )

    def _start(self, stack: ExitStack, program: str, *arguments: str) -> Process:
        process = Process(program, [program, *arguments], self._directory / f"{program}.log")
        self._processes.append(process)
        process.start()
        # SIGKILL, because a graceful stop waits for watches to end and the data is discarded anyway.
        stack.callback(process.kill)
        return process


def _programs() -> str:
    """Returns the directory with the Kubernetes programs. Raises: Unavailable."""
    if not is_root():
        raise Unavailable("simulated nodes have a network of their own, which needs root")
    found = subprocess.run([_PROGRAMS], stdout=subprocess.PIPE, text=True, check=False)
    if found.returncode != 0:
        raise Unavailable("there is no API server: scripts/kubernetes says why")
    return found.stdout.strip()


def _install() -> None:
    definitions = str(TOP / "crds")
    kubectl("apply", "-f", definitions)
    established = ("wait", "--for=condition=Established", f"--timeout={_ESTABLISHED_SECONDS}s", "-f", definitions)
    # Retry, because `kubectl wait` fails at once on a CRD that has no conditions yet (".status.conditions accessor
    # error").
    wait_for("the definitions are established", lambda: kubectl(*established), _ESTABLISHED_SECONDS)
    documents = cast("list[dict[str, object]]", list(yaml.safe_load_all(_CHART.read_text())))
    rights = [document for document in documents if document["kind"] in _RIGHTS]
    kubectl("create", "namespace", NAMESPACE)
    kubectl("apply", "-f", "-", text=yaml.safe_dump_all(rights))
