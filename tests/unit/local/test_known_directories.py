"""Which lakebase a command without `--dir` takes, and which ones `list` shows."""

import json
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from lakebase_operator.__main__ import main
from lakebase_operator.cli.local import down
from lakebase_operator.platform.local import manifests
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_operator.platform.local.known_directories import default_directory, remember, remembered
from lakebase_operator.platform.local.unlogged_rows import UnloggedRows


def made(root: Path) -> Directory:
    """A stopped lakebase."""
    directory = Directory(root)
    directory.create(Settings("shop", Engine("", "", "", ""), ""))
    return directory


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A project with a lakebase at its top. The current directory is two levels below."""
    project = made(tmp_path / "project" / ".lakebase").root.parent
    (project / ".git").mkdir()
    (project / "src" / "shop").mkdir(parents=True)
    monkeypatch.chdir(project / "src" / "shop")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return project


def test_commands_find_the_lakebase_above(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Regression: they advised making a second lakebase in the subdirectory."""
    assert main(["local", "down"]) == 0

    assert f"the data is kept in {project}/.lakebase" in capsys.readouterr().out


def test_down_says_if_unlogged_tables_were_not_saved(
    project: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: it said that the data is kept. What an earlier stop has logged does not count."""
    log = project / "log"
    log.write_text("unlogged tables are saved for the next start\n")
    rows = UnloggedRows("demo", "object storage does not answer", log, log.stat().st_size)
    monkeypatch.setattr(down, "is_stopped", Mock(return_value=False))
    monkeypatch.setattr(down, "find_unlogged_rows", Mock(return_value=[rows]))

    assert main(["local", "down", "--may-empty-unlogged"]) == 0

    assert "the unlogged tables of demo were not saved" in capsys.readouterr().out


def test_the_nearest_directory_wins(project: Path) -> None:
    """An empty `.lakebase` is how a user asks for another lakebase in a subdirectory."""
    made(project / "src" / ".lakebase")
    assert default_directory() == project / "src" / ".lakebase"

    Path(".lakebase").mkdir()
    assert default_directory() == Path(".lakebase")


def test_the_lakebase_above_is_deleted_only_by_name(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A script that cleans up its own directory must not delete the project's data."""
    assert main(["local", "down", "--delete-data"]) == 1

    assert f"down --delete-data --dir {project}/.lakebase`" in capsys.readouterr().err
    assert Directory(project / ".lakebase").exists


@pytest.mark.parametrize(("name", "is_here"), [("shop", False), ("wiki", True)])
def test_the_manifest_of_another_lakebase_is_brought_up_here(
    project: Path, name: str, is_here: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: `up -f` refused it, and advised deleting the lakebase above."""
    Path("cluster.yaml").write_text(manifests.DEFAULT.replace("demo", name))
    monkeypatch.setattr("lakebase_operator.cli.local.up.bring_up", start := Mock(return_value=0))

    assert main(["local", "up", "-f", "cluster.yaml"]) == 0

    assert start.call_args.args[0].root.parent == (Path.cwd() if is_here else project)


@pytest.mark.parametrize("whose", ["project", "user"])
def test_anothers_lakebase_is_named_but_not_taken(
    project: Path, whose: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Any user can make /tmp/.lakebase, with settings that name the program which `psql` runs."""
    if whose == "user":
        monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    else:
        (project / "src" / ".git").touch()

    assert main(["local", "dsn"]) == 1

    assert f"add `--dir {project}/.lakebase`" in capsys.readouterr().err


def test_list_shows_the_lakebases_that_still_exist(project: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The project's was never started by this release, and one with a damaged file hides no other."""
    other, gone, damaged = (made(project.parent / name) for name in ("other", "gone", "damaged"))
    other.ports.write({READ_WRITE: 5001, READ_ONLY: 5002, "shop-0 postgres": 5003, "shop-pooler-0 postgres": 5004})
    for each in (other, gone, damaged):
        remember(each.root)
    gone.settings_file.unlink()
    damaged.settings_file.write_text("{")

    main(["local", "list", "--json"])
    found = {Path(it["directory"]): it for it in json.loads(capsys.readouterr().out)}
    main(["local", "list"])

    states = {root: it["state"] for root, it in found.items() if root.is_relative_to(project.parent)}
    assert states == {other.root: "stopped", project / ".lakebase": "stopped", damaged.root: "unreadable"}
    assert found[other.root]["ports"] == {READ_WRITE: 5001, READ_ONLY: 5002, "shop-pooler-0 postgres": 5004}
    assert f"shop stopped 5001 5002 {other.root}" in " ".join(capsys.readouterr().out.split())


def test_a_user_needs_no_home(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Services and containers often have none."""
    monkeypatch.setenv("XDG_STATE_HOME", "/proc/nowhere")

    remember(project / ".lakebase")

    assert remembered() == set()
