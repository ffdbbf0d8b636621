"""Two namespaces that stand for the regions of a source and its standby. The fixture `first_region` creates the other one."""

from collections.abc import Callable
from pathlib import Path

from lakebase_testing.kubernetes import (
    Document,
    Lakebase,
    Namespace,
    run,
    wait_for,
)

# New members keep the nodes busy. A primary that stood still for the default 1.5 s would be replaced under a client.
BOTH: Document = {
    "compute": {"replicas": 0, "cache": {"size": "1Gi"}},
    "pageServers": {"shards": 1},
    "failover": {"detection": "10s"},
    "certificateAuthority": {"secretName": "company"},
}
OWN_STORE = {"endpoint": "http://objectstore:9000", "credentials": {"secretName": "objectstore"}}

Typed = Callable[..., str]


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
