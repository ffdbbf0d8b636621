"""Polls members, the read-write endpoint and object storage concurrently, and waits a bounded time for their answers.

A missing answer is reported, not raised. Knows nothing about where members run.
"""

import asyncio
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch.endpoints import shared_proxy
from lakebase_operator.plan.branch_model import DeclaredBranch, Host
from lakebase_operator.plan.cluster.branch_lifecycle import ENDED
from lakebase_operator.plan.model import ClusterDescription, Observed, Request, ShardLoad, StoreAnswer, Stored
from lakebase_operator.plan.operations.reshard.load import track
from lakebase_operator.plan.operations.sleep.activity import activity_age_ms_max, is_before_sleep
from lakebase_operator.plan.reports import ComputeReport, LastReport, StorageTrouble
from lakebase_operator.platform.activity_poll import ActivityPoll
from lakebase_operator.platform.branch_list_poll import BranchListPoll
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.migration_poll import MigrationPoll, SourcePassword
from lakebase_operator.platform.poll import Poll
from lakebase_operator.platform.progress_poll import ProgressPoll
from lakebase_operator.platform.proxies import KNOCK_WAIT_MS, BranchKnocks, Knocks, proxy_report
from lakebase_operator.platform.sort_order import SortOrder
from lakebase_operator.platform.store_check import StoreCheck
from lakebase_operator.platform.tenant_poll import TenantPoll
from lakebase_operator.platform.usage_poll import UsagePoll
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import PROXY_ROLES, Role, Site
from lakebase_operator.tasks import Background

# How long an observation waits for responsive members, and for silent ones, which would otherwise slow every round.
_ANSWER_SECONDS = 0.5
_SILENT_SECONDS = 0.05
# A request takes about as many turns of the event loop, and each part of the wait at least one, up to this time in all.
_ANSWER_PARTS = 10
_BUSY_ANSWER_SECONDS = 1.5
# The probe interval while the endpoint is healthy; each probe makes PostgreSQL fork a process. While the status stays the same,
# the interval is half the detection time, between these two.
_PROBE_SECONDS = 1.0
_PROBE_SECONDS_MAX = 5.0
_FRESH_IDS = 32
# While no page server answers, how often the shard map is read from object storage instead.
_SHARD_MAP_SECONDS = 10.0

Description = tuple[StoreAnswer, ClusterDescription | None, StorageTrouble | None]
"""Whether object storage has a lakebase, its description if so, and the error if reading failed."""
Describe = Callable[[Declared, str, bool, str], Awaitable[Description]]
"""Reads a description. Takes the manifest, the lakebase's UUID, whether the status already knows what is asked for, and the UUID
of a branch, or an empty text for the main one.
"""
_NO_ANSWER: Description = (StoreAnswer.UNKNOWN, None, None)


class _RolePolls[Report]:
    """The polls of all members of one role."""

    def __init__(self, ask: Callable[[str], Awaitable[Report]]) -> None:
        self._ask = ask
        self.polls: dict[str, Poll[Report]] = {}

    def begin(self, names: Iterable[str]) -> dict[asyncio.Task[None], bool]:
        """Polls these members and drops all others. Returns each request, and whether its member was silent before."""
        # A request to a dropped member ends by its own timeout.
        self.polls = {name: self.polls.get(name) or Poll(partial(self._ask, name)) for name in names}
        return {poll.begin(): poll.is_silent for poll in self.polls.values()}

    def last_report(self, began_at: float) -> dict[str, LastReport[Report]]:
        """Returns each member's last report."""
        return {name: poll.last_report(began_at) for name, poll in self.polls.items()}

    async def close(self) -> None:
        """Cancels the requests in flight."""
        for poll in self.polls.values():
            await poll.close()


@dataclass(frozen=True)
class _Subject:
    """What object storage is asked about. Nothing is asked without a cluster."""

    cluster: str = ""
    branch: str = ""
    """Empty for the main branch."""
    expected: str = ""
    """The main branch according to the status. When it changes, an earlier answer is out of date."""


class _StorePoll(Background):
    """Polls object storage. An unreachable store takes seconds to time out, so observations use its last answer instead."""

    def __init__(self, describe: Describe, interval_seconds: float) -> None:
        self._describe = describe
        self._interval_seconds = interval_seconds
        # What the request and the answer are about, and whether the status knew it at the time.
        self._subject = _Subject()
        self._is_known = False
        self.answer = _NO_ANSWER
        self._ask_at = 0.0
        # When the shard map was last asked for, or reported by a page server.
        self._map_at = 0.0

    def begin(
        self, cluster: Declared, subject: _Subject, now: float, *, is_known: bool, changed: bool, needs_map: bool
    ) -> dict[asyncio.Task[None], bool]:
        """Sends a request, unless the description is already known or the last request was too recent.

        needs_map: no page server reports the shard map, the only part of a description that changes.

        Returns the request in flight, if any, and whether the store counts as silent.
        """
        # If the status has been lost, read again: adoption needs to know whether the lakebase was written to.
        if changed or subject != self._subject or (self._is_known and not is_known):
            self._forget()
            self._subject, self._ask_at = subject, now
        self._is_known = is_known
        if self.task is not None and self.is_busy:
            return {self.task: True}
        answer, _, trouble = self.answer
        is_found = answer is StoreAnswer.FOUND
        if not needs_map:
            self._map_at = now
        if not subject.cluster or now < self._ask_at or (is_found and now - self._map_at < _SHARD_MAP_SECONDS):
            return {}
        self._map_at = now
        self._ask_at = now + self._interval_seconds
        return {self.spawn(self._ask(cluster, subject)): is_found or bool(trouble)}

    def _forget(self) -> None:
        """Discards the last answer and the request in flight: they concern another lakebase, or are out of date."""
        if self.task is not None:
            self.task.cancel()
        self.task, self.answer = None, _NO_ANSWER

    async def _ask(self, cluster: Declared, subject: _Subject) -> None:
        self.answer = await _described(self._describe, cluster, subject, is_known=self._is_known)


async def _described(describe: Describe, cluster: Declared, subject: _Subject, *, is_known: bool) -> Description:
    try:
        return await describe(cluster, subject.cluster, is_known, subject.branch)
    except ValueError as error:
        # Report a file or a credential that is not valid text as trouble with object storage.
        return StoreAnswer.UNKNOWN, None, StorageTrouble(str(error))


class MemberPoller:
    """Polls the members, the endpoint and the object storage of one lakebase."""

    def __init__(
        self,
        clients: Clients,
        probe: Callable[[], Awaitable[bool]],
        describe: Describe,
        store_seconds: float,
        source_password: SourcePassword | None = None,
    ) -> None:
        """probe: whether a connection through the read-write endpoint reaches PostgreSQL; raises CallFailed.

        store_seconds: the interval for polling object storage, until the lakebase's description is found.
        source_password: None for a command, which only looks.
        """
        self._safekeepers = _RolePolls(lambda name: clients.safekeeper(name).status(self._only_log))
        self._progress = ProgressPoll(clients)
        self._page_servers = _RolePolls(self._progress.status)
        self._computes = _RolePolls(lambda name: clients.compute(name).status())
        self._proxies = _RolePolls(
            lambda name: proxy_report(clients, name, branch=self._only_log if name == self._shared_proxy else "")
        )
        self._reports = {
            role: _RolePolls(partial(clients.report, role=role)) for role, record in ROLES.items() if record.report
        }
        # In a branch, the name of the lakebase's proxy if that holds its clients.
        self._shared_proxy = ""
        self.branch_knocks = BranchKnocks(lambda name: clients.proxy(name).waiting_branches(KNOCK_WAIT_MS))
        self._is_before_sleep = False
        self._activities = ActivityPoll(lambda name: clients.compute(name).activity(before_sleep=self._is_before_sleep))
        self.on_knock: Callable[[], None] = lambda: None
        """Called when a client begins to wait at a proxy or a pooler of a sleeping lakebase, object storage is back, or
        the computes need another size.
        """
        self._knocks = Knocks(lambda name: proxy_report(clients, name, KNOCK_WAIT_MS), lambda: self.on_knock())
        self._usage = UsagePoll(clients, lambda: self.on_knock())
        self._endpoint = Poll(probe)
        self._probed_at = 0.0
        # The stored status at the last probe.
        self._probed_with: Stored | None = None
        self._began_at = 0.0
        self._store = _StorePoll(describe, store_seconds)
        self._successor_store = _StorePoll(describe, store_seconds)
        self._describe = describe
        self._store_check = StoreCheck(lambda: self.on_knock())
        self._migrations = MigrationPoll(clients.address_book.superuser_at, source_password)
        self._tenants = TenantPoll(clients.address_book.superuser_at)
        self._branch_list = BranchListPoll(clients)
        self._sort_order = SortOrder(clients.address_book.superuser_at)
        # In a branch, the UUID of the only log that safekeepers are asked about.
        self._only_log = ""
        self._requests: dict[asyncio.Task[None], bool] = {}
        self._clients = clients
        self._loads: dict[str, ShardLoad] = {}
        self._has_page_server = False

    async def observe(
        self,
        cluster: Declared,
        site: Site,
        stored: Stored | None,
        hint: str,
        roles: Mapping[str, Role],
        began_at: float,
        *,
        store_changed: bool = False,
        host: Host | None = None,
        declared: tuple[DeclaredBranch, ...] | None = None,
        request: Request | None = None,
    ) -> Observed:
        """Returns an observation with the polled reports. began_at: when the stored status was read (monotonic).

        The caller adds what the platform sees itself. store_changed: polls object storage even if that is not due. host,
        declared and request: see `Observed`; the host's safekeepers are polled in addition to `roles`.
        """
        elapsed_ms = round((began_at - self._began_at) * 1000)
        status, own = stored.status if stored is not None else ClusterStatus(), roles
        if host is not None:
            self._only_log = host.declared.branch
            roles = {
                **roles,
                **{grant.name: Role.SAFEKEEPER for grant in (*host.status.safekeepers, *status.safekeepers)},
            }
        if status.is_without_safekeepers:
            # A stopped safekeeper that was polled would count as silent, and be replaced after `safekeepers.replaceAfter`.
            roles = {name: role for name, role in roles.items() if role is not Role.SAFEKEEPER}
        self._shared_proxy = shared_proxy(cluster.spec, host)
        if self._shared_proxy:
            roles = {**roles, self._shared_proxy: Role.PROXY}
        self._clients.keep_only(roles)
        if status.reopening is not None:
            self._probed_at = 0.0  # The last probe may have reached the primary of the state that was left.
        self._begin(roles, began_at)
        self._begin_probe(stored, cluster.spec.failover.detection)
        self._begin_for_clients(cluster, status, roles)
        self._requests |= self._store.begin(
            cluster,
            _subject_of(status, host, hint),
            began_at,
            is_known=status.identity is not None,
            changed=store_changed,
            needs_map=not self._has_page_server and not status.is_storage_asleep,
        )
        successor = status.restore.successor if status.restore is not None else None
        starting = successor.identity if successor is not None else None
        subject = _Subject(starting.cluster, starting.branch) if starting is not None else _Subject()
        self._requests |= self._successor_store.begin(
            cluster, subject, began_at, is_known=True, changed=False, needs_map=False
        )
        check = partial(self._store_trouble, cluster, _subject_of(status, host, hint))
        self._store_check.begin(status.awaits_store_for or "", check)
        await self._wait()
        store, description, store_trouble = self._store.answer
        page_servers = self._page_servers.last_report(began_at)
        self._has_page_server = any(last.now is not None for last in page_servers.values())
        self._loads = track(self._loads, page_servers, elapsed_ms) if cluster.spec.page_servers.autoscale else {}
        if host is None:
            self._branch_list.begin(cluster.metadata.name, status, page_servers, began_at)
        proxies = self._proxies.last_report(began_at)
        # The local proxy wakes the operator itself. A pod where a client waits already would answer at once, round after round.
        is_watched = status.sleep is not None and not status.is_waking and not site.local_proxy
        quiet = [name for name, last in proxies.items() if name in own and not (last.now and last.now.waiting)]
        self._knocks.watch(quiet if is_watched else ())
        self.branch_knocks.watch(status.door_for_branches)
        computes = self._computes.last_report(began_at)
        primary = computes.get(status.primary, LastReport[ComputeReport]())
        if host is None:
            self._migrations.begin(cluster.spec, status, primary.report, request)
        return Observed(
            request=request,
            migrations=self._migrations.seen(),
            remade_databases=self._tenants.seen(status, primary.report),
            proxies=proxies,
            reports={name: last for it in self._reports.values() for name, last in it.last_report(began_at).items()},
            activities=self._activities.last_report(began_at),
            host=host,
            declared_branches=declared,
            branch_list=self._branch_list.answer,
            successor_description=self._successor_store.answer[1],
            name=cluster.metadata.name,
            generation=cluster.metadata.generation,
            site=site,
            stored=stored,
            safekeepers=self._safekeepers.last_report(began_at),
            page_servers=page_servers,
            loads=self._loads,
            progress=self._progress.seen(page_servers, time.monotonic()),
            compute_load=self._usage.seen(cluster.spec.compute.autoscale, status, has_resources=site.has_resources),
            computes=computes,
            text_rules=self._sort_order.seen(cluster.spec, status, computes),
            identity_hint=hint,
            store=store,
            description=description,
            store_trouble=store_trouble or self._store_check.trouble,
            store_answered_for=self._store_check.answered_for,
            # The last probe counts for this observation until the next probe is due.
            read_write_probe=self._endpoint.last_report(min(began_at, self._probed_at)),
            fresh_ids=tuple(str(uuid.uuid4()) for _ in range(_FRESH_IDS)),
            now_ms=time.time_ns() // 1_000_000,
            took_ms=int((time.monotonic() - began_at) * 1000) + 1,
        )

    def renew_knocks(self) -> None:
        """Drops the open requests at proxies, which the next observation sends again. One to a pod that is gone would hang."""
        self._knocks.watch(())
        self.branch_knocks.watch(None)

    async def glance(self, compute: str) -> LastReport[ComputeReport]:
        """Polls a single compute, with the same timeouts as an observation."""
        poll, began_at = self._computes.polls.get(compute), time.monotonic()
        if poll is None:
            return LastReport()
        request = poll.begin()
        await (asyncio.wait({request}, timeout=_SILENT_SECONDS) if poll.is_silent else _wait_for_answers([request]))
        return poll.last_report(began_at)

    async def close(self) -> None:
        """Cancels all requests in flight."""
        for poll in (
            self._safekeepers,
            self._page_servers,
            self._computes,
            self._proxies,
            *self._reports.values(),
            self._endpoint,
            self._sort_order,
            self._store_check,
            self._usage,
            self._migrations,
            self._tenants,
        ):
            await poll.close()
        for poll in (self._store, self._successor_store, self._branch_list, self._activities):
            await poll.close()
        for knocks in (self._knocks, self.branch_knocks):
            await knocks.close()

    async def _store_trouble(self, cluster: Declared, subject: _Subject) -> StorageTrouble | None:
        """Reads the description once more, and returns why that has failed."""
        answer, _, trouble = await _described(self._describe, cluster, subject, is_known=True)
        return (
            None if answer is StoreAnswer.FOUND else trouble or StorageTrouble("the lakebase's objects are not there")
        )

    def _begin(self, roles: Mapping[str, Role], began_at: float) -> None:
        """Polls the members of the engine."""
        self._began_at, self._requests = began_at, {}
        for role, polls in (
            (Role.SAFEKEEPER, self._safekeepers),
            (Role.PAGE_SERVER, self._page_servers),
            (Role.COMPUTE, self._computes),
        ):
            self._requests |= polls.begin(name for name, found in roles.items() if found is role)

    def _begin_probe(self, stored: Stored | None, detection_ms: int) -> None:
        """Probes the read-write endpoint if that is due."""
        calm_seconds = min(detection_ms / 1000 / 2, _PROBE_SECONDS_MAX) if stored == self._probed_with else 0.0
        if self._endpoint.is_silent or self._began_at - self._probed_at >= max(_PROBE_SECONDS, calm_seconds):
            self._probed_at, self._probed_with = self._began_at, stored
            self._requests |= {self._endpoint.begin(): self._endpoint.is_silent}

    def _begin_for_clients(self, cluster: Declared, status: ClusterStatus, roles: Mapping[str, Role]) -> None:
        """Polls proxies, poolers, the roles with a `report`, and the computes' activity."""
        # No observation waits for these: a report from the round before is good enough.
        for role, polls in self._reports.items():
            polls.begin(name for name, found in roles.items() if found is role)
        proxies = self._proxies.begin(name for name, role in roles.items() if role in PROXY_ROLES)
        if status.failover is not None:
            # A change of the writer waits only briefly for a proxy, and not at all for a silent one.
            proxies = {request: True for request, is_silent in proxies.items() if not is_silent}
        age_ms_max, self._is_before_sleep = activity_age_ms_max(cluster.spec, status), is_before_sleep(status)
        computes = [grant.name for grant in status.computes if grant.name in roles and grant.name not in status.spares]
        self._requests |= proxies | self._activities.begin(computes, age_ms_max, self._began_at)

    async def _wait(self) -> None:
        """Waits until all requests are answered or have run out of time."""
        answering = [request for request, silent in self._requests.items() if not silent]
        if answering:
            await _wait_for_answers(answering)
        if len(answering) < len(self._requests):
            left = max(0.0, _SILENT_SECONDS - (time.monotonic() - self._began_at))
            await asyncio.wait([request for request, silent in self._requests.items() if silent], timeout=left)


async def _wait_for_answers(requests: Iterable[asyncio.Task[None]]) -> None:
    """Waits `_ANSWER_SECONDS`, and longer as far as the operator itself is too busy to read the answers.

    Otherwise a busy operator writes healthy members into the status as silent, and back again, which makes it busier still.
    """
    limit = time.monotonic() + _BUSY_ANSWER_SECONDS
    for _ in range(_ANSWER_PARTS):
        _, requests = await asyncio.wait(requests, timeout=_ANSWER_SECONDS / _ANSWER_PARTS)
        if not requests or time.monotonic() >= limit:
            return


def _subject_of(status: ClusterStatus, host: Host | None, hint: str) -> _Subject:
    identity = status.identity
    if host is None:
        if identity is None:
            return _Subject(hint)
        # Without a branch list the main branch never changes.
        return _Subject(identity.cluster, expected=identity.branch if status.branch_list_version else "")
    if identity is not None and not (host.entry is not None and host.entry.state in ENDED):
        return _Subject(identity.cluster, identity.branch)
    is_made = host.entry is not None and host.entry.state is BranchState.MADE
    return (
        _Subject(host.status.identity.cluster, host.declared.branch) if is_made and host.status.identity else _Subject()
    )
