"""A standby takes over from a lakebase that is cut off. Two namespaces are the regions, and each has an S3 server."""

import re
from pathlib import Path

import pytest
import yaml

from lakebase_testing.documents import commands, on_kubernetes
from lakebase_testing.kubernetes import (
    CommandFailed,
    Document,
    Lakebase,
    Namespace,
    Writer,
    run_client,
    sql,
    wait_for,
)
from lakebase_testing.kubernetes_branch import typed_status
from lakebase_testing.kubernetes_operator import NAMESPACE
from lakebase_testing.kubernetes_regions import BOTH, OWN_STORE, Typed, name_contexts, share_authority, wait_reason
from lakebase_testing.regions import reported_moment, streaming_to

_URL = "s3://backups/demo"
_VERIFYING = {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": "/tmp/company.crt"}


def close_store(region: Namespace) -> None:
    """Drops the packets of all other regions on their way to this one's store. The regions share one operator."""
    own = {"key": "kubernetes.io/metadata.name", "operator": "In", "values": [region.name, NAMESPACE]}
    spec: Document = {
        "podSelector": {"matchLabels": {"app": "objectstore"}},
        "policyTypes": ["Ingress"],
        "ingress": [{"from": [{"namespaceSelector": {"matchExpressions": [own]}}]}],
    }
    policy = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "cut"}, "spec": spec}
    region.kubectl("apply", "-f", "-", text=yaml.safe_dump(policy))


@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
def test_standby_takes_over_from_a_region_that_is_cut_off(
    namespace: Namespace, first_region: Namespace, tmp_path: Path, typed: Typed
) -> None:
    """A client keeps the password of the east, and trusts only the company's authority."""
    authority = share_authority(tmp_path, namespace, first_region)
    to = {"url": _URL, "endpoint": f"http://objectstore.{namespace.name}:9000", "credentials": {"secretName": "west"}}
    east = Lakebase(first_region, **BOTH, backup=streaming_to(_URL) | {"to": to, "maxLoss": "30s"})
    east.wait_ready()
    writer, client = Writer(east), run_client(east, "client", _VERIFYING | {"COMPANY": authority})
    assert client("""echo "$COMPANY" >"$PGSSLROOTCERT" && psql -AtXc 'SELECT current_user'""") == "app"
    wait_reason(east, "Streaming", "StreamCurrent")
    # The primary obeys the limit now, so each commit needs a lease from the shipper.
    writer.wait_goes_on(len(writer.acknowledged()))

    password = first_region.kubectl("get", "secret", "demo-app", "--template={{.data.password | base64decode}}")
    namespace.kubectl("create", "secret", "generic", "demo-app", f"--from-literal=password={password}")
    verify = {"sql": "SELECT count(*) > 10 FROM written"}
    west = Lakebase(namespace, **BOTH, standby={"from": _URL, **OWN_STORE, "verify": verify})
    wait_reason(west, "Streaming", "StreamCurrent")
    assert re.search(r"is a standby.*was \d+\.\d s behind", said := west.command("status"), re.DOTALL), said
    verified = wait_for(
        "the standby's verification",
        lambda: state if (state := typed_status(west).standby) and state.verification_ms else None,
        180,
        lambda: str(west.status()),
    )
    assert not verified.verification_problem
    assert verified.reach is not None
    assert verified.reach.max_loss_ms == 30_000
    logins = west.condition("LoginsMatch")
    assert set(west.pods()) <= {"demo-standby", "demo-proof"}
    assert namespace.kubectl("get", "pvc", "--output=name").split() == ["persistentvolumeclaim/objectstore"]

    cut_ms = max(writer.acknowledged().values())
    close_store(namespace)
    wait_reason(east, "Streaming", "StreamBehind", "StreamFailing", "CommitsHeld")
    name_contexts(typed, east=first_region, west=namespace)
    said = typed(*on_kubernetes(commands("docs/operations/lost-region.md", "Take over")))

    print(said)
    in_the_west = f"PGHOST=demo-rw.{namespace.name} psql -AtXc"
    assert client(f"{in_the_west} 'INSERT INTO written VALUES (0)'") == "INSERT 0 1"
    assert "new password" not in said
    assert "ca.crt" not in said
    complete_ms, acknowledged = 1000 * reported_moment(said), writer.acknowledged()
    stored = set(map(int, sql(west, "SELECT id FROM written").split()))
    assert complete_ms > cut_ms - 10_000
    assert set() < {number for number, at_ms in acknowledged.items() if at_ms < complete_ms} <= stored
    assert {number for number in acknowledged if number < max(stored)} <= stored
    assert max(acknowledged) > max(stored), "the east was to write on"
    assert "at most 30s of commits are lost" in said
    # The rest is for a busy client to note the time.
    assert max(acknowledged.values()) < complete_ms + 30_000 + 10_000

    namespace.kubectl("delete", "networkpolicy", "cut")
    wait_reason(east, "Streaming", "StreamSealed")
    first_region.kubectl("wait", "lakebase/demo", "--for=condition=Fenced", "--timeout=100s")
    with pytest.raises(CommandFailed, match=r"connection to server|read-only"):
        client("PGCONNECT_TIMEOUT=5 psql -Xc 'INSERT INTO written VALUES (-1)'")
    west.wait_ready()
    login = namespace.kubectl("get", "secret", "demo-app", "--template={{.data.uri | base64decode}}")
    assert client(f"psql '{login}' -AtXc 'SELECT count(*) FROM written'") == str(len(stored))
    assert logins.startswith("SameLogins"), logins
    returned = typed(*on_kubernetes(commands("docs/operations/lost-region.md", "When the first region returns")))
    assert re.search("A standby has taken over, so.*written", returned, re.DOTALL), returned
