"""`backup.maxLoss` with real processes. The bucket is a directory, and a region is cut off when its path to it fails."""

import shutil
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.resources.shipper import shipper_name
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.local import NAME, LocalLakebase
from lakebase_testing.regions import streaming_to
from lakebase_testing.storage_faults import plain_file_instead
from lakebase_testing.waiting import hold, wait_for

# A client notes an answer later than the server has sent it.
ANSWER_SECONDS = 1


@dataclass(frozen=True)
class Region:
    """A lakebase that streams with a limit."""

    lakebase: LocalLakebase
    bucket: Path

    @property
    def way_of_others(self) -> Path:
        """A path to the bucket that also works while this region is cut off."""
        return self.bucket.with_name("way")

    def limit(self, seconds: int) -> None:
        """Declares the limit, or with 0 none, and waits until the stream says so."""
        limit = {"maxLoss": f"{seconds}s"} if seconds else {}
        self.lakebase.declare(backup=streaming_to(f"file://{self.bucket}") | limit)
        self.lakebase.wait_status("the limit", lambda status: status.holds("Streaming"), 120)

    @contextmanager
    def cut_off(self) -> Generator[float]:
        """Yields a time at which the region could no longer write the stream."""
        with plain_file_instead(self.bucket):
            self._lead_others_to(self.bucket.with_name(f"{self.bucket.name}.away"))
            yield time.monotonic()
        self._lead_others_to(self.bucket)

    def replicate(self) -> Path:
        """Copies the bucket's new objects to a second one, as replication between regions does; returns that one."""
        replica = self.bucket.with_name("replica")
        for file in self.bucket.glob("*/*/*"):
            copy = replica / file.relative_to(self.bucket)
            copy.parent.mkdir(parents=True, exist_ok=True)
            # Files of unfinished writes come and go.
            with suppress(FileNotFoundError):
                shutil.copyfile(file, copy)
        return replica

    def _lead_others_to(self, directory: Path) -> None:
        self.way_of_others.unlink(missing_ok=True)
        self.way_of_others.symlink_to(directory)


@contextmanager
def streaming(directory: Path, replicas: int) -> Generator[Region]:
    """A new lakebase has the limit from its first commit on."""
    with LocalLakebase(up=False, replicas=replicas) as lakebase:
        region = Region(lakebase, directory / "bucket")
        region.way_of_others.symlink_to(region.bucket)
        region.limit(5)
        with lakebase.connect() as connection:
            create_table(connection)
        yield region


@pytest.fixture(scope="module")
def east(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Region]:
    """The last test that uses it leaves it fenced."""
    with streaming(tmp_path_factory.mktemp("east"), replicas=0) as region:
        yield region


@pytest.fixture(scope="module")
def misplaced(east: Region) -> Iterator[LocalLakebase]:
    """A standby that reads a replica of the bucket."""
    with LocalLakebase(up=False, replicas=0) as standby:
        standby.change(standby={"from": east.replicate().as_uri(), "prove": "never"})
        standby.up()
        yield standby


def is_held(status: ClusterStatus) -> bool:
    """Whether the status says that commits wait."""
    return status.reason("CommitsHeld") is not None


@pytest.mark.promise("With maxLoss, a promotion loses no more than that time, and there are never two writers")
def test_commits_wait_without_the_bucket_and_go_on_with_it(east: Region) -> None:
    """Reads go on, the primary stays, and no client notices more than a delay."""
    lakebase, dsn = east.lakebase, east.lakebase.dsn()
    term = lakebase.status().term
    with Inserters(lambda: dsn, threads=2) as inserters:
        inserters.wait_more(10)
        with east.cut_off() as cut_at:
            lakebase.wait_status("held commits", is_held)
            said = lakebase.command("status", check=False).stdout
            with lakebase.connect() as connection:
                assert inserters.ids() == stored_ids(connection)
            hold(max(0, cut_at + 5 + 2 * ANSWER_SECONDS - time.monotonic()))
            assert cut_at < inserters.acknowledged()[-1].received_at < cut_at + 5 + ANSWER_SECONDS
        inserters.wait_more(10)
    assert "Commits wait" in said
    assert "the stream cannot be written" in said
    assert (lakebase.wait_status("the stream", lambda it: it.holds("Streaming")).term, inserters.errors) == (term, [])
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged")


@pytest.mark.soak
@pytest.mark.promise("With maxLoss, a promotion loses no more than that time, and there are never two writers")
def test_standby_of_a_replicated_bucket_warns_and_promises_no_bound(east: Region, misplaced: LocalLakebase) -> None:
    """Regression: it promised the bound of `maxLoss`, although the source could never see its seal."""
    shipper = east.lakebase.admin(shipper_name(NAME))
    (probe, *_) = sorted(east.bucket.with_name("replica").glob("*/probes/*_probe"), reverse=True)
    unanswered = 2**64 - 1 - int(probe.name[:16], 16) + 12
    # With commits, the stream grows twice as fast.
    with Inserters(east.lakebase.dsn, threads=1):
        wait_for("twelve objects after the probe", lambda: int(str(shipper.get("/v1/status")["object"])) >= unanswered)
    with east.lakebase.connect() as connection:
        connection.execute("truncate acknowledged")
    east.replicate()

    said = misplaced.command("promote", "--dry-run").stdout

    assert "does not answer this standby's probes" in said
    assert "at most" not in said
    assert "even with backup.maxLoss" in " ".join(misplaced.command("status", check=False).stdout.split())


@pytest.mark.promise("With maxLoss, a promotion loses no more than that time, and there are never two writers")
def test_region_that_is_cut_off_acknowledges_nothing_after_the_promotion(east: Region) -> None:
    """Its clients keep writing. The limit is longer than a promotion would take without its wait."""
    east.limit(15)
    dsn = east.lakebase.dsn()
    with LocalLakebase(up=False, replicas=0) as west:
        west.change(standby={"from": f"file://{east.way_of_others}", "prove": "never"})
        west.up()
        with Inserters(lambda: dsn, threads=2) as inserters:
            inserters.wait_more(10)
            shipper, written_ms = east.lakebase.admin(shipper_name(NAME)), time.time() * 1000
            wait_for("rows in the stream", lambda: int(str(shipper.get("/v1/status")["complete_ms"] or 0)) > written_ms)
            wait_for("the echo of the probe", lambda: list(east.bucket.glob("*/probes/*_echo")))
            with east.cut_off():
                said = west.command("promote", "--yes").stdout
                with west.connect() as connection:
                    first_write_at = time.monotonic()
                    connection.execute("create table written_in_the_west ()")
                    arrived = stored_ids(connection)
            # The commits that wait must not be released when the seal removes the stream from the manifest in effect.
            east.lakebase.wait_status("the fence", lambda status: status.holds("Fenced"))
        west.wait_status("the pinned restore", lambda it: it.standby and it.standby.sealed)

    lost = [it.received_at for it in inserters.acknowledged() if it.id not in arrived]
    assert arrived
    assert 5 < max(lost) - min(lost) < 15 + ANSWER_SECONDS
    assert inserters.acknowledged()[-1].received_at < first_write_at
    assert "at most 15s of commits are lost" in said


@pytest.mark.soak
@pytest.mark.promise("With maxLoss, a promotion loses no more than that time, and there are never two writers")
def test_limit_holds_beside_other_operations_until_it_is_removed(tmp_path: Path) -> None:
    """A new shipper, a branch, a failover while commits wait, a restore in place, a sleep, and the way out."""
    with streaming(tmp_path, replicas=1) as east:
        lakebase, dsn = east.lakebase, east.lakebase.dsn()
        branch = lakebase.branch("free")
        east.limit(10)
        with Inserters(lambda: dsn, threads=2) as inserters:
            inserters.wait_more(10)
            lakebase.kill(shipper_name(NAME))
            hold(11)
            inserters.wait_more(10)
            assert max(it.received_at - it.sent_at for it in inserters.acknowledged()) < 3
            with east.cut_off():
                term = lakebase.wait_status("held commits", is_held).term
                count = inserters.count()
                with branch.connect() as connection:
                    connection.execute("create table not_held ()")
                lakebase.command("kill", "primary")
                lakebase.wait_failover(term)
                lakebase.wait_status("held commits", is_held)
                hold(5)
                assert (lakebase.status().term, inserters.count()) == (term + 1, count)
            inserters.wait_more(10)

        with lakebase.connect() as connection:
            (position,) = connection.execute("select pg_current_wal_flush_lsn()::text").fetchall()[0]
        lakebase.restore(str(position))
        lakebase.change_compute(replicas=0, sleepAfter="5s")
        lakebase.up()
        lakebase.wait_status(
            "the shipper to stop", lambda it: it.is_asleep and it.stream and not it.stream.shipper, 120
        )
        with psycopg.connect(dsn, autocommit=True) as connection:
            connection.execute("truncate acknowledged")
            with Inserters(lambda: dsn, threads=2) as inserters, east.cut_off():
                lakebase.wait_status("held commits", is_held)
                lakebase.change(backup=streaming_to(f"file://{east.bucket}"))
                lakebase.up(check=False)
                inserters.wait_more(10)
        east.limit(0)
