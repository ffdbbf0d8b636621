"""Decides which declared extensions get their settings, and records that in `status.extensions`.

A missing library would restart the computes for nothing, and leave them without all other libraries. So where only PostgreSQL
knows what is installed, the primary is asked first (`DeclareRoles.unconfirmed`).
"""

from collections.abc import Callable, Collection

from lakebase_operator.api.debian_extensions import package_of, package_of_library
from lakebase_operator.api.extension_images import Images, absent_packages, package_in, references
from lakebase_operator.api.extension_needs import ALWAYS_PRELOADED, CRON, NEEDS, needs_of, with_required
from lakebase_operator.api.roles import DeclaredDatabase, Ensure, ExtensionRecord, Supply
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.resources.preloads import (
    LIBRARIES,
    Supplied,
    installed_at,
    is_loaded_by_user,
    listed_in,
    plain_extensions,
    preload_settings,
    records_of,
    supplied_extensions,
)

_DATABASES_MAX = 100
"""The status names this many databases for an extension. One is enough to keep its library loaded."""


def wanted_preloads(draft: Draft) -> dict[str, str]:
    """The settings of declared extensions. A branch gets those of its lakebase."""
    major, is_branch = draft.stored.postgres_major, draft.kind is Kind.NAMED
    return preload_settings(draft.spec, draft.site, major, supplied(draft), is_branch=is_branch)


def supplied(draft: Draft) -> Supplied:
    """The extensions that get their settings, including those whose removal waits for the maintenance window."""
    is_installed, unknown = installed_at(draft.site, draft.stored.postgres_major), unconfirmed(draft)

    def is_usable(name: str) -> bool:
        return name not in unknown and is_installed(name)

    held = (draft.held and draft.held.libraries) or {}
    wanted = {**supplied_extensions(draft.spec, _of_lakebase(draft), is_usable), **held}
    return {name: served for name, served in wanted.items() if is_usable(name)}


def installed_schedulers(draft: Draft) -> list[str]:
    """The extensions with jobs that the computes have, or may have in an own image. pg_cron is held back without a seal."""
    is_installed, images = installed_at(draft.site, draft.stored.postgres_major), draft.observed.fleet.extension_images
    is_own = bool(draft.spec.postgres.image)
    schedulers = (name for name, needs in NEEDS.items() if needs.jobs and name != CRON)
    return [name for name in schedulers if is_installed(name) and (is_own or not _may_be_missing(draft, name, images))]


def unconfirmed(draft: Draft, *, has_run: bool = False) -> frozenset[str]:
    """The extensions that get no settings until the primary has found their libraries.

    has_run: an image counts only once a compute has run with it. Until then the platform may start one without it.
    """
    status, fleet = _of_lakebase(draft), draft.observed.fleet
    images = fleet.used_extension_images if has_run else fleet.extension_images
    if not status.bootstrap.declared:
        # Nothing runs yet that a restart could disturb.
        return frozenset()
    known = records_of(status)
    return frozenset(
        name
        for name in supplied_extensions(draft.spec, status)
        if (name not in known or known[name].supply is Supply.UNCONFIRMED) and _may_be_missing(draft, name, images)
    )


def note_extensions(draft: Draft, confirmed: Collection[str], is_applied: Callable[[DeclaredDatabase], bool]) -> None:
    """Records how each extension with needs is treated. confirmed: the primary has just found their libraries."""
    if draft.kind is not Kind.MAIN:
        return
    spec, known = draft.spec, records_of(draft.status)
    plain, unknown = plain_extensions(spec, draft.status), unconfirmed(draft, has_run=True).difference(confirmed)
    written = with_required(it.name for database in draft.as_written.databases for it in database.extensions)
    in_force = with_required(it.name for database in spec.databases for it in database.extensions)
    records: list[ExtensionRecord] = []
    for name in sorted({*known, *in_force}.difference(ALWAYS_PRELOADED)):
        supply = Supply.PLAIN if name in plain else Supply.UNCONFIRMED if name in unknown else Supply.SUPPLIED
        record = known.get(name, ExtensionRecord(name=name)).but(supply=supply)
        if needs_of(name).stays_loaded and supply is Supply.SUPPLIED:
            record = _with_databases(draft, record, is_applied)
        if needs_of(name).files and (name in written or name in in_force or record.databases):
            records.append(record)
    draft.note(extensions=tuple(records) or None)
    present = map(package_in, draft.observed.fleet.extension_images)
    for package in sorted(absent_packages(spec.postgres.extension_images).intersection(present)):
        draft.wait(
            f"the image of {package} stays while its extension is declared or loaded: drop it, and delete its entry"
        )


def _with_databases(
    draft: Draft, record: ExtensionRecord, is_applied: Callable[[DeclaredDatabase], bool]
) -> ExtensionRecord:
    """A database counts from when the library is loaded, since the extension may be created then, until its drop is applied."""
    if is_loaded_by_user(draft.spec, record.name):
        return ExtensionRecord(name=record.name)
    databases = set(record.databases)
    for database in draft.spec.databases:
        ensure = next((it.ensure for it in database.extensions if it.name == record.name), None)
        if Ensure.ABSENT in (database.ensure, ensure):
            databases -= {database.name} if is_applied(database) else set[str]()
        elif ensure is Ensure.PRESENT and _is_loaded(draft, record.name):
            databases.add(database.name)
    is_dropped = not databases and bool(record.databases or record.is_dropped)
    return record.but(databases=tuple(sorted(databases)[:_DATABASES_MAX]), is_dropped=is_dropped)


def _is_loaded(draft: Draft, name: str) -> bool:
    report = draft.compute(draft.stored.primary)
    if report is None or any(refusal.startswith(LIBRARIES) for refusal in report.refused_settings):
        return False
    # An old agent does not report its settings.
    followed = report.followed_settings
    return followed is None or needs_of(name).library in listed_in(followed.get(LIBRARIES, ""))


def _may_be_missing(draft: Draft, name: str, images: Images) -> bool:
    """On one machine the site knows. A pod surely has only the engine's own extensions, and those that come as images."""
    if not draft.site.has_volumes or name in ALWAYS_PRELOADED:
        return False
    major = draft.stored.postgres_major
    package = package_of(name, major) or package_of_library(name, major)
    return package not in references(images, major, "")


def _of_lakebase(draft: Draft) -> ClusterStatus:
    return draft.status if draft.kind is Kind.MAIN else draft.lender
