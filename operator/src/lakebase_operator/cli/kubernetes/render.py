"""`kubectl lakebase render`: prints the objects that the operator would create. Runs the real planner, without a cluster."""

from dataclasses import replace
from pathlib import Path

from lakebase_operator import naming
from lakebase_operator.api.backup import VerificationInterval
from lakebase_operator.api.cluster import DeletionPolicy, LakebaseCluster
from lakebase_operator.api.manifest import ManifestError, read_databases, read_manifests
from lakebase_operator.api.status import Bootstrap, ClusterStatus, ComputeGrant, ShardGrant
from lakebase_operator.cli.kubernetes.yaml_output import as_yaml
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.model import EnsureMember, Observed, Plan, StoreAnswer, Stored
from lakebase_operator.plan.operations.backup.step_types import BackupJob, ProofJob
from lakebase_operator.plan.operations.reshard.phases import even_ranges
from lakebase_operator.plan.operations.standby.step_types import StreamLookJob
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.kubernetes.endpoints import endpoints
from lakebase_operator.resources.kubernetes.extension_choice import extension_images
from lakebase_operator.resources.kubernetes.import_pod import import_pod
from lakebase_operator.resources.kubernetes.job_pod import job_pod
from lakebase_operator.resources.kubernetes.member import companions, safekeeper_budget
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.resources.kubernetes.pod import disk_of, pod, template, volume_claim
from lakebase_operator.resources.kubernetes.proxies import shared_by
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.kubernetes.templates import OPERATOR_IMAGE, Defaults
from lakebase_operator.resources.lakehouse import lake_replica, mirror
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.pooler_config import pooler, proxy
from lakebase_operator.resources.preloads import preload_settings, settings_for, start_settings, supplied_extensions
from lakebase_operator.resources.roles import Disk
from lakebase_operator.resources.shard_map import shard_map
from lakebase_operator.resources.site import Role
from lakebase_operator.user_messages import CommandFailed

ENGINE_IMAGE = "lakebase/engine:dev"
"""The Helm chart's default."""
_STRIPE_BLOCKS = 2048
"""The stripe size that the import uses."""
_IDS = tuple(f"00000000-0000-4000-8000-{number:012d}" for number in range(64))
"""Placeholders for the random UUIDs that the operator generates."""


def render(namespace: str | None, *, file: Path, engine_image: str | None, operator_image: str | None) -> None:
    """Prints the objects for a manifest file as YAML."""
    try:
        text = file.read_bytes()
        (cluster, branches), databases = read_manifests(text), read_databases(text)
    except OSError as error:
        raise CommandFailed(f"{file}: {error.strerror}") from error
    except ManifestError as error:
        raise CommandFailed("\n  ".join([f"{file} is invalid:", *error.problems])) from error
    for branch in branches:
        print(f"# The Branch {branch.metadata.name} is valid. Its objects are not shown.")
    for database in databases:
        print(f"# The Database {database.metadata.name} is valid. It gets only a Secret with its login.")
    if cluster is None:
        return
    name = cluster.metadata.name
    print(
        f"# The objects that the operator would create for {name}, with placeholder UUIDs: for review, "
        "or for `kubectl apply --dry-run=server`."
    )
    print(f"# Secrets are not shown: {naming.authority(name)}, logins, and a certificate for each member.")
    defaults = Defaults(engine_image or ENGINE_IMAGE, operator_image=operator_image or OPERATOR_IMAGE)
    print(as_yaml(objects_of(cluster, namespace or "", defaults)), end="")


def objects_of(cluster: LakebaseCluster, namespace: str, defaults: Defaults) -> list[Object]:
    """Returns the objects of a newly created lakebase, except Secrets and EndpointSlices.

    namespace: overrides the manifest's; defaults: the operator's settings.
    """
    owner = Owner(cluster.metadata.name, namespace or cluster.metadata.namespace or "default", _IDS[0])
    spec, standby = cluster.spec, cluster.spec.standby
    defaults = replace(defaults, extensions=tuple(extension_images(spec, defaults, {}).items()))
    waiting = [] if standby is None else [StreamLookJob(standby, "first")]
    # A standby is shown with what it gets at its promotion.
    cluster = cluster.model_copy(update={"spec": spec.model_copy(update={"standby": None})})
    status = _granted(cluster)
    found = [
        *(job_pod(cluster, owner, job.describe, defaults) for job in waiting),
        *endpoints(owner, spec.services),
        safekeeper_budget(owner, spec.safekeepers.count),
    ]
    if spec.bootstrap.import_ is None and status.identity is not None:
        found.append(import_pod(cluster, owner, status.identity, spec.page_servers.first_shards, "first", defaults))
    if spec.backup is not None and status.identity is not None:
        jobs: list[RunJob] = [BackupJob(spec.backup, status.identity.cluster, "first")]
        if spec.backup.prove is not VerificationInterval.NEVER:
            preloaded = start_settings(settings_for(spec, supplied_extensions(spec, None)))
            jobs.append(ProofJob(spec.backup, status.identity.cluster, "first", preloaded=preloaded))
        found += [job_pod(cluster, owner, job.describe, defaults) for job in jobs]
    for step in _plan(cluster, Stored(status, "1")).steps:
        if isinstance(step, EnsureMember):
            found += _member(cluster, owner, step.manifest, defaults)
    for manifest in (*_proxies(cluster, status), *_lakehouse(cluster, status)):
        found += _member(cluster, owner, manifest, defaults)
    return [*found, *shared_by(Role.POOLER, owner, spec, has_network_policies=False)]


def _lakehouse(cluster: LakebaseCluster, status: ClusterStatus) -> list[Manifest]:
    """The planner starts these members only after the bootstrap, too."""
    site, spec = PodSite(cluster.spec.object_storage.url, cluster.spec.services), cluster.spec
    if spec.lakehouse is None or status.identity is None:
        return []
    places = shard_map(cluster.metadata.name, status.shard_map_version, status.stripe_blocks, status.shards, site)
    major = spec.postgres.major_version
    replica = lake_replica(
        cluster, status.identity, status.safekeepers, places, site, major, preload_settings(spec, site, major)
    )
    return [replica, mirror(cluster, spec.lakehouse, status.identity, site)]


def _proxies(cluster: LakebaseCluster, status: ClusterStatus) -> list[Manifest]:
    """Returns the poolers and the proxy, which the planner starts only once the database exists."""
    name, spec, identity = cluster.metadata.name, cluster.spec, status.identity
    if identity is None:
        return []
    site, count = PodSite(spec.object_storage.url, spec.services), spec.pooler.instances if spec.pooler else 0
    poolers = [pooler(cluster, identity, naming.pooler(name, ordinal), site) for ordinal in range(count)]
    return [*poolers, proxy(cluster, identity, naming.proxy(name), site)] if spec.compute.sleep_after else poolers


def _granted(cluster: LakebaseCluster) -> ClusterStatus:
    """Returns a status from which the planner starts all members: its first grants, plus spares, shards and disk ids."""
    begun = _plan(cluster, None).status
    ranges = even_ranges(cluster.spec.page_servers.first_shards)
    shards = tuple(ShardGrant(shard=n, begin=begin, end=end, generation=1) for n, (begin, end) in enumerate(ranges))
    safekeepers = tuple(
        grant.model_copy(update={"disk": disk}) for grant, disk in zip(begun.safekeepers, _IDS[-8:], strict=False)
    )
    complete = {"safekeepers": safekeepers, "shards": shards, "shard_map_version": 1, "stripe_blocks": _STRIPE_BLOCKS}
    names = [naming.compute(cluster.metadata.name, n) for n in range(len(begun.computes), cluster.spec.compute.count)]
    computes = (*begun.computes, *(ComputeGrant(name=name, writer=_IDS[0], is_spare=True) for name in names))
    complete["postgres_major"] = cluster.spec.postgres.major_version
    return begun.model_copy(update={**complete, "computes": computes, "bootstrap": Bootstrap(log_created=True)})


def _plan(cluster: LakebaseCluster, stored: Stored | None) -> Plan:
    """Ignores `spec.paused`, because the planner creates nothing for a paused lakebase."""
    active = cluster.model_copy(update={"spec": cluster.spec.model_copy(update={"paused": False})})
    name, site = cluster.metadata.name, PodSite(cluster.spec.object_storage.url, cluster.spec.services)
    return plan(active, Observed(name, 1, site, stored, store=StoreAnswer.ABSENT, fresh_ids=_IDS[1:-8]))


def _member(cluster: LakebaseCluster, owner: Owner, manifest: Manifest, defaults: Defaults) -> list[Object]:
    spec = cluster.spec
    of = template(spec, manifest.role, defaults)
    keep = spec.deletion_policy is DeletionPolicy.RETAIN
    claim = volume_claim(manifest.name, owner, manifest.role, of.volume, manifest.labels, keep)
    return [
        *([claim] if disk_of(manifest.role, of) is Disk.CLAIM else []),
        *companions(manifest, owner),
        pod(manifest, owner, of),
    ]
