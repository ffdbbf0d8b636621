"""The simulated platform: a lakebase and its branches, their clients, and two operators that observe, plan and call.

Time passes in ticks of 50 ms. Every writer tries one commit per tick, even without a client, so the rules judge each sleep and
each wake too. A call takes effect when it is *delivered*, or never; its answer may be lost. An observation reads the status first
and the facts later.

One limit: no call and no observation outlasts a whole restore *and* the beginning of the next one. Names of members are used
again by then, so such a call could reach another state.
"""

from collections.abc import Callable, Container, Iterator, Mapping

from pydantic.alias_generators import to_camel

from control_plane.acceptor import Acceptor, Refused
from control_plane.clusters import demo
from control_plane.convergence import Convergence
from control_plane.jobs import Jobs
from control_plane.loop import STORE, TICK_MS, Call, Loop, Operator
from control_plane.maintenance import Maintenance
from control_plane.members import Members
from control_plane.page_service import ShardMaps
from control_plane.rules import Rules
from control_plane.site import SimulatedSite
from control_plane.sizes import Sizes
from control_plane.steps import Steps
from control_plane.storage import Storage
from control_plane.violation import Violation
from lakebase_operator.api.branch import hosted
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.cluster import Declared, LakebaseCluster
from lakebase_operator.api.manifest import parse_branch
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch.endpoints import shared_proxy
from lakebase_operator.plan.branch_model import Host
from lakebase_operator.plan.client_model import ActivityReport, ProxyReport, RecentUse
from lakebase_operator.plan.cluster.branch_lifecycle import ENDED
from lakebase_operator.plan.core.quorum import is_majority
from lakebase_operator.plan.model import (
    Applied,
    ClusterDescription,
    CreateLog,
    EnsureMember,
    Event,
    Fence,
    Observed,
    Outcome,
    Plan,
    Request,
    RequestKind,
    Result,
    Step,
    StoreAnswer,
    Stored,
    WriteStatus,
)
from lakebase_operator.plan.operations.maintenance.held import held_values
from lakebase_operator.plan.operations.sizes.rule import size_of
from lakebase_operator.plan.operations.sleep.activity import activity_age_ms_max
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeReport, LastReport, MigrationReport, SafekeeperReport

BEGIN_MS = 1_800_000_000_000
"""2027-01-15T08:00:00Z."""
HOUR_MS = 3_600_000
CALLS_MAX = 40
"""The maximum of calls under way; beyond it the oldest call is lost."""
_ROUNDS_MAX = 400
"""What has not happened after this many rounds without faults is a violation."""

Planner = Callable[[Declared, Observed], Plan]


class World:
    """The state of the simulation, and all that may happen in it."""

    def __init__(self, cluster: LakebaseCluster, planner: Planner = plan, *, has_local_proxy: bool = False) -> None:
        """Starts with two operators and nothing else: on one machine with a local proxy, or else with pods."""
        self.cluster = cluster
        self.has_spares = cluster.spec.compute.spares > 0
        """Whether acts declare spares, too: only in a world that began with some."""
        self.planner: Planner = planner
        self.now = BEGIN_MS
        self.drawn = 0
        self.generation = 1
        """Of the lakebase's spec; only tests raise it."""
        self.site = SimulatedSite()
        self.site.local_proxy = "127.0.0.1:5432" if has_local_proxy else ""
        self.storage = Storage()
        self.members = members = Members(self.storage, self.id)
        self.jobs = Jobs(self.storage, members.stream)
        self.maintenance = Maintenance(members)
        self.host = Loop(cluster.metadata.name, used_ms=self.now)
        self.branches: dict[str, Loop] = {}
        self.request: Request | None = None
        self.calls: list[Call] = []
        self.rules = Rules(members, self.host, self.branches)
        self.sizes = Sizes(members)
        self.steps = Steps(self.rules, self.jobs, self.sizes)
        self._convergence = Convergence(self.rules, self.jobs, self.site)
        self.events: list[Event] = []
        """The events of all plans."""
        self.overlaps: set[frozenset[str]] = set()
        """The sets of things that were under way at the same time."""
        # Short names for what tests change most.
        self.operators, self.agents, self.proxies = self.host.operators, members.agents, members.proxies
        self.safekeepers, self.page_servers = members.safekeepers, members.page_servers

    @property
    def status(self) -> ClusterStatus:
        """The stored status of the lakebase."""
        return self.host.status

    @property
    def acceptors(self) -> dict[str, Acceptor]:
        """The main branch's log, by safekeeper."""
        return {name: it.acceptor(self.storage.list.main) for name, it in self.safekeepers.items()}

    @property
    def acknowledged(self) -> dict[int, int]:
        """The position of each commit of the main branch, by its id."""
        return self.rules.acknowledged[self.storage.list.main]

    @property
    def shard_maps(self) -> ShardMaps:
        """The stored shard maps of the main branch."""
        return self.storage.data[self.storage.list.main].maps

    @property
    def loops(self) -> list[Loop]:
        """The lakebase, and then its branches."""
        return [self.host, *self.branches.values()]

    def draw(self) -> int:
        """Returns a new number."""
        self.drawn += 1
        return self.drawn

    def id(self) -> str:
        """Returns a new identifier."""
        return f"00000000-0000-4000-8000-{self.draw():012d}"

    def tick(self, count: int = 1) -> None:
        """Lets time pass, and serves the waiting clients whose endpoint leads to a writer."""
        for _ in range(count):
            self.now += TICK_MS
            for agent, commit in self.members.run(self.now, self.draw):
                self.rules.judge_commit(agent, commit, self.now)
            self.rules.writers.note_health(self.now)
        self.jobs.run(self.now)
        for loop in self.loops:
            primary = self.agents.get(loop.endpoints.read_write)
            if loop.waiting and primary is not None and primary.answers_reads(self.now):
                loop.waiting, loop.used_ms = 0, self.now

    # ---- people ----

    def declare(self, **spec: object) -> None:
        """Replaces top-level fields of the lakebase's spec; the values are written as in a manifest."""
        parsed = demo(**{to_camel(name): value for name, value in spec.items()}).spec
        self._change_spec(**{name: getattr(parsed, name) for name in spec})

    def declare_shards(self, count: int) -> None:
        """Sets `spec.pageServers.shards`."""
        self._change_spec(page_servers=self.cluster.spec.page_servers.model_copy(update={"shards": count}))

    def _change_spec(self, **changes: object) -> None:
        self.cluster = self.cluster.model_copy(update={"spec": self.cluster.spec.model_copy(update=changes)})
        if not self.cluster.spec.fenced:
            self.rules.fenced.clear()

    def declare_branch(self, name: str, **spec: object) -> Loop:
        """Stores the manifest of a new Branch."""
        document = {
            "apiVersion": "lakebase.dev/v1alpha1",
            "kind": "Branch",
            "metadata": {"name": name, "uid": self.id()},
            "spec": {"cluster": self.host.name, **spec},
        }
        loop = self.branches[name] = Loop(name, parse_branch(document), self.now)
        self.rules.note_declaration(loop)
        return loop

    def delete_branch(self, name: str, *, keeps_members: bool = False) -> None:
        """Deletes a Branch; only its calls to safekeepers may still arrive.

        keeps_members: the name is declared again before the platform has removed the members.
        """
        loop = self.branches.pop(name)
        self.rules.note_deletion(loop)
        for member in () if keeps_members else self.members.seen(name, self.now):
            self.members.remove(member, self.now)
        self.calls = [
            call for call in self.calls if call.operator.loop is not loop or isinstance(call.step, CreateLog | Fence)
        ]

    def ask(self, kind: RequestKind, to: str = "", from_branch: str = "") -> Request:
        """Stores a request in place of the last one."""
        self.request = Request(self.id(), kind, to, asked_ms=self.now, from_branch=from_branch)
        return self.request

    def migrate(self, step: str = "following", *, is_streaming: bool = True) -> None:
        """Stores the record of `migrate` for the database `shop` in the state that serves; without a step, removes it."""
        assert self.status.identity is not None
        data = self.storage.data[self.status.identity.branch]
        started_ms = data.migrations[0].started_ms if data.migrations else self.now
        record = MigrationReport("shop", step, self.status.identity, started_ms, is_streaming)
        data.migrations = (record,) if step else ()

    def reset_status(self, loop: Loop, status: ClusterStatus) -> None:
        """Puts a backup in place of a status."""
        loop.stored, loop.was_reset = Stored(status, str(self.draw())), True
        self.rules.note_reset(loop)

    # ---- operators ----

    def read_status(self, operator: Operator) -> None:
        """Reads statuses, manifests and the request: the first half of an observation."""
        loop = operator.loop
        operator.stored, operator.has_read, operator.observed = loop.stored, True, None
        operator.declared = tuple(branch.declared for branch in self.branches.values())
        operator.request, operator.read_at = self.request if loop is self.host else None, self.rules.switches
        if loop.manifest is not None:
            parent = self.branches.get(loop.manifest.spec.parent)
            operator.host = Host(self.host.name, self.host.status, loop.declared, parent.status if parent else None)

    def read_facts(self, operator: Operator) -> None:
        """Reads the facts, the second half of an observation; does nothing without the first."""
        if not operator.has_read:
            return
        status = operator.stored.status if operator.stored else ClusterStatus()
        loop, host, members, now = operator.loop, operator.host, self.members, self.now
        fleet = self.maintenance.fleet(loop.name, status)
        held = held_values(self.cluster.spec, status if host is None else host.status, fleet)
        operator.image = members.image = fleet.engine_image if held is None else held.engine_image
        seen = members.seen(loop.name, now)
        self.rules.writers.note_health(now)
        self.rules.writers.note_gone({status.primary} - set(seen), now)
        servers = {
            name: operator.hear(name, members.page_server_said(name), now) for name in self.page_servers if name in seen
        }
        computes = {name: operator.hear(name, it.report(now), now) for name, it in self.agents.items() if name in seen}
        needs_map = not any(last.now for last in servers.values()) and not status.is_storage_asleep
        description = self._describe(operator, status, needs_map=needs_map)
        successor = status.restore.successor if status.restore is not None else None
        starting = successor.identity.branch if successor is not None and successor.identity is not None else None
        is_absent = self.storage.imported is None and STORE not in operator.cut_off
        reaches_store = not self.storage.is_away and STORE not in operator.cut_off
        migrations = self._migrations(status, computes) if host is None else None
        operator.was_store_away = self.storage.is_away
        operator.was_migrating = any(it.began_in == status.identity for it in migrations or ())
        operator.observed = Observed(
            name=loop.name,
            generation=self.generation,
            site=self.site,
            stored=operator.stored,
            members=seen,
            room=members.nodes.room(),
            safekeepers=self._ask_safekeepers(operator, status),
            page_servers=servers,
            computes=computes,
            proxies=self._ask_proxies(operator, seen),
            reports={
                name: operator.hear(name, it.report(members.stream, self.jobs.backups, now), now)
                for name, it in members.shippers.items()
                if name in seen
            },
            waiting_clients=loop.waiting if self.site.local_proxy else 0,
            activities=self._activities(loop, status, computes),
            jobs=dict(self.jobs.by_name) if host is None else {},
            identity_hint=self.storage.cluster,
            store=StoreAnswer.FOUND if description else StoreAnswer.ABSENT if is_absent else StoreAnswer.UNKNOWN,
            description=description,
            store_answered_for=(status.awaits_store_for or "") if reaches_store else "",
            migrations=operator.poll_migrations(migrations, status, now),
            successor_description=operator.describe(self.storage, "successor", starting, None),
            endpoints=loop.endpoints,
            fleet=fleet,
            request=operator.request,
            host=host,
            declared_branches=operator.declared,
            branch_list=operator.poll_list(members, loop.name, status, now) if host is None else None,
            outcomes=tuple(operator.outcomes),
            fresh_ids=tuple(self.id() for _ in range(32)),
            now_ms=now,
        )
        operator.observed = self.sizes.added_to(operator.observed, operator, self.cluster.spec.compute.autoscale)
        operator.outcomes, operator.has_read, operator.grants_seen = [], False, len(self.rules.writers.granted)

    def decide(self, operator: Operator) -> Plan | None:
        """Plans from the operator's last observation, however old it is, and sends the steps."""
        loop, observed, operator.observed = operator.loop, operator.observed, None
        if observed is None:
            return None
        decided = self.planner(hosted(loop.manifest, self.cluster.spec) if loop.manifest else self.cluster, observed)
        self.rules.writers.judge_plan(observed, decided, self.cluster.spec.failover.detection)
        self.rules.judge_plan(loop, observed, decided)
        self.rules.judge_surroundings(operator, observed, decided)
        self.maintenance.judge_plan(self.cluster.spec, observed, decided, was_reset=self.host.was_reset)
        self.events += decided.events
        self.calls += [
            Call(operator, operator.life, it, operator.grants_seen, operator.read_at) for it in decided.steps
        ]
        self.calls = self.calls[-CALLS_MAX:]
        return decided

    def round(self, operator: Operator) -> Plan | None:
        """Runs one round without faults: observe, plan, apply."""
        self.read_status(operator)
        self.read_facts(operator)
        decided = self.decide(operator)
        for call in [call for call in self.calls if call.operator is operator and call.life == operator.life]:
            self.deliver(call)
        return decided

    def deliver(self, call: Call, *, answer: bool = True) -> None:
        """Carries out a call. Its operator learns the outcome only if it still runs and the answer arrives."""
        self.calls = [other for other in self.calls if other is not call]
        outcome = self._apply(call)
        heard = outcome if answer else Outcome(Result.UNKNOWN)
        if call.operator.life == call.life:
            call.operator.outcomes.append(Applied(call.step, heard))

    def _apply(self, call: Call) -> Outcome:
        member = getattr(call.step, "member", "")
        if member in call.operator.cut_off or self.members.is_silent(member) or call.read_at < self.rules.oldest_read:
            return Outcome(Result.UNKNOWN)
        if isinstance(call.step, WriteStatus):
            return self._store(call.operator.loop, call.step)
        if isinstance(call.step, EnsureMember):
            self.members.image = call.operator.image
            is_held = self.cluster.spec.maintenance is not None and not self.host.was_reset
            self.maintenance.judge_image(call.step, call.operator.image, is_held=is_held)
        try:
            return Outcome(Result.DONE, answer=self.steps.carry_out(call, self.now))
        except Refused as refused:
            return Outcome(Result.REFUSED, word=str(refused), message=str(refused))

    def _store(self, loop: Loop, write: WriteStatus) -> Outcome:
        if write.expected_version != (loop.stored.version if loop.stored else None):
            return Outcome(Result.CONFLICT)
        before, loop.stored = loop.status, Stored(write.status, str(self.draw()))
        loop.history.append(write.status)
        self.rules.judge_status(loop, before, self.cluster.spec)
        self.overlaps.add(self._under_way())
        return Outcome(Result.DONE)

    def _under_way(self) -> frozenset[str]:
        status, request, branches = self.status, self.request, [it.status for it in self.branches.values()]
        is_asked = request is not None and request.kind is RequestKind.RESTORE and request.id != status.last_request
        things = {
            "restore asked": is_asked,
            "restore": status.restore,
            "kept state": status.kept,
            "new branch": any(it.identity is not None and not it.bootstrap.declared for it in branches),
            "branch": any(it.phase == "Ready" for it in branches),
            "sleeping branch": any(it.is_asleep for it in branches),
            "sleep": status.is_asleep,
            "wake": status.is_waking,
            "pause": status.pause,
            "backup": status.backup and status.backup.backups.running,
            "waiting restarts": status.maintenance and status.maintenance.waiting,
            "rollout": status.maintenance and status.maintenance.rollout,
            "reshard": status.resharding,
            "resize": len({size_of(it.compute_size) for it in self.host.history[-2:] if it.compute_size}) > 1,
            "failover": status.failover and not status.is_waking,
            "new safekeepers": status.membership and status.membership.new_members,
        }
        return frozenset(name for name, state in things.items() if state)

    def _ask_safekeepers(self, operator: Operator, status: ClusterStatus) -> dict[str, LastReport[SafekeeperReport]]:
        host = operator.host
        only = host.declared.branch if host else ""
        said = {name: it.report(self.storage.cluster, only, self.now) for name, it in self.safekeepers.items()}
        names = sorted({grant.name for grant in (*host.status.safekeepers, *status.safekeepers)}) if host else said
        if status.is_without_safekeepers:
            operator.forget(names)
            return {}
        return {name: operator.hear(name, said.get(name), self.now) for name in names}

    def _ask_proxies(self, operator: Operator, seen: Container[str]) -> dict[str, LastReport[ProxyReport]]:
        loop, led = operator.loop, operator.loop.endpoints
        said: dict[str, ProxyReport | None] = {
            name: it.report(self.now, loop.waiting if led.proxy == name else 0)
            for name, it in self.proxies.items()
            if name in seen
        }
        if shared := shared_proxy(self.cluster.spec, operator.host):
            proxy, port = self.proxies.get(shared), led.proxy_port if led.proxy == shared else 0
            said[shared] = proxy and proxy.report_branch(loop.declared.branch, port, loop.waiting)
        return {name: operator.hear(name, it, self.now) for name, it in said.items()}

    def _migrations(
        self, status: ClusterStatus, computes: Mapping[str, LastReport[ComputeReport]]
    ) -> tuple[MigrationReport, ...] | None:
        report = computes[status.primary].now if status.primary in computes else None
        if report is None or (report.state, report.term) != ("running", status.term):
            return None
        return self.storage.data[self.agents[status.primary].branch].migrations

    def _activities(
        self, loop: Loop, status: ClusterStatus, computes: Mapping[str, LastReport[ComputeReport]]
    ) -> dict[str, LastReport[ActivityReport]]:
        if activity_age_ms_max(self.cluster.spec, status) is None:
            return {}
        recent = (RecentUse("app", self.now - loop.used_ms),)
        return {
            name: LastReport(ActivityReport(self.now - self.agents[name].since_ms, loop.sessions, recent))
            for name, last in computes.items()
            if last.now is not None and last.now.state == "running"
        }

    def _describe(self, operator: Operator, status: ClusterStatus, *, needs_map: bool) -> ClusterDescription | None:
        """Asks about the same subject as `platform/member_poller.py`."""
        host, identity = operator.host, status.identity
        if host is None:
            expected = identity.branch if identity is not None and status.branch_list_version else ""
            key = expected, identity is None
            return operator.describe(self.storage, "own", "", key, is_due=needs_map)
        state = host.entry.state if host.entry is not None else None
        is_asked = state is BranchState.MADE or (identity is not None and state not in ENDED)
        branch = host.declared.branch if is_asked else None
        return operator.describe(self.storage, "own", branch, identity is None, is_due=needs_map)

    # ---- without faults ----

    def rounds(self, count: int = 1, operator: int = 0, ticks: int = 1) -> list[Step]:
        """Has one operator run rounds of all loops, with `ticks` after each. Returns their steps."""
        plans: list[Plan | None] = []
        for _ in range(count):
            plans += [self.round(loop.operators[operator]) for loop in self.loops]
            self.tick(ticks)
        return [step for decided in plans if decided is not None for step in decided.steps]

    def until(self, what: str, condition: Callable[[], object], ticks: int = 1) -> None:
        """Runs rounds, with `ticks` between them, until the condition holds."""
        for _ in range(_ROUNDS_MAX):
            if condition():
                return
            self.rounds(ticks=ticks)
        raise Violation(f"never {what}: {self._waits()}; {self.status.conditions[-4:]}")

    def fall_asleep(self) -> None:
        """Runs rounds until the lakebase sleeps, and neither it nor a branch has a compute."""
        self.until("asleep", lambda: self.status.holds("Asleep") and not self.agents, ticks=10)

    def stop_storage(self) -> None:
        """Runs rounds until neither the lakebase nor a branch has a page server."""
        self.until("without page servers", lambda: self.status.is_storage_asleep and not self.page_servers, ticks=10)

    def stop_safekeepers(self) -> None:
        """Runs rounds until the lakebase's safekeepers are stopped."""
        granted = [self.safekeepers[grant.name] for grant in self.status.safekeepers]
        self.until("without safekeepers", lambda: all(it.is_stopped for it in granted), ticks=10)

    def connect(self) -> None:
        """Runs rounds until one more client has been served by the lakebase, and by each sleeping branch."""
        loops = [loop for loop in self.loops if loop is self.host or loop.status.is_asleep]
        loops = [loop for loop in loops if loop.status.phase != "Expired"]
        for loop in loops:
            loop.waiting += 1
        self.until("served", lambda: not any(loop.waiting for loop in loops))

    def open_window(self) -> None:
        """Skips to the next odd hour, and runs rounds until all that waited has been carried out."""
        self.now += 2 * HOUR_MS - (self.now + HOUR_MS) % (2 * HOUR_MS)
        self.maintenance.is_turn_free = True
        for agent in self.agents.values():
            agent.is_cordoned = False

        def is_done() -> bool:
            states = [
                loop.status.maintenance for loop in self.loops if loop.status.phase in ("Ready", "Degraded", "Asleep")
            ]
            # A safekeeper that stays only for a kept state is never restarted.
            used = {*self.agents, *self.page_servers, *(grant.name for grant in self.status.safekeepers)}
            is_current = all(it == self.maintenance.image for name, it in self.members.images.items() if name in used)
            return is_current and not any(it and (it.waiting or it.rollout) for it in states)

        self.rounds(2)
        self.until("without waiting restarts", is_done, ticks=4)

    def heal(self) -> None:
        """Ends all faults. Sent calls are lost, and the lakebase is neither fenced nor paused."""
        self._change_spec(fenced=False, paused=False)
        self.storage.is_away = False
        self.sizes.full.clear()
        for faults in (self.calls, self.members.links_cut, self.members.broken, self.members.forgotten):
            faults.clear()
        for operator in (operator for loop in self.loops for operator in loop.operators):
            operator.cut_off.clear()
        for agent in self.members.computes:
            agent.frozen = False
            if agent.lost:
                # The machine comes back, and ends the members that were deleted meanwhile.
                agent.kill(self.now)
        for safekeeper in self.safekeepers.values():
            safekeeper.lost = safekeeper.is_full = False
            if safekeeper.disk and not safekeeper.running and not safekeeper.is_stopped:
                safekeeper.start(self.now)

    def heal_barely(self) -> None:
        """Ends faults as `heal` does, but leaves a minority of the safekeepers down, and all computes but one that is not the
        primary.
        """
        self.heal()
        # Takes down safekeepers with broken disks first, so that a working majority remains.
        for acceptor in sorted(self.acceptors.values(), key=lambda acceptor: not acceptor.failed):
            others = [other for other in self.acceptors.values() if other.serves and other is not acceptor]
            known = [other.configuration for other in self.acceptors.values() if other.configuration]
            disks = [other.disk for other in others]
            if known and all(is_majority(configuration, disks) for configuration in known):
                self.safekeepers[acceptor.name].stop()
                self.members.held.add(acceptor.name)
        primary = self.status.primary
        spared = next((name for name, agent in sorted(self.agents.items()) if name != primary and not agent.lost), None)
        for name, agent in self.agents.items():
            if spared is not None and name != spared:
                agent.kill(self.now)
                self.members.held.add(name)

    def settle(self, rounds_max: int = _ROUNDS_MAX) -> None:
        """Runs rounds until the lakebase serves and the operator takes no more steps, although it may still wait for something.

        While members are held down, the operator always has a step left.
        """

        def obstacles() -> Iterator[str]:
            yield from self._convergence.outages(self.host, self.now)
            if self.shard_maps.steps:
                yield from self._convergence.unfinished_shards(
                    self.storage.list.main, self.cluster.spec.page_servers.shards or 1
                )

        self._run_until_quiet(obstacles, rounds_max, skips_time=False)

    def converge(self) -> None:
        """Runs rounds until the lakebase and its branches are as declared, and nothing is left over. Skips long waits."""
        differences = self._convergence.differences
        self._run_until_quiet(
            lambda: differences(self.cluster.spec, self.request, self.now), _ROUNDS_MAX, skips_time=True
        )

    def _run_until_quiet(self, obstacles: Callable[[], Iterator[str]], rounds_max: int, *, skips_time: bool) -> None:
        quiet, why, steps = 0, "", list[Step]()
        for count in range(rounds_max):
            steps, why = self.rounds(), next(obstacles(), "")
            quiet = 0 if why or (steps and not self.members.held) else quiet + 1
            if quiet >= 3:
                return
            if skips_time and why and not steps and count % 8 == 7:
                # Everybody waits: for a lease, or for the next request for the branch list.
                self.now += 1_000 if count < rounds_max // 4 else 30_000
                self.tick()
        raise Violation(f"does not end: {why[:600]}; {self._waits()}; {[str(step)[:200] for step in steps]}")

    def _waits(self) -> dict[str, tuple[str, ...]]:
        return {loop.name: loop.status.waiting for loop in self.loops}
