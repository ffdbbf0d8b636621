"""`kubectl lakebase` against a real cluster. `test_failover.py` covers the switchover command."""

import base64
import zipfile
from pathlib import Path

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, sql
from lakebase_testing.terminal import on_terminal
from lakebase_testing.waiting import hold, wait_for

FENCED_SECONDS = 5.0


@pytest.mark.promise("`kubectl lakebase` fences, fails over, queries and reports as it says")
def test_status_psql_and_logs_work(lakebase: Lakebase) -> None:
    """The commands need neither a pod name nor a password."""
    shown = lakebase.command("status", "--verbose")
    assert f"connect     postgresql://app@demo-rw.{lakebase.namespace.name}:5432/app?sslmode=require\n" in shown
    assert "\nlakebase demo  Ready" in shown
    wait_for("the primary's figures", lambda: " connection" in lakebase.command("status").partition("\n")[0])
    assert "PostgreSQL 17" in lakebase.command("psql", text="SELECT version()")
    lines = lakebase.command("logs").splitlines()
    assert {line.partition("  ")[0] for line in lines} >= lakebase.pods().keys()


@pytest.mark.promise("`kubectl lakebase` fences, fails over, queries and reports as it says")
def test_status_watch_redraws_until_ctrl_c(lakebase: Lakebase) -> None:
    """Runs on a terminal, where each frame replaces the previous frame."""
    with on_terminal(lambda theirs: lakebase.spawn("status", "--watch", output=theirs)) as watching:
        wait_for("three pictures", lambda: watching.count("computes") >= 3)
        assert watching.interrupt() == 130


@pytest.mark.promise("`kubectl lakebase` fences, fails over, queries and reports as it says")
def test_a_report_has_the_members_and_no_password(lakebase: Lakebase, tmp_path: Path) -> None:
    """A report is meant to be sent to third parties."""
    path = "jsonpath={.data.password}"
    password = base64.b64decode(lakebase.namespace.kubectl("get", "secret", "demo-app", "-o", path))

    lakebase.command("report", "--output", str(tmp_path / "report.zip"))

    with zipfile.ZipFile(tmp_path / "report.zip") as report:
        files = {name: report.read(name) for name in report.namelist()}
    assert files.keys() >= {f"logs/{name}.log" for name in lakebase.pods()}
    assert [name for name, content in files.items() if password in content] == []


@pytest.mark.promise("`kubectl lakebase` fences, fails over, queries and reports as it says")
def test_a_fenced_lakebase_takes_no_write_until_it_is_released(lakebase: Lakebase) -> None:
    """Fencing also stops a client that keeps retrying. Replicas still answer queries."""
    writer, replica = Writer(lakebase), lakebase.replicas()[0]

    lakebase.command("fence")
    # Give the last acknowledgements time to reach the log of the writer's pod.
    hold(1)
    taken = writer.acknowledged()
    hold(FENCED_SECONDS)

    assert writer.acknowledged() == taken
    assert int(sql(lakebase, "SELECT count(*) FROM written", replica)) > 0
    lakebase.command("fence", "--release")
    writer.wait_goes_on(len(taken))
    lakebase.wait_ready()
    writer.stop_and_judge()


@pytest.mark.promise("`kubectl lakebase` fences, fails over, queries and reports as it says")
def test_forced_failover_replaces_a_healthy_primary(lakebase: Lakebase) -> None:
    """`failover --force` does not wait for the old primary to stop."""
    writer, old = Writer(lakebase), lakebase.primary()

    said = lakebase.command("failover", "--force")

    assert lakebase.primary() != old
    assert f"{lakebase.primary()} is the primary now" in said
    assert lakebase.succession(old)["cause"] == "Forced"
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    writer.stop_and_judge()
