"""PostgreSQL's logical replication between two sessions, in either direction. Publication, slot and subscription share a name.

Each function can be repeated after it was interrupted.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.migrate.psql import Session, literal
from lakebase_operator.cli.verbs.migrate.tables import Table

_POLL_SECONDS = 0.02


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


def publish(publisher: Session, name: str, tables: Sequence[Table]) -> None:
    """Creates the publication, of only those tables whose writes it cannot break."""
    if not publisher.holds(f"EXISTS (SELECT FROM pg_publication WHERE pubname = '{name}')"):
        listed = ", ".join(f"ONLY {it.name}" for it in tables if not it.why_not_streamed)
        publisher.run(f"CREATE PUBLICATION {name} {f'FOR TABLE {listed}' if listed else ''}")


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
        major = int(subscriber.run("SHOW server_version_num")[0]) // 10_000
        options = f"create_slot = false, copy_data = {copies}, enabled = {copies}"
        options += ", streaming = off" if major >= 14 else ""
        # A table's owner could not build the postponed key.
        if copies or (major >= 16 and needs_owners_rights(subscriber)):
            options += ", run_as_owner = true"
        subscriber.run(f"CREATE SUBSCRIPTION {name} CONNECTION {literal(conninfo)} PUBLICATION {name} WITH ({options})")


def needs_owners_rights(subscriber: Session) -> bool:
    """Whether changes must be applied as the subscription's owner. Each table's owner is safer, but not under row security."""
    return subscriber.holds("EXISTS (SELECT FROM pg_class WHERE relrowsecurity AND relforcerowsecurity)")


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
          apply_error_count AS apply_errors, r.*
        FROM pg_subscription s JOIN pg_stat_subscription_stats ON subid = s.oid, LATERAL (
          SELECT count(*) AS tables, count(*) FILTER (WHERE srsubstate = 'r') AS copied_tables,
            coalesce(sum(pg_table_size(srrelid)), 0) AS copied_bytes
          FROM pg_subscription_rel WHERE srsubid = s.oid) AS r
        WHERE s.subname = '{name}'"""
    return next(iter(lakebase.rows(Subscription, query)), None)


def await_all(publisher: Session, name: str) -> None:
    """Returns when the subscriber has made every earlier commit durable. The session's deadline bounds the wait.

    A subscriber confirms only what it has flushed; that a row is visible there would not prove it. The comment is a synchronous
    commit, which flushes the asynchronous ones before it.
    """
    (lsn,) = publisher.run(f"COMMENT ON PUBLICATION {name} IS 'of lakebase migrate'; SELECT pg_current_wal_flush_lsn()")
    confirmed = f"SELECT confirmed_flush_lsn >= '{lsn}' FROM pg_replication_slots WHERE slot_name = '{name}'"
    while not publisher.holds(confirmed):
        time.sleep(_POLL_SECONDS)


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
        publisher.run(f"DROP PUBLICATION IF EXISTS {name}")
    if subscriber is not None and is_subscribed(subscriber, name):
        # With a working address, PostgreSQL would drop the slots of unfinished copies, also on behalf of a branch.
        redirect(subscriber, name, "host=/dev/null/none password=none")
        subscriber.run(f"ALTER SUBSCRIPTION {name} SET (slot_name = NONE); DROP SUBSCRIPTION {name}")


def _alter(subscriber: Session, name: str, change: str) -> None:
    """Ends the running copies first, as the change would: one that builds its key has a lock on the subscription."""
    copies = f"pg_stat_subscription WHERE subname = '{name}' AND relid IS NOT NULL"
    subscriber.run(f"SELECT pg_terminate_backend(pid) FROM {copies}; ALTER SUBSCRIPTION {name} {change}")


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
        RAISE 'the slot of the migration stays in use';
        END $$""")
