"""The state of a migration in words and figures, with the way out of each problem."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from lakebase_operator.cli.verbs.migrate import access, redefined, schema, stream
from lakebase_operator.cli.verbs.migrate.record import Step
from lakebase_operator.cli.verbs.migrate.sides import Sides
from lakebase_operator.postgres.psql import shown
from lakebase_operator.user_messages import CommandFailed, names_text, size_text

_INTERRUPTED = {
    Step.PREPARING: "start",
    Step.COMPARED: "finish",
    Step.MOVED: "finish",
    Step.OPEN: "finish",
    Step.COMPARED_BACK: "back",
    Step.MOVED_BACK: "back",
    Step.OPEN_BACK: "back",
}


@dataclass
class Health:
    """What `migrate status --json` prints."""

    database: str
    step: Step
    tables: int = 0
    copied_tables: int = 0
    total_bytes: int = 0
    copied_bytes: int = 0
    seconds_left: int | None = None
    """Of the copy, at its pace so far."""
    lag_bytes: int | None = None
    held_wal_bytes: int | None = None
    """At the side that takes the writes."""
    problems: list[str] = field(default_factory=list[str])
    next: str = ""

    @property
    def progress(self) -> str:
        """Of the copy."""
        sizes = f"{size_text(min(self.copied_bytes, self.total_bytes))} of about {size_text(self.total_bytes)}"
        left = "" if self.seconds_left is None else f"; about {_rough(self.seconds_left)} left"
        return f"{self.copied_tables} of {self.tables} tables, {sizes}{left}"

    def lines(self) -> list[str]:
        """For a person."""
        holder = "the lakebase" if self.step is Step.KEEPING else "the source"
        lines = [f"copied: {self.progress}"] if self.step is Step.COPYING else []
        if self.lag_bytes is not None and self.held_wal_bytes is not None:
            lines += [f"lag: {size_text(self.lag_bytes)}", f"WAL held at {holder}: {size_text(self.held_wal_bytes)}"]
        lines += [*(f"problem: {it}" for it in self.problems), *([f"next: {self.next}"] if self.next else [])]
        return [f"{self.database}: {self.step}", *(f"  {it}" for it in lines)]


def read_health(sides: Sides, now_seconds: float) -> Health:
    """Looks at both sides without changing their databases. An unreachable source is a problem, not an error."""
    migration = sides.migration
    health = Health(migration.database, migration.step)
    if sides.is_copy:
        health.next = (
            "this is a copy of the lakebase in which the migration was started (a branch or a restored backup): "
            f"`{sides.command('migrate finish --source-is-gone')}` allows writes in this copy without touching the source"
        )
    elif verb := _INTERRUPTED.get(migration.step):
        health.next = f"if `migrate {verb}` is no longer running, run it again with the same options"
    elif migration.step is Step.KEEPING:
        health.next = (
            f"`{sides.command('migrate back')}` moves the writes back to the source, "
            f"and `{sides.command('migrate finish')}` gives up that option"
        )
        slot = stream.read_slot(sides.control, migration.name_back)
        _note_slot(
            health, slot, "the lakebase", f"run `{sides.command('migrate finish')}` to stop replicating to the source"
        )
        if slot is not None and not slot.is_lost and not slot.is_read:
            health.problems.append(
                "the source is not replicating changes from the lakebase: see the source's server log"
            )
    elif sides.is_restored:
        check_stream(sides, health, read_copy(sides, health, now_seconds))
    else:
        subscription = read_copy(sides, health, now_seconds)
        is_copying = health.copied_tables < health.tables
        if migration.step is Step.FOLLOWING:
            health.next = f"`{sides.command('migrate finish')}`"
        elif not is_copying:
            health.next = "if `migrate start` is no longer running, run it again to build the indexes"
        try:
            slot = check_stream(sides, health, subscription)
            logs = f"`{sides.target.command('logs')}` shows why"
            if subscription is not None and is_copying and subscription.copy_errors:
                health.problems.append(f"{subscription.copy_errors} attempts to copy a table have failed: {logs}")
            if subscription is not None and slot is not None and subscription.apply_errors and not slot.is_read:
                health.problems.append(f"the lakebase fails to apply the source's changes: {logs}")
            if migration.step is Step.FOLLOWING:
                health.problems += _differences(sides)
            elif health.problems and (changed := _redefined_at_source(sides)):
                health.problems.append(schema_problem(changed, "the source", "the lakebase"))
        except CommandFailed as error:
            health.problems.append(str(error))
    return health


def read_copy(sides: Sides, health: Health, now_seconds: float) -> stream.Subscription | None:
    """Notes the progress of the copy, without asking the source."""
    migration = sides.migration
    if (found := stream.read_subscription(sides.here, migration.name)) is not None:
        health.tables, health.copied_tables = found.tables, found.copied_tables
        health.total_bytes, health.copied_bytes = migration.total_bytes, found.copied_bytes
        if found.copied_tables < found.tables and 0 < found.copied_bytes < migration.total_bytes:
            share = found.copied_bytes / migration.total_bytes
            health.seconds_left = round((now_seconds - migration.started_seconds) * (1 - share) / share)
    return found


def check_stream(sides: Sides, health: Health, subscription: stream.Subscription | None) -> stream.Slot | None:
    """Notes the lag, and the problems that do not pass by themselves."""
    again = f"run `{sides.command('migrate abort')}`, and start again"
    # After a restore the slot is ahead of the lakebase: enabling the subscription would skip changes.
    if sides.is_restored:
        health.problems.append(
            f"replication from the source was interrupted by a restore. {sides.undo_advice}. Otherwise {again}"
        )
        return None
    if subscription is None or not subscription.is_enabled:
        health.problems.append(
            f"replication from the source has stopped, because its subscription was disabled or dropped: {again}"
        )
    if subscription is not None and subscription.lacks_worker:
        health.problems.append("the lakebase has no worker free for the copy: raise max_logical_replication_workers")
    slot = stream.read_slot(sides.beside_source, sides.migration.name)
    _note_slot(health, slot, "the source", again)
    return slot


def schema_problem(changed: list[str], origin: str, destination: str) -> str:
    """The sentence for DDL, which is not replicated."""
    return f"the schema of {origin} has changed ({names_text(changed)}): make the same change in {destination}"


def access_problem(changed: list[str], origin: str, destination: str) -> str:
    """The sentence for changes of roles, which are not replicated either."""
    return (
        f"the roles or privileges of {origin} have changed ({names_text(changed)}): "
        f"make the same change in {destination}"
    )


def _differences(sides: Sides) -> Iterator[str]:
    if changed := schema.differences(sides, trusts_verdicts=True):
        yield schema_problem(changed, "the source", "the lakebase")
    if changed := access.differences(sides, access.read(sides), is_back=False, before_additions=True):
        yield access_problem(changed, "the source", "the lakebase")


def _redefined_at_source(sides: Sides) -> list[str]:
    """The likely cause of a failing copy. The dumps cannot be compared yet, since the lakebase lacks the postponed indexes."""
    earlier = sides.migration.baseline.origin_tables
    present = redefined.read_versions(sides.there, sides.migration.name)
    return [f"table {shown(name)}" for name, version in earlier.items() if present.get(name) != version]


def _note_slot(health: Health, slot: stream.Slot | None, side: str, way_out: str) -> None:
    if slot is None or slot.is_lost:
        health.problems.append(
            f"{side} has lost the migration's replication slot, because of a failover, "
            f"a restore or max_slot_wal_keep_size: {way_out}"
        )
    else:
        health.lag_bytes, health.held_wal_bytes = slot.lag_bytes, slot.held_bytes


def _rough(seconds: int) -> str:
    return f"{seconds} s" if seconds < 120 else f"{seconds // 60} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"
