"""A new operator adopts the running members."""

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer
from lakebase_testing.kubernetes_operator import restart_operator


@pytest.mark.promise("A new or restarted operator restarts no member")
def test_a_new_operator_restarts_no_member(lakebase: Lakebase) -> None:
    """An operator may manage a thousand lakebases, so its upgrade must not disturb any of them."""
    writer, before = Writer(lakebase), lakebase.pods()

    restart_operator()
    # This change affects no member. Once the new operator has applied it, the operator has reconciled the lakebase.
    lakebase.change(failover={"detection": "2s"})
    lakebase.wait_ready()

    assert lakebase.pods() == before
    writer.stop_and_judge()
