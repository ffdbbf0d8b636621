"""Clients that commit rows through the read-write endpoint, and remember each row whose commit was acknowledged.

They are psql processes beside a page server, because a person's machine cannot reach a Service.
"""

import os
import re
import signal
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from itertools import pairwise
from subprocess import PIPE, STDOUT, Popen
from threading import Thread

from lakebase_operator.cli.target import Target
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.postgres.login import draw_password
from lakebase_operator.postgres.scram_verifiers import new_verifier
from lakebase_operator.postgres.settings import ROLE_SETTINGS, as_options
from lakebase_operator.user_messages import CommandFailed

CLIENTS = 4
ROLE = "lakebase_drill"
TABLE = f"{ROLE}.commits"
# Random ids: after lost commits, a sequence would give their numbers to new rows and hide the loss.
_INSERT = f"INSERT INTO {TABLE} DEFAULT VALUES RETURNING id, pg_catalog.pg_postmaster_start_time()"
_ROW = re.compile(r"([0-9a-f-]{36})\|(.+)")
# psql prints a row only after its transaction has committed. The loops also end when nobody reads their output any more.
_SCRIPT = rf"""
read -r PGPASSWORD
export PGPASSWORD
for _ in {" ".join(map(str, range(CLIENTS)))}; do
  while echo; do
    printf '%s\n' '{_INSERT} \watch 0.02' | "$0" -XwqAt "$1" 2>&1
    sleep 0.1
  done &
done
wait
"""
# A pod that is gone answers nothing, not even with a reset.
_TIMEOUTS = "connect_timeout=2 tcp_user_timeout=2000 keepalives_idle=1 keepalives_interval=1"


class Load:
    """The clients, and what was acknowledged to them. Times are those of `time.monotonic`."""

    def __init__(self, database: str) -> None:
        self._database, self._password = database, draw_password()
        self._acknowledged: list[tuple[str, float]] = []
        self._servers: set[str] = set()
        self._has_ended = False
        self.last_error = ""

    @property
    def statements(self) -> list[str]:
        """What the superuser runs in the database first. The clients get no right to other tables, and fire no event trigger."""
        return [
            "SET event_triggers = off",
            f"CREATE ROLE {ROLE} LOGIN PASSWORD '{new_verifier(self._password)}'",
            f"ALTER ROLE {ROLE} SET event_triggers = off",
            f"DO $$BEGIN EXECUTE pg_catalog.format('GRANT CONNECT ON DATABASE %I TO {ROLE}', current_catalog); END$$",
            f"CREATE SCHEMA {ROLE} AUTHORIZATION {ROLE}",
            f"CREATE TABLE {TABLE} (id uuid PRIMARY KEY DEFAULT pg_catalog.gen_random_uuid())",
            f"ALTER TABLE {TABLE} OWNER TO {ROLE}",
        ]

    @contextmanager
    def running(self, target: Target) -> Generator[None]:
        """Runs the clients during the block. They reconnect after every error. Raises: CommandFailed, OSError."""
        shell = target.page_server_shell()
        where = make_conninfo(
            _TIMEOUTS,
            options=as_options(ROLE_SETTINGS),
            client_encoding="UTF8",
            host=shell.host,
            port=shell.port,
            user=ROLE,
            dbname=self._database,
        )
        command = [*shell.prefix, "/bin/sh", "-c", _SCRIPT, shell.psql, where]
        with Popen(
            command, stdin=PIPE, stdout=PIPE, stderr=STDOUT, bufsize=0, env=shell.environment, start_new_session=True
        ) as clients:
            reader = Thread(target=self._read, args=(clients,), daemon=True)
            try:
                reader.start()
                assert clients.stdin is not None, "it was asked for"
                # Not in the command line, which other users and audit logs see. If kubectl has ended, `count` says why.
                with suppress(BrokenPipeError):
                    clients.stdin.write(f"{self._password}\n".encode())
                yield
            finally:
                # macOS refuses to signal a group whose processes have all ended.
                with suppress(PermissionError):
                    os.killpg(clients.pid, signal.SIGKILL)
                reader.join()

    def count(self) -> int:
        """The number of acknowledged commits so far. Raises: CommandFailed if the clients have ended."""
        if self._has_ended:
            raise CommandFailed(f"the drill's test clients have exited: {self.last_error or 'they were killed'}")
        return len(self._acknowledged)

    def servers(self) -> int:
        """How many runs of PostgreSQL have acknowledged commits. Raises: CommandFailed if the clients have ended."""
        return len(self._servers) if self.count() else 0

    def longest_pause_ms(self, since: int) -> int:
        """The longest time between two acknowledgements, from the last one of the first `since` on."""
        times = [at for _, at in self._acknowledged[max(0, since - 1) :]]
        return round(1000 * max(later - earlier for earlier, later in pairwise(times)))

    def verify(self, target: Target) -> tuple[int, list[str]]:
        """Returns the number of commits that were acknowledged so far, and the ids of those that the primary lacks."""
        acknowledged = [row for row, _ in self._acknowledged[:]]
        with target.superuser() as ask:
            stored = set(ask(self._database, f"SELECT coalesce(string_agg(id::text, ' '), '') FROM {TABLE}").split())
        return len(acknowledged), [row for row in acknowledged if row not in stored]

    def _read(self, clients: Popen[bytes]) -> None:
        assert clients.stdout is not None, "it was asked for"
        with open(clients.stdout.fileno(), errors="replace", closefd=False) as lines:
            for line in map(str.rstrip, lines):
                if row := _ROW.fullmatch(line):
                    self._acknowledged.append((row[1], time.monotonic()))
                    self._servers.add(row[2])
                # psql indents its hints.
                elif line[:1].strip():
                    self.last_error = line
        self._has_ended = True
