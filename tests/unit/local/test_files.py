"""Small files are parsed only after a change, and without pydantic if they are as this release writes them."""

import json
import os
import threading
import weakref
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from lakebase_operator.platform.local.confinement import Confinement
from lakebase_operator.platform.local.files import FileDamaged, publish, read_as, read_parsed
from lakebase_operator.platform.local.log_files import append_event
from lakebase_operator.platform.local.members import WantedMember
from lakebase_operator.platform.local.plain_records import from_plain

CONFINEMENT = Confinement(hidden=["/a"], shown=["/b"], writable="/c", secret_variables=[])
MEMBER = WantedMember("m", ["true"], "/", "log", 1, "r", restart=True, environment={"A": "b"}, confinement=CONFINEMENT)


def test_what_this_release_writes_needs_no_pydantic() -> None:
    """Otherwise the supervisor would load it, and take three times as long to start."""
    assert from_plain(WantedMember, json.loads(json.dumps(asdict(MEMBER)))) == MEMBER


def test_a_change_is_seen_although_size_time_and_inode_are_the_same(tmp_path: Path) -> None:
    """Two writes may fall into one tick of the file system's clock."""
    publish(file := tmp_path / "m.json", asdict(MEMBER))
    before = file.stat()
    assert read_as(file, WantedMember) is read_as(file, WantedMember)

    file.write_text(json.dumps(asdict(changed := replace(MEMBER, incarnation=2))))
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))

    assert read_as(file, WantedMember) == changed


def test_an_unknown_key_is_ignored_and_a_wrong_value_is_named(tmp_path: Path) -> None:
    """Another release may have written the file, or a person may have edited it."""
    publish(file := tmp_path / "m.json", asdict(MEMBER) | {"later": 1})
    assert read_as(file, WantedMember) == MEMBER

    publish(file, asdict(MEMBER) | {"command": [1]})
    with pytest.raises(FileDamaged, match="command"):
        read_as(file, WantedMember)


def test_contents_of_removed_files_are_forgotten(tmp_path: Path) -> None:
    """Regression: the operator kept the parsed statuses of hundreds of deleted branches."""
    alive = weakref.WeakSet[threading.Event]()

    def parse(_path: Path, _content: dict[str, object]) -> threading.Event:
        alive.add(parsed := threading.Event())
        return parsed

    (tmp_path / "stays").write_text("{}")
    first = read_parsed(tmp_path / "stays", parse)
    for path in (tmp_path / str(number) for number in range(500)):
        path.write_text("{}")
        read_parsed(path, parse)
        path.unlink()

    assert len(alive) < 100
    assert read_parsed(tmp_path / "stays", parse) is first


def test_only_the_newest_events_are_kept(tmp_path: Path) -> None:
    """Regression: the file grew with each failover, branch and backup."""
    events, lines = tmp_path / "events.jsonl", [f"{number:>10000}" for number in range(1000)]
    for line in lines:
        append_event(events, line)

    kept = events.read_text().splitlines()
    assert 200 < len(kept) < 420
    assert kept == lines[-len(kept) :]
