"""Reports a PostgreSQL that has crashed, and a pod that its node has ended. Both are soon back, and the cause would be lost."""

from collections.abc import Iterator

from lakebase_operator.api.crash_status import Crash
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft

SHOWN_MS = 86_400_000
"""A crash leaves the status after this long."""
_FORMER_MEMBERS_MAX = 5
"""The status keeps the crashes of this many members that are gone."""


def note_crashes(draft: Draft) -> None:
    """Notes the last crash of each member, with an event for each new one."""
    observed = draft.observed
    crashes = {it.member: it for it in draft.stored.crashes or ()}
    reported: set[str] = set()
    for crash in _reported(draft):
        name = crash.member
        reported.add(name)
        if name not in crashes or crashes[name].key != crash.key:
            crashes[name] = crash
            is_of_pod = bool(observed.members[name].killed_for)
            draft.event("PodKilled" if is_of_pod else "PostgresCrashed", f"{name}: {crash.message}", warning=True)
    # One that is still reported stays, or it would be taken for a new one.
    recent = [it for it in crashes.values() if it.member in reported or draft.since_ms(it.at_ms) < SHOWN_MS]
    recent.sort(key=lambda it: (-it.at_ms, it.member))
    dropped = [it for it in recent if it.member not in observed.members][_FORMER_MEMBERS_MAX:]
    draft.note(crashes=tuple(it for it in recent if it not in dropped) or None)


def _reported(draft: Draft) -> Iterator[Crash]:
    now_ms = draft.observed.now_ms
    for name, member in sorted(draft.observed.members.items()):
        report = draft.compute(name)
        if member.killed_for:
            yield Crash(member=name, message=member.killed_for, at_ms=now_ms - member.ended_ms, key=member.instance)
        elif report is not None and report.crash is not None and report.crash.age_ms < SHOWN_MS // 2:
            text = f"all sessions were ended: {report.crash.message}"[:MESSAGE_CHARACTERS]
            key = f"{member.instance}.{report.crash.number}"
            yield Crash(member=name, message=text, at_ms=now_ms - report.crash.age_ms, key=key)
