"""What the operator does with the prepared transactions that a branch or a restored state inherits; on a stock PostgreSQL."""

import uuid
from collections.abc import Iterator
from dataclasses import replace

import pytest

from lakebase_operator.plan.branch_model import FirstStart, StartKind
from lakebase_operator.plan.roles_model import Tenant
from lakebase_operator.postgres.declare.bootstrap import Declaration, declare
from lakebase_operator.postgres.declare.tenant_databases import ensure_tenant
from lakebase_operator.postgres.login import Login
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup, value

PLAIN = Declaration(Login("127.0.0.1", 5432, "app", "of-a-test", "app"), ())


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
