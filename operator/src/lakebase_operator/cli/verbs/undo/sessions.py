"""The superuser's sessions with the present and the past. They never plan or write a user's table: see `logins.py`."""

from collections.abc import Callable, Iterable

from lakebase_operator.cli.target import Target
from lakebase_operator.platform.history.catalog import printable
from lakebase_operator.postgres.psql import Session, shown, superuser_at
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

PAST = "the temporary branch"
OWN_SETTINGS = "SET application_name = 'lakebase undo'"

_END_OF_COPY = b"\n\\."
_PROGRESS_ROWS = 250_000


def application_database(target: Target) -> str:
    """Returns the name of the declared database."""
    return (target.accepted_spec().bootstrap.login or ("postgres", ""))[0]


def connect(shell: PrimaryShell, database: str, side: str) -> Session:
    """Returns a session in which values have the same text on every side, and no event trigger fires."""
    session = Session(shell, superuser_at(shell, database, side))
    session.run(OWN_SETTINGS)
    return session


def database_oid(session: Session) -> int:
    """Returns the OID of a session's database."""
    return int(session.run("SELECT oid FROM pg_database WHERE datname = current_database()")[0])


def copy_rows(
    source: Session, query: str, destination: Session, table: str, show: Callable[[int], None] | None = None
) -> None:
    """Streams the rows of a query into a table of another session. show: gets the number of rows so far, now and then."""
    # Both are the same database, whose bytes need not have a form in UTF-8.
    (name,) = destination.run("SHOW server_encoding")
    encoding = f"(ENCODING '{name if name.replace('_', '').isalnum() else 'UTF8'}')"
    destination.write(f"COPY {table} FROM STDIN {encoding};\n".encode())
    source.send(f"COPY ({query}) TO STDOUT {encoding}")
    count = 0
    for lines in source.stream():
        # No row begins so, but the text of an error could, and psql would take what follows for commands.
        if _END_OF_COPY in b"\n" + lines:
            raise CommandFailed(
                f"{source.side}: reading rows stopped, because a function raised an error or printed a message"
            )
        destination.write(lines)
        earlier, count = count, count + lines.count(b"\n")
        if show and earlier // _PROGRESS_ROWS < count // _PROGRESS_ROWS:
            show(count - count % _PROGRESS_ROWS)
    destination.write(b"\\.\n")
    # Not an empty statement: psql 17.12 would take that for another COPY, and skip its further input.
    destination.run("SELECT WHERE false")


def open_schema(session: Session, schema: str, owners: Iterable[str]) -> None:
    """Creates the schema for what is recovered, unless it exists, and lets these roles into it. schema: a plain name.

    It belongs to the superuser, so that no owner can drop or replace what another has there.
    """
    if not session.holds(f"to_regnamespace('{schema}') IS NOT NULL"):
        session.run(f"CREATE SCHEMA {schema}")
        acl = f"(SELECT nspacl FROM pg_namespace WHERE nspname = '{schema}')"
        revoke_defaults(session, f"SCHEMA {schema}", acl, "current_user::regrole")
    elif not session.holds(f"SELECT nspowner = current_user::regrole FROM pg_namespace WHERE nspname = '{schema}'"):
        raise CommandFailed(
            f"this command needs the schema name {schema}, but another role owns a schema of that name: rename that schema"
        )
    session.run("".join(f"GRANT USAGE ON SCHEMA {schema} TO {owner};" for owner in sorted(set(owners))))


def revoke_defaults(session: Session, what: str, acl: str, owner: str) -> None:
    """Takes back what ALTER DEFAULT PRIVILEGES has granted on a new object. acl, owner: expressions."""
    grantees = session.texts(f"""
        SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM aclexplode({acl}) WHERE grantee <> {owner}
    """)
    if grantees:
        session.run(f"REVOKE ALL ON {what} FROM {', '.join(grantees)}")


def as_hex(text: str) -> str:
    """Returns the expression by which a text reaches `from_hex`. In an SQL_ASCII database it can have any bytes."""
    encoding = "CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END"
    return f"encode(convert_to({text}, {encoding}), 'hex')"


def from_hex(digits: str) -> str:
    """Returns the text of `as_hex`, with escapes for bytes that are not UTF-8."""
    return bytes.fromhex(digits).decode(errors="backslashreplace")


def readable(quoted: str) -> str:
    """Returns a name from a session, for a terminal."""
    return printable(shown(quoted).encode())
