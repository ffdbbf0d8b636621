"""Declared roles and databases: the statements on a stock PostgreSQL, then the whole way in a lakebase on one machine."""

import asyncio
import json
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import cast

import psycopg
import pytest

from control_plane.clusters import demo
from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Ensure
from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.plan.roles_model import Entry, PoolerRole, RotatedRole
from lakebase_operator.platform.local.role_passwords import RolePasswords
from lakebase_operator.postgres.declare.declared_entries import declare_entries
from lakebase_operator.resources.standby_extensions import installed_statement
from lakebase_testing.entries import declaring
from lakebase_testing.environment import scratch
from lakebase_testing.examples import EXAMPLES, example_field
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import StockServer, base_backup
from lakebase_testing.random_changes import run_sql
from lakebase_testing.waiting import wait_for

Rows = list[tuple[object, ...]]


class Scene:
    """A server that demands passwords and logs all statements, and the files with the passwords."""

    def __init__(self, server: StockServer, secrets: Path) -> None:
        self.server = server
        self.files = secrets / "roles"
        self.files.mkdir()

    def apply(self, *entries: Entry) -> Mapping[str, str]:
        """Applies the entries, and returns their problems."""
        return asyncio.run(
            declare_entries(
                self.server.dsn(), declaring(self.server.dsn(), *entries), RolePasswords(self.files.parent).read
            )
        ).problems

    def sql(self, statements: str, database: str = "postgres") -> Rows:
        """Runs statements as the superuser."""
        with self.server.connect(database) as connection:
            cursor = connection.execute(statements.encode())
            return cursor.fetchall() if cursor.description else []

    def look_up(self, name: str) -> Rows:
        """Asks for a verifier as a pooler does."""
        password = (self.files / POOLER_ROLE).read_text().strip()
        with psycopg.connect(self.server.dsn(), user=POOLER_ROLE, password=password) as connection:
            return connection.execute("SELECT * FROM lakebase_pooler.lookup(%s)", [name]).fetchall()


@pytest.fixture(scope="module")
def scene() -> Iterator[Scene]:
    """One server for all tests, which use different names."""
    server = StockServer.create(scratch("roles"), base_backup(), settings={"log_statement": "all"})
    (server.data / "pg_hba.conf").write_text("host all postgres all trust\nhost all all all scram-sha-256\n")
    server.start()
    yield Scene(server, scratch("passwords"))
    server.stop()


def role(name: str, **keys: object) -> DeclaredRole:
    """An entry of `spec.roles`."""
    return DeclaredRole.model_validate({"name": name, **keys})


def user(name: str, secret: str, **keys: object) -> DeclaredRole:
    """A role that logs in with a password."""
    return role(name, **{"login": True, "passwordSecret": {"name": secret}, **keys})


def database(name: str, **keys: object) -> DeclaredDatabase:
    """An entry of `spec.databases`."""
    return DeclaredDatabase.model_validate({"name": name, **keys})


def admits(dsn: str, name: str, password: str) -> bool:
    """Whether the password is accepted. Any other error is raised."""
    try:
        psycopg.connect(dsn, user=name, password=password).close()
    except psycopg.OperationalError as error:
        if "password authentication failed" not in str(error):
            raise
        return False
    return True


@pytest.mark.promise("A privilege that is removed from a declared role is taken away")
def test_keys_that_are_left_out_return_to_their_defaults(scene: Scene) -> None:
    """Deleting `superuser: true` from a manifest must take the privilege away."""
    switches = dict.fromkeys(("login", "superuser", "createdb", "createrole", "replication", "bypassrls"), True)
    query = """
        SELECT rolcanlogin, rolsuper, rolcreatedb, rolcreaterole, rolreplication, rolbypassrls, NOT rolinherit,
          rolvaliduntil = '2030-01-01 00:00Z', rolconnlimit, shobj_description(oid, 'pg_authid')
        FROM pg_roles WHERE rolname = 'boss'
    """
    boss = role("boss", **switches, inherit=False, validUntil="2030-01-01T01:00+01", connectionLimit=3, comment="x")

    assert scene.apply(boss) == {}
    assert scene.sql(query) == [(*[True] * 8, 3, "x")]
    assert scene.apply(role("boss")) == {}
    assert scene.sql(query) == [(*[False] * 8, -1, None)]


def test_memberships_follow_the_entry(scene: Scene) -> None:
    """Whoever granted one, it is revoked. A role keeps the use of the roles that it has created."""
    query = (
        "SELECT roleid::regrole::text, inherit_option FROM pg_auth_members WHERE member = 'ann'::regrole ORDER BY 1, 2"
    )
    assert scene.apply(role("ann", createrole=True, inRoles=["later", "pg_monitor"]), role("later")) == {}
    assert scene.sql(query) == [("later", True), ("pg_monitor", True)]
    scene.sql("CREATE ROLE bob CREATEROLE; SET ROLE bob; CREATE ROLE his ROLE ann; SET ROLE ann; CREATE ROLE hers")
    scene.sql("SET ROLE ann; GRANT hers TO ann")

    assert scene.apply(role("ann", inherit=False, inRoles=["later"])) == {}

    assert scene.sql(query) == [("hers", False), ("hers", True), ("later", False)]


def test_a_rotation_makes_a_dropped_role_again(scene: Scene) -> None:
    """Otherwise its entry would fail until the manifest changes."""
    entry = RotatedRole.model_validate({"name": "gone", "inRoles": ["pg_monitor"], "passwordSecret": {"name": "gone"}})

    assert scene.apply(entry) == {}
    assert scene.sql("SELECT pg_has_role('gone', 'pg_monitor', 'USAGE')") == [(True,)]


@pytest.mark.promise("A user gains no privileges by creating a role that is declared later")
def test_a_role_that_a_user_has_created_gets_no_privileges(scene: Scene) -> None:
    """Regression: the user could become a superuser with SET ROLE, once a manifest declared one of that name."""
    scene.sql("CREATE ROLE first CREATEROLE; SET ROLE first; CREATE ROLE dba ROLE first")

    for entry in (role("dba", superuser=True), role("dba", inRoles=["pg_monitor"])):
        assert "first has ADMIN on dba" in scene.apply(entry)["role dba"]
        assert scene.sql("SELECT pg_has_role('dba', 'pg_monitor', 'MEMBER')") == [(False,)]
    for owned in ({"owner": "dba"}, {"owner": "first", "schemas": [{"name": "part", "owner": "dba"}]}):
        assert "first has ADMIN on dba" in scene.apply(database("taken", **owned))["database taken"]
    scene.sql("ALTER ROLE dba CREATEDB; GRANT pg_monitor TO dba")
    assert scene.apply(role("dba", createdb=True, inRoles=["pg_monitor"])) == {}


def test_an_earlier_password_opens_no_new_privileges(scene: Scene) -> None:
    """A user may have made the role, and know its password."""
    scene.sql("CREATE ROLE known LOGIN PASSWORD 'known'")
    entry, query = user("known", "known", superuser=True), "SELECT rolsuper FROM pg_roles WHERE rolname = 'known'"
    (scene.files / "known").write_text("")
    assert "role known" in scene.apply(entry)
    assert scene.sql(query) == [(False,)]
    (scene.files / "known").write_text("declared")
    assert (scene.apply(entry), scene.sql(query)) == ({}, [(True,)])


def test_only_a_changed_password_gets_a_new_verifier(scene: Scene) -> None:
    """A new salt would invalidate the keys with which a pooler logs in for its clients. The log gets no secret."""
    query, dsn = "SELECT rolpassword FROM pg_authid WHERE rolname = 'carl'", scene.server.dsn()
    (scene.files / "carl").write_text("sésame one\n")
    assert scene.apply(user("carl", "carl")) == {}
    first = scene.sql(query)

    for unchanged in (user("carl", "carl", comment="changed"), role("carl", login=True)):
        assert (scene.apply(unchanged), scene.sql(query)) == ({}, first)
    for content, password in (("sésame two", "sésame two"), (str(first[0][0]), "sésame one")):
        assert not admits(dsn, "carl", password)
        (scene.files / "carl").write_text(content)
        assert scene.apply(user("carl", "carl")) == {}
        assert admits(dsn, "carl", password)
    assert (scene.apply(role("carl", disablePassword=True)), scene.sql(query)) == ({}, [(None,)])
    log = (scene.server.directory / "postgres.log").read_text()
    assert [text for text in (query, "sésame", "SCRAM-SHA-256$") if text in log] == [query]


@pytest.mark.parametrize("content", [b"", b"a\0b", b"\xff", b"x" * 1025], ids=["empty", "nul", "binary", "long"])
def test_an_unusable_password_does_not_keep_a_role_from_being_locked(scene: Scene, content: bytes) -> None:
    """libpq would cut a password off at a NUL."""
    assert scene.apply(role("dora", login=True)) == {}
    (scene.files / "dora").write_bytes(content)

    assert "must have 1 to 1024 bytes" in scene.apply(user("dora", "dora", login=False))["role dora"]
    assert scene.sql("SELECT rolcanlogin, rolpassword FROM pg_authid WHERE rolname = 'dora'") == [(False, None)]


def test_names_and_comments_stay_text(scene: Scene) -> None:
    """Quotes, backslashes and placeholders mean nothing, neither in SQL nor in a connection string."""
    odd = "O'Neil \"; -- \\ %s {} $$ a=b é"
    entries = role(odd, comment=odd), role("fan", inRoles=[odd]), database(odd, owner=odd, schemas=[{"name": odd}])

    assert scene.apply(*entries) == {}

    with psycopg.connect(scene.server.dsn(), dbname=odd) as connection:
        query = "SELECT shobj_description(nspowner, 'pg_authid') FROM pg_namespace WHERE nspname = %s"
        assert connection.execute(query, [odd]).fetchall() == [(odd,)]
    assert scene.apply(role(odd, ensure="absent"), database(odd, ensure="absent")) == {}


@pytest.mark.promise("A declared role or database that fails stops no other")
def test_a_failed_entry_stops_no_other(scene: Scene) -> None:
    """That includes a half-dropped database, whose ALTER DATABASE ends the session."""
    scene.sql("CREATE DATABASE half")
    scene.sql("UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'half'")
    scene.sql("CREATE ROLE holder; CREATE SCHEMA AUTHORIZATION holder")

    problems = scene.apply(
        role("holder", ensure="absent"),
        role("eve", inRoles=["nobody"]),
        database("half", owner="eve"),
        database("good", owner="eve"),
    )

    assert problems.keys() == {"role holder", "role eve", "database half"}
    assert "owner of schema holder" in problems["role holder"]
    assert scene.sql("SELECT 1", "good") == [(1,)]


def test_schemas_and_extensions_follow_the_entry_and_take_no_data_along(scene: Scene) -> None:
    """The owner's settings for the database do not apply to the operator's session."""
    query = "SELECT extnamespace::regnamespace::text, extversion FROM pg_extension WHERE extname = 'pg_trgm'"

    def apply(**keys: object) -> Mapping[str, str]:
        return scene.apply(role("fay"), database("store", owner="fay", encoding="LATIN1", locale="C", **keys))

    assert apply(extensions=[{"name": "plpgsql", "ensure": "absent"}, {"name": "pg_trgm", "version": "1.5"}]) == {}
    assert scene.sql(query, "store") + scene.sql("SHOW server_encoding", "store") == [("public", "1.5"), ("LATIN1",)]
    scene.sql("ALTER DATABASE store SET default_transaction_read_only = on")
    moved = [{"name": "plpgsql"}, {"name": "pg_trgm", "version": "1.6", "schema": "s"}]
    assert apply(schemas=[{"name": "s"}], extensions=moved) == {}
    assert scene.sql(query, "store") == [("s", "1.6")]

    schemas = [{"name": "s", "ensure": "absent"}]
    assert "other objects depend on it" in apply(schemas=schemas)["database store"]
    assert apply(schemas=schemas, extensions=[{"name": "pg_trgm", "ensure": "absent"}]) == {}
    assert scene.sql(query, "store") == []


def test_a_database_gets_its_locale_or_its_entry_fails(scene: Scene) -> None:
    """Regression: another locale than that of an existing database was ignored. The rest of the entry still applies."""
    icu = {"localeProvider": "icu", "icuLocale": "sv_SE", "icuRules": "&b < a", "encoding": "utf-8"}
    keys = {"owner": "ida", "localeCollate": "POSIX", "localeCType": "C.utf8", **icu}

    for _ in ("created", "compared"):
        assert scene.apply(role("ida"), database("nordic", **keys)) == {}
    assert scene.sql("SELECT 'z' < 'ä', 'b' < 'a'", "nordic") == [(True, True)]

    problems = scene.apply(database("nordic", **(keys | {"icuLocale": "de"}), schemas=[{"name": "s"}]))
    assert "nordic was created with ICU_LOCALE sv-SE, not de, which cannot change" in problems["database nordic"]
    assert scene.sql("SELECT to_regnamespace('s')::text", "nordic") == [("s",)]


def test_an_extension_that_fails_stops_no_other(scene: Scene) -> None:
    """Regression: after a wrong name, the remaining extensions were not created."""
    extensions = [{"name": "ltree", "version": "0"}, {"name": "no'such"}, {"name": "citext"}]

    problem = scene.apply(role("gus"), database("mixed", owner="gus", extensions=extensions))["database mixed"]

    assert 'extension "ltree": extension "ltree" has no installation script' in problem
    assert 'extension "no\'such" is not available; ' in problem
    assert ", citext, " in problem
    assert scene.sql("SELECT extname FROM pg_extension ORDER BY 1", "mixed") == [("citext",), ("plpgsql",)]


def test_only_the_pooler_gets_verifiers_and_only_of_roles_that_may_log_in(scene: Scene) -> None:
    """A user who has created a role of the pooler's name earlier keeps no hold on it."""
    scene.sql("CREATE ROLE early CREATEROLE; SET ROLE early; CREATE ROLE lakebase_pooler ROLE early")
    barred = (
        user("late", "any", validUntil="2001-01-01T00:00Z"),
        user("off", "any", login=False),
        role("bare", login=True),
    )

    for _ in range(2):
        assert scene.apply(PoolerRole(), user("gus", "any"), *barred) == {}

    file = scene.files / POOLER_ROLE
    password = file.read_text()
    file.write_text("")
    assert scene.apply(PoolerRole()), "an unreadable password is reported, and the old one stays"
    file.write_text(password)

    assert scene.look_up("gus") == scene.sql("SELECT rolname, rolpassword FROM pg_authid WHERE rolname = 'gus'")
    assert [name for name in ("gus", "late", "off", "bare", "nobody", POOLER_ROLE) if scene.look_up(name)] == ["gus"]
    for statement in ("SELECT lakebase_pooler.lookup('gus')", "ALTER ROLE lakebase_pooler PASSWORD 'x'"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            scene.sql(f"SET SESSION AUTHORIZATION early; {statement}")
    for _ in range(2):
        assert scene.apply(PoolerRole(Ensure.ABSENT)) == {}
    assert scene.sql("SELECT to_regrole('lakebase_pooler'), to_regnamespace('lakebase_pooler')") == [(None, None)]


@pytest.mark.promise("Declared roles and databases follow the manifest and the password file, also after a restore")
def test_a_lakebase_follows_manifest_and_password_file_also_over_a_restore() -> None:
    """`up` and `restore` return when the entries are in force. The lakebase's password does not open a branch.

    The same goes for a Database. Regression: a restore and its undo carried out the entries from before their moment again, and
    so dropped a later database of that name, and unlocked a role.
    """
    trainee, reports = {"name": "trainee", "login": True}, {"name": "reports", "ensure": "absent"}
    later = "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'trainee'"
    with LocalLakebase(up=False) as lakebase:
        lakebase.change(roles=[trainee], databases=[reports])
        lakebase.up()
        run_sql(lakebase, "postgres", "CREATE DATABASE reports", "ALTER ROLE trainee NOLOGIN")
        with lakebase.connect() as connection:
            [(before,)] = connection.execute("SELECT pg_current_wal_flush_lsn()::text").fetchall()
        roles, databases = (cast("list[object]", example_field("roles.yaml", name)) for name in ("roles", "databases"))
        lakebase.change(roles=[*roles, trainee], databases=[*databases, reports])
        assert "shop-password does not exist, so it is created with a random password" in lakebase.up().stdout
        dsn, file = lakebase.dsn(), lakebase.directory.secrets / "roles" / "shop-password"
        assert admits(dsn, "shop", file.read_text().strip())
        assert file.stat().st_mode & 0o777 == 0o600

        with psycopg.connect(
            superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True
        ) as connection:
            connection.execute("CREATE ROLE tenant ROLE shop")
        file.write_text("")
        assert "must have 1 to 1024 bytes" in lakebase.up(check=False).stderr
        file.write_text("rotated\n")
        wait_for("the new password", lambda: admits(dsn, "shop", "rotated"))
        lakebase.up()
        with psycopg.connect(dsn, user="shop", password="rotated") as connection:
            connection.execute("SET ROLE tenant")
        lakebase.command("up", "-f", str(EXAMPLES / "database.yaml"))
        tenant = json.loads((lakebase.directory.secrets / "databases" / "orders.json").read_text())
        preview = lakebase.branch("preview")
        assert not admits(preview.dsn(), "shop", "rotated")
        assert not admits(preview.dsn(), "orders", tenant["password"])
        psycopg.connect(preview.superuser("orders")).close()

        lakebase.restore(str(before))
        psycopg.connect(tenant["uri"]).close()
        with psycopg.connect(dsn, user="shop", password="rotated", dbname="shop") as connection:
            connection.execute("CREATE TABLE orders.t AS SELECT similarity('a', 'b')")
        lakebase.settled()
        assert lakebase.condition("RolesApplied") == "True/Applied"
        assert run_sql(lakebase, "reports", later) == [(False,)]
        lakebase.undo()
        assert run_sql(lakebase, "reports", later) == [(False,)]

        lakebase.change(roles=[{"name": "shop", "login": True, "passwordSecret": {"name": "shop-pasword"}}])
        assert "correct the name" in lakebase.up(check=False).stderr
        lakebase.change(roles=[], databases=[{"name": "orphan", "owner": "nobody"}])
        failed = lakebase.up(check=False)
        assert (failed.returncode, 'database orphan: role "nobody" does not exist' in failed.stderr) == (1, True)
        with psycopg.connect(
            superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True
        ) as connection:
            connection.execute("CREATE ROLE nobody")
        lakebase.up()
        assert admits(dsn, "shop", "rotated")


def test_the_primary_says_which_libraries_it_has_before_any_entry_is_tried(scene: Scene) -> None:
    """The planner preloads only those. An entry that was tried now would fail for want of its library."""
    step = declaring(scene.server.dsn(), DeclaredRole(name="asked"))
    step = replace(step, unconfirmed=frozenset({"auto_explain", "pg_textsearch"}))

    reply = asyncio.run(declare_entries(scene.server.dsn(), step, RolePasswords(scene.files.parent).read))

    assert (reply.confirmed, scene.sql("SELECT 1 FROM pg_roles WHERE rolname = 'asked'")) == ({"auto_explain"}, [])


def test_a_standbys_verification_fails_for_a_declared_extension_that_is_missing(scene: Scene) -> None:
    """On Kubernetes nothing else can tell before the promotion."""

    def check(*names: str) -> None:
        extensions = [{"name": name} for name in names]
        scene.sql(installed_statement(demo(databases=[{"name": "a", "owner": "a", "extensions": extensions}]).spec))

    check("hstore", "auto_explain")
    with pytest.raises(psycopg.Error, match=r"""lacks the extension "it's \\ 100%": install it"""):
        check("hstore", "it's \\ 100%")
