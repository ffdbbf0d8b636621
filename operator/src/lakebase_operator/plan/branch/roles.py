"""Decides when declared roles and databases, and the roles of poolers and mirror, are applied. Knows no SQL and no password.

An entry is *pending* while the status has no record of its present form and password. The records belong to one state, so the
successor of a restore tries all entries before its first client, as far as `inherited_entries.py` permits. A failed entry is not
pending: it holds nothing up, and is tried again while there is a primary.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from lakebase_operator.api.extension_images import brings
from lakebase_operator.api.extension_needs import AUDIT
from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Ensure, EntryRecord, Inheritance
from lakebase_operator.api.status import Condition, Identity
from lakebase_operator.plan.branch.inherited_entries import first_records, inheritance_of
from lakebase_operator.plan.branch.lakehouse_report import mirror_report
from lakebase_operator.plan.branch.tenants import refusal_of, remade_labels, tenant_entries, undecided_labels
from lakebase_operator.plan.cluster.extensions import note_extensions, unconfirmed, wanted_preloads
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import is_leaving, is_primary, is_replica
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.roles_model import (
    NOT_INSTALLED,
    AuthorityNote,
    DeclareRoles,
    Entry,
    LakehouseRole,
    LeftOutNote,
    PoolerRole,
    RolesReply,
    RotatedRole,
    Tenant,
    TenantLogins,
    form_of,
    is_tenancy,
    label,
    secret_of,
)
from lakebase_operator.resources.lakehouse import mirrored_database
from lakebase_operator.resources.member_manifest import digest
from lakebase_operator.resources.preloads import LIBRARIES, database_digest, libraries_of
from lakebase_operator.resources.shipper import stream_store

RETRY_MS = (2000, 10_000, 30_000, 60_000, 300_000)
"""The pauses after an entry's failures in a row; the last one repeats. Each attempt costs a write of the status."""
_NAMED_MAX = 5
"""A message names this many entries. The status has the records of all."""
_DATABASE_PROBLEM_CHARACTERS = 900
"""Room for the list of available extensions, which has some 550 characters."""
_AUDITED_MAX = 100
"""The status names this many databases with pgaudit. One is enough to keep the library loaded."""
_POOLER = label(PoolerRole())
_FORMER_TENANTS = label(TenantLogins(()))


def keep_roles(draft: Draft, _log: Log) -> None:
    """Records what was applied, and has the primary apply the entries that are pending or due for another attempt."""
    stored = draft.stored
    if not stored.bootstrap.declared:
        note_extensions(draft, (), lambda _: False)
        if draft.status.bootstrap.declared:
            before, version = partial(_record_before, draft), partial(_password_version, draft)
            _note(draft, first_records(draft, _entries(draft), before, version))
        return
    _note_outcomes(draft)
    records, pending = _records(draft), pending_entries(draft)
    _note_audited(draft, pending)
    replies = (it.answer for _, it in draft.outcomes(DeclareRoles) if isinstance(it.answer, RolesReply))
    confirmed = {name for reply in replies for name in reply.confirmed}
    note_extensions(draft, confirmed, lambda it: label(it) not in pending and not records[label(it)].problem)
    waiting = _waiting_for_libraries(draft) | _waiting_for_images(draft)
    pending = [name for name in pending if name not in waiting]
    # A pending entry may be what a failed one lacks.
    again = {it.entry for it in records.values() if it.problem and (pending or _is_due(draft, it))}
    again = (again | remade_labels(draft, records)) - waiting
    # These would be refused for days. Without further failures, the next attempt follows the migration's end at once.
    again -= {label(DeclaredDatabase.model_construct(name=it.database)) for it in draft.status.migrations or ()}
    entries = tuple(
        _narrowed(draft.identity, entry, records.get(label(entry)))
        for entry in _entries(draft)
        if label(entry) in (*pending, *again)
    )
    report = draft.compute(stored.primary)
    serves = report is not None and is_primary(report, stored.term) and report.quorum
    in_force = tuple(it for it in _entries(draft) if _is_in_force(draft, it, records.get(label(it))))
    # An earlier release has carried out these entries, and has not noted them in the database.
    lacks_ledger = bool(in_force) and not draft.status.ledger_serial
    if (entries or lacks_ledger) and serves and not held_by(draft, Work.USE_PRIMARY):
        versions = {label(entry): _password_version(draft, entry, records.get(label(entry))) for entry in entries}
        keeping = frozenset(it.name for it in entries if _keeps_password(draft, it, records.get(label(it))))
        inherited = {label(it): mark for it in entries if (mark := _inheritance(draft, it, records.get(label(it))))}
        serial, failed = draft.status.ledger_serial, frozenset(it.entry for it in records.values() if it.failed_ms)
        asked = unconfirmed(draft) if draft.kind is Kind.MAIN else frozenset[str]()
        step = DeclareRoles(
            stored.primary, draft.identity, entries, versions, keeping, inherited, in_force, serial, failed, asked
        )
        ends_logins = any(isinstance(it, TenantLogins) for it in entries)
        draft.do(replace(step, replicas=_with_sessions(draft)) if ends_logins else step)
        # If the outcome is lost and the manifest is changed back, the old record must not pass for what PostgreSQL has.
        for entry in entries:
            if (name := label(entry)) in pending:
                records[name] = EntryRecord(
                    entry=name,
                    attributes_digest=_attributes_digest(draft.identity, entry)
                    if isinstance(entry, RotatedRole)
                    else "",
                    password_version=versions[name],
                    keeps_password=_is_among(entry, keeping),
                    inherited=inherited.get(name),
                    inherited_form=form_of(entry) if name in inherited else "",
                    is_recent=name in records and records[name].is_recent,
                    failed_ms=records[name].failed_ms if name in records else 0,
                )
    _note(draft, records)


def _with_sessions(draft: Draft) -> tuple[str, ...]:
    """The running computes that were replicas at their last report, or have not reported to this operator yet."""

    def may_serve(name: str) -> bool:
        member, last = draft.observed.members.get(name), draft.observed.computes.get(name)
        is_running = member is not None and member.running
        return is_running and (last is None or last.report is None or is_replica(last.report))

    stored = draft.stored
    return tuple(
        it.name for it in stored.computes if it.name != stored.primary and not it.is_spare and may_serve(it.name)
    )


def pending_entries(draft: Draft) -> list[str]:
    """The labels of the entries that were not tried in their present form. They need a primary."""
    records = _records(draft)

    def is_tried(entry: Entry) -> bool:
        record = records.get(label(entry))
        return (
            record is not None
            and record.digest == _digest(draft.status.identity, entry)
            and record.password_version == _password_version(draft, entry, record)
            and record.generation in (0, draft.observed.generation)
            and not _may_be_installed_by_now(draft, record)
        )

    return [label(entry) for entry in _entries(draft) if not is_tried(entry)]


def awaits_entries(draft: Draft) -> bool:
    """Whether a new state is to keep clients out for pending entries.

    Databases get one attempt, that which ends former logins: a tenant can make its own pending again as often as it likes.
    """
    pending = pending_entries(draft)
    answered = (step for step, outcome in draft.outcomes(DeclareRoles) if isinstance(outcome.answer, RolesReply))
    was_tried = _FORMER_TENANTS not in pending or any(_FORMER_TENANTS in map(label, it.entries) for it in answered)
    return not (was_tried and all(map(is_tenancy, pending)))


def needs_libraries(draft: Draft) -> bool:
    """Whether a pending entry has an extension whose library must be loaded at PostgreSQL's start."""
    return not _with_libraries(draft).isdisjoint(pending_entries(draft))


def _note_audited(draft: Draft, pending: list[str]) -> None:
    """Remembers where pgaudit is. Deleting or misspelling its entry leaves its event triggers, which fail without the library."""
    audited = set(draft.status.audited_databases or ())
    for database in (it for it in _entries(draft) if isinstance(it, DeclaredDatabase)):
        is_named = database.ensure is Ensure.ABSENT or any(it.name == AUDIT for it in database.extensions)
        if AUDIT in libraries_of(database):
            audited.add(database.name)
        elif is_named and label(database) not in pending and not _records(draft)[label(database)].problem:
            audited.discard(database.name)
    if (names := tuple(sorted(audited)[:_AUDITED_MAX]) or None) != draft.status.audited_databases:
        draft.note(audited_databases=names)


def _with_libraries(draft: Draft) -> set[str]:
    return {label(it) for it in _entries(draft) if isinstance(it, DeclaredDatabase) and libraries_of(it)}


def _waiting_for_libraries(draft: Draft) -> set[str]:
    """The labels of the entries that would fail, because the primary is yet to restart with their libraries."""
    wanted, report = wanted_preloads(draft).get(LIBRARIES), draft.compute(draft.stored.primary)
    if wanted is None or report is None or report.followed_settings is None:
        return set()
    # An agent that is about to restart may have read its new file already.
    is_loaded = report.followed_settings.get(LIBRARIES) == wanted and not is_leaving(draft, draft.stored.primary)
    return set() if is_loaded else _with_libraries(draft)


def _waiting_for_images(draft: Draft) -> set[str]:
    """The labels of the entries that might fail, because the primary is yet to restart with the image of an extension."""
    primary, fleet = draft.observed.members.get(draft.stored.primary), draft.observed.fleet
    images = [
        *fleet.withheld_extension_images,
        *(fleet.extension_images if primary and primary.lacks_extensions else ()),
    ]
    if not images:
        return set()
    databases = (it for it in _entries(draft) if isinstance(it, DeclaredDatabase))
    return {label(it) for it in databases if any(brings(images, each.name) for each in it.extensions)}


def has_pooler_role(draft: Draft) -> bool:
    """Whether poolers can look up passwords."""
    record = _records(draft).get(_POOLER)
    return record is not None and record.digest == _digest(draft.status.identity, PoolerRole()) and not record.problem


def _conditions(draft: Draft, _log: Log) -> list[Condition]:
    """The condition `RolesApplied`; none if nothing is declared. A Database has its own condition, until it is deleted."""
    pending = [it for it in pending_entries(draft) if not is_tenancy(it) and it != label(LeftOutNote())]
    records = _records(draft).values()
    own = [it for it in records if not is_tenancy(it.entry) or it.entry == _FORMER_TENANTS]
    failed = [f"{it.entry}: {it.problem}" for it in own if it.problem and it.entry not in pending]
    if all(is_tenancy(label(it)) for it in _entries(draft)) and not any(
        it.problem for it in own if is_tenancy(it.entry)
    ):
        return []
    reason, texts = ("EntryFailed", failed) if failed else ("EntryPending", pending) if pending else ("Applied", [])
    message = "; ".join(texts[:_NAMED_MAX]) + (f"; and {len(texts) - _NAMED_MAX} more" if texts[_NAMED_MAX:] else "")
    return [Condition(type="RolesApplied", status="False" if texts else "True", reason=reason, message=message)]


def _entries(draft: Draft) -> tuple[Entry, ...]:
    if draft.observed.host is not None:
        # A branch keeps the roles and databases that it began with.
        return ()
    declared: tuple[Entry, ...] = (*draft.spec.roles, *draft.spec.databases, *tenant_entries(draft))
    if (lake := draft.spec.lakehouse) is not None:
        written = digest(lake.model_dump_json(exclude_defaults=True))
        declared += (LakehouseRole(Ensure.PRESENT, mirrored_database(draft.spec, lake), written),)
        if (report := mirror_report(draft)) is not None and report.unsaved_left_out:
            declared += (LeftOutNote(report.unsaved_left_out),)
    elif label(LakehouseRole()) in _records(draft):
        declared += (LakehouseRole(),)
    declared += _authority_note(draft)
    if draft.spec.pooler is not None:
        return PoolerRole(), *declared
    return (PoolerRole(Ensure.ABSENT), *declared) if _POOLER in _records(draft) else declared


def _authority_note(draft: Draft) -> tuple[Entry, ...]:
    signer = draft.observed.certificates.signer
    if draft.spec.certificate_authority is None or stream_store(draft.spec) is None:
        return (AuthorityNote(),) if label(AuthorityNote()) in _records(draft) else ()
    return (AuthorityNote(Ensure.PRESENT, signer.root_key_id),) if signer and signer.root_key_id else ()


def _keeps_password(draft: Draft, entry: Entry, record: EntryRecord | None) -> bool:
    """Whether the Secret may be an outdated copy: it was there at a promotion, and has neither matched nor changed since."""
    if not isinstance(entry, DeclaredRole) or not secret_of(entry):
        return False
    if draft.kind is Kind.MAIN and draft.spec.standby is not None and draft.is_unprepared and not draft.stored.restore:
        return True
    if record is None or not record.keeps_password:
        return False
    return record.password_version in ("", _password_version(draft, entry, record))


def _record_before(draft: Draft, entry: Entry) -> EntryRecord | None:
    """The record of the state that serves, if that has tried the entry in its present form."""
    serving = draft.whole.status
    record = next((it for it in serving.entries or () if it.entry == label(entry)), None)
    return record if record is not None and record.digest == _digest(serving.identity, entry) else None


def _inheritance(draft: Draft, entry: Entry, record: EntryRecord | None) -> Inheritance | None:
    """Like `inheritance_of`. Also, a drop is not repeated because another key of its entry has changed."""
    is_drop = entry.ensure is Ensure.ABSENT and bool(form_of(entry))
    if is_drop and record is not None and record.attributes_digest == _attributes_digest(draft.identity, entry):
        return Inheritance.DONE
    return inheritance_of(entry, record)


def _is_in_force(draft: Draft, entry: Entry, record: EntryRecord | None) -> bool:
    if record is None or not form_of(entry):
        return False
    is_done = record.digest == _digest(draft.identity, entry) and not record.problem
    return is_done or record.attributes_digest == (_attributes_digest(draft.identity, entry) or None)


def _is_among(entry: Entry, roles: frozenset[str]) -> bool:
    return isinstance(entry, DeclaredRole) and entry.name in roles


def _narrowed(identity: Identity, entry: Entry, record: EntryRecord | None) -> Entry:
    """Returns the entry as a RotatedRole if all of it but the password is in force."""
    if record is None or not isinstance(entry, DeclaredRole) or not secret_of(entry):
        return entry
    # The records of earlier releases have only `digest`.
    is_unchanged = record.digest == _digest(identity, entry) and not record.problem
    if is_unchanged or record.attributes_digest == _attributes_digest(identity, entry):
        return RotatedRole.model_construct(None, **dict(entry))
    return entry


def _records(draft: Draft) -> dict[str, EntryRecord]:
    return {record.entry: record for record in draft.status.entries or ()}


def _note(draft: Draft, records: Mapping[str, EntryRecord]) -> None:
    """Puts the records of the entries that are still declared into the status."""
    names = [*map(label, _entries(draft)), *undecided_labels(draft)]
    # The order of Databases must not depend on which passwords are known: a new operator writes no status.
    names.sort(key=lambda name: name if is_tenancy(name) else "")
    kept = tuple(records[name] for name in names if name in records) or None
    if kept != draft.status.entries:
        draft.note(entries=kept)


def _note_outcomes(draft: Draft) -> None:
    records = _records(draft)
    for step, outcome in draft.outcomes(DeclareRoles):
        if not isinstance(reply := outcome.answer, RolesReply):
            draft.wait(f"roles and databases: {outcome.message[:MESSAGE_CHARACTERS]}")
            continue
        if reply.confirmed:
            continue
        draft.note(ledger_serial=reply.ledger_serial)
        for entry in step.entries:
            name = label(entry)
            before = records.pop(name, EntryRecord(entry=name))
            limit = _DATABASE_PROBLEM_CHARACTERS if isinstance(entry, DeclaredDatabase) else MESSAGE_CHARACTERS
            problem = draft.command.with_directory(reply.problems.get(name, ""))[:limit]
            if problem and not before.problem:
                draft.event("EntryFailed", f"{name}: {problem}", warning=True)
            has_attributes = not problem or isinstance(entry, RotatedRole)
            inherited = step.inherited.get(name)
            is_applied = inherited in (None, Inheritance.RECENT) and not isinstance(entry, RotatedRole)
            if problem or entry not in (PoolerRole(Ensure.ABSENT), LakehouseRole(), AuthorityNote()):
                records[name] = EntryRecord(
                    entry=name,
                    digest=_digest(step.identity, entry),
                    attributes_digest=_attributes_digest(step.identity, entry) if has_attributes else "",
                    generation=draft.observed.generation if problem else 0,
                    password_version=step.password_versions[name],
                    keeps_password=bool(problem) and _is_among(entry, step.keeps_passwords),
                    inherited=inherited if problem else None,
                    inherited_form=form_of(entry) if problem and inherited else "",
                    is_recent=before.is_recent or (is_applied and bool(form_of(entry))),
                    problem=problem,
                    failures=before.failures + 1 if problem else 0,
                    failed_ms=draft.observed.now_ms if problem else 0,
                )
    _note(draft, records)


def _may_be_installed_by_now(draft: Draft, record: EntryRecord) -> bool:
    """Whether an extension was missing before the last change of the writer, which may have brought another installation."""
    changes = draft.stored.failovers[:1]
    is_since = any(record.failed_ms < it.finished_ms <= draft.observed.now_ms for it in changes)
    return NOT_INSTALLED in record.problem and is_since


def _is_due(draft: Draft, record: EntryRecord) -> bool:
    if refusal_of(record):
        return False
    # A time in the future comes from another operator's clock.
    return abs(draft.observed.now_ms - record.failed_ms) >= RETRY_MS[min(record.failures, len(RETRY_MS)) - 1]


def _digest(identity: Identity | None, entry: Entry) -> str:
    # Without defaults, a key that a later release adds changes no digest, and so wakes no lakebase.
    match entry:
        case PoolerRole():
            text = entry.ensure
        case LakehouseRole():
            text = f"{entry.ensure} {entry.declaration}"
        case LeftOutNote():
            text = entry.text
        case Tenant():
            text = f"{entry.name} {entry.is_declared_name} {entry.namespace_max} {entry.connection_limit}"
        case TenantLogins():
            text = str(entry.kept)
        case AuthorityNote():
            text = entry.root_key_id
        case DeclaredDatabase():
            return database_digest(identity.branch if identity is not None else "", entry)
        case _:
            text = entry.model_dump_json(exclude_defaults=True)
    return digest(identity.branch if identity is not None else "", text)


def _attributes_digest(identity: Identity, entry: Entry) -> str:
    if entry.ensure is Ensure.ABSENT and form_of(entry):
        return digest(identity.branch, form_of(entry))
    is_role = isinstance(entry, DeclaredRole)
    return _digest(identity, entry.model_copy(update={"password_secret": None})) if is_role else ""


def _password_version(draft: Draft, entry: Entry, record: EntryRecord | None) -> str:
    """The observed version of the entry's password. Until the platform knows it, the password counts as unchanged."""
    if isinstance(entry, Tenant):
        return entry.version
    versions, secret = draft.observed.password_versions, secret_of(entry)
    if versions is None:
        return record.password_version if record is not None and secret else ""
    return versions.get(secret, "")


ROLES = Reporter(conditions=_conditions)
