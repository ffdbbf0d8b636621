"""Finds the directories of branches. Reads no manifest, so that the local proxy starts without the models."""

import os
from pathlib import Path

from lakebase_operator.file_presence import is_present
from lakebase_operator.naming import check_cluster_name
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady

DELETED = "deleted"
_WAKE = "branches.wake"


def branch_names(directory: Directory) -> list[str]:
    """Returns the names of all branches, also of deleted ones that the operator has not removed yet.

    Raises: OSError; FileNotFoundError too, because a missing directory does not prove that the branches were deleted.
    """
    with os.scandir(directory.branches) as entries:
        return sorted(entry.name for entry in entries if _is_name(entry.name) and not entry.is_file())


def all_branches(directory: Directory) -> list[Directory]:
    """Returns the directories of all branches; none in a lakebase that an earlier release started last. Raises: OSError."""
    return [directory.of_branch(name) for name in branch_names(directory)] if is_present(directory.branches) else []


def existing_branch(directory: Directory, name: str) -> Directory:
    """Returns the directory of a branch that a user names. Raises: NotReady if there is no such branch."""
    names = [branch.branch for branch in all_branches(directory) if not is_deleted(branch)]
    if name not in names:
        known = f"it has {', '.join(names)}" if names else f"`{directory.command('branch create', 'NAME')}` makes one"
        raise NotReady(f"the lakebase in {directory.root} has no branch {name!r}: {known}")
    return directory.of_branch(name)


def is_deleted(directory: Directory) -> bool:
    """Whether the user has deleted the branch for certain."""
    return (directory.home / DELETED).exists()


def operator_wake(directory: Directory) -> Path:
    """Returns the named pipe that tells the operator of new, changed and deleted branches."""
    return directory.supervisor.root / _WAKE


def local_proxy_wake(directory: Directory) -> Path:
    """Returns the same for the local proxy."""
    return directory.host.endpoints / _WAKE


def _is_name(text: str) -> bool:
    try:
        return bool(check_cluster_name(text))
    except ValueError:
        return False
