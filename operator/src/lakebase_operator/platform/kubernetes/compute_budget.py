"""Keeps the computes' PodDisruptionBudget, which steps aside for a user's own: Kubernetes evicts no pod that has two."""

from collections.abc import Mapping
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.ownership import is_kept
from lakebase_operator.platform.kubernetes.watch_cache import BUDGET, labels, metadata
from lakebase_operator.resources.kubernetes.meta import Object, hashed
from lakebase_operator.resources.kubernetes.proxies import compute_budget
from lakebase_operator.resources.site import Role


def is_budget_as_wanted(writer: ObjectWriter, spec: ClusterSpec) -> bool:
    """Whether `keep_budget` has nothing to do."""
    objects, owner = writer.objects, writer.owner
    if _is_wanted(writer, spec):
        return objects.has(hashed(compute_budget(owner)))
    made = objects.of(BUDGET, owner.namespace, owner.key)
    return all(metadata(it)["name"] != naming.compute_budget(owner.name) for it in made)


async def keep_budget(writer: ObjectWriter, spec: ClusterSpec) -> None:
    """Writes or deletes the budget. Raises: ApiFailed, CallRefused."""
    if _is_wanted(writer, spec):
        await writer.put(compute_budget(writer.owner))
    else:
        await writer.delete(BUDGET, naming.compute_budget(writer.owner.name))


def _is_wanted(writer: ObjectWriter, spec: ClusterSpec) -> bool:
    """An only compute has no budget, which would keep it on its node for ever."""
    objects, owner = writer.objects, writer.owner
    pods = map(labels, objects.of("Pod", owner.namespace, owner.key))
    computes = [it for it in pods if it.get(naming.LABEL_ROLE) == Role.COMPUTE]

    def is_in_the_way(budget: Object) -> bool:
        if metadata(budget)["name"] == naming.compute_budget(owner.name):
            # The operator's own may have lost its labels, but then still has its owner.
            return is_kept(budget)
        return any(_selects(cast("Object | None", budget["selector"]), pod) for pod in computes)

    return spec.compute.count > 1 and not any(map(is_in_the_way, objects.of(BUDGET, owner.namespace, "")))


def _selects(selector: Object | None, pod: Mapping[str, str]) -> bool:
    """Whether a budget's selector matches a pod's labels. An empty one matches all pods, and an absent one none."""
    if selector is None:
        return False
    for rule in cast("list[Object]", selector.get("matchExpressions") or []):
        value, values = pod.get(str(rule["key"])), cast("list[str]", rule.get("values") or [])
        holds = {
            "In": value in values,
            "NotIn": value not in values,
            "Exists": value is not None,
            "DoesNotExist": value is None,
        }
        if not holds.get(str(rule["operator"])):
            return False
    return cast("dict[str, str]", selector.get("matchLabels") or {}).items() <= pod.items()
