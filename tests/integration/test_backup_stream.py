"""The stream without an operator: `lakebase shipper`, restores that replay it, and `lakebase backup stream`."""

import json
import shutil
import time
import uuid
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import cast

import pytest

from lakebase_testing.admin import AdminClient, Json, figure, wait_answering
from lakebase_testing.backups import RestoredCluster, exported_backup, lakebase, run_engine
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.environment import environment, is_root, scratch
from lakebase_testing.http_proxy import serving
from lakebase_testing.page_server_faults import split_first_shard
from lakebase_testing.page_service import PageServiceSettings, storage_url
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import value
from lakebase_testing.process import Process
from lakebase_testing.storage_faults import plain_file_instead
from lakebase_testing.stream_buckets import LockedStream, ReadOnlyBucket, StrictBucket, WatchedBucket
from lakebase_testing.waiting import hold, wait_for

# Page servers upload nothing by themselves, so all that follows a backup has to come through the stream.
SETTINGS = PageServiceSettings(shards=2, stripe_blocks=16, freeze_interval="10min")
SEALED = 73
# Three times the goal, for a machine that runs other tests.
LOSS_SECONDS_MAX = 9


class Shipper:
    """A running shipper. With `max_loss_ms` it promises that limit, and keeps a lease ready."""

    def __init__(self, cluster: LocalCluster, url: str, variables: Mapping[str, str], max_loss_ms: int = 0) -> None:
        name, admin_port, self.metrics_port = f"shipper-{uuid.uuid4().hex[:8]}", free_port(), free_port()
        config = cluster.directory / name / "shipper.toml"
        config.parent.mkdir()
        if max_loss_ms:
            config.with_name("max-loss.toml").write_text(f"limit_ms = {max_loss_ms}\n")
        safekeepers = "".join(
            f'[[safekeepers]]\nappend = "127.0.0.1:{sk.ports["append"]}"\n' for sk in cluster.safekeepers
        )
        config.write_text(
            f'cluster = "{cluster.id}"\nbranch = "{cluster.branch}"\nbackups = "{url}"\nbackup_after_bytes = "40MiB"\n'
            f'{safekeepers}[listen]\nadmin = "127.0.0.1:{admin_port}"\nmetrics = "127.0.0.1:{self.metrics_port}"\n'
            f"[tls]\n{cluster.tls('follower', name)}\n"
        )
        self.admin = AdminClient(admin_port, cluster.operator)
        command = [str(environment().lakebase), "shipper", f"--config={config}"]
        self.process = Process(name, command, cluster.directory / f"{name}.log", environment=variables)
        cluster.add_process(self.process)
        self.process.start()
        wait_answering(self.process, self.admin)

    def status(self) -> Json:
        """The status of the shipper."""
        return self.admin.get("/v1/status")

    def wait_status(self, **wanted: object) -> None:
        """Waits until the status has these fields."""
        wait_for(f"a shipper with {wanted}", lambda: wanted.items() <= self.status().items())

    def wait_complete(self) -> None:
        """Waits until the stream says that it has all commits up to now. Without load that takes up to 10 s."""
        now_ms = time.time() * 1000
        wait_for("the stream to reach the present", lambda: cast("int", self.status()["complete_ms"] or 0) > now_ms)

    def wait_shipped(self, lsn: str) -> None:
        """Waits until the stream has the log up to `lsn`."""
        wait_for(f"the stream to reach {lsn}", lambda: lsn_of(self.status()["shipped_lsn"] or "0/0") >= lsn_of(lsn))


@dataclass
class East:
    """A running lakebase, and the second store of one test."""

    cluster: LocalCluster
    directory: Path
    url: str
    shippers: list[Shipper] = field(default_factory=list[Shipper])
    variables: dict[str, str] = field(default_factory=dict[str, str])

    @property
    def writer(self) -> Writer:
        """The newest compute."""
        return self.cluster.writers[-1]

    @contextmanager
    def using(self, bucket: WatchedBucket) -> Generator[None]:
        """Serves a bucket during the block, and makes it the second store of the backups and shippers that start from now on."""
        with serving(bucket) as bucket.endpoint:
            self.url, self.variables = bucket.url, bucket.variables
            try:
                yield
            finally:
                for shipper in self.shippers:
                    if shipper.process.is_running:
                        shipper.process.kill()

    def start_shipper(self, max_loss_ms: int = 0) -> Shipper:
        """Starts a shipper, which ends with the test."""
        self.shippers.append(Shipper(self.cluster, self.url, self.variables, max_loss_ms))
        return self.shippers[-1]

    def start_stream(self) -> Shipper:
        """Makes the first backup, and starts a shipper that continues it."""
        self.back_up()
        shipper = self.start_shipper()
        shipper.wait_shipped("0/1")
        return shipper

    def execute(self, *statements: str) -> str:
        """Runs statements; returns the end of the log afterwards."""
        with self.writer.connect() as connection:
            for statement in statements:
                connection.execute(statement.encode())
            return str(value(connection, "select pg_current_wal_flush_lsn()::text"))

    def flush_layers(self) -> None:
        """Has the page servers upload the whole log."""
        self.cluster.wait_ingested(lsn_of(self.execute()))
        for server in self.cluster.page_servers:
            server.flush_layers()

    def back_up(self, status: int = 0) -> None:
        """Backs up the present state, and prunes."""
        self.flush_layers()
        source = [f"--object-storage={self.cluster.object_storage}", f"--cluster={self.cluster.id}"]
        lakebase("backup", "create", *source, f"--to={self.url}", status=status, **self.variables)

    def reach(self) -> Json:
        """What `backup list` says of the stream."""
        return json.loads(lakebase("backup", "list", f"--from={self.url}", "--json"))[0]["stream"]

    def look(self, standby: str) -> Json:
        """Like `reach`, with the checks and the probe of the standby with this UUID."""
        variables = self.variables | {"LAKEBASE_STANDBY": standby}
        listed = run_engine(["backup", "list", f"--from={self.url}", "--json"], 0, variables)
        return json.loads(listed.stdout)[0]["stream"]

    def restore(self, *options: str, status: int = 0) -> str:
        """Restores a lakebase that is not started; returns the messages."""
        target = f"--object-storage={(self.directory / uuid.uuid4().hex).as_uri()}"
        return run_engine(["backup", "restore", f"--from={self.url}", target, *options], status, {}).stderr

    def objects(self) -> dict[int, Path]:
        """The files of the stream by their numbers, as `docs/formats/stream.md` names them."""
        files = (self.directory / "backups" / self.cluster.id).glob("stream/" + "?" * 16)
        return {2**64 - 1 - int(file.name, 16): file for file in files}

    def command(self, verb: str, *options: str, status: int = 0) -> str:
        """Runs `lakebase backup stream VERB`."""
        return lakebase("backup", "stream", verb, f"--from={self.url}", *options, status=status, **self.variables)


@pytest.fixture(scope="module")
def shared() -> Generator[LocalCluster]:
    """One lakebase for all tests."""
    with LocalCluster(page_service=SETTINGS) as cluster:
        yield cluster


@pytest.fixture
def east(shared: LocalCluster) -> Generator[East]:
    """The lakebase with all its members and an empty table for `Inserters`, and a second store without backups."""
    shared.heal()
    if not shared.writers or not shared.writers[-1].process.is_running:
        shared.start_writer({"autovacuum": "off"})
    directory = scratch("west")
    east = East(shared, directory, (directory / "backups").as_uri())
    with east.writer.connect() as connection:
        connection.execute("drop table if exists acknowledged")
        create_table(connection)
    yield east
    for shipper in east.shippers:
        if shipper.process.is_running:
            shipper.process.kill()
    shared.check_logs()
    shutil.rmtree(directory)


def insert(number: int) -> str:
    """A statement that adds one row."""
    return f"insert into acknowledged values ({number}, '')"


@pytest.mark.promise("With a stream, a backup has every commit up to the moment that it reports")
def test_moments_in_the_stream_come_back_and_a_damaged_object_is_named(east: East) -> None:
    """The backup itself has none of the rows, and a number without a moment still means the backup alone."""
    shipper = east.start_stream()
    first = east.execute(insert(1))
    between = f"--at={datetime.now().astimezone().isoformat()}"
    shipper.wait_shipped(first)
    before = max(east.objects())
    shipper.wait_shipped(east.execute(insert(2)))
    shipper.wait_shipped(east.execute(insert(3)))
    shipper.process.stop()
    (backup,) = json.loads(lakebase("backup", "list", f"--from={east.url}", "--json"))[0]["backups"]

    with exported_backup(east.url, between) as server, server.connect() as connection:
        assert stored_ids(connection) == {1}
    assert f"restored as of {first}" in east.restore(f"--at={first}", "--number=1")
    assert f"restored as of {backup['lsn']}" in east.restore("--number=1")
    assert "after all that is backed up" in east.restore("--at=FF/0", status=1)
    (east.directory / "verify.sql").write_text("select count(*) = 3 from acknowledged")
    assert "the stream continues backup 1" in lakebase(
        "backup", "prove", f"--from={east.url}", f"--sql={east.directory}/verify.sql", "--part=1/50",
        f"--postgres-bin={environment().postgres_bin}", f"--vfs-library={environment().vfs}",
        *([f"--postgres-user={environment().postgres_user}"] if is_root() else []),
    )  # fmt: skip

    victim = east.objects()[before + 1]
    victim.write_bytes(victim.read_bytes()[:-1])
    assert victim.as_uri() in east.restore(status=1)
    victim.unlink()
    refusal = east.restore(status=1)
    assert f"object {before + 1} of the stream is missing: {victim.as_uri()}" in refusal
    advised = refusal.partition("give --at ")[2].partition(";")[0]
    assert lsn_of(advised) >= lsn_of(first)
    assert f"restored as of {advised}" in east.restore(f"--at={advised}")

    # Regression: the seal succeeded, so that the source was fenced although the standby could not be restored.
    west, accepted = uuid.uuid4(), f"--before-missing={before + 1}"
    assert f"object {before + 1} of the stream is missing" in east.command("seal", f"--by={west}", status=1)
    layer = next((east.directory / "backups").glob("*/copies/*"))
    layer.rename(east.directory / "layer")
    assert layer.name in east.command("seal", f"--by={west}", accepted, status=1)
    (east.directory / "layer").rename(layer)
    assert east.reach()["state"] == "open"
    east.command("seal", f"--by={west}", accepted)
    assert f"restored as of {advised}" in east.restore(f"--stream-through={max(east.objects())}", accepted)


@pytest.mark.promise("Only one standby can take over, and only one side of a planned move writes")
def test_of_a_revival_and_the_restore_of_a_standby_only_one_succeeds(east: East) -> None:
    """The first standby loses against the source, the second against the third, and the source against the third."""
    east.start_stream().process.stop()
    first, second, third = (str(uuid.uuid4()) for _ in range(3))

    def seal(by: str, *options: str) -> list[str]:
        """Returns the options of the standby's restore."""
        east.command("seal", f"--by={by}", "--provisional", *options)
        return [f"--cluster={by}", f"--stream-through={max(east.objects())}"]

    # Regression: a look never tried to write.
    reader, bucket = East(east.cluster, east.directory, ""), ReadOnlyBucket(east.directory / "backups")
    with reader.using(bucket):
        assert "probes" in str(reader.look(first)["obstacle"])
    assert "neither the seal nor its withdrawal" in east.command("revive", "--handover=1", status=1)
    restore = seal(first)
    for _ in range(2):
        east.command("revive", "--handover=1")
    assert "was withdrawn" in east.restore(*restore, status=1)
    assert "was withdrawn" in east.restore(f"--cluster={first}", "--sealed", status=1)
    # The first standby's job may be repeated, as after an eviction.
    assert "was revived" in east.command("seal", f"--by={first}", "--provisional", "--seen-handover=0", status=1)
    restore = seal(second, "--seen-handover=1")
    assert second in east.command("seal", f"--by={third}", "--provisional", status=SEALED)
    winner = seal(third, f"--replaces={second}")
    assert "was withdrawn" in east.restore(*restore, status=1)
    assert not list(east.directory.glob("*/*/cluster.json"))

    east.restore(*winner)

    assert third in east.command("revive", "--handover=2", status=SEALED)
    assert third in east.command("seal", f"--by={first}", f"--replaces={third}", status=SEALED)
    # The answer of the first restore may have been lost.
    lakebase("backup", "prune", f"--from={east.url}")
    east.restore(*winner)


@pytest.mark.promise("A busy stream costs little more than one write a second")
def test_a_busy_stream_rarely_lists_and_goes_on_in_a_strict_versioned_bucket(east: East) -> None:
    """Regressions: each object cost a list. The check of conditional writes never passed with one write a second for a name, and
    left an object each time. After a backup, lists ran into the deleted objects, and stopped the stream for good.
    A list that hung was not reported, or hid a seal. An archived object of the check stopped all writers.
    """
    east.cluster.expect_log("the stream is sealed")
    bucket = StrictBucket()
    with east.using(bucket):
        east.back_up()
        bucket.limits_writes = True
        shipper = east.start_shipper()
        shipper.wait_shipped("0/1")
        assert bucket.refused_writes
        bucket.counts.clear()
        with Inserters(east.writer.dsn, threads=1):
            wait_for("eight more objects", lambda: bucket.counts["PUT"] >= 8)
        # Usually there is none. A machine that stalls for seconds adds one each time.
        assert bucket.counts["LIST"] <= 3, bucket.counts

        east.back_up()
        shipper.process.stop()

        *older, newest = bucket.numbers()
        assert older[0] > 1
        assert len(older) >= 7
        # The engine of preview 4 would have left only the newest.
        bucket.remove(older)
        bucket.skips_slowly = True
        bucket.archived.add(f"{east.cluster.id}/check-conditions")
        shipper = east.start_shipper(max_loss_ms=5000)
        shipper.wait_status(is_cut_off=True, trouble="the stream cannot be read: listing it takes more than 5s")
        bucket.may_end_slow_lists.set()
        wait_for("the first slow list", lambda: shipper.status()["object"])
        bucket.slow_lists = 0
        east.execute("truncate acknowledged")
        with Inserters(east.writer.dsn, threads=1):
            wait_for("a look for probes", lambda: bucket.has_probe_list)
            waiting = max(bucket.numbers())
            wait_for("objects beside that list", lambda: max(bucket.numbers()) >= max(waiting, newest) + 2)
        assert (bucket.slow_lists, shipper.status()["max_loss_ms"]) == (0, 5000)
        assert [key for key in bucket.objects if "/check-" in key] == list(bucket.archived)

        shipper.process.stop()
        bucket.skips_slowly, bucket.hangs_on_backups = False, True
        shipper = east.start_shipper()
        shipper.wait_status(state="shipping", is_cut_off=False, backup=None)
        shipper.process.stop()
        bucket.hangs_on_backups = False
        east.command("seal", f"--by={uuid.uuid4()}")
        bucket.hangs_on_backups = True
        east.start_shipper().wait_status(state="sealed")


def test_pruning_reaches_the_oldest_objects_behind_a_week_of_locked_ones(east: East) -> None:
    """Regressions: it listed the newest 500,000, which were all locked. It stopped at an old object under a legal hold."""
    bucket = LockedStream(held={1, 2}, free=7500, newest=600_000)
    with east.using(bucket):
        east.start_stream().process.stop()
        bucket.grow_old()

        assert "stays for now" in run_engine(["backup", "prune", f"--from={east.url}"], 0, east.variables).stderr

    assert bucket.removed == set(range(3, 7501))
    assert bucket.refused_deletions < 3000
    assert bucket.counts["LIST"] < 100


@pytest.mark.promise("A store of backups that is away slows no commit")
def test_commits_go_on_without_the_store_and_a_gap_makes_a_backup_due(east: East) -> None:
    """The shipper keeps 64 MiB, and the safekeepers keep nothing for it: so a long outage ends in a gap, which is reported."""
    east.cluster.expect_log("the stream cannot be written", "the newest backup cannot be read")
    shipper = east.start_stream()
    switches = [statement for number in range(1, 9) for statement in (insert(-number), "select pg_switch_wal()")]
    with plain_file_instead(east.directory / "backups"):
        wait_for("the trouble in the status", lambda: shipper.status()["trouble"])
        with Inserters(east.writer.dsn) as clients:
            clients.wait_more(100)
        fetched = east.execute(*switches[:2])
        wait_for("a lag", lambda: figure(shipper.metrics_port, "lag_seconds") > 1)
        east.execute(*switches[2:], "checkpoint", insert(0))
        east.flush_layers()
        kept = lsn_of(fetched) + (66 << 20)
        wait_for("the removal of WAL", lambda: min(east.cluster.positions("oldest_lsn")) > kept)
    assert not clients.errors

    shipper.wait_status(backup_due="gap", trouble=None)
    reach = east.reach()
    assert reach["has_gap"]
    assert lsn_of(fetched) <= lsn_of(reach["lsn"]) < kept
    assert "later commits need a new backup" in east.restore()
    east.back_up()
    shipper.wait_status(backup_due=None, backup=2)
    assert not east.reach()["has_gap"]


@pytest.mark.promise("Only one standby can take over, and only one side of a planned move writes")
def test_a_seal_stops_the_shipper_and_refuses_a_second_standby(east: East) -> None:
    """On S3, whose conditions and lists decide the races."""
    east.cluster.expect_log("the stream is sealed")
    east.url = storage_url("s3", east.directory)
    shipper, west, other = east.start_stream(), str(uuid.uuid4()), str(uuid.uuid4())
    assert "has not ended" in east.command("seal", f"--by={west}", "--planned", status=1)
    assert {"of": east.cluster.id, "missing": None, "obstacle": None}.items() <= east.look(west).items()

    def stop_log() -> list[str]:
        east.writer.stop_cleanly()
        end = east.cluster.wait_caught_up()
        return [f"--branch={east.cluster.branch}", f"--at={end >> 32:X}/{end & 0xFFFFFFFF:X}"]

    end = stop_log()
    east.command("end", "--handover=1", *end)
    shipper.wait_status(state="ended", handover=1)
    east.command("cancel", "--handover=1")
    assert "was cancelled" in east.command("end", "--handover=1", *end, status=1)
    shipper.wait_status(state="shipping")
    east.command("end", "--handover=2", *end)

    for _ in range(2):
        east.command("seal", f"--by={west}", "--planned")

    assert west in east.command("seal", f"--by={other}", status=SEALED)
    assert west in east.command("cancel", "--handover=2", status=SEALED)
    shipper.wait_status(state="sealed", sealed_by=west)
    east.start_shipper().wait_status(state="sealed", sealed_by=west)
    wanted = {"state": "sealed", "sealed_by": west, "is_ended": True, "lsn": end[1].removeprefix("--at=")}
    assert wanted.items() <= east.reach().items()


@pytest.mark.promise("Only one standby can take over, and only one side of a planned move writes")
def test_a_frozen_shipper_finds_the_seal_although_its_next_number_was_pruned(east: East) -> None:
    """Its attempt to create that number succeeds, which must not count."""
    east.cluster.expect_log("the stream is sealed", "no answer within")
    frozen, west = east.start_stream(), str(uuid.uuid4())
    frozen.process.freeze()
    frozen_at = time.monotonic()
    known, other = max(east.objects()), east.start_shipper()
    other.wait_shipped(east.execute(insert(1)))
    other.process.stop()
    # Pruning keeps the eight newest objects.
    for handover in range(1, 9):
        east.command("cancel", f"--handover={handover}")
    reader = (
        east.directory / "backups" / east.cluster.id / "holds" / f"{1:016x}_{uuid.uuid4()}_{int(time.time()) + 600}"
    )
    reader.parent.mkdir()
    reader.touch()
    east.back_up()
    east.command("seal", f"--by={west}")
    assert known + 1 in east.objects(), "a reader of the first backup needs it"
    reader.unlink()
    lakebase("backup", "prune", f"--from={east.url}")
    seal = max(east.objects())
    assert set(east.objects()) == set(range(seal - 7, seal + 1))
    # The engine of preview 4 would have left only the seal.
    for number in range(seal - 7, seal):
        east.objects()[number].unlink()
    # Regression: if the second backup completed just behind the seal, which had reported the first, the promotion failed.
    assert "backup 2 of lakebase" in east.restore("--number=1", f"--stream-through={seal}")
    east.execute(insert(2))
    east.back_up(status=SEALED)

    # After this long a shipper lists at once, and so makes a single stray object.
    hold(max(0, frozen_at + 3 - time.monotonic()))
    frozen.process.thaw()

    frozen.wait_status(state="sealed", sealed_by=west)
    assert set(east.objects()) == {known + 1, seal}
    lakebase("backup", "prune", f"--from={east.url}")
    assert set(east.objects()) == {seal}


@pytest.mark.promise("With a stream, a backup has every commit up to the moment that it reports")
def test_the_second_store_alone_has_all_commits_when_every_member_is_killed(east: East) -> None:
    """Before that come a second shipper, a split, and the ends of a shipper, a safekeeper and the primary, all under load."""
    cluster = east.cluster
    cluster.expect_log("WARN", "ERROR")
    first = east.start_stream()
    with Inserters(lambda: east.writer.dsn()) as clients:  # The writer changes.
        clients.wait_more(50)
        second = east.start_shipper()
        split_first_shard(cluster)
        second.wait_complete()
        first.process.kill()
        cluster.safekeepers[0].kill()
        east.writer.process.kill()
        cluster.start_writer({"autovacuum": "off"})
        east.execute("create database copied strategy file_copy")
        clients.wait_more(50)
        second.wait_complete()
        # The kill comes between two objects.
        hold(0.5)
        killed_at, clock_offset = time.time(), time.time() - time.monotonic()
        for member in (second, east.writer, *cluster.safekeepers[1:], *cluster.page_servers):
            member.process.kill()

    reach = east.reach()
    complete_at = datetime.fromisoformat(str(reach["complete_at"])).timestamp()
    assert not reach["has_gap"]
    assert killed_at - LOSS_SECONDS_MAX < complete_at < killed_at
    with RestoredCluster(east.url) as west:
        wait_for("the copy of the backup's layers", lambda: west.page_servers[0].status()["borrowed_bytes"] == 0)
        shutil.rmtree(east.directory / "backups")
        writer = west.start_writer()
        with writer.connect() as connection:
            stored = stored_ids(connection)
        with writer.connect("copied") as connection:
            assert value(connection, "select count(*) > 100 from pg_class")
    acknowledged = clients.acknowledged()
    promised = {each.id for each in acknowledged if each.received_at + clock_offset < complete_at}
    assert len(promised) >= 100
    assert promised <= stored
    last_sent_at = max(each.sent_at for each in acknowledged if each.id in stored)
    assert {each.id for each in acknowledged if each.received_at < last_sent_at} <= stored


@pytest.mark.soak
@pytest.mark.promise("With a stream, a backup has every commit up to the moment that it reports")
def test_a_long_stream_becomes_layers_that_are_compacted_and_backed_up_like_others(east: East) -> None:
    """Some hundred megabytes: full objects that end within records, and several layers of the replay."""
    digest = "select count(*) || ' ' || sum(hashtext(id || note)) from acknowledged"
    shipper = east.start_stream()
    # While it is frozen, the WAL for full objects collects.
    shipper.process.freeze()
    east.cluster.expect_log("no answer within")
    end = east.execute("insert into acknowledged select n, repeat(md5(n::text), 20) from generate_series(1, 400000) n")
    shipper.process.thaw()
    shipper.wait_shipped(end)
    shipper.wait_status(backup_due="size")
    with east.writer.connect() as connection:
        expected = value(connection, digest)

    with RestoredCluster(east.url, "--copy-first") as west:
        west.start_writer()
        for server in west.page_servers:
            assert server.admin.call("POST", "/v1/compact").status == 200
        again = East(west, east.directory, (east.directory / "again").as_uri())
        again.back_up()

    with exported_backup(again.url) as server, server.connect() as connection:
        assert value(connection, digest) == expected


@pytest.mark.soak
@pytest.mark.promise("A busy stream costs little more than one write a second")
@pytest.mark.parametrize(("is_busy", "writes_max"), [(False, (15, 52)), (True, (69, 105))])
def test_requests_of_a_minute(east: East, *, is_busy: bool, writes_max: tuple[int, int]) -> None:
    """Prints the figures of `docs/guides/backups.md`, without and with `maxLoss: 10s`. A list has the price of a write."""
    buckets, minutes = {0: WatchedBucket(), 10_000: WatchedBucket()}, 2
    with ExitStack() as stack:
        for max_loss_ms, bucket in buckets.items():
            stack.enter_context(east.using(bucket))
            east.back_up()
            east.start_shipper(max_loss_ms).wait_shipped("0/1")
        if is_busy:
            stack.enter_context(Inserters(east.writer.dsn, threads=1))
        # PostgreSQL writes a record of its own within 15 s after the last commit.
        hold(5 if is_busy else 20)
        before = [bucket.counts.copy() for bucket in buckets.values()]
        hold(60 * minutes)
        counted = [bucket.counts - earlier for bucket, earlier in zip(buckets.values(), before, strict=True)]
    for max_loss_ms, counts in zip(buckets, counted, strict=True):
        print(f"{is_busy=} {max_loss_ms=}:", {kind: count / minutes for kind, count in sorted(counts.items())})
    for counts, most in zip(counted, writes_max, strict=True):
        assert 0 < counts["PUT"] + counts["LIST"] <= most * minutes
