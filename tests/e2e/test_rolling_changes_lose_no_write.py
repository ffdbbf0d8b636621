"""Manifest changes roll out to one member at a time, the primary last, while writes continue."""

import pytest

from lakebase_testing.kubernetes import ENGINE_IMAGE, Lakebase, Writer, sql, wait_for

PAUSE_MS_MAX = 15_000
"""Longest allowed pause in writes during a switchover on two busy cores. `docs/reference/benchmarks.md` has the usual times."""


@pytest.mark.promise("A new image, setting or size rolls out member by member, and loses no write")
def test_new_image_rolls_out_to_the_computes(lakebase: Lakebase) -> None:
    """Uses the same image by its fully qualified name, which the operator treats as a different image."""
    writer, before = Writer(lakebase), lakebase.pods("compute")
    image = f"docker.io/{ENGINE_IMAGE}"

    lakebase.change(postgres={"image": image})

    lakebase.wait_replaced("compute", before)
    for name in lakebase.pods("compute"):
        path = "jsonpath={.spec.containers[0].image}"
        assert lakebase.namespace.kubectl("get", "pod", name, "-o", path) == image
    writer.wait_goes_on(len(writer.acknowledged()))
    assert writer.longest_pause_ms() < PAUSE_MS_MAX
    writer.stop_and_judge()


@pytest.mark.promise("A new image, setting or size rolls out member by member, and loses no write")
def test_setting_that_needs_a_restart_rolls_out_to_the_computes(lakebase: Lakebase) -> None:
    """`max_connections` sizes shared memory, so PostgreSQL has to restart."""
    writer, before = Writer(lakebase), lakebase.pods("compute")

    lakebase.change(postgres={"parameters": {"max_connections": "250"}})

    lakebase.wait_replaced("compute", before)
    for name in lakebase.pods("compute"):
        assert sql(lakebase, "SHOW max_connections", name).strip() == "250"
    writer.wait_goes_on(len(writer.acknowledged()))
    assert writer.longest_pause_ms() < PAUSE_MS_MAX
    writer.stop_and_judge()


@pytest.mark.promise("On Kubernetes, a setting that PostgreSQL can reload restarts no pod")
def test_reloadable_setting_restarts_no_pod(lakebase: Lakebase) -> None:
    """The setting arrives through a ConfigMap, which the kubelet may refresh only once a minute."""
    before = lakebase.pods()

    lakebase.change(postgres={"parameters": {"work_mem": "11MB"}})

    for name in lakebase.pods("compute"):
        wait_for(f"work_mem of {name}", lambda name=name: sql(lakebase, "SHOW work_mem", name).strip() == "11MB", 180)
    assert lakebase.pods() == before


@pytest.mark.promise("A new image, setting or size rolls out member by member, and loses no write")
@pytest.mark.parametrize(("field", "role"), [("safekeepers", "safekeeper"), ("pageServers", "pageserver")])
def test_new_resources_roll_out_to_storage_members(lakebase: Lakebase, field: str, role: str) -> None:
    """A majority of safekeepers stays up throughout, and page requests wait for a restarting page server."""
    writer, before = Writer(lakebase), lakebase.pods(role)

    lakebase.change(**{field: {"resources": {"requests": {"cpu": "20m"}}}})

    lakebase.wait_replaced(role, before)
    writer.wait_goes_on(len(writer.acknowledged()))
    assert writer.longest_pause_ms() < PAUSE_MS_MAX
    writer.stop_and_judge()
