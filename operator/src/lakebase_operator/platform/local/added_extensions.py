"""The extensions that `lakebase extension add` has fetched for this user, and the PostgreSQL installations that have them.

    MAJOR/PACKAGE/           an extension's directory (`extension_package.py`), with Debian's `version`
    postgresql/MAJOR-HASH/   an installed PostgreSQL with all of them, made by `lakebase engine add-extensions`
    apt/                     the lists of Debian's packages

Knows nothing about lakebases, and fetches nothing.
"""

import hashlib
import logging
import os
import subprocess
import time
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache
from pathlib import Path

VARIABLE = "LAKEBASE_EXTENSIONS"
# PostgreSQL's user cannot enter root's home.
_OF_ROOT = Path("/var/lib/lakebase/extensions")
_PROGRAM_SECONDS = 60
# If packages keep changing, the next call goes on.
_MERGES_MAX = 3
_RETRY_SECONDS = 60

_log = logging.getLogger(__name__)
_merged_from: dict[Path, list[int]] = {}
_failed_at: dict[Path, float] = {}


class MergeFailed(Exception):
    """The installation with extensions cannot be made; the text says why."""


@dataclass(frozen=True)
class AddedExtensions:
    """One directory of extensions."""

    root: Path

    @classmethod
    def find(cls, known: str = "") -> AddedExtensions:
        """Returns the directory that the variable names, else the one that a lakebase has used, else the user's own."""
        if named := os.environ.get(VARIABLE) or known:
            return cls(Path(named).resolve())
        home = os.environ.get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share")  # noqa: PTH111  # A user may have no home.
        return cls(_OF_ROOT if os.geteuid() == 0 else Path(home, "lakebase", "extensions").resolve())

    def packages(self, major: int) -> dict[str, Path]:
        """Returns the directory of each added package."""
        directory = self.root / str(major)
        paths = sorted(directory.iterdir()) if os.access(directory, os.R_OK) else []
        return {path.name: path for path in paths if path.is_dir()}

    def merged(self, lakebase: str, bin_dir: str, major: int) -> str:
        """Returns the programs of this PostgreSQL with the added extensions; `bin_dir` itself if there never were any.

        Follows changes of both, such as a new minor release, at the cost of a few `stat` calls. Raises: MergeFailed.
        """
        into = self._installation(bin_dir, major)
        if not _was_made(into) and not self.packages(major):
            return bin_dir
        for _ in range(_MERGES_MAX):
            sources = [_changed_ns(path) for path in (self.root / str(major), *_watched(bin_dir))]
            if _merged_from.get(into) == sources and os.access(into / "bin", os.F_OK):
                break
            merge(lakebase, bin_dir, self.packages(major).values(), into)
            _merged_from[into] = sources
        return os.fspath(into / "bin")

    def merged_or_last(self, lakebase: str, bin_dir: str, major: int) -> str:
        """Like `merged`, but keeps what there is after a failure: a failover must not wait for a full disk."""
        into = self._installation(bin_dir, major)
        if into not in _failed_at or time.monotonic() - _failed_at[into] >= _RETRY_SECONDS:
            try:
                return self.merged(lakebase, bin_dir, major)
            except MergeFailed as error:
                _log.warning("PostgreSQL with the added extensions is not up to date: %s", error)
                _failed_at[into] = time.monotonic()
        return os.fspath(into / "bin") if _was_made(into) else bin_dir

    def _installation(self, bin_dir: str, major: int) -> Path:
        return self.root / "postgresql" / f"{major}-{hashlib.sha256(os.fsencode(bin_dir)).hexdigest()[:8]}"


def merge(lakebase: str, bin_dir: str, extensions: Iterable[Path], into: Path) -> None:
    """Makes `into` the PostgreSQL of `bin_dir` with these extensions. Raises: MergeFailed."""
    options = [f"--postgres-bin={bin_dir}", f"--into={into}", *(f"--extension={path}" for path in extensions)]
    _output([lakebase, "engine", "add-extensions", *options])


@cache
def files_of(bin_dir: str) -> tuple[Path, Path]:
    """Returns a PostgreSQL's directories of libraries and of control files. Raises: MergeFailed."""
    libraries, shared = _output([f"{bin_dir}/pg_config", "--pkglibdir", "--sharedir"]).splitlines()
    return Path(libraries), Path(shared, "extension")


def _was_made(into: Path) -> bool:
    """Then it stays in use, even while it cannot be read: another directory of programs would restart the computes."""
    return into in _merged_from or os.access(into / "bin" / "postgres", os.F_OK)


def _watched(bin_dir: str) -> list[Path]:
    """A package manager renames files into place, which changes these directories. `make install` may overwrite the program."""
    return [Path(bin_dir), Path(bin_dir, "postgres"), *files_of(bin_dir)]


def _changed_ns(path: Path) -> int:
    try:
        return path.stat().st_ctime_ns
    except OSError:
        return 0


def _output(command: list[str]) -> str:
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=_PROGRAM_SECONDS)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise MergeFailed(f"{command[0]} cannot be run: {error}") from error
    if result.returncode != 0:
        raise MergeFailed(result.stderr.strip().removeprefix("lakebase: ") or f"{command[0]} fails")
    return result.stdout
