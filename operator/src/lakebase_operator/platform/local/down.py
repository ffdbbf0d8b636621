"""`down`: stops all processes in order, and leaves none behind even if the supervisor was killed earlier."""

import asyncio
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from shlex import quote

from lakebase_operator.api.status import Bootstrap
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.background import spawn_supervisor
from lakebase_operator.platform.local.directory import Directory, is_copy
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.interrupts import held
from lakebase_operator.platform.local.known_directories import forget
from lakebase_operator.platform.local.own_files import may_have_users_files, remove_own_files
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.local.state_files import read_status
from lakebase_operator.platform.local.supervisor import running_supervisor, stop_supervisor
from lakebase_operator.platform.programs import ProgramFailed, run

# PostgreSQL gets a minute for its checkpoint, and the other processes 20 s each.
_STOP_SECONDS = 150.0
_START_SECONDS = 30.0
_POLL_SECONDS = 0.02
# A bucket removes a thousand objects in a second, and there may be millions.
_REMOVE_SECONDS = 3600.0
# In the PGDATA of each compute (docs/formats/agent-files.md).
_UNREADABLE = "pgsql_tmp.THIS_IS_A_CACHE_NOT_A_DATABASE"


def bring_down(directory: Directory, *, delete: bool) -> None:
    """Stops everything. With `delete`, also removes the directory and the lakebase's object storage.

    Raises: NotReady if a process does not exit, or if the objects cannot be removed; the directory then stays.
    """
    files = directory.supervisor
    if running_supervisor(files) is None and left_behind(files):
        # The supervisor was killed: a new one adopts the remaining processes and stops them in order.
        spawn_supervisor(directory)
        _wait(lambda: running_supervisor(files) is not None, _START_SECONDS, "the supervisor does not start")
    pid = running_supervisor(files)
    stop_supervisor(files)
    _wait(
        lambda: running_supervisor(files) is None, _STOP_SECONDS, f"supervisor {pid} does not end: see {directory.logs}"
    )
    for process in left_behind(files):
        procfs.send(process, signal.SIGKILL)
    # Tools that copy a directory warn about sockets.
    files.status_socket.unlink(missing_ok=True)
    if not delete:
        # The unreadable file has kept backup tools from taking a running compute's cache for a database. Now it would only fail
        # a copy of the whole directory, and no compute starts from such a cache again.
        for path in directory.root.glob(f"volumes/*/data/*/{_UNREADABLE}"):
            path.unlink(missing_ok=True)
    else:
        _remove_objects(directory)
        # Defer Ctrl-C: `down` would not recognize a half-deleted directory as a lakebase.
        with held():
            remove_own_files(directory)
            forget(directory.root)


def _remove_objects(directory: Directory) -> None:
    """Removes objects stored outside any lakebase's directory. Must precede deleting the directory, which holds their UUID.

    Raises: NotReady.
    """
    settings = directory.settings()
    url, cluster = settings.object_storage_url, directory.cluster()
    if not cluster or not _may_have_objects(directory) or _is_in_a_directory(url):
        return
    if is_copy(directory, settings):
        print(
            f"objects stay in {url}: {directory.root} is a copy of another directory, which may have them",
            file=sys.stderr,
        )
        return
    command = [settings.engine.lakebase, "remove", "--object-storage", url, "--cluster", cluster]
    try:
        print(asyncio.run(run(command, seconds=_REMOVE_SECONDS)), end="", flush=True)
    except ProgramFailed as error:
        why = str(error).splitlines()[-1]
        root = directory.root
        by_hand = "" if may_have_users_files(root) else f", and `rm -r {quote(str(root))}` leaves them there"
        raise NotReady(
            f"everything has stopped, but its objects stay in {url}: {why}; "
            f"`{directory.command('down --delete-data')}` tries again{by_hand}"
        ) from error


def _is_in_a_directory(url: str) -> bool:
    """Whether the objects lie inside a lakebase's directory: this one, or the original that it was copied from."""
    return url.startswith("file://") and any(
        Directory(parent).exists for parent in Path(url.removeprefix("file://")).parents
    )


def _may_have_objects(directory: Directory) -> bool:
    """Whether an import may have started. If none has, an unreachable store must not block the deletion."""
    try:
        stored = read_status(directory)
    except StatusUnreadable:
        return True
    return stored is None or stored.status.bootstrap not in (Bootstrap(), Bootstrap(is_from_backup=True))


def _wait(condition: Callable[[], bool], seconds: float, otherwise: str) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise NotReady(otherwise)
        time.sleep(_POLL_SECONDS)
