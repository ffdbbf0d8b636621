"""Follows the branch list in object storage, which outranks the status: which state is main, and which branches are removed.

Data is removed in three steps. The status grants the removal; a page server takes the branch off the list; the safekeepers delete
each log that the list names as removed.
"""

from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch_model import BranchList, DeleteLog, RemoveBranch, SetDefaultLog
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.states import state_of
from lakebase_operator.plan.model import RemoveMember, Result

_NOT_REMOVABLE = ("is_main", "is_own")


def current_list(draft: Draft) -> BranchList | None:
    """The newest known list, if it names the status' state as main and nothing shows that it is out of date; otherwise None.

    The page server has to confirm it: a status from a backup may be as old as the list that an idle operator has kept.
    """
    found, stored = _newest_list(draft), draft.stored
    if found is None or draft.page_server(metadata_server(draft)).now is None:
        return None
    is_newest = found.version >= max(stored.branch_list_version, newest_main(draft)[0])
    return found if is_newest and found.main == draft.identity.branch else None


def is_removed(draft: Draft, branch: str) -> bool:
    """Whether a list says that the branch is removed. Any list will do, since a removal is final."""
    found = _newest_list(draft)
    return found is not None and branch in found.removed


def newest_main(draft: Draft) -> tuple[int, str]:
    """The version of the newest list that any page server has told of, and its main branch; (0, "") if there is none."""
    reports = [last.report for last in draft.whole.page_servers.values() if last.report is not None]
    found = [(report.branch_list_version, report.main_branch) for report in reports if report.branch_list_version]
    listed = _newest_list(draft)
    return max([(0, ""), *found, *([(listed.version, listed.main)] if listed and listed.version else [])])


def metadata_server(draft: Draft) -> str:
    """The name of the page server with hash 0, which answers for branches; empty while there are no shards."""
    shards = draft.stored.serving_shards
    return page_server(draft.name, shards[0].shard) if shards else ""


def remove_data(draft: Draft) -> None:
    """Takes the branches whose removal is granted off the list, one at a time."""
    stored, server = draft.stored, metadata_server(draft)
    for step, outcome in draft.outcomes(RemoveBranch):
        is_over = outcome.result is Result.DONE or outcome.word in _NOT_REMOVABLE
        if step.branch in stored.removing and is_over:
            draft.grant(removing=tuple(branch for branch in stored.removing if branch != step.branch))
            if isinstance(outcome.answer, BranchList) and outcome.answer is current_list(draft):
                draft.note(branch_list_version=outcome.answer.version)
            return
    if stored.removing and server:
        draft.do(RemoveBranch(server, stored.removing[0]))


def remove_remains(draft: Draft) -> None:
    """Deletes the logs of removed branches, and the members of all states that neither serve nor are being started."""
    stored, found = draft.stored, current_list(draft)
    if found is None:
        return
    for name, last in sorted(draft.observed.safekeepers.items()):
        if last.now is None:
            continue
        logs = [*(log.identity for log in last.now.logs), *(identity for identity, _ in last.now.damaged)]
        removed = [log for log in logs if log.cluster == draft.identity.cluster and log.branch in found.removed]
        if removed:
            draft.do(DeleteLog(name, removed[0], is_removed=True))
    restore = stored.restore
    needed = ("", draft.identity.branch, *((restore.branch, restore.from_branch) if restore else ()))
    for name in sorted(draft.whole.members):
        if state_of(draft.whole, name) not in needed:
            draft.do(RemoveMember(name, volume=True))


def keep_default_log(draft: Draft) -> None:
    """Leads followers that name no log to the lakebase's, from before a safekeeper has a second one."""
    stored = draft.stored
    if not (stored.branch_list_version or stored.branches or stored.restore):
        return
    for name, last in sorted(draft.observed.safekeepers.items()):
        report = last.now
        if report is None or not report.checks_branches or report.default_branch == draft.identity.branch:
            continue
        if any(log.identity == draft.identity for log in report.logs):
            draft.do(SetDefaultLog(name, draft.identity))


def _newest_list(draft: Draft) -> BranchList | None:
    answers = [applied.outcome.answer for applied in draft.whole.outcomes]
    found = [each for each in (*answers, draft.whole.branch_list) if isinstance(each, BranchList)]
    return max(found, key=lambda each: each.version, default=None)
