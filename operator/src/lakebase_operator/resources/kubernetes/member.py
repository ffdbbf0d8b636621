"""The objects beside a member's pod: its Service, ConfigMap, certificate Secret, disruption budget and custom resource."""

import json
from collections.abc import Mapping, Sequence
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.pooler import READS_FILE
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata, new_object
from lakebase_operator.resources.kubernetes.pod import certificate
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Port, Role

KIND_OF: Mapping[Role, str] = {
    Role.SAFEKEEPER: "Safekeeper",
    Role.PAGE_SERVER: "PageServerShard",
    Role.COMPUTE: "Compute",
}
"""The kind of the custom resource for each role of the engine."""


def companions(manifest: Manifest, owner: Owner) -> tuple[Object, ...]:
    """Returns the objects that must exist before the member's pod."""
    found = [service(manifest, owner)] if ROLES[manifest.role].has_service else []
    if manifest.resource is not None:
        found.append(resource(manifest, owner))
    return *found, configuration(manifest, owner)


def service(manifest: Manifest, owner: Owner) -> Object:
    """Returns the member's Service: an address that outlives the pod, and leads to the pod even while it is not ready."""
    ports = [
        {"name": port.value, "port": PORTS[port], "targetPort": PORTS[port], "protocol": "TCP"}
        for port in (*ROLES[manifest.role].ports, *([Port.READ_ONLY] if READS_FILE in manifest.files else []))
    ]
    selector = {**owner.labels, naming.LABEL_MEMBER: manifest.name}
    spec = {"selector": selector, "publishNotReadyAddresses": True, "ports": ports}
    return new_object("Service", _metadata(manifest, owner), spec=spec)


def configuration(manifest: Manifest, owner: Owner) -> Object:
    """Returns the ConfigMap with the member's files. Its annotations have their digest and the member's identity."""
    annotations = {
        naming.ANNOTATION_DIGEST: manifest.digest,
        naming.ANNOTATION_MADE_FOR: json.dumps(dict(manifest.labels), sort_keys=True),
    }
    return new_object("ConfigMap", _metadata(manifest, owner, notes=annotations), data=dict(manifest.files))


def secret(
    manifest: Manifest,
    owner: Owner,
    files: Mapping[str, str],
    renew_after: int,
    issuer: str,
    hostnames: Sequence[str] = (),
) -> Object:
    """Returns the Secret with the member's certificate.

    files: `tls.crt`, `tls.key`, `ca.crt`; renew_after: Unix seconds; issuer: see `ANNOTATION_ISSUER`.
    """
    name = certificate(manifest.name)
    notes = {naming.ANNOTATION_RENEW: str(renew_after), naming.ANNOTATION_ISSUER: issuer}
    if hostnames:
        notes[naming.ANNOTATION_HOSTNAMES] = " ".join(hostnames)
    meta = _metadata(manifest, owner, name, notes)
    return new_object("Secret", meta, type="kubernetes.io/tls", stringData=dict(files))


def safekeeper_budget(owner: Owner, count: int, status: ClusterStatus | None = None) -> Object:
    """Returns the PodDisruptionBudget that keeps a majority of the safekeepers from being evicted.

    It counts only safekeepers that vote both before and after a change of membership. A joining safekeeper is ready long
    before it has caught up; if it counted, a second voter could be evicted, and commits would wait for the catch-up.
    While the safekeepers sleep it asks for none: monitoring takes a budget that is not met for an outage.

    count: the declared number, used until the lakebase has members; status: the stored status.
    """
    membership, grants = (status.membership, status.safekeepers) if status is not None else (None, ())
    sets = () if membership is None else (membership.members, membership.new_members or membership.members)
    votes = [{member.member for member in members} for members in sets]
    others = [grant.name for grant in grants if any(grant.member not in numbers for numbers in votes)]
    selector: Object = {"matchLabels": {naming.LABEL_CLUSTER: owner.name, naming.LABEL_ROLE: Role.SAFEKEEPER.value}}
    if others:
        selector["matchExpressions"] = [{"key": naming.LABEL_MEMBER, "operator": "NotIn", "values": others}]
    meta = metadata(owner, f"{owner.name}-sk", role=Role.SAFEKEEPER.value)
    is_asleep = status is not None and status.is_without_safekeepers
    majority = max(map(len, votes), default=count) // 2 + 1
    spec: Object = {"minAvailable": 0 if is_asleep else majority, "selector": selector}
    return new_object("PodDisruptionBudget", meta, spec=spec)


def resource(manifest: Manifest, owner: Owner) -> Object:
    """Returns the member's custom resource."""
    assert manifest.resource is not None, "only members with state have a custom resource"
    written = cast("Object", manifest.resource.model_dump(mode="json", by_alias=True))
    return new_object(str(written["kind"]), _metadata(manifest, owner), spec=written["spec"])


def _metadata(manifest: Manifest, owner: Owner, name: str = "", notes: Mapping[str, str] | None = None) -> Object:
    """name: the object's, if it is not the member's; notes: its annotations."""
    return metadata(owner, name or manifest.name, role=manifest.role.value, member=manifest.name, annotations=notes)
