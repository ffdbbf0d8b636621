"""The moment of `--before` around `DROP DATABASE`, after a restore, and when a shard fails."""

import asyncio
import struct

import pytest

from lakebase_operator.api.branch_status import RestoreKind, RestoreRecord
from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.api.status import ClusterStatus, ShardGrant
from lakebase_operator.platform import CallFailed, CallProblem, CallRefused
from lakebase_operator.platform.history.catalog import PG_DATABASE
from lakebase_operator.platform.history.servers import Json, Kind, Servers
from lakebase_operator.platform.history.xid_and_restore_point import before_transaction
from lakebase_operator.platform.point_in_time_parser import TypedMoment
from lakebase_operator.user_messages import CommandFailed

_DROP, _OTHER = 20, 21
_ONCE = {0x800: 0, 0x880: _DROP}
"""From each position on, the database's row is invalid and has this `xmax`."""
_TWICE = {0x200: 0, 0x280: 10, 0x880: _DROP}


def _before(
    xid: int,
    versions: dict[int, int],
    fault: str = "",
    horizon: str = "0/100",
    restores: tuple[RestoreRecord, ...] = (),
) -> TypedMoment:
    """The transaction commits at 0/900. fault: that of the second shard."""

    def reply(question: Json) -> Json:
        lsn = parse_lsn(str(question.get("lsn", "0/0")))
        rows = [{"xmin": 3, "xmax": xmax, "columns": "07000000"} for at, xmax in versions.items() if at <= lsn]
        note = {"kind": Kind.DROPPED_DATABASE, "xid": _DROP, "database": 7, "lsn": "0/8C0"}
        replies: dict[object, Json] = {
            "extent": {"horizon_lsn": horizon, "newest_lsn": "0/1000", "max_full_xid": 40, "behind": ""},
            "ends": {"ends": {xid: {"xid": xid, "committed": True, "lsn": "0/900", "time_us": 0}}},
            "notes": {"notes": [{**note, "file": 0, "rows": 0, "name": "", "time_us": 0}], "complete_after": horizon},
            "relation_map": {"map": struct.pack("<4I", 0, 1, PG_DATABASE, PG_DATABASE).hex()},
            "rows": {"rows": rows[-1:], "is_full": False},
        }
        return replies[question["ask"]]

    async def post(name: str, questions: list[Json]) -> list[Json]:
        match fault if name == "demo-ps-1" else "":
            case "old":
                raise CallRefused(404, "not_found", "no such path")
            case "down":
                raise CallFailed(CallProblem.UNREACHABLE, f"{name} does not answer")
            case "behind" if questions[0]["ask"] == "rows":
                return [{"error": "not_yet", "message": "0/900 is not ingested yet"}]
            case _:
                return [reply(question) for question in questions]

    shards = tuple(ShardGrant(shard=n, begin=n << 31, end=(n + 1) << 31, generation=1) for n in range(2))
    return asyncio.run(before_transaction(Servers("demo", ClusterStatus(shards=shards, restores=restores), post), xid))


def test_going_back_to_an_interrupted_drop_is_said() -> None:
    """Regression: all commits between the two attempts were left out without a word."""
    once, twice = _before(_DROP, _ONCE), _before(_DROP, _TWICE)

    assert (once.text, twice.text) == ("0/7F8", "0/1F8")
    assert "interrupted" not in once.note
    assert "interrupted" in twice.note
    assert "specify the WAL position 0/8F8" in twice.note
    with pytest.raises(CommandFailed, match="no longer has a moment at which the database was usable"):
        _before(_DROP, _TWICE, horizon="0/400")


@pytest.mark.parametrize("fault", ["old", "down", "behind"])
def test_only_a_dropped_database_needs_all_shards(fault: str) -> None:
    """Regression: every transaction needed them. Just before its commit, a dropped database is already gone."""
    assert _before(_OTHER, _ONCE, fault).text == "0/8F8"
    with pytest.raises(CommandFailed, match=r"dropped a database.*demo-ps-1"):
        _before(_DROP, _ONCE, fault)


@pytest.mark.parametrize("kind", [RestoreKind.RESTORE, RestoreKind.UNDO])
@pytest.mark.parametrize(("parting", "is_warned"), [("0/200", True), ("0/A00", False), ("0/80", False)])
def test_an_id_that_a_left_state_may_have_used_comes_with_a_warning(
    kind: RestoreKind, parting: str, is_warned: bool
) -> None:
    """Both states assign the same IDs after they have parted. After an undo, the commit is older than the record."""
    record = RestoreRecord(
        kind=kind, request="r", from_branch="a", branch="b", lost_after_lsn=parting, finished_ms=4000
    )

    assert (f"which that {record.word} discarded" in _before(_OTHER, _ONCE, restores=(record,)).note) == is_warned
