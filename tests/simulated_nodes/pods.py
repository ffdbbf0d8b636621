"""What a kubelet writes into the status of a pod."""

from datetime import UTC, datetime
from ipaddress import IPv6Address
from typing import cast

from lakebase_operator.addresses import IpFamily
from lakebase_operator.resources.kubernetes.meta import Object

_PODS_OF_A_NET = 250
_FIRST_IPV6 = IPv6Address("fd00:10:244::1")


def address_of(number: int, family: IpFamily = IpFamily.IPV4) -> str:
    """Returns the address of the n-th pod, counted from 0. Pods use 172.16.0.0/12, which does not overlap with Services."""
    if family is IpFamily.IPV6:
        return str(_FIRST_IPV6 + number)
    net, host = divmod(number, _PODS_OF_A_NET)
    if net >= 16 * 256:
        raise ValueError(f"{number}: there are no more addresses")
    return f"172.{16 + net // 256}.{net % 256}.{host + 1}"


def running(pod: Object, address: str, now: datetime, *further: str) -> Object:
    """Returns the status of a pod whose container has just started, and is ready. further: its address of the other family."""
    return {
        "phase": "Running",
        "podIP": address,
        "podIPs": [{"ip": each} for each in (address, *further)],
        "startTime": _written(now),
        "conditions": [{"type": kind, "status": "True"} for kind in ("PodScheduled", "ContainersReady", "Ready")],
        "containerStatuses": [_container(pod, {"running": {"startedAt": _written(now)}}, ready=True)],
    }


def ended(pod: Object, exit_code: int, now: datetime) -> Object:
    """Returns the status of a pod whose container has ended and will not start again."""
    status = cast("Object", pod.get("status") or {})
    end = {"exitCode": exit_code, "startedAt": status.get("startTime", _written(now)), "finishedAt": _written(now)}
    return {
        "phase": "Failed" if exit_code else "Succeeded",
        "conditions": [{"type": kind, "status": "False"} for kind in ("ContainersReady", "Ready")],
        "containerStatuses": [_container(pod, {"terminated": end}, ready=False)],
    }


def _container(pod: Object, state: Object, *, ready: bool) -> Object:
    declared = cast("list[dict[str, str]]", cast("Object", pod["spec"])["containers"])[0]
    names = {"name": declared["name"], "image": declared["image"], "imageID": declared["image"]}
    return {**names, "ready": ready, "started": ready, "restartCount": 0, "state": state}


def _written(now: datetime) -> str:
    return now.astimezone(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
