"""The UUID that a standby gets at its promotion. It goes into the seal, and into the certificate authority."""

import uuid

from lakebase_operator.api.cluster import Standby

_MARK_CHARACTERS = 12
"""The last group of the UUID. The other 74 random bits tell standbys apart."""


def promoted_uuid(declared: Standby, resource_uid: str, request: str) -> str:
    """Differs for a copy of the resource, even with the same request. On one machine, no request reaches two standbys."""
    own = uuid.uuid5(uuid.NAMESPACE_URL, f"{resource_uid} {request}")
    return str(own)[:-_MARK_CHARACTERS] + _mark(declared)


def is_promoted_from(declared: Standby, cluster: str) -> bool:
    """Whether a UUID was made for a promotion from this stream. This needs neither the status nor the stream."""
    return cluster.endswith(_mark(declared))


def _mark(declared: Standby) -> str:
    return uuid.uuid5(uuid.NAMESPACE_URL, f"{declared.source} {declared.of}").hex[-_MARK_CHARACTERS:]
