"""A lakebase keeps working without an operator. Members lost meanwhile are replaced when the operator returns."""

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, wait_for
from lakebase_testing.kubernetes_operator import without_operator


@pytest.mark.promise("A primary that is lost without an operator is replaced when one is back")
def test_an_operator_that_comes_back_replaces_the_primary(lakebase: Lakebase) -> None:
    """The returning operator must fail over without having seen how the primary stopped."""
    writer, old = Writer(lakebase), lakebase.primary()
    with without_operator():
        writer.wait_goes_on(len(writer.acknowledged()))
        lakebase.namespace.kubectl("delete", "pod", old)

    wait_for("another one is the primary", lambda: lakebase.primary() != old, 120)
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    assert lakebase.succession(old)["acknowledgedCommitsLost"] == 0
    writer.stop_and_judge()
