"""Zones of nodes, and which nodes admit members."""

import asyncio

import pytest
from aiohttp import web

from lakebase_operator.api.cluster import Overlay
from lakebase_operator.plan.model import Location
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.resources.kubernetes.eligible_nodes import admits, node_from
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import NODES, ZONE
from lakebase_operator.resources.site import Role
from lakebase_testing.api_in_memory import served

TAINTED: Object = {"taints": [{"key": "pool", "value": "db", "effect": "NoSchedule"}]}


def node(name: str, spec: Object | None = None, ready: str = "True") -> Object:
    """A node whose zone is the first letter of its name."""
    meta = {"name": name, "labels": {**NODES, ZONE: name[0], "cores": "8"}}
    return {"metadata": meta, "spec": spec or {}, "status": {"conditions": [{"type": "Ready", "status": ready}]}}


def requiring(*terms: Object) -> Object:
    """A pod's spec with a required node affinity: one of these requirements."""
    required = {"nodeSelectorTerms": [{"matchExpressions": [term]} for term in terms]}
    return {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}}


@pytest.mark.parametrize(
    ("found", "spec", "is_admitted"),
    [
        (node("a1"), {}, True),
        (node("a1", ready="Unknown"), {}, False),
        (node("a1", {"unschedulable": True}), {}, False),
        (node("a1", TAINTED), {}, False),
        (node("a1", {"taints": [{"key": "pool", "effect": "PreferNoSchedule"}]}), {}, True),
        (node("a1", TAINTED), {"tolerations": [{"key": "pool", "value": "db"}]}, True),
        (node("a1", TAINTED), {"tolerations": [{"key": "pool", "value": "web"}]}, False),
        (node("a1", TAINTED), {"tolerations": [{"operator": "Exists"}]}, True),
        (node("a1", TAINTED), {"tolerations": [{"operator": "Exists", "effect": "NoExecute"}]}, False),
        (node("a1"), {"nodeSelector": {ZONE: "b"}}, False),
        (node("a1"), {"nodeSelector": {"kubernetes.io/arch": "arm64"}}, False),
        (node("a1"), requiring({"key": ZONE, "operator": "NotIn", "values": ["a"]}), False),
        (
            node("a1"),
            requiring({"key": "gpu", "operator": "Exists"}, {"key": ZONE, "operator": "In", "values": ["a"]}),
            True,
        ),
        (node("a1"), requiring({"key": "gpu", "operator": "DoesNotExist"}), True),
        (node("a1"), requiring({"key": "cores", "operator": "Gt", "values": ["4"]}), True),
        (node("a1"), requiring({"key": "cores", "operator": "Lt", "values": ["4"]}), False),
        # The API server refuses such a pod, which must not end the observation.
        (node("a1"), {"tolerations": "all", "nodeSelector": ["x"], "affinity": 1}, True),
    ],
)
def test_a_node_admits_a_pod_by_labels_and_taints(found: Object, spec: Object, is_admitted: bool) -> None:
    """A node that the safekeepers may not use is no room for a move."""
    assert admits(node_from(found), {"spec": spec}) is is_admitted


def test_a_large_cluster_is_listed_in_pages_and_rarely_and_a_new_node_is_read_alone() -> None:
    """The scheduler may put a moving safekeeper on a node that the autoscaler has just added."""
    listed = [node(f"a{number}") for number in range(150)] + [node("b1", TAINTED), node("c1")]
    pages: list[int] = []

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if request.query["fieldSelector"]:
            return web.json_response({"items": [node("d1")] * (request.query["fieldSelector"] == "metadata.name=d1")})
        begin = int(request.query.get("continue", "0"))
        end = begin + int(request.query["limit"])
        pages.append(begin)
        return web.json_response(
            {"items": listed[begin:end], "metadata": {"continue": str(end)} if listed[end:] else {}}
        )

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            nodes, overlay = Nodes(api), Overlay(compute={"spec": {"nodeSelector": {ZONE: "c"}}})
            assert nodes.room(overlay) is None
            await nodes.refresh()
            room = nodes.room(overlay) or {}
            assert [it.zone for it in room[Role.SAFEKEEPER]] == [*"aaaaaa", "c"]
            assert room[Role.COMPUTE] == (Location("c1", "c"),)
            assert (nodes.zone_of("b1"), nodes.zone_of("d1")) == ("b", "")
            await nodes.refresh()
            assert nodes.zone_of("d1") == "d"
            await api.close()

    asyncio.run(whole())
    assert pages == [0, 100]
