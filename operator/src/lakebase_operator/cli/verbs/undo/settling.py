"""Writes the steps of a revert to the present, in one transaction. Knows nothing about where their rows come from.

Several mistakes are stages. They go back one after the other, the latest first, and are committed together or not at all.
"""

from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from functools import partial

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.undo import conflicts, review
from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.effect import Effect, explained
from lakebase_operator.cli.verbs.undo.heirs import create_heirs, note_returned
from lakebase_operator.cli.verbs.undo.logins import Confined, owners_session, read_owners, refuse_side_effects
from lakebase_operator.cli.verbs.undo.outcome import Outcome, join_chunks, read_outcome
from lakebase_operator.cli.verbs.undo.records import Records
from lakebase_operator.cli.verbs.undo.sequences import advance_sequences
from lakebase_operator.cli.verbs.undo.sessions import PAST, readable
from lakebase_operator.cli.verbs.undo.steps import Steps, count_steps, is_named
from lakebase_operator.cli.verbs.undo.tables import (
    ForeignKey,
    linked_tables,
    oid_array,
    read_foreign_keys,
    read_obstacles,
    read_tables,
    read_uniques,
)
from lakebase_operator.cli.verbs.undo.waiting import giving_way
from lakebase_operator.cli.verbs.undo.writers import create_traces, locate, note_carriers
from lakebase_operator.cli.verbs.undo.writing import Written, carry_out, prepare_writing
from lakebase_operator.postgres.psql import Session
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

RECOVER = "To get a copy of a table's earlier rows, use `{recover --table TABLE --at MOMENT}`."

# With 4MB, a million rows are joined in hundreds of batches. With the default target, ANALYZE reads 240 MB of each table.
# Reading ahead in a temporary table can pin all its buffers, and fail with "no empty local buffer available".
_SETTINGS = """
SET LOCAL work_mem = '32MB'; SET LOCAL default_statistics_target = 10;
SET temp_buffers = '32MB'; SET LOCAL maintenance_io_concurrency = 1
"""
_TRIALS_MAX = 10
"""The rows are written again, without those that PostgreSQL has refused, at most so many times. Then the command refuses."""
_TRIALS_REINSERTING = 3
"""Reinserting finds only one more row of a chain of conflicts in each trial, so later trials do without it."""


@dataclass(frozen=True)
class Present:
    """The database whose rows go back."""

    person: Person
    superuser: Session
    live: Confined
    """Has the rights of `owners`, and an open transaction."""
    owners: Sequence[str]
    effect: Effect
    choices: Choices

    def working_on(self, steps: Steps, doing: str) -> AbstractContextManager[None]:
        """Shows what the command does to a table, and adds that to an error of PostgreSQL."""
        self.show(steps, doing, "")
        advice = f"Remove that cause and run the command again, or skip the table with --except. {RECOVER}"
        return explained((self.live.side, PAST), f"finish {doing} the rows of {readable(steps.table.known_as)}", advice)

    def show(self, steps: Steps, doing: str, how_far: str) -> None:
        """Shows how far the work on a table has come."""
        self.person.progress(f"{doing} the rows of {readable(steps.table.known_as)}{': ' * bool(how_far)}{how_far}")


@dataclass(frozen=True)
class Stage:
    """The steps that take back one mistake."""

    plan: Sequence[Steps]
    records: Records


@contextmanager
def open_present(
    shell: PrimaryShell,
    person: Person,
    superuser: Session,
    effect: Effect,
    plan: Sequence[Steps],
    choices: Choices,
    also: Collection[int] = (),
) -> Generator[Present]:
    """Logs in for the owners of the plan's tables, of those linked to them, and of the tables `also`. Raises: CommandFailed."""
    for typed in choices.kept_columns:
        if not any(is_named(column, typed) for steps in plan for column in steps.table.columns):
            raise CommandFailed(
                f"--keep-column: none of the changed tables has a column {typed}: write its name without the table's"
            )
    keys, trusts = read_foreign_keys(superuser, _oids(plan)), choices.trusts_owners
    owners = read_owners(superuser, {*_touched(superuser, plan, keys), *also}, trusts_owners=trusts)
    with owners_session(
        shell, person, superuser, owners, fires_triggers=False, trusts_owners=trusts, sees_all_rows=trusts
    ) as live:
        # One transaction, so that nothing of an owner's code is committed before `refuse_side_effects` has seen it.
        live.run(f"BEGIN; {_SETTINGS}")
        create_traces(live)
        create_heirs(live)
        present = Present(person, superuser, live, owners, effect, choices)
        if also:
            _check_owners(present, also)
        yield present


def settle[AnyOutcome: Outcome](present: Present, stages: Sequence[Stage], outcome: AnyOutcome) -> AnyOutcome:
    """Writes the rows that have no conflict, and commits them if that is wanted.

    stages: the latest mistake first. The caller must be an attempt of `until_unblocked`.
    """
    live, choices, plan = present.live, present.choices, [steps for stage in stages for steps in stage.plan]
    for stage in stages if choices.applies else ():
        stage.records.prepare(stage.plan)
    with giving_way(present.superuser, live):
        _lock_tables(live, plan, choices)
        keys = read_foreign_keys(live, _oids(plan))
        _check_owners(present, _touched(live, plan, keys))
        prepare_writing(live)
        results = [_take_back(present, stage, keys, stages[number + 1 :]) for number, stage in enumerate(stages)]
        written = {steps: result for each in results for steps, result in each.items()}
        tables = (
            read_outcome(live, steps, stage.records.transaction, with_samples=not choices.applies)
            for stage, each in reversed(list(zip(stages, results, strict=True)))
            for steps in each
        )
        outcome = replace(outcome, tables=tuple(join_chunks(tables)))
        commits = choices.applies and (choices.skips_conflicts or not outcome.conflicts) and outcome.rows > 0
        if commits or not choices.applies:
            advances = advance_sequences(present.superuser, live, list(written))
            moved = tuple(it.sequence for it in advances if it.has_moved)
            outcome = replace(outcome, sequences=moved, statements=tuple(it.statement for it in advances))
        if commits:
            # An UPDATE that waits for a row which was deleted and inserted again would miss it.
            live.run(
                "".join(f"LOCK ONLY {it.table.name} IN EXCLUSIVE MODE;" for it in written if written[it].has_reinserted)
            )
        refuse_side_effects(live, _oids(plan))
    if commits:
        outcome = replace(outcome, reverted_by=_commit(present, stages, results))
    for stage in stages if choices.applies else ():
        _keep_conflicts(present, stage)
    if choices.print_sql and not choices.applies:
        _print_sql(present, written, outcome.statements, choices.print_sql)
    return outcome


def refuse(problems: Sequence[str], subject: str = "the transaction") -> None:
    """Raises: CommandFailed if there are any problems, each of which names its table."""
    if problems:
        lines = "".join(f"\n  {readable(problem)}" for problem in problems)
        advice = f"Add --except TABLE for each listed table to revert only the other tables. {RECOVER}"
        raise CommandFailed(f"{subject} cannot be reverted completely:{lines}\n{advice}")


def _take_back(
    present: Present, stage: Stage, keys: Sequence[ForeignKey], earlier: Sequence[Stage]
) -> Mapping[Steps, Written]:
    """Writes one stage. Returns its steps, which are counted now. earlier: the stages that come next."""
    plan: list[Steps] = []
    for steps in stage.plan:
        with present.working_on(steps, "comparing"):
            locate(present.live, steps)
            plan.append(count_steps(present.live, steps))
    results = _write(present, plan, keys)
    for steps, result in results.items():
        for other in (it for each in earlier for it in each.plan if it.table.oid == steps.table.oid):
            assert stage.records.end is not None, "only transactions come in several stages"
            writers = [*result.writers, *(() if other.added else result.mergers)]
            note_carriers(present.live, other, dict.fromkeys(writers, stage.records.end.lsn))
            note_returned(present.live, other, stage.records.end.xid, result.writers)
    return results


def _write(present: Present, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> Mapping[Steps, Written]:
    """Marks conflicts until all other rows can be written, and leaves them written."""
    live, refusals = present.live, list[conflicts.Refusal]()
    doing = "writing" if present.choices.applies else "trying out"
    for trial in range(_TRIALS_MAX):
        present.person.progress("checking the rows against the keys")
        conflicts.mark_refused(live, refusals)
        conflicts.mark_conflicts(live, plan, keys)
        live.run("SAVEPOINT trial")
        results: dict[Steps, Written] = {}
        for steps in plan:
            with present.working_on(steps, doing):
                show = partial(present.show, steps, doing)
                results[steps] = carry_out(live, steps, keys, show, reinserts=trial < _TRIALS_REINSERTING)
        refusals = [it for result in results.values() for it in result.refusals]
        if not (refusals := refusals or conflicts.check_written(live, plan, keys)):
            live.run("RELEASE trial")
            return results
        live.run("ROLLBACK TO trial; RELEASE trial")
    raise CommandFailed(
        f"after {_TRIALS_MAX} tries, each skipped row still causes new conflicts, the last in "
        f"{readable(refusals[0].steps.table.name)}: {readable(refusals[0].reason)}. Skip that table with --except. {RECOVER}"
    )


def _commit(present: Present, stages: Sequence[Stage], results: Sequence[Mapping[Steps, Written]]) -> int:
    """Returns the ID of the committed transaction."""
    live = present.live
    present.person.progress("committing")
    xid = int(live.run("SELECT pg_current_xact_id()")[0])
    for stage, each in zip(stages, results, strict=True):
        stage.records.note_revert(live, xid, {steps: result.writers for steps, result in each.items()})
    present.effect.text = (
        "The commit was not confirmed, so the revert may or may not have been applied. "
        "Run the command again without --apply: it reports if the rows were already reverted."
    )
    # The next transaction only reads the conflicts, and is never committed.
    live.run("COMMIT AND CHAIN")
    present.effect.text = f"The revert was applied, as transaction {xid % (1 << 32)}."
    return xid % (1 << 32)


def _keep_conflicts(present: Present, stage: Stage) -> None:
    try:
        stage.records.keep_conflicts(present.live, stage.plan)
    except CommandFailed as error:
        # The rows may be back already, and that must be told.
        present.person.remark(
            f"{present.effect.text} The list of conflicting rows could not be saved, "
            f"so {stage.records.schema}.conflicts may be out of date; a run without --apply shows them: {error}"
        )


def _print_sql(
    present: Present, written: Mapping[Steps, Written], advances: Sequence[str], print_line: Callable[[str], None]
) -> None:
    for line in review.SQL_BEGIN:
        print_line(line)
    for steps, result in written.items():
        for statement in review.statements(present.live, steps, result):
            print_line(statement)
    for line in (*advances, "COMMIT;"):
        print_line(line)


def _oids(plan: Sequence[Steps]) -> list[int]:
    return sorted({steps.table.oid for steps in plan})


def _touched(session: Session, plan: Sequence[Steps], keys: Sequence[ForeignKey]) -> set[int]:
    """Returns the tables that the revert reads or writes, and those whose partition keys it evaluates."""
    oids = _oids(plan)
    above = session.texts(f"SELECT pg_partition_ancestors(each)::oid FROM unnest({oid_array(oids)}) AS each")
    roots = (steps.table.root for steps in plan if steps.family_key)
    return {*oids, *map(int, above), *roots, *linked_tables(keys)}


def _check_owners(present: Present, oids: Collection[int]) -> None:
    """Raises: CommandFailed if a table of a further owner has become involved since the login."""
    if not set(read_owners(present.live, oids, trusts_owners=True)) <= set(present.owners):
        raise CommandFailed("another session altered a table while this command ran: run the command again")


def _lock_tables(live: Session, plan: Sequence[Steps], choices: Choices) -> None:
    """From here on, the definitions cannot change. Raises: CommandFailed if they have since the plan was made."""
    live.run("".join(f"LOCK TABLE ONLY {steps.table.name} IN {steps.lock_mode} MODE;" for steps in plan))
    present = read_tables(live)
    for table, uniques in dict.fromkeys((steps.table, steps.uniques) for steps in plan):
        if present.get(table.oid) != table or tuple(read_uniques(live, table)) != uniques:
            raise CommandFailed(
                f"another session altered {readable(table.name)} while this command ran: run the command again"
            )
    refuse(read_obstacles(live, _oids(plan), choices))
