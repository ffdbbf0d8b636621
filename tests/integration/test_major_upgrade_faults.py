"""Upgrades that meet trouble: objections of the rehearsal, and kills in each step while clients commit."""

import signal
import time
from collections.abc import Iterator

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from lakebase_operator.api.status import RestorePhase
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import OPERATOR
from lakebase_operator.view_model import RESTORE_PHASES
from lakebase_testing.clients import create_table
from lakebase_testing.consumers import LOGICAL, as_superuser
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.halting_operator import halting_operator
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase, load
from lakebase_testing.majors import ask_for_upgrade, kill_page_servers, major, outcome, upgradable_environment
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

STEPS = (
    "stopping the primary",
    "converting the catalogs",
    *(RESTORE_PHASES[phase] for phase in (RestorePhase.START, RestorePhase.COMMIT, RestorePhase.FENCE)),
)
JOB_STEPS = ("old/global/pg_control", "new/PG_VERSION", "old/global/pg_control.old")
"""Files that tell how far the job is: it has exported, runs `initdb`, and has let `pg_upgrade` link the tables."""


def kill_operator(lakebase: LocalLakebase) -> None:
    """Its job ends with it."""
    lakebase.kill(OPERATOR)


def kill_job(lakebase: LocalLakebase) -> None:
    """Kills the engine's process; PostgreSQL's programs end with it."""
    below = procfs.descendants(lakebase.process(OPERATOR).pid)
    assert procfs.send(next(it for it in below if "upgrade-branch" in procfs.command(it.pid)), signal.SIGKILL)


def await_job(lakebase: LocalLakebase, file: str) -> None:
    """Waits until the job has made a file."""
    scratch, deadline = lakebase.directory.jobs / "upgrade", time.monotonic() + 60
    while not any(scratch.glob(f"*/{file}")):
        assert time.monotonic() < deadline, f"the job has not made {file}"
        time.sleep(0.002)


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """A lakebase with a replica. Each test leaves it on 17."""
    with LocalLakebase(
        replicas=1, shards=2 if IS_SOAK else 1, parameters=LOGICAL, environment=upgradable_environment(), major=17
    ) as made:
        with made.connect() as connection:
            create_table(connection)
        yield made


@pytest.mark.promise("An upgrade outlives kills of its operator and its page servers, and no commit is lost")
@pytest.mark.timeout(1200)
@pytest.mark.soak
@pytest.mark.parametrize("victim", ["operator", "page servers"])
def test_a_kill_between_the_steps_loses_no_commit(lakebase: LocalLakebase, victim: str) -> None:
    """Each upgrade goes on to its end, and is undone for the next."""
    for step in STEPS:
        with load(lakebase):
            with halting_operator(lakebase, step) as wait_halted:
                request = ask_for_upgrade(lakebase)
                halted = wait_halted()
                if victim == "page servers":
                    kill_page_servers(lakebase)
                    procfs.send(halted, signal.SIGCONT)
                    outcome(lakebase, request)
            assert not outcome(lakebase, request).problem, step
        lakebase.undo()


@pytest.mark.promise("An upgrade that fails or takes too long is given up, and the old major serves every commit")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "victim", ["job", *(pytest.param(it, marks=pytest.mark.soak) for it in ("operator", "page servers"))]
)
def test_a_kill_while_the_job_runs_loses_no_commit(lakebase: LocalLakebase, victim: str) -> None:
    """Without its job an upgrade is given up, and 17 serves again. Nothing is left of it."""
    for file in JOB_STEPS if IS_SOAK else JOB_STEPS[:1]:
        with load(lakebase):
            request = ask_for_upgrade(lakebase)
            await_job(lakebase, file)
            {"job": kill_job, "operator": kill_operator, "page servers": kill_page_servers}[victim](lakebase)
            assert bool(outcome(lakebase, request).problem) == (victim != "page servers"), file
        if victim == "page servers":
            lakebase.undo()
        wait_for("the job's files to go", lambda: not any(lakebase.directory.jobs.glob("upgrade*")))
    with load(lakebase):
        assert "not ready after 0.5 s" in outcome(lakebase, ask_for_upgrade(lakebase, limit_ms=500)).problem


@pytest.mark.promise("The rehearsal of an upgrade refuses what would fail, and names the way out")
def test_the_rehearsal_refuses_what_would_fail_and_says_the_way_out(lakebase: LocalLakebase) -> None:
    """Each cause is removed again, and in the end the rehearsal leaves a branch of 18. The primary never stops."""
    causes = [
        ("begin; create table p (); prepare transaction 'open'", "COMMIT PREPARED", "rollback prepared 'open'"),
        (
            "select pg_create_logical_replication_slot('idle', 'test_decoding'); commit; create table later ()",
            "the logical slot idle is behind, and no consumer is connected",
            "select pg_drop_replication_slot('idle')",
        ),
        (
            "create function f() returns int language c as '$libdir/refint', 'check_primary_key'; "
            "update pg_proc set probin = '$libdir/absent' where proname = 'f'",
            "cannot load $libdir/absent, which the database app uses",
            "drop function f",
        ),
        ("alter system set extension_destdir = '/of/debian'", "refuses a setting", "alter system reset all"),
    ]
    term = lakebase.settled().term
    # The rehearsal's branch finds the last two as it finds the first, and each takes it many seconds.
    for cause, words, remedy in causes if IS_SOAK else causes[:2]:
        with as_superuser(lakebase) as superuser:
            superuser.execute(cause.encode())
            refused = lakebase.command("upgrade", "--to", "18", "--yes", check=False)
            assert (refused.returncode, words in refused.stderr) == (1, True), refused.stderr
            superuser.execute(remedy.encode())
    assert "PostgreSQL 19 is not supported" in lakebase.command("upgrade", "--to", "19", check=False).stderr

    rehearsed = lakebase.command("upgrade", "--to", "18", "--rehearse")
    assert "No objections to PostgreSQL 18. Writes would wait for about" in rehearsed.stdout
    password = conninfo_to_dict(LocalBranch(lakebase, f"{NAME}-pg18").dsn())["password"]
    assert str(password) not in rehearsed.stdout + rehearsed.stderr
    assert (major(LocalBranch(lakebase, f"{NAME}-pg18")), major(lakebase), lakebase.status().term) == (18, 17, term)
    assert [entry.name for entry in lakebase.status().branches] == [f"{NAME}-pg18"]


@pytest.mark.promise("The status says why a logical slot is invalid")
def test_the_status_names_the_idle_timeout_of_a_slot(lakebase: LocalLakebase) -> None:
    """Regression: it said that the slot had lost its WAL. The setting exists from 18 on, so a rehearsal's branch has the slot."""
    if not lakebase.status().branches:
        lakebase.command("upgrade", "--to", "18", "--rehearse")
    branch = LocalBranch(lakebase, f"{NAME}-pg18")
    with psycopg.connect(branch.superuser(), autocommit=True) as superuser:
        superuser.execute("alter system set idle_replication_slot_timeout = '1s'")
        superuser.execute("select pg_reload_conf()")
        superuser.execute("select pg_create_logical_replication_slot('idle', 'test_decoding')")

        def is_invalid() -> object:
            superuser.execute("checkpoint")
            return value(superuser, "select invalidation_reason from pg_replication_slots")

        reason = wait_for("the timeout", is_invalid)

    condition = wait_for("the invalid slot", lambda: branch.status().reason("SlotInvalid"))

    assert [slot.invalidation_reason for slot in branch.status().slots or ()] == [reason]
    assert "longer than idle_replication_slot_timeout" in condition.message
