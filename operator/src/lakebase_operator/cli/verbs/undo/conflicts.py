"""Marks the steps that later transactions stand in the way of.

`revert` writes without triggers, because what the mistake's triggers and cascades wrote is among the steps already. PostgreSQL
checks foreign keys and deferrable constraints by triggers, too. So they are checked here, with the locks that it would take.
"""

from collections.abc import Iterator, Sequence

from lakebase_operator.cli.verbs.undo.sessions import readable
from lakebase_operator.cli.verbs.undo.steps import Steps, equal
from lakebase_operator.cli.verbs.undo.tables import ForeignKey, text_of
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

_ROUNDS_MAX = 100
"""A step that is left out can stand in the way of others. After this many rounds of that, the command refuses."""


def mark_conflicts(live: Session, plan: Sequence[Steps], keys: Sequence[ForeignKey], *, locks: bool) -> None:
    """Finds the place of each row, and marks steps until the others can all be carried out. Raises: CommandFailed.

    locks: the rows that will be changed, and those that restored rows refer to.
    """
    for steps in plan:
        _locate(live, steps, locks=locks)
    if locks:
        _lock_parents(live, plan, keys)
    rules = list(_violations(plan, keys, pending=plan))
    _mark(live, rules)
    if any(live.holds(f"EXISTS (SELECT FROM {steps.name} WHERE conflict IS NOT NULL)") for steps in plan):
        _mark(live, [*rules, *_moves(plan)])


def check_written(live: Session, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> None:
    """Checks the constraints on the rows as they were written. Raises: CommandFailed."""
    _lock_parents(live, plan, keys)
    for steps, why, condition in _violations(plan, keys, pending=()):
        if live.holds(f"EXISTS (SELECT FROM {steps.name} s WHERE s.conflict IS NULL AND {condition})"):
            raise CommandFailed(f"a row of {readable(steps.table.name)} cannot be reverted: {why}")


def _mark(live: Session, rules: Sequence[tuple[Steps, str, str]]) -> None:
    marks = "".join(
        f"""WITH marked AS (
          UPDATE {steps.name} s SET conflict = {literal(why)} WHERE s.conflict IS NULL AND {condition} RETURNING 1
        ) SELECT count(*) FROM marked;"""
        for steps, why, condition in rules
    )
    for _ in range(_ROUNDS_MAX):
        if set(live.run(marks)) <= {"0"}:
            return
    raise CommandFailed(
        f"each skipped row causes another conflict, in a chain of more than {_ROUNDS_MAX} rows: "
        "use `recover --table` to get a copy of the earlier rows"
    )


def _lock_parents(live: Session, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> None:
    for key in keys:
        for steps in (steps for steps in plan if steps.table.oid in key.child_tables):
            same = equal("t", key.parent_columns, key.operators, "(s.old)", key.child_columns)
            rows = f"SELECT FROM {key.parent} t, {steps.name} s WHERE {_changes(key.child_columns)} AND {same}"
            live.run(f"SELECT count(*) FROM ({rows} FOR KEY SHARE OF t) AS locked")


def _locate(live: Session, steps: Steps, *, locks: bool) -> None:
    table, image = steps.table.name, steps.table.image("t")
    if key := steps.key:
        same = equal("t", key.columns, key.operators, "(s.new)", key.columns)
        # With the texts as a condition of the join, the planner might read the whole table to compare them.
        is_it = f"({image} = s.became) IS TRUE"
        # Most rows still are where the mistake left them. After a wait for a lock, the query may return a newer version.
        there = f"SELECT t.ctid FROM ONLY {table} t WHERE t.ctid = s.place AND {is_it} {'FOR UPDATE' * locks}"
        live.run(f"UPDATE {steps.name} s SET place = NULL WHERE place IS NOT NULL AND place IS DISTINCT FROM ({there})")
        if locks:
            moved = f"{steps.name} s, LATERAL (SELECT FROM ONLY {table} t WHERE {same} FOR UPDATE) AS locked"
            live.run(f"SELECT count(*) FROM {moved} WHERE s.place IS NULL AND s.became IS NOT NULL")
        found = f"SET place = t.ctid FROM ONLY {table} t WHERE s.place IS NULL AND {same} AND {is_it}"
    else:
        found = f"""
            SET place = present.place
            FROM (SELECT id, became, row_number() OVER (PARTITION BY became) AS n FROM {steps.name}) AS wanted,
              (SELECT t.ctid AS place, {image} AS image, row_number() OVER (PARTITION BY {image}) AS n
               FROM ONLY {table} t WHERE {image} IN (SELECT became FROM {steps.name})) AS present
            WHERE s.id = wanted.id AND present.image = wanted.became AND present.n = wanted.n
        """
    live.run(f"""
        UPDATE {steps.name} s {found};
        UPDATE {steps.name} SET conflict = 'changed or deleted since' WHERE became IS NOT NULL AND place IS NULL;
        ANALYZE {steps.name} (place, conflict)
    """)


def _violations(
    plan: Sequence[Steps], keys: Sequence[ForeignKey], pending: Sequence[Steps]
) -> Iterator[tuple[Steps, str, str]]:
    """Yields reasons, each with its condition on a step `s`. pending: the steps that are not written yet."""
    for steps in plan:
        for unique in (unique for unique in steps.uniques if pending or unique.is_deferrable):
            same = equal("t", unique.columns, unique.operators, "(s.old)", unique.columns)
            rows = f"FROM ONLY {steps.table.name} t WHERE {same}"
            taken = f"EXISTS (SELECT {rows} {_stays([steps])})" if pending else f"(SELECT count(*) {rows}) > 1"
            # The steps of an earlier run may be in place by another key, and only this check guards a deferrable one.
            is_kept = unique == steps.key and not unique.is_deferrable
            changes = f"{'NOT s.is_in_place AND ' * is_kept}{_changes(unique.columns)}"
            yield steps, f"another row has its value in {readable(unique.name)}", f"{changes} AND {taken}"
        for key in keys:
            yield from _foreign_violations(steps, key, pending)


def _foreign_violations(steps: Steps, key: ForeignKey, pending: Sequence[Steps]) -> Iterator[tuple[Steps, str, str]]:
    parents = [each for each in pending if each.table.oid in key.parent_tables]
    children = [each for each in pending if each.table.oid in key.child_tables]

    def same(parent: str, child: str) -> str:
        return equal(parent, key.parent_columns, key.operators, child, key.child_columns)

    def restored(each: Steps, condition: str) -> str:
        return f"EXISTS (SELECT FROM {each.name} o WHERE o.conflict IS NULL AND {condition})"

    if steps.table.oid in key.child_tables:
        conditions = [
            _changes(key.child_columns),
            f"num_nulls({', '.join(f'(s.old).{column}' for column in key.child_columns)}) = 0",
            f"NOT EXISTS (SELECT FROM {key.parent} t WHERE {same('t', '(s.old)')} {_stays(parents)})",
            *(f"NOT {restored(each, same('(o.old)', '(s.old)'))}" for each in parents),
        ]
        yield steps, f"the row that it refers to by {readable(key.name)} is gone", " AND ".join(conditions)
    if steps.table.oid in key.parent_tables:
        index = next((unique for unique in steps.uniques if set(unique.columns) == set(key.parent_columns)), None)
        if index is None:
            raise CommandFailed(
                f"{readable(steps.table.name)}: the unique index that the foreign key "
                f"{readable(key.name)} refers to is not valid: rebuild it with REINDEX"
            )
        columns, operators = index.columns, index.operators
        # Another row may take over the key, as when the mistake has swapped two.
        heir = equal("t", columns, operators, "(s.new)", columns)
        loses_key = [
            _changes(key.parent_columns),
            f"NOT EXISTS (SELECT FROM {key.parent} t WHERE {heir} {_stays(parents)})",
            *(f"NOT {restored(each, equal('(o.old)', columns, operators, '(s.new)', columns))}" for each in parents),
        ]
        referrers = [
            f"EXISTS (SELECT FROM {key.child} t WHERE {same('(s.new)', 't')} {_stays(children)})",
            *(restored(each, same("(s.new)", "(o.old)")) for each in children),
        ]
        for referrer in referrers:
            yield steps, f"other rows refer to it by {readable(key.name)}", " AND ".join([*loses_key, referrer])


def _moves(plan: Sequence[Steps]) -> Iterator[tuple[Steps, str, str]]:
    """Yields the rules by which the steps of rows that may have changed their key are left out together.

    Steps pair rows by key, so such a row is spread over two, and one without the other would double or lose it. It can be in
    any step that is no update in place, if among those a row has gone and a row has come.
    """
    for root in dict.fromkeys(steps.table.root for steps in plan):
        family = [steps for steps in plan if steps.table.root == root]
        moved = " UNION ALL ".join(
            f"SELECT was, became, conflict FROM {it.name} WHERE NOT is_in_place" for it in family
        )
        left_out = f"(SELECT count(was) > 0 AND count(became) > 0 AND count(conflict) > 0 FROM ({moved}) AS moved)"
        for steps in family:
            yield steps, "it may be another version of a row with a conflict", f"NOT s.is_in_place AND {left_out}"


def _changes(columns: Sequence[str]) -> str:
    """The condition that the step `s` changes one of these columns."""
    return f"(s.was IS NULL OR s.became IS NULL OR {text_of('(s.old)', columns)} <> {text_of('(s.new)', columns)})"


def _stays(pending: Sequence[Steps]) -> str:
    """Further conditions: no step replaces the row `t`."""
    return "".join(
        f" AND NOT EXISTS (SELECT FROM {it.name} o WHERE o.conflict IS NULL AND o.place = t.ctid AND t.tableoid = {it.table.oid})"
        for it in pending
    )
