"""With `paused: true`, the operator changes nothing, so that an administrator can work on the lakebase."""

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, wait_for
from lakebase_testing.waiting import hold

PAUSE_SECONDS = 20.0
"""Several times as long as a failover takes."""


@pytest.mark.promise("A paused lakebase is left alone until the pause ends")
def test_a_primary_that_is_lost_during_a_pause_is_replaced_after_it(lakebase: Lakebase) -> None:
    """No failover happens during the pause, and no acknowledged commit is lost afterwards."""
    writer, old = Writer(lakebase), lakebase.primary()
    lakebase.change(paused=True)
    wait_for("the operator pauses", lambda: lakebase.status()["phase"] == "Paused", 60)
    before = lakebase.pods()

    lakebase.namespace.kubectl("delete", "pod", old, "--grace-period=0", "--force")
    hold(PAUSE_SECONDS)

    assert lakebase.primary() == old
    assert lakebase.pods() == {name: life for name, life in before.items() if name != old}
    lakebase.change(paused=False)
    wait_for("another one is the primary", lambda: lakebase.primary() != old, 60)
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    writer.stop_and_judge()
