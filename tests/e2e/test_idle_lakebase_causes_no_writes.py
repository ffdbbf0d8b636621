"""Idle lakebases cause no writes to the API server, so that a thousand of them do not overload it."""

from collections import Counter

import pytest

from lakebase_testing.kubernetes import Lakebase, kubectl, wait_for
from lakebase_testing.metrics import writes
from lakebase_testing.waiting import hold

IDLE_SECONDS = 60.0
SETTLED_SECONDS = 10.0


def written() -> Counter[str]:
    """Returns the API server's own count of writes, by all clients."""
    return writes(kubectl("get", "--raw", "/metrics"))


@pytest.mark.promise("An idle lakebase causes no writes to the API server")
def test_nothing_is_written_while_nothing_happens(lakebase: Lakebase) -> None:
    """Lease renewals are the only exception."""
    assert any("lakebaseclusters" in what for what in written()), "the API server counts something else"

    def is_settled() -> bool:
        before = written()
        hold(SETTLED_SECONDS)
        return written() == before

    wait_for(f"{lakebase.name} has settled", is_settled, 180)
    before = written()
    hold(IDLE_SECONDS)

    assert written() == before
