"""What members and the platform do with each step of a plan. A new kind of step gets its case here."""

from control_plane.acceptor import Refused, commit_end
from control_plane.jobs import Jobs
from control_plane.loop import Call, Loop
from control_plane.rules import Rules
from control_plane.sizes import Sizes
from control_plane.violation import Violation
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.roles import DeclaredDatabase
from lakebase_operator.plan.branch_model import (
    BranchList,
    DatabaseReply,
    DeleteLog,
    FindMoment,
    FlushLayers,
    FoundMoment,
    MakeBranch,
    RemoveBranch,
    SetDefaultLog,
    ShareLayers,
)
from lakebase_operator.plan.certificate_model import RenewAuthority
from lakebase_operator.plan.client_model import (
    CloseBranchPorts,
    PausePooler,
    ProxyStep,
    ResumePooler,
    SetRoute,
)
from lakebase_operator.plan.core.quorum import all_members
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.model import (
    CreateLog,
    DeclareDatabase,
    DemoteReply,
    EnsureMember,
    Fence,
    FenceReply,
    ImportJob,
    PointEndpoints,
    PushShardMap,
    RemoveJob,
    RemoveMember,
    SetMembership,
    StopMember,
)
from lakebase_operator.plan.operations.failover.step_types import Demote, Grant
from lakebase_operator.plan.operations.reshard.step_types import (
    ChangeShardMap,
    ForgetShard,
)
from lakebase_operator.plan.operations.restore.step_types import (
    ReadRestores,
    SavedRestores,
    SaveRestores,
    SetMain,
)
from lakebase_operator.plan.operations.sizes.step_types import SetRequests
from lakebase_operator.plan.operations.standby.step_types import (
    CommitLogEnd,
    CompareLogins,
    LoginsReply,
)
from lakebase_operator.plan.reports import ComputeRole
from lakebase_operator.plan.roles_model import (
    DeclareRoles,
    RolesReply,
    SetClientCertificate,
    label,
)
from lakebase_operator.resources.site import Role

Answer = (
    FenceReply
    | DemoteReply
    | FoundMoment
    | BranchList
    | SavedRestores
    | DatabaseReply
    | RolesReply
    | LoginsReply
    | None
)


class Steps:
    """Carries out all steps but the writes of a status, and has the rules judge them."""

    def __init__(self, rules: Rules, jobs: Jobs, sizes: Sizes) -> None:
        """Acts on the members that `rules` looks at."""
        self.rules, self.members, self.storage, self.jobs = (
            rules,
            rules.members,
            rules.storage,
            jobs,
        )
        self._sizes = sizes
        self._with_statements: set[str] = set()

    def carry_out(self, call: Call, now: int) -> Answer:
        """Returns the member's answer. Raises: Refused, Violation."""
        loop, step = call.operator.loop, call.step
        match step:
            case EnsureMember(manifest):
                if manifest.role is Role.PAGE_SERVER:
                    self.rules.judge_page_server(manifest)
                self.members.ensure(loop.name, step, now)
            case SetRequests():
                self._sizes.set_requests(step)
            case StopMember(name):
                self.members.stop(name)
            case RemoveMember(name):
                self.rules.judge_removal(loop, name)
                self.members.remove(name, now)
            case PointEndpoints(endpoints):
                loop.endpoints = endpoints
                self.rules.judge_route(loop, endpoints)
            case ImportJob() | RunJob() | RemoveJob():
                self.jobs.carry_out(step, now)
            case CompareLogins():
                return self.members.stream.logins
            case SetRoute() | CloseBranchPorts() | PausePooler() | ResumePooler():
                self._call_proxy(loop, step, now)
            case CreateLog() | Fence() | SetMembership() | ForgetShard() | DeleteLog() | SetDefaultLog():
                return self._call_safekeeper(step)
            case Grant() | Demote() | CommitLogEnd() | PushShardMap():
                return self._call_agent(step, call.grants_seen)
            case DeclareDatabase() | DeclareRoles() | SaveRestores() | ReadRestores():
                return self._run_sql(loop, step)
            case (
                ChangeShardMap()
                | FlushLayers()
                | FindMoment()
                | ShareLayers()
                | MakeBranch()
                | RemoveBranch()
                | SetMain()
            ):
                return self._call_page_server(step, now)
            case RenewAuthority() | SetClientCertificate():
                # The simulation has no certificates.
                raise Refused("no_authority")
            case _:
                raise Violation(f"the world has no model of {step}")
        return None

    def _call_proxy(self, loop: Loop, step: ProxyStep, now: int) -> None:
        proxy = self.members.proxies.get(step.member)
        if proxy is None:
            raise Refused("unavailable")
        match step:
            case SetRoute(_, route, branch) if branch:
                proxy.route_branch(branch, route)
                self.rules.judge_route(loop, route)
            case CloseBranchPorts(_, branch):
                (proxy.branches or {}).pop(branch, None)
            case SetRoute(_, route):
                proxy.route = route
                self.rules.judge_route(loop, route)
            case PausePooler(_, key):
                proxy.pause, proxy.paused_ms = key, now
            case ResumePooler():
                proxy.pause = ""

    def _call_safekeeper(
        self,
        step: CreateLog | Fence | SetMembership | ForgetShard | DeleteLog | SetDefaultLog,
    ) -> FenceReply | None:
        safekeeper, branch = (
            self.members.safekeepers.get(step.member),
            step.identity.branch,
        )
        if safekeeper is None or not safekeeper.running:
            raise Refused("unavailable")
        acceptor = safekeeper.acceptor(branch)
        if isinstance(step, CreateLog):
            if safekeeper.disk != step.disk or safekeeper.is_full:
                raise Refused("disk_full" if safekeeper.is_full else "other_disk")
            if not acceptor.has_log:
                acceptor.create(step.configuration)
                acceptor.postgres_major = step.postgres_major
                acceptor.shards = dict.fromkeys(step.shards, 0)
                acceptor.failed = acceptor.is_disk_broken = safekeeper.is_disk_broken
            return None
        if isinstance(step, DeleteLog) and acceptor.is_damaged:
            if any(it.disk == acceptor.disk for it in all_members(self.members.configuration(branch))):
                raise Violation(f"{step.member} deletes a damaged log while it is a member")
            acceptor.is_damaged = False
            return None
        if not acceptor.has_log:
            raise Refused("no_log")
        match step:
            case Fence():
                self.rules.writers.judge_fence(step)
                acceptor.fence(step.term, step.writer)
                (last_term, last_attempt), flush = acceptor.position
                generation = acceptor.configuration.generation if acceptor.configuration else 0
                return FenceReply(Lsn(flush), last_term, last_attempt, generation, 0)
            case SetMembership():
                acceptor.set_configuration(step.configuration)
            case ForgetShard():
                if not self.storage.data[branch].maps.is_retired(step.shard):
                    raise Violation(f"{step.member} keeps no more WAL for shard {step.shard}, which is not retired")
                acceptor.shards.pop(step.shard, None)
            case DeleteLog():
                if branch not in self.storage.list.removed:
                    raise Violation(f"{step.member} deletes the log of a branch that is not removed")
                del safekeeper.acceptors[branch]
            case SetDefaultLog():
                safekeeper.default_branch = branch
        return None

    def _call_agent(self, step: Grant | Demote | CommitLogEnd | PushShardMap, grants_seen: int) -> DemoteReply | None:
        agent = self.members.agents.get(step.member)
        if agent is None:
            raise Refused("unavailable")
        match step:
            case Grant():
                is_new = step.term != agent.term
                agent.grant(step.term, step.writer, step.predecessor_ended, step.least_end)
                if is_new:
                    self.rules.writers.judge_grant(agent.branch, step, grants_seen)
            case Demote():
                agent.demote(step.term, cleanly=step.cleanly)
                return DemoteReply(Lsn(agent.commit))
            case CommitLogEnd():
                commit_end(
                    self.members.reachable(agent),
                    self.members.configuration(agent.branch),
                    step.term,
                )
            case PushShardMap():
                if step.version > agent.shard_map_version:
                    self.members.give_map(agent, step.version, tuple(shard.shard for shard in step.shards))
        return None

    def _run_sql(
        self,
        loop: Loop,
        step: DeclareDatabase | DeclareRoles | SaveRestores | ReadRestores,
    ) -> Answer:
        agent = self.members.agents.get(step.member)
        if agent is None or agent.role is not ComputeRole.PRIMARY or not agent.quorum:
            raise Refused("no_primary")
        match step:
            case DeclareDatabase():
                self.rules.note_statements(loop, agent, step)
                if step.post_init_sql:
                    self._with_statements.add(agent.branch)
                return DatabaseReply(has_run_statements=agent.branch in self._with_statements)
            case DeclareRoles() if step.unconfirmed:
                return RolesReply({}, step.ledger_serial, step.unconfirmed)
            case DeclareRoles():
                moving = {it.database for it in self.storage.data[agent.branch].migrations}
                refused = [it for it in step.entries if isinstance(it, DeclaredDatabase) and it.name in moving]
                kept = step.keeps_passwords.intersection(self.members.stream.logins.differing)
                problems = {f"role {name}": "it keeps the source's password" for name in kept}
                return RolesReply(
                    problems | {label(it): "it has a migration" for it in refused},
                    ledger_serial=1,
                )
            case ReadRestores():
                return SavedRestores(self.storage.data[agent.branch].restores)
            case SaveRestores():
                self.storage.data[agent.branch].restores = step.records
                return None

    def _call_page_server(
        self,
        step: ChangeShardMap | FlushLayers | FindMoment | ShareLayers | MakeBranch | RemoveBranch | SetMain,
        now: int,
    ) -> FoundMoment | BranchList | None:
        if self.members.page_server_said(step.member) is None:
            raise Refused("unavailable")
        server = self.members.page_servers[step.member]
        data = self.storage.data[server.branch]
        has_nothing_to_upload = isinstance(step, FlushLayers) and data.flushed.get(server.shard) == data.end
        if self.storage.is_away and not has_nothing_to_upload:
            raise Refused("unavailable")
        if isinstance(step, ChangeShardMap):
            data.maps.step(step, now)
            data.maps.read_by(server, now)
            return None
        if isinstance(step, FlushLayers):
            data.flushed[server.shard] = data.end
            return None
        if isinstance(step, ShareLayers):
            data.share(server.shard, step.lsn)
            return None
        if not any(shard.shard == server.shard and shard.begin == 0 for shard in server.known.serving):
            raise Refused("no_metadata")
        if isinstance(step, FindMoment):
            return data.find(step.moment, now)
        before = self.storage.list
        try:
            match step:
                case MakeBranch():
                    self.storage.make(server.branch, server.shard, step)
                case RemoveBranch():
                    self.storage.remove(server.branch, step.branch)
                case SetMain():
                    self.storage.set_main(step)
        finally:
            self.members.read_list(server, now)
            self.rules.judge_list(before, now)
        return self.storage.list
