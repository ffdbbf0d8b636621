"""Keeps `status.branches` and object storage in line with the declared branches.

A branch's parent makes it. The lakebase, which is the host of all its branches, removes those that are deleted or have expired,
and lists them all for people. What a branch's own planner does: `branch/start_stop.py`.
"""

from collections.abc import Iterable, Iterator

from lakebase_operator.api.branch import BRANCHES_MAX
from lakebase_operator.api.branch_status import BranchEntry, BranchState
from lakebase_operator.api.point_in_time import Time, format_time, parse_moment
from lakebase_operator.api.quantities import format_lsn, parse_lsn
from lakebase_operator.plan.branch_model import BranchList, DeclaredBranch, ListedBranch, MakeBranch
from lakebase_operator.plan.cluster.branch_list import (
    current_list,
    keep_default_log,
    metadata_server,
    newest_main,
    remove_data,
    remove_remains,
)
from lakebase_operator.plan.cluster.branch_point import (
    Impossible,
    NotYet,
    committed_now,
    even_shards,
    find_moment,
    make,
    obstacle,
    time_of,
)
from lakebase_operator.plan.cluster.left_moments import done
from lakebase_operator.plan.cluster.upgraded_branch import make_upgraded
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.storage_costs import steady_size

ENDED = (BranchState.REFUSED, BranchState.EXPIRED)


def keep_branches(draft: Draft, log: Log) -> None:
    """Removes, lists and makes branches. Nothing is removed or made while the declared branches are unknown."""
    declared = draft.observed.declared_branches
    remove_data(draft)
    if not draft.granted and draft.kind is Kind.MAIN:
        remove_remains(draft)
        keep_default_log(draft)
    if draft.granted or declared is None:
        return
    is_host = draft.kind is Kind.MAIN
    entries = _within_limit(draft, _of_host(draft, declared), declared) if is_host else _of_parent(draft, declared)
    _store(draft, entries)
    if not draft.granted:
        _store(draft, _make_children(draft, log, declared))


def _store(draft: Draft, found: Iterable[BranchEntry]) -> None:
    """Puts the entries into the status, and grants the removal of the branches that have ended or are left out."""
    stored = draft.stored
    entries = tuple(sorted(found, key=lambda entry: (entry.name, entry.branch)))
    before = {entry.branch: entry for entry in stored.branches}
    after = {entry.branch: entry for entry in entries}
    ended = [
        it for it in entries if it.state in ENDED and (it.branch not in before or before[it.branch].state not in ENDED)
    ]
    # An unclaimed entry is left out when the list has lost it. A parent leaves out what the host has taken over.
    is_removed = draft.kind is Kind.MAIN
    deleted = [
        entry
        for entry in stored.branches
        if is_removed and entry.branch not in after and entry.state not in (*ENDED, BranchState.UNCLAIMED)
    ]
    for entry in ended:
        draft.event(
            f"Branch{entry.state.value}", f"{entry.name}: {entry.problem}", warning=entry.state is BranchState.REFUSED
        )
    for entry in deleted:
        draft.event("BranchDeleted", f"{entry.name}: its data is removed, but for what other branches need")
    for entry in entries:
        if (
            entry.state is BranchState.MADE
            and entry.branch in before
            and before[entry.branch].state is BranchState.MAKING
        ):
            draft.event("BranchMade", f"{entry.name} begins at {entry.lsn}")
    draft.note(branches=entries)
    if granted_in(entries) != granted_in(stored.branches):
        draft.grant(removing=tuple(dict.fromkeys([*stored.removing, *(entry.branch for entry in (*ended, *deleted))])))


def granted_in(entries: Iterable[BranchEntry]) -> list[tuple[str, BranchState, str]]:
    """The parts of the entries that permit steps."""
    return [(entry.branch, entry.state, entry.lsn) for entry in entries]


# ---- the host ----


def _of_host(draft: Draft, declared: tuple[DeclaredBranch, ...]) -> Iterator[BranchEntry]:
    """An entry for each declared branch, and for each named branch in object storage that no manifest claims."""
    stored, found = draft.stored, current_list(draft)
    if found is not None:
        draft.note(branch_list_version=found.version)
    known = {(entry.name, entry.branch): entry for entry in stored.branches}
    claimed: set[str] = set()
    for branch in declared:
        entry = known.get((branch.name, branch.branch))
        if branch.is_lost:
            if entry is not None and (entry := _lost_entry(entry, found)) is not None:
                claimed.add(entry.branch)
                yield entry
        elif branch.mistake:
            # An unreadable manifest may have a wrong UUID, so it keeps whatever has its name.
            kept = [each for each in stored.branches if each.name == branch.name]
            claimed.update(each.branch for each in kept)
            yield from kept
        elif (entry := _declared_entry(draft, branch, entry, found, declared)) is not None:
            claimed.add(entry.branch)
            yield entry
    # A Branch from a backup has its UUID only in its status. If it loses that, it was not deleted, and its data stays.
    uids = {branch.uid for branch in declared if branch.uid}
    for entry in stored.branches:
        if entry.state is BranchState.MADE and entry.uid in uids and entry.branch not in claimed:
            claimed.add(entry.branch)
            yield _unclaimed(entry)
    if found is None:
        yield from (it for it in stored.branches if it.state is BranchState.UNCLAIMED and it.branch not in claimed)
        return
    for listed in found.branches:
        entry = known.get((listed.name, listed.branch))
        was_claimed = listed.branch in stored.removing or (
            entry is not None and entry.state is not BranchState.UNCLAIMED
        )
        if listed.name and listed.branch not in claimed and not was_claimed:
            parent = found.get(listed.parent)
            state, parent_name = BranchState.UNCLAIMED, parent.name if parent else ""
            new = BranchEntry(name=listed.name, branch=listed.branch, state=state, parent=parent_name)
            yield _as_listed(entry or new, listed)


def _lost_entry(entry: BranchEntry, found: BranchList | None) -> BranchEntry | None:
    """The entry of a branch whose manifest is lost; None if it has no data. A status from a backup may be older than the list."""
    if entry.state in ENDED:
        return None
    listed = found.get(entry.branch) if found is not None else None
    if entry.state is BranchState.MADE or (listed is not None and listed.is_made):
        return _unclaimed(entry)
    return entry if found is None else None


def _unclaimed(entry: BranchEntry) -> BranchEntry:
    return entry.but(state=BranchState.UNCLAIMED, uid="", expires_ms=0, problem="", failed_call=None)


def _within_limit(
    draft: Draft, found: Iterable[BranchEntry], declared: tuple[DeclaredBranch, ...]
) -> Iterator[BranchEntry]:
    """Refuses the new entries that are too many. No parent begins a branch before the host lists it, so one status decides."""
    entries = list(found)
    known = {*(it.branch for it in draft.stored.branches), *(it.branch for it in declared if it.exists)}
    new = [it for it in entries if it.state is BranchState.WAITING and it.branch not in known]
    room = BRANCHES_MAX - (sum(it.state not in ENDED for it in entries) - len(new))
    refused = {it.branch for it in new[max(0, room) :]}
    why = f"a lakebase has at most {BRANCHES_MAX} branches: delete one, and try again"
    return (_ended(it, BranchState.REFUSED, why) if it.branch in refused else it for it in entries)


def _declared_entry(
    draft: Draft,
    branch: DeclaredBranch,
    entry: BranchEntry | None,
    found: BranchList | None,
    declared: tuple[DeclaredBranch, ...],
) -> BranchEntry | None:
    """The entry of a declared branch; None if its manifest names a UUID that is not known under the branch's name."""
    listed = found.get(branch.branch) if found is not None else None
    is_removed = found is not None and branch.branch in found.removed
    if entry is None and branch.exists and not is_removed and (listed is None or listed.name != branch.name):
        return None
    entry = entry or BranchEntry(name=branch.name, branch=branch.branch, state=BranchState.WAITING)
    if entry.state in ENDED:
        return entry
    uid = "" if branch.uid == branch.branch else branch.uid
    entry = entry.but(uid=uid, parent=branch.parent, expires_ms=branch.expires_ms)
    if 0 < branch.expires_ms <= draft.observed.now_ms:
        text = f"it expired at {format_time(branch.expires_ms)}, and its data is gone: delete it, or make it anew"
        return _ended(entry, BranchState.EXPIRED, text)
    if is_removed and (branch.exists or entry.state is BranchState.MADE):
        return _ended(
            entry, BranchState.EXPIRED, "its data was removed from object storage: delete it, or make it anew"
        )
    if branch.refusal:
        return _ended(entry, BranchState.REFUSED, branch.refusal)
    if listed is not None and listed.is_made:
        return _made(entry, listed)
    if not branch.parent and not entry.parent_branch:
        entry = entry.but(parent_branch=_state_of_clients(draft))
    # A branch that has begun is made, whatever an older list says.
    if entry.state is not BranchState.WAITING or not branch.parent or branch.exists:
        return entry
    ended = {each.name for each in draft.stored.branches if each.state in ENDED}
    has_parent = branch.parent not in ended and any(each.name == branch.parent != branch.name for each in declared)
    if not has_parent and listed is not None:
        # Until a listed branch is made or removed, no layer of the lakebase is removed.
        return _ended(entry, BranchState.REFUSED, f"its parent {branch.parent} was deleted meanwhile: choose another")
    problem = "" if has_parent else f"its parent {branch.parent}: {draft.name} has no such branch, or it has expired"
    return entry.but(problem=problem, failed_call=None)


def _state_of_clients(draft: Draft) -> str:
    """The UUID of the state that clients have last used; empty during the bootstrap, in which the UUID may still change."""
    stored = draft.stored
    if stored.restore is not None:
        return stored.restore.from_branch
    return draft.identity.branch if stored.bootstrap.declared else ""


def _as_listed(entry: BranchEntry, listed: ListedBranch) -> BranchEntry:
    return entry.but(
        parent_branch=listed.parent,
        lsn=format_lsn(listed.lsn),
        at_ms=listed.at_ms,
        has_subscriptions=listed.has_subscriptions,
        alone_bytes=steady_size(entry.alone_bytes, listed.alone_bytes),
    )


def _made(entry: BranchEntry, listed: ListedBranch) -> BranchEntry:
    return _as_listed(entry, listed).but(state=BranchState.MADE, problem="", failed_call=None)


def _ended(entry: BranchEntry, state: BranchState, why: str) -> BranchEntry:
    return entry.but(state=state, problem=why, failed_call=None, alone_bytes=None)


# ---- the parent ----


def _of_parent(draft: Draft, declared: tuple[DeclaredBranch, ...]) -> Iterator[BranchEntry]:
    """An entry for each child of a branch that the host lists as waiting. So the host knows whatever is made."""
    waiting = {entry.branch for entry in draft.lender.branches if entry.state is BranchState.WAITING}
    known = {entry.branch: entry for entry in draft.stored.branches}
    for branch in declared:
        if branch.parent == draft.name != branch.name and branch.branch in waiting:
            new = BranchEntry(name=branch.name, branch=branch.branch, state=BranchState.WAITING, parent=branch.parent)
            yield known.get(branch.branch, new)


def _make_children(draft: Draft, log: Log, declared: tuple[DeclaredBranch, ...]) -> Iterator[BranchEntry]:
    """The entries after one step of each child. Page servers get one branch at a time to look up, and one to make."""
    own = "" if draft.kind is Kind.MAIN else draft.name
    children = {it.branch: it for it in declared if it.parent == own and not it.mistake and not it.exists}
    is_finding = is_making = False
    for entry in draft.status.branches:
        branch = children.get(entry.branch)
        if branch is not None and entry.state is BranchState.WAITING and not (branch.at and is_finding):
            is_finding = is_finding or bool(branch.at)
            yield _choose_position(draft, log, branch, entry)
        elif branch is not None and entry.state is BranchState.MAKING and (branch.major or not is_making):
            # Branches with a major wait for their job, and must not hold up the others.
            is_making = is_making or not branch.major
            yield _make(draft, branch, entry)
        else:
            yield entry


def _choose_position(draft: Draft, log: Log, branch: DeclaredBranch, entry: BranchEntry) -> BranchEntry:
    # Now and a position mean other commits in another state. A time does not: `find_moment` refuses one that a restore cut out.
    if entry.parent_branch in _upgraded_states(draft):
        entry = entry.but(parent_branch=draft.identity.branch)
    is_time = bool(branch.at) and isinstance(parse_moment(branch.at), Time)
    if not is_time and (_is_of_left_state(draft, entry) or _was_declared_in_left_state(draft, branch)):
        return _refused_after_restore(draft, entry)
    result = _major_refusal(draft, branch) or _host_obstacle(draft, branch) or obstacle(draft, log)
    result = result or (None if is_time else _unknown_restores(draft, branch)) or _position(draft, log, branch)
    if isinstance(result, Impossible | NotYet):
        return _held_up(entry, result)
    chosen = entry.but(state=BranchState.MAKING, parent_branch=draft.identity.branch, lsn=result[0], at_ms=result[1])
    return chosen.but(problem="", failed_call=None)


def _major_refusal(draft: Draft, branch: DeclaredBranch) -> Impossible | None:
    present = draft.stored.postgres_major
    if branch.major and (branch.at or branch.parent):
        return Impossible(
            "postgres.majorVersion is for a branch of the lakebase as of now: leave it out, or `at` and `parent`"
        )
    if 0 < branch.major < present:
        return Impossible(
            f"{draft.name} runs PostgreSQL {present}, and cannot go back to {branch.major}: leave postgres.majorVersion out, "
            "and name a moment before the upgrade in `at`"
        )
    return None


def _host_obstacle(draft: Draft, branch: DeclaredBranch) -> Impossible | NotYet | None:
    host = draft.lender
    others = [entry for entry in host.branches if entry.branch != branch.branch]
    for other in others:
        if other.name == branch.name and other.state is BranchState.UNCLAIMED:
            return Impossible(
                f"object storage has an unclaimed branch {branch.name}: choose another name, or take it up with "
                f"spec.id: {other.branch}"
            )
    return NotYet(why) if (why := held_by(draft, Work.MAKE_NAMED_BRANCH)) else None


def _position(draft: Draft, log: Log, branch: DeclaredBranch) -> tuple[str, int] | Impossible | NotYet:
    """The position at which a branch begins, and its time."""
    if not branch.at:
        lsn = committed_now(draft, log)
        return lsn if isinstance(lsn, Impossible | NotYet) else (format_lsn(lsn), draft.observed.now_ms)
    moment = parse_moment(branch.at)
    found = find_moment(draft, log, moment, branch.branch)
    if isinstance(found, Impossible | NotYet):
        return found
    state = draft.stored.bootstrap
    first = parse_lsn(state.prepared_lsn or "0/0")
    # A later time resolves to an earlier position if nothing was committed since.
    is_later = isinstance(moment, Time) and moment.unix_ms >= state.prepared_ms
    if found.lsn < first and not is_later:
        since = f"{state.prepared_lsn} or {format_time(state.prepared_ms + 999)}"
        return Impossible(f"the onCreateSQL of {draft.name} may not have run by then: name a moment from {since} on")
    return format_lsn(max(found.lsn, first)), time_of(moment, found)


def _make(draft: Draft, branch: DeclaredBranch, entry: BranchEntry) -> BranchEntry:
    if _is_of_left_state(draft, entry):
        return _refused_after_restore(draft, entry)
    step = MakeBranch(
        member=metadata_server(draft),
        branch=entry.branch,
        name=entry.name,
        lsn=parse_lsn(entry.lsn),
        at_ms=entry.at_ms,
        shards=even_shards(branch.shards),
        keeps_history=False,
        expires_ms=branch.expires_ms,
    )
    is_upgraded = branch.major > draft.stored.postgres_major
    result = make_upgraded(draft, step, branch.major) if is_upgraded else make(draft, step)
    return _made(entry, result) if isinstance(result, ListedBranch) else _held_up(entry, result)


def _held_up(entry: BranchEntry, result: Impossible | NotYet) -> BranchEntry:
    if isinstance(result, Impossible):
        return _ended(entry, BranchState.REFUSED, result.why)
    return entry.but(problem=result.why, failed_call=result.failed_call)


def _upgraded_states(draft: Draft) -> list[str]:
    """The state that the present one was upgraded from, if any. Every commit and position of it is in the present one, too."""
    stored, own = draft.stored, draft.identity.branch
    found = [it.from_branch for it in done(stored.restores)[:1] if it.upgraded_to and it.branch == own]
    restore = stored.restore
    return [restore.from_branch] if restore and restore.upgrade and restore.branch == own else found


def _is_of_left_state(draft: Draft, entry: BranchEntry) -> bool:
    return entry.parent_branch not in ("", draft.identity.branch)


def _was_declared_in_left_state(draft: Draft, branch: DeclaredBranch) -> bool:
    """Like `_is_of_left_state`, but by the manifest's age and the records of restores, which both outlive a status."""
    now_ms = draft.observed.now_ms
    # Kubernetes cuts `created_ms` to whole seconds, but there a restore returns two seconds after `left_ms` at the earliest.
    # A record from the future says only that the clock was set back.
    since = [
        it for it in done(draft.stored.restores) if 0 < branch.created_ms < it.left_ms and it.finished_ms <= now_ms
    ]
    return bool(since) and since[-1].from_branch not in (draft.identity.branch, *_upgraded_states(draft))


def _unknown_restores(draft: Draft, branch: DeclaredBranch) -> Impossible | NotYet | None:
    """Holds a branch of now or of a position back while the status may lack a restore since its declaration."""
    if not draft.stored.lacks_restores:
        return None
    if not draft.spec.fenced or not newest_main(draft)[0]:
        return NotYet("the primary to report earlier restores, since the operator's record of them was lost")
    why = f"the status was lost or out of date, and {draft.name} is fenced: name an LSN, or release it first"
    # No primary will tell, and a position must remain a way to the data.
    return None if branch.at else Impossible(why)


def _refused_after_restore(draft: Draft, entry: BranchEntry) -> BranchEntry:
    why = f"{draft.name} was restored before the branch was made: try again, or undo first for the earlier data"
    return _ended(entry, BranchState.REFUSED, why)
