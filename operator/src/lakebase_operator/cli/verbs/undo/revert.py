"""`revert`: takes back the rows of one transaction, and keeps all later ones. Read next: `changes.py`, `steps.py`."""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.history import search
from lakebase_operator.cli.verbs.undo import conflicts
from lakebase_operator.cli.verbs.undo.changes import Changes, find_changes
from lakebase_operator.cli.verbs.undo.effect import Effect
from lakebase_operator.cli.verbs.undo.logins import owners_session, read_owners, refuse_side_effects
from lakebase_operator.cli.verbs.undo.past import past_branches
from lakebase_operator.cli.verbs.undo.records import Records
from lakebase_operator.cli.verbs.undo.sessions import PAST, application_database, connect, readable
from lakebase_operator.cli.verbs.undo.steps import Steps, carry_out, load, load_pairs
from lakebase_operator.cli.verbs.undo.tables import (
    ForeignKey,
    Table,
    linked_tables,
    oid_array,
    read_foreign_keys,
    read_obstacles,
    read_tables,
    read_uniques,
)
from lakebase_operator.cli.verbs.undo.written import FindBlocks, written_blocks
from lakebase_operator.platform.history.catalog import printable
from lakebase_operator.platform.history.servers import RECORD_ALIGNMENT, End, written
from lakebase_operator.platform.history.xid_and_restore_point import find_commit
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

_WORK_MEM = "32MB"
"""With the default of 4MB, a million rows are joined in hundreds of batches."""
_STAYS = "A revert does not undo DDL, sequence values, or data that later transactions derived from the wrong rows."


@dataclass(frozen=True)
class TableOutcome:
    """How many rows of a table can go back, or went back, and how many cannot."""

    table: str
    rows: int
    conflicts: int


@dataclass(frozen=True)
class Outcome:
    """The result of a preview or a revert."""

    transaction: int
    database: str
    tables: tuple[TableOutcome, ...]
    left_out: tuple[str, ...]
    """The tables of `--except`."""
    catalogs: tuple[str, ...]
    """The catalogs that the transaction has changed by DDL, which stays."""
    reverted_by: int | None = None
    """The transaction that took the rows back; None if nothing was changed."""

    @property
    def conflicts(self) -> int:
        """The number of rows that cannot go back."""
        return sum(table.conflicts for table in self.tables)


@dataclass(frozen=True)
class _Present:
    """The database whose rows go back."""

    superuser: Session
    live: Session
    """Has the rights of `owners`."""
    owners: Sequence[str]
    records: Records
    effect: Effect


def revert(
    target: Target,
    person: Person,
    *,
    transaction: int,
    applies: bool,
    skips_conflicts: bool,
    trusts_owners: bool,
    excepted: Sequence[str],
    timeout: float,
    as_json: bool,
) -> None:
    """Prints the outcome. Raises: CommandFailed, also after the outcome if conflicts have stopped `--apply`."""
    outcome = take_back(target, person, transaction, applies, skips_conflicts, trusts_owners, excepted, timeout)
    if as_json:
        person.tell_json(outcome)
    else:
        person.tell(_text(target, outcome, applies))
    if applies and outcome.reverted_by is None:
        raise CommandFailed(why_not_applied(outcome))


def why_not_applied(outcome: Outcome) -> str:
    """Returns the error for an `--apply` that has changed nothing."""
    advice = "add --skip-conflicts to revert the other rows"
    if not any(it.rows for it in outcome.tables):
        advice = "no row is free of conflicts, so correct the rows by hand"
    return (
        "nothing was changed, because rows conflict with later changes "
        f"(see the table recovered_{outcome.transaction}.conflicts): {advice}"
    )


def take_back(
    target: Target,
    person: Person,
    transaction: int,
    applies: bool,
    skips_conflicts: bool,
    trusts_owners: bool,
    excepted: Sequence[str],
    seconds: float,
) -> Outcome:
    """Previews or applies the revert. seconds: to wait for the branches. Raises: CommandFailed."""
    with Effect("No rows were changed.") as effect, ExitStack() as stack:
        target.check_running()
        end, committed = search(target.page_servers, lambda servers: find_commit(servers, transaction))
        person.remark(committed)
        moments = [written(end.lsn - RECORD_ALIGNMENT), written(end.lsn)]
        branches = stack.enter_context(past_branches(target, person, moments, seconds))
        shells = [stack.enter_context(branch.primary_shell()) for branch in branches]
        person.progress("looking for the transaction's rows")
        shell = stack.enter_context(target.primary_shell())
        blocks = partial(written_blocks, person, shell, shells[1], end)
        database, changes = _search_databases(target, end, shells, stack, blocks)
        superuser = stack.enter_context(connect(shell, database, target.name))
        left_out = _excepted(changes.before, changes.after, excepted)
        tables = [table for table in changes.tables if left_out.keys().isdisjoint((table.oid, table.root))]
        plan = _plan(superuser, changes, tables, left_out.keys())
        ddl = f": its DDL, which changed {', '.join(changes.catalogs)}, is not undone" if changes.catalogs else ""
        nothing = f"transaction {end.xid} changed no rows that can be reverted{ddl}"
        if not plan:
            raise CommandFailed(nothing)
        records = Records(f"recovered_{end.xid}", written(end.lsn))
        keys = read_foreign_keys(superuser, [table.oid for table in tables])
        owners = read_owners(superuser, _touched(superuser, records, plan, keys), trusts_owners=trusts_owners)
        live = stack.enter_context(owners_session(shell, person, superuser, owners, fires_triggers=not applies))
        # One transaction, so that nothing of an owner's code is committed before `refuse_side_effects` has seen it.
        live.run(f"BEGIN; SET LOCAL work_mem = '{_WORK_MEM}'")
        present = _Present(superuser, live, owners, records, effect)
        plan = _load(present, person, changes, tables, plan)
        earlier = max((steps.reverted_by or 0 for steps in plan), default=0)
        plan = [steps for steps in plan if live.holds(f"EXISTS (TABLE {steps.name})")]
        if not plan:
            raise CommandFailed(
                f"transaction {end.xid} was already reverted by transaction {earlier}" if earlier else nothing
            )
        if earlier:
            person.remark(f"transaction {earlier} already reverted some of the rows: this run covers only the others")
        person.progress("comparing the transaction's rows with the current rows")
        outcome = Outcome(end.xid, database, (), tuple(left_out.values()), changes.catalogs)
        return _settle(present, person, plan, outcome, applies, skips_conflicts)


def _search_databases(
    target: Target, end: End, shells: Sequence[PrimaryShell], stack: ExitStack, blocks: FindBlocks
) -> tuple[str, Changes]:
    """A transaction works in one database, so the search ends at the first with a trace of it."""
    parts: Callable[[Collection[int]], Collection[int]] = partial(_subtransactions, target, end)
    for name in _databases(target, shells):
        with ExitStack() as sessions:
            if not (changes := find_changes(sessions, shells, name, end.xid, parts, blocks)).is_empty:
                stack.enter_context(sessions.pop_all())
                return name, changes
    raise CommandFailed(
        f"transaction {end.xid} changed no row of a logged table in any database that accepts connections. "
        "If it dropped a database, use `recover --database`"
    )


def _databases(target: Target, shells: Sequence[PrimaryShell]) -> Iterator[str]:
    """Yields the databases that both branches have. The application's is the likeliest, and every branch has it."""
    first = application_database(target)
    yield first
    with connect(shells[0], "postgres", PAST) as before, connect(shells[1], "postgres", PAST) as after:
        earlier = before.texts("SELECT datname FROM pg_database")
        names = after.texts(
            "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY oid DESC"
        )
    yield from (name for name in names if name in earlier and name != first)


def _subtransactions(target: Target, end: End, xids: Collection[int]) -> list[int]:
    ends = search(target.page_servers, lambda servers: servers.ends(dict.fromkeys(xids, 0)))
    return [xid for xid, found in ends.items() if found == end]


def _excepted(before: Session, after: Session, names: Sequence[str]) -> dict[int, str]:
    """Returns the OIDs and the names of the tables of `--except`."""
    found: dict[int, str] = {}
    for name in names:
        query = f"SELECT coalesce(to_regclass({literal(name)}), to_regclass({literal(f'public.{name}')}))::oid"
        if "." in name:
            query = f"SELECT to_regclass({literal(name)})::oid"
        if not (oids := after.texts(query) or before.texts(query)):
            raise CommandFailed(
                f"--except: no table {name} existed when the transaction committed: write it as SCHEMA.TABLE"
            )
        found[int(oids[0])] = name
    return found


def _plan(live: Session, changes: Changes, tables: Sequence[Table], left_out: Collection[int]) -> list[Steps]:
    """Returns the steps for each table, still without rows. Raises: CommandFailed with all that cannot be taken back."""
    present = read_tables(live)
    problems = list(changes.obstacles)
    for table in changes.unseen:
        kind = "an unlogged" if table.is_unlogged else "a foreign"
        problems.append((table, f"{kind} table has no history, so it is unknown whether the transaction changed it"))
    for table in tables:
        if table.oid not in present:
            problems.append((table, "the table was dropped after the transaction"))
        elif present[table.oid].columns != table.columns:
            problems.append((table, "the table's columns were changed after the transaction"))
        elif present[table.oid].root != table.root:
            problems.append((table, "the table was attached or detached as a partition after the transaction"))
    _refuse(
        [
            why if table is None else f"{table.name}: {why}"
            for table, why in problems
            if table is None or (table.oid not in left_out and table.root not in left_out)
        ]
        + read_obstacles(live, [table.oid for table in tables])
    )
    return [Steps(present[table.oid], tuple(read_uniques(live, table))) for table in tables]


def _refuse(problems: Sequence[str]) -> None:
    if problems:
        lines = "".join(f"\n  {readable(problem)}" for problem in problems)
        advice = (
            "Add --except TABLE for each listed table to revert only the other tables. "
            "To get a copy of a table's earlier rows, use `recover --table`."
        )
        raise CommandFailed(f"the transaction cannot be reverted completely:{lines}\n{advice}")


def _touched(session: Session, records: Records, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> set[int]:
    """Returns the tables that the revert reads or writes, and those whose partition keys it evaluates."""
    oids = [steps.table.oid for steps in plan]
    above = session.texts(f"SELECT pg_partition_ancestors(each)::oid FROM unnest({oid_array(oids)}) AS each")
    return {*oids, *map(int, above), *linked_tables(keys), *records.find_notes(session, plan).values()}


def _check_owners(present: _Present, oids: Collection[int]) -> None:
    """Raises: CommandFailed if a table of a further owner has become involved since the login."""
    if not set(read_owners(present.live, oids, trusts_owners=True)) <= set(present.owners):
        raise CommandFailed("another session altered a table while this command ran: run the command again")


def _load(
    present: _Present, person: Person, changes: Changes, tables: Sequence[Table], plan: Sequence[Steps]
) -> list[Steps]:
    """Fills the tables of steps: with what an earlier run has left, or else from the branches."""
    live, records = present.live, present.records
    notes = records.find_notes(live, plan)
    _check_owners(present, notes.values())
    plan = [replace(it, reverted_by=records.reverted_by(live, it)) if it.table.root in notes else it for it in plan]
    for then, steps in zip(tables, plan, strict=True):
        person.progress(f"reading the rows of {readable(then.name)}")
        if steps.reverted_by is None:
            load(live, changes, then, steps)
        else:
            load_pairs(live, steps, records.left_steps(steps))
    return plan


def _settle(
    present: _Present, person: Person, plan: Sequence[Steps], outcome: Outcome, applies: bool, skips_conflicts: bool
) -> Outcome:
    """Finds the conflicts and, in the same transaction, writes the rows. A preview locks no row."""
    live, records, oids = present.live, present.records, [steps.table.oid for steps in plan]
    if applies:
        records.prepare(present.superuser, plan)
        _lock_tables(live, plan)
    keys = read_foreign_keys(live, oids)
    _check_owners(present, _touched(live, records, plan, keys))
    conflicts.mark_conflicts(live, plan, keys, locks=applies)
    outcome = replace(outcome, tables=tuple(_count(live, steps) for steps in plan))
    if applies and (skips_conflicts or not outcome.conflicts) and any(table.rows for table in outcome.tables):
        outcome = replace(outcome, reverted_by=records.note_revert(live, plan))
        for steps in plan:
            carry_out(live, steps)
        conflicts.check_written(live, plan, keys)
    refuse_side_effects(live, {*oids, *records.find_notes(live, plan).values()})
    if outcome.reverted_by is not None:
        present.effect.text = (
            "The commit was not confirmed, so the revert may or may not have been applied. "
            "Run the command again without --apply: it reports if the rows were already reverted."
        )
    # The next transaction only reads the conflicts, and is never committed.
    live.run("COMMIT AND CHAIN")
    if outcome.reverted_by is not None:
        present.effect.text = f"The revert was applied, as transaction {outcome.reverted_by}."
    try:
        if outcome.conflicts and not applies:
            records.prepare(present.superuser, plan)
        records.keep_conflicts(present.superuser, live, plan)
    except CommandFailed as error:
        # The rows may be back already, and that must be told.
        person.remark(
            f"{present.effect.text} The list of conflicting rows could not be saved, "
            f"so the table {records.schema}.conflicts may be missing or out of date: {error}"
        )
    return outcome


def _lock_tables(live: Session, plan: Sequence[Steps]) -> None:
    """From here on, the definitions cannot change. Raises: CommandFailed if they have since the plan was made."""
    live.run("".join(f"LOCK TABLE ONLY {steps.table.name} IN {steps.lock_mode} MODE;" for steps in plan))
    present = read_tables(live)
    for steps in plan:
        if present.get(steps.table.oid) != steps.table or tuple(read_uniques(live, steps.table)) != steps.uniques:
            raise CommandFailed(
                f"another session altered {readable(steps.table.name)} while this command ran: run the command again"
            )
    _refuse(read_obstacles(live, [steps.table.oid for steps in plan]))


def _count(live: Session, steps: Steps) -> TableOutcome:
    # Without a key, an updated row has two steps.
    free = "count(*) - count(conflict)"
    if steps.key is None:
        free = "greatest(count(was) FILTER (WHERE conflict IS NULL), count(became) FILTER (WHERE conflict IS NULL))"
    (counts,) = live.run(f"SELECT {free}, count(conflict) FROM {steps.name}")
    rows, stuck = map(int, counts.split("|"))
    return TableOutcome(readable(steps.table.name), rows, stuck)


def _text(target: Target, outcome: Outcome, applies: bool) -> str:
    verb = "can go back" if outcome.reverted_by is None else "went back"
    lines = [f"Transaction {outcome.transaction} changed these tables of {printable(outcome.database.encode())}:"]
    for table in outcome.tables:
        stuck = f"; {table.conflicts:,} cannot, because of later changes (recovered_{outcome.transaction}.conflicts)"
        lines.append(
            f"  {table.table}: {table.rows:,} row{'s' * (table.rows != 1)} {verb}{stuck * bool(table.conflicts)}"
        )
    if outcome.left_out:
        lines.append(f"Skipped because of --except: {', '.join(outcome.left_out)}.")
    if outcome.catalogs:
        lines.append(f"It also ran DDL, which changed {', '.join(outcome.catalogs)}.")
    lines.append(_STAYS)
    if outcome.reverted_by is not None:
        again = f"{target.command('revert')} {outcome.reverted_by}"
        lines.append(f"The revert was committed as transaction {outcome.reverted_by}. To undo it, run `{again}`.")
    elif not applies:
        lines.append(f"Nothing was changed. To revert, add --apply{' --skip-conflicts' * bool(outcome.conflicts)}.")
    return "\n".join(lines)
