"""A plugin that leads SQLAlchemy's connections to the present branch: `pytest_plugins = ["lakebase.pytest_sqlalchemy"]`.

An application's engine and Alembic's `env.py` take their URL from wherever they like, so the plugin listens to all engines.
"""

import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

import pytest
from sqlalchemy import Dialect, Engine, Pool, event, exc, make_url
from sqlalchemy.engine.interfaces import DBAPIConnection
from sqlalchemy.pool import ConnectionPoolEntry

import lakebase
from lakebase._run import RUN

_BRANCH = "lakebase_branch"
"""The key under which a pool's entry remembers the branch that it was led to."""
_SEEN = "lakebase_seen"
"""The key that a pool's entry has if it was connected while the plugin listened."""
_LED = "lakebase_led"
"""The key that a pool's entry has if its engine has asked the plugin where to connect. An engine with a `creator` does not."""
_LISTENS = pytest.StashKey[bool]()
_ALEMBIC = re.compile(r"(?<![\w.-])alembic(?: \S+)*? (?:upgrade|downgrade|stamp|revision|check|current)\b")
"""Matches a command line that may connect."""
_ADDRESS = re.compile(r"@([^@/\s]+):([0-9]{1,5})/")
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
    """For a run that has loaded this plugin in a way that `pytest_plugin.py` does not see."""
    listen(config)


def listen(config: pytest.Config) -> None:
    """Listens until the run ends. A second call does nothing."""
    if _LISTENS in config.stash:
        return
    config.stash[_LISTENS] = True

    def is_branch_at(host: object, port: object) -> bool:
        return RUN in config.stash and config.stash[RUN].is_branch_at(host, port)

    def connect(dialect: Dialect, entry: ConnectionPoolEntry, _: object, given: dict[str, Any]) -> object:
        entry.info[_LED] = True
        if dialect.name != "postgresql":
            return None
        # Without a value, libpq takes one from PGHOSTADDR or PGSERVICE, and prefers it to the host. Other drivers have none.
        only_host = {"hostaddr": ""} if dialect.driver.startswith("psycopg") else {}
        if is_branch_at(given.get("host"), given.get("port")):
            given.update(only_host)
            return None
        if RUN not in config.stash or not config.stash[RUN].in_use:
            raise lakebase.Error(
                "SQLAlchemy has no branch to connect to: request the fixture lakebase_branch in the test before "
                "anything connects, and fill the database in lakebase_seed"
            )
        branch = entry.info[_BRANCH] = config.stash[RUN].in_use[-1]
        arguments, address = dialect.create_connect_args(make_url(branch.dsn))
        return dialect.connect(
            *arguments, **{k: v for k, v in given.items() if k not in _OF_THE_SERVER} | dict(address) | only_host
        )

    def connected(connection: DBAPIConnection, entry: ConnectionPoolEntry) -> None:
        is_of_creator = _LED not in entry.info and _DRIVER_OF_POSTGRESQL.search(type(connection).__module__)
        if is_of_creator and not is_branch_at(*_address(entry.driver_connection)):
            connection.close()
            raise lakebase.Error(
                "the `creator` of an engine has connected to a database that is no branch of this run: "
                "in tests, make it connect to lakebase_branch.dsn"
            )
        entry.info[_SEEN] = True

    def check_out(connection: object, entry: ConnectionPoolEntry, _proxy: object) -> None:
        # After this error the pool replaces the connection.
        if _SEEN not in entry.info and _DRIVER_OF_POSTGRESQL.search(type(connection).__module__):
            # The application was imported before this plugin.
            raise exc.DisconnectionError("this connection is to the configured database")
        if _BRANCH in entry.info and config.stash[RUN].in_use[-1:] != [entry.info[_BRANCH]]:
            raise exc.DisconnectionError("this connection is to an earlier test's branch")

    def audit(name: str, arguments: tuple[Any, ...]) -> None:
        # Python cannot remove such a hook.
        if name == "subprocess.Popen" and event.contains(Engine, "do_connect", connect):
            _refuse_alembic(arguments[1], arguments[3], is_branch_at)

    sys.addaudithook(audit)
    event.listen(Engine, "do_connect", connect)
    event.listen(Pool, "connect", connected)
    event.listen(Pool, "checkout", check_out)
    config.add_cleanup(lambda: event.remove(Engine, "do_connect", connect))
    config.add_cleanup(lambda: event.remove(Pool, "connect", connected))
    config.add_cleanup(lambda: event.remove(Pool, "checkout", check_out))


def _address(connection: Any) -> tuple[object, object]:
    """Returns the host and the port that a driver's connection was made with; two None if it does not tell."""
    if hasattr(connection, "info"):
        return connection.info.host, connection.info.port
    # asyncpg and pg8000 have no public attribute for it.
    found = connection._usock.getpeername() if hasattr(connection, "_usock") else getattr(connection, "_addr", None)
    return cast("tuple[object, object]", found[:2]) if isinstance(found, tuple) else (None, None)


def _refuse_alembic(
    words: Sequence[str | bytes], variables: Mapping[str, str] | None, is_branch_at: Callable[[str, int], bool]
) -> None:
    """Raises: Error if a new process is Alembic, which would take its own URL, and is not given that of a branch."""
    line = " ".join(map(os.fsdecode, words))
    given = " ".join([line, *map(os.fsdecode, (os.environ if variables is None else variables).values())])
    if _ALEMBIC.search(line) and not any(
        is_branch_at(host.strip("[]"), int(port)) for host, port in _ADDRESS.findall(given)
    ):
        raise lakebase.Error(
            "the program alembic would connect to the database in its own configuration: "
            "call alembic.command in this process, or give the program the branch's URI in an argument or a variable"
        )
