"""Backups without an operator: `lakebase backup create`, `prune` and `restore`, and `lakebase export --backup`."""

import json
import os
import random
import subprocess
import time
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from lakebase_operator.resources.backup import create_variables
from lakebase_testing.admin import Json
from lakebase_testing.backups import RestoredCluster, copies, exported_backup, kept, lakebase, missing_and_unnamed
from lakebase_testing.bucket import differences
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import IS_SOAK, environment
from lakebase_testing.locked_bucket import BUCKET, locked_bucket
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import amcheck, parse_lsn, value
from lakebase_testing.waiting import wait_for

SETTINGS = PageServiceSettings(shards=2, stripe_blocks=16, freeze_interval="10min")
DIGEST = "select count(*) || ' ' || sum(hashtext(id || note)) from notes"
KILLS = 100 if IS_SOAK else 10
AT_ONCE = 10
DENIED, NO_BACKUP = 77, 66


@dataclass(frozen=True)
class State:
    """The table `notes` at a moment."""

    digest: str
    time: str
    lsn: str


@dataclass(frozen=True)
class Original:
    """A running lakebase with the table `notes`."""

    cluster: LocalCluster
    writer: Writer

    def write(self) -> State:
        """Adds and changes rows, and waits until object storage has them."""
        with self.writer.connect() as connection:
            connection.execute("insert into notes (note) select repeat(random()::text, 8) from generate_series(1, 500)")
            connection.execute("update notes set note = random() where random() < 0.02")
            asked = (DIGEST, "select now()::text", "select pg_current_wal_flush_lsn()::text")
            state = State(*(str(value(connection, statement)) for statement in asked))
        self.cluster.wait_ingested(parse_lsn(state.lsn))
        for server in self.cluster.page_servers:
            server.flush_layers()
        return state

    def create(self, url: str, *options: str) -> list[str]:
        """Returns the arguments of a backup."""
        source = [f"--object-storage={self.cluster.object_storage}", f"--cluster={self.cluster.id}"]
        return ["backup", "create", *source, f"--to={url}", *options]

    def back_up(self, url: str, *options: str, **variables: str) -> Json:
        """Makes a backup; returns its report."""
        report = self.cluster.directory / "report.json"
        lakebase(*self.create(url, *options), f"--report={report}", status=0, **variables)
        return json.loads(report.read_text())

    def exported(self, url: str, *options: str, **variables: str) -> object:
        """Returns the digest that stock PostgreSQL finds in the export of a backup."""
        with exported_backup(url, *options, **variables) as server, server.connect() as connection:
            return value(connection, DIGEST)


class Restored(RestoredCluster):
    """A restored lakebase with the table `notes`."""

    def digest(self) -> object:
        """Starts a writer on an empty disk, and reads the table."""
        with self.start_writer().connect() as connection:
            return value(connection, DIGEST)


@pytest.fixture(scope="module")
def original() -> Generator[Original]:
    """One lakebase for all tests; each has backups of its own."""
    with LocalCluster(members=1, page_service=SETTINGS) as cluster:
        # Tests name moments after the newest commit, and an automatic ANALYZE would commit behind them.
        writer = cluster.start_writer({"autovacuum": "off"})
        with writer.connect() as connection:
            connection.execute("create table notes (id serial primary key, note text)")
        yield Original(cluster, writer)


@pytest.mark.promise("A restored lakebase takes over no damaged layer from its backup")
def test_a_damaged_copy_is_borrowed_until_the_original_has_repaired_it(original: Original, tmp_path: Path) -> None:
    """A restored lakebase must not take damage into its own store, and then report that it needs no backup."""
    url, backups = tmp_path.as_uri(), tmp_path / original.cluster.id
    state = original.write()
    original.back_up(url)
    restored = Restored(url)
    restored.expect_log("layers of the backup cannot be copied", "local layer file is of no use")
    # The import's layer of the second shard: in the first test of this file no compaction has replaced it yet.
    copy = next(backups.glob(f"copies/*_00000001_{0:016x}-*"))
    damaged = bytearray(copy.read_bytes())
    damaged[len(damaged) // 2] ^= 1
    copy.write_bytes(damaged)

    with restored:
        server = restored.page_servers[0]
        wait_for("the damage in the status", lambda: f"{copy} is damaged" in str(server.status()["troubles"]))
        assert f"{copy} is damaged" in str(server.status()["borrowing_trouble"])
        assert server.status()["borrowed_bytes"]
        assert f"{copy} was found damaged" in lakebase("backup", "list", f"--from={url}")
        original.back_up(url)
        wait_for("the copy", lambda: server.status()["borrowed_bytes"] == 0)
        assert restored.digest() == state.digest


@pytest.mark.promise("Every moment of a backup's history can be restored or exported")
def test_each_moment_of_a_backup_comes_back(original: Original, tmp_path: Path) -> None:
    """By position and by time, as an export and as a lakebase with another number of shards."""
    url = tmp_path.as_uri()
    first, second = original.write(), original.write()
    full = original.back_up(url)
    with original.writer.connect() as connection:
        connection.execute("alter system set work_mem = '7MB'")
    files = original.cluster.page_servers[0].objects("layers").with_name("files")
    wait_for(
        "the setting to be stored", lambda: subprocess.run(["grep", "-rqs", "7MB", files], check=False).returncode == 0
    )
    third = original.write()
    # One shard is ahead of the other, so this commit is only half in object storage.
    with original.writer.connect() as connection:
        connection.execute("update notes set note = 'too late'")
        original.cluster.wait_ingested(parse_lsn(str(value(connection, "select pg_current_wal_flush_lsn()::text"))))
    original.cluster.page_servers[0].flush_layers()

    incremental = original.back_up(url)

    assert full["copied_bytes"] == full["bytes"]
    assert 0 < int(str(incremental["copied_bytes"])) < int(str(full["bytes"])) / 2
    assert original.exported(url, f"--at={first.lsn}") == first.digest
    assert original.exported(url, f"--at={full['newest_commit']}") == second.digest
    for quiet, advice in ((third.time, "give --number 2"), ("2020-01-01T00:00:00Z", "choose a later moment")):
        assert advice in lakebase("export", f"--backup={url}", f"--to={tmp_path}/none", f"--at={quiet}", status=1)
    # Nothing is copied for a temporary lakebase, so every page comes from the backup.
    with Restored(url, f"--at={first.time}", "--temporary") as restored:
        assert restored.digest() == first.digest
        assert restored.page_servers[0].status()["borrowed_bytes"]
        again = Original(restored, restored.writers[0]).create(url)
        assert "still copies layers" in lakebase(*again, status=1)
    with Restored(url) as restored:
        assert restored.digest() == third.digest
        with restored.writers[0].connect() as connection:
            assert value(connection, "show work_mem") == "7MB"


def test_a_quiet_time_comes_back_from_a_backup_that_was_complete_by_then(original: Original, tmp_path: Path) -> None:
    """Regression: it was refused, as after the newest commit. The backup is unchanged here, so only its mark tells."""
    url, state = tmp_path.as_uri(), original.write()
    # Later than any commit.
    seconds = int(time.time()) + 3600
    for lsn, until in ((state.lsn, seconds - 1), (state.lsn, seconds), ("FF/0", seconds + 1)):
        original.back_up(url, "--keep-last=2", **create_variables(0, (lsn, until * 1000)))

    assert original.exported(url, f"--at=@{seconds}") == state.digest
    too_late = lakebase("export", f"--backup={url}", f"--to={tmp_path}/none", f"--at=@{seconds + 1}", status=1)
    assert "after the newest commit" in too_late
    marked = [path.name.split("_")[0] for path in tmp_path.glob("*/quiet/*")]
    assert len(marked) == len(set(marked))


@pytest.mark.promise("A backup is kept until the lakebase that is restored from it has copied all of it")
def test_a_restored_lakebase_holds_its_backup_until_it_has_all_layers(original: Original, tmp_path: Path) -> None:
    """The original goes on, and its policy forgets the backup before the first layer is copied."""
    url, backups = tmp_path.as_uri(), tmp_path / original.cluster.id
    state = original.write()
    original.back_up(url)
    restored, borrowed = Restored(url), copies(backups)

    original.back_up(url, "--keep-last=1", "--renew-after-days=0")

    assert kept(backups) == [2]
    assert borrowed.isdisjoint(copies(backups))
    assert f"backup 1 is held for the restored lakebase {restored.id}" in lakebase("backup", "list", f"--from={url}")
    with restored:
        wait_for("the copy", lambda: restored.page_servers[0].status()["borrowed_bytes"] == 0)
        lakebase("backup", "prune", f"--from={url}")
        assert missing_and_unnamed(backups) == (set(), set())
        for server in restored.page_servers:
            server.kill()
            restored.restart_page_server(server, disk=False)
        assert restored.digest() == state.digest
        amcheck(restored.writers[0].port, ["postgres"])

        def is_tidy() -> bool:
            try:
                return not differences(restored.directory / "objects" / restored.id)
            except FileNotFoundError:
                return False

        wait_for("no layer to be missing or unnamed", is_tidy)
        heir = Original(restored, restored.writers[0])
        state = heir.write()
        heir.back_up(url)
        assert restored.id in lakebase("backup", "prune", f"--from={url}", status=1)
        assert heir.exported(url, f"--of={restored.id}") == state.digest


@pytest.mark.promise("Killed backups and a failing store leave every kept backup whole, and no garbage")
def test_killed_backups_on_a_failing_store_leave_whole_ones_and_no_garbage(original: Original, tmp_path: Path) -> None:
    """Ten run at once, beside writes and compaction. Every other one copies all layers again, so that there is much to remove."""
    url, backups, chance = tmp_path.as_uri(), tmp_path / original.cluster.id, random.Random(28)
    original.back_up(url)

    def is_killed(seed: int, seconds: float) -> bool:
        line = [str(environment().lakebase), *original.create(url, "--keep-last=2", f"--renew-after-days={seed % 2}")]
        faults = {"LAKEBASE_STORAGE_FAULTS": f"seed:{seed},fail:17,after:17"}
        try:
            subprocess.run(line, check=True, stdout=subprocess.DEVNULL, timeout=seconds, env=os.environ | faults)
        except subprocess.TimeoutExpired:
            return True
        return False

    kills, litter, seconds_max = 0, set[Path](), 3.0
    with ThreadPoolExecutor(AT_ONCE) as threads:
        while kills < KILLS or kept(backups)[-1] < 4 or not litter:
            before = kept(backups)
            runs = [
                threads.submit(is_killed, chance.getrandbits(31), chance.uniform(0, seconds_max))
                for _ in range(AT_ONCE)
            ]
            original.write()
            original.write()
            kills += sum(run.result() for run in runs)
            missing, unnamed = missing_and_unnamed(backups)
            assert not missing
            litter |= unnamed
            # Kills have to reach the end of a backup on a machine of any speed.
            seconds_max *= 1.3 if kept(backups) == before else 0.95
    print(f"{kills} kills, {kept(backups)[-1]} backups, {len(litter)} files were left over in between")
    state = original.write()

    original.back_up(url, "--keep-last=2", LAKEBASE_STORAGE_FAULTS="seed:1,fail:17,after:17")

    assert missing_and_unnamed(backups) == (set(), set())
    assert original.exported(url) == state.digest


@pytest.mark.promise("Backups in a bucket with Object Lock survive the deletion of all objects")
def test_a_locked_bucket_and_keys_that_cannot_delete_keep_backups(original: Original, tmp_path: Path) -> None:
    """Even the owner's keys only hide locked objects."""
    url, state = f"s3://{BUCKET}/demo", original.write()
    with locked_bucket(tmp_path) as bucket:
        owner, writer, reader = (bucket.variables(user) for user in ("owner", "writer", "reader"))
        assert url in lakebase(*original.create(url), status=DENIED, **reader)
        original.back_up(url, **writer)
        renewed = original.back_up(url, "--keep-last=1", "--renew-after-days=0", **writer)
        assert "denies to delete" in str(renewed["warning"])
        assert original.back_up(url, "--keep-last=1", "--no-prune", **writer)["warning"] == ""
        assert not lakebase("backup", "prune", f"--from={url}", status=0, **owner).startswith("0.0 MiB")

        usual = {name.removeprefix("BACKUP_"): setting for name, setting in owner.items()}
        lakebase("remove", f"--object-storage={url}", f"--cluster={original.cluster.id}", status=0, **usual)
        lakebase("backup", "list", f"--from={url}", status=NO_BACKUP, **reader)
        assert bucket.undelete()

        restored = Restored(url, **reader)
    # Keys that only read cannot hold the backup, so the restore has copied everything.
    with restored:
        assert restored.digest() == state.digest


@pytest.mark.promise("A damaged lakebase does not push out its last good backup")
def test_damage_and_mistakes_are_named_and_harm_no_backup(tmp_path: Path) -> None:
    """A damaged layer of the lakebase must not push the last good backup out."""
    cluster = LocalCluster(page_service=SETTINGS)
    cluster.import_backup(SETTINGS)
    url, backups = tmp_path.as_uri(), tmp_path / cluster.id
    source = [f"--object-storage={cluster.object_storage}", f"--cluster={cluster.id}"]
    create, prune = ["backup", "create", *source, f"--to={url}"], ["backup", "prune", f"--from={url}"]
    restore = ["backup", "restore", f"--from={url}", f"--object-storage={url}/new"]
    assert "has no backup" in lakebase(*restore, status=NO_BACKUP)
    assert lakebase(*create) == lakebase(*create), "an unchanged lakebase gets no second backup"
    for arguments, words in (
        (["backup", "create", *source, f"--to={cluster.object_storage}/"], "has the lakebase itself"),
        (["backup", "list", f"--from={url}/misspelt"], "No such file or directory"),
        ([*restore, "--at=2999-01-01T00:00:00Z"], "after the newest commit"),
        ([*restore, "--at=FF/0"], "no backup has position FF/0"),
        ([*restore, f"--cluster={cluster.id}"], "UUIDs of its own"),
        ([*prune, "--forget=1"], "is the newest"),
    ):
        assert words in lakebase(*arguments, status=1)
    lost, cut = sorted(copies(backups))[:2]
    whole = lost.read_bytes(), cut.read_bytes()
    lost.unlink()
    os.truncate(cut, 100)
    lakebase(*create)
    assert (lost.read_bytes(), cut.read_bytes()) == whole

    lakebase(*create, "--renew-after-days=0")
    os.truncate(backups / f"backups/{1:016x}", 100)
    assert "checksum mismatch" in lakebase(*prune, status=1)
    assert lost.exists()
    lakebase(*prune, "--forget=1")
    assert (kept(backups), lost.exists()) == ([2], False)
    lakebase(*create, "--name=changed", "--keep-last=1")
    assert (kept(backups), missing_and_unnamed(backups)) == ([3], (set(), set()))

    layer = next(cluster.page_servers[0].objects("layers").iterdir())
    damaged = bytearray(layer.read_bytes())
    damaged[len(damaged) // 2] ^= 1
    layer.write_bytes(damaged)
    assert f"{layer} is damaged" in lakebase(*create, "--renew-after-days=0", "--keep-last=1", status=1)
    assert (kept(backups), missing_and_unnamed(backups)[0]) == ([3], set())
    cluster.remove()


@pytest.mark.promise("A backup copies no faster than its limit")
def test_a_backup_is_no_faster_than_its_limit(original: Original, tmp_path: Path) -> None:
    """The limit leaves the disk to commits. It spaces the starts of layers, so the last layer is free."""
    began_at = time.monotonic()
    original.back_up(tmp_path.as_uri(), "--max-rate-mib=2")
    seconds = time.monotonic() - began_at
    sizes = [path.stat().st_size for path in copies(tmp_path / original.cluster.id)]
    assert seconds >= (sum(sizes) - max(sizes)) / (2 << 20) > 0.5
