"""The members of one lakebase behind their admin API: the model of `control_plane`, answering in the engine's JSON.

The model advances only when a request arrives: then the primary commits, and a compute with a grant runs its election.
A thousand idle lakebases therefore cost only what their operator's polling costs.
"""

import itertools
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import cast
from urllib.parse import parse_qsl, urlsplit

from control_plane.acceptor import START_LSN, Acceptor, Refused
from control_plane.agent import Agent
from control_plane.page_service import PageServer, ShardMaps, numbers
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.api.status import Configuration
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap, MapStep
from lakebase_operator.plan.reports import ComputeRole, ShardRange, StoredShardMap
from simulated_nodes.branch_list import BranchList, Json

# Shortest time between two steps of the model. About the interval of a real primary's heartbeats.
_TICK_MS = 100
_DRIVER = "io_uring"


@dataclass
class Log:
    """One log on one safekeeper."""

    acceptor: Acceptor
    created_with: Json


@dataclass
class Safekeeper:
    """The state on a safekeeper's disk."""

    name: str
    member: int
    disk: str
    logs: dict[str, Log] = field(default_factory=dict[str, Log])
    """By the UUID of the branch."""
    default_branch: str | None = None


@dataclass
class Server:
    """A page server, and the branch that it belongs to."""

    model: PageServer
    branch: str


Member = Safekeeper | Server | Agent


class Lakebase:
    """All members of one lakebase and of its branches."""

    def __init__(self) -> None:
        self._safekeepers: dict[str, Safekeeper] = {}
        # Each running compute and its branch, by the UID of its pod.
        self._agents: dict[str, tuple[Agent, str]] = {}
        self._shard_maps: dict[str, ShardMaps] = {}
        self._branch_lists: dict[Path, BranchList] = {}
        self._list_of: dict[str, BranchList] = {}
        self._numbers = itertools.count()
        self._ticked_ms = 0

    def start_safekeeper(self, name: str, member: int, disk: str, now: int) -> Safekeeper:
        """Starts a safekeeper. A disk that was used before keeps its state."""
        found = self._safekeepers.setdefault(disk, Safekeeper(name, member, disk))
        for log in found.logs.values():
            log.acceptor.restart(now)
        return found

    def start_page_server(self, shard: int, generation: int, branch: str, objects: Path) -> Server:
        """Starts a page server and registers its generation with the safekeepers. objects: the lakebase's directory."""
        for acceptor in self._acceptors(branch):
            acceptor.shards[shard] = max(acceptor.shards.get(shard, 0), generation)
        if objects not in self._branch_lists:
            self._branch_lists[objects] = BranchList(objects)
        listed = self._list_of[branch] = self._branch_lists[objects]
        if branch not in self._shard_maps:
            (objects / branch).mkdir(exist_ok=True)
            (objects / branch / "owned").touch()
            first = tuple(ShardRange(**each) for each in listed.shards(branch))
            imported = StoredShardMap(0, max(numbers(first), default=0) + 1, first)
            self._shard_maps[branch] = ShardMaps(imported, with_manifest=numbers(first), have_served=numbers(first))
        server = PageServer(name="", shard=shard, generation=generation, disk="")
        self._shard_maps[branch].read_by(server, 0)
        return Server(server, branch)

    def start_compute(
        self, name: str, writer: str, branch: str, life: str, now: int, *, is_spare: bool = False
    ) -> Agent:
        """Starts a compute with an empty disk. life: the UID of its pod."""
        agent = Agent(name, writer, life, is_spare=is_spare)
        self._agents[life] = agent, branch
        agent.start(now)
        return agent

    def stop(self, member: Member, now: int) -> None:
        """Stops a member's process."""
        match member:
            case Safekeeper():
                for log in member.logs.values():
                    log.acceptor.up, log.acceptor.since_ms = False, now
            case Agent():
                member.kill(now)
                self._agents.pop(member.disk, None)
            case Server():
                pass  # Only the safekeepers record which generation owns a shard.

    def deposed(self) -> list[str]:
        """Returns the pod UIDs of former primaries that have learnt of a newer term."""
        return [life for life, (agent, _) in self._agents.items() if agent.attempt > 0 and agent.term == 0]

    def tick(self, now: int) -> None:
        """Lets the computes take a step, unless they have just taken one. Each admin request does that, too."""
        if now - self._ticked_ms < _TICK_MS:
            return
        self._ticked_ms = now
        for agent, branch in self._agents.values():
            agent.step([each for each in self._acceptors(branch) if each.serves], now, lambda: next(self._numbers))

    def answer(self, member: Member, method: str, target: str, body: Mapping[str, object], now: int) -> Json:
        """Returns a member's response to an admin request; target: path and query. Raises: Refused, with the engine's code."""
        self.tick(now)
        parts = urlsplit(target)
        path, query = parts.path.split("/")[1:], dict(parse_qsl(parts.query))
        match member, method, path:
            case Safekeeper(), "GET", ["v1", "status"]:
                return _safekeeper_status(member, query.get("branch"), now)
            case Safekeeper(), "PUT", ["v1", "logs", cluster, branch]:
                acceptor = Acceptor(member.name, member.member, member.disk, since_ms=now)
                acceptor.create(_configuration(body["configuration"]))
                log = member.logs.setdefault(branch, Log(acceptor, {**body, "cluster": cluster, "branch": branch}))
                return _log_status(log, now)
            case Safekeeper(), "DELETE", ["v1", "logs", _, branch]:
                member.logs.pop(branch, None)
                return {}
            case Safekeeper(), _, ["v1", "logs", _, branch, *rest] if branch in member.logs:
                return _answer_for_log(member, branch, method, rest, body, now)
            case Server(), _, ["v1", *rest]:
                return self._answer_for_server(member, method, rest, {**query, **body}, now)
            case Agent(), "GET", ["v1", "status"]:
                return _compute_status(member, now)
            case Agent(), "GET", ["v1", "activity"]:
                # No client ever connects. Without this answer, the operator would let a replica drain for 30 s.
                idle: Json = {"sessions": [], "recent": [], "subscriptions": 0, "scheduled_jobs": 0, "needs_vacuum": []}
                return {"running_ms": now - member.since_ms, **idle}
            case Agent(), "POST", ["v1", "grant"]:
                member.grant(cast("int", body["term"]), str(body["writer"]), bool(body["predecessor_ended"]))
                return {}
            case Agent(), "POST", ["v1", "demote"]:
                member.demote(cast("int", body["term"]))
                return {"commit_lsn": format_lsn(member.commit)}
            case Agent(), "PUT", ["v1", "shards"]:
                member.shard_map_version = max(member.shard_map_version, cast("int", body["version"]))
                return {}
            case _:
                raise Refused("not_found")

    def _answer_for_server(self, server: Server, method: str, path: list[str], body: Json, now: int) -> Json:
        model, maps, listed = server.model, self._shard_maps[server.branch], self._list_of[server.branch]
        match method, path:
            case "GET", ["status"]:
                maps.attach(model)
                branches = {
                    "branch_list_version": listed.version,
                    "main_branch": listed.main if listed.version else None,
                }
                return {**_page_server_status(model, is_ready=model.shard in maps.with_manifest), **branches}
            case "POST", ["shard-map"]:
                heirs = tuple(ShardRange(**heir) for heir in cast("list[dict[str, int]]", body.get("heirs", [])))
                maps.step(ChangeShardMap("", cast("int", body["after"]), MapStep(body["step"]), heirs), now)
                maps.read_by(model, now)
                return asdict(model.known)
            case "GET", ["moment"]:
                newest = format_lsn(max(acceptor.commit for acceptor in self._acceptors(server.branch)))
                unknown = dict.fromkeys(("commit_ms", "newest_commit_ms", "commits_after"), 0)
                return {"lsn": body.get("lsn", newest), "newest_lsn": newest, **unknown}
            case "POST", ["share"]:
                return {}
            case _, ["branches", *rest]:
                return listed.answer(server.branch, method, rest, body)
            case _:
                raise Refused("not_found")

    def _acceptors(self, branch: str) -> list[Acceptor]:
        return [each.logs[branch].acceptor for each in self._safekeepers.values() if branch in each.logs]


def _answer_for_log(
    safekeeper: Safekeeper, branch: str, method: str, path: list[str], body: Mapping[str, object], now: int
) -> Json:
    acceptor = safekeeper.logs[branch].acceptor
    match method, path:
        case "POST", ["fence"]:
            acceptor.fence(cast("int", body["term"]), str(body["writer"]))
            return _fence_answer(acceptor, now)
        case "PUT", ["membership"]:
            acceptor.set_configuration(_configuration(body))
            return {"generation": body["generation"]}
        case "PUT", ["default"]:
            safekeeper.default_branch = branch
            return {}
        case "DELETE", ["shards", shard]:
            acceptor.shards.pop(int(shard), None)
            return {}
        case _:
            raise Refused("not_found")


def _configuration(body: object) -> Configuration:
    return Configuration.model_validate(body)


def _safekeeper_status(safekeeper: Safekeeper, only: str | None, now: int) -> Json:
    return {
        "member": safekeeper.member,
        "disk": safekeeper.disk,
        "checks_branches": True,
        "default_branch": safekeeper.default_branch,
        "driver": _DRIVER,
        "disk_full": False,
        "logs": [_log_status(log, now) for branch, log in safekeeper.logs.items() if only in (None, branch)],
        "damaged": [],
    }


def _log_status(found: Log, now: int) -> Json:
    acceptor, log = found.acceptor, found.created_with
    configuration = acceptor.configuration
    assert configuration is not None, "a log has a configuration from its beginning on"
    return {
        **{name: log[name] for name in ("cluster", "branch", "system_id", "segment_bytes", "start_lsn", "timeline")},
        "max_full_xid": log["max_full_xid"],
        "state": "serving",
        "disk_full": False,
        "term": acceptor.ballot[0],
        "attempt": acceptor.ballot[1],
        "writer": acceptor.writer,
        "configuration": configuration.model_dump(mode="json", exclude_none=True),
        "flush_lsn": format_lsn(acceptor.flush),
        "commit_lsn": format_lsn(acceptor.commit),
        "oldest_lsn": format_lsn(START_LSN),
        "timelines": [{"timeline": log["timeline"], "start_lsn": log["start_lsn"]}],
        "shards": [{"shard": s, "generation": g, "feed": {}} for s, g in sorted(acceptor.shards.items())],
        "writer_silent_ms": None if acceptor.heard_ms is None else now - acceptor.heard_ms,
        "promise_remaining_ms": _promised(acceptor, now),
    }


def _fence_answer(acceptor: Acceptor, now: int) -> Json:
    (term, attempt), flush = acceptor.position
    assert acceptor.configuration is not None, "it takes part"
    return {
        "flush_lsn": format_lsn(flush),
        "last_ballot": {"term": term, "attempt": attempt},
        "generation": acceptor.configuration.generation,
        "promise_remaining_ms": _promised(acceptor, now),
    }


def _promised(acceptor: Acceptor, now: int) -> int:
    return max(0, max(acceptor.promised_ms, acceptor.promised_earlier_ms) - now)


def _page_server_status(server: PageServer, *, is_ready: bool) -> Json:
    positions = dict.fromkeys(("horizon_lsn", "ingested_lsn", "commit_lsn"), format_lsn(0))
    own = {"shard": server.shard, "generation": server.generation, "driver": _DRIVER}
    change = {
        "standing": server.standing.value,
        "shard_map": {"format": 1, **asdict(server.known)},
        "is_ready": is_ready,
    }
    return {**own, **positions, **change, "lag_bytes": 0, "layer_bytes": 0, "lost_layers": {}, "troubles": {}}


def _compute_status(agent: Agent, now: int) -> Json:
    # A compute with a term reports itself as primary, even before its election ends.
    role = ComputeRole.PRIMARY if agent.term else agent.role
    return {
        "state": agent.state,
        "writer": agent.writer,
        "role": role.value,
        "term": agent.term or None,
        "attempt": agent.attempt,
        "x": None if agent.end_of_log is None else format_lsn(agent.end_of_log),
        "commit_lsn": format_lsn(agent.commit if agent.role is ComputeRole.PRIMARY else agent.replay),
        "quorum": agent.quorum,
        "lease_remaining_ms": max(0, agent.lease_ms - now),
        "replay_lsn": format_lsn(agent.replay),
        "replay_lag_ms": 0,
        "shard_map": {"version": agent.shard_map_version, "shards": []},
        "refused_settings": {},
        "raised_settings": {},
        "driver": _DRIVER,
    }
