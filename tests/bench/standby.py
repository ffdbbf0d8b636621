"""standby: what the stream to a second region costs, how much a takeover loses, and how long it takes."""

import os
import statistics
import time
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass, field

import psycopg

from bench.branches import SCALE, pgbench_dsn, pgbench_lakebase
from bench.distant_bucket import DistantBucket, Exchange, Link, distant_bucket
from bench.report import Row, compare, fact
from bench.servers import pgbench
from bench.settling import wait_idle_page_server
from lakebase_testing.clients import Inserters, longest_gap, stored_ids
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import number
from lakebase_testing.regions import streaming_to
from lakebase_testing.waiting import hold, wait_for

_DAY_SECONDS = 86_400
_BACKUPS_A_DAY = 24
"""The default schedule."""
_SAMPLE_SECONDS = 0.01
_COPY_ROWS = 100_000
_BALLAST_ROW_BYTES = 8192 / 7
_PATIENCE_SECONDS = 300
_WAL_BYTES = "select (pg_current_wal_flush_lsn() - '0/0')::bigint"


@dataclass(frozen=True)
class Sizes:
    """The defaults are those of the published rows."""

    scale: int = SCALE
    large_bytes: float = 5e9
    idle_seconds: int = 60
    """A multiple of the 10 s between an idle stream's objects."""
    rounds: int = 6
    """A multiple of three, so that each lakebase has each place in a round equally often."""
    load_seconds: int = 6
    promotions: int = 3


@dataclass
class Source:
    """A lakebase with pgbench's tables, and its runs of TPC-B."""

    lakebase: LocalLakebase
    link: Link
    rates: list[float] = field(default_factory=list[float])
    loads: list[tuple[float, float]] = field(default_factory=list[tuple[float, float]])
    """When each run began and ended, in Unix seconds."""

    def start_stream(self, **backup: str) -> None:
        """Returns when the stream continues the first backup."""
        self.lakebase.change(
            backup=streaming_to(self.link.url, endpoint=self.link.endpoint) | {"maxRateMib": 10_000} | backup
        )
        self.lakebase.up()
        self.lakebase.wait_status("the stream", lambda status: status.holds("Streaming"), _PATIENCE_SECONDS)

    def back_up(self) -> list[Exchange]:
        """Returns what has crossed between the regions meanwhile."""
        began_at = time.time()
        self.lakebase.command("backup")
        return self.link.between(began_at, time.time())

    def load(self, seconds: int) -> None:
        """Runs TPC-B at full speed, and waits until the page server has caught up."""
        dsn, began_at = pgbench_dsn(self.lakebase), time.time()
        self.rates.append(pgbench(dsn, "--no-vacuum", "--protocol=prepared", "--client=16", f"--time={seconds}").tps)
        self.loads.append((began_at, time.time()))
        wait_idle_page_server(self.lakebase)

    def ask(self, query: str) -> int:
        """Returns the number that a query finds."""
        with psycopg.connect(pgbench_dsn(self.lakebase)) as connection:
            return number(connection, query)


def measure(sizes: Sizes | None = None) -> Generator[Row]:
    """Three equal lakebases take turns: one without a stream, one with it, and one with `maxLoss`. The first then grows."""
    sizes = sizes or Sizes()
    with distant_bucket() as bucket, pgbench_lakebase(sizes.scale) as first:
        plain = Source(first, bucket.link())
        with pgbench_lakebase(sizes.scale) as second:
            streaming = Source(second, bucket.link())
            with pgbench_lakebase(sizes.scale) as third:
                bounded = Source(third, bucket.link())
                streaming.start_stream()
                bounded.start_stream(maxLoss="10s")
                yield from _idle_rows(streaming, bounded, sizes)
                yield from _load_rows(plain, streaming, bounded, sizes)
            small = _promotions(streaming, bucket, sizes)
            what = "a promotion of {} GB, from the command to the first write"
            yield fact("standby-promote-500MB", what.format(0.5), "s", statistics.median(small), 15.0)
            yield fact("standby-move", "the pause of a planned move", "s", _move_seconds(streaming), 20.0)
        _grow(plain, sizes.large_bytes)
        plain.start_stream()
        large = _promotions(plain, bucket, sizes)
        yield fact("standby-promote-5GB", what.format(5), "s", statistics.median(large), 15.0)
        pairs = list(zip(large, small, strict=True))
        yield compare("standby-promote-ratio", "a promotion of 5 GB ÷ of 0.5 GB", "s", pairs, 1.2, "lower")


def losses(exchanges: Sequence[Exchange], began_at: float, ended_at: float) -> list[float]:
    """For each moment of a load that began after a rest: the seconds of commits that the bucket lacks."""
    objects = [it for it in exchanges if it.complete_at]
    assert any(began_at < it.complete_at < ended_at for it in objects), "the stream has not followed the load"
    moments = (began_at + n * _SAMPLE_SECONDS for n in range(int((ended_at - began_at) / _SAMPLE_SECONDS)))
    return [now - max([began_at, *(it.complete_at for it in objects if it.at <= now)]) for now in moments]


def _idle_rows(streaming: Source, bounded: Source, sizes: Sizes) -> Iterator[Row]:
    """A day is extrapolated from `idle_seconds` and one backup."""
    streaming.back_up()
    began_at = time.time()
    hold(sizes.idle_seconds)
    idle, with_bound = (it.link.between(began_at, began_at + sizes.idle_seconds) for it in (streaming, bounded))
    backup, times = streaming.back_up(), _DAY_SECONDS / sizes.idle_seconds
    print(f"  idle: {_told(idle)}; with maxLoss: {_told(with_bound)}; a backup: {_told(backup)}", flush=True)
    megabytes = (times * _bytes(idle) + _BACKUPS_A_DAY * _bytes(backup)) / 1e6
    yield fact("standby-idle-bytes", "traffic of an idle day with hourly backups", "MB", megabytes)
    yield fact("standby-idle-requests", "its requests", "", times * len(idle) + _BACKUPS_A_DAY * len(backup))
    yield fact(
        "standby-idle-bounded", "the same with `maxLoss`", "", times * len(with_bound) + _BACKUPS_A_DAY * len(backup)
    )


def _load_rows(plain: Source, streaming: Source, bounded: Source, sizes: Sizes) -> Iterator[Row]:
    sources, wal_before, began_at = [plain, streaming, bounded], streaming.ask(_WAL_BYTES), time.time()
    # The first round fills the caches. Only its traffic and its loss count.
    for n in range(sizes.rounds + 1):
        for source in sources[n % 3 :] + sources[: n % 3]:
            source.load(sizes.load_seconds)
        print(f"  without, with a stream, with maxLoss: {[round(it.rates[-1]) for it in sources]} tps", flush=True)
    lost = [seconds for load in streaming.loads for seconds in losses(streaming.link.exchanges, *load)]
    yield fact("standby-loss", "commits that the bucket lacks, p99", "s", statistics.quantiles(lost, n=100)[98], 3.0)
    for row, source, what in (
        ("standby-commits", streaming, "a stream"),
        ("standby-bounded", bounded, "`maxLoss: 10s`"),
    ):
        pairs = list(zip(source.rates[1:], plain.rates[1:], strict=True))
        yield compare(row, f"TPC-B with {what} ÷ without a stream", "tps", pairs, 0.97, "higher", statistics.fmean)

    gigabytes, stream = (streaming.ask(_WAL_BYTES) - wal_before) / 1e9, streaming.link.between(began_at, time.time())
    backup = streaming.back_up()
    print(f"  {gigabytes:.3f} GB of WAL; the stream: {_told(stream)}; its backup: {_told(backup)}", flush=True)
    what = "traffic for each GB of TPC-B's WAL, with its backup"
    yield fact("standby-bytes", what, "MB", (_bytes(stream) + _bytes(backup)) / 1e6 / gigabytes)
    # A backup starts by itself after each GiB.
    under_load = sum(len(streaming.link.between(*load)) for load in streaming.loads)
    yield fact("standby-requests", "its requests", "", under_load / gigabytes + len(backup))


def _promotions(source: Source, bucket: DistantBucket, sizes: Sizes) -> list[float]:
    """Each promotion replays one run of TPC-B from a copy of the stream, since a seal cannot be undone."""
    source.back_up()
    source.load(sizes.load_seconds)
    transactions, ended_at = source.ask("select count(*) from pgbench_history"), source.loads[-1][1]
    # An idle stream confirms the present only every 10 s.
    wait_for("the load in the stream", lambda: any(it.complete_at > ended_at for it in source.link.exchanges))
    found: list[float] = []
    for _ in range(sizes.promotions):
        with _standby(bucket.link(copy_of=source.link)) as standby:
            standby.up()
            os.sync()
            began_at = time.monotonic()
            standby.command("promote", "--yes")
            with psycopg.connect(pgbench_dsn(standby), autocommit=True) as connection:
                assert connection.execute("update pgbench_accounts set abalance = 1 where aid = 54321").rowcount == 1
                found.append(time.monotonic() - began_at)
                assert number(connection, "select count(*) from pgbench_history") == transactions
        print(f"  promotion: {found[-1]:.1f} s", flush=True)
    return found


def _move_seconds(source: Source) -> float:
    """The longest time without a commit, for clients that turn to the standby as soon as `promote` has returned."""
    dsns = [source.lakebase.dsn()]
    with _standby(source.link) as standby, Inserters(lambda: dsns[-1]) as clients:
        standby.up()
        began_at = time.monotonic()
        source.lakebase.command("handover", "--yes")
        standby.command("promote", "--yes")
        dsns.append(superuser_dsn(standby.directory, standby.status().primary))
        clients.wait_more(20)
        acknowledged = clients.acknowledged()
        with standby.connect() as connection:
            assert {it.id for it in acknowledged} <= stored_ids(connection)
        return longest_gap(acknowledged, began_at, acknowledged[-1].received_at)


def _standby(link: Link) -> LocalLakebase:
    standby = LocalLakebase(up=False)
    standby.change(standby={"from": link.url, "endpoint": link.endpoint, "prove": "never"})
    return standby


def _grow(source: Source, size_bytes: float) -> None:
    """Adds a table of wide rows without an index, which loads fastest."""
    size, began_at = "select pg_database_size('postgres')", time.monotonic()
    count = int((size_bytes - source.ask(size)) / _BALLAST_ROW_BYTES)
    with psycopg.connect(pgbench_dsn(source.lakebase)) as connection:
        connection.execute(
            "create table ballast (id int, filler char(1100) default '') with (autovacuum_enabled = off)"
        )
        with connection.cursor().copy("copy ballast (id) from stdin (freeze)") as copy:
            for first in range(0, count, _COPY_ROWS):
                copy.write("".join(f"{key}\n" for key in range(first, min(first + _COPY_ROWS, count))))
    source.lakebase.wait_page_server(0, after_generation=0, timeout_seconds=_PATIENCE_SECONDS)
    wait_idle_page_server(source.lakebase, limit_seconds=_PATIENCE_SECONDS)
    print(f"  grown to {source.ask(size) / 1e9:.2f} GB in {time.monotonic() - began_at:.0f} s", flush=True)


def _bytes(exchanges: Sequence[Exchange]) -> int:
    return sum(it.bytes for it in exchanges)


def _told(exchanges: Sequence[Exchange]) -> str:
    return f"{len(exchanges)} requests, {_bytes(exchanges):,} bytes"
