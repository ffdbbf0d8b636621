"""Finds what a transaction has changed, and plans the steps that take it back. Read next: `changes.py`."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.history import search
from lakebase_operator.cli.verbs.undo.changes import Changes, find_changes
from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.sessions import PAST, application_database, connect
from lakebase_operator.cli.verbs.undo.settling import refuse
from lakebase_operator.cli.verbs.undo.steps import Rows, Steps, plan_steps, why_not_comparable
from lakebase_operator.cli.verbs.undo.tables import Table, descendants, read_obstacles, read_tables
from lakebase_operator.cli.verbs.undo.timeline import Timeline
from lakebase_operator.cli.verbs.undo.written import FindBlocks, written_blocks
from lakebase_operator.platform.history.servers import End
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed


@dataclass(frozen=True)
class Sibling:
    """A changed partition or child of `--except`, from or to which rows may have moved."""

    table: Table
    has_lost: bool
    has_gained: bool


@dataclass(frozen=True)
class Findings:
    """All that the past says about a transaction, except for its rows."""

    database: str
    tables: tuple[Table, ...]
    """The tables with changed rows, as they were then, without those of `--except`."""
    truncated: frozenset[int]
    rewritten: frozenset[int]
    siblings: tuple[Sibling, ...]
    problems: tuple[str, ...]
    """What cannot be taken back."""
    catalogs: tuple[str, ...]


@dataclass(frozen=True)
class Mistake:
    """A transaction whose rows can be read."""

    timeline: Timeline
    findings: Findings
    plan: Sequence[Steps]
    rows: Mapping[Steps, tuple[Rows, Rows]]
    """Before and after the transaction."""
    twins: Rows
    """`conflicts.find_twins` before the transaction."""


def search_branches(
    stack: ExitStack,
    person: Person,
    timeline: Timeline,
    shells: Sequence[PrimaryShell],
    log: PrimaryShell,
    excepted: Sequence[str],
) -> tuple[Findings, Changes]:
    """Compares the branches before and after a transaction.

    stack: closes their sessions. log: can read the transaction's WAL. excepted: may name tables that did not exist then.
    """
    end, holder = timeline.end, timeline.holder(timeline.end.lsn)
    blocks = partial(written_blocks, person, log, shells[1], end)
    database, changes = _search_databases(holder, person, end, shells, stack, blocks)
    existing = [it for it in excepted if find_excepted(changes.before, changes.after, it)]
    left_out = excepted_tables(changes.before, changes.after, existing)
    tables = tuple(table for table in changes.tables if table.oid not in left_out)
    problems = list(changes.obstacles)
    for table in changes.unseen:
        kind = "an unlogged" if table.is_unlogged else "a foreign"
        problems.append((table, f"{kind} table has no history, so it is unknown whether the transaction changed it"))
    replaced, roots = changes.replaced - left_out, {table.root for table in tables}
    rewritten = frozenset(oid for oid in replaced if timeline.has_rewritten(end, changes.database, oid))
    others = dict.fromkeys((*changes.tables, *changes.created, *changes.dropped))
    siblings = (it for it in others if it.oid in left_out and it.root in roots)
    named = (
        why if it is None else f"{it.known_as}: {why}" for it, why in problems if it is None or it.oid not in left_out
    )
    return Findings(
        database,
        tables,
        replaced - rewritten,
        rewritten,
        tuple(Sibling(it, *changes.has_lost_and_gained(it)) for it in siblings),
        tuple(dict.fromkeys(named)),
        changes.catalogs,
    ), changes


def plan_mistake(superuser: Session, findings: Findings, stage: int, choices: Choices, subject: str) -> list[Steps]:
    """Returns the steps for each table, still without rows. Raises: CommandFailed with all that cannot be taken back."""
    present, tables = read_tables(superuser), findings.tables
    changed = ((it.known_as, why_not_comparable(it, present.get(it.oid), choices)) for it in tables)
    problems = dict.fromkeys(f"{name}: {why} after the transaction" for name, why in changed if why)
    refuse([*findings.problems, *problems, *read_obstacles(superuser, [it.oid for it in tables], choices)], subject)
    return [
        replace(
            plan_steps(superuser, it, present[it.oid], choices),
            stage=stage,
            is_truncated=it.oid in findings.truncated,
            is_rewritten=it.oid in findings.rewritten,
        )
        for it in tables
    ]


def rows_in_branches(changes: Changes, plan: Sequence[Steps]) -> dict[Steps, tuple[Rows, Rows]]:
    """Returns `Mistake.rows`, which can be read while the branches run."""

    def rows(session: Session, steps: Steps) -> Rows:
        return Rows(session, changes.rows(session, steps.then, steps.fields))

    return {steps: (rows(changes.before, steps), rows(changes.after, steps)) for steps in plan}


def _search_databases(
    target: Target, person: Person, end: End, shells: Sequence[PrimaryShell], stack: ExitStack, blocks: FindBlocks
) -> tuple[str, Changes]:
    """A transaction works in one database, so the search ends at the first with a trace of it."""
    parts: Callable[[Collection[int]], Collection[int]] = partial(_subtransactions, target, end)
    for name in _databases(target, shells):
        with ExitStack() as sessions:
            if not (changes := find_changes(sessions, shells, name, end.xid, parts, blocks, person.progress)).is_empty:
                stack.enter_context(sessions.pop_all())
                return name, changes
    raise CommandFailed(
        f"transaction {end.xid} changed no row of a logged table in any database that accepts connections. "
        "If it dropped a database, use `{recover --database NAME --at MOMENT}`"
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


def excepted_tables(before: Session, after: Session, names: Sequence[str]) -> set[int]:
    """Returns the OIDs of the tables of `--except`, with all their partitions and children."""
    found: set[int] = set()
    for name in names:
        if (oid := find_excepted(before, after, name)) is None:
            raise unknown_excepted(name)
        found.update(map(int, (*before.texts(descendants(oid)), *after.texts(descendants(oid)))))
    return found


def find_excepted(before: Session, after: Session, name: str) -> int | None:
    """Returns the OID of a table of `--except`; None if neither session has it."""
    query = f"SELECT coalesce(to_regclass({literal(name)}), to_regclass({literal(f'public.{name}')}))::oid"
    if "." in name:
        query = f"SELECT to_regclass({literal(name)})::oid"
    return next(map(int, after.texts(query) or before.texts(query)), None)


def unknown_excepted(name: str) -> CommandFailed:
    """Returns the error for a table of `--except` that was not found."""
    return CommandFailed(f"--except: no table {name} existed at that moment: write it as SCHEMA.TABLE")
