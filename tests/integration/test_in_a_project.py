"""A lakebase that lies in a project, as `.venv` does: in any path, unseen by git, copied when stopped, and simply deleted."""

import shutil
import subprocess
from pathlib import Path

import pytest

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import OWN_NAMES
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_testing.environment import as_ordinary_user, environment, give_to_postgres
from lakebase_testing.local import ODD_PATH, LocalLakebase
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for


def run(project: Path, *command: str) -> str:
    """Runs a command of the project's owner, which must succeed without a warning; returns its output."""
    line = [*as_ordinary_user(), "env", "HOME=/nonexistent", *command]
    result = subprocess.run(line, cwd=project, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


@pytest.mark.promise(
    "A lakebase lives in a project of any path, stays out of git, and ends when its directory is deleted"
)
def test_a_lakebase_lives_in_a_project_like_a_virtual_environment() -> None:
    """Regression: such a path was refused, `git add .` and `cp -a` failed, and the supervisor outlived `git clean`."""
    with LocalLakebase(ordinary_user=True, up=False, path=ODD_PATH) as lakebase:
        root = lakebase.directory.root
        project = root.parent
        project.mkdir(parents=True)
        lakebase.environment["LAKEBASE_VFS"] = str(shutil.copy(environment().vfs, project))
        give_to_postgres(project)
        run(project, "git", "init", "--quiet", "--initial-branch=main")
        lakebase.change(pooler={})
        lakebase.up()
        lakebase.branch("trial")

        run(project, "git", "add", ".")
        assert run(project, "git", "ls-files").split() == [environment().vfs.name]
        assert {path.name for path in root.glob("[!.]*")} <= OWN_NAMES

        assert run(project, "git", "clean", "--dry-run", "-d") == "", "only -x asks for ignored files"

        supervisor = procfs.find(running_supervisor(lakebase.directory.supervisor) or 0)
        assert supervisor is not None
        processes = [supervisor, *procfs.descendants(supervisor.pid)]
        clean = ["git", "clean", "-xfdq"]
        first = subprocess.run([*as_ordinary_user(), "env", "HOME=/nonexistent", *clean], cwd=project, check=False)
        wait_for("the end of all processes", lambda: not any(map(procfs.is_alive, processes)))
        if first.returncode != 0:
            # Git gives up a directory in which a running member has just removed a file.
            run(project, *clean)
        assert list(root.glob("*")) == []

        lakebase.up()
        with lakebase.connect() as connection:
            assert value(connection, "select 1") == 1
        assert list(root.glob("volumes/*/data/pgdata/*NOT_A_DATABASE"))
        lakebase.command("down")
        run(project, "cp", "-a", ".lakebase", "copy")
