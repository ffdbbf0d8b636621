"""Renders safekeeper.toml (`docs/reference/configuration.md`)."""

from lakebase_operator.api.members import Safekeeper, SafekeeperSpec
from lakebase_operator.api.meta import Metadata
from lakebase_operator.api.status import Identity, SafekeeperGrant
from lakebase_operator.api.survival import Apart, Survives
from lakebase_operator.resources.member_manifest import Manifest, digest, listen, table, tls
from lakebase_operator.resources.site import Port, Role, Site

_OWN_NODE = Apart(across=Survives.NODE, most=1)


def safekeeper(
    cluster: str, identity: Identity, grant: SafekeeperGrant, site: Site, kms_key: str | None = None
) -> Manifest:
    """Returns the manifest of a safekeeper. It has no membership configuration, because the log itself stores that."""
    place = site.place(grant.name, Role.SAFEKEEPER)
    text = "\n".join(
        [
            table({"member": grant.member, "data_dir": place.data_dir}),
            listen(place, Port.APPEND, Port.REPLICATION),
            tls(place),
            table({"object_storage": site.object_storage_url}, "[archive]"),
        ]
    )
    keys = [kms_key] if kms_key else []
    return Manifest(
        name=grant.name,
        role=Role.SAFEKEEPER,
        place=place,
        cluster=identity.cluster,
        resource=Safekeeper(
            metadata=Metadata(name=grant.name), spec=SafekeeperSpec(cluster=cluster, member=grant.member)
        ),
        files={"safekeeper.toml": text},
        labels={"branch": identity.branch, "member": str(grant.member)},
        # Each granted restart gets a new revision. Without such a restart, the revision depends only on the file and the key.
        revision=digest(text, *keys, *([str(grant.restarts)] if grant.restarts else [])),
        digest=digest(text, *keys),
        kms_key=kms_key,
        # A safekeeper that has joined the log already has a disk, and must run on that disk's node.
        apart=None if grant.disk else _OWN_NODE if grant.is_stand_in else grant.apart,
    )
