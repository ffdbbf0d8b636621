"""`lakebase drill` with real members: what it finds, what it leaves alone, and what it leaves behind."""

import json
import signal
import subprocess
from collections.abc import Generator, Iterator
from contextlib import contextmanager

import psycopg
import pytest

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.branch_homes import branch_names
from lakebase_testing import backups
from lakebase_testing.clients import create_table
from lakebase_testing.cloud_bucket import cloud_bucket
from lakebase_testing.local import LocalBranch, LocalLakebase, load
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for

DRILL_SECONDS = 300


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """One lakebase with a replica, a pooler and backups. A busy machine must not make its primary look lost."""
    made = LocalLakebase(replicas=1, shards=1, detection="10s")
    made.change(pooler={}, backup={"to": {"url": f"file://{made.root}/backups"}})
    with made:
        with made.connect() as connection:
            create_table(connection)
        made.wait_ready()
        yield made


@contextmanager
def drilling(lakebase: LocalLakebase, seconds: int) -> Generator[tuple[subprocess.Popen[str], LocalBranch]]:
    """Yields a drill whose clients have begun to write, and its branch."""
    with lakebase.spawn("drill", "--seconds", str(seconds)) as drill:
        try:
            assert drill.stderr is not None
            name = drill.stderr.readline().partition(";")[0].split()[-1]
            assert any("clients write" in line for line in drill.stderr)
            yield drill, LocalBranch(lakebase, name)
        finally:
            drill.kill()


def clients_of(branch: LocalBranch) -> list[int]:
    """Returns the processes that name the branch's endpoint."""
    where = f"port={branch.directory.endpoint('read-write')} "
    everyone = (process.pid for children in procfs.children().values() for process in children)
    return [pid for pid in everyone if where in f"{' '.join(procfs.command(pid))} "]


def test_drill_passes_and_stops_no_member_of_the_lakebase(lakebase: LocalLakebase) -> None:
    """The lakebase keeps its processes, its term and its sessions, and gets neither the drill's role nor its table."""
    names = [path.name for path in lakebase.directory.members.glob("demo-*[0-9]")]
    processes, term = [lakebase.process(name) for name in names], lakebase.status().term

    with lakebase.connect() as session, load(lakebase) as clients:
        result = lakebase.command("drill", "--seconds=1", "--json", timeout_seconds=DRILL_SECONDS)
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
    assert branch_names(lakebase.directory) == []


def test_drill_fails_on_a_lost_commit(lakebase: LocalLakebase) -> None:
    """The test deletes the first row, long after its acknowledgement. The frozen command cannot kill the primary meanwhile."""
    with drilling(lakebase, seconds=2) as (drill, branch):
        drill.send_signal(signal.SIGSTOP)
        with psycopg.connect(branch.superuser(), autocommit=True) as connection:
            wait_for("more rows", lambda: len(connection.execute("table lakebase_drill.commits").fetchall()) > 20)
            [(row,)] = connection.execute("delete from lakebase_drill.commits where ctid = '(0,1)' returning id")
        drill.send_signal(signal.SIGCONT)
        shown, said = drill.communicate(timeout=DRILL_SECONDS)

    assert drill.returncode == 1, said
    assert "acknowledged commits lost: 1 of " in shown
    assert f"the first with the id {row}" in said
    assert branch_names(lakebase.directory) == []


@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.soak)])
@pytest.mark.soak
def test_interrupted_drill_deletes_its_branch(lakebase: LocalLakebase, number: signal.Signals) -> None:
    """Its clients end, too."""
    with drilling(lakebase, seconds=300) as (drill, branch):
        clients = [found for pid in clients_of(branch) if (found := procfs.find(pid))]
        drill.send_signal(number)
        _, said = drill.communicate(timeout=PATIENCE_SECONDS)

    assert (drill.returncode, said) == (130, f"branch {branch.name} is deleted\n")
    assert branch_names(lakebase.directory) == []
    assert clients
    wait_for("the end of the clients", lambda: not any(map(procfs.is_alive, clients)))


@pytest.mark.soak
def test_branch_of_a_killed_drill_expires_and_the_next_drill_deletes_it(lakebase: LocalLakebase) -> None:
    """The clients end by themselves. A backup runs beside the next drill."""
    with drilling(lakebase, seconds=300) as (_, branch):
        assert clients_of(branch)

    wait_for("the end of the clients", lambda: not clients_of(branch))
    [entry] = lakebase.wait_status("one branch", lambda status: len(status.branches) == 1).branches
    assert entry.expires_ms > 0
    lakebase.command("branch", "extend", branch.name, "1s")
    wait_for("the expiry", lambda: branch.status().phase == "Expired")
    with lakebase.spawn("drill", "--seconds=3") as drill:
        lakebase.command("backup")
        _, said = drill.communicate(timeout=DRILL_SECONDS)
    assert drill.returncode == 0, said
    assert f"deleted the expired branch {branch.name}" in said
    assert branch_names(lakebase.directory) == []


@pytest.mark.soak
@pytest.mark.parametrize("spares", [0, 1])
def test_drill_lets_a_lakebase_sleep(spares: int) -> None:
    """An only compute restarts without a failover. The lakebase's `synchronous_commit` must not cost commits."""
    made = LocalLakebase(shards=1, parameters={"synchronous_commit": "off"})
    made.change_compute(sleepAfter="5s", spares=spares)
    with made:
        before = made.wait_asleep()

        shown = made.command("drill", "--seconds=6", timeout_seconds=DRILL_SECONDS).stdout

        assert "acknowledged commits lost: 0 of " in shown
        assert ("restarted in the same term" in shown) == (spares == 0)
        assert (made.status().term, made.status().phase) == (before.term, "Asleep")


@pytest.mark.soak
def test_drill_names_the_rule_that_its_clients_need() -> None:
    """The advice must work."""
    made = LocalLakebase(shards=1)
    rules = ["host app app all scram-sha-256", "host all all all reject"]
    made.change(postgres={"hba": rules})
    with made:
        made.wait_ready()
        refused = made.command("drill", check=False, timeout_seconds=DRILL_SECONDS)
        assert (refused.returncode, branch_names(made.directory)) == (1, [])
        assert "pg_hba.conf rejects" in refused.stderr

        made.change(postgres={"hba": [refused.stderr.split("`")[1], *rules]})
        made.up()
        made.wait_ready()
        made.command("drill", "--seconds=1", timeout_seconds=DRILL_SECONDS)


@pytest.mark.parametrize("is_honoured", [True, False])
def test_check_of_the_bucket_finds_ignored_conditions(*, is_honoured: bool) -> None:
    """It leaves no object either way."""
    with cloud_bucket() as bucket:
        bucket.honours_conditions = is_honoured
        variables = {name.removeprefix("BACKUP_"): setting for name, setting in bucket.variables.items()}
        variables["AWS_ENDPOINT_URL_S3"] = bucket.endpoint

        found = json.loads(backups.run_engine(["check-store", f"--object-storage={bucket.url}/a"], 0, variables).stdout)

        assert (found["conditional_writes"], len(found["read_seconds"]), bucket.objects) == (is_honoured, 20, {})
