"""What a preview or a revert reports, and its text."""

from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.sessions import as_hex, from_hex, readable
from lakebase_operator.cli.verbs.undo.steps import Steps
from lakebase_operator.platform.history.catalog import printable
from lakebase_operator.postgres.psql import Session

_LISTED_MAX = 1000
"""So many of a table's conflicts are in an outcome. After `--apply`, the view `conflicts` has all."""
_LISTED_CHARACTERS_MAX = 10_000
"""A longer row is cut there, and ends in three dots."""
_SHOWN_MAX, _SHOWN_CHARACTERS_MAX = 5, 100
"""The same for the text."""
_STAYS = "A revert does not undo DDL, sequence values, or data that later transactions derived from the wrong rows."


@dataclass(frozen=True)
class Conflict:
    """A row that cannot go back."""

    reason: str
    before: str | None
    after: str | None
    """The row before and after the mistake, as PostgreSQL writes a record. None: it did not exist."""


@dataclass(frozen=True)
class TableOutcome:
    """How many rows of a table can go back, or went back, and how many cannot."""

    table: str
    rows: int
    conflicts: int
    conflicting_rows: tuple[Conflict, ...] = ()
    """Up to 1,000 of them. Each reason comes once before any comes twice."""


@dataclass(frozen=True)
class Outcome:
    """The result of a preview or a revert."""

    transaction: int
    database: str
    tables: tuple[TableOutcome, ...]
    left_out: tuple[str, ...]
    """The tables of `--except`."""
    catalogs: tuple[str, ...]
    """The catalogs that the transaction has changed by DDL, which stays."""
    reverted_by: int | None = None
    """The transaction that took the rows back; None if nothing was changed."""
    statements: tuple[str, ...] = ()
    """What must be run after the revert, so that sequences do not hand out the numbers of restored rows."""

    @property
    def conflicts(self) -> int:
        """The number of rows that cannot go back."""
        return sum(table.conflicts for table in self.tables)


def read_outcome(live: Session, steps: Steps) -> TableOutcome:
    """Counts a table's steps, and reads its first conflicts."""
    (counts,) = live.run(f"SELECT count(*) - count(conflict), count(conflict) FROM {steps.name}")
    rows, stuck = map(int, counts.split("|"))
    texts = (as_hex(f"left({it}, {_LISTED_CHARACTERS_MAX + 1})") for it in ("conflict", "was", "became"))
    listed = live.run(f"""
        SELECT {", ".join(texts)} FROM {steps.name} JOIN (
          SELECT id, row_number() OVER (PARTITION BY conflict ORDER BY id) AS turn FROM {steps.name}
          WHERE conflict IS NOT NULL ORDER BY turn, id LIMIT {_LISTED_MAX}
        ) AS chosen USING (id) WHERE conflict IS NOT NULL ORDER BY turn, id
    """)
    fields = ([_cut(from_hex(it), _LISTED_CHARACTERS_MAX) for it in line.split("|")] for line in listed)
    conflicts = tuple(Conflict(reason, before or None, after or None) for reason, before, after in fields)
    return TableOutcome(readable(steps.table.name), rows, stuck, conflicts)


def outcome_text(outcome: Outcome, command: str, *, applies: bool) -> str:
    """command: the words that begin a `revert` on the same lakebase."""
    verb = "can go back" if outcome.reverted_by is None else "went back"
    where = f" (recovered_{outcome.transaction}.conflicts)" * applies
    lines = [f"Transaction {outcome.transaction} changed these tables of {printable(outcome.database.encode())}:"]
    for table in outcome.tables:
        stuck = f"; {table.conflicts:,} cannot, because of later changes{where}" * bool(table.conflicts)
        lines.append(f"  {table.table}: {table.rows:,} row{'s' * (table.rows != 1)} {verb}{stuck}")
        lines += (f"    {printable(_conflict_text(it).encode())}" for it in table.conflicting_rows[:_SHOWN_MAX])
        if table.conflicts > _SHOWN_MAX:
            lines.append(
                f"    and {table.conflicts - _SHOWN_MAX:,} more{f' (--json lists up to {_LISTED_MAX:,})' * (not applies)}"
            )
    if outcome.left_out:
        lines.append(f"Skipped because of --except: {', '.join(outcome.left_out)}.")
    if outcome.catalogs:
        lines.append(f"It also ran DDL, which changed {', '.join(outcome.catalogs)}.")
    lines.append(_STAYS)
    if outcome.reverted_by is not None:
        again = f"{command} {outcome.reverted_by}"
        lines.append(f"The revert was committed as transaction {outcome.reverted_by}. To undo it, run `{again}`.")
        if outcome.conflicts:
            lines.append(
                "Correct the skipped rows by hand. If only other rows are in the way, move those and run this again."
            )
    elif not applies and any(table.rows for table in outcome.tables):
        lines.append(f"Nothing was changed. To revert, add --apply{' --skip-conflicts' * bool(outcome.conflicts)}.")
    elif not applies:
        lines.append("Nothing was changed. No row is free of conflicts, so correct the rows by hand.")
    if outcome.statements:
        lines.append(
            "Restored rows have numbers that their sequences would hand out again. To prevent duplicate keys, run:"
        )
        lines += (f"  {statement}" for statement in outcome.statements)
    return "\n".join(lines)


def why_not_applied(outcome: Outcome) -> str:
    """Returns the error for an `--apply` that has changed nothing."""
    advice = "add --skip-conflicts to revert the other rows"
    if not any(it.rows for it in outcome.tables):
        advice = "no row is free of conflicts, so correct the rows by hand"
    return (
        "nothing was changed, because rows conflict with later changes "
        f"(see recovered_{outcome.transaction}.conflicts): {advice}"
    )


def _conflict_text(conflict: Conflict) -> str:
    before, after = (_cut(it or "", _SHOWN_CHARACTERS_MAX) for it in (conflict.before, conflict.after))
    row = f"{before} updated to {after}" if before and after else f"{before} deleted" if before else f"{after} inserted"
    return f"{row}: {conflict.reason}"


def _cut(text: str, characters_max: int) -> str:
    return text if len(text) <= characters_max else f"{text[:characters_max]}..."
