"""The path of a commit: it is on a majority before it is acknowledged, and is there after any end of the writer."""

import os
import re
import signal
import subprocess
import urllib.request

import pytest

from lakebase_testing import procfs
from lakebase_testing.clients import Inserters, Pgbench, stored_ids, tpcb_sums
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK, environment, is_root
from lakebase_testing.postgres import Connection, parse_lsn
from lakebase_testing.waiting import wait_for


def flushed(connection: Connection) -> int:
    """The position up to which the writer's PostgreSQL considers its WAL durable."""
    row = connection.execute("select pg_current_wal_flush_lsn()::text").fetchone()
    assert row is not None
    return parse_lsn(row[0])


@pytest.mark.promise("A commit is on a majority of the safekeepers before it is acknowledged")
def test_an_acknowledged_commit_is_on_a_majority(cluster: LocalCluster, writer: Writer) -> None:
    """The central promise of the system, checked in the status of the safekeepers."""
    with writer.connect() as connection:
        for number in range(20):
            connection.execute("insert into acknowledged values (%s, 'x')", (number,))
            position = flushed(connection)
            durable = [lsn for lsn in cluster.positions("flush_lsn") if lsn >= position]

            assert len(durable) >= cluster.majority(), f"{position:X} is durable on {len(durable)} safekeepers"


def test_a_workload_leaves_the_same_log_everywhere(cluster: LocalCluster, writer: Writer) -> None:
    """Runs pgbench and single inserts together; afterwards all safekeepers report the same end of the log."""
    Pgbench.initialise(writer.dsn(), scale=1)
    with writer.connect() as connection:
        with Inserters(writer.dsn) as inserters, Pgbench(writer.dsn, cluster.directory / "pgbench.log"):
            wait_for("200 acknowledgements", lambda: inserters.count() >= 200)

        assert inserters.ids() <= stored_ids(connection)
        assert len(tpcb_sums(connection)) == 1
    # PostgreSQL writes a little WAL by itself, so the test waits for a moment when the writer and all safekeepers report the
    # same position.
    wait_for("one end everywhere", lambda: cluster.wait_caught_up() == lsn_of(writer.status()["commit_lsn"]))


def metrics(port: int) -> str:
    """The text from a metrics port."""
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
        return response.read().decode()


def test_metrics_say_what_happens(cluster: LocalCluster, writer: Writer) -> None:
    """The metrics ports serve Prometheus text: positions of each safekeeper, state of the agent."""
    for safekeeper in cluster.safekeepers:
        text = metrics(safekeeper.ports["metrics"])
        assert re.search(r"^lakebase_safekeeper_flush_lsn\{.*\} [1-9]\d*$", text, re.MULTILINE)
        assert re.search(r"^lakebase_safekeeper_logs 1$", text, re.MULTILINE)
    assert re.search(r'^lakebase_\w+\{.*state="running".*\} 1$', metrics(writer.metrics_port), re.MULTILINE)


@pytest.mark.promise("A killed agent takes its PostgreSQL with it, and has every commit after its restart")
def test_after_a_killed_agent_everything_acknowledged_is_found(cluster: LocalCluster, writer: Writer) -> None:
    """PostgreSQL ends with its agent: a backend that outlived it could still answer its client."""
    cluster.expect_log("WARN")
    with Inserters(writer.dsn) as inserters:
        for _ in range(3 if IS_SOAK else 1):
            inserters.wait_more(100)
            postgres = writer.postgres_pids()
            assert len(postgres) >= 5, "checkpointer, background writer, WAL writer, the backends, the postmaster"

            writer.process.kill()

            wait_for("PostgreSQL to end", lambda pids=postgres: all(procfs.state(pid) in (None, "Z") for pid in pids))
            cluster.restart_writer(writer)
    with writer.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)


@pytest.mark.promise("A crashed PostgreSQL is started again without an operator, and no commit is lost")
def test_a_killed_postgres_is_recovered_by_its_agent(cluster: LocalCluster, writer: Writer) -> None:
    """`restart_after_crash` is off: the agent elects itself again and starts PostgreSQL anew, without an operator."""
    cluster.expect_log("WARN", "ERROR.*[Pp]ostgre")
    with Inserters(writer.dsn) as inserters:
        for victim in ("postmaster", "checkpointer", "walwriter"):
            inserters.wait_more(100)
            pids, attempt = writer.postgres_pids(), writer.status()["attempt"]
            of_interest = [pid for pid in pids if victim in procfs.command_line(pid)] or pids[:1]
            os.kill(of_interest[0], signal.SIGKILL)
            # The recovery may be over before the test looks at the state, so it waits for the next attempt.
            wait_for("another attempt", lambda attempt=attempt: writer.status()["attempt"] != attempt)
            writer.wait_running()
    with writer.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)


@pytest.mark.promise("PostgreSQL never runs with its commits on the local disk only")
def test_postgres_refuses_the_library_without_an_agent(writer: Writer) -> None:
    """PostgreSQL must never commit to its local disk only: without an agent it logs one clear line, and does not start."""
    writer.stop_cleanly()
    result = subprocess.run(
        [str(environment().postgres_bin / "postgres"), "-D", str(writer.pgdata), "-c", "port=1"],
        env={**os.environ, "LD_PRELOAD": str(environment().vfs)},
        user=environment().postgres_user if is_root() else None,
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
        cwd="/",
    )

    assert result.returncode != 0
    assert "lakebase_vfs" in result.stderr
