"""K: how fast backups are made, what they cost the primary, and how soon a restored lakebase answers."""

import os
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import psycopg

from bench.branches import LARGE_SCALE, SCALE, pgbench_dsn, pgbench_lakebase
from bench.report import Row, compare, fact
from bench.servers import pgbench
from lakebase_operator.platform.local.jobs import BACKUP_RATE_MIB, WHEN_IDLE
from lakebase_testing.environment import environment, scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import number
from lakebase_testing.waiting import hold

ROUNDS = 5
COMMIT_SECONDS = 240
WARM_UP_SECONDS = 5
# The disk's work right after a copy must not slow the reference.
AFTERMATH_SECONDS = 1
COPIES_MIN = 5
SLOW_RATE_MIB = 15
_NEXT_TRANSACTION = "select txid_snapshot_xmax(txid_current_snapshot())"


def measure() -> Iterator[Row]:
    """The rows of a lakebase of 0.5 GB that is written to."""
    with pgbench_lakebase(SCALE) as lakebase:
        # A backup of the import alone would have nothing but images, and be done in a moment.
        _commit_rate(lakebase, 30)
        lakebase.change(
            backup={"to": {"url": (lakebase.root / "declared").as_uri()}, "schedule": "0 0 29 2 *", "prove": "never"}
        )
        lakebase.up()
        lakebase.command("backup")
        _commit_rate(lakebase, 60)
        began_at = time.monotonic()
        print(lakebase.command("backup").stdout)
        yield fact("K-incremental", "a backup after a minute of TPC-B", "s", time.monotonic() - began_at)
        pairs = [_copy_rates(lakebase) for _ in range(ROUNDS)]
        what = "a first backup without a limit ÷ `cp` and `sync` of the same objects"
        yield compare("K-first", what, "MB/s", pairs, None, "higher")
        pairs = _commit_rates(lakebase, BACKUP_RATE_MIB)
        what = f"TPC-B while a first backup runs, at the default of {BACKUP_RATE_MIB} MiB/s ÷ without"
        yield compare("K-commits", what, "tps", pairs, 0.95, "higher", statistics.fmean)


def measure_slow() -> list[Row]:
    """K-commits with a lower limit. It has its own lakebase, because minutes of load make each full copy too long."""
    with pgbench_lakebase(SCALE) as lakebase:
        _commit_rate(lakebase, 60)
        pairs = _commit_rates(lakebase, SLOW_RATE_MIB)
    what = f"TPC-B while a first backup runs, with `maxRateMib: {SLOW_RATE_MIB}` ÷ without"
    return [compare("K-commits-slow", what, "tps", pairs, 0.95, "higher", statistics.fmean)]


def measure_restores() -> list[Row]:
    """Restores of 0.5 and 5 GB, in turn."""
    with _backup_alone(SCALE) as small, _backup_alone(LARGE_SCALE) as large:
        pairs = [(_restore_seconds(large), _restore_seconds(small)) for _ in range(ROUNDS)]
    print(f"  restores: {', '.join(f'{a:.2f} and {b:.2f}' for a, b in pairs)} s")
    what = "a restore of {} GB from a backup, from nothing to the first row"
    return [
        fact("K-restore-500MB", what.format(0.5), "s", statistics.median(pair[1] for pair in pairs), 10.0),
        fact("K-restore-5GB", what.format(5), "s", statistics.median(pair[0] for pair in pairs), 10.0),
        compare("K-restore-ratio", "a restore of 5 GB ÷ of 0.5 GB", "s", pairs, 1.2, "lower"),
    ]


def _back_up(lakebase: LocalLakebase, to: Path, *options: str) -> None:
    """Runs the engine's command, at the priority that the operator gives it."""
    identity = lakebase.status().identity
    assert identity is not None
    source = [f"--object-storage={(lakebase.directory.root / 'objects').as_uri()}", f"--cluster={identity.cluster}"]
    line = [*WHEN_IDLE, environment().lakebase, "backup", "create", *source, f"--to={to.as_uri()}", *options]
    subprocess.run(line, check=True, capture_output=True)


def _copy_rates(lakebase: LocalLakebase) -> tuple[float, float]:
    backup, copy = lakebase.root / "first", lakebase.root / "copy"
    os.sync()
    began_at = time.monotonic()
    _back_up(lakebase, backup)
    backed_up_at = time.monotonic()
    subprocess.run(["cp", "-r", "--reflink=never", backup, copy], check=True)
    subprocess.run(["sync", "--file-system", copy], check=True)
    copied_at = time.monotonic()
    megabytes = sum(path.stat().st_size for path in backup.rglob("*") if path.is_file()) / 1e6
    shutil.rmtree(backup)
    shutil.rmtree(copy)
    return megabytes / (backed_up_at - began_at), megabytes / (copied_at - backed_up_at)


def _commit_rates(lakebase: LocalLakebase, rate_mib: int) -> list[tuple[float, float]]:
    """Transactions each second during each full copy, and in the rests around it, under one unbroken load."""
    options = ["--renew-after-days=0", "--keep-last=1", f"--max-rate-mib={rate_mib}"]
    pairs: list[tuple[float, float]] = []
    with ThreadPoolExecutor(1) as thread, lakebase.connect() as connection:

        def rate_and_seconds(work: Callable[[], None]) -> tuple[float, float]:
            began_at, before = time.monotonic(), number(connection, _NEXT_TRANSACTION)
            work()
            seconds = time.monotonic() - began_at
            return (number(connection, _NEXT_TRANSACTION) - before) / seconds, seconds

        ends_at = time.monotonic() + COMMIT_SECONDS
        load = thread.submit(_commit_rate, lakebase, COMMIT_SECONDS)
        hold(WARM_UP_SECONDS)
        earlier, _ = rate_and_seconds(partial(hold, WARM_UP_SECONDS))
        while True:
            beside, seconds = rate_and_seconds(partial(_back_up, lakebase, lakebase.root / "beside", *options))
            if time.monotonic() + AFTERMATH_SECONDS + seconds > ends_at:
                break
            hold(AFTERMATH_SECONDS)
            later, _ = rate_and_seconds(partial(hold, seconds))
            pairs.append((beside, (earlier + later) / 2))
            earlier = later
            print(f"  a copy of {seconds:.1f} s: {beside:.0f} / {pairs[-1][1]:.0f} tps", flush=True)
        load.result()
    assert len(pairs) >= COPIES_MIN, f"only {len(pairs)} copies ended within {COMMIT_SECONDS} s: too few to compare"
    return pairs


def _commit_rate(lakebase: LocalLakebase, seconds: int) -> float:
    return pgbench(pgbench_dsn(lakebase), "--no-vacuum", "--protocol=prepared", "--client=16", f"--time={seconds}").tps


@contextmanager
def _backup_alone(scale: int) -> Generator[Path]:
    """The backup of a lakebase that is gone."""
    directory = scratch("backup")
    try:
        with pgbench_lakebase(scale) as lakebase:
            _commit_rate(lakebase, 5)
            lakebase.change(backup={"to": {"url": directory.as_uri()}, "prove": "never", "maxRateMib": 10_000})
            lakebase.up()
            lakebase.command("backup")
        yield directory
    finally:
        shutil.rmtree(directory)


def _restore_seconds(backup: Path) -> float:
    os.sync()
    with LocalLakebase(shards=1, up=False) as lakebase:
        lakebase.change(bootstrap={"restore": {"from": backup.as_uri()}})
        began_at = time.monotonic()
        lakebase.up()
        with psycopg.connect(lakebase.dsn(), dbname="postgres") as connection:
            assert number(connection, "select aid from pgbench_accounts where aid = 1234567") == 1234567
            return time.monotonic() - began_at
