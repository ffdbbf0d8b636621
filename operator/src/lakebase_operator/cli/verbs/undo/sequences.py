"""Advances the sequences that would hand out the numbers of restored rows again, as after TRUNCATE ... RESTART IDENTITY."""

from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.logins import Confined
from lakebase_operator.cli.verbs.undo.pasting import pasteable
from lakebase_operator.cli.verbs.undo.sessions import readable
from lakebase_operator.cli.verbs.undo.steps import Steps
from lakebase_operator.postgres.psql import Session, literal, shown
from lakebase_operator.user_messages import CommandFailed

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


@dataclass(frozen=True)
class Advance:
    """A sequence that may be behind the restored rows."""

    sequence: str
    statement: str
    """Has the same effect, for a review. It can be run again, and never moves the sequence back."""
    has_moved: bool


def advance_sequences(superuser: Session, live: Confined, plan: Sequence[Steps]) -> list[Advance]:
    """Moves such sequences past the restored rows, in the transaction of `live`. Raises: CommandFailed for another owner's."""
    advances: list[Advance] = []
    for (sequence, step), (number, is_truncated) in sorted(_furthest(superuser, live, plan).items()):
        sign, name = 1 if step > 0 else -1, literal(sequence)
        # The superuser must not read by a name, which the owner could give to a view. After a restart the value is null.
        is_ahead = superuser.holds(f"{sign} * pg_sequence_last_value(to_regclass({name}))::numeric >= {number}")
        is_own = superuser.holds(
            f"SELECT pg_has_role('{live.role}', relowner, 'USAGE') FROM pg_class WHERE oid = to_regclass({name})"
        )
        # Since a TRUNCATE has restarted it, sessions may have cached lower numbers.
        if is_ahead and not (is_truncated and is_own):
            continue
        short, further = literal(shown(sequence)), "greatest" if sign > 0 else "least"
        statement = pasteable(f"SELECT setval({short}, {further}({sign * number}, nextval({short})));")
        if not is_own:
            raise CommandFailed(
                f"the sequence {readable(sequence)} would hand out the numbers of restored rows again, "
                f"and belongs to another role. Run this as that role, and then the command again:\n  {statement}"
            )
        # ALTER changes no option here. It keeps `nextval` out until the commit, empties all caches, and lets `setval` roll back.
        moved = live.run(f"""
            ALTER SEQUENCE {sequence} NO CYCLE;
            SELECT setval({name}, {sign * number}) FROM {sequence}
            WHERE {sign} * (last_value::numeric + is_called::int * {step}::numeric) <= {number}
        """)
        advances.append(Advance(readable(sequence), statement, bool(moved)))
    return advances


def _furthest(superuser: Session, live: Session, plan: Sequence[Steps]) -> dict[tuple[str, int], tuple[int, bool]]:
    """Returns, by each sequence and its step, the furthest restored number times the step's sign, and `is_truncated`."""
    furthest: dict[tuple[str, int], tuple[int, bool]] = {}
    for steps in plan:
        for it in superuser.rows(_Source, _SOURCES.format(oid=steps.table.oid)):
            if not steps.touches([it.column]):
                continue
            sign, old, new = 1 if it.step > 0 else -1, f"(old).{it.column}::numeric", f"(new).{it.column}::numeric"
            for number in live.texts(f"""
                SELECT trunc(max({sign} * {old})) FROM {steps.name}
                WHERE conflict IS NULL AND {old} BETWEEN {it.low} AND {it.high} AND {old} IS DISTINCT FROM {new}
            """):
                other, was_truncated = furthest.get((it.sequence, it.step), (int(number), False))
                furthest[it.sequence, it.step] = max(int(number), other), was_truncated or steps.is_truncated
    return furthest
