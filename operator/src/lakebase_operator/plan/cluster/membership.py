"""Changes the set of safekeepers: one member at a time, through a joint configuration, never at the cost of the quorum.

A lost disk is replaced by a new safekeeper with its own name and number. The order: grant and start the safekeeper; read its disk
identity; grant the joint configuration and set it on majorities of both sets; wait until the safekeeper has caught up; grant and
set the final configuration; remove the member that left.

A safekeeper that stays silent is replaced in the same way, by a *stand-in*. The silent one's node may come back, so the stand-in
must have a node of its own: otherwise two safekeepers would share a node from then on, and fail together.

A healthy safekeeper in a bad place is replaced in the same way, too; `spreading.py` decides when.

The log of a branch takes the same steps towards the members of the lakebase's log, after that one has changed.
"""

import re
from collections.abc import Collection

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.quantities import format_duration
from lakebase_operator.api.status import Condition, Configuration, ConfigurationMember, Grants, SafekeeperGrant
from lakebase_operator.naming import safekeeper
from lakebase_operator.plan.branch_model import DeleteLog
from lakebase_operator.plan.cluster.branch_list import is_removed
from lakebase_operator.plan.cluster.failing_safekeeper_disks import is_given_up
from lakebase_operator.plan.cluster.spreading import begin_move, makes_way
from lakebase_operator.plan.cluster.survival import most_crowded
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log, all_members, is_majority, registered_generations
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.core.set_back_disks import was_set_back
from lakebase_operator.plan.model import CreateLog, ObservedMember, RemoveMember, SetMembership
from lakebase_operator.plan.reports import LogReport, SafekeeperReport
from lakebase_operator.resources.site import Port, Role

CATCH_UP_LAG_MAX_BYTES = 16 << 20
"""A new member counts as caught up when it lacks at most one segment: the rest arrives within moments."""


def reconcile_membership(draft: Draft, log: Log) -> None:
    """Takes the next step of the membership change under way, or begins a change that is needed."""
    stored = draft.stored
    if stored.membership is None or not stored.bootstrap.log_created or stored.is_without_safekeepers:
        return
    # A majority of the old set is enough: a joint configuration must be reversible when the joining member's disk is lost.
    if log.configuration is None or not log.majority_of(_old_set(log.configuration), lambda _: True):
        draft.wait("safekeepers: adding or removing one waits until a majority of them answers")
        return
    # Membership changes need a writer that is not being replaced. Removing a former member does not.
    if held_by(draft, Work.CHANGE_SAFEKEEPERS) or (stored.is_fenced and is_change_due(draft)):
        return
    _set_configuration(draft, log, stored.membership)
    if stored.membership.new_members is not None:
        _finish_joint(draft, log, stored.membership)
        return
    present = stored.membership
    if not log.majority_of(present, lambda report: report.configuration.generation >= present.generation):
        # Safekeepers accept generations only in order, so they would refuse a further one that was granted now.
        draft.wait("safekeepers: they are being told of a change among them")
        return
    if draft.borrows:
        _follow_lender(draft, log, present)
        return
    _remove_former_members(draft, log, present)
    members = [grant for grant in stored.safekeepers if _is_in(present.members, grant)]
    lost = [grant for grant in members if _is_lost(draft, grant)]
    # Silent members are replaced later, since they may come back. One that was set back may be needed for their replacement.
    lost += [grant for grant in members if grant not in lost and _stays_away(draft, grant)]
    lost += [grant for grant in members if grant not in lost and was_set_back(draft, grant)]
    joining = [grant for grant in stored.safekeepers if not _is_listed(stored.membership, grant)]
    is_as_declared = not lost and len(present.members) == draft.spec.safekeepers.count
    if joining and joining[0].is_moving:
        if leaving := makes_way(draft, log, joining[0], is_in_the_way=not is_as_declared):
            _join(draft, log, stored.membership, joining[0], [leaving])
    elif joining:
        _join(draft, log, stored.membership, joining[0], lost)
    elif lost and len(present.members) > draft.spec.safekeepers.count:
        # Fewer safekeepers are declared, so this one gets no replacement.
        if _is_quorum_without(log, present, lost[0]):
            draft.grant(membership=_joint(draft, present, [lost[0].member]))
        else:
            draft.wait(f"safekeepers: {lost[0].name} is removed as soon as enough others work without it")
    elif lost:
        _begin_replacement(draft, log, stored.membership, lost[0])
    elif is_as_declared:
        begin_move(draft, log, _next_safekeeper(draft))
    else:
        _scale(draft, log, stored.membership)


def is_change_due(draft: Draft) -> bool:
    """Whether the members of the log are changing, or have to change."""
    stored, present = draft.stored, draft.stored.membership
    if present is None or present.new_members is not None:
        return True
    if any(_is_lost(draft, it) or _stays_away(draft, it) or was_set_back(draft, it) for it in stored.safekeepers):
        return True
    if draft.borrows:
        return bool(lent_safekeepers(draft)) and not has_lenders_members(stored, draft.lender)
    return not len(stored.safekeepers) == len(present.members) == draft.spec.safekeepers.count


def lent_safekeepers(draft: Draft) -> tuple[SafekeeperGrant, ...]:
    """The safekeepers on which a new log begins: the members of the lakebase's log, the old ones while those change."""
    lender = draft.lender
    members = lender.membership.members if lender.membership is not None else ()
    grants = (grant for grant in lender.safekeepers if _is_in(members, grant))
    return tuple(SafekeeperGrant(name=grant.name, member=grant.member, disk=grant.disk) for grant in grants)


def has_lenders_members(state: Grants, lender: Grants) -> bool:
    """Whether a log has the members of the lakebase's log, and is not changing them."""
    own, lent = state.membership, lender.membership
    if own is None or lent is None or own.new_members is not None:
        return False
    return {member.disk for member in own.members} == {member.disk for member in lent.members}


def ordinal_of(name: str) -> int:
    """The number at the end of a member's name."""
    found = re.search(r"([0-9]+)$", name)
    return int(found[1]) if found else 0


def _follow_lender(draft: Draft, log: Log, present: Configuration) -> None:
    """Grants a joint configuration one member closer to the lakebase's, and gives the log to members that never had it.

    A member that has lost only this log stays with the lakebase. It leaves this log, and then joins it again.
    A damaged copy is deleted in between, when the other members have committed without it.
    """
    stored, lent = draft.stored, lent_safekeepers(draft)
    damaged = {grant.disk for grant in lent if _has_damaged_log(draft, grant)}
    for grant in lent:
        report = draft.safekeeper(grant.name)
        if (
            grant.disk not in damaged
            and _is_in(present.members, grant)
            and report is not None
            and _has_lost_log(draft, report)
        ):
            # The safekeeper was away when the log was created. One that had the log and lost it refuses this step.
            _create_joining(draft, log, grant, present)
    refusals = (step for step, outcome in draft.outcomes(CreateLog) if outcome.word == "lost")
    lost = {step.disk for step in refusals if (step.identity, step.configuration) == (stored.identity, present)}
    lost |= damaged
    if not lent or (has_lenders_members(stored, draft.lender) and not lost):
        return
    joining = [grant for grant in lent if not _is_in(present.members, grant)][:1]
    disks = {grant.disk for grant in lent} - lost
    # A silent member leaves first: the others may be no quorum without one that answers.
    former = [grant for grant in stored.safekeepers if grant.disk not in disks]
    leaving = sorted(former, key=lambda grant: grant.disk in log.acceptors)[:1]
    if any(draft.safekeeper(grant.name) is None for grant in joining):
        draft.wait(f"safekeepers: waits for {joining[0].name} to answer")
    elif any(grant.disk in damaged for grant in joining):
        draft.do(DeleteLog(joining[0].name, draft.identity))
        draft.wait(f"safekeepers: {joining[0].name} deletes its damaged copy of the log, and then gets a new one")
    elif any(not _is_quorum_without(log, present, grant) for grant in leaving):
        draft.wait(f"safekeepers: {leaving[0].name} is removed as soon as enough others work without it")
    else:
        gone = [member.member for member in present.members if any(member.disk == grant.disk for grant in leaving)]
        joint = _joint(draft, present, gone, *joining)
        draft.grant(membership=joint, safekeepers=(*stored.safekeepers, *joining))


def _old_set(configuration: Configuration) -> Configuration:
    """The configuration without its `new_members`."""
    return configuration.but(new_members=None)


def _set_configuration(draft: Draft, log: Log, wanted: Configuration) -> None:
    """Sets the granted configuration on every member that has an older one, and creates the log on joining members."""
    for member in all_members(wanted):
        acceptor = log.acceptors.get(member.disk)
        grant = next((grant for grant in draft.stored.safekeepers if grant.disk == member.disk), None)
        if acceptor is not None:
            if acceptor.log.configuration.generation < wanted.generation:
                draft.do(SetMembership(acceptor.name, draft.identity, wanted))
        elif grant is not None and not _is_in(wanted.members, member):
            _create_joining(draft, log, grant, wanted)


def _create_joining(draft: Draft, log: Log, grant: SafekeeperGrant, joint: Configuration) -> None:
    """Creates an empty log with the original start position on a joining safekeeper. It fetches the WAL from the other members;
    if they have removed the oldest part, the writer moves the start of the new log forward.
    """
    donor = max(
        (acceptor.log for acceptor in log.acceptors.values()), key=lambda report: report.flush_lsn, default=None
    )
    report = draft.safekeeper(grant.name)
    if donor is None or report is None or report.disk != grant.disk:
        draft.wait(f"safekeepers: waits for {grant.name} to answer")
        return
    if not _has_lost_log(draft, report):
        return
    timeline, start_lsn = donor.timelines[0]
    draft.do(
        CreateLog(
            member=grant.name,
            disk=grant.disk,
            identity=draft.identity,
            configuration=joint,
            system_id=donor.system_id,
            segment_bytes=donor.segment_bytes,
            start_lsn=start_lsn,
            timeline=timeline,
            # The donor's value is from a later position: too high until the member has caught up, but never too low.
            max_full_xid=donor.max_full_xid,
            shards=tuple(sorted(registered_generations(log))),
            postgres_major=donor.postgres_major,
        )
    )


def _finish_joint(draft: Draft, log: Log, joint: Configuration) -> None:
    """Grants the final configuration once the new members and a majority of the new set have caught up, or reverts the change."""
    new_members = joint.new_members or ()
    added_grants = [grant for grant in draft.stored.safekeepers if not _is_in(joint.members, grant)]

    def is_set(report: LogReport) -> bool:
        return report.configuration.generation >= joint.generation

    # Safekeepers accept generations only in order: if they never had the joint one, they would refuse its successor for ever.
    is_known = log.majority_of(_old_set(joint), is_set)
    # If a safekeeper already has the final configuration, the status is old and the change must not be reverted. That safekeeper
    # may have formed a quorum with a silent one, and hold the last copy of some commits. The writer spreads that configuration.
    is_old = any(acceptor.log.configuration.generation > joint.generation for acceptor in log.acceptors.values())
    is_gone = any(
        is_disk_gone(draft, grant) or _stays_away(draft, grant) or _cannot_join(draft, grant) for grant in added_grants
    )
    lent = lent_safekeepers(draft) if draft.borrows else ()
    # The lakebase replaces a lost safekeeper at once, while the plan of a branch sees only its silence.
    is_gone = is_gone or (bool(lent) and any(grant.disk not in {it.disk for it in lent} for grant in added_grants))
    if is_known and is_gone and not is_old:
        # Silent members may have the final configuration, too. If they are a quorum of it, reverting would allow two writers.
        silent = {member.disk for member in new_members} - set(log.acceptors)
        if is_majority(joint.but(members=new_members, new_members=None), silent):
            draft.wait(
                "safekeepers: reverting the change waits for more of the new set to answer: they may have finished it"
            )
            return
        _leave_joint(draft, joint, joint.members)
        draft.event("MembershipGivenUp", "the new safekeeper was lost before it had caught up", warning=True)
        return
    if not log.majority_of(joint, is_set):
        draft.wait("safekeepers: the old and the new ones are being told of the change")
        return
    behind = {
        member.member
        for member in new_members
        if member.disk not in log.acceptors
        or log.commit_lsn - log.acceptors[member.disk].log.flush_lsn > CATCH_UP_LAG_MAX_BYTES
    }
    added = {member.member for member in new_members if not _is_in(joint.members, member)}
    ready = [member for member in new_members if member.member not in behind]
    if added & behind or 2 * len(ready) <= len(new_members):
        draft.wait(f"safekeepers: a new one (member {min(behind)}) is copying the WAL, before an old one can go")
        return
    _leave_joint(draft, joint, new_members)
    numbers = ", ".join(str(member.member) for member in new_members)
    draft.event("MembershipChanged", f"generation {joint.generation + 1}: members {numbers}")


def _leave_joint(draft: Draft, joint: Configuration, members: tuple[ConfigurationMember, ...]) -> None:
    """Grants the configuration that has only the new set, or only the old one."""
    remaining = tuple(grant for grant in draft.stored.safekeepers if _is_in(members, grant))
    draft.grant(membership=Configuration(generation=joint.generation + 1, members=members), safekeepers=remaining)


def _joint(draft: Draft, present: Configuration, leaving: Collection[int], *joining: SafekeeperGrant) -> Configuration:
    """The joint configuration that leads to a set without the members numbered `leaving`, and with `joining`."""
    staying = (member for member in present.members if member.member not in leaving)
    new_members = (*staying, *(as_member(draft, grant) for grant in joining))
    return Configuration(generation=present.generation + 1, members=present.members, new_members=new_members)


def _join(draft: Draft, log: Log, present: Configuration, grant: SafekeeperGrant, lost: list[SafekeeperGrant]) -> None:
    """Reads the new safekeeper's disk identity, then grants the joint configuration, which leaves out the first of `lost`."""
    leaving = lost[0] if lost else None
    if _is_needless(draft, log, present, grant, leaving):
        draft.grant(safekeepers=tuple(other for other in draft.stored.safekeepers if other != grant))
        return
    report = draft.safekeeper(grant.name)
    if report is None or report.member != grant.member:
        draft.wait(f"safekeepers: waits for {grant.name} to answer")
        return
    if leaving is None and len(present.members) >= draft.spec.safekeepers.count:
        # An earlier operator granted this safekeeper for a silent member, and this operator has not timed that silence yet.
        draft.wait(f"safekeepers: {grant.name} joins if the one that does not answer stays away")
        return
    if leaving is not None and not _is_quorum_without(log, present, leaving):
        draft.wait(f"safekeepers: replacing {leaving.name} waits for the others, since too few of them work without it")
        return
    named = grant.but(disk=report.disk)
    joint = _joint(draft, present, [leaving.member] if leaving else [], named)
    grants = tuple(named if other.name == grant.name else other for other in draft.stored.safekeepers)
    draft.grant(membership=joint, safekeepers=grants)


def _is_needless(
    draft: Draft, log: Log, present: Configuration, grant: SafekeeperGrant, leaving: SafekeeperGrant | None
) -> bool:
    """Whether the joining safekeeper is dropped again: fewer are declared now, or the member it was to replace is back.

    A stand-in that has not started is also dropped if that member is lost for good: a plain replacement needs no node of its own.
    """
    if len(present.members) > draft.spec.safekeepers.count:
        return True
    if leaving is None:
        return len(log.acceptors) == len(present.members) >= draft.spec.safekeepers.count
    return grant.is_stand_in and draft.safekeeper(grant.name) is None and _is_lost(draft, leaving)


def _begin_replacement(draft: Draft, log: Log, present: Configuration, lost: SafekeeperGrant) -> None:
    """Grants a new safekeeper in place of a lost, long-silent or set-back one, if the others are a quorum without that one."""
    if not _is_quorum_without(log, present, lost):
        draft.wait(f"safekeepers: replacing {lost.name} waits for the others, since too few of them work without it")
        return
    is_away = not _is_lost(draft, lost) and _stays_away(draft, lost)
    grant = _next_safekeeper(draft).but(is_stand_in=is_away)
    draft.grant(safekeepers=(*draft.stored.safekeepers, grant))
    silence = format_duration(draft.spec.safekeepers.replace_after)
    why = "lost its disk" if _is_lost(draft, lost) else "was set back to an earlier state"
    why = f"has not answered for {silence}" if is_away else why
    draft.event("SafekeeperLost", f"{lost.name} {why}: {grant.name} takes its place", warning=True)


def _scale(draft: Draft, log: Log, present: Configuration) -> None:
    """Grows or shrinks to the declared count, one member at a time and only while all answer. The worst placed leaves first."""
    wanted, count = draft.spec.safekeepers.count, len(present.members)
    if len(log.acceptors) < count:
        draft.wait("safekeepers: their number changes when all of them are healthy")
        return
    if wanted > count:
        draft.grant(safekeepers=(*draft.stored.safekeepers, _next_safekeeper(draft)))
        return
    draft.grant(membership=_joint(draft, present, [most_crowded(draft, draft.stored.safekeepers).member]))


def _remove_former_members(draft: Draft, log: Log, present: Configuration) -> None:
    """Deletes the safekeepers that have left, with their disks. Called once a majority has the configuration without them.

    Nothing downstream checks this step, so a safekeeper whose number or disk is still a member stays, whatever its name.
    """
    granted = {grant.name for grant in draft.stored.safekeepers}
    members = [*all_members(present), *all_members(log.configuration)]
    numbers, disks = {str(member.member) for member in members}, {member.disk for member in members}
    for name, member in sorted(draft.observed.members.items()):
        last = draft.observed.safekeepers.get(name)
        is_member = member.labels.get("member") in numbers or (
            last is not None and last.report is not None and last.report.disk in disks
        )
        if member.role is not Role.SAFEKEEPER or name in granted or is_member:
            continue
        if member.disk and _may_vote_elsewhere(draft, member):
            draft.wait(f"safekeepers: {name} stays while it has WAL that a branch or the undo of a restore needs")
        else:
            draft.do(RemoveMember(name, volume=True))


def _may_vote_elsewhere(draft: Draft, former: ObservedMember) -> bool:
    """Whether another log may have this safekeeper as a member. A kept log never changes its members."""
    stored, polled = draft.stored, draft.observed.safekeepers
    logs = [it for last in polled.values() if last.report for it in last.report.logs if it.identity != stored.identity]
    # The newest configuration counts: a former member may never hear that it has left a log.
    logs.sort(key=lambda report: report.configuration.generation)
    newest = {report.identity.branch: report.configuration for report in logs}
    voters = [all_members(configuration) for branch, configuration in newest.items() if not is_removed(draft, branch)]
    if any(str(member.member) == former.labels.get("member") for members in voters for member in members):
        return True
    made = (entry for entry in stored.branches if entry.state is BranchState.MADE)
    has_answered = former.name in polled and polled[former.name].report is not None
    return not has_answered and any(each.branch not in newest for each in (*stored.kept, *made))


def as_member(draft: Draft, grant: SafekeeperGrant) -> ConfigurationMember:
    """The entry of a configuration for a safekeeper whose disk is known."""
    address = draft.site.place(grant.name, Role.SAFEKEEPER).address(Port.APPEND)
    return ConfigurationMember(member=grant.member, disk=grant.disk, address=address)


def is_disk_gone(draft: Draft, grant: SafekeeperGrant) -> bool:
    """Whether the safekeeper's disk is gone for good: the platform has none, the report names another, or it keeps failing."""
    if not grant.disk:
        return False
    member = draft.observed.members.get(grant.name)
    if (member is not None and member.sighted and not member.disk) or is_given_up(draft, grant):
        return True
    report = draft.safekeeper(grant.name)
    return report is not None and report.disk != grant.disk


def _is_lost(draft: Draft, grant: SafekeeperGrant) -> bool:
    """Whether a member's copy of the log is gone: its disk is lost, or does not have the log."""
    report = draft.safekeeper(grant.name)
    return is_disk_gone(draft, grant) or (report is not None and _has_lost_log(draft, report))


def _stays_away(draft: Draft, grant: SafekeeperGrant) -> bool:
    """Whether the safekeeper has been silent for `spec.safekeepers.replaceAfter`."""
    last = draft.observed.safekeepers.get(grant.name)
    return last is not None and last.silent_ms >= draft.spec.safekeepers.replace_after


def _cannot_join(draft: Draft, grant: SafekeeperGrant) -> bool:
    """Whether the joining safekeeper had the log, and lost it or cannot read it. An empty log would undo its acknowledgements."""
    words = [outcome.word for step, outcome in draft.outcomes(CreateLog) if step.member == grant.name]
    return "lost" in words or "damaged" in words


def _has_lost_log(draft: Draft, report: SafekeeperReport) -> bool:
    identity = draft.stored.identity
    return not any(log.identity == identity for log in report.logs)


def _has_damaged_log(draft: Draft, grant: SafekeeperGrant) -> bool:
    report = draft.safekeeper(grant.name)
    return report is not None and any(identity == draft.stored.identity for identity, _ in report.damaged)


def _is_quorum_without(log: Log, present: Configuration, lost: SafekeeperGrant) -> bool:
    """Whether the answering members are a majority without the lost one."""
    return is_majority(present, set(log.acceptors) - {lost.disk})


def _next_safekeeper(draft: Draft) -> SafekeeperGrant:
    """A new safekeeper, with a name and a number above all that the status and the platform know."""
    stored = draft.stored
    members = all_members(stored.membership)
    numbers = [grant.member for grant in stored.safekeepers] + [member.member for member in members]
    ordinals = [ordinal_of(member.name) for member in draft.observed.members.values() if member.role is Role.SAFEKEEPER]
    number = max([*numbers, *(ordinal + 1 for ordinal in ordinals)], default=0) + 1
    return SafekeeperGrant(name=safekeeper(draft.name, number - 1), member=number)


def _is_listed(configuration: Configuration, grant: SafekeeperGrant) -> bool:
    return _is_in(all_members(configuration), grant)


def _is_in(members: tuple[ConfigurationMember, ...], grant: SafekeeperGrant | ConfigurationMember) -> bool:
    return any((member.member, member.disk) == (grant.member, grant.disk) for member in members)


def _progress(draft: Draft) -> Condition | None:
    is_joint = draft.stored.membership is not None and draft.stored.membership.new_members is not None
    return Condition.of("Progressing", True, "Membership", "a safekeeper is being replaced") if is_joint else None


MEMBERSHIP = Reporter(progress=_progress)
