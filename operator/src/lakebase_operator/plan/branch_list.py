"""Follows the branch list in object storage, which outranks the status: which state is main, and which branches are removed.

Data is removed in three steps. The status grants the removal; a page server takes the branch off the list; the safekeepers delete
each log that the list names as removed.
"""

from lakebase_operator.api.status import Bootstrap, Grants, Identity, RestorePhase
from lakebase_operator.naming import page_server
from lakebase_operator.plan.adopt import computes_of, request_to_skip
from lakebase_operator.plan.branch_model import BranchList, DeleteLog, RemoveBranch, SetDefaultLog
from lakebase_operator.plan.draft import Draft
from lakebase_operator.plan.model import RemoveMember, Result
from lakebase_operator.plan.quorum import Log
from lakebase_operator.plan.states import grants_in, state_of

_NOT_REMOVABLE = ("is_main", "is_own")


def current_list(draft: Draft) -> BranchList | None:
    """The newest known list, if it names the status' state as main and nothing shows that it is out of date; otherwise None.

    The page server has to confirm it: a status from a backup may be as old as the list that an idle operator has kept.
    """
    found, stored = _newest_list(draft), draft.stored
    last = draft.observed.page_servers.get(metadata_server(draft))
    if found is None or stored.identity is None or last is None or last.now is None:
        return None
    is_newest = found.version >= max(stored.branch_list_version, newest_main(draft)[0])
    return found if is_newest and found.main == stored.identity.branch else None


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


def adopt_main(draft: Draft, log: Log) -> None:
    """Gives up a status whose state is not main any more, as after a restore of the status from a backup.

    The other recipes then rebuild the status of the main state, as they do for one that was lost.
    """
    del log  # It is the log of the status' state.
    stored, description = draft.stored, draft.whole.description
    if draft.observed.host is not None or stored.identity is None or not stored.bootstrap.log_created:
        return
    version, main = newest_main(draft)
    if not version and description is not None and description.identity.cluster == stored.identity.cluster:
        version, main = stored.branch_list_version, description.identity.branch
    elif version <= stored.branch_list_version:
        return
    restore = stored.restore
    is_expected = restore is not None and restore.phase is RestorePhase.COMMIT and restore.branch == main
    if main == stored.identity.branch or is_expected:
        return
    adopted = Grants(
        identity=Identity(cluster=stored.identity.cluster, branch=main),
        bootstrap=Bootstrap(log_created=True),
        safekeepers=stored.safekeepers,
        computes=computes_of(draft, main),
    )
    draft.grant(
        **grants_in(adopted),
        branch_list_version=version,
        restore=None,
        removing=tuple(branch for branch in stored.removing if branch != main),
        kept=tuple(state for state in stored.kept if state.branch != main),
        last_request=request_to_skip(draft),
    )
    text = f"object storage has {main} as the main branch; the status said {stored.identity.branch}"
    draft.event("MainFromObjectStorage", text, warning=True)


def drop_outdated_restore(draft: Draft, log: Log) -> None:
    """Forgets the restore in a status that is behind the log. It may have been done and undone, and must not be repeated."""
    stored, restore = draft.stored, draft.stored.restore
    if restore is None or restore.phase is RestorePhase.FENCE or log.term <= stored.term:
        return
    if newest_main(draft)[1] != restore.branch:
        draft.grant(restore=None)
        text = f"the status is older than the log, so it does not go on to the state {restore.branch}"
        draft.event("RestoreDropped", text, warning=True)


def remove_data(draft: Draft) -> None:
    """Takes the branches whose removal is granted off the list, one at a time."""
    stored, server = draft.stored, metadata_server(draft)
    for applied in draft.outcomes(RemoveBranch):
        step, outcome = applied.step, applied.outcome
        is_over = outcome.result is Result.DONE or outcome.word in _NOT_REMOVABLE
        if isinstance(step, RemoveBranch) and step.branch in stored.removing and is_over:
            draft.grant(removing=tuple(branch for branch in stored.removing if branch != step.branch))
            if isinstance(outcome.answer, BranchList) and outcome.answer is current_list(draft):
                draft.note(branch_list_version=outcome.answer.version)
            return
    if stored.removing and server:
        draft.do(RemoveBranch(server, stored.removing[0]))


def remove_remains(draft: Draft) -> None:
    """Deletes the logs of removed branches, and the members of all states that neither serve nor are being started."""
    stored, found = draft.stored, current_list(draft)
    if stored.identity is None or found is None:
        return
    for name, last in sorted(draft.observed.safekeepers.items()):
        if last.now is None:
            continue
        logs = [*(log.identity for log in last.now.logs), *(identity for identity, _ in last.now.damaged)]
        removed = [log for log in logs if log.cluster == stored.identity.cluster and log.branch in found.removed]
        if removed:
            draft.do(DeleteLog(name, removed[0]))
    restore = stored.restore
    needed = ("", stored.identity.branch, *((restore.branch, restore.from_branch) if restore else ()))
    for name in sorted(draft.whole.members):
        if state_of(draft.whole, name) not in needed:
            draft.do(RemoveMember(name, volume=True))


def keep_default_log(draft: Draft) -> None:
    """Leads followers that name no log to the lakebase's, from before a safekeeper has a second one."""
    stored = draft.stored
    if stored.identity is None or not (stored.branch_list_version or stored.branches or stored.restore):
        return
    for name, last in sorted(draft.observed.safekeepers.items()):
        report = last.now
        if report is None or not report.checks_branches or report.default_branch == stored.identity.branch:
            continue
        if any(log.identity == stored.identity for log in report.logs):
            draft.do(SetDefaultLog(name, stored.identity))


def _newest_list(draft: Draft) -> BranchList | None:
    answers = [applied.outcome.answer for applied in draft.whole.outcomes]
    found = [each for each in (*answers, draft.whole.branch_list) if isinstance(each, BranchList)]
    return max(found, key=lambda each: each.version, default=None)
