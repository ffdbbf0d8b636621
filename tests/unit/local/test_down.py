"""`down --delete-data` and objects outside of the lakebase's directory."""

import os
import shutil
from pathlib import Path

import pytest

from lakebase_operator.api.status import Bootstrap, ClusterStatus
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.down import bring_down
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.members import WantedMember
from lakebase_operator.platform.local.state_files import write_status

BEGUN = Bootstrap(import_attempts=1)


def stopped(root: Path, url: str, *, bootstrap: Bootstrap = BEGUN, ends: str = "") -> Directory:
    """A stopped lakebase; its engine records its arguments, and then runs the shell command `ends`."""
    lakebase = root / "lakebase"
    lakebase.write_text(f'#!/bin/sh\necho "$@" >> {root}/asked\n{ends}\n')
    lakebase.chmod(0o755)
    found = Directory(root / "d")
    found.create(Settings("d", Engine(str(lakebase), "", "", ""), url))
    (found.certificates / "cluster").write_text("11\n")
    write_status(found, None, ClusterStatus(bootstrap=bootstrap))
    return found


def asked(root: Path) -> str:
    """The recorded arguments of the engine."""
    file = root / "asked"
    return file.read_text() if file.exists() else ""


def test_objects_in_a_bucket_are_removed_before_the_directory(tmp_path: Path) -> None:
    """The objects once stayed after the directory was gone, and no file showed which lakebase they belonged to."""
    directory = stopped(tmp_path, "s3://bucket/demo")

    bring_down(directory, delete=True)

    assert asked(tmp_path) == "remove --object-storage s3://bucket/demo --cluster 11\n"
    assert not directory.root.exists()


def test_removing_a_copy_leaves_the_objects_of_the_original(tmp_path: Path) -> None:
    """After an experiment in a copy, its removal once deleted the original's objects: in a bucket, or in the original's
    directory.
    """
    for name, at in (("bucket", "s3://bucket"), ("local", f"file://{tmp_path}/local/d/objects")):
        (tmp_path / name).mkdir()
        first = stopped(tmp_path / name, at)
        root = os.fspath(first.root)
        if name == "bucket":
            # No process has run in the copy. If one has, the bucket does not show whether the objects belong to the copy or the
            # original.
            first.supervisor.want(WantedMember("operator", [], root, f"{root}/log", 1, "", restart=True))
        copy = Directory(tmp_path / name / "copy")
        shutil.copytree(first.root, copy.root)

        bring_down(copy, delete=True)

        assert (asked(tmp_path / name), copy.exists, first.exists) == ("", False, True)


def test_the_directory_stays_when_its_objects_cannot_be_removed(tmp_path: Path) -> None:
    """The bucket may be unreachable, or its keys may have changed: the same command can finish the removal later."""
    directory = stopped(tmp_path, "s3://bucket", ends="echo 1000 removed >&2; echo lakebase: denied >&2; exit 1")

    with pytest.raises(
        NotReady, match=r"its objects stay in s3://bucket: lakebase: denied; `.* down --delete-data --dir .*` tries"
    ):
        bring_down(directory, delete=True)

    assert directory.exists


def test_nobody_is_told_to_remove_a_directory_with_files_of_their_own(tmp_path: Path) -> None:
    """With `--dir .`, that would be the whole project."""
    directory = stopped(tmp_path, "s3://bucket", ends="echo denied >&2; exit 1")
    with pytest.raises(NotReady, match="`rm -r "):
        bring_down(directory, delete=True)

    (directory.root / "app.py").touch()

    with pytest.raises(NotReady, match=r"tries again$"):
        bring_down(directory, delete=True)


def test_a_bucket_without_objects_is_not_asked(tmp_path: Path) -> None:
    """A first `up` with wrong keys leaves no objects. The directory could once not be removed then."""
    for name, bootstrap, url in (
        ("out", Bootstrap(), "s3://bucket"),
        ("in", BEGUN, f"file://{tmp_path}/in/d/objects"),
    ):
        (tmp_path / name).mkdir()
        directory = stopped(tmp_path / name, url, bootstrap=bootstrap, ends="exit 1")

        bring_down(directory, delete=True)

        assert (directory.exists, asked(tmp_path / name)) == (False, "")
