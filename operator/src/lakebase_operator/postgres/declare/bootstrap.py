"""Creates the declared user, its database and the schema `lakebase` on the primary, as the superuser.

The operator's own statements are idempotent; the user's (`postInitSQL`) run once. User-chosen names are quoted by the driver, and
passwords reach the server only as SCRAM verifiers.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

import psycopg
from psycopg import sql

from lakebase_operator.api.bootstrap import is_identifier
from lakebase_operator.plan.branch_model import DatabaseReply, FirstStart, StartKind
from lakebase_operator.postgres.connection import Connection, DeclarationFailed, DeclarationRefused, session
from lakebase_operator.postgres.declare import first_start, prepared_transactions
from lakebase_operator.postgres.declare.declared_databases import create_database
from lakebase_operator.postgres.declare.extension_jobs import stop_jobs
from lakebase_operator.postgres.declare.init_sql import (
    ON_CREATE_FIELD,
    POST_INIT_FIELD,
    StatementFailed,
    carry_out,
    have_run,
)
from lakebase_operator.postgres.declare.ledger import begin_ledger
from lakebase_operator.postgres.declare.tenant_databases import keep_unclaimed_logins
from lakebase_operator.postgres.declare.text_indexes import rebuild_all
from lakebase_operator.postgres.login import Login
from lakebase_operator.postgres.scram_verifiers import has_other_password, lacks_password
from lakebase_operator.postgres.settings import OPERATOR_SETTINGS, USER_SQL_SETTINGS
from lakebase_operator.user_messages import names_text

_log = logging.getLogger("lakebase.operator")

_MD5_USERS = """
SELECT rolname FROM pg_authid
WHERE rolcanlogin AND rolpassword LIKE 'md5%' AND NOT EXISTS (SELECT FROM pg_hba_file_rules WHERE auth_method = 'md5') ORDER BY 1
"""

OWN_SCHEMA = """
CREATE SCHEMA IF NOT EXISTS lakebase;
CREATE OR REPLACE FUNCTION lakebase.wait_lsn(lsn pg_lsn, timeout interval DEFAULT '10s') RETURNS void
LANGUAGE plpgsql VOLATILE PARALLEL UNSAFE SET search_path = pg_catalog, pg_temp AS $body$
DECLARE
  deadline constant timestamptz := clock_timestamp() + timeout;
BEGIN
  IF lsn IS NULL THEN
    RAISE EXCEPTION 'lakebase.wait_lsn: the position is null' USING ERRCODE = 'null_value_not_allowed';
  END IF;
  WHILE pg_is_in_recovery() AND coalesce(pg_last_wal_replay_lsn() < lsn, true) LOOP
    IF clock_timestamp() >= deadline THEN
      RAISE EXCEPTION 'lakebase.wait_lsn: this replica has replayed up to %, not yet to %', pg_last_wal_replay_lsn(), lsn
        USING ERRCODE = 'object_not_in_prerequisite_state',
          HINT = 'Ask again, wait for longer, or ask the primary.';
    END IF;
    PERFORM pg_sleep(0.002);
  END LOOP;
END
$body$;
COMMENT ON FUNCTION lakebase.wait_lsn(pg_lsn, interval) IS
  'Returns when what was committed up to a position is visible here: read your writes on a replica.';
GRANT USAGE ON SCHEMA lakebase TO PUBLIC;
GRANT EXECUTE ON FUNCTION lakebase.wait_lsn(pg_lsn, interval) TO PUBLIC;
"""


@dataclass(frozen=True)
class Declaration:
    """What to create in PostgreSQL."""

    # None: no user or database is to be created.
    login: Login | None
    post_init_sql: tuple[str, ...]
    # Set only if the superuser may connect remotely.
    superuser_password: str | None = None
    # The login's password was set before. It is not set again, so that a later ALTER ROLE stays in effect.
    knows_login: bool = False
    # The users whose passwords the platform has stored. Those of the others were just drawn.
    stored_users: frozenset[str] = frozenset()
    first_start: FirstStart | None = None
    # libpq's connection string of a superuser on the primary that `first_start` takes the passwords from; empty if there is none.
    previous: str = ""
    # If set, every connection is refused unless its server has this system identifier.
    system_id: str = ""
    # As in `DeclareDatabase`.
    source_field: str = ""
    has_new_major: bool = False
    database_options: Mapping[str, str] = field(default_factory=dict[str, str])


def declare(where: str, declaration: Declaration) -> DatabaseReply:
    """Makes the user, its database, and the schema `lakebase` in it; blocks.

    where: libpq's connection string of a superuser, without the database.

    Raises: DeclarationFailed.
    """
    start, login = declaration.first_start, declaration.login
    connect = partial(_connect_to, declaration.system_id, where)
    database = login.dbname if login is not None else "postgres"
    try:
        if start is not None and declaration.post_init_sql and not _was_prepared(connect, database, start):
            # Their locks would block the statements, and their rows would escape them.
            prepared_transactions.roll_back(connect)
        if declaration.source_field and login is not None and not declaration.knows_login:
            with connect("postgres") as connection:
                _check_names(connection, login, declaration.source_field)
        if start is not None or declaration.source_field:
            rebuild_all(connect, is_upgraded=declaration.has_new_major)
        passwords = _present_passwords(declaration.previous) if start is not None else None
        with connect("postgres") as connection:
            is_upgraded = start is not None and start.kind is StartKind.UPGRADE
            if is_upgraded:
                first_start.create_upgraded_slots(connect, connection)
            kept, login_problem = _passwords_of_source(connection, declaration)
            if login is not None:
                # The password in the pages of an earlier moment may be any earlier one.
                is_known = declaration.knows_login and (start is None or is_upgraded)
                _declare_user(connection, login, is_known=is_known or login.user in kept)
                _declare_database(connection, login, declaration.database_options)
            if declaration.superuser_password is not None and "postgres" not in kept:
                _set_password(connection, "postgres", declaration.superuser_password)
            if passwords is not None:
                first_start.write_passwords(connection, passwords)
        with connect(database) as connection:
            if start is None and connection.execute("SELECT to_regnamespace('lakebase')").fetchone() == (None,):
                begin_ledger(connection)
            _declare_schema(connection)
            if start is not None and start.kind is StartKind.UNDO:
                # A kept state may be marked as prepared by the restore that made it, and have newer subscriptions.
                first_start.stop_subscriptions(connection, start)
                stop_jobs(connect, connection, start)
                first_start.drop_outdated_slots(connection, start)
            elif start is not None and is_upgraded:
                first_start.mark_prepared(connection, start)
            elif start is not None and not first_start.is_prepared(connection, start):
                own_users = [login.user] if login else []
                own_users += ["postgres"] if declaration.superuser_password is not None else []
                first_start.leave_parent(connect, start, own_users)
                _prepare(connect, connection, start)
            has_run = start is not None and start.kind is StartKind.BRANCH and have_run(connection)
        if declaration.post_init_sql:
            with connect(database, USER_SQL_SETTINGS) as connection:
                carry_out(connection, declaration.post_init_sql)
        if start is None:
            with connect("postgres") as connection:
                return DatabaseReply(locked_out=md5_advice([str(name) for (name,) in connection.execute(_MD5_USERS)]))
        has_run = has_run or bool(declaration.post_init_sql)
        return DatabaseReply(prepared_transactions.describe(connect), has_run, login_problem=login_problem)
    except StatementFailed as error:
        raise DeclarationFailed(f"{POST_INIT_FIELD if start is None else ON_CREATE_FIELD}, {error}".strip()) from error
    except psycopg.Error as error:
        raise DeclarationFailed(str(error).strip()) from error


def admit(where: str, database: str, role: str) -> None:
    """Creates the operator's superuser role in an imported database; blocks.

    where: libpq connection string of the imported data's own superuser, without the database.

    Raises: DeclarationFailed.
    """
    try:
        with session(where, database) as connection:
            is_there = connection.execute("SELECT 1 FROM pg_roles WHERE rolname = %s", [role]).fetchone() is not None
            verb = sql.SQL("ALTER" if is_there else "CREATE")
            connection.execute(sql.SQL("{} ROLE {} SUPERUSER LOGIN").format(verb, sql.Identifier(role)))
    except psycopg.Error as error:
        raise DeclarationFailed(str(error).strip()) from error


def md5_advice(users: Sequence[str]) -> str:
    """Returns the way out for users whose passwords are MD5 hashes; empty if there is none."""
    cure = 'set their passwords again, or add "host all USER all md5" to spec.postgres.hba'
    return f"users with MD5 passwords cannot log in ({names_text(users)}): {cure}" if users else ""


def _connect_to(
    system_id: str, where: str, database: str, settings: Mapping[str, str] = OPERATOR_SETTINGS
) -> Connection:
    """Connects, and checks that the server is the expected one.

    On one machine, a branch's superuser can replace its socket by a link to the parent's. The branch's statements, such as a
    TRUNCATE, would then run there.
    """
    connection = session(where, database, settings)
    try:
        query = "SELECT system_identifier FROM pg_catalog.pg_control_system()"
        # PostgreSQL shows the unsigned identifier as a signed number.
        if system_id and [int(str(row[0])) % (1 << 64) for row in connection.execute(query)] != [int(system_id)]:
            raise DeclarationFailed(
                f"another server answers in place of the one with the system identifier {system_id}"
            )
    except BaseException:
        connection.close()
        raise
    return connection


def _present_passwords(previous: str) -> dict[str, str | None] | None:
    """The passwords of the state that a restore leaves; None if it cannot be asked, which must not prevent the restore."""
    if not previous:
        return None
    try:
        with session(previous, "postgres") as connection:
            return first_start.read_passwords(connection)
    except psycopg.Error as error:
        _log.warning("restore: only the declared users get their present passwords: %s", str(error).strip())
        return None


def _passwords_of_source(connection: Connection, declaration: Declaration) -> tuple[list[str], str]:
    """For a promotion: the users whose passwords stay as they are, and what to tell people."""
    start, login = declaration.first_start, declaration.login
    if start is None or start.kind is not StartKind.PROMOTION:
        return [], ""
    wanted = {"postgres": declaration.superuser_password} | ({login.user: login.password} if login else {})
    others = [user for user, password in wanted.items() if password and has_other_password(connection, user, password)]
    kept = [user for user in others if user in declaration.stored_users]
    stays = "keeps the source's password, which is not the one stored here: store the source's, or use ALTER ROLE"
    is_new = "has a new password, since none was stored here: give it to the clients, or set theirs with ALTER ROLE"
    # A password that fits needs no new verifier.
    kept += (user for user in wanted if user not in others and not lacks_password(connection, user))
    texts = [f"{user} {stays if user in kept else is_new}" for user in others]
    if login is not None and lacks_password(connection, login.user):
        kept.append(login.user)
        texts.append(f"{login.user} has no password, as at the source: give it the one stored here with ALTER ROLE")
    return kept, "; ".join(texts)


def _was_prepared(connect: Callable[[str], Connection], database: str, start: FirstStart) -> bool:
    """Whether the first start is only repeated, as after a lost status. Prepared transactions are then the branch's own."""
    with connect("postgres") as connection:
        if connection.execute("SELECT 1 FROM pg_database WHERE datname = %s", [database]).fetchone() is None:
            return False
    with connect(database) as connection:
        return first_start.is_prepared(connection, start)


def _prepare(connect: Callable[[str], Connection], connection: Connection, start: FirstStart) -> None:
    first_start.stop_subscriptions(connection, start)
    first_start.withdraw_logins(connection, start)
    if start.kind is StartKind.PROMOTION:
        keep_unclaimed_logins(connection)
    stop_jobs(connect, connection, start)
    first_start.mark_prepared(connection, start)


def _declare_user(connection: Connection, login: Login, *, is_known: bool) -> None:
    # One transaction: a role left without a password by a crash would later be assumed to have one.
    with connection.transaction():
        if connection.execute("SELECT 1 FROM pg_roles WHERE rolname = %s", [login.user]).fetchone() is None:
            connection.execute(sql.SQL("CREATE ROLE {} LOGIN").format(sql.Identifier(login.user)))
        elif is_known:
            return
        _set_password(connection, login.user, login.password)


def _set_password(connection: Connection, role: str, password: str) -> None:
    verifier = connection.pgconn.encrypt_password(password.encode(), role.encode(), b"scram-sha-256").decode()
    statement = sql.SQL("ALTER ROLE {} PASSWORD {}").format(sql.Identifier(role), sql.Literal(verifier))
    connection.execute(statement)


def _declare_database(connection: Connection, login: Login, options: Mapping[str, str]) -> None:
    if connection.execute("SELECT 1 FROM pg_database WHERE datname = %s", [login.dbname]).fetchone() is not None:
        return
    try:
        create_database(connection, login.dbname, login.user, options)
    except (psycopg.DataError, psycopg.ProgrammingError, psycopg.NotSupportedError) as error:
        raise DeclarationRefused(
            f"the database {login.dbname} cannot be created as the manifest declares it: {error.diag.message_primary}"
        ) from error


def _check_names(connection: Connection, login: Login, source_field: str) -> None:
    """Raises: DeclarationRefused if the login would lead to a new, empty database beside those that were brought."""
    query = "SELECT datname, pg_get_userbyid(datdba) FROM pg_database WHERE datallowconn ORDER BY oid"
    # The manifest cannot name the others.
    owners = {str(name): owner for name, owner in connection.execute(query) if is_identifier(str(name))}
    if owners and login.dbname not in owners:
        found = names_text([f"{name} (owner: {owner})" for name, owner in owners.items()])
        raise DeclarationRefused(
            f"the data has no database {login.dbname}, but {found}: write database and owner in {source_field}"
        )


def _declare_schema(connection: Connection) -> None:
    with connection.transaction():
        connection.execute(OWN_SCHEMA)
