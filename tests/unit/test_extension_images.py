"""Which images of extensions a lakebase gets on Kubernetes, what its pods make of them, and what is said when that fails."""

import asyncio
import re
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from control_plane.clusters import demo
from lakebase_operator.api.backup_status import BackupStatus
from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.api.extension_images import Images
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.api.roles import EntryRecord, ExtensionRecord
from lakebase_operator.api.status import ClusterStatus, Identity, ShardGrant
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.plan.branch_model import UpgradeJob
from lakebase_operator.plan.model import JobState, Result
from lakebase_operator.platform.kubernetes.extension_images import majors_of_backup
from lakebase_operator.platform.kubernetes.jobs import job_of
from lakebase_operator.platform.kubernetes.pod_status import process_of
from lakebase_operator.resources.kubernetes.eligible_nodes import node_from
from lakebase_operator.resources.kubernetes.extension_choice import extension_images, imageless_extensions
from lakebase_operator.resources.kubernetes.extensions import (
    EMPTY_STATUS,
    LOAD_CHECK,
    MERGER,
    has_image_volumes,
    images_of,
)
from lakebase_operator.resources.kubernetes.job_pod import job_pod
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import NODES
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.preloads import database_digest
from lakebase_operator.resources.upgrade import Conversion
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import LONG_AGO, OWNER, SHOP, Scene, certified, scene

ENGINE = "registry.example.org:5000/lakebase/engine:0.2.0"
DEFAULTS = Defaults(ENGINE)
TIMESCALE = "registry.example.org:5000/lakebase/extension-timescaledb:17-trixie"
BACKUP = {"to": {"url": "s3://elsewhere/demo"}}
NOW = datetime.now(UTC)


def shop(*extensions: str) -> list[object]:
    """`spec.databases` with one database that has these extensions."""
    return [{"name": "shop", "owner": "app", "extensions": [{"name": name} for name in extensions]}]


def listed(*entries: object) -> Object:
    """`spec.postgres` with these `extensionImages`."""
    return {"extensionImages": list(entries)}


def pods(defaults: Defaults = DEFAULTS, **spec: object) -> dict[str, Any]:
    """The pods of a new lakebase, by name."""
    found: list[Any] = objects_of(demo(**spec), "shop", defaults)
    return {it["metadata"]["name"]: it for it in found if it["kind"] == "Pod"}


def images(pod: Object) -> list[str]:
    """The images of a pod's extensions."""
    return [image for _, image in images_of(pod).values()]


def test_declared_extension_reaches_every_pod_that_runs_postgres() -> None:
    """Primary, replica, spare, the mirror's replica and the verification, and no other pod."""
    lake, compute = {"to": {"url": "s3://lake/demo"}}, {"replicas": 1, "spares": 1}

    found = pods(databases=shop("timescaledb", "vector", "hstore"), backup=BACKUP, lakehouse=lake, compute=compute)

    with_images = {name: images(it) for name, it in found.items() if "initContainers" in it["spec"]}
    assert with_images == {f"demo-{it}": [TIMESCALE] for it in (0, 1, 2, "lake", "proof")}


@pytest.mark.parametrize(
    ("defaults", "spec"),
    [
        (DEFAULTS, {"postgres": {"image": "registry.example.org/lakebase/engine-postgis:0.1.0"}}),
        (DEFAULTS, {"overlay": {"compute": {"spec": {"containers": [{"name": "compute", "image": "mine"}]}}}}),
        (Defaults("registry.example.org/lakebase/engine-postgis:0.1.0"), {}),
        (replace(DEFAULTS, extension_registry="none"), {}),
    ],
)
def test_released_manifest_with_its_own_postgres_keeps_its_pods(defaults: Defaults, spec: Object) -> None:
    """That PostgreSQL has the extensions already, and no registry has their images."""
    assert pods(defaults, databases=shop("postgis", "rum"), **spec) == pods(defaults, **spec)


@pytest.mark.parametrize(
    ("spec", "used", "expected"),
    [
        ({"databases": shop("pg_partman", "wal2json", "mistyped", "repmgr")}, {}, {"partman": "", "wal2json": ""}),
        ({"databases": shop("pgrouting")}, {}, {"pgrouting": "", "postgis-3": ""}),
        (
            {"postgres": {"image": "mine", **listed({"name": "pg_partman"}, {"name": "my_own"})}},
            {},
            {"partman": "", "my-own": ""},
        ),
        ({"postgres": listed({"name": "vector", "image": "newer", "majorVersion": 18})}, {}, {"pgvector/18": "newer"}),
        # A deleted entry, and an image of one's own that comes later, take nothing away.
        ({}, {"rum": "", "age/17": "a"}, {"rum": "", "age/17": "a"}),
        ({"databases": shop("rum"), "postgres": {"image": "mine"}}, {"rum": ""}, {"rum": ""}),
        ({"postgres": listed({"name": "age", "ensure": "absent"})}, {"age": "", "age/17": "a", "rum": ""}, {"rum": ""}),
        ({"databases": shop("h3_postgis")}, {}, {"h3": "", "postgis-3": ""}),
        # `absent` keeps an image from being pulled, and takes none that is needed.
        ({"databases": shop("rum"), "postgres": listed({"name": "rum", "ensure": "absent"})}, {}, {}),
        ({"databases": shop("rum"), "postgres": listed({"name": "rum", "ensure": "absent"})}, {"rum": ""}, {"rum": ""}),
        # Back to the usual image.
        ({"databases": shop("age")}, {"age/17": "a"}, {"age": ""}),
        # The undo of an upgrade needs the image for 17.
        (
            {"postgres": listed({"name": "age", "image": "b", "majorVersion": 18})},
            {"age/17": "a"},
            {"age/17": "a", "age/18": "b"},
        ),
    ],
)
def test_images_are_those_declared_and_those_in_use(spec: Object, used: Images, expected: Images) -> None:
    """The keys are those of the status."""
    assert extension_images(demo(**spec).spec, DEFAULTS, used) == expected


def test_absent_takes_no_image_whose_library_stays_loaded() -> None:
    """PostgreSQL would start without any library, pgaudit included."""
    spec, used = demo(postgres=listed({"name": "timescaledb", "ensure": "absent"})).spec, {"timescaledb": ""}
    loaded = ClusterStatus(extensions=(ExtensionRecord(name="timescaledb", databases=("shop",)),))

    assert [extension_images(spec, DEFAULTS, used, it) for it in (loaded, ClusterStatus())] == [used, {}]


def test_extension_that_an_earlier_release_has_applied_gets_no_image_unasked() -> None:
    """It was not available, or the chart's engine image has it. Either way no registry has its image."""
    spec = demo(databases=shop("postgis")).spec
    applied = EntryRecord(entry="database shop", digest=database_digest("b", spec.databases[0]))
    released = ClusterStatus(identity=Identity(cluster="c", branch="b"), entries=(applied,))
    noted = released.but(imageless_extensions=imageless_extensions(spec, DEFAULTS, released))
    edited = demo(databases=shop("postgis", "rum")).spec
    asked = demo(databases=shop("postgis"), postgres=listed({"name": "postgis"})).spec

    assert extension_images(spec, DEFAULTS, {}, released) == {}
    assert extension_images(edited, DEFAULTS, {}, noted) == {"rum": ""}
    assert extension_images(asked, DEFAULTS, {}, noted) == {"postgis-3": ""}
    for status in (released.but(imageless_extensions=()), released.but(accepted_spec={"postgres": {"image": "mine"}})):
        assert extension_images(spec, DEFAULTS, {}, status) == {"postgis-3": ""}


@pytest.mark.parametrize(
    ("entry", "advice"),
    [
        ({"name": "age", "image": "a"}, "write both image and majorVersion"),
        ({"name": "age", "image": "a", "majorVersion": 17, "ensure": "absent"}, "leave image and majorVersion out"),
        ({"name": "../age"}, "name"),
        ({"name": "rum"}, "has 2 entries"),
    ],
)
def test_mistaken_entry_is_refused(entry: Object, advice: str) -> None:
    """An image of one major would be taken for the next after an upgrade."""
    with pytest.raises(ManifestError, match=advice):
        demo(postgres=listed({"name": "rum"}, entry))


def test_upgrade_has_the_images_of_both_majors() -> None:
    """Debian has pg_textsearch only for 18."""
    named = {"name": "age", "image": "ghcr.io/other/age@sha256:0", "majorVersion": 18}
    cluster = demo(databases=shop("age", "pg_textsearch"), postgres=listed(named))
    defaults = Defaults("engine", extension_registry="mirror/")
    defaults = replace(defaults, extensions=tuple(extension_images(cluster.spec, defaults, {}).items()))
    job = UpgradeJob(Conversion(Identity(cluster="c", branch="b"), (0,), "0/1", (17, 18), (), "n", "", 1, 0, 0, 0))

    made: Any = job_pod(cluster, OWNER, job.describe, defaults)

    usual = ["mirror/extension-age:17-trixie", "mirror/extension-pg-textsearch:18-trixie"]
    assert sorted(images(made)) == [named["image"], *usual]
    mounted = {it["mountPath"] for it in made["spec"]["containers"][0]["volumeMounts"]}
    assert {"/usr/lib/postgresql/17/bin", "/usr/lib/postgresql/18/bin"} <= mounted


@pytest.mark.parametrize(("backed_up_ms", "expected"), [(1, [17, 18]), (3, [18])])
def test_verification_needs_the_former_major_only_until_the_next_backup(backed_up_ms: int, expected: list[int]) -> None:
    """An extension that is added later need not have an image for it."""
    status = ClusterStatus.model_construct(
        postgres_major=18,
        shards=(ShardGrant(shard=0, begin=0, end=1, generation=1),),
        backup=BackupStatus(url="", restored_ms=2, complete_ms=backed_up_ms),
        restores=(RestoreRecord.model_construct(upgraded_to=18),),
    )

    assert list(majors_of_backup(demo().spec, status)) == expected


def test_init_containers_have_the_resources_and_the_rules_of_the_compute() -> None:
    """Quotas and policies look at each container. The overlay's own init container stays."""
    compute = {"name": "compute", "image": "mine", "resources": {"limits": {"cpu": "3"}}}
    overlay = {"compute": {"spec": {"containers": [compute], "initContainers": [{"name": "own"}]}}}

    spec = pods(postgres=listed({"name": "timescaledb"}), overlay=overlay)["demo-0"]["spec"]

    *ours, own = spec["initContainers"]
    assert ([it["image"] for it in ours], own) == (["mine", TIMESCALE, "mine"], {"name": "own"})
    for key in ("resources", "securityContext"):
        assert [it[key] for it in ours] == [spec["containers"][0][key]] * 3


def with_init(pod: Object, name: str, state: object, phase: str = "Pending") -> Object:
    """The pod, as its node reports it while an init container has this state."""
    made: Any = pod
    main = {"name": made["spec"]["containers"][0]["name"], "state": {"waiting": {"reason": "PodInitializing"}}}
    status = {"phase": phase, "containerStatuses": [main], "initContainerStatuses": [{"name": name, "state": state}]}
    return {**pod, "metadata": {"uid": "p", "creationTimestamp": LONG_AGO, **made["metadata"]}, "status": status}


def test_image_that_cannot_be_pulled_is_named_and_ends_a_job() -> None:
    """Writes wait for the job of an upgrade."""
    found = pods(databases=shop("timescaledb"), backup=BACKUP)
    waiting = {"waiting": {"reason": "ImagePullBackOff", "message": "not found"}}
    compute, proof = (with_init(found[it], "extension-17-timescaledb", waiting) for it in ("demo-0", "demo-proof"))

    trouble, job = process_of(compute, NOW).trouble, job_of(proof, NOW)

    assert trouble.startswith(f"the image {TIMESCALE} of the extension timescaledb cannot be pulled: push it")
    assert job is not None
    assert (job.state, job.message) == (JobState.FAILED, trouble)


def test_pod_checks_that_each_image_can_be_loaded() -> None:
    """Otherwise the error comes with the first query. `integration/test_extensions_added.py` runs the check."""
    containers = pods(databases=shop("rum", "timescaledb"))["demo-0"]["spec"]["initContainers"]

    (command,) = ("\n".join(it["command"]) for it in containers if it["name"] == MERGER)

    assert LOAD_CHECK in command
    assert re.findall(r"^check_loading \S+/17 \S+/17/(\S+)$", command, re.MULTILINE) == ["rum", "timescaledb"]


def test_compute_whose_extensions_cannot_be_added_has_ended() -> None:
    """A failed pod without an ended container counts as lost with its machine, which hides the cause."""
    end = {"terminated": {"exitCode": 1, "message": "lakebase: it is for another major\n"}}

    process = process_of(with_init(pods(databases=shop("rum"))["demo-0"], MERGER, end, "Failed"), NOW)

    assert (process.running, process.abandoned, process.quick_ends) == (False, False, 1)
    assert process.exit == "its container add-extensions failed: lakebase: it is for another major"


def node(kubelet: str = "v1.35.0", runtime: str = "containerd://2.1.5") -> Object:
    """A node with these versions."""
    versions = {"kubeletVersion": kubelet, "containerRuntimeVersion": runtime}
    return {"kind": "Node", "metadata": {"name": "worker", "labels": dict(NODES)}, "status": {"nodeInfo": versions}}


@pytest.mark.parametrize(
    ("kubelet", "runtime", "mounts"),
    [
        ("v1.35.2-eks-1", "containerd://2.10.0", True),
        ("v1.34.1", "cri-o://1.34.2-3.rhaos", True),
        ("v1.32.9", "containerd://2.1.0", False),
        ("v1.35.0", "containerd://1.7.27", False),
        ("v1.36.0", "docker://29.6.2", False),
    ],
)
def test_only_new_kubelets_and_runtimes_mount_images(kubelet: str, runtime: str, mounts: bool) -> None:
    """The API server accepts the pod whatever they are."""
    assert node_from(node(kubelet, runtime)).mounts_images is mounts


@pytest.fixture
def store(store: ApiInMemory) -> ApiInMemory:
    """It has a node with image volumes, and the certificates of two new computes."""
    store.write("/api/v1/nodes/worker", node())
    for name in ("demo-1", "demo-2"):
        certified(store, name)
    return store


async def start(store: ApiInMemory, operator: Scene, name: str) -> Object:
    """Makes a compute, and returns its pod."""
    await operator.observed()
    outcome = await operator.outcome(operator.making(name))
    assert outcome.result is Result.DONE, outcome.message
    return store.objects[f"{SHOP}/pods/{name}"]


def report(store: ApiInMemory, operator: Scene, name: str, status: object) -> None:
    """Writes a pod's status, as its node does."""
    written = store.write(f"{SHOP}/pods/{name}", {"metadata": {}, "status": status})
    operator.platform.parts.writer.objects.put(written)


def test_pods_copy_their_images_once_a_mounted_one_was_empty(store: ApiInMemory) -> None:
    """Some runtimes mount an empty directory. The change of the way restarts no other compute."""

    async def whole() -> None:
        async with scene(store, postgres=listed({"name": "rum"})) as operator:
            mounting = await start(store, operator, "demo-1")
            waiting = {
                "waiting": {
                    "reason": "ErrImagePull",
                    "message": 'pull "docker.io/library/extension-rum:17-trixie": denied',
                }
            }
            assert (
                "of the extension rum cannot be pulled" in process_of(with_init(mounting, MERGER, waiting), NOW).trouble
            )

            failed = with_init(mounting, MERGER, {"terminated": {"exitCode": EMPTY_STATUS}}, "Failed")
            report(store, operator, "demo-1", failed["status"])
            copying = await start(store, operator, "demo-2")

            assert [has_image_volumes(it) for it in (mounting, copying)] == [True, False]
            assert images(mounting) == images(copying) == ["extension-rum:17-trixie"]
            members = (await operator.observed()).members
            assert not any("other pod" in members[it].revision for it in ("demo-1", "demo-2"))

    asyncio.run(whole())


def test_pods_copy_their_images_if_a_policy_refuses_image_volumes(store: ApiInMemory) -> None:
    """Pod Security did before Kubernetes 1.33, and the lists of other policies still do."""

    async def whole() -> None:
        async with scene(store, postgres=listed({"name": "rum"})) as operator:
            store.refused_volume = "image"
            assert not has_image_volumes(await start(store, operator, "demo-1"))

    asyncio.run(whole())


@pytest.mark.parametrize(("is_declared", "expected"), [(True, ["age"]), (False, ["age", "rum"])])
def test_compute_starts_without_an_untried_image_while_no_primary_serves(
    store: ApiInMemory, is_declared: bool, expected: list[str]
) -> None:
    """An image that is not pushed must not block a failover or a wake. The data of a new lakebase may need it, though."""
    status: Object = {"extensionImages": {"age": ""}, "bootstrap": {"declared": is_declared}, "primary": "demo-2"}
    waiting = {
        "waiting": {"reason": "ErrImagePull", "message": 'pull "docker.io/library/extension-rum:17-trixie": denied'}
    }
    running = {"containerStatuses": [{"name": "compute", "state": {"running": {"startedAt": LONG_AGO}}}]}

    async def whole() -> None:
        async with scene(store, status=status, postgres=listed({"name": "rum"})) as operator:
            stuck = with_init(await start(store, operator, "demo-1"), MERGER, waiting)
            report(store, operator, "demo-1", stuck["status"])
            assert [name for name, _ in images_of(await start(store, operator, "demo-2")).values()] == expected

            report(store, operator, "demo-2", running)
            available = {"type": "Available", "status": "True", "reason": "PrimaryServes", "message": ""}
            status["conditions"] = [available]
            assert list((await operator.observed()).fleet.extension_images) == ["age", "rum"]

    asyncio.run(whole())


def test_image_stays_after_its_entry_only_if_a_compute_has_run_with_it(store: ApiInMemory) -> None:
    """Deleting the entry is the remedy for an image that cannot be pulled, and must not break an extension that is in use."""

    async def whole() -> None:
        async with scene(store, postgres=listed({"name": "rum"})) as operator:
            await start(store, operator, "demo-1")
            assert [it.lacks_extensions for it in (await operator.observed()).members.values()] == [True, False]
        async with scene(store) as operator:
            assert (await operator.observed()).fleet.extension_images == {}
            running = {"name": "compute", "state": {"running": {"startedAt": LONG_AGO}}}
            report(store, operator, "demo-1", {"phase": "Running", "containerStatuses": [running]})
            observed = await operator.observed()
            assert observed.fleet.used_extension_images == {"rum": ""}
            assert "other pod" not in observed.members["demo-1"].revision
        del store.objects[f"{SHOP}/pods/demo-1"]
        async with scene(store, status={"extensionImages": {"rum": ""}}) as operator:
            assert images(await start(store, operator, "demo-2")) == ["extension-rum:17-trixie"]

    asyncio.run(whole())
