"""Every name that the control plane gives, in one place.

Pure: knows nothing about Kubernetes clients, processes or files. Certificates, configuration files, log lines and
metrics all use these names, so that one grep follows a member through the whole system.
"""

import re
from functools import lru_cache

API_GROUP = "lakebase.dev"
API_VERSION = "v1alpha1"

MANAGER = "lakebase-operator"
"""The operator's name on Kubernetes: the value of the managed-by label, and the field manager."""
LABEL_MANAGER = "app.kubernetes.io/managed-by"
LABEL_SLICE_MANAGER = "endpointslice.kubernetes.io/managed-by"
LABEL_CLUSTER = f"{API_GROUP}/cluster"
"""Name of the LakebaseCluster that an object belongs to."""
LABEL_BRANCH = f"{API_GROUP}/branch"
"""Name of the Branch that an object belongs to. It has no `LABEL_CLUSTER` then, so no selector of a lakebase matches it."""
LABEL_BRANCH_OF = f"{API_GROUP}/branch-of"
"""On the objects of a Branch: the name of its LakebaseCluster."""
LABEL_ROLE = "app.kubernetes.io/component"
"""A member's role, such as `compute`; `import`, `export`, `backup`, `proof`, `upgrade` or `removal` on the pods of those jobs."""
LABEL_POSTGRES = f"{API_GROUP}/postgres"
"""On a compute's pod: `primary`, `replica` or `spare`. Informational only: Services do not select pods by this label."""
LABEL_MEMBER = f"{API_GROUP}/member"
"""Name of the member that an object belongs to."""
ANNOTATION_HASH = f"{API_GROUP}/hash"
"""Hash of the object as last written, so that an unchanged object is not written again."""
ANNOTATION_MADE_FOR = f"{API_GROUP}/made-for"
"""The member's grants as JSON, from which a lost status is rebuilt."""
ANNOTATION_REVISION = f"{API_GROUP}/revision"
ANNOTATION_DIGEST = f"{API_GROUP}/digest"
ANNOTATION_TEMPLATE = f"{API_GROUP}/template"
"""On a pod: identifies the image, resources and other pod settings that it was started with."""
ANNOTATION_RESIZE = f"{API_GROUP}/resize"
"""On a compute's pod: the resources that it was created with, and those that were asked for last, as JSON."""
ANNOTATION_UNPLACED = f"{API_GROUP}/unplaced"
"""On the former pod of a page server or a safekeeper: identifies the declared pod that no node took, and says why."""
ANNOTATION_IMAGE = f"{API_GROUP}/image"
"""On the pod of a pooler or a proxy: the operator's image when the pod was created."""
ANNOTATION_EXTENSIONS = f"{API_GROUP}/extensions"
"""On a compute's pod: its major version, and the images of extensions that it was started with, as JSON."""
ANNOTATION_QUICK_ENDS = f"{API_GROUP}/quick-ends"
"""On a pod: how many preceding instances of the member exited right after starting."""
ANNOTATION_LAKEBASE = f"{API_GROUP}/lakebase"
"""On the pod of a Branch: the UUID of the lakebase, whose objects are not removed while the pod may write among them."""
ANNOTATION_RENEW = f"{API_GROUP}/renew-after"
"""Unix seconds. On a certificate: when it is reissued. On the authority: when its successor takes over, or when its predecessor
is dropped.
"""
ANNOTATION_UID = f"{API_GROUP}/uid"
"""On the authority's Secret: the Secret's own UID. A mismatch shows that the Secret was restored from a backup."""
ANNOTATION_MADE_FROM = f"{API_GROUP}/made-from"
"""On the authority's Secret: `Bootstrap.source` of the lakebase whose volumes may be retained with it."""
ANNOTATION_GENERATED = f"{API_GROUP}/generated"
"""On a login's Secret: the operator created the Secret, so it is deleted with the lakebase. A user's Secret never gets this."""
ANNOTATION_ISSUER = f"{API_GROUP}/issuer"
"""On a member's certificate: a digest of its authorities and the cluster's domain. A change reissues the certificate."""
ANNOTATION_HOSTNAMES = f"{API_GROUP}/hostnames"
"""On a member's certificate: the declared hostnames that it has, if any."""
ANNOTATION_CLIENT = f"{API_GROUP}/client"
"""On a role's certificate: its `certificate_name`."""
ANNOTATION_ASKED_SIZE = f"{API_GROUP}/asked-size"
ANNOTATION_REFUSED_SIZE = f"{API_GROUP}/refused-size"
"""On a volume claim: the size to which its storage class refused to expand it."""
ANNOTATION_REFUSAL = f"{API_GROUP}/refusal"
"""On a volume claim: the API server's message when it refused the expansion."""
ANNOTATION_IDENTITY = f"{API_GROUP}/identity"
"""On a Branch: tells it from other branches of the same name. Unlike `metadata.uid`, it stays over a reset."""
ANNOTATION_KEEPS = f"{API_GROUP}/keeps"
"""On a temporary Branch: which of the following its first start leaves as in the parent, with commas."""
KEEPS_SERVERS, KEEPS_PASSWORDS, KEEPS_JOBS = "servers", "passwords", "jobs"
ANNOTATION_TEST_RUN = f"{API_GROUP}/test-run"
"""On a Branch: the run of pytest that made it, as JSON."""
ANNOTATION_PREVIEW = f"{API_GROUP}/preview"
"""On a Branch: a digest of the transactions whose rows a preview of `revert` keeps there."""
ANNOTATION_IGNORE_ROLLOUT = f"{API_GROUP}/ignore-rollout"
"""On a LakebaseCluster, by a person: an engine image whose rollout there holds up no other lakebase."""
ANNOTATION_REQUEST = f"{API_GROUP}/request"
"""On a LakebaseCluster: a user's request, such as for a switchover, a restore or a backup, as JSON."""

CLUSTER_PATTERN = "[a-z]([a-z0-9-]{0,38}[a-z0-9])?"
_CLUSTER = re.compile(CLUSTER_PATTERN)
MEMBER_ENDS = ("-sk", "-ps")
"""Suffixes forbidden in cluster names: the computes of `shop-sk` would have the same names as the safekeepers of `shop`."""

PROBE_USER = "lakebase_probe"
"""No role has this name, but PostgreSQL reveals that only after the password exchange."""
POOLER_ROLE = "lakebase_pooler"
"""The PostgreSQL role as which PgBouncer looks up passwords. It can do nothing else."""
LAKEHOUSE_ROLE = "lakebase_lakehouse"
"""The PostgreSQL role as which the mirror reads tables. It has no password, and only the mirror's replica admits it."""


def check_cluster_name(cluster: str) -> str:
    """Returns `cluster` unchanged if every name made from it is a DNS label.

    At most 40 characters: a DNS label allows 63, and suffixes need the rest. Derived names of two clusters never collide.

    Raises: ValueError, the user's fault: the text says what is allowed.
    """
    if _CLUSTER.fullmatch(cluster) is None:
        raise ValueError(
            f"cluster name {cluster!r}: 1 to 40 characters a-z, 0-9 and '-', "
            "beginning with a letter, not ending with '-'"
        )
    if cluster.endswith(MEMBER_ENDS):
        raise ValueError(f"cluster name {cluster!r}: has a reserved ending: write a name without -sk or -ps at its end")
    return cluster


def safekeeper(cluster: str, ordinal: int) -> str:
    """Returns a safekeeper's name, `demo-sk-0`, used for its process, certificate, pod and volume claim."""
    return _member(cluster, "sk-", ordinal)


def page_server(cluster: str, shard: int) -> str:
    """Returns a page server's name, `demo-ps-0`, used for its process, certificate, pod and volume claim."""
    return _member(cluster, "ps-", shard)


def shard_of(name: str) -> int:
    """Returns the shard in a page server's name."""
    return int(name.rpartition("-")[2])


def compute(cluster: str, ordinal: int) -> str:
    """Returns a compute's name, `demo-0`, used for its agent, certificate and pod."""
    return _member(cluster, "", ordinal)


def pooler(cluster: str, ordinal: int) -> str:
    """Returns a pooler's name, `demo-pooler-0`, used for its process, certificate and pod."""
    return _member(cluster, "pooler-", ordinal)


def proxy(cluster: str, ordinal: int = 0) -> str:
    """Returns a proxy's name, `demo-door-0`, used for its certificate and pod."""
    return _member(cluster, "door-", ordinal)


def lakehouse(cluster: str) -> str:
    """Returns the mirror's name, `demo-lakehouse`. Without an ordinal, no compute of another lakebase can have it."""
    return f"{check_cluster_name(cluster)}-lakehouse"


def lake_replica(cluster: str) -> str:
    """Returns the name of the replica that the mirror reads, `demo-lake`."""
    return f"{check_cluster_name(cluster)}-lake"


def compute_budget(cluster: str) -> str:
    """The PodDisruptionBudget of the computes."""
    return f"{cluster}-computes"


def pooler_service(cluster: str) -> str:
    """Returns the name of the Service that leads to the poolers."""
    return f"{check_cluster_name(cluster)}-pooler"


def read_write(cluster: str) -> str:
    """Returns the name of the Service that leads to the primary."""
    return f"{check_cluster_name(cluster)}-rw"


def read_only(cluster: str) -> str:
    """Returns the name of the Service that leads to the read replicas."""
    return f"{check_cluster_name(cluster)}-ro"


def readable(cluster: str) -> str:
    """Returns the name of the Service that leads to every compute that answers reads."""
    return f"{check_cluster_name(cluster)}-r"


def authority(cluster: str) -> str:
    """Returns the name of the Secret with the certificate authority."""
    return f"{check_cluster_name(cluster)}-ca"


def application(cluster: str) -> str:
    """Returns the name of the Secret with the declared user's login."""
    return f"{check_cluster_name(cluster)}-app"


def source_password(cluster: str, migration: str) -> str:
    """Returns the name of the Secret with the password of a migration's source. migration: as its subscription."""
    return f"{check_cluster_name(cluster)}-migration-{migration.rpartition('_')[2]}"


def superuser(cluster: str) -> str:
    """Returns the name of the Secret with the superuser's password."""
    return f"{check_cluster_name(cluster)}-superuser"


def supplied_login(secret: str) -> str:
    """Returns the name of the Secret with all keys of a login, `demo-app-login`, if another controller owns `secret`."""
    return f"{secret}-login"


def client_certificate(cluster: str, name: str) -> str:
    """Returns the name of the Secret with a role's certificate. name: from `certificate_name` in `resources/client_tls.py`."""
    return f"{check_cluster_name(cluster)}-{name}-client-cert"


def import_job(cluster: str) -> str:
    """Returns the name of the pod that imports the initial data."""
    return f"{check_cluster_name(cluster)}-import"


def export_job(cluster: str) -> str:
    """Returns the name of the pod that copies a lakebase to a volume."""
    return f"{check_cluster_name(cluster)}-export"


def single(cluster: str, kind: str) -> str:
    """Returns the name of a job's pod, `demo-backup`, or of the only member of a role. kind: the job's name, or the role."""
    return f"{check_cluster_name(cluster)}-{kind}"


def removal(cluster: str, identity: str) -> str:
    """Returns the name of the removal note (a Secret) and the Job that empty object storage; identity: the lakebase's UUID.

    The name contains the UUID because a new lakebase with the same name may be created while the Job runs.
    """
    return f"{check_cluster_name(cluster)}-remove-{identity[:8]}"


@lru_cache(maxsize=4096)  # Each plan asks for the same names dozens of times.
def _member(cluster: str, kind: str, ordinal: int) -> str:
    if ordinal < 0:
        raise ValueError(f"ordinal {ordinal}: counted from 0")
    return f"{check_cluster_name(cluster)}-{kind}{ordinal}"
