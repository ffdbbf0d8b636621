"""Runs the engine's commands, and judges the backups in a directory by their documented format (`docs/formats/backups.md`)."""

import json
import os
import shutil
import subprocess
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import cast

from lakebase_testing.admin import Json
from lakebase_testing.cluster import LocalCluster
from lakebase_testing.environment import environment, give_to_postgres, scratch
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import StockServer


class RestoredCluster(LocalCluster):
    """A lakebase of three shards that is restored at once, and starts with its `with` block. The original has stripes of 16."""

    def __init__(self, url: str, *options: str, **variables: str) -> None:
        super().__init__(
            members=1, page_service=PageServiceSettings(shards=3, stripe_blocks=16, freeze_interval="10min")
        )
        target = [f"--object-storage={self.object_storage}", *self.log_arguments(), "--shards=3"]
        lakebase("backup", "restore", f"--from={url}", *target, *options, status=0, **variables)

    def import_backup(self, settings: PageServiceSettings) -> None:
        """The restore has taken the place of the import."""


def lakebase(*arguments: object, status: int = 0, **variables: str) -> str:
    """Runs the engine and expects `status`; returns its output, or after a failure its message."""
    result = run_engine(arguments, status, variables)
    return result.stderr if status else result.stdout


def run_engine(
    arguments: Sequence[object], status: int, variables: dict[str, str], wrapper: Sequence[str] = ()
) -> subprocess.CompletedProcess[str]:
    """Runs the engine behind the command prefix `wrapper`, and expects `status`."""
    line = [str(word) for word in (*wrapper, environment().lakebase, *arguments)]
    result = subprocess.run(line, capture_output=True, text=True, check=False, timeout=300, env=os.environ | variables)
    assert result.returncode == status, f"{' '.join(line)}:\n{result.stdout}{result.stderr}"
    return result


@contextmanager
def exported_backup(url: str, *options: str, **variables: str) -> Generator[StockServer]:
    """A stock PostgreSQL on the export of a backup."""
    directory = scratch("export")
    lakebase("export", f"--backup={url}", f"--to={directory / 'files'}", *options, status=0, **variables)
    (directory / "files" / "pg_hba.conf").write_text("host all all 127.0.0.1/32 trust\n")
    for path in (directory, *directory.rglob("*")):
        give_to_postgres(path)
    server = StockServer.create(directory, directory / "files")
    try:
        server.start()
        yield server
    finally:
        server.stop()
        shutil.rmtree(directory)


def record(backups: Path, number: int | None = None) -> Json:
    """Returns the record of a backup, by default of the newest. backups: the directory of one lakebase's backups."""
    path = max(backups.glob("backups/" + "?" * 16)) if number is None else backups / f"backups/{number:016x}"
    return json.loads(path.read_text().splitlines()[0])


def kept(backups: Path) -> list[int]:
    """Returns the numbers of the backups that are kept."""
    listed = [int(str(summary["number"])) for summary in cast("list[Json]", record(backups)["kept"])]
    return [number for number in listed if not (backups / f"backups/{number:016x}_forgotten").exists()]


def copies(backups: Path, number: int | None = None) -> set[Path]:
    """Returns the files of the layers that a backup names."""
    return {backups / "copies" / str(copy["name"]) for copy in cast("list[Json]", record(backups, number)["copies"])}


def missing_and_unnamed(backups: Path) -> tuple[set[Path], set[Path]]:
    """Returns the files that a kept backup needs and lacks, and all files that none of them needs."""
    named = {path for n in kept(backups) for path in (backups / f"backups/{n:016x}", *copies(backups, n))}
    stored = {path for path in backups.rglob("*") if path.is_file()}
    return named - stored, stored - named
