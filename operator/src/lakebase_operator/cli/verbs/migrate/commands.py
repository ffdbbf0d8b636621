"""The forms of `migrate`, on both platforms. Each can be run again after an interruption, and raises CommandFailed."""

import os
from collections.abc import Generator
from contextlib import contextmanager

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target, only_lakebase
from lakebase_operator.cli.verbs.migrate import access, cutover, first_copy, leftovers, postponed, record, roles, stream
from lakebase_operator.cli.verbs.migrate.cutover import Options, Way
from lakebase_operator.cli.verbs.migrate.health import Health, check_stream, read_copy, read_health
from lakebase_operator.cli.verbs.migrate.obstacles import Findings, examine
from lakebase_operator.cli.verbs.migrate.record import Baseline, Step
from lakebase_operator.cli.verbs.migrate.sides import Sides, connected, own_database
from lakebase_operator.cli.verbs.migrate.tables import read_tables
from lakebase_operator.postgres.conninfo import InvalidConninfo, conninfo_to_dict, make_conninfo
from lakebase_operator.postgres.psql import Database, identifier, shown
from lakebase_operator.user_messages import CommandFailed, names_text, size_text

_BEFORE_THE_MOVE = (Step.PREPARING, Step.COPYING, Step.FOLLOWING)
_GOING_BACK = (Step.COMPARED_BACK, Step.MOVED_BACK, Step.OPEN_BACK)
_NAME_BYTES_MAX = 63


def check(lakebase: Target, person: Person, *, address: str, password_in: str | None, database: str | None) -> None:
    """Prints the obstacles and the notes."""
    source, name = read_source(address, _password(lakebase, password_in), database)
    with lakebase.primary_shell() as shell:
        findings = examine(shell, source, own_database(shell), name)
    _report(lakebase, person, findings)
    person.tell(f"No obstacles. `migrate start` would copy {size_text(findings.total_bytes)} into the database {name}.")


def start(lakebase: Target, person: Person, *, address: str, password_in: str | None, database: str | None) -> None:
    """Returns when the lakebase follows the source."""
    only_lakebase(lakebase, "migrate start")
    source, name = read_source(address, _password(lakebase, password_in), database)
    if lakebase.read_status().restore is not None:
        raise CommandFailed("a restore or an upgrade is under way: wait until it has finished")
    with connected(lakebase) as sides:
        if any(it.database == name for it in record.read_all(sides.control)):
            sides.choose(name)
            _resume(sides, source)
        else:
            findings = examine(sides.shell, source, sides.postgres, name)
            _report(lakebase, person, findings)
            first_copy.begin(sides, source, name, findings, person.now().timestamp())
        if sides.migration.step is Step.PREPARING:
            first_copy.prepare(sides, person)
        elif sides.migration.step is Step.FOLLOWING:
            stream.choose_rights(sides.here, sides.migration.name)
    if sides.migration.step is Step.COPYING:
        person.remark(
            "copying the tables; the copy continues if you interrupt this command: then run it again to complete it"
        )
        first_copy.await_copy(lakebase, person, name)
        with connected(lakebase) as sides:
            sides.choose(name)
            if sides.migration.step is Step.COPYING:
                first_copy.complete(sides, person)
    person.tell(
        f"The database {name} of {lakebase.name} follows the source by logical replication, "
        f"and users cannot connect to it until `{sides.command('migrate finish')}`."
    )


def status(lakebase: Target, person: Person, *, database: str | None, as_json: bool) -> None:
    """Prints the state of each migration."""
    with connected(lakebase, locks=False) as sides:
        names = [it.database for it in record.read_all(sides.control) if database in (None, it.database)]
    found: list[Health] = []
    for name in names:
        with connected(lakebase, locks=False) as sides:
            sides.choose(name)
            found.append(read_health(sides, person.now().timestamp()))
    if as_json:
        person.tell_json(found)
    else:
        person.tell("\n".join(line for it in found for line in it.lines()) or f"{lakebase.name} has no migration")


def finish(
    lakebase: Target,
    person: Person,
    *,
    database: str | None,
    keep_source_current: bool,
    reached_at: str | None,
    source_is_gone: bool,
    give_up_after: float,
    compare: leftovers.Comparison,
    ignore_schema_changes: bool,
    yes: bool,
) -> None:
    """Moves the writes to the lakebase; after a move with a way back, ends that."""
    with connected(lakebase) as sides:
        sides.choose(database)
        name = sides.migration.database
        is_branch = lakebase.name != lakebase.host_name
        if sides.is_copy and (keep_source_current or not (is_branch or source_is_gone)):
            raise CommandFailed(
                "this is a copy of the lakebase in which the migration was started (a branch or a restored backup): "
                "to allow writes in this copy without touching the source, "
                "use --source-is-gone without --keep-source-current"
            )
        if source_is_gone or is_branch:
            _open_alone(sides, person, yes=yes or is_branch)
            return
        cutover.settle(sides)
        if (step := sides.migration.step) in _GOING_BACK:
            raise CommandFailed(
                f"{name} is being moved back to the source: run `{sides.command('migrate back')}` again"
            )
        if step is Step.KEEPING and not keep_source_current:
            if not yes:
                person.confirm(f"Stop replicating {name} to the source? `migrate back` is not possible afterwards.")
            sides.advance(Step.OPEN, keeps_source=False)
        began, options = None, Options(give_up_after, compare, ignore_schema_changes)
        if step in _BEFORE_THE_MOVE:
            began = _move_in(sides, person, options, keeps_source=keep_source_current, address=reached_at, yes=yes)
        if sides.migration.step is Step.MOVED:
            cutover.open_lakebase(sides)
        person.tell(f"The database {name} at {sides.shell.address} now accepts writes.{_standstill(person, began)}")
        if sides.migration.step is Step.OPEN:
            cutover.tidy_source(sides, sides.there)
        is_kept = sides.migration.step is Step.KEEPING
        future = (
            f"receives the lakebase's changes until you run `{sides.command('migrate back')}`, "
            f"or `{sides.command('migrate finish')}` again"
            if is_kept
            else "is no longer updated"
        )
        person.tell(f"The source database refuses connections from users, and {future}.")


def back(
    lakebase: Target,
    person: Person,
    *,
    database: str | None,
    give_up_after: float,
    compare: leftovers.Comparison,
    ignore_schema_changes: bool,
    yes: bool,
) -> None:
    """Moves the writes back to a source that was kept current. The lakebase's database stays, closed."""
    with connected(lakebase) as sides:
        sides.choose(database)
        if sides.is_copy or sides.migration.step not in (Step.KEEPING, *_GOING_BACK):
            raise CommandFailed(
                "moving back is possible only after `migrate finish --keep-source-current` has completed"
            )
        cutover.settle(sides)
        migration, began = sides.migration, None
        if migration.step is Step.KEEPING:
            if (slot := stream.read_slot(sides.control, migration.name_back)) is None or slot.is_lost:
                raise CommandFailed(
                    "the lakebase has lost the slot that replicates to the source, so the source is out of date: "
                    "copy the data back with pg_dump"
                )
            if not yes:
                person.confirm(f"End all sessions of {migration.database}, and move its writes back to the source?")
            way, options = Way(sides, is_back=True), Options(give_up_after, compare, ignore_schema_changes)
            agreement = cutover.rehearse(way, person, options)
            began = person.seconds()
            with _outcome_told(sides, "the lakebase"):
                compared = cutover.move(way, options, agreement, lambda: sides.advance(Step.COMPARED_BACK))
                person.tell(f"Compared: {compared}.")
            sides.advance(Step.MOVED_BACK)
        sides.own_holder.allow_connections()
        if sides.migration.step is Step.MOVED_BACK:
            stream.switch(sides.there, migration.name_back, on=False)
            sides.source_holder.open(migration.connection_limit, sides.there)
            sides.advance(Step.OPEN_BACK)
        person.tell(f"The source accepts writes again.{_standstill(person, began)}")
        cutover.remove_way_back(sides, sides.there)
        sides.forget()
    person.tell(
        "Users can no longer connect to the database in the lakebase: "
        f"DROP DATABASE {identifier(migration.database)} removes it."
    )


def abort(lakebase: Target, person: Person, *, database: str | None, source_is_gone: bool) -> None:
    """Removes the stream and the copy."""
    with connected(lakebase) as sides:
        sides.choose(database)
        is_alone = source_is_gone or sides.is_copy
        if not is_alone:
            with _advised("if the source is permanently lost, add --source-is-gone"):
                cutover.settle(sides)
                is_retired = sides.source_holder.is_retired()
            if is_retired and sides.migration.step in _BEFORE_THE_MOVE:
                undo = f" {sides.undo_advice}." if sides.is_restored else ""
                raise CommandFailed(
                    "the source refuses connections from users, so `migrate finish` may already have run. "
                    "The lakebase may then have newer data than the source, which `migrate abort` would "
                    f"delete.{undo} To drop the lakebase's copy anyway, add --source-is-gone"
                )
        if sides.migration.step not in _BEFORE_THE_MOVE:
            raise CommandFailed(
                f"{sides.migration.database} may already accept writes in the lakebase, "
                f"since the switch has begun, so it is too late to abort: see `{sides.command('migrate status')}`"
            )
        source = None if is_alone else sides.there
        cutover.remove_way_back(sides, source)
        is_removed = first_copy.remove_copy(sides, source)
    copy = (
        "The copy is removed"
        if is_removed
        else (
            f"The database {sides.migration.database} was not dropped, because it has contents that the migration did "
            "not create. The migration may have changed its owner and privileges, so check them"
        )
    )
    person.tell(
        f"{copy}; the copied roles were not dropped. {_left_behind(sides) if is_alone else 'Nothing is left at the source.'}"
    )


def read_source(address: str, password: str, database: str | None) -> tuple[Database, str]:
    """Returns the source and the name of the lakebase's database. The address is never quoted: it may have a password."""
    example = "write it as postgresql://USER@HOST:5432/DATABASE"
    try:
        parts = {key: str(value) for key, value in conninfo_to_dict(address.strip()).items()}
    except InvalidConninfo:
        raise CommandFailed(
            f"--from is not a valid connection string: {example}, with special characters percent-encoded (%40 for @)"
        ) from None
    typed = parts.pop("password", "")
    if missing := [key for key in ("host", "user", "dbname") if not parts.get(key)]:
        raise CommandFailed(f"--from lacks {' and '.join(missing)}: {example}")
    if (
        "@" in parts["host"][1:]
        or "@" in parts.get("port", "")
        or not parts.get("port", "0").replace(",", "").isdecimal()
    ):
        raise CommandFailed(
            f"--from has no valid host and port: {example}, and percent-encode special characters in the password (%40 for @)"
        )
    if "sslpassword" in parts:
        raise CommandFailed("--from has an sslpassword, which would show in process lists: use a key without one")
    if "\n" in (password := password or typed or os.environ.get("PGPASSWORD", "")):
        raise CommandFailed("the source's password has a line break: change the password, or connect as another role")
    if len((name := database or parts["dbname"]).encode()) > _NAME_BYTES_MAX:
        raise CommandFailed(f"a database name can have at most {_NAME_BYTES_MAX} bytes")
    return Database("the source", make_conninfo("", **parts), password), name


def _standstill(person: Person, began: float | None) -> str:
    return "" if began is None else f" Writes were blocked for {person.seconds() - began:.1f} s."


def _left_behind(sides: Sides) -> str:
    if sides.is_copy:
        return "The source was not touched."
    return (
        "If the source comes back, drop its replication slots, "
        f"publications and subscriptions named {sides.migration.name}*: an unused slot fills the disk with WAL."
    )


def _password(lakebase: Target, password_in: str | None) -> str:
    return "" if password_in is None else lakebase.read_password(password_in).removesuffix("\n").removesuffix("\r")


def _report(lakebase: Target, person: Person, findings: Findings) -> None:
    for note in findings.notes:
        person.tell(f"note: {note}")
    for obstacle in findings.obstacles:
        person.tell(f"obstacle: {lakebase.command.with_directory(obstacle)}")
    if findings.obstacles:
        raise CommandFailed(
            "the database cannot be migrated yet, and nothing was changed: fix the obstacles listed above, "
            "and try again"
        )


def _resume(sides: Sides, source: Database) -> None:
    """Lets `start` go on with an earlier run, perhaps with a new password."""
    migration = sides.migration
    if sides.is_copy or migration.source_conninfo != source.conninfo or migration.step not in _BEFORE_THE_MOVE:
        raise CommandFailed(f"{migration.database} has a migration already: see `{sides.command('migrate status')}`")
    if source.password:
        sides.keep_password(source.password)
    if source.password and source.password != migration.password:
        if migration.step is not Step.PREPARING:
            stream.redirect(sides.here, migration.name, sides.migration.subscription_conninfo)
        sides.advance(migration.step)


def _move_in(
    sides: Sides, person: Person, options: Options, *, keeps_source: bool, address: str | None, yes: bool
) -> float:
    """Takes the migration to the step `MOVED`; returns when the pause began."""
    migration, health = sides.migration, Health(sides.migration.database, sides.migration.step)
    if migration.step is Step.PREPARING:
        raise CommandFailed("`migrate start` has not completed: run it again")
    check_stream(sides, health, read_copy(sides, health, person.now().timestamp()))
    if health.problems or health.copied_tables < health.tables:
        raise CommandFailed("; ".join(health.problems) or f"the initial copy is still running: {health.progress}")
    users = {it.name for it in roles.read_roles(sides.there) if it.can_log_in} - {"postgres"}
    if names := sorted(users - set(sides.control.texts("SELECT rolname FROM pg_authid WHERE rolpassword IS NOT NULL"))):
        person.remark(
            f"the users {names_text(names)} have no password in the lakebase yet: set one, "
            "or their password logins will fail after the switch"
        )
    if not yes:
        person.confirm(
            f"End all sessions of the source database {migration.source_database}, "
            "block new ones, and move its writes to the lakebase?"
        )
    if migration.step is Step.COPYING:
        first_copy.complete(sides, person)
    way = Way(sides, is_back=False)
    cutover.remove_way_back(sides, sides.there)
    if keeps_source:
        cutover.prepare_way_back(sides, address)
    agreement = cutover.rehearse(way, person, options)
    roles_then = access.baseline_back(sides, agreement.access)
    theirs = roles.read_properties(sides.there, migration.source_database)
    assert theirs is not None, "the session is in that database"

    def when_equal() -> None:
        if keeps_source:
            stream.create_slot(sides.here, migration.name_back)
        baseline = cutover.baseline_back(sides, roles_then) if keeps_source else Baseline()
        changes = {"keeps_source": keeps_source, "baseline_back": baseline, "connection_limit": theirs.connection_limit}
        sides.advance(Step.COMPARED, **changes)

    began = person.seconds()
    with _outcome_told(sides, "the source"):
        person.tell(f"Compared: {cutover.move(way, options, agreement, when_equal)}.")
    sides.advance(Step.MOVED)
    return began


def _open_alone(sides: Sides, person: Person, *, yes: bool) -> None:
    """Opens the database as it is, without touching the source: for a rehearsal on a branch, or if the source is lost."""
    migration, health = sides.migration, Health(sides.migration.database, sides.migration.step)
    if migration.step is Step.COPYING:
        read_copy(sides, health, person.now().timestamp())
    if migration.step is Step.PREPARING or health.copied_tables < health.tables:
        raise CommandFailed(
            "the initial copy of the tables is not complete, so this database cannot be opened to users"
        )
    if migration.step in _BEFORE_THE_MOVE:
        state = "empty" if migration.step is Step.COPYING else "as of `migrate start`"
        stale = [shown(it.name) for it in read_tables(sides.here) if it.why_not_streamed]
        person.remark(
            "the source's latest changes may be missing. Also, some data is not replicated, and can no longer be "
            f"copied from the source, so it remains {state}: {names_text([*stale, 'large objects'])}"
        )
    if not yes:
        person.confirm(f"Open {migration.database} without the source?")
    sides.own_holder.allow_connections()
    if migration.step in _BEFORE_THE_MOVE:
        for creation in postponed.statements(sides.here):
            postponed.make_up(sides.here, creation)
        if names := [shown(it) for it in leftovers.advance_sequences(sides.here)]:
            person.remark(
                f"the sequences {names_text(names)} were not advanced, and may return values that are already in use: "
                "set them with setval(). Without the source, "
                "a sequence's last value can be derived only from a numeric column that uses it"
            )
    if migration.step not in (Step.OPEN, Step.KEEPING):
        sides.advance(Step.MOVED)
        cutover.open_lakebase(sides)
    cutover.tidy_source(sides, None)
    person.tell(f"The database {migration.database} of {sides.target.name} now accepts writes. {_left_behind(sides)}")


@contextmanager
def _outcome_told(sides: Sides, paused: str) -> Generator[None]:
    """After a failed pause: finds out with new sessions which side takes the writes, and says so."""
    try:
        yield
    except CommandFailed as error:
        again = "run this command again"
        sides.close()
        advice = (
            f"it is unknown whether the switch has completed: {again}. If it has not, "
            f"{paused} will accept connections again automatically, unless its server has restarted"
        )
        with _advised(advice, error), connected(sides.target) as anew:
            anew.choose(sides.migration.database)
            cutover.settle(anew)
        if anew.migration.step in (Step.MOVED, Step.MOVED_BACK):
            raise CommandFailed(
                f"{error}; {paused} is closed to users, and the move can no longer be cancelled: {again} to complete it"
            ) from error
        raise CommandFailed(f"{error}; the switch was cancelled, and {paused} accepts connections again") from error


@contextmanager
def _advised(advice: str, cause: CommandFailed | None = None) -> Generator[None]:
    try:
        yield
    except CommandFailed as error:
        raise CommandFailed(f"{cause or error}; {advice}") from error
