"""Every manifest in `examples/` is valid, is listed in the folder's README, and is used by a test of its feature."""

import re
from typing import cast

import pytest

from control_plane.scenes import look, ready
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.manifest import read_cluster
from lakebase_operator.cli.kubernetes.render import ENGINE_IMAGE, objects_of
from lakebase_operator.plan.planner import plan
from lakebase_operator.platform.kubernetes.watch_cache import annotations, labels, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_testing.documents import TOP
from lakebase_testing.examples import EXAMPLES, branch_examples, example_manifest, lakebase_examples

FILES = sorted(path.name for path in EXAMPLES.glob("*.yaml"))


def read(file: str) -> LakebaseCluster:
    """Parses an example with the operator's own parser and models."""
    return read_cluster((EXAMPLES / file).read_text())


def pods(file: str) -> dict[str, Object]:
    """Returns the pods that the operator creates for an example, by name."""
    made = objects_of(read(file), "shop", Defaults(ENGINE_IMAGE))
    return {str(metadata(found)["name"]): found for found in made if found["kind"] == "Pod"}


def test_only_these_examples_are_neither_a_lakebase_nor_a_branch() -> None:
    """An example that both lists overlooked would be validated by no test."""
    assert set(FILES) - {*lakebase_examples(), *branch_examples()} == {
        "objectstore.yaml",
        "replica-autoscaler.yaml",
        "database.yaml",
    }


@pytest.mark.parametrize("file", branch_examples())
def test_branch_example_belongs_to_the_first_example_and_expires(file: str) -> None:
    """Users try these files after `cluster.yaml`, and may forget them."""
    branch = Branch.model_validate(example_manifest(file))

    assert branch.spec.cluster == read("cluster.yaml").metadata.name
    assert branch.spec.expires_after is not None


def test_branch_examples_differ_in_their_statements() -> None:
    """Each file shows one feature."""
    plain = Branch.model_validate(example_manifest("branch.yaml"))
    anonymous = Branch.model_validate(example_manifest("branch-anonymous.yaml"))

    assert (len(plain.spec.on_create_sql), len(anonymous.spec.on_create_sql)) == (0, 2)


def test_history_example_changes_only_the_retention_of_the_first_example() -> None:
    """Any other difference would restart members of `demo`, or be refused, when a user applies the file."""
    longer, first = read("history.yaml"), read("cluster.yaml")

    assert longer.metadata.name == first.metadata.name
    assert longer.spec == first.spec.model_copy(update={"retention": longer.spec.retention})
    assert longer.spec.retention.history == 7 * 86_400_000


def test_backup_example_adds_only_backups_to_the_first_example_and_the_restore_example_reads_them() -> None:
    """Users apply the three files one after the other."""
    spec, restore = read("backup.yaml").spec, read("restore-from-backup.yaml").spec.bootstrap.restore

    assert spec == read("cluster.yaml").spec.model_copy(update={"backup": spec.backup})
    assert spec.backup is not None
    assert restore is not None
    assert restore.storage.model_dump() == spec.backup.to.model_dump()


@pytest.mark.parametrize("file", lakebase_examples())
def test_example_is_valid_and_yields_pods(file: str) -> None:
    """Users copy these files."""
    assert f"{read(file).metadata.name}-sk-0" in pods(file)


def test_readme_lists_every_example() -> None:
    """Users find the examples through the README's table."""
    assert sorted(re.findall(r"^\| \[(.+?)\]", (EXAMPLES / "README.md").read_text(), re.MULTILINE)) == FILES


@pytest.mark.long
def test_each_example_is_used_by_a_test() -> None:
    """A valid manifest may still fail to do what its comment promises."""
    use = re.compile(r'(?:example_manifest\(|example_field\(|\bread\(|"examples" / )"([^"]+)"')

    used = {file for path in (TOP / "tests").rglob("*.py") for file in use.findall(path.read_text())}

    assert [file for file in FILES if file not in used] == []


def test_fenced_example_fences_the_first_example_and_changes_nothing_else() -> None:
    """Any other difference would restart members of `demo`, or be refused, when a user applies the file."""
    fenced, first = read("fenced.yaml"), read("cluster.yaml")

    assert fenced.metadata.name == first.metadata.name
    assert fenced.spec == first.spec.model_copy(update={"fenced": True})
    assert "Fenced" in [event.reason for event in plan(fenced, look(ready())).events]


def test_autoscale_example_begins_with_its_minimum() -> None:
    """The default of `shards` is below it."""
    assert read("autoscale.yaml").spec.page_servers.shards is None
    assert [name for name in pods("autoscale.yaml") if "-ps-" in name] == ["elastic-ps-0", "elastic-ps-1"]


def test_overlay_example_places_the_computes_only() -> None:
    """Safekeepers and page servers have overlays of their own."""
    found = pods("overlay.yaml")
    compute = found["placed-0"]

    assert labels(compute)["team"] == "shop"
    assert annotations(compute)["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "false"
    assert cast("dict[str, Object]", compute["spec"])["nodeSelector"]["pool"] == "databases"
    assert "databases" not in str([found["placed-sk-0"], found["placed-ps-0"]])


def test_nvme_example_has_only_caches_on_local_disks() -> None:
    """A safekeeper there would lose its WAL with its node."""
    made = objects_of(read("local-nvme.yaml"), "shop", Defaults(ENGINE_IMAGE))
    specs = {(it["kind"], metadata(it)["name"]): cast("Object", it.get("spec")) for it in made}

    assert {"name": "data", "emptyDir": {}} in cast("list[Object]", specs["Pod", "fast-0"]["volumes"])
    assert specs["PersistentVolumeClaim", "fast-ps-0"]["storageClassName"] == "local-nvme"
    for name in ("fast-0", "fast-ps-0"):
        assert cast("Object", specs["Pod", name]["nodeSelector"])["disk"] == "nvme"
        assert "nvme" in str(specs["Pod", name]["tolerations"])
    assert "nvme" not in str([specs["Pod", "fast-sk-0"], specs["PersistentVolumeClaim", "fast-sk-0"]])
