"""The steps of the benchmark `terabyte` on a lakebase of one size. Each notes its times with the requests to object storage."""

import os
import shutil
import time
from collections import defaultdict
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg

from bench.distant_bucket import BUCKET
from bench.servers import pgbench
from bench.slow_relay import Relay
from bench.variables import setting
from lakebase_testing.generated import TABLES, check_rows, expected
from lakebase_testing.large_lakebase import LargeLakebase
from lakebase_testing.local import LocalLakebase, superuser_dsn, time_of_first_write
from lakebase_testing.postgres import value
from lakebase_testing.regions import streaming_to
from lakebase_testing.waiting import hold, wait_for

ROUNDS = setting("ROUNDS", 3)
STEP_SECONDS = setting("STEP_SECONDS", 900)
OWN, BACKUPS = "own", "backups"
"""Directories of the bucket."""
_BLOCKS_OF_16_MIB = 2048
_SCATTERED_LAYERS = 4
_COLD_READS, _COLD_READS_MIN = 200, 10
_TPCB = ("--no-vacuum", "--protocol=prepared", "--client=16", "--jobs=2")
_TPCB_SECONDS = 10
# Less than the smaller lakebase has, so that both verifications should cost the same.
_PROVE_BUDGET = "4Gi"
# A member that ends within 5 s of its start counts as crashing, and waits for its next start.
_SETTLED_SECONDS = 5.5
_SETTLING_SECONDS_MAX = 30
_QUIET_REQUESTS = 8
"""In a second."""


@dataclass(frozen=True)
class Sample:
    """One measurement, with all that any member has asked of object storage meanwhile."""

    seconds: float
    requests: float
    megabytes: float


class Steps:
    """Each public method but `timed` and `settle` is a step, and can run without the earlier ones."""

    def __init__(self, large: LargeLakebase, relay: Relay, bucket: Path) -> None:
        self.samples = defaultdict[str, list[Sample]](list)
        self._large, self._lakebase, self._relay, self._bucket = large, large.lakebase, relay, bucket

    @contextmanager
    def timed(self, name: str, *, is_printed: bool = True) -> Generator[None]:
        """Notes a sample of the block, unless it fails."""
        traffic = self._relay.traffic
        began_at, requests, sent = time.monotonic(), traffic.requests, traffic.bytes
        yield
        sample = Sample(time.monotonic() - began_at, traffic.requests - requests, (traffic.bytes - sent) / 1e6)
        self.samples[name].append(sample)
        if is_printed:
            print(
                f"    {name}: {sample.seconds:.2f} s, {sample.requests} requests, {sample.megabytes:.1f} MB", flush=True
            )

    def settle(self) -> None:
        """Waits a while for the end of the background work that earlier steps have left, such as the warming of caches."""
        ends_at = time.monotonic() + _SETTLING_SECONDS_MAX
        while time.monotonic() < ends_at:
            before = self._relay.traffic.requests
            hold(1)
            if self._relay.traffic.requests - before <= _QUIET_REQUESTS:
                return

    def scatter(self) -> None:
        """Reads and changes a block in every 16 MiB."""
        with self.timed("scatter"):
            self._large.scatter(_BLOCKS_OF_16_MIB, _SCATTERED_LAYERS)

    def read(self) -> None:
        """Reads rows by key that only object storage has; the replica then reads them, with a cold cache, from page servers."""
        large = self._large
        places = large.store.places(_COLD_READS, large.chance)
        with self._lakebase.connect() as connection:
            for place in places:
                before = large.of_page_servers("remote_reads_total")
                with self.timed("read", is_printed=False):
                    check_rows(connection, [place], large.added)
                # Some of the smaller store is on its page servers' disks. A read is cold if the key's leaf and the row were not.
                if large.of_page_servers("remote_reads_total") < before + 2:
                    self.samples["read"].pop()
        assert len(self.samples["read"]) >= _COLD_READS_MIN, "too few reads were cold"
        with psycopg.connect(self._lakebase.direct(large.replica()), autocommit=True) as connection:
            for place in places:
                with self.timed("read-again", is_printed=False):
                    check_rows(connection, [place], large.added)

    def tpcb(self) -> None:
        """TPC-B on tables that are in PostgreSQL's buffers."""
        with psycopg.connect(superuser_dsn(self._lakebase.directory, self._lakebase.status().primary)) as connection:
            connection.execute("create extension if not exists pg_prewarm")
            connection.execute("select pg_prewarm(oid) from pg_class where relname like 'pgbench%'")
        self.settle()
        for _ in range(ROUNDS):
            with self.timed("tpcb", is_printed=False):
                done = pgbench(self._lakebase.dsn(), *_TPCB, f"--time={_TPCB_SECONDS}")
            whole, thousands = self.samples["tpcb"].pop(), done.transactions / 1000
            self.samples["tpcb"].append(
                Sample(1000 / done.tps, whole.requests / thousands, whole.megabytes / thousands)
            )
            print(f"    tpcb: {done.tps:.0f} tps", flush=True)
        self._large.flush()

    def replica(self) -> None:
        """Kills the replica."""
        for _ in range(ROUNDS):
            name = self._large.replica()
            self._large.check_first(self._lakebase.dsn())
            hold(_SETTLED_SECONDS)
            with self.timed("replica"):
                self._large.restart_replica(name)
        self._large.check_samples(self._lakebase.direct(self._large.replica()))

    def failover(self) -> None:
        """Kills the primary."""
        # The next primary would analyze these tables for twenty minutes, and its requests would count for the later steps.
        with self._lakebase.connect() as connection:
            for table in range(TABLES):
                connection.execute(f"alter table large_{table} set (autovacuum_enabled = false)".encode())
        for _ in range(ROUNDS):
            self._large.replica()
            hold(_SETTLED_SECONDS)
            status = self._lakebase.status()
            with self.timed("failover"):
                self._lakebase.kill(status.primary)
                write = "update pgbench_branches set bbalance = bbalance where bid = 1"
                time_of_first_write(self._lakebase.dsn(), write, STEP_SECONDS)
            self._lakebase.wait_failover(status.term)

    def wake(self) -> None:
        """Connects to the sleeping lakebase."""
        try:
            self._lakebase.change_compute(sleepAfter="5s")
            self._lakebase.up()
            dsn = self._lakebase.dsn()
            self._large.check_first(dsn)
            for _ in range(ROUNDS):
                # Autovacuum after the earlier steps keeps it awake.
                self._lakebase.wait_asleep(STEP_SECONDS)
                with self.timed("wake"):
                    self._large.check_first(dsn)
        finally:
            self._lakebase.change_compute(sleepAfter=None)
            self._lakebase.up()

    def branch(self) -> None:
        """Makes a branch of now, just after a commit."""
        for number in range(ROUNDS):
            self._large.change([self._large.first])
            with self.timed("branch"):
                branch = self._lakebase.branch(f"b{number}")
                self._large.check_first(branch.dsn())
            if number == 0:
                self._large.check_samples(branch.dsn())
            branch.delete()
            self._wait_without_branches()

    def at(self) -> None:
        """Reads a row with `psql --at`, as it was before its last change."""
        table, row = place = self._large.first
        query = f"--command=select value from large_{table} where id = {row}"
        for _ in range(ROUNDS):
            self._large.change([place])
            with self._lakebase.connect() as connection:
                lsn, then = value(connection, "select pg_current_wal_flush_lsn()::text"), self._large.added[place]
            self._large.change([place])
            with self._lakebase.spawn("psql", f"--at={lsn}", "--no-align", "--tuples-only", query) as psql:
                try:
                    with self.timed("at"):
                        assert psql.stdout is not None
                        line = psql.stdout.readline()
                        assert line == f"{expected(place) + then}\n", f"{line!r}: {psql.communicate()}"
                    psql.communicate()
                finally:
                    psql.kill()
            self._wait_without_branches()

    def _wait_without_branches(self) -> None:
        self._lakebase.wait_status("the branch to be removed", lambda it: not it.branches and not it.removing)

    def page_server(self) -> None:
        """Kills a page server and deletes its disk."""
        for _ in range(ROUNDS):
            self._lakebase.wait_ready()
            hold(_SETTLED_SECONDS)
            with self.timed("page-server"):
                self._large.lose_page_server()

    def backup(self) -> None:
        """Makes a backup after a thousand transactions."""
        self._start_backups()
        pgbench(self._lakebase.dsn(), "--no-vacuum", "--transactions=1000")
        self._large.change([self._large.first])
        with self.timed("backup"):
            self._lakebase.command("backup", timeout_seconds=STEP_SECONDS)

    def verification(self) -> None:
        """Makes a backup and verifies it, twice: the first verification reads all layers."""
        self._start_backups()
        for name in ("first-verification", "verification"):
            self._large.change([self._large.first])
            with self.timed(name):
                said = self._lakebase.command("backup", "--prove", timeout_seconds=STEP_SECONDS).stdout
            print(f"    {said.strip().splitlines()[-1]}", flush=True)

    def restore(self) -> None:
        """Makes another lakebase of the newest backup."""
        self._start_backups()
        self._lakebase.command("backup")
        with self._other("restored") as (other, up):
            other.change(bootstrap={"restore": {"from": f"s3://{BUCKET}/{BACKUPS}", "endpoint": self._relay.endpoint}})
            with self.timed("restore"):
                up()
                self._large.check_first(other.dsn())
            self._large.check_samples(other.dsn())

    def promotion(self) -> None:
        """Promotes a standby, with a commit that only the stream has."""
        self._start_backups()
        self._large.change([self._large.first])
        changed_at = time.time()
        wait_for("that commit in the stream", lambda: self._newest_of_stream() > changed_at + 1)
        # A seal stops the source, so the standby gets a copy of the stream.
        copy = self._bucket / f"{BACKUPS}-copy"
        shutil.copytree(self._bucket / BACKUPS, copy, copy_function=os.link, ignore=shutil.ignore_patterns(".*"))
        with self._other("promoted") as (other, up):
            other.change(
                standby={"from": f"s3://{BUCKET}/{copy.name}", "endpoint": self._relay.endpoint, "prove": "never"}
            )
            up()
            with self.timed("promotion"):
                other.command("promote", "--yes", timeout_seconds=STEP_SECONDS)
                self._large.check_first(other.dsn())
            self._large.check_samples(other.dsn())

    def split(self) -> None:
        """Doubles the shards."""
        with self.timed("split"):
            self._lakebase.reshard(2 * self._large.store.shards, STEP_SECONDS)
            self._large.check_first(self._lakebase.dsn())

    def _start_backups(self) -> None:
        """The store's first backup is in the bucket already, so the one that follows the declaration has all earlier steps."""
        if self._lakebase.status().holds("Streaming"):
            return
        to = streaming_to(f"s3://{BUCKET}/{BACKUPS}", endpoint=self._relay.endpoint)
        self._lakebase.change(backup=to | {"maxRateMib": 10_000, "proveBudget": _PROVE_BUDGET})
        with self.timed("backup-of-all-steps"):
            self._lakebase.up()
            self._lakebase.wait_status("the stream", lambda status: status.holds("Streaming"), STEP_SECONDS)

    def _newest_of_stream(self) -> float:
        return max(path.stat().st_mtime for path in (self._bucket / BACKUPS).glob("*/stream/*"))

    @contextmanager
    def _other(self, name: str) -> Generator[tuple[LocalLakebase, Callable[[], object]]]:
        """Yields a second lakebase and its `up`. It is killed right after the block, since it begins to copy all layers."""
        other = LocalLakebase(shards=self._large.store.shards, up=False, environment=self._lakebase.environment)
        try:
            yield other, lambda: other.up(f"--object-storage=s3://{BUCKET}/{name}", timeout_seconds=STEP_SECONDS)
        except Exception:
            print(other.report())
            raise
        finally:
            other.kill_everything()
            shutil.rmtree(other.root)
            # The server may still be storing an upload, and removes what is left at its end.
            shutil.rmtree(self._bucket / name, ignore_errors=True)


STEPS: dict[str, Callable[[Steps], None]] = {
    "scatter": Steps.scatter,
    "read": Steps.read,
    "tpcb": Steps.tpcb,
    "wake": Steps.wake,
    "branch": Steps.branch,
    "at": Steps.at,
    "replica": Steps.replica,
    "failover": Steps.failover,
    "page-server": Steps.page_server,
    "backup": Steps.backup,
    "verification": Steps.verification,
    "restore": Steps.restore,
    "promotion": Steps.promotion,
    "split": Steps.split,
}
"""In the order in which they run."""
