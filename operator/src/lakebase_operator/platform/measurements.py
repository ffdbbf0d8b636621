"""Reads the figures of a summary from the members' metrics, which neither wakes a lakebase nor counts as its use.

A member that does not answer in time costs only its own figures; the summary leaves out what is unknown.
"""

import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.platform import CallFailed
from lakebase_operator.summary.situation import Measured
from lakebase_operator.user_messages import CommandFailed

Read = Callable[[str, str], str]
"""Returns what a member's metrics port answers for a path. Raises: CommandFailed, CallFailed."""

WAIT_SECONDS = 3.0
"""How long the members have for their answers, all together."""

_OWN, _POSTGRES = "/metrics", "/metrics/postgres"
_REUSE_SECONDS = 10.0
"""`--watch` and the page draw twice a second, and each measurement runs the queries for PostgreSQL's metrics."""
_FORGET_SECONDS = 30.0
_DATABASES_MAX = 100
"""The agent reports no more databases, so the sum of this many may be too low."""


def measure(status: ClusterStatus, host: ClusterStatus | None, read: Read, *, replicas: bool = False) -> Measured:
    """Asks the members side by side. host: the lakebase of a branch; replicas: whether to ask them for their lag."""
    storage = host or status
    safekeepers = [] if storage.is_without_safekeepers else [grant.name for grant in storage.safekeepers]
    serves = bool(status.primary) and status.failover is None and not status.is_asleep
    others = [
        it.name for it in status.computes if serves and replicas and it.name not in (status.primary, *status.spares)
    ]
    shippers = [status.stream.shipper] if serves and status.stream and status.stream.shipper else []
    asked = {
        **dict.fromkeys((*safekeepers, *others, *shippers), _OWN),
        **({status.primary: _POSTGRES} if serves else {}),
    }
    answers = _answers(asked, read)
    postgres = answers.get(status.primary, "")
    sizes = list(_samples(postgres, "pg_database_size_bytes", "datname"))
    sessions = [count for _, count in _samples(postgres, "pg_stat_activity_count")]

    def of_each(members: list[str], metric: str, factor: int = 1) -> dict[str, int]:
        return {name: int(it * factor) for name in members for _, it in _samples(answers.get(name, ""), metric)}

    return Measured(
        version=next((it.removesuffix(".0") for it, _ in _samples(postgres, "pg_static", "short_version")), ""),
        size_bytes=int(sum(size for name, size in sizes if name not in ("template0", "template1")))
        if 0 < len(sizes) < _DATABASES_MAX
        else None,
        connections=int(sum(sessions)) if sessions else None,
        # `login` fails whenever PostgreSQL stops or starts, which the conditions report.
        failed_queries=tuple(
            name for name, it in _samples(postgres, "pg_exporter_query_failed", "query") if it and name != "login"
        ),
        lag_ms=of_each(others if status.replicas == len(others) else [], "lakebase_compute_replay_lag_seconds", 1000)
        | of_each(shippers, "lakebase_shipper_lag_seconds", 1000),
        # The gauge is 0 until a safekeeper has first looked at its disk.
        free_bytes={name: it for name, it in of_each(safekeepers, "lakebase_safekeeper_disk_free_bytes").items() if it},
    )


def read_port(host: str, port: int, path: str) -> str:
    """Returns what a metrics port answers. Raises: CommandFailed."""
    try:
        with closing(HTTPConnection(host, port, timeout=WAIT_SECONDS)) as connection:
            connection.request("GET", path)
            answer = connection.getresponse()
            if answer.status != HTTPStatus.OK:
                raise CommandFailed(f"port {port}: {answer.status} {answer.reason}")
            return answer.read().decode(errors="replace")
    except (OSError, HTTPException) as error:
        raise CommandFailed(f"port {port}: {error}") from error


class Measurements:
    """The last measurement of each lakebase that somebody looks at, renewed in the background. Safe in any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._begun: dict[object, float] = {}
        self._found: dict[object, Measured] = {}

    def latest(self, name: str, status: ClusterStatus, take: Callable[[], Measured], *, wait: bool = False) -> Measured:
        """Returns the last figures of the present primary, and renews old ones. wait: for a measurement that is due."""
        key, now = (name, status.primary, status.term, status.phase), time.monotonic()
        with self._lock:
            self._begun = {known: at for known, at in self._begun.items() if now - at < _FORGET_SECONDS}
            self._found = {known: it for known, it in self._found.items() if known in self._begun}
            is_due = key not in self._begun or now - self._begun[key] >= _REUSE_SECONDS
            if is_due:
                self._begun[key] = now

        def renew() -> None:
            found = take()
            with self._lock:
                self._found[key] = found

        if is_due and wait:
            renew()
        elif is_due:
            threading.Thread(target=renew, daemon=True).start()
        return self._found.get(key, Measured())


def _answers(paths: dict[str, str], read: Read) -> dict[str, str]:
    answers: dict[str, str] = {}

    def ask(member: str) -> None:
        try:
            answers[member] = read(member, paths[member])
        except CommandFailed, CallFailed:
            # The conditions report a silent member, and a user of Kubernetes may lack the right to ask.
            answers[member] = ""

    # Daemons, so that a member that answers byte by byte does not hold up the end of the command.
    threads = [threading.Thread(target=ask, args=(member,), daemon=True) for member in paths]
    deadline = time.monotonic() + WAIT_SECONDS
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
    return dict(answers)


def _samples(text: str, metric: str, label: str = "") -> Iterator[tuple[str, float]]:
    """Yields each sample of a metric in Prometheus' text format, with the value of one of its labels."""
    for labels, value in re.findall(rf"^{metric}(\{{.*\}})? ([0-9.e+-]+)$", text, re.MULTILINE):
        found: dict[str, str] = dict(re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', labels))
        yield found.get(label, ""), float(value)
