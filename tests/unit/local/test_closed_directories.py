"""A file in a directory that this user cannot enter is not absent, although `Path.exists` says so."""

import os
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path

import pytest

from lakebase_operator.platform.local.branch_homes import all_branches
from lakebase_operator.platform.local.database_files import DatabaseFiles
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_operator.platform.local.manifests import read_wish
from lakebase_operator.platform.stored_description import clusters_in

NOBODY = 65534


@contextmanager
def closed(path: Path) -> Generator[None]:
    """Keeps this process out of a directory. Root may enter all, so it becomes another user meanwhile."""
    user = os.geteuid()
    path.chmod(0)
    os.seteuid(user or NOBODY)
    try:
        yield
    finally:
        os.seteuid(user)
        path.chmod(0o700)


@pytest.fixture
def directory(tmp_path: Path) -> Directory:
    """A lakebase that was never started."""
    made = Directory(tmp_path / "d")
    made.create(Settings("demo", Engine("", "", "", ""), ""))
    return made


LOOKS: dict[str, Callable[[Directory], object]] = {
    "`up` would take it for a new lakebase": lambda it: it.exists,
    "the default manifest would replace the stored one": lambda it: read_wish(it, None),
    "`down --delete-data` would leave the objects in the bucket": lambda it: it.cluster(),
    "the branches would count as deleted": all_branches,
    "the store would count as empty": lambda it: clusters_in(f"file://{it.root}/objects"),
    "a held member would start": lambda it: it.supervisor.is_held("demo-0"),
}


@pytest.mark.parametrize("look", LOOKS.values(), ids=LOOKS.keys())
def test_a_closed_directory_is_an_error(directory: Directory, look: Callable[[Directory], object]) -> None:
    """The name of each case says what would happen otherwise."""
    with closed(directory.root), pytest.raises(PermissionError):
        look(directory)


def test_databases_in_a_closed_directory_are_unknown(directory: Directory) -> None:
    """An empty list would tell the planner that all Databases were removed."""
    files = DatabaseFiles(directory.secrets)
    assert files.tenants() == ()

    with closed(directory.root):
        assert files.tenants() is None


def test_a_path_through_a_file_is_absent(tmp_path: Path) -> None:
    """`up --dir FILE` gets the message for a directory that is no lakebase."""
    (tmp_path / "file").touch()

    assert not Directory(tmp_path / "file").exists
