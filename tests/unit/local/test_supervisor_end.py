"""What `up` says when its supervisor has ended. The supervisor is real, and a script stands in for the operator."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_operator.cli.local.up_wait import wait_available
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.background import spawn_supervisor
from lakebase_operator.platform.local.daemons import start_daemons
from lakebase_operator.platform.local.directory import LOCAL_PROXY, OPERATOR, Directory, Settings
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.members import WantedMember
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Directory]:
    """A lakebase's directory. Its processes are killed at the end of the test."""
    made = Directory(tmp_path / "d")
    made.create(Settings("demo", Engine("", "", "", ""), ""))
    yield made
    supervisor = procfs.find(running_supervisor(made.supervisor) or 0)
    procfs.kill_trees([*filter(None, [supervisor]), *left_behind(made.supervisor)])


def want(directory: Directory, name: str, *command: str) -> None:
    """Declares a member."""
    directory.supervisor.want(WantedMember(name, [*command], "/", f"{directory.logs}/{name}.log", 1, "", restart=True))


def started(directory: Directory) -> int:
    """Starts a supervisor, and returns its process id once it has a member."""
    want(directory, OPERATOR, "sleep", "600")
    spawn_supervisor(directory)
    wait_for("the member", lambda: directory.supervisor.state(OPERATOR))
    return wait_for("the supervisor", lambda: running_supervisor(directory.supervisor))


def test_up_names_the_error_of_a_supervisor_whose_members_go_on(directory: Directory) -> None:
    """Regression: `up` blamed another command, or waited for its time-out while any member ran."""
    started(directory)
    want(directory, "impossible", "no\0program")

    with pytest.raises(
        NotReady, match=r"supervises the lakebase has failed: ValueError: embedded null byte \(.*\.log\)"
    ):
        wait_available(directory, 1, 5)


def test_up_names_the_error_of_a_supervisor_that_fails_at_once(directory: Directory) -> None:
    """The supervisor may have its lock for a shorter time than lies between two polls."""
    directory.supervisor.wake.mkdir()

    with pytest.raises(NotReady, match=r"has failed: IsADirectoryError: .*supervisor\.wake"):  # noqa: PT012  # Either call may notice.
        start_daemons(directory, ui=None)
        wait_available(directory, 1, 5)


def test_an_earlier_failure_does_not_count(directory: Directory) -> None:
    """The user has removed the cause, and runs `up` again."""
    directory.supervisor.wake.mkdir()
    spawn_supervisor(directory)
    wait_for("the failure", lambda: "Is a directory" in (directory.logs / "supervisor.log").read_text())
    wait_for("the end of the supervisor", lambda: running_supervisor(directory.supervisor) is None)
    directory.supervisor.wake.rmdir()
    for name in (OPERATOR, LOCAL_PROXY):
        directory.supervisor.hold(name)

    start_daemons(directory, ui=None)

    with pytest.raises(NotReady, match="not available within"):
        wait_available(directory, 1, 0.1)


@pytest.mark.parametrize(
    ("number", "text"), [(signal.SIGTERM, "stopped by another command"), (signal.SIGKILL, "were killed")]
)
def test_up_tells_a_stop_from_a_kill(directory: Directory, number: signal.Signals, text: str) -> None:
    """`down` sends SIGTERM."""
    os.kill(started(directory), number)
    wait_for("the end of the supervisor", lambda: running_supervisor(directory.supervisor) is None)
    procfs.kill_trees(left_behind(directory.supervisor))

    with pytest.raises(NotReady, match=text):
        wait_available(directory, 1, 5)
