"""The UUID that a standby gets at its promotion. It goes into the seal, and into the certificate authority."""

from hashlib import sha256

from lakebase_operator.api.bootstrap import Standby

_MARK_CHARACTERS = 12
"""The last group of the UUID. The first one marks the resource, and 40 more bits tell requests apart."""


def promoted_uuid(declared: Standby, resource_uid: str, request: str) -> str:
    """Differs for a copy of the resource, even with the same request. On one machine, no request reaches two standbys."""
    own = sha256(f"{resource_uid} {request}".encode()).hexdigest()
    # Version 8 of RFC 9562, whose bits the application defines.
    return f"{_of_resource(resource_uid)}-{own[8:12]}-8{own[12:15]}-8{own[15:18]}-{_mark(declared)}"


def is_promoted_from(declared: Standby, cluster: str) -> bool:
    """Whether a UUID was made for a promotion from this stream. This needs neither the status nor the stream."""
    return cluster.endswith(_mark(declared))


def is_promotion_of(declared: Standby, resource_uid: str, cluster: str) -> bool:
    """Whether that promotion was of this very resource, and not of an earlier one with the same name and manifest."""
    return is_promoted_from(declared, cluster) and cluster.startswith(_of_resource(resource_uid))


def probe_uuid(declared: Standby, resource_uid: str) -> str:
    """Names a standby's probes. Equal URLs and endpoints may be different buckets in two regions, so the resource counts, too."""
    own = sha256(f"{resource_uid} {declared.source} {declared.endpoint}".encode()).hexdigest()
    return f"{own[:8]}-{own[8:12]}-{own[12:16]}-{own[16:20]}-{own[20:32]}"


def _of_resource(uid: str) -> str:
    return sha256(uid.encode()).hexdigest()[:8]


def _mark(declared: Standby) -> str:
    return sha256(f"{declared.source} {declared.of}".encode()).hexdigest()[:_MARK_CHARACTERS]
