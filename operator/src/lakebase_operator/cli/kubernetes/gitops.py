"""Warns before a command changes a field that a GitOps tool will set back."""

import sys
from typing import cast

from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object

_TOOLS = {
    "kustomize-controller": "Flux",
    "helm-controller": "Flux",
    "argocd-controller": "Argo CD",
    "argocd-application-controller": "Argo CD",
}
"""By the name under which the API server records their fields."""


def warn_if_managed(found: Object, field: str) -> None:
    """found: the resource before the change, which takes the field from its manager. field: as in `spec.fenced`."""
    for entry in cast("list[Object]", metadata(found).get("managedFields") or []):
        fields, tool = cast("Object | None", entry.get("fieldsV1")), _TOOLS.get(str(entry.get("manager")))
        for name in field.split("."):
            fields = cast("Object | None", (fields or {}).get(f"f:{name}"))
        if tool is not None and fields is not None:
            advice = "change the field in Git, or remove it from the manifest in Git"
            print(
                f"warning: {tool} manages {field}, and will reset it to the value in Git at its next sync, "
                f"which undoes this command: {advice}",
                file=sys.stderr,
            )
            return
