"""The settings that follow from a compute's memory. `tests/integration/test_memory.py` runs PostgreSQL with them."""

import tomllib

import pytest

from control_plane.clusters import demo
from control_plane.scenes import acts, cluster, look, ready
from control_plane.site import SimulatedSite
from lakebase_operator.api.branch import hosted
from lakebase_operator.api.manifest import parse_branch
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.compute import reloadable_settings
from lakebase_operator.resources.memory_settings import block_map_bytes, memory_settings

NAMES = ("shared_buffers", "effective_cache_size", "maintenance_work_mem")


def compute(limit: str = "", request: str = "", cache: str = "10Gi") -> dict[str, object]:
    """Returns `spec.compute` with this memory."""
    resources = {kind: {"memory": size} for kind, size in (("limits", limit), ("requests", request)) if size}
    return {"resources": resources, "cache": {"size": cache}}


def derived(declared: dict[str, object], **spec: object) -> tuple[int | None, ...]:
    """Returns the settings of `NAMES` in MB; None for one that is not derived."""
    found = memory_settings(demo(compute=declared, **spec).spec)
    return tuple(int(found[name].removesuffix("MB")) if name in found else None for name in NAMES)


@pytest.mark.parametrize(
    ("declared", "expected"),
    [
        (compute(), (None, None, None)),
        (compute("256Mi"), (None, None, None)),
        (compute("1536Mi"), (None, None, None)),
        (compute("2Gi"), (342, None, None)),
        (compute("4Gi"), (1794, None, None)),
        (compute("8Gi"), (4490, 6144, 128)),
        (compute("16Gi"), (9830, 12288, 256)),
        (compute("128Gi", cache="100Gi"), (78643, 98304, 1024)),
        (compute(request="4Gi"), (1794, None, None)),
        (compute("16Gi", request="2Gi"), (1228, 12288, 256)),
        (compute("16Gi", request="128Mi"), (None, 12288, None)),
        (compute("8Gi", cache="1Ti"), (3544, 6144, 128)),
        (compute("16Gi", cache="1Gi"), (1024, 12288, 256)),
    ],
)
def test_settings_follow_the_memory(declared: dict[str, object], expected: tuple[int | None, ...]) -> None:
    """A small compute gets none, so an upgrade of the operator cannot make it use more memory."""
    assert derived(declared) == expected


@pytest.mark.parametrize(
    ("cache_gib", "memory_gib", "expected_mib"),
    [(10, 16, 160), (100, 16, 256), (1024, 16, 1024), (0, 1, 8)],
)
def test_block_map_follows_the_cache_and_the_memory(cache_gib: int, memory_gib: int, expected_mib: int) -> None:
    """The agent sizes the map, and `compute-cache/src/limits.rs` has the same table."""
    assert block_map_bytes(cache_gib << 30, memory_gib << 30) == expected_mib << 20


@pytest.mark.parametrize(
    ("parameters", "expected"),
    [
        ({"Shared_Buffers": "128MB"}, (None, 6144, None)),
        ({"EFFECTIVE_CACHE_SIZE": "1GB"}, (4490, None, 128)),
        ({"Max_Connections": " 500 "}, (1124, 6144, 128)),
        ({"max_connections": "1000"}, (None, 6144, None)),
        ({"max_connections": "0x400"}, (None, 6144, None)),
        ({"temp_buffers": "64MB"}, (None, 6144, None)),
        ({"work_mem": "32MB"}, (2054, 6144, 128)),
        ({"work_mem": "32768"}, (2054, 6144, 128)),
        ({"maintenance_work_mem": "1 GB"}, (1602, 6144, None)),
        ({"maintenance_work_mem": "1GB", "autovacuum_work_mem": "128MB"}, (3768, 6144, None)),
        ({"wal_buffers": "131072"}, (3717, 6144, 128)),
        ({"wal_buffers": "-1", "min_dynamic_shared_memory": "0"}, (4490, 6144, 128)),
    ],
)
def test_declared_settings_stay_and_get_their_room(
    parameters: dict[str, str], expected: tuple[int | None, ...]
) -> None:
    """PostgreSQL ignores the case of names, and each setting has its own unit for a bare number."""
    assert derived(compute("8Gi"), postgres={"parameters": parameters}) == expected


@pytest.mark.parametrize(
    ("container", "limits", "is_derived"),
    [
        ("compute", {"memory": "1Gi"}, False),
        ("compute", {"hugepages-2Mi": "256Mi"}, False),
        ("compute", {"ephemeral-storage": "20Gi"}, True),
        ("sidecar", {"memory": "1Gi"}, True),
    ],
)
def test_nothing_is_derived_if_an_overlay_sets_the_memory(
    container: str, limits: dict[str, str], is_derived: bool
) -> None:
    """The overlay's limit replaces the declared one, and its huge pages were counted for the buffers so far."""
    overlay = {"compute": {"spec": {"containers": [{"name": container, "resources": {"limits": limits}}]}}}

    assert any(derived(compute("8Gi"), overlay=overlay)) == is_derived


def test_an_imported_database_keeps_its_own_settings() -> None:
    """Derived settings would override its postgresql.conf, which the operator cannot read."""
    assert not any(derived(compute("8Gi"), bootstrap={"import": {"from": {"path": "/old"}}}))


def test_a_branch_keeps_its_small_buffers() -> None:
    """Branches inherit the resources of their lakebase, and there may be hundreds."""
    head = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": {"name": "trial"}}
    branch = hosted(parse_branch({**head, "spec": {"cluster": "demo"}}), demo(compute=compute("8Gi")).spec)

    assert memory_settings(branch.spec) == {"effective_cache_size": "6144MB"}


def test_nothing_is_derived_where_resources_are_ignored() -> None:
    """One machine need not have the memory that a manifest declares for pods."""
    site = SimulatedSite()
    site.has_resources = False

    assert reloadable_settings(demo(compute=compute("8Gi")).spec, site) == {}


def test_derived_settings_restart_no_compute() -> None:
    """To the planner, an upgrade of the operator looks like this, too: running computes lack the settings."""
    world = ready()
    before = {name: member.instance for name, member in look(world).members.items()}

    world.cluster = cluster(compute=compute("8Gi", cache="10Gi"))
    world.settle()

    assert before == {name: member.instance for name, member in look(world).members.items()}
    for name in ("demo-0", "demo-1", "demo-2"):
        file = tomllib.loads(world.members.manifests[name].files["compute.toml"])
        assert file["postgres"]["reloadable"]["shared_buffers"] == "4490MB"
    decided = plan(world.cluster, look(world))
    assert (acts(decided), decided.status.not_in_force) == ([], ())
