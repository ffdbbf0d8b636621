"""`down`: stops a lakebase on this machine, or deletes it."""

from pathlib import Path

from lakebase_operator.cli.local.directories import holding_lakebase
from lakebase_operator.platform.local.branch_homes import all_branches, is_deleted
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.down import bring_down
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.known_directories import DEFAULT, default_directory
from lakebase_operator.platform.local.running import is_stopped


def down(root: Path | None, *, delete_data: bool) -> None:
    """root: None without `--dir`. Raises: NotReady."""
    found = root or default_directory()
    if delete_data and root is None and found != DEFAULT:
        raise NotReady(
            f"the lakebase in {found} is not in the current directory, so nothing was deleted. To delete it, name it: "
            f"`{Directory(found).command('down --delete-data')}`"
        )
    directory = holding_lakebase(found)
    if not delete_data:
        ran = "nothing was running" if is_stopped(directory) else "everything has stopped"
        bring_down(directory, delete=False)
        print(f"{ran}; the data is kept in {directory.root}")
        return
    names = [branch.branch for branch in all_branches(directory) if not is_deleted(branch)]
    bring_down(directory, delete=True)
    branches = f", with the {'branches' if len(names) > 1 else 'branch'} {', '.join(names)}" if names else ""
    has_others = directory.root.exists() and any(directory.root.iterdir())
    print(f"{directory.root}: removed{branches}{'; other files in the directory are kept' if has_others else ''}")
