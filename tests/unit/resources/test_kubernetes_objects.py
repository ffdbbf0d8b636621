"""Members as Kubernetes objects. `golden/` has the generated objects, so that reviewers see each change.

LAKEBASE_WRITE_GOLDEN=1 writes the files again.
"""

from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest
import yaml

from control_plane.clusters import demo
from lakebase_operator import naming
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.status import (
    ClusterStatus,
    ComputeGrant,
    Configuration,
    ConfigurationMember,
    Identity,
    SafekeeperGrant,
    ShardGrant,
)
from lakebase_operator.api.survival import Apart, Survives
from lakebase_operator.resources.compute import compute
from lakebase_operator.resources.kubernetes.endpoints import Target, endpoint, targets
from lakebase_operator.resources.kubernetes.export_pod import export_pod
from lakebase_operator.resources.kubernetes.import_pod import import_pod
from lakebase_operator.resources.kubernetes.job import mesh_opt_outs, place_of_computes, pod_beside_computes
from lakebase_operator.resources.kubernetes.member import configuration, resource, safekeeper_budget, secret, service
from lakebase_operator.resources.kubernetes.meta import Object, Owner, hashed, metadata
from lakebase_operator.resources.kubernetes.network_policy import policies
from lakebase_operator.resources.kubernetes.pod import (
    NODES,
    ZONE,
    asks_for_too_much,
    growth,
    is_smaller,
    pod,
    stays_small,
    template,
    volume_claim,
)
from lakebase_operator.resources.kubernetes.removal import Remains, read_remains, removal_job
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.kubernetes.templates import Defaults, Template
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.pageserver import page_server
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_operator.resources.shard_map import shard_map
from lakebase_operator.resources.site import ENGINE_ROLES, Role
from lakebase_testing.examples import example_field
from lakebase_testing.golden import check_golden

GOLDEN = Path(__file__).parent / "golden"
OWNER = Owner("demo", "shop", "44444444-4444-4444-4444-444444444444")
IDENTITY = Identity(cluster="11111111-1111-1111-1111-111111111111", branch="22222222-2222-2222-2222-222222222222")
SAFEKEEPERS = tuple(SafekeeperGrant(name=f"demo-sk-{n}", member=n + 1, disk=f"disk-{n}") for n in range(3))
SHARDS = (ShardGrant(shard=0, begin=0, end=1 << 32, generation=4),)
CLUSTER = demo(
    objectStorage={"url": "s3://bucket/demo", "endpoint": "http://s3:9000", "credentials": {"secretName": "s3"}},
    compute={"resources": {"requests": {"cpu": "1", "memory": "2Gi"}}, "cache": {"size": "10Gi"}},
    safekeepers={"storage": {"size": "20Gi", "storageClass": "fast"}},
)
IMPORTED = demo(
    objectStorage={"url": "s3://bucket/demo"},
    bootstrap={"import": {"from": {"volumeClaim": {"claimName": "old", "path": "pgdata"}}}},
)
SITE = PodSite("s3://bucket/demo")
IMAGE = "lakebase/engine:1"
DEFAULTS = Defaults(IMAGE)


def manifests() -> dict[Role, Manifest]:
    """A manifest for each kind of member."""
    places = shard_map("demo", 3, 2048, SHARDS, SITE)
    grant = ComputeGrant(name="demo-0", writer="33333333-3333-3333-3333-333333333333")
    return {
        Role.SAFEKEEPER: safekeeper("demo", IDENTITY, SAFEKEEPERS[1], SITE),
        Role.PAGE_SERVER: page_server(CLUSTER, IDENTITY, SHARDS[0], SAFEKEEPERS, SITE),
        Role.COMPUTE: compute(CLUSTER, IDENTITY, grant, SAFEKEEPERS, places, SITE),
    }


def objects_of(role: Role) -> list[Object]:
    """All objects of a member."""
    manifest, of = manifests()[role], template(CLUSTER.spec, role, DEFAULTS)
    files = {"tls.crt": "(certificate)", "tls.key": "(key)", "ca.crt": "(authority)"}
    claim = volume_claim(manifest.name, OWNER, role, of.volume, manifest.labels, keep=True)
    return [
        service(manifest, OWNER),
        resource(manifest, OWNER),
        configuration(manifest, OWNER),
        secret(manifest, OWNER, files, renew_after=1_800_000_000, issuer="0123456789abcdef."),
        *([] if role is Role.COMPUTE else [claim]),
        pod(manifest, OWNER, of),
    ]


def cluster_objects() -> list[Object]:
    """The objects that exist once per lakebase."""
    primary = Target("demo-0", "10.0.0.7", "55555555-5555-5555-5555-555555555555", "worker-2")
    return [
        endpoint("demo-rw", OWNER, CLUSTER.spec.services.rw),
        targets("demo-rw", OWNER, [primary]),
        safekeeper_budget(OWNER, 3),
        import_pod(CLUSTER, OWNER, IDENTITY, 1, "first", DEFAULTS),
        import_pod(IMPORTED, OWNER, IDENTITY, 1, "first", DEFAULTS, user=999),
        *policies(OWNER, "lakebase-system"),
    ]


def jobs_of(cluster: LakebaseCluster, defaults: Defaults = DEFAULTS) -> dict[str, Object]:
    """The pods of import and export, and the pod template of the removal Job."""
    spec = cluster.spec
    place = place_of_computes(spec) | mesh_opt_outs(spec.overlay.compute)
    remains = Remains("n", "u", "c", spec.object_storage, place, spec.page_servers.resources)
    removal = cast("dict[str, Object]", removal_job(OWNER, read_remains(remains.text()), defaults, {})["spec"])
    return {
        "import": import_pod(cluster, OWNER, IDENTITY, 1, "first", defaults),
        "export": export_pod(
            cluster, OWNER, IDENTITY, range(cluster.spec.page_servers.first_shards), defaults, "copy", ""
        ),
        "removal": removal["template"],
    }


def members_of(cluster: LakebaseCluster, defaults: Defaults = DEFAULTS) -> dict[str, Object]:
    """A pod for each role."""
    return {
        role.value: pod(manifest, OWNER, template(cluster.spec, role, defaults))
        for role, manifest in manifests().items()
    }


def spec_of(document: Object) -> dict[str, dict[str, object]]:
    """The `spec` of a pod."""
    return cast("dict[str, dict[str, object]]", document["spec"])


def container_of(document: Object) -> dict[str, object]:
    """The first container of a pod."""
    return cast("list[dict[str, object]]", spec_of(document)["containers"])[0]


@pytest.mark.parametrize(
    ("name", "documents"),
    [*((role.value, objects_of(role)) for role in ENGINE_ROLES), ("cluster", cluster_objects())],
)
def test_objects_are_those_of_the_golden_files(name: str, documents: list[Object]) -> None:
    """The author and the reviewers of a change see its effect on the objects."""
    check_golden(GOLDEN / f"{name}.yaml", documents)


@pytest.mark.parametrize(
    ("changes", "restarted"),
    [
        ({"objectStorage": {"url": "s3://bucket", "credentials": {"secretName": "new"}}}, ["safekeeper", "pageserver"]),
        ({"objectStorage": {"url": "s3://bucket", "endpoint": "http://s3:9000"}}, ["safekeeper", "pageserver"]),
        ({"compute": {"cache": {"size": "10Gi", "storageClass": "fast"}}}, ["compute"]),
        ({"failover": {"detection": "2s"}}, []),
    ],
    ids=["keys", "store", "disk", "nothing"],
)
def test_members_restart_for_changes_that_they_read_only_at_their_start(
    changes: dict[str, object], restarted: list[str]
) -> None:
    """Members once never used the keys of a new Secret. When the old Secret was deleted, no container could start again."""
    declared: dict[str, object] = {"objectStorage": {"url": "s3://bucket", "credentials": {"secretName": "old"}}}

    before, after = (
        {role: template(demo(**spec).spec, role, DEFAULTS).digest for role in ENGINE_ROLES}
        for spec in (declared, {**declared, **changes})
    )

    assert {role.value for role in ENGINE_ROLES if before[role] != after[role]} == set(restarted)


def test_argo_cd_does_not_prune_objects_that_outlive_a_lakebase() -> None:
    """An Argo CD application had the same name as the lakebase. It mistook the volumes for objects that were removed from git,
    and deleted the log.
    """
    claim = volume_claim("demo-sk-0", OWNER, Role.SAFEKEEPER, CLUSTER.spec.safekeepers.storage, {}, keep=True)

    for meta in (cast("Object", claim["metadata"]), metadata(OWNER, "demo-ca", owned=False)):
        assert "ownerReferences" not in meta
        assert "app.kubernetes.io/instance" not in cast("Object", meta["labels"])


def test_the_import_pod_does_not_change_the_modes_of_source_files() -> None:
    """With `fsGroup`, Kubernetes would change the modes of the files, and PostgreSQL would no longer start with them."""
    found = import_pod(IMPORTED, OWNER, IDENTITY, 1, "first", DEFAULTS, user=999)
    spec = cast("dict[str, dict[str, object]]", found["spec"])

    assert "fsGroup" not in spec["securityContext"]
    assert {"name": "source", "persistentVolumeClaim": {"claimName": "old", "readOnly": True}} in spec["volumes"]


def test_import_and_removal_run_with_the_pod_settings_of_computes() -> None:
    """The image was in a registry that needs a login. The manifest had the login for the members only, so the import once waited
    for the image for ever.
    """
    spec = {"imagePullSecrets": [{"name": "registry"}], "nodeSelector": {"ssd": "true"}}
    cluster = demo(overlay={"compute": {"spec": {**spec, "containers": [{"name": "compute", "tty": True}]}}})

    for document in jobs_of(cluster).values():
        found = spec_of(document)
        assert {key: found[key] for key in spec} == {**spec, "nodeSelector": {**NODES, "ssd": "true"}}
        assert len(found["containers"]) == 1


def test_jobs_stay_out_of_a_mesh_with_the_computes() -> None:
    """Beside Istio's sidecar, the removal's Job never ended. No other label may reach a job: a Service may select by it."""
    noted = {
        "labels": {"sidecar.istio.io/inject": "false", "app": "db"},
        "annotations": {"linkerd.io/inject": "disabled"},
    }
    cluster = demo(overlay={"compute": {"metadata": noted}})
    beside = pod_beside_computes(cluster.spec, metadata(OWNER, "demo-backup"), {"name": "backup"}, DEFAULTS)

    for document in (*jobs_of(cluster).values(), beside):
        found = cast("dict[str, dict[str, str]]", document["metadata"])
        assert (found["labels"]["sidecar.istio.io/inject"], "app" in found["labels"]) == ("false", False)
        assert found["annotations"]["linkerd.io/inject"] == "disabled"


def test_the_removal_job_ignores_privileges_in_its_secret() -> None:
    """The settings of the removal job are in a Secret. A user who may write Secrets must not be able to create privileged pods
    that way.
    """
    remains = Remains(
        "n",
        "u",
        "c",
        CLUSTER.spec.object_storage,
        {"hostPID": True, "serviceAccountName": "admin", "metadata": {"labels": {"identity": "admin"}}},
    )

    assert removal_job(OWNER, remains, DEFAULTS, {}) == removal_job(OWNER, replace(remains, place={}), DEFAULTS, {})


def test_the_removal_job_passes_no_secret_to_a_container_with_a_role() -> None:
    """A variable in the Secret could send the token of the service account to another host."""
    storage = demo(
        objectStorage={"url": "s3://b", "credentials": {"secretName": "theirs"}, "serviceAccountName": "admin"}
    ).spec.object_storage

    job = removal_job(OWNER, Remains("n", "u", "c", storage), DEFAULTS, {"AWS_REGION": "eu-central-1"})

    container = container_of(cast("dict[str, Object]", job["spec"])["template"])
    assert "envFrom" not in container
    assert container["env"] == [{"name": "AWS_REGION", "value": "eu-central-1"}]


RESOURCES = {"requests": {"cpu": "100m", "memory": "256Mi"}, "limits": {"cpu": "1", "memory": "512Mi"}}


def test_import_export_and_removal_declare_the_resources_of_page_servers() -> None:
    """Without resources, a quota refused these pods, so no lakebase could begin."""
    cluster = demo(pageServers={"resources": RESOURCES})

    assert [container_of(document)["resources"] for document in jobs_of(cluster).values()] == [RESOURCES] * 3


@pytest.mark.parametrize(
    ("user", "expected"),
    [(1_000_700_000, dict.fromkeys(("runAsUser", "runAsGroup", "fsGroup"), 1_000_700_000)), (None, {})],
    ids=["of the namespace's range", "chosen by the cluster"],
)
def test_all_pods_run_as_the_configured_user(user: int | None, expected: dict[str, int]) -> None:
    """OpenShift refuses pods with a user ID outside of the range of their namespace."""
    defaults = Defaults(IMAGE, user=user)
    for document in (*members_of(CLUSTER, defaults).values(), *jobs_of(CLUSTER, defaults).values()):
        security = spec_of(document)["securityContext"]
        assert {key: security[key] for key in ("runAsUser", "runAsGroup", "fsGroup") if key in security} == expected
        assert security["runAsNonRoot"] is True


def test_import_export_and_removal_run_as_the_user_of_computes() -> None:
    """If each namespace has its own range of user IDs, only the manifest can name the user."""
    user = {"runAsUser": 1_000_800_000, "fsGroup": 1_000_800_000}
    cluster = demo(
        overlay={"compute": {"spec": {"securityContext": {**user, "sysctls": [{"name": "a", "value": "b"}]}}}}
    )

    for document in jobs_of(cluster).values():
        security = spec_of(document)["securityContext"]
        assert {key: security[key] for key in user} == user
        assert "sysctls" not in security


@pytest.mark.parametrize("user", [10_001, None])
def test_members_restart_for_another_user_only(user: int | None) -> None:
    """The default user is not part of the digest, so an upgrade of the operator restarts no member."""
    for role in ENGINE_ROLES:
        before, after = (template(CLUSTER.spec, role, each).digest for each in (DEFAULTS, Defaults(IMAGE, user=user)))
        assert (before == after) is (user == DEFAULTS.user)


def test_all_pods_except_computes_get_the_role_and_the_authority_of_the_store() -> None:
    """Computes run the statements of users, so they must not reach the store."""
    cluster = demo(objectStorage=example_field("company-storage.yaml", "objectStorage"))
    members = members_of(cluster)
    compute = members.pop("compute")

    for document in (*members.values(), *jobs_of(cluster).values()):
        container, spec = container_of(document), spec_of(document)
        variables = {str(each["name"]): each["value"] for each in cast("list[Object]", container["env"])}
        directory = str(variables["SSL_CERT_FILE"]).rpartition("/")[0]
        [volume] = [each for each in cast("list[Object]", spec["volumes"]) if each["name"] == "object-storage"]
        [mount] = [each for each in cast("list[Object]", container["volumeMounts"]) if each["name"] == "object-storage"]
        assert cast("Object", volume["secret"])["secretName"] == "company"
        assert mount["mountPath"] == directory
        assert spec["serviceAccountName"] == "shop-bucket"
        assert (
            cast("dict[str, dict[str, str]]", document["metadata"])["labels"]["azure.workload.identity/use"] == "true"
        )
    assert "company" not in str(compute)
    assert "serviceAccountName" not in spec_of(compute)


def test_the_operator_uses_the_imported_superuser_only_until_it_has_a_role() -> None:
    """The operator first connects as the imported superuser, and only to one database. Afterwards, this superuser needs its
    password there, too.
    """
    places, grant = shard_map("demo", 3, 2048, SHARDS, SITE), ComputeGrant(name="demo-0", writer="w")

    def access(*, lacks_operator: bool) -> str:
        made = compute(IMPORTED, IDENTITY, grant, SAFEKEEPERS, places, SITE, lacks_operator=lacks_operator)
        return made.files["pg_hba.conf"]

    assert "hostssl template1 postgres 0.0.0.0/0 cert map=lakebase_first\n" in access(lacks_operator=True)
    assert "template1" not in access(lacks_operator=False)


@pytest.mark.parametrize("name", [*members_of(CLUSTER), *jobs_of(CLUSTER)])
def test_pods_are_what_the_policy_restricted_permits(name: str) -> None:
    """Databases often run in namespaces that enforce this policy."""
    document = {**members_of(CLUSTER), **jobs_of(CLUSTER)}[name]
    spec = spec_of(document)
    pod_security = spec["securityContext"]

    assert pod_security["runAsNonRoot"] is True
    assert pod_security["seccompProfile"] == {"type": "RuntimeDefault"}
    assert spec["automountServiceAccountToken"] is False
    for container in cast("list[dict[str, dict[str, object]]]", spec["containers"]):
        security = container["securityContext"]
        assert security["allowPrivilegeEscalation"] is False
        assert security["readOnlyRootFilesystem"] is True
        assert security["capabilities"] == {"drop": ["ALL"]}


def test_pods_select_nodes_that_can_run_the_images() -> None:
    """On a node with another processor, members ended at once, again and again."""
    cluster = demo(overlay={"compute": {"spec": {"nodeSelector": {"kubernetes.io/arch": "arm64", "ssd": "true"}}}})

    for document in (*members_of(CLUSTER).values(), *jobs_of(CLUSTER).values()):
        assert spec_of(document)["nodeSelector"] == {"kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64"}
    chosen = {"kubernetes.io/os": "linux", "kubernetes.io/arch": "arm64", "ssd": "true"}
    assert spec_of(members_of(cluster)["compute"])["nodeSelector"] == chosen


def test_the_cluster_autoscaler_may_evict_members() -> None:
    """Without the annotation, it never removes a node with a member: it does not know what owns these pods."""
    for document in members_of(CLUSTER).values():
        notes = cast("dict[str, dict[str, str]]", document["metadata"])["annotations"]
        assert notes["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "true"


def test_a_temporary_replacement_of_a_safekeeper_needs_its_own_node() -> None:
    """One of three nodes is down. On a node with another safekeeper, the replacement would stay for ever, and the loss of that
    node would then stop all commits.

    The replacement does not keep other members off its node: a member whose pod is deleted for a moment may have its disk there.
    """

    def is_bound(*, disk: str, is_stand_in: bool) -> bool:
        grant = SafekeeperGrant(name="demo-sk-3", member=4, disk=disk, is_stand_in=is_stand_in)
        made = pod(safekeeper("demo", IDENTITY, grant, SITE), OWNER, template(CLUSTER.spec, Role.SAFEKEEPER, DEFAULTS))
        spec = cast("dict[str, dict[str, dict[str, object]]]", made["spec"])
        assert list(spec["affinity"]["podAntiAffinity"]) == ["preferredDuringSchedulingIgnoredDuringExecution"]
        [spread] = cast("list[Object]", spec["topologySpreadConstraints"])
        return spread["whenUnsatisfiable"] == "DoNotSchedule"

    assert is_bound(disk="", is_stand_in=True)
    assert not is_bound(disk="", is_stand_in=False)
    # After it has joined the log, the replacement's next pod runs where its disk is.
    assert not is_bound(disk="d", is_stand_in=True)


def spread_of(grant: SafekeeperGrant, overlay: Object) -> list[tuple[object, ...]]:
    """Returns label, kind and skew of each spreading rule in a safekeeper's pod."""
    of = replace(template(CLUSTER.spec, Role.SAFEKEEPER, DEFAULTS), overlay=overlay)
    spec = cast("dict[str, list[Object]]", pod(safekeeper("demo", IDENTITY, grant, SITE), OWNER, of)["spec"])
    return [(it["topologyKey"], it["whenUnsatisfiable"], it["maxSkew"]) for it in spec["topologySpreadConstraints"]]


def test_a_limit_for_zones_holds_until_the_safekeeper_has_a_disk_and_restarts_nothing() -> None:
    """Afterwards the pod must run where its volume is. The API server refuses two limits for one label."""
    waiting = SafekeeperGrant(name="demo-sk-3", member=4, apart=Apart(across=Survives.ZONE, most=2))
    joined, soft = waiting.but(disk="d"), ("kubernetes.io/hostname", "ScheduleAnyway", 1)
    own = {"topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule", "maxSkew": 1}

    assert spread_of(waiting, {}) == [soft, (ZONE, "DoNotSchedule", 2)]
    assert spread_of(waiting, {"spec": {"topologySpreadConstraints": [own]}}) == [soft, (ZONE, "DoNotSchedule", 1)]
    assert spread_of(joined, {}) == [soft]
    assert len({safekeeper("demo", IDENTITY, grant, SITE).revision for grant in (waiting, joined)}) == 1


def test_a_move_counts_only_the_safekeepers_that_it_names() -> None:
    """Regression: a former member that stayed for an undo kept the new safekeeper out of the only free zone."""
    apart = Apart(across=Survives.ZONE, most=1, among=("demo-sk-0", "demo-sk-3"))
    manifest = safekeeper("demo", IDENTITY, SafekeeperGrant(name="demo-sk-3", member=4, apart=apart), SITE)

    made = pod(manifest, OWNER, template(CLUSTER.spec, Role.SAFEKEEPER, DEFAULTS))

    *_, limit = cast("dict[str, list[dict[str, Object]]]", made["spec"])["topologySpreadConstraints"]
    assert limit["labelSelector"]["matchExpressions"] == [
        {"key": "lakebase.dev/member", "operator": "In", "values": ["demo-sk-0", "demo-sk-3"]}
    ]


def test_the_successor_of_a_lost_page_server_avoids_its_zone() -> None:
    """The zone's other nodes may be gone, too, and would look like the emptiest."""
    made = pod(
        safekeeper("demo", IDENTITY, SAFEKEEPERS[0], SITE),
        OWNER,
        template(CLUSTER.spec, Role.SAFEKEEPER, DEFAULTS),
        0,
        ("a1", "a"),
    )

    assert str({"key": ZONE, "operator": "NotIn", "values": ["a"]}) in str(cast("Object", made["spec"])["affinity"])


def test_computes_have_no_key_to_object_storage() -> None:
    """Computes run users' code, which must not reach the only durable copy of the data."""
    text = yaml.safe_dump_all(objects_of(Role.COMPUTE))

    assert "s3" not in text


def test_an_unchanged_object_has_the_same_hash_and_a_changed_one_another() -> None:
    """The operator compares hashes, so an idle lakebase causes no writes."""
    once, again = (hashed(objects_of(Role.SAFEKEEPER)[0]) for _ in range(2))
    other = hashed(objects_of(Role.PAGE_SERVER)[0])

    assert once == again
    assert once["metadata"] != other["metadata"]


def test_another_image_or_other_resources_are_another_template() -> None:
    """A new image or new resources need a restart; a larger disk does not."""
    role = Role.SAFEKEEPER
    before = template(demo().spec, role, DEFAULTS).digest
    faster = demo(safekeepers={"resources": {"limits": {"cpu": "2"}}})
    labelled = demo(overlay={"safekeepers": {"metadata": {"labels": {"team": "shop"}}}})
    larger = demo(safekeepers={"storage": {"size": "30Gi"}})

    assert template(CLUSTER.spec, role, Defaults("lakebase/engine:2")).digest != before
    assert template(CLUSTER.spec, role, Defaults(IMAGE, "lakebase/io-uring.json")).digest != before
    assert template(faster.spec, role, DEFAULTS).digest != before
    assert template(labelled.spec, role, DEFAULTS).digest != before
    assert template(larger.spec, role, DEFAULTS).digest == before


def test_the_same_quantity_in_other_words_is_the_same_template() -> None:
    """`1000m` in place of `1` once restarted every member. Digests of an earlier release, of the spelling, match too."""

    def of(cpu: object, memory: str) -> Template:
        """A template with these requests, both in `resources` and in the overlay."""
        asked = {"requests": {"cpu": cpu, "memory": memory}}
        container = {"name": "compute", "resources": asked}
        volume = {"name": "tmp", "emptyDir": {"sizeLimit": memory}}
        patch = {"spec": {"containers": [container], "volumes": [volume]}}
        return template(demo(compute={"resources": asked}, overlay={"compute": patch}).spec, Role.COMPUTE, DEFAULTS)

    assert of("1000m", "1024Mi").is_noted_as(of(1, "1Gi").digest)
    assert not of("1001m", "1Gi").is_noted_as(of("1", "1Gi").digest)
    # The digest as an earlier release computed it.
    assert of("1000m", "1024Mi").is_noted_as("0475426d66558121")
    assert of("1", "1Gi").is_noted_as("171d3d237699ae93")
    assert of("1", "1Gi").digest == "171d3d237699ae93"


def test_an_overlay_adds_to_a_pod_and_takes_nothing_away() -> None:
    """The operator's own labels and the security settings stay."""
    role = Role.COMPUTE
    patch = {
        "metadata": {"labels": {"team": "shop", "lakebase.dev/cluster": "other"}, "annotations": {"note": "x"}},
        "spec": {
            "priorityClassName": "high",
            "tolerations": [{"key": "dedicated", "operator": "Exists"}],
            "containers": [
                {"name": "compute", "env": [{"name": "TZ", "value": "UTC"}]},
                {"name": "beside", "image": "i"},
            ],
            "volumes": [{"name": "tmp", "emptyDir": {"sizeLimit": "1Gi"}}],
        },
    }
    spec = demo(overlay={"compute": patch}).spec
    manifest = manifests()[role]
    plain = cast("dict[str, dict[str, list[object]]]", pod(manifest, OWNER, template(demo().spec, role, DEFAULTS)))

    found = cast("dict[str, dict[str, list[object]]]", pod(manifest, OWNER, template(spec, role, DEFAULTS)))

    assert found["metadata"]["labels"] == {**cast("Object", plain["metadata"]["labels"]), "team": "shop"}
    assert cast("Object", found["metadata"]["annotations"])["note"] == "x"
    assert (
        cast("Object", found["metadata"]["annotations"]).keys()
        > cast("Object", plain["metadata"]["annotations"]).keys()
    )
    assert found["spec"]["priorityClassName"] == "high"
    assert found["spec"]["tolerations"] == [*plain["spec"]["tolerations"], {"key": "dedicated", "operator": "Exists"}]
    ours = cast("Object", plain["spec"]["containers"][0])
    assert found["spec"]["containers"] == [
        {**ours, "env": [*cast("list[object]", ours["env"]), {"name": "TZ", "value": "UTC"}]},
        {"name": "beside", "image": "i"},
    ]
    assert {"name": "tmp", "emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}} in found["spec"]["volumes"]


def test_a_seccomp_profile_of_the_nodes_replaces_the_default_one() -> None:
    """The policy `restricted` permits only these two kinds of profiles."""
    of = template(CLUSTER.spec, Role.SAFEKEEPER, Defaults(IMAGE, "lakebase/io-uring.json"))

    document = pod(manifests()[Role.SAFEKEEPER], OWNER, of)

    security = cast("dict[str, dict[str, object]]", document["spec"])["securityContext"]
    assert security["seccompProfile"] == {"type": "Localhost", "localhostProfile": "lakebase/io-uring.json"}


@pytest.mark.parametrize(
    ("requested", "phase", "expected"),
    [
        ("20Gi", "Bound", False),
        ("20480Mi", "Bound", False),
        ("21474836480", "Bound", False),
        ("22G", "Bound", False),
        ("21G", "Bound", True),
        # The API server stores `20.1Gi`, `19.9Gi` and `1e11` in this form.
        ("21582210662400m", "Bound", False),
        ("21367462297600m", "Bound", True),
        ("100e9", "Bound", False),
        ("19Gi", "Bound", True),
        ("19Gi", "Pending", False),
    ],
)
def test_a_claim_grows_when_more_was_declared_since(requested: str, phase: str, expected: bool) -> None:
    """The same size in other units is no change, also if a person has extended the claim by hand: the operator once planned
    nothing more after that.

    Before there is a volume, the API server refuses each change of the size. This refusal once counted for ever.
    """
    volume = CLUSTER.spec.safekeepers.storage
    claim = volume_claim("demo-sk-0", OWNER, Role.SAFEKEEPER, volume, {}, keep=True)
    claim |= {"spec": {"resources": {"requests": {"storage": requested}}}, "status": {"phase": phase}}

    assert is_smaller(claim, volume) is expected


@pytest.mark.parametrize(("requested", "expected"), [("19Gi", True), ("20Gi", False)])
def test_a_claim_whose_class_has_refused_to_let_it_grow_is_not_asked_again(requested: str, expected: bool) -> None:
    """The status reports the claim until there is more room for it."""
    volume = CLUSTER.spec.safekeepers.storage
    claim = volume_claim("demo-sk-0", OWNER, Role.SAFEKEEPER, volume, {}, keep=True)
    claim |= {"spec": {"resources": {"requests": {"storage": requested}}}, "status": {"phase": "Bound"}}
    noted = {**claim, "metadata": {"annotations": {naming.ANNOTATION_REFUSED_SIZE: "20Gi"}}}

    assert stays_small(noted, volume) is expected
    assert not is_smaller(noted, volume)
    assert not stays_small(claim, volume)


@pytest.mark.parametrize(
    ("requested", "asked", "has", "expected"),
    [
        ("2000Gi", "2000Gi", "20Gi", True),
        ("2000Gi", "2000Gi", "2000Gi", False),
        ("30Gi", None, "20Gi", False),
        ("20Gi", "20Gi", "20Gi", False),
        # The size was corrected, but Kubernetes accepts no lower request than this.
        ("20481Mi", "20481Mi", "20Gi", False),
    ],
)
def test_a_claim_no_longer_requests_a_size_that_was_corrected(
    requested: str, asked: str | None, has: str, expected: bool
) -> None:
    """Otherwise the volume would grow on the day when its storage class supports it. A size that a person has requested by hand
    stays.
    """
    volume = CLUSTER.spec.safekeepers.storage
    claim = volume_claim("demo-sk-0", OWNER, Role.SAFEKEEPER, volume, {}, keep=True)
    claim |= {"spec": {"resources": {"requests": {"storage": requested}}}}
    claim |= {"status": {"phase": "Bound", "capacity": {"storage": has}}}
    notes = {naming.ANNOTATION_ASKED_SIZE: asked} if asked else {}
    claim |= {"metadata": {"name": "demo-sk-0", "annotations": notes}}

    assert asks_for_too_much(claim, volume) is expected
    if expected:
        asked_now = cast("dict[str, dict[str, dict[str, str]]]", growth(claim, OWNER, volume)["spec"])
        assert asked_now["resources"]["requests"]["storage"] == "20481Mi", (
            "Kubernetes refuses what the volume has already"
        )


@pytest.mark.parametrize(
    ("members", "new_members", "others", "needed"),
    [
        ((1, 2, 3), None, ["demo-sk-3"], 2),
        ((1, 2, 3), (1, 3, 4), ["demo-sk-1", "demo-sk-3"], 2),
        ((1, 2, 3), (1, 2, 3, 4), ["demo-sk-3"], 3),
        ((1, 2, 3, 4), None, [], 3),
    ],
    ids=["is to join", "replaces one", "is one more", "has joined"],
)
def test_the_disruption_budget_counts_only_safekeepers_with_a_vote(
    members: tuple[int, ...], new_members: tuple[int, ...] | None, others: list[str], needed: int
) -> None:
    """One safekeeper was down, and its replacement was ready, but far behind. Draining a node stopped a second one, and all
    commits waited.
    """

    def listed(numbers: tuple[int, ...]) -> tuple[ConfigurationMember, ...]:
        return tuple(ConfigurationMember(member=n, disk=f"disk-{n - 1}", address="") for n in numbers)

    status = ClusterStatus(
        safekeepers=(*SAFEKEEPERS, SafekeeperGrant(name="demo-sk-3", member=4, is_stand_in=True)),
        membership=Configuration(
            generation=2, members=listed(members), new_members=listed(new_members) if new_members else None
        ),
    )

    spec = cast("Object", safekeeper_budget(OWNER, 5, status)["spec"])

    selector = cast("Object", spec["selector"])
    excluded = [{"key": naming.LABEL_MEMBER, "operator": "NotIn", "values": others}] if others else None
    assert (selector.get("matchExpressions"), spec["minAvailable"]) == (excluded, needed)
