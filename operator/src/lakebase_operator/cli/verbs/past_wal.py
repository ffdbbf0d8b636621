"""Reads a lakebase's WAL backwards, and tells which transactions wrote where. Knows nothing about tables.

A primary keeps WAL only since its last checkpoint, but safekeepers also serve what they have archived. So the engine's command
`read-wal` runs beside the primary, and sums up the records there. It ends with its input, also after a kill.
"""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal, NamedTuple, Self

from pydantic import TypeAdapter, ValidationError

from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

Detail = Literal["files", "blocks", "items"]
"""How exactly a `Write` says where its rows are."""

_XIDS = 1 << 32
_END_SECONDS = 2
_REASON_CHARACTERS_MAX = 500
# An engine hands a command that it does not know to the operator, which its image lacks.
_IS_UNKNOWN = re.compile(
    r"needs \S*lakebase-operator|(subcommand|such command|invalid choice).*read-wal", re.IGNORECASE
)


class Unreadable(CommandFailed):
    """No safekeeper has sent some WAL, or it cannot be decoded."""


class Commit(NamedTuple):
    """A commit record, also that of COMMIT PREPARED."""

    xid: int
    lsn: int
    """The start of the record."""
    size: int
    subtransactions: Sequence[int]
    """Those that were not rolled back."""
    altered: Sequence[int]
    """The OIDs of relations, in any database, whose definition or file may have changed."""


class Write(NamedTuple):
    """The rows that a transaction or a subtransaction, which need not commit, has changed in a file or in one of its blocks."""

    xid: int
    kind: str
    """`inserted`, `updated` or `deleted`."""
    file: int
    block: int
    rows: int
    items: Sequence[int]
    """The line pointers of the rows' old and new versions."""


@dataclass(frozen=True)
class Stretch:
    """What some consecutive records say."""

    begin: int
    """The end of the record before them, or the beginning of the log."""
    previous: int
    """The start of that record; 0 at the beginning of the log."""
    next_xid: int | None
    """The ID that was to be assigned next at some position in the stretch; None if no record says it."""
    commits: Sequence[Commit]
    """In their order."""
    writes: Sequence[Write]

    def has_start_of(self, xid: int) -> bool:
        """Whether a transaction is known to have no record before this stretch. IDs wrap around."""
        return self.next_xid is not None and (xid - self.next_xid) % _XIDS < _XIDS // 2


@dataclass(frozen=True)
class _Log:
    end: int


@dataclass(frozen=True)
class _Reply:
    log: _Log | None = None
    stretch: Stretch | None = None
    failure: str = ""


class PastWal:
    """The log of one lakebase or branch. Every method may raise Unreadable."""

    def __init__(self, shell: PrimaryShell) -> None:
        if not shell.wal_reader:
            raise Unreadable("there is no primary, with whose certificate the WAL could be read")
        self._replies = TypeAdapter(_Reply)
        command = [*shell.prefix, "nice", *shell.wal_reader]
        try:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                env=shell.environment,
                start_new_session=True,
            )
        except OSError as error:
            raise Unreadable(f"{command[0]} cannot be run: {error.strerror}") from error
        try:
            if (log := (reply := self._answer()).log) is None:
                raise Unreadable(f"no safekeeper can be reached: {reply.failure}")
        except BaseException:
            self.close()
            raise
        self.end: int = log.end
        """The log was committed up to here."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the program, also while it waits for a safekeeper."""
        try:
            self._process.communicate(timeout=_END_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGTERM)
            self._process.communicate()

    def backwards(
        self, end: int, database: int, *, detail: Detail = "files", only_xid: int | None = None
    ) -> Iterator[Stretch]:
        """Yields the records that end at or before `end`, the newest stretch first, with the writes in one database.

        only_xid: leaves out the commits and writes of other IDs, which is several times faster.
        """
        assert self._process.stdin is not None, "it is a pipe"
        within, wanted = end - 1, {"database": database, "detail": detail, "only_xid": only_xid}
        while within > 0:
            request = json.dumps({"within": within, "end": end, "wanted": wanted})
            # After a broken pipe, the answer has the reason.
            with suppress(BrokenPipeError):
                os.write(self._process.stdin.fileno(), f"{request}\n".encode())
            if (stretch := (reply := self._answer()).stretch) is None:
                raise Unreadable(reply.failure[:_REASON_CHARACTERS_MAX])
            within, end = stretch.previous, stretch.begin
            yield stretch

    def _answer(self) -> _Reply:
        """Skips messages, such as those of kubectl, unless the program ends after them."""
        assert self._process.stdout is not None, "it is a pipe"
        said = ""
        for line in self._process.stdout:
            with suppress(ValidationError):
                return self._replies.validate_json(line)
            said = f"{said} {line.decode(errors='replace').strip()}".strip()[:_REASON_CHARACTERS_MAX]
            if line.startswith(b"{"):
                raise Unreadable(f"this version of the command cannot read the engine's reply: {said}")
        if _IS_UNKNOWN.search(said):
            raise Unreadable(
                "the primary runs an earlier release of the engine, which cannot read WAL for this command: "
                "upgrade the engine (on Kubernetes spec.image, on this machine by stopping the lakebase and starting it again)"
            )
        raise Unreadable(said or "the program that reads the WAL gave no output")
