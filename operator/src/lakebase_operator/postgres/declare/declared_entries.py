"""Carries out DeclareRoles: reads the passwords, and applies the entries in an order that their dependencies permit.

The statements are in `declared_roles.py`, `declared_databases.py` and `tenant_databases.py`. `ledger.py` says how much of
an inherited entry is applied.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from itertools import chain

import psycopg
from psycopg.conninfo import make_conninfo

from lakebase_operator.api.pooler import LOOKUP_DATABASE
from lakebase_operator.api.roles import DeclaredDatabase, DeclaredRole, Ensure, Inheritance
from lakebase_operator.plan.roles_model import (
    AuthorityNote,
    DeclareRoles,
    Entry,
    LakehouseRole,
    LeftOutNote,
    PoolerRole,
    RolesReply,
    RotatedRole,
    Tenant,
    TenantLogins,
    form_of,
    label,
    secret_of,
)
from lakebase_operator.postgres.connection import Connection, DeclarationFailed, session
from lakebase_operator.postgres.declare import declared_databases, declared_roles, tenant_databases
from lakebase_operator.postgres.declare.declared_extensions import has_libraries
from lakebase_operator.postgres.declare.ledger import Ledger, Treatment, read_ledger, write_ledger
from lakebase_operator.postgres.declare.withheld_entries import Withheld, compare_role, restrain_database
from lakebase_operator.postgres.scram_verifiers import NoPassword, has_other_password, lacks_password

ReadPassword = Callable[[str, str], Awaitable[str | None]]
"""Takes the names of a Secret and of its role. Returns None if the role needs no password here. Raises: NoPassword."""
_Change = Callable[[Connection], None]

_KEPT = "it keeps the source's password, which is not the one stored here: store the source's, or a new one"
_KEPT_NONE = "it has no password, as at the source: store a new one here to give it that"
_LAKEBASES_MAX = 16
"""Most lakebases whose entries are applied at once; others queue."""
# Statements may wait for users' locks. They must not occupy asyncio's threads, which a failover needs.
_THREADS = ThreadPoolExecutor(_LAKEBASES_MAX, thread_name_prefix="roles")


async def declare_entries(
    where: str,
    step: DeclareRoles,
    read: ReadPassword,
    of_tenants: Mapping[str, str] | None = None,
    replicas: Mapping[str, str] | None = None,
) -> RolesReply:
    """Applies all entries, and answers with the first problem of each.

    where: libpq's connection string of a superuser, without the database. of_tenants: the passwords of Databases, by `label`.
    replicas: like `where`, for each of `step.replicas` by its name.

    Raises: DeclarationFailed if the server takes no connection, or is no primary.
    """
    passwords: dict[str, str | None] = {}
    unread: dict[str, str] = {}
    for entry in step.entries:
        try:
            if (secret := secret_of(entry)) and step.inherited.get(label(entry)) is not Inheritance.DONE:
                passwords[entry.name] = await read(secret, entry.name)
        except NoPassword as error:
            # The rest of the entry still applies: `login: false` must not depend on a Secret.
            unread[label(entry)] = str(error)
    primary = make_conninfo(where, target_session_attrs="primary")
    declare = partial(_declare, primary, step, passwords, of_tenants or {}, replicas or {})
    try:
        reply = await asyncio.get_running_loop().run_in_executor(_THREADS, declare)
    except psycopg.Error as error:
        raise DeclarationFailed(declared_roles.error_text(error)) from error
    return replace(reply, problems={**reply.problems, **unread})


def _declare(
    where: str,
    step: DeclareRoles,
    passwords: Mapping[str, str | None],
    of_tenants: Mapping[str, str],
    replicas: Mapping[str, str],
) -> RolesReply:
    """Blocks. Raises: DeclarationFailed, psycopg.Error."""
    with _connect(where) as connection:
        if confirmed := frozenset(name for name in step.unconfirmed if has_libraries(connection, name)):
            return RolesReply({}, step.ledger_serial, confirmed)
        ledger = read_ledger(connection, step.identity.branch)
        ledger.follow_status(step.ledger_serial, step.in_force)
        treatments = {label(entry): _treatment(connection, ledger, step, entry) for entry in step.entries}
        kept = dict(_kept_passwords(connection, step, passwords))
    passwords = {role: password for role, password in passwords.items() if role not in kept}
    entries = [ledger.without_old_drops(it) if isinstance(it, DeclaredDatabase) else it for it in step.entries]
    whole = [entry for entry in entries if treatments[label(entry)] is Treatment.ALL]
    changes = chain(
        _changes(where, whole, passwords, _restrained_changes(where, entries, treatments, passwords)),
        _tenant_changes(step, treatments, of_tenants, replicas),
    )
    errors = _apply(where, changes)
    for entry in step.entries:
        # An entry that was removed and is added again is a change in all its keys.
        if label(entry) in step.failed and ledger.only_catches_up(entry, _differences(errors.get(label(entry)))):
            del errors[label(entry)]
    _note_outcomes(ledger, step, treatments, errors)
    with _connect(where) as connection:
        write_ledger(connection, ledger)
    problems = {name: declared_roles.error_text(error) for name, error in errors.items()}
    problems |= {label(DeclaredRole.model_construct(name=role)): text for role, text in kept.items()}
    return RolesReply(problems, ledger.serial)


def _treatment(connection: Connection, ledger: Ledger, step: DeclareRoles, entry: Entry) -> Treatment:
    """Like that of the ledger, but a role is applied either wholly or not at all."""
    if isinstance(entry, RotatedRole):
        return Treatment.ALL
    treatment = ledger.treatment(entry, step.inherited.get(label(entry)), step.identity.branch)
    if not isinstance(entry, DeclaredRole) or treatment not in (Treatment.ADD, Treatment.NO_DROPS):
        return treatment
    # A role that can be dropped has no data, and a restore must not give a login back.
    is_harmless = treatment is Treatment.NO_DROPS or not declared_roles.exists(connection, entry.name)
    return Treatment.ALL if is_harmless else Treatment.COMPARE


def _kept_passwords(
    connection: Connection, step: DeclareRoles, passwords: Mapping[str, str | None]
) -> Iterator[tuple[str, str]]:
    """The roles that keep the source's password in place of the stored one, each with its problem."""
    for role in step.keeps_passwords:
        if (password := passwords.get(role)) and has_other_password(connection, role, password):
            yield role, _KEPT
        elif password and lacks_password(connection, role):
            yield role, _KEPT_NONE


def _apply(where: str, changes: Iterator[tuple[Entry, _Change]]) -> dict[str, psycopg.Error]:
    errors: dict[str, psycopg.Error] = {}
    connection = _connect(where)
    try:
        for entry, change in changes:
            try:
                change(connection)
            except psycopg.Error as error:
                errors.setdefault(label(entry), error)
                # Some errors end the session. If the whole server has gone, this raises, and the entry is not blamed.
                connection.close()
                connection = _connect(where)
    finally:
        connection.close()
    return errors


def _differences(error: psycopg.Error | None) -> tuple[str, ...]:
    return error.differences if isinstance(error, Withheld) else ()


def _note_outcomes(
    ledger: Ledger, step: DeclareRoles, treatments: Mapping[str, Treatment], errors: Mapping[str, psycopg.Error]
) -> None:
    for entry in (it for it in step.entries if form_of(it) and not isinstance(it, RotatedRole)):
        error = errors.get(label(entry))
        if isinstance(error, Withheld) or (
            treatments[label(entry)] is Treatment.COMPARE and not isinstance(entry, Tenant)
        ):
            ledger.note_compared(entry, is_same=error is None, differences=_differences(error))
        elif error is None:
            ledger.note_done(entry)


def _changes(
    where: str,
    entries: Sequence[Entry],
    passwords: Mapping[str, str | None],
    restrained: Iterator[tuple[Entry, _Change]],
) -> Iterator[tuple[Entry, _Change]]:
    """Roles come before their members and their databases, and go after them. restrained: the changes of other entries."""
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
    yield from restrained
    for entry in (*present, *absent):
        if isinstance(entry, DeclaredDatabase):
            yield entry, partial(declared_databases.ensure_database, entry, partial(session, where))
    yield from ((it, partial(declared_roles.ensure_lakehouse, it)) for it in present if isinstance(it, LakehouseRole))
    yield from ((it, partial(declared_roles.note_left_out, it)) for it in present if isinstance(it, LeftOutNote))
    yield from ((it, partial(declared_roles.note_authority, it)) for it in entries if isinstance(it, AuthorityNote))
    for entry in absent:
        if isinstance(entry, DeclaredRole):
            yield entry, partial(declared_roles.drop_role, entry.name)
        elif isinstance(entry, PoolerRole):
            yield entry, declared_roles.drop_pooler
        elif isinstance(entry, LakehouseRole):
            yield entry, declared_roles.drop_lakehouse


def _restrained_changes(
    where: str, entries: Sequence[Entry], treatments: Mapping[str, Treatment], passwords: Mapping[str, str | None]
) -> Iterator[tuple[Entry, _Change]]:
    """The changes of the roles and databases that are not applied wholly."""
    for entry in entries:
        treatment = treatments[label(entry)]
        if isinstance(entry, DeclaredRole) and treatment is not Treatment.ALL:
            yield entry, partial(declared_roles.set_only_password, entry, passwords)
            if treatment is Treatment.COMPARE:
                yield entry, partial(compare_role, entry)
        elif isinstance(entry, DeclaredDatabase) and treatment not in (Treatment.ALL, Treatment.NOTHING):
            yield entry, partial(restrain_database, entry, treatment, partial(session, where))


def _tenant_changes(
    step: DeclareRoles, treatments: Mapping[str, Treatment], passwords: Mapping[str, str], replicas: Mapping[str, str]
) -> Iterator[tuple[Entry, _Change]]:
    """These come last, so that the manifest gets a name first."""
    for entry in step.entries:
        name = label(entry)
        if isinstance(entry, TenantLogins):
            yield entry, partial(tenant_databases.end_other_logins, entry, replicas)
        elif isinstance(entry, Tenant) and (inherited := step.inherited.get(name)) is not Inheritance.DONE:
            ensure = partial(tenant_databases.ensure_tenant, entry, passwords.get(name))
            keeps_limit = treatments[name] not in (Treatment.ALL, Treatment.NO_DROPS)
            yield entry, partial(ensure, keeps_limit=keeps_limit, continues=inherited is Inheritance.KEPT)


def _connect(where: str) -> Connection:
    try:
        return session(where, LOOKUP_DATABASE)
    except psycopg.Error as error:
        raise DeclarationFailed(declared_roles.error_text(error)) from error
