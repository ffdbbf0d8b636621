"""A lakebase that was deleted by mistake is recovered by applying its manifest again."""

import pytest

from lakebase_testing.kubernetes import Lakebase, sql


@pytest.mark.promise("A deleted lakebase's data is found again when its manifest is applied again")
def test_a_manifest_that_is_applied_again_finds_what_was_committed(lakebase: Lakebase) -> None:
    """`deletionPolicy: Retain` is the default: volumes, stored objects and the certificate authority are kept."""
    sql(lakebase, "CREATE TABLE kept AS SELECT generate_series(1, 1000) AS id")
    before = lakebase.status()

    lakebase.delete()
    again = Lakebase(lakebase.namespace)
    again.wait_ready()

    after = again.status()
    assert sql(again, "SELECT count(*) FROM kept").strip() == "1000"
    assert after["identity"] == before["identity"]
    assert int(str(after["term"])) > int(str(before["term"]))
