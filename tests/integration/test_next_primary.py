"""What the next primary finds in storage after the only compute was killed.

`test_orphans.py` and `test_sort_order.py` have the details, on a stock PostgreSQL.
"""

from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial

import psycopg
import pytest

from lakebase_operator.platform.local import procfs
from lakebase_operator.postgres.connection import ask, session
from lakebase_operator.postgres.declare.text_indexes import rebuild
from lakebase_operator.postgres.inspect.collations import sorted_otherwise
from lakebase_testing.clients import create_table
from lakebase_testing.local import LocalLakebase, load, superuser_dsn, time_of_first_write
from lakebase_testing.postgres import Connection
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
    dsn = lakebase.dsn()

    def admitted() -> Connection | None:
        with suppress(psycopg.OperationalError):
            return psycopg.connect(dsn, dbname="words", autocommit=True)

    with wait_for("the rebuild", admitted) as connection:
        assert missed_words(connection) == 0
    lakebase.wait_status("the condition to end", lambda status: not status.reason("SortOrderChanged"))


@pytest.mark.promise("No client is admitted to an index of another sort order")
def test_only_superusers_may_use_an_outdated_collation(lakebase: LocalLakebase) -> None:
    """Regression: clients missed rows until the operator had checked a new primary, and after a failed rebuild."""
    dsn, refusal = (lakebase.dsn(), "only superusers are admitted until the indexes on text are rebuilt")
    where = superuser_dsn(lakebase.directory, "demo-0")
    # The operator's own check of this primary must be over, or it would repair the database.
    wait_for("the check", lambda: sorted_otherwise(partial(ask, where)) == ())
    with psycopg.connect(where, dbname="postgres", autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE late {SWEDISH}")
    with psycopg.connect(where, dbname="late", autocommit=True) as connection:
        connection.execute(WORDS + "update pg_collation set collversion = '1.0' where collname = 'de-x-icu'")
        with closing(psycopg.connect(dsn, dbname="late")) as client, pytest.raises(psycopg.Error, match=refusal):
            client.execute("""select max(word collate "de-x-icu") from words""")
        connection.execute(f"{AS_ENGLISH} and datname = 'late'")

    with pytest.raises(psycopg.OperationalError, match=refusal):
        psycopg.connect(dsn, dbname="late")

    with session(where, "late") as connection:
        rebuild(connection)
    with psycopg.connect(dsn, dbname="late") as client:
        assert missed_words(client) == 0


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
