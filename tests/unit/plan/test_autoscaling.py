"""`spec.pageServers.autoscale`: when page servers are split or merged by their load, and why they are not."""

from collections.abc import Callable, Mapping
from dataclasses import replace

import pytest

from control_plane.scenes import cluster, look, ready, status_of
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.api.quantities import NO_LSN
from lakebase_operator.api.status import ReshardCause
from lakebase_operator.plan.model import HASHES, LoadMinute, Observed, Plan, ShardLoad
from lakebase_operator.plan.operations.reshard.autoscaling import CALM, IDLE_MS, LARGE_BYTES, PAUSE_MS
from lakebase_operator.plan.operations.reshard.load import MINUTES, track
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import LastReport, PageServerReport

MINUTE_MS = 60_000
IDLE = ShardLoad((LoadMinute(10, 0),) * MINUTES, idle_ms=IDLE_MS)
QUARTER = HASHES // 4


def busy(permille: int, lag_bytes: int = 0) -> ShardLoad:
    """A page server that has had this load for all the minutes that count."""
    return ShardLoad((LoadMinute(permille, lag_bytes),) * MINUTES)


class Scaled:
    """A simulated lakebase with `autoscale`, whose page servers have the load and size that the test sets."""

    def __init__(self, shards: int = 1, **limits: int) -> None:
        self.loads: list[ShardLoad] = []
        """In the order of the shards' ranges."""
        self.layer_bytes = 0
        self.world = ready()
        self.world.declare_shards(shards)
        self.world.settle()
        self.world.cluster = cluster(pageServers={"shards": shards, "autoscale": {"max": 8, **limits}})
        self.world.planner = self._plan

    def run(self, *loads: ShardLoad, after_ms: int = PAUSE_MS) -> list[tuple[int, int]]:
        """Lets the operator see these loads after a time, and finish what it begins; returns the shards' ranges."""
        world = self.world
        world.now += after_ms
        world.tick(2)
        self.loads = list(loads)
        world.round(world.operators[0])
        change = status_of(world).resharding
        if change is not None:
            self.loads = []
            # The simulated world counts as settled when it has the declared number, which `autoscale` ignores.
            world.declare_shards(change.to_shards)
        world.settle()
        return [(grant.begin, grant.end) for grant in status_of(world).shards]

    @property
    def note(self) -> str:
        """What the status says about autoscaling."""
        return status_of(self.world).shards_note

    def _plan(self, declared: Declared, observed: Observed) -> Plan:
        names = [f"demo-ps-{grant.shard}" for grant in status_of(self.world).shards]
        reports = {
            name: replace(last, report=last.report and replace(last.report, layer_bytes=self.layer_bytes))
            for name, last in observed.page_servers.items()
        }
        return plan(declared, replace(observed, loads=dict(zip(names, self.loads, strict=False)), page_servers=reports))


@pytest.mark.parametrize(
    ("load", "layer_bytes", "cause"),
    [
        (busy(700), 0, ReshardCause.BUSY),
        (busy(400, 65 << 20), 0, ReshardCause.BEHIND),
        (ShardLoad(), LARGE_BYTES + 1, ReshardCause.LARGE),
        (busy(699, 64 << 20), LARGE_BYTES, None),
        (ShardLoad(busy(1000).minutes[1:]), 0, None),
        (ShardLoad((*busy(1000).minutes[1:], LoadMinute(100, 0))), 0, None),
    ],
)
def test_a_page_server_is_halved_when_it_is_overloaded_for_minutes(
    load: ShardLoad, layer_bytes: int, cause: ReshardCause | None
) -> None:
    """A burst is no reason, and neither are the few minutes that a new operator has seen."""
    lakebase = Scaled()
    lakebase.layer_bytes = layer_bytes

    ranges = lakebase.run(load)

    last = status_of(lakebase.world).last_resharding
    assert (last.cause if last else None) is cause
    assert ranges == ([(0, 2 * QUARTER), (2 * QUARTER, HASHES)] if cause else [(0, HASHES)])


def test_only_overloaded_shards_are_split_the_busiest_first_and_not_beyond_max() -> None:
    """The other page servers keep running."""
    lakebase = Scaled(2, max=3)

    assert lakebase.run(busy(800), busy(900)) == [(0, 2 * QUARTER), (2 * QUARTER, 3 * QUARTER), (3 * QUARTER, HASHES)]
    assert status_of(lakebase.world).shards[0].shard == 1
    assert len(lakebase.run(busy(800), busy(450), busy(450))) == 3
    assert lakebase.note == "demo-ps-1 has been busy for 5 minutes, but autoscale.max is reached"


def test_a_pause_follows_each_change() -> None:
    """Heirs compact for a while, which looks like load."""
    lakebase = Scaled()
    lakebase.run(busy(1000))

    assert len(lakebase.run(busy(1000), busy(1000), after_ms=PAUSE_MS - MINUTE_MS)) == 2
    assert lakebase.note.endswith("but the last change was less than an hour ago")
    assert len(lakebase.run(busy(1000), busy(1000), after_ms=MINUTE_MS)) == 4


@pytest.mark.promise("With `autoscale`, one hot stripe causes one split, and the status says why no other follows")
def test_one_hot_stripe_causes_one_split_until_the_load_spreads() -> None:
    """Each further split would add a page server that has nothing to do, until `max`."""
    lakebase = Scaled()
    lakebase.run(busy(950))

    assert len(lakebase.run(busy(930), busy(40))) == 2
    assert "its last split did not divide that" in lakebase.note
    assert len(lakebase.run(busy(930), busy(500))) == 3


def test_lag_without_work_causes_one_split() -> None:
    """If both heirs lag as well with idle processors, the page servers are not what is slow."""
    lakebase = Scaled()
    lagging = busy(100, 1 << 30)
    lakebase.run(lagging)

    assert len(lakebase.run(lagging, lagging)) == 2


def test_layers_that_heirs_share_cause_no_further_split() -> None:
    """Both heirs count them, until compaction has rewritten them."""
    lakebase = Scaled()
    lakebase.layer_bytes = LARGE_BYTES + 1
    lakebase.run()

    assert len(lakebase.run()) == 2
    lakebase.layer_bytes = 2 * LARGE_BYTES
    assert len(lakebase.run()) == 4


@pytest.mark.parametrize(
    ("loads", "limits", "layer_bytes", "cuts"),
    [
        ((IDLE,) * 4, {}, 0, [0, 2]),
        ((IDLE,) * 4, {"min": 3}, 0, [0, 2, 3]),
        ((busy(200), IDLE, IDLE, IDLE), {}, 0, [0, 1, 3]),
        ((IDLE, busy(200), IDLE, replace(IDLE, idle_ms=IDLE_MS - 1)), {}, 0, [0, 1, 2, 3]),
        ((IDLE,) * 4, {}, LARGE_BYTES // 4, [0, 1, 2, 3]),
    ],
)
def test_neighbours_are_merged_after_an_idle_day(
    loads: tuple[ShardLoad, ...], limits: dict[str, int], layer_bytes: int, cuts: list[int]
) -> None:
    """Not below `min`, and not into a shard that is half way to a split."""
    lakebase = Scaled(4, **limits)
    lakebase.layer_bytes = layer_bytes

    assert [begin // QUARTER for begin, _ in lakebase.run(*loads)] == cuts


@pytest.mark.parametrize(("limits", "count"), [({"min": 3}, 3), ({"max": 1}, 1)])
def test_a_number_outside_the_limits_changes_at_once(limits: dict[str, int], count: int) -> None:
    """The limits are declared, so they wait for no load and no pause."""
    assert len(Scaled(2, **limits).run(after_ms=0)) == count


def test_a_new_lakebase_begins_within_the_limits_which_must_be_in_order() -> None:
    """Otherwise it would be split right after its import."""
    assert cluster(pageServers={"autoscale": {"min": 2, "max": 4}}).spec.page_servers.first_shards == 2
    with pytest.raises(ManifestError, match=r"spec\.pageServers\.autoscale: write a max that is at least min"):
        cluster(pageServers={"autoscale": {"min": 3, "max": 2}})


def test_a_changing_load_below_the_thresholds_causes_no_write() -> None:
    """Neither does a restart of the operator, which forgets the loads."""
    lakebase = Scaled()
    lakebase.run(IDLE)
    assert lakebase.note == CALM

    for loads in ({}, {"demo-ps-0": busy(300)}, {"demo-ps-0": IDLE}):
        assert plan(lakebase.world.cluster, replace(look(lakebase.world), loads=loads)).steps == ()


def tracked(minutes: int, permille: Callable[[int], int | None], step_ms: int = 10_000) -> ShardLoad:
    """The load after observations at an interval. permille: the report at a time in milliseconds; None for silence."""
    loads: Mapping[str, ShardLoad] = {}
    for now_ms in range(0, minutes * MINUTE_MS + 1, step_ms):
        value = permille(now_ms)
        report = None if value is None else PageServerReport(0, 1, NO_LSN, NO_LSN, busy_permille=value)
        loads = track(loads, {"demo-ps-0": LastReport(report)}, step_ms)
    return loads["demo-ps-0"]


def test_a_short_compaction_does_not_end_an_idle_day_but_busy_minutes_do() -> None:
    """No page server is idle in every single report."""
    assert tracked(120, lambda now_ms: 1000 if now_ms % 1_800_000 == 600_000 else 20).idle_ms == 120 * MINUTE_MS
    assert tracked(120, lambda now_ms: 1000 if 110 < now_ms / MINUTE_MS < 112 else 20).idle_ms < 10 * MINUTE_MS


def test_time_without_observations_is_not_load() -> None:
    """A frozen operator or a silent page server must not turn one report into minutes."""
    assert tracked(5, lambda _: 900).minutes == busy(900).minutes
    assert len(tracked(600, lambda _: 900, step_ms=600 * MINUTE_MS).minutes) == 1
    assert tracked(60, lambda _: None) == ShardLoad()
