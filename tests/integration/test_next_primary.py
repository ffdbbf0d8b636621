"""What the next primary finds in storage after the only compute was killed.

`test_orphans.py` and `test_sort_order.py` have the details, on a stock PostgreSQL.
"""

from collections.abc import Iterator
from contextlib import closing

import psycopg
import pytest

from lakebase_operator.platform.local import procfs
from lakebase_testing.clients import create_table
from lakebase_testing.local import LocalLakebase, load, time_of_first_write
from lakebase_testing.sort_order import AS_ENGLISH, SWEDISH, WORDS, missed_words
from lakebase_testing.waiting import wait_for


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Its first primary was killed in the middle of a load, and had a database with the collation of an earlier ICU."""
    with LocalLakebase() as started:
        for database, statement in (
            ("postgres", f"CREATE DATABASE words {SWEDISH}"),
            ("words", WORDS + AS_ENGLISH),
        ):
            started.administer("demo-0", "psql", "--no-psqlrc", f"--command={statement}", database)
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


@pytest.mark.promise("Indexes of another sort order are rebuilt")
def test_the_next_primary_rebuilds_the_indexes_of_an_outdated_collation(lakebase: LocalLakebase) -> None:
    """The operator checks each new primary, since its image may have another version of ICU or glibc."""
    with psycopg.connect(lakebase.dsn(), dbname="words", autocommit=True) as connection:
        wait_for("the rebuild", lambda: missed_words(connection) == 0)
    lakebase.wait_status("the condition to end", lambda status: not status.reason("SortOrderChanged"))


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
