"""The steps that take a table's rows back, in a temporary table of the live database, and the SQL that carries them out.

A step has the row before the mistake (`was` as text, `old` as a row) and after it (`became`, `new`). Without the first it
deletes, without the second it inserts, and with both it updates. `is_in_place` says that the mistake updated the first into the
second; otherwise they merely have the same key. `place` is where the row is now. A step with a `conflict` is left out.
Read next: `conflicts.py`.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.changes import Changes
from lakebase_operator.cli.verbs.undo.logins import as_owner
from lakebase_operator.cli.verbs.undo.sessions import copy_rows, readable
from lakebase_operator.cli.verbs.undo.tables import Equality, Table, Unique, text_of
from lakebase_operator.postgres.psql import Session
from lakebase_operator.user_messages import CommandFailed


@dataclass(frozen=True)
class Steps:
    """The steps for one table, as that is now."""

    table: Table
    uniques: tuple[Unique, ...]
    reverted_by: int | None = None
    """The transaction of an earlier run, of which these steps are the rest."""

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


def load(live: Session, changes: Changes, then: Table, steps: Steps) -> None:
    """Copies a table's changed rows from both branches, and pairs them by key. then: the table as the branches have it."""
    table = steps.table
    identities = [column.name for column in table.columns if column.is_identity]
    key = text_of("t", [*steps.key.columns, *identities]) if steps.key else "NULL::text"
    # These serve all tables, since each dropped one would keep its locks until the commit.
    live.run("""
        CREATE TEMP TABLE IF NOT EXISTS olds (key text COLLATE "C", image text COLLATE "C", newest tid);
        CREATE TEMP TABLE IF NOT EXISTS news (LIKE olds);
        CREATE INDEX IF NOT EXISTS news_by_place ON pg_temp.news (newest) WHERE newest IS NOT NULL
    """)
    for branch, images in ((changes.before, "pg_temp.olds"), (changes.after, "pg_temp.news")):
        copy_rows(branch, changes.rows(then, f"{key} AS key, {table.image('t')} AS image"), live, images)

    def moved(images: str, others: str) -> str:
        updated = f"SELECT FROM pg_temp.{others} o WHERE o.newest = i.newest AND o.key = i.key"
        return f"SELECT key, image FROM pg_temp.{images} i WHERE NOT EXISTS ({updated})"

    def only(rows: str, others: str) -> str:
        rest = f"TABLE {rows} EXCEPT ALL TABLE {others}"
        return f"(SELECT *, row_number() OVER (PARTITION BY key) AS n FROM ({rest}) AS rest)"

    live.run("ANALYZE pg_temp.olds (key, newest), pg_temp.news (key, newest)")
    # A hash join would shuffle the rows, and each later pass would then read and write each block of the table many times.
    pairs = f"""
        WITH gone AS ({moved("olds", "news")}), come AS ({moved("news", "olds")})
        SELECT o.image AS was, n.image AS became, true AS is_in_place, newest AS place
          FROM pg_temp.olds o, LATERAL (SELECT image FROM pg_temp.news WHERE newest = o.newest AND key = o.key OFFSET 0) n
          WHERE o.image <> n.image
        UNION ALL SELECT o.image, n.image, false, NULL
          FROM {only("gone", "come")} o FULL JOIN {only("come", "gone")} n ON o.key = n.key AND o.n = n.n
    """
    load_pairs(live, steps, pairs)
    live.run("TRUNCATE pg_temp.olds, pg_temp.news")


def load_pairs(live: Session, steps: Steps, pairs: str) -> None:
    """Creates the table of steps from a query for `was`, `became`, `is_in_place` and the likely `place`."""
    table = steps.table
    live.run(f"""
        CREATE OR REPLACE TEMP VIEW pairs AS SELECT was COLLATE "C", became COLLATE "C", is_in_place, place FROM ({pairs}) AS p;
        CREATE TABLE {steps.name} (
          id bigint, was text, became text, is_in_place bool, place tid, old {table.name}, new {table.name}, conflict text);
        GRANT SELECT ON pg_temp.pairs TO {table.owner}; GRANT SELECT, INSERT ON {steps.name} TO {table.owner}
    """)
    # Reading a value runs the checks of its domain.
    rows = f"SELECT row_number() OVER (), *, was::{table.name}, became::{table.name} FROM pg_temp.pairs"
    as_owner(live, table.owner, f"INSERT INTO {steps.name} {rows}")
    # The second index saves most checks a scan of all steps.
    live.run(f"""
        CREATE INDEX ON {steps.name} (place) WHERE place IS NOT NULL;
        CREATE INDEX ON {steps.name} (id) WHERE NOT is_in_place OR conflict IS NOT NULL OR place IS NULL;
        ANALYZE {steps.name} (id, is_in_place, place, conflict)
    """)


def carry_out(live: Session, steps: Steps) -> None:
    """Writes the rows of the steps without a conflict. Raises: CommandFailed unless each is then as it was."""
    table, wanted = steps.table, f"{steps.name} s WHERE s.conflict IS NULL"
    stored = [column for column in table.columns if not column.is_generated]
    settings = ", ".join(f"{column.name} = (s.old).{column.name}" for column in stored if not column.is_identity)
    names = f"({', '.join(column.name for column in stored)}) OVERRIDING SYSTEM VALUE" if stored else ""
    values = ", ".join(f"(s.old).{column.name}" for column in stored)
    # In this order, a unique value is given up before another row takes it.
    here, image = "AND t.ctid = s.place", table.image("t")
    deletes, updates, inserts = (
        f"{wanted} AND {kind}"
        for kind in (
            "NOT s.is_in_place AND s.was IS NULL",
            "s.was <> s.became",
            "NOT s.is_in_place AND s.became IS NULL",
        )
    )
    # Each statement, and the query for the number of steps that it has not carried out.
    statements = (
        (deletes, f"DELETE FROM ONLY {table.name} t USING {deletes} {here} RETURNING true", _uncounted(deletes)),
        (
            updates,
            f"UPDATE ONLY {table.name} t SET {settings} FROM {updates} {here} RETURNING {image} = s.was",
            _uncounted(updates),
        ),
        (
            inserts,
            f"INSERT INTO {table.name} AS t {names} SELECT {values} FROM {inserts} RETURNING {image}",
            f'SELECT count(*) FROM (SELECT s.was COLLATE "C" FROM {inserts} EXCEPT ALL TABLE written) AS missing',
        ),
    )
    # Other joins would read the whole table, and spill the wide steps to disk.
    live.run("SET enable_hashjoin = off; SET enable_mergejoin = off")
    for rows, statement, count in statements:
        if not live.holds(f"EXISTS (SELECT FROM {rows})"):
            continue
        if missing := int(as_owner(live, table.owner, f"WITH written (result) AS ({statement}) {count}")[0]):
            raise CommandFailed(
                f"{readable(table.name)}: {missing:,} rows would not get their exact earlier values, for example because "
                "a generated column now computes other values: skip the table with --except"
            )
    live.run("RESET enable_hashjoin; RESET enable_mergejoin")


def _uncounted(rows: str) -> str:
    return f"SELECT (SELECT count(*) FROM {rows}) - count(*) FROM written WHERE result"


def equal(
    left: str, left_columns: Sequence[str], operators: Sequence[Equality], right: str, right_columns: Sequence[str]
) -> str:
    """Returns the condition that columns of two rows are equal by the operators of an index or a foreign key."""
    triples = zip(left_columns, operators, right_columns, strict=True)
    return " AND ".join(
        f"{left}.{one}::{it.left} {it.operator} {right}.{other}::{it.right}" for one, it, other in triples
    )
