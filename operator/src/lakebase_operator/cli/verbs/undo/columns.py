"""Takes back an update although later writes have changed columns of `--keep-column`, or columns were added.

A step is *merged* with the present row: that becomes its `new`, and its `old` has the earlier values only in the columns that
the mistake changed. So the checks and the writing see whole rows, as for any other step.
"""

from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.heirs import heir
from lakebase_operator.cli.verbs.undo.logins import Confined, as_owner
from lakebase_operator.cli.verbs.undo.steps import IS_UPDATE, Steps, equal, linear_joins, same_bytes
from lakebase_operator.cli.verbs.undo.tables import text_of
from lakebase_operator.postgres.psql import Session, literal

# `attmissingval` is what ADD COLUMN gave the existing rows. A rewrite of the table removes it.
_ADDED = """
SELECT quote_ident(attname) AS name, attnum AS number, quote_nullable(array_to_string(attmissingval, '')) AS initial, CASE
  WHEN atthasmissing THEN quote_nullable(array_to_string(attmissingval, ''))
  WHEN attidentity <> '' THEN format('nextval(%L)', pg_get_serial_sequence(
    coalesce(pg_partition_root(attrelid), attrelid::regclass)::text, attname))
  ELSE coalesce(pg_get_expr(adbin, adrelid), pg_get_expr(typdefaultbin, 0), 'NULL') END AS filling
FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE attrelid = {oid} AND attnum >= {first} AND NOT attisdropped AND attgenerated = ''
"""


@dataclass(frozen=True)
class _Added:
    """A column that was added after the mistake."""

    name: str
    number: int
    initial: str
    """The value of a row that was not written since, as a constant."""
    filling: str
    """The expression for a row that comes back."""


def find_changed_rows(live: Session, steps: Steps, is_lost: str) -> None:
    """Gives an update its `place`, if later updates of its row have changed only kept columns. Locks the row.

    Otherwise `clashes` gets the numbers of the other columns that have changed. is_lost: a condition on the step `s`.
    """
    if (key := steps.key) is None:
        return
    changes = {
        it: "{} <> {}".format(*(text_of(row, [f"{it.name}{it.cast}"]) for row in ("t", "(s.new)")))
        for it in steps.reverted
    }
    added = {it: f"format('%L', t.{it.name}) <> {literal(it.initial)}" for it in _read_added(live, steps)}
    clashes = (
        f"CASE WHEN {differs} THEN {it.number} END"
        for it, differs in (*changes.items(), *added.items())
        if it.name not in steps.kept
    )
    # A later writer that changed nothing has confirmed the mistake's values.
    present = f"""
        SELECT t.ctid AS place, {" OR ".join([f"{steps.image('t')} <> {steps.became}", *added.values()])} AS differs,
          array_remove(ARRAY[{", ".join(clashes)}]::int2[], NULL) AS clashes
        FROM ONLY {steps.table.name} t WHERE {equal("t", key.columns, key.operators, "(s.new)", key.columns)}
        OFFSET 0 {"FOR UPDATE" * bool(steps.kept)}
    """
    is_free = f"CASE WHEN t.clashes = '{{}}' THEN t.place = {heir(steps)} END" if steps.kept else "false"
    with linear_joins(live):
        live.run(f"""
            UPDATE {steps.name} s SET clashes = found.clashes, is_merged = is_free, place = CASE WHEN is_free THEN found.place END
            FROM (
              SELECT s.id, t.place, t.clashes, ({is_free}) IS TRUE AS is_free FROM {steps.name} s, LATERAL ({present}) t
              WHERE {is_lost} AND s.was IS NOT NULL AND t.differs
                AND NOT EXISTS (SELECT FROM {steps.name} o WHERE o.place = t.place OFFSET 0)
              OFFSET 0
            ) found WHERE s.id = found.id AND {is_lost}
        """)


def merge_rows(live: Confined, steps: Steps, *, has_lost: bool) -> None:
    """Merges the updates that need it, and fills the added columns of the other steps. has_lost: some rows had moved."""
    table, keeps_columns = steps.table, bool(steps.added or steps.kept)
    if has_lost or keeps_columns:
        taken = {it.name for it in table.columns if it in steps.reverted or (it.is_generated and it not in steps.added)}
        values = (
            f"CASE WHEN {same_bytes('(s.old)', '(s.new)', [name])} THEN t.{name} ELSE (s.old).{name} END"
            if name in taken
            else f"t.{name}"
            for name in (column.name for column in table.columns)
        )
        merging = f"""
            UPDATE {steps.name} s SET is_merged = true, was = {steps.was}, became = {steps.became}, (old, new) = (
              SELECT ROW({", ".join(values)})::{table.name}, ROW(t.*)::{table.name}
              FROM ONLY {table.name} t WHERE t.ctid = s.place
            ) WHERE s.conflict IS NULL AND {IS_UPDATE} AND ({keeps_columns} OR s.is_merged)
        """
        live.run(merging)
    if steps.added:
        # Other rows may refer to an added column of a row that is deleted.
        live.run(f"""
            UPDATE {steps.name} s SET new = (SELECT ROW(t.*)::{table.name} FROM ONLY {table.name} t WHERE t.ctid = s.place)
            WHERE s.conflict IS NULL AND s.was IS NULL
        """)
    if added := _read_added(live, steps):
        settings = ", ".join(f"old.{it.name} = {it.filling}" for it in added)
        as_owner(
            live, table.owner, f"UPDATE {steps.name} s SET {settings} WHERE s.conflict IS NULL AND s.became IS NULL"
        )


def _read_added(live: Session, steps: Steps) -> list[_Added]:
    if not steps.added:
        return []
    return live.rows(_Added, _ADDED.format(oid=steps.table.oid, first=steps.added[0].number))
