"""Prepares a database that has started from the pages of another one, before clients may connect to it.

A copy must not act for its original: its subscriptions would take changes away from the original's replication slots, and its
scheduled jobs would run twice (`extension_jobs.py`). A branch must not reach its foreign servers either (`other_servers.py`).
Connections come from `bootstrap.py`.
"""

import uuid
from collections.abc import Callable, Sequence

import psycopg
from psycopg import sql

from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.plan.branch_model import FirstStart, StartKind
from lakebase_operator.postgres.connection import Connection
from lakebase_operator.postgres.declare import prepared_transactions
from lakebase_operator.postgres.declare.other_servers import NOWHERE, SHORT_WAIT, disconnect
from lakebase_operator.postgres.declare.tenant_databases import holders_of_roles, set_verifier_unless_locked

_UPGRADED_SLOTS = "pg_stat/lakebase_upgraded_slots"
_REMOVE_PASSWORDS = (
    "UPDATE pg_authid SET rolpassword = NULL WHERE rolpassword IS NOT NULL AND rolname <> ALL (%s::name[])"
)


def is_prepared(connection: Connection, start: FirstStart) -> bool:
    """Whether `mark_prepared` has run in this branch, and not only in the one that it was made of.

    The function is read, not called: a user who owns the schema may have written one of that name.
    """
    query = """
        SELECT 1 FROM pg_proc JOIN pg_roles ON pg_roles.oid = proowner
        WHERE pg_proc.oid = to_regprocedure('lakebase.branch_id()') AND rolsuper AND prosrc = %s
    """
    return connection.execute(query, [_body(start)]).fetchone() is not None


def mark_prepared(connection: Connection, start: FirstStart) -> None:
    """Records the preparation in the schema `lakebase`, so that it is not repeated after the loss of a status."""
    function = sql.SQL("CREATE OR REPLACE FUNCTION lakebase.branch_id() RETURNS uuid LANGUAGE sql STABLE AS {}")
    with connection.transaction():
        connection.execute(function.format(sql.Literal(_body(start))))
        connection.execute("ALTER FUNCTION lakebase.branch_id() OWNER TO CURRENT_USER")
        if start.kind is StartKind.BRANCH:
            # The comment says how many of the parent's statements have run. Those of the branch begin at the first.
            connection.execute("COMMENT ON SCHEMA lakebase IS NULL")


def stop_subscriptions(connection: Connection, start: FirstStart) -> None:
    """Disables the subscriptions of all databases. Those of a branch forget their slots, which DROP SUBSCRIPTION would drop.

    A restored state would silently skip the changes that the old state has confirmed to the publisher since.
    """
    # The catalog is shared, so one statement reaches databases that accept no connections, too.
    if start.kind is StartKind.BRANCH:
        connection.execute("UPDATE pg_subscription SET subenabled = false, subslotname = NULL")
    elif not start.keeps_subscriptions:
        connection.execute("UPDATE pg_subscription SET subenabled = false WHERE subenabled")


def drop_outdated_slots(connection: Connection, start: FirstStart) -> None:
    """Drops the slots of a kept state whose consumers may have a position from another state, and so would skip changes."""
    query = """
        SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
        WHERE slot_type = 'logical' AND slot_name::text <> ALL (%s::text[])
    """
    connection.execute(query, [list(start.kept_slots)])


def create_upgraded_slots(connect: Callable[[str], Connection], connection: Connection) -> None:
    """Creates the logical slots that the job of an upgrade has found drained (`docs/formats/slots.md`)."""
    query = """
        SELECT field[1], datname, field[3]::bool, field[4]::bool, field[5]
        FROM string_to_table(pg_read_file(%s), E'\\n') WITH ORDINALITY AS file(line, number),
            string_to_array(line, E'\\t') AS field LEFT JOIN pg_database ON oid::text = field[2]
        WHERE number > 1 AND line <> '' AND field[1] NOT IN (SELECT slot_name FROM pg_replication_slots)
    """
    for name, database, two_phase, failover, plugin in connection.execute(query, [_UPGRADED_SLOTS]).fetchall():
        with connect(str(database)) as of_slot:
            create = "SELECT pg_create_logical_replication_slot(%s, %s, false, %s, %s)"
            of_slot.execute(create, [name, plugin, two_phase, failover])


def read_passwords(connection: Connection) -> dict[str, str | None]:
    """The password verifier of each role; None for a role without a password."""
    rows = connection.execute("SELECT rolname, rolpassword FROM pg_authid").fetchall()
    return {str(name): None if verifier is None else str(verifier) for name, verifier in rows}


def write_passwords(connection: Connection, passwords: dict[str, str | None]) -> None:
    """Gives the roles that exist here these verifiers, so that a restore brings back no password that was changed since."""
    changed = {name for name, it in read_passwords(connection).items() if passwords.get(name, it) != it}
    tenants = holders_of_roles(connection).keys()
    with connection.transaction():
        for name in changed - tenants:
            connection.execute(
                sql.SQL("ALTER ROLE {} PASSWORD {}").format(sql.Identifier(name), sql.Literal(passwords[name]))
            )
    for name in changed & tenants:
        set_verifier_unless_locked(connection, name, passwords[name])


def leave_parent(connect: Callable[[str], Connection], start: FirstStart, own_users: Sequence[str]) -> None:
    """Takes the parent's passwords and foreign servers from a named branch. own_users: have the branch's passwords already."""

    def attempt() -> None:
        if not start.keeps_passwords:
            with connect("postgres") as connection:
                connection.execute(SHORT_WAIT)
                connection.execute(_REMOVE_PASSWORDS, [list(own_users)])
                connection.execute("UPDATE pg_subscription SET subconninfo = %s", [NOWHERE])
        if not start.keeps_servers:
            disconnect(connect)

    try:
        attempt()
    except psycopg.errors.LockNotAvailable:
        # Only a prepared transaction can hold a lock yet. Any user can leave one that has changed their own role or mapping.
        prepared_transactions.roll_back(connect)
        attempt()


def withdraw_logins(connection: Connection, start: FirstStart) -> None:
    """Removes the original's declared passwords, and locks its poolers out. The planner gives back what is declared here."""
    tenants = holders_of_roles(connection) if start.kind is StartKind.BRANCH else {}
    if start.is_from_backup:
        # Without its password, an owner that was locked with SQL would pass for one whose Database was deleted, and be unlocked.
        locked = {name for (name,) in connection.execute("SELECT rolname FROM pg_roles WHERE NOT rolcanlogin")}
        tenants = {name: holder for name, holder in tenants.items() if name not in locked}
    write_passwords(connection, dict.fromkeys((*start.without_password, *tenants)))
    if connection.execute("SELECT 1 FROM pg_roles WHERE rolname = %s", [POOLER_ROLE]).fetchone() is not None:
        connection.execute(sql.SQL("ALTER ROLE {} NOLOGIN").format(sql.Identifier(POOLER_ROLE)))


def _body(start: FirstStart) -> str:
    return f"SELECT '{uuid.UUID(start.branch)}'::pg_catalog.uuid"
