"""The *ledger*: the database's own record of the declared entries that were carried out in it, and what follows from that.

It goes wherever the data goes, unlike the status: into restored states, backups and standbys. Like the records of restores, it
is JSON in a setting of `template0`, which only a superuser can change, and no dump has (`docs/formats/ledger.md`).
"""

import logging
from collections.abc import Iterable
from enum import Enum, auto

import psycopg
from psycopg.sql import SQL, Identifier
from pydantic import BaseModel, ValidationError

from lakebase_operator.api.roles import DeclaredDatabase, Ensure, Inheritance
from lakebase_operator.plan.roles_model import Entry, form_of, label
from lakebase_operator.postgres.connection import Connection

_log = logging.getLogger("lakebase.operator")

_SETTING = "lakebase.entries"
_NOTES_MAX = 1000
"""A lakebase has at most 300 entries at a time. Beyond this number, the notes of those that it had longest ago are dropped."""
_READ = """
SELECT option_value FROM pg_db_role_setting JOIN pg_database ON oid = setdatabase, pg_options_to_table(setconfig)
WHERE datname = 'template0' AND setrole = 0 AND option_name = %s
"""


class Treatment(Enum):
    """How much of an entry is applied. A password is set in any case, unless the planner says otherwise."""

    ALL = auto()
    NO_DROPS = auto()
    """No database, schema or extension is dropped: a restore may be meant to bring it back."""
    ADD = auto()
    """What is missing is created, and the rest is only compared."""
    COMPARE = auto()
    NOTHING = auto()
    """It was carried out in this data, so later changes with SQL stay."""


class _Note(BaseModel, defer_build=True):
    form: str = ""
    """`form_of` the entry that was carried out last."""
    is_foreign: bool = False
    """The present status may never have seen that entry. If it turns up, the manifest only catches up with the data."""
    dropped: tuple[str, ...] = ()
    """Its schemas and extensions with `ensure: absent`."""
    withheld: str = ""
    """`form_of` an inherited entry that was not carried out, and never will be."""
    differences: tuple[str, ...] = ()
    """`Withheld.differences` of that entry."""


class Ledger(BaseModel, defer_build=True):
    """A note for each entry, by `label`."""

    notes: dict[str, _Note] = {}
    serial: int = 0
    """Counts the changes."""
    begun_in: str = ""
    """The UUID of the state that has started the ledger of older data, and may not have noted all its entries yet."""

    def follow_status(self, serial: int, in_force: Iterable[Entry]) -> None:
        """Takes in what the status knows: the serial of its last reply, and the entries that it has carried out."""
        if serial != self.serial:
            self.notes = {name: note.model_copy(update={"is_foreign": True}) for name, note in self.notes.items()}
        for entry in in_force:
            if self.notes.get(label(entry), _Note(form=form_of(entry))).form == form_of(entry):
                self.note_done(entry)

    def treatment(self, entry: Entry, inherited: Inheritance | None, branch: str) -> Treatment:
        """Decides what to do with an entry in the state `branch`."""
        form, note = form_of(entry), self.notes.get(label(entry), _Note())
        if not form:
            return Treatment.ALL
        if inherited is Inheritance.DONE or (inherited is not None and form == note.form):
            return Treatment.NOTHING
        if form == note.withheld or (form == note.form and note.is_foreign) or inherited is Inheritance.KEPT:
            return Treatment.COMPARE
        if inherited is None:
            return Treatment.ALL
        # Without a complete ledger, the entry may have been carried out long before the moment of this data.
        return Treatment.ADD if inherited is Inheritance.FOUND and self.begun_in == branch else Treatment.NO_DROPS

    def only_catches_up(self, entry: Entry, differences: tuple[str, ...]) -> bool:
        """Whether a withheld entry was changed into the one that this data has carried out, and that change is in force.

        Its differences then come from SQL, and need no report. But a difference in a key that the change has touched does:
        the user may have meant that change, and have arrived at the earlier entry by chance.
        """
        note = self.notes.get(label(entry), _Note())
        is_back = note.form == form_of(entry) != note.withheld
        return is_back and bool(differences) and set(differences) <= set(note.differences)

    def without_old_drops(self, entry: DeclaredDatabase) -> DeclaredDatabase:
        """Returns the entry without the drops that an earlier form of it has carried out."""
        done = self.notes.get(label(entry), _Note()).dropped
        kept = {
            kind: tuple(it for it in parts if it.ensure is Ensure.PRESENT or f"{kind} {it.name}" not in done)
            for kind, parts in (("schemas", entry.schemas), ("extensions", entry.extensions))
        }
        return entry.model_copy(update=kept)

    def note_done(self, entry: Entry) -> None:
        """Notes that the entry was carried out."""
        self._put(entry, _Note(form=form_of(entry), dropped=_drops(entry)))

    def note_compared(self, entry: Entry, *, is_same: bool, differences: tuple[str, ...] = ()) -> None:
        """Notes that the entry was not applied. The form that was carried out stays known, since it may be declared again."""
        note = self.notes.get(label(entry), _Note())
        if is_same and note.form in ("", form_of(entry)):
            self.note_done(entry)
        else:
            self._put(entry, note.model_copy(update={"withheld": form_of(entry), "differences": differences}))

    def _put(self, entry: Entry, note: _Note) -> None:
        if self.notes.get(label(entry)) != note:
            others = [it for it in self.notes.items() if it[0] != label(entry)]
            self.notes = dict([*others, (label(entry), note)][-_NOTES_MAX:])


def read_ledger(connection: Connection, branch: str) -> Ledger:
    """Returns the ledger; a new one that begins in the state `branch` if the data has none."""
    if text := _read_setting(connection):
        try:
            return Ledger.model_validate_json(text)
        except ValidationError:
            _log.warning("the setting %s of template0 is damaged, and is written anew", _SETTING)
    return Ledger(begun_in=branch)


def write_ledger(connection: Connection, ledger: Ledger) -> None:
    """Replaces the ledger, and raises its serial, if it has changed."""
    if ledger.model_dump_json(exclude_defaults=True) != _read_setting(connection):
        ledger.serial += 1
        _write_setting(connection, ledger.model_dump_json(exclude_defaults=True))


def begin_ledger(connection: Connection) -> None:
    """Gives new data an empty ledger, which says that no entry has been carried out yet."""
    if not _read_setting(connection):
        _write_setting(connection, "{}")


def _read_setting(connection: Connection) -> str:
    row = connection.execute(_READ, [_SETTING]).fetchone()
    return "" if row is None else str(row[0])


def _write_setting(connection: Connection, value: str) -> None:
    try:
        connection.execute(SQL("ALTER DATABASE template0 SET {} = {}").format(Identifier(*_SETTING.split(".")), value))
    except psycopg.errors.InvalidCatalogName:
        # Imported data may lack it. That is as safe as the data of a release without a ledger.
        _log.warning("%s is not recorded, since there is no database template0", _SETTING)


def _drops(entry: Entry) -> tuple[str, ...]:
    if not isinstance(entry, DeclaredDatabase) or entry.ensure is Ensure.ABSENT:
        return ()
    kinds = (("schemas", entry.schemas), ("extensions", entry.extensions))
    return tuple(f"{kind} {it.name}" for kind, parts in kinds for it in parts if it.ensure is Ensure.ABSENT)
