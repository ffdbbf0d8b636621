"""A standby takes over from a lakebase that is cut off. Two namespaces are the regions, and each has an S3 server."""

import os
import re
from collections.abc import Callable, Iterator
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
    object_store,
    run,
    run_client,
    sql,
    wait_for,
)
from lakebase_testing.kubernetes_branch import typed_status
from lakebase_testing.kubernetes_findings import findings
from lakebase_testing.kubernetes_operator import NAMESPACE
from lakebase_testing.regions import MOVED, reported_moment, streaming_to

_URL = "s3://backups/demo"
# New members keep the nodes busy. A primary that stood still for the default 1.5 s would be replaced under a client.
_BOTH: Document = {
    "compute": {"replicas": 0, "cache": {"size": "1Gi"}},
    "pageServers": {"shards": 1},
    "failover": {"detection": "10s"},
    "certificateAuthority": {"secretName": "company"},
}
_VERIFYING = {"PGSSLMODE": "verify-full", "PGSSLROOTCERT": "/tmp/company.crt"}
_OWN_STORE = {"endpoint": "http://objectstore:9000", "credentials": {"secretName": "objectstore"}}

Typed = Callable[..., str]


@pytest.fixture
def first_region(namespace: Namespace, request: pytest.FixtureRequest) -> Iterator[Namespace]:
    """The east. Its store has other keys than that of `namespace`, the west, whose keys are in the Secret `west`."""
    east, failures = Namespace(f"{namespace.name}-east", has_object_store=False), request.session.testsfailed
    east.kubectl("apply", "-f", "-", text=object_store().replace("for-trying-only", "of-the-east"))
    keys: Document = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "west"}}
    east.kubectl(
        "apply", "-f", "-", text=yaml.safe_dump(keys | {"data": namespace.get("secret", "objectstore")["data"]})
    )
    east.kubectl("rollout", "status", "deployment/objectstore", "--timeout=180s", seconds=200)
    yield east
    if request.session.testsfailed > failures:
        print(findings(east.name, "test_standby-east"))
    if not os.environ.get("LAKEBASE_E2E_KEEP"):
        east.delete(wait=False)


def share_authority(directory: Path, *regions: Namespace) -> str:
    """Puts a company's authority into the Secret `company` of each region; returns its certificate."""
    certificate, key = directory / "company.crt", directory / "company.key"
    run(
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "3650",
        "-subj", "/CN=company", "-addext", "keyUsage=critical,keyCertSign", "-keyout", str(key), "-out", str(certificate),
    )  # fmt: skip
    for region in regions:
        region.kubectl("create", "secret", "tls", "company", f"--cert={certificate}", f"--key={key}")
    return certificate.read_text()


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


def name_contexts(typed: Typed, **regions: Namespace) -> None:
    """Gives the reader's kubeconfig a context for each region, as the procedures of the manual assume."""
    cluster, user = (
        typed(f"kubectl config view --minify -o 'jsonpath={{.contexts[0].context.{key}}}'").strip()
        for key in ("cluster", "user")
    )
    for name, region in regions.items():
        typed(f"kubectl config set-context {name} --cluster '{cluster}' --user '{user}' --namespace {region.name}")


def wait_reason(lakebase: Lakebase, kind: str, *reasons: str) -> None:
    """Waits until a condition has one of these reasons."""
    what = f"{lakebase.namespace.name}: {kind} is {' or '.join(reasons)}"
    wait_for(what, lambda: lakebase.condition(kind).startswith(reasons), 180, lambda: str(lakebase.status()))


@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
def test_standby_takes_over_from_a_region_that_is_cut_off(
    namespace: Namespace, first_region: Namespace, tmp_path: Path, typed: Typed
) -> None:
    """A client keeps the password of the east, and trusts only the company's authority."""
    authority = share_authority(tmp_path, namespace, first_region)
    to = {"url": _URL, "endpoint": f"http://objectstore.{namespace.name}:9000", "credentials": {"secretName": "west"}}
    east = Lakebase(first_region, **_BOTH, backup=streaming_to(_URL) | {"to": to, "maxLoss": "30s"})
    east.wait_ready()
    writer, client = Writer(east), run_client(east, "client", _VERIFYING | {"COMPANY": authority})
    assert client("""echo "$COMPANY" >"$PGSSLROOTCERT" && psql -AtXc 'SELECT current_user'""") == "app"
    wait_reason(east, "Streaming", "StreamCurrent")
    # The primary obeys the limit now, so each commit needs a lease from the shipper.
    writer.wait_goes_on(len(writer.acknowledged()))

    password = first_region.kubectl("get", "secret", "demo-app", "--template={{.data.password | base64decode}}")
    namespace.kubectl("create", "secret", "generic", "demo-app", f"--from-literal=password={password}")
    verify = {"sql": "SELECT count(*) > 10 FROM written"}
    west = Lakebase(namespace, **_BOTH, standby={"from": _URL, **_OWN_STORE, "verify": verify})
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


@pytest.mark.promise("The commands of the manual work as they are written")
def test_planned_move_and_the_way_back_lose_nothing(
    namespace: Namespace, first_region: Namespace, tmp_path: Path, typed: Typed
) -> None:
    """Both streams go to the store of the west, below different prefixes."""
    share_authority(tmp_path, namespace, first_region)
    name_contexts(typed, east=first_region, west=namespace)
    from_afar = {"endpoint": f"http://objectstore.{namespace.name}:9000", "credentials": {"secretName": "west"}}
    back = "s3://backups/back"
    east = Lakebase(first_region, **_BOTH, backup=streaming_to(_URL) | {"to": {"url": _URL, **from_afar}})
    east.wait_ready()
    sql(east, "CREATE TABLE visits AS SELECT 'Lisbon' AS place")
    wait_reason(east, "Streaming", "StreamCurrent")
    standby = {"from": _URL, "prove": "never", **_OWN_STORE}
    west = Lakebase(
        namespace, **_BOTH, standby=standby, backup=streaming_to(back) | {"to": {"url": back, **_OWN_STORE}}
    )
    wait_reason(west, "Streaming", "StreamCurrent")

    assert MOVED.search(said := typed(*on_kubernetes(commands("docs/operations/planned-move.md", "Move")))), said

    sql(west, "INSERT INTO visits VALUES ('Porto')")
    wait_for("the west's own stream", lambda: (it := typed_status(west)).stream and it.holds("Streaming"), 180)
    old = first_region.get("lakebase", "demo")
    spec = {**old["spec"], "standby": {"from": back, "prove": "never", **from_afar}}
    new = {"apiVersion": old["apiVersion"], "kind": old["kind"], "metadata": {"name": "demo-east"}, "spec": spec}
    (tmp_path / "east-2.yaml").write_text(yaml.safe_dump(new))

    said = "\n".join(map(typed, on_kubernetes(commands("docs/operations/way-back.md", "Return"))))

    assert MOVED.search(said), said
    assert "new password" not in said
    assert "Lisbon,Porto" in typed(
        "kubectl lakebase psql demo-east -- -Atc \"SELECT string_agg(place, ',' ORDER BY place) FROM visits\""
    )
