"""Four drivers through two poolers that were added to a running lakebase: schema, cancel, migration.

The drivers run on this machine and connect to a node's port. They need uv, Java 25, Maven and Node.js 26. Each program in
`drivers/` answers a line with a line: `open PATH` logs in anew, `run SQL` prints the first row, `start SQL` does not wait, and
`cancel` cancels that statement.
"""

import base64
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from lakebase_testing.kubernetes import Lakebase, Namespace, control_plane, kubectl, run, wait_for
from lakebase_testing.postgres import Connection, value

Driver = Callable[[str], str]

DRIVERS = Path(__file__).parent / "drivers"
# A fault that hits every second connection is missed once in 65,000 runs.
TRIES = 16
SLEEPING = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"


@pytest.fixture(scope="module")
def lakebase(namespace: Namespace) -> Lakebase:
    """Gets its poolers while it runs."""
    services = {name: {"type": "NodePort"} for name in ("rw", "ro", "pooler")}
    found = Lakebase(namespace, compute={"replicas": 2}, pageServers={"shards": 1}, services=services)
    found.wait_ready()
    add_poolers(found)
    return found


def add_poolers(lakebase: Lakebase) -> None:
    """Asserts that logins work from the moment at which the condition says so."""
    began_at = time.monotonic()
    lakebase.change(pooler={})
    lakebase.namespace.kubectl("wait", "lakebase/demo", "--for=condition=Pooler", "--timeout=100s")
    print(f"a pooler serves after {time.monotonic() - began_at:.1f} s")
    pooler = dsn(lakebase, "demo-pooler")
    for _ in range(TRIES):
        psycopg.connect(pooler).close()
    wait_for("both poolers serve", lambda: "AllPoolersServe" in str(lakebase.status()["conditions"]), 100)


def dsn(lakebase: Lakebase, service: str) -> str:
    """Returns the declared user's way to a Service."""
    secret = json.loads(lakebase.namespace.kubectl("get", "secret", "demo-app", "-o", "jsonpath={.data}"))
    login = " ".join(f"{key}={base64.b64decode(secret[key]).decode()}" for key in ("user", "password", "dbname"))
    host = kubectl(
        "get", "node", control_plane(), "-o", 'jsonpath={.status.addresses[?(@.type=="InternalIP")].address}'
    )
    port = lakebase.namespace.kubectl("get", "service", service, "-o", "jsonpath={.spec.ports[0].nodePort}")
    return f"host={host} port={port} sslmode=require {login}"


def install(driver: str, directory: Path) -> list[str]:
    """Fetches a driver, and returns the command of its program."""
    match driver:
        case "jdbc":
            artifact = "-Dartifact=org.postgresql:postgresql:42.7.15"
            run("mvn", "--quiet", "dependency:copy", artifact, f"-DoutputDirectory={directory}", seconds=300)
            return ["java", "--class-path", str(next(directory.glob("*.jar"))), str(DRIVERS / "Jdbc.java")]
        case "node-pg":
            (DRIVERS / "package.json").copy_into(directory)
            run("npm", "install", "--engine-strict", "--ignore-scripts", "--no-audit", "--prefix", str(directory))
            return ["env", f"NODE_PATH={directory / 'node_modules'}", "node", str(DRIVERS / "node_pg.js")]
        case "asyncpg":
            run("uv", "pip", "install", "--python", sys.executable, "--target", str(directory), "asyncpg==0.32.0")
            return ["env", f"PYTHONPATH={directory}", sys.executable, str(DRIVERS / "with_asyncpg.py")]
        case _:
            return [sys.executable, str(DRIVERS / "with_psycopg.py")]


@pytest.fixture(scope="module", params=["psycopg", "asyncpg", "jdbc", "node-pg"])
def driver(
    request: pytest.FixtureRequest, lakebase: Lakebase, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Driver]:
    """Sends a command to the program of a driver, and returns the answer."""
    command = install(request.param, tmp_path_factory.mktemp(request.param))
    pairs = (pair.split("=", 1) for pair in dsn(lakebase, "demo-pooler").replace("dbname=", "database=").split())
    environment = os.environ | {f"PG{key.upper()}": text for key, text in pairs}
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
    ) as process:

        def ask(line: str) -> str:
            assert process.stdout is not None
            print(line, file=process.stdin, flush=True)
            answer = process.stdout.readline()
            assert answer, f"the driver has failed at: {line}"
            return answer.strip()

        yield ask
        process.kill()


@pytest.fixture
def direct(lakebase: Lakebase) -> Iterator[Connection]:
    """A session at the primary, with an empty table `t` in two schemas."""
    with psycopg.connect(dsn(lakebase, "demo-rw"), autocommit=True) as connection:
        connection.execute('CREATE SCHEMA IF NOT EXISTS "tenant-1"; DROP TABLE IF EXISTS t, "tenant-1".t')
        connection.execute('CREATE TABLE t (a text); CREATE TABLE "tenant-1".t (a text)')
        yield connection


@pytest.mark.promise("Common drivers work through two poolers: schemas, cancel requests and migrations")
def test_rows_land_in_the_schema_of_the_login(driver: Driver, direct: Connection) -> None:
    """Each row has the address of its pooler."""
    for number in range(TRIES):
        driver("open tenant-1")
        for step, reset in enumerate(("SELECT 1", "RESET ALL", "DISCARD ALL")):
            driver(f"run {reset}")
            driver(f"run INSERT INTO t VALUES (inet_client_addr()) -- {number} {step}")
        driver("open $user,public")
        assert driver("run SELECT count(*) FROM t") == "0"

    assert direct.execute('SELECT count(*), count(DISTINCT a) FROM "tenant-1".t').fetchone() == (3 * TRIES, 2)


@pytest.mark.promise("Common drivers work through two poolers: schemas, cancel requests and migrations")
def test_cancelled_delete_deletes_nothing(driver: Driver, direct: Connection) -> None:
    """Regression: a cancel request that reached the other pooler was lost."""
    direct.execute("INSERT INTO t VALUES ('kept')")
    for _ in range(TRIES):
        driver("open public")
        driver("start DELETE FROM t WHERE pg_sleep(30) IS NOT NULL")
        wait_for("the statement runs", lambda: value(direct, SLEEPING), 30)
        driver("cancel ")
        wait_for("the statement has ended", lambda: not value(direct, SLEEPING), 60)
        assert driver("run SELECT a FROM t") == "kept"


@pytest.mark.promise("Common drivers work through two poolers: schemas, cancel requests and migrations")
def test_migration_fails_no_later_client(driver: Driver, direct: Connection) -> None:
    """Regression: later clients got the migration's `search_path`, and statements that were prepared before it."""
    direct.execute("INSERT INTO t VALUES ('old')")
    for _ in range(TRIES):
        driver("open public")
        assert driver("run SELECT * FROM t") == "old"

    driver("run SELECT set_config('search_path', '', false)")
    driver("run ALTER TABLE public.t ADD b text DEFAULT 'new'")

    for _ in range(TRIES):
        driver("open public")
        assert driver("run SELECT * FROM t") == "old,new"


@pytest.mark.promise("Common drivers work through two poolers: schemas, cancel requests and migrations")
@pytest.mark.parametrize("service", ["demo-ro", "demo-r"])
def test_cancel_reaches_the_replica(lakebase: Lakebase, service: str) -> None:
    """Regression: half of the requests went to the other replica."""
    replicas = dsn(lakebase, service)
    for _ in range(TRIES):
        with psycopg.connect(replicas, autocommit=True) as connection:
            connection.add_notice_handler(lambda _, running=connection: running.cancel_safe())
            with pytest.raises(psycopg.errors.QueryCanceled):
                connection.execute("DO $$ BEGIN RAISE NOTICE 'running'; PERFORM pg_sleep(30); END $$")


def test_reconnect_renews_the_connections_of_both_poolers(lakebase: Lakebase) -> None:
    """Clients stay connected."""
    pooler = dsn(lakebase, "demo-pooler")
    clients = [psycopg.connect(pooler, autocommit=True) for _ in range(TRIES)]
    before = {value(client, "SELECT pg_backend_pid()") for client in clients}

    lakebase.command("reconnect")

    for client in clients:
        with client:
            assert value(client, "SELECT pg_backend_pid()") not in before


def test_poolers_go_and_come_back(lakebase: Lakebase, direct: Connection) -> None:
    """A direct session lives through both changes."""
    lakebase.change(pooler=None)
    wait_for("nothing is left", lambda: "pooler" not in lakebase.namespace.kubectl("get", "pods,services"), 100)

    add_poolers(lakebase)

    assert value(direct, "SELECT 1") == 1
