"""Marks the entries of a state that begins with existing data, so that old entries do not destroy what came after them.

Such a state has no records yet: it follows a promotion, a restore, an undo, an upgrade, or the loss of a status. The marks say
what the planner knows of each entry. The data itself says which entries it has seen (`postgres/declare/ledger.py`).
"""

from collections.abc import Callable, Iterable

from lakebase_operator.api.roles import EntryRecord, Inheritance
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.roles_model import Entry, Tenant, form_of, label

RecordBefore = Callable[[Entry], EntryRecord | None]
"""Returns the record of the state that a restore leaves, if that state has tried the entry in its present form."""


def first_records(
    draft: Draft, entries: Iterable[Entry], before: RecordBefore, version: Callable[[Entry, EntryRecord], str]
) -> dict[str, EntryRecord]:
    """Returns a pending record for each entry that is older than this state. version: of the entry's present password."""
    bootstrap = draft.stored.bootstrap
    if draft.kind is Kind.MAIN and bootstrap.import_attempts and not bootstrap.is_from_backup:
        # This status has made the data, so no entry was carried out yet.
        return {}
    records: dict[str, EntryRecord] = {}
    for entry in filter(form_of, entries):
        record, old = EntryRecord(entry=label(entry), inherited_form=form_of(entry)), before(entry)
        if draft.kind is Kind.MAIN:
            is_promoted = draft.spec.standby is not None and bootstrap.is_from_backup
            records[record.entry] = record.but(inherited=Inheritance.KEPT if is_promoted else Inheritance.FOUND)
        elif draft.lender.upgrade is None:
            is_recent = old is None or old.is_recent
            records[record.entry] = record.but(inherited=Inheritance.RECENT if is_recent else Inheritance.FOUND)
        elif old is not None:
            # An upgrade has all commits of the old state, but `pg_upgrade` leaves the ledger out.
            is_done = not old.problem and old.password_version == version(entry, old)
            unfinished = old.inherited if isinstance(entry, Tenant) else Inheritance.KEPT
            records[record.entry] = record.but(
                inherited=Inheritance.DONE if is_done else unfinished,
                is_recent=old.is_recent,
                password_version=old.password_version,
                keeps_password=old.keeps_password,
            )
    return records


def inheritance_of(entry: Entry, record: EntryRecord | None) -> Inheritance | None:
    """The mark of an entry. A change of the entry ends it: the user then asks for the new form."""
    return record.inherited if record is not None and record.inherited_form == form_of(entry) else None
