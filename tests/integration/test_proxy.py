"""A pooler and a proxy as they run in pods, with the rendered files, the real PgBouncer and a stock PostgreSQL."""

import asyncio
import os
import shutil
import signal
import socket
import struct
import threading
import uuid
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import asdict, replace
from pathlib import Path

import psycopg
import pytest

from lakebase_operator.api.pooler import PARAMETERS
from lakebase_operator.api.proxy import BranchRoute, PoolerState, ProxyReport, Route, Target
from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.proxy import console
from lakebase_operator.proxy.config import read_config
from lakebase_operator.proxy.pgbouncer_supervisor import PgBouncer
from lakebase_operator.proxy.startup_packet import PROBE, startup_packet
from lakebase_operator.resources.site import Port, Role
from lakebase_testing.certificates import Authority
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.pod_proxies import IDENTITY, Member, Scene, succeeds
from lakebase_testing.postgres import value
from lakebase_testing.process import freeze_all, thaw_all
from lakebase_testing.waiting import PATIENCE_SECONDS, hold, wait_for

COPIED = "lakebase_door_copied_bytes_total"
SLEEPING = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'"
TLS_REQUEST = struct.pack("!II", 8, 80877103)


@pytest.fixture(scope="module")
def scene() -> Iterator[Scene]:
    """The PostgreSQL of all tests. Each user's password is `secret`."""
    with Scene().running() as made:
        with made.server.connect() as connection:
            for user in ("certified", "far", "trusted", "expired valid until '2020-01-01'"):
                connection.execute(f"create user {user} password 'secret'".encode())
            connection.execute("alter user postgres password 'secret'; create table t (); grant all on t to app")
        yield made


@pytest.fixture(scope="module")
def pooler(scene: Scene) -> Iterator[Member]:
    """A pooler that serves."""
    with Member(scene, "demo-pooler-0", Role.POOLER).running() as member:
        assert member.page("/readyz") == "not ready\n"
        member.route(scene.route)
        wait_for("the pooler to be ready", lambda: member.page("/readyz") == "ok\n")
        yield member


@pytest.fixture(scope="module")
def proxy(scene: Scene) -> Iterator[Member]:
    """A proxy; each test sets its route."""
    with Member(scene, "demo-door-0", Role.PROXY).running() as member:
        yield member


def test_restarts_behind_a_pause_fail_no_client(scene: Scene, pooler: Member) -> None:
    """Neither sessions that stay, with prepared statements, nor new ones; also if the pause ends before PostgreSQL is back."""
    done, commits = threading.Event(), [0] * 4

    def work(client: int) -> None:
        while not done.is_set():
            with pooler.connect() as connection:
                while not done.is_set():
                    with connection.transaction():
                        connection.execute("insert into t default values", prepare=True)
                    commits[client] += 1
                    if client % 2:
                        break

    def wait_for_commits() -> None:
        before = list(commits)
        wait_for(
            "all clients to commit", lambda: all(clients[n].done() or commits[n] > before[n] + 1 for n in range(4))
        )

    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(work, client) for client in range(4)]
        try:
            for _ in range(3 if IS_SOAK else 1):
                wait_for_commits()
                wait_for("the pause", lambda: pooler.pause("restart").state is PoolerState.PAUSED)
                scene.server.stop()
                pooler.call("POST", "/v1/resume")
                scene.server.start()
            wait_for_commits()
        finally:
            done.set()
    assert [client.exception() for client in clients] == [None] * 4
    assert pooler.ask("select count(*) from t") == sum(commits)


def test_pause_waits_for_a_login_to_postgres(scene: Scene, pooler: Member) -> None:
    """Regression: PgBouncer took a login that the pause had cut off for a failed one, and failed the next client."""
    logging_in = "select count(*) from pg_locks where not granted"
    with scene.server.connect() as direct, pooler.connect() as first, pooler.connect() as second:
        wait_for("empty pools", lambda: pooler.pause("empty").state is PoolerState.PAUSED)
        pooler.call("POST", "/v1/resume")
        with ThreadPoolExecutor() as threads:
            with direct.transaction():
                # Every login reads this catalog.
                direct.execute("lock pg_db_role_setting")
                waiting = threads.submit(value, first, "select 1")
                wait_for("PgBouncer's login", lambda: value(direct, logging_in))
                threads.submit(pooler.pause, "login")
                wait_for("the request", lambda: pooler.pgbouncer().pause == "login")
                hold(0.1)
                assert pooler.pgbouncer().state is PoolerState.PAUSING
            wait_for("the pause", lambda: pooler.pause("login").state is PoolerState.PAUSED)
            pooler.call("POST", "/v1/resume")
            assert (value(second, "select 2"), waiting.result()) == (2, 1)
        with first.transaction():
            assert value(first, "select pg_backend_pid()") != value(second, "select pg_backend_pid()"), "pools grow"


@pytest.mark.promise("A pause of the pooler ends by itself if the operator does not end it")
def test_pause_waits_for_transactions_and_ends_by_itself(pooler: Member) -> None:
    """An operator that freezes during a switchover must not stop the clients for good."""
    with pooler.connect() as connection:
        with connection.transaction():
            assert pooler.pause("first").state is PoolerState.PAUSING
        wait_for("the pause", lambda: pooler.pause("second").state is PoolerState.PAUSED)
        assert pooler.pgbouncer().pause == "second"
        assert "\nlakebase_pooler_paused 1\n" in pooler.page("/metrics")
        assert value(connection, "select 1") == 1
    assert pooler.pgbouncer().state is PoolerState.SERVING


@pytest.mark.promise("Behind the pooler, a killed primary fails only open transactions")
def test_failover_fails_only_open_transactions(scene: Scene, pooler: Member) -> None:
    """The old primary still runs, so only the proxy can end PgBouncer's connections to it. A drain keeps only readers."""
    assert scene.route.read_write is not None
    with ThreadPoolExecutor() as threads, pooler.connect() as idle, closing(pooler.connect()) as busy:
        busy.execute("begin")
        pooler.route(Route(draining=(scene.route.read_write.member,)))
        with pytest.raises(psycopg.OperationalError):
            busy.execute("commit")
        answer = threads.submit(value, idle, "select 1")
        assert pooler.status(wait_ms=60_000).waiting
        pooler.route(scene.route)
        assert answer.result() == 1


def test_proxy_copies_no_bytes_of_pooled_queries(pooler: Member) -> None:
    """Not even on a connection that has waited for a primary. Copying in Python cost as much CPU time as PgBouncer itself."""
    route = pooler.status().route
    assert route is not None
    with ThreadPoolExecutor() as threads, pooler.connect() as connection:
        pooler.route(Route())
        before = pooler.metric(COPIED)
        answer = threads.submit(value, connection, "select 1")
        assert pooler.status(wait_ms=60_000).waiting
        pooler.route(route)
        assert answer.result() == 1
        for _ in range(100):
            assert value(connection, "select repeat('x', 10000)") == "x" * 10000
        assert pooler.metric(COPIED) - before == (len(TLS_REQUEST) + len(b"S")) * pooler.status().connections > 0

        pooler.process.freeze()
        try:
            assert threads.submit(value, connection, "select 2").result(PATIENCE_SECONDS) == 2
        finally:
            pooler.process.thaw()


@pytest.mark.parametrize("request_bytes", [1, 16 << 20])
def test_failover_ends_statements_at_a_frozen_primary(scene: Scene, pooler: Member, request_bytes: int) -> None:
    """PgBouncer waits for the answer, or for room to send. Only the proxy's descriptor of the same socket can end that."""
    with ThreadPoolExecutor() as threads, closing(pooler.connect()) as busy:
        busy.execute("begin")
        backend = int(str(value(busy, "select pg_backend_pid()")))
        frozen = freeze_all(lambda: [backend])
        try:
            statement = threads.submit(busy.execute, "select length(%b)", [bytes(request_bytes)])
            hold(0.3)
            assert not statement.done()
            pooler.route(Route())
            assert isinstance(statement.exception(PATIENCE_SECONDS), psycopg.OperationalError)
        finally:
            thaw_all(frozen)
            pooler.route(scene.route)
    assert pooler.ask() == 1


def test_clients_wait_for_a_dead_primary_that_the_route_still_names(scene: Scene, pooler: Member) -> None:
    """A PgBouncer that connected to the primary itself would be refused once, and then fail each client."""
    with ThreadPoolExecutor() as threads, pooler.connect() as first, pooler.connect() as second:
        assert value(first, "select 1") == 1
        scene.server.stop()
        try:
            wait_for("PgBouncer to close its connections", lambda: not pooler.status().connections)
            answers = [threads.submit(value, first, "select 1")]
            wait_for("PgBouncer's login", lambda: pooler.status().connections)
            answers.append(threads.submit(value, second, "select 1"))
            hold(0.3)
        finally:
            scene.server.start()
        assert [answer.result() for answer in answers] == [1, 1]


def test_handed_over_connections_leave_no_socket_behind(scene: Scene, pooler: Member) -> None:
    """The proxy has each of PgBouncer's sockets too, and a socket that it kept would keep the lakebase awake."""

    def sockets_when_paused() -> int:
        wait_for("the pause", lambda: pooler.pause("empty").state is PoolerState.PAUSED)
        wait_for("the proxy to let go", lambda: not pooler.status().connections)
        return sum(len(list(Path(f"/proc/{pid}/fd").iterdir())) for pid in pooler.process.tree())

    before = sockets_when_paused()
    pooler.call("POST", "/v1/resume")
    with ExitStack() as stack:
        for _ in range(10):
            stack.enter_context(stack.enter_context(pooler.connect()).transaction())
        assert pooler.status().connections > 10
    wait_for("the descriptors to be closed", lambda: sockets_when_paused() <= before)
    pooler.call("POST", "/v1/resume")
    with scene.server.connect() as direct:
        wait_for("the sessions to end", lambda: not value(direct, "select count(*) from pg_stat_ssl where ssl"))


@pytest.mark.parametrize("has_mailbox", [False, True])
def test_proxy_copies_for_a_pgbouncer_that_takes_no_socket(scene: Scene, pooler: Member, has_mailbox: bool) -> None:
    """As without the library, or without a free descriptor."""
    with (
        socket.create_connection(("127.0.0.1", pooler.inner_proxy_port), PATIENCE_SECONDS) as client,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as mailbox,
    ):
        if has_mailbox:
            mailbox.bind(f"\0lakebase/door/{pooler.inner_proxy_port}/{client.getsockname()[1]}")
        client.sendall(TLS_REQUEST)
        assert client.recv(1) == b"S"
        if has_mailbox:
            assert mailbox.recv(1, socket.MSG_DONTWAIT) == b"S"
        with scene.operator.client_context().wrap_socket(client, server_hostname="127.0.0.1") as session:
            session.sendall(startup_packet("app", "postgres"))
            assert session.recv(1) == b"R", "PostgreSQL asks for the password"


@pytest.mark.promise("The pooler admits nobody whom PostgreSQL would refuse")
@pytest.mark.parametrize(
    "options",
    [
        "password=wrong",
        "sslmode=disable",
        "user=postgres",
        "user=certified",
        "user=expired",
        "user=far",
        "user=trusted password=wrong",
        f"user={POOLER_ROLE}",
        "user=pgbouncer dbname=pgbouncer",
        "dbname=pgbouncer",
    ],
)
def test_pooler_keeps_out_whom_postgres_would(pooler: Member, options: str) -> None:
    """PostgreSQL sees the pooler's TLS and certificate, and would admit several of these."""
    with pytest.raises(
        psycopg.OperationalError, match=r"login rejected|authentication failed|no such user|not allowed"
    ):
        pooler.connect(options)
    assert pooler.ask(options="user=trusted") == 1


@pytest.mark.parametrize(("role", "name"), [("compute", "demo-pooler-77"), ("client", "demo-door-7")])
def test_only_poolers_look_up_passwords(scene: Scene, role: str, name: str) -> None:
    """A branch's superuser can read its compute's key, which the same authority has signed."""
    options = " ".join(f"{key}={text}" for key, text in scene.authority.issue(role, name).libpq().items())
    with pytest.raises(psycopg.OperationalError, match="certificate authentication failed"):
        psycopg.connect(f"{scene.server.dsn()} {options} user={POOLER_ROLE}")


def test_sessions_outlast_other_logins_of_their_user(scene: Scene, pooler: Member) -> None:
    """PgBouncer reconnects with the keys from a client's login. A wrong password must not spoil them; a new one replaces them."""
    with scene.server.connect() as superuser:
        superuser.execute("create user rotated password 'secret'")
        with pooler.connect("user=rotated") as connection:
            for is_changed in (False, True):
                if is_changed:
                    superuser.execute("alter user rotated password 'new'")
                assert succeeds(lambda: pooler.ask(options="user=rotated password=new"))() == is_changed
                wait_for("the pause", lambda: pooler.pause("reconnect").state is PoolerState.PAUSED)
                pooler.call("POST", "/v1/resume")
                assert value(connection, "select 1") == 1


def test_settings_are_reloaded(pooler: Member) -> None:
    """PgBouncer knows each parameter that a manifest may have, and forgets one that is removed. Sessions go on."""
    texts = {"client_tls_sslmode": "require", "server_check_query": "select 1", "server_reset_query": ""}
    every = {name: "0" if pattern == "[01]" else "100" for name, (pattern, _) in PARAMETERS.items()}
    is_plain_admitted = succeeds(lambda: pooler.ask(options="user=trusted sslmode=disable"))
    with pooler.connect() as connection:
        pooler.declare(**every | texts | {"min_pool_size": "0", "max_packet_size": "100000", "tcp_user_timeout": "0"})
        wait_for("TLS to be required", lambda: not is_plain_admitted())
        pooler.declare()
        wait_for("TLS to be optional", is_plain_admitted)
        assert value(connection, "select 1") == 1
    assert "new settings" not in pooler.process.log_text()


@pytest.mark.promise("A cancel request works through any pooler")
def test_new_pooler_waits_for_its_access_rule_and_passes_cancel_requests_on(scene: Scene, pooler: Member) -> None:
    """Regression: a pooler was ready while it refused all logins, and dropped the cancel requests of another one's clients."""
    rules = scene.server.data / "pg_hba.conf"
    complete = rules.read_text()
    with scene.server.connect() as superuser, Member(scene, "demo-pooler-4", Role.POOLER).running() as other:
        try:
            rules.write_text("".join(line for line in complete.splitlines(keepends=True) if POOLER_ROLE not in line))
            superuser.execute("select pg_reload_conf()")
            other.route(scene.route)
            wait_for("a refused login", lambda: POOLER_ROLE in other.pgbouncer().problem)
            assert (other.pgbouncer().state, other.page("/readyz")) == (PoolerState.STARTING, "not ready\n")
        finally:
            rules.write_text(complete)
            superuser.execute("select pg_reload_conf()")
        wait_for("the pooler to be ready", lambda: other.page("/readyz") == "ok\n")
        assert other.ask() == 1

        # libpq sends a cancel request to the session's own address, so a balancer stands between.
        with balancer(pooler, other) as port, ThreadPoolExecutor() as threads, pooler.connect(f"port={port}") as client:
            sleep = threads.submit(value, client, "select pg_sleep(20)")
            wait_for("the statement", lambda: value(superuser, SLEEPING))
            client.cancel_safe()
            assert isinstance(sleep.exception(), psycopg.errors.QueryCanceled)


def test_port_for_reads_spreads_drains_and_keeps_the_rules(scene: Scene) -> None:
    """The one PostgreSQL stands for two replicas, by two of its addresses. The client stays connected throughout."""
    first, second = (Target(f"demo-{n}", f"127.0.0.{n}", scene.server.port) for n in (1, 2))
    address = "select host(inet_server_addr())"
    with (
        Member(scene, "demo-pooler-5", Role.POOLER, has_reads=True).running() as member,
        ThreadPoolExecutor() as threads,
    ):
        port = f"port={scene.read_pooler('demo-pooler-5')[0]}"
        member.route(replace(scene.route, read_only=(first,)))
        wait_for("the pooler to be ready", lambda: member.page("/readyz") == "ok\n")
        for options in ("user=far", "sslmode=disable", "password=wrong", f"user={POOLER_ROLE}"):
            with pytest.raises(psycopg.OperationalError, match="FATAL"):
                member.ask(options=f"{port} {options}")

        with member.connect(port) as slow, member.connect(port) as quick, scene.server.connect() as superuser:
            with slow.transaction():
                assert value(slow, address) == first.host
                member.route(replace(scene.route, read_only=(second,), draining=(first.member,)))
                wait_for("reads at the other replica", lambda: value(quick, address) == second.host)
                assert value(slow, f"{address} from pg_sleep(0.2)") == first.host
            assert value(slow, address) == second.host
            assert len(str(value(slow, "select repeat('x', 100000)"))) > 10 * member.metric(COPIED)

            member.route(replace(scene.route, read_only=(first, second)))
            sleep = threads.submit(value, slow, "select pg_sleep(20)")
            wait_for("the statement", lambda: value(superuser, SLEEPING))
            slow.cancel_safe()
            assert isinstance(sleep.exception(), psycopg.errors.QueryCanceled)
        assert "lakebase_read_pooler_up 1" in member.page("/metrics")


@contextmanager
def balancer(*members: Member) -> Generator[int]:
    """A port that leads one connection to each member, in their order."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):  # Either side may reset its connection at the end.
            while data := source.recv(8192):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def serve() -> None:
        for member in members:
            client = sockets.enter_context(listener.accept()[0])
            server = sockets.enter_context(socket.create_connection(("127.0.0.1", member.ports[Port.POSTGRES])))
            for ends in ((client, server), (server, client)):
                threading.Thread(target=copy, args=ends, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as sockets:
        threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1]


def test_pgbouncer_is_started_again(pooler: Member) -> None:
    """The agent outlives its child."""
    _, child = pooler.process.tree()
    os.kill(child, signal.SIGKILL)
    wait_for("another PgBouncer", lambda: child not in pooler.process.tree() and succeeds(pooler.ask)())


def test_admin_port_is_for_the_operator(scene: Scene, proxy: Member) -> None:
    """Whoever sets the route gets the clients."""
    foreign = scene.authority.issue_with_subject(f"/O={uuid.uuid4()}/OU=operator/CN=operator", "foreign")
    for caller in (scene.authority.issue("compute", "demo-1"), foreign):
        with pytest.raises(OSError, match="403"):
            proxy.call("PUT", "/v1/route", {}, caller)
    with pytest.raises(OSError, match="400"):
        proxy.call("PUT", "/v1/route", {"read_write": 1})


@pytest.mark.promise("Health checks, status, down and up leave a lakebase asleep")
def test_only_logins_wake(scene: Scene, proxy: Member) -> None:
    """Health checks and probes do not count. A session that came just before the sleep goes on."""
    proxy.route(scene.route)
    with ThreadPoolExecutor(10) as threads, proxy.connect() as late:
        proxy.route(Route(is_asleep=True))
        for first in (b"", b"GET / HTTP/1.0\r\n\r\n", PROBE):
            with socket.create_connection(("127.0.0.1", proxy.ports[Port.POSTGRES])) as check:
                check.sendall(first)
                assert proxy.status(wait_ms=100).waiting == 0
        answers = [threads.submit(proxy.ask) for _ in range(10)]
        wait_for("all clients to wait", lambda: proxy.status().waiting == 10)
        proxy.route(scene.route)
        assert [answer.result() for answer in answers] == [1] * 10
        assert value(late, "select 1") == 1
    wait_for("the connections to end", lambda: proxy.status() == ProxyReport(scene.route, branches=()))


def test_proxy_waits_for_a_server_that_refuses(scene: Scene, proxy: Member) -> None:
    """A PostgreSQL that stops accepts TLS, and only then says no."""
    proxy.route(scene.route)
    with ThreadPoolExecutor() as threads:
        with scene.server.connect():
            os.kill(scene.server.process.pid, signal.SIGTERM)
            wait_for("the smart shutdown", lambda: not succeeds(lambda: scene.server.connect().close())())
            hold(0.1)  # Longer than the proxy trusts its last probe.
            answer = threads.submit(proxy.ask)
            hold(0.3)
            scene.server.stop()
        scene.server.start()
        assert answer.result() == 1


def test_relay_passes_large_values_and_cancel_requests(scene: Scene, proxy: Member) -> None:
    """The value is larger than the kernel's buffers, so the relay has to wait for the receiver."""
    proxy.route(scene.route)
    large = os.urandom(16 << 20)
    with ThreadPoolExecutor() as threads, proxy.connect() as connection:
        assert connection.execute("select %b", [large], binary=True).fetchone() == (large,)
        sleep = threads.submit(value, connection, "select pg_sleep(60)")
        wait_for("the statement to end", lambda: connection.cancel_safe() or sleep.done())
        assert isinstance(sleep.exception(), psycopg.errors.QueryCanceled)


@pytest.mark.promise("A client that cannot wake its lakebase is told why")
@pytest.mark.parametrize("role", [Role.PROXY, Role.POOLER])
def test_client_is_told_why_when_time_is_up(scene: Scene, role: Role) -> None:
    """Also within TLS, and through PgBouncer."""
    with Member(scene, f"demo-{role}-1", role, wait_seconds=1).running() as member:
        member.route(Route(is_asleep=True))
        wait_for("the member to be ready", lambda: member.page("/readyz") == "ok\n")
        with pytest.raises(
            psycopg.OperationalError, match="lakebase demo is asleep, and its operator has not answered"
        ):
            member.connect("connect_timeout=20")
        member.route(scene.route)
        wait_for("a session", succeeds(member.ask))


def test_pooler_follows_a_new_authority_and_stops_gently(scene: Scene) -> None:
    """Both ports take new certificates while a transaction is open, which SIGTERM then lets commit."""
    member = Member(scene, "demo-pooler-2", Role.POOLER)
    with member.running():
        member.route(scene.route)
    place, other = scene.place("demo-pooler-2", Role.POOLER), Authority(scene.root / "other", IDENTITY.cluster)
    fresh, operator = other.issue("client", "demo-pooler-2"), other.issue("operator", "operator")
    with member.running():
        wait_for("the earlier route to serve", succeeds(member.ask))
        with member.connect() as connection, connection.transaction():
            with (scene.authority.directory / "ca.pem").open("a") as trusted:
                trusted.write((other.directory / "ca.pem").read_text())
            with scene.server.connect() as superuser:
                superuser.execute("select pg_reload_conf()")
            shutil.copyfile(fresh.certificate, place.certificate)
            shutil.copyfile(fresh.key, place.key)
            wait_for("the admin port", succeeds(lambda: member.call("GET", "/v1/status", caller=operator)))
            verified = f"sslmode=verify-full sslrootcert={other.directory / 'ca.pem'}"
            wait_for("PgBouncer's port", succeeds(lambda: member.ask(options=verified)))
            os.kill(member.process.pid, signal.SIGTERM)
            wait_for("the pod to leave its Service", lambda: member.page("/readyz") != "ok\n")
        member.process.wait_end()


def test_a_hung_pgbouncer_is_replaced_and_the_last_pause_holds(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """One machine has no liveness probe. And the operator resumes each pause that it has not asked for."""
    monkeypatch.setattr(console, "_ANSWER_SECONDS", 0.5)
    member = Member(scene, "demo-pooler-3", Role.POOLER)
    config = read_config(member.directory / "door.toml")
    config.data_dir.mkdir()

    async def story() -> None:
        assert config.pooler is not None
        pooler = PgBouncer(config, config.pooler, member.directory)

        async def reach(state: PoolerState) -> None:
            await asyncio.to_thread(wait_for, state.value, lambda: pooler.report().state is state)

        async with asyncio.TaskGroup() as group:
            running = group.create_task(pooler.run())
            await reach(PoolerState.SERVING)
            pooler._signal(signal.SIGSTOP)  # pyright: ignore[reportPrivateUsage]  # Only the agent knows its child.
            await reach(PoolerState.FAILED)
            await reach(PoolerState.SERVING)
            await pooler.pause_for_good()
            pooler.resume()
            await reach(PoolerState.PAUSED)
            running.cancel()

    asyncio.run(story())


def test_branches_wait_at_ports_of_their_own_which_outlast_a_restart(scene: Scene) -> None:
    """A client of one branch is counted for that branch alone, and a deleted branch's ports are not the next ones."""
    # All three prefer the first pair of ports.
    first, second, third = (f"/v1/branches/{uuid.UUID(int=n)}" for n in (0, 1000, 2000))
    asleep, awake = asdict(BranchRoute("pr-1", Route(is_asleep=True))), asdict(BranchRoute("pr-1", scene.route))
    proxy = Member(scene, "demo-door-7", Role.PROXY)
    with proxy.running():
        assert proxy.call("GET", first) == ProxyReport()
        port, other = (proxy.call("PUT", path, asleep).port for path in (first, second))
    with proxy.running(), ThreadPoolExecutor() as threads:
        answer = threads.submit(proxy.ask, options=f"port={port}")
        proxy.call("GET", "/v1/branches?wait_ms=60000")
        assert [proxy.call("GET", path).waiting for path in (first, second, "/v1/status")] == [1, 0, 0]
        proxy.call("PUT", first, awake)
        assert answer.result() == 1

        proxy.call("DELETE", second)
        with pytest.raises(psycopg.OperationalError, match="refused"):
            proxy.ask(options=f"port={other}")
        assert proxy.call("PUT", third, asleep).port not in (port, other)
        assert len(proxy.status().branches or ()) == 2
        with pytest.raises(OSError, match="400"):
            proxy.call("PUT", "/v1/branches/pr-1", asleep)
