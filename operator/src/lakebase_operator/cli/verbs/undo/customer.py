"""`revert --to --where`: returns the rows of one customer to a moment, and keeps the commits of all others.

The customer's rows in a branch of that moment are compared with those in a snapshot of the present, and the differences are the
steps of a revert. Read next: `customer_scope.py`, `customer_rows.py`, `settling.py`.
"""

import hashlib
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace

from lakebase_operator.api.point_in_time import Time, parse_moment
from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.undo.changes import adopt_labels
from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.conflicts import find_twins, note_twins
from lakebase_operator.cli.verbs.undo.customer_rows import CustomerRows
from lakebase_operator.cli.verbs.undo.customer_scope import Prober, Schema, Scope, find_scope, read_schema
from lakebase_operator.cli.verbs.undo.effect import Effect, explained
from lakebase_operator.cli.verbs.undo.lineage import Lineage
from lakebase_operator.cli.verbs.undo.logins import owners_session, read_owners, readers_session, reserve_branch
from lakebase_operator.cli.verbs.undo.mistakes import excepted_tables
from lakebase_operator.cli.verbs.undo.moves import Moves
from lakebase_operator.cli.verbs.undo.outcome import Outcome, outcome_text
from lakebase_operator.cli.verbs.undo.past import past_branches, typed_moment
from lakebase_operator.cli.verbs.undo.records import Records
from lakebase_operator.cli.verbs.undo.sessions import PAST, application_database, connect, copy_rows, readable
from lakebase_operator.cli.verbs.undo.settling import RECOVER, Present, Stage, open_present, refuse, settle
from lakebase_operator.cli.verbs.undo.steps import (
    Steps,
    fetch_rows,
    linear_joins,
    pair_rows,
    plan_steps,
    why_not_comparable,
)
from lakebase_operator.cli.verbs.undo.tables import read_hidden, read_uniques
from lakebase_operator.cli.verbs.undo.timeline import find_timeline
from lakebase_operator.cli.verbs.undo.waiting import until_unblocked
from lakebase_operator.command_lines import Commands
from lakebase_operator.platform.history.catalog import printable
from lakebase_operator.platform.history.servers import RECORD_ALIGNMENT, written
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed


@dataclass(frozen=True)
class Customer:
    """Whose rows go back, and how far, as the user has typed it."""

    conditions: tuple[str, ...]
    """A row must meet one of those that fit its table."""
    to: str | None = None
    before: int | None = None
    database: str | None = None
    takes_shared: bool = False
    """Rows in which another customer has a part are no conflicts."""


@dataclass(frozen=True)
class TableReason:
    """Why the rows of a table are compared, or why they are not."""

    table: str
    reason: str


@dataclass(frozen=True)
class CustomerOutcome(Outcome):
    """The result of a preview or a revert. `tables` has only those in which the customer's rows differ."""

    moment: str = ""
    schema: str = ""
    """Has the view `conflicts` after `--apply`."""
    chosen_tables: tuple[TableReason, ...] = ()
    other_tables: tuple[TableReason, ...] = ()
    """All that are left out."""
    shared_rows: int = 0
    """How many of the conflicts `--with-shared` would lift."""


@dataclass(frozen=True)
class Moment:
    """The database as it was, or as it is."""

    shell: PrimaryShell
    database: str
    superuser: Session
    schema: Schema


def take_back_customer(target: Target, person: Person, customer: Customer, choices: Choices) -> CustomerOutcome:
    """Previews or applies the revert. Raises: CommandFailed."""
    if not customer.conditions:
        raise CommandFailed(
            "say whose rows go back, as in --where 'tenant_id = 7'. "
            "To take back all rows, restore the lakebase or reset the branch"
        )
    if (customer.to is None) == (customer.before is None):
        raise CommandFailed("--where needs one moment: give either --to or --before")
    advice = f"Remove that cause, and run the command again. {RECOVER}"
    with (
        Effect("No rows were changed.", target.command) as effect,
        explained((target.name, PAST), "revert the rows of --where", advice),
        ExitStack() as stack,
    ):
        holder, moment = _find_moment(target, person, customer)
        database = customer.database or application_database(target)
        moments, parents = ([moment], [holder]) if choices.applies else ([moment, ""], [holder, target])
        branches = stack.enter_context(past_branches(target, person, moments, choices.seconds, parents=parents))
        then = open_moment(stack, stack.enter_context(branches[0].primary_shell()), database, PAST)
        present, side = (target, target.name) if choices.applies else (branches[1], PAST)
        now = open_moment(stack, stack.enter_context(present.primary_shell()), database, side)
        moves = Moves(Lineage(person, target, "" if choices.applies else present.name), branches[0].name)
        return take_back_between(person, effect, moment, then, now, customer, choices, moves)


def open_moment(stack: ExitStack, shell: PrimaryShell, database: str, side: str) -> Moment:
    """Connects as the superuser, and reads the catalogs. side: the server's name in messages. Raises: CommandFailed."""
    superuser = stack.enter_context(connect(shell, database, side))
    return Moment(shell, database, superuser, read_schema(superuser))


def take_back_between(
    person: Person,
    effect: Effect,
    moment: str,
    then: Moment,
    now: Moment,
    customer: Customer,
    choices: Choices,
    moves: Moves | None = None,
) -> CustomerOutcome:
    """Makes the customer's rows of `now` equal to those of `then`, a throw-away copy of `moment`. Raises: CommandFailed.

    moves: None for two databases without a common history.
    """
    digest = hashlib.sha256(repr(customer.conditions).encode()).hexdigest()[:6]
    records = Records(now.superuser, f"recovered_{re.sub('[^0-9a-z]', '', moment.lower())}_{digest}")
    records.claim()
    person.progress("looking for the tables that the condition fits")
    scope = _find_scope(then, now, customer, choices)

    def attempt() -> CustomerOutcome:
        with ExitStack() as stack:
            # Closed before anything is locked: DDL that waited for these sessions would block the revert.
            with ExitStack() as readers:
                olds, news = (_open_rows(readers, person, it, scope, choices) for it in (then, now))
                plan = _choose_rows(person, then, now, olds, news, choices)
                present = stack.enter_context(open_present(now.shell, person, now.superuser, effect, plan, choices))
                plan = _load(present, plan, olds, news)
                shared = 0 if customer.takes_shared else _mark_shared(present.live, plan, olds, news)
                _mark_removed_partitions(present.live, plan, olds, now.schema)
                if moves:
                    shared += moves.mark(present.live, plan, olds, news, takes_shared=customer.takes_shared)
            outcome = CustomerOutcome(
                *(None, now.database, (), tuple(dict.fromkeys(choices.excepted)), ()),
                moment=moment,
                schema=records.schema,
                chosen_tables=tuple(_chosen_tables(scope, now.schema)),
                other_tables=tuple(TableReason(readable(name), why) for name, why in sorted(scope.left_out.items())),
                shared_rows=shared,
            )
            return settle(present, [Stage(plan, records)], outcome) if plan else outcome

    return until_unblocked(person, now.superuser, attempt)


def customer_text(outcome: CustomerOutcome, command: Commands, choices: Choices) -> str:
    """Returns what the command prints."""
    lines: list[str] = []
    for heading, tables in (("Rows are chosen:", outcome.chosen_tables), ("Left out:", outcome.other_tables)):
        names = defaultdict[str, list[str]](list)
        for it in tables:
            names[it.reason].append(it.table)
        lines += [heading] * bool(tables)
        lines += (f"  {reason}: {', '.join(each)}" for reason, each in names.items())
    if not outcome.tables:
        return "\n".join([*lines, "These rows are as they were at that moment, so nothing was changed."])
    heading = f"These rows of {printable(outcome.database.encode())} have changed since that moment:"
    lines.append(outcome_text(outcome, command, choices, heading=heading, schema=outcome.schema))
    if outcome.shared_rows:
        lines.append(
            f"Other customers may have a part in {outcome.shared_rows:,} of the skipped rows. "
            "To take those back too, add --with-shared."
        )
    return "\n".join(lines)


def _find_moment(target: Target, person: Person, customer: Customer) -> tuple[Target, str]:
    """Returns the moment, and the lakebase or branch whose history has it. That of a branch begins with the branch."""
    if customer.before is not None:
        target.check_running()
        timeline, committed = find_timeline(target, customer.before)
        person.remark(committed)
        return timeline.holder(timeline.end.lsn), written(timeline.end.lsn - RECORD_ALIGNMENT)
    if not (moment := typed_moment(target, person, customer.to, None, "--to")):
        raise CommandFailed("--to: give a moment in the past")
    host, wanted = target.named(target.host_name), parse_moment(moment)
    entries = {entry.name: entry for entry in host.read_status().branches}
    while (entry := entries.get(target.name)) and entry.lsn:
        if wanted.unix_ms >= entry.at_ms if isinstance(wanted, Time) else wanted >= parse_lsn(entry.lsn):
            break
        if host.branches.read(target.name).spec.on_create_sql:
            raise CommandFailed(
                f"--to: that moment is before the branch {target.name} was made. Its rows of that time would bypass the "
                "branch's onCreateSQL, which may mask data: use a later moment, or a branch without onCreateSQL"
            )
        target = host.named(entry.parent or host.name)
    return target, moment


def _find_scope(then: Moment, now: Moment, customer: Customer, choices: Choices) -> Scope:
    """Raises: CommandFailed with all chosen tables whose rows cannot be compared."""
    reserve_branch(then.superuser)
    adopt_labels(now.superuser, then.shell, then.database)
    # Only the present decides whether an owner sees all rows.
    then.superuser.run("UPDATE pg_class SET relforcerowsecurity = false WHERE relforcerowsecurity")
    excepted = excepted_tables(then.superuser, now.superuser, choices.excepted)
    with readers_session(then.shell, then.superuser) as reader:
        prober = Prober(then.superuser, reader, choices.trusts_owners)
        scope = find_scope(prober, customer.conditions, then.schema, now.schema, excepted)
    earlier, parts = then.schema.tables, [part for root in scope.roots for part in now.schema.families[root]]
    problems = dict.fromkeys(
        f"{part.known_as}: {why} after that moment"
        for part in parts
        if part.oid in earlier and (why := why_not_comparable(earlier[part.oid], part, choices))
    )
    hidden = () if choices.trusts_owners else read_hidden(now.superuser, [part.oid for part in parts])
    refuse([*problems, *hidden], "the customer's rows")
    return scope


def _open_rows(stack: ExitStack, person: Person, at: Moment, scope: Scope, choices: Choices) -> CustomerRows:
    oids, trusts = [part.oid for root in scope.roots for part in at.schema.families[root]], choices.trusts_owners
    owners = read_owners(at.superuser, oids, trusts_owners=trusts)
    session = stack.enter_context(
        owners_session(at.shell, person, at.superuser, owners, trusts_owners=trusts, sees_all_rows=trusts)
    )
    return CustomerRows(session, at.schema, scope)


def _choose_rows(
    person: Person, then: Moment, now: Moment, olds: CustomerRows, news: CustomerRows, choices: Choices
) -> list[Steps]:
    """Returns the steps, still without rows, for each table in which the customer has or had any."""
    person.progress("looking for the customer's rows")
    for rows in (olds, news):
        rows.begin(now.schema)
    for rows in (olds, news):
        rows.choose()
    earlier, tables = then.schema.tables, now.schema.tables
    oids = {*news.relations(), *(oid for oid in olds.relations() if _is_still_part(oid, then.schema, now.schema))}
    if not oids:
        raise CommandFailed("no row meets --where, neither now nor at that moment: check the condition's values")
    plan = [plan_steps(now.superuser, earlier.get(oid, tables[oid]), tables[oid], choices) for oid in oids]
    # A key that was made later may not have been unique, and has no index in the past.
    keys = {
        steps.table.oid: key
        for steps in plan
        if (key := steps.key) and any(it.columns == key.columns for it in read_uniques(then.superuser, steps.then))
    }
    for rows, other in ((olds, news), (news, olds)):
        rows.add_by_key("chosen", other, keys)
        rows.add_unchanged(other, [steps for steps in plan if steps.table.oid not in keys])
        rows.find_shared()
    for rows, other in ((olds, news), (news, olds)):
        rows.add_by_key("shared", other, keys)
    for rows in (olds, news):
        rows.follow("shared")
    return sorted(
        (replace(steps, needs_same_parents=True) for steps in plan), key=lambda it: (it.table.known_as, it.table.name)
    )


def _load(present: Present, plan: Sequence[Steps], olds: CustomerRows, news: CustomerRows) -> list[Steps]:
    """Fills the tables of steps, and returns those that have any."""
    for steps in plan:
        with present.working_on(steps, "reading"):
            fetch_rows(present.live, steps, olds.rows(steps), news.rows(steps))
            pair_rows(present.live, steps)
    note_twins(present.live, plan, find_twins(olds.session, plan))
    return [steps for steps in plan if present.live.holds(f"EXISTS (TABLE {steps.name})")]


def _mark_shared(live: Session, plan: Sequence[Steps], olds: CustomerRows, news: CustomerRows) -> int:
    """Gives the steps of shared rows a conflict, and returns their number."""
    count = 0
    for rows, at in ((news, "became_at"), (olds, "was_at")):
        live.run(f"CREATE TEMP TABLE shared_{at} (relation oid, place tid, why text)")
        copy_rows(rows.session, "SELECT relation, place, why FROM pg_temp.shared", live, f"pg_temp.shared_{at}")
        oids = rows.relations("shared")
        with linear_joins(live):
            for steps in (steps for steps in plan if steps.table.oid in oids):
                (marked,) = live.run(f"""
                    WITH marked AS (
                      UPDATE {steps.name} s SET conflict = o.why, is_shared = true FROM pg_temp.shared_{at} o
                      WHERE s.conflict IS NULL AND o.relation = {steps.table.oid} AND o.place = s.{at} RETURNING 1
                    ) SELECT count(*) FROM marked
                """)
                count += int(marked)
    return count


def _mark_removed_partitions(live: Session, plan: Sequence[Steps], olds: CustomerRows, now: Schema) -> None:
    """The rows of a partition that is gone cannot come back. If they were moved to another one, deleting them would lose them."""
    for gone in (olds.schema.tables[oid] for oid in olds.relations() if not _is_still_part(oid, olds.schema, now)):
        part = "a partition" if olds.schema.tables[gone.root].kind == "p" else "a part of the table"
        why = literal(f"it may have moved here from {readable(gone.name)}, which is no longer {part}")
        for steps in (steps for steps in plan if steps.table.root == gone.root):
            live.run(f"UPDATE {steps.name} SET conflict = {why} WHERE conflict IS NULL AND was IS NULL")


def _is_still_part(oid: int, then: Schema, now: Schema) -> bool:
    return oid in now.tables and now.tables[oid].root == then.tables[oid].root


def _chosen_tables(scope: Scope, now: Schema) -> Iterator[TableReason]:
    reasons = defaultdict[str, list[str]](list)
    for match in scope.matches:
        reason = "by the condition"
        if link := match.link:
            columns = (readable(", ".join(it)) for it in (link.parent_columns, link.child_columns))
            reason += ", with {} for {}".format(*columns)
        reasons[now.tables[match.root].name].append(reason)
    for link in scope.links:
        slow = ", which has no index" * (not now.keys[link].is_indexed)
        reasons[now.tables[link.child].name].append(
            f"by the foreign key to {readable(now.tables[link.parent].name)}{slow}"
        )
    for root in scope.roots:
        for heir in now.heads_below([root]).difference(scope.roots):
            reasons[now.tables[heir].name].append(f"as a child of {readable(now.tables[root].name)}")
    for name, each in sorted(reasons.items(), key=lambda it: ("foreign" in it[1][0], it[0])):
        yield TableReason(readable(name), "; ".join(dict.fromkeys(each)))
