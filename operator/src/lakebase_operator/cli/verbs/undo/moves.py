"""Finds the rows that have moved between customers, where no key shows that. Read next: `lineage.py`.

Such a row looks deleted or inserted if its key has changed too, as it must in a *blind* table: one without a key, or with the
customer's column in its key. Taking that back would double the row, or lose it.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.past_wal import Unreadable
from lakebase_operator.cli.verbs.undo.customer_rows import MOVED, CustomerRows
from lakebase_operator.cli.verbs.undo.lineage import Lineage, Place, Transaction, follow, only_in
from lakebase_operator.cli.verbs.undo.sessions import database_oid
from lakebase_operator.cli.verbs.undo.steps import IS_UPDATE, Steps, linear_joins
from lakebase_operator.postgres.psql import Session, literal

_XIDS = 1 << 32


@dataclass(frozen=True)
class Moves:
    """The history between the two moments of a customer's revert."""

    lineage: Lineage
    past: str
    """The branch of the earlier moment."""

    def mark(
        self, live: Session, plan: Sequence[Steps], olds: CustomerRows, news: CustomerRows, *, takes_shared: bool
    ) -> int:
        """Gives the steps of such rows a conflict. Raises: CommandFailed.

        Where the history cannot tell, all deleted and inserted rows of the table get one, unless `takes_shared`.
        Returns their number.
        """
        blind = [it for it in plan if it.key is None or set(it.key.columns) & olds.deciding_columns(it.table.root)]
        rekeyed = [] if takes_shared else [it for it in plan if it not in blind and _has_lost_or_gained(live, it)]
        # A new table's first file has the number of its OID.
        earlier = {it.oid: it.file for it in olds.schema.tables.values()}
        rewritten = {it.root for it in news.schema.tables.values() if it.file not in (0, earlier.get(it.oid, it.oid))}
        unknown = {
            it: "its table was rewritten or truncated" for it in (*blind, *rekeyed) if it.table.root in rewritten
        }
        followed = [it for it in (*blind, *rekeyed) if it not in unknown]
        try:
            self._mark_followed(live, followed, olds, news, takes_shared=takes_shared)
        except Unreadable as error:
            self.lineage.person.remark(f"rows cannot be followed between customers: {error}")
            unknown = dict.fromkeys(followed, "the WAL cannot be read") | unknown
        if takes_shared:
            return 0
        return sum(
            _mark(live, steps, f"it may have moved from or to another customer: {why}", f"NOT ({IS_UPDATE})")
            for steps, why in unknown.items()
        )

    def _mark_followed(
        self, live: Session, plan: Sequence[Steps], olds: CustomerRows, news: CustomerRows, *, takes_shared: bool
    ) -> None:
        files = {
            root: {part.file for rows in (olds, news) for part in rows.schema.families[root]}
            for root in {steps.table.root for steps in plan}
        }
        if not files:
            return
        database, after = database_oid(live), self.lineage.start_of(self.past)
        found = self.lineage.read(live, database, after, {file for each in files.values() for file in each})
        seen = list(_visible(news.session, found))
        for root, own in files.items():
            family, transactions = [it for it in plan if it.table.root == root], only_in(seen, own)
            by_hand = not takes_shared and news.schema.tables[root].kind != "p"
            for at, other in (("was_at", news), ("became_at", olds)):
                starts = {it: _places(live, it, at) for it in family}
                every = [place for each in starts.values() for place in each]
                rows, _ = follow(transactions, database, every, backwards=other is olds, moves_by_hand=by_hand)
                chosen = {Place.of(file, tid) for file, tid in other.places(root)}
                moved = set[Place]().union(*{origins for place, origins in rows.items() if place not in chosen})
                for steps, places in starts.items():
                    if tids := ",".join(f'"{it.tid}"' for it in places if it in moved):
                        _mark(live, steps, MOVED, f"{at} IN (SELECT unnest('{{{tids}}}'::tid[]))")


def _has_lost_or_gained(live: Session, steps: Steps) -> bool:
    return live.holds(f"EXISTS (SELECT FROM {steps.name} s WHERE conflict IS NULL AND NOT ({IS_UPDATE}))")


def _places(live: Session, steps: Steps, at: str) -> Collection[Place]:
    tids = live.run(f"SELECT {at} FROM {steps.name} WHERE conflict IS NULL AND {at} IS NOT NULL")
    return [Place.of(steps.table.file, tid) for tid in tids]


def _visible(reader: Session, transactions: Sequence[Transaction]) -> Iterator[Transaction]:
    """Yields those that the snapshot of a session sees."""
    _, first_unseen, running = reader.run("SELECT pg_current_snapshot()")[0].split(":")
    unseen = {int(it) % _XIDS for it in running.split(",") if it}
    for each in transactions:
        if (each.commit.xid - int(first_unseen)) % _XIDS >= _XIDS // 2 and each.commit.xid not in unseen:
            yield each


def _mark(live: Session, steps: Steps, why: str, condition: str) -> int:
    """Returns the number of steps `s` that have got this conflict."""
    with linear_joins(live):
        (marked,) = live.run(f"""
            WITH marked AS (
              UPDATE {steps.name} s SET conflict = {literal(why)}, is_shared = true
              WHERE conflict IS NULL AND {condition} RETURNING 1
            ) SELECT count(*) FROM marked
        """)
    return int(marked)
