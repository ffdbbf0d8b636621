"""Carries out DeclareRoles: reads the passwords, and applies the entries in an order that their dependencies permit.

The statements are in `declared_roles.py`, `declared_databases.py` and `tenant_databases.py`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import chain

import psycopg
from psycopg.conninfo import make_conninfo

from lakebase_operator.api.pooler import LOOKUP_DATABASE
from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Ensure
from lakebase_operator.plan.roles_model import (
    AuthorityNote,
    Entry,
    LakehouseRole,
    PoolerRole,
    RolesReply,
    RotatedRole,
    Tenant,
    TenantLogins,
    label,
    secret_of,
)
from lakebase_operator.postgres.connection import Connection, DeclarationFailed, session
from lakebase_operator.postgres.declare import declared_databases, declared_roles, tenant_databases
from lakebase_operator.postgres.scram_verifiers import NoPassword, has_other_password

ReadPassword = Callable[[str, str], Awaitable[str | None]]
"""Takes the names of a Secret and of its role. Returns None if the role needs no password here. Raises: NoPassword."""
_Change = Callable[[Connection], None]

_KEPT = "it keeps the source's password, which is not the one stored here: store the source's, or a new one"
_LAKEBASES_MAX = 16
"""Most lakebases whose entries are applied at once; others queue."""
# Statements may wait for users' locks. They must not occupy asyncio's threads, which a failover needs.
_THREADS = ThreadPoolExecutor(_LAKEBASES_MAX, thread_name_prefix="roles")


async def declare_entries(
    where: str,
    entries: Sequence[Entry],
    read: ReadPassword,
    of_tenants: Mapping[str, str] | None = None,
    keeps_passwords: Collection[str] = (),
) -> RolesReply:
    """Applies all entries, and answers with the first problem of each.

    where: libpq's connection string of a superuser, without the database. of_tenants: the passwords of Databases, by `label`.
    keeps_passwords: as in DeclareRoles.

    Raises: DeclarationFailed if the server takes no connection, or is no primary.
    """
    passwords: dict[str, str | None] = {}
    unread: dict[str, str] = {}
    for entry in entries:
        try:
            if secret := secret_of(entry):
                passwords[entry.name] = await read(secret, entry.name)
        except NoPassword as error:
            # The rest of the entry still applies: `login: false` must not depend on a Secret.
            unread[label(entry)] = str(error)
    where = make_conninfo(where, target_session_attrs="primary")
    if keeps_passwords:
        asked = {role: password for role, password in passwords.items() if password and role in keeps_passwords}
        for role in await asyncio.get_running_loop().run_in_executor(_THREADS, _with_other_passwords, where, asked):
            del passwords[role]
            unread[label(DeclaredRole.model_construct(name=role))] = _KEPT
    changes = chain(_changes(where, entries, passwords), _tenant_changes(entries, of_tenants or {}))
    problems = await asyncio.get_running_loop().run_in_executor(_THREADS, _apply, where, changes)
    return RolesReply(problems | unread)


def _apply(where: str, changes: Iterator[tuple[Entry, _Change]]) -> dict[str, str]:
    problems: dict[str, str] = {}
    connection = _connect(where)
    try:
        for entry, change in changes:
            try:
                change(connection)
            except psycopg.Error as error:
                problems.setdefault(label(entry), declared_roles.error_text(error))
                # Some errors end the session. If the whole server has gone, this raises, and the entry is not blamed.
                connection.close()
                connection = _connect(where)
    finally:
        connection.close()
    return problems


def _with_other_passwords(where: str, passwords: Mapping[str, str]) -> list[str]:
    try:
        with _connect(where) as connection:
            return [role for role, password in passwords.items() if has_other_password(connection, role, password)]
    except psycopg.Error as error:
        raise DeclarationFailed(declared_roles.error_text(error)) from error


def _changes(
    where: str, entries: Sequence[Entry], passwords: Mapping[str, str | None]
) -> Iterator[tuple[Entry, _Change]]:
    """Roles come before their members and their databases, and go after them."""
    present = [entry for entry in entries if entry.ensure is Ensure.PRESENT]
    absent = [entry for entry in entries if entry.ensure is Ensure.ABSENT]
    roles = [entry for entry in present if isinstance(entry, DeclaredRole) and not isinstance(entry, RotatedRole)]
    # Without its password the poolers' role stays as it is: a user may have made a role of that name, with another password.
    if (pooler := PoolerRole()) in present and pooler.name in passwords:
        yield pooler, partial(declared_roles.ensure_pooler, passwords)
    yield from ((role, partial(declared_roles.ensure_role, role, passwords)) for role in roles)
    yield from ((it, partial(declared_roles.rotate, it, passwords)) for it in present if isinstance(it, RotatedRole))
    yield from ((role, partial(declared_roles.revoke_undeclared, role)) for role in roles)
    yield from ((role, partial(declared_roles.grant, role, group)) for role in roles for group in role.in_roles)
    for entry in (*present, *absent):
        if isinstance(entry, DeclaredDatabase):
            yield entry, partial(declared_databases.ensure_database, entry, partial(session, where))
    yield from ((it, partial(declared_roles.ensure_lakehouse, it)) for it in present if isinstance(it, LakehouseRole))
    yield from ((it, partial(declared_roles.note_authority, it)) for it in entries if isinstance(it, AuthorityNote))
    for entry in absent:
        if isinstance(entry, DeclaredRole):
            yield entry, partial(declared_roles.drop_role, entry.name)
        elif isinstance(entry, PoolerRole):
            yield entry, declared_roles.drop_pooler
        elif isinstance(entry, LakehouseRole):
            yield entry, declared_roles.drop_lakehouse


def _tenant_changes(entries: Sequence[Entry], passwords: Mapping[str, str]) -> Iterator[tuple[Entry, _Change]]:
    """These come last, so that the manifest gets a name first."""
    for entry in entries:
        if isinstance(entry, TenantLogins):
            yield entry, partial(tenant_databases.end_other_logins, entry)
        elif isinstance(entry, Tenant):
            yield entry, partial(tenant_databases.ensure_tenant, entry, passwords.get(label(entry)))


def _connect(where: str) -> Connection:
    try:
        return session(where, LOOKUP_DATABASE)
    except psycopg.Error as error:
        raise DeclarationFailed(declared_roles.error_text(error)) from error
