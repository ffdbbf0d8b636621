"""L-failover, L-decode: what logical slots cost a failover, and how fast a new primary decodes."""

import os
import shutil
import time

from bench.report import Row, compare
from bench.settling import wait_idle_page_server
from lakebase_testing.consumers import LOGICAL, as_superuser
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase, time_of_first_write
from lakebase_testing.postgres import Connection, StockServer, base_backup, number
from lakebase_testing.waiting import hold

_ROUNDS = 5
_SLOTS = 10
_BEHIND_MB = 1000
_ROWS = 1_000_000
_CREATE = "select pg_create_logical_replication_slot(%s, 'test_decoding')"
_PEEK = "select count(*) from pg_logical_slot_peek_changes('{}', null, {})"


def measure() -> list[Row]:
    """The failovers without slots come first, on the same lakebase."""
    with LocalLakebase(replicas=1, shards=1, parameters=LOGICAL) as lakebase:
        with lakebase.connect() as connection:
            connection.execute("create table written (i int)")
        without = [_failover_seconds(lakebase) for _ in range(_ROUNDS)]
        with as_superuser(lakebase) as connection:
            connection.execute(_CREATE, ["behind"])
            message = "pg_logical_emit_message(false, 'filler', repeat('x', 1000000))"
            connection.execute(f"select count({message}) from generate_series(1, {_BEHIND_MB})".encode())
            for slot in range(1, _SLOTS):
                connection.execute(_CREATE, [f"current_{slot}"])
            connection.execute("checkpoint")
        with_slots: list[float] = []
        for _ in range(_ROUNDS):
            with_slots.append(_failover_seconds(lakebase))
            with as_superuser(lakebase) as connection:
                assert number(connection, _PEEK.format("behind", 1)) == 1
        decoding = _decoding(lakebase)
    what = f"kill of the primary until a write, with {_SLOTS} slots, one of them 1 GB behind ÷ without slots"
    return [
        compare("L-failover", what, "s", list(zip(with_slots, without, strict=True)), 1.5, "lower"),
        compare("L-decode", "changes decoded after a failover ÷ stock PostgreSQL", "1/s", decoding, 0.9, "higher"),
    ]


def _failover_seconds(lakebase: LocalLakebase) -> float:
    status = lakebase.wait_status("the replica", lambda s: s.phase == "Ready" and s.members.replicas == "1/1")
    # A promotion copies the last segment up to its end, so each begins with the same amount.
    with as_superuser(lakebase) as connection:
        connection.execute("select pg_switch_wal()")
        connection.execute("select pg_logical_emit_message(true, 'bench', '')")
    # Otherwise the kernel may write the last round's gigabyte back during this one.
    os.sync()
    # A compute that ends within 5 s of its start waits for its next one, and would leave the cores to the failover.
    hold(5.5)
    dsn = lakebase.dsn()
    lakebase.kill(status.primary)
    seconds = time_of_first_write(dsn, "insert into written values (1)")
    primary = lakebase.wait_failover(status.term).to.primary
    assert lakebase.admin(primary).get("/v1/status")["recovery"] == "promotion", "the replica keeps its cache"
    print(f"  the first write came after {seconds:.2f} s", flush=True)
    return seconds


def _decoding(lakebase: LocalLakebase) -> list[tuple[float, float]]:
    """Returns the rates of both servers in each round."""
    stock = StockServer.create(scratch("stock"), base_backup(), settings=LOGICAL)
    stock.start()
    try:
        with stock.connect() as theirs:
            with as_superuser(lakebase) as ours:
                ours.execute("select pg_drop_replication_slot('behind')")
                for connection in (ours, theirs):
                    connection.execute(_CREATE, ["decoded"])
                    connection.execute("create table decoded (i int, note text)")
                    for _ in range(_ROWS // 10_000):
                        connection.execute(
                            "insert into decoded select i, md5(i::text) from generate_series(1, 10000) i"
                        )
            _failover_seconds(lakebase)
            wait_idle_page_server(lakebase, idle_seconds=2)
            with as_superuser(lakebase) as ours:
                return [(_rate(ours), _rate(theirs)) for _ in range(_ROUNDS)]
    finally:
        stock.stop()
        shutil.rmtree(stock.directory)


def _rate(connection: Connection) -> float:
    began = time.perf_counter()
    changes = number(connection, _PEEK.format("decoded", "null"))
    assert changes > _ROWS
    return changes / (time.perf_counter() - began)
