"""The supervisor keeps the members in its files running, and ends all processes that a member has started. Small scripts stand in
for members.
"""

import fcntl
import os
import resource
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.members import MemberFiles, MemberState, Phase, WantedMember
from lakebase_operator.platform.local.supervisor import running_supervisor, stop_supervisor, take_lock
from lakebase_testing.waiting import hold, wait_for

PROGRAM = """
import logging, sys, pathlib
from lakebase_operator.platform.local.members import MemberFiles
from lakebase_operator.platform.local.supervisor import Supervisor
logging.basicConfig(level="INFO")
Supervisor(MemberFiles(pathlib.Path(sys.argv[1]))).run()
"""


class Site:
    """A directory for a supervisor."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.files = MemberFiles(root / "supervisor")
        self.files.create()
        self.supervisors: list[subprocess.Popen[bytes]] = []

    def start(self) -> subprocess.Popen[bytes]:
        """Starts a supervisor, and waits until it has locked the directory."""
        with (self.root / "log").open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-c", PROGRAM, str(self.files.root)], stdout=log, stderr=log, start_new_session=True
            )
        self.supervisors.append(process)
        wait_for("the supervisor", lambda: running_supervisor(self.files) == process.pid)
        return process

    def want(
        self,
        script: str,
        *,
        name: str = "m",
        incarnation: int = 1,
        restart: bool = False,
        order: int = 0,
        stop_seconds: int = 1,
    ) -> None:
        """Declares a member that runs a shell script."""
        self.files.want(
            WantedMember(
                name=name,
                command=["/bin/sh", "-c", script],
                directory=str(self.root),
                log=str(self.root / f"{name}.log"),
                incarnation=incarnation,
                revision="r",
                restart=restart,
                stop_order=order,
                stop_timeout_seconds=stop_seconds,
            )
        )

    def wait(self, phase: Phase, name: str = "m", incarnation: int = 1) -> MemberState:
        """Waits until a member has reached a phase in an incarnation."""

        def reached() -> MemberState | None:
            state = self.files.state(name)
            return state if state and (state.phase, state.incarnation) == (phase, incarnation) else None

        return wait_for(f"{name} to be {phase.value}", reached)

    def pid(self, name: str) -> int:
        """Returns a process id that a script has written to a file."""
        path = self.root / name
        return int(wait_for(f"{name} to be written", lambda: (path.exists() and path.read_text().strip()) or None))

    def shutdown(self) -> None:
        """Stops the supervisor with all members."""
        stop_supervisor(self.files)
        wait_for("the end of the supervisor", lambda: running_supervisor(self.files) is None)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    """A directory for a supervisor; at the end of the test, the supervisor and all members are stopped."""
    made = Site(tmp_path)
    yield made
    if running_supervisor(made.files) is None:
        made.start()
    made.shutdown()
    for supervisor in made.supervisors:
        supervisor.wait(10)


def ended(pid: int) -> bool:
    """Whether a process has ended; a zombie counts as ended."""
    return procfs.find(pid) is None


def test_a_declared_member_runs_and_its_end_is_reported(site: Site) -> None:
    """The report has the member's exit status, and the log its output."""
    site.start()
    site.want("echo hello; exit 7")

    state = site.wait(Phase.ENDED)

    assert state.exit_status == 7
    assert state.starts == 1
    assert (site.root / "m.log").read_text() == "hello\n"


def test_a_large_log_is_set_aside_at_a_start(site: Site) -> None:
    """A member that keeps crashing must not fill the disk."""
    with (site.root / "m.log").open("wb") as log:
        log.truncate(65 << 20)
    site.start()
    site.want("echo hello")

    site.wait(Phase.ENDED)

    assert (site.root / "m.log").read_text() == "hello\n"
    assert (site.root / "m.log.1").stat().st_size == 65 << 20


@pytest.mark.long
def test_the_large_log_of_a_running_member_is_emptied(site: Site) -> None:
    """Regression: only a start bounded a log, and a safekeeper may run for years. A new supervisor looks at once."""
    log, first = site.root / "m.log", site.start()
    site.want("while sleep 0.05; do echo hello; done")
    site.wait(Phase.RUNNING)
    first.kill()
    first.wait()
    with log.open("ab") as file:
        file.truncate(65 << 20)

    site.start()

    wait_for("new lines in an emptied log", lambda: 0 < log.stat().st_size < 1 << 20)
    assert log.read_text().startswith("hello\n")
    assert (site.root / "m.log.1").stat().st_size >= 64 << 20


def test_a_member_that_shall_not_be_restarted_stays_ended_until_its_incarnation_is_raised(site: Site) -> None:
    """The operator's plan decides whether a compute starts again."""
    site.start()
    site.want("echo $$ > pid; exec sleep 60")
    first = site.wait(Phase.RUNNING)
    os.kill(site.pid("pid"), signal.SIGKILL)
    gone = site.wait(Phase.ENDED)
    # Longer than the supervisor's backoff (0.1 s) and its interval for reading the files (1 s).
    hold(1.5)
    assert site.files.state("m") == gone

    site.want("echo $$ > pid; exec sleep 60", incarnation=2)
    second = site.wait(Phase.RUNNING, incarnation=2)

    assert gone.exit_status == -signal.SIGKILL
    assert gone.instance == first.instance != second.instance


def test_a_member_is_restarted_with_growing_pauses(site: Site) -> None:
    """A program that always ends at once must not keep a core busy: the pauses before the fifth start are 0.1 + 0.2 + 0.4 + 0.8
    s.
    """
    site.start()
    site.want("date +%s%N >> starts; exit 1", restart=True)

    wait_for("five starts", lambda: len(_lines(site.root / "starts")) >= 5)
    starts = [int(line) / 1e9 for line in _lines(site.root / "starts")]

    # The first script may have read its clock late.
    assert starts[4] - starts[0] >= 1.1


def _lines(path: Path) -> list[str]:
    return path.read_text().split() if path.exists() else []


def fail_until_well(site: Site) -> str:
    """Returns the script of a member that has ended right after its start twice, and runs well from the next start on."""
    script = "test -e well && exec sleep 60; exit 1"
    site.want(script, restart=True)
    wait_for("two quick ends", lambda: (state := site.files.state("m")) is not None and state.quick_ends >= 2)
    (site.root / "well").touch()
    return script


@pytest.mark.long
def test_a_member_that_runs_well_has_no_quick_ends_any_more(site: Site) -> None:
    """The status once reported for the whole life of such a member that it ends again and again."""
    site.start()
    fail_until_well(site)

    # After 5 s, a process no longer counts as one that ended quickly.
    wait_for("them to be forgotten", lambda: site.wait(Phase.RUNNING).quick_ends == 0)


def test_quick_ends_of_an_earlier_configuration_do_not_count(site: Site) -> None:
    """Otherwise a page server of the next generation would be blamed for the failures of the previous one."""
    site.start()
    script = fail_until_well(site)

    site.want(script, restart=True, incarnation=2)

    assert site.wait(Phase.RUNNING, incarnation=2).quick_ends == 0


def test_a_start_that_fails_is_reported_with_its_reason(site: Site) -> None:
    """A missing program is a mistake that a person has to correct, so the reason must be visible."""
    site.start()
    site.files.want(
        WantedMember("m", ["/no/such/program"], str(site.root), str(site.root / "log"), 1, "r", restart=False)
    )

    state = site.wait(Phase.ENDED)

    assert state.error is not None
    assert "/no/such/program" in state.error


def test_what_a_killed_member_has_started_is_killed_with_it(site: Site) -> None:
    """This includes processes in their own sessions, such as PostgreSQL's backends. The member counts as running until all of
    them have ended.
    """
    site.start()
    site.want(
        "setsid sleep 60 & echo $! > child; (setsid sh -c 'echo $$ > grandchild; exec sleep 60' &) ; exec sleep 60"
    )
    state = site.wait(Phase.RUNNING)
    descendants = [site.pid("child"), site.pid("grandchild")]
    assert state.pid is not None
    os.kill(state.pid, signal.SIGKILL)

    site.wait(Phase.ENDED)

    assert all(map(ended, descendants))


@pytest.mark.long
def test_a_member_that_nobody_wants_is_stopped_and_forgotten(site: Site) -> None:
    """The supervisor kills the member if it does not end in time."""
    site.start()
    site.want("trap '' TERM; echo $$ > pid; while :; do sleep 0.05; done")
    pid = site.pid("pid")
    # The script may have started before the supervisor has reported it.
    site.wait(Phase.RUNNING)

    site.files.unwant("m")

    wait_for("the state to be removed", lambda: site.files.state("m") is None)
    assert ended(pid)


def test_a_held_member_is_not_started(site: Site) -> None:
    """A command holds a member while it removes the member's disk."""
    site.start()
    site.files.hold("m")
    site.want("exec sleep 60")
    hold(1.5)
    assert site.files.state("m") is None

    site.files.release("m")

    site.wait(Phase.RUNNING)


@pytest.mark.long
def test_everything_ends_with_the_supervisor_in_order(site: Site) -> None:
    """Computes end before the safekeepers that they write to."""
    supervisor = site.start()
    script = "trap 'echo {0} >> ends; exit 0' TERM; echo $$ > {0}; while :; do sleep 0.05; done"
    # A script that gets no processor for a second must not be killed before it has written its line.
    site.want(script.format("second"), name="a", order=2, stop_seconds=30)
    site.want(script.format("first"), name="b", order=1, stop_seconds=30)
    pids = [site.pid("first"), site.pid("second")]

    site.shutdown()

    assert supervisor.wait(10) == 0
    assert _lines(site.root / "ends") == ["first", "second"]
    assert all(map(ended, pids))


def test_a_killed_supervisor_leaves_its_members_to_the_next_one(site: Site) -> None:
    """The next supervisor adopts the running members, notices when they end, and reports those that ended in the meantime."""
    first = site.start()
    site.want("exec sleep 60", name="a")
    site.want("exec sleep 60", name="b")
    running, other = site.wait(Phase.RUNNING, "a"), site.wait(Phase.RUNNING, "b")
    first.kill()
    first.wait()
    assert other.pid is not None
    os.kill(other.pid, signal.SIGKILL)

    site.start()

    assert site.wait(Phase.ENDED, "b").instance == other.instance
    assert site.wait(Phase.RUNNING, "a").instance == running.instance
    assert running.pid is not None
    os.kill(running.pid, signal.SIGKILL)
    assert site.wait(Phase.ENDED, "a").exit_status is None


def test_what_an_ended_member_has_left_is_ended_by_the_next_supervisor(site: Site) -> None:
    """The member ended while no supervisor ran to kill its children."""
    first = site.start()
    site.want("sleep 60 & echo $! > child; exec sleep 61")
    state = site.wait(Phase.RUNNING)
    child = site.pid("child")
    first.kill()
    first.wait()
    assert state.pid is not None
    os.kill(state.pid, signal.SIGKILL)

    site.start()

    site.wait(Phase.ENDED)
    assert ended(child)


def test_a_directory_has_one_supervisor(site: Site) -> None:
    """A second supervisor would start each member twice."""
    site.start()

    second = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(site.files.root)], capture_output=True, text=True, check=False
    )

    assert second.returncode == 1
    assert "AlreadyRunning" in second.stderr


def test_a_check_for_a_supervisor_does_not_block_a_new_one(site: Site) -> None:
    """The check holds the lock for a moment. A supervisor that started at that moment mistook it for another supervisor and
    ended, and `up` waited without success.
    """
    looking = os.open(site.files.lock, os.O_RDWR | os.O_CREAT)
    fcntl.flock(looking, fcntl.LOCK_SH)
    threading.Timer(0.05, os.close, [looking]).start()

    os.close(take_lock(site.files))


def test_members_are_looked_after_on_a_full_disk(site: Site) -> None:
    """The first member that ended once made the supervisor fail, and so did each later one: no member was restarted, and `down`
    failed.
    """
    supervisor = site.start()
    site.want("echo $$ >> pids; exec sleep 60", restart=True)
    first = site.wait(Phase.RUNNING)
    # The supervisor can no longer write its reports, as on a full disk.
    resource.prlimit(supervisor.pid, resource.RLIMIT_FSIZE, (64, resource.RLIM_INFINITY))

    os.kill(site.pid("pids"), signal.SIGKILL)

    wait_for("the next process", lambda: len(_lines(site.root / "pids")) == 2)
    wait_for("what was said before to go", lambda: site.files.state("m") is None)
    resource.prlimit(supervisor.pid, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    assert site.wait(Phase.RUNNING).instance != first.instance
    assert supervisor.poll() is None
