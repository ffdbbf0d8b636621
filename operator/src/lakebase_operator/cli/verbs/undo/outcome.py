"""What a preview or a revert reports, and its text."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby

from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.review import SAMPLES_MAX, SampleRow, read_samples, sample_text
from lakebase_operator.cli.verbs.undo.sessions import as_hex, from_hex, readable
from lakebase_operator.cli.verbs.undo.steps import Steps, count_steps, same_bytes
from lakebase_operator.command_lines import Commands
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
    transaction: int | None = None
    """The mistake. A table that several transactions have changed has an entry for each."""
    updates: int = 0
    """How many of `rows` are updated. The others are inserted or deleted."""
    columns: tuple[str, ...] = ()
    """Those that go back in the updated rows."""
    conflicting_columns: tuple[str, ...] = ()
    """Those that both the mistake and a later transaction have changed in a row."""
    sample_rows: tuple[SampleRow, ...] = ()
    """In a preview, up to five of `rows`."""
    keepable_columns: tuple[str, ...] = ()
    """Those that later writes have changed in rows that could go back with `--keep-column`."""


@dataclass(frozen=True)
class Outcome:
    """The result of a preview or a revert."""

    transaction: int | None
    """Of several, the first to commit."""
    database: str
    tables: tuple[TableOutcome, ...]
    left_out: tuple[str, ...]
    """The tables of `--except`."""
    catalogs: tuple[str, ...]
    """The catalogs that the transaction has changed by DDL, which stays."""
    reverted_by: int | None = None
    """The transaction that took the rows back; None if nothing was changed."""
    statements: tuple[str, ...] = ()
    """How sequences are kept from handing out the numbers of restored rows, for a review. `--apply` does that itself."""
    transactions: tuple[int, ...] = ()
    """All mistakes, in the order of their commits."""
    sequences: tuple[str, ...] = ()
    """Those that the revert advances past the restored rows."""

    @property
    def rows(self) -> int:
        """The number of rows that can go back, or went back."""
        return sum(table.rows for table in self.tables)

    @property
    def conflicts(self) -> int:
        """The number of rows that cannot go back."""
        return sum(table.conflicts for table in self.tables)


def read_outcome(live: Session, steps: Steps, transaction: int | None, *, with_samples: bool) -> TableOutcome:
    """Counts a table's steps, and reads its first conflicts."""
    stuck = f"FROM {steps.name} WHERE conflict IS NOT NULL"
    if not live.holds(f"(SELECT count(*) {stuck}) = {steps.work.conflicts}"):
        steps = count_steps(live, steps)
    work, columns = steps.work, steps.table.columns
    changes = _read_changes(live, steps) if work.conflicts else []
    clashes = {number for wrong, later in changes for number in wrong & later}
    keepable = keepable_columns(changes) if steps.table.file == steps.then.file else ()
    return TableOutcome(
        readable(steps.table.known_as),
        work.rows,
        work.conflicts,
        _read_conflicts(live, steps) if work.conflicts else (),
        transaction,
        work.updates,
        tuple(readable(it.name) for it in columns if it.name in work.columns and not it.is_generated),
        tuple(readable(it.name) for it in columns if it.number in clashes),
        read_samples(live, steps) if with_samples else (),
        tuple(readable(it.name) for it in columns if it.number in keepable),
    )


def keepable_columns(changes: Sequence[tuple[set[int], set[int]]]) -> set[int]:
    """Returns the columns that `--keep-column` would have to name. changes: the mistake's and the later ones, for each row.

    A column that the mistake has changed too is among them only if every later write has changed it, as with `updated_at`.
    """
    always = set[int].intersection(*(later for _, later in changes)) if changes else set[int]()
    needed = {number for wrong, _ in changes for number in wrong} - always
    return {number for wrong, later in changes if wrong - later and not later & needed for number in later}


def _read_changes(live: Session, steps: Steps) -> list[tuple[set[int], set[int]]]:
    """Returns the distinct `changes` of `keepable_columns`."""
    wrong = (
        f"CASE WHEN NOT {same_bytes('(s.old)', '(s.new)', [it.name])} THEN {it.number} END" for it in steps.reverted
    )
    lines = live.run(f"""
        SELECT DISTINCT array_to_string(ARRAY[{", ".join(wrong)}]::int2[], ' '), array_to_string(clashes, ' ')
        FROM {steps.name} s WHERE conflict IS NOT NULL AND clashes <> '{{}}'
    """)
    pairs = (line.split("|") for line in lines)
    return [(set(map(int, wrong.split())), set(map(int, later.split()))) for wrong, later in pairs]


def join_chunks(tables: Iterable[TableOutcome]) -> Iterator[TableOutcome]:
    """Makes one entry of neighbours with the same name, which are the chunks of a hypertable."""
    for _, same in groupby(tables, lambda it: (it.transaction, it.table)):
        chunks = list(same)
        yield replace(
            chunks[0],
            rows=sum(it.rows for it in chunks),
            conflicts=sum(it.conflicts for it in chunks),
            conflicting_rows=tuple(row for it in chunks for row in it.conflicting_rows)[:_LISTED_MAX],
            updates=sum(it.updates for it in chunks),
            columns=tuple(dict.fromkeys(name for it in chunks for name in it.columns)),
            conflicting_columns=tuple(dict.fromkeys(name for it in chunks for name in it.conflicting_columns)),
            sample_rows=tuple(row for it in chunks for row in it.sample_rows)[:SAMPLES_MAX],
            keepable_columns=tuple(dict.fromkeys(name for it in chunks for name in it.keepable_columns)),
        )


def _read_conflicts(live: Session, steps: Steps) -> tuple[Conflict, ...]:
    texts = (as_hex(f"left({it}, {_LISTED_CHARACTERS_MAX + 1})") for it in ("conflict", steps.was, steps.became))
    listed = live.run(f"""
        SELECT {", ".join(texts)} FROM {steps.name} s JOIN (
          SELECT id, row_number() OVER (PARTITION BY conflict ORDER BY id) AS turn FROM {steps.name}
          WHERE conflict IS NOT NULL ORDER BY turn, id LIMIT {_LISTED_MAX}
        ) AS chosen USING (id) WHERE conflict IS NOT NULL ORDER BY turn, id
    """)
    fields = ([_cut(from_hex(it), _LISTED_CHARACTERS_MAX) for it in line.split("|")] for line in listed)
    return tuple(Conflict(reason, before or None, after or None) for reason, before, after in fields)


def outcome_text(outcome: Outcome, command: Commands, choices: Choices, heading: str = "", schema: str = "") -> str:
    """heading, schema: the first line and the schema of the conflicts, if the mistake is no transaction."""
    lines, applies = list[str](), choices.applies
    for transaction, tables in groupby(outcome.tables, lambda table: table.transaction):
        lines.append(
            heading or f"Transaction {transaction} changed these tables of {printable(outcome.database.encode())}:"
        )
        for table in tables:
            lines += _table_lines(table, outcome, f"{schema or f'recovered_{transaction}'}.conflicts" * applies)
    if outcome.sequences:
        lines.append(f"These sequences continue after the restored rows: {', '.join(outcome.sequences)}.")
    if outcome.left_out:
        lines.append(f"Skipped because of --except: {', '.join(outcome.left_out)}.")
    if outcome.catalogs:
        lines.append(
            f"{'They' if len(outcome.transactions) > 1 else 'It'} also ran DDL, which changed {', '.join(outcome.catalogs)}."
        )
    lines += [*_keeping_lines(outcome, command, choices), _STAYS]
    if outcome.reverted_by is not None:
        again = command("revert", outcome.reverted_by)
        lines.append(f"The revert was committed as transaction {outcome.reverted_by}. To undo it, run `{again}`.")
        if outcome.conflicts:
            lines.append(
                "Correct the skipped rows by hand. If only other rows are in the way, move those and run this again."
            )
    elif not applies and outcome.rows:
        lines.append(f"Nothing was changed. To revert, add --apply{' --skip-conflicts' * bool(outcome.conflicts)}.")
    elif not applies:
        lines.append("Nothing was changed. No row is free of conflicts.")
    return "\n".join(lines)


def why_not_applied(outcome: Outcome, schema: str = "") -> str:
    """Returns the error for an `--apply` that has changed nothing. schema: as for `outcome_text`."""
    advice = "add --skip-conflicts to revert the other rows"
    if not outcome.rows:
        advice = "no row is free of conflicts"
    views = dict.fromkeys(
        f"{schema or f'recovered_{it.transaction}'}.conflicts" for it in outcome.tables if it.conflicts
    )
    return f"nothing was changed, because rows conflict with later changes (see {', '.join(views)}): {advice}"


def _table_lines(table: TableOutcome, outcome: Outcome, view: str) -> list[str]:
    """view: the one with all conflicts; empty in a preview."""
    line = f"  {table.table}: {table.rows:,} row{'s' * (table.rows != 1)} "
    line += "can go back" if outcome.reverted_by is None else "went back"
    if table.columns and not view:
        line += f",{f' {table.updates:,} of them' * (table.updates < table.rows)} in {_columns(table.columns)}"
    if table.conflicts:
        line += f"; {table.conflicts:,} cannot, because of later changes{f' ({view})' * bool(view)}"
    lines = [line, *(f"      {sample_text(sample)}" for sample in table.sample_rows)]
    if table.rows > len(table.sample_rows) > 0:
        lines.append("      …")
    lines += (f"    {printable(_conflict_text(it).encode())}" for it in table.conflicting_rows[:_SHOWN_MAX])
    if table.conflicts > _SHOWN_MAX:
        lines.append(
            f"    and {table.conflicts - _SHOWN_MAX:,} more{f' (--json lists up to {_LISTED_MAX:,})' * (not view)}"
        )
    if table.conflicting_columns and not view:
        lines.append(f"    Later transactions also changed {_columns(table.conflicting_columns)}.")
    return lines


def _keeping_lines(outcome: Outcome, command: Commands, choices: Choices) -> list[str]:
    """Returns the advice for the rows that `--keep-column` would let go back."""
    names = list(dict.fromkeys(name for table in outcome.tables for name in table.keepable_columns))
    if not names or not outcome.transactions:
        return []
    wrong = [name for name in names if any(name in (*it.columns, *it.conflicting_columns) for it in outcome.tables)]
    options = [
        *(f"--except={name}" for name in outcome.left_out),
        *["--trust-owners"] * choices.trusts_owners,
        *(f"--keep-column={name}" for name in (*choices.kept_columns, *names)),
    ]
    return [
        f"Some rows have a conflict because later transactions changed {_columns(names)}. If those writes are harmless, run:",
        f"  {command('revert', *outcome.transactions, *options)}",
        *([f"The wrong values in {_columns(wrong)} then stay too, in all updated rows."] if wrong else []),
    ]


def _columns(names: Sequence[str]) -> str:
    return f"the column{'s' * (len(names) > 1)} {', '.join(names)}"


def _conflict_text(conflict: Conflict) -> str:
    before, after = (_cut(it or "", _SHOWN_CHARACTERS_MAX) for it in (conflict.before, conflict.after))
    row = f"{before} updated to {after}" if before and after else f"{before} deleted" if before else f"{after} inserted"
    return f"{row}: {conflict.reason}"


def _cut(text: str, characters_max: int) -> str:
    return text if len(text) <= characters_max else f"{text[:characters_max]}..."
