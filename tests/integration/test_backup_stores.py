"""Backups where a store is set back, is full, archives or locks objects. No lakebase runs: the layers are those of an import."""

import asyncio
import json
import os
import random
import shutil
import subprocess
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from control_plane.clusters import demo
from lakebase_operator.plan.model import JobState
from lakebase_operator.plan.operations.backup.step_types import LookupJob
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import find_engine
from lakebase_operator.platform.local.jobs import Jobs
from lakebase_operator.resources.kubernetes.job_pod import job_pod
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_testing.backups import copies, kept, lakebase, missing_and_unnamed, record, run_engine
from lakebase_testing.cloud_bucket import CloudBucket, cloud_bucket
from lakebase_testing.environment import environment, is_root, scratch
from lakebase_testing.faults import SmallDisk
from lakebase_testing.postgres import StockServer, base_backup, run_as_postgres

CLUSTER, BRANCH = str(uuid.uuid4()), str(uuid.uuid4())
# The only row in each of two histories. lz4 shortens neither, so their layers have the same length.
ROWS = [random.Random(1).randbytes(100) + middle + random.Random(2).randbytes(100) for middle in (b"1", b"2")]
RENEW = "--renew-after-days=0"


@dataclass
class Site:
    """A lakebase's store in `directory`, and its backups at `url`."""

    histories: Path
    directory: Path
    url: str
    variables: dict[str, str] = field(default_factory=dict[str, str])
    wrapper: Sequence[str] = ()

    @property
    def backups(self) -> Path:
        return self.directory / "backups" / CLUSTER

    def take_history(self, index: int) -> None:
        shutil.rmtree(self.directory / "objects", ignore_errors=True)
        shutil.copytree(self.histories / str(index), self.directory / "objects")

    def run(self, *arguments: str, status: int = 0) -> str:
        result = run_engine(arguments, status, self.variables, self.wrapper)
        return result.stdout + result.stderr

    def create(self, *options: str, status: int = 0) -> str:
        source = [f"--object-storage=file://{self.directory}/objects", f"--cluster={CLUSTER}"]
        return self.run("backup", "create", *source, f"--to={self.url}", *options, status=status)

    def back_up(self, *options: str) -> Any:
        self.create(*options, f"--report={self.directory}/report")
        return json.loads((self.directory / "report").read_text())

    def restore(self, *options: str, status: int = 0) -> str:
        target = f"--object-storage=file://{self.directory}/restored"
        return self.run("backup", "restore", f"--from={self.url}", target, *options, status=status)

    def restored_rows(self, *options: str) -> list[bytes]:
        shutil.rmtree(self.directory / "restored", ignore_errors=True)
        self.restore("--copy-first", *options)
        layers = b"".join(path.read_bytes() for path in self.directory.glob("restored/**/layers/*"))
        return [row for row in ROWS if row[50:150] in layers]


@pytest.fixture(scope="module")
def histories() -> Iterator[Path]:
    """Two stores of one lakebase whose layers have the same names and lengths, and another row."""
    directory = scratch("histories")
    server = StockServer.create(directory, base_backup())
    server.start()
    try:
        with server.connect() as connection:
            connection.execute("create table t as select %s::bytea", (ROWS[0],))
            [(name,)] = connection.execute("select pg_relation_filepath('t')")
    finally:
        server.stop()
    run_as_postgres("pg_checksums", "--disable", "--no-sync", str(server.data))
    table = server.data / str(name)
    for index, row in enumerate(ROWS):
        table.write_bytes(table.read_bytes().replace(ROWS[0], row))
        target = [f"--object-storage=file://{directory}/{index}", f"--cluster={CLUSTER}", f"--branch={BRANCH}"]
        lakebase("import", f"--from-pgdata={server.data}", *target, "--shards=3")
    first, second = ([path.stat().st_size for path in sorted(directory.glob(f"{n}/**/layers/*"))] for n in (0, 1))
    assert first == second != []
    yield directory
    shutil.rmtree(directory)


@pytest.fixture
def site(histories: Path, tmp_path: Path) -> Site:
    """The first history, with a directory for its backups."""
    site = Site(histories, tmp_path, f"file://{tmp_path}/backups")
    site.take_history(0)
    return site


@pytest.fixture
def bucket(site: Site) -> Iterator[CloudBucket]:
    """Takes the backups of `site`."""
    with cloud_bucket() as bucket:
        site.url, site.variables = bucket.url, bucket.variables
        yield bucket


def to_format_1(backups: Path) -> None:
    """Rewrites the only backup as earlier engines made it."""
    old: Any = record(backups) | {"format": 1}
    old.pop("sources", None)
    for copy in old["copies"]:
        path = backups / "copies" / copy["name"]
        copy["name"] = path.rename(path.with_name("_".join(path.name.split("_")[:4]))).name
    line, crc = json.dumps(old) + "\n", 0xFFFFFFFF
    for byte in line.encode():
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    (backups / f"backups/{1:016x}").write_text(f"{line}{crc ^ 0xFFFFFFFF:08x}\n")


@pytest.mark.promise("A backup has the present data also after object storage was set back")
@pytest.mark.parametrize("first", ["whole", "format 1", "killed"])
def test_layer_of_another_history_is_not_taken_for_its_namesake(site: Site, first: str) -> None:
    """Regression: after the store was set back, a backup copied nothing, passed its verification, and had the former rows."""
    site.back_up()
    if first == "format 1":
        to_format_1(site.backups)
    elif first == "killed":
        shutil.rmtree(site.backups / "backups")
    site.take_history(1)

    report = site.back_up()

    assert site.restored_rows() == ROWS[1:]
    assert first == "killed" or site.restored_rows("--number=1") == ROWS[:1]
    assert 0 < report["copied_bytes"] < report["bytes"]
    assert missing_and_unnamed(site.backups) == (set(), set())
    # Layers that were compared once are not read again: a backup that did would find them damaged.
    for layer in site.directory.glob("objects/**/layers/*"):
        before = layer.stat()
        layer.write_bytes(bytes(before.st_size))
        os.utime(layer, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert site.back_up() == report | {"copied_bytes": 0}


@pytest.mark.parametrize("doubt", ["none", "format 1", "set back"])
def test_lost_layer_keeps_its_copy_unless_that_may_be_a_namesake(site: Site, doubt: str) -> None:
    """Its bytes cannot be compared any more. The refusal names the copy, with which a person can mend the lakebase."""
    site.back_up()
    if doubt == "format 1":
        to_format_1(site.backups)
    elif doubt == "set back":
        site.take_history(1)
    [copy] = [path for path in copies(site.backups) if ROWS[0][50:150] in path.read_bytes()]
    [layer] = site.directory.glob(f"objects/**/{copy.name.split('_')[2]}/layers/*")
    layer.unlink()

    if doubt != "none":
        assert f"never set back, put a copy of file://{copy} there" in site.create(status=1)
        shutil.copy(copy, layer)
    assert site.back_up()["copied_bytes"] == 0


def test_restore_takes_no_namesake_of_a_layer(site: Site) -> None:
    """Neither from an interrupted restore of another backup, nor from a copy that was replaced."""
    site.back_up()
    site.take_history(1)
    site.back_up(RENEW)
    cluster = uuid.uuid4()
    site.restore("--copy-first", "--number=1", f"--cluster={cluster}")
    (site.directory / f"restored/{cluster}/cluster.json").unlink()

    assert "another layer of the same name" in site.restore(f"--cluster={cluster}", status=1)
    for former, copy in zip(sorted(copies(site.backups, 1)), sorted(copies(site.backups, 2)), strict=True):
        shutil.copy(former, copy)
    assert "another layer of the same name" in site.restore("--copy-first", status=1)


@pytest.mark.promise("A backup that is made with --keep outlasts the retention rules")
def test_kept_backup_outlasts_the_policy_until_it_is_given_up(site: Site) -> None:
    """It gets a number of its own although nothing has changed."""
    site.back_up("--keep-daily=1")
    until = site.back_up("--keep-daily=1", "--keep-for-hours=72")["kept_until"]
    site.back_up("--keep-daily=1", RENEW)

    assert (kept(site.backups), missing_and_unnamed(site.backups)) == ([2, 3], (set(), set()))
    assert f"kept until {until[:19]}Z" in site.run("backup", "list", f"--from={site.url}")
    site.run("backup", "prune", f"--from={site.url}", "--forget=2")
    assert kept(site.backups) == [3]


def test_lookups_of_both_platforms_find_only_a_backup_that_is_there(
    site: Site, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """Both read the text that the engine prints."""
    cluster, settings = demo(backup={"to": {"url": site.url}}), Settings("demo", find_engine(), "file:///unused")
    directory = Directory(tmp_path_factory.mktemp("l") / "d")
    directory.create(settings)
    backup, jobs = cluster.spec.backup, Jobs(directory, settings)
    assert backup is not None

    async def run_locally(number: int) -> JobState:
        await jobs.remove("backup")
        jobs.start(cluster, LookupJob(backup, CLUSTER, "key", number))
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()})
        return jobs.seen()["backup"].state

    def finds(number: int) -> set[bool]:
        step = LookupJob(backup, CLUSTER, "key", number)
        pod: Any = job_pod(cluster, Owner("demo", "shop", "u"), step.describe, Defaults("e"))
        [container] = pod["spec"]["containers"]
        path = {"PATH": f"{Path(settings.engine.lakebase).parent}:{os.defpath}"}
        ended = subprocess.run([*container["command"], *container["args"]], env=path, check=False)
        return {ended.returncode == 0, runner.run(run_locally(number)) is JobState.SUCCEEDED}

    site.back_up()
    with asyncio.Runner() as runner:
        assert (finds(1), finds(2)) == ({True}, {False})
        shutil.rmtree(site.backups.parent)
        assert finds(1) == {False}


@pytest.mark.promise("A full store is named, and a failed backup pushes out no good one")
def test_full_store_is_named_and_gets_room_from_a_lower_keep(site: Site) -> None:
    """Regression: the write was repeated for minutes, and old backups went only after a success."""
    with SmallDisk(site.directory / "backups", 64) as disk:
        site.wrapper, backups = disk.wrapper, disk.path / CLUSTER
        for _ in range(3):
            site.back_up(RENEW)
        disk.fill()

        assert "the backup does not fit" in site.create(RENEW, "--keep-last=3", status=1)
        assert "No space left" in site.create(RENEW, "--keep-last=1", "--no-prune", status=1)
        assert kept(backups) == [1, 2, 3], "a failed backup must not push out a good one"
        size = site.back_up(RENEW, "--keep-last=1")["bytes"]
        assert (kept(backups), missing_and_unnamed(backups)) == ([4], (set(), set()))

        # A failed attempt has left the copy of a layer that compaction has replaced since.
        (backups / f"copies/{5:016x}_{BRANCH}_{0:08x}_{9:016x}-{9:016x}_{9:016x}").write_bytes(bytes(size))
        disk.fill(leave_bytes=256 << 10)
        site.back_up(RENEW, "--keep-last=1")
        assert missing_and_unnamed(backups) == (set(), set())


def test_kept_backup_keeps_its_number_when_a_full_store_gets_room(site: Site) -> None:
    """The leftovers of a failed attempt go when the newest backup is written again under that attempt's number."""
    with SmallDisk(site.directory / "backups", 64) as disk:
        site.wrapper, backups = disk.wrapper, disk.path / CLUSTER
        size = site.back_up("--keep-for-hours=72")["bytes"]
        (backups / f"copies/{2:016x}_{BRANCH}_{0:08x}_{9:016x}-{9:016x}_{9:016x}").write_bytes(bytes(size))
        disk.fill(leave_bytes=256 << 10)

        site.back_up(RENEW, "--keep-last=1")

        assert (kept(backups), missing_and_unnamed(backups)) == ([1, 3], (set(), set()))


def test_damaged_record_hides_no_other_backup(site: Site) -> None:
    """The list is what tells a user which number to restore."""
    site.back_up()
    site.back_up(RENEW)
    other = "ffffffff-ffff-4fff-8fff-ffffffffffff"
    shutil.copytree(site.backups, site.backups.with_name(other))
    (site.backups / f"backups/{2:016x}").write_bytes(b"")

    result = run_engine(["backup", "list", f"--from={site.url}", "--json"], 1, {})

    listed = {each["cluster"]: [it["number"] for it in each["backups"]] for each in json.loads(result.stdout)}
    assert listed == {CLUSTER: [1], other: [1, 2]}
    assert f"{2:016x}: checksum mismatch" in result.stderr


def test_restore_is_refused_for_a_layer_that_only_a_list_shows_to_be_wrong(site: Site) -> None:
    """A large backup starts without reading most layers. Here a byte is appended, which no read notices either."""
    site.back_up()
    copy = max(site.backups.glob("copies/*"))
    copy.write_bytes(copy.read_bytes() + b"x")

    assert f"{copy} is missing or has another length" in site.restore(status=1)
    assert not [*site.directory.glob("restored/*/cluster.json")]


@pytest.mark.promise("A second backup and its verification read only what is new, and what the budget allows")
def test_second_backup_and_its_verification_cost_by_change_and_budget(site: Site, bucket: CloudBucket) -> None:
    """The bucket counts, not the engine. Nothing is new here, and one layer exceeds the budget."""
    site.back_up()
    layers = {key: len(stored) for key, stored in bucket.objects.items() if "/copies/" in key}
    bucket.requests.clear()
    bucket.bytes_sent.clear()

    assert site.back_up("--keep-for-hours=1")["number"] == 2

    assert sum(bucket.bytes_sent[key] for key in layers) == 2, "two samples for archive tiers"
    assert len(bucket.requests) < 40
    bucket.bytes_sent.clear()
    postgres = [f"--postgres-bin={environment().postgres_bin}", f"--vfs-library={environment().vfs}"]
    postgres += [f"--postgres-user={environment().postgres_user}"] if is_root() else []
    budget = ["--budget=8KiB", "--resume=1-0-0-0", f"--report={site.directory}/report"]
    said = site.run("backup", "prove", f"--from={site.url}", *budget, *postgres)
    [checked] = [key for key in layers if f"checked: layer {key.rpartition('/')[2]}" in said]
    assert bucket.bytes_sent[checked] > layers[checked]
    assert f"checked in all: 0 new layers, 1 of {len(layers)} earlier layers, " in said
    assert json.loads((site.directory / "report").read_text())["table_bytes"] == 8192


@pytest.mark.promise("A backup copies archived or vanished layers again, and warns")
def test_archived_copies_are_named_and_made_again(site: Site, bucket: CloudBucket) -> None:
    """Regression: backups went on using them, verifications blamed the keys, and a restore waited without end."""
    site.back_up()
    bucket.archived = {key for key in bucket.objects if "/copies/" in key}

    assert "archived" in site.back_up()["warning"]

    assert site.restored_rows() == ROWS[:1]
    assert "layers of backup 1 are archived" in site.restore("--number=1", status=1)
    export = ["export", f"--backup={site.url}", f"--to={site.directory}/export", "--number=1"]
    assert "layers of backup 1 are archived" in site.run(*export, status=1)
    postgres = [f"--postgres-bin={environment().postgres_bin}", f"--vfs-library={environment().vfs}"]
    postgres += [f"--postgres-user={environment().postgres_user}"] if is_root() else []
    said = site.run("backup", "prove", f"--from={site.url}", "--number=1", *postgres, status=1)
    assert "is archived: exempt backups from the lifecycle rule" in said.splitlines()[-1]


@pytest.mark.promise("A backup copies archived or vanished layers again, and warns")
def test_vanished_copies_are_named_and_made_again(site: Site, bucket: CloudBucket) -> None:
    """Regression: a lifecycle rule could expire the layers of older backups for months, and no backup said so."""
    site.back_up()
    expired = [key for key in bucket.objects if "/copies/" in key]
    for key in expired:
        del bucket.objects[key]

    assert f"{len(expired)} layers of the last backup had vanished" in site.back_up()["warning"]

    assert site.restored_rows() == ROWS[:1]
    assert site.back_up()["warning"] == ""


@pytest.mark.parametrize("locked_records", [1, 18])
def test_backups_whose_lock_has_ended_go_and_locked_ones_stay_whole(
    site: Site, bucket: CloudBucket, locked_records: int
) -> None:
    """Regression: one locked record kept all copies for ever. The copies of backup 2 are older than the locks that need them."""
    site.back_up()
    first = set(bucket.objects)
    site.back_up(RENEW)
    for index in range(1, locked_records):
        site.back_up(f"--name={index}", *([RENEW] if index == locked_records - 1 else []))
    later = set(bucket.objects) - first
    bucket.locked = {key for key in later if "/backups/" in key}

    warning = site.back_up(RENEW, "--keep-last=1")["warning"]

    assert first.isdisjoint(bucket.objects)
    assert later <= set(bucket.objects)
    assert "until their lock ends" in warning
    bucket.locked = {min(key for key in later if "/copies/" in key)}
    assert "the rest stays for now" in site.run("backup", "prune", f"--from={site.url}")
    assert later & set(bucket.objects) == bucket.locked


@pytest.mark.parametrize("prefix", ["BACKUP_", ""])
def test_azure_stores_own_token_counts_before_the_pods_identity(tmp_path: Path, prefix: str) -> None:
    """The identity belongs to the other store. Only the requests matter here: the stand-in does not speak Azure's protocol."""
    (tmp_path / "token").write_text("of the pod")
    with cloud_bucket() as server:
        role = {
            "CLIENT_ID": "c",
            "TENANT_ID": "t",
            "FEDERATED_TOKEN_FILE": f"{tmp_path}/token",
            "AUTHORITY_HOST": server.endpoint,
        }
        own = {
            "STORAGE_ACCOUNT_NAME": "a",
            "STORAGE_ENDPOINT": server.endpoint,
            "ALLOW_HTTP": "true",
            "STORAGE_SAS_KEY": "sig=own",
        }
        variables = {f"AZURE_{name}": setting for name, setting in role.items()}
        variables |= {f"{prefix}AZURE_{name}": setting for name, setting in own.items()}
        server.objects["container"] = b"<EnumerationResults><Blobs></Blobs></EnumerationResults>"
        create = ["create", "--object-storage=az://container", f"--cluster={CLUSTER}", f"--to=file://{tmp_path}"]
        variables["BACKUP_AZURE_STORAGE_ACCOUNT_NAME"] = "a"

        lakebase("backup", *(["list", "--from=az://container"] if prefix else create), status=66, **variables)

    assert server.requests
    assert all("sig=own" in request for request in server.requests)
