"""Finds the directory that `--dir` and `--branch` name, for the verbs of this package."""

import os
from collections.abc import Callable
from pathlib import Path

from lakebase_operator.platform.local.branch_homes import existing_branch
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady


def with_any(verb: Callable[..., int | None], root: Path, **options: object) -> int | None:
    """Runs a verb that also takes a new, moved or copied directory."""
    return verb(Directory.named(root), **options)


def with_existing(
    verb: Callable[..., int | None], root: Path, branch: str | None = None, **options: object
) -> int | None:
    """Runs a verb on an existing lakebase or branch."""
    return verb(existing(root, branch), **options)


def existing(root: Path, branch: str | None = None) -> Directory:
    """Raises: NotReady, also if the lakebase last ran at another path: its files describe that one's processes and ports."""
    directory = Directory.named(root)
    before = directory.settings().root
    if before != os.fspath(directory.root):
        raise NotReady(
            f"{directory.root} was moved or copied from {before}, and has not been started at its new path: "
            f"first run {directory.up}"
        )
    return directory if branch is None else existing_branch(directory, branch)
