"""The statements for the declared extensions of one database, and for what `api/extension_needs.py` says that they need."""

from collections.abc import Iterator
from difflib import get_close_matches

import psycopg
from psycopg.sql import SQL, Composed, Identifier, Literal

from lakebase_operator.api.extension_needs import CRON, how_to_install, needs_of, with_required
from lakebase_operator.api.roles import DeclaredDatabase, DeclaredExtension, Ensure
from lakebase_operator.plan.roles_model import NOT_INSTALLED
from lakebase_operator.postgres.connection import Connection, session
from lakebase_operator.postgres.declare.as_owner import run_as
from lakebase_operator.postgres.declare.declared_roles import error_text
from lakebase_operator.postgres.settings import GEOCODER, GEOCODER_PATH, OPERATOR_SETTINGS

TABLES_OF_EXTENSION = """
SELECT nspname, relname, pg_get_userbyid(relowner) FROM pg_extension e
JOIN pg_depend ON (refclassid, refobjid, classid, deptype) = (e.tableoid, e.oid, 'pg_class'::regclass, 'e')
JOIN pg_class c ON c.oid = objid JOIN pg_namespace n ON n.oid = relnamespace
WHERE extname = %s AND relkind = 'r'
"""
"""The schema, the name and the owner of each table of an extension."""
_HAS_LIBRARY = "SELECT 1 FROM pg_config WHERE name = 'PKGLIBDIR' AND (pg_stat_file(setting || %s, true)).size > 0"
# The operator's own sessions override the setting.
_SESSION_LIBRARIES = """
SELECT (SELECT substr(it, strpos(it, '=') + 1) FROM pg_db_role_setting JOIN pg_database ON oid = setdatabase, unnest(setconfig) it
        WHERE datname = current_database() AND setrole = 0 AND starts_with(it, 'session_preload_libraries=')),
  (SELECT setting FROM pg_file_settings WHERE lower(name) = 'session_preload_libraries' ORDER BY seqno DESC LIMIT 1)
"""
_REQUIRED = """
SELECT unnest(requires) FROM pg_available_extensions e JOIN pg_available_extension_versions USING (name)
WHERE name = %s AND version = default_version
"""
_IS_OWNER = "SELECT 1 FROM pg_extension WHERE extname = %s AND pg_get_userbyid(extowner) = %s"
_PRESENT = "SELECT nspname, extversion FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace WHERE extname = %s"


def ensure_extensions(connection: Connection, database: DeclaredDatabase) -> list[str]:
    """Tries every extension that is to be present, after those that it requires. Returns the problems of those that fail."""
    query = "SELECT name FROM pg_available_extensions ORDER BY name"
    available = [str(name) for (name,) in connection.execute(query)]
    declared = {it.name: it for it in database.extensions}
    problems: list[str] = []
    wanted: list[str] = []
    is_one_unknown, home = False, _setting(connection, needs_of(CRON).database_setting)
    for name in (it.name for it in database.extensions if it.ensure is Ensure.PRESENT):
        needs = needs_of(name)
        is_created = connection.execute(_PRESENT, [name]).fetchone() is not None
        if needs.refused and not is_created:
            problems.append(f'extension "{name}" cannot be used in a lakebase: {needs.refused}')
        elif not is_created and CRON in with_required(needs.requires) and home not in (None, database.name):
            problems.append(
                f'extension "{name}" requires pg_cron, which serves only the database {home}: declare it there'
            )
        elif is_created or (has_libraries(connection, name) if needs.is_module else name in available):
            wanted.append(name)
        elif cure := how_to_install(name, connection.info.server_version // 10_000):
            problems.append(f'extension "{name}" {NOT_INSTALLED}: {cure}')
        else:
            is_one_unknown = True
            similar = "".join(f' (did you mean "{it}"?)' for it in get_close_matches(name.lower(), available, 1, 0.8))
            problems.append(f'extension "{name}" is not available{similar}')
    for name in dict.fromkeys(it for own in wanted for it in _with_required(connection, own)):
        extension = declared.get(name, DeclaredExtension(name=name))
        try:
            if needs_of(name).is_module:
                _set_session_library(connection, name, is_loaded=True)
            elif extension.ensure is Ensure.PRESENT:
                _ensure_extension(connection, extension, database)
        except psycopg.Error as error:
            problems.append(f'extension "{name}": {_explained(error)}')
            if connection.broken:
                raise psycopg.OperationalError("; ".join(problems)) from error
    # The list is last, because a long message is cut off.
    return [*problems, f"this PostgreSQL has {', '.join(available)}"] if is_one_unknown else problems


def drop_extension(connection: Connection, extension: str) -> None:
    """Drops an extension if it exists. Raises: psycopg.Error, also if something depends on it."""
    with connection.transaction():
        connection.execute(SQL("DROP EXTENSION IF EXISTS {}").format(Identifier(extension)))
        _set_session_library(connection, extension, is_loaded=False)


def has_libraries(connection: Connection, extension: str) -> bool:
    """Whether the server has all libraries that the extension's settings name."""
    needs = needs_of(extension)
    files = filter(None, (*needs.files, needs.session_library))
    return all(connection.execute(_HAS_LIBRARY, [f"/{it}.so"]).fetchone() for it in files)


def _set_session_library(connection: Connection, extension: str, *, is_loaded: bool) -> None:
    """The database's list hides the server's, and so begins as a copy of that."""
    if not (library := needs_of(extension).session_library):
        return
    ((own, of_server),) = connection.execute(_SESSION_LIBRARIES).fetchall()
    usual, before = _entries(of_server), _entries(of_server if own is None else own)
    if (library in before) == is_loaded or (own is None and not is_loaded):
        return
    after = [*before, library] if is_loaded else [it for it in before if it != library]
    change = SQL("SET session_preload_libraries = {}").format(SQL(", ").join(map(Literal, after or [""])))
    change = SQL("RESET session_preload_libraries") if after == usual else change
    connection.execute(SQL("ALTER DATABASE {} {}").format(Identifier(connection.info.dbname), change))


def _setting(connection: Connection, name: str) -> object:
    """None if the server has no such setting."""
    ((found,),) = connection.execute("SELECT current_setting(%s, true)", [name]).fetchall()
    return found


def _entries(libraries: object) -> list[str]:
    return [entry for it in str(libraries or "").split(",") if (entry := it.strip().strip('"'))]


def _with_required(connection: Connection, name: str, dependents: tuple[str, ...] = ()) -> Iterator[str]:
    """CASCADE would ignore the entries of the required extensions, and put them into the schema of this one."""
    if connection.execute(_PRESENT, [name]).fetchone() is not None:
        yield name
        return
    # A control file may leave out what the extension requires.
    for required in (*needs_of(name).requires, *(it for (it,) in connection.execute(_REQUIRED, [name]).fetchall())):
        if required not in dependents:
            yield from _with_required(connection, str(required), (*dependents, name))
    yield name


def _ensure_extension(connection: Connection, extension: DeclaredExtension, database: DeclaredDatabase) -> None:
    name, schema, version = Identifier(extension.name), extension.schema_, extension.version
    present = connection.execute(_PRESENT, [extension.name]).fetchone()
    if present is None:
        _create(connection, extension, database)
        return
    if schema is not None and schema != present[0]:
        connection.execute(SQL("ALTER EXTENSION {} SET SCHEMA {}").format(name, Identifier(schema)))
    if version is not None and version != present[1]:
        update = SQL("ALTER EXTENSION {} UPDATE TO {}").format(name, version)
        if extension.name == GEOCODER and connection.execute(_IS_OWNER, [GEOCODER, database.owner]).fetchone():
            _run_geocoder_script(connection, database, update)
        else:
            connection.execute(update)


def _create(connection: Connection, extension: DeclaredExtension, database: DeclaredDatabase) -> None:
    needs, schema = needs_of(extension.name), extension.schema_
    demands = "SELECT 1 FROM pg_available_extension_versions WHERE name = %s AND schema IS NOT NULL"
    # The session's search path would put the extension into pg_catalog.
    if schema is None and connection.execute(demands, [extension.name]).fetchone() is None:
        schema = "public"
    options = ((SQL("SCHEMA {}"), schema), (SQL("VERSION {}"), extension.version))
    given = SQL(" ").join(option.format(Identifier(value)) for option, value in options if value is not None)
    creation = SQL("CREATE EXTENSION {} {}").format(Identifier(extension.name), given)
    if extension.name == GEOCODER:
        _run_geocoder_script(connection, database, creation)
        return
    with connection.transaction():
        connection.execute(creation)
        _set_session_library(connection, extension.name, is_loaded=True)
        # The worker runs what these tables say, so only its own role may write them.
        if needs.owner_setting and database.owner and _setting(connection, needs.owner_setting) == database.owner:
            for namespace, table, _ in connection.execute(TABLES_OF_EXTENSION, [extension.name]).fetchall():
                grant = SQL("GRANT SELECT, INSERT, UPDATE, DELETE ON {} TO {}")
                connection.execute(grant.format(Identifier(str(namespace), str(table)), Identifier(database.owner)))
    if needs.after_creation:
        connection.execute(needs.after_creation.encode())


def _run_geocoder_script(connection: Connection, database: DeclaredDatabase, statement: Composed) -> None:
    """The script's `search_path` has schemas in which it may find the owner's functions, so it runs as the owner."""
    assert database.owner is not None, "only a database that is present has extensions"
    ((path,),) = connection.execute(f"SELECT {GEOCODER_PATH}".encode()).fetchall()
    with session(connection.info.dsn, database.name, {**OPERATOR_SETTINGS, "search_path": str(path)}) as own:
        own.execute("SET search_path = pg_catalog, pg_temp")
        run_as(own, database.owner, statement.as_string(own))


def _explained(error: psycopg.Error) -> str:
    """TimescaleDB names only the library that its setting asks for."""
    if isinstance(error, psycopg.errors.UndefinedFile) and "timescaledb-tsl" in str(error):
        return "this is its Apache edition: leave timescaledb.license out of spec.postgres.parameters"
    return error_text(error)
