"""The statements for a declared role, and for those of poolers and mirror. All are idempotent, and raise `psycopg.Error`."""

from collections.abc import Mapping

import psycopg
from psycopg.sql import SQL, Identifier

from lakebase_operator.api.lakehouse import INSPECTION_DATABASE
from lakebase_operator.api.pooler import LOOKUP_DATABASE, LOOKUP_FUNCTION
from lakebase_operator.api.roles import DeclaredRole
from lakebase_operator.naming import LAKEHOUSE_ROLE, POOLER_ROLE
from lakebase_operator.plan.roles_model import AuthorityNote, LakehouseRole, LeftOutNote
from lakebase_operator.postgres.connection import Connection
from lakebase_operator.postgres.declare.tenant_databases import refuse_if_tenant
from lakebase_operator.postgres.scram_verifiers import set_password
from lakebase_operator.resources.source_logins import AUTHORITY_COMMENT

_MEMBERSHIPS = """
SELECT pg_get_userbyid(roleid), pg_get_userbyid(member), pg_get_userbyid(grantor)
FROM pg_auth_members, pg_roles AS own WHERE own.rolname = %s AND
"""
_GAINS = """
SELECT 1 FROM pg_roles WHERE rolname = %s
  AND (%s > rolsuper OR %s > rolcreatedb OR %s > rolcreaterole OR %s > rolreplication OR %s > rolbypassrls)
"""
_HAS_PASSWORD = "SELECT 1 FROM pg_authid WHERE rolname = %s AND rolpassword IS NOT NULL"
_LOOKUP_SCHEMA = LOOKUP_FUNCTION.partition(".")[0]
_POOLER_NAMES = {
    "role": Identifier(POOLER_ROLE),
    "schema": Identifier(_LOOKUP_SCHEMA),
    "function": Identifier(*LOOKUP_FUNCTION.split(".")),
    "database": Identifier(LOOKUP_DATABASE),
}
# The test of `session_user` also keeps out roles that get at the function by default privileges.
_LOOKUP = """
CREATE SCHEMA IF NOT EXISTS {schema};
CREATE OR REPLACE FUNCTION {function}(text) RETURNS TABLE (name text, verifier text)
LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $body$
  SELECT rolname::text, rolpassword FROM pg_authid
  WHERE rolname = $1::name AND rolname::text = $1 AND session_user = {name} AND rolname NOT IN ({name}, 'lakebase_operator')
    AND rolcanlogin AND rolpassword IS NOT NULL AND coalesce(rolvaliduntil > now(), true)
$body$;
REVOKE ALL ON FUNCTION {function}(text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION {function}(text) TO {role};
GRANT USAGE ON SCHEMA {schema} TO {role};
GRANT CONNECT ON DATABASE {database} TO {role};
ALTER ROLE {role} RESET ALL;
ALTER ROLE {role} IN DATABASE {database} RESET ALL;
"""
_READER = """
GRANT pg_read_all_data, pg_read_all_stats TO {role};
GRANT EXECUTE ON FUNCTION {listing}(pg_lsn, pg_lsn, boolean) TO {role};
GRANT CONNECT ON DATABASE {databases} TO {role};
ALTER ROLE {role} RESET ALL;
"""


def ensure_role(role: DeclaredRole, passwords: Mapping[str, str | None], connection: Connection) -> None:
    """Creates or alters a role. passwords: by role; a role that is not among them keeps its password."""
    attributes = (
        (SQL("LOGIN"), role.login),
        (SQL("SUPERUSER"), role.superuser),
        (SQL("CREATEDB"), role.createdb),
        (SQL("CREATEROLE"), role.createrole),
        (SQL("INHERIT"), role.inherit),
        (SQL("REPLICATION"), role.replication),
        (SQL("BYPASSRLS"), role.bypassrls),
    )
    words = SQL(" ").join(word if is_set else SQL("NO") + word for word, is_set in attributes)
    name = Identifier(role.name)
    with connection.transaction():
        refuse_if_tenant(connection, role.name)
        if not exists(connection, role.name):
            connection.execute(SQL("CREATE ROLE {}").format(name))
        privileges = [role.superuser, role.createdb, role.createrole, role.replication, role.bypassrls]
        if connection.execute(_GAINS, [role.name, *privileges]).fetchone():
            refuse_if_administered(connection, role.name)
            lacks_secret = role.password_secret is not None and role.name not in passwords
            if lacks_secret and connection.execute(_HAS_PASSWORD, [role.name]).fetchone():
                raise psycopg.Error("it gets new privileges only with its declared password: correct its Secret")
        connection.execute(SQL("ALTER ROLE {} {} CONNECTION LIMIT {}").format(name, words, role.connection_limit))
        # No statement sets the time back to null, and some drivers cannot read `infinity`: write it only where needed.
        expires = "SELECT 1 FROM pg_roles WHERE rolname = %s AND rolvaliduntil IS NOT NULL"
        if role.valid_until or connection.execute(expires, [role.name]).fetchone():
            connection.execute(SQL("ALTER ROLE {} VALID UNTIL {}").format(name, role.valid_until or "infinity"))
        connection.execute(SQL("COMMENT ON ROLE {} IS {}").format(name, role.comment))
        if role.disable_password or role.name in passwords:
            set_password(connection, role.name, passwords.get(role.name))


def rotate(role: DeclaredRole, passwords: Mapping[str, str | None], connection: Connection) -> None:
    """Sets only the role's password. A role that was dropped with SQL is created again, as declared."""
    with connection.transaction():
        refuse_if_tenant(connection, role.name)
        if not exists(connection, role.name):
            ensure_role(role, passwords, connection)
            for group in role.in_roles:
                grant(role, group, connection)
        elif role.name in passwords:
            set_password(connection, role.name, passwords[role.name])


def set_only_password(role: DeclaredRole, passwords: Mapping[str, str | None], connection: Connection) -> None:
    """Sets the password of an inherited role, if the role exists."""
    if role.name in passwords and exists(connection, role.name):
        refuse_if_tenant(connection, role.name)
        set_password(connection, role.name, passwords[role.name])


def revoke_undeclared(role: DeclaredRole, connection: Connection) -> None:
    """Revokes the role's other memberships, except in the roles that it administers: it could grant itself those anyway."""
    others = "member = own.oid AND roleid NOT IN (SELECT roleid FROM pg_auth_members WHERE member = own.oid AND admin_option)"
    for row in connection.execute(_MEMBERSHIPS + others, [role.name]).fetchall():
        if row[0] not in role.in_roles:
            _revoke(connection, row)


def grant(role: DeclaredRole, group: str, connection: Connection) -> None:
    """Makes the role a member of a group."""
    refuse_if_tenant(connection, role.name)
    if all(row[0] != group for row in connection.execute(_MEMBERSHIPS + "member = own.oid", [role.name])):
        refuse_if_administered(connection, role.name)
    # Since PostgreSQL 16 the role's attribute is only the default for new memberships.
    statement = SQL("GRANT {} TO {} WITH INHERIT {}")
    connection.execute(statement.format(Identifier(group), Identifier(role.name), role.inherit))


def drop_role(name: str, connection: Connection) -> None:
    """Drops a role. PostgreSQL refuses while the role owns anything, or has privileges."""
    connection.execute(SQL("DROP ROLE IF EXISTS {}").format(Identifier(name)))


def ensure_pooler(passwords: Mapping[str, str | None], connection: Connection) -> None:
    """Creates the poolers' role and their function. connection: to `LOOKUP_DATABASE`."""
    role = DeclaredRole.model_construct(name=POOLER_ROLE, login=True, comment="Looks up passwords for the poolers.")
    with connection.transaction():
        ensure_role(role, passwords, connection)
        # A user with CREATEROLE who made the role first could set its password, and then read all verifiers.
        for row in connection.execute(_MEMBERSHIPS + "own.oid IN (member, roleid)", [POOLER_ROLE]).fetchall():
            _revoke(connection, row)
        foreign = "SELECT 1 FROM pg_namespace JOIN pg_roles r ON r.oid = nspowner WHERE nspname = %s AND NOT rolsuper"
        if connection.execute(foreign, [_LOOKUP_SCHEMA]).fetchone():
            connection.execute(SQL("DROP SCHEMA {schema}").format(**_POOLER_NAMES))
        is_new = connection.execute("SELECT 1 WHERE to_regproc(%s) IS NULL", [LOOKUP_FUNCTION]).fetchone()
        if is_new:
            # A session from before the role was the poolers' may be a user's.
            connection.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s", [POOLER_ROLE]
            )
        connection.execute(SQL(_LOOKUP).format(name=POOLER_ROLE, **_POOLER_NAMES))


def drop_pooler(connection: Connection) -> None:
    """Drops the poolers' role and their function. connection: to `LOOKUP_DATABASE`."""
    with connection.transaction():
        connection.execute(SQL("DROP FUNCTION IF EXISTS {function}(text)").format(**_POOLER_NAMES))
        connection.execute(SQL("DROP SCHEMA IF EXISTS {schema}").format(**_POOLER_NAMES))
        if exists(connection, POOLER_ROLE):
            connection.execute(SQL("REVOKE ALL ON DATABASE {database} FROM {role}").format(**_POOLER_NAMES))
            drop_role(POOLER_ROLE, connection)


def ensure_lakehouse(entry: LakehouseRole, connection: Connection) -> None:
    """Creates the mirror's role, which may read everything and change nothing."""
    about = "Reads tables for the lakehouse."
    role = DeclaredRole.model_construct(
        name=entry.name, login=True, bypassrls=True, disable_password=True, comment=about
    )
    with connection.transaction():
        ensure_role(role, {}, connection)
        for row in connection.execute(_MEMBERSHIPS + "own.oid IN (member, roleid)", [entry.name]).fetchall():
            _revoke(connection, row)
        connection.execute("CREATE EXTENSION IF NOT EXISTS pg_walinspect SCHEMA pg_catalog")
        found = "SELECT nspname FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace WHERE extname = 'pg_walinspect'"
        listing = Identifier(str(connection.execute(found).fetchall()[0][0]), "pg_get_wal_block_info")
        databases = SQL(", ").join(map(Identifier, (entry.database, INSPECTION_DATABASE)))
        connection.execute(SQL(_READER).format(role=Identifier(entry.name), listing=listing, databases=databases))


def drop_lakehouse(connection: Connection) -> None:
    """Drops the mirror's role. pg_walinspect stays, because a user may depend on it."""
    with connection.transaction():
        if exists(connection, LAKEHOUSE_ROLE):
            connection.execute(SQL("DROP OWNED BY {0}; DROP ROLE {0}").format(Identifier(LAKEHOUSE_ROLE)))


def note_left_out(note: LeftOutNote, connection: Connection) -> None:
    """Writes the comment that a mirror reads at its start. Unlike the mirror's role, the extension is never dropped."""
    connection.execute(SQL("COMMENT ON EXTENSION pg_walinspect IS {}").format(note.text))


def note_authority(note: AuthorityNote, connection: Connection) -> None:
    """Writes or removes the comment that a standby's verification reads."""
    text = AUTHORITY_COMMENT + note.root_key_id if note.root_key_id else None
    connection.execute(SQL("COMMENT ON ROLE {} IS {}").format(Identifier(note.name), text))


def refuse_if_administered(connection: Connection, role: str) -> None:
    """A user who has created a role can become it, and would get every privilege that a manifest gives to that name later."""
    admins = "roleid = own.oid AND admin_option AND member IN (SELECT oid FROM pg_roles WHERE NOT rolsuper) ORDER BY 2"
    if row := connection.execute(_MEMBERSHIPS + admins, [role]).fetchone():
        raise psycopg.Error(
            f"{row[1]} has ADMIN on {role}, and would get its new privileges: drop the role, or grant them with SQL"
        )


def exists(connection: Connection, role: str) -> bool:
    """Whether there is a role of this name."""
    return connection.execute("SELECT 1 FROM pg_roles WHERE rolname = %s", [role]).fetchone() is not None


def _revoke(connection: Connection, membership: tuple[object, ...]) -> None:
    names = (Identifier(str(name)) for name in membership)
    connection.execute(SQL("REVOKE {} FROM {} GRANTED BY {} CASCADE").format(*names))


def error_text(error: psycopg.Error) -> str:
    """PostgreSQL's message in one line, without the statement, which may have a verifier."""
    message, detail = error.diag.message_primary or str(error), error.diag.message_detail
    return " ".join((f"{message} ({', '.join(detail.splitlines())})" if detail else message).split())
