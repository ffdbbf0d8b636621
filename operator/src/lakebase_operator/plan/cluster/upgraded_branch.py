"""Makes a branch with a later major of PostgreSQL: the part that an upgrade and its rehearsal have in common.

A job writes the branch (`docs/internals/majors.md`). A lakebase runs one such job at a time, and never repeats a failed one.
"""

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch_model import ListedBranch, MakeBranch, ShareLayers, UpgradeJob
from lakebase_operator.plan.cluster.branch_point import Impossible, NotYet, make
from lakebase_operator.plan.cluster.extensions import wanted_preloads
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.model import JobState, RemoveJob, Result
from lakebase_operator.resources.preloads import start_settings
from lakebase_operator.resources.upgrade import UPGRADE_JOB, Conversion, with_cure


def make_upgraded(draft: Draft, step: MakeBranch, major: int) -> ListedBranch | Impossible | NotYet:
    """Like `make`, for a branch that is to have this major."""
    job = draft.observed.jobs.get(UPGRADE_JOB)
    if job is not None and job.key != step.branch:
        return NotYet("the job of another upgrade to end")
    if job is not None and job.state is JobState.FAILED:
        objection = draft.command.with_directory(with_cure(job.message.removeprefix("lakebase: "), major))
        return Impossible(objection or "its job has ended without a message")
    if job is not None and job.state is JobState.SUCCEEDED:
        # For a branch that is made, the page server only answers with the list.
        return make(draft, step)
    for shard in draft.stored.serving_shards:
        if not draft.is_done(share := ShareLayers(page_server(draft.name, shard.shard), step.lsn)):
            draft.do(share)
    if job is None:
        start = UpgradeJob(_conversion(draft, step, major))
        if refused := [it.message for it in draft.outcomes_of(start) if it.result is Result.REFUSED]:
            return Impossible(f"its job cannot start: {refused[-1]}")
        draft.do(start)
    return NotYet(
        f"its job, which has not begun: {job.message}" if job and job.message else "pg_upgrade to convert the catalogs"
    )


def remove_unwanted_job(draft: Draft, _log: Log) -> None:
    """Ends the job once no branch waits for it."""
    job, stored = draft.observed.jobs.get(UPGRADE_JOB), draft.stored
    if job is None or any((it.branch, it.state) == (job.key, BranchState.MAKING) for it in stored.branches):
        return
    if stored.restore is None or stored.restore.branch != job.key:
        draft.do(RemoveJob(UPGRADE_JOB))


def _conversion(draft: Draft, step: MakeBranch, major: int) -> Conversion:
    stored = draft.stored
    parameters = {name.lower(): value for name, value in draft.spec.postgres.parameters.items()}
    # The libraries of the old major: it is an objection if the new one lacks any.
    parameters |= dict(start_settings(wanted_preloads(draft)))
    return Conversion(
        parent=draft.identity,
        parent_shards=tuple(shard.shard for shard in stored.serving_shards),
        lsn=format_lsn(step.lsn),
        majors=(stored.postgres_major, major),
        parameters=tuple(sorted(parameters.items())),
        branch=step.branch,
        name=step.name,
        first_shard=step.shards[0].shard,
        shard_count=len(step.shards) if step.name else 0,
        at_ms=step.at_ms,
        expires_ms=step.expires_ms,
    )
