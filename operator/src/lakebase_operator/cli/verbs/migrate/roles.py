"""Statements that give the lakebase what a dump of one database lacks: roles, and the database with its rights and settings."""

import re
from collections.abc import Iterator
from dataclasses import dataclass

from lakebase_operator.postgres.psql import Session, identifier, literal

READ_ONLY = "default_transaction_read_only"
_THIS_DATABASE = "(SELECT oid FROM pg_database WHERE datname = current_database())"
_LISTS = ("search_path", "temp_tablespaces", "session_preload_libraries", "local_preload_libraries")
"""Settings whose stored value is a list of quoted names."""
_LIBRARIES = {"session_preload_libraries": "", "local_preload_libraries": "$libdir/plugins/"}
"""With the directory of a name that has none. A missing library would refuse every login."""
PROVIDERS_ROLES = "^(rds(_|admin$|repladmin$|topmgr$)|cloudsql|azure_|cnpg_|streaming_replica$)"

# A provider's own roles come only if they own something or have rights, and then cannot log in.
_ROLES = f"""
SELECT rolname AS name, rolcanlogin AND NOT is_providers AS can_log_in, {{verifier}} AS verifier,
  shobj_description(r.oid, 'pg_authid') AS comment,
  CASE WHEN is_providers THEN '' ELSE concat_ws(' ',
    CASE WHEN rolcanlogin THEN 'LOGIN' END, CASE WHEN rolsuper THEN 'SUPERUSER' END, CASE WHEN rolcreatedb THEN 'CREATEDB' END,
    CASE WHEN rolcreaterole THEN 'CREATEROLE' END, CASE WHEN NOT rolinherit THEN 'NOINHERIT' END,
    CASE WHEN rolreplication THEN 'REPLICATION' END, CASE WHEN rolbypassrls THEN 'BYPASSRLS' END,
    'CONNECTION LIMIT ' || rolconnlimit, 'VALID UNTIL ' || quote_literal(rolvaliduntil)) END AS attributes
FROM {{catalog}} r,
  LATERAL (SELECT rolname ~ '{PROVIDERS_ROLES}') AS p (is_providers)
WHERE rolname !~ '^(pg_|lakebase_)' AND (NOT is_providers OR r.oid IN (
  SELECT refobjid FROM pg_shdepend WHERE {_THIS_DATABASE} IN (dbid, CASE classid WHEN 'pg_database'::regclass THEN objid END)))
ORDER BY 1
"""
# Before 16 a membership had only one option.
_MEMBERSHIPS = """
SELECT pg_get_userbyid(roleid) AS role, r.rolname AS member, concat_ws(', ', 'ADMIN ' || bool_or(admin_option),
  'INHERIT ' || bool_or(coalesce((to_jsonb(m) ->> 'inherit_option')::bool, rolinherit)),
  'SET ' || bool_or((to_jsonb(m) ->> 'set_option')::bool)) AS options
FROM pg_auth_members m JOIN pg_roles r ON r.oid = member GROUP BY roleid, r.rolname
"""
# For the sessions of one database, ALTER ROLE ALL SET is the same as a default of that database, which overrides it.
_SETTINGS = """
SELECT DISTINCT ON (1, 2, 3) CASE setrole WHEN 0 THEN '' ELSE pg_get_userbyid(setrole) END AS role,
  setdatabase <> 0 OR setrole = 0 AS is_of_database,
  split_part(setting, '=', 1) AS name, substr(setting, strpos(setting, '=') + 1) AS value
FROM pg_db_role_setting, unnest(setconfig) AS setting WHERE setdatabase IN (0, {database}) ORDER BY 1, 2, 3, setdatabase DESC
"""
_RIGHTS = """
SELECT CASE grantee WHEN 0 THEN '' ELSE pg_get_userbyid(grantee) END AS role, privilege_type AS privilege, {object} AS object,
  bool_or(is_grantable) AS is_grantable FROM {rights} GROUP BY 1, 2, 3 ORDER BY 1, 2, 3
"""
_PROPERTIES = """
SELECT pg_get_userbyid(datdba) AS owner, pg_encoding_to_char(encoding) AS encoding, datconnlimit AS connection_limit,
  datcollate AS collation, datctype AS character_type, coalesce(shobj_description(d.oid, 'pg_database'), '') AS comment,
  CASE j ->> 'datlocprovider'
    WHEN 'i' THEN format('LOCALE_PROVIDER icu ICU_LOCALE %L', coalesce(j ->> 'datlocale', j ->> 'daticulocale'))
      || coalesce(' ICU_RULES ' || quote_literal(j ->> 'daticurules'), '')
    WHEN 'b' THEN format('LOCALE_PROVIDER builtin BUILTIN_LOCALE %L', j ->> 'datlocale')
    ELSE 'LOCALE_PROVIDER libc' END AS provider
FROM pg_database d, to_jsonb(d) AS j WHERE datname = {name}
"""


@dataclass(frozen=True)
class Role:
    """A role of the source."""

    name: str
    can_log_in: bool
    attributes: str
    verifier: str | None
    """The stored password; None if there is none, or if it cannot be read."""
    comment: str | None


@dataclass(frozen=True)
class Setting:
    """A default that ALTER ROLE or ALTER DATABASE has set."""

    role: str
    is_of_database: bool
    name: str
    value: str


@dataclass(frozen=True)
class Properties:
    """What CREATE DATABASE chooses."""

    owner: str
    encoding: str
    connection_limit: int
    collation: str
    character_type: str
    provider: str
    comment: str

    @property
    def locale(self) -> str:
        """As options of CREATE DATABASE."""
        return f"LC_COLLATE {literal(self.collation)} LC_CTYPE {literal(self.character_type)} {self.provider}"

    def creation(self, name: str) -> str:
        """Returns the statement that makes such a database."""
        options = f"OWNER {identifier(self.owner)} ENCODING {literal(self.encoding)} {self.locale}"
        return f"CREATE DATABASE {identifier(name)} TEMPLATE template0 {options}"


@dataclass(frozen=True)
class Right:
    """A right on the database or on a setting."""

    role: str
    """Empty for PUBLIC."""
    privilege: str
    object: str
    is_grantable: bool

    def grant(self, kind: str, name: str) -> str:
        """Returns the statement that gives it."""
        grantee, option = identifier(self.role) if self.role else "PUBLIC", " WITH GRANT OPTION" * self.is_grantable
        return f"GRANT {self.privilege} ON {kind} {identifier(name)} TO {grantee}{option};"


@dataclass(frozen=True)
class _Membership:
    role: str
    member: str
    options: str


def read_properties(session: Session, database: str) -> Properties | None:
    """Returns None if the server has no such database."""
    return next(iter(session.rows(Properties, _PROPERTIES.format(name=literal(database)))), None)


def read_roles(source: Session) -> list[Role]:
    """Returns the roles that move."""
    reads = source.holds("has_table_privilege('pg_authid', 'SELECT')")
    catalog, verifier = ("pg_authid", "rolpassword") if reads else ("pg_roles", "NULL")
    return source.rows(Role, _ROLES.format(catalog=catalog, verifier=verifier))


def role_names(session: Session) -> set[str]:
    """Returns the names of all roles of a server."""
    return set(session.texts("SELECT rolname FROM pg_roles"))


def stored_settings(session: Session, database: str | None = None) -> list[Setting]:
    """Returns the defaults that apply in a database; None is the session's own. A migration sets the read-only one itself."""
    oid = _THIS_DATABASE if database is None else f"(SELECT oid FROM pg_database WHERE datname = {literal(database)})"
    return [it for it in session.rows(Setting, _SETTINGS.format(database=oid)) if it.role or it.name != READ_ONLY]


def read_settings(source: Session, lakebase: Session) -> tuple[list[Setting], list[Setting]]:
    """Returns the source's defaults that the lakebase can take, and those that name a setting or a library that it lacks."""
    known = {*lakebase.texts("SELECT lower(name) FROM pg_settings"), "role"} - {
        "default_tablespace",
        "temp_tablespaces",
    }
    found = stored_settings(source)
    taken = [it for it in found if (it.name.lower() in known or "." in it.name) and _has_libraries(lakebase, it)]
    return taken, [it for it in found if it not in taken]


def read_rights(session: Session, database: str) -> list[Right]:
    """Returns who may do what with a database."""
    rights = f"pg_database, aclexplode(coalesce(datacl, acldefault('d', datdba))) WHERE datname = {literal(database)}"
    return session.rows(Right, _RIGHTS.format(object="datname", rights=rights))


def role_statements(source: Session, lakebase: Session) -> str:
    """Returns the statements for the roles that the lakebase lacks. Its own roles gain memberships and defaults."""
    roles, present = read_roles(source), role_names(lakebase)
    new = {it.name: it for it in roles if it.name not in present}
    statements = [
        f"CREATE ROLE {identifier(it.name)} {it.attributes} PASSWORD {literal(it.verifier) if it.verifier else 'NULL'};"
        for it in new.values()
    ]
    members = {it.name for it in roles} - {"postgres"}
    statements += [
        f"GRANT {identifier(it.role)} TO {identifier(it.member)} WITH {it.options};"
        for it in source.rows(_Membership, _MEMBERSHIPS)
        if it.member in members and it.role in {*present, *new} - {"postgres"}
    ]
    statements += [
        f"COMMENT ON ROLE {identifier(it.name)} IS {literal(it.comment)};"
        for it in roles
        if it.comment and it.name in members
    ]
    if source.holds("to_regclass('pg_parameter_acl') IS NOT NULL"):
        known = {*lakebase.texts("SELECT lower(name) FROM pg_settings")}
        # Each list names the first superuser as the owner.
        granted = "pg_parameter_acl, aclexplode(paracl) WHERE grantee <> 10"
        rights = source.rows(Right, _RIGHTS.format(object="parname", rights=granted))
        statements += [
            it.grant("PARAMETER", it.object)
            for it in rights
            if it.role in {"", *members} and (it.object in known or "." in it.object)
        ]
    settings = [it for it in read_settings(source, lakebase)[0] if not it.is_of_database and it.role in members]
    return "\n".join([*statements, *_setting_statements(settings, "")])


def access_statements(source: Session, source_database: str, database: str) -> str:
    """Returns the statements that give the lakebase's database the owner, the comment and the rights of the source's."""
    theirs = read_properties(source, source_database)
    assert theirs is not None, "the session is in that database"
    name, owner = identifier(database), identifier(theirs.owner)
    return "\n".join(
        [
            f"ALTER DATABASE {name} OWNER TO {owner}; REVOKE ALL ON DATABASE {name} FROM {owner};",
            f"COMMENT ON DATABASE {name} IS {literal(theirs.comment)};",
            *(it.grant("DATABASE", database) for it in read_rights(source, source_database)),
        ]
    )


def default_statements(source: Session, lakebase: Session, database: str) -> str:
    """Returns the statements that give the lakebase's database the settings of the source's, once the roles are there."""
    roles = {"", *(it.name for it in read_roles(source))}
    settings = [it for it in read_settings(source, lakebase)[0] if it.is_of_database and it.role in roles]
    return "\n".join(_setting_statements(settings, identifier(database)))


def _has_libraries(lakebase: Session, setting: Setting) -> bool:
    if setting.name not in _LIBRARIES:
        return True
    paths = [it if "/" in it else _LIBRARIES[setting.name] + it for it in setting_values(setting) if it]
    attempt = f"""BEGIN {"".join(f"LOAD {literal(it)};" for it in paths)}
        EXCEPTION WHEN OTHERS THEN PERFORM set_config('lakebase.lacks_library', 'yes', true); END"""
    reading = "SELECT current_setting('lakebase.lacks_library', true)"
    return lakebase.run(f"BEGIN; DO {literal(attempt)}; {reading}; ROLLBACK") != ["yes"]


def _setting_statements(settings: list[Setting], database: str) -> Iterator[str]:
    # Otherwise lists would be stored with more quotes than at the source.
    yield "SET LOCAL quote_all_identifiers = off;"
    for it in settings:
        whose = f"ROLE {identifier(it.role) if it.role else 'ALL'}{f' IN DATABASE {database}' if database else ''}"
        yield f"ALTER {whose} SET {identifier(it.name)} TO {', '.join(map(literal, setting_values(it)))};"


def setting_values(setting: Setting) -> list[str]:
    """Splits a stored list into the values that SET takes; any other setting has one value."""
    if setting.name not in _LISTS:
        return [setting.value]
    items = re.findall(r'"((?:[^"]|"")*)"|([^,\s]+)', setting.value)
    return [plain.lower() or quoted.replace('""', '"') for quoted, plain in items] or [""]
