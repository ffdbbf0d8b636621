"""WAL that the history has passed leaves the safekeepers, their archive and the computes, also if nothing else is written."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import number
from lakebase_testing.waiting import hold, wait_for

DEADLINE_SECONDS = 8
LOOK_SECONDS = DEADLINE_SECONDS / 8
MARK = "erase-me-7f3a91"


@pytest.fixture(name="cluster", scope="module")
def _cluster() -> Iterator[LocalCluster]:
    settings = PageServiceSettings(
        shards=1, archive=True, freeze_interval="1s", history="1s", history_bytes="0B", lease_period="3s"
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LAKEBASE_TEST_ERASURE_SECONDS", str(DEADLINE_SECONDS))
        with LocalCluster(segment_mib=4, page_service=settings) as cluster:
            yield cluster


@pytest.fixture(name="primary", scope="module")
def _primary(cluster: LocalCluster) -> Writer:
    return cluster.start_writer(parameters={"autovacuum": "off", "wal_compression": "off"})


def holders(*directories: Path) -> list[Path]:
    """The files with the mark. A file that is renamed meanwhile may have it, too."""

    def has_mark(path: Path) -> bool:
        with contextlib.suppress(FileNotFoundError):
            packed = path.read_bytes()
            is_packed = path.suffix == ".lz4"
            wal = (
                subprocess.run(["lz4", "-dc"], input=packed, check=True, capture_output=True).stdout
                if is_packed
                else packed
            )
            return MARK.encode() in wal
        return True

    return [path for each in directories for path in each.rglob("*") if not path.is_dir() and has_mark(path)]


def open_segment(primary: Writer) -> int:
    """The number of the safekeepers' segment that is being written."""
    with primary.connect() as connection:
        return number(connection, "select (pg_current_wal_insert_lsn() - '0/0')::int8 >> 24")


@pytest.mark.promise("WAL that the history has passed is on no disk and in no archive")
def test_wal_of_a_dropped_table_is_erased(cluster: LocalCluster, primary: Writer) -> None:
    """Regression: the open segment stayed for ever, and so did recycled files of safekeepers and computes."""
    # As the lakehouse's replica has them. The time changes without a restart.
    replica = cluster.start_replica({"wal_keep_size": "1GB", "lakebase.wal_keep_ms": "3600000"})
    replica.config.write_text(replica.config.read_text().replace('"3600000"', '"1"'))
    places = [primary.pgdata / "pg_wal", replica.pgdata / "pg_wal", *(each.data for each in cluster.safekeepers)]
    with primary.connect() as connection:
        # The slot keeps the WAL beyond its closing, after which an idle PostgreSQL makes no checkpoint.
        connection.execute("select pg_create_physical_replication_slot('held', true)")
        connection.execute("create table secrets (note text)")
        connection.execute("insert into secrets select %s || generate_series(1, 1000)", [MARK])
        connection.execute("drop table secrets")
        assert holders(primary.pgdata / "pg_wal")
        assert primary.admin.call("GET", "/v1/activity?before_sleep").status == 200
        closed = open_segment(primary)
        connection.execute("create table later ()")
        assert primary.admin.call("GET", "/v1/activity?before_sleep").status == 200
        assert open_segment(primary) == closed, "the padding of switches would bring a lagging slot to its limit"
        connection.execute("select pg_drop_replication_slot('held')")

    for place in [*places, cluster.objects / "wal"]:
        wait_for(f"the erasure in {place}", lambda place=place: not holders(place))
    replica.stop_cleanly()


def test_leftovers_in_a_recycled_segment_are_erased(cluster: LocalCluster, primary: Writer) -> None:
    """The end of a file that a log has taken last is never overwritten by WAL."""
    safekeeper, before = cluster.safekeepers[0], open_segment(primary)
    spares = wait_for("spare files", lambda: list(safekeeper.data.glob("spares/spare-*")))
    for spare in spares:
        with spare.open("r+b") as file:
            file.seek(15 << 20)
            file.write(MARK.encode())

    with primary.connect() as connection:
        connection.execute("create table kept ()")
    wait_for("a new segment", lambda: open_segment(primary) > before)

    wait_for("the erasure", lambda: not holders(safekeeper.wal_directory()))


def test_idle_wal_is_closed_once_also_across_a_restart(cluster: LocalCluster, primary: Writer) -> None:
    """Each closing costs a segment. The new writer has to see from the log alone that none is due."""
    with primary.connect() as connection:
        # Also leaves nothing in the catalogs that a later login could prune.
        connection.execute("vacuum")
    assert primary.admin.call("GET", "/v1/activity?before_sleep").status == 200
    closed = open_segment(primary)

    primary.stop_cleanly()
    cluster.restart_writer(primary)
    hold(2.5 * LOOK_SECONDS)

    assert open_segment(primary) == closed
