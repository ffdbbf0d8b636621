"""Keeps a lakebase's directory, with its keys and passwords, out of the git repository that it lies in."""

import os
from collections.abc import Collection
from pathlib import Path

from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.local.files import write_durably

_HEADING = "# Written by `lakebase up`: data, keys and passwords do not belong into git."
# The drafts of `write_durably`.
_DRAFTS = "/.*.new"


def is_all_ignored(root: Path) -> bool:
    """Whether `keep_out_of_git` has found that the directory is the lakebase's alone. Raises: OSError."""
    return _lines(root) == [_HEADING, "*"]


def has_lines_of_user(root: Path, own: Collection[str]) -> bool:
    """Whether the `.gitignore` has more than `keep_out_of_git` writes. Raises: OSError."""
    return not set(_lines(root)) <= {"", _HEADING, "*", _DRAFTS, *(f"/{name}" for name in own)}


def keep_out_of_git(root: Path, own: Collection[str]) -> None:
    """Adds to the directory's `.gitignore` what it lacks. own: the names of all that a lakebase puts there. Raises: OSError."""
    path, before = root / ".gitignore", _lines(root)
    if "*" in before:
        return
    # `*` would also hide the files of a user who works in this directory.
    has_others = root.name != ".lakebase" and any(it.name not in own for it in root.iterdir())
    is_shared = bool(before) or has_others or os.path.realpath("/proc/self/cwd") == os.fspath(root)
    patterns = [*(f"/{name}" for name in sorted(own)), _DRAFTS] if is_shared else ["*"]
    lines = [line for line in (_HEADING, *patterns) if line not in before]
    if not before:
        write_durably(path, "\n".join([*lines, ""]))
    elif lines:
        # The user's last line may lack its end.
        with path.open("a") as file:
            file.write("\n".join(["", *lines, ""]))


def _lines(root: Path) -> list[str]:
    path = root / ".gitignore"
    return path.read_text(errors="replace").splitlines() if is_present(path) else []
