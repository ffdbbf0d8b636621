"""The settings with which a sealed compute starts no subscription and no scheduled job (`plan/branch/preparation.py`)."""

from collections.abc import Collection, Mapping

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.extension_needs import CRON, NEEDS, Jobs
from lakebase_operator.resources.preloads import LIBRARIES, libraries_of, listed_in

NO_CRON_JOBS = {"cron.launch_active_jobs": "off"}
NO_FOREIGN_TABLES = {"restrict_nonsystem_relation_kind": "foreign-table"}
"""For a temporary copy whose catalogs must stay as they were."""
NO_WORKERS = {"max_worker_processes": "0"}
"""For one whose tables of jobs must stay, too. Every scheduler is a background worker, and ALTER SYSTEM cannot override this."""


def sealed_settings(spec: ClusterSpec, loaded: Mapping[str, str], installed: Collection[str]) -> dict[str, str]:
    """Returns the settings that override all others.

    loaded: the settings of declared extensions. installed: schedulers that ALTER SYSTEM can have loaded.
    """
    held = (it for jobs in _jobs(spec, loaded, installed) for it in jobs.held_by.items())
    return {"max_logical_replication_workers": "0", **NO_CRON_JOBS, **dict(held)}


def has_scheduled_jobs(spec: ClusterSpec, loaded: Mapping[str, str], installed: Collection[str]) -> bool:
    """Whether PostgreSQL may load an extension with jobs, or has the setting for pg_cron's, which only a seal overrides."""
    has_cron = any(CRON in libraries_of(database) for database in spec.databases)
    has_setting = not NO_CRON_JOBS.keys().isdisjoint(map(str.lower, spec.postgres.parameters))
    return has_cron or has_setting or bool(_jobs(spec, loaded, installed))


def _is_unknown(spec: ClusterSpec, loaded: Mapping[str, str]) -> bool:
    """Whether the libraries may be those of an imported postgresql.conf. The original of a backup may have been imported."""
    has_list = LIBRARIES in (*loaded, *map(str.lower, spec.postgres.parameters))
    return not has_list and (spec.bootstrap.import_ is not None or spec.bootstrap.restore is not None)


def _jobs(spec: ClusterSpec, loaded: Mapping[str, str], installed: Collection[str]) -> list[Jobs]:
    is_unknown = _is_unknown(spec, loaded)
    parameters = {name.lower(): value for name, value in spec.postgres.parameters.items()} | dict(loaded)
    libraries = listed_in(parameters.get(LIBRARIES, ""))
    # The manifest's list overrides that of ALTER SYSTEM only as long as no declared extension extends it.
    if LIBRARIES in loaded or LIBRARIES not in parameters:
        libraries |= {NEEDS[name].library for name in installed}
    return [needs.jobs for needs in NEEDS.values() if needs.jobs and (is_unknown or needs.library in libraries)]
