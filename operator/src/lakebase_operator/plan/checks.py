"""The last check of a plan before it leaves the planner: rules that hold whichever recipe made the steps.

A plan that fails here shows a bug in the planner. It is not carried out, and the error names the broken rule.
"""

from collections.abc import Sequence

from lakebase_operator.api.status import ClusterStatus, FailoverPhase, Grants, ReshardPhase, RestorePhase
from lakebase_operator.plan.branch.shard_maps import is_retired
from lakebase_operator.plan.branch_model import DeleteLog, RemoveBranch
from lakebase_operator.plan.cluster.branch_lifecycle import granted_in
from lakebase_operator.plan.core.quorum import NOBODY
from lakebase_operator.plan.model import (
    CreateLog,
    EnsureMember,
    Fence,
    Observed,
    Plan,
    PushShardMap,
    SetMembership,
    Step,
    WriteStatus,
)
from lakebase_operator.plan.operations.failover.step_types import Grant
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap, ForgetShard, MapStep
from lakebase_operator.plan.operations.restore.step_types import SetMain
from lakebase_operator.resources.site import Role

_PHASE_OF = {
    MapStep.BEGIN: ReshardPhase.BEGIN,
    MapStep.SWITCH: ReshardPhase.FILL,
    MapStep.GIVE_UP: ReshardPhase.GIVE_UP,
    MapStep.FINISH: ReshardPhase.RETIRE,
}
"""The phase that permits each step of the stored shard map."""


class PlanRefused(AssertionError):
    """A plan breaks a rule: a bug in the planner."""


def check(observed: Observed, plan: Plan) -> Plan:
    """Returns the plan unchanged.

    Raises: PlanRefused.
    """
    written = [step.status for step in plan.steps if isinstance(step, WriteStatus)]
    if len(written) > 1:
        raise PlanRefused("the status is written twice")
    acts = [step for step in plan.steps if not isinstance(step, WriteStatus)]
    check_branch(observed, observed.status, written[0] if written else observed.status, acts)
    return plan


def check_branch(observed: Observed, stored: ClusterStatus, written: ClusterStatus, acts: Sequence[Step]) -> None:
    """Checks what one branch writes and does against what it has stored. Raises: PlanRefused."""
    if acts and grants_of(written) != grants_of(stored):
        raise PlanRefused("something is done in the plan that grants it")
    problem = _numbers_rise(stored, written) or _acts_on_what_is_stored(stored, acts)
    if problem := problem or _one_acceptor_restarts(observed, acts):
        raise PlanRefused(problem)


def grants_of(status: ClusterStatus) -> tuple[object, ...]:
    """The parts of a status that permit steps. A plan that changes one of them may do nothing else."""
    failover, restore = status.failover, status.restore
    # The end of the phase `fence` permits nothing: the proof that the old log is fenced comes from the safekeepers.
    is_restoring = restore is not None and restore.phase is not RestorePhase.FENCE
    return (
        (restore.branch, restore.phase, restore.upgrade) if restore is not None and is_restoring else None,
        tuple((state.branch, state.term) for state in status.kept),
        granted_in(status.branches),
        status.removing,
        status.identity,
        status.term,
        status.primary,
        status.computes,
        status.sleep,
        status.safekeepers,
        status.membership,
        tuple((shard.shard, shard.generation) for shard in status.owned_shards),
        status.shard_map_version,
        status.stored_map_version,
        status.resharding.phase if status.resharding else None,
        (failover.term, failover.target, failover.writer) if failover else None,
        failover is not None and failover.phase in (FailoverPhase.PROMOTE, FailoverPhase.SWITCH),
    )


def _numbers_rise(before: Grants, after: ClusterStatus) -> str:
    if before.identity != after.identity and before.bootstrap.log_created:
        return ""  # Another state has another log, with numbers of its own.
    if after.term < before.term:
        return f"the term falls from {before.term} to {after.term}"
    if before.membership and (after.membership is None or after.membership.generation < before.membership.generation):
        return "the membership's generation falls"
    if after.stored_map_version < before.stored_map_version:
        return "the stored shard map's version falls"
    generations = {shard.shard: shard.generation for shard in after.owned_shards}
    leaving = after.resharding.leaving if after.resharding else ()
    staying = [it for it in before.owned_shards if it.shard not in leaving and not is_retired(after, it.shard)]
    if any(generations.get(shard.shard, 0) < shard.generation for shard in staying):
        return "a shard's generation falls"
    return ""


def _acts_on_what_is_stored(stored: ClusterStatus, acts: Sequence[Step]) -> str:
    failover = stored.failover
    for step in acts:
        match step:
            case Fence() if step.identity != stored.identity:
                kept = {(state.branch, state.term, NOBODY) for state in stored.kept}
                if (step.identity.branch, step.term, step.writer) not in kept:
                    return f"{step.member} is told to fence the log of a state that is not kept with this term"
            case RemoveBranch():
                if step.branch not in stored.removing:
                    return f"{step.member} is told to remove a branch whose removal was not granted"
            case DeleteLog():
                if step.identity == stored.identity and any(it.name == step.member for it in stored.safekeepers):
                    return f"{step.member} is told to delete a log that it serves"
            case SetMain():
                restore = stored.restore
                if restore is None or (restore.phase, restore.branch) != (RestorePhase.COMMIT, step.branch):
                    return f"{step.member} is told of a main branch that was not granted"
            case Fence():
                granted = (failover.term, failover.writer) if failover else (stored.fenced_term, NOBODY)
                if (step.term, step.writer) != granted:
                    return f"{step.member} is fenced to a term that was not granted"
            case Grant():
                if stored.upgrade is not None:
                    return f"{step.member} is given a term whose commits the upgrade would lose"
                if failover is None or (step.member, step.term) != (failover.target, failover.term):
                    return f"{step.member} is given a term that was not granted to it"
                if failover.phase is not FailoverPhase.PROMOTE:
                    return f"{step.member} is given a term before a majority was fenced to it"
            case SetMembership() | CreateLog():
                if step.configuration != stored.membership:
                    return f"{step.member} is given members that were not granted"
            case PushShardMap():
                if step.version != stored.shard_map_version:
                    return f"{step.member} is given a shard map that was not granted"
            case ChangeShardMap():
                phase = stored.resharding.phase if stored.resharding else None
                if step.after >= stored.stored_map_version and phase is not _PHASE_OF[step.step]:
                    return f"{step.member} is sent a step of the shard map that was not granted"
            case ForgetShard():
                if not is_retired(stored, step.shard):
                    return f"{step.member} is told to forget a shard that is not retired"
            case _:
                pass
    return ""


def _one_acceptor_restarts(observed: Observed, acts: Sequence[Step]) -> str:
    restarted = [
        step.manifest.name
        for step in acts
        if isinstance(step, EnsureMember)
        # No other step stops a running process, also where the platform cannot tell whether one runs.
        and step.restarts
        and step.manifest.role is Role.SAFEKEEPER
        and (member := observed.members.get(step.manifest.name)) is not None
        and member.running
        # A member that cannot start has no vote, so its restart costs nothing.
        and not member.start_problem
        and member.revision != step.manifest.revision
    ]
    return f"{' and '.join(restarted)} restart at once" if len(restarted) > 1 else ""
