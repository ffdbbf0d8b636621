"""A new lakebase without `spec.pageServers.shards` is split by size, and `status` warns before a shard outgrows its memory."""

from dataclasses import replace

import pytest

from control_plane.scenes import cluster, look, ready, status_of
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.status import ClusterStatus, Condition
from lakebase_operator.plan.model import HASHES, Observed, Plan
from lakebase_operator.plan.operations.reshard.autoscaling import PAUSE_MS
from lakebase_operator.plan.operations.reshard.status import OUTGROWS
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.backup import first_shards_variables

ROOM = 768 << 20


class Growing:
    """A simulated lakebase whose indexes have the size that the test sets, in all. Its layers stay tiny."""

    def __init__(self, **page_servers: object) -> None:
        self.index_bytes, self.room = 0, ROOM
        self.is_divisible = True
        self.declared = cluster(pageServers=page_servers)
        self.world = ready()
        self.world.planner = self.plan

    def run(self, index_share: float) -> int:
        """Lets an hour pass at this size, in shares of one page server's room; returns the number of shards."""
        world = self.world
        world.now += PAUSE_MS
        world.tick(2)
        self.index_bytes = int(index_share * self.room)
        world.round(world.operators[0])
        if change := status_of(world).resharding:
            # The simulated world counts as settled when it has the number that its own manifest declares.
            world.declare_shards(change.to_shards)
        world.settle()
        return len(status_of(world).shards)

    @property
    def warning(self) -> Condition | None:
        """The condition `ShardsFit`."""
        return status_of(self.world).reason(OUTGROWS)

    def plan(self, _declared: Declared, observed: Observed) -> Plan:
        """Plans with this test's manifest and sizes."""
        reports = dict(observed.page_servers)
        for grant in status_of(self.world).owned_shards:
            last = reports.get(name := f"demo-ps-{grant.shard}")
            if last is not None and last.report is not None:
                own = self.index_bytes * (grant.end - grant.begin) // HASHES if self.is_divisible else self.index_bytes
                reports[name] = replace(last, report=replace(last.report, index_bytes=own, index_bytes_max=self.room))
        return plan(self.declared, replace(observed, page_servers=reports))


@pytest.mark.promise("A new lakebase without a number of shards is split by its size")
def test_shards_follow_the_indexes_and_are_never_merged() -> None:
    """A terabyte of nearly empty pages has few bytes of layers. Heirs that grow to their parent's size are split again."""
    lakebase = Growing()

    assert [lakebase.run(share) for share in (0.74, 0.76, 1.4, 1.6, 0.1)] == [1, 2, 2, 4, 4]
    assert (lakebase.warning, status_of(lakebase.world).shards_note) == (None, "")


def test_a_split_that_divides_nothing_is_not_repeated() -> None:
    """Heirs need the whole index of a layer that they share, until compaction has rewritten it."""
    lakebase = Growing()
    lakebase.is_divisible = False

    assert [lakebase.run(0.9), lakebase.run(0.9)] == [2, 2]
    assert lakebase.warning is not None
    assert "the automatic split has not begun" in lakebase.warning.message


def test_a_lost_status_merges_nothing() -> None:
    """Only object storage then knows that there are several shards."""
    lakebase = Growing()
    lakebase.run(0.8)
    lakebase.world.reset_status(lakebase.world.host, ClusterStatus())
    lakebase.world.operators[0].crash()
    lakebase.world.settle()

    assert [lakebase.run(0.8), lakebase.run(1.6)] == [2, 4]


def test_a_lakebase_of_an_earlier_release_keeps_its_one_shard() -> None:
    """`up -f` and `kubectl replace` drop the `shards: 1` that was stored as the default."""
    lakebase = Growing()
    lakebase.world.reset_status(lakebase.world.host, status_of(lakebase.world).but(splits_by_size=False))

    assert lakebase.run(0.9) == 1
    assert lakebase.warning is not None


@pytest.mark.promise("`status` warns before a shard outgrows its memory")
def test_a_declared_number_stays_and_the_warning_names_shard_cause_and_remedy() -> None:
    """The warning outlasts a compaction that frees a little, and a page server that does not know its size yet."""
    lakebase = Growing(shards=1)

    warned = [(lakebase.run(share), lakebase.warning is not None) for share in (0.84, 0.86, 0.8, 0, 0.7, 0.9)]

    assert warned == [(1, False), (1, True), (1, True), (1, True), (1, False), (1, True)]
    assert lakebase.warning is not None
    assert lakebase.warning.message == (
        "demo-ps-0: the indexes of the shard's pages need over 75% of the 768 MiB that its page server has for them: "
        "set spec.pageServers.shards to 2"
    )
    assert status_of(lakebase.world).phase == "Ready"
    lakebase.index_bytes *= 2
    assert lakebase.plan(lakebase.declared, look(lakebase.world)).steps == (), "growth alone causes no write"
    lakebase.room //= 2
    lakebase.run(0.9)
    assert lakebase.warning.message.endswith("or raise the page servers' memory limit")


@pytest.mark.parametrize(
    ("page_servers", "most"),
    [
        ({}, "64"),
        ({"shards": 2}, None),
        ({"autoscale": {"max": 8}}, "8"),
        ({"shards": 2, "autoscale": {"max": 8}}, None),
    ],
)
def test_a_restore_may_choose_its_shards_unless_they_are_declared(
    page_servers: dict[str, object], most: str | None
) -> None:
    """Otherwise a terabyte would begin in one shard, and be doubled once an hour."""
    spec = cluster(pageServers=page_servers, bootstrap={"restore": {"from": "s3://second/demo"}}).spec

    assert first_shards_variables(spec).get("LAKEBASE_SHARDS_MAX") == most
