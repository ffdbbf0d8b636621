"""Makes the scheduled jobs of extensions inactive in a database that has started from the pages of another one."""

import logging
from collections.abc import Callable, Iterator
from functools import partial

import psycopg
from psycopg.sql import Identifier

from lakebase_operator.api.extension_needs import CRON, NEEDS, Jobs
from lakebase_operator.plan.branch_model import FirstStart, StartKind
from lakebase_operator.postgres.connection import Connection
from lakebase_operator.postgres.declare.as_owner import run_as
from lakebase_operator.postgres.declare.declared_extensions import TABLES_OF_EXTENSION
from lakebase_operator.postgres.declare.declared_roles import error_text
from lakebase_operator.resources.preloads import listed_in

_log = logging.getLogger("lakebase.operator")

# A limit of -2 marks a database whose DROP was interrupted.
_DATABASES = """
SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2
AND (datname = current_setting('cron.database_name', true) OR %s AND NOT datistemplate)
"""


def stop_jobs(connect: Callable[[str], Connection], connection: Connection, start: FirstStart) -> None:
    """Stops all jobs of a branch or a restored backup. Elsewhere it stops only subscriptions, which would skip changes.

    A temporary branch without workers keeps its jobs. If a person will use it, its subscriptions still lose their slots.
    """
    if start.keeps_jobs and start.keeps_servers:
        return
    is_copy = start.kind is StartKind.BRANCH
    loaded = listed_in("".join(str(it) for (it,) in connection.execute("SHOW shared_preload_libraries")))
    installed = {name for (name,) in connection.execute("SELECT name FROM pg_available_extensions")}
    stopped = {
        name: needs.jobs
        for name, needs in NEEDS.items()
        if needs.jobs and ((is_copy and not start.keeps_jobs) or (needs.jobs.detach and not start.keeps_subscriptions))
        # An installed library may be loaded later, and a restored backup's manifest may lack the original's libraries.
        if needs.library in loaded or name in installed or start.is_from_backup
    }
    if not stopped:
        return
    for (database,) in connection.execute(_DATABASES, [stopped.keys() != {CRON}]).fetchall():
        with connect(str(database)) as inside:
            updates = [it for name, jobs in stopped.items() for it in _updates(inside, name, jobs, is_copy=is_copy)]
            for name, update, _ in (it for it in updates if it[2] is None):
                with inside.transaction():
                    # Only its trigger tells a loaded pg_cron of the change. That trigger fails while pg_cron is not loaded.
                    if name != CRON or CRON not in loaded:
                        inside.execute("SET LOCAL session_replication_role = replica")
                    inside.execute(update.encode())
        for name, update, owner in updates:
            if owner is not None:
                _stop_as_owner(partial(connect, str(database)), name, update, owner)


def _updates(connection: Connection, name: str, jobs: Jobs, *, is_copy: bool) -> Iterator[tuple[str, str, str | None]]:
    """Yields the extension, the statement that stops its jobs, and the table's owner unless that is a superuser."""
    change = jobs.detach if is_copy and jobs.detach else jobs.stop
    for schema, table, owner in connection.execute(TABLES_OF_EXTENSION, [name]).fetchall():
        if table == jobs.table:
            is_superuser = connection.execute(
                "SELECT 1 FROM pg_roles WHERE rolname = %s AND rolsuper", [owner]
            ).fetchone()
            update = f"UPDATE {Identifier(str(schema), jobs.table).as_string()} SET {change}"
            yield name, update, None if is_superuser else str(owner)


def _stop_as_owner(connect: Callable[[], Connection], name: str, update: str, owner: str) -> None:
    """Any user may create pg_partman, and then change its table. That must not run as a superuser, or keep a copy closed."""
    with connect() as connection:
        database = connection.info.dbname
        try:
            with connection.transaction():
                connection.execute(
                    "SET LOCAL transaction_timeout = '20s'; SET LOCAL session_replication_role = replica"
                )
                run_as(connection, owner, update)
        except psycopg.Error as error:
            # After the loss of the server, the next statement of the first start fails, and all of it is repeated.
            _log.warning("the jobs of %s stay active in the database %s: %s", name, database, error_text(error))
