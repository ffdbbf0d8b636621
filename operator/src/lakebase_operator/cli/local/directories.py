"""Finds the directory that `--dir` and `--branch` name, for the verbs of this package."""

import os
from collections.abc import Callable
from pathlib import Path
from shlex import quote

from lakebase_operator.platform.local.branch_homes import existing_branch
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.known_directories import DEFAULT, nearest_above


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
    directory = holding_lakebase(root)
    before = directory.settings().root
    if before != os.fspath(directory.root):
        raise NotReady(
            f"{directory.root} was moved or copied from {before}, and has not been started at its new path: "
            f"first run {directory.up}"
        )
    return directory if branch is None else existing_branch(directory, branch)


def holding_lakebase(root: Path) -> Directory:
    """Raises: NotReady if no lakebase is there. The text names one above that `default_directory` has passed over."""
    directory = Directory.named(root)
    if root == DEFAULT and not directory.exists and (above := nearest_above()) is not None:
        raise NotReady(
            f"there is no lakebase in {directory.root}. The one in {above} may be of another project or user: "
            f"to use it, add `--dir {quote(str(above))}`; or begin another one with {directory.up}"
        )
    directory.settings()
    return directory
