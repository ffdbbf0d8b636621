"""Moves the writes from the source to the lakebase, or back. `pause.py` decides whether a move has happened."""

import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from lakebase_operator.addresses import split_address
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.migrate import access, leftovers, redefined, roles, schema, stream
from lakebase_operator.cli.verbs.migrate.health import access_problem, schema_problem
from lakebase_operator.cli.verbs.migrate.pause import Holder, lasting_sessions
from lakebase_operator.cli.verbs.migrate.record import SCHEMA, AccessBaseline, Baseline, Step
from lakebase_operator.cli.verbs.migrate.sides import Sides
from lakebase_operator.cli.verbs.migrate.tables import USER_SCHEMAS, Table, may_write, read_tables
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.postgres.login import draw_password
from lakebase_operator.postgres.psql import Overdue, Session, identifier, literal, shown
from lakebase_operator.user_messages import CommandFailed, names_text

_CATCH_UP_SECONDS = 600
"""How long the destination may take to catch up before the pause."""
_HELD_SECONDS = 5
"""How long the writes of one redefined table may wait for the stream. After that, the table is left to the pause."""
_REDEFINED_BYTES = 4 << 20
"""The smallest redefined tables are left to the pause up to this sum, which takes a fraction of a second."""
_COMPARISONS_MAX = 3
"""The dumps are compared again while definitions change. After so many times, the command gives up."""
_UNSTEADY = "the schema or the roles were changed while this command ran: pause such changes, and run it again"


@dataclass(frozen=True)
class Options:
    """What the person has chosen for the pause."""

    give_up_after: float
    compare: leftovers.Comparison
    ignore_schema_changes: bool


class Way:
    """One direction of a migration."""

    def __init__(self, sides: Sides, *, is_back: bool) -> None:
        migration = sides.migration
        self.sides, self.is_back = sides, is_back
        self.stream = migration.name_back if is_back else migration.name
        self.origin, self.destination = (sides.here, sides.there) if is_back else (sides.there, sides.here)
        self.holder: Holder = sides.own_holder if is_back else sides.source_holder
        """Of the origin."""
        self.database = migration.database if is_back else migration.source_database
        """Its name at the origin."""

    @property
    def baseline(self) -> Baseline:
        """Of this direction."""
        return self.sides.migration.baseline_back if self.is_back else self.sides.migration.baseline

    def store(self, baseline: Baseline) -> None:
        """Replaces the baseline of this direction."""
        self.sides.advance(self.sides.migration.step, **{"baseline_back" if self.is_back else "baseline": baseline})

    def versions(self) -> tuple[dict[str, str], dict[str, str]]:
        """Returns the versions of the tables at the origin, and at the destination."""
        return redefined.read_versions(self.origin, self.stream), redefined.read_versions(self.destination, self.stream)

    def tables(self) -> tuple[list[Table], list[Table]]:
        """Returns the origin's tables, the smallest first, and those that are streamed but were redefined on either side."""
        subscribed, baseline = stream.subscribed_tables(self.destination, self.stream), self.baseline
        tables = [
            replace(it, is_published=it.is_published and it.name in subscribed)
            for it in read_tables(self.origin, self.stream)
        ]
        pairs = list(zip(self.versions(), (baseline.origin_tables, baseline.destination_tables), strict=True))
        changed = [it for it in tables if any(now.get(it.name) != then.get(it.name) for now, then in pairs)]
        return tables, [it for it in changed if it.is_published]


@dataclass(frozen=True)
class Agreement:
    """The two sides were found alike."""

    fingerprints: list[str]
    """Taken before the dumps were compared."""
    access: access.Access


def settle(sides: Sides) -> None:
    """Finds out how an interrupted pause has ended, and stores that. Opens the paused database if its guard could not."""
    step = sides.migration.step
    if step in (Step.FOLLOWING, Step.COMPARED):
        holder, before, after = sides.source_holder, Step.FOLLOWING, Step.MOVED
    elif step in (Step.KEEPING, Step.COMPARED_BACK):
        holder, before, after = sides.own_holder, Step.KEEPING, Step.MOVED_BACK
    else:
        return
    if step is not before and holder.is_committed():
        sides.advance(after)
        return
    if step is not before:
        sides.advance(before)
    holder.allow_connections()


def rehearse(way: Way, person: Person, options: Options) -> Agreement:
    """Does before the pause what it can, so that the pause is short and finds no surprise. Raises: CommandFailed."""
    origin, destination = way.origin, way.destination
    if way.holder.is_retired():
        raise CommandFailed(
            f"{origin.side} has CONNECTION LIMIT 0, which marks a database that was already migrated: "
            "if it was not, run ALTER DATABASE … CONNECTION LIMIT -1"
        )
    if why := lasting_sessions(origin, way.database):
        raise CommandFailed(why)
    stream.choose_rights(destination, way.stream)
    person.progress("comparing the schemas and the roles")
    agreement = _agree(way, person, options)
    person.progress(f"waiting for {destination.side} to catch up")
    _catch_up(way)
    _make_redefined_equal(way, person)
    leftovers.copy_leftovers(origin, destination, leftovers.unstreamed(way.tables()[0], destination, with_jobs=False))
    for failure in leftovers.refresh_views(origin, destination):
        if not options.ignore_schema_changes:
            raise CommandFailed(
                f"{failure}; fix the view in the source and in the lakebase, "
                "or add --ignore-schema-changes to continue without refreshing it"
            )
        person.remark(failure)
    for _ in range(_COMPARISONS_MAX):
        _catch_up(way)
        if options.ignore_schema_changes or schema.fingerprints(origin, destination) == agreement.fingerprints:
            return agreement
        agreement = _agree(way, person, options)
    raise CommandFailed(_UNSTEADY)


def move(way: Way, options: Options, agreement: Agreement, when_equal: Callable[[], None]) -> str:
    """Pauses the origin, makes both sides equal, and closes the origin for good. Returns what was compared.

    when_equal: stores the step durably, before the origin commits the move. Raises: CommandFailed; `settle` finds the outcome.
    """
    origin, destination, seconds = way.origin, way.destination, options.give_up_after
    late = f"writes were blocked for {seconds:g} s, the limit set by --give-up-after"
    with _until(seconds, late, origin, destination, way.holder.session), way.holder.paused(origin, seconds):
        if not options.ignore_schema_changes and schema.fingerprints(origin, destination) != agreement.fingerprints:
            raise CommandFailed(_UNSTEADY)
        stream.await_all(origin, way.stream)
        found, changed = way.tables()
        doubted = {it.name for it in changed}
        tables = [replace(it, is_published=False) if it.name in doubted else it for it in found]
        unstreamed = leftovers.unstreamed(tables, destination, with_jobs=True)
        leftovers.refuse_unwritable(origin, destination, tables, unstreamed)
        copied = leftovers.copy_leftovers(origin, destination, unstreamed)
        moved = [it for it in tables if it.is_published or it in unstreamed]
        compared = leftovers.compare(origin, destination, moved, copied, options.compare)
        when_equal()
    return compared


def baseline_back(sides: Sides, roles_then: AccessBaseline) -> Baseline:
    """Returns the beginning of the way back. Both sides must be equal."""
    origin, destination = (redefined.read_versions(it, sides.migration.name_back) for it in (sides.here, sides.there))
    return Baseline(access=roles_then, origin_tables=origin, destination_tables=destination)


def prepare_way_back(sides: Sides, address: str | None) -> None:
    """Subscribes the source to the lakebase, disabled and without a slot. That proves rights and route before any pause."""
    migration, here, there = sides.migration, sides.here, sides.there
    if not here.holds("current_setting('wal_level') = 'logical'"):
        raise CommandFailed(
            "--keep-source-current needs `wal_level: logical` in the lakebase's spec.postgres.parameters"
        )
    tables = read_tables(here)
    if names := [shown(it.name) for it in tables if it.why_not_streamed and it.has_triggers and not it.is_of_extension]:
        needs = (
            f"`migrate back` must copy {names_text(names)} without firing triggers: "
            "GRANT SET ON PARAMETER session_replication_role to the source's user"
        )
        with _explained(needs):
            there.run("BEGIN; SET LOCAL session_replication_role = replica; COMMIT")
    if why := "; ".join(stream.worker_obstacles(there, copies=False)):
        raise CommandFailed(f"--keep-source-current is not possible: {why}")
    own = {it.name for it in tables if not it.is_of_extension}
    locked = there.texts(
        f"SELECT oid::regclass FROM pg_class WHERE relkind = 'r' AND NOT {may_write('current_user', 'oid')}"
    )
    if names := [shown(it) for it in locked if it in own]:
        raise CommandFailed(
            f"with --keep-source-current, replication to the source must write to the tables {names_text(names)}: "
            "GRANT ALL on them to the source's user"
        )
    host, port = split_address(address or sides.shell.address)
    name, password = migration.name_back, draw_password()
    sides.control.run(f"""
        SET password_encryption = 'scram-sha-256';
        CREATE ROLE {name} LOGIN REPLICATION PASSWORD {literal(password)};
        GRANT CONNECT ON DATABASE {identifier(migration.database)} TO {name}""")
    stream.publish(here, name, tables)
    conninfo = make_conninfo(
        host=host, port=port, user=name, password=password, dbname=migration.database, connect_timeout=15
    )
    rights = "a superuser, or from PostgreSQL 16 on a member of pg_create_subscription"
    with _explained(
        f"--keep-source-current needs the source's user to be {rights}, "
        f"and the source must be able to reach the lakebase at {host}:{port} (--reached-at)"
    ):
        try:
            stream.subscribe(there, name, conninfo, copies=False)
        except CommandFailed:
            # The source has logged the failed statement, with the role's password.
            remove_way_back(sides, None)
            raise
    if names := _written_by_event_triggers(there, migration.name, name):
        remove_way_back(sides, there)
        raise CommandFailed(
            f"the source's event triggers would write to {names_text(names)} after the move, "
            "so the source's rows would differ from the lakebase's, which prevents moving back: GRANT SET ON "
            "PARAMETER session_replication_role to the source's user, or disable the triggers on both sides"
        )


def remove_way_back(sides: Sides, source: Session | None) -> None:
    """Removes the stream from the lakebase to the source, if there is one. Its role is made first, and goes last."""
    name = sides.migration.name_back
    if name in roles.role_names(sides.control):
        stream.remove(name, sides.here, source)
        sides.control.run(f"DROP OWNED BY {name}; DROP ROLE {name}")


def open_lakebase(sides: Sides) -> None:
    """The step after `MOVED`."""
    sides.here.run(f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE")
    sides.own_holder.open(sides.migration.connection_limit, sides.here)
    sides.advance(Step.OPEN)


def tidy_source(sides: Sides, source: Session | None) -> None:
    """The step after `OPEN`: removes the stream to the lakebase, and only then starts the one back."""
    migration = sides.migration
    stream.remove(migration.name, source, sides.here)
    if source is not None:
        sides.source_holder.allow_connections()
    if migration.keeps_source and source is not None:
        stream.switch(source, migration.name_back, on=True)
        sides.advance(Step.KEEPING)
    else:
        remove_way_back(sides, source)
        sides.forget()


def _agree(way: Way, person: Person, options: Options) -> Agreement:
    """Copies new roles and changed passwords, and compares the dumps. Raises: CommandFailed if they differ."""
    sides, origin, destination = way.sides, way.origin, way.destination
    baseline = way.baseline.model_copy(deep=True)
    seen = access.passwords(origin, baseline.access.passwords if baseline.access else {})
    if baseline.access is not None:
        # Before anything is copied, so that a later command knows what came from the origin.
        baseline.access.passwords = seen
        baseline.access.roles |= {it.name for it in roles.read_roles(origin)}
        way.store(baseline)
    if not way.is_back:
        sides.control.run(f"BEGIN; {roles.role_statements(origin, sides.control)} COMMIT")
    if names := access.carry_passwords(origin, destination, seen if baseline.access else None):
        person.remark(
            f"the users {names_text(names)} may have an outdated password in {destination.side}: set it there"
        )
    agreement = Agreement(schema.fingerprints(origin, destination), access.read(sides))
    if options.ignore_schema_changes:
        return agreement
    if access.passwords(origin, seen) != seen:
        raise CommandFailed(_UNSTEADY)
    problems: list[str] = []
    if changed := schema.differences(sides, trusts_verdicts=False):
        problems.append(schema_problem(changed, origin.side, destination.side))
    if changed := access.differences(sides, agreement.access, is_back=way.is_back):
        problems.append(access_problem(changed, origin.side, destination.side))
    if problems:
        raise CommandFailed(f"{'; '.join(problems)}; to migrate without these changes, add --ignore-schema-changes")
    return agreement


def _catch_up(way: Way) -> None:
    try:
        late = f"{way.destination.side} has not caught up: see `{way.sides.command('migrate status')}`"
        with _until(_CATCH_UP_SECONDS, late, way.origin):
            stream.await_all(way.origin, way.stream)
    except stream.Stalled as error:
        log = "the source's log" if way.is_back else f"`{way.sides.target.command('logs')}`"
        raise CommandFailed(f"{error}: {log} shows why") from error


def _make_redefined_equal(way: Way, person: Person) -> None:
    """Each table that is done gets its new version in the baseline, so that neither the pause nor a later command repeats it."""
    sides, (origin_versions, destination_versions) = way.sides, way.versions()
    budget = _REDEFINED_BYTES
    for table in way.tables()[1]:
        if (budget := budget - table.size_bytes) >= 0:
            continue
        name = shown(table.name)
        person.progress(f"comparing all rows of {name}, whose definition may have changed")
        is_copied = redefined.make_equal(
            table,
            lambda: Session(sides.shell, way.origin.database),
            way.destination,
            lambda: stream.await_all(way.origin, way.stream, _HELD_SECONDS),
        )
        if is_copied is None:
            person.remark(
                f"{name} could not be compared now because of concurrent writes, "
                "so it will be compared during the switch, which then blocks writes for longer"
            )
            continue
        if is_copied:
            person.remark(f"the rows of {name} differed between source and lakebase, so they were copied again")
        baseline = way.baseline.model_copy(deep=True)
        baseline.origin_tables[table.name] = origin_versions.get(table.name, "")
        baseline.destination_tables[table.name] = destination_versions.get(table.name, "")
        way.store(baseline)


def _written_by_event_triggers(source: Session, publication: str, subscription: str) -> list[str]:
    """Tries the DDL that the source gets after the move, and rolls it back."""
    if not source.holds("EXISTS (SELECT FROM pg_event_trigger WHERE evtenabled <> 'D')"):
        return []
    source.define(f"BEGIN; DROP PUBLICATION {publication}; ALTER SUBSCRIPTION {subscription} DISABLE")
    names = source.texts(f"""SELECT c.oid::regclass FROM pg_locks JOIN pg_class c ON c.oid = relation
        WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock' AND relkind = 'r' AND relnamespace IN {USER_SCHEMAS}""")
    source.define("ROLLBACK")
    return [shown(it) for it in names]


@contextmanager
def _until(seconds: float, late: str, *sessions: Session) -> Generator[None]:
    """Gives sessions a deadline. Any error after it is reported as `late`: the guard then ends the holder."""
    deadline = time.monotonic() + seconds
    for session in sessions:
        session.deadline = deadline
    try:
        yield
    except CommandFailed as error:
        if isinstance(error, Overdue) or time.monotonic() >= deadline:
            raise CommandFailed(late) from error
        raise
    finally:
        for session in sessions:
            session.deadline = None


@contextmanager
def _explained(text: str) -> Generator[None]:
    try:
        yield
    except CommandFailed as error:
        raise CommandFailed(f"{text}. {error}") from error
