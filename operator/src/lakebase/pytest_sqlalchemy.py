"""A plugin that leads SQLAlchemy's connections to the present branch: `pytest_plugins = ["lakebase.pytest_sqlalchemy"]`.

An application's engine and Alembic's `env.py` take their URL from wherever they like, so the plugin listens to all engines.
"""

import re
from typing import Any

import pytest
from sqlalchemy import Dialect, Engine, Pool, event, exc, make_url
from sqlalchemy.pool import ConnectionPoolEntry

import lakebase
from lakebase._run import RUN

_BRANCH = "lakebase_branch"
"""The key under which a pool's entry remembers the branch that it was led to."""
_SEEN = "lakebase_seen"
"""The key that a pool's entry has if it was connected while the plugin listened."""
_DRIVER_OF_POSTGRESQL = re.compile("psycopg|pg8000|postgresql")
"""Matches the module of a driver's connection. A pool does not tell its dialect."""
_OF_THE_SERVER = (
    "host",
    "hostaddr",
    "port",
    "service",
    "dsn",
    "unix_sock",
    "dbname",
    "database",
    "ssl",
    "sslmode",
    "sslrootcert",
)
"""The drivers' arguments that would lead to the configured server, or demand its certificate."""


def pytest_configure(config: pytest.Config) -> None:
    """Listens until the run ends."""

    def connect(dialect: Dialect, entry: ConnectionPoolEntry, _: object, given: dict[str, Any]) -> object:
        run = config.stash[RUN]
        if dialect.name != "postgresql":
            return None
        # Without a value, libpq takes one from PGHOSTADDR or PGSERVICE, and prefers it to the host. Other drivers have none.
        only_host = {"hostaddr": ""} if dialect.driver.startswith("psycopg") else {}
        if run.is_branch_at(given.get("host"), given.get("port")):
            given.update(only_host)
            return None
        if not run.in_use:
            raise lakebase.Error(
                "SQLAlchemy has no branch to connect to: request the fixture lakebase_branch in the test before "
                "anything connects, and fill the database in lakebase_seed"
            )
        branch = entry.info[_BRANCH] = run.in_use[-1]
        arguments, address = dialect.create_connect_args(make_url(branch.dsn))
        return dialect.connect(
            *arguments, **{k: v for k, v in given.items() if k not in _OF_THE_SERVER} | dict(address) | only_host
        )

    def connected(_connection: object, entry: ConnectionPoolEntry) -> None:
        entry.info[_SEEN] = True

    def check_out(connection: object, entry: ConnectionPoolEntry, _proxy: object) -> None:
        # After this error the pool replaces the connection.
        if _SEEN not in entry.info and _DRIVER_OF_POSTGRESQL.search(type(connection).__module__):
            # pytest imports conftest.py, and with it the application, before it loads this plugin.
            raise exc.DisconnectionError("this connection is to the configured database")
        if _BRANCH in entry.info and config.stash[RUN].in_use[-1:] != [entry.info[_BRANCH]]:
            raise exc.DisconnectionError("this connection is to an earlier test's branch")

    event.listen(Engine, "do_connect", connect)
    event.listen(Pool, "connect", connected)
    event.listen(Pool, "checkout", check_out)
    config.add_cleanup(lambda: event.remove(Engine, "do_connect", connect))
    config.add_cleanup(lambda: event.remove(Pool, "connect", connected))
    config.add_cleanup(lambda: event.remove(Pool, "checkout", check_out))
