"""The steps that take a table's rows back, in a temporary table of the live database.

A step has the row before the mistake (`old`, and `was_at` its place in the earlier branch) and after it (`new`, `became_at`).
`was` and `became` are null if there is no such row; `Steps.was` and `Steps.became` give its text. Without the first row a step
deletes, without the second it inserts, and with both it updates. `is_in_place` says that the mistake updated the first into the
second; otherwise they merely have the same key. `place` is where the row is now. A step with a `conflict` is left out.
Read next: `writers.py`, `columns.py`, `conflicts.py`, `writing.py`.
"""

from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace

from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.logins import Confined, as_owner
from lakebase_operator.cli.verbs.undo.sessions import copy_rows
from lakebase_operator.cli.verbs.undo.tables import (
    Column,
    Equality,
    FamilyKey,
    Table,
    Unique,
    read_family_key,
    read_uniques,
    text_of,
)
from lakebase_operator.postgres.psql import Session, identifier

IMAGES = 'key text COLLATE "C", image text COLLATE "C", at tid, writer xid, newest tid'
"""The columns in which a source delivers rows. `newest` is the place of the row's version after the mistake, if that is known."""
IS_UPDATE = "s.was IS NOT NULL AND s.became IS NOT NULL"
HAS_LATER_WRITE = "s.clashes IS NOT NULL"
"""The condition for an update `s` whose row a later transaction has changed."""


@dataclass(frozen=True)
class Rows:
    """A query with the columns of `IMAGES`, and the session that can run it."""

    session: Session
    query: str


@dataclass(frozen=True)
class Work:
    """How many steps of each kind a table has."""

    deletes: int
    updates: int
    inserts: int
    conflicts: int
    later_writes: int
    """How many of the updates keep a later transaction's change of kept columns."""
    columns: tuple[str, ...]
    """Those that the updates change."""

    @property
    def rows(self) -> int:
        """The steps without a conflict."""
        return self.deletes + self.updates + self.inserts


@dataclass(frozen=True)
class Steps:
    """The steps for one table, as that is now."""

    table: Table
    uniques: tuple[Unique, ...]
    then: Table
    """The table just after the mistake."""
    is_truncated: bool = False
    is_rewritten: bool = False
    """The mistake copied the rows to a new file, so nothing shows which row it updated into which."""
    stage: int = 0
    """Tells apart the steps of several transactions."""
    kept: tuple[str, ...] = ()
    """The columns of `--keep-column`."""
    needs_same_parents: bool = False
    """A row may not refer to a row that has taken its parent's key, or to a parent that `is_shared` with another customer."""
    family_key: FamilyKey | None = None
    counted: Work | None = None

    @property
    def number(self) -> int:
        """Differs between all steps of a command."""
        return self.stage << 32 | self.table.oid

    @property
    def name(self) -> str:
        """The temporary table."""
        return f"pg_temp.steps_{self.number}"

    @property
    def added(self) -> tuple[Column, ...]:
        """The columns that were added after the mistake."""
        return self.table.columns[len(self.then.columns) :]

    @property
    def reverted(self) -> list[Column]:
        """The columns that an update takes back, if the mistake has changed them. PostgreSQL computes the generated ones."""
        return [it for it in self.table.columns if not (it.is_generated or it.name in self.kept or it in self.added)]

    @property
    def key(self) -> Unique | None:
        """What identifies a row. Without it, rows are compared as a multiset."""
        added = {column.name for column in self.added}
        return next((unique for unique in self.uniques if unique.is_key and added.isdisjoint(unique.columns)), None)

    @property
    def lock_mode(self) -> str:
        """Locks on rows are not enough without a key, or for a check that a trigger would make."""
        is_alone = self.key is None or any(unique.is_deferrable for unique in self.uniques)
        return "SHARE ROW EXCLUSIVE" if is_alone else "ROW EXCLUSIVE"

    @property
    def work(self) -> Work:
        """What `count_steps` has found."""
        assert self.counted is not None, "the steps are counted before they are checked and written"
        return self.counted

    def touches(self, columns: Collection[str]) -> bool:
        """Whether any step may write or remove a value of one of these columns."""
        return bool(self.work.deletes or self.work.inserts or set(columns) & set(self.work.columns))

    def image(self, row: str) -> str:
        """Returns the expression for a row of any moment as text: the present columns, with nulls in the added ones."""
        values = ("NULL" if it in self.added else f"{row}.{it.name}{it.cast}" for it in self.table.columns)
        return f"ROW({', '.join(values)})::text"

    @property
    def fields(self) -> str:
        """The columns of `IMAGES` but the last, for a row `t` of the table."""
        key = text_of("t", self.key.columns) if self.key else "NULL::text"
        return f"{key} AS key, {self.image('t')} AS image, t.ctid AS at, t.xmin AS writer"

    @property
    def was(self) -> str:
        """The expression for the row before the mistake as text, in the step `s`. An empty text stands for that of `old`."""
        return f"CASE s.was WHEN '' THEN {self.image('(s.old)')} ELSE s.was END"

    @property
    def became(self) -> str:
        """The same for the row after the mistake."""
        return f"CASE s.became WHEN '' THEN {self.image('(s.new)')} ELSE s.became END"

    @property
    def own(self) -> str:
        """A subquery for the IDs with which the mistake has written to the table."""
        return f"(SELECT writer FROM pg_temp.own WHERE steps = {self.number})"


def why_not_comparable(then: Table, now: Table | None, choices: Choices) -> str:
    """Returns why a table's earlier rows do not fit it any more; nothing if they do."""
    if now is None:
        return f"its chunk {then.name} was dropped" if then.hypertable else "the table was dropped"
    common = now.columns if choices.whole_rows else now.columns[: len(then.columns)]
    if common != then.columns:
        return "the table's columns were changed"
    if now.is_hypertable != then.is_hypertable:
        return "the table was made a hypertable"
    return "the table was attached or detached as a partition or a child" if now.root != then.root else ""


def plan_steps(session: Session, then: Table, now: Table, choices: Choices) -> Steps:
    """Returns the steps for a table, still without rows."""
    kept = tuple(it.name for it in now.columns if any(is_named(it, typed) for typed in choices.kept_columns))
    uniques = tuple(read_uniques(session, now))
    return Steps(now, uniques, then, kept=kept, family_key=read_family_key(session, now, uniques))


def is_named(column: Column, typed: str) -> bool:
    """Whether a user means this column. The shell may have removed the quotes."""
    return column.name in (typed, identifier(typed), identifier(typed.lower()))


def create_images(live: Session) -> None:
    """Creates `olds` and `news`. They serve all tables, since each dropped one would keep its locks until the commit."""
    live.run(f"""
        CREATE TEMP TABLE IF NOT EXISTS olds ({IMAGES});
        CREATE TEMP TABLE IF NOT EXISTS news (LIKE olds);
        CREATE TEMP TABLE IF NOT EXISTS own (steps int8, writer xid);
        CREATE INDEX IF NOT EXISTS news_by_place ON pg_temp.news (newest) WHERE newest IS NOT NULL
    """)


def fetch_rows(live: Session, steps: Steps, olds: Rows, news: Rows, show: Callable[[str], None] | None = None) -> None:
    """Copies the rows that shall come back into `olds`, and those that shall give way into `news`. show: gets the progress."""
    create_images(live)
    copy_rows(olds.session, olds.query, live, "pg_temp.olds", show and (lambda count: show(f"{count:,} earlier rows")))
    copy_rows(news.session, news.query, live, "pg_temp.news", show and (lambda count: show(f"{count:,} wrong rows")))


def note_writers(live: Session, steps: Steps) -> None:
    """Adds the writers of the rows in `news` to `Steps.own`."""
    live.run(f"INSERT INTO pg_temp.own SELECT DISTINCT {steps.number}, writer FROM pg_temp.news; ANALYZE pg_temp.own")


def pair_rows(live: Confined, steps: Steps) -> None:
    """Creates the table of steps from `olds` and `news`. A row that its table's types no longer accept has a conflict."""
    table = steps.table
    note_writers(live, steps)
    live.run(f"""
        ANALYZE pg_temp.olds (key, at, newest), pg_temp.news (key, at, newest);
        CREATE TABLE {steps.name} (
          id bigint, was text COLLATE "C", became text COLLATE "C", was_at tid, became_at tid, is_in_place bool, place tid,
          conflict text, is_merged bool, is_shared bool, clashes int2[], old {table.name}, new {table.name})
    """)
    live.run(f"""
        CREATE OR REPLACE TEMP VIEW pairs AS {_pairs(live)};
        GRANT SELECT ON pg_temp.pairs TO {table.owner}; GRANT SELECT, INSERT, UPDATE ON {steps.name} TO {table.owner}
    """)
    # Without the texts, a step takes half the room. They can be left out if every value is valid, and has its text again.
    columns = f"left(was, 0), left(became, 0), was::{table.name}, became::{table.name}, NULL FROM pg_temp.pairs"
    if not all(column.is_plain for column in table.columns):
        (row_type,) = live.texts(f"SELECT quote_literal(reltype::regtype) FROM pg_class WHERE oid = {table.oid}")
        columns = f"""
            was, became,
            CASE WHEN invalid IS NULL THEN was::{table.name} END, CASE WHEN invalid IS NULL THEN became::{table.name} END,
            'a column''s type no longer accepts its value: ' || (pg_input_error_info(invalid, {row_type})).message
            FROM (
              SELECT *, CASE WHEN NOT pg_input_is_valid(was, {row_type}) THEN was
                WHEN NOT pg_input_is_valid(became, {row_type}) THEN became END AS invalid
              FROM pg_temp.pairs OFFSET 0
            ) AS checked
        """
    # Reading a value runs the checks of its domain.
    filling = f"""
        SET enable_nestloop = off;
        INSERT INTO {steps.name} (id, was_at, became_at, is_in_place, place, was, became, old, new, conflict)
        SELECT row_number() OVER (), was_at, became_at, is_in_place, became_at, {columns};
        RESET enable_nestloop
    """
    as_owner(live, table.owner, filling)
    if steps.kept:
        is_idle = same_bytes("(s.old)", "(s.new)", [column.name for column in steps.reverted])
        live.run(f"DELETE FROM {steps.name} s WHERE s.conflict IS NULL AND {IS_UPDATE} AND {is_idle}")
    # The second index saves most checks a scan of all steps.
    live.run(f"""
        CREATE INDEX ON {steps.name} (place) WHERE place IS NOT NULL;
        CREATE INDEX ON {steps.name} (id) WHERE NOT is_in_place OR conflict IS NOT NULL OR place IS NULL;
        ANALYZE {steps.name} (id, is_in_place, place, conflict, was_at, became_at);
        TRUNCATE pg_temp.olds, pg_temp.news
    """)


def _pairs(live: Session) -> str:
    """Returns the query that pairs the rows of `olds` with those of `news`, and leaves out equal ones."""

    def unpaired(images: str, others: str) -> str:
        updated = f"SELECT FROM pg_temp.{others} o WHERE o.newest = i.newest"
        return numbered(f"(SELECT key, image, at FROM pg_temp.{images} i WHERE NOT EXISTS ({updated}))")

    def only(rows: str, others: str) -> str:
        twin = f"SELECT FROM {others} o WHERE o.image = i.image AND o.copy = i.copy"
        return f"(SELECT *, row_number() OVER (PARTITION BY key) AS n FROM {rows} i WHERE NOT EXISTS ({twin}))"

    # A hash join would shuffle the rows, and each later pass would then read and write each block of the table many times.
    in_place = """
        SELECT o.image AS was, n.image AS became, o.at AS was_at, n.at AS became_at, true AS is_in_place
        FROM pg_temp.olds o, LATERAL (SELECT image, at FROM pg_temp.news WHERE newest = o.newest OFFSET 0) n
        WHERE o.image <> n.image
    """
    with linear_joins(live):
        has_others = live.holds("""EXISTS (
            SELECT FROM pg_temp.olds o FULL JOIN pg_temp.news n ON o.newest = n.newest WHERE o.newest IS NULL OR n.newest IS NULL
        )""")
    if not has_others:
        return in_place
    return f"""
        WITH gone AS {unpaired("olds", "news")}, come AS {unpaired("news", "olds")}
        {in_place} UNION ALL SELECT o.image, n.image, o.at, n.at, false
        FROM {only("gone", "come")} o FULL JOIN {only("come", "gone")} n ON o.key = n.key AND o.n = n.n
    """


def count_steps(live: Session, steps: Steps) -> Steps:
    """Returns the steps with their `work`, by which later passes skip what no step needs."""
    names = [column.name for column in steps.table.columns]
    kinds = ("s.was IS NULL", IS_UPDATE, "s.became IS NULL", HAS_LATER_WRITE)
    counts = ", ".join(f"count(*) FILTER (WHERE s.conflict IS NULL AND {kind})" for kind in kinds)
    # An aggregate for each of 1,600 columns would not fit into a row.
    flags = " || ".join(f"(NOT {same_bytes('(s.old)', '(s.new)', [name])})::int::bit" for name in names) or "B''"
    (line,) = live.run(f"""
        SELECT {counts}, count(s.conflict), bit_or({flags}) FILTER (WHERE s.conflict IS NULL AND {IS_UPDATE})
        FROM {steps.name} s
    """)
    *numbers, bits = line.split("|")
    deletes, updates, inserts, later_writes, conflicts = map(int, numbers)
    columns = tuple(name for name, bit in zip(names, bits, strict=False) if bit == "1")
    return replace(steps, counted=Work(deletes, updates, inserts, conflicts, later_writes, columns))


def numbered(rows: str) -> str:
    """Returns a subquery that gives the rows with the same `image` different numbers, in the column `copy`."""
    return f"(SELECT *, row_number() OVER (PARTITION BY image) AS copy FROM {rows} AS unnumbered)"


@contextmanager
def linear_joins(live: Session) -> Generator[None]:
    """Forbids nested loops, which a wrong estimate of the steps would make quadratic.

    A subquery with OFFSET 0 is still run for each row, which is how the statements ask for lookups in an index.
    """
    live.run("SET enable_nestloop = off")
    yield
    live.run("RESET enable_nestloop")


def equal(
    left: str, left_columns: Sequence[str], operators: Sequence[Equality], right: str, right_columns: Sequence[str]
) -> str:
    """Returns the condition that columns of two rows are equal by the operators of an index or a foreign key."""
    triples = zip(left_columns, operators, right_columns, strict=True)
    return " AND ".join(
        f"{left}.{one}::{it.left} {it.operator} {right}.{other}::{it.right}" for one, it, other in triples
    )


def same_bytes(one: str, other: str, columns: Sequence[str]) -> str:
    """Returns the condition that columns of two rows have the same bytes, which can be asked for every type."""
    left, right = (", ".join(f"{row}.{column}" for column in columns) for row in (one, other))
    return f"record_image_eq(ROW({left}), ROW({right}))" if columns else "true"
