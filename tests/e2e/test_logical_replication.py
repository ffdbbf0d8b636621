"""A logical slot on Kubernetes, declared as `docs/guides/logical-replication.md` shows."""

import pytest
import yaml

from lakebase_testing.documents import TOP, blocks
from lakebase_testing.kubernetes import Lakebase, wait_for


@pytest.mark.promise("On Kubernetes, a logical slot outlives the primary's pod")
def test_a_slot_has_its_changes_after_the_primarys_pod_is_gone(lakebase: Lakebase) -> None:
    """The changes were written by two primaries, whose disks are both gone."""
    (declared,) = blocks(TOP / "docs/guides/logical-replication.md", "yaml", below="Publish changes")
    before = lakebase.pods("compute")

    def sql(statement: str) -> str:
        return lakebase.command("psql", "--", "-AtX", "--dbname=app", "--command", statement).strip()

    lakebase.change(**yaml.safe_load(declared)["spec"])
    lakebase.wait_replaced("compute", before)
    sql("CREATE TABLE orders (id int)")
    sql("SELECT pg_create_logical_replication_slot('orders', 'test_decoding')")

    for number in (1, 2):
        sql(f"INSERT INTO orders VALUES ({number})")
        old = lakebase.primary()
        lakebase.namespace.kubectl("delete", "pod", old, "--grace-period=0", "--force")
        wait_for("another one is the primary", lambda old=old: lakebase.primary() != old, 60)
        lakebase.wait_ready()

    changes = sql("SELECT data FROM pg_logical_slot_get_changes('orders', NULL, NULL) WHERE data LIKE 'table%'")
    assert changes.splitlines() == [f"table public.orders: INSERT: id[integer]:{number}" for number in (1, 2)]
    wait_for("the status has the slot", lambda: lakebase.condition("SlotsValid").startswith("Valid"), 30)
