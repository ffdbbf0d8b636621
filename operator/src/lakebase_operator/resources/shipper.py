"""Renders shipper.toml (`docs/reference/configuration.md`), and the template of the shipper's pod."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.compute import Volume
from lakebase_operator.api.container import Resources
from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.api.status import Identity, SafekeeperGrant
from lakebase_operator.resources.kubernetes.object_storage import started_with
from lakebase_operator.resources.kubernetes.templates import Defaults, Template
from lakebase_operator.resources.member_manifest import Manifest, digest, listen, table, tables, tls
from lakebase_operator.resources.site import Port, Role, Site

BUCKET_LABEL = "bucket"
_RESOURCES = Resources.model_validate({"requests": {"cpu": "50m", "memory": "64Mi"}})
_VOLUME = Volume.model_validate({"size": "1Mi"})
"""The shipper writes no file."""
_POD_FIELDS = ("imagePullSecrets", "nodeSelector", "priorityClassName", "securityContext", "tolerations")


def shipper_name(cluster: str) -> str:
    """Returns the shipper's name, `demo-shipper`."""
    return naming.single(cluster, Role.SHIPPER)


def stream_store(spec: ClusterSpec) -> ObjectStorage | None:
    """Returns the store that gets the stream; None without one."""
    return spec.backup.to if spec.backup is not None and spec.backup.stream else None


def bucket_of(store: ObjectStorage) -> str:
    """Identifies the place that a shipper writes to, whatever its keys are."""
    return digest(store.url, store.endpoint)


def shipper(
    cluster: str, store: ObjectStorage, identity: Identity, safekeepers: Sequence[SafekeeperGrant], site: Site
) -> Manifest:
    """Returns the manifest of the shipper. Each change restarts it."""
    name = shipper_name(cluster)
    place = site.place(name, Role.SHIPPER)
    addresses = [{"append": site.place(it.name, Role.SAFEKEEPER).address(Port.APPEND)} for it in safekeepers]
    top = table({"cluster": identity.cluster, "branch": identity.branch, "backups": store.url})
    text = "\n".join([top, tables("safekeepers", addresses), listen(place), tls(place)])
    revision = digest(text, store.model_dump_json())
    files, labels = {"shipper.toml": text}, {BUCKET_LABEL: bucket_of(store)}
    return Manifest(
        name, Role.SHIPPER, place, identity.cluster, None, files, labels, revision, revision, reads_backup=True
    )


def shipper_template(spec: ClusterSpec, defaults: Defaults) -> Template:
    """Returns the template of the shipper. Without a stream, it describes a pod that is being removed."""
    store = stream_store(spec) or spec.object_storage
    if store.credentials is None and not store.service_account_name:
        # Backups are then written with the role of the first store.
        store = store.model_copy(update={"service_account_name": spec.object_storage.service_account_name})
    # A namespace whose quota demands limits has them for the page servers.
    resources = _RESOURCES.model_copy(update={"limits": spec.page_servers.resources.limits})
    overlay, without_io_uring = _placement(spec.overlay.page_servers), replace(defaults, seccomp_profile="")
    # As its `storage`, the store's Secrets are required: a pod that started before they exist would never get the keys.
    return Template(defaults.engine_image, resources, _VOLUME, without_io_uring, overlay, started_with(store), store)


def _placement(overlay: Mapping[str, object]) -> dict[str, object]:
    """The part of an overlay that suits any pod: labels, annotations, nodes, image registry and user."""
    declared = cast("dict[str, object]", overlay.get("spec") or {})
    spec = {key: declared[key] for key in _POD_FIELDS if key in declared}
    # A rule that keeps page servers apart might leave no node for the shipper.
    if isinstance(affinity := declared.get("affinity"), dict) and "nodeAffinity" in affinity:
        spec["affinity"] = {"nodeAffinity": affinity["nodeAffinity"]}
    return {**overlay, "spec": spec} if overlay else {}
