"""P4-peer: a whole lakebase against what people use instead, PostgreSQL with two synchronous standbys."""

import os
import shutil
from contextlib import ExitStack
from statistics import fmean

import psycopg

from bench.flames import recorded
from bench.report import Row, compare
from bench.servers import ending, pgbench
from bench.settling import wait_idle_page_server
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, base_backup, number, parse_lsn, run_as_postgres, value
from lakebase_testing.waiting import wait_for

SCALE = 20
ROUNDS = 8
LOAD = ("--no-vacuum", "--protocol=prepared", "--client=16", "--jobs=2", "--time=5")
# All else is each side's default.
SETTINGS = {"shared_buffers": "512MB"}
STANDBYS = ("a", "b")


def measure() -> list[Row]:
    """Both run TPC-B in turn, without TLS to the client. Replicas catch up before the other side begins."""
    pairs: list[tuple[float, float]] = []
    with ExitStack() as stack:
        lakebase = stack.enter_context(LocalLakebase(replicas=len(STANDBYS), shards=1, parameters=SETTINGS))
        status = lakebase.wait_status("its replicas", lambda status: status.members.replicas == "2/2")
        replicas = [lakebase.direct(grant.name) for grant in status.computes if grant.name != status.primary]
        ours, peer = [f"{lakebase.dsn()}?sslmode=disable", *replicas], _start_peer(stack)
        for side in (ours, peer):
            run_as_postgres("pgbench", "--initialize", f"--scale={SCALE}", "--quiet", side[0], timeout_seconds=900)
            _rate(*side)
        # A checkpoint that the load has started would run on into the other side's turns.
        with psycopg.connect(peer[0], autocommit=True) as connection:
            connection.execute("checkpoint")
        wait_idle_page_server(lakebase)
        for done in range(ROUNDS):
            with recorded("P4-peer"):
                rate = _rate(*ours)
            wait_idle_page_server(lakebase)
            pairs.append((rate, _rate(*peer)))
            print(f"  round {done + 1}: {pairs[-1][0]:.0f} / {pairs[-1][1]:.0f} tps", flush=True)
    what = "TPC-B, 16 clients, through `dsn`, a page server, two replicas ÷ PostgreSQL with `ANY 1` of two standbys"
    return [compare("P4-peer", what, "tps", pairs, 1.1, "higher", fmean)]


def _start_peer(stack: ExitStack) -> list[str]:
    """Returns the connection strings of the primary and its standbys."""

    def start(conninfo: dict[str, str] | None, **settings: str) -> StockServer:
        directory = scratch("peer")
        stack.callback(shutil.rmtree, directory)
        chosen = {**SETTINGS, "fsync": "on", **settings}
        server = StockServer.create(directory, base_backup(), primary_conninfo=conninfo, settings=chosen)
        stack.enter_context(ending(server))
        server.start()
        return server

    primary = start(None, synchronous_standby_names=f"ANY 1 ({','.join(STANDBYS)})", wal_keep_size="1GB")
    conninfo = {"host": "127.0.0.1", "port": str(primary.port), "user": "postgres"}
    standbys = [start({**conninfo, "application_name": name}) for name in STANDBYS]
    with primary.connect() as connection:
        in_step = "select count(*) from pg_stat_replication where sync_state = 'quorum'"
        wait_for("synchronous standbys", lambda: number(connection, in_step) == len(STANDBYS))
    return [server.dsn() for server in (primary, *standbys)]


def _rate(primary: str, *replicas: str) -> float:
    os.sync()
    rate = pgbench(primary, *LOAD).tps
    end = _position(primary, "pg_current_wal_flush_lsn")
    wait_for("the replicas", lambda: all(_position(dsn, "pg_last_wal_replay_lsn") >= end for dsn in replicas))
    return rate


def _position(dsn: str, function: str) -> int:
    with psycopg.connect(dsn) as connection:
        return parse_lsn(str(value(connection, f"select {function}()::text")))
