"""Tells whether a present row is a later version of a step's row, its *heir*, or another row. Read next: `lineage.py`.

The WAL leads up to a snapshot, which the command then holds. So no newer version is pruned, and `currtid2` finds the rest.
"""

from collections.abc import Collection, Sequence

from lakebase_operator.cli.verbs.history_key import read_layouts, stored_values
from lakebase_operator.cli.verbs.past_wal import Unreadable
from lakebase_operator.cli.verbs.undo.lineage import Lineage, Place, Transaction, Update, find_changing, follow, only_in
from lakebase_operator.cli.verbs.undo.sessions import database_oid
from lakebase_operator.cli.verbs.undo.steps import IS_UPDATE, Steps, equal, linear_joins
from lakebase_operator.postgres.psql import Session, literal

# `heirs` has the rows that are no longer at `became_at`. Without a place, the row is gone or could not be followed.
# `remover` is the transaction that deleted it.
_TABLES = """
CREATE TEMP TABLE heirs (steps int8, origin tid, place tid, remover int8, PRIMARY KEY (steps, origin));
DECLARE holds_snapshot CURSOR FOR SELECT 1
"""


def create_heirs(live: Session) -> None:
    """Takes the snapshot, and creates the table that `find_heirs` fills."""
    live.run(_TABLES)


def find_heirs(
    lineage: Lineage, superuser: Session, live: Session, plan: Sequence[Steps], lsn: int, *, undone: Collection[int]
) -> None:
    """Follows the updated rows that were written since a commit, where `--keep-column` could let them go back.

    undone: the IDs of reverts, and of the transactions that they or this command take back. Locks nothing. Raises: CommandFailed.
    """
    origins: list[tuple[Steps, list[Place]]] = []
    for steps in (it for it in plan if it.kept and it.key):
        there = f"SELECT FROM ONLY {steps.table.name} t WHERE t.ctid = s.became_at AND t.xmin IN {steps.own} OFFSET 0"
        is_rewritten = steps.table.file != steps.then.file
        lost = live.run(f"""
            INSERT INTO pg_temp.heirs SELECT {steps.number}, became_at FROM {steps.name} s
            WHERE {IS_UPDATE} AND ({is_rewritten} OR NOT EXISTS ({there})) RETURNING origin
        """)
        if lost and not is_rewritten:
            origins.append((steps, [Place.of(steps.table.file, it) for it in lost]))
    if not origins:
        return
    database = database_oid(superuser)
    try:
        transactions = lineage.read(superuser, database, lsn, {steps.table.file for steps, _ in origins})
        followed = [_follow(superuser, it, transactions, each, undone) for it, each in origins]
    except Unreadable as error:
        lineage.person.remark(
            f"rows that were written since count as conflicts, because the WAL cannot be read: {error}"
        )
        return
    for (steps, each), (heirs, removers) in zip(origins, followed, strict=True):
        found = ", ".join(f"('{it.tid}', '{heirs.get(it, '')}', {removers.get(it, 0)})" for it in each)
        live.run(f"""
            UPDATE pg_temp.heirs h SET place = nullif(v.place, '')::tid, remover = v.remover
            FROM (VALUES {found}) AS v (origin, place, remover) WHERE steps = {steps.number} AND h.origin = v.origin::tid
        """)


def _follow(
    superuser: Session,
    steps: Steps,
    transactions: Sequence[Transaction],
    places: Sequence[Place],
    undone: Collection[int],
) -> tuple[dict[Place, str], dict[Place, int]]:
    """Returns the present place of each row, and the remover of each that is gone.

    Leaves out rows in which a later transaction changed a column that is not kept, even if another one changed it back.
    """
    database, updates = database_oid(superuser), list[Update]()
    rows, removers = follow(only_in(transactions, {steps.table.file}), database, places, updates=updates)
    doubtful = [update for update in updates if update.transaction.commit.xid not in undone]
    layout, numbers = read_layouts(superuser, steps.table.oid)[steps.table.oid], {it.number for it in steps.reverted}
    names = [it.name for it in layout if it.number in numbers]
    changing = find_changing(doubtful, database, lambda row: list(map(stored_values(row, layout).get, names)))
    changed = {origin for update in changing for origin in update.origins}
    heirs = {origin: place.tid for place, some in rows.items() for origin in some - changed}
    return heirs, {origin: xid for origin, xid in removers.items() if origin not in changed}


def note_returned(live: Session, steps: Steps, xid: int, writers: Collection[int]) -> None:
    """Finds the heirs again that the later mistake `xid` had deleted. writers: those that have taken it back."""
    if steps.kept and (key := steps.key):
        same = equal("t", key.columns, key.operators, "(s.new)", key.columns)
        is_restored = f"t.xmin = ANY ('{{{','.join(map(str, writers))}}}'::xid[])"
        with linear_joins(live):
            live.run(f"""
                UPDATE pg_temp.heirs h SET place = (SELECT t.ctid FROM ONLY {steps.table.name} t WHERE {same} AND {is_restored})
                FROM {steps.name} s WHERE h.steps = {steps.number} AND h.origin = s.became_at AND h.remover = {xid}
            """)


def heir(steps: Steps) -> str:
    """Returns the expression for the present place of the row that the step `s` had after the mistake."""
    followed = f"""(
        SELECT CASE WHEN count(*) = 0 THEN s.became_at ELSE min(h.place) END
        FROM pg_temp.heirs h WHERE h.steps = {steps.number} AND h.origin = s.became_at
    )"""
    return f"currtid2({literal(steps.table.name)}, {followed})"
