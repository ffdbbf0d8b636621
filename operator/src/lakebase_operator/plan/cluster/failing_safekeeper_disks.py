"""Handles safekeepers whose disk fails: the process is restarted once, and if the disk fails again, the member is replaced.

After a failed write the disk's contents are unknown, so the log stays read-only until a new process has checked it. The
safekeeper has no vote meanwhile, so its restart need not wait for its turn, and may restore the quorum. While the other
safekeepers are no quorum, no member can be replaced, and the safekeeper is restarted again and again.
"""

from lakebase_operator.api.status import SafekeeperGrant
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.restart_marks import marked
from lakebase_operator.resources.safekeeper import safekeeper

TRIAL_MS = 600_000
"""A disk that has worked for this long since the restart is trusted again: its next failure counts as the first."""
ANSWER_MS_MAX = 5_000
"""A failure reported by a process younger than this may be a late answer from the previous process."""
QUICK_ENDS_MAX = 5
"""A safekeeper that crashes at startup this many times after the restart cannot use its disk."""


def judge_disks(draft: Draft, log: Log) -> None:
    """Restarts a safekeeper whose disk failed, or clears `is_on_trial` if its disk has worked since; one per plan."""
    for grant in draft.stored.safekeepers:
        is_needed = is_given_up(draft, grant) and not log.majority_answers()
        if has_failed(draft, grant.name) and (is_needed or not grant.is_on_trial):
            _replace(draft, grant.but(restarts=grant.restarts + 1, is_on_trial=True))
            if not grant.is_on_trial:
                draft.event("DiskFailed", f"{grant.name}: a disk operation failed; it is restarted", warning=True)
            return
        if grant.is_on_trial and _has_served(draft, grant):
            _replace(draft, grant.but(is_on_trial=False))
            return


def has_failed(draft: Draft, name: str) -> bool:
    """Whether the safekeeper reports that a log of this lakebase is read-only because a disk operation failed."""
    report, identity = draft.safekeeper(name), draft.stored.identity
    logs = report.logs if report is not None else ()
    return identity is not None and any(log.failed and log.identity.cluster == identity.cluster for log in logs)


def is_given_up(draft: Draft, grant: SafekeeperGrant) -> bool:
    """Whether the disk failed again after the safekeeper's restart, or keeps the safekeeper from starting."""
    member = draft.observed.members.get(grant.name)
    if not grant.is_on_trial or member is None or draft.stored.identity is None:
        return False
    wanted = safekeeper(draft.name, draft.stored.identity, grant, draft.site, draft.spec.object_storage.kms_key)
    if member.revision != marked(draft, wanted).revision:
        return False  # The granted restart has not happened yet.
    return member.quick_ends >= QUICK_ENDS_MAX or (has_failed(draft, grant.name) and member.running_ms >= ANSWER_MS_MAX)


def _has_served(draft: Draft, grant: SafekeeperGrant) -> bool:
    member = draft.observed.members.get(grant.name)
    report = draft.safekeeper(grant.name)
    # Until the restart, the age is that of the process whose disk failed.
    is_old = member is not None and member.running_ms >= TRIAL_MS
    return report is not None and is_old and not has_failed(draft, grant.name)


def _replace(draft: Draft, changed: SafekeeperGrant) -> None:
    grants = draft.stored.safekeepers
    draft.grant(safekeepers=tuple(changed if grant.name == changed.name else grant for grant in grants))
