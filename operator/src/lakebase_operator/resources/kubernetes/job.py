"""What the pods of import, export, backup, verification, upgrade and removal have in common. Each runs one task, and ends.

They use the nodes, the image registry and the user that the manifest declares for computes. They request the resources that it
declares for page servers, since they do similar work. So they are accepted in every namespace that accepts the members.
"""

from collections.abc import Mapping, Sequence
from typing import cast

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.container import Resources
from lakebase_operator.resources.kubernetes.meta import Object, new_object
from lakebase_operator.resources.kubernetes.overlay import merged
from lakebase_operator.resources.kubernetes.pod import CONTAINER_SECURITY, certificate, pod_basics, resources
from lakebase_operator.resources.kubernetes.templates import Defaults

SCRATCH = "/scratch"
SCRATCH_MOUNTS: tuple[Object, ...] = ({"name": "scratch", "mountPath": SCRATCH}, {"name": "tmp", "mountPath": "/tmp"})
SCRATCH_VOLUMES: tuple[Object, ...] = (
    {"name": "scratch", "emptyDir": {}},
    {"name": "tmp", "emptyDir": {"medium": "Memory", "sizeLimit": "64Mi"}},
)
"""The only places that a job may write to. Both go with its pod."""

UNDISTURBED = {"karpenter.sh/do-not-disrupt": "true", "cluster-autoscaler.kubernetes.io/safe-to-evict": "false"}
"""Annotations that keep node autoscalers away. An evicted import begins anew, and an evicted upgrade fails while writes wait."""

_STOP_SECONDS = 5
"""A job that runs beside the computes may be killed at any moment, so a drain need not wait for it."""
_PLACE = ("affinity", "imagePullSecrets", "nodeSelector", "priorityClassName", "tolerations")
_USER = ("runAsUser", "runAsGroup", "fsGroup")
_NO_MESH = {"sidecar.istio.io/inject": "false", "istio.io/dataplane-mode": "none", "linkerd.io/inject": "disabled"}
"""Labels or annotations that keep a pod out of a service mesh. A mesh's sidecar may keep a job's pod from ever ending."""


def place(pod_spec: Mapping[str, object]) -> Object:
    """Returns the part of a pod's `spec` that is about its nodes, its image registry and its user."""
    found = {key: pod_spec[key] for key in _PLACE if key in pod_spec}
    security = cast("Object", pod_spec.get("securityContext") or {})
    user: Object = {key: security[key] for key in _USER if key in security}
    return {**found, "securityContext": user} if user else found


def place_of_computes(spec: ClusterSpec) -> Object:
    """Returns the nodes, the image registry and the user that the manifest declares for computes."""
    return place(cast("Object", spec.overlay.compute.get("spec") or {}))


def mesh_opt_outs(pod: Mapping[str, object]) -> Object:
    """Returns the patch with those labels and annotations of a pod that keep it out of a mesh; empty if it has none.

    Others are not passed on to jobs: Services select by them, and webhooks grant credentials for them.
    """
    meta, found = pod.get("metadata"), Object()
    for part in ("labels", "annotations"):
        given = cast("Object", meta).get(part) if isinstance(meta, dict) else None
        entries = cast("Object", given).items() if isinstance(given, dict) else ()
        if kept := {key: value for key, value in _NO_MESH.items() if (key, value) in entries}:
            found[part] = kept
    return {"metadata": found} if found else {}


def new_job_pod(spec: ClusterSpec, meta: Object, job: Object) -> Object:
    """Returns the pod with this metadata and `spec`. It stays out of a mesh if the computes do."""
    return merged(new_object("Pod", meta, spec=job), mesh_opt_outs(spec.overlay.compute))


def literal(arguments: Sequence[str]) -> list[str]:
    """Escapes a container's arguments. The kubelet would replace `$(NAME)` by a variable, which may be a key, and `$$` by `$`."""
    return [argument.replace("$", "$$") for argument in arguments]


def reader_certificate(server: str) -> Object:
    """Returns the volume `certificates`, for `--tls-name own`. A page server's certificate may read pages, but write no log."""
    files = {"ca.crt": "ca.pem", "tls.crt": "own.pem", "tls.key": "own.key"}
    items = [{"key": key, "path": path} for key, path in files.items()]
    return {"name": "certificates", "secret": {"secretName": certificate(server), "defaultMode": 0o440, "items": items}}


def shell(job: str, image: str, script: str, arguments: Sequence[str], mounts: Sequence[Object]) -> Object:
    """Returns a container that runs a script with these arguments."""
    command = ["sh", "-ceu", script, job]
    return {"name": job, "image": image, "command": command, "args": list(arguments), "volumeMounts": list(mounts)}


def job_spec(container: Object, declared: Resources, where: Object, defaults: Defaults) -> Object:
    """Returns the `spec` of a pod that runs the container once. declared: its resources; where: the result of `place`."""
    common: Object = {
        "resources": merged(cast("Object", container.get("resources", {})), resources(declared)),
        "securityContext": CONTAINER_SECURITY,
        "terminationMessagePolicy": "FallbackToLogsOnError",
    }
    # Leave out the seccomp profile for io_uring: it only makes commits faster, and these pods commit nothing.
    basics = pod_basics(Defaults(defaults.engine_image, user=defaults.user))
    return merged({**basics, "restartPolicy": "Never", "containers": [{**container, **common}]}, where)


def pod_beside_computes(
    spec: ClusterSpec, meta: Object, container: Object, defaults: Defaults, volumes: Sequence[Object] = ()
) -> Object:
    """Returns the pod of a job that runs while the lakebase serves, with the scratch volumes and these others."""
    where = place_of_computes(spec)
    # Only the rules about nodes apply. A rule that keeps computes apart would leave no node for a job that runs beside them.
    affinity = cast("Object", where.pop("affinity", None) or {})
    if "nodeAffinity" in affinity:
        where["affinity"] = {"nodeAffinity": affinity["nodeAffinity"]}
    job = job_spec(container, spec.page_servers.resources, where, defaults)
    job |= {"terminationGracePeriodSeconds": _STOP_SECONDS, "volumes": [*SCRATCH_VOLUMES, *volumes]}
    return new_job_pod(spec, meta, job)
