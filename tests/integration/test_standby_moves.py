"""The long forms of `test_standby.py`: many takeovers, and takeovers after everything else that can happen to a source."""

import re
import shutil
import statistics
import time
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing.clients import Inserters, create_table, longest_gap, stored_ids
from lakebase_testing.local import LocalLakebase
from lakebase_testing.majors import amcheck, major, upgradable_environment
from lakebase_testing.postgres import value
from lakebase_testing.regions import acknowledged_before, reported_moment, start_streaming, streaming_to
from lakebase_testing.s3 import s3_url
from lakebase_testing.storage_faults import s3_outage
from lakebase_testing.waiting import hold, wait_for

pytestmark = pytest.mark.soak

MOVES = 10


@dataclass(frozen=True)
class Region:
    """A place for one lakebase at a time, and the bucket to which the other region streams."""

    lakebase: LocalLakebase
    url: str


class Regions:
    """Two regions that take turns as the guide describes it, and clients that keep their first password."""

    def __init__(self, east: Region, west: Region) -> None:
        self._serving, self._waiting = east, west
        start_streaming(self.source, west.url)
        self._password = conninfo_to_dict(self.source.dsn())["password"]
        self._dsn: str | None = self._login(self.source)
        self._lost: set[int] = set()
        """The ids that promotions have announced they may lose, and have lost."""
        self.clients = Inserters(lambda: self._dsn)

    @property
    def source(self) -> LocalLakebase:
        """The lakebase that serves."""
        return self._serving.lakebase

    def start_standby(self) -> None:
        """Declares a standby in the other region. From the third move on, its bucket has the backups of several lakebases."""
        identity, standby = self.wait_stream().identity, self._waiting.lakebase
        assert identity is not None
        declared = {"from": self._waiting.url, "of": identity.cluster, "prove": "never"}
        standby.change(standby=declared, backup=streaming_to(self._serving.url))
        standby.up()
        shutil.copytree(self.source.directory.secrets, standby.directory.secrets, dirs_exist_ok=True)

    def wait_stream(self) -> ClusterStatus:
        """Waits until the source's stream can be restored; returns the status."""
        return self.source.wait_status("the stream", lambda status: status.holds("Streaming"), 180)

    @contextmanager
    def without_clients(self) -> Generator[None]:
        """No client is connected during the block."""
        dsn, self._dsn = self._dsn, None
        self.clients.drop_connections()
        yield
        self._dsn = dsn

    def move(self) -> None:
        """Hands over under load; no acknowledged commit may be missing."""
        self.clients.wait_more(50)
        self.source.command("handover", "--yes")
        assert "no commit is lost" in self._waiting.lakebase.command("promote", "--yes").stdout
        acknowledged = self.clients.ids()
        self.source.wait_status("the seal", lambda status: status.sealed_by)
        assert self.clients.ids() == acknowledged, "the source has acknowledged commits after the promotion"
        assert not self._switch(acknowledged)

    def lose_source(self) -> None:
        """Kills the source under load, and promotes. The loss must be seconds, as reported, and without holes."""
        self.wait_stream()
        self.clients.wait_more(50)
        wanted_at, shipper = time.time(), self.source.admin("demo-shipper")
        wait_for("these commits in the stream", lambda: _complete_at(shipper.get("/v1/status")) > wanted_at)
        self.source.kill_everything()
        said = self._waiting.lakebase.command("promote", "--yes").stdout
        complete_at, before = reported_moment(said), self.clients.acknowledged()
        assert complete_at > wanted_at, said
        missing = self._switch(acknowledged_before(self.clients, complete_at))
        last_sent_at = max(it.sent_at for it in before if it.id not in missing and it.id not in self._lost)
        assert all(it.received_at > last_sent_at for it in before if it.id in missing)
        self._lost |= missing

    def _switch(self, promised: set[int]) -> set[int]:
        """Judges the promoted lakebase, sends the clients there, and deletes the other one. Returns the newly lost ids."""
        self._serving, self._waiting = self._waiting, self._serving
        dsn, acknowledged = self._login(self.source), self.clients.ids()
        with psycopg.connect(dsn) as connection:
            missing = acknowledged - self._lost - stored_ids(connection)
        assert promised
        assert not missing & promised
        self._dsn = dsn
        self.clients.wait_more(20)
        self._waiting.lakebase.command("down", "--delete-data")
        return missing

    def _login(self, lakebase: LocalLakebase) -> str:
        return make_conninfo(lakebase.dsn(), password=self._password)


def _complete_at(shipper_status: Mapping[str, object]) -> float:
    return int(str(shipper_status["complete_ms"] or 0)) / 1000


@contextmanager
def two_regions(
    buckets: Path, environment: Mapping[str, str] | None = None, major: int | None = None
) -> Generator[Regions]:
    """The east serves clients, and streams to the west."""
    with (
        LocalLakebase(up=False, environment=environment, major=major) as east,
        LocalLakebase(up=False, environment=environment, major=major) as west,
    ):
        regions = Regions(Region(east, (buckets / "east").as_uri()), Region(west, (buckets / "west").as_uri()))
        with regions.clients:
            yield regions


@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
@pytest.mark.timeout(1800)
def test_ten_moves_there_and_back_under_load_lose_no_commit(tmp_path: Path) -> None:
    """Each lakebase but the first is made of the one before, and both buckets are used again and again."""
    with two_regions(tmp_path) as regions:
        for _ in range(MOVES):
            regions.start_standby()
            regions.move()
        amcheck(regions.source)


@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
@pytest.mark.timeout(1800)
def test_promotion_works_after_a_failover_a_split_a_sleep_a_restore_and_an_upgrade(tmp_path: Path) -> None:
    """The standby waits meanwhile. A restore and an upgrade bring a backup, which would hide what came before them, so each
    has a promotion of its own.
    """
    with two_regions(tmp_path, upgradable_environment(), 17) as regions:
        regions.start_standby()
        source, backups = regions.source, regions.wait_stream().backup
        source.change_compute(replicas=1)
        source.up()
        term = source.wait_ready().term
        source.command("kill", "primary")
        source.wait_failover(term)
        regions.clients.wait_more(50)
        source.reshard(2)
        regions.clients.wait_more(50)
        with regions.without_clients():
            source.change_compute(replicas=0, sleepAfter="5s")
            source.up()
            source.wait_status("the shipper to stop", lambda it: it.is_asleep and it.stream and not it.stream.shipper)
        regions.clients.wait_more(50)
        source.change_compute(sleepAfter=None)
        later = regions.wait_stream().backup
        assert backups is not None
        assert later is not None
        assert later.last == backups.last, "the promotion is to replay all of this from the stream"
        regions.lose_source()

        regions.start_standby()
        with regions.without_clients(), regions.source.connect() as connection:
            position = str(value(connection, "select pg_current_wal_flush_lsn()::text"))
            connection.execute("create table mistake ()")
            regions.source.restore(position)
        regions.lose_source()
        with regions.source.connect() as connection:
            assert value(connection, "select to_regclass('mistake')") is None

        regions.start_standby()
        regions.source.command("upgrade", "--to", "18", "--yes")
        regions.lose_source()
        assert major(regions.source) == 18
        amcheck(regions.source)


@pytest.mark.promise("With a stream, a backup has every commit up to the moment that it reports")
def test_promotion_names_a_damaged_object_and_the_restore_that_it_advises_works(tmp_path: Path) -> None:
    """A standby must not start without commits that it has reported."""
    url = tmp_path.as_uri()
    with LocalLakebase(up=False) as east, LocalLakebase(up=False) as west:
        start_streaming(east, url)
        dsn = east.dsn()

        def objects() -> list[Path]:
            """The oldest first."""
            return sorted(tmp_path.glob("*/stream/" + "?" * 16), reverse=True)

        with Inserters(lambda: dsn) as clients:
            clients.wait_more(20)
            early, count = clients.ids(), len(objects())
            wait_for("five more objects", lambda: len(objects()) >= count + 5)
            east.kill_everything()
        victim = objects()[count + 3]
        victim.write_bytes(victim.read_bytes()[:-1])
        west.change(standby={"from": url, "prove": "never"})
        west.up()

        refusal = west.command("promote", "--yes", check=False).stderr

        assert victim.as_uri() in refusal
        advised = re.search(r"\bat\W+([0-9A-F]+/[0-9A-F]+)", refusal.partition("give")[2])
        assert advised is not None, refusal
        east.command("down", "--delete-data")
        east.change(backup=None, bootstrap={"restore": {"from": url, "at": advised[1]}})
        east.up()
        with east.connect() as connection:
            assert early <= stored_ids(connection)


@pytest.mark.promise("A store of backups that is away slows no commit")
def test_a_silent_bucket_slows_neither_commits_nor_a_failover() -> None:
    """It accepts connections and never answers, for longer than the stream may be behind."""
    url = f"{s3_url()}/silent-{time.time_ns()}"
    with LocalLakebase(up=False, replicas=1) as east:
        east.change(backup=streaming_to(url))
        east.up()
        east.wait_status("the stream", lambda status: status.holds("Streaming"))
        with east.connect() as connection:
            create_table(connection)
        dsn = east.dsn()
        with Inserters(lambda: dsn) as clients:
            hold(5)
            usual = statistics.median(it.received_at - it.sent_at for it in clients.acknowledged())
            with s3_outage("silent"):
                began_at = time.monotonic()
                status = east.wait_status("the lag", lambda it: not it.holds("Streaming"))
                hold(5)
                during, ended_at = clients.sent_after(began_at), time.monotonic()
                assert not clients.errors
                east.command("kill", "primary")
                east.wait_failover(status.term)
                clients.wait_more(20)
            east.wait_status("the stream to catch up", lambda it: it.holds("Streaming"))

        # Other tests share the processors. A commit that waited for the bucket would take seconds.
        assert statistics.median(it.received_at - it.sent_at for it in during) < 3 * usual + 0.01
        assert longest_gap(during, began_at, ended_at) < 3
        with east.connect() as connection:
            assert clients.ids() <= stored_ids(connection)
