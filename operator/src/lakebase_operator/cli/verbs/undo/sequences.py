"""Finds the sequences that would hand out the numbers of restored rows again, as after TRUNCATE ... RESTART IDENTITY."""

from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.pasting import pasteable
from lakebase_operator.cli.verbs.undo.steps import Steps
from lakebase_operator.postgres.psql import Session, literal, shown

# The rows of a partition or a child get their numbers by the defaults and identities of the tables above it, too.
_SOURCES = """
WITH RECURSIVE tables (oid) AS (SELECT {oid}::oid UNION SELECT inhparent FROM pg_inherits JOIN tables ON inhrelid = oid),
  uses (sequence, relation, number) AS (
    SELECT objid, refobjid, refobjsubid FROM pg_depend
    WHERE classid = 'pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i') AND refobjid IN (TABLE tables)
    UNION SELECT refobjid, adrelid, adnum FROM pg_attrdef d JOIN pg_depend ON (classid, objid) = (d.tableoid, d.oid)
    WHERE refclassid = 'pg_class'::regclass AND adrelid IN (TABLE tables)
  )
SELECT DISTINCT seqrelid::regclass::text AS sequence, quote_ident(attname) AS column,
  seqincrement AS step, seqmin AS low, seqmax AS high
FROM uses JOIN pg_sequence ON seqrelid = sequence JOIN pg_attribute ON (attrelid, attnum) = (relation, number)
  JOIN pg_type t ON t.oid = atttypid
WHERE NOT seqcycle AND coalesce(nullif(typbasetype, 0), t.oid) = ANY ('{{int2,int4,int8,numeric}}'::regtype[])
"""


@dataclass(frozen=True)
class _Source:
    """A sequence from which a column gets its numbers."""

    sequence: str
    column: str
    step: int
    low: int
    high: int


def sequence_statements(superuser: Session, live: Session, plan: Sequence[Steps]) -> list[str]:
    """Returns the statements that move such sequences past the restored rows. They never move a sequence back."""
    furthest: dict[tuple[str, int], int] = {}
    for steps in plan:
        for it in superuser.rows(_Source, _SOURCES.format(oid=steps.table.oid)):
            if not steps.touches([it.column]):
                continue
            sign, old, new = 1 if it.step > 0 else -1, f"(old).{it.column}::numeric", f"(new).{it.column}::numeric"
            for number in live.texts(f"""
                SELECT trunc(max({sign} * {old})) FROM {steps.name}
                WHERE conflict IS NULL AND {old} BETWEEN {it.low} AND {it.high} AND {old} IS DISTINCT FROM {new}
            """):
                furthest[it.sequence, sign] = max(int(number), furthest.get((it.sequence, sign), int(number)))
    statements: list[str] = []
    for (sequence, sign), number in sorted(furthest.items()):
        # The superuser must not read by a name, which the owner could give to a view. After a restart the value is null.
        if not superuser.holds(
            f"{sign} * pg_sequence_last_value(to_regclass({literal(sequence)}))::numeric >= {number}"
        ):
            name, further = literal(shown(sequence)), "greatest" if sign > 0 else "least"
            statements.append(pasteable(f"SELECT setval({name}, {further}({sign * number}, nextval({name})));"))
    return statements
