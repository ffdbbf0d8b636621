"""`revert`: takes back the rows of some transactions, and keeps all others. Read next: `mistakes.py`, `settling.py`.

A preview does the same in a throw-away branch of the present. So it finds every conflict, and writes nothing to the lakebase.
"""

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial

from click import UsageError

from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.terminal_line import LINE
from lakebase_operator.cli.verbs.undo import conflicts
from lakebase_operator.cli.verbs.undo.changes import adopt_labels
from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.customer import Customer, customer_text, take_back_customer
from lakebase_operator.cli.verbs.undo.effect import Effect, explained
from lakebase_operator.cli.verbs.undo.heirs import find_heirs
from lakebase_operator.cli.verbs.undo.lineage import Lineage
from lakebase_operator.cli.verbs.undo.logins import reserve_branch
from lakebase_operator.cli.verbs.undo.mistakes import (
    Findings,
    Mistake,
    find_excepted,
    plan_mistake,
    rows_in_branches,
    search_branches,
    unknown_excepted,
)
from lakebase_operator.cli.verbs.undo.outcome import Outcome, outcome_text, why_not_applied
from lakebase_operator.cli.verbs.undo.past import Declared, ThrowAways
from lakebase_operator.cli.verbs.undo.previews import (
    KEPT_MINUTES,
    KeptPreview,
    find_preview,
    keep_preview,
    preview_mark,
    set_aside,
)
from lakebase_operator.cli.verbs.undo.records import Note, Records, find_old_tables, latest_note, read_notes
from lakebase_operator.cli.verbs.undo.sessions import PAST, connect, readable
from lakebase_operator.cli.verbs.undo.settling import RECOVER, Present, Stage, open_present, settle
from lakebase_operator.cli.verbs.undo.steps import Steps, fetch_rows, note_writers, pair_rows
from lakebase_operator.cli.verbs.undo.timeline import Timeline, find_timeline
from lakebase_operator.cli.verbs.undo.waiting import until_unblocked
from lakebase_operator.cli.verbs.undo.writers import Tracer, keep_replaced
from lakebase_operator.platform.history.servers import RECORD_ALIGNMENT, written
from lakebase_operator.postgres.psql import Session
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

_TRANSACTIONS_MAX = 100
"""Each takes two branches, and locks on its temporary tables until the commit. The command refuses more."""


def revert(
    target: Target,
    person: Person,
    *,
    transactions: Sequence[int],
    conditions: Sequence[str],
    to: str | None,
    before: int | None,
    database: str | None,
    takes_shared: bool,
    applies: bool,
    skips_conflicts: bool,
    trusts_owners: bool,
    excepted: Sequence[str],
    whole_rows: bool,
    kept_columns: Sequence[str],
    prints_sql: bool,
    timeout: float,
    as_json: bool,
) -> None:
    """Prints the outcome. Raises: CommandFailed, also after the outcome if conflicts have stopped `--apply`; UsageError."""
    choices = Choices(
        applies=applies,
        skips_conflicts=skips_conflicts,
        trusts_owners=trusts_owners,
        excepted=tuple(excepted),
        whole_rows=whole_rows,
        kept_columns=tuple(kept_columns),
        seconds=timeout,
        print_sql=_print_line if prints_sql else None,
    )
    customer, command = Customer(tuple(conditions), to, before, database, takes_shared), target.command
    if bool(transactions) == (customer != Customer(())):
        raise UsageError(
            f"give either transactions, as in `{command('revert', 81240)}`, "
            f"or a moment and a condition, as in `{command('revert', '--to', '14:05', '--where', 'tenant_id = 7')}`"
        )
    if transactions:
        outcome, schema = take_back(target, person, transactions, choices), ""
        text = outcome_text(outcome, command, choices)
    else:
        outcome = take_back_customer(target, person, customer, choices)
        text, schema = customer_text(outcome, command, choices), outcome.schema
    if as_json:
        person.tell_json(outcome)
    else:
        (person.remark if prints_sql else person.tell)(text)
    if applies and outcome.reverted_by is None and (transactions or outcome.tables):
        raise CommandFailed(why_not_applied(outcome, schema))


def take_back(target: Target, person: Person, transactions: Sequence[int], choices: Choices) -> Outcome:
    """Previews or applies the revert. Raises: CommandFailed."""
    advice = f"Remove that cause, and run the command again. {RECOVER}"
    doing = f"revert transaction{'s' * (len(transactions) > 1)} {', '.join(map(str, transactions))}"
    with (
        Effect("No rows were changed.", target.command) as effect,
        explained((target.name, PAST), doing, advice),
        ExitStack() as stack,
    ):
        target.check_running()
        timelines = _find_timelines(target, person, transactions)
        branches = stack.enter_context(ThrowAways(target, person, choices.seconds))
        mark = preview_mark(target, timelines, choices.excepted)
        own = None if choices.applies else branches.declare(target, "", mark)
        search = _Search(stack, target, branches, own, choices, timelines)
        kept = find_preview(stack, branches, target, mark)
        mistakes = (kept and search.in_preview(kept)) or search.in_past()
        superuser, plan = search.superuser(mistakes[0].findings), [it for each in mistakes for it in each.plan]
        if not plan:
            raise CommandFailed("\n".join(_why_nothing(it, None) for it in mistakes))
        records = [Records(superuser, f"recovered_{it.end.xid}", it.end) for it in timelines]
        for each in records:
            each.claim()
        old_tables = find_old_tables(superuser, plan)

        def attempt() -> Outcome:
            with open_present(search.shell, person, superuser, effect, plan, choices, old_tables) as present:
                notes = read_notes(superuser, present.live, plan, old_tables.values(), [it.schema for it in records])
                stages = _load(present, mistakes, records, notes)
                if kept and choices.applies:
                    # Conflicts may yet stop this run, and the next one needs the same rows.
                    branches.keep(kept.branch, KEPT_MINUTES)
                _trace(present, Lineage(person, target, own.name if own else ""), mistakes, stages, notes)
                return settle(present, [it for it in stages if it.plan], _empty_outcome(mistakes, choices))

        outcome = until_unblocked(person, superuser, attempt)
        if kept and outcome.reverted_by is not None:
            branches.delete(kept.branch)
        if own and outcome.rows:
            try:
                keep_preview(branches, own, search.shell, superuser, mistakes)
            except CommandFailed as error:
                person.remark(f"the preview's rows could not be kept, so --apply will search for them again: {error}")
        return outcome


@dataclass
class _Search:
    """Gets the rows of the transactions, with at most two branches of the past at a time."""

    stack: ExitStack
    target: Target
    branches: ThrowAways
    own: Declared | None
    """The branch of the present, in a preview."""
    choices: Choices
    timelines: Sequence[Timeline]
    """The latest first."""
    _shell: PrimaryShell | None = None
    _superuser: tuple[Findings, Session] | None = None
    _past: ExitStack = field(default_factory=ExitStack)
    _excepted: set[str] = field(default_factory=set[str])
    """The tables of `--except` that were found so far. One of the transactions may have created or dropped a table."""

    @property
    def shell(self) -> PrimaryShell:
        """Beside the primary to which the rows are written."""
        if self._shell is None:
            present = self.branches.ready(self.own) if self.own else self.target
            self._shell = self.stack.enter_context(present.primary_shell())
        return self._shell

    def superuser(self, findings: Findings) -> Session:
        """Returns the session in the transactions' database. Raises: CommandFailed if they have worked in several."""
        if self._superuser is None:
            session = self.stack.enter_context(
                connect(self.shell, findings.database, PAST if self.own else self.target.name)
            )
            if self.own:
                reserve_branch(session)
            self._superuser = findings, session
        first, session = self._superuser
        if first.database != findings.database:
            raise CommandFailed(
                f"the transactions changed different databases, {readable(first.database)} and {readable(findings.database)}, "
                "so they cannot go back as one: revert those of each database separately"
            )
        return session

    def in_preview(self, kept: KeptPreview) -> list[Mistake] | None:
        """Returns None if the kept rows no longer fit their tables."""
        superuser = self.superuser(kept.findings[0])
        plans = [self._plan(stage, findings) for stage, findings in enumerate(kept.findings)]
        if (rows := kept.rows(superuser, plans)) is None:
            return None
        twins = [kept.twins(it) for it in self.timelines]
        mistakes = list(map(Mistake, self.timelines, kept.findings, plans, rows, twins, strict=True))
        return [set_aside(superuser, it, self.own) for it in mistakes] if self.own else mistakes

    def in_past(self) -> list[Mistake]:
        """The last rows of an `--apply` are read straight from their branches, which run until the command ends."""
        mistakes: list[Mistake] = []
        for stage, timeline in enumerate(self.timelines):
            mistake = self._compare(stage, timeline)
            if self.own or timeline is not self.timelines[-1]:
                mistake = set_aside(self.superuser(mistake.findings), mistake, self.own)
                self._past.close()
            mistakes.append(mistake)
        return mistakes

    def _compare(self, stage: int, timeline: Timeline) -> Mistake:
        end, holder, person = timeline.end, timeline.holder(timeline.end.lsn), self.branches.person
        pair = [self.branches.declare(holder, written(lsn)) for lsn in (end.lsn - RECORD_ALIGNMENT, end.lsn)]
        # Waking the target takes no time of its own while the branches start.
        log = self.shell if self.own is None else None
        self._past = past = self.stack.enter_context(ExitStack())
        for branch in pair:
            past.callback(self.branches.delete, branch)
        if log is None or holder is not self.target:
            log = past.enter_context(holder.primary_shell())
        shells = [past.enter_context(self.branches.ready(it).primary_shell()) for it in pair]
        count = len(self.timelines)
        person.progress(f"looking for the rows of transaction {end.xid}{f' ({stage + 1} of {count})' * (count > 1)}")
        findings, changes = search_branches(past, person, timeline, shells, log, self.choices.excepted)
        for name in self.choices.excepted:
            if name in self._excepted or find_excepted(changes.before, changes.after, name):
                self._excepted.add(name)
            elif timeline is self.timelines[-1]:
                raise unknown_excepted(name)
        plan = self._plan(stage, findings)
        for shell in shells if plan else ():
            adopt_labels(self.superuser(findings), shell, findings.database)
        return Mistake(
            timeline, findings, plan, rows_in_branches(changes, plan), conflicts.find_twins(changes.before, plan)
        )

    def _plan(self, stage: int, findings: Findings) -> list[Steps]:
        subject = f"transaction {self.timelines[stage].end.xid}" if len(self.timelines) > 1 else "the transaction"
        return plan_mistake(self.superuser(findings), findings, stage, self.choices, subject)


def _find_timelines(target: Target, person: Person, transactions: Sequence[int]) -> list[Timeline]:
    """Returns the latest commit first. Subtransactions count as their parent."""
    if not 0 < len(set(transactions)) <= _TRANSACTIONS_MAX:
        raise CommandFailed(
            f"give 1 to {_TRANSACTIONS_MAX} transactions: `{target.command('history --table TABLE')}` lists those of a table"
        )
    timelines: dict[int, Timeline] = {}
    for transaction in dict.fromkeys(transactions):
        timeline, committed = find_timeline(target, transaction)
        person.remark(committed)
        timelines[timeline.end.lsn] = timeline
    return [timelines[lsn] for lsn in sorted(timelines, reverse=True)]


def _load(
    present: Present, mistakes: Sequence[Mistake], records: Sequence[Records], notes: Sequence[Note]
) -> list[Stage]:
    """Fills the tables of steps with the rows that no earlier run has taken back. Raises: CommandFailed if there are none."""
    _refuse_own_reverts(mistakes, notes)
    live, stages, remarks = present.live, list[Stage](), list[str]()
    for stage, (mistake, own) in enumerate(zip(mistakes, records, strict=True)):
        end, earlier = mistake.timeline.end, list[Note]()
        shared = {steps.table.oid for other in mistakes[stage + 1 :] for steps in other.plan}
        for steps in mistake.plan:
            with present.working_on(steps, "reading"):
                fetch_rows(live, steps, *mistake.rows[steps], partial(present.show, steps, "reading"))
                if steps.table.oid in shared:
                    keep_replaced(live, steps)
                if note := latest_note(notes, end.xid, steps.table.oid, end.lsn):
                    note_writers(live, steps)
                    own.keep_rest(live, note)
                    earlier.append(note)
            with present.working_on(steps, "pairing"):
                pair_rows(live, steps)
            for it in (it for it in mistake.findings.siblings if it.table.root == steps.table.root):
                conflicts.mark_moves_of_excepted(
                    live, steps, it.table.name, has_lost=it.has_lost, has_gained=it.has_gained
                )
        if plan := [it for it in mistake.plan if live.holds(f"EXISTS (TABLE {it.name})")]:
            conflicts.note_twins(live, plan, mistake.twins)
        stages.append(Stage(plan, own))
        by = max(earlier, key=notes.index).by_transaction if earlier else None
        if not stages[-1].plan:
            remarks.append(_why_nothing(mistake, by))
        elif by:
            whose = f" of transaction {end.xid}" * (len(mistakes) > 1)
            remarks.append(
                f"transaction {by} already reverted some of the rows{whose}: this run covers only the others"
            )
    if not any(it.plan for it in stages):
        raise CommandFailed("\n".join(remarks))
    for remark in remarks:
        present.person.remark(remark)
    return stages


def _refuse_own_reverts(mistakes: Sequence[Mistake], notes: Sequence[Note]) -> None:
    """Raises: CommandFailed if one transaction is the revert of another, which would be skipped while its rows return."""
    xids = {it.timeline.end.xid for it in mistakes}
    for mistake in mistakes:
        end = mistake.timeline.end
        for steps in mistake.plan:
            if (note := latest_note(notes, end.xid, steps.table.oid, end.lsn)) and note.by_transaction in xids:
                raise CommandFailed(
                    f"transaction {note.by_transaction} is the revert of transaction {end.xid}, "
                    f"so reverting both would bring the wrong rows back: leave out {note.by_transaction}"
                )


def _why_nothing(mistake: Mistake, reverted_by: int | None) -> str:
    xid, catalogs = mistake.timeline.end.xid, mistake.findings.catalogs
    if reverted_by:
        return f"transaction {xid} was already reverted by transaction {reverted_by}"
    ddl = f": its DDL, which changed {', '.join(catalogs)}, is not undone" if catalogs else ""
    return f"transaction {xid} changed no rows that can be reverted{ddl}"


def _trace(
    present: Present, lineage: Lineage, mistakes: Sequence[Mistake], stages: Sequence[Stage], notes: Sequence[Note]
) -> None:
    """Finds out which later writers have only carried rows over, and where the others have left them."""
    reverts = {(it.relation, xid): parse_lsn(it.commit_lsn) for it in notes for xid in it.writers}
    standing = (it for it in notes if latest_note(notes, it.transaction, it.relation) is it)
    reverts |= {(it.relation, it.transaction): parse_lsn(it.commit_lsn) for it in standing}
    undone = (
        {xid for _, xid in reverts} | {it.by_transaction for it in notes} | {it.timeline.end.xid for it in mistakes}
    )
    for number, (mistake, stage) in enumerate(zip(mistakes, stages, strict=True)):
        later = {it.timeline.end.lsn: it.plan for it in mistakes[:number]}
        person, superuser, live, seconds = present.person, present.superuser, present.live, present.choices.seconds
        Tracer(person, mistake.timeline, superuser, live, reverts, later, seconds).trace(stage.plan)
        find_heirs(lineage, superuser, live, stage.plan, mistake.timeline.end.lsn, undone=undone)


def _empty_outcome(mistakes: Sequence[Mistake], choices: Choices) -> Outcome:
    xids = tuple(it.timeline.end.xid for it in reversed(mistakes))
    catalogs = tuple(sorted({name for it in mistakes for name in it.findings.catalogs}))
    left_out = tuple(dict.fromkeys(choices.excepted))
    return Outcome(xids[0], mistakes[0].findings.database, (), left_out, catalogs, transactions=xids)


def _print_line(line: str) -> None:
    LINE.erase()
    print(line)
