"""PostgreSQL's logical replication between two sessions, in either direction. Publication, slot and subscription share a name.

Each function can be repeated after it was interrupted.
"""

import math
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.migrate.tables import USER_SCHEMAS, Table, may_write
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

_POLL_SECONDS = 0.02
_STALLED_SECONDS = 15
"""PostgreSQL starts a failed apply worker again after 5 s, so this covers two attempts."""


class Stalled(CommandFailed):
    """The subscriber fails at a change, or does not connect."""


@dataclass(frozen=True)
class Slot:
    """A stream as its publisher sees it."""

    is_lost: bool
    is_read: bool
    lag_bytes: int
    held_bytes: int


@dataclass(frozen=True)
class Subscription:
    """A stream as the lakebase sees it."""

    is_enabled: bool
    tables: int
    copied_tables: int
    copied_bytes: int
    copy_errors: int
    apply_errors: int
    lacks_worker: bool
    """Tables wait for their copy, and the streams of all subscriptions take every worker."""


def publish(publisher: Session, name: str, tables: Sequence[Table]) -> None:
    """Creates the publication, of only those tables whose writes it cannot break."""
    if not _is_published(publisher, name):
        listed = ", ".join(f"ONLY {it.name}" for it in tables if not it.why_not_streamed)
        publisher.define(f"CREATE PUBLICATION {name} {f'FOR TABLE {listed}' if listed else ''}")


def create_slot(publisher: Session, name: str) -> None:
    """Creates the slot, which waits for the publisher's running transactions."""
    publisher.run(f"""
        SET lock_timeout = 0;
        SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')
        WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{name}');
        SET lock_timeout = '30s'""")


def subscribe(subscriber: Session, name: str, conninfo: str, *, copies: bool) -> None:
    """Creates the subscription: with the first copy, or else disabled.

    It does not stop at an error, which may be a lost connection. It gets only committed transactions, as `await_all` assumes.
    """
    if not is_subscribed(subscriber, name):
        options = f"create_slot = false, copy_data = {copies}, enabled = {copies}"
        options += ", streaming = off" if subscriber.major >= 14 else ""
        # A table's owner could not build the postponed key.
        if copies or (subscriber.major >= 16 and needs_owners_rights(subscriber)):
            options += ", run_as_owner = true"
        subscriber.define(
            f"CREATE SUBSCRIPTION {name} CONNECTION {literal(conninfo)} PUBLICATION {name} WITH ({options})"
        )


def needs_owners_rights(subscriber: Session) -> bool:
    """Whether changes must be applied as the subscription's owner.

    Each table's owner is safer, but fails under row security, and if it has given up a right on its table.
    """
    return subscriber.holds(f"""EXISTS (SELECT FROM pg_class WHERE relkind = 'r' AND relnamespace IN {USER_SCHEMAS}
        AND ((relrowsecurity AND relforcerowsecurity) OR NOT {may_write("relowner", "oid")}))""")


def choose_rights(subscriber: Session, name: str) -> None:
    """Lets the stream go on after a change of the tables' rights."""
    if subscriber.major >= 16 and needs_owners_rights(subscriber):
        subscriber.define(f"ALTER SUBSCRIPTION {name} SET (run_as_owner = true)")


def worker_obstacles(subscriber: Session, *, copies: bool) -> Iterator[str]:
    """Yields the settings that leave no room for one more subscription, which would then wait for ever."""
    workers, origins = (2, 3) if copies else (1, 1)
    subscriptions = "(SELECT count(*) FROM pg_subscription WHERE subenabled)"
    limits = (
        ("max_logical_replication_workers", subscriptions, workers),
        # One more process launches the workers.
        ("max_worker_processes", f"{subscriptions} - 1", workers),
        ("max_sync_workers_per_subscription", "0", workers - 1),
        (
            "max_active_replication_origins" if subscriber.major >= 18 else "max_replication_slots",
            "(SELECT count(*) FROM pg_replication_origin)",
            origins,
        ),
    )
    for setting, used, needed in limits:
        (found,) = subscriber.run(f"SELECT n, n - {used} FROM (SELECT current_setting('{setting}')::int) AS s (n)")
        limit, free = map(int, found.split("|"))
        if free < needed:
            yield (
                f"{setting} ({limit}) of {subscriber.side} is too low: replication needs {needed} in addition to "
                f"those in use, but the setting leaves only {max(free, 0)}: raise it, "
                "or finish another migration first"
            )


def subscribed_tables(subscriber: Session, name: str) -> set[str]:
    """Returns the tables whose changes are applied. The stream skips a table that was dropped and made again."""
    return set(
        subscriber.texts(f"""SELECT srrelid::regclass FROM pg_subscription_rel
            WHERE srsubid = (SELECT oid FROM pg_subscription WHERE subname = '{name}')""")
    )


def switch(subscriber: Session, name: str, *, on: bool) -> None:
    """Enables or disables the subscription."""
    subscriber.define(f"ALTER SUBSCRIPTION {name} {'ENABLE' if on else 'DISABLE'}")


def redirect(subscriber: Session, name: str, conninfo: str) -> None:
    """Changes the subscription's connection string."""
    _alter(subscriber, name, f"CONNECTION {literal(conninfo)}")


def is_subscribed(subscriber: Session, name: str) -> bool:
    """Whether the subscription exists."""
    return subscriber.holds(f"EXISTS (SELECT FROM pg_subscription WHERE subname = '{name}')")


def read_slot(publisher: Session, name: str) -> Slot | None:
    """Returns None if there is none. Any database of the publisher will do."""
    query = f"""
        SELECT wal_status = 'lost' OR restart_lsn IS NULL AS is_lost, active AS is_read,
          coalesce(greatest(pg_current_wal_flush_lsn() - confirmed_flush_lsn, 0), 0) AS lag_bytes,
          coalesce(pg_current_wal_lsn() - restart_lsn, 0) AS held_bytes
        FROM pg_replication_slots WHERE slot_name = '{name}'"""
    return next(iter(publisher.rows(Slot, query)), None)


def read_subscription(lakebase: Session, name: str) -> Subscription | None:
    """Returns None if there is none."""
    query = f"""
        SELECT subenabled AS is_enabled, sync_error_count AS copy_errors,
          apply_error_count AS apply_errors, r.*,
          copied_tables < tables AND current_setting('max_logical_replication_workers')::int
            <= (SELECT count(*) FROM pg_stat_subscription WHERE pid IS NOT NULL AND relid IS NULL) AS lacks_worker
        FROM pg_subscription s JOIN pg_stat_subscription_stats ON subid = s.oid, LATERAL (
          SELECT count(*) AS tables, count(*) FILTER (WHERE srsubstate = 'r') AS copied_tables,
            coalesce(sum(pg_table_size(srrelid)), 0) AS copied_bytes
          FROM pg_subscription_rel WHERE srsubid = s.oid) AS r
        WHERE s.subname = '{name}'"""
    return next(iter(lakebase.rows(Subscription, query)), None)


def await_all(publisher: Session, name: str, seconds: float = math.inf) -> bool:
    """Waits until the subscriber has made every earlier commit durable; returns False after `seconds`. Raises: Stalled.

    A subscriber confirms only what it has flushed; that a row is visible there would not prove it. The large object makes a
    synchronous commit, which flushes the asynchronous ones before it. It needs no right or table, and fires no event trigger.
    """
    (_, lsn) = publisher.run("SELECT lo_unlink(lo_create(0)); SELECT pg_current_wal_flush_lsn()")
    state = f"""SELECT confirmed_flush_lsn >= '{lsn}', confirmed_flush_lsn, active
                FROM pg_replication_slots WHERE slot_name = '{name}'"""
    began = moved_at = time.monotonic()
    position = ""
    while (now := time.monotonic()) < began + seconds:
        is_done, confirmed, is_read = (publisher.run(state) or ["||"])[0].split("|")
        if is_done == "t":
            return True
        if confirmed != position:
            position, moved_at = confirmed, now
        elif is_read != "t" and now > moved_at + _STALLED_SECONDS:
            raise Stalled("replicated changes are not being applied")
        time.sleep(_POLL_SECONDS)
    return False


def remove(name: str, publisher: Session | None, subscriber: Session | None) -> None:
    """Removes a stream from the sides that are given, and never touches the other one."""
    copy_slots = "$^"
    if subscriber is not None and is_subscribed(subscriber, name):
        _alter(subscriber, name, "DISABLE")
        (number, *_) = subscriber.texts(f"SELECT subid FROM pg_stat_subscription WHERE subname = '{name}'")
        if subscriber.holds("has_function_privilege('pg_control_system()', 'EXECUTE')"):
            (system,) = subscriber.texts("SELECT system_identifier FROM pg_control_system()")
            copy_slots = f"^pg_{number}_sync_[0-9]+_{int(system) % (1 << 64)}$"
    if publisher is not None:
        _drop_slots(publisher, f"slot_name = '{name}' OR slot_name ~ '{copy_slots}'")
        if _is_published(publisher, name):
            publisher.define(f"DROP PUBLICATION {name}")
    if subscriber is not None and is_subscribed(subscriber, name):
        # With a working address, PostgreSQL would drop the slots of unfinished copies, also on behalf of a branch.
        redirect(subscriber, name, "host=/dev/null/none password=none")
        subscriber.define(f"ALTER SUBSCRIPTION {name} SET (slot_name = NONE); DROP SUBSCRIPTION {name}")


def _is_published(publisher: Session, name: str) -> bool:
    return publisher.holds(f"EXISTS (SELECT FROM pg_publication WHERE pubname = '{name}')")


def _alter(subscriber: Session, name: str, change: str) -> None:
    """Ends the running copies first, as the change would: one that builds its key has a lock on the subscription."""
    copies = f"pg_stat_subscription WHERE subname = '{name}' AND relid IS NOT NULL"
    subscriber.define(
        f"SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.{copies}; ALTER SUBSCRIPTION {name} {change}"
    )


def _drop_slots(publisher: Session, which: str) -> None:
    """Ends their readers first, and gives them 30 s."""
    publisher.run(f"""DO $$ BEGIN
        FOR attempt IN 1..600 LOOP
          PERFORM pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE {which};
          BEGIN
            PERFORM pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {which};
            RETURN;
          EXCEPTION WHEN object_in_use OR undefined_object THEN PERFORM pg_sleep(0.05);
          END;
        END LOOP;
        RAISE 'the replication slot of the migration cannot be dropped, because it is still in use';
        END $$""")
