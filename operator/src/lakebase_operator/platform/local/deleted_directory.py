"""Ends a lakebase whose directory was deleted while it ran, as by `rm -rf` or `git clean`.

The supervisor notices the deletion and kills its members. Until then they may have created files again, which would make the
next `up` refuse the directory. Either the supervisor or that `up` removes those, under the claim of `preflight.claim_setup`.
"""

import fcntl
import os
import signal
import time
from contextlib import suppress
from pathlib import Path

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.background import own_command
from lakebase_operator.platform.local.directory import OWN_NAMES, Directory
from lakebase_operator.platform.local.directory_fingerprint import WITNESS
from lakebase_operator.platform.local.files import remove
from lakebase_operator.platform.local.preflight import claim_setup
from lakebase_operator.platform.local.running import left_behind

# `rm` may still be at work, and would fail on a file that vanishes. It has ended when a pause changes nothing.
_PAUSE_SECONDS = 0.3
_PAUSES_MAX = 20
# An older file is one that an interrupted `rm` has spared, or one of a backup that is being put back.
_RECREATED_SECONDS = 60


class DeletionWatch:
    """Notices that the directory is deleted. Open files tell that from a move, also if a new lakebase is in its place."""

    def __init__(self, directory: Directory) -> None:
        """Call it once the supervisor has its lock."""
        self._directory = directory
        self._files = [_opened(path) for path in (directory.root / WITNESS, directory.supervisor.lock)]
        self._way = {path: _opened(path) for path in (directory.root, *directory.root.parents)}
        # The signal only ends the supervisor's wait. Where the kernel sends none, the next poll is a second away.
        signal.signal(signal.SIGIO, lambda number, frame: None)
        for path in (directory.root, directory.supervisor.root):
            with suppress(OSError):
                fcntl.fcntl(os.open(path, os.O_RDONLY), fcntl.F_NOTIFY, fcntl.DN_DELETE | fcntl.DN_MULTISHOT)

    def is_deleted(self) -> bool:
        """Whether two of three files are gone: a user may remove a single one. An error of the disk is no deletion."""
        return sum(map(_is_unlinked, self._files)) + _is_missing(self._directory.settings_file) >= 2

    def clear(self) -> None:
        """Removes what the killed members had created again, with the directories that lead there. Raises: NotReady, OSError."""
        killed_at = time.time()
        with claim_setup(self._directory.root):
            if _remove_recreated(self._directory, killed_at):
                for path in (path for path, before in self._way.items() if _is_unlinked(before)):
                    # A directory that is not empty is the user's.
                    with suppress(OSError):
                        path.rmdir()


def end_deleted(directory: Directory) -> None:
    """For a first `up`, which has the claim: ends what still runs of a deleted lakebase in the same place. Raises: OSError."""
    supervise = own_command(directory, "supervise")[1:]
    everyone = [process for children in procfs.children().values() for process in children]
    left = [process for process in everyone if procfs.command(process.pid)[1:] == supervise]
    left += left_behind(directory.supervisor)
    # Each has a log in the directory as its output. The processes of a moved lakebase have the same marks, and their logs.
    if any(_is_unlinked(f"/proc/{process.pid}/fd/1") for process in left):
        procfs.kill_trees(left)
        _remove_recreated(directory, time.time())


def _remove_recreated(directory: Directory, killed_at: float) -> bool:
    """Empties a directory that has nothing but what the killed members have just written. Returns whether it did."""
    before = None
    for _ in range(_PAUSES_MAX):
        found = _times_below(directory.root)
        if not found or directory.exists:
            return False
        if found == before:
            entries = list(directory.root.iterdir())
            is_ours = all(it.name in OWN_NAMES or it.match(".*.new") for it in entries)
            # A later file is the user's, as of a `cp -r` that has stalled. The time of a directory also changes by `rm`.
            has_later = any(at > killed_at and not path.is_dir() for path, at in found.items())
            if not is_ours or has_later or min(found.values()) < time.time() - _RECREATED_SECONDS:
                return False
            for entry in entries:
                # Only a user writes this file, for the next `up`.
                if entry.name != "places.json":
                    remove(entry)
            return True
        before = found
        time.sleep(_PAUSE_SECONDS)
    return False


def _times_below(root: Path) -> dict[Path, float]:
    """Returns when each file and directory was last changed."""
    found: dict[Path, float] = {}
    for parent, directories, files in os.walk(root):
        for path in (Path(parent, name) for name in (*directories, *files)):
            with suppress(FileNotFoundError):
                found[path] = path.lstat().st_mtime
    return found


def _opened(path: Path) -> int | None:
    try:
        return os.open(path, os.O_PATH)
    except FileNotFoundError:
        return None


def _is_unlinked(file: int | str | None) -> bool:
    """Whether an open file has no name any more. None stands for one that was gone before it could be opened."""
    try:
        return file is None or os.stat(file).st_nlink == 0  # noqa: PTH116  # Path takes no descriptor.
    except OSError:
        return False


def _is_missing(path: Path) -> bool:
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False
