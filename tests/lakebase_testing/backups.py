"""Judges the backups in a directory by their documented format (`docs/formats/backups.md`), without asking the engine."""

import json
from pathlib import Path
from typing import cast

from lakebase_testing.admin import Json


def record(backups: Path, number: int | None = None) -> Json:
    """Returns the record of a backup, by default of the newest. backups: the directory of one lakebase's backups."""
    path = max(backups.glob("backups/" + "?" * 16)) if number is None else backups / f"backups/{number:016x}"
    return json.loads(path.read_text().splitlines()[0])


def kept(backups: Path) -> list[int]:
    """Returns the numbers of the backups that are kept."""
    return [int(str(summary["number"])) for summary in cast("list[Json]", record(backups)["kept"])]


def copies(backups: Path, number: int | None = None) -> set[Path]:
    """Returns the files of the layers that a backup names."""
    return {backups / "copies" / str(copy["name"]) for copy in cast("list[Json]", record(backups, number)["copies"])}


def missing_and_unnamed(backups: Path) -> tuple[set[Path], set[Path]]:
    """Returns the files that a kept backup needs and lacks, and all files that none of them needs."""
    named = {path for n in kept(backups) for path in (backups / f"backups/{n:016x}", *copies(backups, n))}
    stored = {path for path in backups.rglob("*") if path.is_file()}
    return named - stored, stored - named
