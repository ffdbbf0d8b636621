"""The step that applies declared roles and databases, and its answer. Read next: `roles.py`."""

from collections.abc import Mapping
from dataclasses import dataclass

from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Ensure
from lakebase_operator.api.status import Identity
from lakebase_operator.naming import LAKEHOUSE_ROLE, POOLER_ROLE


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


class RotatedRole(DeclaredRole):
    """A declared role of which only the password is to be set: what was changed with SQL since its entry was applied stays."""


Entry = DeclaredRole | DeclaredDatabase | PoolerRole | LakehouseRole


@dataclass(frozen=True)
class DeclareRoles:
    """Brings roles and databases on the primary into line with their entries; idempotent. No round waits for it."""

    member: str
    identity: Identity
    entries: tuple[Entry, ...]
    password_versions: Mapping[str, str]
    """By `label`: the versions that were observed. The platform reads these passwords or newer ones."""


@dataclass(frozen=True)
class RolesReply:
    """Answer to DeclareRoles: every entry was tried."""

    problems: Mapping[str, str]
    """By `label`: why an entry is not in force, or only in part."""


def label(entry: Entry) -> str:
    """Names an entry in the status and in messages."""
    return f"{'database' if isinstance(entry, DeclaredDatabase) else 'role'} {entry.name}"


def secret_of(entry: Entry) -> str:
    """The name of the entry's password; empty if it needs none. That of the poolers is no valid name of a Secret."""
    if entry.ensure is Ensure.ABSENT or isinstance(entry, DeclaredDatabase | LakehouseRole):
        return ""
    if isinstance(entry, PoolerRole):
        return POOLER_ROLE
    return entry.password_secret.name if entry.password_secret is not None else ""
