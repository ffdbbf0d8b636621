"""The sessions of commands, each a psql that runs beside the primary, and the quoting of names and texts for them.

So a migration's source has to be reachable only from the primary, as its subscription needs anyway.
A password reaches psql through its input, and is in no command line.
"""

import json
import os
import re
import select
import signal
import subprocess
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Self

from psycopg.conninfo import make_conninfo
from pydantic import TypeAdapter

from lakebase_operator.postgres.settings import ROLE_SETTINGS, SAME_TEXT, SUPERUSER_SETTINGS, as_options
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

# The subscription would not find this user's password file.
WITH_PASSWORD = "IFS= read -r PGPASSWORD; export PGPASSWORD PGPASSFILE=/dev/null/none PGCONNECT_TIMEOUT=15"
_ERROR_BYTES_MAX = 4000
# Messages follow the output when psql has ended, so that a trigger's RAISE INFO is not taken for a row.
# The shell stays: containerd ends the input when the error stream is closed.
_MESSAGES_LAST = f'{WITH_PASSWORD}; {{ "$@" 2>&1 >&3 | tail -c {_ERROR_BYTES_MAX}; }} 3>&1; exit'
_PSQL = ("--no-psqlrc", "--no-password", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1")
_READ_BYTES = 1 << 16
_END_SECONDS = 1
APPLICATION = "lakebase migrate"
# A pooler cannot pass on a client's start-up parameters, since its own connection was there before. It uses SET.
_GREETING = f"""
SELECT pg_catalog.current_setting('server_version_num'), source = 'client' AND setting = '{APPLICATION}'
FROM pg_catalog.pg_settings WHERE name = 'application_name'
"""
_WANTED = {
    # A migration's source may give its user the needed rights by `ALTER ROLE … SET role`.
    **{name: value for name, value in ROLE_SETTINGS.items() if name != "role"},
    **SAME_TEXT,
    "quote_all_identifiers": "on",
    "row_security": "off",
    "lock_timeout": "30s",
    "client_connection_check_interval": "1s",
    "tcp_keepalives_idle": "10",
    "tcp_keepalives_interval": "5",
    "tcp_keepalives_count": "4",
}
# A statement and not start-up parameters, because a migration's source may be of an older major that lacks some of them.
SETTINGS = f"""
SET client_min_messages = error;
SELECT pg_catalog.set_config(name, value, false)
FROM (VALUES {", ".join(f"('{name}', '{value}')" for name, value in _WANTED.items())}) AS wanted (name, value)
JOIN pg_catalog.pg_settings USING (name);
"""
# An event trigger that logs this command's DDL would write rows that the other side lacks. Not every user may prevent that.
_WITHOUT_EVENT_TRIGGERS = """
DO $$ BEGIN
  IF EXISTS (SELECT FROM pg_event_trigger WHERE evtenabled <> 'D') THEN
    BEGIN SET event_triggers = off;
    EXCEPTION WHEN undefined_object OR insufficient_privilege THEN
      BEGIN SET session_replication_role = replica; EXCEPTION WHEN insufficient_privilege THEN NULL; END;
    END;
  END IF;
END $$
"""


class Overdue(CommandFailed):
    """A session's deadline has passed."""


class Pooled(CommandFailed):
    """The address is that of a pooler, which would hand this command's settings and locks to other clients."""


@dataclass(frozen=True)
class Database:
    """Where a session goes."""

    side: str
    """For messages: `the source` or `the lakebase`."""
    conninfo: str
    """Without the password."""
    password: str = field(default="", repr=False)

    def named(self, name: str) -> Database:
        """Returns another database of the same server."""
        return replace(self, conninfo=make_conninfo(self.conninfo, dbname=name))


class Session:
    """One psql. The first error ends it, and with it an open transaction. Every method may raise CommandFailed."""

    def __init__(self, shell: PrimaryShell, database: Database) -> None:
        self.side, self.database = database.side, database
        self.deadline: float | None = None
        """By the monotonic clock; after it, waiting raises Overdue."""
        self._end = f"{uuid.uuid4().hex}\n".encode()
        self._unread, self._last = bytearray(), b""
        arguments = (*_PSQL, "--set=SHOW_CONTEXT=never", f"--dbname={connection_string(database)}")
        self._process = start_program(shell, _MESSAGES_LAST, "psql", arguments, subprocess.STDOUT)
        assert self._process.stdin is not None, "it is a pipe"
        assert self._process.stdout is not None, "it is a pipe"
        self._input, self._output = self._process.stdin.fileno(), self._process.stdout.fileno()
        os.set_blocking(self._input, False)
        try:
            self.major = self._greet()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends psql, also within a statement."""
        if self._process.returncode is None:
            try:
                self._process.communicate(timeout=_END_SECONDS)
            except subprocess.TimeoutExpired:
                os.killpg(self._process.pid, signal.SIGKILL)
                self._process.communicate()

    def run(self, statements: str) -> list[str]:
        """Returns the lines that the statements print."""
        self.send(statements)
        return self.receive()

    def define(self, statements: str) -> None:
        """Runs DDL whose names are all qualified. The event triggers that it fires find the settings of an ordinary session."""
        self.run(f"RESET search_path; RESET row_security; {statements};\n{SETTINGS}")

    def rows[Row](self, kind: type[Row], query: str) -> list[Row]:
        """Returns a query's rows as dataclasses, whose fields are its columns."""
        (text,) = self.run(f"SELECT coalesce(jsonb_agg(found), '[]') FROM ({query}) AS found")
        return list(map(TypeAdapter(kind).validate_python, json.loads(text)))

    def texts(self, query: str) -> list[str]:
        """Returns a query's only column, without nulls."""
        (text,) = self.run(f"SELECT coalesce(jsonb_agg(x::text), '[]') FROM ({query}) AS t (x) WHERE x IS NOT NULL")
        return TypeAdapter(list[str]).validate_json(text)

    def holds(self, condition: str) -> bool:
        """Whether an expression is true."""
        return self.run(f"SELECT ({condition}) IS TRUE") == ["t"]

    def send(self, statements: str) -> None:
        """Begins statements without waiting for them; `receive` or `stream` must follow."""
        self.write(f"{statements}\n;\n\\echo ".encode() + self._end)

    def receive(self) -> list[str]:
        """Returns the lines that the sent statements print."""
        return b"".join(self.stream()).decode(errors="replace").split("\n")[:-1]

    def stream(self) -> Iterator[bytes]:
        """Yields what the sent statements print, in whole lines."""
        while not self._unread.endswith(self._end):
            if complete := self._unread.rfind(b"\n") + 1:
                yield bytes(self._unread[:complete])
                del self._unread[:complete]
            self._await(writes=False)
        yield bytes(self._unread[: -len(self._end)])
        self._unread.clear()
        self._last = b""

    def write(self, data: bytes) -> None:
        """Gives psql input, such as the rows of a COPY."""
        rest = memoryview(data)
        while rest:
            if self._await(writes=True):
                # After a broken pipe, the next read finds the reason.
                with suppress(BrokenPipeError, BlockingIOError):
                    rest = rest[os.write(self._input, rest) :]

    def _greet(self) -> int:
        """Returns the server's major. Sets nothing before it knows that the session is this command's alone."""
        (greeting,) = self.run(f"{self.database.password}\n{_GREETING}")
        version, is_direct = greeting.split("|")
        if is_direct != "t":
            raise Pooled(
                f"the address of {self.side} is that of a pooler or a proxy: use the address of the PostgreSQL server itself"
            )
        major = int(version) // 10_000
        self.run(SETTINGS + _WITHOUT_EVENT_TRIGGERS)
        return major

    def _await(self, *, writes: bool) -> bool:
        """Reads output, or waits until psql takes input; returns whether it does."""
        seconds = None if self.deadline is None else self.deadline - time.monotonic()
        if seconds is not None and seconds <= 0:
            raise Overdue(f"{self.side} has not answered in time")
        readable, writable, _ = select.select([self._output], [self._input] if writes else [], [], seconds)
        if readable:
            if not (read := os.read(self._output, _READ_BYTES)):
                raise failure(self.database, self._last)
            self._unread += read
            self._last = (self._last + read)[-_ERROR_BYTES_MAX:]
        return bool(writable)


def superuser_at(
    shell: PrimaryShell, database: str, side: str, settings: Mapping[str, str] = SUPERUSER_SETTINGS
) -> Database:
    """Returns the superuser's way to a database of the primary, for a session or a program. side: its name in messages."""
    options = as_options(settings)
    return Database(
        side, make_conninfo(host=shell.host, port=shell.port, user="postgres", dbname=database, options=options)
    )


def identifier(name: str) -> str:
    """Quotes a name for SQL."""
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    """Quotes a text for SQL."""
    return "'" + text.replace("'", "''") + "'"


def shown(quoted: str) -> str:
    """Drops the quotes that a name from a session does not need."""
    return re.sub(
        r'"(?:[^"]|"")*"', lambda it: it[0][1:-1] if re.fullmatch(r'"[a-z_][a-z0-9_]*"', it[0]) else it[0], quoted
    )


def connection_string(database: Database) -> str:
    """Returns a program's `--dbname`. Keepalives end the wait for a server that has lost power."""
    return make_conninfo(
        database.conninfo,
        client_encoding="UTF8",
        application_name=APPLICATION,
        keepalives_idle=10,
        keepalives_interval=5,
        keepalives_count=4,
    )


def start_program(
    shell: PrimaryShell, script: str, program: str, arguments: Sequence[str], errors: int
) -> subprocess.Popen[bytes]:
    """Runs one of PostgreSQL's programs beside the primary, as the arguments of a script for `sh`. Raises: CommandFailed."""
    command = [*shell.prefix, "sh", "-c", script, "sh", f"{shell.bin_dir}/{program}", *arguments]
    try:
        # In a session of its own: Ctrl-C must not cancel the statement that opens a paused database again.
        return subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            env=shell.environment,
            pass_fds=shell.descriptors,
            start_new_session=True,
        )
    except OSError as error:
        raise CommandFailed(f"{command[0]} cannot be run: {error.strerror}") from error


def failure(database: Database, output: bytes) -> CommandFailed:
    """Returns the error of a program that has ended with this output."""
    return CommandFailed(f"{database.side}: {_reason(output[-_ERROR_BYTES_MAX:], database.password)}")


def _reason(output: bytes, password: str) -> str:
    """The error at the end of a program's output, without the quoted statement, which may have a password."""
    text = output.decode(errors="replace")
    first = re.search(r"^(psql|pg_dump|pg_dumpall|ERROR|FATAL|PANIC)\b", text, re.MULTILINE)
    lines = text[first.start() :].splitlines() if first else text.splitlines()[-3:]
    kept = [it.strip() for it in lines if not re.match(r"LINE \d+:|\s*\^$|QUERY:|command terminated", it)]
    reason = re.sub(r"^(psql: error:|ERROR:) +", "", " ".join(kept)) or "the connection has ended"
    if "no password supplied" in reason:
        return f"{reason}: set PGPASSWORD, or see --help for how to read the password from a file or a Secret"
    return re.sub(r"password=\S+", "password=…", reason) if password else reason
