"""The pods of the mirror and of its replica."""

import json
import re
from pathlib import Path
from typing import cast

from lakebase_operator.api.manifest import parse_cluster
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.templates import Defaults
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


def test_older_mirror_cannot_start_with_rules_for_columns() -> None:
    """It needs the key `selection`, and ignores those that it does not know. So it would copy all columns."""
    manifest = example_manifest("lakehouse.yaml")
    keys: list[set[str]] = []
    for entries in ([], ["public.users.email"]):
        cast("dict[str, dict[str, object]]", manifest["spec"])["lakehouse"]["excludeColumns"] = entries
        made = objects_of(parse_cluster(manifest), "shop", Defaults("engine"))
        files = [cast("dict[str, str]", it.get("data", {})) for it in made]
        keys += [set(json.loads(it["lakehouse.json"])) for it in files if "lakehouse.json" in it]

    assert ["selection" in it for it in keys] == [True, False]


def test_replica_keeps_a_quarter_of_the_wal_budget_that_counts() -> None:
    """A `walSize` below 512Mi counts as that. A quarter of the declared size would be less than a segment."""
    manifest = example_manifest("lakehouse.yaml")
    cast("dict[str, Object]", manifest["spec"]).setdefault("compute", {})["walSize"] = "128Mi"

    made = objects_of(parse_cluster(manifest), "shop", Defaults("engine"))

    assert re.findall(r'wal_keep_size"? = "(\w+)"', str(made)) == ["128MB"]
