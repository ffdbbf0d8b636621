"""A compute: an agent that elects itself and commits when it has a term, and is a replica or a spare otherwise."""

from collections.abc import Callable
from dataclasses import dataclass, field

from control_plane.acceptor import LEASE_MS, START_LSN, Acceptor, Entry, Refused
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import Configuration
from lakebase_operator.plan.core.quorum import is_majority
from lakebase_operator.plan.operations.failover.step_types import LogEnd
from lakebase_operator.plan.reports import ComputeReport, ComputeRole


@dataclass
class Agent:
    """One compute: agent and PostgreSQL."""

    name: str
    writer: str
    disk: str
    instance: int = 0
    running: bool = False
    frozen: bool = False
    lost: bool = False
    """No operator reaches the compute's machine or sees its state; the safekeepers may still hear it."""
    leaves_at_ms: int | None = None
    """When the process will end, because something other than the operator asked it to."""
    is_cordoned: bool = False
    """Whether the node is cordoned, and about to be drained."""
    since_ms: int = 0
    """When the process started or ended."""
    term: int = 0
    """The granted term; durable. So is the floor: the agent never accepts a term at or below it again."""
    floor: int = 0
    least_end: LogEnd | None = None
    attempt: int = 0
    role: ComputeRole = ComputeRole.NONE
    state: str = "starting"
    end_of_log: int | None = None
    entries: list[Entry] = field(default_factory=list[Entry])
    commit: int = START_LSN
    replay: int = START_LSN
    quorum: bool = False
    lease_ms: int = 0
    acknowledge_from_ms: int = 0
    predecessor_ended: bool = False
    configuration: Configuration | None = None
    shard_map_version: int = 0
    shards: tuple[int, ...] = ()
    branch: str = ""
    """The UUID of the branch whose log the compute follows."""
    is_spare: bool = False
    """The process was started without `standby`."""
    ended_term: int = 0
    """The last term of a spare's process, which it goes on reporting."""
    given_max_loss_ms: int = 0
    knows_max_loss: bool = True
    """False for an older engine."""
    knows_least_end: bool = True
    """False for an older engine, which ignores a grant's query, and keeps each grant on its disk."""
    fills_unlogged: bool = False
    """Whether the compute has unlogged rows whenever it is the primary."""
    stop_steps: int = 20
    """How long a clean stop takes."""
    stopping_for: int = 0
    clean_stops: int = 0

    @property
    def max_loss_ms(self) -> int:
        """The limit that the agent obeys."""
        return self.given_max_loss_ms if self.knows_max_loss else 0

    @property
    def awake(self) -> bool:
        """Whether the agent runs and is not frozen."""
        return self.running and not self.frozen

    @property
    def ballot(self) -> tuple[int, int]:
        """The ballot of the current election."""
        return (self.term, self.attempt)

    def answers_reads(self, now: int) -> bool:
        """Whether a backend of this writer may answer. It may until the lease ends, even while its agent is frozen."""
        return self.running and self.role is ComputeRole.PRIMARY and now < self.lease_ms

    def report(self, now: int) -> ComputeReport | None:
        """The agent's status; None if it does not answer an operator."""
        if not self.awake or self.lost:
            return None
        return ComputeReport(
            writer=self.writer,
            state=self.state,
            # The role that PostgreSQL has, or is about to have.
            role=ComputeRole.PRIMARY if self.term else self.role,
            term=self.term or self.ended_term,
            attempt=self.attempt,
            end_of_log=Lsn(self.end_of_log) if self.end_of_log is not None else None,
            commit_lsn=Lsn(self.commit if self.role is ComputeRole.PRIMARY else self.replay),
            quorum=self.quorum,
            lease_remaining_ms=max(0, self.lease_ms - now),
            replay_lsn=Lsn(self.replay),
            shard_map_version=self.shard_map_version,
            shards=self.shards,
            max_loss_ms=self.max_loss_ms,
            has_unlogged_rows=self.fills_unlogged and self.role is ComputeRole.PRIMARY,
        )

    def start(self, now: int) -> None:
        """Starts the process with the state on its disk."""
        if self.running:
            return
        self.running, self.frozen, self.since_ms = True, False, now
        self.instance, self.ended_term = self.instance + 1, 0
        self._drop("electing" if self.term else "waiting_for_grant" if self.is_spare else "starting")

    def kill(self, now: int, *, lose_disk: bool = False) -> None:
        """Kills agent and PostgreSQL."""
        self.running, self.frozen, self.since_ms, self.leaves_at_ms = False, False, now, None
        if self.state == "stopping" or self.least_end:
            # The grant is not on the disk.
            self.term, self.least_end = 0, None
        self._drop("ended")
        if lose_disk:
            self.term, self.floor, self.attempt, self.disk = 0, 0, 0, ""

    def grant(self, term: int, writer: str, predecessor_ended: bool, least_end: LogEnd | None = None) -> None:
        """Accepts a term that a majority of the safekeepers was fenced to."""
        if writer != self.writer:
            raise Refused("other_writer")
        if term < self.term or term <= self.floor:
            raise Refused("stale_term")
        if term > self.term:
            self.term, self.attempt, self.predecessor_ended = term, 0, False
            self.least_end = least_end if self.knows_least_end else None
            if self.role is ComputeRole.PRIMARY:
                self._drop("electing")
            self.state, self.end_of_log = "electing", None
        self.predecessor_ended = self.predecessor_ended or predecessor_ended
        if self.predecessor_ended:
            self.acknowledge_from_ms = 0

    def demote(self, term: int, *, cleanly: bool = False) -> None:
        """Ends the writer of this term or a lower one for good."""
        if term < self.term:
            return
        self.floor = max(self.floor, term)
        if not cleanly or self.role is not ComputeRole.PRIMARY:
            self._fenced()
        elif self.state != "stopping":
            self.state, self.stopping_for = "stopping", 0

    def step(self, reachable: list[Acceptor], now: int, draw: Callable[[], int]) -> int | None:
        """Runs the agent for 50 ms; returns the id of a commit that was acknowledged to its client."""
        if not self.awake:
            return None
        self._learn(reachable)
        if self.state == "stopping":
            self.stopping_for += 1
            if self.stopping_for > self.stop_steps:
                self.clean_stops += 1
                self._fenced()
                return None
        if self.role is ComputeRole.PRIMARY:
            return self._write(reachable, now, draw)
        if self.term and self.end_of_log is None:
            self._elect(reachable)
        elif self.term and self.end_of_log is not None:
            # The replica has replayed to the end of the log, so it is promoted.
            self.replay, self.role, self.state = self.end_of_log, ComputeRole.PRIMARY, "running"
        elif self.is_spare:
            pass
        elif self.role is ComputeRole.NONE:
            self.role, self.state = ComputeRole.REPLICA, "running"
        else:
            commits = [acceptor.commit for acceptor in reachable if acceptor.up]
            self.replay = max([self.replay, *commits])
        return None

    def _learn(self, reachable: list[Acceptor]) -> None:
        known = [acceptor.configuration for acceptor in reachable if acceptor.up and acceptor.configuration]
        self.configuration = max(
            [*known, *([self.configuration] if self.configuration else [])],
            key=lambda configuration: configuration.generation,
            default=None,
        )

    def _elect(self, reachable: list[Acceptor]) -> None:
        if self.configuration is None:
            return
        # Acceptors learn a fence from each other, as they do in the engine when they get a vote request for an unknown term.
        newest = max((a for a in reachable if a.up), key=lambda a: a.ballot[0], default=None)
        voters: list[Acceptor] = []
        attempt = max([self.attempt, *(a.ballot[1] for a in reachable if a.up and a.ballot[0] == self.term)]) + 1
        for acceptor in reachable:
            try:
                if newest is not None and newest.ballot[0] > acceptor.ballot[0]:
                    acceptor.fence(newest.ballot[0], newest.writer)
                acceptor.vote((self.term, attempt), self.writer)
                voters.append(acceptor)
            except Refused as refused:
                if str(refused) in ("fenced", "other_writer"):
                    self._fenced()
                    return
        self.attempt = attempt
        if not is_majority(self.configuration, [voter.disk for voter in voters]):
            return
        best = max(voters, key=lambda voter: voter.position)
        if self.least_end and LogEnd(*best.position[0], Lsn(best.flush)) < self.least_end:
            return
        self.entries, self.commit = list(best.entries), max(voter.commit for voter in voters)
        for voter in voters:
            voter.elect(self.ballot, self.entries)
        promised = max(voter.promised_earlier_ms for voter in voters)
        self.acknowledge_from_ms = 0 if self.predecessor_ended else promised
        self.end_of_log, self.state = START_LSN + len(self.entries), "recovering"

    def _write(self, reachable: list[Acceptor], now: int, draw: Callable[[], int]) -> int | None:
        if self.configuration is None:
            return None
        entry = Entry(self.ballot, draw())
        proposed = [*self.entries, entry]
        followers: list[Acceptor] = []
        for acceptor in reachable:
            try:
                acceptor.append(self.ballot, proposed, self.commit, self.configuration, now)
                followers.append(acceptor)
            except Refused as refused:
                if str(refused) in ("fenced", "other_writer"):
                    self._fenced()
                    return None
        self.entries = proposed
        self.quorum = is_majority(self.configuration, [follower.disk for follower in followers])
        if not self.quorum:
            return None
        # The writer gets no lease and acknowledges no commit until the leases of earlier writers have run out.
        self.lease_ms = now + LEASE_MS if now >= self.acknowledge_from_ms else 0
        self.commit = START_LSN + len(self.entries)
        for follower in followers:
            follower.commit = self.commit
            follower.commit_generation = max(follower.commit_generation, self.configuration.generation)
        return entry.id if now >= self.acknowledge_from_ms else None

    def _fenced(self) -> None:
        """Kills PostgreSQL and forgets the grant; the compute is a replica or a spare from now on."""
        self.floor = max(self.floor, self.term)
        self.ended_term = (self.term or self.ended_term) if self.is_spare else 0
        self.term = 0
        self._drop("fenced")

    def _drop(self, state: str) -> None:
        self.role, self.state, self.end_of_log = ComputeRole.NONE, state, None
        self.quorum, self.lease_ms, self.entries = False, 0, []
