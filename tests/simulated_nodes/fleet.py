"""Many minimal lakebases in one namespace."""

import json
from collections.abc import Callable

from lakebase_testing.kubernetes import Document, Namespace, wait_for

_APPLY_SECONDS = 300.0


class Fleet:
    """Lakebases with one replica and one shard each. Their names differ, so their members' names differ too."""

    def __init__(self, namespace: Namespace, count: int, object_storage: str, *, first: int = 0) -> None:
        """first: the number in the first name. Simulated members need names that differ across namespaces, too."""
        self.namespace = namespace
        self.names = [f"lb-{number:03}" for number in range(first, first + count)]
        spec = {
            "compute": {"replicas": 1},
            "pageServers": {"shards": 1},
            "objectStorage": {"url": object_storage},
        }
        items = [
            {"apiVersion": "lakebase.dev/v1alpha1", "kind": "LakebaseCluster", "metadata": {"name": name}, "spec": spec}
            for name in self.names
        ]
        listed = {"apiVersion": "v1", "kind": "List", "items": items}
        namespace.kubectl("apply", "-f", "-", text=json.dumps(listed), seconds=_APPLY_SECONDS)

    def statuses(self) -> dict[str, Document]:
        """Returns each lakebase's status by name; empty if the lakebase has no status yet."""
        return {str(item["metadata"]["name"]): item.get("status", {}) for item in self.namespace.listed("lakebase")}

    def wait_ready(self, seconds: float, check: Callable[[], None] = lambda: None) -> None:
        """Waits until all lakebases are Ready. Raises: AssertionError with those that are not, or whatever `check` raises."""

        def others() -> dict[str, object]:
            check()
            found = self.statuses()
            return {
                name: found[name].get("waiting") or found[name].get("phase")
                for name in self.names
                if found[name].get("phase") != "Ready" or found[name].get("waiting")
            }

        wait_for(f"{len(self.names)} lakebases are ready", lambda: not others(), seconds, lambda: str(others()))
