"""The settings that load the libraries of declared extensions when PostgreSQL starts (`docs/guides/extensions.md`)."""

from collections.abc import Mapping

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.roles import DeclaredDatabase, Ensure
from lakebase_operator.resources.site import Site

LIBRARIES = "shared_preload_libraries"
CRON = "pg_cron"
AUDIT = "pgaudit"
_PRELOADED = ("pg_stat_statements", AUDIT, CRON)
"""The extensions that work only if their library, which has the same name, is loaded at the start."""


def preload_settings(
    spec: ClusterSpec, site: Site, major: int, *, is_audited: bool = False, held: Mapping[str, str] | None = None
) -> dict[str, str]:
    """Returns `LIBRARIES` with the manifest's own libraries and those of declared extensions, and what pg_cron needs.

    Empty if there is no library to add. is_audited: a database has pgaudit, whether the manifest still says so or not.
    held: the `added_libraries` that stay in force until the maintenance window.
    """
    parameters = {name.lower(): value for name, value in spec.postgres.parameters.items()}
    own = parameters.get(LIBRARIES, "").strip()
    wanted = {**added_libraries(spec, is_audited=is_audited), **(held or {})}
    added = [name for name in _PRELOADED if name in wanted and site.has_library(name, major)]
    if not added:
        return {}
    found = {LIBRARIES: ",".join([own, *added] if own else added)}
    if CRON in added:
        found["cron.database_name"] = wanted[CRON]
        # Otherwise a job connects over TCP without a password, and is refused.
        found["cron.use_background_workers"] = "on"
    return {name: value for name, value in found.items() if name == LIBRARIES or name not in parameters}


def added_libraries(spec: ClusterSpec, *, is_audited: bool = False) -> dict[str, str]:
    """Returns the libraries that declared extensions add to the manifest's own list. Only pg_cron has a value: its database."""
    parameters = {name.lower(): value for name, value in spec.postgres.parameters.items()}
    own = parameters.get(LIBRARIES, "").strip()
    # An empty list is the remedy for a broken ALTER SYSTEM. An imported postgresql.conf has a list that is not known here.
    if not own and (LIBRARIES in parameters or spec.bootstrap.import_ is not None):
        return {}
    listed = {entry.strip().strip('"').rpartition("/")[2].removesuffix(".so") for entry in own.split(",")}
    found = {name: it.name if name == CRON else "" for it in reversed(spec.databases) for name in libraries_of(it)}
    # Branches keep an extension that their lakebase drops, and an unloaded pgaudit makes all DDL fail.
    if is_audited or any(it.name == AUDIT for database in spec.databases for it in database.extensions):
        found[AUDIT] = ""
    return {name: found[name] for name in _PRELOADED if name in found and name not in listed}


def libraries_of(database: DeclaredDatabase) -> set[str]:
    """Returns the libraries that the database's declared extensions need at the start."""
    extensions = database.extensions if database.ensure is Ensure.PRESENT else ()
    return {it.name for it in extensions if it.ensure is Ensure.PRESENT and it.name in _PRELOADED}
