"""Declared settings take effect, or the status says which do not and why; a mistake in the manifest can be corrected."""

import json
import time
from collections.abc import Iterator

import psycopg
import pytest

from lakebase_testing.clients import create_table
from lakebase_testing.local import LocalLakebase, load
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

_HIGH = {
    "max_connections": "200",
    "max_worker_processes": "12",
    "max_wal_senders": "14",
    "max_prepared_transactions": "5",
    "max_locks_per_transaction": "100",
}
_FIRST = _HIGH | {"max_connections": "123"}
_LOW = {
    "max_connections": "50",
    "max_worker_processes": "6",
    "max_wal_senders": "8",
    "max_prepared_transactions": "0",
    "max_locks_per_transaction": "64",
}


def shown(lakebase: LocalLakebase, compute: str, *names: str) -> dict[str, str]:
    """The values of settings in a session with this compute."""
    with psycopg.connect(lakebase.direct(compute)) as connection:
        rows = [connection.execute(f"show {name}".encode()).fetchone() for name in names]
    return {name: str(row[0]) for name, row in zip(names, rows, strict=True) if row is not None}


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase with a replica and high limits."""
    with LocalLakebase(replicas=1, parameters=_FIRST) as made:
        with made.connect() as connection:
            create_table(connection)
        made.settled()
        yield made


@pytest.mark.promise("Restarts wait for the maintenance window, and repairs do not")
def test_restarts_wait_for_the_window_unless_they_are_asked_for_now(lakebase: LocalLakebase) -> None:
    """The window opens in twelve hours. `up` does not wait for it. Regression: a change that came with it did not wait."""
    before = lakebase.declare(postgres={"parameters": _FIRST})
    window = {"window": f"0 {(time.gmtime().tm_hour + 12) % 24} * * *"}
    members = {it.name: lakebase.process(it.name) for it in (*before.computes, *before.safekeepers)}

    lakebase.change(maintenance=window, postgres={"parameters": _HIGH})
    assert "max_connections waits for the maintenance window" in lakebase.up().stdout
    assert "max_connections waits for the maintenance window" in " ".join(lakebase.command("status").stdout.split())
    assert "--now" in lakebase.command("restart").stdout
    assert {name: lakebase.process(name) for name in members} == members
    with load(lakebase):
        lakebase.command("restart", "--now")

    assert all(lakebase.process(name) != process for name, process in members.items())
    with lakebase.connect() as connection:
        assert value(connection, "show max_connections") == _HIGH["max_connections"]
    assert lakebase.declare(maintenance=None).maintenance is None


@pytest.mark.promise("A lowered setting is in force on all servers when `up` returns")
def test_a_lowered_setting_is_in_force_on_all_servers_when_up_returns(lakebase: LocalLakebase) -> None:
    """Once, `up` succeeded and the status was Ready, but both servers kept the old limit of 200 connections for ever."""
    lakebase.declare(postgres={"parameters": _HIGH})

    lakebase.change(postgres={"parameters": _LOW})
    lakebase.up()

    assert lakebase.status().not_in_force == ()
    lakebase.settled()
    assert {name: shown(lakebase, name, *_LOW) for name in ("demo-0", "demo-1")} == {"demo-0": _LOW, "demo-1": _LOW}


@pytest.mark.promise("A setting from ALTER SYSTEM that stops PostgreSQL is named, and the manifest overrides it")
def test_a_server_that_does_not_start_says_why_and_the_manifest_has_the_last_word(lakebase: LocalLakebase) -> None:
    """`ALTER SYSTEM` had set a library that does not exist. The status only said "ended with status 1". The change of the writer
    waited for a compute that never started, and blocked every correction.
    """
    before = lakebase.declare(postgres={"parameters": _LOW})
    first = before.primary
    statement = "alter system set shared_preload_libraries = 'no_such_library'"
    # A clean stop, as in an earlier switchover, logs the same line for the statistics.
    log, kept = lakebase.directory.log(first), "keeps a file that changed"
    earlier = log.read_text().count(kept)
    lakebase.administer(first, "psql", "--no-psqlrc", f"--command={statement}", "postgres")
    wait_for("the page service to keep the setting", lambda: log.read_text().count(kept) > earlier)
    lakebase.kill(first)
    lakebase.kill(lakebase.wait_failover(before.term).to.primary)

    status = lakebase.wait_status(
        "the reason", lambda status: any(known.reason == "StartFails" for known in status.conditions)
    )

    message = next(known.message for known in status.conditions if known.reason == "StartFails")
    assert 'could not access file "no_such_library": No such file or directory' in message
    assert "shared_preload_libraries = 'no_such_library' is from ALTER SYSTEM" in message
    lakebase.change(postgres={"parameters": _LOW | {"shared_preload_libraries": ""}})
    lakebase.up()
    asked = ["psql", "--no-psqlrc", "--tuples-only", "--command=show shared_preload_libraries", "postgres"]
    assert lakebase.administer(lakebase.status().primary, *asked).stdout.strip() == ""


@pytest.mark.promise("A mistake in a setting or in `postInitSQL` is named, and can be corrected")
def test_a_mistake_in_the_manifest_is_named_and_can_be_corrected() -> None:
    """`up` once waited for minutes although PostgreSQL could not start with a declared setting. The declared SQL statements could
    not be changed although none of them had run, and `CREATE DATABASE` was refused among them.
    """
    with LocalLakebase(up=False) as lakebase:
        lakebase.change(postgres={"parameters": {"shared_buffers": "cheap"}})
        refused = lakebase.up(check=False)
        assert refused.returncode == 1
        assert "not available within" not in refused.stderr
        assert "shared_buffers = 'cheap' is from spec.postgres.parameters of the manifest" in refused.stderr

        lakebase.change(postgres={})
        statements = ["create role ana login", "create database reports owner ana", "create tabel t (i int)"]
        lakebase.change(databases=[{"name": "app", "owner": "app", "locale": "C"}])
        lakebase.change(bootstrap={"initdb": {"postInitSQL": statements}})
        refused = lakebase.up(check=False)
        assert refused.returncode == 1
        assert 'spec.bootstrap.initdb.postInitSQL, statement 3: syntax error at or near "tabel"' in refused.stderr

        lakebase.change(bootstrap={"initdb": {"postInitSQL": [*statements[:2], "create table t (i int)"]}})
        lakebase.up()

        with lakebase.connect() as connection:
            # Regression: the entry's locale was ignored, since the bootstrap had created the database without it.
            assert connection.execute("select datcollate from pg_database where datname = 'app'").fetchone() == ("C",)
            query = "select datname from pg_database where datdba = 'ana'::regrole"
            assert connection.execute(query).fetchall() == [("reports",)]
            assert connection.execute("select to_regclass('t') is not null").fetchone() == (True,)

        lakebase.change(postgres={"superuserAccess": True, "parameters": {"no_such_setting": "1"}})
        said = lakebase.up().stdout
        assert "PostgreSQL runs without no_such_setting" in said
        password = json.loads((lakebase.directory.secrets / "superuser.json").read_text())["password"]
        with psycopg.connect(lakebase.dsn(), user="postgres", password=password) as connection:
            assert connection.execute("show is_superuser").fetchone() == ("on",)

        # As in a lakebase whose declared locale an earlier release has ignored.
        lakebase.administer("demo-0", "psql", "--command=update pg_database set datctype = 'C.UTF-8'", "postgres")
        lakebase.change(paused=True)
        lakebase.up()
        lakebase.change(paused=False)
        lakebase.up()
        lakebase.wait_status("the warning", lambda status: status.reason("LocaleDiffers"))
        assert "app was created with LC_CTYPE C.UTF-8, not C" in lakebase.up().stdout

        lakebase.change(bootstrap={"initdb": {"postInitSQL": []}})
        late = lakebase.up(check=False)
        assert "spec.bootstrap.initdb.postInitSQL: it was carried out when the lakebase was made" in late.stderr

        lakebase.command("down")
        stopped = lakebase.command("status", check=False)
        assert (stopped.returncode, stopped.stdout.split()[:3]) == (1, ["demo", "is", "stopped"])
