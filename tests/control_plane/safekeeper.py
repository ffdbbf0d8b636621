"""A model of a safekeeper: a process and a disk, with an acceptor for each log."""

from dataclasses import dataclass, field

from control_plane.acceptor import Acceptor
from lakebase_operator.api.status import Identity
from lakebase_operator.plan.reports import SafekeeperReport


@dataclass
class Safekeeper:
    """One safekeeper; without `disk` it has lost its volume."""

    name: str
    member: int
    disk: str
    since_ms: int
    """When the process started or ended."""
    running: bool = True
    is_stopped: bool = False
    """The platform has no process for it, and starts none until it is told to."""
    lost: bool = False
    """No operator reaches the machine or sees its state; writers may still reach it."""
    is_full: bool = False
    is_disk_broken: bool = False
    """Logs that are created later fail as well."""
    default_branch: str = ""
    acceptors: dict[str, Acceptor] = field(default_factory=dict[str, Acceptor])
    """By the UUID of the branch, also for logs that are lost or not created yet."""

    @property
    def logs(self) -> dict[str, Acceptor]:
        """The logs that exist."""
        return {branch: acceptor for branch, acceptor in self.acceptors.items() if acceptor.has_log}

    def acceptor(self, branch: str) -> Acceptor:
        """The acceptor of a branch, which may have no log."""
        if branch not in self.acceptors:
            self.acceptors[branch] = Acceptor(self.name, self.member, self.disk, up=self.running)
        return self.acceptors[branch]

    def start(self, now: int) -> None:
        """Starts or restarts the process."""
        self.running, self.is_stopped, self.since_ms = True, False, now
        for acceptor in self.acceptors.values():
            acceptor.restart(now)

    def stop(self) -> None:
        """Ends the process."""
        self.running = False
        for acceptor in self.acceptors.values():
            acceptor.up = False

    def lose_logs(self) -> None:
        """Ends the process and deletes the logs. The disk still knows that it had them."""
        self.stop()
        for acceptor in self.acceptors.values():
            acceptor.has_log, acceptor.entries, acceptor.configuration = False, [], None

    def lose_disk(self) -> None:
        """Ends the process and deletes its volume."""
        self.stop()
        self.swap_disk("")

    def swap_disk(self, disk: str) -> None:
        """Puts an empty volume in place of the present one."""
        self.disk, self.acceptors = disk, {}

    def report(self, cluster: str, only: str, now: int) -> SafekeeperReport | None:
        """The status, with `only` for that branch; None if no operator gets an answer."""
        if not self.running or self.lost:
            return None
        logs = tuple(
            acceptor.report(Identity(cluster=cluster, branch=branch), now)
            for branch, acceptor in self.logs.items()
            if only in ("", branch)
        )
        damaged = tuple(
            (Identity(cluster=cluster, branch=branch), "the control file is damaged")
            for branch, acceptor in self.acceptors.items()
            if acceptor.is_damaged and only in ("", branch)
        )
        return SafekeeperReport(
            self.member, self.disk, "io_uring", logs, damaged, self.is_full, True, self.default_branch
        )
