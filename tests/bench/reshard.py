"""R-reshard: what clients notice while the shards change from 1 to 4 to 2, and how long a change takes."""

import os
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from bench.databases import pgbench_database
from bench.report import Row, compare, fact
from lakebase_operator.resources.site import Port
from lakebase_testing.admin import figure
from lakebase_testing.environment import environment, give_to_postgres, is_root
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import PATIENCE_SECONDS, hold

ROUNDS = 3
# Scales of pgbench: 0.5 and 5 GB.
SCALE = 33
LARGE_SCALE = 330
# Together a tenth of the smaller database, so that most reads of a row reach a page server.
CACHE = "32Mi"
SHARED_BUFFERS = "16MB"
# Transactions per second, half of them TPC-B and half reads of one row. With an unlimited rate the clients would take both cores,
# and the longest transaction would be the longest wait for a core.
RATE = 600
CLIENTS = 4
# The first reads fetch layers and their indexes from object storage.
WARM_UP_SECONDS = 5
# The time without a change before the first round. Another one follows the last round. The first may still be slow from the
# start, and the second from work that a change has left behind, so the better one counts.
QUIET_SECONDS = 20
# pgbench ends by itself after this time, in case this process is killed.
_LOAD_SECONDS_MAX = 1800
# pgbench numbers the scripts in this order.
_SCRIPTS = ("select-only", "tpcb-like")


@dataclass(frozen=True)
class Transaction:
    """A line of pgbench's log; times are seconds since the epoch."""

    script: str
    began_at: float
    ended_at: float


@dataclass(frozen=True)
class Round:
    """The times at which a round began, had four shards, and had two."""

    began_at: float
    split_at: float
    merged_at: float

    @property
    def change_seconds(self) -> float:
        """The duration of the longer one of the two changes."""
        return max(self.split_at - self.began_at, self.merged_at - self.split_at)


@dataclass(frozen=True)
class Run:
    """Everything that was measured with one database."""

    gigabytes: float
    # The beginning and the end of each time without a change.
    quiet: Sequence[tuple[float, float]]
    rounds: Sequence[Round]
    transactions: Sequence[Transaction]


def measure() -> list[Row]:
    """The rows of the smaller database."""
    run = _small_run()
    rows: list[Row] = []
    for name, script, what in (("read", "select-only", "read of a row"), ("commit", "tpcb-like", "TPC-B transaction")):
        some = [each for each in run.transactions if each.script == script]
        pairs = [
            (
                longest_ms(some, each.began_at, each.merged_at),
                min(usual_longest_ms(some, *quiet, seconds=each.merged_at - each.began_at) for quiet in run.quiet),
            )
            for each in run.rounds
        ]
        print(f"  longest {what}: {', '.join(f'{a:.0f} / {b:.0f} ms' for a, b in pairs)}", flush=True)
        more = statistics.median(during - without for during, without in pairs)
        what_more = f"longest {what} while shards change 1 → 4 → 2, minus the longest without a change"
        rows += [
            fact(f"R-reshard-{name}", what_more, "ms", more, 100.0),
            compare(f"R-reshard-{name}-longest", "the first of the two ÷ the second", "ms", pairs, None, "lower"),
        ]
    return [*rows, _duration("R-reshard-500MB", run)]


def measure_large() -> list[Row]:
    """The duration of a change with 5 GB, and its ratio to that with the smaller database."""
    small, large = _small_run(), _run(LARGE_SCALE, with_quiet=False)
    pairs = [(a.change_seconds, b.change_seconds) for a, b in zip(large.rounds, small.rounds, strict=True)]
    what = f"a change of shards, {large.gigabytes:.1f} GB ÷ {small.gigabytes:.1f} GB"
    return [_duration("R-reshard-5GB", large), compare("R-reshard-5GB-ratio", what, "s", pairs, 1.2, "lower")]


def longest_ms(transactions: Sequence[Transaction], begin: float, end: float) -> float:
    """The longest transaction that ran at some time between `begin` and `end`. Raises: ValueError if there is none."""
    some = [each for each in transactions if each.ended_at >= begin and each.began_at < end]
    return 1000 * max(each.ended_at - each.began_at for each in some)


def usual_longest_ms(transactions: Sequence[Transaction], begin: float, end: float, *, seconds: float) -> float:
    """Cuts the time from `begin` to `end` into pieces of `seconds`; returns the median of their longest transactions.

    A time that is shorter than one piece is taken whole. Its longest transaction can only be shorter than that of a piece.
    """
    starts = [begin + piece * seconds for piece in range(max(1, int((end - begin) / seconds)))]
    return statistics.median(longest_ms(transactions, start, min(start + seconds, end)) for start in starts)


def _duration(row_id: str, run: Run) -> Row:
    what = f"a change of shards under load, the longer of 1 → 4 and 4 → 2, {run.gigabytes:.1f} GB"
    return fact(row_id, what, "s", statistics.median(each.change_seconds for each in run.rounds), 10.0)


@cache
def _small_run() -> Run:
    """Both parts need this run; it is made once."""
    return _run(SCALE, with_quiet=True)


def _run(scale: int, *, with_quiet: bool) -> Run:
    """Imports pgbench's tables into a lakebase of one shard, and changes its shards under load."""
    rounds: list[Round] = []
    with LocalLakebase(shards=1, parameters={"shared_buffers": SHARED_BUFFERS}, up=False) as lakebase:
        with pgbench_database(scale) as database:
            source = {"import": {"from": {"path": str(database.data)}}}
            lakebase.change(bootstrap=source, compute={"replicas": 0, "cache": {"size": CACHE}})
            lakebase.up(timeout_seconds=900)
        primary = lakebase.wait_ready().primary
        metrics = lakebase.directory.ports.all()[f"{primary} {Port.METRICS}"]
        # Commits would wait for the disk while the kernel writes the imported layers.
        os.sync()
        with _load(lakebase, primary) as transactions:
            hold(WARM_UP_SECONDS)
            quiet = [_quiet(QUIET_SECONDS)] if with_quiet else []
            for number in range(ROUNDS):
                if number > 0:
                    lakebase.reshard(1)
                fills_before, began_at = (figure(metrics, "block_fills_total"), time.time())
                lakebase.reshard(4)
                split_at = time.time()
                lakebase.reshard(2)
                rounds.append(Round(began_at, split_at, time.time()))
                fills = figure(metrics, "block_fills_total") - fills_before
                assert fills > 0, "no read has reached a page server"
                print(
                    f"  round {number + 1}: {database.bytes / 1e9:.1f} GB: 1 → 4 in {split_at - began_at:.1f} s, 4 → 2 in "
                    f"{rounds[-1].merged_at - split_at:.1f} s; {fills:.0f} pages from page servers",
                    flush=True,
                )
            if with_quiet:
                quiet.append(_quiet(max(each.merged_at - each.began_at for each in rounds)))
    return Run(database.bytes / 1e9, quiet, rounds, transactions)


def _quiet(seconds: float) -> tuple[float, float]:
    """Changes nothing for a time; returns its beginning and its end."""
    began_at = time.time()
    hold(seconds)
    return began_at, time.time()


@contextmanager
def _load(lakebase: LocalLakebase, primary: str) -> Generator[list[Transaction]]:
    """Runs pgbench during the block; the list has its transactions afterwards. Raises: AssertionError if a client has failed."""
    transactions: list[Transaction] = []
    with tempfile.TemporaryDirectory() as name:
        directory = give_to_postgres(Path(name))
        command = [
            str(environment().postgres_bin / "pgbench"), "--no-vacuum", "--protocol=prepared", f"--client={CLIENTS}",
            f"--rate={RATE}", f"--time={_LOAD_SECONDS_MAX}", *(f"--builtin={script}" for script in _SCRIPTS),
            "--log", f"--log-prefix={directory}/log", f"--host={lakebase.directory.volume(primary) / 'data' / 'run'}",
            f"--port={lakebase.directory.ports.all()[f'{primary} {Port.POSTGRES}']}", "--username=postgres", "postgres",
        ]  # fmt: skip
        user = environment().postgres_user if is_root() else None
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd="/", user=user
        ) as pgbench:
            try:
                yield transactions
                # pgbench takes this signal for the end of `--time`: it ends its transactions, and writes the rest of its log.
                pgbench.send_signal(signal.SIGALRM)
                said, _ = pgbench.communicate(timeout=PATIENCE_SECONDS)
            finally:
                pgbench.kill()
        assert pgbench.returncode == 0, said
        transactions += [parse(line) for file in directory.iterdir() for line in file.read_text().splitlines()]


def parse(line: str) -> Transaction:
    """Reads a line of the log of `pgbench --rate`. Its latency includes the time by which the client was behind its schedule."""
    _, _, latency_us, script, seconds, microseconds, behind_us = map(int, line.split())
    ended_at = seconds + microseconds / 1e6
    return Transaction(_SCRIPTS[script], ended_at - (latency_us - behind_us) / 1e6, ended_at)
