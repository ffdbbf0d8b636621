"""When sleeping page servers run to erase deleted data, and what the status names as its holders."""

from dataclasses import dataclass, field, replace

import pytest

from control_plane.acts import BACKUP, DEEPLY_SLEEPY
from control_plane.scenes import serving
from control_plane.world import World
from lakebase_operator.api.cluster import Retention
from lakebase_operator.api.quantities import NO_LSN, Lsn, parse_lsn
from lakebase_operator.plan.model import Observed
from lakebase_operator.plan.operations.sleep.erasure import PASS_MS_MAX
from lakebase_operator.plan.planner import plan
from lakebase_operator.summary.words import DAY_MS, HOUR_MS, MINUTE_MS

pytestmark = pytest.mark.long

_WEEKLY = "old history and garbage are removed once a week"


@dataclass
class Eraser:
    """Has the world's page servers give up history and erase as real ones do. All of the WAL is written at `written_ms`."""

    world: World
    keeps_ms: int
    late_ms: int = 0
    """How much longer the last shard takes."""
    lost_layers: int = 0
    written_ms: int = 0
    written_lsn: Lsn = NO_LSN
    wakes_ms: list[int] = field(default_factory=list[int])
    """When the page servers were started for erasure, counted from `written_ms`."""
    erased_ms: dict[str, int] = field(default_factory=dict[str, int])
    """When each page server had erased the write, counted likewise."""

    def __post_init__(self) -> None:
        self.written_ms = self.world.now
        self.world.planner = lambda cluster, observed: plan(cluster, self._seen(observed))
        self.world.stop_storage()
        self.written_lsn = parse_lsn(self.world.status.commit_lsn)

    def _seen(self, observed: Observed) -> Observed:
        said, age_ms = dict(observed.page_servers), self.world.now - self.written_ms
        for name, last in observed.page_servers.items():
            if last.report is None or name not in observed.members:
                continue
            running_ms = observed.members[name].running_ms - (self.late_ms if name == max(said) else 0)
            has_erased = running_ms >= 10 * MINUTE_MS and not self.lost_layers
            if has_erased and age_ms >= self.keeps_ms:
                self.erased_ms.setdefault(name, age_ms)
            horizon = self.written_lsn if name in self.erased_ms else Lsn(1)
            report = replace(
                last.report,
                horizon_lsn=horizon,
                erased_lsn=horizon if has_erased else Lsn(0),
                history_begins_ms=self.written_ms,
                lost_layers=self.lost_layers,
            )
            said[name] = replace(last, report=report)
        return replace(observed, page_servers=said)

    def live(self, days: float) -> None:
        """Lets time pass, in larger steps while storage sleeps."""
        world, end_ms = self.world, self.world.now + days * DAY_MS
        while world.now < end_ms:
            is_asleep = all(loop.status.is_storage_asleep for loop in world.loops)
            world.now += 4 * HOUR_MS if is_asleep else 25 * MINUTE_MS
            world.events.clear()
            world.rounds(4 if world.page_servers else 2, ticks=20)
            if any(it.reason == "StorageWaking" and it.message != _WEEKLY for it in world.events):
                self.wakes_ms.append(world.now - self.written_ms)


def sleeping(shards: int = 1) -> World:
    """A lakebase whose storage will sleep."""
    return serving(compute={**DEEPLY_SLEEPY, "replicas": 0}, pageServers={"shards": shards})


def test_a_write_within_the_history_size_is_erased_after_28_days_and_then_nothing_wakes() -> None:
    """One early run tells the operator where the history begins. PostgreSQL never starts."""
    eraser = Eraser(sleeping(), keeps_ms=28 * DAY_MS)
    term = eraser.world.status.term

    eraser.live(days=33)

    assert [at_ms // DAY_MS for at_ms in eraser.wakes_ms] == [0, 28]
    assert eraser.erased_ms["demo-ps-0"] < 29 * DAY_MS
    assert (eraser.world.status.term, eraser.world.status.is_storage_asleep) == (term, True)

    # Only what is written from the next wake on is left to erase.
    eraser.world.connect()
    eraser.world.stop_storage()
    eraser.wakes_ms.clear()
    eraser.live(days=25)
    assert not eraser.wakes_ms


def test_a_write_beyond_the_history_size_is_erased_within_a_day_after_the_history() -> None:
    """The page servers start at most twice a day for that."""
    world = sleeping()
    # The world's WAL is a few bytes long, which no manifest could declare.
    retention = Retention.model_validate({"history": "2d"}).model_copy(update={"history_size": 0})
    world.cluster = world.cluster.model_copy(
        update={"spec": world.cluster.spec.model_copy(update={"retention": retention})}
    )
    eraser = Eraser(world, keeps_ms=2 * DAY_MS)

    eraser.live(days=3)

    assert eraser.erased_ms["demo-ps-0"] < 3 * DAY_MS
    assert [at_ms // DAY_MS for at_ms in eraser.wakes_ms] == [0, 2]


def test_page_servers_that_run_only_for_minutes_are_kept_for_a_pass() -> None:
    """Each client wakes them, and they would sleep again before they remove anything."""
    eraser = Eraser(sleeping(), keeps_ms=0)
    world = eraser.world

    for _ in range(3):
        world.stop_storage()
        world.now += 4 * HOUR_MS
        world.connect()
    world.fall_asleep()
    for _ in range(11):
        world.rounds(8, ticks=20)
        world.now += MINUTE_MS

    assert eraser.erased_ms["demo-ps-0"] < 13 * HOUR_MS


@pytest.mark.parametrize(("late_ms", "erased"), [(HOUR_MS, 2), (2 * PASS_MS_MAX, 1)])
def test_page_servers_wait_for_the_slowest_shard_but_not_for_ever(late_ms: int, erased: int) -> None:
    """After a pass that was given up, they try again."""
    eraser = Eraser(sleeping(shards=2), keeps_ms=0, late_ms=late_ms)

    eraser.live(days=0.9)
    assert (len(eraser.erased_ms), eraser.world.page_servers) == (erased, {})

    eraser.late_ms = 0
    eraser.live(days=0.6)
    assert len(eraser.erased_ms) == 2


def test_a_page_server_with_lost_layers_is_named_and_not_waited_for() -> None:
    """It cannot rewrite them."""
    eraser = Eraser(sleeping(), keeps_ms=0)
    world, eraser.lost_layers = eraser.world, 1

    world.now += 13 * HOUR_MS
    world.until("given up", lambda: any(it.reason == "ErasureIncomplete" for it in world.events))

    assert world.status.deleted_data_in[-1] == "demo-ps-0, which cannot erase while it lacks data files"


def test_a_sleeping_branch_erases_too() -> None:
    """It has page servers of its own, and needs the lakebase's safekeepers for them."""
    world = sleeping()
    branch = world.declare_branch("preview")
    world.until("ready", lambda: branch.status.phase == "Ready")
    eraser = Eraser(world, keeps_ms=0)
    world.stop_safekeepers()

    eraser.live(days=0.9)

    assert len(eraser.erased_ms) == 2
    assert branch.status.is_storage_asleep


def test_the_status_names_the_holders_of_deleted_data() -> None:
    """A branch also keeps what it got from its parent."""
    world = serving(backup=BACKUP, retention={"history": "7d"})
    branch = world.declare_branch("preview")
    world.until("ready", lambda: branch.status.phase == "Ready")

    history, named, backups = world.status.deleted_data_in

    assert history == "the history (7 days, or up to 28 days until 1Gi of WAL has followed)"
    assert named.startswith("branch preview")
    assert backups.startswith("the backups in s3://")
    assert branch.status.deleted_data_in[1:] == ("what this branch got from demo, until the branch is deleted",)
