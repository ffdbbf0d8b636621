"""Point-in-time recovery, with the commands of docs/guides/export.md exactly as written."""

import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest

from lakebase_testing.documents import TOP, commands
from lakebase_testing.kubernetes import Lakebase, sql


@pytest.mark.promise("On Kubernetes, a second lakebase has the rows of an earlier moment")
def test_point_in_time_recovery_restores_deleted_rows(
    lakebase: Lakebase, typed: Callable[..., str], tmp_path: Path
) -> None:
    """The restored lakebase lacks later changes, the original keeps running, and the export pod is removed."""
    sql(lakebase, "CREATE TABLE visits AS SELECT 'Lisbon' AS place")
    # The recovery target has a resolution of one second.
    time.sleep(1)
    before = datetime.now(UTC)
    time.sleep(1)
    sql(lakebase, "DELETE FROM visits")
    sql(lakebase, "INSERT INTO visits VALUES ('Porto')")
    (tmp_path / "before.yaml").write_text((TOP / "examples" / "point-in-time.yaml").read_text())

    on_kubernetes, _on_one_machine = commands("docs/guides/export.md", "Clone into an independent lakebase")
    said = typed(f"BEFORE={before:%Y-%m-%dT%H:%M:%SZ}", on_kubernetes)

    assert "Lisbon" in said
    assert "Porto" not in said
    assert sql(lakebase, "TABLE visits").strip() == "Porto"
    assert lakebase.pod(f"{lakebase.name}-export") is None
