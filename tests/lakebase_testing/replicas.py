"""Waits for replicas, and writes WAL for them to lag behind."""

import os

from lakebase_testing.cluster import Writer, lsn_of
from lakebase_testing.postgres import Connection, value
from lakebase_testing.waiting import wait_for

# Files with lower numbers belong to catalogs (`FirstNormalObjectId`, transam.h).
_FIRST_NORMAL_OID = 16384


def followed(primary: Writer, *replicas: Writer) -> None:
    """Waits until the replicas have replayed all WAL that the primary has written so far."""
    with primary.connect() as connection:
        # A commit flushes all earlier WAL; without it, the last records might not be sent.
        connection.execute("select pg_logical_emit_message(true, 'test', '')")
        end = lsn_of(value(connection, "select pg_current_wal_flush_lsn()::text"))
    for replica in replicas:

        def replayed(replica: Writer = replica) -> bool:
            return lsn_of(replica.status()["replay_lsn"] or "0/0") >= end

        wait_for(f"{replica.name} to replay {end:#x}", replayed, 90)


def write_segments(connection: Connection, count: int) -> None:
    """Extends the log by whole segments, with one row of the table `segments` each. Most of a segment stays empty, which is much
    faster than to fill it.
    """
    connection.execute("create table if not exists segments (i int)")
    for number in range(count):
        connection.execute("insert into segments values (%s)", (number,))
        connection.execute("select pg_switch_wal()")


def has_the_catalogs(replica: Writer) -> bool:
    """Whether the shared catalogs and those of the database `postgres` are on the replica's disk. An absent block is a hole."""
    for path in (*replica.pgdata.glob("global/*"), *replica.pgdata.glob("base/5/*")):
        if path.name.isdecimal() and int(path.name) < _FIRST_NORMAL_OID and (size := path.stat().st_size):
            with path.open("rb") as file:
                if os.lseek(file.fileno(), 0, os.SEEK_HOLE) < size:
                    return False
    return True
