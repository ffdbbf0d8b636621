"""Which paths are refused, what git sees of a lakebase's directory, and what counts as its deletion."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.background import spawn_supervisor
from lakebase_operator.platform.local.deleted_directory import end_deleted
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.down import bring_down
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.members import MARK, WantedMember
from lakebase_operator.platform.local.preflight import check_initdb, check_path
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_testing.waiting import wait_for


def created(root: Path) -> Directory:
    """A lakebase's directory with a password in it."""
    directory = Directory(root)
    directory.create(Settings("demo", Engine("", "", "", ""), f"file://{root}/objects"))
    (directory.secrets / "app.json").touch()
    return directory


def offered(project: Path) -> list[str]:
    """The files that `git add .` would take."""
    subprocess.run(["git", "init", "--quiet"], cwd=project, capture_output=True, check=True)
    return subprocess.check_output(
        ["git", "ls-files", "--others", "--exclude-standard"], cwd=project, text=True
    ).split()


@pytest.mark.parametrize("name", ["a\nb", "a\tb", os.fsdecode(b"caf\xe9")], ids=["newline", "tab", "latin-1"])
def test_a_path_that_no_configuration_file_can_hold_is_refused(name: str) -> None:
    """Members would fail to start, and say so only in their logs."""
    with pytest.raises(NotReady, match="choose another --dir"):
        check_path(Path("/srv", name))


def test_postgres_is_refused_only_where_the_shell_would_misread_its_path() -> None:
    """`initdb` would say that there is no program `postgres` beside it."""
    check_initdb("/a b/it's@(1),;:#%&=\\x/5$/bin")
    for path in ('/a"b/bin', "/a$b/bin", "/a`b/bin"):
        with pytest.raises(NotReady, match="install PostgreSQL in another place"):
            check_initdb(path)


def test_git_sees_the_users_own_files_and_no_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """With `--dir .` the directory is the project, whose files a `*` would hide."""
    monkeypatch.chdir(tmp_path)
    created(tmp_path)
    (tmp_path / "app.py").touch()
    assert offered(tmp_path) == ["app.py"]

    (tmp_path / ".gitignore").write_text("app.py")
    created(tmp_path)
    text = (tmp_path / ".gitignore").read_text()
    created(tmp_path)
    assert (offered(tmp_path), (tmp_path / ".gitignore").read_text()) == ([], text)


def test_deleting_the_data_spares_the_users_own_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: with `--dir .`, `down --delete-data` emptied the user's project."""
    monkeypatch.chdir(tmp_path)
    directory = created(tmp_path)
    (tmp_path / "app.py").touch()

    bring_down(directory, delete=True)

    assert sorted(it.name for it in tmp_path.iterdir()) == [".gitignore", "app.py"]


def used(root: Path, objects: str = "objects") -> Directory:
    """A stopped lakebase with a branch, and a file in each of its directories."""
    directory = Directory(root)
    directory.create(Settings("demo", Engine("", "", "", ""), f"file://{root}/{objects}"))
    (directory.certificates / "cluster").write_text("11\n")
    touch(
        root, "branches/a/branch.json", "volumes/a-ps-0/identity", "volumes/demo-sk-0/data/wal", f"{objects}/11/layer"
    )
    touch(root, "members/demo-lakehouse/log", "certificates/ca.key", "certificates/demo-0.pem", "secrets/roles/reader")
    touch(root, "logs/operator.log", "jobs/import.json", "endpoints/targets.json", "store/.status.json.7.new")
    return directory


def touch(root: Path, *names: str) -> None:
    """Makes empty files, and their directories."""
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()


@pytest.mark.parametrize("made", ["with --dir .", "by an earlier version", "from outside"])
def test_deleting_the_data_spares_the_users_files_beside_the_lakebases(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, made: str
) -> None:
    """Regression: `logs/` and the like went whole. Without the `.gitignore` of `--dir .`, so did the project."""
    mine = ["logs/app.log", "secrets/key.json", "store/models.py", "members/views.py", "volumes/pg-1/data"]
    mine += ["jobs/import.py", "certificates/site.pem", "objects/a.stl", "supervisor/app.conf", "branches/notes"]
    if made == "with --dir .":
        monkeypatch.chdir(tmp_path)
    directory = used(tmp_path)
    if made == "by an earlier version":
        (tmp_path / ".gitignore").unlink()
    if made == "from outside":
        mine.append("app.py")
    touch(tmp_path, *mine)

    bring_down(directory, delete=True)

    left = {str(it.relative_to(tmp_path)) for it in tmp_path.rglob("*") if it.is_file()}
    assert left - {".gitignore"} == set(mine)


@pytest.mark.parametrize("objects", ["objects", "my/pages"])
def test_a_directory_without_files_of_the_user_is_deleted_whole(tmp_path: Path, objects: str) -> None:
    """The next `up` would refuse a directory in which anything is left. An earlier version wrote no `.gitignore`."""
    directory = used(tmp_path / "d", objects)
    (directory.root / ".gitignore").unlink()

    bring_down(directory, delete=True)

    assert not directory.root.exists()


@pytest.fixture
def member(tmp_path: Path) -> Iterator[tuple[Directory, subprocess.Popen[bytes]]]:
    """A directory, and a process of it whose supervisor is gone."""
    directory = created(tmp_path / "d")
    with (directory.logs / "log").open("w") as log:
        marked = {**os.environ, MARK: directory.supervisor.mark("demo-0", 1)}
        process = subprocess.Popen(["sleep", "600"], stdout=log, env=marked)
    wait_for("its mark", lambda: left_behind(directory.supervisor))
    yield directory, process
    process.kill()
    process.wait()


@pytest.mark.parametrize(
    ("name", "age_seconds", "stays"),
    [
        ("events.jsonl", 0, False),
        ("objects", 3600, True),
        ("objects", -3600, True),
        ("mine", 0, True),
        ("places.json", 0, True),
    ],
)
def test_a_first_up_ends_a_deleted_lakebase_and_removes_only_what_that_made_again(
    member: tuple[Directory, subprocess.Popen[bytes]], name: str, age_seconds: int, stays: bool
) -> None:
    """The new supervisor would adopt the process. An old file may be what an interrupted `rm` has spared, a later one a copy."""
    directory, process = member
    shutil.rmtree(directory.root)
    directory.root.mkdir()
    (directory.root / name).touch()
    os.utime(directory.root / name, (0, time.time() - age_seconds))

    end_deleted(directory)

    assert (process.poll() is not None, (directory.root / name).exists()) == (True, stays)


def test_a_first_up_leaves_a_moved_lakebase_alone(member: tuple[Directory, subprocess.Popen[bytes]]) -> None:
    """Its processes have the mark of the old place."""
    directory, process = member
    directory.root.rename(directory.root.with_name("moved"))

    end_deleted(directory)

    assert process.poll() is None


def test_the_supervisor_outlasts_unreadable_settings_and_ends_with_its_directory(tmp_path: Path) -> None:
    """The member creates its directory again whenever it is gone, as a page server does with `objects`."""
    directory = created(tmp_path / "project" / "d")
    files, objects = directory.supervisor, directory.root / "objects"
    script = "import os, sys, time\nwhile True: time.sleep(0.01); os.makedirs(sys.argv[1], exist_ok=True)"
    spawn_supervisor(directory)
    supervisor = procfs.find(wait_for("the supervisor", lambda: running_supervisor(files)))
    assert supervisor is not None
    try:
        # A link to itself fails every call, as a bad disk does.
        directory.settings_file.unlink()
        directory.settings_file.symlink_to(directory.settings_file.name)
        files.want(
            WantedMember(
                "m", [sys.executable, "-c", script, str(objects)], "/", str(directory.logs / "m"), 1, "", False
            )
        )
        wait_for("the member", objects.exists)
        (directory.root / "mark").unlink()
        files.want(WantedMember("n", ["sleep", "600"], "/", str(directory.logs / "n"), 1, "", False))
        wait_for("another member", lambda: files.state("n"))

        subprocess.run(["rm", "-rf", tmp_path / "project"], capture_output=True, check=False)

        wait_for("the supervisor's end", lambda: not procfs.is_alive(supervisor))
        assert (left_behind(files), list(directory.root.glob("*"))) == ([], [])
    finally:
        procfs.kill_trees([supervisor])
