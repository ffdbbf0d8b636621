"""The sessions that touch users' tables. Each is a real login of a short-lived role, so it has no superuser to return to.

Whoever owns a table can make a session run code: checks when it writes, index expressions when it only plans, and cursors or
deferred triggers when it commits. SET ROLE and SECURITY DEFINER in a superuser's session can all be left again. That code can
also forge what its session prints, so nothing from here may become part of a superuser's statement.
"""

import secrets
import time
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from contextlib import contextmanager

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.undo.application import application_settings
from lakebase_operator.cli.verbs.undo.sessions import OWN_SETTINGS, readable
from lakebase_operator.cli.verbs.undo.tables import HIDING_TABLES, oid_array
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.postgres.psql import SETTINGS, Database, Overdue, Session, identifier, literal
from lakebase_operator.postgres.scram_verifiers import new_verifier
from lakebase_operator.postgres.settings import ROLE_SETTINGS, as_options
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

_PREFIX = "lakebase_undo_"
_LOOK_SECONDS = 0.1
_READING = "SET client_encoding = 'UTF8'; SET standard_conforming_strings = on; SET search_path = pg_catalog, pg_temp;"
_RESET = f"{SETTINGS} {OWN_SETTINGS}"
# Drops the role `{own}` and those of killed commands. One that has come to own something stays, without login or memberships.
_DROP_ROLES = """
DO $$ DECLARE one regrole; statement text; BEGIN
  PERFORM pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE usename = '{own}';
  PERFORM pg_stat_clear_snapshot();
  FOR one IN SELECT oid FROM pg_roles r WHERE rolname ~ '^{prefix}[0-9a-f]{{16}}$'
    AND (rolname = '{own}' OR rolvaliduntil < now()) AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE usesysid = r.oid)
  LOOP
    FOR statement IN
      SELECT format('REVOKE ALL ON DATABASE %I FROM %s CASCADE', datname, one)
      FROM pg_database, aclexplode(datacl) WHERE grantee = one
      UNION SELECT format('REVOKE ALL ON SCHEMA %I FROM %s CASCADE', nspname, one)
      FROM pg_namespace, aclexplode(nspacl) WHERE grantee = one
      UNION SELECT format('REVOKE %s FROM %s CASCADE', roleid::regrole, one) FROM pg_auth_members WHERE member = one
    LOOP EXECUTE statement; END LOOP;
    BEGIN EXECUTE format('DROP ROLE %s', one);
    EXCEPTION WHEN dependent_objects_still_exist THEN EXECUTE format('ALTER ROLE %s NOLOGIN NOSUPERUSER NOBYPASSRLS', one);
    END;
  END LOOP;
END $$
"""


class Confined(Session):
    """A session whose statements psql passes on unread.

    An owner's code can change the session's encoding and quoting, and psql would then find its own commands in names and values.
    So would the server find statements, such as a COMMIT before `refuse_side_effects`. Any statement may have run such code, so
    the settings by which text and names are read are restored before each.
    """

    while_waiting: Callable[[], None] | None = None
    """Is called again and again while a statement runs."""
    _has_greeted = False

    def __init__(self, shell: PrimaryShell, database: Database, role: str) -> None:
        super().__init__(shell, database)
        self.role = role
        self.settings: dict[str, str] = {}
        """For each quoted owner, the statements that set what its own logins have."""
        self.unconfined: Collection[str] = ()
        """The quoted owners for which the session acts under its own name, since row security would hide rows from them."""
        self._has_greeted = True

    def send(self, statements: str) -> None:
        """Several statements are one transaction, unless they begin or end one."""
        encoded = f"pg_catalog.decode('{statements.encode().hex()}', 'hex')"
        confined = f"{_READING} SELECT pg_catalog.convert_from({encoded}, 'UTF8') \\gexec"
        super().send(confined if self._has_greeted else statements)

    def stream(self) -> Iterator[bytes]:
        """Also calls `while_waiting`."""
        while look := self.while_waiting:
            self.deadline = time.monotonic() + _LOOK_SECONDS
            try:
                yield from super().stream()
            except Overdue:
                look()
            else:
                return
            finally:
                self.deadline = None
        yield from super().stream()


def read_owners(session: Session, oids: Collection[int], *, trusts_owners: bool) -> list[str]:
    """Returns the quoted owners of tables that one session must touch. Raises: CommandFailed for several, unless trusted."""
    tables = f"FROM (SELECT oid, {acting_role('relowner')} AS owner FROM pg_class) c WHERE oid = ANY ({oid_array(sorted(oids))})"
    owners = session.texts(f"SELECT DISTINCT owner::regrole::text {tables} ORDER BY 1")
    if len(owners) > 1 and not trusts_owners:
        owned = session.texts(f"""
            SELECT format('%s belongs to %s', min(oid::regclass::text), owner::regrole) {tables} GROUP BY owner ORDER BY 1
        """)
        raise CommandFailed(
            f"the tables involved have different owners: {', '.join(map(readable, owned))}. "
            "Functions in one owner's constraints and indexes would run with the privileges of all these owners. "
            "If you trust the owners, add --trust-owners."
        )
    return owners


def acting_role(owner: str) -> str:
    """Returns the expression for the role whose members act as an owner. pg_database_owner admits no members of its own."""
    return f"""coalesce(
        nullif({owner}, 'pg_database_owner'::regrole), (SELECT datdba FROM pg_database WHERE datname = current_database())
    )"""


@contextmanager
def owners_session(
    shell: PrimaryShell,
    person: Person,
    superuser: Session,
    owners: Sequence[str],
    *,
    fires_triggers: bool = True,
    trusts_owners: bool = False,
    sees_all_rows: bool = False,
) -> Generator[Confined]:
    """Yields a session with the rights of these quoted roles and no others, in the superuser's database.

    sees_all_rows: it also bypasses row security, if a table of these roles forces that on its owner.
    """
    role = _new_name()
    oids = ", ".join(acting_role(f"{literal(owner)}::regrole::oid") for owner in owners)
    among = f"FROM pg_roles WHERE oid IN ({oids})"
    members_of = superuser.texts(f"SELECT oid::regrole {among}")
    # Members do not inherit these.
    attributes = superuser.texts(
        f"SELECT 'SUPERUSER' {among} AND rolsuper UNION SELECT 'BYPASSRLS' {among} AND rolbypassrls"
    )
    hiding = f"SELECT DISTINCT r.oid::regrole FROM {HIDING_TABLES} AND {acting_role('r.oid')} IN ({oids})"
    if (unconfined := superuser.texts(hiding) if sees_all_rows else []) and "BYPASSRLS" not in attributes:
        attributes.append("BYPASSRLS")
    rights = f"{' '.join(attributes)} IN ROLE {', '.join(members_of)}"
    try:
        with _log_in(shell, superuser, role, rights, "origin" if fires_triggers else "replica") as session:
            session.unconfined = unconfined
            for owner in owners:
                oid = acting_role(f"{literal(owner)}::regrole::oid")
                session.settings[owner] = application_settings(superuser, oid, trusts_owners=trusts_owners)
                if superuser.holds(f"{oid} = (SELECT datdba FROM pg_database WHERE datname = current_database())"):
                    session.settings[identifier("pg_database_owner")] = session.settings[owner]
            yield session
    finally:
        try:
            # An error may have ended the superuser's session.
            with Session(shell, superuser.database) as session:
                session.run(_DROP_ROLES.format(own=role, prefix=_PREFIX))
        except CommandFailed as error:
            person.remark(
                f"could not drop the temporary role {role}; nobody can log in as it, and a later run cleans it up: {error}"
            )


def readers_session(shell: PrimaryShell, superuser: Session) -> Session:
    """Returns a session that can read all tables. Only for a throw-away branch, since its role stays."""
    return _log_in(shell, superuser, _new_name(), "BYPASSRLS IN ROLE pg_read_all_data", "origin")


def reserve_branch(past: Session) -> None:
    """Leaves a throw-away branch to superusers, and to the roles that are created from now on.

    Most roles have their passwords there, too. An owner who logged in could add an index whose function the reader would run.
    """
    (database,) = past.texts("SELECT current_database()")
    past.run(f"""
        UPDATE pg_authid SET rolcanlogin = false WHERE rolcanlogin AND NOT rolsuper;
        SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid WHERE NOT rolsuper;
        ALTER DATABASE {identifier(database)} CONNECTION LIMIT -1
    """)


def as_owner(session: Session, owner: str, statements: str) -> list[str]:
    """Runs statements as a quoted role with its application's settings, and returns what they print. Resets the settings."""
    settings = session.settings.get(owner, "") if isinstance(session, Confined) else ""
    role = "NONE" if isinstance(session, Confined) and owner in session.unconfined else owner
    lines = session.run(f"SET ROLE {role}; {settings}; {statements}\n; RESET ROLE")
    session.run(_RESET)
    return lines


def refuse_side_effects(session: Session, oids: Collection[int]) -> None:
    """Makes sure that a transaction has written to no other tables than these, and that no code will run at its commit.

    Without triggers, an owner's function could otherwise pass by the audit or the foreign keys of another owner's table.
    Raises: CommandFailed.
    """
    session.run(f"CLOSE ALL; {_RESET}")
    written = """ANY (
        SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND mode NOT IN ('AccessShareLock', 'RowShareLock')
    )"""
    if effects := session.texts(f"""
        SELECT format('written to %s', oid::regclass) FROM pg_class
        WHERE oid = {written} AND relkind IN ('r', 'p', 'f') AND relpersistence <> 't' AND oid >= 16384
          AND oid <> ALL ({oid_array(sorted(oids))})
        UNION SELECT format('deferred the trigger %I', tgname) FROM pg_trigger
        WHERE tgrelid = {written} AND tgdeferrable AND tgenabled IN ('A', 'R') ORDER BY 1
    """):
        raise CommandFailed(
            f"a function in a constraint or an index has {' and '.join(map(readable, effects))}. "
            "Such side effects are not allowed, because triggers do not fire during a revert: "
            "skip the table that uses the function with --except"
        )


def _new_name() -> str:
    return f"{_PREFIX}{secrets.token_hex(8)}"


def _log_in(shell: PrimaryShell, superuser: Session, role: str, rights: str, replication_role: str) -> Confined:
    """Creates the role, and takes its login away before any user's code has run, which could change the password."""
    password = secrets.token_hex(32)
    (database,) = superuser.texts("SELECT current_database()")
    (expiry,) = superuser.texts("SELECT now() + interval '10 minutes'")
    superuser.run(f"""
        BEGIN;
        CREATE ROLE {role} LOGIN PASSWORD '{new_verifier(password)}' VALID UNTIL '{expiry}' {rights};
        ALTER ROLE {role} SET event_triggers = off;
        ALTER ROLE {role} SET session_replication_role = {replication_role};
        COMMIT
    """)
    for right in ("CONNECT", "TEMPORARY"):
        if not superuser.holds(f"has_database_privilege('{role}', current_database(), '{right}')"):
            superuser.run(f"GRANT {right} ON DATABASE {identifier(database)} TO {role}")
    where = make_conninfo(superuser.database.conninfo, user=role, options=as_options(ROLE_SETTINGS))
    try:
        session = Confined(shell, Database(superuser.side, where, password), role)
    except CommandFailed as error:
        needs = "a free connection slot, and spec.postgres.hba must allow its password login on the Unix socket"
        raise CommandFailed(f"{error}\nThis command logs in as a temporary role. That needs {needs}.") from error
    try:
        superuser.run(f"ALTER ROLE {role} NOLOGIN PASSWORD NULL")
        session.run(OWN_SETTINGS)
    except BaseException:
        session.close()
        raise
    return session
