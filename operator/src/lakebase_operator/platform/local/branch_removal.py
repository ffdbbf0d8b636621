"""Removes what deleted branches have on this machine: processes, disks, ports and files.

The lakebase's planner removes their logs and objects afterwards. Each call goes as far as it can without waiting, and the next
one goes on from there, also after a crash.
"""

import shutil
import signal
from collections.abc import Collection

from lakebase_operator.naming import pooler_service
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.branch_homes import branch_names, is_deleted
from lakebase_operator.platform.local.branches import announce
from lakebase_operator.platform.local.directory import Directory, owner_of, owner_of_port
from lakebase_operator.platform.local.files import locked, remove_tree, sync_directory
from lakebase_operator.platform.local.members import Phase, boot_id

_REMOVED = ".removed"


def tear_down(directory: Directory) -> bool:
    """Ends the members of a branch whose rounds have stopped, then removes its files. Returns whether all is gone.

    Raises: OSError; ValueError if a file of the supervisor is damaged.
    """
    if not is_deleted(directory):
        # An earlier call has finished, and the name may belong to a new branch by now.
        return True
    if not _end_members(directory):
        return False
    for volume in directory.volumes():
        remove_tree(volume)
    removed = directory.branches / _REMOVED
    if removed.exists():
        shutil.rmtree(removed)
    with locked(directory.branches):
        directory.ports.release_where(lambda what: owner_of_port(what) == directory.branch)
        # Renamed first: a directory that has lost only its mark `deleted` would be a branch again.
        directory.home.rename(removed)
        sync_directory(directory.branches)
    announce(directory)
    shutil.rmtree(removed)
    return True


def remove_strays(host: Directory, name: str, busy: Collection[str]) -> None:
    """Removes the members and ports of branches without a directory: removed by hand, or declared by an interrupted command.

    name: the lakebase's; busy: branches whose rounds have not stopped yet. Raises: as `tear_down`.
    """
    with locked(host.branches):
        # The pooler has the name that the compute of a branch NAME-pooler would have.
        known = {"", name, pooler_service(name), *busy, *branch_names(host)}
        owners = {*map(owner_of, host.supervisor.names()), *map(owner_of_port, host.ports.all())}
        for stray in map(host.of_branch, owners - known):
            if _end_members(stray):
                for volume in stray.volumes():
                    remove_tree(volume)
                host.ports.release_where(lambda what, gone=stray.branch: owner_of_port(what) == gone)


def _end_members(directory: Directory) -> bool:
    """Kills the members of a branch; returns whether the supervisor has confirmed that none is left."""
    files = directory.supervisor
    names = [name for name in files.names() if owner_of(name) == directory.branch]
    for name in names:
        files.unwant(name)
        files.release(name)
        state = files.state(name)
        # Kill the member: a compute's shutdown checkpoint would wait for page servers that end, too, and its data is deleted.
        is_live = state is not None and state.phase is Phase.RUNNING and state.boot == boot_id()
        if state is not None and is_live and state.pid is not None and state.start_ticks is not None:
            procfs.send(procfs.Process(state.pid, state.start_ticks), signal.SIGKILL)
    return not names
