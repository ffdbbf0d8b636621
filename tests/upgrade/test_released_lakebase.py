"""A lakebase of each release under today's programs, and the way back (`docs/operations/upgrading.md`).

Needs `scripts/released`.
"""

import hashlib
import json
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path

import pytest

from lakebase_operator.naming import page_server
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import OPERATOR
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.documents import TOP
from lakebase_testing.environment import environment, give_to_postgres, is_root
from lakebase_testing.local import NAME, LocalLakebase, load
from lakebase_testing.majors import programs
from lakebase_testing.metrics import total
from lakebase_testing.postgres import parse_lsn, value
from lakebase_testing.regions import streaming_to
from lakebase_testing.waiting import wait_for

ROWS = 100_000
SEGMENT_BYTES = 16 << 20

pytestmark = pytest.mark.soak(tool="the engines of earlier releases")


@dataclass(frozen=True)
class Version:
    """The programs of one commit."""

    engine: Path
    vfs: Path
    python: Path
    """The interpreter of the environment in which that operator is installed."""


@pytest.mark.promise("What an earlier release has stored still opens")
def test_a_released_lakebase_opens_and_can_go_back_until_it_splits() -> None:
    """Fixtures show that each old format is read. Only a whole lakebase shows that no file or step was forgotten."""
    today = checkout()
    with LocalLakebase(shards=1, up=False) as lakebase:
        released = install_released("bc584d94", lakebase.root / "released")
        start(lakebase, released)
        sql(lakebase, "alter system set work_mem = '7MB'")
        write_table(lakebase, 0)
        choose(lakebase, today)
        manifest = lakebase.directory.manifest_file.read_bytes()
        assert "another version of Lakebase" in lakebase.up(check=False).stderr
        assert lakebase.directory.manifest_file.read_bytes() == manifest
        lakebase.command("down")

        start(lakebase, today)
        assert_whole(lakebase, tables=1)
        write_table(lakebase, 1)
        lakebase.command("down")
        assert manifest_formats(lakebase) == {1}

        prepare_going_back(lakebase)
        start(lakebase, released)
        assert_whole(lakebase, tables=2)
        lakebase.command("down")

        start(lakebase, today)
        with lakebase.connect() as connection:
            create_table(connection)
        with load(lakebase) as inserters:
            assert [len(lakebase.reshard(count).shards) for count in (3, 2)] == [3, 2]
        lakebase.command("down")
        for volume in (lakebase.directory.root / "volumes").glob("*-ps-*"):
            shutil.rmtree(volume)
        start(lakebase, today)
        assert_whole(lakebase, tables=2)
        lakebase.command("down")
        assert 2 in manifest_formats(lakebase)

        before = objects(lakebase)
        prepare_going_back(lakebase)
        assert_refused(lakebase, released, manifest_format=2)
        lakebase.command("down")
        assert before - objects(lakebase) == set()

        start(lakebase, today)
        assert_whole(lakebase, tables=2)
        with lakebase.connect() as connection:
            assert inserters.ids() <= stored_ids(connection)


@pytest.mark.promise("What an earlier release has stored still opens")
def test_released_branches_kept_states_and_backups_open_and_can_go_back(tmp_path: Path) -> None:
    """85773778 added manifest 3, shard maps, branch lists and backup records. Its programs write all of them here."""
    backups = f"file://{tmp_path}/backups"
    with LocalLakebase(shards=1, up=False) as lakebase:
        lakebase.change(pooler={}, backup={"to": {"url": backups}, "schedule": "0 0 29 2 *", "prove": "never"})
        released = install_released("85773778", lakebase.root / "released")
        start(lakebase, released)
        sql(lakebase, "alter system set work_mem = '7MB'")
        write_table(lakebase, 0)
        before_second_table = sql(lakebase, "select pg_current_wal_flush_lsn()")
        write_table(lakebase, 1)
        sql(lakebase, "grant select on t0, t1 to app")
        lakebase.reshard(2)
        branch = lakebase.branch("dev")
        lakebase.command("backup")
        lakebase.restore(before_second_table)
        lakebase.command("down")
        assert 3 in manifest_formats(lakebase)

        with LocalLakebase(shards=1, up=False) as restored:
            restored.change(bootstrap={"restore": {"from": backups}})
            restored.up()
            assert sql(restored, "select count(*) from t0 join t1 using (i, digest)") == str(ROWS)
            restored.wait_status("all layers", lambda status: status.borrowing and status.borrowing.bytes == 0)

        start(lakebase, checkout())
        assert sql(lakebase, "select to_regclass('t1') is null") == "t"
        with branch.connect() as connection:
            assert value(connection, "select count(*) from t1") == ROWS
        lakebase.undo()
        assert_whole(lakebase, tables=2)
        assert lakebase.command("psql", "--pooler", "-Atc", "select count(*) from t1").stdout.strip() == str(ROWS)
        sql(lakebase, "create table dropped (); select pg_create_restore_point('upgraded')")
        sql(lakebase, "drop table dropped")
        history = lakebase.command("history")
        assert "dropped public.dropped" in history.stdout
        assert "a release without `history`" in history.stderr
        lakebase.command("backup", "--prove")
        lakebase.command("down")

        lakebase.change(backup=None)
        prepare_going_back(lakebase)
        start(lakebase, released)
        assert_whole(lakebase, tables=2)


@pytest.mark.promise("What an earlier release has stored still opens")
@pytest.mark.parametrize("commit", ["7c589dac", "1dd8abc1"])
def test_a_released_lakebase_of_18_opens_after_a_crash_and_can_go_back(tmp_path: Path, commit: str) -> None:
    """7c589dac added manifest 4, control file 3, branch list 2, backup record 2, compressed archives, slots and hot blocks.

    Its programs write all of them here. They are killed, so that the last row is only in the log and in the archive.
    """
    backups = f"file://{tmp_path}/backups"
    with LocalLakebase(major=18, parameters={"wal_level": "logical"}, up=False) as lakebase:
        lakebase.change(backup={"to": {"url": backups}, "schedule": "0 0 29 2 *", "prove": "never"})
        released = install_released(commit, lakebase.root / "released")
        start(lakebase, released)
        sql(lakebase, "alter system set work_mem = '7MB'")
        write_table(lakebase, 0)
        sql(lakebase, "grant select on t0 to app")
        branch = lakebase.branch("dev")
        lakebase.command("backup")
        wait_hot_blocks(lakebase)
        write_table(lakebase, 1)
        sql(lakebase, "select pg_create_logical_replication_slot('kept', 'test_decoding')")
        sql(lakebase, "create table last as select 'before the upgrade' as words")
        wait_archived(lakebase)
        lakebase.kill_everything()
        assert manifest_formats(lakebase) == {4}
        branch_list = max(path for path in objects(lakebase) if path.parent.name == "branch-lists")
        assert json.loads(branch_list.read_text())["format"] == 2

        assert "before the upgrade" in ask_export(lakebase, "select words from last")
        with LocalLakebase(major=18, up=False) as restored:
            restored.change(bootstrap={"restore": {"from": backups}})
            restored.up()
            assert_whole(restored, tables=1)

        start(lakebase, checkout())
        log = lakebase.directory.log(lakebase.status().primary)
        wait_for("a hundred hot blocks", lambda: re.search(r"hot blocks are fetched.*wanted\W+\d{3}", log.read_text()))
        assert "before the upgrade" in sql(lakebase, "select data from pg_logical_slot_get_changes('kept', null, null)")
        assert_whole(lakebase, tables=2)
        branch.settled()
        with branch.connect() as connection:
            assert value(connection, "select count(*) from t0") == ROWS
        write_table(lakebase, 2)
        lakebase.command("backup", "--prove")
        lakebase.command("down")

        prepare_going_back(lakebase)
        start(lakebase, released)
        assert_whole(lakebase, tables=3)


@pytest.mark.promise("What an earlier release has stored still opens")
def test_a_released_lakebase_keeps_its_slots_once_it_is_updated() -> None:
    """The update and the slot's creation happen under load. It has every acknowledged commit after a failover and a restart."""
    with LocalLakebase(replicas=1, shards=1, parameters={"wal_level": "logical"}, up=False) as lakebase:
        released = install_released("85773778", lakebase.root / "released")
        start(lakebase, released)
        with lakebase.connect() as connection:
            create_table(connection)
        with load(lakebase) as inserters:
            roll(lakebase, install_over(released))
            sql(lakebase, "select pg_create_logical_replication_slot('kept', 'test_decoding')")
            created_at, term = time.monotonic(), lakebase.status().term
            lakebase.command("kill", "primary")
            lakebase.wait_failover(term)
            lakebase.command("down")
            start(lakebase, checkout())

        changes = sql(lakebase, "select data from pg_logical_slot_get_changes('kept', null, null)")
        decoded = set(map(int, re.findall(r"id\[bigint\]:(\d+)", changes)))
        assert decoded >= {each.id for each in inserters.sent_after(created_at)} != set()


@pytest.mark.promise("What an earlier release has stored still opens")
@pytest.mark.parametrize("is_source_upgraded", [False, True])
def test_a_standby_continues_a_released_source_and_can_go_back(tmp_path: Path, is_source_upgraded: bool) -> None:
    """7961f5b6 added the stream. Its operator kept no record in the database of the entries that it had carried out."""
    url, old_drop = tmp_path.as_uri(), [{"name": "reports", "ensure": "absent"}]
    with LocalLakebase(up=False) as east, LocalLakebase(up=False) as west:
        east.change(backup=streaming_to(url), databases=old_drop)
        released = install_released("7961f5b6", east.root / "released")
        start(east, released)
        east.wait_status("the stream", lambda status: status.holds("Streaming"))
        sql(east, "alter system set work_mem = '7MB'")
        sql(east, "create database reports")
        write_table(east, 0)
        if is_source_upgraded:
            east.command("down")
            start(east, checkout())
            east.wait_status("the ledger", lambda status: status.ledger_serial)
        # Only the ledger can tell that an entry is old if the standby's manifest gets it after the promotion.
        west.change(standby={"from": url}, databases=[] if is_source_upgraded else old_drop)
        west.up()
        shutil.copytree(east.directory.secrets, west.directory.secrets, dirs_exist_ok=True)

        east.command("handover", "--yes")
        west.command("promote", "--yes")
        west.change(databases=old_drop)
        west.up(check=False)

        assert sql(west, "select count(*) from pg_database where datname = 'reports'") == "1"
        assert_whole(west, tables=1)
        east.wait_status("the seal", lambda status: status.sealed_by)
        west.change(databases=[])
        west.up()
        west.command("down")
        prepare_going_back(west)
        start(west, released)
        assert_whole(west, tables=1)


@pytest.mark.promise("What an earlier release has stored still opens")
def test_a_released_lakebase_gets_lists_of_lengths_and_is_then_refused_by_its_release() -> None:
    """An engine that knows no lists would let them go stale, and the next start would take tables for shorter than they are."""
    with LocalLakebase(shards=1, up=False) as lakebase:
        released = install_released("7961f5b6", lakebase.root / "released")
        start(lakebase, released)
        sql(lakebase, "alter system set work_mem = '7MB'")
        write_table(lakebase, 0)
        # Enough files to count as a large shard with the default configuration.
        for first in range(0, 18_000, 1000):
            tables = f"for n in {first}..{first + 999} loop execute format('create table m%s ()', n); end loop"
            sql(lakebase, f"do $$ begin {tables}; end $$")
        lakebase.command("down")

        start(lakebase, checkout())
        # The shard checks its size when it has written a layer, and the lists are in the next one.
        write_table(lakebase, 1)
        write_table(lakebase, 2)
        lakebase.command("down")
        assert 5 in manifest_formats(lakebase)

        before = objects(lakebase)
        prepare_going_back(lakebase)
        assert_refused(lakebase, released, manifest_format=5)
        lakebase.command("down")
        assert before - objects(lakebase) == set()

        start(lakebase, checkout())
        assert_whole(lakebase, tables=3)


@pytest.mark.parametrize("commit", ["bc584d94", "85773778"])
def test_a_released_engine_refuses_a_lakebase_of_18_and_removes_nothing(commit: str) -> None:
    """Today's operator starts the released engine, as after a rollback of the engine's image alone."""
    with LocalLakebase(shards=1, major=18, up=False) as lakebase:
        released = install_released(commit, lakebase.root / "released")
        start(lakebase, checkout())
        sql(lakebase, "alter system set work_mem = '7MB'")
        write_table(lakebase, 0)
        lakebase.command("down")
        assert manifest_formats(lakebase) == {4}
        logs = list((lakebase.directory.root / "volumes").glob("*-sk-*/data/logs"))

        def stored() -> dict[Path, bytes]:
            files = objects(lakebase) | {path for log in logs for path in log.rglob("*") if path.is_file()}
            return {path: hashlib.sha256(path.read_bytes()).digest() for path in files}

        before = stored()
        choose(lakebase, Version(released.engine, released.vfs, checkout().python))
        assert lakebase.up("--timeout=15", check=False).returncode != 0
        assert "format version 3" in lakebase.directory.log(f"{NAME}-sk-0").read_text()
        assert "manifest format 4 is not known" in lakebase.directory.log(page_server(NAME, 0)).read_text()
        lakebase.command("down")
        assert before.items() <= stored().items()

        start(lakebase, checkout())
        assert_whole(lakebase, tables=1)


def checkout() -> Version:
    """Today's programs."""
    return Version(environment().lakebase.resolve(), environment().vfs.resolve(), Path(sys.executable))


def install_released(commit: str, target: Path) -> Version:
    """Copies the released engine to where PostgreSQL's user can read the library."""
    built = Path(subprocess.check_output([TOP / "scripts" / "released", commit], text=True).strip())
    shutil.copytree(built / "bin", target)
    return Version(target / "lakebase", target / "liblakebase_vfs.so", built / "operator/.venv/bin/python")


def install_over(old: Version) -> Version:
    """Puts today's engine in the place of another, as a package manager does. Running processes keep the old one."""
    today = checkout()
    for source, target in ((today.engine, old.engine), (today.vfs, old.vfs)):
        Path(shutil.copy(source, target.with_suffix(".new"))).replace(target)
    return Version(old.engine, old.vfs, today.python)


def choose(lakebase: LocalLakebase, version: Version) -> None:
    """Makes the following commands those of `version`."""
    lakebase.environment |= {"LAKEBASE_BIN": str(version.engine.parent), "LAKEBASE_VFS": str(version.vfs)}
    lakebase.python = version.python


def start(lakebase: LocalLakebase, version: Version) -> None:
    """Runs `up`, and asserts that operator, members and PostgreSQL's library are those of `version`."""
    choose(lakebase, version)
    lakebase.up()
    status = lakebase.wait_ready()
    # A pooler is a Python program.
    assert lakebase.programs() - {version.python.resolve()} == {version.engine}
    assert str(version.vfs) in Path(f"/proc/{lakebase.postmaster(status.primary).pid}/maps").read_text()
    assert procfs.command(lakebase.process(OPERATOR).pid)[0] == str(version.python)


def roll(lakebase: LocalLakebase, version: Version) -> None:
    """Replaces the operator, and then one member after the other in the order of a rollout on Kubernetes."""
    status = lakebase.wait_ready()
    lakebase.kill_supervisor_and_operator()
    choose(lakebase, version)
    lakebase.up()

    def replace(member: str) -> None:
        old = lakebase.process(member)
        lakebase.command("kill", member)
        wait_for(f"a new {member}", lambda: lakebase.state(member).pid not in (None, old.pid))
        lakebase.wait_status("all members", lambda now: now.phase == "Ready" and now.members == status.members)

    replicas = [it.name for it in status.computes if it.name != status.primary]
    for member in (*(it.name for it in status.safekeepers), page_server(NAME, 0), *replicas):
        replace(member)
    lakebase.command("switchover")
    replace(status.primary)
    start(lakebase, version)


def prepare_going_back(lakebase: LocalLakebase) -> None:
    """Removes the operator's files that `docs/operations/upgrading.md` names."""
    lakebase.directory.manifest_file.unlink()
    shutil.rmtree(lakebase.directory.supervisor.wanted)


def assert_refused(lakebase: LocalLakebase, version: Version, manifest_format: int) -> None:
    """Asserts that `up` fails and shows the documented words, with which each page server ends."""
    names = [page_server(NAME, grant.shard) for grant in lakebase.status().shards]
    refusal = f"manifest format {manifest_format} is not known"
    choose(lakebase, version)
    result = lakebase.up("--timeout=20", check=False)
    assert result.returncode != 0
    assert refusal in result.stdout
    assert lakebase.programs() == {version.engine}
    wait_for("the refusals", lambda: all(refusal in lakebase.directory.log(name).read_text() for name in names))


def sql(lakebase: LocalLakebase, statement: str) -> str:
    """Runs a statement as the superuser on the primary; returns its output."""
    options = ("--no-psqlrc", "--tuples-only", "--no-align", f"--command={statement}", "app")
    return lakebase.administer(lakebase.status().primary, "psql", *options).stdout.strip()


def write_table(lakebase: LocalLakebase, number: int) -> None:
    """Writes a table into new layers in object storage, and then a last row that is only in the log."""
    before = objects(lakebase)
    sql(lakebase, f"create table t{number} (i int primary key, digest text)")
    sql(lakebase, f"insert into t{number} select i, md5(i::text) from generate_series(2, {ROWS}) i")
    lakebase.wait_page_server(0, after_generation=0)
    assert lakebase.admin(page_server(NAME, 0)).call("POST", "/v1/freeze").status == 200
    wait_for("a new layer", lambda: any(path.parent.name == "layers" for path in objects(lakebase) - before))
    sql(lakebase, f"insert into t{number} values (1, md5('1'))")


def wait_hot_blocks(lakebase: LocalLakebase) -> None:
    """Reads a table until the page servers have a list of hot blocks."""
    url = f"http://127.0.0.1:{lakebase.metrics_port(lakebase.status().primary)}/metrics"

    def is_listed() -> bool:
        sql(
            lakebase,
            "select count(*) from generate_series(1, 1000) n, lateral (select from t0 where i = n * 100 offset 0) r",
        )
        with urllib.request.urlopen(url, timeout=30) as answer:
            return total(answer.read().decode(), "lakebase_compute_hot_blocks_listed") > 0

    wait_for("the list of hot blocks", is_listed, interval_seconds_min=1, interval_seconds_max=1)


def wait_archived(lakebase: LocalLakebase) -> None:
    """Ends the present segment of WAL, and waits for its compressed copy in object storage."""
    start_lsn = parse_lsn(sql(lakebase, "select pg_switch_wal()")) // SEGMENT_BYTES * SEGMENT_BYTES
    sql(lakebase, "create table next_segment ()")
    identity = lakebase.status().identity
    assert identity is not None
    archive = lakebase.directory.root / "objects" / identity.cluster / identity.branch / "wal"
    wait_for("the archived segment", (archive / f"{start_lsn:016x}.lz4").exists)


def ask_export(lakebase: LocalLakebase, statement: str) -> str:
    """Exports a lakebase of 18 from object storage alone with today's engine; returns stock PostgreSQL's answer there."""
    identity, target = lakebase.status().identity, lakebase.root / "exported"
    assert identity is not None
    line = [checkout().engine, "export", "--to", target, "--cluster", identity.cluster, "--branch", identity.branch]
    subprocess.run([*line, "--object-storage", lakebase.directory.settings().object_storage_url], check=True)
    for path in (target, *target.rglob("*")):
        give_to_postgres(path)
    user = environment().postgres_user if is_root() else None
    single = [programs(18) / "postgres", "--single", "-D", target, "app"]
    return subprocess.check_output(single, input=statement, text=True, user=user, cwd=target)


def assert_whole(lakebase: LocalLakebase, tables: int) -> None:
    """Asserts that the setting and all rows are there, and that `pg_amcheck` finds nothing."""
    assert sql(lakebase, "show work_mem") == "7MB"
    for number in range(tables):
        found = sql(lakebase, f"select count(*), sum(i) from t{number} where digest = md5(i::text)")
        assert found == f"{ROWS}|{ROWS * (ROWS + 1) // 2}"
    lakebase.administer(lakebase.status().primary, "pg_amcheck", "--install-missing", "--heapallindexed", "app")


def objects(lakebase: LocalLakebase) -> set[Path]:
    """The files in object storage."""
    return {path for path in (lakebase.directory.root / "objects").rglob("*") if path.is_file()}


def manifest_formats(lakebase: LocalLakebase) -> set[int]:
    """The format versions of all shards' manifests (`docs/formats/manifest.md`)."""
    manifests = [path for path in objects(lakebase) if path.parent.name == "manifests"]
    return {int.from_bytes(path.read_bytes()[8:10], "little") for path in manifests}
