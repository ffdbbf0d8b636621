"""Writes the rows of the steps, and finds out which of them PostgreSQL refuses, and why.

Many rows are written by one statement. If that fails, they are split into ever smaller parts, until each row that fails stands
alone. So every constraint is judged by PostgreSQL itself, whatever its kind.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from lakebase_operator.cli.verbs.undo.conflicts import Refusal
from lakebase_operator.cli.verbs.undo.logins import Confined, as_owner
from lakebase_operator.cli.verbs.undo.sessions import as_hex, from_hex
from lakebase_operator.cli.verbs.undo.steps import HAS_LATER_WRITE, IS_UPDATE, Steps, same_bytes
from lakebase_operator.cli.verbs.undo.tables import ForeignKey, text_of
from lakebase_operator.postgres.psql import Session, literal

_PARTS = 8
"""A statement that fails is repeated in so many parts. Each level of splitting can write all rows once more in vain."""
_SLICE_ROWS, _SLICES_MAX = 50_000, 20
"""A large table is written in slices, to show progress. Each is a subtransaction, and more than 64 would slow other sessions."""
_TAKEN = ("23505", "23P01")
"""`unique_violation` and `exclusion_violation`, which another order of the rows may avoid."""
# `statement` takes the places of some steps. It returns how many rows it has written exactly, and its transaction's ID.
# The plans that are turned off would read the whole table, spill the wide steps to disk, or change the order of the rows.
_ATTEMPT = f"""
CREATE FUNCTION pg_temp.attempt(
  statement text, places tid[], splits bool, OUT step tid, OUT writer text, OUT code text, OUT message text
) RETURNS SETOF record LANGUAGE plpgsql STRICT
SET enable_hashjoin = off SET enable_mergejoin = off SET enable_seqscan = off SET enable_material = off AS $$
DECLARE exact int8; size int := (cardinality(places) + {_PARTS - 1}) / {_PARTS};
BEGIN
  BEGIN
    EXECUTE statement INTO exact, writer USING places;
    IF exact <> cardinality(places) THEN RAISE 'a generated column would not get its earlier value'; END IF;
    RETURN NEXT;
    RETURN;
  EXCEPTION WHEN integrity_constraint_violation OR data_exception OR plpgsql_error OR program_limit_exceeded THEN
    writer := NULL; code := SQLSTATE; message := SQLERRM;
  END;
  IF splits AND cardinality(places) > 1 THEN
    FOR low IN 1 .. cardinality(places) BY size LOOP
      RETURN QUERY SELECT * FROM pg_temp.attempt(statement, places[low : low + size - 1], true);
    END LOOP;
  ELSE
    RETURN QUERY SELECT unnest(places), writer, code, message;
  END IF;
END $$;
GRANT EXECUTE ON FUNCTION pg_temp.attempt TO PUBLIC
"""


@dataclass
class Written:
    """The result of writing one table's rows."""

    writers: list[int] = field(default_factory=list[int])
    """The subtransactions that have only carried rows over from before the mistake (`writers.py`)."""
    mergers: list[int] = field(default_factory=list[int])
    """Those that have written a row with a later change. If that is in an added column, the row's `Steps.image` hides it."""
    refusals: list[Refusal] = field(default_factory=list[Refusal])
    """If there are any, the writing must be rolled back."""
    has_reinserted: bool = False
    """Some rows were deleted and inserted again, because no UPDATE could restore them."""
    renewed: str = "false"
    """The condition for their steps `s`."""
    order: str = f"{HAS_LATER_WRITE}, id"
    """An order in which the other updates work."""


@dataclass(frozen=True)
class _Failure:
    code: str
    message: str
    ids: tuple[int, ...]


def prepare_writing(live: Session) -> None:
    """Creates the function that `carry_out` needs."""
    live.run(_ATTEMPT)


def carry_out(
    live: Confined, steps: Steps, keys: Sequence[ForeignKey], show: Callable[[str], None], *, reinserts: bool
) -> Written:
    """Writes the rows of the steps without a conflict. Raises: CommandFailed for an error that is not about one row.

    show: gets the progress. reinserts: rows that hold each other's unique values, so that no order of updates works.
    """
    delete, update, insert = _statements(steps, keys)
    written, work, done = Written(), steps.work, 0.0

    def attempt(statement: str, condition: str, order: str = "id", *, splits: bool = True) -> list[_Failure]:
        writers, failures = _attempt(live, steps, statement, condition, order, splits=splits)
        later = f"SELECT FROM {steps.name} s WHERE s.conflict IS NULL AND {HAS_LATER_WRITE} AND {condition}"
        (written.mergers if work.later_writes and live.holds(f"EXISTS ({later})") else written.writers).extend(writers)
        return failures

    def attempt_all(statement: str, condition: str, count: int, *, splits: bool = True) -> list[_Failure]:
        nonlocal done
        failures, slices = list[_Failure](), list(_slices(live, steps, count))
        for within in slices:
            failures += attempt(statement, f"{condition} AND {within}", splits=splits)
            done += count / len(slices)
            if len(slices) > 1:
                show(f"{done / work.rows:.0%} of {work.rows:,}")
        return failures

    identities = [it.name for it in steps.table.columns if it.is_identity and it.name in work.columns]
    keeps_identity = same_bytes("(s.old)", "(s.new)", identities)
    # In this order, a unique value is given up before another row takes it.
    failures = attempt_all(delete, "NOT s.is_in_place AND s.was IS NULL", work.deletes)
    # In two parts, so that the rows without a later change have a subtransaction of `Written.writers`.
    updating = f"{IS_UPDATE} AND {keeps_identity}"
    stuck = attempt_all(update, f"{updating} AND NOT {HAS_LATER_WRITE}", work.updates - work.later_writes, splits=False)
    stuck += attempt_all(update, f"{updating} AND {HAS_LATER_WRITE}", work.later_writes, splits=False)
    if stuck and 0 < work.later_writes < work.updates:
        # The rows of one part may have held unique values that those of the other need.
        written.order = f"CASE WHEN {_among(stuck)} THEN id END NULLS FIRST, {written.order}"
        stuck = attempt(update, _among(stuck), splits=False)
    if stuck:
        # The mistake most likely wrote its rows in their order in the table, so the reverse order passes the same constraints.
        written.order = f"CASE WHEN {_among(stuck)} THEN -id END NULLS FIRST, {written.order}"
        stuck = attempt(update, _among(stuck), "id DESC")
    if not reinserts:
        stuck = stuck and attempt(update, _among(stuck))
    blocked = [it for it in stuck if reinserts and it.code in _TAKEN]
    failures += [it for it in stuck if it not in blocked]
    renewed = f"({_among(blocked)} OR {IS_UPDATE} AND NOT {keeps_identity})"
    if (blocked or identities) and live.holds(
        f"EXISTS (SELECT FROM {steps.name} s WHERE conflict IS NULL AND {renewed})"
    ):
        written.has_reinserted, written.renewed = True, renewed
        failures += attempt(delete, renewed) or attempt(insert, renewed)
    failures += attempt_all(insert, "NOT s.is_in_place AND s.became IS NULL", work.inserts)
    written.refusals = [Refusal(steps, from_hex(it.message), it.ids) for it in failures]
    return written


def _slices(live: Session, steps: Steps, count: int) -> Iterator[str]:
    """Yields conditions that divide the steps `s` by their blocks. count: how many of the steps are wanted."""
    if (number := min(-(-count // _SLICE_ROWS), _SLICES_MAX)) <= 1:
        yield from ["true"] * number
        return
    blocks = int(live.run(f"SELECT pg_relation_size('{steps.name}') / current_setting('block_size')::int")[0])
    for index in range(number):
        yield f"s.ctid >= '({blocks * index // number},0)' AND s.ctid < '({blocks * (index + 1) // number},0)'"


def _statements(steps: Steps, keys: Sequence[ForeignKey]) -> tuple[str, str, str]:
    """Returns the statements of `_ATTEMPT` that delete, update and insert."""
    table = steps.table
    step = f"SELECT * FROM {steps.name} WHERE ctid = wanted OFFSET 0"
    rows = f"(SELECT step.* FROM unnest($1) AS wanted, LATERAL ({step}) step OFFSET 0) s"
    stored = [column for column in table.columns if not column.is_generated]
    generated = [column.name for column in table.columns if column.is_generated]
    # In a merged row, a generated column may get a new value. But the keys that `conflicts.py` checks rely on that of `old`.
    checked = {name for it in steps.uniques if it.is_deferrable for name in it.columns}
    checked |= {name for it in keys if table.oid in it.child_tables for name in it.child_columns}
    checked |= {name for it in keys if table.oid in it.parent_tables for name in it.parent_columns}
    in_keys = [name for name in generated if name in checked]
    settable = [it for it in stored if not it.is_identity]
    # Only what the mistake changed is set, because the text of a value does not always give back the same bytes.
    settings = ", ".join(
        f"{it.name} = CASE WHEN {same_bytes('(s.old)', '(s.new)', [it.name])} THEN t.{it.name} ELSE (s.old).{it.name} END"
        for it in [it for it in settable if it.name in steps.work.columns] or settable
    )
    names = f"({', '.join(column.name for column in stored)}) OVERRIDING SYSTEM VALUE" if stored else ""
    values = ", ".join(f"(s.old).{column.name}" for column in stored)
    every, keyed = (f"{text_of('t', it)} = {text_of('(s.old)', it)}" if it else "true" for it in (generated, in_keys))
    is_exact = f"CASE WHEN s.is_merged THEN {keyed} ELSE {every} END"
    counted = "SELECT count(*) FILTER (WHERE result), min(writer) FROM written"
    inserted = ("true", counted)
    if generated:
        known = [f"{it.name}{it.cast}" for it in table.columns if it not in steps.added or it.name in in_keys]
        exact = f"SELECT result FROM written INTERSECT ALL SELECT {text_of('(s.old)', known)} FROM {rows}"
        inserted = (text_of("t", known), f"SELECT (SELECT count(*) FROM ({exact})), min(writer) FROM written")

    def statement(writing: str, result: str, query: str) -> str:
        return f"WITH written (writer, result) AS ({writing} RETURNING t.xmin::text, {result}) {query}"

    return (
        statement(
            f"DELETE FROM ONLY {table.name} t USING {rows} WHERE t.ctid = s.place",
            "true",
            "SELECT count(*), NULL FROM written",
        ),
        statement(f"UPDATE ONLY {table.name} t SET {settings} FROM {rows} WHERE t.ctid = s.place", is_exact, counted),
        statement(f"INSERT INTO {table.name} AS t {names} SELECT {values} FROM {rows}", *inserted),
    )


def _attempt(
    live: Confined, steps: Steps, statement: str, condition: str, order: str, *, splits: bool
) -> tuple[list[int], list[_Failure]]:
    """Runs a statement for the steps `s` that meet a condition. Returns the IDs that have written rows, and the failures."""
    wanted = f"FROM {steps.name} s WHERE s.conflict IS NULL AND {condition}"
    if not live.holds(f"EXISTS (SELECT {wanted})"):
        return [], []
    query = f"""
        SELECT code, {as_hex("message")},
          string_agg(coalesce(writer, (SELECT id::text FROM {steps.name} WHERE ctid = step)), ',')
        FROM pg_temp.attempt({literal(statement)}, (SELECT array_agg(s.ctid ORDER BY {order}) {wanted}), {splits})
        GROUP BY code, message
    """
    writers, failures = list[int](), list[_Failure]()
    for code, message, listed in (line.split("|") for line in as_owner(live, steps.table.owner, query)):
        numbers = tuple(int(each) for each in listed.split(",") if each)
        if code:
            failures.append(_Failure(code, message, numbers))
        else:
            writers += numbers
    return writers, failures


def _among(failures: Sequence[_Failure]) -> str:
    return f"s.id = ANY ('{{{','.join(str(each) for it in failures for each in it.ids)}}}'::int8[])"
