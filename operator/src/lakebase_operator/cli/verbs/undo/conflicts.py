"""Marks the steps that other rows stand in the way of.

`revert` writes without triggers, because what the mistake's triggers and cascades wrote is among the steps already. PostgreSQL
checks foreign keys and deferrable constraints by triggers, too. So they are checked here, with the locks that it would take.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.sessions import copy_rows, readable
from lakebase_operator.cli.verbs.undo.steps import Rows, Steps, equal, linear_joins
from lakebase_operator.cli.verbs.undo.tables import FamilyKey, ForeignKey, descendants, text_of
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

TWINS = 'family text, key text COLLATE "C"'
_ROUNDS_MAX = 100
"""A step that is left out can stand in the way of others. After this many rounds of that, the command refuses."""
_ROUNDS_PER_CHAIN = 4
"""A round reads all steps to follow a chain by one row. After so many, the chains within a table are followed to their ends."""

_Rule = tuple[Steps, str, str]
"""A reason, with its condition on a step `s`."""


@dataclass(frozen=True)
class Refusal:
    """Steps that turned out to have a conflict when their rows were written."""

    steps: Steps
    reason: str
    ids: Sequence[int]


def mark_conflicts(live: Session, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> None:
    """Marks steps until the others pass the keys, and locks the rows that restored rows refer to. Raises: CommandFailed."""
    _lock_parents(live, plan, keys)
    marks = "".join(
        f"""WITH marked AS (
          UPDATE {steps.name} s SET conflict = {literal(why)} WHERE s.conflict IS NULL AND {condition} RETURNING 1
        ) SELECT count(*) FROM marked;"""
        for steps, why, condition in (*_violations(plan, keys, pending=plan), *_reused_keys(plan), *_moves(plan))
    )
    with linear_joins(live):
        for number in range(1, _ROUNDS_MAX):
            if not marks or set(live.run(marks)) <= {"0"}:
                return
            if number % _ROUNDS_PER_CHAIN == 0:
                for link in _links(plan, keys):
                    _mark_chain(live, *link)
    raise CommandFailed(
        f"each skipped row causes a conflict in another table, in a chain of more than {_ROUNDS_MAX} rows: "
        "use `{recover --table TABLE --at MOMENT}` to get a copy of the earlier rows"
    )


def find_twins(past: Session, plan: Sequence[Steps]) -> Rows:
    """Returns a query with the columns of `TWINS`: the keys that several children had, and so may have again."""
    queries = ["SELECT '' AS family, '' AS key WHERE false"]
    for family, (steps, key) in {_family(*it): it for it in _undeclared_keys(plan)}.items():
        columns = key.unique.columns
        children = past.texts(f"""
            SELECT oid::regclass FROM pg_class c
            WHERE oid IN ({descendants(steps.then.root)}) AND relkind = 'r' AND relpersistence = 'p'
              AND ARRAY(SELECT quote_ident(attname) COLLATE "C" FROM pg_attribute WHERE attrelid = c.oid)
                @> ARRAY[{", ".join(map(literal, columns))}]
        """)
        text = f'{text_of("t", columns)} COLLATE "C"'
        if keys := " UNION ALL ".join(f"SELECT {text} AS key FROM ONLY {it} t" for it in children):
            queries.append(f"SELECT {literal(family)}, key FROM ({keys}) AS keys GROUP BY key HAVING count(*) > 1")
    return Rows(past, " UNION ALL ".join(queries))


def note_twins(live: Session, plan: Sequence[Steps], twins: Rows) -> None:
    """Copies the result of `find_twins`. Call it before `mark_conflicts`.

    That may read all children, so it is done only if a key is taken now. For a key that is taken later, the step has a conflict.
    """
    live.run(f"CREATE TEMP TABLE IF NOT EXISTS twins ({TWINS})")
    with linear_joins(live):
        is_needed = any(
            live.holds(f"EXISTS (SELECT FROM {steps.name} s WHERE {_is_reused(plan, steps, key)})")
            for steps, key in _undeclared_keys(plan)
        )
    if is_needed:
        copy_rows(twins.session, twins.query, live, "pg_temp.twins")


def _undeclared_keys(plan: Sequence[Steps]) -> list[tuple[Steps, FamilyKey]]:
    return [(steps, key) for steps in plan if (key := steps.family_key) and not key.is_declared]


def mark_refused(live: Session, refusals: Sequence[Refusal]) -> None:
    """Gives these steps their conflict."""
    for it in refusals:
        ids = f"ANY ('{{{','.join(map(str, it.ids))}}}'::int8[])"
        live.run(f"UPDATE {it.steps.name} SET conflict = {literal(it.reason)} WHERE conflict IS NULL AND id = {ids}")


def mark_moves_of_excepted(live: Session, steps: Steps, partition: str, *, has_lost: bool, has_gained: bool) -> None:
    """Marks the steps whose rows may have come from or gone to a partition of `--except`, and would be lost or doubled."""
    why = literal(f"it may have moved from or to {readable(partition)}, which --except skips")
    live.run(f"""
        UPDATE {steps.name} SET conflict = {why}
        WHERE conflict IS NULL AND NOT is_in_place AND ({has_lost} AND became IS NOT NULL OR {has_gained} AND was IS NOT NULL)
    """)


def check_written(live: Session, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> list[Refusal]:
    """Checks the constraints on the rows as they were written, since other transactions have gone on meanwhile."""
    _lock_parents(live, plan, keys)
    refusals: list[Refusal] = []
    with linear_joins(live):
        for steps, why, condition in _violations(plan, keys, pending=()):
            if ids := live.run(f"SELECT id FROM {steps.name} s WHERE s.conflict IS NULL AND {condition}"):
                refusals.append(Refusal(steps, why, list(map(int, ids))))
    return refusals


def _lock_parents(live: Session, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> None:
    for key in keys:
        for steps in (it for it in plan if it.table.oid in key.child_tables and it.touches(key.child_columns)):
            same = equal("t", key.parent_columns, key.operators, "(s.old)", key.child_columns)
            live.run(f"""
                SELECT count(*) FROM {steps.name} s, LATERAL (SELECT FROM {key.parent} t WHERE {same} FOR KEY SHARE) AS locked
                WHERE s.conflict IS NULL AND s.was IS NOT NULL AND {_changes(key.child_columns)}
            """)


def _violations(plan: Sequence[Steps], keys: Sequence[ForeignKey], pending: Sequence[Steps]) -> Iterator[_Rule]:
    """pending: the steps that are not written yet."""
    for steps in plan:
        for unique in (it for it in steps.uniques if (pending or it.is_deferrable) and steps.touches(it.columns)):
            same = equal("t", unique.columns, unique.operators, "(s.old)", unique.columns)
            rows = f"FROM ONLY {steps.table.name} t WHERE {same}"
            taken = f"EXISTS (SELECT {rows} {_stays([steps])} OFFSET 0)" if pending else f"(SELECT count(*) {rows}) > 1"
            yield steps, _taken(unique.name), f"s.was IS NOT NULL AND {_changes(unique.columns)} AND {taken}"
        for key in keys:
            yield from _foreign_violations(steps, key, pending)


def _foreign_violations(steps: Steps, key: ForeignKey, pending: Sequence[Steps]) -> Iterator[_Rule]:
    parents = [each for each in pending if each.table.oid in key.parent_tables]
    children = [each for each in pending if each.table.oid in key.child_tables]

    def same(parent: str, child: str) -> str:
        return equal(parent, key.parent_columns, key.operators, child, key.child_columns)

    def restored(each: Steps, condition: str) -> str:
        return f"EXISTS (SELECT FROM {each.name} o WHERE o.conflict IS NULL AND {condition})"

    if steps.table.oid in key.child_tables and steps.touches(key.child_columns):
        conditions = [
            _changes(key.child_columns),
            f"num_nulls({', '.join(f'(s.old).{column}' for column in key.child_columns)}) = 0",
            f"NOT EXISTS (SELECT FROM {key.parent} t WHERE {same('t', '(s.old)')} {_stays(parents)} OFFSET 0)",
            *(f"NOT {restored(each, same('(o.old)', '(s.old)'))}" for each in parents),
        ]
        yield steps, _orphaned(key), " AND ".join(conditions)
        if steps.needs_same_parents and parents:
            columns = ", ".join(f"(s.old).{column}" for column in key.parent_columns)
            is_lost = f"s.conflict IS NOT NULL AND (s.is_shared OR {_changes(key.parent_columns)})"
            lost = " UNION ALL ".join(f"SELECT {columns} FROM {each.name} s WHERE {is_lost}" for each in parents)
            why = f"the row that it would refer to by {readable(key.name)} is another one, or another customer's"
            yield steps, why, f"{conditions[0]} AND EXISTS (SELECT FROM ({lost}) p WHERE {same('p', '(s.old)')})"
    if steps.table.oid in key.parent_tables and steps.touches(key.parent_columns):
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
            "s.became IS NOT NULL",
            _changes(key.parent_columns),
            f"NOT EXISTS (SELECT FROM {key.parent} t WHERE {heir} {_stays(parents)} OFFSET 0)",
            *(f"NOT {restored(each, equal('(o.old)', columns, operators, '(s.new)', columns))}" for each in parents),
        ]
        referrers = [
            f"EXISTS (SELECT FROM {key.child} t WHERE {same('(s.new)', 't')} {_stays(children)} {'OFFSET 0' * key.is_indexed})",
            *(restored(each, same("(s.new)", "(o.old)")) for each in children),
        ]
        for referrer in referrers:
            yield steps, _referred(key), " AND ".join([*loses_key, referrer])


def _reused_keys(plan: Sequence[Steps]) -> Iterator[_Rule]:
    """Yields the rules by which a row does not get a key back that is now in another child of its parent."""
    for steps in plan:
        if not (key := steps.family_key) or not steps.touches(key.unique.columns):
            continue
        condition = _is_reused(plan, steps, key)
        if not key.is_declared:
            twin = f"family = {literal(_family(steps, key))} AND key = {text_of('(s.old)', key.unique.columns)}"
            condition += f" AND NOT EXISTS (SELECT FROM pg_temp.twins WHERE {twin})"
        yield steps, f"another row of {readable(key.root)} has its key", condition


def _is_reused(plan: Sequence[Steps], steps: Steps, key: FamilyKey) -> str:
    """The condition that the step `s` restores a key which another row of the family has and keeps."""
    columns = key.unique.columns
    same = equal("t", columns, key.unique.operators, "(s.old)", columns)
    stays = _stays([it for it in plan if it.table.root == steps.table.root])
    taken = f"EXISTS (SELECT FROM {key.root} t WHERE {same} {stays} {'OFFSET 0' * key.is_indexed})"
    return f"s.was IS NOT NULL AND {_changes(columns)} AND {taken}"


def _family(steps: Steps, key: FamilyKey) -> str:
    """Names the rows of `twins` for a key at one moment."""
    return f"{steps.stage} {steps.table.root} {' '.join(key.unique.columns)}"


def _moves(plan: Sequence[Steps]) -> Iterator[_Rule]:
    """Yields the rules by which steps are left out together, because one without the other could double or lose a row.

    An updated row is spread over two steps if it moved to another partition, or if the mistake also rewrote the table.
    Nothing shows which two, so it can be in any step that is no update in place.
    """
    for root in dict.fromkeys(steps.table.root for steps in plan):
        family = [steps for steps in plan if steps.table.root == root]
        if len(family) == 1 and not family[0].is_rewritten:
            continue
        tables = " UNION ALL ".join(
            f"""SELECT {it.table.oid} AS oid, {it.is_rewritten} AS is_rewritten, count(conflict) > 0 AS has_conflict,
              count(was) > 0 AND NOT {it.is_truncated} AS has_lost, count(became) > 0 AS has_gained
            FROM {it.name} WHERE NOT is_in_place"""
            for it in family
        )
        left_out = f"""(
            WITH tables AS ({tables}) SELECT bool_or(has_conflict) AND EXISTS (
              SELECT FROM tables a, tables b WHERE a.has_lost AND b.has_gained AND (a.oid <> b.oid OR a.is_rewritten)
            ) FROM tables
        )"""
        for steps in family:
            yield steps, "it may be another version of a row with a conflict", f"NOT s.is_in_place AND {left_out}"


def _links(plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> Iterator[_Rule]:
    """Yields the conditions under which the step `s` has a conflict as soon as the step `o` of the same table has one."""
    for steps in plan:
        for it in steps.uniques:
            holds_value = equal("(o.new)", it.columns, it.operators, "(s.old)", it.columns)
            yield steps, _taken(it.name), f"o.place IS NOT NULL AND {holds_value} AND {_changes(it.columns)}"
        for key in (key for key in keys if steps.table.oid in set(key.child_tables) & set(key.parent_tables)):
            old, new, present = (
                equal(parent, key.parent_columns, key.operators, child, key.child_columns)
                for parent, child in (("(o.old)", "(s.old)"), ("(s.new)", "(o.new)"), ("t", "(s.old)"))
            )
            is_missing = f"NOT EXISTS (SELECT FROM {key.parent} t WHERE {present} OFFSET 0)"
            yield steps, _orphaned(key), f"o.became IS NULL AND {old} AND {is_missing}"
            yield steps, _referred(key), f"s.was IS NULL AND o.place IS NOT NULL AND {new}"


def _mark_chain(live: Session, steps: Steps, why: str, link: str) -> None:
    live.run(f"""
        CREATE TEMP TABLE IF NOT EXISTS links (cause int8, effect int8, PRIMARY KEY (cause, effect)); TRUNCATE pg_temp.links;
        INSERT INTO pg_temp.links SELECT o.id, s.id FROM {steps.name} o, {steps.name} s WHERE s.conflict IS NULL AND {link};
        ANALYZE pg_temp.links;
        WITH RECURSIVE stuck (id) AS (
          SELECT id FROM {steps.name} WHERE conflict IS NOT NULL
          UNION SELECT effect FROM stuck, LATERAL (SELECT effect FROM pg_temp.links WHERE cause = stuck.id OFFSET 0)
        ) UPDATE {steps.name} SET conflict = {literal(why)} WHERE conflict IS NULL AND id IN (TABLE stuck)
    """)


def _taken(index: str) -> str:
    return f"another row has its value in {readable(index)}"


def _orphaned(key: ForeignKey) -> str:
    return f"the row that it refers to by {readable(key.name)} is gone"


def _referred(key: ForeignKey) -> str:
    return f"other rows refer to it by {readable(key.name)}"


def _changes(columns: Sequence[str]) -> str:
    """The condition that the step `s` changes one of these columns."""
    return f"(s.was IS NULL OR s.became IS NULL OR {text_of('(s.old)', columns)} <> {text_of('(s.new)', columns)})"


def _stays(pending: Sequence[Steps]) -> str:
    """Further conditions: no step replaces the row `t`."""
    return "".join(
        f" AND (t.tableoid <> {it.table.oid} OR NOT EXISTS ("
        f"SELECT FROM {it.name} o WHERE o.conflict IS NULL AND o.place = t.ctid OFFSET 0))"
        for it in pending
    )
