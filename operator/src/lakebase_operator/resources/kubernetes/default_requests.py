"""The CPU and memory that members request where the manifest says nothing. A busy node starves and evicts other pods first.

They are not written into the manifest, where they would override a later `size`, `autoscale` or limit. PostgreSQL's settings do
not follow them. A change of a value restarts members when the operator is upgraded.
"""

from collections.abc import Mapping
from typing import cast

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.container import Quantities, Resources
from lakebase_operator.api.size import SIZES, LakebaseSize
from lakebase_operator.resources.kubernetes.overlay import named_container
from lakebase_operator.resources.kubernetes.templates import PROXY_RESOURCES
from lakebase_operator.resources.site import Role

_COMPUTE, _SAFEKEEPER, _PAGE_SERVER = (
    Resources.model_validate(SIZES[LakebaseSize.SMALL][it]["resources"]).requests
    for it in ("compute", "safekeepers", "pageServers")
)
_SECTIONS: Mapping[str, tuple[Role, Quantities]] = {
    "compute": (Role.COMPUTE, _COMPUTE),
    "safekeepers": (Role.SAFEKEEPER, _SAFEKEEPER),
    "page_servers": (Role.PAGE_SERVER, _PAGE_SERVER),
    "pooler": (Role.POOLER, PROXY_RESOURCES.requests),
    "lakehouse": (Role.LAKEHOUSE, _COMPUTE),
}
"""By the field of both the spec and its overlay. The proxy and the shipper have requests in every lakebase."""


def with_default_requests(spec: ClusterSpec) -> ClusterSpec:
    """Returns the spec with a request for each resource of a role that neither it nor the role's overlay mentions."""
    changes: dict[str, object] = {}
    for field, (role, defaults) in _SECTIONS.items():
        if (section := getattr(spec, field)) is not None:
            overlaid = str(named_container(getattr(spec.overlay, field), role).get("resources"))
            declared = cast("Resources", section.resources)
            changes[field] = section.model_copy(update={"resources": requesting(declared, defaults, overlaid)})
    # `autoscale` takes the place of these requests by itself (`Compute.pod_resources`).
    return spec.model_copy(update=changes)


def requesting(declared: Resources, defaults: Quantities, overlaid: str = "") -> Resources:
    """Adds requests where there is neither one nor a limit, which Kubernetes takes for it. overlaid: names resources to skip."""
    added = {
        name: amount
        for name, amount in defaults
        if not (getattr(declared.requests, name) or getattr(declared.limits, name) or name in overlaid)
    }
    return declared.model_copy(update={"requests": declared.requests.model_copy(update=added)})
