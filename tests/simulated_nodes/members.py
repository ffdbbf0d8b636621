"""The members of one lakebase behind their admin API: the model of `control_plane`, answering in the engine's JSON.

The model advances only when a request arrives: then the primary commits, and a compute with a grant runs its election.
A thousand idle lakebases therefore cost only what their operator's polling costs.
"""

import itertools
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import cast

from control_plane.acceptor import START_LSN, Acceptor, Refused
from control_plane.agent import Agent
from control_plane.page_service import PageServer, ShardMaps
from lakebase_operator.api.quantities import format_lsn
from lakebase_operator.api.status import Configuration
from lakebase_operator.plan.model import ChangeShardMap, MapStep
from lakebase_operator.plan.reports import ComputeRole, ShardRange

Json = dict[str, object]

# Shortest time between two steps of the model. About the interval of a real primary's heartbeats.
_TICK_MS = 100
_DRIVER = "io_uring"


@dataclass
class Safekeeper:
    """The state on a safekeeper's disk, and whether a process is running on that disk."""

    acceptor: Acceptor
    log: Json = field(default_factory=dict[str, object])
    """The parameters that the log was created with. Empty if there is no log."""


Member = Safekeeper | PageServer | Agent


class Lakebase:
    """All members of one lakebase."""

    def __init__(self) -> None:
        self._safekeepers: dict[str, Safekeeper] = {}
        self._agents: dict[str, Agent] = {}
        # Only a lakebase that was imported with one shard can be split here.
        self._shard_maps = ShardMaps()
        self._numbers = itertools.count()
        self._ticked_ms = 0

    def start_safekeeper(self, name: str, member: int, disk: str, now: int) -> Safekeeper:
        """Starts a safekeeper. A disk that was used before keeps its state."""
        found = self._safekeepers.get(disk)
        if found is None:
            found = self._safekeepers[disk] = Safekeeper(Acceptor(name, member, disk, since_ms=now))
        else:
            found.acceptor.restart(now)
        return found

    def start_page_server(self, shard: int, generation: int) -> PageServer:
        """Starts a page server and registers its generation with the safekeepers."""
        for safekeeper in self._safekeepers.values():
            if safekeeper.log:
                known = safekeeper.acceptor.shards
                known[shard] = max(known.get(shard, 0), generation)
        server = PageServer(name="", shard=shard, generation=generation, disk="")
        self._shard_maps.read_by(server, 0)
        return server

    def start_compute(self, name: str, writer: str, life: str, now: int) -> Agent:
        """Starts a compute with an empty disk. life: the UID of its pod."""
        agent = self._agents[life] = Agent(name, writer, life)
        agent.start(now)
        return agent

    def stop(self, member: Member, now: int) -> None:
        """Stops a member's process."""
        match member:
            case Safekeeper():
                member.acceptor.up, member.acceptor.since_ms = False, now
            case Agent():
                member.kill(now)
                self._agents.pop(member.disk, None)
            case PageServer():
                pass  # Only the safekeepers record which generation owns a shard.

    def deposed(self) -> list[str]:
        """Returns the pod UIDs of former primaries that have learnt of a newer term."""
        return [life for life, agent in self._agents.items() if agent.attempt > 0 and agent.term == 0]

    def answer(self, member: Member, method: str, path: str, body: Mapping[str, object], now: int) -> Json:
        """Returns a member's response to an admin request. Raises: Refused, with the engine's error code."""
        self._tick(now)
        match member, method, path.split("/")[1:]:
            case Safekeeper(), "GET", ["v1", "status"]:
                return _safekeeper_status(member, now)
            case Safekeeper(), "PUT", ["v1", "logs", cluster, branch]:
                member.acceptor.create(_configuration(body["configuration"]))
                member.log = member.log or {**body, "cluster": cluster, "branch": branch}
                return _log_status(member, now)
            case Safekeeper(), "POST", ["v1", "logs", _, _, "fence"]:
                member.acceptor.fence(cast("int", body["term"]), str(body["writer"]))
                return _fence_answer(member.acceptor, now)
            case Safekeeper(), "PUT", ["v1", "logs", _, _, "membership"]:
                member.acceptor.set_configuration(_configuration(body))
                return {"generation": body["generation"]}
            case Safekeeper(), "DELETE", ["v1", "logs", _, _, "shards", shard]:
                member.acceptor.shards.pop(int(shard), None)
                return {}
            case PageServer(), "GET", ["v1", "status"]:
                self._shard_maps.attach(member)
                return _page_server_status(member, is_ready=member.shard in self._shard_maps.with_manifest)
            case PageServer(), "POST", ["v1", "shard-map"]:
                heirs = tuple(ShardRange(**heir) for heir in cast("list[dict[str, int]]", body.get("heirs", [])))
                self._shard_maps.step(ChangeShardMap("", cast("int", body["after"]), MapStep(body["step"]), heirs), now)
                self._shard_maps.read_by(member, now)
                return asdict(member.known)
            case Agent(), "GET", ["v1", "status"]:
                return _compute_status(member, now)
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

    def _tick(self, now: int) -> None:
        if now - self._ticked_ms < _TICK_MS:
            return
        self._ticked_ms = now
        serving = [safekeeper.acceptor for safekeeper in self._safekeepers.values() if safekeeper.acceptor.serves]
        for agent in self._agents.values():
            agent.step(serving, now, lambda: next(self._numbers))


def _configuration(body: object) -> Configuration:
    return Configuration.model_validate(body)


def _safekeeper_status(safekeeper: Safekeeper, now: int) -> Json:
    acceptor = safekeeper.acceptor
    return {
        "member": acceptor.member,
        "disk": acceptor.disk,
        "driver": _DRIVER,
        "disk_full": False,
        "logs": [_log_status(safekeeper, now)] if safekeeper.log else [],
        "damaged": [],
    }


def _log_status(safekeeper: Safekeeper, now: int) -> Json:
    acceptor, log = safekeeper.acceptor, safekeeper.log
    configuration = acceptor.configuration
    assert configuration is not None, "a log has a configuration from its beginning on"
    return {
        **{name: log[name] for name in ("cluster", "branch", "system_id", "segment_bytes", "start_lsn", "timeline")},
        "max_full_xid": log["max_full_xid"],
        "state": "serving",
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
    nothing = {"ingested_lsn": format_lsn(0), "commit_lsn": format_lsn(0), "lag_bytes": 0}
    own = {"shard": server.shard, "generation": server.generation, "driver": _DRIVER}
    change = {"standing": server.standing.value, "shard_map": asdict(server.known), "is_ready": is_ready}
    return {**own, **nothing, **change, "lost_layers": {}, "troubles": {}}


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
        "shard_map": {"version": agent.shard_map_version},
        "driver": _DRIVER,
    }
