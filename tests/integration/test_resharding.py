"""The number of page servers changes while clients work, with real processes. LAKEBASE_SEED chooses other faults."""

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Generator, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import cast

import pytest

from lakebase_operator.api.status import ClusterStatus, ReshardPhase
from lakebase_operator.naming import page_server
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.members import Phase
from lakebase_operator.resources.site import Port
from lakebase_testing.admin import Json
from lakebase_testing.block_comparison import compare_blocks, pause_standby
from lakebase_testing.certificates import Credentials
from lakebase_testing.clients import Auditor, Pgbench, create_table, tpcb_sums
from lakebase_testing.environment import IS_SOAK, environment, give_to_postgres, scratch
from lakebase_testing.local import NAME, LocalLakebase, load
from lakebase_testing.postgres import StockServer, format_lsn, parse_lsn, value
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for

SEED = int(os.environ.get("LAKEBASE_SEED", "1"))
COUNTS = (3, 7, 2, 1) if IS_SOAK else (3, 1)
ROWS = 50_000
SCALE = 2 if IS_SOAK else 1
"""Of pgbench: about 1,900 blocks each."""
VICTIMS = {
    "page server": r"demo-ps-\d+",
    "page server and disk": r"demo-ps-\d+",
    "safekeeper": r"demo-sk-\d+",
    "compute": r"demo-\d+",
    "operator": "operator",
}
"""The kinds of processes that are killed in each change, and the patterns of their names."""


def sql(lakebase: LocalLakebase, statement: str) -> str:
    """Runs a statement as the superuser on the primary; returns its output."""
    options = ("--no-psqlrc", "--tuples-only", "--no-align", f"--command={statement}", "app")
    return lakebase.administer(lakebase.status().primary, "psql", *options).stdout.strip()


def fill(lakebase: LocalLakebase) -> None:
    """Creates the table of `load`, and enough other tables for every shard to have pages."""
    with lakebase.connect() as connection:
        create_table(connection)
        for n in range(10):
            connection.execute(f"create table t{n} as select generate_series(1, {ROWS // 10}) as i".encode())


def count_rows(lakebase: LocalLakebase) -> int:
    """Counts the rows that `fill` wrote."""
    return int(sql(lakebase, "select " + " + ".join(f"(select count(*) from t{n})" for n in range(10))))


def shards(status: ClusterStatus) -> list[int]:
    """The numbers of the shards that computes read from."""
    return [grant.shard for grant in status.shards]


def first_heir(status: ClusterStatus) -> int:
    """The number of the first shard that the next change makes."""
    return max(status.next_shard, max(shards(status)) + 1)


@contextmanager
def stuck_change(lakebase: LocalLakebase, count: int) -> Generator[subprocess.Popen[str]]:
    """Runs the command `reshard` with a last heir that cannot start before the block's end; yields when the others are ready."""
    last = page_server(NAME, first_heir(lakebase.status()) + count - 1)
    lakebase.directory.supervisor.hold(last)
    lakebase.declare_shards(count)
    with lakebase.spawn("reshard", str(count)) as command:
        try:
            ready = f"{count - 1} of {count} new ones are ready"
            lakebase.wait_status("all heirs but one", lambda status: ready in " ".join(status.waiting))
            yield command
        finally:
            lakebase.directory.supervisor.release(last)
            command.kill()


def wait_shards(lakebase: LocalLakebase, count: int) -> list[int]:
    """Waits until a lakebase is steady with this many shards, and nothing is left of others; returns their numbers."""
    lakebase.wait_status(f"{count} shards", lambda it: it.resharding is None and len(it.shards) == count)
    # After a safekeeper was replaced, the page servers restart one by one while the phase is Ready.
    status = lakebase.settled()
    for shard in shards(status):
        lakebase.wait_page_server(shard, after_generation=0)
    names = {page_server(NAME, shard) for shard in shards(status)}

    def left_over() -> set[str]:
        root = lakebase.directory.root
        found = {path.stem for place in ("members", "volumes", "certificates") for path in root.glob(f"{place}/*-ps-*")}
        found |= {what.split()[0] for what in lakebase.directory.ports.all() if "-ps-" in what}
        for grant in lakebase.status().safekeepers:
            answer = lakebase.admin(grant.name).try_get("/v1/status")
            logs = cast("list[dict[str, list[Json]]]", answer["logs"]) if answer else []
            found |= {f"{NAME}-ps-{shard['shard']}" for log in logs for shard in log["shards"]}
            found |= set() if logs else {grant.name}
        return found - names

    wait_for("no retired shard to have files, ports, or a place on a safekeeper", lambda: not left_over())
    return shards(status)


def assert_bucket_is_exact(lakebase: LocalLakebase) -> None:
    """Asserts that object storage has exactly the layers that the page servers name, and nothing else of retired shards."""
    status = lakebase.status()
    assert status.identity is not None
    root = lakebase.directory.root / "objects" / status.identity.cluster / status.identity.branch / "shards"
    admins = [lakebase.admin(page_server(NAME, shard)) for shard in shards(status)]
    differences: list[str] = []

    def objects(pattern: str) -> list[Path]:
        # A write stages its object as `name#digits`. That file is no object, and stays if the page server is killed meanwhile.
        return [path for path in root.glob(pattern) if "#" not in path.name]

    def is_exact() -> bool:
        for admin in admins:
            assert admin.call("POST", "/v1/freeze").status == 200
        # Compact the shard with hash 0 last. Only its sweep removes the layers of retired shards, and only those that
        # the compactions of the other shards have already dropped from their manifests.
        for admin in reversed(admins):
            assert admin.call("POST", "/v1/compact").status == 200
        named = {str(it["id"]) for admin in admins for it in cast("list[Json]", admin.get("/v1/layers")["layers"])}
        stored = {f"{path.parents[1].name}/{path.name}" for path in objects("*/layers/*")}
        differences[:] = [f"missing {it}" for it in named - stored] + [f"unnamed {it}" for it in stored - named]
        return bool(named) and not differences

    try:
        # Layers come and go in the background, so one comparison may differ. Each of its requests may take 30 s.
        wait_for("the bucket to have the named layers and no others", is_exact)
    finally:
        print(differences)
    retired = [path for path in objects("*/*/*") if int(path.parents[1].name, 16) not in shards(status)]
    others = sorted(f"{int(it.parents[1].name, 16)} {it.parent.name}" for it in retired if it.parent.name != "layers")
    # The claims and the last manifest of the import's shard stay, to stop older engines.
    assert others == [*["0 claims"] * (len(others) - 1), "0 manifests"]


@contextmanager
def stock_standby(lakebase: LocalLakebase) -> Generator[StockServer]:
    """A stock PostgreSQL that begins with a base backup and replays the safekeepers' log, so it owes nothing to later shards."""
    directory = give_to_postgres(scratch("standby"))
    issue = ["ca", "issue", lakebase.directory.certificates, "--role", "follower", "--name", "standby"]
    subprocess.run([environment().lakebase, *issue], check=True, capture_output=True)
    files = [directory / name for name in ("ca.pem", "standby.pem", "standby.key")]
    for file in files:
        give_to_postgres(Path(shutil.copy(lakebase.directory.certificates / file.name, file))).chmod(0o600)
    backup = directory / "backup"
    options = (f"--pgdata={backup}", "--wal-method=fetch", "--checkpoint=fast", "--no-sync")
    lakebase.administer(lakebase.status().primary, "pg_basebackup", *options)
    (backup / "pg_hba.conf").write_text("host all all 127.0.0.1/32 trust\n")
    ports = [
        str(lakebase.directory.ports.all()[f"{it.name} {Port.REPLICATION}"]) for it in lakebase.status().safekeepers
    ]
    source = {"host": ",".join(["127.0.0.1"] * len(ports)), "port": ",".join(ports), "user": "lakebase"}
    server = StockServer.create(directory, backup, primary_conninfo=source | Credentials("standby", *files).libpq())
    try:
        server.start()
        yield server
    finally:
        server.stop()
    shutil.rmtree(directory)


def assert_blocks_equal(lakebase: LocalLakebase, standby: StockServer) -> None:
    """Asserts that an export has every block as the stock standby has it at the same position."""
    export = standby.directory / "export"
    sql(lakebase, "checkpoint")
    kinds = pause_standby(standby, parse_lsn(sql(lakebase, "select pg_current_wal_flush_lsn()")))
    lakebase.export(export, "--at", format_lsn(standby.replayed()))
    assert compare_blocks(export, standby.data, kinds) > 1200 + 1900 * SCALE


def kill_one(lakebase: LocalLakebase, random: Random, kind: str) -> str:
    """Kills a running process of one of the kinds in VICTIMS; returns its name, or nothing if none was running."""
    files = lakebase.directory.supervisor
    states = {name: state for name, state in files.member_states().items() if re.fullmatch(VICTIMS[kind], name)}
    running = sorted(name for name, state in states.items() if state.phase is Phase.RUNNING)
    if not running:
        return ""
    state = states[name := random.choice(running)]
    assert state.pid is not None
    assert state.start_ticks is not None
    process = procfs.Process(state.pid, state.start_ticks)
    # Not by the command `kill`: a phase of a change is over before that has started.
    files.hold(name)
    is_killed = procfs.send(process, signal.SIGKILL)
    wait_for(f"{name} to end", lambda: not procfs.is_alive(process))
    if kind == "page server and disk":
        # The operator may be removing this page server at the same time.
        with suppress(FileNotFoundError):
            shutil.rmtree(lakebase.directory.volume(name).rename(lakebase.root / f"lost-{state.pid}"))
    files.release(name)
    return name if is_killed else ""


def kill_during_change(lakebase: LocalLakebase, random: Random, count: int) -> list[ReshardPhase]:
    """Kills one victim of each kind, each when the change to `count` reaches a random phase; returns the phases that were hit."""
    phases, hit = list(ReshardPhase), list[ReshardPhase]()

    def has_reached(place: int) -> bool:
        status = lakebase.status()
        change = status.resharding
        return len(status.shards) == count if change is None else phases.index(change.phase) >= place

    places = sorted(random.randrange(len(phases)) for _ in VICTIMS)
    for place, kind in zip(places, random.sample(sorted(VICTIMS), len(VICTIMS)), strict=True):
        wait_for(f"the phase {phases[place]}", partial(has_reached, place), interval_seconds_max=0.01)
        change, name = lakebase.status().resharding, kill_one(lakebase, random, kind)
        print(f"to {count} page servers, phase {change and change.phase}: killed {name} ({kind})")
        hit += [change.phase] if name and change else []
    return hit


@pytest.mark.promise("Page servers split and merge under load and kills, and no commit is lost")
def test_splits_and_merges_under_load_and_kills_lose_nothing() -> None:
    """Under TPC-B. The computes' caches are smaller than the database, so reads reach the page servers."""
    random, hits = Random(SEED), list[ReshardPhase]()
    lakebase = LocalLakebase(parameters={"shared_buffers": "8MB"})
    lakebase.change(compute={"replicas": 1, "cache": {"size": f"{8 + 8 * SCALE}Mi"}})
    with lakebase, stock_standby(lakebase) as standby:
        dsn = lakebase.dsn()
        fill(lakebase)
        Pgbench.initialise(dsn, scale=SCALE)
        with load(lakebase), Pgbench(lambda: dsn, lakebase.root / "pgbench.log"), Auditor(lambda: dsn) as auditor:
            for count in COUNTS:
                with lakebase.spawn("reshard", str(count), "--timeout=120") as command:
                    hits += kill_during_change(lakebase, random, count)
                    said, errors = command.communicate()
                assert command.returncode == 0, said + errors
                wait_shards(lakebase, count)

        assert len(hits) >= 1.5 * len(COUNTS), "too few faults met a change"
        assert auditor.audits > 0
        with lakebase.connect() as connection:
            assert len(tpcb_sums(connection)) == 1
            assert value(connection, "select count(*) > 100 from pgbench_history")
        assert_bucket_is_exact(lakebase)
        # A cold start, so that everything below is read from what is left in the bucket.
        lakebase.command("down")
        for volume in (lakebase.directory.root / "volumes").glob("*-ps-*"):
            shutil.rmtree(volume)
        lakebase.declare_shards(1)
        lakebase.up()
        lakebase.administer(lakebase.status().primary, "pg_amcheck", "--install-missing", "--heapallindexed", "app")
        assert_blocks_equal(lakebase, standby)


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase for the changes that get stuck. It begins with one shard."""
    with LocalLakebase() as started:
        fill(started)
        sql(started, "alter system set work_mem = '7MB'")
        sql(started, "select pg_reload_conf()")
        yield started


@pytest.mark.promise("A change of the number of page servers that is taken back leaves nothing behind")
@pytest.mark.promise("A change of the number of page servers is finished although a safekeeper is lost")
def test_a_change_that_is_taken_back_leaves_nothing_and_the_next_outlives_a_safekeeper(lakebase: LocalLakebase) -> None:
    """An export reads from the parent during the first change.

    In the second, the new safekeeper copies its list of shards, the parent included, and must keep WAL only for the heirs.
    """
    with load(lakebase):
        with stuck_change(lakebase, 3) as command:
            # The command polls the status, and must see this state before it is taken back.
            progress = "2 of 3 new ones are ready"
            assert command.stderr is not None
            assert any(progress in line for line in command.stderr)
            lakebase.export(lakebase.root / "during")
            record = lakebase.reshard(1).last_resharding
            _, errors = command.communicate(timeout=PATIENCE_SECONDS)

        assert record is not None
        assert (record.is_done, wait_shards(lakebase, 1)) == (False, [0])
        assert "someone else set spec.pageServers.shards to 1" in errors

        with stuck_change(lakebase, 2):
            lakebase.command("kill", "demo-sk-1", "--lose-disk")
            lakebase.wait_status("a new member", lambda it: [grant.member for grant in it.safekeepers] == [1, 3, 4])
        assert wait_shards(lakebase, 2) == [4, 5]
    assert_bucket_is_exact(lakebase)


@pytest.mark.promise("A change of the number of page servers is finished after a stop, a copy or a lost status")
@pytest.mark.promise("Settings of ALTER SYSTEM survive a change of the number of page servers")
def test_a_change_outlives_a_stop_a_copy_and_a_lost_or_restored_status(lakebase: LocalLakebase) -> None:
    """The shard map in object storage says which shards serve, whatever the status says.

    `ALTER SYSTEM` is not in the WAL: the shard with hash 0 keeps its file, and has to hand it on to its heir.
    """
    status_file = lakebase.directory.root / "store" / "status.json"
    backup, first = status_file.read_bytes(), first_heir(lakebase.status())
    expected = ([first, first + 1, first + 2], ROWS, "7MB")

    def found(started: LocalLakebase) -> tuple[list[int], int, str]:
        return wait_shards(started, 3), count_rows(started), sql(started, "show work_mem")

    with stuck_change(lakebase, 3):
        lakebase.command("down")
    change = lakebase.status().resharding
    assert change is not None
    assert change.phase is ReshardPhase.FILL
    with LocalLakebase(shards=3, up=False) as copy:
        subprocess.run(["cp", "-a", lakebase.directory.root, copy.directory.root], check=True)
        copy.up()
        assert found(copy) == expected

    status_file.unlink()
    lakebase.up()
    assert found(lakebase) == expected

    lakebase.command("down")
    status_file.write_bytes(backup)
    lakebase.up()
    assert found(lakebase) == expected
