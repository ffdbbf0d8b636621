"""Real processes over IPv6: a local lakebase on `::1`, and members with the files that they get in pods."""

import http.client
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import urlsplit

import psycopg
import pytest

from lakebase_operator.addresses import IpFamily
from lakebase_operator.api.services import Services
from lakebase_operator.api.status import SafekeeperGrant
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_operator.resources.site import Port, Role
from lakebase_testing.clients import create_table
from lakebase_testing.documents import commands
from lakebase_testing.environment import environment
from lakebase_testing.local import LocalLakebase, load
from lakebase_testing.pod_proxies import IDENTITY, Member, Scene, succeeds
from lakebase_testing.postgres import value
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for

BOTH = ("::1", "127.0.0.1")
WITHOUT_IPV6 = (sys.executable, str(Path(__file__).parents[1] / "lakebase_testing" / "forbid_ipv6.py"))
ROWS = "select count(*) from acknowledged"
# `::1` as /proc/net/tcp6 has it on a little-endian machine.
PROC_LOOPBACK = "00000000000000000000000001000000"


def ask(dsn: str, statement: str) -> object:
    """Returns a statement's value, from a session of its own."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        return value(connection, statement)


def leads_to_replica(dsn: str) -> bool:
    """Whether a replica answers. An endpoint resets the sessions of a compute that it no longer leads to."""
    with suppress(psycopg.OperationalError):
        return ask(dsn, "select pg_is_in_recovery()") is True
    return False


def get(host: str, port: int, path: str) -> int:
    """Returns the status of an HTTP request. Raises: OSError."""
    with closing(http.client.HTTPConnection(host, port, timeout=30)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


def local_addresses(lakebase: LocalLakebase) -> set[str]:
    """Returns the own address of every TCP socket that a process of the lakebase has, listening or connected."""
    held: set[str] = set()
    for process in left_behind(lakebase.directory.supervisor):
        for descriptor in Path(f"/proc/{process.pid}/fd").glob("*"):
            # The descriptor may have been closed since.
            with suppress(FileNotFoundError, ProcessLookupError):
                held.add(str(descriptor.readlink()))
    rows = [line.split() for name in ("tcp", "tcp6") for line in Path("/proc/net", name).read_text().splitlines()[1:]]
    return {row[1].partition(":")[0] for row in rows if f"socket:[{row[9]}]" in held}


@pytest.mark.promise("A lakebase works on IPv6 alone")
def test_lakebase_on_ipv6_fails_over_pools_branches_sleeps_and_exports() -> None:
    """It has no socket of IPv4 at all, and keeps its address when `up` is given no option."""
    with LocalLakebase(replicas=1, up=False) as lakebase:
        lakebase.change(pooler={})
        [documented] = commands("docs/guides/ipv6.md", "On one machine")
        lakebase.up(*documented.removeprefix("lakebase up ").split(), "--ui")
        with lakebase.connect() as connection:
            create_table(connection)
            assert value(connection, "select host(inet_client_addr())") == "::1"

        with load(lakebase):
            term = lakebase.settled().term
            lakebase.command("kill", "primary")
            lakebase.wait_failover(after_term=term)
        rows = ask(lakebase.dsn(), ROWS)

        lakebase.settled()
        assert ask(lakebase.dsn(pooler=True), ROWS) == rows
        # The status counts a replica just before the read-only endpoint moves to it from the primary.
        wait_for("a replica at the read-only endpoint", lambda: leads_to_replica(lakebase.dsn(read_only=True)))
        assert ask(lakebase.branch("trial").dsn(), ROWS) == rows
        assert lakebase.command("export", str(lakebase.root / "exported")).returncode == 0
        page = urlsplit(lakebase.command("ui").stdout.strip())
        assert (page.hostname, get("::1", page.port or 0, page.path)) == ("::1", 200)
        assert local_addresses(lakebase) == {PROC_LOOPBACK}

        lakebase.change_compute(sleepAfter="5s")
        lakebase.up()
        lakebase.wait_asleep()
        assert ask(lakebase.dsn(pooler=True), ROWS) == rows
        assert urlsplit(lakebase.dsn()).hostname == "::1"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Scene]:
    """Pods of an IPv6 cluster."""
    with Scene("::1", family=IpFamily.IPV6).running() as scene:
        with scene.server.connect() as connection:
            connection.execute("create user distant password 'secret'")
        yield scene


@pytest.mark.promise("Members of an IPv6 cluster accept both address families")
@pytest.mark.parametrize("role", [Role.POOLER, Role.PROXY])
def test_pooler_and_proxy_of_an_ipv6_cluster_take_both_families(cluster: Scene, role: Role) -> None:
    """The kubelet, the operator and clients may each come by another family."""
    with Member(cluster, f"demo-{role}-0", role).running() as member:
        member.route(cluster.route)
        wait_for("it to be ready", lambda: get("::1", member.ports[Port.METRICS], "/readyz") == 200)

        for host in BOTH:
            assert member.ask("select host(inet_server_addr())", f"host={host}") == "::1"
            for port in member.ports.values():
                socket.create_connection((host, port)).close()
        if role is Role.POOLER:
            # The proxy has handed its IPv6 socket over to PgBouncer, which believes that it has one of IPv4.
            copied = member.metric("lakebase_door_copied_bytes_total")
            assert len(str(member.ask("select repeat('x', 1000000)"))) == 1_000_000
            assert member.metric("lakebase_door_copied_bytes_total") - copied < 100_000
            with pytest.raises(psycopg.OperationalError, match="login rejected"):
                member.ask(options="host=::1 user=distant")


@pytest.mark.promise("Members of an IPv6 cluster accept both address families")
def test_engine_of_an_ipv6_cluster_takes_both_families(cluster: Scene) -> None:
    """`kubectl lakebase history` calls a member at 127.0.0.1 in its pod, and Services may have another family than pods."""
    cluster.object_storage_url = f"file://{cluster.root}/objects"
    manifest = safekeeper("demo", IDENTITY, SafekeeperGrant(name="demo-sk-0", member=1), cluster)
    Path(manifest.place.data_dir).mkdir()
    file = cluster.root / "safekeeper.toml"
    file.write_text(manifest.files[file.name])
    process = Process(
        "demo-sk-0", [str(environment().lakebase), "safekeeper", "--config", str(file)], cluster.root / "log"
    )
    process.start()
    try:
        wait_for("the safekeeper", succeeds(lambda: get("::1", manifest.place.ports[Port.METRICS], "/healthz")))
        for host in BOTH:
            for port in manifest.place.ports.values():
                wait_for(f"{host} {port}", succeeds(lambda at=(host, port): socket.create_connection(at).close()))
    finally:
        print(process.log_text())
        process.kill()


@pytest.mark.promise("A dual-stack manifest works on a kernel without IPv6")
def test_dual_stack_members_serve_on_a_kernel_without_ipv6() -> None:
    """One manifest with `PreferDualStack` must suit every cluster."""
    both = {"ipFamilyPolicy": "PreferDualStack"}
    scene = Scene(services=Services.model_validate({"rw": both, "pooler": both}), family=IpFamily.IPV4)
    with scene.running():
        for role in (Role.POOLER, Role.PROXY):
            member = Member(scene, f"demo-{role}-0", role)
            member.process.wrapper = WITHOUT_IPV6
            with member.running():
                member.route(scene.route)
                wait_for("a session", succeeds(member.ask))
                with pytest.raises(ConnectionRefusedError):
                    socket.create_connection(("::1", member.ports[Port.POSTGRES]))


def test_operators_metrics_are_served_on_a_kernel_without_ipv6() -> None:
    """The kubelet's probes use this port."""
    script = """
import prometheus_client, urllib.request
from lakebase_operator.metrics import MetricsServer
server = MetricsServer(0, prometheus_client.CollectorRegistry())
server.start("metrics")
direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
print(server.server_address[0], direct.open(f"http://127.0.0.1:{server.port}/metrics").status)
"""
    assert (
        subprocess.check_output([*WITHOUT_IPV6, sys.executable, "-c", script], text=True, timeout=120)
        == "0.0.0.0 200\n"
    )


def test_up_names_a_machine_without_ipv6_and_leaves_nothing(tmp_path: Path) -> None:
    """Otherwise the message would be that no port is free."""
    line = [*WITHOUT_IPV6, sys.executable, "-m", "lakebase_operator", "local", "up", "--ipv6", f"--dir={tmp_path}/new"]

    result = subprocess.run(line, capture_output=True, text=True, check=False, timeout=120)

    assert result.returncode == 1
    assert "this machine has no address ::1" in result.stderr
    assert not (tmp_path / "new").exists()
