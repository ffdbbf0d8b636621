"""Keeps a lakebase from falling asleep while a command works beside its primary, unless `postgres` is a monitoring role."""

from collections.abc import Generator
from contextlib import contextmanager

from lakebase_operator.cli.target import Target
from lakebase_operator.postgres.psql import Session, superuser_at
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed


@contextmanager
def kept_awake(target: Target, shell: PrimaryShell) -> Generator[PrimaryShell]:
    """Yields the shell, whose primary would otherwise be removed between two sessions. Raises: CommandFailed."""
    # Only a lakebase with `sleepAfter` has this condition.
    if all(condition.type != "Asleep" for condition in target.read_status().conditions):
        yield shell
        return
    server = superuser_at(shell, "postgres", target.name)
    try:
        session = Session(shell, server)
    except CommandFailed:
        # A user may have dropped that database.
        if (login := target.accepted_spec().bootstrap.login) is None:
            raise
        session = Session(shell, server.named(login[0]))
    with session:
        session.run("SET application_name = 'lakebase keep-awake'")
        yield shell
