"""What the next primary finds in storage after the only compute was killed.

`test_orphans.py` and `test_sort_order.py` have the details, on a stock PostgreSQL.
"""

from collections.abc import Iterator
from contextlib import closing

import pytest

from lakebase_operator.platform.local import procfs
from lakebase_testing.clients import create_table
from lakebase_testing.local import LocalLakebase, load, time_of_first_write


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Its first primary was killed in the middle of a load, and had a database with the collation of an earlier ICU."""
    with LocalLakebase() as started:
        for statement in (
            "CREATE DATABASE german TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de' LOCALE 'C'",
            "UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'german'",
        ):
            started.administer("demo-0", "psql", "--no-psqlrc", f"--command={statement}", "postgres")
        with closing(started.connect()) as loading:
            loading.execute("BEGIN")
            loading.execute(
                "CREATE TABLE interrupted AS SELECT repeat(md5(n::text), 400) FROM generate_series(1, 500) n"
            )
            with started.connect() as other:
                # This commit also brings all earlier WAL to the safekeepers, so the interrupted load is in the log.
                create_table(other)
            started.kill("demo-0")
        time_of_first_write(started.dsn(), "CREATE TABLE IF NOT EXISTS first ()")
        yield started


@pytest.mark.promise("The status warns of indexes that were built with another sort order")
def test_the_status_warns_of_outdated_collations_after_a_failover(lakebase: LocalLakebase) -> None:
    """The operator checks each new primary, since its image may have another version of ICU or glibc."""
    status = lakebase.wait_status("the condition", lambda status: status.reason("SortOrderChanged"))

    warning = status.reason("SortOrderChanged")
    assert warning is not None
    assert "indexes of german were built" in warning.message
    with lakebase.connect() as connection:
        assert connection.execute("SELECT 1").fetchone() == (1,)


@pytest.mark.promise("A killed primary without a replica starts again from storage, and no commit is lost")
@pytest.mark.promise("The command orphans removes the files of interrupted transactions, and no others")
def test_storage_forgets_what_a_lost_primary_interrupted(lakebase: LocalLakebase) -> None:
    """The interrupted load stays in object storage, and the next compute finds its files there.

    Every id whose COMMIT came back is there after the second kill, and clients reach the new primary at the same address.
    """
    primary = lakebase.settled().primary

    left = lakebase.command("orphans").stdout
    removed = lakebase.command("orphans", "--remove").stdout
    with load(lakebase):
        postgres = lakebase.postgres(primary)
        lakebase.command("kill", "primary")
        time_of_first_write(lakebase.dsn(), "CREATE TABLE IF NOT EXISTS second ()")
        alive = list(filter(procfs.is_alive, postgres))
    lakebase.settled()

    assert len(postgres) > 4
    assert not alive, "processes of the killed PostgreSQL outlived it"
    assert "app: file" in left
    assert "no relation has them: --remove removes them" in left
    assert "removed" in removed
    assert lakebase.command("orphans").stdout == "no interrupted transaction has left files\n"
