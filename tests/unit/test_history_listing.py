"""The list of `history` when page servers fail. `tests/integration/test_history.py` has real ones."""

import asyncio

import pytest

from lakebase_operator.api.quantities import Lsn, parse_lsn
from lakebase_operator.api.status import ClusterStatus, ShardGrant
from lakebase_operator.command_lines import Commands
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.history.listing import Listing, list_history
from lakebase_operator.platform.history.servers import Json, Kind, Servers, Topic, written
from lakebase_operator.user_messages import CommandFailed

_XIDS = range(10, 40)


def _reply(question: Json) -> Json:
    """A shard with thirty large transactions, whose catalogs are in a lost layer."""
    note = {"kind": Kind.DELETED, "database": 5, "file": 16402, "lsn": "0/8", "rows": 2000, "name": "", "time_us": 0}
    notes = [{**note, "xid": xid} for xid in _XIDS if question.get("topic") == Topic.ROWS]
    replies: dict[object, Json] = {
        "extent": {"horizon_lsn": "0/0", "newest_lsn": "0/1000", "max_full_xid": 40, "behind": ""},
        "notes": {"notes": notes, "complete_after": "0/0"},
        "ends": {"ends": {xid: {"xid": xid, "committed": True, "lsn": f"0/{xid}0", "time_us": 0} for xid in _XIDS}},
    }
    return replies.get(question["ask"], {"error": "unreadable", "message": "a layer is lost"})


def _listing(old: str, requests: list[str]) -> Listing:
    async def post(name: str, questions: list[Json]) -> list[Json]:
        requests.append(name)
        if name == old:
            raise CallRefused(404, "not_found", "no such path")
        return [_reply(question) for question in questions]

    shards = tuple(ShardGrant(shard=n, begin=n << 31, end=(n + 1) << 31, generation=1) for n in range(2))
    return asyncio.run(list_history(Servers("demo", ClusterStatus(shards=shards), post), Commands()))


def test_list_says_what_it_lacks() -> None:
    """On a bad day, numbers are better than no list."""
    requests: list[str] = []
    listing = _listing("demo-ps-1", requests)

    assert [entry.transaction for entry in listing.entries] == list(_XIDS)
    assert listing.entries[0].what == "database 5 (name unknown): 2,000 rows deleted in file 16402 (name unknown)"
    counts, names = listing.remarks
    assert "counts may be too low: demo-ps-1: its release cannot" in counts
    assert names == "some names cannot be read: demo-ps-0: a layer is lost"
    assert len(requests) < 10, "questions travel together"


def test_without_the_first_shard_there_is_no_list() -> None:
    """An empty one would say that nothing was dropped."""
    with pytest.raises(CommandFailed, match="demo-ps-0: its release cannot search the history"):
        _listing("demo-ps-0", [])


@pytest.mark.parametrize(("until", "hint"), [(None, "0/F00"), (Lsn(0xF00), "0/E00"), (Lsn(0x800), "0/700")])
def test_a_flood_of_row_notes_hides_no_drop_and_no_restore_point(until: Lsn | None, hint: str) -> None:
    """Regression: the list was empty, and its hint led to the same list again."""

    def reply(question: Json) -> Json:
        if question["ask"] != "notes":
            return _reply(question)
        if question["topic"] == Topic.ROWS:
            return {"notes": [], "complete_after": written(parse_lsn(str(question["through"])) - 0x100)}
        kind = Kind.DROPPED_DATABASE if question["topic"] == Topic.DROPS else Kind.RESTORE_POINT
        note = {"kind": kind, "xid": 10, "database": 5, "file": 0, "lsn": "0/8", "rows": 0, "name": "61", "time_us": 0}
        return {"notes": [note], "complete_after": "0/0"}

    async def post(_: str, questions: list[Json]) -> list[Json]:
        return [reply(question) for question in questions]

    status = ClusterStatus(shards=(ShardGrant(shard=0, begin=0, end=1 << 32, generation=1),))
    listing = asyncio.run(list_history(Servers("demo", status, post), Commands(), until=until))

    assert [entry.deeds for entry in listing.entries] == [("restore point a",), ("dropped the database",)]
    assert listing.remarks[-1].endswith(f"--until {hint}")


@pytest.mark.parametrize(("since", "is_named"), [(None, True), (Lsn(0x78), True), (Lsn(0x80), False)])
def test_time_without_notes_is_named(since: Lsn | None, is_named: bool) -> None:
    """Regression: after an upgrade, the list looked as if nothing had been dropped before it."""

    async def post(_: str, questions: list[Json]) -> list[Json]:
        return [_reply(it) | {"chain_after": "0/80" if it.get("topic") == Topic.DROPS else "0/900"} for it in questions]

    status = ClusterStatus(shards=(ShardGrant(shard=0, begin=0, end=1 << 32, generation=1),))
    listing = asyncio.run(list_history(Servers("demo", status, post), Commands(), since))

    assert listing.remarks[-1].startswith("nothing is listed up to position 0/80,") == is_named
