"""Renders compute.toml (`docs/reference/configuration.md`)."""

from collections.abc import Mapping, Sequence

from lakebase_operator.api.cluster import ClusterSpec, Declared
from lakebase_operator.api.engine_config import KEYS, POSTGRES_MAJOR
from lakebase_operator.api.members import Compute, ComputeSpec
from lakebase_operator.api.meta import Metadata
from lakebase_operator.api.parameters import needs_restart
from lakebase_operator.api.status import ComputeGrant, Identity, SafekeeperGrant
from lakebase_operator.resources.client_tls import tls_settings
from lakebase_operator.resources.disk_budgets import BUDGETS_FILE, disk_budgets
from lakebase_operator.resources.held_jobs import NO_CRON_JOBS, sealed_settings
from lakebase_operator.resources.member_manifest import (
    Manifest,
    Value,
    digest,
    listen,
    table,
    tables,
    tls,
)
from lakebase_operator.resources.memory_settings import memory_settings
from lakebase_operator.resources.pg_hba import hba, ident
from lakebase_operator.resources.postgres_metrics import metrics_files
from lakebase_operator.resources.preloads import LIBRARIES, preload_settings
from lakebase_operator.resources.render_cache import cached_for_each_member
from lakebase_operator.resources.shard_map import ShardMap
from lakebase_operator.resources.site import Port, Role, Site
from lakebase_operator.resources.wal_limits import backpressure, settings, settings_of_branch

NO_HAND_OVER = "no-hand-over"
"""A file among those of a compute whose pod may stop at once: no other compute would take over, and no pooler has to pause."""
DRAIN = "drain"
"""A file among those of a compute whose pod, as a replica, waits for its sessions before it stops."""
SPARE = "spare"
"""The label of a compute whose grant has `is_spare`."""
_NAPTIME, _NAPTIME_SECONDS = "autovacuum_naptime", 60


def compute(
    cluster: Declared,
    identity: Identity,
    grant: ComputeGrant,
    safekeepers: Sequence[SafekeeperGrant],
    shard_map: ShardMap,
    site: Site,
    *,
    major: int = POSTGRES_MAJOR,
    is_branch: bool = False,
    lacks_operator: bool = False,
    is_sealed: bool = False,
    is_closed: bool = False,
    holds_jobs: bool = False,
    schedulers: Sequence[str] = (),
    has_tls: bool | None = None,
    preloaded: Mapping[str, str] | None = None,
    for_agent: Mapping[str, str] | None = None,
) -> Manifest:
    """Returns the manifest of a compute. It never names the primary: an agent is a replica or a spare until it has a term.

    lacks_operator: the database was imported, and may not have the operator's role yet.
    is_sealed: PostgreSQL admits only the operator, and starts neither subscriptions nor scheduled jobs.
    is_closed: PostgreSQL admits only the operator. Unlike a seal, this ends by a reload.
    holds_jobs: a pg_cron that the database's own configuration files load starts no job. Unlike a seal, this ends by a reload.
    schedulers: the installed ones, which a seal also holds back if the manifest does not load them.
    has_tls: whether PostgreSQL offers TLS with its member's certificate, if not as the spec alone asks for.
    preloaded: the settings of declared extensions, if not those that the spec alone asks for.
    for_agent: parameters that only the agent reads, and follows without a restart.

    The shard map, the safekeepers' addresses and the limits derived from the safekeepers' disks are not part of the revision,
    so changing them restarts nothing. Neither are the access rules and the reloadable settings, which PostgreSQL reads again.
    """
    spec = cluster.spec
    place = site.place(grant.name, Role.COMPUTE)
    postgres = {
        "bin_dir": site.postgres_bin_dir(major),
        "vfs_library": site.vfs_library,
        "listen_addresses": place.listen_addresses,
        "port": place.ports[Port.POSTGRES],
        "hba_file": "pg_hba.conf",
        "ident_file": "pg_ident.conf",
    }
    if site.postgres_user:
        postgres["user"] = site.postgres_user
    if place.handover_dir:
        postgres["handover_dir"] = place.handover_dir
    agent: dict[str, str | int | bool] = {
        "cluster": identity.cluster,
        "branch": identity.branch,
        "writer": grant.writer,
        "standby": not grant.is_spare,
        "data_dir": place.data_dir,
    }
    if spec.postgres.allow_untested_minor:
        agent["allow_untested_minor"] = True
    if site.ends_with_term:
        agent["end_with_term"] = True
    disk_size = spec.safekeepers.storage.size if site.has_volumes else None
    loaded = preload_settings(spec, site, major) if preloaded is None else preloaded
    parameters = {name: value for name, value in spec.postgres.parameters.items() if name.lower() not in loaded}
    has_tls = spec.needs_tls if has_tls is None else has_tls
    parameters |= {**loaded, **(tls_settings(place) if has_tls else {}), **site.postgres_parameters}
    if is_sealed:
        sealed = sealed_settings(spec, loaded, schedulers)
        parameters = {name: value for name, value in parameters.items() if name.lower() not in sealed} | sealed
    chosen = {name.lower() for name in parameters}
    derived = {name: value for name, value in settings(disk_size).items() if name not in chosen}
    derived |= for_agent or {}
    if is_branch:
        derived |= settings_of_branch(disk_size, parameters)
    fixed = {name: value for name, value in parameters.items() if needs_restart(name)}
    reloadable = reloadable_settings(spec, site, loaded)
    at_start = _parameters(fixed)
    if LIBRARIES in loaded:
        # The agent checks only these settings: if a library is missing, it starts PostgreSQL without the list, and reports that.
        reloadable[LIBRARIES] = fixed.pop(LIBRARIES)
    if holds_jobs and chosen.isdisjoint(NO_CRON_JOBS):
        reloadable |= NO_CRON_JOBS
    before = [table(agent), table(postgres, "[postgres]")]
    behind = [listen(place), tls(place)]
    page_service = {
        "version": shard_map.version,
        "stripe_blocks": shard_map.stripe_blocks,
        "cache_bytes": spec.compute.cache.size,
    }
    changing = [
        tables("safekeepers", [_safekeeper(safekeeper, site) for safekeeper in safekeepers]),
        table(page_service, "[page_service]"),
        tables("page_service.shards", [vars(shard) for shard in shard_map.shards]),
    ]
    if limits := backpressure(disk_size):
        changing.append(table(limits, "[backpressure]"))
    restarting = [*_restarting("page_service", page_service), *_restarting("backpressure", limits)]
    budgets = disk_budgets(spec.compute, parameters, disk_size)
    if (sizes := (spec.compute.wal_size, spec.compute.temporary_size)) != (None, None):
        restarting.append(str(sizes))

    def config(followed: Mapping[str, str]) -> str:
        taken_over = [_parameters(followed, "[postgres.reloadable]")] if followed else []
        return "\n".join([*before, _parameters({**fixed, **derived}), *taken_over, *behind, *changing])

    text, sized = config(reloadable), _sized(spec, site)
    access = {
        "pg_hba.conf": hba(
            cluster, site, major=major, lacks_operator=lacks_operator, is_sealed=is_sealed or is_closed, loaded=loaded
        ),
        "pg_ident.conf": ident(site, cluster, loaded),
    }
    files = {"compute.toml": text, BUDGETS_FILE: budgets.text, **access, **metrics_files(spec, is_sealed=is_sealed)}
    if site.has_volumes and (is_sealed or (spec.compute.count == 1 and spec.pooler is None)):
        files[NO_HAND_OVER] = "true\n"
    if site.has_volumes and spec.has_read_pooler:
        files[DRAIN] = "true\n"
    return Manifest(
        name=grant.name,
        role=Role.COMPUTE,
        place=place,
        cluster=identity.cluster,
        resource=_resource(cluster.metadata.name, grant.name, grant.writer),
        files=files,
        labels={"branch": identity.branch, "writer": grant.writer, **({SPARE: "true"} if grant.is_spare else {})},
        revision=digest(*before, at_start, *behind, *restarting),
        digest=digest(*files.values()),
        has_tls=has_tls,
        postgres_major=major,
        more_disk_bytes=budgets.total_bytes,
        unsized_config=config({name: it for name, it in reloadable.items() if name not in sized}) if sized else "",
    )


def reloadable_settings(spec: ClusterSpec, site: Site, loaded: Mapping[str, str] | None = None) -> dict[str, str]:
    """Returns the settings whose change restarts nothing: those that PostgreSQL reloads, and those derived from the memory.

    loaded: the settings of declared extensions.
    """
    own = {name: value for name, value in spec.postgres.parameters.items() if name.lower() not in (loaded or {})}
    parameters = {**own, **(loaded or {}), **site.postgres_parameters}
    # Autovacuum first runs `autovacuum_naptime` after a wake. With the default of a minute, a lakebase that sleeps sooner would
    # never be vacuumed, so the time is at most a third of `sleepAfter`.
    seconds = max(1, (spec.compute.sleep_after or _NAPTIME_SECONDS * 3000) // 3000)
    if seconds < _NAPTIME_SECONDS and _NAPTIME not in map(str.lower, parameters):
        parameters[_NAPTIME] = f"{seconds}s"
    return {name: value for name, value in parameters.items() if not needs_restart(name)} | _sized(spec, site)


def _sized(spec: ClusterSpec, site: Site) -> dict[str, str]:
    return memory_settings(spec) if site.has_resources else {}


@cached_for_each_member
def _resource(cluster: str, name: str, writer: str) -> Compute:
    return Compute(metadata=Metadata(name=name), spec=ComputeSpec(cluster=cluster, writer=writer))


def _restarting(name: str, entries: Mapping[str, Value]) -> list[str]:
    """Returns the values in the table `name` whose change needs a restart, according to the engine."""
    return [str(value) for key, value in entries.items() if KEYS[Role.COMPUTE][f"{name}.{key}"] == "restart"]


def _parameters(parameters: Mapping[str, str], header: str = "[postgres.parameters]") -> str:
    return table(dict(sorted(parameters.items())), header)


def _safekeeper(grant: SafekeeperGrant, site: Site) -> dict[str, str | int | bool]:
    place = site.place(grant.name, Role.SAFEKEEPER)
    return {
        "member": grant.member,
        "append": place.address(Port.APPEND),
        "replication": place.address(Port.REPLICATION),
    }
