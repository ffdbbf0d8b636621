"""Clients that record which server acknowledged each commit; the checks of a writer change rely on them."""

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from types import TracebackType
from typing import Self

import psycopg

from lakebase_testing.clients import Acknowledgement, Inserters
from lakebase_testing.postgres import Connection

_END_SECONDS = 60
# Rows have up to a quarter of a page, so that a run fills several segments of WAL and safekeepers remove old ones.
_NOTE_BYTES_MAX = 1900
# Spreads the sizes of consecutive rows over the whole range.
_NOTE_STEP = 7919


@dataclass(frozen=True, order=True)
class Server:
    """One process of PostgreSQL: a promoted replica keeps running, a replaced writer never does."""

    # The start of the postmaster in microseconds of Unix time.
    started_us: int
    # The compute's own port, not that of the endpoint: it identifies the compute.
    port: int


@dataclass(frozen=True)
class Signed:
    """An acknowledged commit and the server that acknowledged it. Times are CLOCK_MONOTONIC, in seconds."""

    acknowledgement: Acknowledgement
    server: Server


class SigningInserters(Inserters):
    """Like `Inserters`, but each insert also returns the server that committed it."""

    def __init__(self, target: Callable[[], str | None], threads: int = 4) -> None:
        super().__init__(target, threads)
        self._signed: list[Signed] = []
        self._last_servers: dict[int, Server] = {}

    def last_servers(self) -> list[Server]:
        """Returns for each client that has committed the server that acknowledged its last commit."""
        with self._lock:
            return list(self._last_servers.values())

    def signed(self, since: int = 0) -> list[Signed]:
        """Returns all acknowledgements so far in the order of arrival, without the first `since`."""
        with self._lock:
            return self._signed[since:]

    def _insert(self, connection: Connection) -> None:
        with self._lock:
            self._next += 1
            number = self._next
        sent_at = time.monotonic()
        row = connection.execute(
            "insert into acknowledged values (%s, repeat('n', %s)) returning "
            "(extract(epoch from pg_postmaster_start_time()) * 1000000)::bigint, current_setting('port')::int",
            (number, number * _NOTE_STEP % _NOTE_BYTES_MAX),
            prepare=True,
        ).fetchone()
        received_at = time.monotonic()
        assert row is not None
        acknowledgement = Acknowledgement(number, sent_at, received_at)
        with self._lock:
            self._acknowledged.append(acknowledgement)
            self._signed.append(Signed(acknowledgement, Server(*row)))
            self._last_servers[threading.get_ident()] = Server(*row)


class DirectSession:
    """A session with a server's own port, which repeats a statement until it gets an error. The local proxy would reset the
    session.

    When its server is frozen during a statement, it has one to answer after the thaw. `thinking_seconds` is the pause between two
    statements.
    """

    def __init__(
        self,
        dsn: str,
        statement: str,
        arguments: Callable[[], tuple[int, ...]] = lambda: (),
        thinking_seconds: float = 0,
    ) -> None:
        self._connection: Connection = psycopg.connect(dsn, autocommit=True)
        self._statement = statement
        self._arguments = arguments
        self._thinking_seconds = thinking_seconds
        self.answers: list[tuple[float, tuple[int, ...]]] = []
        """The time of each answer, with the arguments of its statement."""
        self.error = ""
        self._thread = threading.Thread(target=self._run, name="direct session", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        # After another error in the test, this session's server may stay frozen: then the thread ends with the program.
        if kind is None:
            self.wait_error()
            self._connection.close()

    def _run(self) -> None:
        try:
            while True:
                arguments = self._arguments()
                self._connection.execute(self._statement.encode(), arguments)
                self.answers.append((time.monotonic(), arguments))
                time.sleep(self._thinking_seconds)
        except psycopg.Error as error:
            self.error = str(error).strip() or type(error).__name__

    def wait_error(self) -> str:
        """Waits until the session gets an error; returns the error."""
        self._thread.join(_END_SECONDS)
        assert not self._thread.is_alive(), "a session with a server that was replaced hangs"
        assert self.error, "a session with a server that was replaced ended without an error"
        return self.error
