"""The admin port of a proxy or a pooler: HTTP over mutual TLS, for the lakebase's operator alone (`api/proxy.py`)."""

import ssl
from contextlib import AbstractAsyncContextManager
from dataclasses import asdict
from typing import Protocol
from uuid import UUID

from aiohttp import web
from pydantic import TypeAdapter

from lakebase_operator.api.proxy import STATUS_WAIT_MS_MAX, BranchRoute, Pause, ProxyReport, Route, WaitingBranches
from lakebase_operator.proxy.branch_proxies import BranchProxies
from lakebase_operator.proxy.config import Config
from lakebase_operator.proxy.member_ports import is_from, refusal, serving_tls
from lakebase_operator.proxy.pooler import Pooler

_REPORT, _ROUTE, _PAUSE = TypeAdapter(ProxyReport), TypeAdapter(Route), TypeAdapter(Pause)
_BRANCH_ROUTE = TypeAdapter(BranchRoute)
_BRANCHES = "/v1/branches"


class Member(Protocol):
    """What the admin port controls."""

    pooler: Pooler | None
    branches: BranchProxies | None
    admin_tls: ssl.SSLContext

    def report(self) -> ProxyReport: ...

    def set_route(self, route: Route) -> None: ...

    async def wait_for_client(self, seconds: float) -> None: ...


def serving_admin(config: Config, member: Member) -> AbstractAsyncContextManager[None]:
    """Serves until the block ends. Raises: OSError if the port cannot be bound."""

    async def handle(request: web.BaseRequest) -> web.StreamResponse:
        if not is_from(request, config.cluster, "operator"):
            return refusal(403, "only the operator of this lakebase may call")
        try:
            return await _answer(request, member)
        except ValueError as error:
            return refusal(400, str(error))

    return serving_tls(config.listen.admin, lambda: member.admin_tls, handle)


async def _answer(request: web.BaseRequest, member: Member) -> web.Response:
    if member.branches is not None and request.path.startswith(f"{_BRANCHES}/"):
        return await _answer_for_branch(request, member.branches, str(UUID(request.path.removeprefix(f"{_BRANCHES}/"))))
    match request.method, request.path:
        case "GET", "/v1/status":
            await member.wait_for_client(_wait_seconds(request))
        case "GET", "/v1/branches" if member.branches is not None:
            return web.json_response(asdict(WaitingBranches(await member.branches.waiting(_wait_seconds(request)))))
        case "PUT", "/v1/route":
            member.set_route(_ROUTE.validate_json(await request.read()))
        case "POST", "/v1/pause" if member.pooler is not None:
            if not (key := _PAUSE.validate_json(await request.read()).key):
                return refusal(400, "a pause needs a key")
            await member.pooler.pause(key)
        case "POST", "/v1/resume" if member.pooler is not None:
            member.pooler.resume()
        case _:
            return refusal(404, "this member has no such call")
    return web.Response(body=_REPORT.dump_json(member.report()), content_type="application/json")


async def _answer_for_branch(request: web.BaseRequest, branches: BranchProxies, uuid: str) -> web.Response:
    if request.method == "PUT":
        routed = _BRANCH_ROUTE.validate_json(await request.read())
        try:
            branches.route(uuid, routed)
        except OSError as error:
            return refusal(503, str(error))
    elif request.method == "DELETE":
        branches.remove(uuid)
    elif request.method != "GET":
        return refusal(404, "this member has no such call")
    return web.Response(body=_REPORT.dump_json(branches.report(uuid)), content_type="application/json")


def _wait_seconds(request: web.BaseRequest) -> float:
    return max(0, min(int(request.query.get("wait_ms", 0)), STATUS_WAIT_MS_MAX)) / 1000
