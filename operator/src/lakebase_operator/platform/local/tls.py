"""Whether a lakebase on this machine offers TLS, so that its URIs can demand it. Its branches never do."""

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import ObservedFleet
from lakebase_operator.plan.operations.maintenance.held import held_values


def offers_tls(spec: ClusterSpec, status: ClusterStatus | None) -> bool:
    """The restart that turns TLS on or off may wait for a maintenance window."""
    held = held_values(spec, status, ObservedFleet())
    return bool(held.spec.has_tls) if held and held.spec else spec.needs_tls
