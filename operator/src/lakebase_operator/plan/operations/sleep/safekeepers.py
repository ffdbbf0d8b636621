"""Stops the safekeepers when neither the lakebase nor a branch has a page server, and starts them for the first that wakes.

Their disks stay, with the WAL and the fences. A wrong decision therefore delays commits until the next plan, and loses none.
A branch only says that it needs no safekeeper; the lakebase's plan stops them.
"""

from lakebase_operator.api.client_status import SleepState, StorageSleep
from lakebase_operator.api.status import SafekeeperGrant
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.model import StopMember
from lakebase_operator.resources.site import Role


def release_safekeepers(draft: Draft, log: Log, sleep: SleepState, storage: StorageSleep) -> None:
    """Grants the sleep of the safekeepers once all work is done. Call it while the page servers are stopped."""
    # A silent safekeeper has to return or be replaced first: in sleep, no safekeeper is polled.
    are_well = len(log.acceptors) == len(draft.stored.safekeepers)
    if are_well and not draft.steps and not draft.waiting and not _need(draft):
        grants = tuple(_with_node(draft, grant) for grant in draft.stored.safekeepers)
        draft.grant(sleep=sleep.but(storage=storage.but(without_safekeepers=True)), safekeepers=grants)
        if draft.kind is Kind.MAIN:
            draft.event("SafekeepersAsleep", "no branch is awake: the safekeepers stop, and keep their disks")


def keep_safekeepers_stopped(draft: Draft, sleep: SleepState, storage: StorageSleep) -> None:
    """Stops the safekeepers that still run, or ends their sleep."""
    if why := _need(draft):
        draft.grant(sleep=sleep.but(storage=storage.but(without_safekeepers=False)))
        draft.event("SafekeepersWaking", why)
        return
    for grant in draft.stored.safekeepers:
        member = draft.observed.members.get(grant.name)
        if member is not None and member.instance and not member.leaving:
            draft.do(StopMember(grant.name))


def _need(draft: Draft) -> str:
    """What needs the safekeepers; empty if nothing does."""
    # These members also show that a status is from a backup, while a later term serves.
    users = sorted(name for name, it in draft.whole.members.items() if it.role in (Role.COMPUTE, Role.PAGE_SERVER))
    if users:
        return f"{users[0]} exists"
    if draft.kind is not Kind.MAIN:
        return ""
    for grant in draft.stored.safekeepers:
        member = draft.observed.members.get(grant.name)
        if member is None or _with_node(draft, grant).has_portable_disk:
            continue
        # Only pods make the disruption budget hold up a rolling replacement of nodes, which would take all local disks in turn.
        if member.cordoned or (member.machine and draft.observed.room is None):
            return f"the node of {grant.name} may be going away"
    declared = draft.observed.declared_branches
    if declared is None:
        return "the branches are unknown"
    return next((f"the branch {it.name} needs them" for it in declared if it.needs_safekeepers), "")


def _with_node(draft: Draft, grant: SafekeeperGrant) -> SafekeeperGrant:
    """The grant, with what the safekeeper's present node shows."""
    member = draft.observed.members.get(grant.name)
    if member is None or not member.machine:
        return grant
    has_moved = grant.slept_on not in (None, member.machine)
    return grant.but(slept_on=member.machine, has_portable_disk=grant.has_portable_disk or has_moved)
