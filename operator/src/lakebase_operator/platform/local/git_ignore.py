"""Keeps a lakebase's directory, with its keys and passwords, out of the git repository that it lies in."""

import os
from collections.abc import Collection
from pathlib import Path

from lakebase_operator.platform.local.files import write_durably

_HEADING = "# Written by `lakebase up`: data, keys and passwords do not belong into git."
# The drafts of `write_durably`.
_DRAFTS = "/.*.new"


def is_shared_with_user(root: Path) -> bool:
    """Whether `keep_out_of_git` has found that the user works in this directory, too. Raises: OSError."""
    path = root / ".gitignore"
    return path.exists() and _DRAFTS in path.read_text(errors="replace").splitlines()


def keep_out_of_git(root: Path, own: Collection[str]) -> None:
    """Adds to the directory's `.gitignore` what it lacks. own: the names of all that a lakebase puts there. Raises: OSError."""
    path = root / ".gitignore"
    before = path.read_text(errors="replace").splitlines() if path.exists() else []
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
