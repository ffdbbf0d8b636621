"""Clients of the members' admin ports: safekeepers, page servers, compute agents, proxies, poolers and the other roles.

HTTP with mutual TLS. Answers are parsed into typed reports here. Each call has one overall timeout. Retrying is left to the
caller, except that a GET or PUT is resent once if its pooled connection was closed. Knows nothing about where members run. The
calls are described in `docs/reference/admin-api.md`, `docs/reference/pageserver.md` and `docs/reference/compute.md`.
"""

import asyncio
import ssl
from asyncio.sslproto import SSLProtocol
from dataclasses import asdict
from urllib.parse import quote, urlencode

import aiohttp
from aiohttp.connector import Connection
from aiohttp.tracing import Trace
from pydantic import BaseModel, Field, RootModel, ValidationError
from pydantic_core import from_json

from lakebase_operator.api import proxy as wire
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.point_in_time import Moment, Time
from lakebase_operator.api.quantities import NO_LSN, Lsn, format_lsn
from lakebase_operator.api.status import Configuration, Identity
from lakebase_operator.plan.branch_model import BranchList, FoundMoment, ListedBranch, MakeBranch
from lakebase_operator.plan.client_model import ActivityReport, RecentUse, Sessions
from lakebase_operator.plan.model import CreateLog, DemoteReply, FenceReply, ShardAddress
from lakebase_operator.plan.operations.failover.step_types import LogEnd
from lakebase_operator.plan.operations.reshard.step_types import ChangeShardMap
from lakebase_operator.plan.operations.restore.step_types import SetMain
from lakebase_operator.plan.operations.sizes.step_types import Usage
from lakebase_operator.plan.reports import (
    CallProblem,
    ComputeReport,
    ComputeRole,
    CrashReport,
    LogReport,
    PageServerReport,
    PostgresCheck,
    SafekeeperReport,
    ShardOwner,
    SlotReport,
    Standing,
    StorageTrouble,
)
from lakebase_operator.platform import CallFailed, CallRefused
from lakebase_operator.platform import admin_replies as replies
from lakebase_operator.platform.admin_replies import Reply
from lakebase_operator.platform.stored_description import stored_shard_map

# Timeout of a call, including the handshake. A status takes a millisecond; the rest is room for busy machines.
CALL_SECONDS = 2.0
# Timeout of calls that wait for a disk or for processes to exit.
LONG_CALL_SECONDS = 30.0
# Timeout of a pause, which a pooler answers after 2 s at the latest, and of a report that needs an SQL session.
_SLOW_CALL_SECONDS = 5.0
# Connections to one member: more than a plan has slow calls for it, so that a poll never waits behind them.
_CONNECTIONS_MAX = 10
# Members close a connection after 30 idle seconds. With aiohttp's 15 s, an operator of 300 lakebases would reconnect to every
# member in half of its rounds.
_IDLE_SECONDS = 25.0
# asyncio allocates a 256 KiB buffer per TLS connection, and an operator with a thousand lakebases holds thousands of connections.
# A TLS record is at most 16 KiB.
SSLProtocol.max_size = 16 << 10
# A status is a few kilobytes, plus a few hundred bytes per lost layer. Larger answers are rejected: users control their members,
# and must not exhaust the memory of an operator that serves other lakebases too.
_ANSWER_BYTES_MAX = 1 << 20
# Room for three topics of 20,000 notes. The operator runs one search in a history at a time.
_HISTORY_BYTES_MAX = 16 << 20


class AdminClient:
    """Base class of the clients for one member's admin port."""

    role = ""
    """The role that the member's certificate must carry."""

    def __init__(self, context: ssl.SSLContext, address: str, name: str, server_name: str = "", role: str = "") -> None:
        """address: `host:port`; name: the member's name, which its certificate must carry.

        server_name: the host that the certificate is for, where `address` names another one; role: in place of the class's.
        """
        self._name = name
        self._url = f"https://{address}"
        self._server_name = server_name or None
        self._role = role or self.role
        self._context = context
        self._session: aiohttp.ClientSession | None = None

    async def close(self) -> None:
        """Closes idle connections."""
        if self._session is not None:
            await self._session.close()

    async def _call[T: BaseModel](
        self,
        method: str,
        path: str,
        answer: type[T],
        body: object = None,
        seconds: float = CALL_SECONDS,
        bytes_max: int = _ANSWER_BYTES_MAX,
    ) -> T:
        try:
            async with (
                asyncio.timeout(seconds),
                self._http().request(
                    method, self._url + path, json=body, allow_redirects=False, server_hostname=self._server_name
                ) as response,
            ):
                content = await self._read(response, bytes_max)
        except TimeoutError:
            raise CallFailed(CallProblem.TIMEOUT, f"{self._name}: no answer within {seconds:g} s") from None
        except aiohttp.ClientSSLError as error:
            raise CallFailed(CallProblem.TLS, f"{self._name}: {error}") from error
        except aiohttp.ClientConnectorError as error:
            is_refused = isinstance(error.os_error, ConnectionRefusedError)
            trouble = CallProblem.REFUSED if is_refused else CallProblem.UNREACHABLE
            raise CallFailed(trouble, f"{self._name}: {error}") from error
        except aiohttp.ClientError as error:
            raise CallFailed(CallProblem.OTHER, f"{self._name}: {type(error).__name__}: {error}") from error
        try:
            if response.ok:
                return answer.model_validate(from_json(content))
            failure = replies.Failure.model_validate(from_json(content))
        except ValueError as error:
            raise CallFailed(
                CallProblem.OTHER, f"{self._name}: {method} {path}: {response.status}: {_problem(error)}"
            ) from error
        raise CallRefused(response.status, failure.error, f"{self._name}: {failure.message}")

    def _http(self) -> aiohttp.ClientSession:
        """Returns the HTTP session, created on first use because it binds to the running event loop."""
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=_MemberConnector(self._context, self._role, self._name),
                cookie_jar=aiohttp.DummyCookieJar(),
                # No session timeout: each call sets its own.
                timeout=aiohttp.ClientTimeout(),
                # No compression: it would defeat the limit on the answer's size.
                headers={"Accept-Encoding": "identity"},
                auto_decompress=False,
            )
        return self._session

    async def _read(self, response: aiohttp.ClientResponse, bytes_max: int) -> bytes:
        """Returns the response body. Raises: CallFailed if it exceeds the size limit."""
        content = bytearray()
        async for part in response.content.iter_any():
            content += part
            if len(content) > bytes_max:
                raise CallFailed(CallProblem.OTHER, f"{self._name}: the answer has more than {bytes_max} bytes")
        return bytes(content)


class Safekeeper(AdminClient):
    """The admin port of a safekeeper."""

    role = "safekeeper"

    async def status(self, branch: str = "") -> SafekeeperReport:
        """`GET /v1/status`. branch: the UUID of the only log to list; an older engine lists all. Raises: CallFailed."""
        path = f"/v1/status?{urlencode({'branch': branch})}" if branch else "/v1/status"
        return _safekeeper_report(await self._call("GET", path, replies.SafekeeperStatus))

    async def create_log(self, step: CreateLog) -> None:
        """`PUT /v1/logs/{cluster}/{branch}`. Raises: CallFailed."""
        body = {
            "system_id": step.system_id,
            "segment_bytes": step.segment_bytes,
            "start_lsn": format_lsn(step.start_lsn),
            "timeline": step.timeline,
            "max_full_xid": step.max_full_xid,
            "configuration": _configuration(step.configuration),
            "shards": list(step.shards),
        }
        if step.postgres_major != POSTGRES_MAJOR:
            body["postgres_major"] = step.postgres_major
        await self._call("PUT", _log(step.identity), Reply, body, LONG_CALL_SECONDS)

    async def fence(self, identity: Identity, term: int, writer: str) -> FenceReply:
        """`POST .../fence`; durable on the safekeeper when this returns. Raises: CallFailed."""
        body = {"term": term, "writer": writer}
        reply = await self._call("POST", f"{_log(identity)}/fence", replies.Fenced, body)
        ballot = reply.last_ballot
        return FenceReply(reply.flush_lsn, ballot.term, ballot.attempt, reply.generation, reply.promise_remaining_ms)

    async def set_membership(self, identity: Identity, configuration: Configuration) -> None:
        """`PUT .../membership`. Raises: CallFailed."""
        await self._call("PUT", f"{_log(identity)}/membership", Reply, _configuration(configuration))

    async def forget_shard(self, identity: Identity, shard: int) -> None:
        """`DELETE .../shards/{shard}`. Raises: CallFailed."""
        await self._call("DELETE", f"{_log(identity)}/shards/{shard}", Reply)

    async def set_default_log(self, identity: Identity) -> None:
        """`PUT .../default`. Raises: CallFailed."""
        await self._call("PUT", f"{_log(identity)}/default", Reply)

    async def delete_log(self, identity: Identity, *, is_removed: bool) -> None:
        """`DELETE /v1/logs/{cluster}/{branch}`. Raises: CallFailed."""
        await self._call("DELETE", _log(identity) + "?removed" * is_removed, Reply, seconds=LONG_CALL_SECONDS)


class PageServer(AdminClient):
    """The admin port of a page server."""

    role = "pageserver"

    async def status(self) -> PageServerReport:
        """`GET /v1/status`. Raises: CallFailed."""
        return _page_server_report(await self._call("GET", "/v1/status", replies.PageServerStatus))

    async def change_shard_map(self, step: ChangeShardMap) -> None:
        """`POST /v1/shard-map`, which waits for object storage. Raises: CallFailed."""
        body: dict[str, object] = {"after": step.after, "step": step.step.value}
        if step.heirs:
            body["heirs"] = [asdict(heir) for heir in step.heirs]
        await self._call("POST", "/v1/shard-map", Reply, body, LONG_CALL_SECONDS)

    async def find_moment(self, moment: Moment) -> FoundMoment:
        """`GET /v1/moment`. Raises: CallFailed."""
        query = {"time_us": str(moment.unix_us)} if isinstance(moment, Time) else {"lsn": format_lsn(moment)}
        reply = await self._call("GET", f"/v1/moment?{urlencode(query)}", replies.Moment, seconds=LONG_CALL_SECONDS)
        return FoundMoment(reply.lsn, reply.commit_ms, reply.newest_lsn, reply.newest_commit_ms, reply.commits_after)

    async def ask_history(self, questions: list[dict[str, object]]) -> list[dict[str, object]]:
        """`POST /v1/history`; `platform/history/` parses the replies. Raises: CallFailed."""
        model = RootModel[list[dict[str, object]]]
        return (await self._call("POST", "/v1/history", model, questions, LONG_CALL_SECONDS, _HISTORY_BYTES_MAX)).root

    async def flush_layers(self) -> None:
        """`POST /v1/freeze`. Raises: CallFailed."""
        await self._call("POST", "/v1/freeze", Reply, None, LONG_CALL_SECONDS)

    async def share(self, lsn: Lsn) -> None:
        """`POST /v1/share`. Raises: CallFailed."""
        await self._call("POST", "/v1/share", Reply, {"lsn": format_lsn(lsn)}, LONG_CALL_SECONDS)

    async def branches(self) -> BranchList:
        """`GET /v1/branches`. Raises: CallFailed."""
        return await self._call_list("GET", "")

    async def make_branch(self, step: MakeBranch) -> BranchList:
        """`PUT /v1/branches/{branch}`. Raises: CallFailed."""
        body = {
            "name": step.name,
            "lsn": format_lsn(step.lsn),
            "commit_ms": step.at_ms,
            "shards": [asdict(shard) for shard in step.shards],
            "keeps_history": step.keeps_history,
            "expires_ms": step.expires_ms,
        }
        return await self._call_list("PUT", f"/{quote(step.branch, safe='')}", body)

    async def remove_branch(self, branch: str) -> BranchList:
        """`DELETE /v1/branches/{branch}`. Raises: CallFailed."""
        return await self._call_list("DELETE", f"/{quote(branch, safe='')}")

    async def set_main(self, step: SetMain) -> BranchList:
        """`POST /v1/branches/{branch}/main`. Raises: CallFailed."""
        body = {"from": step.previous, "previous_expires_ms": step.previous_expires_ms}
        return await self._call_list("POST", f"/{quote(step.branch, safe='')}/main", body)

    async def _call_list(self, method: str, path: str, body: object = None) -> BranchList:
        reply = await self._call(method, f"/v1/branches{path}", replies.BranchList, body, LONG_CALL_SECONDS)
        return BranchList(reply.version, reply.main, tuple(map(_listed_branch, reply.branches)), reply.removed)


class ComputeAgent(AdminClient):
    """The admin port of a compute agent."""

    role = "compute"

    async def status(self) -> ComputeReport:
        """`GET /v1/status`. Raises: CallFailed."""
        return _compute_report(await self._call("GET", "/v1/status", replies.ComputeStatus))

    async def activity(self, *, before_sleep: bool = False) -> ActivityReport:
        """`GET /v1/activity`. before_sleep: a primary first closes its WAL. Raises: CallFailed."""
        path = "/v1/activity?before_sleep" if before_sleep else "/v1/activity"
        return _activity_report(await self._call("GET", path, replies.Activity, seconds=_SLOW_CALL_SECONDS))

    async def usage(self, window_ms: int, reserved_bytes: int | None) -> Usage:
        """`POST /v1/usage`. reserved_bytes: None for a compute without a container. Raises: CallFailed."""
        body = {"window_ms": window_ms, "reserved_bytes": reserved_bytes}
        reply = await self._call("POST", "/v1/usage", replies.Usage, body)
        return Usage(reply.cpu_us, reply.cpu_wait_us or 0, reply.unreclaimable_bytes, reply.working_set_bytes or 0)

    async def grant(self, term: int, writer: str, predecessor_ended: bool, least_end: LogEnd | None = None) -> None:
        """`POST /v1/grant`. Raises: CallFailed."""
        path, body = "/v1/grant", {"term": term, "writer": writer, "predecessor_ended": predecessor_ended}
        if end := least_end:
            # Older agents ignore a query, but refuse an unknown field.
            path += f"?least_term={end.term}&least_attempt={end.attempt}&least_lsn={format_lsn(end.lsn)}"
        await self._call("POST", path, Reply, body)

    async def demote(self, term: int, *, cleanly: bool = False) -> DemoteReply:
        """`POST /v1/demote`; PostgreSQL and all its backends are gone when this returns. Raises: CallFailed."""
        body = {"term": term, "cleanly": True} if cleanly else {"term": term}
        answer = await self._call("POST", "/v1/demote", replies.Demoted, body, LONG_CALL_SECONDS)
        return DemoteReply(answer.commit_lsn or NO_LSN)

    async def commit_log_end(self, term: int) -> None:
        """`POST /v1/commit-end`. Raises: CallFailed."""
        await self._call("POST", "/v1/commit-end", Reply, {"term": term}, LONG_CALL_SECONDS)

    async def replace_shards(self, version: int, shards: tuple[ShardAddress, ...]) -> None:
        """`PUT /v1/shards`. Raises: CallFailed."""
        await self._call("PUT", "/v1/shards", Reply, {"version": version, "shards": [asdict(each) for each in shards]})


class Reporting(AdminClient):
    """The admin port of a member whose role's record names a `report`."""

    async def status[Report](self, kind: type[Report]) -> Report:
        """`GET /v1/status`. Raises: CallFailed."""
        return (await self._call("GET", "/v1/status", RootModel[kind])).root


class Proxy(AdminClient):
    """The admin port of a proxy or a pooler."""

    role = "client"

    async def status(self, wait_ms: int = 0) -> wire.ProxyReport:
        """`GET /v1/status`. wait_ms: how long the proxy holds back the answer while no client waits. Raises: CallFailed."""
        path = f"/v1/status?wait_ms={wait_ms}" if wait_ms else "/v1/status"
        return (await self._call("GET", path, _ProxyStatus, seconds=CALL_SECONDS + wait_ms / 1000)).parsed()

    async def set_route(self, route: wire.Route) -> None:
        """`PUT /v1/route`. Raises: CallFailed."""
        await self._call("PUT", "/v1/route", Reply, asdict(route))

    async def branch_status(self, branch: str) -> wire.ProxyReport:
        """`GET /v1/branches/{uuid}`. Raises: CallFailed."""
        return (await self._call("GET", f"/v1/branches/{branch}", _ProxyStatus)).parsed()

    async def set_branch_route(self, branch: str, route: wire.BranchRoute) -> None:
        """`PUT /v1/branches/{uuid}`. Raises: CallFailed."""
        await self._call("PUT", f"/v1/branches/{branch}", Reply, asdict(route))

    async def close_branch(self, branch: str) -> None:
        """`DELETE /v1/branches/{uuid}`. Raises: CallFailed."""
        await self._call("DELETE", f"/v1/branches/{branch}", Reply)

    async def waiting_branches(self, wait_ms: int) -> tuple[str, ...]:
        """`GET /v1/branches`: the names of the branches whose clients wait. wait_ms: as for `status`. Raises: CallFailed."""
        path = f"/v1/branches?wait_ms={wait_ms}"
        return tuple((await self._call("GET", path, _WaitingBranches, seconds=CALL_SECONDS + wait_ms / 1000)).names)

    async def pause(self, key: str) -> None:
        """`POST /v1/pause`; the next status says whether all transactions have ended. Raises: CallFailed."""
        await self._call("POST", "/v1/pause", Reply, asdict(wire.Pause(key)), _SLOW_CALL_SECONDS)

    async def resume(self) -> None:
        """`POST /v1/resume`. Raises: CallFailed."""
        await self._call("POST", "/v1/resume", Reply)


def _log(identity: Identity) -> str:
    return f"/v1/logs/{identity.cluster}/{identity.branch}"


def _configuration(configuration: Configuration) -> dict[str, object]:
    return configuration.model_dump(mode="json", by_alias=False, exclude_none=True)


def _problem(error: ValueError) -> str:
    """Describes why an answer is invalid: malformed JSON or the wrong shape."""
    if not isinstance(error, ValidationError):
        return str(error)
    problem = error.errors()[0]
    return f"{'.'.join(map(str, problem['loc']))}: {problem['msg']}"


class _MemberConnector(aiohttp.TCPConnector):
    """Gives a request only a connection whose peer's certificate has this role and name.

    A valid signature from the authority is not enough: a compute must not pass for a safekeeper.
    """

    def __init__(self, context: ssl.SSLContext, role: str, name: str) -> None:
        super().__init__(  # pyright: ignore[reportUnknownMemberType]  # aiohttp leaves one other parameter without a type.
            ssl=context, limit=_CONNECTIONS_MAX, keepalive_timeout=_IDLE_SECONDS
        )
        self._member = role, name

    async def connect(
        self,
        req: aiohttp.ClientRequest,
        traces: list[Trace],
        timeout: aiohttp.ClientTimeout,  # noqa: ASYNC109  # aiohttp passes it by this name.
    ) -> Connection:
        connection = await super().connect(req, traces, timeout)
        if (transport := connection.transport) is None:
            connection.close()
            raise aiohttp.ServerDisconnectedError
        subject = {key: value for part in transport.get_extra_info("peercert")["subject"] for key, value in part}
        found = (subject.get("organizationalUnitName"), subject.get("commonName"))
        if found != self._member:
            connection.close()
            raise CallFailed(CallProblem.TLS, f"{self._member[1]}: the certificate is that of {found[0]} {found[1]}")
        return connection


# --- From the engine's replies to the planner's reports ---


def _safekeeper_report(reply: replies.SafekeeperStatus) -> SafekeeperReport:
    return SafekeeperReport(
        member=reply.member,
        disk=reply.disk,
        driver=reply.driver,
        logs=tuple(_log_report(log) for log in reply.logs),
        damaged=tuple((Identity(cluster=log.cluster, branch=log.branch), log.message) for log in reply.damaged),
        checks_branches=bool(reply.checks_branches),
        default_branch=reply.default_branch or "",
        disk_full=reply.disk_full,
    )


def _log_report(reply: replies.LogStatus) -> LogReport:
    return LogReport(
        identity=Identity(cluster=reply.cluster, branch=reply.branch),
        serving=reply.state == "serving",
        term=reply.term,
        attempt=reply.attempt,
        writer=reply.writer,
        configuration=Configuration.model_validate(reply.configuration.model_dump()),
        flush_lsn=reply.flush_lsn,
        commit_lsn=reply.commit_lsn,
        oldest_lsn=reply.oldest_lsn,
        start_lsn=reply.start_lsn,
        timeline=reply.timeline,
        timelines=tuple((t.timeline, t.start_lsn) for t in reply.timelines),
        system_id=str(reply.system_id),
        segment_bytes=reply.segment_bytes,
        max_full_xid=str(reply.max_full_xid),
        shards=tuple(ShardOwner(s.shard, s.generation, s.feed is not None, s.silent_ms) for s in reply.shards or ()),
        writer_silent_ms=reply.writer_silent_ms,
        disk_full=reply.disk_full,
        failed=reply.state == "failed",
        postgres_major=reply.postgres_major or POSTGRES_MAJOR,
    )


def _page_server_report(reply: replies.PageServerStatus) -> PageServerReport:
    return PageServerReport(
        shard=reply.shard,
        generation=reply.generation,
        ingested_lsn=reply.ingested_lsn,
        commit_lsn=reply.commit_lsn,
        lag_bytes=reply.lag_bytes,
        driver=reply.driver,
        lost_layers=len(reply.lost_layers),
        troubles=tuple(f"{what}: {why}" for what, why in sorted(reply.troubles.items())),
        storage_trouble=_storage_trouble(reply),
        has_conditional_writes=reply.has_conditional_writes,
        standing=Standing(reply.standing) if reply.standing else None,
        shard_map=stored_shard_map(reply.shard_map) if reply.shard_map else None,
        is_ready=bool(reply.is_ready),
        readers=reply.readers or 0,
        busy_permille=reply.busy_permille or 0,
        layer_bytes=reply.layer_bytes,
        cold_bytes=reply.cold_bytes or 0,
        index_bytes=reply.index_bytes_needed or 0,
        index_bytes_max=reply.index_bytes_max or 0,
        history_begins_ms=reply.history_begins_ms or 0,
        history_bytes=reply.history_bytes or 0,
        history_period_ms=reply.history_period_ms,
        horizon_lsn=reply.horizon_lsn,
        erased_lsn=reply.erased_lsn,
        branch_list_version=reply.branch_list_version,
        main_branch=reply.main_branch or "",
        borrowed_bytes=reply.borrowed_bytes,
        borrowing_trouble=reply.borrowing_trouble or _trouble_by_text(reply, "layers of the backup cannot be copied"),
    )


def _storage_trouble(reply: replies.PageServerStatus) -> StorageTrouble | None:
    if reply.storage_trouble is not None:
        return StorageTrouble(reply.storage_trouble.message, is_denied=reply.storage_trouble.code == "denied")
    why = _trouble_by_text(reply, "object storage does not take").partition(": ")[2]
    return StorageTrouble(why, is_denied="check credentials" in why) if why else None


def _trouble_by_text(reply: replies.PageServerStatus, prefix: str) -> str:
    """Finds a trouble for which older page servers have no field. They keep running after the operator is upgraded."""
    return next((f"{what}: {why}" for what, why in sorted(reply.troubles.items()) if what.startswith(prefix)), "")


def _listed_branch(reply: replies.Branch) -> ListedBranch:
    return ListedBranch(
        branch=reply.branch,
        parent=reply.parent or "",
        name=reply.name,
        lsn=reply.lsn,
        at_ms=reply.commit_ms,
        expires_ms=reply.expires_ms,
        is_made=reply.is_made,
        has_subscriptions=reply.has_subscriptions,
        alone_bytes=reply.alone_bytes,
    )


def _activity_report(reply: replies.Activity) -> ActivityReport:
    return ActivityReport(
        running_ms=reply.running_ms,
        sessions=tuple(Sessions(each.role, each.kind, each.application, each.count) for each in reply.sessions),
        recent=tuple(RecentUse(each.role, each.idle_ms) for each in reply.recent),
        subscriptions=reply.subscriptions,
        scheduled_jobs=reply.scheduled_jobs,
        replication_slots=reply.replication_slots or 0,
        needs_vacuum=reply.needs_vacuum,
        unlogged_tables=reply.unlogged_tables or 0,
    )


def _compute_report(reply: replies.ComputeStatus) -> ComputeReport:
    followed, slots = reply.followed_settings, reply.slots
    # The agent reports PostgreSQL's number of the level.
    raised = {name: "logical" if name == "wal_level" else value for name, value in reply.raised_settings.items()}
    return ComputeReport(
        writer=reply.writer,
        state=reply.state,
        role=ComputeRole(reply.role),
        term=reply.term or 0,
        attempt=reply.attempt or 0,
        end_of_log=reply.x,
        commit_lsn=reply.commit_lsn,
        quorum=reply.quorum,
        lease_remaining_ms=reply.lease_remaining_ms,
        replay_lsn=reply.replay_lsn or NO_LSN,
        replay_lag_ms=reply.replay_lag_ms or 0,
        has_replica_trouble=bool(reply.replica_trouble),
        shard_map_version=reply.shard_map.version if reply.shard_map else 0,
        shards=tuple(each.shard for each in reply.shard_map.shards) if reply.shard_map else (),
        driver=reply.driver,
        last_error=reply.last_error or "",
        failed_starts=reply.failed_starts,
        start_error=reply.start_error or "",
        crash=reply.crash and CrashReport(reply.crash.number, reply.crash.message, reply.crash.age_ms),
        unsupported_record=reply.unsupported_record or "",
        postgres_check=next((check for check in PostgresCheck if check == reply.postgres_check), None),
        postgres_check_message=reply.postgres_check_message or "",
        max_loss_ms=reply.max_loss_ms or 0,
        commits_held=reply.commits_held or "",
        followed_settings=None if followed is None else {name: str(value) for name, value in followed.items()},
        hba_sha256=reply.hba_sha256,
        refused_settings=tuple(f"{name}: {why}" for name, why in sorted(reply.refused_settings.items())),
        raised_settings=tuple(f"{name} = {value}" for name, value in sorted(raised.items())),
        slots=None
        if slots is None
        else tuple(SlotReport(it.name, it.restart_lsn, it.confirmed_lsn, it.invalidation_reason) for it in slots),
        has_unlogged_rows=bool(reply.has_unlogged_rows),
    )


# --- A proxy's reply, which has no Rust struct ---


class _Route(Reply):
    read_write: wire.Target | None
    read_only: tuple[wire.Target, ...] = Field(fail_fast=True)
    is_fenced: bool
    is_asleep: bool
    why: str

    def parsed(self) -> wire.Route:
        return wire.Route(self.read_write, self.read_only, self.is_fenced, self.is_asleep, self.why)


class _ProxyStatus(Reply):
    route: _Route | None
    waiting: int
    connections: int
    pooler: wire.PoolerReport | None
    port: int = 0
    branches: list[str] | None = None
    is_used_by_branches: bool = False

    def parsed(self) -> wire.ProxyReport:
        route, branches = self.route and self.route.parsed(), None if self.branches is None else tuple(self.branches)
        return wire.ProxyReport(
            route, self.waiting, self.connections, self.pooler, self.port, branches, self.is_used_by_branches
        )


class _WaitingBranches(Reply):
    names: list[str]
