"""The statements for the database and the owner of a `Database` resource. All are idempotent, and raise `psycopg.Error`.

The comment on the owner names its resource. A role cannot change its own comment, and the comment goes wherever the data goes:
into branches, backups and standbys. The database belongs to the resource if that role owns it.
"""

import json
import logging
import time
from collections.abc import Mapping

import psycopg
from psycopg.sql import SQL, Identifier

from lakebase_operator.api.pooler import LOOKUP_DATABASE
from lakebase_operator.plan.roles_model import LIMIT_REACHED, NAME_TAKEN, Tenant, TenantLogins
from lakebase_operator.postgres.connection import Connection, session
from lakebase_operator.postgres.scram_verifiers import set_password

_log = logging.getLogger("lakebase.operator")

_MARK = "Belongs to lakebase.dev Database "
_HOLDERS = """
SELECT rolname, substr(description, length(%(mark)s) + 1) FROM pg_authid a
JOIN pg_shdescription ON objoid = a.oid AND classoid = 'pg_authid'::regclass WHERE starts_with(description, %(mark)s)
"""
_ADMINISTERED = """
SELECT 1 FROM pg_auth_members JOIN pg_roles AS admin ON admin.oid = member
WHERE pg_get_userbyid(roleid) = %s AND admin_option AND NOT admin.rolsuper
"""
# A database is new if it has the default privileges, or lacks the setting of `_LET_IN`. A GRANT ends only the first.
_IS_NEW = """(
  datacl IS NULL OR NOT EXISTS (
    SELECT FROM pg_db_role_setting, pg_options_to_table(setconfig)
    WHERE (setdatabase, pg_get_userbyid(setrole), option_name) = (d.oid, datname, 'session_preload_libraries')))
"""
_DATABASE = f"SELECT pg_get_userbyid(datdba), {_IS_NEW} FROM pg_database d WHERE datname = %s"
_NEW_DATABASES = f"SELECT datname, pg_get_userbyid(datdba) = datname FROM pg_database d WHERE {_IS_NEW}"
_LOGIN = "SELECT rolcanlogin, rolpassword IS NOT NULL FROM pg_authid WHERE rolname = %s"
# The owners that came with a promotion, and whose Database this lakebase has not seen yet, are JSON in a setting of the
# operator's role. `pg_upgrade` would leave out a setting of `template0`, and a tenant could lock a setting of its own role.
_UNCLAIMED = """
SELECT option_value FROM pg_roles, pg_options_to_table(rolconfig)
WHERE rolname = session_user AND option_name = 'lakebase.unclaimed_tenants'
"""
_END_SESSIONS = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = ANY(%s)"
_CAN_LOG_IN = "SELECT rolname FROM pg_authid WHERE rolname = ANY(%s) AND rolcanlogin ORDER BY 1"
_REPLAY_SECONDS, _POLL_SECONDS = 2.0, 0.05
# A tenant can lock its own role, with ALTER ROLE in an open transaction. The other tenants wait for that long.
_SHORT_WAIT = "SET LOCAL lock_timeout = '2s'"
# PostgreSQL has no privilege that denies, and revoking CONNECT from PUBLIC everywhere would lock out the lakebase's own users and
# miss later databases. But a session ends at its start if a library in this setting is missing, and only a superuser can change
# or override the setting. The error quotes the library's name.
_CONFINE = "ALTER ROLE {0} SET session_preload_libraries = 'this role may connect only to its own database'"
# Not an empty list, which pg_dump writes as invalid SQL. Every PostgreSQL has plpgsql.
_LET_IN = "ALTER ROLE {0} IN DATABASE {0} SET session_preload_libraries = 'plpgsql'"


def ensure_tenant(
    tenant: Tenant, password: str | None, connection: Connection, *, keeps_limit: bool = False, continues: bool = False
) -> None:
    """Creates the owner and the database, or finds those of the same resource, and lets the owner log in.

    An owner that was locked with SQL stays so. keeps_limit: so does the connection limit of an owner that can log in.
    continues: the data comes from a promotion, so nothing is created, and no login that has ended is given back.
    """
    if password is None:
        raise psycopg.Error("it was deleted or refused before it was applied")
    if password.startswith("SCRAM-SHA-256$"):
        # PostgreSQL would compute as many iterations as the tenant wrote, while all other entries wait.
        raise psycopg.Error("its password is a SCRAM verifier, with which no client logs in: write the password itself")
    name = Identifier(tenant.name)
    holders, database = holders_of_roles(connection), connection.execute(_DATABASE, [tenant.name]).fetchone()
    can_log_in, has_password = connection.execute(_LOGIN, [tenant.name]).fetchone() or (False, False)
    if holders.get(tenant.name) == tenant.holder and tenant.name in (unclaimed := _unclaimed(connection)):
        _note_unclaimed(connection, unclaimed - {tenant.name})
    if continues and not (database and can_log_in and has_password):
        raise psycopg.Error(
            "the data of the promotion came without its database or its login: to get them, delete the Database and declare it "
            "again"
        )
    if holders.get(tenant.name) != tenant.holder:
        _check_free(connection, tenant, holders, has_database=database is not None)
        with connection.transaction():
            statement = SQL("CREATE ROLE {0}; COMMENT ON ROLE {0} IS {1}")
            connection.execute(statement.format(name, _MARK + tenant.holder))
    elif connection.execute(_ADMINISTERED, [tenant.name]).fetchone():
        # A user with CREATEROLE may have made the role with that comment, to get at the tenant's data.
        raise psycopg.Error(f'{NAME_TAKEN}: another user has ADMIN on the role "{tenant.name}"')
    elif database is not None and database[0] != tenant.name:
        raise psycopg.Error(f'{NAME_TAKEN}: the database "{tenant.name}" has another owner')
    if database is None:
        # A new database is open to PUBLIC, and CREATE DATABASE cannot be part of a transaction.
        connection.execute(SQL("CREATE DATABASE {0} OWNER {0} ALLOW_CONNECTIONS false").format(name))
    with connection.transaction():
        connection.execute(_SHORT_WAIT)
        if database is None or database[1]:
            statement = SQL("REVOKE ALL ON DATABASE {0} FROM PUBLIC; ALTER DATABASE {0} ALLOW_CONNECTIONS true")
            connection.execute(statement.format(name))
        connection.execute(SQL(f"{_CONFINE}; {_LET_IN}").format(name))
        # The operator takes the password together with the login, so an owner that has only a password was locked with SQL.
        is_locked = has_password and not can_log_in
        if not is_locked and not (keeps_limit and can_log_in):
            connection.execute(SQL("ALTER ROLE {} LOGIN CONNECTION LIMIT {}").format(name, tenant.connection_limit))
        set_password(connection, tenant.name, password)
    if is_locked:
        raise psycopg.Error("its owner was locked with SQL: a superuser can undo that with ALTER ROLE … LOGIN")


def keep_unclaimed_logins(connection: Connection) -> None:
    """For a promotion: all tenants keep their logins until their Database has been declared here, and is deleted."""
    if holders := holders_of_roles(connection):
        _note_unclaimed(connection, set(holders))


def end_other_logins(logins: TenantLogins, replicas: Mapping[str, str], connection: Connection) -> None:
    """Takes login, password and sessions from each tenant's role that is not listed. Tries all before it raises.

    replicas: libpq's connection string of a superuser at each replica, by its name.
    """
    failed: list[str] = []
    active = """
        SELECT rolname FROM pg_authid
        WHERE rolcanlogin OR rolpassword IS NOT NULL OR oid IN (SELECT usesysid FROM pg_stat_activity)
    """
    names, unclaimed = {name for (name,) in connection.execute(active)}, _unclaimed(connection)
    holders = holders_of_roles(connection).items()
    former = [name for name, holder in holders if name not in unclaimed and (name, holder) not in logins.kept]
    for name in (it for it in former if it in names):
        try:
            # The sessions end first, too, because one of them may hold a lock on the role.
            connection.execute(_END_SESSIONS, [[name]])
            with connection.transaction():
                connection.execute(_SHORT_WAIT)
                connection.execute(SQL("ALTER ROLE {} NOLOGIN PASSWORD NULL").format(Identifier(name)))
            connection.execute(_END_SESSIONS, [[name]])
        except psycopg.Error as error:
            if connection.broken:
                raise
            failed.append(f"{name} can still log in: {error.diag.message_primary}")
    for replica, where in replicas.items() if former else ():
        try:
            failed += (f"{name} can still log in on {replica}, which lags" for name in _end_on_replica(where, former))
        except psycopg.Error as error:
            failed.append(f"sessions on {replica} may go on: {error.diag.message_primary or 'it does not answer'}")
    if failed:
        raise psycopg.Error("; ".join(failed))


def _end_on_replica(where: str, names: list[str]) -> list[str]:
    """Ends these roles' sessions, after a short wait for the replay. Returns the roles that could still open new ones."""
    deadline = time.monotonic() + _REPLAY_SECONDS
    with session(where, LOOKUP_DATABASE) as connection:
        while (admitted := connection.execute(_CAN_LOG_IN, [names]).fetchall()) and time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)
        connection.execute(_END_SESSIONS, [names])
    return [str(name) for (name,) in admitted]


def set_verifier_unless_locked(connection: Connection, role: str, verifier: str | None) -> None:
    """For a first start, which a tenant's prepared transaction must not stop. The tenant could set any password anyway."""
    try:
        with connection.transaction():
            connection.execute(_SHORT_WAIT)
            connection.execute(SQL("ALTER ROLE {} PASSWORD {}").format(Identifier(role), verifier))
    except psycopg.errors.LockNotAvailable:
        _log.warning("%s keeps its earlier password: a transaction locks the role", role)


def holders_of_roles(connection: Connection) -> dict[str, str]:
    """Returns `Tenant.holder` for each role that was made for a Database, by the role's name."""
    return {str(name): str(holder) for name, holder in connection.execute(_HOLDERS, {"mark": _MARK})}


def remade_databases(connection: Connection) -> dict[str, bool]:
    """Returns the tenants whose database was created with SQL, by `Tenant.holder`, and whether the tenant owns it."""
    holders = holders_of_roles(connection)
    return {holders[str(name)]: bool(owns) for name, owns in connection.execute(_NEW_DATABASES) if name in holders}


def refuse_if_tenant(connection: Connection, role: str) -> None:
    """Keeps an entry of the manifest from giving privileges to a tenant, or taking its database, because the names are equal."""
    if holder := holders_of_roles(connection).get(role):
        raise psycopg.Error(f"it belongs to the Database {holder}: write another name")


def _unclaimed(connection: Connection) -> set[str]:
    row = connection.execute(_UNCLAIMED).fetchone()
    return set() if row is None else set(json.loads(str(row[0])))


def _note_unclaimed(connection: Connection, owners: set[str]) -> None:
    value = SQL("= {}").format(json.dumps(sorted(owners))) if owners else SQL("TO DEFAULT")
    connection.execute(SQL("ALTER ROLE SESSION_USER SET lakebase.unclaimed_tenants {}").format(value))


def _check_free(connection: Connection, tenant: Tenant, holders: dict[str, str], *, has_database: bool) -> None:
    """Raises unless a new role and database may be made. A message names no resource of another namespace."""
    neighbours = {name: it for name, it in holders.items() if it.rpartition("/")[0] == tenant.namespace}
    if tenant.name in neighbours:
        raise psycopg.Error(
            f'{NAME_TAKEN}: "{tenant.name}" belongs to the Database {neighbours[tenant.name]}, even if that was deleted: '
            "use its metadata.name, or write another spec.name"
        )
    has_role = connection.execute("SELECT 1 FROM pg_roles WHERE rolname = %s", [tenant.name]).fetchone()
    if has_role or has_database or tenant.is_declared_name:
        raise psycopg.Error(
            f'{NAME_TAKEN}: the lakebase has a role or a database "{tenant.name}" already: write another spec.name'
        )
    if len(neighbours) >= tenant.namespace_max:
        raise psycopg.Error(
            f"{LIMIT_REACHED}: the lakebase's spec.tenants.databasesPerNamespace allows only {tenant.namespace_max} "
            "databases, and those of deleted Databases count until they are dropped"
        )
