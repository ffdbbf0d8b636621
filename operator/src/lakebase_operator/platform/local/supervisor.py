"""Keeps the wanted processes running. When a process exits, all its descendants are killed too.

Knows nothing about what the processes do: the files of `members.py` say what is wanted. On SIGTERM or SIGINT it stops its members
in order. If it is killed they keep running, and the next supervisor adopts them by a mark in their environment. Single-threaded;
waits only on descriptors: pidfds, a signal pipe and its named pipe.
"""

import fcntl
import logging
import os
import selectors
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from lakebase_operator.platform.local import libc, procfs
from lakebase_operator.platform.local.confinement import shortcomings
from lakebase_operator.platform.local.log_files import copy_aside, set_aside
from lakebase_operator.platform.local.members import (
    BACKUP_VARIABLES,
    LAKEHOUSE_VARIABLES,
    MARK,
    MemberFiles,
    MemberState,
    Phase,
    WantedMember,
    boot_id,
    boot_seconds,
)
from lakebase_operator.platform.local.wake import drain, open_wake, wake

_log = logging.getLogger("lakebase.supervisor")

# How often the files are reread without a wake-up, and the descendants of adopted processes are listed.
_POLL_SECONDS = 1.0
# The pause between attempts to kill a member's leftover processes, which need a moment to die.
_ROUND_SECONDS = 0.005
# Restart back-off: doubles at each start up to the maximum, and is reset after a run longer than `_STEADY_SECONDS`.
_BACKOFF_SECONDS = 0.1
_BACKOFF_SECONDS_MAX = 5.0
_STEADY_SECONDS = 30.0
# A process that exits sooner than this counts towards a crash loop.
_QUICK_SECONDS = 5.0
# How often the sizes of running members' logs are checked.
_LOGS_SECONDS = 60.0

# The lock file has the pid, and after the supervisor's end a second line: `_STOPPED`, or its error. The pid is padded, and the
# error cut, so that both fit into the file's one block: writing them needs no free space on a full disk.
_PID_CHARACTERS = 32
_ERROR_BYTES_MAX = 400
_STOPPED = "stopped"
# `running_supervisor` holds the lock briefly, so a starting supervisor tries several times before it gives up.
_LOCK_TRIES = 20
_LOCK_PAUSE_SECONDS = 0.01

_PR_SET_CHILD_SUBREAPER = 36


class AlreadyRunning(Exception):
    """Another supervisor holds this directory's lock."""


@dataclass(frozen=True)
class Ending:
    """How a supervisor has ended. One that was neither stopped nor had an error was killed."""

    pid: str
    """Tells this ending from an earlier one."""
    was_stopped: bool
    error: str


class _Member:
    """What the supervisor knows about one member."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.wanted: WantedMember | None = None
        # `WantedMember.listener`, which is still needed after the member is no longer wanted.
        self.listener = ""
        self.incarnation = 0
        self.starts = 0
        self.revision = ""
        self.phase = Phase.ENDED
        # The running process.
        self.process: procfs.Process | None = None
        # The running process, or the one that ran last.
        self.last: procfs.Process | None = None
        # Set if this supervisor started the process; None for an adopted process.
        self.child: subprocess.Popen[bytes] | None = None
        self.descriptor: int | None = None
        self.leftovers: list[procfs.Process] = []
        self.started_at: float | None = None
        self.ended_at: float | None = None
        self.exit_status: int | None = None
        self.quick_ends = 0
        self.error: str | None = None
        self.kill_at: float | None = None
        self.start_at = 0.0
        self.backoff_seconds = _BACKOFF_SECONDS
        # False while the state could not be written; the member then has no state file.
        self.is_reported = True

    def state(self) -> MemberState:
        return MemberState(
            name=self.name,
            phase=self.phase,
            incarnation=self.incarnation,
            starts=self.starts,
            revision=self.revision,
            pid=self.last.pid if self.last else None,
            start_ticks=self.last.start_ticks if self.last else None,
            started_at=self.started_at,
            ended_at=self.ended_at,
            exit_status=self.exit_status,
            quick_ends=self.quick_ends,
            error=self.error,
            boot=boot_id(),
        )


class Supervisor:
    """The supervisor of one directory. `run` returns after a stop signal, once all members have exited."""

    def __init__(self, files: MemberFiles) -> None:
        """Locks the directory.

        Raises: AlreadyRunning.
        """
        self._files = files
        files.create()
        self._lock = take_lock(files)
        os.ftruncate(self._lock, _PID_CHARACTERS + 1)
        os.pwrite(self._lock, f"{os.getpid():<{_PID_CHARACTERS}}\n".encode(), 0)
        self._members: dict[str, _Member] = {}
        self._selector = selectors.DefaultSelector()
        self._ending = False
        self._killing = False
        self._logs_at = 0.0

    def run(self, is_deleted: Callable[[], bool] = lambda: False) -> None:
        """Keeps the members running until SIGTERM or SIGINT; a second one kills them at once, as does `is_deleted`."""
        try:
            self._supervise(is_deleted)
        except Exception as error:
            self._note_ending(f"{type(error).__name__}: {error}")
            raise
        self._note_ending(_STOPPED)

    def _note_ending(self, text: str) -> None:
        with suppress(OSError):
            os.pwrite(self._lock, text.encode(errors="replace")[:_ERROR_BYTES_MAX], _PID_CHARACTERS + 1)

    def _supervise(self, is_deleted: Callable[[], bool]) -> None:
        self._take_signals()
        become_subreaper()
        woken = open_wake(self._files.wake)
        self._selector.register(woken, selectors.EVENT_READ, lambda: drain(woken))
        self._load_states()
        self._adopt()
        for member in self._members.values():
            self._report(member)
        while not (self._ending and all(member.phase is Phase.ENDED for member in self._members.values())):
            if is_deleted():
                self._kill_all()
                return
            now = boot_seconds()
            self._reconcile(now)
            self._bound_logs(now)
            for key, _ in self._selector.select(max(0.0, self._next_deadline(now) - now)):
                act: Callable[[], None] = key.data
                act()
            self._reap()
        for member in self._members.values():
            self._report(member)
        _log.info("everything has ended")

    def _bound_logs(self, now: float) -> None:
        if now >= self._logs_at:
            self._logs_at = now + _LOGS_SECONDS
            for member in self._members.values():
                if member.phase is Phase.RUNNING and member.wanted is not None:
                    copy_aside(Path(member.wanted.log))

    def _kill_all(self) -> None:
        """Kills all members and reports nothing: an orderly stop would write files, and so create the directory again."""
        known = [it for member in self._members.values() for it in (member.process, *member.leftovers) if it]
        procfs.kill_trees(known)
        # Orphans have become children of this process.
        procfs.kill_trees(procfs.descendants(os.getpid()))

    # --- Taking over from an earlier supervisor ------------------------------------------------------------------------

    def _load_states(self) -> None:
        """Loads the previous supervisor's reports, so that a new supervisor does not restart members that should stay ended."""
        try:
            states = self._files.member_states()
        except ValueError as error:
            _log.error("%s: the earlier states are discarded", error)
            states = {}
        for name, state in states.items():
            member = self._members[name] = _Member(name)
            member.incarnation, member.starts, member.revision = state.incarnation, state.starts, state.revision
            member.exit_status = state.exit_status if state.phase is Phase.ENDED else None
            member.quick_ends = state.quick_ends
            if state.boot == boot_id():
                member.started_at, member.ended_at = state.started_at, state.ended_at or boot_seconds()
                if state.pid is not None and state.start_ticks is not None:
                    member.last = procfs.Process(state.pid, state.start_ticks)

    def _adopt(self) -> None:
        """Adopts the processes that an earlier supervisor started, and kills the leftovers of dead members."""
        marked: dict[procfs.Process, tuple[str, int]] = {}
        below: set[procfs.Process] = set()
        everyone = procfs.children()
        for children in everyone.values():
            for process in children:
                mark = self._files.read_mark(procfs.environment(process.pid).get(MARK, ""))
                if mark is not None:
                    marked[process] = mark
        for process in marked:
            below.update(procfs.descendants(process.pid, everyone))
        for process, (name, incarnation) in marked.items():
            if process in below or process.pid == os.getpid():
                continue
            member = self._members.setdefault(name, _Member(name))
            wanted = self._files.wanted_member(name)
            # Also match by command line: the earlier supervisor may have been killed before it reported the pid.
            known = process == member.last or (wanted is not None and procfs.command(process.pid) == wanted.command)
            if wanted is None or not known or member.process is not None:
                _log.warning("%s: process %d is left over from an earlier run: killed", name, process.pid)
                member.leftovers.append(process)
                if member.process is None:
                    member.phase = Phase.ENDING
                continue
            try:
                self._watch(member, process)
            except ProcessLookupError:
                continue
            _log.info("%s: process %d is adopted", name, process.pid)
            member.starts = member.starts if member.incarnation == incarnation else 1
            member.incarnation, member.started_at = incarnation, member.started_at or boot_seconds()
            member.revision = wanted.revision if wanted.incarnation == incarnation else member.revision
            self._change(member, Phase.RUNNING)

    # --- Signals -----------------------------------------------------------------------------------------------------

    def _take_signals(self) -> None:
        reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        self._selector.register(reader, selectors.EVENT_READ, lambda: drain(reader))
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda number, _: self._end(number))
        # Members' exits arrive through pidfds; this handler only wakes the loop to reap orphans.
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        # A no-op handler instead of SIG_IGN, which members would inherit.
        signal.signal(signal.SIGHUP, lambda number, frame: None)

    def _end(self, number: int) -> None:
        _log.info("%s: ends %s", signal.Signals(number).name, "everything by force" if self._ending else "everything")
        self._killing = self._ending
        self._ending = True

    def _reap(self) -> None:
        """Reaps every exited child, including members' orphans, which this subreaper inherits."""
        own = {member.child.pid: member for member in self._members.values() if member.child is not None}
        while True:
            try:
                ended = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            except ChildProcessError:
                return
            if ended is None:
                return
            if ended.si_pid in own:
                self._ended(own.pop(ended.si_pid))
            else:
                os.waitpid(ended.si_pid, 0)

    # --- Reconciling wanted and running processes ----------------------------------------------------------------------

    def _reconcile(self, now: float) -> None:
        try:
            wanted = self._files.wanted_members()
        except ValueError as error:
            # Keep the previous wanted state while a file is damaged.
            _log.error("%s", error)
            wanted = {name: member.wanted for name, member in self._members.items() if member.wanted}
        for name in wanted:
            self._members.setdefault(name, _Member(name))
        first = min(
            (m.wanted.stop_order for m in self._members.values() if m.phase is not Phase.ENDED and m.wanted), default=0
        )
        has_adopted = any(m.process is not None and m.child is None for m in self._members.values())
        everyone = procfs.children() if has_adopted else {}
        for member in list(self._members.values()):
            member.wanted = wanted.get(member.name) or (member.wanted if self._ending else None)
            member.listener = member.wanted.listener if member.wanted else member.listener
            if not member.is_reported:
                self._report(member)
            if member.phase is Phase.ENDING and member.process is None:
                self._kill_leftovers(member)
            elif member.phase is Phase.RUNNING or member.process is not None:
                self._check_running(member, now, first, everyone)
            elif member.wanted is None:
                del self._members[member.name]
                self._files.forget(member.name, member.listener)
            elif not self._ending:
                self._check_ended(member, member.wanted, now)

    def _check_running(
        self, member: _Member, now: float, first_order: int, everyone: dict[int, list[procfs.Process]]
    ) -> None:
        wanted = member.wanted
        assert member.process is not None, "a running member has a process"
        if member.child is None:
            found = [
                process for process in procfs.descendants(member.process.pid, everyone) if process.pid != os.getpid()
            ]
            member.leftovers = found or member.leftovers
        if member.kill_at is not None:
            if now >= member.kill_at or self._killing:
                procfs.send(member.process, signal.SIGKILL)
            return
        if member.quick_ends and member.started_at is not None and now - member.started_at >= _QUICK_SECONDS:
            # Reset the count of quick exits: the process may run for months, and must not be reported as crash-looping meanwhile.
            member.quick_ends = 0
            self._report(member)
        in_turn = wanted is None or not self._ending or wanted.stop_order <= first_order
        if wanted is None or wanted.incarnation != member.incarnation or (self._ending and in_turn):
            _log.info("%s: process %d is asked to end", member.name, member.process.pid)
            member.kill_at = now + (wanted.stop_timeout_seconds if wanted else WantedMember.stop_timeout_seconds)
            procfs.send(member.process, signal.SIGTERM)
            # A stopped process handles SIGTERM only after SIGCONT.
            procfs.send(member.process, signal.SIGCONT)

    def _check_ended(self, member: _Member, wanted: WantedMember, now: float) -> None:
        if self._files.is_held(member.name) or not wanted.has_disk:
            return
        if wanted.incarnation != member.incarnation:
            member.incarnation, member.starts = wanted.incarnation, 0
            member.start_at, member.backoff_seconds = now, _BACKOFF_SECONDS
            if wanted.restart:
                # The configuration has changed, so reset the count of quick exits. Without `restart`, every run is a new
                # incarnation, and the count is kept.
                member.quick_ends = 0
        elif not wanted.restart and member.starts > 0:
            return
        if now >= member.start_at:
            self._start(member, wanted, now)

    def _next_deadline(self, now: float) -> float:
        at = now + _POLL_SECONDS
        for member in self._members.values():
            if member.phase is Phase.ENDING and member.process is None:
                at = min(at, now + _ROUND_SECONDS)
            elif member.process is not None and member.kill_at is not None:
                at = min(at, member.kill_at)
            elif member.phase is Phase.ENDED and not self._ending and member.start_at > now:
                at = min(at, member.start_at)
        return at

    # --- One member ----------------------------------------------------------------------------------------------------

    def _start(self, member: _Member, wanted: WantedMember, now: float) -> None:
        member.starts += 1
        member.start_at = now + member.backoff_seconds
        member.backoff_seconds = min(member.backoff_seconds * 2, _BACKOFF_SECONDS_MAX)
        member.started_at, member.error, member.revision = now, None, wanted.revision
        hidden = () if wanted.has_backup_keys else BACKUP_VARIABLES
        hidden += () if wanted.has_lakehouse_keys else LAKEHOUSE_VARIABLES
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(hidden)}
        environment = {**inherited, **wanted.environment, MARK: self._files.mark(member.name, wanted.incarnation)}
        confinement = wanted.confinement
        try:
            if confinement is not None and (lacks := shortcomings()):
                _log.warning("%s is not fully confined: this machine lacks %s", member.name, lacks)
            log = Path(wanted.log)
            set_aside(log)
            with log.open("ab") as output:
                child = subprocess.Popen(
                    wanted.command,
                    cwd=wanted.directory,
                    env=environment if confinement is None else confinement.environment(environment),
                    # Safe, because the supervisor has one thread.
                    preexec_fn=None if confinement is None else partial(confinement.enter, wanted.directory),
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                    start_new_session=True,
                )
        except OSError as error:
            member.error, member.ended_at = str(error), now
            _log.error("%s cannot be started: %s", member.name, error)
            self._change(member, Phase.ENDED)
            return
        member.child = child
        # The pid cannot be reused before the child is reaped.
        process = procfs.find(child.pid) or procfs.Process(child.pid, 0)
        self._watch(member, process)
        _log.info(
            "%s: process %d, start %d of incarnation %d", member.name, child.pid, member.starts, member.incarnation
        )
        self._change(member, Phase.RUNNING)

    def _watch(self, member: _Member, process: procfs.Process) -> None:
        descriptor = libc.pidfd_open(process.pid)
        member.process = member.last = process
        member.descriptor, member.kill_at, member.leftovers, member.ended_at = descriptor, None, [], None
        self._selector.register(descriptor, selectors.EVENT_READ, lambda: self._ended(member))

    def _ended(self, member: _Member) -> None:
        """Handles the exit of a member's main process, and starts killing its descendants."""
        if member.process is None or member.descriptor is None:
            return
        member.exit_status = member.child.wait() if member.child is not None else None
        self._selector.unregister(member.descriptor)
        os.close(member.descriptor)
        _log.info("%s: process %d has ended: %s", member.name, member.process.pid, describe(member.exit_status))
        now = boot_seconds()
        lived_seconds = now - (member.started_at if member.started_at is not None else now)
        # A requested exit says nothing about the member's health.
        if member.kill_at is None:
            member.quick_ends = member.quick_ends + 1 if lived_seconds < _QUICK_SECONDS else 0
        if lived_seconds > _STEADY_SECONDS:
            member.start_at, member.backoff_seconds = now, _BACKOFF_SECONDS
        member.process, member.child, member.descriptor, member.ended_at = None, None, None, now
        self._change(member, Phase.ENDING)
        self._kill_leftovers(member)

    def _kill_leftovers(self, member: _Member) -> None:
        """Kills an exited member's leftover processes; the member is ENDED once none is left."""
        known = {other.process.pid for other in self._members.values() if other.process is not None}
        everyone = procfs.children()
        orphans = [child for child in everyone.get(os.getpid(), ()) if child.pid not in known]
        member.leftovers = [process for process in member.leftovers if procfs.is_alive(process)]
        member.leftovers += [orphan for orphan in orphans if orphan not in member.leftovers]
        for process in member.leftovers:
            member.leftovers += [child for child in everyone.get(process.pid, ()) if child not in member.leftovers]
        for process in member.leftovers:
            procfs.send(process, signal.SIGKILL)
        if not member.leftovers:
            self._change(member, Phase.ENDED)

    def _change(self, member: _Member, phase: Phase) -> None:
        member.phase = phase
        self._report(member)

    def _report(self, member: _Member) -> None:
        """Publishes a member's state. On a full disk this is retried later, and supervision continues."""
        try:
            self._files.report(member.state(), member.listener)
        except OSError as error:
            if member.is_reported:
                _log.error("%s: its state cannot be written until the disk has room: %s", member.name, error)
            member.is_reported = False
            # Remove the stale report: the planner would take an old ENDED as proof that a running compute has exited.
            self._files.forget(member.name, member.listener)
        else:
            member.is_reported = True


def describe(exit_status: int | None) -> str:
    """Returns an exit status in words."""
    if exit_status is None:
        return "exit status unknown"
    if exit_status >= 0:
        return f"exit status {exit_status}"
    try:
        return f"killed by {signal.Signals(-exit_status).name}"
    except ValueError:
        return f"killed by signal {-exit_status}"


def take_lock(files: MemberFiles) -> int:
    """Takes the directory's supervisor lock, which is held until the returned descriptor is closed.

    Raises: AlreadyRunning.
    """
    lock = os.open(files.lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
    for _ in range(_LOCK_TRIES):
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            time.sleep(_LOCK_PAUSE_SECONDS)
        else:
            return lock
    os.close(lock)
    raise AlreadyRunning(f"{files.root} has a supervisor already")


def become_subreaper() -> None:
    """Makes orphaned descendants children of this process, so that a dead member's leftovers can be found.

    Raises: OSError.
    """
    libc.prctl(_PR_SET_CHILD_SUBREAPER, 1)


def running_supervisor(files: MemberFiles) -> int | None:
    """Returns the process id of the supervisor of a directory, None where none runs."""
    try:
        descriptor = os.open(files.lock, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None
    try:
        # A shared lock, so that concurrent checks do not mistake each other for a supervisor.
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        text = os.pread(descriptor, _PID_CHARACTERS, 0).decode().strip()
        # A supervisor that has just started has not written its pid yet.
        return int(text) if text.isdecimal() and procfs.find(int(text)) is not None else None
    finally:
        os.close(descriptor)
    return None


def last_ending(files: MemberFiles) -> Ending | None:
    """Returns how the last supervisor has ended; None while one runs. A directory without a lock file counts as stopped."""
    try:
        with files.lock.open(errors="replace") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
            pid, _, text = lock.read().partition("\n")
    except BlockingIOError:
        return None
    except FileNotFoundError:
        pid, text = "", _STOPPED
    return Ending(pid.strip(), was_stopped=text == _STOPPED, error="" if text == _STOPPED else text)


def stop_supervisor(files: MemberFiles, number: signal.Signals = signal.SIGTERM) -> None:
    """Asks the supervisor to end everything; returns at once."""
    pid = running_supervisor(files)
    if pid is not None:
        os.kill(pid, number)
        wake(files.wake)
