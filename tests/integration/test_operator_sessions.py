"""The operator's own sessions with PostgreSQL: clients' settings do not affect them, and declared statements run once."""

from collections.abc import Generator

import psycopg
import pytest

from lakebase_operator.postgres.connection import DeclarationFailed
from lakebase_operator.postgres.declare.bootstrap import Declaration, declare
from lakebase_operator.postgres.login import Login
from lakebase_operator.resources.member_manifest import digest
from lakebase_testing.environment import scratch
from lakebase_testing.harmful_settings import set_all, worst_values
from lakebase_testing.postgres import StockServer, base_backup, number, value

OPERATOR = "the_operator"
LOGIN = Login("127.0.0.1", 5432, "app", "the-password-of-a-test", "app")


@pytest.fixture(scope="module")
def server() -> Generator[StockServer]:
    """A stock server with a superuser for the operator."""
    server = StockServer.create(scratch("sessions"), base_backup())
    server.start()
    try:
        with server.connect() as connection:
            connection.execute(f"CREATE ROLE {OPERATOR} SUPERUSER LOGIN")
            connection.execute("CREATE ROLE limited")
        yield server
    finally:
        server.stop()


def where(server: StockServer) -> str:
    """The connection string of the operator."""
    return f"host=127.0.0.1 port={server.port} user={OPERATOR}"


def forget(server: StockServer) -> None:
    """Removes the databases and roles of earlier tests."""
    with server.connect() as connection:
        for name in ("app", "second"):
            connection.execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")
        connection.execute("DROP ROLE IF EXISTS app")


@pytest.mark.promise("No setting of PostgreSQL keeps the operator's sessions from their work")
def test_no_setting_of_a_session_keeps_the_operator_from_its_work(server: StockServer) -> None:
    """A manifest with `default_transaction_read_only` once gave a lakebase that was never ready. This test sets all settings."""
    forget(server)
    with server.connect() as connection:
        set_all(connection, f"ROLE {OPERATOR}", worst_values(connection, "limited", as_superuser=True))
    statements = ("CREATE TABLE t AS SELECT 'Grüße' AS greeting", "SELECT pg_sleep(0.1)", "GRANT SELECT ON t TO app")

    try:
        declare(where(server), Declaration(LOGIN, statements))
    finally:
        with server.connect() as connection:
            connection.execute(f"ALTER ROLE {OPERATOR} RESET ALL")

    with server.connect("app") as connection:
        assert value(connection, "SELECT greeting FROM public.t") == "Grüße"


@pytest.mark.parametrize("level", ["SYSTEM", "DATABASE postgres", f"ROLE {OPERATOR} IN DATABASE postgres"])
def test_the_operators_session_overrides_settings_of_every_level(server: StockServer, level: str) -> None:
    """The manifest's own settings are on the level of the system."""
    forget(server)
    with server.connect() as connection:
        connection.execute(f"ALTER {level} SET default_transaction_read_only = on".encode())
        connection.execute("SELECT pg_reload_conf()")
    try:
        declare(where(server), Declaration(LOGIN, ("CREATE TABLE t ()",)))
    finally:
        with psycopg.connect(
            server.dsn(), options="-c default_transaction_read_only=off", autocommit=True
        ) as connection:
            connection.execute(f"ALTER {level} RESET default_transaction_read_only".encode())
            connection.execute("SELECT pg_reload_conf()")

    with server.connect("app") as connection:
        assert number(connection, "SELECT count(*) FROM t") == 0


def test_a_mistake_in_a_declared_statement_is_named_and_can_be_corrected(server: StockServer) -> None:
    """The statements run in one transaction: if the last one is wrong, the first one has no effect."""
    forget(server)
    with pytest.raises(DeclarationFailed, match='postInitSQL, statement 2: relation "tt" does not exist'):
        declare(where(server), Declaration(LOGIN, ("CREATE TABLE t ()", "INSERT INTO tt DEFAULT VALUES")))

    for _ in range(2):
        declare(where(server), Declaration(LOGIN, ("CREATE TABLE t ()", "INSERT INTO t DEFAULT VALUES")))

    with server.connect("app") as connection:
        assert number(connection, "SELECT count(*) FROM t") == 1


def test_statements_that_want_no_transaction_are_carried_out_between_the_others(server: StockServer) -> None:
    """`CREATE DATABASE` was once refused. The statements before it must not run again after a mistake in a later one."""
    forget(server)
    first = ("CREATE TABLE t ()", "INSERT INTO t DEFAULT VALUES", "CREATE DATABASE second", "VACUUM t")
    with pytest.raises(DeclarationFailed, match="statement 5: syntax error"):
        declare(where(server), Declaration(LOGIN, (*first, "INSRT INTO t DEFAULT VALUES")))

    for _ in range(2):
        declare(where(server), Declaration(LOGIN, (*first, "INSERT INTO t DEFAULT VALUES")))

    with server.connect("app") as connection:
        assert number(connection, "SELECT count(*) FROM t") == 2
        assert number(connection, "SELECT count(*) FROM pg_database WHERE datname = 'second'") == 1


@pytest.mark.promise("Each statement of `postInitSQL` runs once, even if the operator dies")
def test_a_statement_whose_operator_died_is_not_carried_out_again(server: StockServer) -> None:
    """The operator dies between `CREATE DATABASE` and the record of it: its successor finds that the database exists."""
    forget(server)
    statements = ("CREATE TABLE t ()", "CREATE DATABASE second", "SELECT 1/0")
    with pytest.raises(DeclarationFailed, match="statement 3: division by zero"):
        declare(where(server), Declaration(LOGIN, statements))
    with server.connect("app") as connection:
        noted = str(value(connection, "SELECT obj_description('lakebase'::regnamespace, 'pg_namespace')"))
        one = f"1 ({digest(*statements[:1])}), and the next was begun."
        connection.execute(f"COMMENT ON SCHEMA lakebase IS '{noted.split(': ')[0]}: {one}'".encode())

    declare(where(server), Declaration(LOGIN, (*statements[:2], "INSERT INTO t DEFAULT VALUES")))

    with server.connect("app") as connection:
        assert number(connection, "SELECT count(*) FROM t") == 1


def test_changes_of_finished_statements_are_refused(server: StockServer) -> None:
    """The user would believe that such a change has an effect."""
    forget(server)
    with pytest.raises(DeclarationFailed, match="statement 2: division by zero"):
        declare(where(server), Declaration(LOGIN, ("CREATE DATABASE second", "SELECT 1/0")))

    with pytest.raises(
        DeclarationFailed, match="the first 1 statements were carried out already: leave them as they were"
    ):
        declare(where(server), Declaration(LOGIN, ("CREATE DATABASE other", "SELECT 1")))


def test_a_declared_set_role_does_not_affect_the_operators_record(server: StockServer) -> None:
    """Statements after `SET ROLE` run as the application's user, which does not own the operator's schema."""
    forget(server)
    statements = ("GRANT ALL ON SCHEMA public TO app", "SET ROLE app", "CREATE TABLE t ()", "VACUUM t")

    declare(where(server), Declaration(LOGIN, statements))

    with server.connect("app") as connection:
        assert value(connection, "SELECT tableowner FROM pg_tables WHERE tablename = 't'") == "app"


def test_a_statement_with_a_commit_of_its_own_is_carried_out_once(server: StockServer) -> None:
    """Such a statement ended the operator's transaction before the record of its statements: they ran again at every attempt."""
    forget(server)
    first = ("CREATE TABLE t ()", "INSERT INTO t DEFAULT VALUES", "BEGIN; INSERT INTO t DEFAULT VALUES; COMMIT;")
    for _ in range(2):
        with pytest.raises(DeclarationFailed, match="statement 4: division by zero"):
            declare(where(server), Declaration(LOGIN, (*first, "SELECT 1/0")))

    declare(where(server), Declaration(LOGIN, (*first, "INSERT INTO t DEFAULT VALUES")))

    with server.connect("app") as connection:
        assert number(connection, "SELECT count(*) FROM t") == 3


@pytest.mark.parametrize("failing", ["SELECT 1/0", "VACUUM t"])
def test_a_statement_that_fails_behind_its_own_commit_is_not_repeated(server: StockServer, failing: str) -> None:
    """Each attempt of the operator, several in a second, carried out the committed part again, and the statements before it."""
    forget(server)
    first, script = "INSERT INTO t DEFAULT VALUES", f"BEGIN; INSERT INTO t DEFAULT VALUES; COMMIT; {failing}"
    for _ in range(3):
        with pytest.raises(DeclarationFailed, match="statement 3: it has a COMMIT of its own, and failed after that"):
            declare(where(server), Declaration(LOGIN, ("CREATE TABLE t ()", first, script)))

    declare(where(server), Declaration(LOGIN, ("CREATE TABLE t ()", first, "SELECT 1")))

    with server.connect("app") as connection:
        assert number(connection, "SELECT count(*) FROM t") == 2


def test_a_declared_set_role_also_applies_to_corrected_statements(server: StockServer) -> None:
    """Corrected statements run in a new session, which once ran them as the superuser."""
    forget(server)
    first = ("GRANT ALL ON SCHEMA public TO app", "SET ROLE app", "CREATE TABLE t ()", "VACUUM t")
    with pytest.raises(DeclarationFailed, match="statement 5"):
        declare(where(server), Declaration(LOGIN, (*first, "CREATE TABEL u ()")))

    declare(where(server), Declaration(LOGIN, (*first, "CREATE TABLE u ()")))

    with server.connect("app") as connection:
        assert value(connection, "SELECT tableowner FROM pg_tables WHERE tablename = 'u'") == "app"


@pytest.mark.promise("No password in a declared statement reaches a log")
def test_no_password_of_a_declared_statement_reaches_a_log(server: StockServer) -> None:
    """PostgreSQL's error quotes the wrong line, and its log would have the whole statement."""
    forget(server)
    with pytest.raises(DeclarationFailed) as failed:
        declare(where(server), Declaration(LOGIN, ("CREATE ROLE r PASSWORT 'hunter2'",)))

    assert "statement 1: " in str(failed.value)
    assert "hunter2" not in str(failed.value)
    assert "hunter2" not in server.process.log_text()


def test_a_password_that_was_changed_since_stays(server: StockServer) -> None:
    """When a user switched `superuserAccess` on, the operator once reset the application's password to the first one."""
    forget(server)
    declare(where(server), Declaration(LOGIN, ()))
    query = "SELECT rolpassword FROM pg_authid WHERE rolname = 'app'"
    with server.connect() as connection:
        connection.execute("ALTER ROLE app PASSWORD 'another one'")
        changed = value(connection, query)

        declare(where(server), Declaration(LOGIN, (), superuser_password="of-the-superuser", knows_login=True))

        assert value(connection, query) == changed
