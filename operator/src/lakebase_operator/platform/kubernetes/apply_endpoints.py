"""Carries out PointEndpoints: writes the three client Services of a lakebase and their EndpointSlices."""

from lakebase_operator.addresses import IpFamily
from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.model import Endpoints
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.observe_endpoints import destinations, families_of
from lakebase_operator.platform.kubernetes.ownership import is_ours, name_taken
from lakebase_operator.platform.kubernetes.pod_status import target_of
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.endpoints import endpoints, slice_name, targets
from lakebase_operator.resources.kubernetes.meta import Object


async def point_endpoints(writer: ObjectWriter, cluster: Declared, wanted: Endpoints, default: IpFamily) -> None:
    """Makes one write for each EndpointSlice that changes, the read-write endpoint first. default: as for `families_of`.

    If a Service gains or loses a family here, the next observation finds the endpoints stale, and the step is repeated.

    Raises: CallRefused if a Service of another owner has one of the names; the other endpoints are written before that.
    """
    owner, taken = writer.owner, dict[str, CallRefused]()
    for name, (members, port) in destinations(owner, wanted).items():
        families = families_of(writer.objects, owner, name, default)
        if (foreign := await _foreign_service(writer, name)) is not None:
            # An EndpointSlice would send the clients of the foreign Service to this lakebase's computes.
            taken[name], families = name_taken(foreign, owner), []
        for family in families:
            pods = [target_of(writer.objects, owner.namespace, each) for each in members]
            await writer.put(targets(name, owner, pods, port, family))
        for family in set(IpFamily).difference(families):
            await writer.delete("EndpointSlice", slice_name(name, family))
    # Services last: if one is refused (a load balancer above a quota), all endpoints still lead to the right computes.
    for document in endpoints(owner, cluster.spec.services):
        if metadata(document)["name"] not in taken:
            await writer.put(document)
    if taken:
        raise next(iter(taken.values()))


async def _foreign_service(writer: ObjectWriter, name: str) -> Object | None:
    """Returns the Service of this name if it has another owner. Such Services are not watched, so the API server is asked."""
    namespace = writer.owner.namespace
    if writer.objects.get("Service", namespace, name) is not None:
        return None
    found = await writer.api.get("Service", namespace, name)
    return None if found is None or is_ours(found, writer.owner) else found
