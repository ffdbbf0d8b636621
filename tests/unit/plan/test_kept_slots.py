"""Which logical slots an undo keeps, in the world of `tests/control_plane`. Real consumers: `integration/test_slots.py`."""

from dataclasses import replace

import pytest

from control_plane.scenes import serving, until
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.quantities import Lsn, format_lsn
from lakebase_operator.api.status import ClusterStatus, RestorePhase
from lakebase_operator.plan.branch_model import StartKind
from lakebase_operator.plan.model import DeclareDatabase, Observed, Plan, RequestKind
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import SlotReport


class Scene:
    """A lakebase whose primary reports the slots that a test gives its state."""

    def __init__(self) -> None:
        self._slots: dict[str, tuple[str, ...]] = {}
        self._kept: tuple[str, ...] | None = None
        self.world = serving(self._plan)

    @property
    def state(self) -> str:
        """The UUID of the state that serves."""
        return self.world.storage.list.main

    def set_slots(self, *names: str) -> None:
        """Gives the state that serves these slots, and lets the operator see them."""
        self._slots[self.state] = names
        self.world.converge()

    def restore(self) -> None:
        """Goes back by one commit."""
        self.world.tick(20)
        self.world.ask(RequestKind.RESTORE, format_lsn(Lsn(self.world.storage.data[self.state].end - 1)))
        self.world.converge()

    def undo(self, state: str = "") -> tuple[str, ...] | None:
        """Returns the slots that the kept state was told to keep."""
        self._kept = None
        self.world.ask(RequestKind.UNDO, state)
        self.world.converge()
        assert not self.world.host.status.restores[0].problem
        return self._kept

    def _plan(self, cluster: Declared, observed: Observed) -> Plan:
        status, computes = observed.status, dict(observed.computes)
        last = computes.get(status.primary)
        if status.identity is not None and last is not None and last.report is not None:
            slots = tuple(SlotReport(name, Lsn(1), Lsn(1)) for name in self._slots.get(status.identity.branch, ()))
            computes[status.primary] = replace(last, report=replace(last.report, slots=slots))
        decided = plan(cluster, replace(observed, computes=computes))
        for step in decided.steps:
            if isinstance(step, DeclareDatabase) and step.first_start and step.first_start.kind is StartKind.UNDO:
                self._kept = step.first_start.kept_slots
        return decided


def restored() -> Scene:
    """A restore has left a state with two slots."""
    scene = Scene()
    scene.set_slots("a", "b")
    scene.restore()
    return scene


@pytest.mark.long
def test_slots_come_back_unless_a_state_has_served_their_name_since() -> None:
    """That state may be gone, and so may its slot: the consumer still has its position."""
    scene = restored()
    [first] = scene.world.host.status.kept
    scene.set_slots("a", "c")
    scene.set_slots("c")
    second = scene.state
    scene.restore()

    assert (scene.undo(first.branch), scene.undo(second)) == (("b",), ("c",))


@pytest.mark.long
def test_no_slot_comes_back_after_an_upgrade() -> None:
    """Its consumers have gone on in the new state, whether or not the operator has seen that."""
    scene = Scene()
    scene.set_slots("a")
    scene.world.ask(RequestKind.UPGRADE, "18")
    scene.world.converge()

    assert scene.undo() == ()


@pytest.mark.long
@pytest.mark.parametrize("is_backup", [False, True], ids=["emptied", "from a backup"])
def test_no_slot_comes_back_after_a_lost_status(is_backup: bool) -> None:
    """Nothing says which slots the states had that the status has missed."""
    scene = restored()
    backup = scene.world.host.status
    scene.restore()
    scene.set_slots("a")
    scene.undo()
    scene.world.reset_status(scene.world.host, backup if is_backup else ClusterStatus())
    scene.world.converge()

    assert scene.undo(backup.kept[0].branch) == ()


@pytest.mark.long
def test_an_undo_fails_if_a_slot_that_it_keeps_is_created_meanwhile() -> None:
    """The next undo drops that slot."""
    scene = restored()
    world = scene.world
    world.ask(RequestKind.UNDO)
    until(
        world, lambda: world.host.status.restore is not None and world.host.status.restore.phase is RestorePhase.START
    )

    scene.set_slots("a")

    assert world.host.status.restores[0].problem == "the replication slot a was created meanwhile: ask again"
    assert scene.undo() == ("b",)
