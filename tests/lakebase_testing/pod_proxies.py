"""Runs a pooler or a proxy as in its pod, but on loopback: the rendered files, the real PgBouncer and a stock PostgreSQL."""

import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from dataclasses import asdict, replace
from pathlib import Path

import psycopg
import pytest
from pydantic import TypeAdapter

from lakebase_operator.addresses import IpFamily
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.proxy import PoolerReport, ProxyReport, Route, Target
from lakebase_operator.api.services import Services
from lakebase_operator.api.status import Identity
from lakebase_operator.postgres.declare.declared_roles import ensure_pooler
from lakebase_operator.proxy.pgbouncer_handover import LIBRARY_VARIABLE
from lakebase_operator.resources import pg_hba
from lakebase_operator.resources import pooler_config as rendering
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Place, Port, Role
from lakebase_testing.certificates import Authority, Credentials
from lakebase_testing.environment import postgres_owner, scratch
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import Connection, StockServer, base_backup, value
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for

TOP = Path(__file__).resolve().parents[2]
IDENTITY = Identity(cluster=str(uuid.uuid4()), branch=str(uuid.uuid4()))
HBA = [
    'host all nobody, "far" 127.0.0.0 255.0.0.0 reject',
    "host all distant ::/127 reject",
    "hostssl all certified all scram-sha-256 clientcert=verify-ca",
    "host all trusted all trust",
    "hostnossl all trusted all trust",
]


def declared(has_reads: bool = False, /, **parameters: str) -> LakebaseCluster:
    """Returns a lakebase whose pooler has these parameters."""
    spec = {
        "objectStorage": {"url": "s3://bucket/demo"},
        "postgres": {"hba": HBA},
        "pooler": {"parameters": parameters, "readOnly": has_reads},
    }
    return LakebaseCluster.model_validate(
        {"apiVersion": "lakebase.dev/v1alpha1", "kind": "LakebaseCluster", "metadata": {"name": "demo"}, "spec": spec}
    )


class Scene(PodSite):
    """The site of pods, moved to loopback, with a PostgreSQL that has a compute's access rules."""

    def __init__(
        self, host: str = "127.0.0.1", services: Services | None = None, family: IpFamily | None = None
    ) -> None:
        """host: PostgreSQL's address. With a family, members listen where the pods of such a cluster do, not only on loopback."""
        super().__init__("", services, family or IpFamily.IPV4, requires_tls=True)
        self._is_confined = family is None
        self.postgres_user = postgres_owner().pw_name
        self.root = scratch("proxy")
        self.authority = Authority(self.root / "ca", IDENTITY.cluster)
        self.authority.directory.chmod(0o755)
        self.operator = self.authority.issue("operator", "operator")
        self._places: dict[str, Place] = {}
        self._read_ports: dict[str, int] = {}
        own = self.authority.issue_for_postgres("compute", "demo-0").libpq()
        directory = self.root / "postgres"
        directory.mkdir()
        files = {"ssl_ca_file": own["sslrootcert"], "ssl_cert_file": own["sslcert"], "ssl_key_file": own["sslkey"]}
        settings = {"ssl": "on", "listen_addresses": f"127.0.0.2,127.0.0.1,{host}".removesuffix(",127.0.0.1"), **files}
        self.server = StockServer.create(directory, base_backup(), settings=settings)
        # The tests' superuser. The pooler always uses TLS, so the line is not for it.
        rules = "hostnossl all postgres all trust\n" + pg_hba.hba(declared(), self)
        (self.server.data / "pg_hba.conf").write_text(rules)
        (self.server.data / "pg_ident.conf").write_text(pg_hba.ident(self, declared()))
        self.route = Route(Target("demo-0", host, self.server.port))
        self.library = self.root / "liblakebase_pgbouncer.so"
        subprocess.run([TOP / "scripts" / "pgbouncer-preload", self.library], check=True)

    @contextmanager
    def running(self) -> Generator[Scene]:
        """Runs PostgreSQL, with the pooler's role and the user `app`, until the block ends. Then removes all files."""
        self.server.start()
        try:
            with self.server.connect() as connection:
                ensure_pooler({}, connection)
                connection.execute("create user app password 'secret'")
            yield self
        finally:
            self.server.stop()
            shutil.rmtree(self.root)

    def read_pooler(self, name: str) -> tuple[int, str]:
        return self._read_ports.setdefault(name, free_port()), ""

    def place(self, name: str, role: Role) -> Place:
        if name not in self._places:
            own = self.authority.issue_for_postgres(ROLES[role].certificate, name).libpq()
            ports = {port: free_port() for port in ROLES[role].ports}
            files = own["sslcert"], own["sslkey"], own["sslrootcert"]
            place = Place("127.0.0.1", "127.0.0.1", ports, str(self.root / f"{name}.data"), *files)
            of_pod = super().place(name, role)
            listening = replace(place, listen_host=of_pod.listen_host, is_dual_stack=of_pod.is_dual_stack)
            self._places[name] = place if self._is_confined else listening
        return self._places[name]


class Member:
    """A process of `lakebase-operator door`."""

    def __init__(self, scene: Scene, name: str, role: Role, wait_seconds: int = 30, *, has_reads: bool = False) -> None:
        self._scene, self._name, self._role, self._wait_seconds = scene, name, role, wait_seconds
        self._has_reads = has_reads
        self.inner_proxy_port, self._inner_read_port = free_port(), free_port()
        self.ports = scene.place(name, role).ports
        self._first_branch_port = free_port()
        self.directory = scene.root / name
        self.directory.mkdir()
        self.declare()
        command = [sys.executable, "-m", "lakebase_operator", "door", "--config", str(self.directory / "door.toml")]
        self.process = Process(
            name, command, self.directory / "log", environment={LIBRARY_VARIABLE: str(scene.library)}
        )

    def declare(self, **parameters: str) -> None:
        """Writes the member's files."""
        render = rendering.pooler if self._role is Role.POOLER else rendering.proxy
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(rendering, "INNER_PROXY", f"127.0.0.1:{self.inner_proxy_port}")
            patch.setattr(rendering, "_INNER_READ_PROXY", f"127.0.0.1:{self._inner_read_port}")
            patch.setattr(rendering, "BRANCH_PORTS", [self._first_branch_port])
            patch.setattr(rendering, "_WAIT_SECONDS", self._wait_seconds)
            for name, text in render(
                declared(self._has_reads, **parameters), IDENTITY, self._name, self._scene
            ).files.items():
                (self.directory / "new").write_text(text)
                (self.directory / "new").replace(self.directory / name)

    @contextmanager
    def running(self) -> Generator[Member]:
        """Runs the process until the block ends."""
        self.process.start()
        try:
            wait_for("the member to answer", succeeds(self.status))
            yield self
        finally:
            if self.process.is_running:
                os.kill(self.process.pid, signal.SIGINT)
            status = self.process.wait_end()
            print(self.process.log_text())
        assert status == 0
        assert "Traceback" not in self.process.log_text()

    def call(self, method: str, path: str, body: object = None, caller: Credentials | None = None) -> ProxyReport:
        """Calls the admin port. Raises: OSError, also with the status of a refusal."""
        context = (caller or self._scene.operator).client_context()
        with closing(http.client.HTTPSConnection("127.0.0.1", self.ports[Port.ADMIN], context=context)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body))
            answer = connection.getresponse()
            content = answer.read()
        if answer.status != 200:
            raise OSError(answer.status, content)
        return TypeAdapter(ProxyReport).validate_json(content)

    def status(self, wait_ms: int = 0) -> ProxyReport:
        return self.call("GET", f"/v1/status?wait_ms={wait_ms}")

    def route(self, route: Route) -> None:
        assert self.call("PUT", "/v1/route", asdict(route)).route == route

    def pause(self, key: str) -> PoolerReport:
        return self.call("POST", "/v1/pause", {"key": key}).pooler or PoolerReport()

    def pgbouncer(self) -> PoolerReport:
        return self.status().pooler or PoolerReport()

    def page(self, path: str) -> str:
        """Returns a page of the metrics port."""
        with closing(http.client.HTTPConnection("127.0.0.1", self.ports[Port.METRICS])) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    def metric(self, name: str) -> float:
        """Returns the value of a metric that has no labels."""
        return float(self.page("/metrics").partition(f"\n{name} ")[2].split()[0])

    def dsn(self) -> str:
        return (
            f"host=127.0.0.1 port={self.ports[Port.POSTGRES]} user=app password=secret dbname=postgres sslmode=require"
        )

    def connect(self, options: str = "") -> Connection:
        return psycopg.connect(f"{self.dsn()} {options}", autocommit=True)

    def ask(self, statement: str = "select 1", options: str = "") -> object:
        """Returns a statement's value, from a session of its own."""
        with self.connect(options) as connection:
            return value(connection, statement)


def succeeds(action: Callable[[], object]) -> Callable[[], bool]:
    """Returns a condition for `wait_for`."""

    def condition() -> bool:
        try:
            action()
        except OSError, psycopg.OperationalError:
            return False
        return True

    return condition
