"""Combines the safekeepers' reports on the log, and counts majorities by the membership.

Decisions use only reports from this observation: a safekeeper that answered earlier may have been fenced since.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from lakebase_operator.api.quantities import NO_LSN, Lsn
from lakebase_operator.api.status import Configuration, ConfigurationMember, Identity
from lakebase_operator.plan.model import Observed
from lakebase_operator.plan.reports import LogReport
from lakebase_operator.resources.site import Role

NOBODY = "00000000-0000-0000-0000-000000000000"
"""The writer UUID of a log that was never fenced, or that is fenced to keep every writer out (`fence.py`)."""
STORAGE_WAKING_MS_MAX = 30_000
"""Safekeepers and page servers count as silent this long after their sleep. A pod may have to wait for its volume."""


@dataclass(frozen=True)
class Acceptor:
    """A safekeeper that answered, and whose number and disk the configuration lists."""

    name: str
    member: int
    disk: str
    log: LogReport


@dataclass(frozen=True)
class Log:
    """The state of the log, as the answering safekeepers report it."""

    configuration: Configuration | None
    """The newest configuration that a safekeeper reported. One that is only granted does not count yet; that is safe, because
    majorities of consecutive generations overlap.
    """
    acceptors: Mapping[str, Acceptor]
    """By disk: the safekeepers that answered, serve the log, and belong to `configuration` or to the granted configuration."""

    @property
    def term(self) -> int:
        """The highest term that an answering safekeeper is fenced to."""
        return max((acceptor.log.term for acceptor in self.acceptors.values()), default=0)

    @property
    def commit_lsn(self) -> Lsn:
        """The highest commit position that an answering safekeeper knows."""
        return max((acceptor.log.commit_lsn for acceptor in self.acceptors.values()), default=NO_LSN)

    def majority_answers(self) -> bool:
        """Whether a majority answers. Without one, nothing about the writer may be decided."""
        return self.majority(lambda _: True)

    def majority(self, holds: Callable[[LogReport], bool]) -> bool:
        """Whether `holds` is true for a majority (of both sets, in a joint configuration)."""
        return self.configuration is not None and self.majority_of(self.configuration, holds)

    def majority_of(self, configuration: Configuration, holds: Callable[[LogReport], bool]) -> bool:
        """Whether `holds` is true for a majority of the given configuration."""
        return is_majority(configuration, {disk for disk, acceptor in self.acceptors.items() if holds(acceptor.log)})

    def is_fenced(self, term: int, writer: str) -> bool:
        """Whether a majority is fenced to exactly this term and writer."""
        return self.majority(lambda log: (log.term, log.writer) == (term, writer))

    def is_end_known(self, term: int) -> bool:
        """Whether `commit_lsn` is behind every commit that was acknowledged before `term`.

        Such a commit is on a majority, and so on one of any majority that has this term and no WAL beyond `commit_lsn`.
        """
        return self.majority(lambda log: log.term == term and log.flush_lsn <= self.commit_lsn)

    def is_writer_silent(self, term: int, writer: str, silent_ms: int, *, or_never_heard: bool) -> bool:
        """Whether a majority is fenced to this writer and has not heard from it for `silent_ms`.

        A safekeeper that has not heard the writer since its own start or the fence cannot time the silence. It counts only with
        `or_never_heard`, which the caller sets when another source vouches for the duration.
        """

        def is_silent(log: LogReport) -> bool:
            if (log.term, log.writer) != (term, writer):
                return False
            return or_never_heard if log.writer_silent_ms is None else log.writer_silent_ms >= silent_ms

        return self.majority(is_silent)


def observe_log(
    observed: Observed, identity: Identity | None, known: Configuration | None, *, silent_ms_max: int = 0
) -> Log:
    """Builds the Log from this observation's reports. For conditions, `silent_ms_max` also admits briefly silent safekeepers."""
    answers: list[Acceptor] = []
    for name, last in sorted(observed.safekeepers.items()):
        report = last.report if last.silent_ms < silent_ms_max else last.now
        log = next((log for log in report.logs if log.identity == identity), None) if report else None
        if report is not None and log is not None:
            answers.append(Acceptor(name, report.member, report.disk, log))
    configurations = [
        answer.log.configuration for answer in answers if _is_trusted(answer.log, observed, answers, known)
    ]
    # Between two configurations of one generation the granted one wins: a malicious writer may have forged the other.
    newest = max(configurations, key=lambda found: (found.generation, found == known), default=None)
    listed = [*all_members(newest), *all_members(known)]
    members = {(member.member, member.disk) for member in listed}
    return Log(
        newest,
        {answer.disk: answer for answer in answers if answer.log.serving and (answer.member, answer.disk) in members},
    )


def are_safekeepers_on_demand(observed: Observed) -> bool:
    """Whether the safekeepers sleep, or are still starting after their sleep. Their silence is no fault then."""
    status = observed.status
    have_slept = any((it.type, it.reason) == ("WriteQuorum", "OnDemand") for it in status.conditions)
    silences = [last.silent_ms for last in observed.safekeepers.values() if last.now is None]
    return status.is_without_safekeepers or (have_slept and bool(silences) and max(silences) <= STORAGE_WAKING_MS_MAX)


def registered_generations(log: Log) -> dict[int, int]:
    """The highest generation of each shard that any acceptor has registered."""
    found: dict[int, int] = {}
    for acceptor in log.acceptors.values():
        for shard in acceptor.log.shards:
            found[shard.shard] = max(found.get(shard.shard, 0), shard.generation)
    return found


def _is_trusted(log: LogReport, observed: Observed, answers: Sequence[Acceptor], known: Configuration | None) -> bool:
    """Whether the configuration that one safekeeper reports can be trusted, given the granted configuration `known`.

    A newer one needs a majority of `known`, in which removed members count as agreeing. A malicious writer may have given it to a
    single safekeeper, and adopting it would delete the disks of the members that it leaves out.

    After a joint `known`, a majority of one of its sets is enough: a member that leaves is never told the next configuration.
    """
    generation = log.configuration.generation
    if known is None or generation <= known.generation:
        return True
    have = {answer.disk for answer in answers if answer.log.configuration.generation >= generation}
    present = {member.labels.get("member") for member in observed.members.values() if member.role is Role.SAFEKEEPER}
    present |= {str(grant.member) for grant in observed.host.status.safekeepers} if observed.host is not None else set()
    gone = {member.disk for member in all_members(known) if str(member.member) not in present}
    sets = (known.but(members=members, new_members=None) for members in (known.members, known.new_members or ()))
    return is_majority(known, have | gone) or any(is_majority(one_set, have) for one_set in sets)


def all_members(configuration: Configuration | None) -> tuple[ConfigurationMember, ...]:
    """The members of the old and the new set, each once."""
    if configuration is None:
        return ()
    if not (joining := configuration.new_members):
        return configuration.members
    present = {(member.member, member.disk) for member in configuration.members}
    return configuration.members + tuple(member for member in joining if (member.member, member.disk) not in present)


def is_majority(configuration: Configuration, disks: Iterable[str]) -> bool:
    """Whether these disks are more than half of the members; of both sets, in a joint configuration."""
    chosen = set(disks)
    for members in (configuration.members, configuration.new_members):
        if members is not None and 2 * len([member for member in members if member.disk in chosen]) <= len(members):
            return False
    return True
