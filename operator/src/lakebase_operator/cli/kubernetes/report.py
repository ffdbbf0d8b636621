"""`kubectl lakebase report`: collects diagnostics into one redacted zip file that can be given to support."""

import zipfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import cast

from lakebase_operator import naming
from lakebase_operator.cli.kubernetes.branches import host_of
from lakebase_operator.cli.kubernetes.kubectl import inside, read
from lakebase_operator.cli.kubernetes.logs import LINES_MAX
from lakebase_operator.cli.kubernetes.redaction import Redaction
from lakebase_operator.cli.kubernetes.status import as_text
from lakebase_operator.cli.kubernetes.target import KubernetesTarget, metrics_call
from lakebase_operator.cli.kubernetes.yaml_output import as_yaml
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import labels, metadata
from lakebase_operator.resources.kubernetes.meta import BRANCH, KINDS, LAKEBASE, Object
from lakebase_operator.resources.kubernetes.site import CERTIFICATES, PORTS
from lakebase_operator.resources.postgres_metrics import without_postgres_log
from lakebase_operator.resources.site import ENGINE_ROLES, Port, Role
from lakebase_operator.user_messages import CommandFailed

_OWNED = (
    *("Safekeeper", "PageServerShard", "Compute", "Pod", "PersistentVolumeClaim", "ConfigMap", "Service"),
    *("EndpointSlice", "PodDisruptionBudget", "NetworkPolicy"),
)
_SECRET_FIELDS = (
    "objectStorage.credentials",
    "backup.to.credentials",
    "bootstrap.restore.credentials",
    "standby.credentials",
    "certificateAuthority",
)
_CALL_SECONDS = 30.0
_CALLS_MAX = 8
"""Concurrent kubectl calls; each is a process with a connection to the API server."""

_STATUS_SCRIPT = f"""
directory=$(mktemp -d)
trap 'rm -r "$directory"' EXIT
ln -s {CERTIFICATES}/ca.crt "$directory/ca.pem"
ln -s {CERTIFICATES}/tls.crt "$directory/own.pem"
ln -s {CERTIFICATES}/tls.key "$directory/own.key"
lakebase status --json "--$1" "https://$2:{PORTS[Port.ADMIN]}" --tls-dir "$directory" --tls-name own
"""
"""Runs in a member's pod and reads its admin status with the member's own certificate, so that no key leaves the pod."""


@dataclass
class Findings:
    """The collected data, not yet redacted. Only `write` may output it."""

    secrets: list[Object] = field(default_factory=list[Object])
    documents: dict[str, list[Object]] = field(default_factory=dict[str, list[Object]])
    """Keyed by file name."""
    texts: dict[str, str] = field(default_factory=dict[str, str])
    missing: list[str] = field(default_factory=list[str])
    """What could not be collected, and why."""


def report(lakebase: KubernetesTarget, *, output: Path | None) -> None:
    """Writes the report, even if some parts could not be collected."""
    found = lakebase.find()
    path: Path = output or Path(f"{lakebase.name}-{datetime.now(UTC):%Y%m%dT%H%M%SZ}.zip")
    findings = _collect(lakebase, found)
    try:
        write(path, findings)
    except OSError as error:
        raise CommandFailed(f"{path}: {error.strerror}") from error
    for line in findings.missing:
        print(f"  not collected: {line}")
    if not findings.secrets:
        print(
            "  the lakebase's Secrets could not be read: only text that looks like a password was removed from the report"
        )
    print(
        f"{path}: written without Secrets and passwords. It contains object names and log lines: review it before you share it"
    )


def write(path: Path, findings: Findings) -> None:
    """Writes the zip file, redacting everything that goes into it. Raises: OSError."""
    redaction = Redaction(findings.secrets)
    files = {name: as_yaml(map(redaction.document, documents)) for name, documents in findings.documents.items()}
    files["secrets.yaml"] = as_yaml(map(redaction.document, findings.secrets))
    files |= {name: redaction.text(text) for name, text in findings.texts.items()}
    files["missing.txt"] = redaction.text("\n".join(findings.missing))
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, text in sorted(files.items()):
            archive.writestr(name, text)


def named_secrets(found: Object) -> list[str]:
    """Returns the Secrets with keys that a LakebaseCluster names. Validates nothing: a mistake may be the reason for a report."""
    names: set[str] = set()
    for path in _SECRET_FIELDS:
        part = cast("Object", found["spec"])
        for key in path.split("."):
            part = cast("Object", part.get(key) or {})
        if part:
            names.add(str(part["secretName"]))
    return sorted(names)


def _collect(lakebase: KubernetesTarget, found: Object) -> Findings:
    findings = Findings(documents={"lakebase.yaml": [found]}, texts={"status.txt": as_text(found)})
    selector = lakebase.selector
    for kind in _OWNED:
        findings.documents[f"resources/{KINDS[kind].plural}.yaml"] = _list(lakebase, kind, selector, findings)
    findings.secrets = _list(lakebase, "Secret", selector, findings)
    if lakebase.is_branch:
        hosts = findings.documents["host.yaml"] = _get(lakebase, LAKEBASE, lakebase.host_name, findings)
        # The branch's pods and logs may repeat what the Secrets of its lakebase hold.
        of_host = f"{naming.LABEL_CLUSTER}={lakebase.host_name}"
        findings.secrets += _list(lakebase, "Secret", of_host, findings)
    else:
        hosts = [found]
        _collect_branches(lakebase, findings)
    for name in named_secrets(hosts[0]) if hosts else ():
        findings.secrets += _get(lakebase, "Secret", name, findings)
    events = _list(lakebase, "Event", "", findings)
    findings.documents["events.yaml"] = [event for event in events if _is_about(event, lakebase.name)]
    operators = _list(lakebase, "Pod", f"app.kubernetes.io/name={naming.MANAGER}", findings, anywhere=True)
    findings.documents["operator.yaml"] = operators
    _collect_from_pods(findings, [*findings.documents["resources/pods.yaml"], *operators])
    return findings


def _collect_branches(lakebase: KubernetesTarget, findings: Findings) -> None:
    """Adds a lakebase's Branch resources and their pods. The logs of those pods are in the report of each branch."""
    listed = _list(lakebase, BRANCH, "", findings)
    if branches := [branch for branch in listed if host_of(branch) == lakebase.name]:
        selector = f"{naming.LABEL_BRANCH_OF}={lakebase.name}"
        findings.documents["branches.yaml"] = branches
        findings.documents["branch-pods.yaml"] = _list(lakebase, "Pod", selector, findings)
        findings.secrets += _list(lakebase, "Secret", selector, findings)


def _collect_from_pods(findings: Findings, pods: Sequence[Object]) -> None:
    def ask(file: str) -> None:
        try:
            text = without_postgres_log(read(calls[file], _CALL_SECONDS))
            findings.texts[file] = (
                "".join(text.splitlines(keepends=True)[-LINES_MAX:]) if file.endswith(".log") else text
            )
        except CommandFailed as error:
            findings.missing.append(f"{file}: {error}")

    calls = {file: call for pod in pods for file, call in _kubectl_calls(pod).items()}
    with ThreadPoolExecutor(_CALLS_MAX) as threads:
        list(threads.map(ask, calls))


def _kubectl_calls(pod: Object) -> dict[str, list[str]]:
    """Returns kubectl's arguments by file name: a pod's current and previous log, and a member's status and metrics."""
    meta, status = metadata(pod), cast("Object", pod.get("status") or {})
    name, namespace = str(meta["name"]), str(meta["namespace"])
    # More lines than are kept, because most lines of a compute may be PostgreSQL's, which are left out.
    log = f"logs --namespace {namespace} {name} --all-containers --timestamps --tail {10 * LINES_MAX}".split()
    found = {f"logs/{name}.log": log}
    if any(entry["restartCount"] for entry in cast("list[dict[str, int]]", status.get("containerStatuses") or [])):
        found[f"logs/{name}.before.log"] = [*log, "--previous"]
    role = labels(pod).get(naming.LABEL_ROLE, "")
    if role in set(Role):
        # The admin port of a pooler or a proxy answers only the operator.
        if role in ENGINE_ROLES:
            found[f"members/{name}.json"] = [
                *inside(namespace, name, role),
                "sh",
                "-ceu",
                _STATUS_SCRIPT,
                "ask",
                role,
                name,
            ]
        found[f"metrics/{name}.txt"] = metrics_call(namespace, name)
    return found


def _list(
    target: KubernetesTarget, kind: str, selector: str, findings: Findings, *, anywhere: bool = False
) -> list[Object]:
    namespace = "" if anywhere else target.namespace
    try:
        answer = target.session.wait(target.session.api.list(kind, namespace, selector))
    except ApiFailed as error:
        findings.missing.append(f"{KINDS[kind].plural}: {error}")
        return []
    # Items of a list response lack `apiVersion` and `kind`.
    of_kind: Object = {"apiVersion": KINDS[kind].api_version, "kind": kind}
    return [{**of_kind, **entry} for entry in cast("list[Object]", answer["items"])]


def _get(lakebase: KubernetesTarget, kind: str, name: str, findings: Findings) -> list[Object]:
    try:
        found = lakebase.session.get(kind, name)
    except ApiFailed as error:
        findings.missing.append(f"{kind} {name}: {error}")
        return []
    return [] if found is None else [found]


def _is_about(event: Object, name: str) -> bool:
    """Whether an event concerns the lakebase or its objects. Matches by name, because the objects may be gone."""
    about = cast("dict[str, str]", event["involvedObject"]).get("name", "")
    return about == name or about.startswith(f"{name}-")
