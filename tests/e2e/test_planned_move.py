"""The procedures for a planned move and for the way back, as the manual has them for Kubernetes."""

from pathlib import Path

import pytest
import yaml

from lakebase_testing.documents import commands, on_kubernetes
from lakebase_testing.kubernetes import (
    Lakebase,
    Namespace,
    sql,
    wait_for,
)
from lakebase_testing.kubernetes_branch import typed_status
from lakebase_testing.kubernetes_regions import BOTH, OWN_STORE, Typed, name_contexts, share_authority, wait_reason
from lakebase_testing.regions import MOVED, streaming_to

_URL = "s3://backups/demo"


@pytest.mark.promise("The commands of the manual work as they are written")
def test_planned_move_and_the_way_back_lose_nothing(
    namespace: Namespace, first_region: Namespace, tmp_path: Path, typed: Typed
) -> None:
    """Both streams go to the store of the west, below different prefixes."""
    share_authority(tmp_path, namespace, first_region)
    name_contexts(typed, east=first_region, west=namespace)
    from_afar = {"endpoint": f"http://objectstore.{namespace.name}:9000", "credentials": {"secretName": "west"}}
    back = "s3://backups/back"
    east = Lakebase(first_region, **BOTH, backup=streaming_to(_URL) | {"to": {"url": _URL, **from_afar}})
    east.wait_ready()
    sql(east, "CREATE TABLE visits AS SELECT 'Lisbon' AS place")
    wait_reason(east, "Streaming", "StreamCurrent")
    standby = {"from": _URL, "prove": "never", **OWN_STORE}
    west = Lakebase(namespace, **BOTH, standby=standby, backup=streaming_to(back) | {"to": {"url": back, **OWN_STORE}})
    wait_reason(west, "Streaming", "StreamCurrent")

    assert MOVED.search(said := typed(*on_kubernetes(commands("docs/operations/planned-move.md", "Move")))), said

    sql(west, "INSERT INTO visits VALUES ('Porto')")
    wait_for("the west's own stream", lambda: (it := typed_status(west)).stream and it.holds("Streaming"), 180)
    old = first_region.get("lakebase", "demo")
    spec = {**old["spec"], "standby": {"from": back, "prove": "never", **from_afar}}
    new = {"apiVersion": old["apiVersion"], "kind": old["kind"], "metadata": {"name": "demo-east"}, "spec": spec}
    (tmp_path / "east-2.yaml").write_text(yaml.safe_dump(new))

    said = "\n".join(map(typed, on_kubernetes(commands("docs/operations/way-back.md", "Return"))))

    assert MOVED.search(said), said
    assert "new password" not in said
    assert "Lisbon,Porto" in typed(
        "kubectl lakebase psql demo-east -- -Atc \"SELECT string_agg(place, ',' ORDER BY place) FROM visits\""
    )
