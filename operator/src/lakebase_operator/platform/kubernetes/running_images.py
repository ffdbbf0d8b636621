"""Finds the images that a lakebase's pods were started with, for a status that does not hold them yet."""

from dataclasses import replace
from datetime import datetime
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.platform.kubernetes.pod_status import is_at_work
from lakebase_operator.platform.kubernetes.resize import is_as_declared
from lakebase_operator.platform.kubernetes.watch_cache import Objects, labels
from lakebase_operator.resources.kubernetes.meta import Object, Owner
from lakebase_operator.resources.kubernetes.pod import template
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.site import ENGINE_ROLES, Role


def running_images(
    objects: Objects, owner: Owner, spec: ClusterSpec, defaults: Defaults, now: datetime
) -> tuple[str, str]:
    """Returns the engine's image, and the computes' if the spec names one. Each is empty unless all its running pods agree."""
    images: dict[bool, set[str]] = {False: set(), True: set()}
    for pod in objects.of("Pod", owner.namespace, owner.key):
        role = next((it for it in ENGINE_ROLES if labels(pod).get(naming.LABEL_ROLE) == it), None)
        if role is None or not is_at_work(pod):
            continue
        declared = template(spec, role, defaults)
        named = [str(it.get("image")) for it in cast("dict[str, list[Object]]", pod["spec"]).get("containers", [])]
        # Only the pod's digest proves an image: a webhook may have rewritten the container's, for a mirror of the registry.
        proven = (it for it in (declared.image, *named) if is_as_declared(pod, replace(declared, image=it), now))
        if image := next(proven, ""):
            images[role is Role.COMPUTE and bool(spec.postgres.image)].add(image)
    engine, postgres = (min(found) if len(found) == 1 else "" for found in images.values())
    return engine, postgres
