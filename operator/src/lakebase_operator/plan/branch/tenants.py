"""Decides which Databases a lakebase takes, and turns them into entries of `roles.py`. Knows no SQL and no password.

Which resource a role or a database belongs to is recorded in PostgreSQL, not in the status (`tenant_databases.py`).
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.database import DATABASES_MAX, Tenants
from lakebase_operator.api.roles import EntryRecord
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.roles_model import LIMIT_REACHED, NAME_TAKEN, Entry, Tenant, TenantLogins, is_tenancy, label

_DEFAULTS = Tenants()


def namespaces_of(spec: ClusterSpec, own: str) -> set[str]:
    """The namespaces that may declare Databases. own: that of the lakebase."""
    return {own, *(spec.tenants or _DEFAULTS).namespaces}


def admit(
    spec: ClusterSpec, candidates: Sequence[Tenant], records: Mapping[str, EntryRecord]
) -> tuple[list[Tenant], dict[str, str]]:
    """Returns the Databases within the limits, and by `label` why the others are not. candidates: the oldest first.

    A Database that has its login keeps it, also when a limit is lowered.
    """

    def is_served(tenant: Tenant) -> bool:
        return label(tenant) in records and not refusal_of(records[label(tenant)])

    most = (spec.tenants or _DEFAULTS).databases_per_namespace
    admitted, refused, counts = list[Tenant](), dict[str, str](), Counter[str]()
    for tenant in sorted(candidates, key=lambda it: not is_served(it)):
        if len(admitted) >= DATABASES_MAX:
            refused[label(tenant)] = f"a lakebase takes at most {DATABASES_MAX} Databases: use another one"
        elif counts[tenant.namespace] >= most and not is_served(tenant):
            refused[label(tenant)] = f"the lakebase's spec.tenants.databasesPerNamespace allows only {most} Databases"
        else:
            admitted.append(tenant)
            counts[tenant.namespace] += 1
    return admitted, refused


def tenant_entries(draft: Draft) -> tuple[Entry, ...]:
    """The entries for the Databases whose passwords are known, after the one that ends the logins of all former ones."""
    tenants, spec = draft.observed.tenants, draft.spec
    # The status of the state that serves counts for its successor, too: a restore brings back the logins of deleted Databases.
    had_some = any(is_tenancy(it.entry) for it in draft.whole.status.entries or ())
    if tenants is None or not (tenants or had_some or spec.tenants):
        return ()
    limits, declared = spec.tenants or _DEFAULTS, _declared_names(spec)
    entries = (
        replace(
            tenant,
            is_declared_name=tenant.name in declared,
            namespace_max=limits.databases_per_namespace,
            connection_limit=limits.connection_limit,
        )
        for tenant in tenants
        if tenant.version
    )
    return TenantLogins(tuple(sorted((it.name, it.holder) for it in tenants))), *entries


def undecided_labels(draft: Draft) -> list[str]:
    """The labels whose records stay although they have no entry at present. Applying them again would wake the lakebase."""
    if draft.observed.tenants is None:
        return [it.entry for it in draft.status.entries or () if is_tenancy(it.entry)]
    return [label(it) for it in draft.observed.tenants if not it.version]


def remade_labels(draft: Draft, records: Mapping[str, EntryRecord]) -> set[str]:
    """The Databases to apply again, because their database was created anew with SQL. Other failures have their own retries."""
    return {
        name
        for name, owns in draft.observed.remade_databases.items()
        if name in records and (not records[name].problem or (owns and refusal_of(records[name])))
    }


def refusal_of(record: EntryRecord) -> str:
    """The reason if PostgreSQL's contents rule a Database out, so that it is not tried again by the clock; otherwise empty."""
    reason = record.problem.partition(": ")[0]
    return reason if is_tenancy(record.entry) and reason in (NAME_TAKEN, LIMIT_REACHED) else ""


def is_answered(tenant: Tenant, record: EntryRecord | None) -> bool:
    """Whether the record has the outcome for this version of a Database."""
    return record is not None and bool(record.digest) and record.password_version == tenant.version


def _declared_names(spec: ClusterSpec) -> set[str | None]:
    """The roles and databases that the manifest names. Some may not exist yet, or any more."""
    return {
        *(spec.bootstrap.login or ()),
        *(name for role in spec.roles for name in (role.name, *role.in_roles)),
        *(name for it in spec.databases for name in (it.name, it.owner, *(schema.owner for schema in it.schemas))),
    }
