"""Writes the status of each member's resource, for `kubectl get`. Runs in the background; no round waits for it.

A changed WAL position alone causes no write, so an idle lakebase writes nothing.
"""

import logging
from collections.abc import Callable

from lakebase_operator import naming
from lakebase_operator.api.members import MemberStatus
from lakebase_operator.plan.core.quorum import STORAGE_WAKING_MS_MAX
from lakebase_operator.plan.model import Event, Observed
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import Objects, labels, metadata
from lakebase_operator.resources.kubernetes.member import KIND_OF
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.site import Role
from lakebase_operator.tasks import Background
from lakebase_operator.view_model import ASLEEP, Member, from_observed

_log = logging.getLogger("lakebase.operator")

RUNS = "runs"
_WELL = (RUNS, ASLEEP)
_SILENT_MS = 5_000
"""A member is shown as silent only after this long: one or two unanswered calls mean little."""
_LAG_BYTES_MIN = 16 << 20
_LAG_STEP = 4
"""Lag is shown in buckets that grow by this factor, because the exact value changes constantly."""
_MESSAGE_CHARACTERS = 300

Record = Callable[[Event, Object], None]


class MemberStatusWriter(Background):
    """Writes the member statuses of one lakebase."""

    def __init__(self, api: Api, objects: Objects, namespace: str, record: Record) -> None:
        """record: records an event about a member's resource."""
        self._api = api
        self._objects = objects
        self._namespace = namespace
        self._record = record
        self._observed: Observed | None = None
        self._last_error = ""

    def tell(self, observed: Observed) -> None:
        """Starts writing the statuses that changed. While an earlier write is running, leaves the work to a later call.

        Called several times a second; returns at once for an observation that it has already compared.
        """
        if observed is self._observed or self.is_busy:
            return
        self._observed = observed
        due: list[tuple[Object, MemberStatus]] = []
        for member in from_observed(observed).members:
            kind = KIND_OF.get(member.kind)
            document = self._objects.get(kind, self._namespace, member.name) if kind else None
            if document is None:
                continue
            current = MemberStatus.model_validate(document.get("status") or {})
            found = report(observed, member, current)
            if found != current or self._lacks_label(member.name, found.role):
                due.append((document, found))
        if due:
            self.spawn(self._write(due))

    async def _write(self, due: list[tuple[Object, MemberStatus]]) -> None:
        try:
            for document, found in due:
                await self._write_one(document, found)
            self._last_error = ""
        except ApiFailed as error:
            # A conflict resolves itself once the watch delivers the newer version. Other errors affect only `kubectl get`.
            if not error.is_conflict and str(error) != self._last_error:
                self._last_error = str(error)
                _log.warning("cannot update the status of member resources: %s", error)

    async def _write_one(self, document: Object, found: MemberStatus) -> None:
        current = MemberStatus.model_validate(document.get("status") or {})
        name = str(metadata(document)["name"])
        if found != current:
            if not found.since:
                now = self._api.now().isoformat(timespec="seconds").replace("+00:00", "Z")
                found = found.model_copy(update={"since": now})
            status = {key: value for key, value in found.model_dump(by_alias=True).items() if value}
            # Items of a list response lack `apiVersion`.
            version = f"{naming.API_GROUP}/{naming.API_VERSION}"
            self._objects.put(await self._api.replace({**document, "apiVersion": version, "status": status}, "status"))
        if current.state and (current.state in _WELL) != (found.state in _WELL):
            why = f": {found.message}" if found.message else ""
            where = f" on {found.node}" if found.node else ""
            reason = "MemberRuns" if found.state in _WELL else "MemberTrouble"
            self._record(Event(reason, f"{name}{where} {found.state}{why}", warning=found.state not in _WELL), document)
        if self._lacks_label(name, found.role):
            changes: Object = {"metadata": {"labels": {naming.LABEL_POSTGRES: found.role}}}
            self._objects.put(await self._api.merge("Pod", self._namespace, name, changes))

    def _lacks_label(self, name: str, role: str) -> bool:
        pod = self._objects.get("Pod", self._namespace, name)
        return role != "" and pod is not None and labels(pod).get(naming.LABEL_POSTGRES) != role


def report(observed: Observed, member: Member, current: MemberStatus) -> MemberStatus:
    """Returns a member's new status, or the current status object itself if no change is worth a write.

    `since` is left empty if the state has changed.
    """
    state, message = _state(observed, member, current)
    role = current.role
    if member.kind is Role.COMPUTE and member.role in ("primary", "replica", "spare"):
        # During a failover the roles read "old primary" and "new primary", and the pods keep their labels.
        role = member.role
    found = MemberStatus(
        role=role,
        state=state,
        since=current.since if state == current.state else "",
        node=observed.members[member.name].machine or current.node,
        position=member.lsn,
        lag=_lag(member.lag_bytes or 0, current.lag) if state == RUNS else "",
        # Keep the first message for a state: later ones differ only in times and numbers.
        message=current.message if state == current.state and message and current.message else message,
    )
    return current if found.model_copy(update={"position": current.position}) == current else found


def _state(observed: Observed, member: Member, current: MemberStatus) -> tuple[str, str]:
    """Returns a member's state, and a message if it is unhealthy."""
    note = member.note[:_MESSAGE_CHARACTERS]
    if observed.members[member.name].lost:
        return "missing", observed.members[member.name].exit or "its node does not answer"
    if member.end:
        return "ended", note or member.end[:_MESSAGE_CHARACTERS]
    last = {**observed.safekeepers, **observed.page_servers, **observed.computes}.get(member.name)
    if last is not None and last.silent_ms >= (STORAGE_WAKING_MS_MAX if current.state == ASLEEP else _SILENT_MS):
        why = f" ({last.problem.value})" if last.problem is not CallProblem.NONE else ""
        return "silent", note or f"no answer to the operator{why}"
    if member.silence:
        return (current.state, current.message) if current.state else ("starts", note)
    # A page server that joins or leaves is healthy. Any other state than RUNS would be posted as a warning.
    return RUNS if member.state in ("running", "ready", "serves", "joins", "leaves") else member.state, note


def _lag(count: int, current: str) -> str:
    """Returns the largest bucket that the lag has reached. The shown bucket stays until the lag drops below half of it."""
    steps = [_LAG_BYTES_MIN * _LAG_STEP**power for power in range(8)]
    reached = [step for step in steps if count >= step]
    known = next((step for step in steps if _size(step) == current), 0)
    if known and known // 2 <= count < known * _LAG_STEP:
        return current
    return _size(reached[-1]) if reached else ""


def _size(count: int) -> str:
    return f"{count >> 30} GiB" if count >> 30 else f"{count >> 20} MiB"
