"""Time limits on work that grows with the data move while there is progress, and still end what hangs."""

from dataclasses import replace
from typing import cast

import pytest

from control_plane.scenes import look, ready
from lakebase_operator.cli.deadline import Deadline, WithoutProgress
from lakebase_operator.plan.core.progress import NOTE_MS
from lakebase_operator.plan.model import Stored
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import PageServerProgress
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.progress_poll import STEADY_SECONDS, ProgressPoll


@pytest.mark.parametrize(
    ("counts", "expected"),
    [
        ([5], PageServerProgress(100_000, is_advancing=False)),
        ([5, 5, 5], PageServerProgress(100_000, is_advancing=False)),
        ([5, 6, 6], PageServerProgress(90_000, is_advancing=True)),
        ([5, 9, 2, 7], PageServerProgress(70_000, is_advancing=False)),
    ],
)
def test_only_a_growing_count_is_progress(counts: list[int], expected: PageServerProgress) -> None:
    """A page server that keeps crashing loads the same layers again and again, and must not hold a split open for ever."""
    poll = ProgressPoll(cast("Clients", None))
    for index, count in enumerate(counts):
        poll.note("ps", count, 10.0 * index, is_start=True)

    assert poll.seen(["ps"], 100.0) == {"ps": expected}
    assert poll.seen([], 100.0) == poll.seen(["ps"], 100.0) == {}


@pytest.mark.parametrize(("up_seconds", "is_advancing"), [(STEADY_SECONDS - 1, False), (STEADY_SECONDS, True)])
def test_a_start_soon_after_the_last_is_no_progress(up_seconds: float, is_advancing: bool) -> None:
    """A page server may answer once between its crashes. A restart of one that has served for long does count."""
    poll = ProgressPoll(cast("Clients", None))
    poll.note_answer("ps", 0, 0.0)
    for count in (1, 2):
        poll.note("ps", count, up_seconds, is_start=True)

    assert poll.seen(["ps"], up_seconds)["ps"].is_advancing is is_advancing


def test_progress_is_written_rarely_and_a_standstill_never() -> None:
    """Each write of the status wakes all its watchers."""
    world = ready()
    observed = replace(look(world), now_ms=1 << 40, progress={"demo-ps-0": PageServerProgress(0, is_advancing=True)})
    status = plan(world.cluster, observed).status
    assert status.progress_ms == observed.now_ms

    def noted(after_ms: int, progress: PageServerProgress) -> int:
        later = replace(observed, stored=Stored(status, "2"), now_ms=observed.now_ms + after_ms)
        return (
            plan(world.cluster, replace(later, progress={"demo-ps-0": progress})).status.progress_ms - observed.now_ms
        )

    assert noted(NOTE_MS - 1, PageServerProgress(0, is_advancing=True)) == 0
    assert noted(NOTE_MS, PageServerProgress(0, is_advancing=True)) == NOTE_MS
    assert noted(NOTE_MS, PageServerProgress(NOTE_MS, is_advancing=True)) == 0
    assert noted(NOTE_MS, PageServerProgress(0, is_advancing=False)) == 0


@pytest.mark.parametrize(("seconds", "end"), [(WithoutProgress(600), 7200 + 660), (600.0, 660)])
def test_a_command_waits_while_there_is_progress_unless_a_timeout_was_typed(seconds: float, end: int) -> None:
    """Scripts rely on `--timeout`. The work here advances for two hours."""
    now = 0
    deadline = Deadline(seconds, lambda: now)
    while not deadline.has_passed(progress_ms=1000 * min(now, 7200)):
        now += 60

    assert now == end
