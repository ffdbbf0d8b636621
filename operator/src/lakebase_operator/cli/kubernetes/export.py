"""`kubectl lakebase export`: copies a lakebase, current or as of an earlier time, to a volume that a new lakebase can import."""

from time import monotonic, sleep
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import with_spec
from lakebase_operator.api.container import Quantities
from lakebase_operator.cli.kubernetes.kubectl import follow
from lakebase_operator.cli.kubernetes.target import KubernetesTarget
from lakebase_operator.cli.requests import wake_storage
from lakebase_operator.cli.verbs.history import refuse_left_time
from lakebase_operator.cli.verbs.unlogged import left_out_of_export
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.custom_resources import owner_of
from lakebase_operator.platform.kubernetes.pod_status import container_of, process_of
from lakebase_operator.platform.kubernetes.watch_cache import labels, metadata
from lakebase_operator.resources.kubernetes.default_requests import requesting
from lakebase_operator.resources.kubernetes.export_pod import DIRECTORY, export_pod, new_claim
from lakebase_operator.resources.kubernetes.meta import Object, owner_key
from lakebase_operator.resources.kubernetes.overlay import named_container
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.site import Role
from lakebase_operator.user_messages import CommandFailed

_START_SECONDS = 300.0
"""How long the pod may take to get a node, attach the volume and pull the image."""
_POLL_SECONDS = 1.0
_API_OUTAGE_SECONDS = 120.0
"""How long the API server may be unreachable: an export that takes hours must survive a restart of the API server."""


def export(lakebase: KubernetesTarget, *, claim: str, size: int | None, at: str) -> None:
    """Runs the export pod to completion, and always deletes it. An interrupted pod removes its partial output."""
    at = lakebase.session.person.moment("--at", at) if at else ""
    wanted = _pod(lakebase, claim, at)
    name = str(metadata(wanted)["name"])
    if lakebase.session.get("Pod", name) is not None:
        raise CommandFailed(
            "another export is running, or a killed one has left its pod behind: wait for that export, "
            f"or run `{lakebase.command.kubectl('delete', 'pod', name)}`"
        )
    _ensure_claim(lakebase, claim, size or 0)
    for sentence in left_out_of_export(lakebase):
        lakebase.session.person.remark(sentence)
    made = lakebase.session.wait(lakebase.session.api.create(wanted))
    try:
        _run(lakebase, name)
    finally:
        lakebase.session.wait(lakebase.session.api.delete("Pod", lakebase.namespace, name, str(metadata(made)["uid"])))
    print(
        f"{lakebase.name} was exported to the PersistentVolumeClaim {claim}. To import it, put this into a new lakebase's spec:"
    )
    print(f"  bootstrap: {{import: {{from: {{volumeClaim: {{claimName: {claim}, path: {DIRECTORY}}}}}}}}}")


def _pod(lakebase: KubernetesTarget, claim: str, at: str) -> Object:
    """Returns the export pod's definition. Raises: CommandFailed if the lakebase has no data or no page server to read from."""
    found, cluster, status = lakebase.find(), lakebase.manifest(), wake_storage(lakebase, lakebase.session.person)
    if status.identity is None or not status.shards:
        raise CommandFailed(f"{lakebase.name} has no data yet")
    if at:
        refuse_left_time(status, at)
    shards = [grant.shard for grant in status.serving_shards]
    server = naming.page_server(lakebase.name, shards[0])
    pod = lakebase.session.get("Pod", server)
    if pod is None:
        raise CommandFailed(
            f"page server {server} has no pod, and the export must read from it: `{lakebase.command('status')}` says why"
        )
    container, servers = named_container(pod, Role.PAGE_SERVER), cluster.spec.page_servers
    # The page server may have default requests, which a quota may demand of this pod, too.
    requests = cast("dict[str, Object]", container.get("resources") or {}).get("requests") or {}
    defaults = Quantities.model_validate({it: requests[it] for it in ("cpu", "memory") if it in requests})
    servers = servers.model_copy(update={"resources": requesting(servers.resources, defaults)})
    cluster = with_spec(cluster, cluster.spec.model_copy(update={"page_servers": servers}))
    image = str(container["image"])
    # The copy runs as the same user as the page server: the chart or the cluster may have chosen another one than the default.
    user = cast("dict[str, dict[str, int]]", pod["spec"]).get("securityContext", {}).get("runAsUser")
    return export_pod(cluster, owner_of(found), status.identity, shards, Defaults(image, user=user), claim, at)


def _ensure_claim(lakebase: KubernetesTarget, claim: str, size_bytes: int) -> None:
    """Creates a volume claim of `size_bytes`; with 0, checks that the claim exists and belongs to no lakebase."""
    if size_bytes:
        try:
            lakebase.session.wait(lakebase.session.api.create(new_claim(claim, lakebase.namespace, size_bytes)))
        except ApiFailed as error:
            if not error.is_conflict:
                raise
            raise CommandFailed(
                f"the PersistentVolumeClaim {claim} already exists: leave --size out to export to it"
            ) from error
        return
    found = lakebase.session.get("PersistentVolumeClaim", claim)
    if found is None:
        raise CommandFailed(
            f"there is no volume claim {claim}: add --size to create it, large enough for the whole database"
        )
    if owner_key(labels(found)):
        raise CommandFailed(f"volume claim {claim} belongs to a lakebase: choose another one with --to")


def _run(lakebase: KubernetesTarget, name: str) -> None:
    """Streams the pod's log until the pod succeeds. Raises: CommandFailed."""
    deadline, logged_until = monotonic() + _START_SECONDS, ""
    while True:
        pod, now = _find(lakebase, name), lakebase.session.api.now()
        if pod is None:
            raise CommandFailed(f"the export failed: its pod {name} was deleted")
        process, state = process_of(pod, now), cast("dict[str, Object]", container_of(pod).get("state") or {})
        if logged_until and state.get("terminated", {}).get("exitCode") == 0:
            return
        if not process.running and (logged_until or not state):
            raise CommandFailed(f"the export failed: {process.exit}")
        if process.abandoned:
            raise CommandFailed(f"the node of pod {name} does not answer: check that node, and run the export again")
        if "running" in state or "terminated" in state:
            # After a lost connection, the log resumes where it broke off.
            since = [f"--since-time={logged_until}"] if logged_until else []
            follow(["logs", "--namespace", lakebase.namespace, name, *since])
            logged_until = lakebase.session.api.now().isoformat()
        elif monotonic() > deadline:
            raise CommandFailed(
                f"pod {name} did not start within {_START_SECONDS:g} s: {process.trouble or 'no reason was reported'}"
            )
        sleep(_POLL_SECONDS)


def _find(lakebase: KubernetesTarget, name: str) -> Object | None:
    """Returns the pod, or None. Raises: ApiFailed, at once for a client error, else after retrying for `_API_OUTAGE_SECONDS`."""
    deadline = monotonic() + _API_OUTAGE_SECONDS
    while True:
        try:
            return lakebase.session.get("Pod", name)
        except ApiFailed as error:
            if 0 < error.status < 500 or monotonic() > deadline:
                raise
        sleep(_POLL_SECONDS)
