"""Commands write no manifest for an operator of another version. No member runs: this process holds the supervisor's lock."""

import fcntl
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import lakebase_operator
from control_plane.clusters import demo
from lakebase_operator.api.manifest import parse_branch
from lakebase_operator.cli.local.branches import LocalBranches, apply_branches
from lakebase_operator.cli.local.declare import declare
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.local.up import bring_up
from lakebase_operator.platform.local.directory import OPERATOR, Directory, Settings
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.members import MARK, WantedMember
from lakebase_operator.platform.local.operator_version import operator_revision
from lakebase_operator.platform.local.running import left_behind
from lakebase_testing.waiting import wait_for

HEAD = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "spec": {"cluster": "demo"}}
OLD, NEW = (parse_branch({**HEAD, "metadata": {"name": name}}) for name in ("old", "new"))
REFUSAL = r"another version of Lakebase has started this lakebase.* down --dir .* up "
WRITERS: dict[str, Callable[[Directory], object]] = {
    "up": lambda it: bring_up(it, None, object_storage=None, port=None, ui=None, timeout_seconds=1, foreground=False),
    "fence": lambda it: LocalTarget(it).declare_fenced(True),
    "reshard": lambda it: LocalTarget(it).declare_shards(3),
    "reshard a branch": lambda it: LocalTarget(it.of_branch("old")).declare_shards(3),
    "branch": lambda it: LocalBranches(it).create(NEW),
    "branch -f": lambda it: apply_branches(it, [OLD], 1),
    "extend": lambda it: LocalBranches(it).set_expiry("old", 60_000),
    "reset": lambda it: LocalBranches(it).replace(OLD, 1),
}


@pytest.fixture
def released(tmp_path_factory: pytest.TempPathFactory) -> Directory:
    """A stopped lakebase with a branch. Its operator is recorded as `up` of bc584d94, 85773778 and 7c589dac records it."""
    directory = Directory(tmp_path_factory.mktemp("v"))
    directory.create(Settings("demo", Engine("", "", "", ""), f"file://{directory.root}/objects"))
    declare(directory, demo())
    LocalBranches(directory).create(OLD)
    directory.supervisor.want(WantedMember(OPERATOR, ["operate"], "/", "/log", 1, revision="", restart=True))
    return directory


@pytest.fixture
def running(released: Directory) -> Iterator[Directory]:
    """The same with a supervisor."""
    released.supervisor.lock.write_text(str(os.getpid()))
    with released.supervisor.lock.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield released


def files(directory: Directory) -> dict[Path, bytes]:
    """The contents of all files."""
    return {path: path.read_bytes() for path in directory.root.rglob("*") if path.is_file()}


@pytest.mark.parametrize("command", WRITERS)
def test_command_beside_an_older_operator_changes_nothing(running: Directory, command: str) -> None:
    """Regression: the operator refused the new fields of the manifest, and planned nothing any more."""
    before = files(running)
    with pytest.raises(NotReady, match=REFUSAL):
        WRITERS[command](running)
    assert files(running) == before


def test_older_operator_counts_without_its_supervisor_until_it_ends(released: Directory) -> None:
    """It would start another supervisor."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, env={MARK: released.supervisor.mark(OPERATOR, 1)}):
        wait_for("the process", lambda: left_behind(released.supervisor))
        with pytest.raises(NotReady, match=REFUSAL):
            declare(released, demo(fenced=True))
    assert declare(released, demo(fenced=True)) == 2


@pytest.mark.long
def test_revision_follows_the_models_and_not_their_place(tmp_path: Path) -> None:
    """A project's virtual environment and pipx may both have the same version."""
    copy = shutil.copytree(Path(lakebase_operator.__file__).parent, tmp_path / "lakebase_operator")
    line = [sys.executable, "-c", f"from {operator_revision.__module__} import *; print(operator_revision(), end='')"]

    assert subprocess.check_output(line, cwd=tmp_path, text=True) == operator_revision()
    with (copy / "api" / "cluster.py").open("a") as models:
        models.write("ADDED = 1\n")
    assert subprocess.check_output(line, cwd=tmp_path, text=True) != operator_revision()
