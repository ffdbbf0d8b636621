"""The pod that makes a branch with a later major of PostgreSQL (`docs/guides/major-upgrade.md`)."""

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.resources.kubernetes.job import (
    SCRATCH,
    SCRATCH_MOUNTS,
    literal,
    pod_beside_computes,
    reader_certificate,
    shell,
)
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata
from lakebase_operator.resources.kubernetes.object_storage import with_object_storage
from lakebase_operator.resources.kubernetes.pod import Defaults
from lakebase_operator.resources.kubernetes.site import CERTIFICATES, PodSite
from lakebase_operator.resources.upgrade import UPGRADE_JOB, Conversion, upgrade_arguments

_SCRIPT = f"""
if [ ! -x "$1/pg_upgrade" ]; then
  echo "lakebase: the image of the computes lacks $1: build spec.postgres.image again from the new engine image" >&2
  exit 1
fi
shift
exec lakebase "$@" --scratch {SCRATCH} --tls-dir {CERTIFICATES} --tls-name own
"""


def upgrade_pod(spec: ClusterSpec, owner: Owner, asked: Conversion, defaults: Defaults) -> Object:
    """Returns the pod. It has the computes' image, for their extensions and locales."""
    site = PodSite(spec.object_storage.url)
    arguments = [site.postgres_bin_dir(asked.majors[1]), *upgrade_arguments(asked, owner.name, site)]
    mounts: list[Object] = [*SCRATCH_MOUNTS, {"name": "certificates", "mountPath": CERTIFICATES, "readOnly": True}]
    container = shell(UPGRADE_JOB, spec.postgres.image or defaults.engine_image, _SCRIPT, literal(arguments), mounts)
    container["resources"] = {"requests": {"ephemeral-storage": "1Gi"}}
    notes = {naming.ANNOTATION_REVISION: asked.branch}
    meta = metadata(owner, naming.upgrade_job(owner.name), role=UPGRADE_JOB, annotations=notes)
    certificate = reader_certificate(naming.page_server(owner.name, asked.parent_shards[0]))
    return with_object_storage(pod_beside_computes(spec, meta, container, defaults, [certificate]), spec.object_storage)
