"""Clients behind the pooler of a local lakebase: planned changes cost no error, and a lost primary only open transactions."""

import json
import shutil
import signal
import subprocess
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from lakebase_operator.platform.local.directory import OPERATOR
from lakebase_testing.environment import IS_SOAK, environment
from lakebase_testing.examples import example_manifest
from lakebase_testing.local import LocalLakebase
from lakebase_testing.pooled import kill_primary, pooled_lakebase, switch_over, wait_replica
from lakebase_testing.tellers import Tellers
from lakebase_testing.waiting import hold, wait_for

POOLER = "demo-pooler-0"


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase for all tests."""
    with pooled_lakebase() as made:
        yield made


@contextmanager
def unnoticed(lakebase: LocalLakebase) -> Generator[Tellers]:
    """TPC-B through the pooler before, during and after the block, with no error and nothing lost."""
    with Tellers(lakebase.dsn(pooler=True)) as tellers:
        yield tellers
        tellers.wait_commits()
    assert tellers.failures == []
    tellers.check_stored()


@contextmanager
def reading(dsn: str) -> Generator[None]:
    """`pgbench -S` on the same connections throughout the block, with no error."""
    options = ["--select-only", "--no-vacuum", "--protocol=prepared", "--client=8", "--jobs=8", "--time=600"]
    command = [str(environment().postgres_bin / "pgbench"), *options, *([] if IS_SOAK else ["--rate=100"]), dsn]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as pgbench:
        try:
            yield
        finally:
            # As when its time is up.
            pgbench.send_signal(signal.SIGALRM)
            output, _ = pgbench.communicate(timeout=60)
            print(output)
    assert pgbench.returncode == 0
    assert "number of failed transactions: 0 " in output


def wait_reads(lakebase: LocalLakebase, compute: str) -> None:
    """Waits until a compute has answered twenty more of pgbench's queries."""
    query = "select idx_scan from pg_stat_user_tables where relname = 'pgbench_accounts'"
    with psycopg.connect(lakebase.direct(compute), dbname="app", autocommit=True) as connection:

        def scans() -> int:
            return connection.execute(query).fetchall()[0][0]

        before = scans()
        wait_for(f"reads on {compute}", lambda: scans() >= before + 20)


@pytest.mark.promise("Readers behind the pooler use a new replica, and get no error when one goes")
def test_reads_follow_the_replicas(lakebase: LocalLakebase) -> None:
    """From one replica to two, through a rollout, to none and back, while the same clients stay connected."""

    def scale(count: int) -> list[str]:
        lakebase.change_compute(replicas=count)
        lakebase.up()
        status = lakebase.settled()
        return [grant.name for grant in status.computes if grant.name != status.primary]

    assert "spec.pooler.readOnly" in lakebase.command("dsn", "--pooler", "--read-only", check=False).stderr
    lakebase.declare(pooler={"readOnly": True})
    dsn = lakebase.dsn(read_only=True, pooler=True)
    with pytest.raises(psycopg.OperationalError, match="authentication failed"):
        psycopg.connect(dsn, password="wrong")

    with reading(dsn), psycopg.connect(dsn) as slow:
        slow.execute("set statement_timeout to '77s'")
        slow.commit()
        for replica in scale(2):
            wait_reads(lakebase, replica)
        assert slow.execute("select pg_is_in_recovery()").fetchone() == (True,)
        with ThreadPoolExecutor() as threads:
            restart = threads.submit(lakebase.command, "restart")
            lakebase.wait_status("a drain", lambda s: bool(s.draining))
            hold(1)
            slow.commit()
            restart.result()
        for replica in scale(2):
            wait_reads(lakebase, replica)

        assert slow.execute("select pg_is_in_recovery(), current_setting('statement_timeout')").fetchone() == (
            True,
            "77s",
        )
        lakebase.change_compute(replicas=0)
        with ThreadPoolExecutor() as threads:
            up = threads.submit(lakebase.up)
            lakebase.wait_status("the idle replica's end", lambda s: len(s.draining) == 1 == len(s.computes) - 1)
            wait_reads(lakebase, lakebase.status().primary)
            assert slow.execute("select pg_is_in_recovery()").fetchone() == (True,)
            slow.commit()
            lakebase.wait_status("the other replica's end", lambda s: len(s.computes) == 1, 15)
            up.result()
        assert slow.execute("select pg_is_in_recovery()").fetchone() == (False,)
        slow.commit()

        wait_reads(lakebase, *scale(1))


@pytest.mark.soak
@pytest.mark.promise("Readers behind the pooler use a new replica, and get no error when one goes")
def test_reads_go_on_through_a_restore_and_a_sleep() -> None:
    """Both take all replicas away. The primary answers until the next one has caught up."""
    with pooled_lakebase() as lakebase:
        lakebase.declare(pooler={"readOnly": True})
        dsn = lakebase.dsn(read_only=True, pooler=True)
        with psycopg.connect(dsn, autocommit=True) as idle:
            with reading(dsn):
                with lakebase.connect() as writer:
                    [(before,)] = writer.execute("select pg_current_wal_flush_lsn()::text").fetchall()
                lakebase.restore(before)
                status = wait_replica(lakebase)
                wait_reads(lakebase, *(grant.name for grant in status.computes if grant.name != status.primary))
            lakebase.change_compute(sleepAfter="5s")
            lakebase.up()
            lakebase.wait_asleep()

            assert idle.execute("select count(*) from pgbench_branches").fetchone() == (1,)
            wait_for("reads on a replica", lambda: idle.execute("select pg_is_in_recovery()").fetchone() == (True,))


@pytest.mark.promise("Clients of the pooler get no error from a switchover")
@pytest.mark.parametrize("count", [1, pytest.param(20, marks=pytest.mark.soak)])
def test_switchovers_cost_no_error(lakebase: LocalLakebase, count: int) -> None:
    """Clients keep their connections and their prepared statements."""
    term = lakebase.status().term

    with unnoticed(lakebase) as tellers:
        for _ in range(count):
            switch_over(lakebase, tellers)

    assert lakebase.status().term >= term + count


@pytest.mark.promise("Clients of the pooler get no error from an update of engine and operator")
def test_update_of_the_engine_and_the_operator_costs_no_error(lakebase: LocalLakebase) -> None:
    """A new operator that finds the engine at another path replaces the computes, and leaves the pooler running."""
    engine, newer = lakebase.directory.settings().engine, lakebase.root / "newer"
    newer.mkdir(mode=0o755)
    program, library = (Path(shutil.copy(file, newer)) for file in (engine.lakebase, engine.vfs_library))
    lakebase.environment |= {"LAKEBASE_BIN": str(newer), "LAKEBASE_VFS": str(library)}
    before, pooler = wait_replica(lakebase), lakebase.process(POOLER)

    with unnoticed(lakebase):
        lakebase.up()
        lakebase.kill(OPERATOR)
        lakebase.wait_failover(before.term)
        after = lakebase.wait_status("the end of the rollout", lambda s: s.phase == "Ready" and not s.not_in_force)

    assert Path(f"/proc/{lakebase.process(after.primary).pid}/exe").readlink() == program
    assert lakebase.process(POOLER) == pooler


@pytest.mark.promise("Behind the pooler, a killed primary fails only open transactions")
def test_killed_primary_fails_only_open_transactions(lakebase: LocalLakebase) -> None:
    """A client between two transactions keeps its connection, and a login after the primary's death waits."""
    dsn = lakebase.dsn(pooler=True)
    with Tellers(dsn) as tellers, psycopg.connect(dsn, autocommit=True) as idle, psycopg.connect(dsn) as busy:
        idle.execute("select 1")
        busy.execute("select 1")

        deaths = [kill_primary(lakebase, tellers) for _ in range(3 if IS_SOAK else 1)]

        assert idle.execute("select 1").fetchone() == (1,)
        with pytest.raises(psycopg.OperationalError):
            busy.execute("select 1")
    assert tellers.unexplained(deaths) == []
    tellers.check_stored()


@pytest.mark.promise("Clients of the pooler get no error from a setting that needs a restart")
@pytest.mark.parametrize("replicas", [pytest.param(1, marks=pytest.mark.soak), 0])
def test_setting_that_needs_a_restart_costs_no_error(lakebase: LocalLakebase, replicas: int) -> None:
    """Without a replica the only compute restarts, and clients wait for its cold start. No later test needs the replica."""
    lakebase.change_compute(replicas=replicas)
    lakebase.up()
    size = f"{40 + replicas}MB"
    lakebase.command("psql", "-c", f"create sequence ids_{replicas}; select nextval('ids_{replicas}')")

    with unnoticed(lakebase):
        lakebase.change(postgres={"parameters": {"shared_buffers": size}})
        lakebase.up()

    assert lakebase.command("psql", "--pooler", "-Atc", "show shared_buffers").stdout.strip() == size
    # A clean stop skips no values. With a replica the primary changes by a switchover, which may.
    following = lakebase.command("psql", "-Atc", f"select nextval('ids_{replicas}')").stdout
    assert 2 <= int(following) <= (34 if replicas else 2)


@pytest.mark.promise("The owner of a Database reaches no other database")
def test_tenants_are_apart_behind_the_pooler_too(lakebase: LocalLakebase) -> None:
    """The pooler logs in as its client. Removing a Database's file also ends its connections there."""
    file, logins = lakebase.root / "tenants.yaml", lakebase.directory.secrets / "databases"
    documents = ({**example_manifest("database.yaml"), "metadata": {"name": name}} for name in ("app", "one", "two"))
    file.write_text("\n---\n".join(map(json.dumps, documents)))

    said = lakebase.command("up", "-f", str(file), check=False)

    assert (said.returncode, 'Database app: the lakebase has a role or a database "app"' in said.stderr) == (1, True)
    password = json.loads((logins / "one.json").read_text())["password"]
    dsn = make_conninfo(lakebase.dsn(pooler=True), user="one", password=password, dbname="one")
    for database, error in (("two", "permission denied for database"), ("app", "only to its own database")):
        with pytest.raises(psycopg.OperationalError, match=error), psycopg.connect(dsn, dbname=database) as connection:
            connection.execute("select 1")
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute("create table t ()")
        for login in logins.iterdir():
            login.unlink()
        with pytest.raises(psycopg.OperationalError):
            connection.execute("select pg_sleep(60)")


def test_pooler_keeps_its_address(lakebase: LocalLakebase) -> None:
    """Applications have the address in their configuration: it outlives the pooler's removal, and `down`."""
    dsn = lakebase.dsn(pooler=True)

    lakebase.change(pooler=None)
    lakebase.up()
    wait_for("the pooler's removal", lambda: not lakebase.directory.member(POOLER).exists())
    refused = lakebase.command("dsn", "--pooler", check=False)
    lakebase.change(pooler={})
    lakebase.up()
    psycopg.connect(dsn).close()
    lakebase.command("down")
    lakebase.up()
    psycopg.connect(dsn).close()

    assert refused.returncode == 1
    assert "has no pooler" in refused.stderr
    assert lakebase.dsn(pooler=True) == dsn
    assert POOLER in lakebase.command("status", "--verbose").stdout
