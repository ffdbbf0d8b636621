"""Keeps a copy of `status.restores` in the database, and reads it back after the loss of a status.

The records say at which times clients saw another state (`branch_point.py`). A state gets them before it becomes the main one.
"""

from collections.abc import Iterable

from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.api.status import ClusterStatus, Grants, RestorePhase, RestoreState, Topic
from lakebase_operator.plan.cluster.branch_list import metadata_server, newest_main
from lakebase_operator.plan.cluster.left_moments import RECORDS_MAX, done
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.model import Result
from lakebase_operator.plan.operations.restore.step_types import ReadRestores, SavedRestores, SaveRestores

_SWITCH_MS = 10_000
"""The switch follows the phase `start` within this time, the poolers' pause included."""
_READ_MS_MAX = 30_000
"""A restore waits this long for the present primary's records. That primary may be what the restore is to repair."""


def keep_records(draft: Draft) -> None:
    """Reads the records if the status may lack some. Otherwise saves them, unless the database has them."""
    stored, restore = draft.stored, draft.stored.restore
    if stored.lacks_restores and not newest_main(draft)[0]:
        # If the page server says that there is no branch list, there has been no restore.
        draft.note(lacks_restores=draft.page_server(metadata_server(draft)).now is None)
        return
    state = _state_to_ask(draft)
    last = draft.whole.computes.get(state.primary)
    if last is None or not is_primary(last.now, state.term) or not state.bootstrap.declared or are_saved(stored):
        return
    if restore is not None and restore.phase is RestorePhase.BRANCH and not stored.lacks_restores:
        return
    step = ReadRestores(state.primary)
    if not stored.lacks_restores:
        step = SaveRestores(state.primary, (*_expected(draft), *done(stored.restores))[:RECORDS_MAX])
    outcomes = [applied.outcome for applied in draft.whole.outcomes if applied.step == step]
    success = next((outcome for outcome in outcomes if outcome.result is Result.DONE), None)
    if success is None:
        draft.do(step)
        if outcomes:
            draft.wait(f"waits for the records of restores on {state.primary}: {outcomes[-1].message}", Topic.RESTORE)
    elif isinstance(success.answer, SavedRestores):
        known = {record.request: record for record in (*success.answer.records, *stored.restores)}
        newest_first = sorted(known.values(), key=lambda record: -record.finished_ms)
        draft.note(lacks_restores=False, restores=tuple(newest_first[: RECORDS_MAX + 1]))
        if restore is not None and restore.phase is RestorePhase.START:
            at_ms = max(restore.at_ms, last_left_ms(newest_first, restore.branch))
            lacks_earlier = restore.lacks_earlier or state is not stored
            draft.grant(restore=restore.but(at_ms=at_ms, lacks_earlier=lacks_earlier), saved_restores="")
    else:
        draft.note(saved_restores=_version(stored))


def are_saved(status: ClusterStatus) -> bool:
    """Whether the state that serves, or is about to, has all records."""
    return not status.lacks_restores and _version(status) in ("", status.saved_restores)


def last_left_ms(records: Iterable[RestoreRecord], branch: str) -> int:
    """When clients last saw this state; 0 if no record says so."""
    return max((record.left_ms for record in done(records) if record.from_branch == branch), default=0)


def as_record(restore: RestoreState, finished_ms: int) -> RestoreRecord:
    """The record of a restore that ends at this time."""
    return RestoreRecord(
        kind=restore.kind,
        request=restore.request,
        from_branch=restore.from_branch,
        branch=restore.branch,
        lsn=restore.lsn,
        at_ms=restore.at_ms,
        lacks_earlier=restore.lacks_earlier,
        upgraded_to=restore.upgrade.to_major if restore.upgrade else 0,
        milliseconds=max(0, finished_ms - restore.started_ms),
        finished_ms=finished_ms,
    )


def _state_to_ask(draft: Draft) -> Grants:
    """The state whose copy is read or saved. Until it is saved, a successor's copy lacks the restores after its moment."""
    stored, restore = draft.stored, draft.stored.restore
    if restore is None or restore.successor is None:
        return stored
    may_wait = restore.phase is RestorePhase.START and draft.observed.now_ms - restore.started_ms < _READ_MS_MAX
    return stored if stored.lacks_restores and may_wait else restore.successor


def _version(status: ClusterStatus) -> str:
    """Changes whenever the records have to be saved again; empty if there are none."""
    restore = status.restore
    if restore is not None:
        return restore.request if restore.phase is RestorePhase.FENCE else f"{restore.request} expected"
    return next((record.request for record in done(status.restores)), "")


def _expected(draft: Draft) -> tuple[RestoreRecord, ...]:
    """The record of the restore under way. Before the switch its time is a guess, on the side that refuses more."""
    restore, now_ms = draft.stored.restore, draft.observed.now_ms
    if restore is None:
        return ()
    # Rounded, so that the next round finds the outcome of the same step.
    guess_ms = now_ms - now_ms % _SWITCH_MS + 2 * _SWITCH_MS
    switched_ms = restore.phase_started_ms if restore.phase is RestorePhase.FENCE else guess_ms
    return (as_record(restore, restore.phase_started_ms).but(switched_ms=switched_ms),)
