"""The beginning of a major upgrade, which is a restore to the end of the log whose state has new catalogs.

A restore fences the old log last. An upgrade does so first, since it must lose no commit, and the old state gets no writer while
the upgrade may still take effect (`core/admission.py`). `phases.py` goes on once the new state is made.
"""

from lakebase_operator.api.branch_status import BranchState, RestoreKind
from lakebase_operator.api.majors import check_major
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.api.status import Condition, RestorePhase, RestoreState, Topic, UpgradeState
from lakebase_operator.plan.branch.clean_stop import stop_log
from lakebase_operator.plan.branch.fence import fence_to_nobody
from lakebase_operator.plan.branch.pooler_pause import pause_poolers
from lakebase_operator.plan.cluster.branch_point import Impossible, NotYet
from lakebase_operator.plan.cluster.membership import is_change_due
from lakebase_operator.plan.core.computes import has_primary
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import NOBODY, Log
from lakebase_operator.plan.core.seal import is_seen_open, is_stream_in_trouble, may_be_sealed
from lakebase_operator.plan.model import EnsureMember, Request, Result
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.resources.upgrade import UPGRADE_JOB

LIMIT_MS = 600_000
"""How long writes may wait, unless the request says otherwise."""


def begin_upgrade(draft: Draft, log: Log, request: Request, first_shard: int) -> Impossible | NotYet | None:
    """Pauses the poolers, and then grants the next term to no writer."""
    stored, now_ms = draft.stored, draft.observed.now_ms
    try:
        major = check_major(int(request.to) if request.to.isdecimal() else request.to)
    except ValueError as error:
        return Impossible(str(error))
    if major <= stored.postgres_major:
        return Impossible(
            f"{draft.name} runs PostgreSQL {stored.postgres_major}, and an upgrade leads to a later major"
        )
    if may_be_sealed(draft) and is_stream_in_trouble(draft):
        return Impossible("after a failed upgrade, PostgreSQL would wait for the stream: see the condition Streaming")
    if why := _other_work(draft, log):
        return NotYet(why)
    if not pause_poolers(draft):
        return NotYet("the poolers' transactions to end")
    restore = RestoreState(
        kind=RestoreKind.RESTORE,
        phase=RestorePhase.BRANCH,
        request=request.id,
        from_branch=draft.identity.branch,
        branch=draft.observed.fresh_ids[0],
        # An operator of an earlier release takes this for a plain restore, which then fails.
        lsn="0/0",
        first_shard=first_shard,
        upgrade=UpgradeState(to_major=major, limit_ms=request.limit_ms or LIMIT_MS, old_primary=stored.primary),
        started_ms=now_ms,
        phase_started_ms=now_ms,
    )
    draft.grant(
        last_request=request.id,
        restore=restore,
        first_free_shard=first_shard + len(stored.shards),
        term=stored.term + 1,
        fenced_term=stored.term + 1,
        primary="",
        computes=tuple(grant for grant in stored.computes if grant.name != stored.primary),
        unproven=(*stored.unproven, stored.primary),
    )
    draft.event("UpgradeStarted", f"to PostgreSQL {major}; {stored.primary} stops, and writes wait")
    return None


def end_old_log(draft: Draft, log: Log, restore: RestoreState, upgrade: UpgradeState) -> str:
    """Stops the old primary, fences its log, and grants the log's end. Returns why the upgrade must be given up, if it must."""
    end = stop_log(draft, log, upgrade.old_primary, restore.started_ms, Topic.RESTORE)
    if end is None or isinstance(end, str):
        return end or ""
    draft.grant(restore=restore.but(upgrade=upgrade.but(end_of_log=format_lsn(end)), at_ms=draft.observed.now_ms))
    return ""


def is_fenced_for_commit(draft: Draft, log: Log) -> bool:
    """Fences the old log with the term of the phase `commit`; returns whether a majority has it.

    A status from before that phase is then behind the safekeepers. So it cannot give the upgrade up, and start a writer, while
    the new state is being made main.
    """
    if log.is_fenced(draft.stored.term, NOBODY):
        return True
    fence_to_nobody(draft, log)
    draft.wait("waits for a majority of the safekeepers to lock the old primary out", Topic.RESTORE)
    return False


def refused_start(draft: Draft, branch: str) -> str:
    """The platform's words if it has refused to start a member of the new state, as for a quota: writes must not wait."""
    for applied in draft.whole.outcomes:
        step, outcome = applied.step, applied.outcome
        is_refused = outcome.result is Result.REFUSED and outcome.word not in set(CallProblem)
        if is_refused and isinstance(step, EnsureMember) and step.manifest.labels.get("branch") == branch:
            return f"{step.manifest.name} cannot start: {outcome.message}"
    return ""


def major_conditions(draft: Draft, _log: Log) -> list[Condition]:
    """The condition `MajorAsDeclared`, only while it is false."""
    declared, present = draft.spec.postgres.major_version, draft.stored.postgres_major
    if draft.kind is not Kind.MAIN or draft.is_bootstrapping or draft.stored.restore or declared == present:
        return []
    upgrade = draft.command("upgrade", "--to", declared)
    advice = f"write {present}" + (f", or run `{upgrade}`" if declared > present else "")
    text = f"PostgreSQL {present} runs, and spec.postgres.majorVersion is {declared}: {advice}"
    return [Condition.of("MajorAsDeclared", False, "OtherMajor", text)]


def _other_work(draft: Draft, log: Log) -> str:
    """What has to end before writes stop for an upgrade; empty if nothing."""
    stored = draft.stored
    if stored.failover or stored.sleep or stored.lacks_restores or log.term != stored.term or not has_primary(draft):
        return f"a primary of {draft.name}"
    if stored.resharding or is_change_due(draft) or (stored.membership and stored.membership.new_members):
        return "the change of the page servers or the safekeepers to end"
    if stored.not_in_force:
        return f"the rollout to end: {stored.not_in_force[0]}"
    if may_be_sealed(draft) and not is_seen_open(draft):
        return "a look at the stream"
    is_making = UPGRADE_JOB in draft.observed.jobs or any(it.state is BranchState.MAKING for it in stored.branches)
    return "a branch to be made" if is_making else ""
