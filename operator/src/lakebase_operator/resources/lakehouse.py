"""Renders the two members of a lakehouse: the mirror, and the replica that only the mirror reads."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec, Declared, HostedBranch
from lakebase_operator.api.lakehouse import INSPECTION_DATABASE, Lakehouse
from lakebase_operator.api.status import ComputeGrant, Identity, SafekeeperGrant
from lakebase_operator.resources.compute import compute
from lakebase_operator.resources.disk_budgets import BUDGETS_FILE, WAL_BYTES_MIN
from lakebase_operator.resources.encryption import address_variables, kms_variables
from lakebase_operator.resources.member_manifest import Manifest, digest
from lakebase_operator.resources.pg_hba import lake_replica_access
from lakebase_operator.resources.shard_map import ShardMap
from lakebase_operator.resources.site import Port, Role, Site

CONFIG_FILE = "lakehouse.json"

_REPLICA_SETTINGS = {
    # Replay waits for the mirror's short transactions, so the primary never has to keep a dead row for them. The limit keeps
    # the replica within reach of the archive.
    "hot_standby_feedback": "off",
    "max_standby_streaming_delay": "10min",
    "max_standby_archive_delay": "10min",
    "recovery_min_apply_delay": "0",
    # The mirror lists changed blocks from this WAL. If it falls further behind, it compares all blocks. A declared
    # `compute.walSize` lowers it to a quarter of that.
    "wal_keep_size": "1GB",
}


def mirrored_database(spec: ClusterSpec, declared: Lakehouse) -> str:
    """Returns the name of the database that has the tables."""
    return declared.database or (spec.bootstrap.login or (INSPECTION_DATABASE,))[0]


def lake_replica(
    cluster: Declared,
    identity: Identity,
    safekeepers: Sequence[SafekeeperGrant],
    shard_map: ShardMap,
    site: Site,
    major: int,
    preloaded: Mapping[str, str],
) -> Manifest:
    """Returns the manifest of a compute that the status does not list: it is in no endpoint, and is never given a term.

    The planner sends it no shard map either, so it restarts for a new one.
    """
    name, postgres = naming.lake_replica(cluster.metadata.name), cluster.spec.postgres
    # After a restore the mirror may restart before the replica does, and must not take the old state for the new one.
    needed = _REPLICA_SETTINGS | {"cluster_name": identity.branch}
    # An idle lakebase never exceeds `wal_keep_size`. The agent removes WAL after two rounds, but not within six hours.
    keep = {"lakebase.wal_keep_ms": str(2 * lake.every)} if (lake := cluster.spec.lakehouse) else None
    if cluster.spec.compute.wal_size is not None:
        needed["wal_keep_size"] = f"{min(1024, max(WAL_BYTES_MIN, cluster.spec.compute.wal_size) >> 22)}MB"
    kept = {key: value for key, value in postgres.parameters.items() if key.lower() not in needed}
    own = postgres.model_copy(update={"parameters": kept | needed, "metrics": None})
    declared = HostedBranch(cluster.metadata, cluster.spec.model_copy(update={"postgres": own}))
    grant = ComputeGrant(name=name, writer=identity.branch)
    usual = compute(
        declared, identity, grant, safekeepers, shard_map, site, major=major, preloaded=preloaded, for_agent=keep
    )
    files = {file: usual.files[file] for file in ("compute.toml", BUDGETS_FILE)} | lake_replica_access(cluster, site)
    revision = digest(usual.revision, str(shard_map.version))
    return replace(
        usual,
        role=Role.LAKE_REPLICA,
        resource=None,
        files=files,
        labels={},
        revision=revision,
        digest=digest(*files.values()),
    )


def mirror(cluster: Declared, declared: Lakehouse, identity: Identity, site: Site) -> Manifest:
    """Returns the manifest of the mirror (`lakebase_lakehouse/config.py`). Each change restarts it."""
    name, catalog = naming.lakehouse(cluster.metadata.name), declared.catalog
    place = site.place(name, Role.LAKEHOUSE)
    replica = site.place(naming.lake_replica(cluster.metadata.name), Role.LAKE_REPLICA)
    login = {"host": f"{replica.data_dir}/run"}
    if site.operator_role:
        login = {"host": replica.host, "sslmode": "verify-full", "sslrootcert": place.authority}
        login |= {"sslcert": place.certificate, "sslkey": place.key}
    config = {
        "name": name,
        "cluster": identity.cluster,
        "branch": identity.branch,
        "data_dir": place.data_dir,
        "listen": {port.value: place.listen(port) for port in (Port.ADMIN, Port.METRICS)},
        "tls": {"ca": place.authority, "certificate": place.certificate, "key": place.key},
        "replica": login | {"port": str(replica.ports[Port.POSTGRES]), "user": naming.LAKEHOUSE_ROLE},
        "database": mirrored_database(cluster.spec, declared),
        **_selection(declared),
        "url": declared.to.url,
        "variables": address_variables(declared.to.endpoint) | kms_variables(declared.to.kms_key),
        "catalog": catalog and {**catalog.properties, "uri": catalog.url},
        "every_ms": declared.every,
        "keep_ms": declared.keep_for,
    }
    text = json.dumps(config, indent=1, sort_keys=True) + "\n"
    return Manifest(
        name, Role.LAKEHOUSE, place, identity.cluster, None, {CONFIG_FILE: text}, {}, digest(text), digest(text)
    )


def _selection(declared: Lakehouse) -> dict[str, object]:
    """A mirror ignores unknown keys. One from before the rules for columns must not start, since it would copy all columns."""
    tables = {"tables": declared.tables, "exclude": declared.exclude, "as_text": declared.as_text}
    columns = declared.model_dump(mode="json", include={"exclude_columns", "only_columns", "column_types"})
    return {"selection_with_columns": tables | columns} if columns else {"selection": tables}
