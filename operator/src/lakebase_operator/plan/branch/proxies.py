"""Starts, restarts and removes poolers and proxies, and gives them the route that the endpoints have.

These members have no state, so the status grants nothing for them: their names follow from the spec.
"""

from collections.abc import Collection

from lakebase_operator import naming
from lakebase_operator.api.proxy import PoolerState
from lakebase_operator.api.status import Condition
from lakebase_operator.plan.branch.endpoints import (
    draining,
    is_closed_for_sleep,
    proxy_name,
    shared_proxy,
    why_no_primary,
)
from lakebase_operator.plan.branch.pooler_pause import keep_pause
from lakebase_operator.plan.branch.roles import has_pooler_role
from lakebase_operator.plan.branch.rollout import confined, keep_member
from lakebase_operator.plan.client_model import CloseBranchPorts, ProxyReport, Route, SetRoute
from lakebase_operator.plan.cluster.branch_lifecycle import ENDED
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.model import EnsureMember, PointEndpoints, RemoveMember
from lakebase_operator.plan.reports import LastReport
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.pooler_config import pooler, proxy
from lakebase_operator.resources.site import PROXY_ROLES, Role

_CLOSED_AT_ONCE = 8
"""The ports of further deleted branches are closed in the next rounds, so that these steps do not crowd out a failover."""


def keep_proxies(draft: Draft, _log: Log) -> None:
    """Plans poolers and proxies. Call it after the recipes that point the endpoints or ask for a pause."""
    identity = draft.identity
    manifests = [
        pooler(draft.cluster, identity, name, draft.site, draft.stored.postgres_major) for name in pooler_names(draft)
    ]
    shared = shared_proxy(draft.spec, draft.observed.host)
    if draft.spec.compute.sleep_after is not None and not draft.site.local_proxy and not shared:
        kind = "lakebase" if draft.observed.host is None else "branch"
        manifests.append(
            confined(draft, proxy(draft.cluster, identity, naming.proxy(draft.name), draft.site, kind=kind))
        )
    removed = _remove(draft, {manifest.name for manifest in manifests})
    if draft.stored.bootstrap.declared:
        kept = [it for it in manifests if it.name not in removed and not _lacks_role(draft, it)]
        _restart_one(draft, [outdated for manifest in kept for outdated in keep_member(draft, manifest)])
    if not draft.site.local_proxy or draft.spec.has_read_pooler:
        _route(draft, shared)
    if not draft.site.local_proxy and draft.kind is Kind.MAIN:
        _share_proxy(draft)
    keep_pause(draft)


def pooler_names(draft: Draft) -> list[str]:
    """The poolers that should exist."""
    declared = draft.spec.pooler
    count = 0 if declared is None else 1 if draft.site.local_proxy else declared.instances
    return [naming.pooler(draft.name, ordinal) for ordinal in range(count)]


def pooler_problem(draft: Draft, name: str) -> str:
    """Why a pooler takes no clients, beginning with its name; empty if it does. A paused pooler takes clients."""
    member, last = draft.observed.members.get(name), _last(draft, name)
    if member is None or not member.running or member.leaving or last.report is None or last.report.pooler is None:
        return f"{name} is yet to be started"
    if last.silent_ms >= draft.spec.failover.detection or last.age_ms > member.running_ms:
        return f"{name} does not answer"
    report = last.report.pooler
    if report.state in (PoolerState.STARTING, PoolerState.FAILED):
        return f"{name} does not serve: {report.problem or report.state.value}"
    return f"{name} is not in its Service yet" if member.is_unready else ""


def pooler_count(draft: Draft) -> str | None:
    """The poolers as `ready/wanted`; None if none is declared."""
    names = pooler_names(draft)
    return f"{sum(not pooler_problem(draft, name) for name in names)}/{len(names)}" if names else None


def _lacks_role(draft: Draft, manifest: Manifest) -> bool:
    """Whether this is a new pooler that could not look up passwords yet, and so would refuse its clients."""
    return manifest.role is Role.POOLER and manifest.name not in draft.observed.members and not has_pooler_role(draft)


def _remove(draft: Draft, wanted: Collection[str]) -> list[str]:
    """Removes the members that are lost or not declared, and returns their names. A lost one comes back under its name."""
    names = [
        name
        for name, member in sorted(draft.observed.members.items())
        if member.role in PROXY_ROLES
        and (member.lost or (name not in wanted and (member.role is Role.POOLER or _is_unused(draft, name))))
    ]
    for name in names:
        draft.do(RemoveMember(name, volume=True))
    return names


def _restart_one(draft: Draft, outdated: list[Manifest]) -> None:
    """Restarts a proxy when it is unused, and a pooler when the others serve. Notes which poolers are not as declared."""
    problems = {name: problem for name in pooler_names(draft) if (problem := pooler_problem(draft, name))}
    poolers = sorted((it for it in outdated if it.role is Role.POOLER), key=lambda it: it.name not in problems)
    if poolers and (poolers[0].name in problems or (not problems and _is_calm(draft))):
        draft.ensure(poolers[0])
    for manifest in outdated:
        member = draft.observed.members[manifest.name]
        if manifest.role is Role.PROXY and _is_unused(draft, manifest.name):
            draft.ensure(manifest)
        elif manifest.role is Role.PROXY and not member.digest:
            # A sleep can outlast the proxy's certificate.
            draft.do(EnsureMember(manifest, member.instance))
    lines = {
        name: f"{name} is yet to get its changed configuration"
        for name in pooler_names(draft)
        if name in draft.unwritten
    }
    lines |= problems | {it.name: f"{it.name} needs a restart for the changed manifest" for it in poolers}
    if draft.differences is not None:
        draft.differences += tuple(sorted(lines.values()))


def _is_calm(draft: Draft) -> bool:
    """Whether all poolers have just answered with a route, and none of their clients waits for a primary."""
    reports = [_last(draft, name).now for name in pooler_names(draft)]
    are_ready = all(report is not None and (draft.site.local_proxy or report.route) for report in reports)
    return are_ready and draft.status.pause is None and not held_by(draft, Work.RESTART_MEMBER)


def _is_unused(draft: Draft, name: str) -> bool:
    """Whether no client is at the proxy, and none is sent there."""
    last = _last(draft, name)
    if draft.observed.endpoints.proxy == name or (draft.stored.sleep is not None and name == proxy_name(draft)):
        return False
    if last.now is None:
        return not draft.observed.members[name].running or last.silent_ms >= draft.spec.failover.detection
    return last.now.waiting == last.now.connections == 0 and not last.now.is_used_by_branches


def _share_proxy(draft: Draft) -> None:
    """Tells the branches whether the lakebase's proxy serves them, and closes the ports of those that are gone."""
    name, declared = naming.proxy(draft.name), draft.observed.declared_branches
    report = _last(draft, name).now
    if report is None:
        # The branches wait for a proxy that is being replaced, instead of starting one each.
        if draft.spec.compute.sleep_after is None and name not in draft.observed.members:
            draft.note(door_for_branches=None)
        return
    draft.note(door_for_branches=None if report.branches is None else name)
    if declared is not None and report.branches:
        ended = {entry.branch for entry in draft.stored.branches if entry.state in ENDED}
        living = {it.branch for it in declared} - ended
        for branch in sorted(set(report.branches) - living)[:_CLOSED_AT_ONCE]:
            draft.do(CloseBranchPorts(name, branch))


def _route(draft: Draft, shared: str) -> None:
    if not draft.observed.proxies:
        return
    pointed = (step.endpoints for step in draft.steps if isinstance(step, PointEndpoints))
    # To a pooler on one machine, a route says that the local proxy has other replicas by now.
    endpoints = draft.observed.endpoints if draft.site.local_proxy else next(pointed, draft.observed.endpoints)
    route = Route(
        read_write=endpoints.read_write,
        read_only=endpoints.read_only,
        is_fenced=draft.spec.fenced,
        is_asleep=is_closed_for_sleep(draft),
        why="" if endpoints.read_write else why_no_primary(draft),
        # A pooler of an earlier release would not report this back, and get its route again in each round.
        draining=draining(draft) if draft.spec.has_read_pooler else (),
    )
    for name, last in sorted(draft.observed.proxies.items()):
        if last.report is not None and last.report.route != route and not last.failures:
            is_shared = name == shared
            draft.do(SetRoute(name, route, draft.identity.branch, draft.name) if is_shared else SetRoute(name, route))


def _last(draft: Draft, name: str) -> LastReport[ProxyReport]:
    return draft.observed.proxies.get(name) or LastReport()


def _pooler(draft: Draft) -> Condition:
    names = pooler_names(draft)
    problems = [problem for name in names if (problem := pooler_problem(draft, name))]
    text = "; ".join(problems)[:MESSAGE_CHARACTERS]
    if len(problems) == len(names):
        return Condition.of("Pooler", False, "NoPoolerServes", text)
    return Condition.of("Pooler", True, "SomePoolersServe" if text else "AllPoolersServe", text)


POOLERS = Reporter(
    conditions=lambda draft, _: [] if draft.spec.pooler is None else [_pooler(draft)],
    is_urgent=lambda status: status.pause is not None,
)
