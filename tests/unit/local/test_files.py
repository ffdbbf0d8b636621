"""Small files are parsed only after a change, and without pydantic if they are as this release writes them."""

import json
import os
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from lakebase_operator.platform.local.confinement import Confinement
from lakebase_operator.platform.local.files import FileDamaged, publish, read_as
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
