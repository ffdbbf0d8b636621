"""The documented metrics match the exported metrics. Dashboards and alerts rely on their names."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

from control_plane.scenes import cluster, look, ready, with_compute
from lakebase_operator.api.backup_status import BackupStatus, Runs
from lakebase_operator.api.branch_status import RestoreKind, RestoreRecord
from lakebase_operator.api.status import Condition, FailoverCause, FailoverEnd, FailoverRecord, Identity
from lakebase_operator.metrics import Metrics
from lakebase_operator.plan.model import Outcome, Result
from lakebase_operator.plan.operations.failover.step_types import Demote
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeRole
from lakebase_testing.documented_metrics import Metric, documented

CRATES = Path(__file__).parents[3] / "engine" / "crates"
ENGINE = ("compute", "pageserver", "safekeeper", "shipper")


def sources(crate: str) -> str:
    """Returns all Rust source text of a program's crates: `compute` includes `compute-cache` and its siblings."""
    return "\n".join(path.read_text() for path in sorted(CRATES.glob(f"{crate}*/src/**/*.rs")))


@pytest.mark.parametrize("crate", ENGINE)
def test_the_engine_exports_what_is_documented(crate: str) -> None:
    """The registry appends the unit and `_total` to the names in the source. A renamed metric would break dashboards."""
    text = sources(crate)

    def is_exported(metric: Metric) -> bool:
        name = metric.name.removesuffix("_total")
        stem = re.sub("_(bytes|seconds)$", "", name)
        return re.search(rf'"({name}|{stem})"', text) is not None

    of_crate = [metric for metric in documented() if metric.program == f"lakebase_{crate}"]
    assert len(of_crate) > (5 if crate == "shipper" else 20)
    assert [metric.name for metric in of_crate if not is_exported(metric)] == []


@pytest.mark.parametrize("crate", ENGINE)
def test_what_the_engine_exports_is_documented(crate: str) -> None:
    """Users need to know what each metric measures."""
    known = {metric.name for metric in documented() if metric.program == f"lakebase_{crate}"}
    endings = ("", "_total", "_bytes", "_seconds", "_bytes_total")
    registered = re.findall(r'registry\.register(?:_with_unit)?\(\s*"(\w+)"', sources(crate))

    assert len(registered) > (5 if crate == "shipper" else 9)
    assert [name for name in registered if not any(name + ending in known for ending in endings)] == []


def test_the_operator_exports_what_is_documented() -> None:
    """Labels are compared too. A running lakebase that has had a failover exports every metric."""
    registry = CollectorRegistry()
    metrics, observed = Metrics(registry), look(ready())
    decided = plan(cluster(), observed)
    source, to = FailoverEnd(primary="demo-0", term=1), FailoverEnd(primary="demo-1", term=2)
    record = FailoverRecord(
        cause=FailoverCause.FORCED,
        signals=(),
        source=source,
        to=to,
        end_of_log="0/1",
        milliseconds={"total": 900},
        highest_commit_lsn_seen="0/1",
        acknowledged_commits_lost=0,
        finished_ms=1,
    )
    changed = replace(decided, status=decided.status.model_copy(update={"failovers": (record,)}))

    metrics.planned(observed, decided)
    metrics.planned(observed, changed)
    metrics.event("FailoverFinished")
    metrics.step(Demote("demo-0", 1), Outcome(Result.DONE), 0.1)

    samples = [sample for family in registry.collect() for sample in family.samples]
    exported = {(sample.name, frozenset(sample.labels)) for sample in samples if not sample.name.endswith("_created")}
    of_operator = [metric for metric in documented() if metric.program == "lakebase_operator"]
    assert exported == {sample for metric in of_operator for sample in metric.samples()}


def test_the_first_step_that_fails_is_an_increase() -> None:
    """Counters start at zero, because Prometheus sees no increase in a series whose first sample is 1."""
    registry = CollectorRegistry()

    Metrics(registry).step(Demote("demo-0", 1), Outcome(Result.DONE), 0.1)

    def count(result: Result) -> float | None:
        return registry.get_sample_value("lakebase_operator_steps_total", {"step": "Demote", "result": result.value})

    assert {result: count(result) for result in Result} == {result: result is Result.DONE for result in Result}


def test_a_replica_that_became_the_primary_has_no_lag_any_more() -> None:
    """Otherwise the last lag would be exported, and could fire an alert, until the operator restarts."""
    registry = CollectorRegistry()
    metrics, observed = Metrics(registry), look(ready())
    promoted = with_compute(observed, "demo-1", role=ComputeRole.PRIMARY)

    def lags() -> set[str]:
        families = {family.name: family for family in registry.collect()}
        return {sample.labels["member"] for sample in families["lakebase_operator_replica_lag_bytes"].samples}

    metrics.planned(observed, plan(cluster(), observed))
    assert lags() == {"demo-1", "demo-2"}
    metrics.planned(promoted, plan(cluster(), promoted))
    assert lags() == {"demo-2"}


def test_a_restore_is_counted_once_and_the_other_states_failovers_and_computes_are_not() -> None:
    """The restored state comes with a record of its first writer, and the old computes report positions of another log."""
    registry = CollectorRegistry()
    metrics, observed = Metrics(registry), look(ready())
    decided = plan(cluster(), observed)
    status, identity = decided.status, Identity(cluster="c", branch="restored")
    first = status.failovers[0].model_copy(update={"to": FailoverEnd(primary="demo-3", term=7)})
    record = RestoreRecord(kind=RestoreKind.RESTORE, request="r", from_branch="b", branch="restored", finished_ms=1)
    changes = {"identity": identity, "failovers": (first,), "restores": (record,), "computes": ()}
    restored = replace(decided, status=status.model_copy(update=changes))

    for each in (decided, restored, restored):
        metrics.planned(observed, each)

    assert registry.get_sample_value("lakebase_operator_restores_total", {"kind": "Restore", "result": "done"}) == 1
    assert registry.get_sample_value("lakebase_operator_failovers_total", {"cause": first.cause.value}) == 0
    assert registry.get_sample_value("lakebase_operator_commit_lsn") == 0


def test_backup_metrics_follow_the_status_and_end_with_it() -> None:
    """Otherwise a lakebase whose backups were turned off would alert until the operator restarts."""
    registry = CollectorRegistry()
    metrics, observed = Metrics(registry), replace(look(ready()), now_ms=9000)
    without = plan(cluster(), observed)
    backup = BackupStatus(url="s3://b", backups=Runs(overdue_ms=8000), proofs=Runs(overdue_ms=9500, failures=2))
    old = Condition(type="BackedUp", status="False", reason="BackupOld", message="")

    def values(name: str) -> list[float | None]:
        return [registry.get_sample_value(f"lakebase_operator_{name}", {"kind": kind}) for kind in ("backup", "proof")]

    status = without.status.model_copy(update={"backup": backup, "conditions": (old,)})
    metrics.planned(observed, replace(without, status=status))
    assert (values("backup_overdue"), values("backup_failures")) == ([1, 0], [0, 2])
    metrics.planned(observed, without)
    assert (values("backup_overdue"), values("backup_failures")) == ([0, 0], [0, 0])
    assert registry.get_sample_value("lakebase_operator_condition", {"type": "BackedUp"}) is None
