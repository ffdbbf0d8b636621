"""Two well-known transactional workloads as jobs: sysbench's `oltp_read_write`, and go-tpc's TPC-C without think times."""

import re
import shutil
from collections.abc import Mapping
from functools import cache
from pathlib import Path

import psycopg
from psycopg.conninfo import conninfo_to_dict

from bench.databases import QUIET
from bench.jobs import Done, Job, Size, client, output
from bench.rig.nodes import TOOLS
from bench.servers import ending
from bench.systems import System
from lakebase_testing.environment import environment
from lakebase_testing.postgres import StockServer, base_backup

_CLIENTS = 16
# A session that loads has 10 MB of statements in memory.
_LOADERS = 4
_LITTLE_WAL = {"wal_level": "minimal", "max_wal_senders": "0", "full_page_writes": "off"}
_SYSBENCH_TABLES = 4
# With their indexes.
_SYSBENCH_ROW_BYTES, _WAREHOUSE_MB = 250, 100


def _sysbench(system: System, size: Size, *options: str) -> list[str]:
    server = conninfo_to_dict(system.dsn)
    rows = size.data_mb * 1_000_000 // _SYSBENCH_ROW_BYTES // _SYSBENCH_TABLES
    return [
        "sysbench", "oltp_read_write", "--db-driver=pgsql", f"--pgsql-db={server['dbname']}",
        *(f"--pgsql-{key}={server[key]}" for key in ("host", "port", "user", "password")),
        f"--tables={_SYSBENCH_TABLES}", f"--table-size={rows}",
        # By default three quarters of the requests go to a hundredth of the rows, whatever the amount of data.
        "--rand-type=uniform",
        *options,
    ]  # fmt: skip


def _prepare_sysbench(system: System, size: Size) -> None:
    _prepare(system, _sysbench(system, size, f"--threads={_LOADERS}", "prepare"))


def _run_sysbench(system: System, size: Size) -> Done:
    options = (f"--threads={_CLIENTS}", f"--time={size.seconds}", "--percentile=99", "run")
    said = _run(system, size, _sysbench(system, size, *options))
    return Done(*(_figure(rf"{name}: +([\d.]+)", said) for name in ("transactions", "total time", "99th percentile")))


def _tpcc(dsn: str, size: Size, *options: str) -> list[str]:
    server = conninfo_to_dict(dsn)
    return [
        str(TOOLS / "go-tpc"), "tpcc", "--driver=postgres", f"--db={server['dbname']}", "--conn-params=sslmode=disable",
        *(f"--{key}={server[key]}" for key in ("host", "port", "user", "password")),
        f"--warehouses={max(1, round(size.data_mb / _WAREHOUSE_MB))}", *options,
    ]  # fmt: skip


@cache
def _tpcc_dump(size: Size, templates: Path) -> Path:
    """Makes TPC-C's tables once, on a stock server: go-tpc's inserts take several times as long as a restore.

    templates: a directory that is removed at the end of the run.
    """
    (directory := templates / "tpcc").mkdir()
    server = StockServer.create(directory, base_backup(), settings=QUIET | _LITTLE_WAL)
    with ending(server):
        server.start()
        dsn, dump = f"{server.dsn()} password=unused", directory / "dump"
        load = _tpcc(dsn, size, "prepare", "--no-check", "--retry-count=0", f"--threads={_LOADERS}")
        save = [environment().postgres_bin / "pg_dump", "--format=directory", "--compress=none", "--jobs=2"]
        for command in (load, [*save, f"--file={dump}", dsn]):
            with client(command) as process:
                output(process)
    shutil.rmtree(server.data)
    return dump


def _prepare_tpcc(system: System, size: Size) -> None:
    restore = [str(environment().postgres_bin / "pg_restore"), "--no-owner", "--exit-on-error", "--jobs=2"]
    _prepare(system, [*restore, f"--dbname={system.dsn}", str(_tpcc_dump(size, base_backup().parent))])


def _run_tpcc(system: System, size: Size) -> Done:
    """As in TPC-C, only new orders count."""
    said = _run(system, size, _tpcc(system.dsn, size, "run", f"--time={size.seconds}s", f"--threads={_CLIENTS}"))
    names = ("Count", r"Takes\(s\)", r"99th\(ms\)")
    return Done(*(_figure(rf"\[Summary\] NEW_ORDER -.* {name}: ([\d.]+)", said) for name in names))


OLTP: Mapping[str, Job] = {
    "sysbench": Job(
        "sysbench's `oltp_read_write`, 16 clients", "tps", _run_sysbench, _prepare_sysbench, "sysbench", warms_up=True
    ),
    "tpcc": Job(
        "new orders of a TPC-C-like workload, 16 clients", "tps", _run_tpcc, _prepare_tpcc, "new orders", warms_up=True
    ),
}


def _prepare(system: System, command: list[str]) -> None:
    # A spread checkpoint of an earlier job may still run, and would keep this job's from beginning.
    system.checkpoint()
    # Each loader ends with an index. With PostgreSQL's default, their sorts together exceed a member's memory.
    system.primary.execute("alter role app set maintenance_work_mem = '16MB'")
    with client(command) as process:
        output(process)
    with psycopg.connect(system.dsn, autocommit=True) as connection:
        new = "select relname from pg_stat_user_tables where last_vacuum is null"
        connection.execute(f"vacuum analyze {', '.join(name for (name,) in connection.execute(new))}".encode())


def _run(system: System, size: Size, command: list[str]) -> str:
    with client(command) as process:
        system.begin_checkpoint(size.seconds)
        return output(process)


def _figure(pattern: str, said: str) -> float:
    found = re.search(pattern, said)
    assert found, f"no {pattern} in:\n{said[-4000:]}"
    return float(found[1])
