"""The superuser's sessions with the present and the past, and how they run statements as a table's owner."""

from collections.abc import Iterable

from psycopg.conninfo import make_conninfo

from lakebase_operator.cli.target import PrimaryShell, Target
from lakebase_operator.cli.verbs.migrate.psql import SETTINGS, Database, Session, literal, shown
from lakebase_operator.platform.history.catalog import printable
from lakebase_operator.platform.user_messages import CommandFailed

PAST = "the branch of the past"


def application_database(target: Target) -> str:
    """Returns the name of the declared database."""
    return (target.accepted_spec().bootstrap.login or ("postgres", ""))[0]


def superuser_at(shell: PrimaryShell, database: str, side: str) -> Database:
    """Returns the way to a database. side: its name in messages."""
    # A database's owner can set these for all who connect to it.
    options = "-c role=none -c search_path=pg_catalog,pg_temp"
    where = make_conninfo(host=shell.host, port=shell.port, user="postgres", dbname=database, options=options)
    return Database(side, where)


def connect(shell: PrimaryShell, database: str, side: str) -> Session:
    """Returns a session in which values have the same text on every side, and no event trigger fires."""
    session = Session(shell, superuser_at(shell, database, side))
    session.run("SET application_name = 'lakebase undo'; SET event_triggers = off; SET array_nulls = on")
    return session


def copy_rows(source: Session, query: str, destination: Session, table: str) -> None:
    """Streams the rows of a query into a table of another session."""
    destination.write(f"COPY {table} FROM STDIN;\n".encode())
    source.send(f"COPY ({query}) TO STDOUT")
    for lines in source.stream():
        destination.write(lines)
    # Not an empty statement: psql 17.12 would take that for another COPY, and skip its further input.
    destination.run("\\.\nSELECT WHERE false")


def as_owner(session: Session, owner: str, statements: str, *, counts: bool = False) -> int:
    """Runs statements with the rights of a role, whose name is quoted. counts: return the number that they select.

    Writing a row runs the owner's functions, in checks and indexes. After SET ROLE they could return to the superuser with
    RESET ROLE, which PostgreSQL forbids inside a SECURITY DEFINER function. What they may leave in the session is cleared.
    """
    body = f"""
        DECLARE number bigint := 0;
        BEGIN EXECUTE {literal(statements)} {"INTO number" if counts else ""}; SET CONSTRAINTS ALL IMMEDIATE; RETURN number; END
    """
    return int(
        session.run(f"""
            CREATE FUNCTION pg_temp.as_owner() RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER AS {literal(body)};
            ALTER FUNCTION pg_temp.as_owner() OWNER TO {owner};
            SELECT pg_temp.as_owner();
            SET search_path = pg_catalog, pg_temp; SET client_encoding = 'UTF8'; SET standard_conforming_strings = on;
            CLOSE ALL; DROP FUNCTION pg_temp.as_owner(); {SETTINGS}
        """)[0]
    )


def open_schema(session: Session, schema: str, owners: Iterable[str]) -> None:
    """Creates the schema for what is recovered, unless it exists, and lets these roles into it. schema: a plain name.

    It belongs to the superuser, so that nobody can plant objects there for this command to use.
    """
    if not session.holds(f"to_regnamespace('{schema}') IS NOT NULL"):
        session.run(f"CREATE SCHEMA {schema}")
        acl = f"(SELECT nspacl FROM pg_namespace WHERE nspname = '{schema}')"
        revoke_defaults(session, f"SCHEMA {schema}", acl, "current_user::regrole")
    elif not session.holds(f"SELECT nspowner = current_user::regrole FROM pg_namespace WHERE nspname = '{schema}'"):
        raise CommandFailed(f"there is a schema {schema} that this command has not made: rename it")
    session.run("".join(f"GRANT USAGE ON SCHEMA {schema} TO {owner};" for owner in sorted(set(owners))))


def revoke_defaults(session: Session, what: str, acl: str, owner: str) -> None:
    """Takes back what ALTER DEFAULT PRIVILEGES has granted on a new object. acl, owner: expressions."""
    grantees = session.texts(f"""
        SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM aclexplode({acl}) WHERE grantee <> {owner}
    """)
    if grantees:
        session.run(f"REVOKE ALL ON {what} FROM {', '.join(grantees)}")


def readable(quoted: str) -> str:
    """Returns a name from a session, for a terminal."""
    return printable(shown(quoted).encode())
