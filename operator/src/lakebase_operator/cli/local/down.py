"""`down`: stops a lakebase on this machine, or deletes it."""

from pathlib import Path

from lakebase_operator.cli.local.directories import holding_lakebase
from lakebase_operator.platform.local.branch_homes import all_branches, is_deleted
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.down import bring_down
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.known_directories import DEFAULT, default_directory
from lakebase_operator.platform.local.running import is_stopped
from lakebase_operator.platform.local.unlogged_rows import find_unlogged_rows


def down(root: Path | None, *, delete_data: bool, may_empty_unlogged: bool) -> None:
    """root: None without `--dir`. Raises: NotReady."""
    found = root or default_directory()
    if delete_data and root is None and found != DEFAULT:
        raise NotReady(
            f"the lakebase in {found} is not in the current directory, so nothing was deleted. To delete it, name it: "
            f"`{Directory(found).command('down --delete-data')}`"
        )
    directory = holding_lakebase(found)
    if not delete_data:
        stop(directory, may_empty_unlogged=may_empty_unlogged)
        return
    names = [branch.branch for branch in all_branches(directory) if not is_deleted(branch)]
    bring_down(directory, delete=True)
    branches = f", with the {'branches' if len(names) > 1 else 'branch'} {', '.join(names)}" if names else ""
    has_others = directory.root.exists() and any(directory.root.iterdir())
    print(f"{directory.root}: removed{branches}{'; other files in the directory are kept' if has_others else ''}")


def stop(directory: Directory, *, may_empty_unlogged: bool) -> None:
    """Stops everything, and says what is kept. Raises: NotReady."""
    was_stopped = is_stopped(directory)
    unlogged = [] if was_stopped else find_unlogged_rows(directory)
    if not may_empty_unlogged and (blocked := next((it for it in unlogged if it.obstacle), None)):
        raise NotReady(
            f"nothing was stopped: the unlogged tables of {blocked.owner} would be emptied, since {blocked.obstacle}. "
            f"Try again later, or give them up with `{directory.command('down --may-empty-unlogged')}`"
        )
    bring_down(directory, delete=False)
    ran = "nothing was running" if was_stopped else "everything has stopped"
    if lost := ", ".join(it.owner for it in unlogged if not it.were_saved()):
        print(f"{ran}; the unlogged tables of {lost} were not saved, and start empty, as after a crash")
        print(f"all other data is kept in {directory.root}")
    else:
        print(f"{ran}; the data is kept in {directory.root}")
