"""The checks after a run: each acknowledged id is in a stock PostgreSQL that replays the safekeepers' WAL or starts from an
export, and all copies of the WAL are equal.
"""

import psycopg

from chaos.checks import Checks
from lakebase_testing.clients import stored_ids, tpcb_sums
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.followers import Receiver, standby, wait_replayed
from lakebase_testing.postgres import StockServer, format_lsn, run_as_postgres
from lakebase_testing.waiting import wait_for
from lakebase_testing.wal import assert_archive_equal, assert_files_equal, assert_safekeepers_equal


def judge(checks: Checks, cluster: LocalCluster, writer: Writer, receiver: Receiver, acknowledged: set[int]) -> None:
    """Checks durability and equality; the writer still runs."""
    with writer.connect() as connection:
        checks.equal("acknowledged ids that the last writer lacks", len(acknowledged - stored_ids(connection)), 0)
        checks.equal("different sums in the last writer's TPC-B tables", len(tpcb_sums(connection)), 1)
    if cluster.page_servers:
        judge_page_servers(checks, cluster)
    end = cluster.wait_caught_up(120)
    receiver.wait_stored(end, 120)
    start = judge_held_wal(checks, cluster, receiver, end)
    if cluster.page_servers:
        # A compute that starts on an empty disk has no WAL from before, so the checks compare pages by their contents.
        receiver.stop()
        judge_archive(checks, cluster, receiver, start)
        judge_pages(checks, cluster, writer, acknowledged, end)
        return
    held = assert_files_equal(cluster, writer.pgdata / "pg_wal", start, end, whole=False)
    checks.at_least("bytes equal to what the writer's pg_wal holds", held, 1)
    receiver.stop()

    server = standby(cluster, "stock")
    server.start()
    wait_replayed(server, end, 300)
    with server.connect() as connection:
        connection.execute("select pg_promote()")
        in_recovery = "select 1 where not pg_is_in_recovery()"
        wait_for("the promotion", lambda: connection.execute(in_recovery).fetchone())
    judge_server(checks, "a stock PostgreSQL fed by the safekeepers", server.port, acknowledged)
    server.stop()


def judge_held_wal(checks: Checks, cluster: LocalCluster, receiver: Receiver, end: int) -> int:
    """Compares the WAL that all safekeepers hold up to `end`; returns the position where it begins.

    With page servers, the beginning of the WAL is in object storage only, and safekeepers may remove more of it at any moment.
    `judge_archive` compares the WAL that they removed during this check.
    """
    while True:
        start = max(cluster.positions("oldest_lsn"))
        try:
            held = assert_safekeepers_equal(cluster, start, end)
            stored = assert_files_equal(cluster, receiver.directory, start, end, whole=True)
        except FileNotFoundError, AssertionError:
            # A safekeeper reuses the file of a removed segment, so the comparison may fail for WAL that was removed meanwhile.
            if max(cluster.positions("oldest_lsn")) == start:
                raise
            continue
        checks.equal("bytes equal on all safekeepers", held, end - start)
        checks.equal("bytes equal to what pg_receivewal stored", stored, end - start)
        return start


def judge_page_servers(checks: Checks, cluster: LocalCluster) -> None:
    """Checks that every page server recovers, has followed all WAL, and has lost no layer."""
    end = max(cluster.positions("commit_lsn"))
    cluster.wait_ingested(end, 120)
    for page_server in cluster.page_servers:
        page_server.flush_layers()
        wait_for(
            f"the troubles of {page_server.name} to end",
            lambda page_server=page_server: not page_server.status()["troubles"],
        )
        status = page_server.status()
        checks.at_least(f"durable position of {page_server.name}", lsn_of(status["durable_lsn"]), end)
        checks.equal(f"records that {page_server.name} could not follow", status["first_faults"], [])
        checks.equal(f"layers that {page_server.name} has lost", status["lost_layers"], {})


def judge_archive(checks: Checks, cluster: LocalCluster, receiver: Receiver, end: int) -> None:
    """Compares the WAL that safekeepers have removed with the copy of pg_receivewal: object storage keeps it as the shards'
    history.
    """
    history = min(lsn_of(page_server.status()["horizon_lsn"]) for page_server in cluster.page_servers)
    start = min(max(lsn_of(cluster.safekeepers[0].log_status()["start_lsn"]), history), end)
    compared = assert_archive_equal(cluster, receiver.directory, start, end)
    checks.equal("bytes of removed WAL equal in the archive", compared, end - start)


def judge_pages(checks: Checks, cluster: LocalCluster, writer: Writer, acknowledged: set[int], end: int) -> None:
    """Reads all data from the page servers twice: through a compute on an empty disk, and from an export."""
    out = cluster.directory / "out"
    cluster.export(out, "--at", format_lsn(end))
    sound = run_as_postgres("pg_checksums", "--check", "--pgdata", str(out), check=False)
    checks.holds("pg_checksums of the export is clean", sound.returncode == 0, sound.stderr.strip()[:500])
    directory = cluster.directory / "stock"
    directory.mkdir()
    server = StockServer.create(directory, out)
    server.start()
    judge_server(checks, "a stock PostgreSQL out of an export", server.port, acknowledged)
    server.stop()

    writer.process.kill()
    successor = cluster.start_writer()
    judge_server(checks, "a compute on an empty disk", successor.port, acknowledged)


def judge_server(checks: Checks, name: str, port: int, acknowledged: set[int]) -> None:
    """Checks a server for the acknowledged ids, equal sums and sound indexes."""
    dsn = f"host=127.0.0.1 port={port} user=postgres dbname=postgres"
    with psycopg.connect(dsn, autocommit=True) as connection:
        found = stored_ids(connection)
        checks.equal(f"acknowledged ids that {name} lacks", len(acknowledged - found), 0)
        checks.at_least(f"ids in {name}, acknowledged or in doubt", len(found), len(acknowledged))
        checks.equal(f"different sums in the TPC-B tables of {name}", len(tpcb_sums(connection)), 1)
    check = run_as_postgres(
        "pg_amcheck", "--host=127.0.0.1", f"--port={port}", "--username=postgres", "--heapallindexed", "postgres",
        check=False,
    )  # fmt: skip
    remark = (check.stdout + check.stderr).strip()[:500]
    checks.holds(f"pg_amcheck --heapallindexed of {name} is clean", check.returncode == 0, remark)
