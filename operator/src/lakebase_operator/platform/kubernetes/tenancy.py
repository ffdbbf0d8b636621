"""The Databases of one lakebase: their Secrets, what the planner is told of them, and their statuses.

All of it runs beside the rounds, because tenants decide how many Databases there are, and their namespaces may refuse or delay
any write. The planner applies them in PostgreSQL (`plan/branch/tenants.py`).
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, replace
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.manifest import ManifestError, parse_database
from lakebase_operator.api.roles import EntryRecord
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import STANDBY_PHASE
from lakebase_operator.plan.branch.tenants import admit, is_answered, namespaces_of, refusal_of
from lakebase_operator.plan.roles_model import LIMIT_REACHED, Tenant, label
from lakebase_operator.platform.admin_access import Credentials
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.database_objects import (
    READY,
    STANDBY,
    Address,
    StoredPassword,
    Verdict,
    ensure_secret,
    report,
    secret_name,
    with_verdict,
    without_lakebase,
)
from lakebase_operator.platform.kubernetes.watch_cache import Objects, lakebase_of, metadata, status_of
from lakebase_operator.postgres.scram_verifiers import NoPassword
from lakebase_operator.resources.kubernetes.meta import DATABASE, LAKEBASE, Object
from lakebase_operator.tasks import Background, wait_until

_log = logging.getLogger("lakebase.operator")

_PAUSE_SECONDS = 1.0
"""The least pause between passes, and so between the rounds that tenants can cause."""
_RETRY_SECONDS = 10.0
"""The longest pause between passes. No watch reports that a foreign Secret has changed or gone, or that a quota has room."""
_NAMESPACE_SECONDS = 3.0
"""The time for the requests of one namespace in a pass. What is left waits for the next pass."""
_NAMESPACES_MAX = 4
"""Namespaces whose requests are sent at once. The connections to the API server also serve failovers."""
_PENDING = "waits for the lakebase's primary to apply it"
_ON_STANDBY = Verdict(STANDBY, "the lakebase is a standby: it is applied at the promotion")


@dataclass(frozen=True)
class _Known:
    """A Database's password, and what its Secret was checked against."""

    stored: StoredPassword
    inputs: tuple[object, ...]
    read_at: float
    """By the monotonic clock."""


class Tenancy(Background):
    """The Databases that name one lakebase."""

    def __init__(
        self, writer: ObjectWriter, credentials: Callable[[], Credentials | None], requires_tls: Callable[[], bool]
    ) -> None:
        """credentials: returns the operator's certificate, which comes with the lakebase's authority."""
        self._api, self._objects, self._owner = writer.api, writer.objects, writer.owner
        self._credentials, self._requires_tls = credentials, requires_tls
        self.on_change: Callable[[], None] = lambda: None
        """Is called when `observe` has something new."""
        self._spec: ClusterSpec | None = None
        self._entries: tuple[EntryRecord, ...] = ()
        self._is_standby = False
        self._tenants: tuple[Tenant, ...] | None = None
        self._known: dict[str, _Known] = {}
        self._due = asyncio.Event()

    @property
    def passwords(self) -> dict[str, str]:
        """The passwords of the Databases in `observe`, or newer ones, by `label`."""
        return {name: known.stored.password for name, known in self._known.items()}

    def observe(self, spec: ClusterSpec, status: ClusterStatus | None) -> tuple[Tenant, ...] | None:
        """Returns `Observed.tenants` as of the last pass, and starts another if the lakebase has changed."""
        if self._owner.host:
            return None
        entries = (status.entries if status is not None else None) or ()
        is_standby = status is not None and status.phase == STANDBY_PHASE
        if self.task is not None and (spec, entries, is_standby) != (self._spec, self._entries, self._is_standby):
            self._due.set()
        self._spec, self._entries, self._is_standby = spec, entries, is_standby
        if self.task is None and not self._databases():
            return () if self._are_listed(spec) else None
        if not self.is_busy:
            self.changed()
        return self._tenants

    def changed(self) -> None:
        """Starts a pass, because a Database or its Secret has changed."""
        self._due.set()
        if self._spec is not None and not self.is_busy:
            if self.task is not None:
                _log.error("the work on Databases crashed, and restarts", exc_info=self.task.exception())
            self.spawn(self._run(is_restart=self.task is not None))

    async def close(self) -> None:
        """Cancels the pass, and starts no other."""
        self._spec = None
        await super().close()

    async def _run(self, *, is_restart: bool) -> None:
        await asyncio.sleep(_RETRY_SECONDS if is_restart else 0)
        while True:
            self._due.clear()
            if self._spec is not None and not self._spec.paused and self._are_listed(self._spec):
                await self._pass(self._spec)
            await asyncio.sleep(_PAUSE_SECONDS)
            await wait_until(self._due, _RETRY_SECONDS)

    def _databases(self) -> list[Object]:
        found = self._objects.of(DATABASE, self._owner.namespace, self._owner.name)
        return [it for it in found if "deletionTimestamp" not in metadata(it)]

    def _are_listed(self, spec: ClusterSpec) -> bool:
        """Until they are, a Database that is missing from the cache must not lose its login."""
        return self._objects.has_listed(DATABASE, namespaces_of(spec, self._owner.namespace))

    async def _pass(self, spec: ClusterSpec) -> None:
        oldest_first = sorted(self._databases(), key=lambda it: (metadata(it)["creationTimestamp"], _label(it)))
        databases = {_label(it): it for it in oldest_first}
        candidates, verdicts = _candidates(databases.values(), namespaces_of(spec, self._owner.namespace))
        admitted, beyond = admit(spec, candidates, {it.entry: it for it in self._entries})
        verdicts |= {name: Verdict(LIMIT_REACHED, text) for name, text in beyond.items()}
        tenants = {label(it): it for it in admitted}
        self._known = {name: known for name, known in self._known.items() if name in tenants}
        address = self._address(spec)

        async def keep_secret(database: Object) -> None:
            if address is not None and (
                problem := await self._keep_secret(database, tenants[_label(database)], address)
            ):
                verdicts[_label(database)] = Verdict("SecretUnusable", problem)

        # The longest unread first, since a namespace's time may not suffice for all.
        in_turn = sorted(tenants, key=lambda name: self._known[name].read_at if name in self._known else 0)
        await _by_namespace((databases[name] for name in in_turn), keep_secret)
        for name, known in self._known.items():
            if known.inputs == self._inputs(databases[name], address):
                tenants[name] = replace(tenants[name], version=known.stored.version)
        if (observed := tuple(tenants[name] for name in sorted(tenants))) != self._tenants:
            self._tenants = observed
            self.on_change()
        records = {it.entry: it for it in self._entries}
        for name, tenant in tenants.items():
            verdict = _ON_STANDBY if self._is_standby else _verdict(databases[name], tenant, records.get(name))
            if verdict is not None:
                verdicts.setdefault(name, verdict)
        await _by_namespace(
            (databases[name] for name in verdicts),
            lambda it: report(self._api, self._objects, it, verdicts[_label(it)]),
        )

    def _address(self, spec: ClusterSpec) -> Address | None:
        """Returns None while the lakebase has no certificate authority."""
        if (files := self._credentials()) is None:
            return None
        name, domain = self._owner.name, f"{self._owner.namespace}.svc"
        pooler = f"{naming.pooler_service(name)}.{domain}" if spec.pooler is not None else ""
        return Address(f"{naming.read_write(name)}.{domain}", pooler, files.authority.read_text(), self._requires_tls())

    def _inputs(self, database: Object, address: Address | None) -> tuple[object, ...]:
        meta = metadata(database)
        secret = self._objects.get("Secret", str(meta["namespace"]), secret_name(database))
        return meta["uid"], meta["generation"], address, secret and metadata(secret)["resourceVersion"]

    async def _keep_secret(self, database: Object, tenant: Tenant, address: Address) -> str:
        """Checks the Secret if anything has changed; returns what a person must mend. Raises: ApiFailed."""
        name = label(tenant)
        known, now = self._known.get(name), time.monotonic()
        is_unchanged = known is not None and known.inputs == self._inputs(database, address)
        last = known.stored if known is not None and is_unchanged else None
        if known is not None and last is not None and not (last.is_supplied and now - known.read_at >= _RETRY_SECONDS):
            return ""
        try:
            stored = await ensure_secret(self._api, self._objects, database, tenant.name, address, last)
        except NoPassword as error:
            return str(error)
        except ApiFailed as error:
            if not error.is_refusal:
                raise
            return f"Secret {secret_name(database)} cannot be written: {error}"
        # The version that was read, not the cached one: the watch may have delivered a later change meanwhile.
        inputs, is_watched = self._inputs(database, address), not stored.is_supplied or stored.source_version
        self._known[name] = _Known(stored, (*inputs[:-1], stored.version) if is_watched else inputs, now)
        return ""


async def report_strays(
    api: Api, objects: Objects, watched: Collection[str], is_reconciled: Callable[[tuple[str, str]], bool]
) -> None:
    """Tells the Databases whose lakebase this operator does not have. watched: its namespaces; empty for all."""

    async def tell(database: Object) -> None:
        namespace, cluster = lakebase_of(database)
        # A new operator may have listed the Databases before the lakebases.
        if (watched and namespace not in watched) or await api.get(LAKEBASE, namespace, cluster) is None:
            await report(api, objects, database, without_lakebase(database))

    strays = (it for it in objects.all(DATABASE) if not is_reconciled(lakebase_of(it)))
    await _by_namespace((it for it in strays if with_verdict(it, without_lakebase(it))), tell)


def _label(database: Object) -> str:
    return label(Tenant(str(metadata(database)["namespace"]), str(metadata(database)["name"]), ""))


def _candidates(databases: Iterable[Object], allowed: Collection[str]) -> tuple[list[Tenant], dict[str, Verdict]]:
    """Returns the valid Databases of the allowed namespaces, and by `label` the verdicts on all others."""
    candidates, verdicts = list[Tenant](), dict[str, Verdict]()
    for found in databases:
        namespace, name = str(metadata(found)["namespace"]), str(metadata(found)["name"])
        if namespace not in allowed:
            verdicts[_label(found)] = without_lakebase(found)
            continue
        written = {
            "apiVersion": found["apiVersion"],
            "kind": DATABASE,
            "metadata": {"name": name},
            "spec": found["spec"],
        }
        try:
            candidates.append(Tenant(namespace, name, parse_database(written, is_checked=True).name))
        except ManifestError as error:
            verdicts[_label(found)] = Verdict("ManifestRefused", "; ".join(error.problems))
    return candidates, verdicts


def _verdict(database: Object, tenant: Tenant, record: EntryRecord | None) -> Verdict | None:
    """Returns what the lakebase's status says of a Database; None if the Database's own status still holds."""
    if tenant.version and record is not None and is_answered(tenant, record):
        if reason := refusal_of(record):
            return Verdict(reason, record.problem.removeprefix(f"{reason}: "))
        if record.problem:
            return Verdict("StatementFailed", record.problem)
        return Verdict(READY, f"the login is in Secret {secret_name(database)}", tenant.version)
    # The login works while the operator starts, or applies it again after a lost status.
    applied = cast("str", status_of(database).get("secretVersion", ""))
    is_current = status_of(database).get("observedGeneration") == metadata(database)["generation"]
    return None if applied and is_current and tenant.version in ("", applied) else Verdict("Pending", _PENDING)


async def _by_namespace(databases: Iterable[Object], work: Callable[[Object], Awaitable[None]]) -> None:
    """Works on each Database, so that a slow namespace takes little time from the others. The next pass repeats what fails."""
    groups: dict[object, list[Object]] = {}
    for database in databases:
        groups.setdefault(metadata(database)["namespace"], []).append(database)
    turns = asyncio.Semaphore(_NAMESPACES_MAX)

    async def attempt(database: Object) -> None:
        try:
            await work(database)
        except ApiFailed as error:
            _log.log(logging.DEBUG if error.is_conflict else logging.INFO, "%s: %s", _label(database), error)

    async def serve(namespace: object, group: list[Object]) -> None:
        try:
            async with turns, asyncio.timeout(_NAMESPACE_SECONDS):
                for database in group:
                    await attempt(database)
        except TimeoutError:
            _log.info("some Databases of the namespace %s wait: the API server is slow, or they are many", namespace)

    await asyncio.gather(*(serve(*pair) for pair in groups.items()))
