"""Decides which logical slots of a kept state an undo brings back (`docs/internals/slots.md`).

A consumer finds its slot by name, and PostgreSQL starts at whatever position the consumer names. With a position from another
state it would skip changes without an error. So a slot comes back only if it is known that no state has served one of its name
since. The undo drops all others before clients come (`postgres/declare/first_start.py`).
"""

from lakebase_operator.api.branch_status import KeptState
from lakebase_operator.api.status import RestoreState
from lakebase_operator.plan.core.draft import Draft

_SLOTS_MAX = 100
"""Bounds the status. An undo drops the further slots of a state."""


def slots_to_keep(draft: Draft, restore: RestoreState) -> tuple[str, ...] | None:
    """The slots of the state that is being left. Those of an upgrade go on in the new state, and so do their consumers."""
    return None if restore.upgrade is not None else tuple(sorted(_served_slots(draft)))[:_SLOTS_MAX] or None


def forget_reused_slots(draft: Draft) -> dict[str, set[str]]:
    """Takes the names of the serving state's slots away from the kept states. Returns the names that each state has lost."""
    kept, served = draft.status.kept, _served_slots(draft)
    if draft.stored.lacks_restores:
        # This status was behind the log, and the states that it has missed may have served any name.
        served = {name for state in kept for name in state.slots or ()}
    lost = {state.branch: served.intersection(state.slots or ()) for state in kept}
    if any(lost.values()):
        draft.note(kept=tuple(_without(state, served) for state in kept))
    return lost


def _without(state: KeptState, names: set[str]) -> KeptState:
    return state.but(slots=tuple(name for name in state.slots or () if name not in names) or None)


def _served_slots(draft: Draft) -> set[str]:
    """The names in the primary's report; without one, as in a sleep, those in the status."""
    report = draft.compute(draft.stored.primary)
    slots = report.slots if report is not None and report.slots is not None else draft.stored.slots
    return {slot.name for slot in slots or ()}
