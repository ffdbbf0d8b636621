"""`kubectl scale` adds and removes read replicas without changing the primary."""

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, sql, wait_for


@pytest.mark.promise("On Kubernetes, replicas and safekeepers come and go while writes go on")
def test_replicas_come_and_go_while_writes_go_on(lakebase: Lakebase) -> None:
    """Scales to zero, up, to zero again and back, as an autoscaler might."""
    writer, primary = Writer(lakebase), lakebase.primary()
    for count in (0, 3, 0, 2):
        lakebase.namespace.kubectl("scale", f"lakebase/{lakebase.name}", f"--replicas={count}")

        wait_for(f"{count} replicas", lambda count=count: len(lakebase.pods("compute")) == 1 + count, 180)
        lakebase.wait_ready()

        assert len(lakebase.replicas()) == count
        for name in lakebase.replicas():
            assert int(sql(lakebase, "SELECT count(*) FROM written", name)) > 0
    assert lakebase.primary() == primary
    writer.stop_and_judge()
