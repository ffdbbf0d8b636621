"""Runs one job of a standby or of a handover to its end."""

import re

from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.model import JobState, ObservedJob, RemoveJob, Result
from lakebase_operator.plan.operations.standby.step_types import StreamJob

JOB_MS_MAX = 300_000
"""After this time a look is begun anew, and a seal or a revival is given up."""


def engine_words(message: str) -> str:
    """A failed job's message without the engine's command, which the user has never typed."""
    return re.split(r"backup (?:list|stream): |(?<!\S)lakebase: ", message)[-1]


def follow_job(draft: Draft, name: str, step: StreamJob | None) -> ObservedJob | None:
    """Makes `step` the only run of this job, or with None removes the job. Returns the run once it has ended by itself."""
    job = draft.observed.jobs.get(name)
    if job is None:
        if step is not None:
            draft.do(step)
            for outcome in draft.outcomes_of(step):
                if outcome.result is Result.REFUSED:
                    draft.wait(f"the job {name} cannot be started: {outcome.message}")
        return None
    if step is None or job.key != step.key or job.is_interrupted or job.is_evicted:
        draft.do(RemoveJob(name))
        return None
    if job.state is JobState.RUNNING and job.message:
        draft.wait(f"the job {name} waits: {job.message}")
    return None if job.state is JobState.RUNNING else job
