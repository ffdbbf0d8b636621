"""The local proxy: a `Proxy` (`proxy/proxy.py`) that serves the endpoints on one machine, and takes its route from a file.

The operator writes the targets to `targets.json`, and the local proxy confirms them in `forwarded.json`. It copies no bytes: each
connection is handed over to a PostgreSQL. The local proxy keeps only a descriptor, to reset the connection, and a control
connection that closes when the session ends.
"""

import asyncio
import json
import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from lakebase_operator.api.proxy import WAKING, Route, Target
from lakebase_operator.command_lines import Commands
from lakebase_operator.platform.local.files import publish, read_as, write_durably
from lakebase_operator.platform.local.wake import wake
from lakebase_operator.platform.local.waking import wait_for, waking
from lakebase_operator.proxy.handover import Offer
from lakebase_operator.proxy.proxy import Port, Proxy

_log = logging.getLogger("lakebase.local_proxy")

# How often the targets file is reread without a wake-up; less often during sleep, which may be that of 200 branches.
_POLL_SECONDS = 1.0
_ASLEEP_POLL_SECONDS = 30.0
# How long a client waits for a target. A wake starts more processes than a failover, and its first client may have no retry.
_WAIT_SECONDS = 10.0
_WAKE_SECONDS = 30.0
# After this long without a client, the operator is told that it may look less often (`plan/pace.py`).
_UNUSED_SECONDS = 30.0


@dataclass(frozen=True)
class Targets:
    """The targets of each port."""

    # Incremented at each change, so that the operator can see when the local proxy has applied it.
    version: int = 0
    read_write: list[Target] = field(default_factory=list[Target])
    read_only: list[Target] = field(default_factory=list[Target])
    # The lakebase is fenced, so read-write clients are refused instead of waiting for a primary.
    is_fenced: bool = False
    # These three are as in `Route`.
    is_asleep: bool = False
    why: str = ""
    draining: list[str] = field(default_factory=list[str])
    # Only in the local proxy's confirmation: clients that have begun to log in at a port without a target.
    waiting: int = field(default=0, compare=False)
    # Likewise: no client has been connected for `_UNUSED_SECONDS`.
    is_unused: bool = field(default=False, compare=False)

    def of(self, port: Port) -> list[Target]:
        """Returns the targets of `port`."""
        return self.read_write if port is Port.READ_WRITE else self.read_only


class TargetFiles:
    """The files through which the operator sets the targets and the local proxy confirms them."""

    def __init__(self, root: Path, listener: Path) -> None:
        """root: an existing directory; listener: the named pipe that the local proxy wakes after a change."""
        self._targets = root / "targets.json"
        self._forwarded = root / "forwarded.json"
        self.wake = root / "forwarder.wake"
        self._listener = listener

    def set(
        self,
        read_write: list[Target],
        read_only: list[Target],
        *,
        is_fenced: bool = False,
        is_asleep: bool = False,
        why: str = "",
        draining: Sequence[str] = (),
    ) -> None:
        """Sets the targets of both ports; durable on return."""
        known = self.wanted()
        fresh = Targets(known.version + 1, read_write, read_only, is_fenced, is_asleep, why, list(draining))
        if fresh == replace(known, version=fresh.version):
            return
        write_durably(self._targets, json.dumps(asdict(fresh), indent=1))
        wake(self.wake)

    def wanted(self) -> Targets:
        """Returns the targets that were set last; initially there are none.

        Raises: ValueError where the file is damaged.
        """
        return read_as(self._targets, Targets) or Targets()

    def forwarded(self) -> Targets | None:
        """Returns the targets that the local proxy has applied; None if it has never run.

        Raises: ValueError where the file is damaged.
        """
        return read_as(self._forwarded, Targets)

    def report(self, targets: Targets, *, wakes: bool = True) -> None:
        """Publishes the targets that the local proxy has applied."""
        publish(self._forwarded, asdict(targets))
        if wakes:
            wake(self._listener)


class LocalProxy(Proxy):
    """The proxy of a lakebase or a branch on this machine."""

    def __init__(
        self,
        files: TargetFiles,
        cluster: str,
        host: str,
        ports: dict[Port, int],
        kind: str = "lakebase",
        *,
        command: Commands,
        refusal: Callable[[], str] = lambda: "",
    ) -> None:
        """cluster and kind: what messages call the database, as in `branch pr-1`.

        refusal: returns a reason for a port without targets that the targets do not tell, or nothing.
        """
        self._changed = asyncio.Event()
        super().__init__(f"{kind} {cluster}", Offer, _WAIT_SECONDS, self._changed.set)
        self._files = files
        self._command = command
        self._refusal = refusal
        self._host = host
        self._ports = ports
        self._targets = Targets()
        self._reported: Targets | None = None
        self._has_clients = False

    async def run(self) -> None:
        """Forwards until it is cancelled. Established sessions outlive the local proxy.

        Raises: OSError if a port cannot be bound.
        """
        try:
            with waking(self._files.wake, self._changed.set):
                for port, number in self._ports.items():
                    self.listen(port, self._host, number)
                while True:
                    self._reload_targets()
                    self._report()
                    is_quiet = self._targets.is_asleep and not self.waiting
                    await wait_for(self._changed, _ASLEEP_POLL_SECONDS if is_quiet else _POLL_SECONDS)
        finally:
            self.close()

    def reason(self, port: Port) -> str:
        """Adds the commands that help on this machine."""
        targets = self._targets.of(port)
        is_fenced = self._targets.is_fenced and port is Port.READ_WRITE
        if (is_fenced or not targets) and (refusal := self._refusal()):
            return f"{self._title} {self._command.fill(refusal)}"
        if is_fenced:
            return f"{self._title} is fenced: `{self._command('fence --release')}` ends that"
        if targets and not any(target.socket and Path(target.socket).parent.exists() for target in targets):
            names = ", ".join(target.member for target in targets)
            return f"{names} of {self._title} is of an earlier release: " + self._command.fill("`{down}`, then `{up}`")
        return super().reason(port)

    def _reload_targets(self) -> None:
        try:
            wanted = self._files.wanted()
        except ValueError as error:
            _log.error("%s", error)
            return
        if wanted.why.startswith(WAKING):
            self._wait_seconds = _WAKE_SECONDS
        elif not (self._waiting or self._offered):
            # Not before the clients of a wake are served: a busy primary may miss the first offer.
            self._wait_seconds = _WAIT_SECONDS
        if wanted != self._targets:
            self._targets = wanted
            primary = next(iter(wanted.read_write), None)
            read_only, draining = tuple(wanted.read_only), tuple(wanted.draining)
            self.route(Route(primary, read_only, wanted.is_fenced, wanted.is_asleep, wanted.why, draining))

    def _report(self) -> None:
        # A connection that is seen only once may be the operator's probe.
        had_clients, self._has_clients = self._has_clients, self.connections > 0
        is_used = self.waiting > 0 or (had_clients and self._has_clients)
        is_unused = not is_used and time.monotonic() - self.left_at >= _UNUSED_SECONDS
        known, fresh = self._reported, replace(self._targets, waiting=self.waiting, is_unused=is_unused)
        if known is None or known != fresh:
            self._files.report(fresh)
        elif (known.waiting, known.is_unused) != (fresh.waiting, fresh.is_unused):
            try:
                self._files.report(fresh, wakes=0 in (known.waiting, fresh.waiting))
            except OSError as error:
                # A full disk must not close the ports. The next poll tries again.
                _log.error("%s", error)
                return
        self._reported = fresh
