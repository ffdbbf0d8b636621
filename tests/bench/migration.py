"""G: the pause of a migration by the size of the data, and its first copy against a dump and a restore."""

import shutil
import subprocess
import time
from collections.abc import Iterator

from bench.branches import LARGE_SCALE, SCALE, await_rows
from bench.report import Row, compare, fact
from lakebase_testing.clients import Inserters, longest_gap, stored_ids
from lakebase_testing.environment import TESTED_MAJOR, scratch
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.migration import Application, Source, inside, migrate, owner_dsn, source

_SCHEMA = "create table acknowledged (id bigint primary key, note text not null)"


def measure() -> Iterator[Row]:
    """The clients write only after the copy, as the dump has none either."""
    for scale, size, gigabytes in ((SCALE, "500MB", "0.5"), (LARGE_SCALE, "5GB", "5")):
        with source(TESTED_MAJOR, _SCHEMA, "max_wal_size=4GB") as old, LocalLakebase(shards=1) as lakebase:
            fill = [old.bin_dir / "pgbench", "--initialize", "--init-steps=dtGvp", f"--scale={scale}", old.url]
            subprocess.run(fill, check=True, capture_output=True)
            old.run("alter table pgbench_history add id serial primary key; create index on pgbench_accounts (bid)")
            began_at = time.monotonic()
            lakebase.command("migrate", "start", "--from", old.url, timeout_seconds=7200)
            copy_seconds = time.monotonic() - began_at
            print(f"  the copy of {gigabytes} GB took {copy_seconds:.0f} s", flush=True)
            yield fact(
                f"G-pause-{size}", f"a migration of {gigabytes} GB: writes stand still", "s", _pause(lakebase, old), 5.0
            )
            if scale == SCALE:
                rates = (500 / copy_seconds, 500 / _dump_and_restore_seconds(lakebase, old))
                yield compare(
                    "G-copy",
                    "`migrate start` ÷ `pg_dump -j2` and `pg_restore -j2`, 0.5 GB",
                    "MB/s",
                    [rates],
                    0.8,
                    "higher",
                )


def _pause(lakebase: LocalLakebase, old: Source) -> float:
    with Inserters(Application(old.url, owner_dsn(lakebase))) as inserters:
        await_rows(inserters)
        began_at = time.monotonic()
        print(migrate(lakebase, "finish", "--yes"), flush=True)
        await_rows(inserters)
        seconds = longest_gap(inserters.acknowledged(), began_at, time.monotonic())
    with inside(lakebase) as connection:
        assert not inserters.ids() - stored_ids(connection)
    return seconds


def _dump_and_restore_seconds(lakebase: LocalLakebase, old: Source) -> float:
    """Without ANALYZE, which `migrate start` includes."""
    with inside(lakebase, "postgres") as connection:
        connection.execute("create database dumped")
    directory, into = scratch("dump"), superuser_dsn(lakebase.directory, lakebase.status().primary, "dumped")
    began_at = time.monotonic()
    dump = [
        old.bin_dir / "pg_dump",
        "--format=directory",
        "--jobs=2",
        f"--file={directory}/shop",
        old.server.dsn("shop"),
    ]
    subprocess.run(dump, check=True)
    subprocess.run([old.bin_dir / "pg_restore", "--jobs=2", f"--dbname={into}", directory / "shop"], check=True)
    seconds = time.monotonic() - began_at
    shutil.rmtree(directory)
    return seconds
