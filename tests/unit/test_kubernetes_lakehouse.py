"""The pods of the mirror and of its replica."""

from pathlib import Path
from typing import cast

from lakebase_operator.api.manifest import parse_cluster
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import Defaults
from lakebase_testing.examples import example_manifest
from lakebase_testing.golden import check_golden


def test_objects_match_the_golden_file() -> None:
    """Only the mirror gets the keys to the lake and to the catalog, and neither pod those to the pages."""
    manifest = example_manifest("lakehouse.yaml")
    lake = cast("dict[str, Object]", manifest["spec"])["lakehouse"]
    lake["to"] = {"url": "s3://lake/demo", "credentials": {"secretName": "lake"}}
    lake["catalog"] = {"url": "https://catalog.example.org", "credentials": {"secretName": "catalog"}}

    made = objects_of(parse_cluster(manifest), "shop", Defaults("engine"))

    own = [it for it in made if str(metadata(it)["name"]).startswith("demo-lake")]
    shown = [{"kind": it["kind"], "name": metadata(it)["name"], "spec": it.get("spec")} for it in own]
    check_golden(Path(__file__).parent / "resources" / "golden" / "kubernetes-lakehouse.yaml", shown)
