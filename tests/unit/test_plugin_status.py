"""`kubectl lakebase status`, with an API server in memory and a script in the place of kubectl."""

from pathlib import Path

import pytest

from control_plane import observations
from control_plane.clusters import demo
from lakebase_operator.cli.plugin import main
from lakebase_testing.api_in_memory import ApiInMemory, as_current_cluster

SHOP = "/apis/lakebase.dev/v1alpha1/namespaces/shop"
METRICS = """case "$3" in
  */namespaces/shop/pods/demo-0:7005/proxy/metrics/postgres) echo 'pg_stat_activity_count{state="idle"} 4' ;;
  */pods/demo-1:7005/proxy/metrics) echo 'lakebase_compute_replay_lag_seconds 2.0' ;;
  *) exit 1 ;;
esac"""


@pytest.mark.parametrize(
    ("name", "kubectl", "figures", "replica"),
    [
        ("demo", METRICS, "   4 connections", "replica, 2 s behind"),
        ("demo", "echo Forbidden >&2; exit 1", "", "replica"),
        ("pr-1", "exit 1", "", "replica"),
    ],
    ids=["lakebase", "without the right", "branch"],
)
def test_status_has_the_service_and_the_figures_that_the_user_may_read(
    name: str, kubectl: str, figures: str, replica: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """A viewer may not use `pods/proxy`, and gets the rest without an error."""
    monkeypatch: pytest.MonkeyPatch = request.getfixturevalue("monkeypatch")
    capsys: pytest.CaptureFixture[str] = request.getfixturevalue("capsys")
    api, document = ApiInMemory(), demo().model_dump(mode="json", by_alias=True, exclude_unset=True)
    status = observations.well().status.but(observed_generation=1, replicas=2).model_dump(mode="json", by_alias=True)
    meta = {"namespace": "shop", "generation": 1}
    api.write(f"{SHOP}/lakebaseclusters/demo", {**document, "metadata": {"name": "demo", **meta}, "status": status})
    branch = {"kind": "Branch", "metadata": {"name": "pr-1", **meta}, "spec": {"cluster": "demo"}, "status": status}
    api.write(f"{SHOP}/branches/pr-1", {**document, **branch})
    (tmp_path / "kubectl").write_text(f"#!/bin/sh\n{kubectl}\n")
    (tmp_path / "kubectl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    # A busy machine may take longer to start the script than a person should wait.
    for module in ("platform.measurements", "cli.kubernetes.status"):
        monkeypatch.setattr(f"lakebase_operator.{module}.WAIT_SECONDS", 60)

    with as_current_cluster(api.answer, tmp_path, monkeypatch):
        assert main(["status", name, "--verbose"]) == 0

    shown = capsys.readouterr().out
    assert shown.startswith(f"{name} is healthy{figures}\n  connect     postgresql://app@{name}-rw.shop:5432/app\n")
    assert f"demo-0 (primary), demo-1 ({replica}), demo-2 (replica)\n" in shown
    assert f"\n\nlakebase {name}  Ready" in shown
