"""What must hold some time after the last fault: clients are served, all is as declared, and nothing is left over."""

from collections.abc import Iterator

from control_plane.jobs import Jobs
from control_plane.loop import Loop
from control_plane.page_service import numbers
from control_plane.rules import Rules
from control_plane.site import SimulatedSite
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.client_model import Route
from lakebase_operator.plan.core.quorum import all_members
from lakebase_operator.plan.model import Request
from lakebase_operator.plan.reports import ComputeRole


class Convergence:
    """Compares the world with its manifests; changes nothing."""

    def __init__(self, rules: Rules, jobs: Jobs, site: SimulatedSite) -> None:
        """Looks at the same members and loops as `rules`."""
        self.members, self.storage, self.host, self.branches = rules.members, rules.storage, rules.host, rules.branches
        self.jobs, self.site = jobs, site

    def differences(self, spec: ClusterSpec, request: Request | None, now: int) -> Iterator[str]:
        """Yields what is not as declared, or is left over."""
        status, listed = self.host.status, self.storage.list
        if (
            status.restore
            or status.reopening
            or status.removing
            or (request is not None and request.id != status.last_request)
        ):
            yield "a restore, a removal or a request is open"
        yield from self._not_serving(self.host, listed.main, spec.page_servers.shards or 1, spec.safekeepers.count, now)
        yield from self._other_computes(self.host, spec.compute.replicas, spec.compute.spares)
        if spec.backup is not None:
            yield from self._not_backed_up()
        shipped = [it.branch for it in self.members.shippers.values()]
        if shipped != ([listed.main] if spec.backup is not None and spec.backup.stream else []):
            yield f"shippers run for {shipped}"
        serving = {listed.main}
        for loop in self.branches.values():
            found, declared = listed.get(loop.declared.branch), loop.declared
            if found is not None and found.name == loop.name and loop.manifest is not None:
                serving.add(found.branch)
                if 0 < declared.expires_ms <= now:
                    yield f"{loop.name} has expired, but is listed"
                yield from self._not_serving(loop, found.branch, declared.shards, spec.safekeepers.count, now)
                compute = loop.manifest.spec.compute
                yield from self._other_computes(loop, compute.replicas, compute.spares)
            elif loop.status.phase not in ("Expired", "Refused") and not self._waits_for_ever(loop):
                yield f"{loop.name} is neither made nor refused"
        kept = {state.branch: state for state in status.kept}
        unclaimed = {entry.branch for entry in status.branches if entry.state is BranchState.UNCLAIMED}
        for each in listed.branches:
            is_kept = each.branch in kept and kept[each.branch].end_of_log and now < kept[each.branch].until_ms
            # Only a lost status forgets that a deleted Branch had the data.
            is_unclaimed = each.branch in unclaimed and self.host.was_reset
            if not each.is_made or not (each.branch in serving or is_kept or is_unclaimed):
                yield f"{each} is left in the list"
        if set(kept) - {each.branch for each in listed.branches}:
            yield "the status keeps a state that is gone"
        yield from self._leftovers(serving, has_kept=bool(kept or unclaimed))

    def outages(self, loop: Loop, now: int) -> Iterator[str]:
        """Yields what stands between a client and its commit, or between a commit and a safekeeper's disk."""
        status, members = loop.status, self.members
        agent = members.agents.get(status.primary)
        if status.failover is not None or not status.bootstrap.declared or agent is None:
            yield f"{loop.name} has no primary: {status.failover}"
            return
        if not agent.awake or agent.role is not ComputeRole.PRIMARY or agent.term != status.term or not agent.quorum:
            yield f"{agent.name} does not write in term {status.term}"
        if now < agent.acknowledge_from_ms or loop.endpoints.read_write != agent.name or members.is_sealed(agent.name):
            yield f"{agent.name} does not acknowledge commits to clients"
        for name, proxy in members.proxies.items():
            is_routed = self.site.local_proxy or (proxy.route or Route()).read_write == agent.name
            if members.owners[name] == loop.name and (proxy.pause or not is_routed):
                yield f"{name} holds its clients"
        granted = {grant.name for grant in status.safekeepers}
        for acceptor in members.acceptors(agent.branch):
            if acceptor.failed and acceptor.name in granted - members.held:
                yield f"the log of {loop.name} has failed on {acceptor.name}"

    def unfinished_shards(self, branch: str, count: int) -> Iterator[str]:
        """Yields nothing if `count` shards serve, every member knows exactly these, and no other is left."""
        newest, members = self.storage.data[branch].maps.newest, self.members
        serving, servers = numbers(newest.serving), [it for it in members.page_servers.values() if it.branch == branch]
        answering = {server.shard for server in servers if members.page_server_said(server.name)}
        if newest.joining or newest.leaving or not (len(serving) == len(servers) == count) or answering != serving:
            yield f"the shards of {branch} are not as declared"
        for agent in members.agents.values():
            if agent.branch == branch and agent.awake and set(agent.shards) != serving:
                yield f"{agent.name} reads from the shards {agent.shards}"
        configuration = members.configuration(branch)
        disks = [member.disk for member in all_members(configuration)] if configuration else []
        for acceptor in members.acceptors(branch):
            if acceptor.serves and acceptor.disk in disks and set(acceptor.shards) - serving:
                yield f"{acceptor.name} keeps WAL for a retired shard"

    def _other_computes(self, loop: Loop, replicas: int, spares: int) -> Iterator[str]:
        """Yields nothing if these numbers of replicas and unused spares run beside the primary, and no spare gets clients."""
        agents = self.members.agents
        others = [it for name, it in agents.items() if self.members.owners[name] == loop.name and not it.term]
        following = {it.name for it in others if it.role is ComputeRole.REPLICA}
        waiting = {it.name for it in others if it.awake and it.is_spare and not it.ended_term}
        if (len(following), len(waiting), len(others)) != (replicas, spares, replicas + spares):
            yield f"{loop.name} has the replicas {following} and the spares {waiting} among {len(others)} computes"
        if set(loop.endpoints.read_only) != (following or {loop.status.primary}):
            yield f"the read-only endpoint of {loop.name} leads to {loop.endpoints.read_only}"

    def _not_backed_up(self) -> Iterator[str]:
        state = self.host.status.backup
        if state is None or state.last is None or state.backups.running or state.backups.failures:
            yield f"a backup is open: {state}"
        # A status that was put back does not know of the backups since.
        elif self.jobs.backups[-1][0] != self.storage.list.main and not self.host.was_reset:
            yield "the newest backup has a state that a restore has left"

    def _waits_for_ever(self, loop: Loop) -> bool:
        """Whether a branch names a UUID or a parent that is not there, and says so."""
        declared, parent = loop.declared, self.branches.get(loop.declared.parent)
        has_no_parent = parent is None or parent.status.phase != "Ready"
        return bool(loop.status.waiting) and (declared.exists or (bool(declared.parent) and has_no_parent))

    def _not_serving(self, loop: Loop, branch: str, shards: int, safekeepers: int, now: int) -> Iterator[str]:
        status = loop.status
        yield from self.outages(loop, now)
        # A kept log never changes its members, so a replaced safekeeper stays, and its failed disk is still reported.
        has_failed = any(log.failed for kept in status.kept for log in self.members.acceptors(kept.branch))
        phases = ("Ready", "Degraded") if has_failed else ("Ready",)
        if status.identity is None or status.identity.branch != branch or status.phase not in phases:
            yield f"{loop.name} is {status.phase} ({status.summary}) with {status.identity}"
        yield from self.unfinished_shards(branch, shards)
        own = self.members.configuration(branch)
        lent = self.members.configuration(self.storage.list.main)
        if own is None or lent is None or own.new_members or len(own.members) != safekeepers:
            yield f"the log of {loop.name} has the members {own}"
        elif {it.disk for it in lent.members} != {it.disk for it in own.members}:
            yield f"the log of {loop.name} has other members than that of the lakebase"
        elif {it.disk for it in own.members} - {it.disk for it in self.members.acceptors(branch)}:
            yield f"a member lacks the log of {loop.name}"

    def _leftovers(self, serving: set[str], *, has_kept: bool) -> Iterator[str]:
        listed = self.storage.list
        for name, member in (self.members.agents | self.members.page_servers).items():
            if member.branch not in serving:
                yield f"{name} is left of {member.branch}"
        granted = {grant.name for grant in self.host.status.safekeepers}
        for name, safekeeper in self.members.safekeepers.items():
            if name not in granted and not has_kept:
                yield f"{name} has left, and is not removed"
            if any(listed.get(branch) is None for branch in safekeeper.logs):
                yield f"{name} has the log of a removed branch"
            if name in granted and len(safekeeper.logs) > 1 and safekeeper.default_branch != listed.main:
                yield f"followers of {name} do not get the main log"
