"""Finds lakebases on this machine: above the current directory, among the user's earlier ones, and among running processes.

`up` keeps a link to each directory in ~/.local/state/lakebase. Only `list` and the choice of ports depend on the links, so a
lakebase also works for a user without a home.
"""

import hashlib
import os
from contextlib import suppress
from pathlib import Path

from lakebase_operator.platform.local import procfs

DEFAULT = Path(".lakebase")
_SETTINGS = "settings.json"


def default_directory(start: Path = Path()) -> Path:
    """Returns the directory for a command without `--dir`: the nearest lakebase above `start`, or else `.lakebase` there.

    Another user's lakebase is never taken, because its settings name programs that commands run. Nor is one outside the Git
    repository of `start`, which belongs to another project.
    """
    found = None if os.path.lexists(start / DEFAULT) else nearest_above(start)
    if found is None or not _is_own(found):
        return start / DEFAULT
    here = start.resolve()
    between = (here, *here.parents)[: len(here.parts) - len(found.parent.parts)]
    return start / DEFAULT if any(os.path.lexists(each / ".git") for each in between) else found


def nearest_above(start: Path = Path()) -> Path | None:
    """Returns the nearest `.lakebase` of a parent directory, whoever owns it."""
    # The working directory may have been deleted.
    with suppress(FileNotFoundError):
        return next((it / DEFAULT for it in start.resolve().parents if _has_lakebase(it / DEFAULT)), None)
    return None


def remember(root: Path) -> None:
    """Adds a lakebase to the user's, and drops those that are gone. Does nothing if the user has no home to write to."""
    links = _links()
    with suppress(OSError):
        # After `sudo -E`, root must not leave directories in the user's home that the user cannot write.
        if next(it for it in (links, *links.parents) if it.exists()).stat().st_uid != os.geteuid():
            return
        links.mkdir(mode=0o700, parents=True, exist_ok=True)
        for link in links.iterdir():
            if link.is_symlink() and not _has_lakebase(link):
                link.unlink(missing_ok=True)
        if not _link(root).is_symlink():
            _link(root).symlink_to(root)


def forget(root: Path) -> None:
    """Drops a deleted lakebase from the user's. A link that stays is ignored."""
    with suppress(OSError):
        _link(root).unlink()


def remembered() -> set[Path]:
    """Returns the directories that this user has started, and that still hold a lakebase."""
    with suppress(OSError):
        return {link.resolve() for link in _links().iterdir() if _has_lakebase(link)}
    return set()


def running_directories() -> set[Path]:
    """Returns the directories of the running lakebases whose processes this user may inspect."""
    # Imported late: every command loads this module for its default.
    from lakebase_operator.platform.local.members import MARK

    everyone = [process for children in procfs.children().values() for process in children]
    marks = {procfs.environment(process.pid).get(MARK, "") for process in everyone}
    # The format is that of `MemberFiles.mark`.
    return {Path(mark.split(":", 2)[2]).parent for mark in marks if mark.count(":") >= 2}


def users_directories() -> list[Path]:
    """Returns all of the user's lakebases that can be found, also those that an earlier release has started."""
    others = {*running_directories(), default_directory()}
    return sorted(remembered() | {root.resolve() for root in others if _has_lakebase(root) and _is_own(root)})


def _has_lakebase(root: Path) -> bool:
    return (root / _SETTINGS).exists()


def _is_own(root: Path) -> bool:
    with suppress(OSError):
        return {it.st_uid for it in (root.lstat(), root.stat(), (root / _SETTINGS).stat())} == {os.geteuid()}
    return False


def _links() -> Path:
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111  # A user may have no home.
    # A relative path counts as no home: the links would be scattered over the user's projects.
    return Path(state if Path(state).is_absolute() else os.devnull, "lakebase")


def _link(root: Path) -> Path:
    return _links() / hashlib.sha256(os.fsencode(root)).hexdigest()[:16]
