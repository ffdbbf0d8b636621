"""The status is only a cache: the operator can rebuild it from the members and object storage."""

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, wait_for


@pytest.mark.promise("An emptied status is rebuilt, and no member restarts")
def test_emptied_status_is_rebuilt_while_writes_go_on(lakebase: Lakebase) -> None:
    """Backups of custom resources lack the status, so a restore empties it. No member may restart."""
    writer, pods, before = Writer(lakebase), lakebase.pods(), lakebase.status()

    lakebase.namespace.kubectl(
        "patch", "lakebase", lakebase.name, "--subresource=status", "--type=merge", "--patch", '{"status": null}'
    )

    wait_for("the status names a primary again", lambda: bool(lakebase.status().get("primary")), 60)
    lakebase.wait_ready()
    after = lakebase.status()
    assert (after["identity"], after["primary"]) == (before["identity"], before["primary"])
    assert int(str(after["term"])) >= int(str(before["term"]))
    assert lakebase.pods() == pods
    writer.wait_goes_on(len(writer.acknowledged()))
    writer.stop_and_judge()
