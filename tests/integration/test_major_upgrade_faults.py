"""The operator, the job and the page servers are killed in each step of an upgrade, while clients commit."""

import signal
import time
import uuid
from contextlib import suppress

import pytest

from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.api.status import RestorePhase
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import OPERATOR
from lakebase_operator.platform.local.state_files import read_request, swap_request
from lakebase_operator.view_model import RESTORE_PHASES
from lakebase_testing.clients import create_table
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.halting_operator import halting_operator
from lakebase_testing.local import NAME, LocalLakebase, load
from lakebase_testing.majors import upgradable_environment
from lakebase_testing.waiting import wait_for

STEPS = (
    "stopping the primary",
    "converting the catalogs",
    *(RESTORE_PHASES[phase] for phase in (RestorePhase.START, RestorePhase.COMMIT, RestorePhase.FENCE)),
)
JOB_STEPS = ("old/global/pg_control", "new/PG_VERSION", "old/global/pg_control.old")
"""Files that tell how far the job is: it has exported, runs `initdb`, and has let `pg_upgrade` link the tables."""


def ask(lakebase: LocalLakebase, limit_ms: int = 0) -> str:
    """Asks for an upgrade without a rehearsal, as the command does after it; returns the request's identifier."""
    request = Request(
        str(uuid.uuid4()), RequestKind.UPGRADE, "18", asked_ms=time.time_ns() // 1_000_000, limit_ms=limit_ms
    )
    assert swap_request(lakebase.directory, read_request(lakebase.directory), request)
    return request.id


def outcome(lakebase: LocalLakebase, request: str) -> RestoreRecord:
    """Waits for the end of an upgrade, and asserts that the major that serves is the one that its record says."""
    status = lakebase.wait_status(
        "the end of the upgrade",
        lambda it: it.restores and it.restores[0].request == request and it.phase == "Ready" and not it.reopening,
        180,
    )
    with lakebase.connect() as connection:
        assert (
            connection.info.server_version // 10_000
            == status.postgres_major
            == (17 if status.restores[0].problem else 18)
        )
    print(status.restores[0].problem or "upgraded")
    return status.restores[0]


def kill_page_servers(lakebase: LocalLakebase) -> None:
    """Kills those of both states."""
    for name in lakebase.directory.supervisor.member_states():
        if name.startswith(f"{NAME}-ps-"):
            # It may have ended, or not have started yet.
            with suppress(AssertionError):
                lakebase.kill(name)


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


def started() -> LocalLakebase:
    """A lakebase of 17 with a replica."""
    return LocalLakebase(replicas=1, environment=upgradable_environment(), major=17)


@pytest.mark.timeout(1200)
@pytest.mark.soak
@pytest.mark.parametrize("victim", ["operator", "page servers"])
def test_a_kill_between_the_steps_loses_no_commit(victim: str) -> None:
    """Each upgrade goes on to its end, and is undone for the next."""
    with started() as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        for step in STEPS:
            with load(lakebase):
                with halting_operator(lakebase, step) as wait_halted:
                    request = ask(lakebase)
                    halted = wait_halted()
                    if victim == "page servers":
                        kill_page_servers(lakebase)
                        procfs.send(halted, signal.SIGCONT)
                        outcome(lakebase, request)
                assert not outcome(lakebase, request).problem, step
            lakebase.undo()


@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "victim", ["job", *(pytest.param(it, marks=pytest.mark.soak) for it in ("operator", "page servers"))]
)
def test_a_kill_while_the_job_runs_loses_no_commit(victim: str) -> None:
    """Without its job an upgrade is given up, and 17 serves again. Nothing is left of it."""
    with started() as lakebase:
        with lakebase.connect() as connection:
            create_table(connection)
        for file in JOB_STEPS if IS_SOAK else JOB_STEPS[:1]:
            with load(lakebase):
                request = ask(lakebase)
                await_job(lakebase, file)
                {"job": kill_job, "operator": kill_operator, "page servers": kill_page_servers}[victim](lakebase)
                assert bool(outcome(lakebase, request).problem) == (victim != "page servers"), file
            if victim == "page servers":
                lakebase.undo()
            wait_for("the job's files to go", lambda: not any(lakebase.directory.jobs.glob("upgrade*")))
        with load(lakebase):
            assert "not ready after 0.5 s" in outcome(lakebase, ask(lakebase, limit_ms=500)).problem
