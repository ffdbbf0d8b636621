"""The life cycle of a lakebase in a namespace where pods must declare resources and run as a user from a given range.

An admission policy refuses all other pods of the operator and of lakebases, as quotas and OpenShift's `restricted-v2`
do. The images have no passwd entry for such a user.
"""

import json
from collections.abc import Iterator
from typing import cast

import pytest
import yaml

from lakebase_testing.helm import NAMESPACE, USUAL, install
from lakebase_testing.kubernetes import Document, Lakebase, Namespace, Writer, kubectl, sql, wait_for

POLICY = "e2e-rules-for-pods"
RANGE = (1_000_700_000, 1_000_709_999)
RESOURCES: Document = {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"cpu": "2", "memory": "1Gi"}}
RULES = {
    "every container requests and limits cpu and memory": """
        object.spec.containers.all(c, has(c.resources) && has(c.resources.requests) && has(c.resources.limits) &&
          ['cpu', 'memory'].all(r, r in c.resources.requests && r in c.resources.limits))""",
    f"the user is one of {RANGE[0]} to {RANGE[1]}": f"""
        has(object.spec.securityContext) && has(object.spec.securityContext.runAsUser) &&
          object.spec.securityContext.runAsUser >= {RANGE[0]} && object.spec.securityContext.runAsUser <= {RANGE[1]}""",
}


def policy(*namespaces: str) -> str:
    """Returns the policy, and its binding to these namespaces."""
    ours = {"key": "app.kubernetes.io/name", "operator": "In", "values": ["lakebase", "lakebase-operator"]}
    there = {"key": "kubernetes.io/metadata.name", "operator": "In", "values": list(namespaces)}
    pods = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    specs: dict[str, Document] = {
        "ValidatingAdmissionPolicy": {
            "matchConstraints": {"resourceRules": [pods], "objectSelector": {"matchExpressions": [ours]}},
            "validations": [{"expression": rule, "message": message} for message, rule in RULES.items()],
        },
        "ValidatingAdmissionPolicyBinding": {
            "policyName": POLICY,
            "validationActions": ["Deny"],
            "matchResources": {"namespaceSelector": {"matchExpressions": [there]}},
        },
    }
    version, meta = "admissionregistration.k8s.io/v1", {"name": POLICY}
    return yaml.safe_dump_all(
        {"apiVersion": version, "kind": kind, "metadata": meta, "spec": spec} for kind, spec in specs.items()
    )


@pytest.fixture(scope="module")
def ruled(usual_release: None) -> Iterator[Lakebase]:
    """A lakebase in a namespace with the policy. The operator's namespace has it, too."""
    del usual_release  # The usual release is installed again after the policy was removed.
    namespace = Namespace("e2e-rules-for-pods")
    kubectl("apply", "-f", "-", text=policy(namespace.name, NAMESPACE))
    try:
        install(USUAL, f"namespaces={{{namespace.name}}}", f"user={RANGE[0]}", "resources.limits.cpu=2")
        yield Lakebase(
            namespace,
            compute={"replicas": 1, "cache": {"size": "1Gi"}, "resources": RESOURCES},
            safekeepers={"count": 3, "resources": RESOURCES},
            pageServers={"shards": 1, "resources": RESOURCES},
        )
    finally:
        kubectl("delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", POLICY)
        namespace.delete(wait=False)


@pytest.mark.promise("A lakebase works in a namespace that demands resources and a range of users")
def test_lakebase_starts_fails_over_exports_and_is_deleted_under_the_policy(ruled: Lakebase) -> None:
    """Every pod of the life cycle must satisfy the policy and work without a passwd entry.

    Regression: the policy refused the import pod, the operator and `initdb` failed without a user name, and the primary
    did not hand over.
    """
    ruled.wait_ready()
    writer, old = Writer(ruled), ruled.primary()
    ruled.namespace.kubectl("delete", "pod", old, "--wait=false")
    wait_for("another one is the primary", lambda: ruled.primary() != old, 60)
    writer.wait_goes_on(len(writer.acknowledged()))
    ruled.wait_ready()
    assert ruled.succession(old)["cause"] == "Switchover"
    writer.stop_and_judge()
    assert sql(ruled, "SELECT current_user").strip() == "postgres"

    ruled.command("export", "--to", "copy", "--size", "1Gi")

    identity = cast("dict[str, str]", ruled.status()["identity"])["cluster"]
    job, note = f"job/demo-remove-{identity[:8]}", f"secret/demo-remove-{identity[:8]}"
    ruled.change(deletionPolicy="Delete")
    made_for = "jsonpath={.metadata.annotations.lakebase\\.dev/made-for}"
    wait_for("its end is prepared", lambda: ruled.namespace.kubectl("get", note, "-o", made_for), 60)
    ruled.delete()
    wait_for("the removal begins", lambda: ruled.namespace.kubectl("get", job, "-o", "name"), 110)
    ruled.namespace.kubectl("wait", job, "--for=condition=Complete", "--timeout=60s")


def test_policy_refuses_a_pod_without_resources(ruled: Lakebase) -> None:
    """If the policy were not enforced, the life cycle test would prove nothing."""
    # Pod security refuses a pod before any admission policy sees it, so this one satisfies `restricted`.
    restricted = {
        "runAsNonRoot": True,
        "allowPrivilegeEscalation": False,
        "capabilities": {"drop": ["ALL"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    }
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "wrong", "labels": {"app.kubernetes.io/name": "lakebase"}},
        "spec": {"containers": [{"name": "c", "image": "i", "securityContext": restricted}]},
    }

    with pytest.raises(AssertionError, match="every container requests and limits"):
        ruled.namespace.kubectl("create", "--dry-run=server", "-f", "-", text=json.dumps(pod))
