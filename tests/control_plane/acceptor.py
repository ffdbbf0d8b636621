"""A model of an acceptor with the rules of `engine/crates/consensus`: its log is a list of entries, and a position is their
count.
"""

from dataclasses import dataclass, field

from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import Configuration, Identity
from lakebase_operator.plan.core.quorum import NOBODY, all_members, is_majority
from lakebase_operator.plan.reports import LogReport, ShardOwner

LEASE_MS = 1500
START_LSN = 1000

Ballot = tuple[int, int]


@dataclass(frozen=True)
class Entry:
    """A commit: the ballot that wrote it, and its id."""

    ballot: Ballot
    id: int


class Refused(Exception):
    """An acceptor or an agent refuses a call; the argument is the engine's error code."""


@dataclass
class Acceptor:
    """One log on one safekeeper."""

    name: str
    member: int
    disk: str
    up: bool = True
    has_log: bool = False
    is_damaged: bool = False
    """The disk has the log's files, but they cannot be opened: `has_log` is false."""
    postgres_major: int = 17
    known: tuple[str, int] = "", 0
    """The disk on which the log was created, and the generation of its configuration at that time."""
    ballot: Ballot = (0, 0)
    writer: str = ""
    elected: Ballot = (0, 0)
    configuration: Configuration | None = None
    commit_generation: int = 0
    entries: list[Entry] = field(default_factory=list[Entry])
    commit: int = START_LSN
    heard_ms: int | None = None
    """When the acceptor last heard the writer; None: not since the fence, or since its start."""
    promised_ms: int = 0
    """End of the lease that the acceptor promised to its current ballot."""
    promised_earlier_ms: int = 0
    shards: dict[int, int] = field(default_factory=dict[int, int])
    """Highest generation registered of each shard."""
    failed: bool = False
    """A disk operation failed: the acceptor takes part in nothing until a restart."""
    is_disk_broken: bool = False
    """The next process of this safekeeper fails as well."""
    since_ms: int = 0
    """When the process started or ended."""

    @property
    def serves(self) -> bool:
        """Whether the log takes part in elections and appends."""
        return self.up and self.has_log and not self.failed

    @property
    def flush(self) -> int:
        """The durable end of the log."""
        return START_LSN + len(self.entries)

    @property
    def position(self) -> tuple[Ballot, int]:
        """The position that elections compare: the last ballot, then the length of the log."""
        last = self.entries[-1].ballot if self.entries else (0, 0)
        return max(last, self.elected), self.flush

    def report(self, identity: Identity, now: int) -> LogReport:
        """What the safekeeper says of the log, which must exist."""
        assert self.configuration is not None
        return LogReport(
            identity=identity,
            serving=not self.failed,
            failed=self.failed,
            term=self.ballot[0],
            attempt=self.ballot[1],
            writer=self.writer,
            configuration=self.configuration,
            flush_lsn=Lsn(self.flush),
            commit_lsn=Lsn(self.commit),
            oldest_lsn=Lsn(0),
            start_lsn=Lsn(START_LSN),
            timeline=1,
            timelines=((1, Lsn(0)),),
            system_id="7",
            postgres_major=self.postgres_major,
            segment_bytes=16 << 20,
            max_full_xid="1",
            shards=tuple(ShardOwner(s, g, connected=True) for s, g in sorted(self.shards.items())),
            writer_silent_ms=now - self.heard_ms if self.heard_ms is not None else None,
        )

    def create(self, configuration: Configuration) -> None:
        """Creates the log; does nothing if it exists."""
        if self.has_log:
            return
        if self.is_damaged:
            raise Refused("damaged")
        if not self._is_listed(configuration):
            raise Refused("not_a_member")
        joins = all(member.disk != self.disk for member in configuration.members)
        disk, generation = self.known
        if disk == self.disk and (not joins or configuration.generation <= generation):
            raise Refused("lost")
        self.has_log, self.configuration = True, configuration
        self.known = self.disk, configuration.generation

    def restart(self, now: int) -> None:
        """Starts the process. It has forgotten its promises, so it assumes that it promised a full lease."""
        self.up, self.since_ms = True, now
        self.failed = self.is_disk_broken
        self.heard_ms = None
        self.promised_earlier_ms = max(self.promised_earlier_ms, now + LEASE_MS)

    def fence(self, term: int, writer: str) -> None:
        """Persists the term for its writer; refuses a lower term, and the same term for another writer."""
        self._takes_part()
        if term < self.ballot[0]:
            raise Refused("fenced")
        if term == self.ballot[0] and writer != self.writer:
            raise Refused("other_writer")
        if term > self.ballot[0]:
            self._raise((term, 0), writer)

    def vote(self, ballot: Ballot, writer: str) -> None:
        """Votes for the writer that the acceptor was fenced to."""
        self._takes_part()
        if ballot[0] > self.ballot[0]:
            raise Refused("term_not_granted")
        if ballot[0] < self.ballot[0] or ballot <= self.ballot:
            raise Refused("fenced")
        if writer != self.writer:
            raise Refused("other_writer")
        self._raise(ballot, writer)

    def elect(self, ballot: Ballot, entries: list[Entry]) -> None:
        """Replaces the log with the elected one."""
        if self.serves and ballot == self.ballot:
            self.entries, self.elected = list(entries), ballot

    def append(self, ballot: Ballot, entries: list[Entry], commit: int, configuration: Configuration, now: int) -> None:
        """Takes over the writer's log and, if it is newer, its configuration; promises the lease.

        The model skips the catch-up from a peer: missing entries come with the call.
        """
        self._takes_part()
        if configuration is not self.configuration:
            self.learn(configuration)
            self._takes_part()
        if ballot != self.ballot:
            raise Refused("fenced")
        self.entries, self.elected, self.heard_ms = list(entries), ballot, now
        self.commit = max(self.commit, min(commit, self.flush))
        self.promised_ms = max(self.promised_ms, now + LEASE_MS)

    def learn(self, configuration: Configuration) -> None:
        """Takes over a newer configuration from the proposer, which a majority of the previous members already has."""
        if self.configuration is not None and configuration.generation > self.configuration.generation:
            self.configuration = configuration

    def set_configuration(self, following: Configuration) -> None:
        """Changes the membership by the rules of joint consensus."""
        known = self.configuration
        if not self.serves or known is None:
            raise Refused("unavailable")
        if following == known:
            return
        if following.generation != known.generation + 1:
            raise Refused("generation")
        if not self._is_listed(known) and not self._is_listed(following):
            raise Refused("not_a_member")
        # Addresses may change at any step.
        before, after = ({(m.member, m.disk) for m in each.members} for each in (known, following))
        leaves_old = known.new_members is not None and after != before
        if leaves_old and self.commit_generation != known.generation:
            raise Refused("not_committed")
        self.configuration = following

    def _raise(self, ballot: Ballot, writer: str) -> None:
        self.promised_earlier_ms = max(self.promised_earlier_ms, self.promised_ms)
        self.ballot, self.writer, self.heard_ms = ballot, writer, None

    def _takes_part(self) -> None:
        if not self.serves:
            raise Refused("unavailable")
        if self.configuration is None or not self._is_listed(self.configuration):
            raise Refused("not_a_member")

    def _is_listed(self, configuration: Configuration) -> bool:
        return any((member.member, member.disk) == (self.member, self.disk) for member in all_members(configuration))


def commit_end(reachable: list[Acceptor], configuration: Configuration | None, term: int) -> None:
    """An election as `NOBODY`, which commits the end of the log (`compute-proposer/src/log_end.rs`). Raises: Refused."""
    voters = [it for it in reachable if (it.ballot[0], it.writer) == (term, NOBODY)]
    if configuration is None or not is_majority(configuration, [voter.disk for voter in voters]):
        raise Refused("unavailable")
    ballot = term, max(voter.ballot[1] for voter in voters) + 1
    entries = max(voters, key=lambda voter: voter.position).entries
    for voter in voters:
        voter.vote(ballot, NOBODY)
        voter.elect(ballot, entries)
        voter.commit = voter.flush
