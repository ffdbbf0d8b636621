"""Makes a run's seed branch, so that its branches get exactly what the seed left.

A branch has what is in WAL. That lacks the rows of unlogged tables, and has each sequence up to 32 values ahead.
"""

import warnings
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager

import psycopg
from psycopg import sql
from psycopg.conninfo import make_conninfo

from lakebase._calls import Calls
from lakebase._databases import TIMEOUT_SECONDS, Named
from lakebase._error import Error
from lakebase_operator.postgres.connection import Connection, session
from lakebase_operator.postgres.login import Login
from lakebase_operator.postgres.settings import ROLE_SETTINGS

# `SET LOGGED` rewrites a table, which may take long. A lock is held only by a transaction that the seed has left open.
_SETTINGS = {**ROLE_SETTINGS, "lock_timeout": "10s"}
_DATABASES = """
SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND has_database_privilege(oid, 'CONNECT')
"""
# A sequence that was not called yet has no last value, and WAL has its exact state.
_LAST_VALUES = """
SELECT oid, CASE WHEN has_sequence_privilege(oid, 'SELECT, USAGE') THEN pg_sequence_last_value(oid) END
FROM pg_class WHERE relkind = 'S' AND relpersistence = 'p'
"""
_SET_VALUES = """
SELECT setval(id, value) FROM unnest(%s::oid[], %s::bigint[]) AS known (id, value) JOIN pg_sequence ON seqrelid = id
WHERE has_sequence_privilege(id, 'UPDATE') AND value BETWEEN seqmin AND seqmax
"""
_NOT_SETTABLE = "SELECT id::regclass::text FROM unnest(%s::oid[]) AS id WHERE NOT has_sequence_privilege(id, 'UPDATE')"
_UNLOGGED_WITH_ROWS = """
SELECT oid::regclass::text FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u' AND pg_relation_size(oid) > 0 ORDER BY 1
"""
# A logged table cannot refer to an unlogged one, so those that are referred to must change, too.
_TO_BE_LOGGED = """
WITH RECURSIVE needed AS (
  SELECT oid FROM pg_class WHERE relpersistence = 'u' AND CASE relkind
    WHEN 'r' THEN pg_relation_size(oid) > 0
    WHEN 'S' THEN CASE WHEN has_sequence_privilege(oid, 'SELECT, USAGE') THEN pg_sequence_last_value(oid) IS NOT NULL END
  END
  UNION SELECT confrelid FROM pg_constraint JOIN needed ON needed.oid = conrelid WHERE contype = 'f'
)
SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, oid::regclass::text
FROM needed JOIN pg_class USING (oid) WHERE relpersistence = 'u' ORDER BY 2
"""
_AS_SUPERUSER = "set lakebase_superuser_seed = true in pytest's configuration"


def make_seed(
    calls: Calls,
    name: str,
    fill: Callable[[Named], object],
    *,
    lifetime: str,
    is_superuser: bool,
    is_one_machine: bool,
) -> Named:
    """Makes the branch, and has it filled. Raises: Error, and whatever `fill` raises.

    is_superuser: the application's user is a superuser meanwhile, and so owns all that is created.
    """
    # A Kubernetes cluster may forbid `superuserAccess`, so there only a user who asks for a superuser gets it.
    has_superuser = is_superuser or is_one_machine
    before = _look_at_parent(calls)
    made = calls.create(
        calls.lakebase,
        name,
        lifetime=lifetime,
        superuser_access=has_superuser,
        is_temporary=True,
        timeout=TIMEOUT_SECONDS,
    )
    # A value that was the same before and after is that of the branch's moment. The lakebase itself is only read.
    unchanged = dict(before.items() & _look_at_parent(calls, warns=False).items())
    application = calls.login(made)
    with _explained():
        admin = _admin(calls, made, is_required=is_superuser) if has_superuser else application
    if not admin.user:
        _warn(
            "the lakebase's manifest defines no user with which the plugin could prepare sequences and unlogged "
            "tables for branching, so tests may see gaps in sequence values and empty unlogged tables: "
            f"{_AS_SUPERUSER}"
        )
        fill(made)
        return made
    with _explained(), _connect(admin) as connection:
        _set_values(connection, unchanged)
        is_promoted = is_superuser and _set_superuser(connection, application.user, is_superuser=True)
    fill(made)
    with _explained(), _connect(admin) as connection:
        for (database,) in connection.execute(_DATABASES).fetchall():
            _put_into_wal(admin, str(database))
        if is_promoted:
            _set_superuser(connection, application.user, is_superuser=False)
        # This commit also makes those durable that the seed has made with `synchronous_commit = off`.
        connection.execute("SELECT pg_logical_emit_message(true, 'lakebase', 'seeded')")
    return made


def _look_at_parent(calls: Calls, *, warns: bool = True) -> dict[object, object]:
    """Returns the last values of the sequences in the application's database, and warns of rows that no branch gets."""
    # A sleeping lakebase has nothing but what is in WAL. An imported one has no user whose password is known.
    if calls.is_asleep() or not (login := calls.login(calls.lakebase)).user:
        return {}
    try:
        with _connect(login) as connection:
            if warns and (tables := [str(name) for (name,) in connection.execute(_UNLOGGED_WITH_ROWS)]):
                _warn(
                    f"the lakebase's unlogged tables are empty in its branches: fill {', '.join(tables)} in lakebase_seed"
                )
            return _last_values(connection)
    except psycopg.Error as error:
        if warns:
            _warn(
                "the lakebase's sequences cannot be read, "
                f"so their exact values are not copied to the tests' branches, where they may skip values: {error}"
            )
        return {}


def _admin(calls: Calls, seed: Named, *, is_required: bool) -> Login:
    """Returns the superuser's login, or the application's if `spec.postgres.hba` keeps the superuser out."""
    superuser = calls.login(seed, "postgres")
    try:
        _connect(superuser).close()
    except psycopg.OperationalError:
        if is_required:
            raise
        return calls.login(seed)
    return superuser


def _set_superuser(connection: Connection, user: str, *, is_superuser: bool) -> bool:
    """Returns whether the role has changed. A seed that connects as a user of its own is left to that."""
    query = "SELECT FROM pg_roles WHERE rolname = %s AND rolsuper <> %s"
    if connection.execute(query, [user, is_superuser]).fetchone() is None:
        return False
    attribute = sql.SQL("SUPERUSER" if is_superuser else "NOSUPERUSER")
    connection.execute(sql.SQL("ALTER ROLE {} {}").format(sql.Identifier(user), attribute))
    return True


def _put_into_wal(login: Login, database: str) -> None:
    try:
        connection = _connect(login, database)
    except psycopg.OperationalError as error:
        if database == login.dbname:
            raise
        # `spec.postgres.hba` may admit a user to some databases only, and then the seed has not used the others.
        if "pg_hba.conf" not in str(error):
            _warn(
                f"cannot connect to the database {database} to prepare it for branching, "
                f"so tests may see gaps in its sequence values and empty unlogged tables: {error}"
            )
        return
    with connection:
        if problems := _set_logged(connection):
            _warn(
                f"tests do not get the data that lakebase_seed wrote to unlogged relations of the database {database}: "
                f"{problems}"
            )
        last_values = _last_values(connection)
        _set_values(connection, last_values)
        if names := ", ".join(str(name) for (name,) in connection.execute(_NOT_SETTABLE, [list(last_values)])):
            _warn(
                f"{login.user} lacks the privilege to set the sequences {names} in {database}, "
                f"so they may skip up to 32 values in each test's branch: {_AS_SUPERUSER}"
            )


def _set_logged(connection: Connection) -> str:
    """Makes the unlogged relations that have contents logged. Returns those that remain, each with the reason."""
    left = connection.execute(_TO_BE_LOGGED).fetchall()
    # Foreign keys dictate an order. Each round changes at least one relation, or is the last.
    while True:
        failed: dict[tuple[object, ...], str | None] = {}
        for kind, quoted_name in left:
            try:
                connection.execute(f"ALTER {kind} {quoted_name} SET LOGGED".encode())
            except (psycopg.errors.InvalidTableDefinition, psycopg.errors.InsufficientPrivilege) as error:
                failed[kind, quoted_name] = error.diag.message_primary
        if len(failed) in (0, len(left)):
            return "; ".join(f"{name}: {why}" for (_, name), why in failed.items())
        left = list(failed)


def _last_values(connection: Connection) -> dict[object, object]:
    return {oid: value for oid, value in connection.execute(_LAST_VALUES) if value is not None}


def _set_values(connection: Connection, values: Mapping[object, object]) -> None:
    """`setval` writes the exact value to WAL."""
    connection.execute(_SET_VALUES, [list(values), list(values.values())])


def _connect(login: Login, database: str = "") -> Connection:
    # Without a `hostaddr`, libpq takes one from PGHOSTADDR or PGSERVICE, and prefers it to the host.
    return session(make_conninfo(login.uri, hostaddr=""), database or login.dbname or "postgres", _SETTINGS)


@contextmanager
def _explained() -> Generator[None]:
    try:
        yield
    except psycopg.errors.LockNotAvailable as error:
        raise Error("lakebase_seed has left a transaction open: commit it, or tests would not get its rows") from error
    except psycopg.Error as error:
        raise Error(f"the seed branch cannot be prepared: {error}") from None


def _warn(text: str) -> None:
    warnings.warn(f"lakebase: {text}", stacklevel=2)
