"""Moves the writes from the source to the lakebase, or back. `pause.py` decides whether a move has happened."""

import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass

from psycopg.conninfo import make_conninfo

from lakebase_operator.addresses import split_address
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.migrate import leftovers, record, roles, schema, stream
from lakebase_operator.cli.verbs.migrate.health import schema_problem
from lakebase_operator.cli.verbs.migrate.pause import Holder, lasting_sessions
from lakebase_operator.cli.verbs.migrate.psql import Overdue, Session, identifier, literal, shown
from lakebase_operator.cli.verbs.migrate.record import SCHEMA, Step
from lakebase_operator.cli.verbs.migrate.sides import Sides
from lakebase_operator.cli.verbs.migrate.tables import read_tables
from lakebase_operator.platform.login import draw_password
from lakebase_operator.platform.user_messages import CommandFailed, names_text

_CATCH_UP_SECONDS = 600
"""How long the destination may take to catch up before the pause."""


@dataclass(frozen=True)
class Options:
    """What the person has chosen for the pause."""

    give_up_after: float
    compare: leftovers.Comparison
    ignore_schema_changes: bool


@dataclass(frozen=True)
class Way:
    """One direction of a migration."""

    stream: str
    origin: Session
    destination: Session
    holder: Holder
    """Of the origin."""
    database: str
    """Its name at the origin."""
    shapes: dict[str, str]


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


def rehearse(way: Way, person: Person, options: Options) -> None:
    """Does before the pause what it can, so that the pause is short and finds no surprise. Raises: CommandFailed."""
    if way.holder.is_retired():
        raise CommandFailed(f"{way.origin.side} has CONNECTION LIMIT 0, which marks a database that has moved: lift it")
    if why := lasting_sessions(way.origin, way.database):
        raise CommandFailed(why)
    _check_schema(way, options)
    person.progress(f"{way.destination.side} catches up")
    with _until(_CATCH_UP_SECONDS, f"{way.destination.side} has not caught up: see `migrate status`", way.origin):
        stream.await_all(way.origin, way.stream)
    tables = leftovers.unstreamed(read_tables(way.origin, way.stream), way.destination, with_jobs=False)
    leftovers.copy_leftovers(way.origin, way.destination, tables)
    for failure in leftovers.refresh_views(way.origin, way.destination):
        person.remark(failure)
    with _until(_CATCH_UP_SECONDS, f"{way.destination.side} has not caught up: see `migrate status`", way.origin):
        stream.await_all(way.origin, way.stream)


def move(way: Way, options: Options, when_equal: Callable[[], None]) -> str:
    """Pauses the origin, makes both sides equal, and closes the origin for good. Returns what was compared.

    when_equal: stores the step durably, before the origin commits the move. Raises: CommandFailed; `settle` finds the outcome.
    """
    origin, destination, seconds = way.origin, way.destination, options.give_up_after
    late = f"writes have waited for {seconds:g} s (--give-up-after)"
    with _until(seconds, late, origin, destination, way.holder.session), way.holder.paused(origin, seconds):
        _check_schema(way, options)
        tables = read_tables(origin, way.stream)
        stream.await_all(origin, way.stream)
        unstreamed = leftovers.unstreamed(tables, destination, with_jobs=True)
        copied = leftovers.copy_leftovers(origin, destination, unstreamed)
        moved = [it for it in tables if it.is_published or it in unstreamed]
        compared = leftovers.compare(origin, destination, moved, copied, options.compare)
        when_equal()
    return compared


def prepare_way_back(sides: Sides, address: str | None) -> None:
    """Subscribes the source to the lakebase, disabled and without a slot. That proves rights and route before any pause."""
    migration, here, there = sides.migration, sides.here, sides.there
    if not here.holds("current_setting('wal_level') = 'logical'"):
        raise CommandFailed("the way back needs `wal_level: logical` in the lakebase's spec.postgres.parameters")
    tables = read_tables(here)
    if names := [shown(it.name) for it in tables if it.why_not_streamed and it.has_triggers and not it.is_of_extension]:
        needs = (
            f"the way back copies {names_text(names)} without triggers: GRANT SET ON PARAMETER session_replication_role"
        )
        with _explained(needs):
            there.run("BEGIN; SET LOCAL session_replication_role = replica; COMMIT")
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
        f"the way back needs {rights}, and a source that reaches the lakebase at {host}:{port} (--reached-at)"
    ):
        try:
            stream.subscribe(there, name, conninfo, copies=False)
        except CommandFailed:
            # The source has logged the failed statement, with the role's password.
            remove_way_back(sides, None)
            raise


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
        source.run(f"ALTER SUBSCRIPTION {migration.name_back} ENABLE")
        sides.advance(Step.KEEPING, shapes=migration.shapes_back, shapes_back={})
    else:
        remove_way_back(sides, source)
        record.forget(sides.control, migration)


def _check_schema(way: Way, options: Options) -> None:
    if not options.ignore_schema_changes and (
        changed := schema.unmatched_changes(way.shapes, way.origin, way.destination)
    ):
        problem = schema_problem(changed, way.origin.side, way.destination.side)
        raise CommandFailed(f"{problem}; if you have, add --ignore-schema-changes")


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
