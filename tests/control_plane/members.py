"""The processes of a lakebase and of its branches: how they start, run and answer. Knows nothing about operators."""

import re
from collections.abc import Callable, Iterator

from control_plane.acceptor import Acceptor
from control_plane.agent import Agent
from control_plane.nodes import Nodes
from control_plane.page_service import PageServer
from control_plane.proxy import Proxy
from control_plane.safekeeper import Safekeeper
from control_plane.shipper import Shipper, Stream, limit_in
from control_plane.site import SimulatedSite
from control_plane.storage import Storage
from control_plane.violation import Violation
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import Configuration
from lakebase_operator.plan.branch.lost_page_servers import QUICK_ENDS_MAX
from lakebase_operator.plan.model import EnsureMember, ObservedMember
from lakebase_operator.plan.reports import ComputeRole, PageServerReport
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import ENGINE_ROLES, Role

_RESTART_MS = 200
"""After this time the platform restarts a page server that has ended."""


class Members:
    """All members by name, which is unique over the lakebase and its branches."""

    def __init__(self, storage: Storage, new_id: Callable[[], str]) -> None:
        """Starts without members."""
        self.storage = storage
        self.safekeepers: dict[str, Safekeeper] = {}
        self.page_servers: dict[str, PageServer] = {}
        self.agents: dict[str, Agent] = {}
        self.proxies: dict[str, Proxy] = {}
        self.shippers: dict[str, Shipper] = {}
        self.stream = Stream()
        self.ghosts: list[Agent] = []
        self.forgotten: list[Safekeeper] = []
        """These two: members on lost machines that the platform was told to forget. They still run."""
        self.owners: dict[str, str] = {}
        """The name of each member's loop."""
        self.manifests: dict[str, Manifest] = {}
        self.revisions: dict[str, str] = {}
        """What each process was started with."""
        self.images: dict[str, str] = {}
        """The same for the members of the engine."""
        self.image = "engine:0"
        """The image in force for the operator that observes or calls."""
        self.links_cut: set[tuple[str, str]] = set()
        """Pairs of a compute and a safekeeper."""
        self.held: set[str] = set()
        """Members whose machines stay down: the platform does not start them."""
        self.fills_unlogged = False
        """Whether new computes have unlogged rows as primaries."""
        self.broken: set[str] = set()
        """Branches whose computes never finish starting."""
        self.nodes = Nodes()
        self._new_id = new_id

    @property
    def by_name(self) -> dict[str, Safekeeper | Agent | PageServer | Proxy | Shipper]:
        """All members that the platform knows."""
        return {**self.safekeepers, **self.agents, **self.page_servers, **self.proxies, **self.shippers}

    @property
    def computes(self) -> list[Agent]:
        """All computes, also the forgotten ones."""
        return [*self.agents.values(), *self.ghosts]

    def acceptors(self, branch: str) -> list[Acceptor]:
        """All copies of a log."""
        return [log for it in self.safekeepers.values() if (log := it.acceptor(branch)).has_log]

    def configuration(self, branch: str) -> Configuration | None:
        """The newest configuration of a log."""
        known = [acceptor.configuration for acceptor in self.acceptors(branch) if acceptor.configuration]
        return max(known, key=lambda configuration: configuration.generation, default=None)

    def reachable(self, agent: Agent) -> list[Acceptor]:
        """The copies of its log that answer a compute."""
        logs = (it.acceptor(agent.branch) for it in (*self.safekeepers.values(), *self.forgotten))
        return [log for log in logs if log.serves and (agent.name, log.name) not in self.links_cut]

    def is_sealed(self, name: str) -> bool:
        """Whether a compute admits only the operator."""
        return "max_logical_replication_workers" in self.manifests[name].files["compute.toml"]

    def is_silent(self, name: str) -> bool:
        """Whether a call gets no answer, not even a refusal."""
        if name in self.agents:
            return self.agents[name].lost or not self.agents[name].awake
        return name in self.safekeepers and self.safekeepers[name].lost

    def run(self, now: int, draw: Callable[[], int]) -> Iterator[tuple[Agent, int]]:
        """Runs all members for one tick, and yields each acknowledged commit."""
        for name, manifest in list(self.nodes.pending.items()):
            self.ensure(self.owners[name], EnsureMember(manifest), now)
        for agent in self.computes:
            if agent.leaves_at_ms is not None and now >= agent.leaves_at_ms:
                agent.kill(now)
            if not agent.awake or agent.branch in self.broken:
                continue
            commit = agent.step(self.reachable(agent), now, draw)
            if agent.role is ComputeRole.PRIMARY and agent.quorum:
                commits = self.storage.data[agent.branch].commits
                commits += [(entry.id, now) for entry in agent.entries[len(commits) :]]
            if commit is not None:
                yield agent, commit
        for shipper in self.shippers.values():
            shipper.step(self.stream, self.acceptors(shipper.branch), now)
        for server in self.page_servers.values():
            is_due = now - server.since_ms >= _RESTART_MS and server.quick_ends < QUICK_ENDS_MAX
            if server.running:
                self.storage.data[server.branch].maps.attach(server)
            elif is_due and server.disk and server.name not in self.held:
                self._start_page_server(server, now)

    # ---- what the platform does ----

    def ensure(self, loop: str, step: EnsureMember, now: int) -> None:
        """Carries the step out. Raises: Violation."""
        manifest, name = step.manifest, step.manifest.name
        if self.owners.setdefault(name, loop) != loop:
            raise Violation(f"{loop} starts {name}, which is a member of {self.owners[name]}")
        present = self.by_name.get(name)
        runs = present is not None and (isinstance(present, Proxy | Shipper) or present.running)
        is_outdated = self.revisions.get(name, manifest.revision) != manifest.revision or self._has_other_image(name)
        if runs and is_outdated and not step.restarts:
            return
        self.manifests[name] = manifest
        if name in self.held or (isinstance(present, Safekeeper) and present.lost) or not self.nodes.schedule(manifest):
            return
        self.revisions[name], starts = manifest.revision, is_outdated or not runs
        if manifest.role in ENGINE_ROLES:
            self.images[name] = self.image
        match manifest.role:
            case Role.SAFEKEEPER:
                if name not in self.safekeepers or not self.safekeepers[name].disk:
                    self.safekeepers[name] = Safekeeper(name, int(manifest.labels["member"]), self._new_id(), now)
                elif starts:
                    self.safekeepers[name].start(now)
            case Role.PAGE_SERVER:
                self._ensure_page_server(step, now, starts=starts)
            case Role.COMPUTE:
                self._ensure_compute(manifest, now, is_outdated=is_outdated)
            case Role.POOLER | Role.PROXY:
                if starts:
                    self.proxies[name] = Proxy(manifest.role, now)
            case Role.SHIPPER:
                if starts:
                    self.shippers[name] = Shipper.of(manifest, now)
                self.shippers[name].promise_ms = limit_in(manifest)
            case Role.LAKEHOUSE | Role.LAKE_REPLICA:
                raise NotImplementedError("no manifest of this world has a lakehouse")

    def stop(self, name: str) -> None:
        """Stops a safekeeper, unless its machine is lost."""
        if (safekeeper := self.safekeepers.get(name)) is not None and not safekeeper.lost:
            safekeeper.stop()
            safekeeper.is_stopped = True

    def remove(self, name: str, now: int) -> None:
        """Removes a member if it exists. On a lost machine its process goes on."""
        agent, safekeeper = self.agents.pop(name, None), self.safekeepers.pop(name, None)
        if agent is not None and agent.lost:
            self.ghosts.append(agent)
        elif agent is not None:
            agent.kill(now)
        if safekeeper is not None and safekeeper.lost:
            self.forgotten.append(safekeeper)
        self.nodes.remove(name)
        for known in (self.page_servers, self.proxies, self.shippers, self.manifests, self.owners, self.images):
            known.pop(name, None)

    def give_map(self, agent: Agent, version: int, shards: tuple[int, ...]) -> None:
        """Tells a compute where its pages are. Raises: Violation."""
        if not set(shards) <= self.storage.data[agent.branch].maps.have_served:
            raise Violation(f"{agent.name} is given shards {shards} before they serve")
        agent.shard_map_version, agent.shards = version, shards

    def read_list(self, server: PageServer, now: int) -> None:
        """Has a page server read the branch list. That of a removed branch ends."""
        listed = self.storage.list
        server.list_version, server.main = listed.version, listed.main
        if listed.get(server.branch) is None:
            server.running, server.since_ms = False, now

    def _has_other_image(self, name: str) -> bool:
        return self.images.get(name, self.image) != self.image

    def _ensure_compute(self, manifest: Manifest, now: int, *, is_outdated: bool) -> None:
        name, writer, branch = manifest.name, manifest.labels["writer"], manifest.labels["branch"]
        agent = self.agents.get(name)
        if agent is not None and agent.lost:
            self.ghosts.append(agent)
        if agent is None or agent.lost or (agent.writer, agent.branch) != (writer, branch):
            agent = self.agents[name] = Agent(name, writer, "", branch=branch, fills_unlogged=self.fills_unlogged)
        if is_outdated:
            agent.kill(now, lose_disk=not agent.disk)
        agent.disk, agent.given_max_loss_ms = agent.disk or self._new_id(), limit_in(manifest)
        if not agent.running:
            text = manifest.files["compute.toml"]
            if f'"{SimulatedSite().postgres_bin_dir(self.storage.data[branch].postgres_major)}"' not in text:
                raise Violation(f"{name} is started with another major than that of its data")
            version, *shards = map(int, re.findall(r"^(?:version|shard) = (\d+)$", text, re.MULTILINE))
            self.give_map(agent, version, tuple(shards))
            agent.is_spare = "standby = true" not in text
            agent.start(now)

    def _ensure_page_server(self, step: EnsureMember, now: int, *, starts: bool) -> None:
        name, labels = step.manifest.name, step.manifest.labels
        server, generation = self.page_servers.get(name), int(labels["generation"])
        if server is None or server.branch != labels["branch"]:
            server = PageServer(name, int(labels["shard"]), 0, "", running=False, instance=0, branch=labels["branch"])
            self.page_servers[name] = server
        if not server.disk or (server.running and server.generation == step.abandons_generation):
            server.disk = self._new_id()
        if starts or server.generation != generation:
            server.generation, server.quick_ends = generation, 0
            self._start_page_server(server, now)

    def _start_page_server(self, server: PageServer, now: int) -> None:
        data, acceptors = self.storage.data[server.branch], self.acceptors(server.branch)
        shard, generation = server.shard, server.generation
        server.running, server.since_ms = True, now
        server.instance += 1
        registered = max((acceptor.shards.get(shard, 0) for acceptor in acceptors), default=0)
        if data.claims.setdefault((shard, generation), server.disk) != server.disk or registered > generation:
            server.running = False
        else:
            for acceptor in acceptors:
                acceptor.shards[shard] = generation
            data.maps.read_by(server, now)
            self.read_list(server, now)
        server.quick_ends = 0 if server.running else server.quick_ends + 1

    # ---- what is seen ----

    def seen(self, loop: str, now: int) -> dict[str, ObservedMember]:
        """What the platform knows of a loop's members without asking them."""
        found = {name: self._seen(name, it, now) for name, it in self.by_name.items()}
        found |= {name: _pending(it) for name, it in self.nodes.pending.items()}
        return {name: it for name, it in found.items() if self.owners[name] == loop}

    def page_server_said(self, name: str) -> PageServerReport | None:
        """The status of a page server, which ingests each commit at once."""
        server = self.page_servers.get(name)
        if server is None or not server.running:
            return None
        data = self.storage.data[server.branch]
        if server.shard not in data.maps.with_manifest:
            return None
        return PageServerReport(
            server.shard,
            server.generation,
            Lsn(data.end),
            Lsn(0),
            standing=server.standing,
            shard_map=server.known,
            is_ready=not server.is_cold,
            branch_list_version=server.list_version,
            main_branch=server.main if server.list_version else "",
            erased_lsn=Lsn(0),
        )

    def _seen(self, name: str, process: Safekeeper | Agent | PageServer | Proxy | Shipper, now: int) -> ObservedMember:
        match process:
            case Safekeeper():
                role, running, instance = (
                    Role.SAFEKEEPER,
                    process.running or process.lost,
                    "" if process.is_stopped else 1,
                )
            case Agent():
                role, running, instance = Role.COMPUTE, process.running or process.lost, process.instance
            case PageServer():
                role, running, instance = Role.PAGE_SERVER, process.running, process.instance
            case Proxy():
                role, running, instance = process.role, True, process.since_ms
            case Shipper():
                role, running, instance = Role.SHIPPER, True, process.since_ms
        manifest, agent = self.manifests.get(name), self.agents.get(name)
        return ObservedMember(
            name=name,
            role=role,
            running=running,
            sighted=agent is None or not agent.lost,
            lost=agent is not None and agent.lost,
            leaving=agent is not None and agent.leaves_at_ms is not None,
            cordoned=agent.is_cordoned
            if agent is not None
            else role is Role.SAFEKEEPER and self.nodes.is_cordoned(name),
            machine=self.nodes.location(name).node,
            zone=self.nodes.location(name).zone,
            instance=str(instance),
            ended_ms=0 if running else now - process.since_ms,
            running_ms=now - process.since_ms if running else 0,
            quick_ends=process.quick_ends if isinstance(process, PageServer) else 0,
            revision=self.revisions.get(name, "") + " (other pod)" * self._has_other_image(name),
            digest=manifest.digest if manifest else "",
            labels=manifest.labels if manifest else {},
            disk="" if isinstance(process, Proxy | Shipper) else process.disk,
        )


def _pending(manifest: Manifest) -> ObservedMember:
    """A pod without a node."""
    return ObservedMember(
        name=manifest.name,
        role=manifest.role,
        running=True,
        instance="0",
        revision=manifest.revision,
        digest=manifest.digest,
        labels=manifest.labels,
        start_problem="Unschedulable: no node has room",
    )
