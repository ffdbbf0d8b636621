"""Container runtimes forbid io_uring. The engine runs without it until the chart installs a seccomp profile that allows it."""

import pytest

from lakebase_testing.helm import USUAL, install
from lakebase_testing.kubernetes import Lakebase, Writer, wait_for

pytestmark = pytest.mark.usefixtures("usual_release")

MISSING = {"type": "Localhost", "localhostProfile": "lakebase/none-such.json"}
ALL_RESTARTED_SECONDS = 600.0


@pytest.mark.promise("Members use io_uring where the chart's profile permits it")
def test_missing_seccomp_profile_stops_the_rollout_at_one_safekeeper(lakebase: Lakebase) -> None:
    """The status names the missing profile. The remaining safekeepers keep their old pods and keep committing."""
    writer = Writer(lakebase)

    lakebase.change(overlay={"safekeepers": {"spec": {"securityContext": {"seccompProfile": MISSING}}}})

    wait_for("the status names the profile", lambda: "none-such" in lakebase.condition("Degraded"), 120)
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.change(overlay=None)
    lakebase.wait_ready()
    writer.stop_and_judge()


@pytest.mark.promise("Members use io_uring where the chart's profile permits it")
def test_members_use_io_uring_with_the_profile_of_the_chart(lakebase: Lakebase) -> None:
    """Enabling the profile causes a rolling restart of all members."""
    writer, before = Writer(lakebase), lakebase.pods()
    assert lakebase.condition("IoUring").startswith("Forbidden")

    install(USUAL, "ioUring.enabled=true")

    lakebase.wait_replaced("", before, ALL_RESTARTED_SECONDS)
    assert lakebase.condition("IoUring").startswith("InUse")
    writer.wait_goes_on(len(writer.acknowledged()))
    writer.stop_and_judge()
