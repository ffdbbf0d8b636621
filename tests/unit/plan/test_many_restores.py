"""More restores in a day than states can be kept, on the planner's model."""

import pytest

from control_plane.scenes import serving
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.plan.model import RequestKind
from lakebase_operator.plan.operations.restore import requests


@pytest.mark.parametrize("kept_max", [3, pytest.param(requests.KEPT_MAX, marks=pytest.mark.soak)])
@pytest.mark.long
def test_restores_stop_at_the_most_kept_states_until_those_expire(
    monkeypatch: pytest.MonkeyPatch, kept_max: int
) -> None:
    """A test suite that resets its database by a restore gets there within minutes."""
    monkeypatch.setattr(requests, "KEPT_MAX", kept_max)
    world = serving()
    clean = format_lsn(world.storage.data[world.storage.list.main].end - 1)

    def restore() -> bool:
        before = world.storage.list.main
        world.ask(RequestKind.RESTORE, clean)
        world.converge()
        return world.storage.list.main != before

    for count in range(kept_max):
        assert restore(), (count, world.host.status.restore_answer)
    assert not restore()
    status = world.host.status
    assert status.restore_answer is not None
    assert "wait until one expires" in status.restore_answer.problem
    assert (len(status.kept), len(status.restores)) == (kept_max, kept_max)

    world.now += 25 * 3_600_000
    world.converge()
    assert restore()
    assert len(world.host.status.kept) == 1
