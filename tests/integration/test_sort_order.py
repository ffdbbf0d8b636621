"""Another version of ICU or glibc may sort text differently, so that index scans miss rows: the status must warn people."""

import psycopg
import pytest

from lakebase_operator.platform.bootstrap_database import ask
from lakebase_operator.platform.sort_order import sorted_otherwise
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, base_backup

MADE_BEFORE = "UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'german'"


def test_databases_with_outdated_collations_of_indexes_are_found() -> None:
    """The outdated collation is that of the database, or of an index. Collations without an index are many, and harmless."""
    server = StockServer.create(scratch("sorted"), base_backup())
    server.start()
    try:
        with server.connect() as connection:
            for name in ("german", "mixed"):
                provider = "LOCALE_PROVIDER icu ICU_LOCALE 'de' LOCALE 'C'" if name == "german" else ""
                connection.execute(f"CREATE DATABASE {name} TEMPLATE template0 {provider}".encode())
        where = f"host=127.0.0.1 port={server.port} user=postgres"

        def found() -> tuple[str, ...]:
            return sorted_otherwise(lambda database, query: ask(where, database, query))

        with server.connect("mixed") as connection:
            connection.execute("UPDATE pg_collation SET collversion = '1.0' WHERE collname = 'de-x-icu'")
            assert found() == ()

            connection.execute('CREATE TABLE t (name text COLLATE "de-x-icu" PRIMARY KEY)')
            assert found() == ("mixed",)
            connection.execute(MADE_BEFORE)
            assert found() == ("german", "mixed")

            connection.execute('ALTER COLLATION "de-x-icu" REFRESH VERSION')
            connection.execute("ALTER DATABASE german REFRESH COLLATION VERSION")
            assert found() == ()
    finally:
        server.stop()


@pytest.mark.promise("The status warns of indexes that were built with another sort order")
def test_the_status_warns_of_outdated_collations_after_a_failover() -> None:
    """The operator checks each new primary, since its image may have another version of ICU or glibc."""
    with LocalLakebase(shards=1) as lakebase:
        statements = (
            "CREATE DATABASE german TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de' LOCALE 'C'",
            MADE_BEFORE,
        )
        for statement in statements:
            lakebase.administer("demo-0", "psql", "--no-psqlrc", f"--command={statement}", "postgres")

        lakebase.kill("demo-0")

        status = lakebase.wait_status(
            "the condition", lambda status: any(known.reason == "SortOrderChanged" for known in status.conditions)
        )
        message = next(known.message for known in status.conditions if known.reason == "SortOrderChanged")
        assert "indexes of german were built" in message
        with psycopg.connect(lakebase.dsn()) as connection:
            assert connection.execute("SELECT 1").fetchone() == (1,)
