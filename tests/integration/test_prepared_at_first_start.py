"""What the operator does with the prepared transactions that a branch or a restored state inherits; on a stock PostgreSQL."""

import uuid
from collections.abc import Iterator
from dataclasses import replace

import psycopg
import pytest

from lakebase_operator.plan.branch_model import FirstStart, StartKind
from lakebase_operator.plan.roles_model import Tenant
from lakebase_operator.postgres.declare.bootstrap import Declaration, declare
from lakebase_operator.postgres.declare.tenant_databases import ensure_tenant
from lakebase_operator.postgres.login import Login
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup, value

PLAIN = Declaration(Login("127.0.0.1", 5432, "app", "of-a-test", "app"), ())
# The handler stands for that of any other wrapper, and is never called.
_WRAPPERS = """
CREATE FUNCTION other_handler() RETURNS fdw_handler LANGUAGE internal AS 'pg_backend_pid';
CREATE FOREIGN DATA WRAPPER other HANDLER other_handler;
CREATE SERVER far FOREIGN DATA WRAPPER other
  OPTIONS (host 'far', datasource 'PG:host=far password=secret1', url 'https://ana:secret1@far', api_key 'secret1');
CREATE USER MAPPING FOR ana SERVER far OPTIONS (username 'ana', pin 'secret1');
CREATE USER MAPPING FOR bo SERVER far OPTIONS (pin 'secret1');
CREATE FOREIGN TABLE remote () SERVER far;
CREATE EXTENSION file_fdw;
CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
CREATE FOREIGN TABLE local (line text) SERVER files OPTIONS (program 'echo line');
CREATE SUBSCRIPTION s CONNECTION 'host=/nowhere password=secret1' PUBLICATION p WITH (connect = false);
CREATE SCHEMA lakebase_migration;
CREATE TABLE lakebase_migration.migrations AS SELECT '{"password": "secret1"}'::jsonb AS record FROM generate_series(1, 2);
ANALYZE pg_user_mapping, lakebase_migration.migrations
"""


@pytest.fixture(scope="module")
def server() -> Iterator[StockServer]:
    """A server with the declared database, and one in another encoding."""
    server = StockServer.create(scratch("prepared"), base_backup(), settings={"max_prepared_transactions": "10"})
    server.start()
    try:
        declare(server.dsn(), PLAIN)
        with server.connect() as connection:
            connection.execute("CREATE DATABASE other TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'")
        yield server
    finally:
        server.stop()


@pytest.mark.parametrize("kind", [kind for kind in StartKind if kind is not StartKind.UPGRADE])
def test_without_statements_they_stay_and_are_named(server: StockServer, kind: StartKind) -> None:
    """Only their coordinator knows whether they have committed elsewhere. An upgrade refuses them."""
    with server.connect("other") as connection:
        connection.execute("BEGIN; PREPARE TRANSACTION 'café'")

        said = declare(server.dsn(), replace(PLAIN, first_start=FirstStart(kind, str(uuid.uuid4()))))

        connection.execute("COMMIT PREPARED 'café'")
    assert said.warning.endswith("'caf\ufffd' in the database 'other'.")


@pytest.mark.promise("No prepared transaction of the parent blocks or escapes `onCreateSQL`")
def test_inherited_ones_are_rolled_back_before_the_statements_and_later_ones_stay(server: StockServer) -> None:
    """Regression: a prepared UPDATE blocked `onCreateSQL`, and a prepared INSERT escaped it. A lost status repeats the step."""
    start = FirstStart(StartKind.BRANCH, str(uuid.uuid4()))
    masking = replace(
        PLAIN, post_init_sql=("SET lock_timeout = '5s'; UPDATE t SET mail = 'masked'",), first_start=start
    )
    with server.connect("other") as connection:
        connection.execute("BEGIN; PREPARE TRANSACTION 'it''s \\ %s é'")
    with server.connect("app") as connection:
        connection.execute("CREATE TABLE t AS SELECT 'ana' AS mail; ALTER DATABASE other ALLOW_CONNECTIONS false")
        for change in ("UPDATE t SET mail = 'bo'", "INSERT INTO t VALUES ('cy')", "ALTER ROLE app CREATEDB"):
            connection.execute(f"BEGIN; {change}; PREPARE TRANSACTION '{change[:5]}'".encode())

        declare(server.dsn(), masking)

        assert connection.execute("TABLE t UNION ALL SELECT gid FROM pg_prepared_xacts").fetchall() == [("masked",)]
        assert value(connection, "SELECT datallowconn FROM pg_database WHERE datname = 'other'") is False
        connection.execute("ALTER DATABASE other ALLOW_CONNECTIONS true")
        connection.execute("BEGIN; PREPARE TRANSACTION 'own'")
        declare(server.dsn(), masking)
        connection.execute("COMMIT PREPARED 'own'")


def test_a_tenant_that_has_locked_its_role_stops_no_first_start(server: StockServer) -> None:
    """Regression: each attempt ended at the lock's time limit, so the branch or the restored state never served."""
    with server.connect() as connection:
        for name in ("free", "locked"):
            ensure_tenant(Tenant("a", name, name, namespace_max=2), "of-a-test", connection)
        connection.execute("BEGIN; SET LOCAL ROLE locked; ALTER ROLE locked PASSWORD 'x'; PREPARE TRANSACTION 'lock'")

        said = declare(server.dsn(), replace(PLAIN, first_start=FirstStart(StartKind.BRANCH, str(uuid.uuid4()))))

        connection.execute("ROLLBACK PREPARED 'lock'")
        assert "'lock'" in said.warning
        assert value(connection, "SELECT rolpassword FROM pg_authid WHERE rolname = 'free'") is None


def test_database_tells_of_its_own_statements_and_not_of_its_parents(server: StockServer) -> None:
    """After a lost status, nothing else says that a branch has moments from before its data was masked."""
    parent, child = (replace(PLAIN, first_start=FirstStart(StartKind.BRANCH, str(uuid.uuid4()))) for _ in range(2))
    declare(server.dsn(), replace(parent, post_init_sql=("SELECT 1",)))

    assert [declare(server.dsn(), it).has_run_statements for it in (parent, child)] == [True, False]


def test_no_database_wrapper_or_lock_keeps_a_server_or_a_password_in_a_branch(server: StockServer) -> None:
    """A database may be closed, a wrapper may have no option that stops it, and a prepared transaction may lock any row."""
    with server.connect() as connection:
        connection.execute("CREATE DATABASE closed")
        connection.execute("CREATE ROLE ana LOGIN PASSWORD 'a'; CREATE ROLE bo PASSWORD 'b'")
    with server.connect("closed") as closed, server.connect() as connection:
        closed.execute(_WRAPPERS)
        closed.execute(
            "BEGIN; ALTER USER MAPPING FOR ana SERVER far OPTIONS (SET pin 'secret2'); PREPARE TRANSACTION 'm'"
        )
        connection.execute("ALTER DATABASE closed ALLOW_CONNECTIONS false")
        start = FirstStart(StartKind.BRANCH, str(uuid.uuid4()), keeps_passwords=False, keeps_servers=False)

        declare(server.dsn(), replace(PLAIN, first_start=start))

        assert value(closed, "SELECT array_agg(rolname::text) FROM pg_authid WHERE rolpassword IS NOT NULL") == ["app"]
        for table in (
            "pg_user_mapping",
            "pg_foreign_server",
            "pg_subscription",
            "pg_stats",
            "lakebase_migration.migrations",
        ):
            assert value(closed, f"SELECT count(*) FROM {table} t WHERE t::text ~ 'secret[0-9]'") == 0, table
        assert value(closed, "SELECT srvoptions FROM pg_foreign_server WHERE srvname = 'far'") == ["host=far"]
        assert value(closed, "SELECT datallowconn FROM pg_database WHERE datname = 'closed'") is False
        with pytest.raises(psycopg.Error, match="has no handler"):
            closed.execute("TABLE remote")
        assert value(closed, "TABLE local") == "line"
