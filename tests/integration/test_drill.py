"""`lakebase drill` with real members: what it finds, what it leaves alone, and what it leaves behind."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import pytest

from lakebase_operator.cli.target import ComputeDisk
from lakebase_operator.cli.verbs.drill.cache_disk import measure
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.branch_homes import branch_names
from lakebase_operator.postgres.settings import ROLE_SETTINGS, as_options
from lakebase_testing import backups
from lakebase_testing.clients import create_table
from lakebase_testing.cloud_bucket import cloud_bucket
from lakebase_testing.faults import FailingDisk, sized_volume, throttled, throttling_unavailable
from lakebase_testing.harmful_settings import set_all, worst_values
from lakebase_testing.local import LocalBranch, LocalLakebase, compute_spec, load
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for

DRILL_SECONDS = 300


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase for all tests; each declares the members that it needs."""
    made = LocalLakebase(replicas=1)
    made.change(pooler={})
    with made:
        with made.connect() as connection:
            create_table(connection)
        yield made


@pytest.fixture
def lakebase(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase with a replica and a pooler."""
    shared.declare(compute=compute_spec(1), pooler={}, postgres={"parameters": {}})
    return shared


@contextmanager
def drilling(lakebase: LocalLakebase, seconds: int) -> Generator[tuple[subprocess.Popen[str], LocalBranch, str]]:
    """Yields a drill whose clients have begun to write, its branch, and what it has said until then."""
    with lakebase.spawn("drill", "--seconds", str(seconds)) as drill:
        try:
            assert drill.stderr is not None
            said = ""
            while "clients write" not in said:
                line = drill.stderr.readline()
                assert line, said
                said += line
            [name] = re.findall(r"making the branch (\S+);", said)
            yield drill, LocalBranch(lakebase, name), said
        finally:
            drill.kill()


def clients_of(branch: LocalBranch) -> list[int]:
    """Returns the processes that name the branch's endpoint."""
    where = f"port={branch.directory.endpoint('read-write')} "
    everyone = (process.pid for children in procfs.children().values() for process in children)
    return [pid for pid in everyone if where in f"{' '.join(procfs.command(pid))} "]


@pytest.mark.promise("A drill passes beside clients, and stops no member of the lakebase")
def test_drill_passes_and_stops_no_member_of_the_lakebase(lakebase: LocalLakebase) -> None:
    """The lakebase keeps its processes, its term and its sessions, and gets neither the drill's role nor its table."""
    names = [path.name for path in lakebase.directory.members.glob("demo-*[0-9]")]
    processes, term = [lakebase.process(name) for name in names], lakebase.status().term

    with lakebase.connect() as session, load(lakebase) as clients:
        result = lakebase.command("drill", "--seconds=3", "--json", timeout_seconds=DRILL_SECONDS)
        assert session.execute("select to_regrole('lakebase_drill'), to_regnamespace('lakebase_drill')").fetchall() == [
            (None, None)
        ]

    assert len(names) == 7
    assert ([lakebase.process(name) for name in names], lakebase.status().term, clients.errors) == (processes, term, [])
    report = json.loads(result.stdout)
    assert [(fault["kind"], fault["failover"]["cause"]) for fault in report["faults"]] == [
        ("kill", "PrimaryUnreachable"),
        ("fence", "Forced"),
    ]
    for fault in report["faults"]:
        assert fault["failover"]["source"].startswith(report["branch"])
        assert (
            fault["pauseMs"]
            >= next(it["milliseconds"] for it in fault["failover"]["steps"] if it["name"] == "promote") / 2
        )
    assert report["acknowledgedCommits"] > 40
    assert (report["acknowledgedCommitsLost"], report["conditionalWrites"], report["notMeasured"]) == (0, True, [])
    assert report["ioUring"] == lakebase.status().holds("IoUring")
    assert [each["of"] for each in report["latencies"] if each["meanMs"] > 0] == [
        "commit on a quorum",
        *(f"disk of demo-sk-{number}" for number in range(3)),
        "bucket write",
        "bucket read",
    ]
    assert sorted(each["compute"] for each in report["caches"] if each["readMs"] > 0) == lakebase.computes()
    assert branch_names(lakebase.directory) == []


@pytest.mark.promise("A drill fails if an acknowledged commit is missing")
def test_drill_fails_on_a_lost_commit(lakebase: LocalLakebase) -> None:
    """The test deletes the first row, long after its acknowledgement. The frozen command cannot kill the primary meanwhile."""
    with drilling(lakebase, seconds=2) as (drill, branch, _):
        drill.send_signal(signal.SIGSTOP)
        with psycopg.connect(branch.superuser(), autocommit=True) as connection:
            wait_for("more rows", lambda: len(connection.execute("table lakebase_drill.commits").fetchall()) > 20)
            [(row,)] = connection.execute("delete from lakebase_drill.commits where ctid = '(0,1)' returning id")
        drill.send_signal(signal.SIGCONT)
        shown, said = drill.communicate(timeout=DRILL_SECONDS)

    assert drill.returncode == 1, said
    assert shown.startswith("demo has FAILED the drill: it lost 1 of ")
    assert f"missing test row has the id {row}" in said
    assert branch_names(lakebase.directory) == []


@pytest.mark.soak
@pytest.mark.promise("A drill passes beside clients, and stops no member of the lakebase")
def test_drill_passes_beside_a_backup(lakebase: LocalLakebase) -> None:
    """Both read the same layers."""
    lakebase.declare(backup={"to": {"url": f"file://{lakebase.root}/backups"}})
    with lakebase.spawn("drill", "--seconds=3") as drill:
        lakebase.command("backup")
        _, said = drill.communicate(timeout=DRILL_SECONDS)
    lakebase.declare(backup=None)

    assert drill.returncode == 0, said
    assert branch_names(lakebase.directory) == []


@pytest.mark.promise("A drill that is killed or interrupted leaves no client and no branch behind")
@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.soak)])
def test_interrupted_drill_deletes_its_branch_and_that_of_a_killed_one(
    shared: LocalLakebase, number: signal.Signals
) -> None:
    """The clients of a killed drill end by themselves, and its branch expires."""
    shared.declare(compute=compute_spec(0), pooler=None, postgres={"parameters": {}})
    with drilling(shared, seconds=300) as (_, left, _):
        assert clients_of(left)
    wait_for("the end of the killed drill's clients", lambda: not clients_of(left))
    [entry] = shared.settled().branches
    assert entry.expires_ms > 0
    shared.command("branch", "extend", left.name, "1s")
    wait_for("the expiry", lambda: left.status().phase == "Expired")

    with drilling(shared, seconds=300) as (drill, branch, at_first):
        clients = [found for pid in clients_of(branch) if (found := procfs.find(pid))]
        drill.send_signal(number)
        _, said = drill.communicate(timeout=PATIENCE_SECONDS)

    assert f"deleted the expired branch {left.name}" in at_first
    assert (drill.returncode, said) == (130, f"branch {branch.name} is deleted\n")
    assert branch_names(shared.directory) == []
    assert clients
    wait_for("the end of the clients", lambda: not any(map(procfs.is_alive, clients)))


@pytest.mark.promise("A drill lets a lakebase sleep, and names the rule of access that its clients need")
@pytest.mark.parametrize("spares", [0, pytest.param(1, marks=pytest.mark.soak)])
def test_drill_names_the_rule_that_it_needs_and_lets_a_lakebase_sleep(shared: LocalLakebase, spares: int) -> None:
    """The advice must work. An only compute restarts without a failover. The lakebase's `synchronous_commit` must not cost
    commits, and no setting of the database may stop the sleep or the drill's clients.
    """
    rules = ["host app app all scram-sha-256", "host all all all reject"]
    shared.declare(compute=compute_spec(0), pooler=None, postgres={"hba": rules})
    refused = shared.command("drill", check=False, timeout_seconds=DRILL_SECONDS)
    assert (refused.returncode, branch_names(shared.directory)) == (1, [])
    assert "pg_hba.conf rejects" in refused.stderr

    postgres = {"hba": [refused.stderr.split("`")[1], *rules], "parameters": {"synchronous_commit": "off"}}
    shared.declare(compute=compute_spec(0, sleepAfter="5s", spares=spares), postgres=postgres)
    dsn = shared.dsn()
    with shared.connect() as owner:
        set_all(owner, "DATABASE app", worst_values(owner, "app"))
    before = shared.wait_asleep()
    shown = shared.command("drill", "--seconds=2", timeout_seconds=DRILL_SECONDS).stdout
    after = shared.settled()
    with psycopg.connect(dsn, options=as_options(ROLE_SETTINGS)) as owner:
        owner.execute("alter database app reset all")

    assert "acknowledged commits lost: 0 of " in shown
    assert bool(re.search("primary killed: .*, until it was restarted", shown)) == (spares == 0)
    assert re.search(r"write a page\s+drill-\w+-\d+ ", shown)
    assert (after.term, after.phase) == (before.term, "Asleep")


def test_probe_of_a_cache_reaches_the_device_and_leaves_no_file(tmp_path: Path) -> None:
    """The device's own counters decide, and no time: on a busy machine every disk may be slow."""
    if reason := FailingDisk.unavailable():
        pytest.skip(reason)
    with sized_volume(tmp_path, 32):
        device = tmp_path.stat().st_dev
        counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
        before = counters.read_text().split()

        measure("demo-0", ComputeDisk((), str(tmp_path)))

        after = counters.read_text().split()
        # Documentation/block/stat.rst. Buffered I/O would read nothing, and write the file in a few large requests.
        reads, writes = (int(after[field]) - int(before[field]) for field in (0, 4))
        assert min(reads, writes) > 64
        assert [path.name for path in tmp_path.iterdir()] == ["lost+found"]


@pytest.mark.promise("A drill says when the disk under a cache is slow, and passes all the same")
def test_probe_of_a_cache_finds_a_throttled_disk_slow(tmp_path: Path) -> None:
    """A busy machine only makes the disk slower."""
    if reason := throttling_unavailable():
        pytest.skip(reason)
    with sized_volume(tmp_path, 32), throttled(tmp_path, iops=1000) as processes:
        prefix = ["sh", "-ec", 'echo $$ > "$0"; exec "$@"', str(processes)]

        assert measure("demo-0", ComputeDisk(prefix, str(tmp_path))).is_slow


@pytest.mark.soak
@pytest.mark.timeout(900)
@pytest.mark.promise("A drill says when the disk under a cache is slow, and passes all the same")
def test_drill_passes_and_names_the_compute_with_a_slow_disk() -> None:
    """At 100 IOPS, each round of the probe is interrupted after its second."""
    if reason := throttling_unavailable():
        pytest.skip(reason)
    with ExitStack() as mounts, LocalLakebase() as lakebase:
        lakebase.command("down")
        mounts.enter_context(sized_volume(volume := lakebase.directory.volume("demo-0"), 2048))
        lakebase.up()
        lakebase.settled()
        with throttled(volume, iops=100) as processes, lakebase.spawn("drill", "--seconds=1") as drill:
            processes.write_text(str(drill.pid))
            shown, said = drill.communicate(timeout=DRILL_SECONDS)
        lakebase.command("down")
        mounts.close()

    print(shown)
    assert drill.returncode == 0, said
    assert "slow cache: the disk of demo-0 takes" in shown
    assert float(re.findall(r"^demo-0 +([\d.]+) ms", shown, re.MULTILINE)[0]) > 5


@pytest.mark.promise("The check of a bucket finds out whether it ignores conditional writes")
@pytest.mark.parametrize("is_honoured", [True, False])
def test_check_of_the_bucket_finds_ignored_conditions(*, is_honoured: bool) -> None:
    """It leaves no object either way."""
    with cloud_bucket() as bucket:
        bucket.honours_conditions = is_honoured
        variables = {name.removeprefix("BACKUP_"): setting for name, setting in bucket.variables.items()}
        variables["AWS_ENDPOINT_URL_S3"] = bucket.endpoint

        found = json.loads(backups.run_engine(["check-store", f"--object-storage={bucket.url}/a"], 0, variables).stdout)

        assert (found["conditional_writes"], len(found["read_seconds"]), bucket.objects) == (is_honoured, 20, {})
