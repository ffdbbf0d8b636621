"""The proxies of a lakebase's branches, within the process of its own proxy. Ports tell them apart, so no TLS is read.

The operator opens one by setting its route, and points the branch's Services at the ports that it got.
"""

import asyncio
import logging
import ssl
from collections import deque
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

from pydantic import TypeAdapter

from lakebase_operator.api.proxy import BRANCH_PORTS, BranchRoute, ProxyReport
from lakebase_operator.proxy.proxy import OpenPassage, Port, Proxy
from lakebase_operator.tasks import wait_until

_log = logging.getLogger("lakebase.proxy")

_PAIRS = len(BRANCH_PORTS) // 2
_FREED_MAX = 100
"""The ports of this many deleted branches are not given out: nodes may still send their clients there."""
_SAVED = TypeAdapter(dict[str, tuple[int, BranchRoute]])
"""First port and route by UUID, which let a restarted container serve without the operator."""


@dataclass
class _Branch:
    proxy: Proxy
    port: int
    routed: BranchRoute


class BranchProxies:
    """A proxy for each branch that the operator has named, by the branch's UUID."""

    def __init__(self, first: tuple[str, int], file: Path, open_passage: OpenPassage, wait_seconds: float) -> None:
        """first: the host, and the first of the ports; file: where ports and routes are saved."""
        self._host, self._first_port = first
        self._file = file
        self._open_passage = open_passage
        self._wait_seconds = wait_seconds
        self._branches: dict[str, _Branch] = {}
        self._freed = deque[int](maxlen=_FREED_MAX)
        self._client_waits = asyncio.Event()
        self._tls: ssl.SSLContext | None = None

    @property
    def uuids(self) -> tuple[str, ...]:
        """The branches that have ports."""
        return tuple(self._branches)

    @property
    def clients(self) -> int:
        """The clients of all branches, waiting or connected."""
        return sum(it.proxy.waiting + it.proxy.connections for it in self._branches.values())

    @property
    def is_used(self) -> bool:
        """Whether a branch sleeps, or has a client here."""
        return self.clients > 0 or any(it.routed.route.is_asleep for it in self._branches.values())

    def use_tls(self, context: ssl.SSLContext) -> None:
        """Sets the certificate with which clients are told why they are refused."""
        self._tls = context
        for branch in self._branches.values():
            branch.proxy.tls = context

    def report(self, uuid: str) -> ProxyReport:
        """Returns the state of one branch; an empty one if it has no ports."""
        found = self._branches.get(uuid)
        if found is None:
            return ProxyReport()
        return ProxyReport(found.routed.route, found.proxy.waiting, found.proxy.connections, port=found.port)

    async def waiting(self, seconds: float) -> tuple[str, ...]:
        """Returns the names of the branches whose clients wait, as soon as there is one, or when the time is over."""
        await wait_until(self._client_waits, seconds)
        return tuple(it.routed.name for it in self._branches.values() if it.proxy.waiting)

    def route(self, uuid: str, routed: BranchRoute) -> None:
        """Sets where a branch's clients go. Raises: OSError if it is new, and no ports can be opened."""
        found = self._branches.get(uuid) or self._open_free(uuid, routed)
        found.routed = routed
        found.proxy.route(routed.route)
        self._save()

    def remove(self, uuid: str) -> None:
        """Closes a branch's ports and connections, if it has any."""
        if (found := self._branches.pop(uuid, None)) is not None:
            found.proxy.close()
            self._freed.append(found.port)
            self._on_waiting()
            self._save()

    def restore(self) -> None:
        """Opens the ports of the container's last run."""
        try:
            if self._file.exists():
                for uuid, (port, routed) in _SAVED.validate_json(self._file.read_bytes()).items():
                    self._open(uuid, port, routed).proxy.route(routed.route)
        except (ValueError, OSError) as error:
            _log.warning("%s: branches wait for their routes from the operator: %s", self._file, error)

    def close(self) -> None:
        """Closes all ports and connections."""
        for branch in self._branches.values():
            branch.proxy.close()

    def _open_free(self, uuid: str, routed: BranchRoute) -> _Branch:
        """The search begins at a pair that the UUID gives, so the next pod, which may get this address, gives the same one."""
        problem = OSError("all ports for branches are in use")
        taken = {*self._freed, *(it.port for it in self._branches.values())}
        for step in range(_PAIRS):
            port = self._first_port + 2 * ((UUID(uuid).int + step) % _PAIRS)
            try:
                if port not in taken:
                    return self._open(uuid, port, routed)
            except OSError as error:
                # A sidecar may have the port.
                problem = error
        raise problem

    def _open(self, uuid: str, port: int, routed: BranchRoute) -> _Branch:
        proxy = Proxy(f"branch {routed.name}", self._open_passage, self._wait_seconds, self._on_waiting)
        proxy.tls = self._tls
        try:
            proxy.listen(Port.READ_WRITE, self._host, port)
            proxy.listen(Port.READ_ONLY, self._host, port + 1)
        except OSError:
            proxy.close()
            raise
        found = self._branches[uuid] = _Branch(proxy, port, routed)
        return found

    def _on_waiting(self) -> None:
        if any(it.proxy.waiting for it in self._branches.values()):
            self._client_waits.set()
        else:
            self._client_waits.clear()

    def _save(self) -> None:
        saved = {uuid: (it.port, it.routed) for uuid, it in self._branches.items()}
        try:
            new = self._file.with_suffix(".new")
            new.write_bytes(_SAVED.dump_json(saved))
            new.replace(self._file)
        except OSError as error:
            _log.warning("the routes of branches will not outlast a restart: %s", error)
