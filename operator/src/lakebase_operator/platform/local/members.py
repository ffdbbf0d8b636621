"""The files between operator and supervisor: for each member, one for the wanted process and one for its state.

    wanted/NAME.json    written by the operator: how to run it
    wanted/NAME.hold    while it exists, the member is not started
    states/NAME.json    written by the supervisor: its current state

Times are seconds of CLOCK_BOOTTIME, which all processes of a machine share and which cannot be set.
"""

import json
import os
import time
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from functools import cache
from pathlib import Path

from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.local.confinement import Confinement
from lakebase_operator.platform.local.files import below, publish, read_as, remove_durably, write_durably
from lakebase_operator.platform.local.wake import wake

# An environment variable that names a member and its directory, so that a new supervisor finds the processes to adopt.
MARK = "LAKEBASE_MEMBER"
# The environment variables with the credentials of the backups' store begin like this.
BACKUP_VARIABLES = ("BACKUP_AWS_", "BACKUP_AZURE_", "BACKUP_GOOGLE_")
# Those of the lake's store and catalog.
LAKEHOUSE_VARIABLES = ("LAKEHOUSE_",)


@dataclass(frozen=True)
class WantedMember:
    """A process that is to run."""

    name: str
    command: list[str]
    # The process's working directory.
    directory: str
    log: str
    # Incrementing it restarts the process.
    incarnation: int
    # Identifies the configuration; the supervisor only copies it into the state.
    revision: str
    # Whether the supervisor restarts the process after it exits by itself. If not, only a new `incarnation` starts it.
    restart: bool
    # At a shutdown, members with lower numbers are stopped first.
    stop_order: int = 0
    # The process is not started while this file, the identity of its disk, is missing.
    requires: str | None = None
    # The time from SIGTERM to SIGKILL.
    stop_timeout_seconds: float = 20
    environment: dict[str, str] = field(default_factory=dict[str, str])
    # The named pipe to wake when the state changes; empty for `MemberFiles.listener`.
    listener: str = ""
    confinement: Confinement | None = None
    # Whether the process inherits the supervisor's BACKUP_VARIABLES.
    has_backup_keys: bool = False
    # The same for LAKEHOUSE_VARIABLES.
    has_lakehouse_keys: bool = False

    @property
    def has_disk(self) -> bool:
        """Whether the file that the member requires can be found."""
        return self.requires is None or Path(self.requires).exists()


class Phase(StrEnum):
    """A member's process state. The values appear in files, so they must not change."""

    RUNNING = "running"
    # The main process has exited or was told to; its descendants may still run.
    ENDING = "ending"
    # No process of the member is left.
    ENDED = "ended"


@dataclass(frozen=True)
class MemberState:
    """The supervisor's report on a member."""

    name: str
    phase: Phase
    incarnation: int
    # How often it was started with this incarnation.
    starts: int
    # This field and the next four describe the current or last process.
    revision: str
    pid: int | None
    start_ticks: int | None
    started_at: float | None
    ended_at: float | None
    # The last process's exit status, or minus the signal number. None if unknown, as for an adopted process.
    exit_status: int | None
    # Consecutive runs that exited soon after starting. With `restart`, counted per incarnation.
    quick_ends: int = 0
    # Why the process cannot be started.
    error: str | None = None
    # The boot ID that the times and process ids belong to.
    boot: str = ""

    @property
    def instance(self) -> str:
        """Identifies the current or last process; empty if none has run."""
        return "" if self.pid is None else f"{self.pid}-{self.start_ticks}"

    @property
    def is_live(self) -> bool:
        """Whether a process may be left. A report from before the last reboot is about processes that ended with the reboot."""
        return self.phase is not Phase.ENDED and self.boot == boot_id()


@cache
def boot_id() -> str:
    """Returns the kernel's boot ID, which changes at each reboot."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


def boot_seconds() -> float:
    """Returns the time since the machine started, suspensions included."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class MemberFiles:
    """The files of one supervisor."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.wanted = root / "wanted"
        self.states = root / "states"
        self.wake = root / "supervisor.wake"
        self.lock = root / "supervisor.lock"
        # The named pipe that the supervisor wakes when a state has changed.
        self.listener = root / "operator.wake"
        # The socket at which the operator answers `status`.
        self.status_socket = root / "status.socket"

    def create(self) -> None:
        """Makes the directories."""
        self.wanted.mkdir(parents=True, exist_ok=True)
        self.states.mkdir(parents=True, exist_ok=True)

    def want(self, member: WantedMember) -> None:
        """Asks the supervisor to run `member`; durable on return."""
        if self.wanted_member(member.name) != member:
            write_durably(self.wanted / f"{member.name}.json", json.dumps(asdict(member), indent=1))
            wake(self.wake)

    def unwant(self, name: str) -> None:
        """Asks the supervisor to stop and forget the member."""
        remove_durably(self.wanted / f"{name}.json")
        wake(self.wake)

    def hold(self, name: str) -> None:
        """Keeps the member from being started until `release`."""
        (self.wanted / f"{name}.hold").touch()

    def release(self, name: str) -> None:
        """Ends `hold`."""
        (self.wanted / f"{name}.hold").unlink(missing_ok=True)
        wake(self.wake)

    def is_held(self, name: str) -> bool:
        """Whether the member is on hold."""
        return is_present(self.wanted / f"{name}.hold")

    def wanted_member(self, name: str) -> WantedMember | None:
        """Returns how the member is to run; None if it is not wanted.

        Raises: ValueError, naming the file, if it is damaged.
        """
        return read_as(below(self.wanted, f"{name}.json"), WantedMember)

    def wanted_members(self) -> dict[str, WantedMember]:
        """Returns all members that are to run.

        Raises: ValueError if a file is damaged.
        """
        return {name: member for name in _names(self.wanted) if (member := self.wanted_member(name)) is not None}

    def names(self) -> set[str]:
        """Returns the names of all members that are wanted, or whose processes the supervisor still reports on."""
        return {*_names(self.wanted), *_names(self.states)}

    def report(self, state: MemberState, listener: str = "") -> None:
        """Publishes a state, and wakes the operator. listener: as in `WantedMember`."""
        publish(self.states / f"{state.name}.json", asdict(state))
        wake(Path(listener or self.listener))

    def forget(self, name: str, listener: str = "") -> None:
        """Removes a member's state, and wakes the operator. listener: as in `WantedMember`."""
        (self.states / f"{name}.json").unlink(missing_ok=True)
        wake(Path(listener or self.listener))

    def state(self, name: str) -> MemberState | None:
        """Returns the supervisor's last report on a member.

        Raises: ValueError if the file is damaged.
        """
        return read_as(below(self.states, f"{name}.json"), MemberState)

    def live_revision(self, name: str) -> str | None:
        """Returns the revision that a member may be running with; None if it has no process for certain.

        A wanted member that has its disk and no report may run: it is starting, or the report could not be written.

        Raises: ValueError if a file is damaged.
        """
        if (state := self.state(name)) is not None:
            return state.revision if state.is_live else None
        wanted = self.wanted_member(name)
        return wanted.revision if wanted is not None and wanted.has_disk else None

    def member_states(self) -> dict[str, MemberState]:
        """Returns the supervisor's reports on all members.

        Raises: ValueError if a file is damaged.
        """
        return {name: state for name in _names(self.states) if (state := self.state(name)) is not None}

    def mark(self, name: str, incarnation: int) -> str:
        """Returns the value of `MARK` for a member."""
        return f"{incarnation}:{name}:{os.path.realpath(self.root)}"

    def read_mark(self, value: str) -> tuple[str, int] | None:
        """Returns name and incarnation if the mark is of this supervisor's directory."""
        incarnation, _, rest = value.partition(":")
        name, _, root = rest.partition(":")
        return (name, int(incarnation)) if root == os.path.realpath(self.root) and incarnation.isdecimal() else None


def _names(directory: Path) -> list[str]:
    return sorted(path.stem for path in directory.glob("*.json") if not path.name.startswith("."))
