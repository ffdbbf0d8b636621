"""Names and help texts of the operator's metrics, which all begin with `lakebase_operator_`, and their server."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import product

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, MetricsHandler

from lakebase_operator.addresses import ANY_ADDRESS
from lakebase_operator.api.backup_status import BackupStatus
from lakebase_operator.api.branch_status import BranchState, RestoreKind
from lakebase_operator.api.migration_status import MigrationStatus
from lakebase_operator.api.status import ClusterStatus, FailoverCause
from lakebase_operator.api.stream import StandbyStatus
from lakebase_operator.bounded_server import IDLE_SECONDS, BoundedServer
from lakebase_operator.plan.model import Observed, Outcome, Plan, Result, Step
from lakebase_operator.plan.reports import ComputeRole

_PREFIX = "lakebase_operator"
# A round takes milliseconds; more than a second means that a member or the API server does not answer.
_ROUND_BUCKETS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
_STEP_BUCKETS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0)
_WRITES = ("POST", "PUT", "PATCH", "DELETE")
"""HTTP methods that count as writes, as in the API server's own metrics."""
_GLANCES = {True: "same", False: "different"}
_RESTORED = {True: "done", False: "failed"}
_NO_BACKUPS = BackupStatus(url="")


class _ByLabel:
    """A gauge with one label. Drops a series that has no value any more, such as the lag of a promoted replica."""

    def __init__(self, gauge: Gauge) -> None:
        self._gauge = gauge
        self._shown: set[str] = set()

    def show(self, values: Mapping[str, float]) -> None:
        for name in self._shown - values.keys():
            self._gauge.remove(name)
        for name, value in values.items():
            self._gauge.labels(name).set(value)
        self._shown = set(values)


class Metrics:
    """The metrics of one cluster."""

    def __init__(self, registry: CollectorRegistry) -> None:
        def gauge(name: str, text: str, *labels: str) -> Gauge:
            return Gauge(f"{_PREFIX}_{name}", text, labels, registry=registry)

        def by_member(name: str, text: str) -> _ByLabel:
            return _ByLabel(gauge(name, text, "member"))

        def histogram(name: str, text: str, buckets: Sequence[float], *labels: str) -> Histogram:
            return Histogram(f"{_PREFIX}_{name}", text, labels, registry=registry, buckets=buckets)

        def counter(name: str, text: str, **labels: Iterable[str]) -> Counter:
            """labels: with their known values. Each series is exported at 0, so that Prometheus sees its first increase."""
            found = Counter(f"{_PREFIX}_{name}", text, labels, registry=registry)
            for values in product(*labels.values()) if labels else ():
                found.labels(*values)
            return found

        self._round = histogram("round_seconds", "Time of a round: observe, plan, apply", _ROUND_BUCKETS)
        self._step = histogram("step_seconds", "Time of a step", _STEP_BUCKETS, "step")
        self._steps = counter("steps", "Steps by result", step=(), result=())
        self._glances = counter("glances", "Polls of the primary between rounds, by result", result=_GLANCES.values())
        self._unplanned = counter("unplanned_rounds", "Rounds that ended before a plan")
        self._events = counter("events", "Events by reason", reason=())
        self._writes = counter("api_writes", "Requests to write to the API server", verb=_WRITES)
        self._failovers = counter("failovers", "Finished changes of the writer", cause=FailoverCause)
        self._failover_seconds = gauge("last_failover_seconds", "Time of the last change of the writer", "phase")
        self._condition = _ByLabel(gauge("condition", "1: the condition is True; 0: False; -1: Unknown", "type"))
        self._term = gauge("term", "The highest term granted")
        self._failover = gauge("failover_under_way", "1 while the writer changes")
        self._waiting = gauge("waiting", "Number of things that the operator waits for")
        self._silent = by_member("member_silent_seconds", "Time since a member's last answer")
        self._running = by_member("member_running", "1 while the process of a member runs")
        self._commit = gauge("commit_lsn", "The highest commit_lsn that a compute reports")
        self._lag_bytes = by_member("replica_lag_bytes", "Committed WAL that a replica has not replayed")
        self._lag_seconds = by_member("replica_lag_seconds", "Replay lag of a replica")
        self._spares = gauge("spares_ready", "Spares that wait for a failover")
        self._lease = by_member("lease_remaining_seconds", "Read lease of a primary")
        self._page_lag = by_member("page_server_lag_bytes", "Committed WAL that a page server has not ingested")
        self._branches = gauge("branches", "Branches by state", "state")
        self._history = gauge("history_bytes", "Layers in object storage that only the history needs")
        self._restore = gauge("restore_under_way", "1 during a restore or an undo")
        self._restores = counter(
            "restores", "Restores and undos that have ended", kind=RestoreKind, result=_RESTORED.values()
        )
        self._backup_overdue = gauge("backup_overdue", "1 while the last backup or verification is too old", "kind")
        self._backup_failures = gauge(
            "backup_failures", "Failed backups or verifications since the last success", "kind"
        )
        self._backup_at = gauge(
            "backup_success_timestamp_seconds", "When a backup or verification last succeeded", "kind"
        )
        self._backup_seconds = gauge("backup_seconds", "Time that the last backup or verification took", "kind")
        self._backup_complete = gauge("backup_complete_timestamp_seconds", "All earlier commits are in the last backup")
        self._backup_vanished = gauge("backup_vanished_timestamp_seconds", "When backups were last found to be gone")
        self._backup_bytes = gauge("backup_bytes", "Layers that the last backup needs")
        self._borrowed = gauge("borrowed_bytes", "Layers that a restored lakebase has yet to copy from its backup")
        self._standby_lag = gauge("standby_lag_seconds", "How far a standby's stream was behind at its last look")
        self._unprotected = gauge("standby_unprotected_seconds", "Time since a promotion, until the first backup")
        self._migration_age = gauge("migration_age_seconds", "Age of the oldest migration")
        self._migration_stalled = gauge(
            "migration_stalled_seconds", "Longest time that a source's WAL has not been taken"
        )
        # The status of the previous plan; None before the first.
        self._previous: ClusterStatus | None = None

    def round(self, seconds: float) -> None:
        """Records the duration of a round."""
        self._round.observe(seconds)

    def glance(self, *, is_same: bool) -> None:
        """Counts a poll of the primary between rounds; is_same: the primary is as the last round saw it."""
        self._glances.labels(_GLANCES[is_same]).inc()

    def unplanned(self) -> None:
        """Counts a round that ended without a plan, for example because the stored status is unreadable."""
        self._unplanned.inc()

    def step(self, step: Step, outcome: Outcome, seconds: float) -> None:
        """Records the duration and result of a step."""
        name = type(step).__name__
        self._step.labels(name).observe(seconds)
        for result in Result:
            # Export each series at 0, so that Prometheus sees the first refusal as an increase.
            self._steps.labels(name, result.value)
        self._steps.labels(name, outcome.result.value).inc()

    def wrote(self, verb: str) -> None:
        """Counts a write request to the API server for this lakebase; verb: its HTTP method."""
        self._writes.labels(verb).inc()

    def event(self, reason: str) -> None:
        """Counts an event."""
        self._events.labels(reason).inc()

    def planned(self, observed: Observed, plan: Plan) -> None:
        """Updates the gauges from a round's observation and plan."""
        status = plan.status
        self._condition.show({each.type: {"True": 1, "False": 0}.get(each.status, -1) for each in status.conditions})
        self._term.set(status.term)
        self._failover.set(status.failover is not None)
        self._waiting.set(len(plan.waiting))
        self._running.show({name: member.running for name, member in observed.members.items()})
        answers = {**observed.safekeepers, **observed.page_servers, **observed.computes, **observed.proxies}.items()
        self._silent.show({name: last.silent_ms / 1000 for name, last in answers})
        # Around a restore there are computes of another state, whose positions are those of another log.
        own = {grant.name for grant in status.computes}
        computes = {
            name: last.report for name, last in observed.computes.items() if last.report is not None and name in own
        }
        replicas = {name: report for name, report in computes.items() if report.role is ComputeRole.REPLICA}
        commit = max((report.commit_lsn for report in computes.values()), default=0)
        self._commit.set(commit)
        self._lag_bytes.show({name: max(0, commit - report.replay_lsn) for name, report in replicas.items()})
        self._lag_seconds.show({name: report.replay_lag_ms / 1000 for name, report in replicas.items()})
        self._spares.set(int((status.members.spares or "0").partition("/")[0]))
        self._lease.show(
            {
                name: report.lease_remaining_ms / 1000
                for name, report in computes.items()
                if report.role is ComputeRole.PRIMARY
            }
        )
        servers = observed.page_servers
        self._page_lag.show({name: last.report.lag_bytes for name, last in servers.items() if last.report is not None})
        # A Branch lists only the children that it is making, which its lakebase lists, too.
        states = [entry.state for entry in status.branches] if observed.host is None else []
        for state in BranchState:
            self._branches.labels(state.value).set(states.count(state))
        self._history.set(status.history.size_bytes if status.history is not None else 0)
        self._restore.set(status.restore is not None)
        self._show_backups(status.backup or _NO_BACKUPS, observed.now_ms)
        self._borrowed.set(status.borrowing.bytes if status.borrowing is not None else 0)
        self._show_standby(status, observed.now_ms)
        self._show_migrations(status.migrations or (), observed.now_ms)
        if self._previous is not None:
            self._count_failover(self._previous, status)
            self._count_restore(self._previous, status)
        self._previous = status

    def _show_backups(self, backup: BackupStatus, now_ms: int) -> None:
        for kind, runs, last in (("backup", backup.backups, backup.last), ("proof", backup.proofs, backup.last_proven)):
            self._backup_overdue.labels(kind).set(0 < runs.overdue_ms <= now_ms)
            self._backup_failures.labels(kind).set(runs.failures)
            self._backup_at.labels(kind).set(last.at_ms / 1000 if last is not None else 0)
            self._backup_seconds.labels(kind).set(last.took_ms / 1000 if last is not None else 0)
        self._backup_complete.set(backup.complete_ms / 1000)
        self._backup_vanished.set(backup.vanished_ms / 1000)
        self._backup_bytes.set(backup.last.bytes if backup.last is not None else 0)

    def _show_standby(self, status: ClusterStatus, now_ms: int) -> None:
        state = status.standby or StandbyStatus(source="")
        complete_ms = state.reach.complete_ms if state.reach is not None and not state.seal else 0
        self._standby_lag.set(max(0, state.looked_ms - complete_ms) / 1000 if complete_ms else 0)
        is_unprotected = state.sealed_ms and not (status.backup and status.backup.last) and not status.sealed_by
        self._unprotected.set(max(0, now_ms - state.sealed_ms) / 1000 if is_unprotected else 0)

    def _show_migrations(self, migrations: Sequence[MigrationStatus], now_ms: int) -> None:
        self._migration_age.set(max([0, *(now_ms - it.started_ms for it in migrations)]) / 1000)
        self._migration_stalled.set(max([0, *(now_ms - it.stalled_ms for it in migrations if it.stalled_ms)]) / 1000)

    def _count_failover(self, before: ClusterStatus, status: ClusterStatus) -> None:
        """Counts a failover that is new since the previous plan. A restore brings another state's records, which are not new."""
        if not status.failovers or (before.identity is not None and before.identity != status.identity):
            return
        newest = status.failovers[0]
        if not before.failovers or before.failovers[0].to.term != newest.to.term:
            self._failovers.labels(newest.cause.value).inc()
            for phase, milliseconds in newest.milliseconds.items():
                self._failover_seconds.labels(phase).set(milliseconds / 1000)

    def _count_restore(self, before: ClusterStatus, status: ClusterStatus) -> None:
        if status.restores and status.restores[0].request not in (record.request for record in before.restores):
            self._restores.labels(status.restores[0].kind.value, _RESTORED[not status.restores[0].problem]).inc()


class MetricsServer(BoundedServer):
    """Serves the metrics on all addresses, without authentication, to Prometheus and the kubelet's probes."""

    def __init__(self, port: int, registry: CollectorRegistry) -> None:
        """port: 0 picks a free port. Raises: OSError if the port is in use."""
        super().__init__((ANY_ADDRESS, port), _Handler.factory(registry))


class _Handler(MetricsHandler):
    timeout = IDLE_SECONDS
