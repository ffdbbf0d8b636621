"""A namespace of `api_server.py` whose frequent requests go straight to the API server.

Starting kubectl takes a tenth of a second of a core, and four tenths with `apply`. The tests make thousands of requests.
"""

from typing import cast
from urllib.parse import urlencode

from lakebase_operator.resources.kubernetes.meta import KINDS
from lakebase_testing.kubernetes import Document, Found, Lakebase, Namespace, wait_for
from lakebase_testing.kubernetes_branch import Branch
from simulated_nodes.api_server import ApiServer, NotFound

_RESOURCES = {
    **{word: kind for name, kind in KINDS.items() for word in (name.lower(), kind.plural)},
    Lakebase.resource: KINDS["LakebaseCluster"],
    Branch.resource: KINDS["Branch"],
    "pvc": KINDS["PersistentVolumeClaim"],
}
"""The kinds that the operator knows, by the words that kubectl takes for them."""
_EMPTY_SECONDS = 300
_DRY_RUN = "?dryRun=All&fieldValidation=Strict"


class DirectNamespace(Namespace):
    """A namespace with the pod security policy `restricted`, and without an object store. `kubectl` still runs the program."""

    def __init__(self, server: ApiServer, name: str) -> None:  # pyright: ignore[reportMissingSuperCall]  # That would delete it.
        """Creates the namespace unless it exists."""
        self.name = name
        self._server = server
        try:
            server.request("GET", f"/api/v1/namespaces/{name}")
        except NotFound:
            labels = {"pod-security.kubernetes.io/enforce": "restricted"}
            server.request("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})

    def find(self, resource: str, name: str) -> Found | None:
        """Returns an object, None where there is none. Raises: CommandFailed."""
        try:
            return cast("Found", self._server.request("GET", self._path(resource, name)))
        except NotFound:
            return None

    def listed(self, resource: str, selector: str = "") -> list[Found]:
        """Returns the objects of a kind that have these labels. Raises: CommandFailed."""
        found = self._server.request("GET", f"{self._path(resource)}?{urlencode({'labelSelector': selector})}")
        return cast("list[Found]", found["items"])

    def patch(self, resource: str, name: str, changes: object) -> None:
        """Merges changes into an object. Raises: CommandFailed."""
        self._server.request("PATCH", f"{self._path(resource, name)}?fieldValidation=Strict", changes)

    def patch_status(self, resource: str, name: str, status: object) -> None:
        """Merges changes into an object's status. Raises: CommandFailed."""
        self._server.request("PATCH", self._path(resource, name, "status"), {"status": status})

    def remove(self, resource: str, name: str) -> None:
        """Deletes an object, and does not wait until it is gone. Raises: CommandFailed."""
        self._server.request("DELETE", self._path(resource, name))

    def dry_run(self, document: Document) -> Document:
        """Returns a manifest as it would be stored, in place of the object of its name if there is one.

        Raises: CommandFailed with the API server's reason, which `kubectl apply` would print.
        """
        resource, meta = str(document["kind"]).lower(), cast("dict[str, str]", document["metadata"])
        present = self.find(resource, meta["name"])
        if present is None:
            return self._server.request("POST", self._path(resource) + _DRY_RUN, document)
        changed = {**document, "metadata": {**meta, "resourceVersion": present["metadata"]["resourceVersion"]}}
        return self._server.request("PUT", self._path(resource, meta["name"]) + _DRY_RUN, changed)

    def empty(self) -> None:
        """Deletes all lakebases, branches and pods: later operators find nothing to do, and the members' names are free.

        To delete the namespace itself, Kubernetes would visit every kind of object several times.
        """
        for resource in ("branches", "lakebaseclusters"):
            self._server.request("DELETE", self._path(resource))

        def is_empty() -> bool:
            # The operator may create a pod before it hears of the deletion.
            self._server.request("DELETE", f"{self._path('pods')}?gracePeriodSeconds=0")
            return not self.listed("pods")

        wait_for(f"{self.name} has no pods", is_empty, _EMPTY_SECONDS)

    def _path(self, resource: str, name: str = "", subresource: str = "") -> str:
        return _RESOURCES[resource].path(self.name, name, subresource)
