"""A lakebase on a real Kubernetes cluster, controlled by `kubectl` as a person does it; docker injects faults into the nodes of
kind.

KUBECONFIG names the cluster. `tests/e2e` uses this module.
"""

import json
import os
import re
import subprocess
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import cast

import yaml

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing import waiting
from lakebase_testing.environment import TESTED_MAJOR
from lakebase_testing.examples import demo_without_size
from lakebase_testing.settled import unsettled

TOP = Path(__file__).parents[2]
ENGINE_IMAGE = os.environ.get("LAKEBASE_E2E_ENGINE_IMAGE", "lakebase/engine:dev")
READY_SECONDS = 300.0
"""The limit from `kubectl apply` to Ready, on two busy cores with four nodes."""
_COMMAND_SECONDS = 120.0
_DELETE_SECONDS = 180.0
# Extra time in which kubectl can report its own timeout.
_KUBECTL_SECONDS = 20.0
# Each attempt starts a kubectl process, which takes a tenth of a second of a core; the nodes need the processor, too.
_LOOK_SECONDS = 1.0
_CONTROL_PLANE = "node-role.kubernetes.io/control-plane"

Document = dict[str, object]
Found = dict[str, Document]
"""An object as the API server has it, by its parts: `metadata`, `spec`, `status`."""

_SHARE: Document = {"requests": {"cpu": "100m"}}
"""The `resources` of a container. Without a CPU request, a container gets hardly any processor time on a busy node. A primary
that stands still for seconds is replaced, and clients see pauses that the lakebase does not cause.
"""


class CommandFailed(AssertionError):
    """A command failed; the text has its output."""


def run(*command: str, text: str | None = None, seconds: float = _COMMAND_SECONDS) -> str:
    """Runs a command; returns its output. Raises: CommandFailed, also after a timeout."""
    try:
        result = subprocess.run(command, input=text, capture_output=True, text=True, check=False, timeout=seconds)
    except subprocess.TimeoutExpired as error:
        raise CommandFailed(f"{' '.join(command)}: no end within {seconds:g} s") from error
    if result.returncode != 0:
        raise CommandFailed(f"{' '.join(command)}: {(result.stderr or result.stdout).strip()}")
    return result.stdout


def kubectl(*arguments: str, text: str | None = None, seconds: float = _COMMAND_SECONDS) -> str:
    """Runs kubectl; returns its output. Raises: CommandFailed."""
    return run("kubectl", *arguments, text=text, seconds=seconds)


def wait_for[T](what: str, condition: Callable[[], T | None], seconds: float, tell: Callable[[], str] = str) -> T:
    """`waiting.wait_for` at the pace of kubectl. A failed command counts as false, since nodes and pods may be down.

    Raises: AssertionError after the timeout, with `what` and the text that `tell` returns.
    """
    failure = ""

    def look() -> T | None:
        nonlocal failure
        failure = ""
        try:
            return condition()
        except CommandFailed as error:
            failure = str(error)
            return None

    try:
        return waiting.wait_for(
            what, look, seconds, interval_seconds_min=_LOOK_SECONDS, interval_seconds_max=_LOOK_SECONDS
        )
    except AssertionError as error:
        error.add_note(failure or tell())
        raise


@dataclass(frozen=True)
class Pod:
    """A pod at the time of the request."""

    name: str
    uid: str
    node: str
    address: str


class Namespace:
    """A namespace with the pod security policy `restricted`, and with an object store unless the lakebase uses another one."""

    def __init__(self, name: str, *, has_object_store: bool = True) -> None:
        """Creates the namespace; deletes one of the same name that an earlier run has left."""
        self.name = name
        self.delete()
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        namespace: Document = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}}
        kubectl("apply", "-f", "-", text=yaml.safe_dump(namespace))
        if has_object_store:
            self.start_object_store()

    def start_object_store(self) -> None:
        """Starts or replaces the object store; returns when it answers."""
        self.kubectl("apply", "-f", "-", text=object_store())
        self.kubectl("rollout", "status", "deployment/objectstore", "--timeout=180s", seconds=200)

    def kubectl(self, *arguments: str, text: str | None = None, seconds: float = _COMMAND_SECONDS) -> str:
        """Runs kubectl in this namespace. Raises: CommandFailed."""
        return kubectl("--namespace", self.name, *arguments, text=text, seconds=seconds)

    def find(self, resource: str, name: str) -> Found | None:
        """Returns an object, None where there is none. Raises: CommandFailed."""
        text = self.kubectl("get", resource, name, "--ignore-not-found", "-o", "json")
        return cast("Found", json.loads(text)) if text else None

    def get(self, resource: str, name: str) -> Found:
        """Returns an object. Raises: CommandFailed, also where there is none."""
        found = self.find(resource, name)
        if found is None:
            raise CommandFailed(f"{resource} {name} was not found in the namespace {self.name}")
        return found

    def listed(self, resource: str, selector: str = "") -> list[Found]:
        """Returns the objects of a kind that have these labels. Raises: CommandFailed."""
        listed = json.loads(self.kubectl("get", resource, f"--selector={selector}", "-o", "json"))
        return cast("list[Found]", listed["items"])

    def patch(self, resource: str, name: str, changes: object) -> None:
        """Merges changes into an object. Raises: CommandFailed."""
        self.kubectl("patch", resource, name, "--type=merge", "--patch", json.dumps(changes))

    def delete(self, *, wait: bool = True, seconds: float = _DELETE_SECONDS) -> None:
        """Deletes the namespace with its contents; with `wait`, returns when it is gone, after at most `seconds`. Raises:
        CommandFailed.
        """
        how = f"--timeout={seconds:g}s" if wait else "--wait=false"
        kubectl("delete", "namespace", self.name, "--ignore-not-found", how, seconds=seconds + _KUBECTL_SECONDS)


def object_store() -> str:
    """Returns examples/objectstore.yaml, changed to run on the control plane's node, which no test stops: a real store survives
    such faults, too. Clients reach it through the front that enforces Amazon's rules.
    """
    documents = cast("list[Document]", list(yaml.safe_load_all((TOP / "examples" / "objectstore.yaml").read_text())))
    server = cast("dict[str, dict[str, Document]]", next(each for each in documents if each["kind"] == "Deployment"))
    there = {"matchExpressions": [{"key": _CONTROL_PLANE, "operator": "Exists"}]}
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": there}]}
    pod = cast("dict[str, Document]", server["spec"]["template"])["spec"]
    [s3] = cast("list[Document]", pod["containers"])
    s3["resources"] = _SHARE
    front = s3 | {"name": "front", "image": "lakebase/s3-front:dev", "args": [":9000", "127.0.0.1:9001"]}
    s3["args"] = [word.replace(":9000", "127.0.0.1:9001") for word in cast("list[str]", s3["args"])]
    del s3["ports"], s3["readinessProbe"]
    pod["containers"] = [s3, front]
    pod |= {"tolerations": [{"key": _CONTROL_PLANE, "operator": "Exists"}], "affinity": {"nodeAffinity": preferred}}
    return yaml.safe_dump_all(documents)


class Lakebase:
    """The lakebase `demo` in a namespace."""

    name = "demo"
    resource = "lakebase"
    """The kind, as kubectl takes it."""
    label = "lakebase.dev/cluster"
    """The label that has the name on each object."""
    counted: tuple[str, ...] = ("safekeepers", "pageServers", "replicas")
    """The entries of `status.members` that stand for pods of its own."""

    def __init__(self, namespace: Namespace, **spec: object) -> None:
        """Creates the lakebase from examples/cluster.yaml without its size. `spec` replaces parts of its spec.

        Without a size each role gets a CPU request, and the major is the tested one unless `spec` names another.
        """
        self.namespace = namespace
        document = cast("dict[str, dict[str, object]]", demo_without_size())
        document["metadata"]["name"] = self.name
        document["spec"] |= spec
        postgres = cast("Document", spec.get("postgres", {}))
        major = postgres.get("majorVersion", TESTED_MAJOR)
        document["spec"]["postgres"] = {**cast("Document", document["spec"]["postgres"]), "majorVersion": major}
        for role in () if "size" in spec else ("compute", "safekeepers", "pageServers"):
            document["spec"][role] = {"resources": _SHARE, **cast("Document", document["spec"][role])}
        namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(document))

    def settled(self, seconds: float = READY_SECONDS) -> ClusterStatus:
        """Waits until the status has caught up with the manifest and with all operations (`settled.py`); returns it."""

        def look() -> ClusterStatus | None:
            found = self._find()
            return None if _unsettled(found) else ClusterStatus.model_validate(found["status"])

        return wait_for(f"{self.name} has settled", look, seconds, self._describe)

    def wait_ready(self, seconds: float = READY_SECONDS) -> None:
        """Waits until the lakebase has settled, awake and with everything that was declared. Raises: AssertionError."""

        def is_ready() -> bool:
            found = self._find()
            status = found.get("status", {})
            is_current = status.get("observedGeneration") == found["metadata"]["generation"]
            is_well = status.get("phase") == "Ready" and not status.get("waiting")
            return is_current and is_well and not _unsettled(found) and self._are_running(status)

        wait_for(f"{self.name} is ready and complete", is_ready, seconds, self._describe)

    def _describe(self) -> str:
        found = self._find()
        return f"{_unsettled(found)} {json.dumps(found.get('status'), indent=1)}"

    def _are_running(self, status: Document) -> bool:
        """Whether every member's pod runs. The status still counts a member as ready that has been silent for only a moment, and
        its next pod may have no node yet.
        """
        counts = cast("dict[str, str]", status["members"])
        with_primary = 1 + sum(int(counts[role].partition("/")[2]) for role in self.counted)
        of_engine = [pod for pod in self._listed() if not re.search("-(pooler|door)-", str(pod["metadata"]["name"]))]
        return sum(map(_is_running, of_engine)) >= with_primary

    def status(self) -> Document:
        """Returns the status of the lakebase, empty where there is none."""
        return self._find().get("status", {})

    def _find(self) -> Found:
        return self.namespace.get(self.resource, self.name)

    def change(self, **spec: object) -> None:
        """Changes these parts of the spec, and leaves the others as they are."""
        self.namespace.patch(self.resource, self.name, {"spec": spec})

    def command(self, verb: str, *arguments: str, text: str | None = None, seconds: float = _COMMAND_SECONDS) -> str:
        """Runs `kubectl lakebase VERB`; returns its output. Raises: CommandFailed."""
        return run(*self._line(verb, *arguments), text=text, seconds=seconds)

    def spawn(self, verb: str, *arguments: str, output: int) -> subprocess.Popen[str]:
        """Starts `kubectl lakebase VERB` with its output on a terminal, and returns at once."""
        environment = os.environ | {"TERM": "xterm"}
        return subprocess.Popen(self._line(verb, *arguments), stdout=output, stderr=output, text=True, env=environment)

    def _line(self, verb: str, *arguments: str) -> list[str]:
        return ["kubectl-lakebase", "--namespace", self.namespace.name, verb, self.name, *arguments]

    def condition(self, kind: str) -> str:
        """Returns reason and message of a condition; empty where it does not exist."""
        known = cast("list[dict[str, str]]", self.status().get("conditions", []))
        return next((f"{each['reason']}: {each['message']}" for each in known if each["type"] == kind), "")

    def delete(self) -> None:
        """Deletes the lakebase; returns when all its pods are gone."""
        self.namespace.kubectl("delete", self.resource, self.name, "--timeout=60s")
        wait_for("its pods are gone", lambda: not self.pods(), 120, tell=lambda: str(self.pods()))

    def primary(self) -> str:
        """Returns the name of the primary."""
        return str(self.status()["primary"])

    def replicas(self) -> list[str]:
        """Returns the names of all computes with a pod, except the primary."""
        return sorted(set(self.pods("compute")) - {self.primary()})

    def pod(self, name: str) -> Pod | None:
        """Returns a pod, None where there is none."""
        found = cast("dict[str, dict[str, str]] | None", self.namespace.find("pod", name))
        if found is None:
            return None
        return Pod(name, found["metadata"]["uid"], found["spec"].get("nodeName", ""), found["status"].get("podIP", ""))

    def pods(self, role: str = "") -> dict[str, str]:
        """Returns the pods of all members, or of a role (`safekeeper`, `pageserver`, `compute`): the name, and a text that
        changes with each restart.
        """
        return {str(pod["metadata"]["name"]): _life(pod) for pod in self._listed(role)}

    def _listed(self, role: str = "") -> list[Found]:
        labels = f"{self.label}={self.name},lakebase.dev/member"
        if role:
            labels += f",app.kubernetes.io/component={role}"
        return self.namespace.listed("pods", labels)

    def wait_replaced(self, role: str, before: Mapping[str, str], seconds: float = READY_SECONDS) -> None:
        """Waits until each of these pods has restarted or was replaced, and the lakebase is ready."""
        lives = set(before.values())
        wait_for(f"every {role or 'member'} began anew", lambda: not lives & set(self.pods(role).values()), seconds)
        self.wait_ready()

    def failovers(self) -> list[Document]:
        """Returns the finished changes of the writer, the latest first."""
        return cast("list[Document]", self.status().get("failovers", []))

    def wait_recorded(self) -> None:
        """Waits until a change of the writer that has begun is in `failovers`. Unlike `settled`, it waits for no replica."""
        wait_for("the record of the change", lambda: not self.status().get("failover"), 60, lambda: str(self.status()))

    def succession(self, primary: str) -> Document:
        """Returns the latest change that replaced this primary. On busy nodes, further changes may have followed."""
        return next(each for each in self.failovers() if cast("dict[str, str]", each["from"])["primary"] == primary)


def _unsettled(found: Found) -> list[str]:
    return unsettled(
        ClusterStatus.model_validate(found.get("status", {})), cast("int", found["metadata"]["generation"])
    )


def _life(pod: Found) -> str:
    """Returns a text that changes with each start of a process in the pod."""
    containers = cast("list[dict[str, object]]", pod["status"].get("containerStatuses", []))
    return f"{pod['metadata']['uid']} {[container['restartCount'] for container in containers]}"


def _is_running(pod: Found) -> bool:
    containers = cast("list[dict[str, dict[str, object]]]", pod["status"].get("containerStatuses", []))
    runs = bool(containers) and all("running" in container["state"] for container in containers)
    return runs and "deletionTimestamp" not in pod["metadata"]


class Writer:
    """A pod that inserts rows through the read-write Service, each on a new connection, and logs the acknowledged ones.

    Tests that look for lost rows rely on this log only.
    """

    # The timeout is for connections to a machine that is gone, which would never end. The pause leaves processor time to the
    # lakebase.
    _SCRIPT = """
until psql -qAtX -c 'CREATE TABLE IF NOT EXISTS written (id bigint PRIMARY KEY)'; do sleep 0.2; done
until id=$(psql -qAtX -c 'SELECT coalesce(max(id), 0) FROM written'); do sleep 0.2; done
while :; do
  id=$((id + 1))
  timeout 5 psql -qAtX -c "INSERT INTO written VALUES ($id)" 2>/dev/null && echo "acknowledged $id $(date +%s%3N)"
  sleep "${REST_SECONDS:-0.05}"
done
"""

    def __init__(
        self,
        lakebase: Lakebase,
        node: str = "",
        namespace: Namespace | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        """Starts the pod on a node; empty: on any node. Outside the lakebase's namespace, `environment` must have the login."""
        self._lakebase = lakebase
        self._namespace, self._pod = namespace or lakebase.namespace, f"writer-{lakebase.name}"
        # A failed test may have left a pod of this name.
        self._namespace.kubectl("delete", "pod", self._pod, "--ignore-not-found", "--grace-period=1")
        # The script repeats failed connections.
        pod = client_pod(self._pod, self._SCRIPT, node, {"PGCONNECT_TIMEOUT": "2", **(environment or {})})
        self._namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
        self._namespace.kubectl("wait", f"pod/{self._pod}", "--for=condition=Ready", "--timeout=100s")
        wait_for("the writer has written", lambda: len(self.acknowledged()) > 10, 120)

    def acknowledged(self) -> dict[int, int]:
        """Returns each acknowledged id with the time of its acknowledgement, in Unix milliseconds."""
        text = self._namespace.kubectl("logs", self._pod, "--tail=-1")
        return {int(row[0]): int(row[1]) for row in re.findall(r"^acknowledged (\d+) (\d+)$", text, re.MULTILINE)}

    def wait_goes_on(self, since: int, seconds: float = 120) -> None:
        """Waits until more than `since` + 10 rows are acknowledged."""
        wait_for("writes go on", lambda: len(self.acknowledged()) > since + 10, seconds)

    def longest_pause_ms(self, since: int = 1) -> int:
        """Returns the longest time between two acknowledgements, starting with number `since`."""
        times = sorted(self.acknowledged().values())[since - 1 :]
        return max((after - before for before, after in pairwise(times)), default=0)

    def stop(self) -> None:
        """Stops the writer."""
        self._namespace.kubectl("delete", "pod", self._pod, "--grace-period=1")

    def stop_and_judge(self) -> int:
        """Stops the writer, and checks that all acknowledged rows are there; returns their number."""
        acknowledged = set(self.acknowledged())
        self.stop()
        present = {int(line) for line in sql(self._lakebase, "SELECT id FROM written").split()}
        lost = acknowledged - present
        assert acknowledged, "nothing was acknowledged"
        assert not lost, f"{len(lost)} acknowledged rows are missing: {sorted(lost)[:10]}"
        return len(acknowledged)


def sql(lakebase: Lakebase, statement: str, member: str = "") -> str:
    """Runs a statement as the superuser on a compute's own socket, by default on the primary; returns the output."""
    where = ["psql", "-h", "/var/lib/lakebase/run", "-U", "postgres", "-d", "app", "-qAtX", "-c", statement]
    return lakebase.namespace.kubectl("exec", member or lakebase.primary(), "--", *where)


def client_pod(
    name: str, script: str, node: str = "", environment: Mapping[str, str] | None = None, of: str = Lakebase.name
) -> Document:
    """Returns a pod that runs a shell script with psql, which connects as the declared user through the read-write Service.

    of: the name of the lakebase or the branch.
    """
    keys = {"PGHOST": "host", "PGPORT": "port", "PGUSER": "user", "PGPASSWORD": "password", "PGDATABASE": "dbname"}
    secret = {key: {"secretKeyRef": {"name": f"{of}-app", "key": entry}} for key, entry in keys.items()}
    given = {"PGCONNECT_TIMEOUT": "30", **(environment or {})}
    variables = [{"name": key, "valueFrom": value} for key, value in secret.items() if key not in given]
    spec: Document = {
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "automountServiceAccountToken": False,
        "securityContext": {"runAsNonRoot": True, "runAsUser": 10001, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [
            {
                "name": "client",
                "image": ENGINE_IMAGE,
                "command": ["bash", "-c", script],
                "env": [*variables, *({"name": key, "value": value} for key, value in given.items())],
                "resources": _SHARE,
                "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            }
        ],
    }
    if node:
        spec["nodeName"] = node
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def run_client(lakebase: Lakebase, name: str, environment: Mapping[str, str] | None = None) -> Callable[[str], str]:
    """Starts an idle client pod on the control plane's node; returns a function that runs a script in it for its output."""
    namespace, pod = lakebase.namespace, client_pod(name, "sleep infinity", control_plane(), environment)
    namespace.kubectl("apply", "-f", "-", text=yaml.safe_dump(pod))
    namespace.kubectl("wait", f"pod/{name}", "--for=condition=Ready", "--timeout=100s")
    return lambda script: namespace.kubectl("exec", name, "--", "bash", "-c", script).strip()


def api_server_answers() -> bool:
    """Whether the API server says within 2 s that it is ready."""
    try:
        return kubectl("get", "--raw", "/readyz", "--request-timeout=2s") == "ok"
    except CommandFailed:
        return False


def control_plane() -> str:
    """Returns the node of the control plane, which no test stops."""
    return kubectl("get", "nodes", "-l", _CONTROL_PLANE, "-o", "jsonpath={.items[0].metadata.name}")


def workers() -> list[str]:
    """Returns the nodes that run members."""
    return kubectl("get", "nodes", "-l", f"!{_CONTROL_PLANE}", "-o", "jsonpath={.items[*].metadata.name}").split()


def kill(pod: Pod) -> None:
    """Kills all processes of a pod on a node of kind, as the kernel does when memory runs out. The kubelet notices it."""
    # The name of a control group contains the pod's UID, with '_' instead of '-' where systemd made the group.
    group = pod.uid.replace("-", "[-_]")
    find = f"processes=$(grep -ls {group} /proc/[0-9]*/cgroup | cut -d/ -f3)"
    # A backend of PostgreSQL may have ended meanwhile, which is fine; it is an error if there was no process at all.
    end = '[ -n "$processes" ] && { kill -9 $processes || true; }'
    run("docker", "exec", pod.node, "sh", "-c", f"{find}; {end}")


@contextmanager
def without_power(node: str) -> Generator[None]:
    """Powers off a node of kind for the block; returns when the node is ready again."""
    run("docker", "kill", node)
    try:
        yield
    finally:
        run("docker", "start", node)
        kubectl("wait", f"node/{node}", "--for=condition=Ready", "--timeout=180s", seconds=200)


_CUT = " && ".join(
    f"iptables --wait {{0}} {chain} --{way}-interface eth0 --jump DROP"
    for chain, way in (("INPUT", "in"), ("FORWARD", "in"), ("FORWARD", "out"), ("OUTPUT", "out"))
)
"""Drops all packets of a node without an answer, as if its cable were unplugged. Pods on the node still reach each other."""


def cut_off(node: str) -> None:
    """Disconnects a node of kind from the network."""
    run("docker", "exec", node, "sh", "-c", _CUT.format("--insert"))


def connect(node: str) -> None:
    """Reconnects a node after `cut_off`."""
    run("docker", "exec", node, "sh", "-c", _CUT.format("--delete"))
