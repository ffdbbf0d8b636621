"""The step that applies declared roles and databases, and its answer. Read next: `roles.py`."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Ensure, Inheritance
from lakebase_operator.api.status import Identity
from lakebase_operator.naming import LAKEHOUSE_ROLE, POOLER_ROLE
from lakebase_operator.resources.kubernetes.site import OPERATOR_ROLE
from lakebase_operator.resources.member_manifest import digest

NAME_TAKEN = "NameTaken"
LIMIT_REACHED = "LimitReached"
"""The problem of a Database that is refused begins with one of these reasons, and a colon."""
NOT_INSTALLED = "is not installed"
"""The problem of a database has these words after the name of a missing extension."""
_TENANT = "Database "
_TENANT_LOGINS = "former Databases"


@dataclass(frozen=True)
class PoolerRole:
    """The role and the function with which poolers look up passwords."""

    ensure: Ensure = Ensure.PRESENT
    name: str = POOLER_ROLE


@dataclass(frozen=True)
class LakehouseRole:
    """The role as which the mirror reads a database, and the extension with which it lists the WAL."""

    ensure: Ensure = Ensure.ABSENT
    database: str = ""
    declaration: str = ""
    """A digest of `spec.lakehouse`. So each change of it makes the entry pending, which wakes a sleeping lakebase."""
    name: str = LAKEHOUSE_ROLE


@dataclass(frozen=True)
class LeftOutNote:
    """The comment on pg_walinspect, in which the mirror's memory of the left-out columns travels with each backup."""

    text: str = field(default="", repr=False)
    name: str = "left-out columns"
    ensure: Ensure = Ensure.PRESENT


class RotatedRole(DeclaredRole):
    """A declared role of which only the password is to be set: what was changed with SQL since its entry was applied stays."""


@dataclass(frozen=True)
class AuthorityNote:
    """The comment on the operator's role, which tells a standby what authority the clients trust."""

    ensure: Ensure = Ensure.ABSENT
    root_key_id: str = ""
    name: str = OPERATOR_ROLE


@dataclass(frozen=True)
class Tenant:
    """The database and the owner of a `Database` resource. A platform sets the first four fields, and the planner the others."""

    namespace: str
    """Empty on one machine."""
    resource: str
    name: str
    """In PostgreSQL."""
    version: str = ""
    """Changes with the password, from which it is not derived. Empty while the password is unknown."""
    is_declared_name: bool = False
    """The lakebase's manifest uses the name, so no tenant may be the first to create it."""
    namespace_max: int = 0
    connection_limit: int = -1
    ensure: Ensure = Ensure.PRESENT

    @property
    def holder(self) -> str:
        """Names the resource. A later one of the same name finds the data."""
        return f"{self.namespace}/{self.resource}" if self.namespace else self.resource


@dataclass(frozen=True)
class TenantLogins:
    """Ends the logins of Databases that were deleted or are no longer allowed."""

    kept: tuple[tuple[str, str], ...]
    """`Tenant.name` and `Tenant.holder` of those that stay."""
    name: str = _TENANT_LOGINS
    ensure: Ensure = Ensure.PRESENT


Entry = (
    DeclaredRole | DeclaredDatabase | PoolerRole | LakehouseRole | LeftOutNote | Tenant | TenantLogins | AuthorityNote
)


@dataclass(frozen=True)
class DeclareRoles:
    """Brings roles and databases on the primary into line with their entries; idempotent. No round waits for it."""

    member: str
    identity: Identity
    entries: tuple[Entry, ...]
    password_versions: Mapping[str, str]
    """By `label`: the versions that were observed. The platform reads these passwords or newer ones."""
    keeps_passwords: frozenset[str] = frozenset()
    """Names of roles. If one of them has another password than the declared one, that stays, and is the entry's problem."""
    inherited: Mapping[str, Inheritance] = field(default_factory=dict[str, Inheritance])
    """By `label`: the entries that are older than this state, and so are applied at most in part."""
    in_force: tuple[Entry, ...] = ()
    """Entries that were carried out earlier. An earlier release has not noted that in the database."""
    ledger_serial: int = 0
    """From the last reply that the status knows. If the database has another, the status is not its own, or is outdated."""
    failed: frozenset[str] = frozenset()
    """By `label`: the entries whose last attempt has failed, perhaps in an earlier form."""
    unconfirmed: frozenset[str] = frozenset()
    """Extensions whose libraries are not loaded, since they may be missing. If the primary has one, no entry is tried."""
    replicas: tuple[str, ...] = ()
    """The other computes that may have sessions, which `TenantLogins` ends, too."""


@dataclass(frozen=True)
class SetClientCertificate:
    """Issues a role's certificate, in place of an earlier one, or removes it. `pg_hba.conf` decides whether it logs in."""

    name: str
    """From `certificate_name` in `resources/client_tls.py`."""
    is_wanted: bool


@dataclass(frozen=True)
class RolesReply:
    """Answer to DeclareRoles: every entry was tried, unless there is `confirmed`."""

    problems: Mapping[str, str]
    """By `label`: why an entry is not in force, or only in part."""
    ledger_serial: int = 0
    confirmed: frozenset[str] = frozenset()
    """The `DeclareRoles.unconfirmed` whose libraries the primary has."""


def label(entry: Entry) -> str:
    """Names an entry in the status and in messages."""
    if isinstance(entry, Tenant | TenantLogins | LeftOutNote):
        return label_of_holder(entry.holder) if isinstance(entry, Tenant) else entry.name
    return f"{'database' if isinstance(entry, DeclaredDatabase) else 'role'} {entry.name}"


def label_of_holder(holder: str) -> str:
    """The `label` of the Database with this `Tenant.holder`."""
    return _TENANT + holder


def form_of(entry: Entry) -> str:
    """A digest of what the entry asks of PostgreSQL, apart from a password; empty for the operator's own entries."""
    if isinstance(entry, Tenant):
        return digest(entry.name, str(entry.connection_limit))
    if not isinstance(entry, DeclaredRole | DeclaredDatabase):
        return ""
    if entry.ensure is Ensure.ABSENT:
        return str(entry.ensure)
    return digest(entry.model_dump_json(exclude_defaults=True, exclude={"password_secret", "client_certificate"}))


def is_tenant(entry_label: str) -> bool:
    """Whether the entry is that of one Database resource."""
    return entry_label.startswith(_TENANT)


def is_tenancy(entry_label: str) -> bool:
    """Whether the entry comes from Database resources, and not from the lakebase's manifest."""
    return is_tenant(entry_label) or entry_label == _TENANT_LOGINS


def secret_of(entry: Entry) -> str:
    """The name of the entry's password; empty if it needs none. That of the poolers is no valid name of a Secret."""
    if entry.ensure is Ensure.ABSENT or isinstance(
        entry, DeclaredDatabase | LakehouseRole | LeftOutNote | Tenant | TenantLogins | AuthorityNote
    ):
        return ""
    if isinstance(entry, PoolerRole):
        return POOLER_ROLE
    return entry.password_secret.name if entry.password_secret is not None else ""
