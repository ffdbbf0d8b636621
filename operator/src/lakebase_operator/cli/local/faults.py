"""`kill` and `freeze`: faults for watching a lakebase on this machine recover."""

import random
import shutil
import signal
import time
import uuid

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import Directory, MemberNote
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.members import MemberState, Phase
from lakebase_operator.platform.local.state_files import read_primary

# How long a killed member may take to exit while the kernel frees its resources.
_END_SECONDS = 30.0
_POLL_SECONDS = 0.02


def _member(directory: Directory, selector: str) -> str:
    """Resolves `primary`, `random` or a name to a member's name.

    Raises: NotReady.
    """
    notes = {path.name: MemberNote.read(path) for path in directory.members.iterdir()}
    known = sorted(name for name, note in notes.items() if note is not None)
    if not known:
        raise NotReady(f"nothing has started yet: {directory.status_command} shows what the lakebase is waiting for")
    if selector == "primary":
        return read_primary(directory)
    if selector == "random":
        return random.SystemRandom().choice(known)
    if selector not in known:
        raise NotReady(f"there is no member {selector}: write primary, random or one of {', '.join(known)}")
    return selector


def running(directory: Directory, name: str) -> tuple[MemberState, procfs.Process]:
    """Returns a member's state and process. Raises: NotReady."""
    state = directory.supervisor.state(name)
    if state is None or state.phase is Phase.ENDED or state.pid is None or state.start_ticks is None:
        raise NotReady(f"{name} does not run")
    return state, procfs.Process(state.pid, state.start_ticks)


def kill(directory: Directory, *, member: str, lose_disk: bool) -> None:
    """Kills a member's process. Raises: NotReady."""
    name = _member(directory, member)
    state, process = running(directory, name)
    files = directory.supervisor
    if lose_disk:
        files.hold(name)
    try:
        procfs.send(process, signal.SIGKILL)
        if lose_disk:
            _wait_ended(directory, name, state)
            volume = directory.volume(name)
            lost = volume.with_name(f".{name}.{uuid.uuid4()}.lost")
            # Rename first, so that the disk disappears atomically; deleting it takes time.
            volume.rename(lost)
            shutil.rmtree(lost)
    finally:
        if lose_disk:
            files.release(name)
    print(f"{name}: process {process.pid} was killed{', and its local files were deleted' if lose_disk else ''}")


def _wait_ended(directory: Directory, name: str, before: MemberState) -> None:
    deadline = time.monotonic() + _END_SECONDS
    while time.monotonic() < deadline:
        state = directory.supervisor.state(name)
        if state is None or state.phase is Phase.ENDED or state.instance != before.instance:
            return
        time.sleep(_POLL_SECONDS)
    raise NotReady(
        f"{name} was killed, but its status has not changed within {_END_SECONDS:g} s: "
        f"the background process that supervises it may have died; run {directory.up} to restart that process"
    )


def freeze(directory: Directory, *, member: str, seconds: float) -> None:
    """Suspends a member's processes for a time, or until Ctrl-C. Raises: NotReady."""
    name = _member(directory, member)
    _, process = running(directory, name)
    frozen: list[procfs.Process] = []
    try:
        # Repeat until no new process appears: a process may fork before it is stopped.
        while fresh := [p for p in (process, *procfs.descendants(process.pid)) if p not in frozen]:
            frozen += fresh
            for each in fresh:
                procfs.send(each, signal.SIGSTOP)
        print(f"{name}: {len(frozen)} processes are frozen for {seconds:g} s (Ctrl-C resumes them)", flush=True)
        time.sleep(seconds)
    finally:
        # Thaw children first, so that a parent finds them running.
        for each in reversed(frozen):
            procfs.send(each, signal.SIGCONT)
    print(f"{name}: goes on")
