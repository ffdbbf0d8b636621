"""Elects the leader among the operator's replicas, by a Lease that the leader renews.

Safety does not rest on it: two leaders at once only cause each other conflicts of versions and terms
(`docs/internals/control-plane.md`). So each replica measures time with its own monotonic clock.

A standby takes the lease when it has run out, or earlier when two signals say that the leader is gone: a renewal is overdue, and
the leader's pod accepts no connection. The node that was lost may have had a primary, too, whose failover waits for a leader.

The official client's election is not used: there, one unanswered request keeps a leader for minutes, a change of the wall clock
ends or prolongs a lease, and a leader that stops in order does not release its lease.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable
from datetime import UTC, datetime
from typing import cast

from lakebase_operator import naming
from lakebase_operator.addresses import split_address
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object, new_object

_log = logging.getLogger("lakebase.operator")

NAME = naming.MANAGER
DURATION_SECONDS = 8
"""How long a leader that still accepts connections may go without a renewal: it may be busy, or wait for the API server."""
RENEW_SECONDS = 1.0
# Less than the duration, so that a leader that cannot renew stops before its lease runs out.
_GIVE_UP_SECONDS = 7.0
# Pause after a failed renewal.
_RETRY_SECONDS = 0.2
# How often a standby reads the lease.
_READ_SECONDS = 0.5
# A renewal counts as overdue when the lease has not changed for this long.
_OVERDUE_SECONDS = 1.25
# The leader's kernel accepts a connection however busy the process is. TCP repeats a lost first packet after one second.
_CONNECT_SECONDS = 1.2
# On the lease: `HOST:PORT` where its holder listens.
_ADDRESS = f"{naming.API_GROUP}/holder-address"


class LeadershipLost(Exception):
    """Another replica holds the lease, or it could not be renewed in time."""


class Lease:
    """The lease of the operator in one namespace."""

    def __init__(self, api: Api, namespace: str, identity: str, address: str = "") -> None:
        """address: `HOST:PORT` where this replica accepts connections; if empty, standbys wait until its lease runs out."""
        self._api = api
        self._namespace = namespace
        self._identity = identity
        self._address = address
        self.holder = ""
        """The identity of the leader, as last read."""
        # The version of another replica's lease, and when it was first read.
        self._seen = ("", 0.0)
        # The last holder and address that accepted a connection from this replica.
        self._reached = ("", "")
        # The lease as this replica last wrote it.
        self._written: Object | None = None

    async def acquire(self) -> None:
        """Returns when this replica leads."""
        _log.info("waits for the lease %s/%s", self._namespace, NAME)
        self.holder = ""
        while True:
            try:
                if await self._try():
                    _log.info("leads, as %s", self._identity)
                    return
            except (ApiFailed, TimeoutError) as error:
                _log.warning("lease: %s", _text(error))
            await asyncio.sleep(_READ_SECONDS)

    async def keep(self) -> None:
        """Renews the lease until that fails for too long. Raises: LeadershipLost."""
        renewed_at, pause = time.monotonic(), RENEW_SECONDS
        while True:
            await asyncio.sleep(pause)
            began_at = time.monotonic()
            left = renewed_at + _GIVE_UP_SECONDS - began_at
            try:
                # No time is left if this process was frozen. One attempt then tells whether another replica has taken over.
                async with asyncio.timeout(left if left > 0 else _GIVE_UP_SECONDS / 2):
                    # The first write also conflicts if a person has edited the lease: the second attempt reads it again.
                    if not await self._try() and not await self._try():
                        raise LeadershipLost("another replica has taken the lease")
                renewed_at, pause = began_at, RENEW_SECONDS
            except (ApiFailed, TimeoutError) as error:
                pause = _RETRY_SECONDS
                if time.monotonic() + pause >= renewed_at + _GIVE_UP_SECONDS:
                    raise LeadershipLost(f"the lease cannot be renewed: {_text(error)}") from error

    async def release(self) -> None:
        """Lets a standby take over at once. Raises: ApiFailed."""
        try:
            await self._clear_holder()
        except ApiFailed as error:
            if not error.is_conflict:
                raise
            # The last renewal was cancelled here, but may still have reached the API server.
            await self._clear_holder()

    async def _clear_holder(self) -> None:
        found = await self._api.get("Lease", self._namespace, NAME)
        if found is not None and cast("Object", found["spec"]).get("holderIdentity") == self._identity:
            await self._api.replace({**found, "spec": {**cast("Object", found["spec"]), "holderIdentity": ""}})

    async def _try(self) -> bool:
        """Takes or renews the lease; returns whether this replica holds it."""
        # A renewal starts from the last write, not from a read: a slow API server then has only one request to answer in time.
        found, self._written = self._written or await _soon(self._api.get("Lease", self._namespace, NAME)), None
        now = datetime.now(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
        spec: Object = {"holderIdentity": self._identity, "leaseDurationSeconds": DURATION_SECONDS, "renewTime": now}
        if found is None:
            meta: Object = {"name": NAME, "namespace": self._namespace, "annotations": {_ADDRESS: self._address}}
            document = new_object("Lease", meta)
            return await self._write(self._api.create({**document, "spec": {**spec, "acquireTime": now}}))
        known, meta = cast("Object", found["spec"]), metadata(found)
        annotations = cast("dict[str, str]", meta.get("annotations") or {})
        holder = self.holder = str(known.get("holderIdentity") or "")
        if holder != self._identity:
            if holder and not await self._is_gone(holder, str(meta["resourceVersion"]), annotations.get(_ADDRESS, "")):
                return False
            changes = int(str(known.get("leaseTransitions") or 0)) + 1
            spec |= {"acquireTime": now, "leaseTransitions": changes}
        meta = {**meta, "annotations": {**annotations, _ADDRESS: self._address}}
        # The write names the version that was read, so it conflicts if the holder has renewed the lease meanwhile.
        return await self._write(self._api.replace({**found, "metadata": meta, "spec": {**known, **spec}}))

    async def _is_gone(self, holder: str, version: str, address: str) -> bool:
        """Whether another replica has lost its lease, which was just read with this version."""
        if version != self._seen[0]:
            self._seen = (version, time.monotonic())
            if self._reached != (holder, address) and await _accepts(address):
                self._reached = (holder, address)
            return False
        unchanged_seconds = time.monotonic() - self._seen[1]
        if unchanged_seconds >= DURATION_SECONDS:
            return True
        # A failed connection says nothing unless an earlier one has succeeded: a network policy may keep the replicas apart.
        if self._reached != (holder, address) or unchanged_seconds < _OVERDUE_SECONDS or await _accepts(address):
            return False
        _log.info("the leader %s neither renews its lease nor accepts connections", holder)
        return True

    async def _write(self, write: Awaitable[Object]) -> bool:
        try:
            self._written = await _soon(write)
        except ApiFailed as error:
            if error.is_conflict:
                return False
            raise
        self.holder = self._identity
        return True


async def _accepts(address: str) -> bool:
    """Whether a TCP connection to `HOST:PORT` succeeds."""
    host, port = split_address(address)
    if not host or not port.isdecimal():
        return False
    try:
        async with asyncio.timeout(_CONNECT_SECONDS):
            _, writer = await asyncio.open_connection(host, int(port))
    except OSError, OverflowError:
        return False
    writer.close()
    return True


async def _soon(request: Awaitable[Object | None]) -> Object | None:
    """Returns the answer. Raises: ApiFailed; TimeoutError after half of a renewal's time, which leaves room for a retry."""
    async with asyncio.timeout(_GIVE_UP_SECONDS / 2):
        return await request


def _text(error: Exception) -> str:
    return str(error) or "no answer"
