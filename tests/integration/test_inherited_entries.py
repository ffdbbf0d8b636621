"""What the entries of a manifest do to data that is older than its lakebase or state, on a stock PostgreSQL.

`test_standby_moves.py` and `test_roles.py` have the whole way, through a promotion and a restore.
"""

import asyncio
from collections.abc import Iterator, Mapping

import pytest

from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Inheritance
from lakebase_operator.api.status import Identity
from lakebase_operator.plan.roles_model import DeclareRoles, Entry, Tenant, TenantLogins, label
from lakebase_operator.platform.local.role_passwords import RolePasswords
from lakebase_operator.postgres.declare.declared_entries import declare_entries
from lakebase_operator.postgres.declare.ledger import begin_ledger
from lakebase_operator.postgres.declare.tenant_databases import keep_unclaimed_logins
from lakebase_testing.entries import IDENTITY
from lakebase_testing.environment import scratch
from lakebase_testing.postgres import StockServer, base_backup

RESTORED = IDENTITY.but(branch="00000000-0000-4000-8000-000000000003")
PROMOTED = Identity(cluster="00000000-0000-4000-8000-000000000004", branch="00000000-0000-4000-8000-000000000005")
_STATE = """
SELECT a::text FROM pg_authid a UNION ALL SELECT m::text FROM pg_auth_members m
UNION ALL SELECT ROW(oid, datname, datdba, datconnlimit)::text FROM pg_database ORDER BY 1
"""


class Data:
    """A server whose data passes from one lakebase or state to the next."""

    def __init__(self, server: StockServer) -> None:
        self.server = server
        self.serials: dict[Identity, int] = {}
        """What the status of each state knows of the ledger."""
        self.failed: frozenset[str] = frozenset()
        """The entries that have failed in the last call."""

    def apply(
        self, *entries: Entry, state: Identity = IDENTITY, mark: Inheritance | None = None, keeps: str = ""
    ) -> Mapping[str, str]:
        """Applies the entries, and returns their problems. keeps: the role whose Secret may be outdated."""
        inherited = {label(it): mark for it in entries if mark}
        serial = self.serials.get(state, 0)
        step = DeclareRoles("demo-0", state, entries, {}, frozenset({keeps}), inherited, (), serial, self.failed)
        passwords = {label(it): "of a tenant" for it in entries}
        reply = asyncio.run(
            declare_entries(self.server.dsn(), step, RolePasswords(self.server.directory).read, passwords)
        )
        self.serials[state], self.failed = reply.ledger_serial, frozenset(reply.problems)
        return reply.problems

    def sql(self, *statements: str, database: str = "postgres") -> list[tuple[object, ...]]:
        """Runs statements as the superuser, and returns the rows of the last."""
        with self.server.connect(database) as connection:
            cursor = [connection.execute(it.encode()) for it in statements][-1]
            return cursor.fetchall() if cursor.description else []

    def forget_ledger(self) -> None:
        """Makes the data that of a release without a ledger."""
        self.sql("ALTER DATABASE template0 RESET ALL")


@pytest.fixture(scope="module")
def server() -> Iterator[StockServer]:
    """One server for all tests, which use different names."""
    made = StockServer.create(scratch("inherited"), base_backup(), settings={"fsync": "off"})
    made.start()
    yield made
    made.stop()


@pytest.fixture
def data(server: StockServer) -> Data:
    """The data of a new lakebase."""
    found = Data(server)
    found.forget_ledger()
    with server.connect() as connection:
        begin_ledger(connection)
    return found


def role(name: str, **keys: object) -> DeclaredRole:
    """An entry of `spec.roles`."""
    return DeclaredRole.model_validate({"name": name, **keys})


def database(name: str, **keys: object) -> DeclaredDatabase:
    """An entry of `spec.databases`."""
    return DeclaredDatabase.model_validate({"name": name, **keys})


@pytest.mark.parametrize("has_ledger", [True, False], ids=["ledger", "released"])
def test_entries_that_were_carried_out_long_ago_destroy_nothing(data: Data, has_ledger: bool) -> None:
    """Regression: a promotion dropped a database that was created after its `ensure: absent`, and unlocked a role.

    Without a ledger, it is unknown whether the entries were carried out, so their differences are reported.
    """
    intern, back, reports = (f"{name} é'{has_ledger}" for name in ("intern", "back", "reports"))
    entries = role(intern, login=True), role(back, ensure="absent"), database(reports, ensure="absent")
    assert data.apply(*entries) == {}
    data.sql(f'CREATE DATABASE "{reports}"', f'ALTER ROLE "{intern}" NOLOGIN', f'CREATE ROLE "{back}"')
    data.sql(f'GRANT pg_monitor TO "{intern}"')
    before = data.sql(_STATE)

    for state, mark in ((RESTORED, Inheritance.FOUND), (PROMOTED, Inheritance.KEPT)):
        if not has_ledger:
            data.forget_ledger()
        problems = data.apply(*entries, state=state, mark=mark)
        assert data.sql(_STATE) == before
        assert problems.keys() == (set() if has_ledger else set(map(label, entries)))
        assert has_ledger or "differs from the entry in login, inRoles" in problems[f"role {intern}"]

    # A later restore finds a ledger in any case.
    data.apply(*entries, state=PROMOTED.but(branch=RESTORED.branch), mark=Inheritance.RECENT)
    assert data.sql(_STATE) == before


def test_a_promotion_applies_no_stale_entry_nor_the_sources_when_the_manifest_catches_up(data: Data) -> None:
    """A change that is new to the data is applied as usual."""
    stale = role("clerk", login=True), role("left", login=True), database("books", owner="clerk")
    current = role("clerk"), database("books", ensure="absent")
    assert data.apply(*current) == {}
    data.sql("CREATE DATABASE books OWNER clerk", "ALTER ROLE clerk CREATEDB")
    before = data.sql(_STATE)

    assert data.apply(*stale, state=PROMOTED, mark=Inheritance.KEPT).keys() == {"role clerk", "role left"}
    assert data.apply(*current, state=PROMOTED).keys() == {"database books"}

    assert data.sql(_STATE) == before
    data.sql("DROP DATABASE books")
    assert data.apply(role("clerk", login=True, comment="new"), current[1], state=PROMOTED) == {}
    assert data.sql("SELECT rolcanlogin, rolcreatedb FROM pg_roles WHERE rolname = 'clerk'") == [(True, False)]


def test_catching_up_with_the_source_fails_only_where_the_change_itself_is_not_in_force(data: Data) -> None:
    """Regression: the source's exact entry failed for a change with SQL that equal manifests would have left alone."""
    current = [role(name, login=True, connectionLimit=20) for name in ("bob", "unlocked", "raised", "readded")]
    assert data.apply(*current) == {}
    data.sql(
        *(f"ALTER ROLE {it} NOLOGIN" for it in ("bob", "unlocked", "readded")), "ALTER ROLE raised CONNECTION LIMIT 5"
    )
    before = data.sql(_STATE)
    stale = [role(name, login=True, connectionLimit=20, createdb=True) for name in ("bob", "readded")]
    stale += role("unlocked", connectionLimit=20, createdb=True), role("raised", login=True, connectionLimit=10)
    assert len(data.apply(*stale, state=PROMOTED, mark=Inheritance.KEPT)) == 4
    data.failed -= {"role readded"}

    reported = {"role unlocked", "role raised", "role readded"}
    assert data.apply(*current, state=PROMOTED).keys() == reported
    assert data.apply(*current[1:], state=PROMOTED).keys() == reported
    assert data.sql(_STATE) == before


def test_a_drop_is_repeated_if_it_is_declared_again_but_not_by_a_status_that_has_missed_it(data: Data) -> None:
    """A namespace is restored from a backup with its status, and then gets the current manifest."""
    entry, query = database("twice", ensure="absent"), "SELECT 1 FROM pg_database WHERE datname = 'twice'"
    assert data.apply(role("anchor")) == {}
    outdated = dict(data.serials)
    for _ in range(2):
        data.sql("CREATE DATABASE twice")
        assert (data.apply(entry), data.sql(query)) == ({}, [])
    data.sql("CREATE DATABASE twice")

    data.serials = outdated
    assert data.apply(role("anchor", login=True)) == {}

    assert "it is not dropped" in data.apply(entry)["database twice"]
    assert data.sql(query) == [(1,)]


def test_a_promotion_gives_no_password_to_a_role_that_has_lost_it(data: Data) -> None:
    """PASSWORD NULL is a way to lock a role."""
    entry = role("barred", login=True, passwordSecret={"name": "barred"})
    assert data.apply(entry) == {}
    data.sql("ALTER ROLE barred PASSWORD NULL")

    problems = data.apply(entry, state=PROMOTED, mark=Inheritance.KEPT, keeps="barred")

    assert "it has no password" in problems["role barred"]
    assert data.sql("SELECT rolpassword FROM pg_authid WHERE rolname = 'barred'") == [(None,)]


@pytest.mark.parametrize("has_ledger", [True, False], ids=["ledger", "released"])
def test_a_restore_applies_the_later_entries_but_drops_no_data(data: Data, has_ledger: bool) -> None:
    """The restore may be meant to bring that data back. A login that was taken away since must not come back."""
    fired, demoted, new, lost, kept = (f"{it}_{has_ledger:d}" for it in ("fired", "demoted", "new", "lost", "kept"))
    data.sql(f"CREATE ROLE {fired} LOGIN", f"CREATE ROLE {demoted} CREATEDB")
    data.sql(f"CREATE DATABASE {lost}", f"CREATE DATABASE {kept} OWNER {demoted}")
    data.sql("CREATE EXTENSION citext", database=kept)
    if not has_ledger:
        data.forget_ledger()
    extensions = [{"name": "citext", "ensure": "absent"}, {"name": "pg_trgm"}]
    roles = role(fired, ensure="absent"), role(demoted), role(new)
    databases = database(lost, ensure="absent"), database(kept, owner=demoted, extensions=extensions)

    problems = data.apply(*roles, *databases, state=RESTORED, mark=Inheritance.RECENT)

    assert problems.keys() == {f"database {lost}", f"database {kept}"}
    assert "it is not dropped" in problems[f"database {lost}"]
    assert "in extension citext, and" in problems[f"database {kept}"]
    query = f"SELECT rolname, rolcreatedb FROM pg_roles WHERE rolname IN ('{fired}', '{demoted}', '{new}') ORDER BY 1"
    assert data.sql(query) == [(demoted, False), (new, False)]
    assert data.sql("SELECT 1", database=lost) == [(1,)]
    installed = data.sql("SELECT extname FROM pg_extension ORDER BY 1", database=kept)
    assert installed == [("citext",), ("pg_trgm",), ("plpgsql",)]


def test_old_data_without_a_ledger_gets_what_it_lacks(data: Data) -> None:
    """As after the restore of an earlier release's backup."""
    data.sql("CREATE ROLE elder", "CREATE DATABASE archive OWNER elder")
    data.forget_ledger()
    roles = role("elder", passwordSecret={"name": "elder"}), role("younger", login=True)
    databases = database("archive", owner="elder", schemas=[{"name": "s"}]), database("annex", owner="younger")

    assert data.apply(*roles, *databases, state=RESTORED, mark=Inheritance.FOUND) == {}

    assert data.sql("SELECT nspowner::regrole::text FROM pg_namespace WHERE nspname = 's'", database="archive") == [
        ("elder",)
    ]
    assert data.sql("SELECT rolpassword IS NULL FROM pg_authid WHERE rolname = 'elder'", database="annex") == [(False,)]


def test_a_change_of_a_database_repeats_none_of_its_earlier_drops(data: Data) -> None:
    """The extension was created again since."""
    keys = {"owner": "postgres", "extensions": [{"name": "citext", "ensure": "absent"}]}
    assert data.apply(database("shelf", **keys)) == {}
    data.sql("CREATE EXTENSION citext", database="shelf")

    assert data.apply(database("shelf", connectionLimit=7, **keys)) == {}

    assert data.sql("SELECT 'a'::citext = 'A'", database="shelf") == [(True,)]


def test_a_promotion_neither_locks_nor_unlocks_a_tenant(data: Data) -> None:
    """An owner loses its login only when its Database, having been declared here, is deleted."""
    undeclared, locked, deleted, plain = (
        Tenant("", name, name, "1", namespace_max=9, connection_limit=5)
        for name in ("undeclared", "locked", "deleted", "plain")
    )

    def logins(*tenants: Tenant) -> TenantLogins:
        return TenantLogins(tuple((it.name, it.holder) for it in tenants))

    assert data.apply(undeclared, locked, deleted, plain) == data.apply(logins(undeclared, locked, plain)) == {}
    data.sql("ALTER ROLE locked NOLOGIN", "ALTER ROLE plain CONNECTION LIMIT 77")
    before = data.sql(_STATE)
    with data.server.connect() as connection:
        keep_unclaimed_logins(connection)
        # A major upgrade leaves out the settings of this database.
        connection.execute("ALTER DATABASE template0 RESET ALL")

    declared = locked, deleted, plain
    problems = data.apply(logins(*declared), *declared, state=PROMOTED, mark=Inheritance.KEPT)

    assert (problems.keys(), data.sql(_STATE)) == ({label(locked), label(deleted)}, before)
    assert "locked with SQL" in data.apply(logins(locked), locked, state=PROMOTED)[label(locked)]
    query = "SELECT rolname FROM pg_roles WHERE rolcanlogin AND rolname IN ('undeclared', 'locked', 'deleted', 'plain')"
    assert data.sql(query) == [("undeclared",)]
