"""A Branch of the lakebase `demo` on a Kubernetes cluster, controlled by `kubectl` like the lakebase in `kubernetes.py`."""

from typing import Self, cast

import yaml

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing.examples import example_manifest
from lakebase_testing.kubernetes import Document, Lakebase, wait_for

_KINDS = "pod,pvc,service,endpointslice,configmap,secret,networkpolicy,pageservershard,compute"


class Branch(Lakebase):
    """A Branch that exists, or is about to."""

    resource = "branches.lakebase.dev"
    label = "lakebase.dev/branch"
    counted = ("pageServers", "replicas")

    def __init__(self, lakebase: Lakebase, name: str) -> None:  # pyright: ignore[reportMissingSuperCall]  # That would apply `demo`.
        """Creates nothing."""
        self.namespace = lakebase.namespace
        self.name = name

    def apply(self, example: Document | None = None, **spec: object) -> Self:
        """Applies an example, by default examples/branch.yaml, under this name. `spec` replaces parts of its spec."""
        document = example or example_manifest("branch.yaml")
        changed = {**document, "metadata": {"name": self.name}, "spec": {**cast("Document", document["spec"]), **spec}}
        self.namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(changed))
        return self

    def wait_phase(self, phase: str, seconds: float = 60) -> None:
        """Waits until the status has this phase. Raises: AssertionError."""
        wait_for(
            f"{self.name} is {phase}", lambda: self.status().get("phase") == phase, seconds, lambda: str(self.status())
        )

    def objects(self) -> set[str]:
        """Returns kind and name of all objects that the operator has made for the branch."""
        return set(
            self.namespace.kubectl("get", _KINDS, "--selector", f"{self.label}={self.name}", "-o", "name").split()
        )


def typed_status(found: Lakebase) -> ClusterStatus:
    """Returns the status of a lakebase or a branch in the operator's types."""
    return ClusterStatus.model_validate(found.status())


def uuid_of(found: Lakebase) -> str:
    """Returns the UUID of a branch, or of the state that a lakebase serves."""
    identity = typed_status(found).identity
    assert identity is not None
    return identity.branch


def listed_branches(lakebase: Lakebase) -> dict[str, str]:
    """Returns the state of each branch in the lakebase's status, by name."""
    return {entry.name: entry.state.value for entry in typed_status(lakebase).branches}
