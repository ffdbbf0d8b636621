"""The store of the status: only an operator that has read the latest version can replace it."""

import subprocess
import sys
from pathlib import Path

import pytest

from lakebase_operator.platform.local.status_file import Store, Stored, StoreDamaged, VersionConflict


def test_a_status_nobody_has_written_is_version_0(tmp_path: Path) -> None:
    """With a version, the store can also check the first write."""
    assert Store(tmp_path / "status.json").read() == Stored(0, {})


def test_a_status_is_read_as_it_was_written(tmp_path: Path) -> None:
    """Another process reads the same status, since the store keeps nothing in memory."""
    Store(tmp_path / "status.json").replace(0, {"term": 7})

    assert Store(tmp_path / "status.json").read() == Stored(1, {"term": 7})


def test_who_has_not_seen_the_newest_status_is_refused(tmp_path: Path) -> None:
    """Otherwise two operators could grant the same term."""
    store = Store(tmp_path / "status.json")
    store.replace(0, {"term": 1})

    with pytest.raises(VersionConflict):
        store.replace(0, {"term": 2})

    assert store.read() == Stored(1, {"term": 1})


@pytest.mark.parametrize("text", ["", "{", "[]", '{"version": "1", "status": {}}', '{"status": {}}'])
def test_a_damaged_file_is_an_error_and_is_kept(tmp_path: Path, text: str) -> None:
    """If a damaged status counted as empty, the operator would grant terms again that other writers have."""
    path = tmp_path / "status.json"
    path.write_text(text)

    with pytest.raises(StoreDamaged, match=r"status\.json"):
        Store(path).read()
    with pytest.raises(StoreDamaged):
        Store(path).replace(0, {})

    assert path.read_text() == text


ADD_ONES = """
import pathlib, sys
from lakebase_operator.platform.local.status_file import Store, VersionConflict
store, done = Store(pathlib.Path(sys.argv[1])), 0
while done < 25:
    seen = store.read()
    try:
        store.replace(seen.version, {"sum": seen.status.get("sum", 0) + 1})
    except VersionConflict:
        continue
    done += 1
"""


@pytest.mark.long
def test_no_write_of_processes_at_once_is_lost(tmp_path: Path) -> None:
    """Each process adds 1 to the number that it has read, 25 times: a lost write would make the sum smaller."""
    path = tmp_path / "status.json"
    writers = [subprocess.Popen([sys.executable, "-c", ADD_ONES, str(path)]) for _ in range(4)]

    assert [writer.wait(60) for writer in writers] == [0, 0, 0, 0]
    assert Store(path).read() == Stored(100, {"sum": 100})
