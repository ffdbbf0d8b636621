"""Asks the page servers of one lakebase about its history (`POST /v1/history`). Knows nothing about how they are reached."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from enum import IntEnum
from typing import Annotated

from pydantic import BaseModel, BeforeValidator, ConfigDict, ValidationError

from lakebase_operator.api.quantities import Lsn, format_lsn, parse_lsn
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.naming import page_server
from lakebase_operator.platform import CallFailed, CallRefused
from lakebase_operator.user_messages import CommandFailed

Json = dict[str, object]
Post = Callable[[str, list[Json]], Awaitable[list[Json]]]
"""Sends questions to the named page server, and returns its replies. Raises: CallFailed."""
Connect = Callable[[], AbstractAsyncContextManager["Servers"]]
"""How a platform offers the page servers to a command. Raises: CommandFailed."""

Position = Annotated[int, BeforeValidator(lambda text: parse_lsn(str(text)))]
Bytes = Annotated[bytes, BeforeValidator(lambda text: bytes.fromhex(str(text)))]

RECORD_ALIGNMENT = 8
"""This far before the end of a record is the last position that leaves the record out."""
OLD_RELEASE = "its release cannot search the history: wait until this page server is updated, or specify a time"

_REQUEST_BYTES = 256 << 10
"""A request takes no further question beyond this size. Admin ports refuse more than 1 MiB."""
_XIDS_PER_QUESTION = 10_000


class Unanswered(CommandFailed):
    """A page server gave no answer to a question. `word` is its error code, if it has sent one."""

    def __init__(self, message: str, word: str = "") -> None:
        super().__init__(message)
        self.word = word


class Reply(BaseModel):
    """A reply, or a part of one. Its schema is built on first use, since most commands never ask."""

    model_config = ConfigDict(frozen=True, defer_build=True)


class Extent(Reply):
    """The positions that a shard has."""

    horizon_lsn: Position
    newest_lsn: Position
    max_full_xid: int
    behind: str
    """Why the shard may lack the newest commits; otherwise empty."""


class Topic(IntEnum):
    """A chain of notes."""

    ROWS = 0
    DROPS = 1
    RESTORE_POINTS = 2


class Kind(IntEnum):
    """What a note says."""

    INSERTED = 0
    UPDATED = 1
    DELETED = 2
    REMOVED_FILE = 3
    DROPPED_DATABASE = 4
    RESTORE_POINT = 5


class Note(Reply):
    """See `docs/formats/values.md`."""

    kind: Kind
    xid: int
    database: int
    file: int
    lsn: Position
    rows: int
    name: Bytes
    time_us: int


class Notes(Reply):
    """The newest notes of a topic on one shard."""

    notes: tuple[Note, ...]
    complete_after: Position
    chain_after: Position = 0
    """Where the chain begins, if that is within what was asked for. That of drops begins where notes were first taken."""


class End(Reply):
    """The commit or abort of a transaction. For a subtransaction that ended with its parent, `xid` is the parent."""

    xid: int
    committed: bool
    lsn: Position
    time_us: int


class _Ends(Reply):
    ends: dict[int, End]


class Servers:
    """The serving page servers, for one search.

    Questions that wait at the same time travel in one request, and none is sent twice. So the number of round trips does not
    grow with the length of a list. Every question may raise Unanswered.
    """

    def __init__(self, lakebase: str, status: ClusterStatus | None, post: Post) -> None:
        """Raises: CommandFailed if the lakebase has no page servers."""
        shards = sorted(status.serving_shards if status else (), key=lambda grant: grant.begin)
        if status is None or not shards or status.is_storage_asleep:
            raise CommandFailed(f"{lakebase} has no page servers now, so its history cannot be searched")
        self.status = status
        self.names = [page_server(lakebase, grant.shard) for grant in shards]
        self.first = self.names[0]
        """The page server that has commits, drops and restore points."""
        self._post = post
        self._turns = {name: asyncio.Lock() for name in self.names}
        self._waiting: dict[str, dict[str, Json]] = {name: {} for name in self.names}
        self._replies: dict[tuple[str, str], Json] = {}
        self._failures: dict[str, str] = {}

    async def extent(self, name: str) -> Extent:
        """Waits briefly until the shard has all commits, and returns its positions."""
        return await self.ask(name, Extent, ask="extent")

    async def notes(self, name: str, topic: Topic, after: int, through: int) -> Notes:
        """Returns the notes that were stored up to `through`, back to `after` or a little further."""
        return await self.ask(name, Notes, ask="notes", topic=topic, after=written(after), through=written(through))

    async def ends(self, earliest: dict[int, int]) -> dict[int, End]:
        """Returns the ends that the history has. earliest: for each transaction, a position at or before its end."""
        xids = [(xid, written(lsn)) for xid, lsn in sorted(earliest.items())]
        ends: dict[int, End] = {}
        for at in range(0, len(xids), _XIDS_PER_QUESTION):
            ends |= (await self.ask(self.first, _Ends, ask="ends", xids=xids[at : at + _XIDS_PER_QUESTION])).ends
        return ends

    async def ask[AnyReply: Reply](self, name: str, kind: type[AnyReply], **question: object) -> AnyReply:
        """Returns the reply of one page server."""
        key = json.dumps(question)
        if (name, key) not in self._replies:
            self._waiting[name][key] = question
            async with self._turns[name]:
                while (name, key) not in self._replies:
                    await self._send(name)
        reply = self._replies[name, key]
        if "error" in reply:
            raise Unanswered(f"{name}: {reply.get('message')}", str(reply["error"]))
        try:
            return kind.model_validate(reply)
        except ValidationError as error:
            raise Unanswered(
                f"{name}: this version of the command cannot read the page server's reply: {error}"
            ) from error

    def forget(self, ask: str) -> None:
        """Frees the replies to one kind of question. None of that kind may be waiting."""
        self._replies = {key: it for key, it in self._replies.items() if not key[1].startswith(f'{{"ask": "{ask}"')}

    async def _send(self, name: str) -> None:
        if name in self._failures:
            # A page server that does not answer would cost its time limit for each question.
            raise Unanswered(self._failures[name])
        # Lets the other tasks add their questions.
        await asyncio.sleep(0.001)
        keys: list[str] = []
        waiting, size = self._waiting[name], 0
        for key in waiting:
            keys.append(key)
            if (size := size + len(key)) > _REQUEST_BYTES:
                break
        try:
            for key, reply in zip(keys, await self._post(name, [waiting[key] for key in keys]), strict=True):
                self._replies[name, key] = reply
                del waiting[key]
        except CallFailed as error:
            is_old = isinstance(error, CallRefused) and error.word == "not_found"
            self._failures[name] = f"{name}: {OLD_RELEASE}" if is_old else str(error)
        except ValueError as error:
            self._failures[name] = f"{name}: the page server's reply does not match the request: {error}"


def written(lsn: int) -> str:
    """Writes a position."""
    return format_lsn(Lsn(lsn))
