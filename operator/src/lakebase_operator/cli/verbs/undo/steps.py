"""The steps that take a table's rows back, in a temporary table of the live database.

A step has the row before the mistake (`was` as text, `old` as a row, `was_at` its place in the earlier branch) and after it
(`became`, `new`, `became_at`). Without the first it deletes, without the second it inserts, and with both it updates.
`is_in_place` says that the mistake updated the first into the second; otherwise they merely have the same key. `place` is where
the row is now. A step with a `conflict` is left out. Read next: `writers.py`, `conflicts.py`, `writing.py`.
"""

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.changes import Changes
from lakebase_operator.cli.verbs.undo.logins import Confined, as_owner
from lakebase_operator.cli.verbs.undo.sessions import copy_rows
from lakebase_operator.cli.verbs.undo.tables import Equality, Table, Unique, text_of
from lakebase_operator.postgres.psql import Session


@dataclass(frozen=True)
class Steps:
    """The steps for one table, as that is now."""

    table: Table
    uniques: tuple[Unique, ...]
    then: Table
    """The table just after the mistake."""
    is_truncated: bool
    is_rewritten: bool
    """The mistake copied the rows to a new file, so nothing shows which row it updated into which."""

    @property
    def name(self) -> str:
        """The temporary table."""
        return f"pg_temp.steps_{self.table.oid}"

    @property
    def key(self) -> Unique | None:
        """What identifies a row. Without it, rows are compared as a multiset."""
        return next((unique for unique in self.uniques if unique.is_key), None)

    @property
    def lock_mode(self) -> str:
        """Locks on rows are not enough without a key, or for a check that a trigger would make."""
        is_alone = self.key is None or any(unique.is_deferrable for unique in self.uniques)
        return "SHARE ROW EXCLUSIVE" if is_alone else "ROW EXCLUSIVE"


def fetch_rows(live: Session, changes: Changes, steps: Steps) -> None:
    """Copies a table's changed rows from both branches into `olds` and `news`, and the mistake's IDs into `own`."""
    key = text_of("t", steps.key.columns) if steps.key else "NULL::text"
    # These serve all tables, since each dropped one would keep its locks until the commit.
    live.run("""
        CREATE TEMP TABLE IF NOT EXISTS olds (key text COLLATE "C", image text COLLATE "C", at tid, writer xid, newest tid);
        CREATE TEMP TABLE IF NOT EXISTS news (LIKE olds);
        CREATE TEMP TABLE IF NOT EXISTS own (writer xid);
        CREATE INDEX IF NOT EXISTS news_by_place ON pg_temp.news (newest) WHERE newest IS NOT NULL
    """)
    columns = f"{key} AS key, {steps.table.image('t')} AS image, t.ctid AS at, t.xmin AS writer"
    for branch, images in ((changes.before, "pg_temp.olds"), (changes.after, "pg_temp.news")):
        copy_rows(branch, changes.rows(steps.then, columns), live, images)
    live.run("""
        INSERT INTO pg_temp.own SELECT DISTINCT writer FROM pg_temp.news;
        ANALYZE pg_temp.own, pg_temp.olds (key, at, newest), pg_temp.news (key, at, newest)
    """)


def pair_rows(live: Confined, steps: Steps) -> None:
    """Creates the table of steps from `olds` and `news`. A row that its table's types no longer accept has a conflict."""
    table = steps.table

    def unpaired(images: str, others: str) -> str:
        updated = f"SELECT FROM pg_temp.{others} o WHERE o.newest = i.newest"
        return numbered(f"(SELECT key, image, at FROM pg_temp.{images} i WHERE NOT EXISTS ({updated}))")

    def only(rows: str, others: str) -> str:
        twin = f"SELECT FROM {others} o WHERE o.image = i.image AND o.copy = i.copy"
        return f"(SELECT *, row_number() OVER (PARTITION BY key) AS n FROM {rows} i WHERE NOT EXISTS ({twin}))"

    # A hash join would shuffle the rows, and each later pass would then read and write each block of the table many times.
    live.run(f"""
        CREATE OR REPLACE TEMP VIEW pairs AS
          WITH gone AS {unpaired("olds", "news")}, come AS {unpaired("news", "olds")}
          SELECT o.image AS was, n.image AS became, o.at AS was_at, n.at AS became_at, true AS is_in_place
            FROM pg_temp.olds o, LATERAL (SELECT image, at FROM pg_temp.news WHERE newest = o.newest OFFSET 0) n
            WHERE o.image <> n.image
          UNION ALL SELECT o.image, n.image, o.at, n.at, false
            FROM {only("gone", "come")} o FULL JOIN {only("come", "gone")} n ON o.key = n.key AND o.n = n.n;
        CREATE TABLE {steps.name} (
          id bigint, was text COLLATE "C", became text COLLATE "C", was_at tid, became_at tid, is_in_place bool, place tid,
          old {table.name}, new {table.name}, conflict text);
        GRANT SELECT ON pg_temp.pairs TO {table.owner}; GRANT SELECT, INSERT ON {steps.name} TO {table.owner}
    """)
    # Reading a value runs the checks of its domain.
    (row_type,) = live.texts(f"SELECT quote_literal(reltype::regtype) FROM pg_class WHERE oid = {table.oid}")
    as_owner(
        live,
        table.owner,
        f"""
        SET enable_nestloop = off;
        INSERT INTO {steps.name}
        SELECT row_number() OVER (), was, became, was_at, became_at, is_in_place, became_at,
          CASE WHEN invalid IS NULL THEN was::{table.name} END, CASE WHEN invalid IS NULL THEN became::{table.name} END,
          'a column''s type no longer accepts its value: ' || (pg_input_error_info(invalid, {row_type})).message
        FROM (
          SELECT *, CASE WHEN NOT pg_input_is_valid(was, {row_type}) THEN was
            WHEN NOT pg_input_is_valid(became, {row_type}) THEN became END AS invalid
          FROM pg_temp.pairs OFFSET 0
        ) AS checked;
        RESET enable_nestloop
        """,
    )
    # The second index saves most checks a scan of all steps.
    live.run(f"""
        CREATE INDEX ON {steps.name} (place) WHERE place IS NOT NULL;
        CREATE INDEX ON {steps.name} (id) WHERE NOT is_in_place OR conflict IS NOT NULL OR place IS NULL;
        ANALYZE {steps.name} (id, is_in_place, place, conflict, was_at, became_at);
        TRUNCATE pg_temp.olds, pg_temp.news
    """)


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
