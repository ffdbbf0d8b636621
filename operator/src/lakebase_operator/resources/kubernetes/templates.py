"""What the manifest and the operator's settings say about the pods of each role. `pod.py` makes the pods."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.compute import Volume
from lakebase_operator.api.container import Resources
from lakebase_operator.api.extension_images import references
from lakebase_operator.api.lakehouse import Lakehouse, LakeStorage
from lakebase_operator.api.object_storage import ObjectStorage
from lakebase_operator.api.pooler import Pooler
from lakebase_operator.api.quantities import shortest
from lakebase_operator.resources.kubernetes.object_storage import started_with
from lakebase_operator.resources.kubernetes.overlay import merged, priority_class, with_shortest_quantities
from lakebase_operator.resources.member_manifest import digest

USER = 10001
"""The user `lakebase` of the images. Any other user works, too, except root: PostgreSQL refuses root."""
OPERATOR_IMAGE = "lakebase/operator:dev"
LAKEHOUSE_IMAGE = "lakebase/lakehouse:dev"
"""The Helm chart's defaults."""
NO_REGISTRY = "none"
"""As the chart's `images.extensions`: declaring an extension pulls no image."""

PROXY_RESOURCES = Resources.model_validate({"requests": {"cpu": "50m", "memory": "64Mi"}})
"""Without requests, a proxy would be the first pod that a busy node starves or evicts."""
_PROXY_VOLUME = Volume.model_validate({"size": "64Mi"})
"""In memory: the sockets and generated files of a pooler or a proxy."""
_BESIDE_CACHE_BYTES = 256 << 20
"""What a page server requests of its node's disk for the layers that it is writing, and for its container's log."""


@dataclass(frozen=True)
class Defaults:
    """The operator's own settings for all pods."""

    engine_image: str
    seccomp_profile: str = ""
    """A seccomp profile on the nodes that permits io_uring. Empty: the container runtime's default, which forbids it."""
    user: int | None = USER
    """User and group of all pods; None: the cluster chooses them, as OpenShift does."""
    operator_image: str = OPERATOR_IMAGE
    """For poolers and proxies."""
    lakehouse_image: str = LAKEHOUSE_IMAGE
    extension_registry: str = ""
    """Where the images of extensions are; empty: beside the engine's image."""
    extensions: tuple[tuple[str, str], ...] = ()
    """The items of the `Images` that are in force for one lakebase."""

    @property
    def extension_prefix(self) -> str:
        """What precedes the name of an extension's image."""
        if self.extension_registry not in ("", NO_REGISTRY):
            return f"{self.extension_registry.rstrip('/')}/"
        return "".join(self.engine_image.rpartition("/")[:2])

    def extension_references(self, major: int) -> dict[str, str]:
        """Returns the image of each of `extensions` for this major."""
        return references(dict(self.extensions), major, self.extension_prefix) if self.extensions else {}


@dataclass(frozen=True)
class Template:
    """The settings of the user and of the operator for the pods of one role."""

    image: str
    resources: Resources
    volume: Volume
    defaults: Defaults
    overlay: Mapping[str, object]
    started_with: Mapping[str, str]
    """Further settings that a pod reads only at its start, such as the name of the Secret for object storage."""
    storage: ObjectStorage | None = None
    """None for computes: they need no object storage, and so get no credentials for it."""
    backup: ObjectStorage | None = None
    """The `backup_store` of the role. Not in the digest: the revision covers it while it is needed."""
    keeps_image: bool = False
    """The image is the operator's, and not in the digest: an update of the operator must not disconnect clients."""
    catalog_secret: str = ""
    """For the mirror: the Secret with the keys to its catalog."""
    scaled: tuple[str, ...] = ()
    """The resources whose requests follow the load once the pod runs. Not in the digest."""
    is_on_node: bool = False
    """For a page server: `volume` is on the node's disk, and goes with the pod."""
    extensions: tuple[tuple[str, str], ...] = ()
    """For a member that runs PostgreSQL: those of `defaults`."""
    mounts_images: bool = False
    """The extensions are image volumes, and not copies. Not in the digest."""

    @cached_property
    def digest(self) -> str:
        """Hash of the template, stored in an annotation of each pod. The spelling of a quantity does not change it."""
        declared = self.resources
        asked = {"requests": declared.requests, "limits": declared.limits}
        same = {name: each.model_copy(update={"cpu": shortest(each.cpu)}) for name, each in asked.items()}
        return self._digest(declared.model_copy(update=same), with_shortest_quantities(self.overlay))

    def is_noted_as(self, noted: str) -> bool:
        """Returns whether a pod with this digest was started from this template. If not, the pod needs a restart."""
        # Also accept the digest of an earlier release, which hashed quantities as they were written.
        return noted == self.digest or noted == self._digest(self.resources, self.overlay)  # The second is slow.

    def _digest(self, resources: Resources, overlay: object) -> str:
        # Unset parts are left out, so that a later operator can add parts without changing existing digests.
        user = {"user": self.defaults.user} if self.defaults.user != USER else {}
        extensions = [(key, image or self.defaults.extension_prefix) for key, image in self.extensions]
        more = (self.defaults.seccomp_profile, overlay, self.started_with, user, extensions)
        texts = [json.dumps(part, sort_keys=True) for part in more if part]
        return digest("" if self.keeps_image else self.image, resources.model_dump_json(), *texts)


def safekeeper(spec: ClusterSpec, defaults: Defaults) -> Template:
    """Returns the template of the safekeepers."""
    declared, overlay, store = spec.safekeepers, _ranked(spec.overlay.safekeepers, spec), spec.object_storage
    image = defaults.engine_image
    return Template(image, declared.resources, declared.storage, defaults, overlay, started_with(store), store)


def page_server(spec: ClusterSpec, defaults: Defaults) -> Template:
    """Returns the template of the page servers."""
    declared, overlay, store = spec.page_servers, _ranked(spec.overlay.page_servers, spec), spec.object_storage
    image = defaults.engine_image
    if not declared.cache_on_node:
        return Template(image, declared.resources, declared.cache, defaults, overlay, started_with(store), store)
    disk = Volume.model_construct(size=declared.cache.size + _BESIDE_CACHE_BYTES)
    read_once = started_with(store) | {"disk": "node"}
    return Template(image, declared.resources, disk, defaults, overlay, read_once, store, is_on_node=True)


def without_cache_request(on_node: Template) -> Template:
    """Returns a page server's template whose pod needs hardly any of its node's disk to start. The cache still grows there."""
    disk = Volume.model_construct(size=_BESIDE_CACHE_BYTES)
    return replace(on_node, volume=disk, started_with={**on_node.started_with, "disk": "node, not requested"})


def compute(spec: ClusterSpec, defaults: Defaults) -> Template:
    """Returns the template of the computes, and of the mirror's replica."""
    declared, image = spec.compute, spec.postgres.image or defaults.engine_image
    disk = {"storageClass": declared.cache.storage_class} if declared.cache.storage_class else {}
    scaled = declared.autoscale.scaled if declared.autoscale else ()
    plain = Template(image, declared.pod_resources, declared.cache, defaults, spec.overlay.compute, disk, scaled=scaled)
    return replace(plain, extensions=defaults.extensions)


def pooler(spec: ClusterSpec, defaults: Defaults) -> Template:
    """Returns the template of the poolers."""
    declared = spec.pooler or Pooler()
    return _proxy_template(declared.image, declared.resources, spec.overlay.pooler, defaults)


def proxy(spec: ClusterSpec, defaults: Defaults) -> Template:
    """Returns the template of the proxy."""
    return _proxy_template("", PROXY_RESOURCES, spec.overlay.door, defaults)


def mirror(spec: ClusterSpec, defaults: Defaults) -> Template:
    """Returns the template of the mirror. Without `spec.lakehouse`, it describes a pod that is being removed."""
    lake = spec.lakehouse or Lakehouse(to=LakeStorage(url=spec.object_storage.url))
    secret = lake.catalog.credentials.secret_name if lake.catalog and lake.catalog.credentials else ""
    image, scratch = lake.image or defaults.lakehouse_image, Volume.model_construct(size=lake.scratch_size)
    read_once = started_with(lake.to) | {"catalog": secret, "scratchSize": str(lake.scratch_size)}
    without_io_uring, overlay = replace(defaults, seccomp_profile=""), spec.overlay.lakehouse
    return Template(
        image, lake.resources, scratch, without_io_uring, overlay, read_once, lake.to, catalog_secret=secret
    )


def _ranked(overlay: Mapping[str, object], spec: ClusterSpec) -> Mapping[str, object]:
    """Adds the computes' priority class, unless the overlay has one. A compute or a job must not preempt its own storage."""
    name = priority_class(spec.overlay.compute)
    return (
        merged(dict(overlay), {"spec": {"priorityClassName": name}})
        if name and not priority_class(overlay)
        else overlay
    )


def _proxy_template(image: str, declared: Resources, overlay: Mapping[str, object], defaults: Defaults) -> Template:
    without_io_uring = replace(defaults, seccomp_profile="")
    used = image or defaults.operator_image
    return Template(used, declared, _PROXY_VOLUME, without_io_uring, overlay, {}, keeps_image=not image)
