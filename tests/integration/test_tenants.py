"""The statements for Databases on a stock PostgreSQL. `test_roles.py` and `test_pooler.py` have them in a lakebase."""

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import replace

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Ensure
from lakebase_operator.plan.roles_model import Entry, Tenant, TenantLogins, label
from lakebase_operator.platform.local.role_passwords import RolePasswords
from lakebase_operator.postgres.declare.declared_entries import declare_entries
from lakebase_operator.postgres.declare.tenant_databases import remade_databases
from lakebase_testing.entries import declaring
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup
from lakebase_testing.waiting import wait_for

ONLY_ITS_OWN = "may connect only to its own database"
Connection = psycopg.Connection[tuple[object, ...]]


@pytest.fixture(scope="module")
def server() -> Iterator[StockServer]:
    """One server that demands passwords. The tests use different names and namespaces."""
    made = StockServer.create(scratch("tenants"), base_backup(), settings={"wal_keep_size": "1GB"})
    (made.data / "pg_hba.conf").write_text("host all,replication postgres all trust\nhost all all all scram-sha-256\n")
    made.start()
    yield made
    made.stop()


def tenant(namespace: str, name: str) -> Tenant:
    """A Database, as the planner passes it on."""
    return Tenant(namespace, name, name, "1", namespace_max=2, connection_limit=5)


def apply(server: StockServer, *entries: Entry, replica: StockServer | None = None) -> Mapping[str, str]:
    """Applies the entries, and returns their problems. A tenant's password is its namespace."""
    passwords = {label(it): it.namespace for it in entries if isinstance(it, Tenant)}
    step, read = declaring(server.dsn(), *entries), RolePasswords(server.data).read
    replicas = {"demo-1": replica.dsn()} if replica else {}
    return asyncio.run(declare_entries(server.dsn(), step, read, passwords, replicas)).problems


def connect(server: StockServer, who: Tenant, database: str = "", options: str = "") -> Connection:
    """Logs in as a tenant, by default to its own database."""
    where = {"user": who.name, "password": who.namespace, "dbname": database or who.name, "options": options}
    return psycopg.connect(make_conninfo(server.dsn(), **where), autocommit=True)


def administer(server: StockServer, *statements: str) -> list[tuple[object, ...]]:
    """Runs statements as the superuser, and returns the rows of the last."""
    with server.connect() as connection:
        cursor = [connection.execute(it.encode()) for it in statements][-1]
        return cursor.fetchall() if cursor.description else []


@pytest.mark.promise("The owner of a Database reaches no other database")
def test_a_tenant_reaches_only_its_own_database(server: StockServer) -> None:
    """That includes databases which are open to PUBLIC, also later ones, and whatever a tenant resets or grants."""
    one, other = tenant("a", "one"), tenant("b", "other.2")
    assert apply(server, one, other) == {}
    administer(server, "CREATE DATABASE later", "CREATE ROLE plain LOGIN PASSWORD 'x'")

    with pytest.raises(psycopg.OperationalError, match="permission denied for database"):
        connect(server, one, other.name)
    with pytest.raises(psycopg.OperationalError, match="permission denied for database"):
        connect(server, tenant("x", "plain"), one.name)
    assert administer(server, "SELECT has_database_privilege('public', 'one', 'CONNECT, TEMP')") == [(False,)]
    with connect(server, other) as connection:
        connection.execute('GRANT CONNECT ON DATABASE "other.2" TO PUBLIC')
    with connect(server, one) as connection:
        connection.execute(
            "CREATE TABLE t (); CREATE TEMP TABLE u (); CREATE EXTENSION pg_trgm; ALTER ROLE one RESET ALL"
        )
        for statement in (
            "ALTER ROLE one RESET session_preload_libraries",
            "ALTER ROLE one IN DATABASE later SET session_preload_libraries = plpgsql",
            "ALTER ROLE one CONNECTION LIMIT -1",
            "COMMENT ON ROLE one IS NULL",
            'SET ROLE "other.2"',
            "CREATE DATABASE more",
            "CREATE ROLE more",
        ):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                connection.execute(statement.encode())
    for database in ("postgres", "template1", "later", other.name):
        with pytest.raises(psycopg.OperationalError, match=ONLY_ITS_OWN):
            connect(server, one, database)
    with pytest.raises(psycopg.OperationalError, match="permission denied to set parameter"):
        connect(server, one, "postgres", "-c session_preload_libraries=")


@pytest.mark.promise("A Database takes over no role or database that is not its own")
def test_a_name_in_use_is_refused(server: StockServer) -> None:
    """Only PostgreSQL's contents count, so no status is needed. The refused ones stop no other."""
    first = tenant("c", "first")
    assert apply(server, first) == {}
    forged = "CREATE ROLE forged; COMMENT ON ROLE forged IS 'Belongs to lakebase.dev Database d/forged'"
    administer(server, "CREATE ROLE by_hand", "CREATE DATABASE handmade")
    administer(server, "CREATE ROLE maker CREATEROLE", "SET ROLE maker", forged)
    refused = [
        *(tenant("d", name) for name in ("first", "by_hand", "handmade", "forged")),
        replace(first, resource="second"),
        replace(tenant("d", "planned"), is_declared_name=True),
    ]

    problems = apply(server, *refused, tenant("d", "free"))

    assert {name: text.partition(":")[0] for name, text in problems.items()} == dict.fromkeys(
        map(label, refused), "NameTaken"
    )
    assert ("c/first" in problems["Database c/second"], "c/first" in problems["Database d/first"]) == (True, False)
    made = "SELECT rolname FROM pg_roles WHERE rolname IN ('by_hand', 'handmade', 'forged', 'planned') AND rolcanlogin"
    assert administer(server, made) == []
    connect(server, first).close()
    connect(server, tenant("d", "free")).close()


def test_the_manifest_neither_promotes_nor_robs_a_tenant_of_the_same_name(server: StockServer) -> None:
    """It may add extensions to the tenant's database, and drop it, even if the tenant has made it a template."""
    held = tenant("e", "held")
    assert apply(server, held) == {}

    problems = apply(
        server,
        DeclaredRole(name="held", superuser=True, in_roles=("pg_read_all_data",)),
        DeclaredDatabase(name="held", owner="postgres"),
    )

    assert problems == dict.fromkeys(
        ("role held", "database held"), "it belongs to the Database e/held: write another name"
    )
    powers = "SELECT rolsuper, pg_has_role(oid, 'pg_read_all_data', 'MEMBER') FROM pg_roles WHERE rolname = 'held'"
    assert administer(server, powers) == [(False, False)]
    extended = DeclaredDatabase.model_validate(
        {"name": "held", "owner": "held", "extensions": [{"name": "pageinspect"}]}
    )
    assert apply(server, extended, replace(held, is_declared_name=True)) == {}
    with connect(server, held) as connection:
        connection.execute("ALTER DATABASE held IS_TEMPLATE true")
    dropped = (DeclaredRole(name="held", ensure=Ensure.ABSENT), DeclaredDatabase(name="held", ensure=Ensure.ABSENT))
    assert apply(server, *dropped, tenant("f", "held")) == {}


@pytest.mark.promise("Deleting a Database ends its login and keeps its data")
def test_a_deleted_database_loses_its_login_and_is_found_again(server: StockServer) -> None:
    """A session that locks its role does not keep the login. The data still counts against the namespace's limit."""
    gone, stays = tenant("g", "gone"), tenant("g", "stays")
    assert apply(server, gone, stays) == {}
    with connect(server, gone) as session, connect(server, stays) as untouched:
        session.execute("CREATE TABLE t AS SELECT 1")
        session.execute("BEGIN; ALTER ROLE gone PASSWORD 'kept'")

        assert apply(server, TenantLogins(((stays.name, stays.holder),))) == {}

        with pytest.raises(psycopg.OperationalError):
            session.execute("COMMIT")
        untouched.execute("SELECT 1")
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        connect(server, gone)
    assert apply(server, tenant("g", "third"))["Database g/third"].startswith("LimitReached: ")

    assert apply(server, gone) == {}
    with connect(server, gone) as session:
        assert session.execute("TABLE t").fetchall() == [(1,)]


@pytest.fixture
def replica(server: StockServer) -> Iterator[StockServer]:
    """A standby of `server`."""
    source = {"host": "127.0.0.1", "port": str(server.port), "user": "postgres"}
    made = StockServer.create(scratch("tenants-replica"), base_backup(), primary_conninfo=source)
    made.start()
    yield made
    made.stop()


@pytest.mark.promise("Deleting a Database ends its login and keeps its data")
def test_a_deleted_database_loses_its_sessions_on_replicas(server: StockServer, replica: StockServer) -> None:
    """A replica that lags would admit the tenant again, so the entry fails until that has caught up."""
    gone, stays = tenant("r", "reads"), tenant("r", "reads_on")
    assert apply(server, gone, stays) == {}
    wait_for(
        "both logins on the replica",
        lambda: administer(replica, "SELECT 1 FROM pg_roles WHERE rolname = 'reads_on' AND rolcanlogin"),
    )
    logins = TenantLogins(((stays.name, stays.holder),))
    with connect(replica, gone) as session, connect(replica, stays) as untouched:
        administer(replica, "SELECT pg_wal_replay_pause()")
        assert "reads can still log in" in apply(server, logins, replica=replica).get(label(logins), "")
        with pytest.raises(psycopg.OperationalError):
            session.execute("SELECT 1")

        with connect(replica, gone) as later:
            administer(replica, "SELECT pg_wal_replay_resume()")
            wait_for("the entry is applied", lambda: not apply(server, logins, replica=replica))
            with pytest.raises(psycopg.OperationalError):
                later.execute("SELECT 1")
        untouched.execute("SELECT 1")


def test_a_creation_that_was_interrupted_is_completed(server: StockServer) -> None:
    """The database admits nobody until PUBLIC has lost its privileges."""
    marked = "CREATE ROLE half; COMMENT ON ROLE half IS 'Belongs to lakebase.dev Database h/half'"
    administer(server, marked, "CREATE DATABASE half OWNER half ALLOW_CONNECTIONS false")

    assert apply(server, tenant("h", "half")) == {}

    connect(server, tenant("h", "half")).close()
    assert administer(server, "SELECT has_database_privilege('public', 'half', 'CONNECT, TEMP')") == [(False,)]


def test_a_verifier_is_refused_as_a_password(server: StockServer) -> None:
    """The `uri` would not log in, and PostgreSQL would compute all its iterations while the other entries wait."""
    who, key = tenant("i", "hashed"), "A" * 43 + "="
    passwords = {label(who): f"SCRAM-SHA-256$4096:AAAA${key}:{key}"}

    reply = asyncio.run(
        declare_entries(server.dsn(), declaring(server.dsn(), who), RolePasswords(server.data).read, passwords)
    )

    assert "write the password itself" in reply.problems[label(who)]


def test_a_database_that_was_made_again_is_found_and_closed_to_others(server: StockServer) -> None:
    """A GRANT writes down the default privileges, with which every user connects. A dropped one is left to its creator."""
    again = tenant("remade", "again")

    def found() -> bool | None:
        with server.connect() as connection:
            return remade_databases(connection).get(again.holder)

    assert (apply(server, again), found()) == ({}, None)
    administer(server, "DROP DATABASE again")
    assert found() is None
    administer(server, "CREATE DATABASE again")
    assert found() is False
    administer(server, "ALTER DATABASE again OWNER TO again", "GRANT CONNECT ON DATABASE again TO pg_monitor")
    assert found() is True

    assert (apply(server, again), found()) == ({}, None)

    connect(server, again).close()
    assert administer(server, "SELECT has_database_privilege('public', 'again', 'CONNECT')") == [(False,)]
