"""A plan under construction: recipes read the stored status and add steps, events and status changes.

A recipe derives steps from the *stored* status only. What this plan grants is acted on by a later plan, which has read it back.
"""

from collections.abc import Callable
from enum import Flag, auto
from typing import Concatenate

from lakebase_operator.api.branch_status import FirstError
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.maintenance import HeldSpec
from lakebase_operator.api.status import ClusterStatus, Grants, Identity, RestorePhase, ShardGrant, Topic
from lakebase_operator.naming import page_server
from lakebase_operator.plan.core.states import own_view, successor_view
from lakebase_operator.plan.model import EnsureMember, Event, Observed, Outcome, Plan, Result, Step, WriteStatus
from lakebase_operator.plan.reports import CallProblem, ComputeReport, LastReport, PageServerReport, SafekeeperReport
from lakebase_operator.resources.member_manifest import Manifest

MESSAGE_CHARACTERS = 300
"""Texts from members and platforms are cut to this length, which bounds the size of the status."""
REASON_CHARACTERS = 600
"""The longer limit for errors that end with advice on what to do, as PostgreSQL's do."""


def _takes_fields_of[**Fields](
    _: Callable[Fields, object],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Draft, Fields], None]]:
    """Gives a method the keywords of a model's constructor, so that the type checker sees a wrong name or type."""
    return lambda method: method


class Kind(Flag):
    """The part that a branch plays. Each kind has a log, shards and computes, and is planned by the same recipes."""

    MAIN = auto()
    """The lakebase itself. Its plan also manages what all branches share."""
    NAMED = auto()
    SUCCESSOR = auto()
    """The state that a restore is starting, and that becomes the main branch."""
    WITH_STATUS = MAIN | NAMED
    """These have a resource of their own, and so requests, endpoints and conditions."""
    ANY = MAIN | NAMED | SUCCESSOR


class Draft:
    """One branch in one call of the planner: what is known of it, and the decisions made so far."""

    def __init__(self, cluster: Declared, whole: Observed, successor: Grants | None = None) -> None:
        """Starts with no steps and an unchanged status, for the branch that the status has, or else for its successor."""
        self.cluster, self.spec = cluster, cluster.spec
        self.as_written = cluster.spec
        """The spec with the changes that wait for the maintenance window, which `spec` lacks."""
        self.held: HeldSpec | None = None
        """With a window: the values that stay in force for this branch, including those that `spec` cannot express."""
        self.name, self.site, self.command = whole.name, whole.site, whole.command
        self.kind = Kind.SUCCESSOR if successor is not None else Kind.MAIN if whole.host is None else Kind.NAMED
        self.whole = whole
        self.observed = own_view(whole) if successor is None else successor_view(whole, successor)
        """The part of `whole` that is about this branch (`states.py`)."""
        self.lender = whole.status if whole.host is None else whole.host.status
        """The stored status that grants the safekeepers: that of the lakebase."""
        self.stored = whole.status if successor is None else ClusterStatus().with_grants(successor)
        """A successor has only its grants: to the recipes it has no request, sleep, pause or restore of its own."""
        self.status = self.stored
        self.steps: list[Step] = []
        self.steps_of_successor: tuple[Step, ...] = ()
        self.waiting: list[str] = []
        self.events: list[Event] = []
        self.first_errors: list[FirstError] = []
        self.granted = False
        self.differences: tuple[str, ...] | None = None
        """What is declared but not in force yet; None if this plan has not compared manifest and members."""
        self.unwritten: set[str] = set()
        """Running members whose configuration files are out of date, or have not been read by PostgreSQL yet."""
        self.outdated: frozenset[str] = frozenset()
        """Members that need a restart to run with what is declared."""
        self.postponed: set[str] = set()
        """Computes whose pods differ from the declared ones, and are replaced only in the maintenance window."""
        self.has_other_pods = False
        """A compute's pod is not as declared yet, and may have its former size."""
        self.corrects_addresses = False
        """The log has wrong addresses of its safekeepers (`addresses.py`)."""
        self.awaits_store_for: str | None = None
        """The page server whose stop needs an answer of object storage (`store_check.py`)."""
        self.wants_pause = False
        """A recipe needs the poolers paused (`pooler_pause.py`)."""

    @property
    def identity(self) -> Identity:
        """The UUIDs of this branch's log."""
        assert self.stored.identity is not None, "recipes run only once the identity is stored"
        return self.stored.identity

    @property
    def borrows(self) -> bool:
        """Whether this log is on safekeepers that another plan manages: it is that of a branch, or of a successor."""
        return self.kind is not Kind.MAIN

    @property
    def needs_preparation(self) -> bool:
        """Whether the database began with the pages of another one, which may still run (`preparation.py`)."""
        restore = self.stored.restore
        may_be_sealed = (
            restore is not None
            and restore.phase is RestorePhase.FENCE
            and (restore.upgrade is not None or not self.stored.bootstrap.is_prepared)
        )
        return self.borrows or self.stored.bootstrap.is_from_backup or may_be_sealed

    @property
    def is_unprepared(self) -> bool:
        """Whether such a database is not ready for its first client yet."""
        return self.needs_preparation and not self.stored.bootstrap.is_prepared

    @property
    def is_bootstrapping(self) -> bool:
        """Whether the declared database is yet to be made or prepared."""
        return not self.stored.bootstrap.declared or self.is_unprepared

    @property
    def has_clients(self) -> bool:
        """Whether the endpoints may lead to this state. A restore closes them while it fences the old log."""
        state = self.stored.bootstrap
        # Imported users have their passwords already, but their indexes may have to be rebuilt. A lost status has no attempts.
        is_importing = self.spec.bootstrap.import_ is not None and state.import_attempts > 0 and not state.declared
        if self.kind is Kind.SUCCESSOR or self.is_unprepared or is_importing:
            return False
        return self.status.restore is None or self.status.restore.phase is not RestorePhase.FENCE

    def since_ms(self, recorded_ms: int) -> int:
        """The time since a moment in the status. A clock that was set back counts, too, so that time limits still expire."""
        return abs(self.observed.now_ms - recorded_ms)

    def safekeeper(self, name: str) -> SafekeeperReport | None:
        """A safekeeper's report from this observation; None if it did not answer."""
        last = self.observed.safekeepers.get(name)
        return last.now if last else None

    def compute(self, name: str) -> ComputeReport | None:
        """A compute agent's report from this observation; None if it did not answer."""
        last = self.observed.computes.get(name)
        return last.now if last else None

    def page_server(self, name: str) -> LastReport[PageServerReport]:
        """A page server's last report, which is empty if it was never asked."""
        return self.observed.page_servers.get(name) or LastReport()

    def report_of[Report](self, name: str, kind: type[Report], silent_ms_max: int) -> Report | None:
        """The last of `Observed.reports` from a member's running process; None if that has been silent for this long."""
        last, member = self.observed.reports.get(name), self.observed.members.get(name)
        if last is None or member is None or not member.running or last.age_ms > member.running_ms:
            return None
        return last.report if isinstance(last.report, kind) and last.silent_ms < silent_ms_max else None

    def owner_of(self, grant: ShardGrant) -> LastReport[PageServerReport]:
        """A shard's last report; empty if it is of an earlier generation, as from a deleted pod that still answers."""
        last = self.page_server(page_server(self.name, grant.shard))
        return LastReport() if last.report is not None and last.report.generation < grant.generation else last

    @_takes_fields_of(ClusterStatus)
    def grant(self, **changes: object) -> None:
        """Changes the status in a way that permits later steps. The plan then consists of this write alone."""
        self.status = self.status.model_copy(update=changes)
        self.granted = True

    def grant_state(self, state: Grants) -> None:
        """Grants the log, the shards and the members of another state in place of the present ones."""
        self.status = self.status.with_grants(state)
        self.granted = True

    @_takes_fields_of(ClusterStatus)
    def note(self, **changes: object) -> None:
        """Changes the status for information only; the write may go together with other steps."""
        # Most plans note only what the status has already.
        if any(getattr(self.status, name) != value for name, value in changes.items()):
            self.status = self.status.model_copy(update=changes)

    def do(self, step: Step) -> None:
        """Adds a step that the stored status permits."""
        self.steps.append(step)

    def ensure(self, manifest: Manifest, *, abandons_generation: int | None = None, is_trial: bool = False) -> None:
        """Adds the step that makes a member run with this manifest. It restarts a process only if another revision was observed.

        So a step that merely starts a member or updates its files stops nothing, however late it arrives.
        """
        member = self.observed.members.get(manifest.name)
        if member is None or not member.instance:
            self.do(EnsureMember(manifest, is_trial=is_trial))
        else:
            restarts = member.revision != manifest.revision
            self.do(EnsureMember(manifest, member.instance, restarts, abandons_generation, is_trial=is_trial))

    def wait(self, text: str, topic: Topic | None = None, quoted: FirstError | None = None) -> None:
        """Records what is not done yet and why, for `status.waiting`."""
        self.waiting.append(f"{topic}: {text}" if topic else text)
        self.first_errors += [quoted] if quoted else []

    def event(self, reason: str, message: str, *, warning: bool = False) -> None:
        """Adds an event. Call it together with the status change that keeps later plans from repeating the event."""
        self.events.append(Event(reason, message, warning))

    def outcomes[AnyStep: Step](self, kind: type[AnyStep]) -> list[tuple[AnyStep, Outcome]]:
        """The steps of this kind since the last observation, with their outcomes."""
        return [(it.step, it.outcome) for it in self.observed.outcomes if isinstance(it.step, kind)]

    def start_refusal(self, name: str) -> str:
        """The platform's words if it has just refused to start this member, as for a quota."""
        outcomes = (outcome for step, outcome in self.outcomes(EnsureMember) if step.manifest.name == name)
        return next(
            (it.message for it in outcomes if it.result is Result.REFUSED and it.word not in set(CallProblem)), ""
        )

    def outcomes_of(self, step: Step) -> list[Outcome]:
        """The outcomes of exactly this step since the last observation."""
        return [it.outcome for it in self.observed.outcomes if it.step == step]

    def is_done(self, step: Step) -> bool:
        """Whether this step has succeeded since the last observation."""
        return any(outcome.result is Result.DONE for outcome in self.outcomes_of(step))

    @property
    def acts(self) -> tuple[Step, ...]:
        """The steps to take besides the write of the status: none if something was granted."""
        return () if self.granted else tuple(self.steps)

    def finish(self) -> Plan:
        """Returns the plan of a branch that has a resource: its acts, and the write of its status."""
        stored = self.whole.stored
        is_changed = stored is None or self.status != self.stored
        write = [WriteStatus(stored and stored.version, self.status)] if is_changed else []
        return Plan(self.status, (*self.acts, *write), tuple(self.waiting), tuple(self.events))
