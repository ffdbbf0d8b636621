"""Keeps a lakebase from falling asleep while a command works beside its primary."""

from collections.abc import Generator
from contextlib import contextmanager

from psycopg.conninfo import make_conninfo

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.target import PrimaryShell
from lakebase_operator.cli.verbs.migrate.psql import Database, Session


@contextmanager
def kept_awake(name: str, status: ClusterStatus, shell: PrimaryShell) -> Generator[PrimaryShell]:
    """Yields the shell, whose primary would otherwise be removed between two sessions. Raises: CommandFailed."""
    # Only a lakebase with `sleepAfter` has this condition.
    if all(condition.type != "Asleep" for condition in status.conditions):
        yield shell
        return
    where = make_conninfo(host=shell.host, port=shell.port, user="postgres", dbname="postgres")
    with Session(shell, Database(name, where)) as session:
        session.run("SET application_name = 'lakebase keep-awake'")
        yield shell
