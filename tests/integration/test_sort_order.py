"""Another version of ICU or glibc may sort text differently, so that index scans miss rows: the status must warn people."""

from lakebase_operator.postgres.connection import ask
from lakebase_operator.postgres.inspect.collations import sorted_otherwise
from lakebase_testing.environment import scratch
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
