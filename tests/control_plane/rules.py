"""The rules of branches, restores and members; those of terms are in `writer_rules.py`.

Each `judge_` method raises Violation; each `note_` method only records.
"""

from control_plane.agent import Agent
from control_plane.loop import Loop, Operator
from control_plane.members import Members
from control_plane.page_service import PageServer, numbers
from control_plane.violation import Violation
from control_plane.writer_rules import WriterRules
from lakebase_operator.api.branch_status import RestoreKind
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.api.status import ClusterStatus, ReshardPhase, RestorePhase
from lakebase_operator.plan.branch_model import BranchList, ListedBranch
from lakebase_operator.plan.client_model import Route
from lakebase_operator.plan.model import (
    DeclareDatabase,
    Endpoints,
    EnsureMember,
    Observed,
    Plan,
    PointEndpoints,
    RemoveMember,
    StopMember,
)
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import Role


class Rules:
    """What has happened so far, as far as the rules need it."""

    def __init__(self, members: Members, host: Loop, branches: dict[str, Loop]) -> None:
        """branches: the world's own dictionary, which it keeps up to date."""
        self.members, self.storage, self.host, self.branches = members, members.storage, host, branches
        self.writers = WriterRules(members)
        self.acknowledged = self.writers.acknowledged
        self.generations: set[tuple[str, int, int]] = set()
        """Each branch, shard and generation that a status has ever held."""
        self.switches = 0
        """How often the main branch has changed."""
        self.oldest_read = 0
        """Calls that rest on a status from before this many changes are lost; see `world.py`."""
        self.fenced: set[str] = set()
        """The states that the status has called fenced, unless the user has released the lakebase since."""
        self._served = ""
        """The state that the lakebase's read-write endpoint led to last."""
        self._have_been_main: set[str] = set()
        """The states that were main before the present one."""
        self._left: set[str] = set()
        """States that must acknowledge nothing: clients have gone on to another one, and no undo has begun."""
        self._is_switch_seen = True
        """The status has been neither lost nor put back since the last restore began."""
        self._done: set[str] = set()
        """The requests that have changed the main branch."""
        self._upgrades: set[str] = set()
        """The requests that have begun an upgrade."""
        self._request_of: dict[str, str] = {}
        """By state: the last request that was to lead to it."""
        self._expected: dict[str, frozenset[int]] = {}
        """By branch of *now*: what its parent had acknowledged when it was declared."""
        self._parents: dict[str, str] = {}
        self._prepared: set[str] = set()
        """The branches whose first statements have run."""
        self._deleted: set[str] = set()
        """The UUIDs that a deleted Branch has owned."""

    # ---- what people do ----

    def note_declaration(self, loop: Loop) -> None:
        """Records what a new branch has to begin with."""
        declared, parent = loop.declared, self.branches.get(loop.declared.parent)
        if not declared.at and not declared.exists and (parent is not None or not declared.parent):
            source = parent.declared.branch if parent is not None else self._served
            self._expected[declared.branch] = frozenset(self.acknowledged[source])
            self._parents[declared.branch] = source

    def note_deletion(self, loop: Loop) -> None:
        """A Branch owns only a UUID that it has brought along, or that is listed under its name."""
        listed = self.storage.list.get(loop.declared.branch)
        if listed is None or listed.name == loop.name:
            self._deleted.add(loop.declared.branch)

    def note_reset(self, loop: Loop) -> None:
        """Without its status the operator cannot know of a switch, so it leads clients on before the old log is fenced."""
        if loop is self.host:
            self._is_switch_seen = False

    # ---- commits ----

    def judge_commit(self, agent: Agent, commit: int, now: int) -> None:
        """Checks an acknowledged commit."""
        if agent.branch in self._left:
            raise Violation(f"{agent.name} commits to a state that clients have left, and no undo has begun")
        main = self.storage.list.main
        if (
            self._request_of.get(main) in self._upgrades
            and agent.branch == self._parent_of(main)
            and not self._is_undone(agent.branch)
        ):
            raise Violation(f"{agent.name} commits to the state that an upgrade has replaced")
        has_clients = agent.name == self.host.endpoints.read_write and self._is_switch_seen
        if agent.branch in self.fenced or (self.fenced and has_clients):
            raise Violation(f"{agent.name} commits in term {agent.term}, but the status says that nobody does")
        self.writers.judge_commit(agent, commit, now)

    def _parent_of(self, branch: str) -> str:
        listed = self.storage.list.get(branch)
        return listed.parent if listed else ""

    def _is_undone(self, branch: str) -> bool:
        """Whether an undo has begun to return to a state."""
        return self._request_of.get(branch, "") not in ("", *self._done)

    def note_statements(self, loop: Loop, agent: Agent, step: DeclareDatabase) -> None:
        """Records that a branch's first statements have run."""
        if step.first_start is not None and (loop is self.host or step.post_init_sql == loop.declared.on_create_sql):
            self._prepared.add(agent.branch)

    def judge_route(self, loop: Loop, route: Endpoints | Route) -> None:
        """Checks where endpoints, proxies and poolers lead, and records which state clients have left."""
        agents, main = self.members.agents, self.storage.list.main
        for agent in (agents[name] for name in (route.read_write, *route.read_only) if name in agents):
            if loop is not self.host and agent.branch not in self._prepared:
                raise Violation(f"the endpoints of {loop.name} open before its statements have run")
            if loop is self.host and agent.branch not in (main, *self._have_been_main):
                raise Violation(f"the endpoints lead to {agent.name}, whose state has never been main")
        target = agents.get(route.read_write)
        if loop is self.host and target is not None and self._served != target.branch == main:
            if self._is_switch_seen:
                self._left.add(self._served)
            self._served = main

    # ---- plans and statuses ----

    def judge_plan(self, loop: Loop, observed: Observed, decided: Plan) -> None:
        """Checks the steps for members, if the plan rests on the present status."""
        if observed.stored != loop.stored:
            return
        for step in decided.steps:
            match step:
                case EnsureMember(manifest) if manifest.role in (Role.COMPUTE, Role.PAGE_SERVER):
                    self._judge_start(loop, observed, step)
                case RemoveMember(name) if not loop.was_reset and name in observed.members:
                    granted = [grant.name for state in loop.states.values() for grant in state.computes]
                    if name in granted and decided.status.phase not in ("Expired", "Refused"):
                        raise Violation(f"{name} is removed, but is granted")
                    if loop.status.is_storage_asleep and name in self.members.page_servers:
                        self._judge_storage_sleep(loop, self.members.page_servers[name])
                case StopMember(name) if any(
                    it.role in (Role.COMPUTE, Role.PAGE_SERVER) for it in observed.members.values()
                ):
                    raise Violation(f"{name} is stopped beside a compute or a page server")
                case PointEndpoints(endpoints):
                    added = set(endpoints.read_only) - {endpoints.read_write, *observed.endpoints.read_only}
                    if spares := added & set(loop.status.spares):
                        raise Violation(f"readers are sent to the spares {spares}")
                case _:
                    pass

    def judge_surroundings(self, operator: Operator, observed: Observed, decided: Plan) -> None:
        """Checks a plan against an outage of object storage, and a migration, at the time of its observation."""
        before, after = observed.status, decided.status
        if operator.was_store_away and before.identity is not None:
            if after.is_storage_asleep and not before.is_storage_asleep:
                raise Violation("the page servers go to sleep while object storage is away")
            for step in (it for it in decided.steps if isinstance(it, EnsureMember) and it.restarts):
                member, wanted = observed.members[step.manifest.name], step.manifest.labels
                is_owner = member.role is Role.PAGE_SERVER and member.labels["generation"] == wanted["generation"]
                if is_owner and member.running and wanted["branch"] == before.identity.branch:
                    raise Violation(f"{member.name} is restarted while object storage is away")
        if operator.was_migrating and after.restore is not None:
            was_undecided = before.restore is not None and before.restore.phase is RestorePhase.START
            if before.restore is None or (was_undecided and after.restore.phase is RestorePhase.COMMIT):
                raise Violation(f"the {after.restore.word} breaks a migration")

    def _judge_storage_sleep(self, loop: Loop, server: PageServer) -> None:
        data = self.storage.data[server.branch]
        last = max(self.acknowledged[server.branch].values(), default=0)
        if server.branch in loop.states and data.flushed.get(server.shard, 0) < last:
            raise Violation(f"{server.name} goes to sleep before object storage has all acknowledged commits")

    def _judge_start(self, loop: Loop, observed: Observed, step: EnsureMember) -> None:
        manifest, present = step.manifest, observed.members.get(step.manifest.name)
        branch, restore = manifest.labels["branch"], loop.status.restore
        needed = (self.storage.list.main, restore.branch if restore else "")
        if present is not None and branch != present.labels["branch"] in needed and not loop.was_reset:
            raise Violation(f"two states have a member {manifest.name}")
        if loop is self.host:
            return
        listed = self.storage.list.get(branch)
        if listed is not None and listed.name != loop.name:
            raise Violation(f"{loop.name} starts {manifest.name} on the data of another")
        is_open = (
            manifest.role is Role.COMPUTE and "max_logical_replication_workers" not in manifest.files["compute.toml"]
        )
        if is_open and loop.declared.on_create_sql and branch not in self._prepared:
            raise Violation(f"{manifest.name} admits clients before the statements have run")

    def judge_status(self, loop: Loop, before: ClusterStatus, spec: ClusterSpec) -> None:
        """Checks a write of a status."""
        after = loop.status
        self.writers.judge_status(loop, before)
        for branch, state in loop.states.items():
            change = state.resharding
            heirs = change.joining if change is not None and change.phase is not ReshardPhase.BEGIN else ()
            self.generations.update((branch, it.shard, it.generation) for it in (*state.shards, *heirs))
        acceptors = self.members.acceptors(after.identity.branch if after.identity else "")
        is_listed = after.identity is not None and self.storage.list.get(after.identity.branch) is not None
        if is_listed and acceptors and parse_lsn(after.commit_lsn) > max(acceptor.flush for acceptor in acceptors):
            raise Violation(
                f"the status of {loop.name} has a commit of another log, which would stop the next failover"
            )
        if loop is not self.host:
            return
        if spec.fenced and after.holds("Fenced") and after.identity is not None:
            self.fenced.add(after.identity.branch)
        if after.restore is not None and before.restore is None:
            self.oldest_read, self._is_switch_seen = self.switches, True
            self._request_of[after.restore.branch] = after.restore.request
            self._left.discard(after.restore.branch)
            self._upgrades |= {after.restore.request} if after.restore.upgrade else set()
        if (
            not after.restores
            or before.lacks_restores
            or after.restores[0].request in [it.request for it in before.restores]
        ):
            return
        record = after.restores[0]
        if not self._is_switch_seen:
            return
        if record.problem:
            if after.identity is None or not (after.identity.branch == record.from_branch == self.storage.list.main):
                raise Violation(f"a restore has failed, but the database is not as it was: {record.problem}")
        elif max(self.acknowledged[record.from_branch].values(), default=0) > parse_lsn(record.end_of_log or "0/0"):
            raise Violation(
                f"the record says that the old log ends at {record.end_of_log!r}, below acknowledged commits"
            )
        elif record.kind is RestoreKind.RESTORE:
            staying = {it for it, lsn in self.acknowledged[record.from_branch].items() if lsn <= parse_lsn(record.lsn)}
            if frozenset(staying) != self.storage.data[record.branch].inherited & set(
                self.acknowledged[record.from_branch]
            ):
                raise Violation("the restored state has other commits than the record says")

    # ---- storage ----

    def judge_list(self, before: BranchList, now: int) -> None:
        """Checks a change of the branch list."""
        after = self.storage.list
        if after.main != before.main:
            request = self._request_of[after.main]
            if request in self._done:
                raise Violation("one request changes the main branch twice")
            lacking = set(self.acknowledged[before.main]) - self.storage.data[after.main].inherited
            if request in self._upgrades and lacking:
                raise Violation(f"an upgrade loses the acknowledged commits {sorted(lacking)}")
            self.switches += 1
            self._done.add(request)
            self._have_been_main.add(before.main)
        for listed in after.branches:
            expected = self._expected.pop(listed.branch, frozenset())
            if (
                listed.parent == self._parents.get(listed.branch)
                and expected - self.storage.data[listed.branch].inherited
            ):
                raise Violation(f"{listed.name} lacks commits that were acknowledged before it was declared")
        for listed in before.branches:
            if after.get(listed.branch) is None and (why := self._why_needed(listed, now)):
                raise Violation(f"{listed.name or listed.branch} is removed, but {why}")

    def _why_needed(self, listed: ListedBranch, now: int) -> str:
        if not listed.name:
            restore = self.host.status.restore
            if restore is not None and restore.branch == listed.branch and not self.host.was_reset:
                return "is the successor of a restore"
            return "is kept" if now < listed.expires_ms else ""
        loop = self.branches.get(listed.name)
        if loop is None or loop.declared.branch != listed.branch:
            return "" if listed.branch in self._deleted else "no Branch of it was deleted"
        # A Branch that names the UUID of a deleted one may come too late. A refused one has had no clients.
        is_over = 0 < loop.declared.expires_ms <= now or listed.branch in self._deleted
        return "is declared" if not is_over and listed.branch in self._prepared else ""

    # ---- members ----

    def judge_page_server(self, manifest: Manifest) -> None:
        """A page server starts only after its generation is in the status, and its shard in a stored map."""
        labels = manifest.labels
        branch, shard, generation = labels["branch"], int(labels["shard"]), int(labels["generation"])
        if (branch, shard, generation) not in self.generations:
            raise Violation(f"{manifest.name} is started with generation {generation}, which it was not granted")
        if shard >= self.storage.data[branch].maps.newest.next_shard:
            raise Violation(f"{manifest.name} is started before its shard is in a stored map")

    def judge_removal(self, loop: Loop, name: str) -> None:
        """Checks that a safekeeper or a page server is no longer needed."""
        if name in self.members.page_servers:
            self._judge_removed_page_server(loop, self.members.page_servers[name])
        safekeeper = self.members.safekeepers.get(name)
        if safekeeper is None:
            return
        for branch in (self.storage.list.main, *safekeeper.logs):
            configuration = self.members.configuration(branch)
            is_needed = self.storage.list.get(branch) is not None and self.acknowledged[branch]
            if is_needed and configuration and any(member.disk == safekeeper.disk for member in configuration.members):
                raise Violation(f"{name} is removed, but is a member of the log of {branch}")

    def _judge_removed_page_server(self, loop: Loop, server: PageServer) -> None:
        """A late step may start a compute with an old map, and a status from a backup may not list every compute."""
        # `judge_plan` checks the removal for a sleep, which may arrive after the wake.
        if server.branch != self.storage.list.main or any(status.is_storage_asleep for status in loop.history):
            return
        maps, agents = self.storage.data[server.branch].maps, self.members.agents
        if server.shard in numbers((*maps.newest.serving, *maps.newest.joining)):
            raise Violation(f"{server.name} is removed, but the stored map needs it")
        granted = () if loop.was_reset else loop.status.computes
        for agent in (agents[grant.name] for grant in granted if grant.name in agents):
            is_left = agent.running and agent.since_ms < maps.switched_ms and not maps.is_retired(server.shard)
            if is_left and server.shard in agent.shards:
                raise Violation(f"{server.name} is removed while {agent.name} reads from it")
