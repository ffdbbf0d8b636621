"""Detects that a lakebase is a copy: its namespace was restored from a backup while the original may still run.

The authority's Secret outlives the lakebase, like its volumes and object storage, and records its own UID in an annotation. A
restored object gets a new UID. So a mismatch shows that the Secret, and the rest of the namespace, came from a backup.
"""

from lakebase_operator import naming
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.ownership import is_kept
from lakebase_operator.platform.kubernetes.watch_cache import annotations, metadata
from lakebase_operator.resources.kubernetes.meta import Object


def is_restored(secret: Object) -> bool:
    """Whether a Secret came from a backup. A Secret of the first release lacks the annotation, and counts as original."""
    uid = metadata(secret)["uid"]
    return annotations(secret).get(naming.ANNOTATION_UID, uid) != uid


async def mark(api: Api, secret: Object) -> Object:
    """Records a Secret's UID in its annotation and returns the Secret. Raises: ApiFailed."""
    meta = metadata(secret)
    uid = str(meta["uid"])
    if annotations(secret).get(naming.ANNOTATION_UID) == uid:
        return secret
    return await api.annotate("Secret", str(meta["namespace"]), str(meta["name"]), {naming.ANNOTATION_UID: uid})


def is_stray(pod: Object) -> bool:
    """Whether a pod came from a backup: the operator's pods have an owner, and restored pods do not."""
    return is_kept(pod)


def advice(secret: Object) -> str:
    """Returns the message for the user of a lakebase whose Secret was restored."""
    meta = metadata(secret)
    name, namespace = meta["name"], meta["namespace"]
    accept = f"kubectl annotate secret {name} --namespace {namespace} {naming.ANNOTATION_UID}={meta['uid']} --overwrite"
    return (
        f"Secret {name} came from a backup: this is a copy, whose pages in object storage are those of the original, and nothing "
        f"is done for it. If the original is gone for good: `{accept}`. Else delete this one, and have an export "
        "of the original make a second lakebase"
    )
