"""`revert`: takes back the rows of one transaction, and keeps all later ones. Read next: `changes.py`, `steps.py`.

A preview does the same in a throw-away branch of the present. So it finds every conflict, and writes nothing to the lakebase.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, replace
from functools import partial

from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.history import search
from lakebase_operator.cli.verbs.undo import conflicts
from lakebase_operator.cli.verbs.undo.changes import Changes, adopt_labels, find_changes
from lakebase_operator.cli.verbs.undo.effect import Effect, explained
from lakebase_operator.cli.verbs.undo.logins import Confined, owners_session, read_owners, refuse_side_effects
from lakebase_operator.cli.verbs.undo.outcome import Outcome, outcome_text, read_outcome, why_not_applied
from lakebase_operator.cli.verbs.undo.past import past_branches
from lakebase_operator.cli.verbs.undo.records import Note, Records, latest_note
from lakebase_operator.cli.verbs.undo.sequences import sequence_statements
from lakebase_operator.cli.verbs.undo.sessions import PAST, application_database, connect, readable
from lakebase_operator.cli.verbs.undo.steps import Steps, fetch_rows, pair_rows
from lakebase_operator.cli.verbs.undo.tables import (
    ForeignKey,
    linked_tables,
    oid_array,
    read_foreign_keys,
    read_obstacles,
    read_tables,
    read_uniques,
)
from lakebase_operator.cli.verbs.undo.timeline import Timeline, find_timeline
from lakebase_operator.cli.verbs.undo.writers import Tracer, locate
from lakebase_operator.cli.verbs.undo.writing import Written, carry_out, prepare_writing
from lakebase_operator.cli.verbs.undo.written import FindBlocks, written_blocks
from lakebase_operator.platform.history.servers import RECORD_ALIGNMENT, End, written
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

_WORK_MEM = "32MB"
"""With the default of 4MB, a million rows are joined in hundreds of batches."""
_TRIALS_MAX = 10
"""The rows are written again, without those that PostgreSQL has refused, at most so many times. Then the command refuses."""
_TRIALS_REINSERTING = 3
"""Reinserting finds only one more row of a chain of conflicts in each trial, so later trials do without it."""
_RECOVER = "To get a copy of a table's earlier rows, use `recover --table`."


@dataclass(frozen=True)
class _Present:
    """The database whose rows go back."""

    person: Person
    superuser: Session
    live: Confined
    """Has the rights of `owners`."""
    owners: Sequence[str]
    records: Records
    effect: Effect

    def working_on(self, steps: Steps, doing: str) -> AbstractContextManager[None]:
        """Shows what the command does to a table, and adds that to an error of PostgreSQL."""
        name = readable(steps.table.name)
        self.person.progress(f"{doing} the rows of {name}")
        advice = f"Remove that cause and run the command again, or skip the table with --except. {_RECOVER}"
        return explained((self.live.side, PAST), f"finish {doing} the rows of {name}", advice)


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
        person.tell(outcome_text(outcome, target.command("revert"), applies=applies))
    if applies and outcome.reverted_by is None:
        raise CommandFailed(why_not_applied(outcome))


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
    advice = f"Remove that cause, and run the command again. {_RECOVER}"
    with (
        Effect("No rows were changed.") as effect,
        explained((target.name, PAST), f"revert transaction {transaction}", advice),
        ExitStack() as stack,
    ):
        target.check_running()
        timeline, committed = find_timeline(target, transaction)
        person.remark(committed)
        end, holder = timeline.end, timeline.holder(timeline.end.lsn)
        moments, parents = [written(end.lsn - RECORD_ALIGNMENT), written(end.lsn)], [holder, holder]
        if not applies:
            moments, parents = [*moments, ""], [*parents, target]
        branches = stack.enter_context(past_branches(target, person, moments, seconds, parents=parents))
        shells = [stack.enter_context(it.primary_shell()) for it in (*branches, *[target] * applies)]
        person.progress("looking for the transaction's rows")
        log = shells[2] if applies and holder is target else stack.enter_context(holder.primary_shell())
        blocks = partial(written_blocks, person, log, shells[1], end)
        database, changes = _search_databases(holder, end, shells[:2], stack, blocks)
        superuser = stack.enter_context(connect(shells[2], database, target.name if applies else PAST))
        left_out = _excepted(changes.before, changes.after, excepted)
        plan = _plan(superuser, timeline, changes, left_out)
        ddl = f": its DDL, which changed {', '.join(changes.catalogs)}, is not undone" if changes.catalogs else ""
        nothing = f"transaction {end.xid} changed no rows that can be reverted{ddl}"
        if not plan:
            raise CommandFailed(nothing)
        for shell in shells[:2]:
            adopt_labels(superuser, shell, database)
        records = Records(superuser, end)
        records.claim()
        keys, old_tables = read_foreign_keys(superuser, [it.table.oid for it in plan]), records.find_old_tables(plan)
        owners = read_owners(superuser, {*_touched(superuser, plan, keys), *old_tables}, trusts_owners=trusts_owners)
        live = stack.enter_context(
            owners_session(shells[2], person, superuser, owners, fires_triggers=False, trusts_owners=trusts_owners)
        )
        # One transaction, so that nothing of an owner's code is committed before `refuse_side_effects` has seen it.
        live.run(f"BEGIN; SET LOCAL work_mem = '{_WORK_MEM}'")
        present = _Present(person, superuser, live, owners, records, effect)
        _check_owners(present, old_tables)
        notes = records.read_notes(live, plan, old_tables.values())
        earlier = _load(present, changes, plan, notes, left_out)
        plan = [steps for steps in plan if live.holds(f"EXISTS (TABLE {steps.name})")]
        if not plan:
            raise CommandFailed(
                f"transaction {end.xid} was already reverted by transaction {earlier}" if earlier else nothing
            )
        if earlier:
            person.remark(f"transaction {earlier} already reverted some of the rows: this run covers only the others")
        reverts = {(it.relation, xid): parse_lsn(it.commit_lsn) for it in notes for xid in it.writers}
        standing = (it for it in notes if latest_note(notes, it.transaction, it.relation) is it)
        reverts |= {(it.relation, it.transaction): parse_lsn(it.commit_lsn) for it in standing}
        Tracer(person, timeline, superuser, live, reverts, seconds).trace(plan)
        # The only DDL of a revert is that of its temporary tables.
        catalogs = () if any(it.by_transaction == end.xid for it in notes) else changes.catalogs
        outcome = Outcome(end.xid, database, (), tuple(dict.fromkeys(excepted)), catalogs)
        return _settle(present, plan, outcome, applies, skips_conflicts)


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


def _excepted(before: Session, after: Session, names: Sequence[str]) -> set[int]:
    """Returns the OIDs of the tables of `--except`, with all their partitions and children."""
    found: set[int] = set()
    for name in names:
        query = f"SELECT coalesce(to_regclass({literal(name)}), to_regclass({literal(f'public.{name}')}))::oid"
        if "." in name:
            query = f"SELECT to_regclass({literal(name)})::oid"
        if not (oids := after.texts(query) or before.texts(query)):
            raise CommandFailed(
                f"--except: no table {name} existed when the transaction committed: write it as SCHEMA.TABLE"
            )
        family = f"""
            WITH RECURSIVE family (oid) AS (
              SELECT {int(oids[0])}::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = oid
            ) TABLE family
        """
        found.update(map(int, (*before.texts(family), *after.texts(family))))
    return found


def _plan(live: Session, timeline: Timeline, changes: Changes, left_out: Collection[int]) -> list[Steps]:
    """Returns the steps for each table, still without rows. Raises: CommandFailed with all that cannot be taken back."""
    present, tables = read_tables(live), [table for table in changes.tables if table.oid not in left_out]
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
            if table is None or table.oid not in left_out
        ]
        + read_obstacles(live, [table.oid for table in tables])
    )
    (database,) = live.run("SELECT oid FROM pg_database WHERE datname = current_database()")
    plan: list[Steps] = []
    for table in tables:
        is_replaced, uniques = table.oid in changes.replaced, tuple(read_uniques(live, table))
        is_rewritten = is_replaced and timeline.has_rewritten(timeline.end, int(database), table.oid)
        plan.append(Steps(present[table.oid], uniques, table, is_replaced and not is_rewritten, is_rewritten))
    return plan


def _refuse(problems: Sequence[str]) -> None:
    if problems:
        lines = "".join(f"\n  {readable(problem)}" for problem in problems)
        advice = f"Add --except TABLE for each listed table to revert only the other tables. {_RECOVER}"
        raise CommandFailed(f"the transaction cannot be reverted completely:{lines}\n{advice}")


def _touched(session: Session, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> set[int]:
    """Returns the tables that the revert reads or writes, and those whose partition keys it evaluates."""
    oids = [steps.table.oid for steps in plan]
    above = session.texts(f"SELECT pg_partition_ancestors(each)::oid FROM unnest({oid_array(oids)}) AS each")
    return {*oids, *map(int, above), *linked_tables(keys)}


def _check_owners(present: _Present, oids: Collection[int]) -> None:
    """Raises: CommandFailed if a table of a further owner has become involved since the login."""
    if not set(read_owners(present.live, oids, trusts_owners=True)) <= set(present.owners):
        raise CommandFailed("another session altered a table while this command ran: run the command again")


def _load(
    present: _Present, changes: Changes, plan: Sequence[Steps], notes: Sequence[Note], left_out: Collection[int]
) -> int | None:
    """Fills the tables of steps with the rows that no earlier run has taken back. Returns the last such run's transaction."""
    live, end, earlier = present.live, present.records.end, list[Note]()
    roots = {steps.table.root for steps in plan}
    siblings = {it: changes.has_lost_and_gained(it) for it in changes.tables if it.oid in left_out and it.root in roots}
    for steps in plan:
        with present.working_on(steps, "reading"):
            fetch_rows(live, changes, steps)
            if note := latest_note(notes, end.xid, steps.table.oid, end.lsn):
                present.records.keep_rest(live, note)
                earlier.append(note)
            pair_rows(live, steps)
        for table, (has_lost, has_gained) in siblings.items():
            if table.root == steps.table.root:
                conflicts.mark_moves_of_excepted(live, steps, table.name, has_lost=has_lost, has_gained=has_gained)
    return max(earlier, key=notes.index).by_transaction if earlier else None


def _settle(
    present: _Present, plan: Sequence[Steps], outcome: Outcome, applies: bool, skips_conflicts: bool
) -> Outcome:
    """Writes the rows that have no conflict, and commits them if that is wanted."""
    live, records, oids = present.live, present.records, [steps.table.oid for steps in plan]
    if applies:
        records.prepare(plan)
    _lock_tables(live, plan)
    keys = read_foreign_keys(live, oids)
    _check_owners(present, _touched(live, plan, keys))
    for steps in plan:
        with present.working_on(steps, "comparing"):
            locate(live, steps)
    results = _write(present, plan, keys)
    outcome = replace(outcome, tables=tuple(read_outcome(live, steps) for steps in plan))
    commits = applies and (skips_conflicts or not outcome.conflicts) and any(table.rows for table in outcome.tables)
    if commits:
        outcome = replace(outcome, statements=tuple(sequence_statements(present.superuser, live, plan)))
        # An UPDATE that waits for a row which was deleted and inserted again would miss it.
        live.run("".join(f"LOCK ONLY {it.table.name} IN EXCLUSIVE MODE;" for it in plan if results[it].has_reinserted))
    refuse_side_effects(live, oids)
    if not applies:
        return outcome
    if commits:
        outcome = replace(outcome, reverted_by=records.note_revert(live, {it: results[it].writers for it in plan}))
        present.effect.text = (
            "The commit was not confirmed, so the revert may or may not have been applied. "
            "Run the command again without --apply: it reports if the rows were already reverted."
        )
    else:
        live.run("ROLLBACK TO trial")
        refuse_side_effects(live, oids)
    # The next transaction only reads the conflicts, and is never committed.
    live.run("COMMIT AND CHAIN")
    if commits:
        present.effect.text = f"The revert was applied, as transaction {outcome.reverted_by}."
    try:
        records.keep_conflicts(live, plan)
    except CommandFailed as error:
        # The rows may be back already, and that must be told.
        present.person.remark(
            f"{present.effect.text} The list of conflicting rows could not be saved, "
            f"so {records.schema}.conflicts may be out of date; a run without --apply shows them: {error}"
        )
    return outcome


def _write(present: _Present, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> Mapping[Steps, Written]:
    """Marks conflicts until all other rows can be written. Leaves them written, after the savepoint `trial`."""
    live, refusals = present.live, list[conflicts.Refusal]()
    prepare_writing(live)
    for trial in range(_TRIALS_MAX):
        present.person.progress("checking the rows against the keys")
        conflicts.mark_refused(live, refusals)
        conflicts.mark_conflicts(live, plan, keys)
        live.run("SAVEPOINT trial")
        results: dict[Steps, Written] = {}
        for steps in plan:
            with present.working_on(steps, "writing"):
                results[steps] = carry_out(live, steps, reinserts=trial < _TRIALS_REINSERTING)
        refusals = [it for result in results.values() for it in result.refusals]
        if not (refusals := refusals or conflicts.check_written(live, plan, keys)):
            return results
        live.run("ROLLBACK TO trial; RELEASE trial")
    raise CommandFailed(
        f"after {_TRIALS_MAX} tries, each skipped row still causes new conflicts, the last in "
        f"{readable(refusals[0].steps.table.name)}: {readable(refusals[0].reason)}. Skip that table with --except. {_RECOVER}"
    )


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
