"""Makes a cluster of kind look like a company's: many foreign CRDs, small disks, and an API server that pauses.

Each function checks that its hardship is real, and takes it back afterwards. None knows about lakebases.
"""

import json
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager

import yaml

from lakebase_operator.api.quantities import parse_quantity
from lakebase_testing.kubernetes import Document, api_server_answers, control_plane, kubectl, run, wait_for, workers

FOREIGN_KIND = {"apiVersion": "group0.example.org/v1", "kind": "Thing0"}
"""One of the kinds that `foreign_definitions` defines."""
_FOREIGN = "example.org/foreign"
_DEFINITIONS = f"/apis/apiextensions.k8s.io/v1/customresourcedefinitions?labelSelector={_FOREIGN}"
_GROUPS, _KINDS_PER_GROUP = 20, 10
_DESCRIPTION = "Describes a field at length, as the definitions of monitoring systems and cloud providers do. " * 10
_DEFINITIONS_SECONDS = 300
_KUBELET = "/var/lib/kubelet/config.yaml"


@contextmanager
def foreign_definitions(total_bytes: int) -> Generator[None]:
    """Runs the block with 200 CustomResourceDefinitions whose list has at least so many bytes of JSON."""
    count = total_bytes // (_GROUPS * _KINDS_PER_GROUP * len(_DESCRIPTION))
    fields = {f"field{number}": {"type": "string", "description": _DESCRIPTION} for number in range(count)}
    definitions = [_definition(group, kind, fields) for group in range(_GROUPS) for kind in range(_KINDS_PER_GROUP)]
    try:
        text = "\n".join(map(json.dumps, definitions))
        kubectl("create", "--validate=false", "-f", "-", text=text, seconds=_DEFINITIONS_SECONDS)
        assert len(kubectl("get", "--raw", _DEFINITIONS)) >= total_bytes
        yield
    finally:
        # `kubectl delete` would parse all of them.
        wait_for("the deletion", lambda: kubectl("delete", "--raw", _DEFINITIONS), _DEFINITIONS_SECONDS)
        listed = ("get", "crds", "--selector", _FOREIGN, "--no-headers")
        wait_for("the foreign definitions are gone", lambda: not kubectl(*listed), _DEFINITIONS_SECONDS)


def _definition(group: int, kind: int, fields: object) -> Document:
    schema = {"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"thing{kind}s.group{group}.example.org", "labels": {_FOREIGN: "true"}},
        "spec": {
            "group": f"group{group}.example.org",
            "names": {"kind": f"Thing{kind}", "plural": f"thing{kind}s"},
            "scope": "Namespaced",
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}],
        },
    }


@contextmanager
def small_disks(allocatable_bytes: int) -> Generator[None]:
    """Runs the block with workers on which pods can request only so much disk. Their kubelets reserve the rest."""
    before = _allocatable_disks()
    assert min(before.values()) >= allocatable_bytes, f"the workers' disks are too small already: {before}"
    with ExitStack() as stack:
        stack.callback(_wait_allocatable, before)
        for node, present_bytes in before.items():
            original = run("docker", "exec", node, "cat", _KUBELET)
            stack.callback(_configure_kubelet, node, original)
            reserved = {"systemReserved": {"ephemeral-storage": str(present_bytes - allocatable_bytes)}}
            _configure_kubelet(node, yaml.safe_dump(yaml.safe_load(original) | reserved))
        _wait_allocatable(dict.fromkeys(before, allocatable_bytes))
        yield


def _allocatable_disks() -> dict[str, int]:
    disk = "jsonpath={.status.allocatable.ephemeral-storage}"
    return {node: int(parse_quantity(kubectl("get", "node", node, "-o", disk))) for node in workers()}


def _wait_allocatable(wanted: dict[str, int]) -> None:
    wait_for(f"the disks {wanted}", lambda: _allocatable_disks() == wanted, 120, lambda: str(_allocatable_disks()))
    kubectl("wait", "nodes", "--all", "--for=condition=Ready", "--timeout=100s")


def _configure_kubelet(node: str, text: str) -> None:
    run(
        "docker", "exec", "--interactive", node, "sh", "-c", f"cat > {_KUBELET} && systemctl restart kubelet", text=text
    )


@contextmanager
def paused_api_server(seconds: float) -> Generator[None]:
    """Freezes the API server for the block, and for at least `seconds`. Its clients get neither an answer nor an error."""
    node = control_plane()
    [process] = run("docker", "exec", node, "pidof", "kube-apiserver").split()
    run("docker", "exec", node, "sh", "-c", f"kill -STOP {process}")
    try:
        end = time.monotonic() + seconds
        yield
        assert not api_server_answers()
        while time.monotonic() < end:
            assert not api_server_answers()
    finally:
        run("docker", "exec", node, "sh", "-c", f"kill -CONT {process}")
        wait_for("the API server answers again", api_server_answers, 120)


def wait_controllers() -> None:
    """Waits until Kubernetes' scheduler and controllers renew their leases. They end at a pause, and restart."""

    def renewed() -> list[str]:
        leases = ("lease/kube-scheduler", "lease/kube-controller-manager")
        return kubectl("--namespace=kube-system", "get", *leases, "-o", "jsonpath={.items[*].spec.renewTime}").split()

    before = renewed()
    wait_for("Kubernetes' controllers lead", lambda: all(map(str.__ne__, before, renewed(), strict=False)), 180)
