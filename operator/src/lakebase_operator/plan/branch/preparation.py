"""Prepares a branch, the successor of a restore, or a lakebase that was restored from a backup, for its clients.

If something must not happen before the operator's statements have run, PostgreSQL first starts *sealed*: it admits only the
operator, and runs neither subscriptions nor scheduled jobs. Leaving that costs a restart, so other databases start as usual.
"""

from lakebase_operator.api.branch_status import RestoreKind
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.naming import KEEPS_JOBS, KEEPS_PASSWORDS, KEEPS_SERVERS
from lakebase_operator.plan.branch.roles import awaits_entries
from lakebase_operator.plan.branch_model import FirstStart, StartKind
from lakebase_operator.plan.cluster.extensions import installed_schedulers, wanted_preloads
from lakebase_operator.plan.core.computes import is_primary
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.resources.held_jobs import NO_WORKERS, has_scheduled_jobs


def first_start(draft: Draft) -> FirstStart | None:
    """What DeclareDatabase has to prepare; None in a lakebase that was not made of another state, or is declared already."""
    identity, lender = draft.identity, draft.lender
    if not draft.needs_preparation or draft.stored.bootstrap.declared:
        return None
    if draft.kind is Kind.MAIN and draft.spec.standby is not None:
        return FirstStart(StartKind.PROMOTION, identity.branch, keeps_subscriptions=_has_lost_nothing(draft))
    if draft.kind is not Kind.SUCCESSOR or lender.restore is None:
        roles = tuple(role.name for role in draft.spec.roles if role.password_secret is not None)
        is_from_backup = draft.spec.bootstrap.restore is not None
        # A lakebase that was restored from a backup has no host: it takes its original's place.
        host = draft.observed.host
        return FirstStart(
            StartKind.BRANCH,
            identity.branch,
            without_password=roles,
            is_from_backup=is_from_backup,
            keeps_passwords=host is None or KEEPS_PASSWORDS in host.declared.keeps,
            keeps_jobs=_keeps_jobs(draft),
            keeps_servers=host is None or KEEPS_SERVERS in host.declared.keeps,
        )
    if lender.upgrade is not None:
        return FirstStart(StartKind.UPGRADE, identity.branch)
    last = draft.whole.computes.get(lender.primary)
    primary = lender.primary if last is not None and is_primary(last.now, lender.term) else ""
    if lender.restore.kind is RestoreKind.RESTORE:
        return FirstStart(StartKind.RESTORE, identity.branch, primary)
    slots = next((state.slots for state in lender.kept if state.branch == identity.branch), None)
    return FirstStart(StartKind.UNDO, identity.branch, primary, kept_slots=slots or ())


def is_sealed(draft: Draft) -> bool:
    """Whether computes are to run sealed."""
    host, restore = draft.observed.host, draft.lender.restore
    if draft.kind is Kind.SUCCESSOR and restore is not None and restore.upgrade is not None:
        # Until it is main, it may be given up: a publisher must not hear that it has applied a change. And logical slots
        # would miss what a job writes before they are created again.
        return restore.has_subscriptions or has_jobs(draft) or bool(draft.lender.slots)
    if draft.kind is Kind.SUCCESSOR and has_jobs(draft):
        # Until it is main, the same jobs run in the present state.
        return True
    if not draft.needs_preparation or draft.stored.bootstrap.declared:
        return False
    if not draft.borrows:
        # Nothing says whether a backup has subscriptions, and the owner still has the original's password.
        return not _has_lost_nothing(draft)
    if host is None:
        if restore is None or restore.kind is RestoreKind.RESTORE:
            return restore is not None and restore.has_subscriptions
        return all(state.has_subscriptions for state in draft.lender.kept if state.branch == restore.branch)
    has_subscriptions = host.entry is None or host.entry.has_subscriptions
    return has_subscriptions or bool(host.declared.on_create_sql) or has_jobs(draft)


def is_closed(draft: Draft) -> bool:
    """Whether computes admit only the operator, because the roles still have the passwords of the parent, or of the past."""
    host = draft.observed.host
    keeps_passwords = host is not None and KEEPS_PASSWORDS in host.declared.keeps
    return draft.borrows and not draft.stored.bootstrap.declared and not keeps_passwords


def has_jobs(draft: Draft) -> bool:
    """Whether PostgreSQL may load a scheduler that only a seal holds back."""
    return not _keeps_jobs(draft) and has_scheduled_jobs(
        draft.spec, wanted_preloads(draft), installed_schedulers(draft)
    )


def _keeps_jobs(draft: Draft) -> bool:
    host, parameters = draft.observed.host, draft.spec.postgres.parameters
    return host is not None and KEEPS_JOBS in host.declared.keeps and NO_WORKERS.items() <= parameters.items()


def _has_lost_nothing(draft: Draft) -> bool:
    return draft.stored.standby is not None and draft.stored.standby.has_lost_nothing


def holds_jobs(draft: Draft) -> bool:
    """Whether this is a branch whose scheduled jobs are not inactive yet, or a restored state that is not main yet."""
    return draft.kind is Kind.SUCCESSOR or (draft.observed.host is not None and not draft.stored.bootstrap.declared)


def note_prepared(draft: Draft, _log: Log) -> None:
    """Notes that clients may connect, once the statements have run and the primary is open. Call it after `roll_out`."""
    stored = draft.stored
    if not draft.is_unprepared or not stored.bootstrap.declared or awaits_entries(draft):
        return
    member = draft.observed.members.get(stored.primary)
    is_current = member is not None and member.running and not member.leaving and stored.primary not in draft.outdated
    report, host = draft.compute(stored.primary), draft.observed.host
    if not is_current or stored.primary in draft.unwritten or report is None or not is_primary(report, stored.term):
        return
    state = draft.status.bootstrap.but(is_prepared=True)
    if host is not None and (host.declared.on_create_sql or stored.bootstrap.has_run_statements):
        lsn = max(report.commit_lsn, report.end_of_log or report.commit_lsn)
        state = state.but(prepared_lsn=format_lsn(lsn), prepared_ms=draft.observed.now_ms)
    draft.note(bootstrap=state)
