"""Disconnects a new branch from the servers that its parent uses, and removes the passwords for them.

The catalogs are updated directly. DDL would run the wrappers' validators, which need their libraries, and may refuse a server
without a password. Connections come from `bootstrap.py`.
"""

from collections.abc import Callable

from psycopg import sql

from lakebase_operator.postgres.connection import Connection

DISCONNECTED = "disconnected in this branch"
"""Begins the name of a connection service that does not exist. libpq then connects nowhere, and its error quotes the name."""
NOWHERE = f"service='{DISCONNECTED}'"
"""A connection string."""
SHORT_WAIT = "SET lock_timeout = '2s'"

# `template0` has no foreign servers. A limit of -2 marks a database whose DROP was interrupted.
_DATABASES = "SELECT datname, datallowconn FROM pg_database WHERE datname <> 'template0' AND datconnlimit <> -2"
# An option that is named like a secret, or whose value is a connection string or a URL with a password.
_SECRET = (
    r"^(?!password_required=)[^=]*(passw|pwd|secret|token|credential|(api|access|client|server|private)_?key)[^=]*="
    r"|=.*(passw\w*|pwd)\s*=|=.*://[^/@]*:[^/@]*@|=(odbc|oci):[^@]*/[^@]*@"
)
# Wrappers name their secrets as they like, so a user mapping keeps only what is known to be none.
_NO_NAME = "^(?!(user|username|password_required|use_scram_passthrough)=)"
_OPTIONS = (
    ("pg_user_mapping", "umoptions", _NO_NAME),
    ("pg_foreign_server", "srvoptions", _SECRET),
    ("pg_foreign_data_wrapper", "fdwoptions", _SECRET),
    ("pg_foreign_table", "ftoptions", _SECRET),
)
# Without any password, postgres_fdw would complain of that to a user, and not say that the server is disconnected.
_REMOVE_OPTIONS = """
UPDATE {catalog} SET {options} = (
  SELECT array_agg(CASE WHEN starts_with(it, 'password=') THEN 'password=removed' ELSE it END) FROM unnest({options}) AS it
  WHERE starts_with(it, 'password=') OR it !~* {pattern})
WHERE EXISTS (SELECT FROM unnest({options}) AS it WHERE it ~* {pattern})
"""
# dblink takes the options of any server, and its own wrapper has no handler.
_ADD_SERVICE = """
UPDATE pg_foreign_server SET srvoptions = ARRAY(SELECT it FROM unnest(srvoptions) AS it WHERE NOT starts_with(it, 'service='))
  || format('service=%%s: set its address, then ALTER SERVER %%I OPTIONS (DROP service)', %(mark)s::text, srvname)
FROM pg_foreign_data_wrapper w LEFT JOIN pg_proc p ON p.oid = fdwhandler
WHERE w.oid = srvfdw AND (fdwhandler = 0 OR prosrc = 'postgres_fdw_handler')
"""
# No option stops every other wrapper, and without options most connect to this machine. file_fdw has no server to reach.
_REMOVE_HANDLERS = """
UPDATE pg_foreign_data_wrapper w SET fdwhandler = 0 FROM pg_proc p
WHERE p.oid = fdwhandler AND prosrc NOT IN ('postgres_fdw_handler', 'file_fdw_handler')
  AND w.oid IN (SELECT srvfdw FROM pg_foreign_server)
"""
# These take an address from their caller. With a library that does not exist they fail, and the error quotes its name.
_HIDE_LIBRARIES = """
UPDATE pg_proc SET probin = format('%%s: CALL lakebase_reconnect(%%L) enables %%s', %(mark)s::text, extension, probin)
FROM (VALUES ('dblink', 'dblink_connect'), ('dblink', 'dblink_exec'), ('dblink', 'dblink_record'), ('http', 'http_request'),
  ('plproxy', 'plproxy_call_handler')) AS connecting (extension, symbol)
WHERE prosrc = symbol AND strpos(probin, extension) > 0 AND NOT starts_with(probin, %(mark)s)
"""
# Every database has the schema pg_catalog, no user can write there, and pg_dump leaves it out, except for its grants.
_RECONNECT = f"""
CREATE OR REPLACE PROCEDURE pg_catalog.lakebase_reconnect(extension text)
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE mark text := format('{DISCONNECTED}: CALL lakebase_reconnect(%L) enables ', extension);
BEGIN
  IF NOT pg_has_role(session_user, 'pg_database_owner', 'USAGE') THEN
    RAISE insufficient_privilege USING MESSAGE = 'only the owner of the database may reconnect an extension';
  END IF;
  UPDATE pg_proc SET probin = substr(probin, length(mark) + 1) WHERE starts_with(probin, mark);
  IF NOT FOUND THEN RAISE NOTICE 'no extension % is disconnected in this database', extension; END IF;
END $$
"""
# ANALYZE keeps samples of the values.
_FORGET_SAMPLES = """
DELETE FROM pg_statistic WHERE starelid = ANY (ARRAY(SELECT to_regclass(it)::oid FROM unnest(%s::text[]) AS it))
"""
# Tables with the addresses of other servers. One that a user has made under such a name could run the user's triggers.
_TABLES = {
    ("pglogical", "node_interface"): sql.SQL("if_dsn = {}").format(NOWHERE),
    ("lakebase_migration", "migrations"): sql.SQL("""record = record || '{"password": ""}'"""),
}
_IS_OF_SUPERUSER = """
SELECT 1 FROM pg_class c JOIN pg_roles r ON r.oid = relowner WHERE c.oid = to_regclass(%s) AND relkind = 'r' AND rolsuper
"""


def disconnect(connect: Callable[[str], Connection]) -> None:
    """Disconnects all databases, also those that accept no connections. Can be repeated."""
    allow = sql.SQL("ALTER DATABASE {} ALLOW_CONNECTIONS {}")
    with connect("postgres") as connection:
        for name, is_open in connection.execute(_DATABASES).fetchall():
            if not is_open:
                connection.execute(allow.format(sql.Identifier(str(name)), True))
            try:
                with connect(str(name)) as inside, inside.transaction():
                    _disconnect_database(inside)
            finally:
                if not is_open:
                    connection.execute(allow.format(sql.Identifier(str(name)), False))


def _disconnect_database(connection: Connection) -> None:
    connection.execute(f"{SHORT_WAIT}; SET session_replication_role = replica")
    if connection.execute("SELECT 1 FROM pg_foreign_data_wrapper").fetchone():
        for catalog, options, pattern in _OPTIONS:
            names = {"catalog": sql.Identifier(catalog), "options": sql.Identifier(options)}
            connection.execute(sql.SQL(_REMOVE_OPTIONS).format(pattern=pattern, **names))
        connection.execute(_ADD_SERVICE, {"mark": DISCONNECTED})
        connection.execute(_REMOVE_HANDLERS)
    if connection.execute(_HIDE_LIBRARIES, {"mark": DISCONNECTED}).rowcount:
        connection.execute(_RECONNECT)
    for table, change in _TABLES.items():
        if connection.execute(_IS_OF_SUPERUSER, [".".join(table)]).fetchone():
            connection.execute(sql.SQL("UPDATE {} SET {}").format(sql.Identifier(*table), change))
    sampled = ["pg_authid", "pg_subscription", *(catalog for catalog, _, _ in _OPTIONS), *map(".".join, _TABLES)]
    connection.execute(_FORGET_SAMPLES, [sampled])
