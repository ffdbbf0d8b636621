"""Reads the planner's `Endpoints` from the EndpointSlices of a lakebase, and says where each slice should lead."""

from dataclasses import replace
from typing import cast

from lakebase_operator import naming
from lakebase_operator.addresses import IpFamily, family_of
from lakebase_operator.api.services import Services
from lakebase_operator.plan.model import Endpoints
from lakebase_operator.platform.kubernetes.ownership import own
from lakebase_operator.platform.kubernetes.pod_status import addresses_of
from lakebase_operator.platform.kubernetes.watch_cache import Objects, labels, metadata
from lakebase_operator.resources.kubernetes.endpoints import endpoints, slice_name
from lakebase_operator.resources.kubernetes.meta import Object, Owner, hashed
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port, Role


def destinations(owner: Owner, led: Endpoints) -> dict[str, tuple[tuple[str, ...], int]]:
    """Returns the members that each Service leads to, and their port; the read-write Service first."""
    read_write = (led.read_write,) if led.read_write else ()
    readable = tuple(dict.fromkeys((*read_write, *led.read_only)))
    usual = PORTS[Port.POSTGRES]
    writers, readers = (led.proxy_port, led.proxy_port + 1) if led.proxy_port else (usual, PORTS[Port.READ_ONLY])
    return {
        name: ((led.proxy,), at_proxy) if led.proxy and not computes else (computes, usual)
        for name, computes, at_proxy in (
            (naming.read_write(owner.name), read_write, writers),
            (naming.read_only(owner.name), led.read_only, readers),
            (naming.readable(owner.name), readable, readers),
        )
    }


def families_of(objects: Objects, owner: Owner, service: str, default: IpFamily) -> list[IpFamily]:
    """Returns the families that the API server has given a Service; `default` while the Service does not exist."""
    spec = cast("dict[str, list[str]]", (own(objects, owner, "Service", service) or {}).get("spec") or {})
    return [IpFamily(each) for each in spec.get("ipFamilies") or [default]]


def read_endpoints(objects: Objects, owner: Owner, declared: Services, default: IpFamily) -> Endpoints:
    """Returns the members that the Services lead to, by any family. default: as for `families_of`."""
    services = destinations(owner, Endpoints())
    documents = {
        (name, family): found
        for name in services
        for family in IpFamily
        if (found := own(objects, owner, "EndpointSlice", slice_name(name, family))) is not None
    }
    slices = {key: cast("list[Object]", found.get("endpoints") or []) for key, found in documents.items()}
    ports = {key: _port(found) for key, found in documents.items()}
    reached = {key: [pod for each in listed if (pod := _pod(objects, owner, each))] for key, listed in slices.items()}
    pods = {
        name: {str(metadata(pod)["name"]): pod for family in IpFamily for pod in reached.get((name, family), ())}
        for name in services
    }

    def members(service: str, *, are_proxies: bool) -> tuple[str, ...]:
        found = pods[service].items()
        return tuple(name for name, pod in found if (labels(pod).get(naming.LABEL_ROLE) == Role.PROXY) == are_proxies)

    def leads(service: str, family: IpFamily, wanted: tuple[str, ...], port: int) -> bool:
        if family not in families_of(objects, owner, service, default):
            return (service, family) not in slices
        if (service, family) not in slices or pods[service].keys() != set(wanted):
            return False
        reachable = tuple(name for name in wanted if family in map(family_of, addresses_of(pods[service][name])))
        return (
            objects.is_in_place("EndpointSlice", owner.namespace, slice_name(service, family))
            and ports[service, family] == port
            and len(slices[service, family]) == len(reachable)
            and _names(reached[service, family]) == reachable
        )

    read_write, proxy = (
        next(iter(members(naming.read_write(owner.name), are_proxies=each)), "") for each in (False, True)
    )
    read_only = members(naming.read_only(owner.name), are_proxies=False)
    writers = [port for (name, _), port in ports.items() if name == naming.read_write(owner.name)]
    proxy_port = next((port for port in writers if proxy and port != PORTS[Port.POSTGRES]), 0)
    led = Endpoints(read_write, read_only, proxy=proxy, proxy_port=proxy_port)
    # The slices are written one by one, so an operator that ended in between has left them at odds.
    is_led = all(
        leads(name, family, wanted, port)
        for name, (wanted, port) in destinations(owner, led).items()
        for family in IpFamily
    )
    # The manifest may have changed a Service, for example to a load balancer.
    is_declared = all(objects.has(hashed(service)) for service in endpoints(owner, declared))
    # Earlier versions of the operator did not write `nodeName`.
    has_nodes = all("nodeName" in each for listed in slices.values() for each in listed)
    return replace(led, is_stale=not (is_led and is_declared and has_nodes))


def _port(found: Object) -> int:
    """Returns the port of an EndpointSlice's targets; 0 if somebody has removed it."""
    return next((each.get("port", 0) for each in cast("list[dict[str, int]]", found.get("ports") or [])), 0)


def _pod(objects: Objects, owner: Owner, entry: Object) -> Object | None:
    """Returns the pod that an entry leads to; None if it is gone, or has another address, as a proxy after its node's reboot."""
    reference = cast("dict[str, str]", entry.get("targetRef") or {})
    pod = objects.get("Pod", owner.namespace, reference.get("name", ""))
    if pod is None or metadata(pod)["uid"] != reference.get("uid"):
        return None
    has_moved = entry.get("addresses") not in [[address] for address in addresses_of(pod)]
    return None if has_moved and labels(pod).get(naming.LABEL_ROLE) == Role.PROXY else pod


def _names(pods: list[Object]) -> tuple[str, ...]:
    return tuple(str(metadata(pod)["name"]) for pod in pods)
