"""What `revert` keeps in the schema `recovered_N`: the conflicts, and the fact that the transaction was taken back."""

from collections.abc import Sequence

from lakebase_operator.cli.verbs.migrate.psql import Session, literal
from lakebase_operator.cli.verbs.undo.sessions import open_schema, readable, revoke_defaults
from lakebase_operator.cli.verbs.undo.steps import Steps
from lakebase_operator.platform.user_messages import CommandFailed

_MARK = "Made by lakebase revert."
_COLUMNS = {
    "conflicts": "table_name text, reason text, before text, after text, owner name",
    "reverted": "position text PRIMARY KEY, by_transaction bigint NOT NULL",
}


def prepare(live: Session, schema: str, plan: Sequence[Steps]) -> None:
    """Creates the tables in a transaction of their own, so that the revert has no DDL and can be reverted in turn."""
    live.run("BEGIN")
    open_schema(live, schema, [steps.table.owner for steps in plan])
    for name, columns in _COLUMNS.items():
        table = f"{schema}.{name}"
        if _exists(live, table):
            continue
        live.run(f"CREATE TABLE {table} ({columns}); COMMENT ON TABLE {table} IS '{_MARK}'")
        acl = f"(SELECT relacl FROM pg_class WHERE oid = '{table}'::regclass)"
        revoke_defaults(live, f"TABLE {table}", acl, "current_user::regrole")
        if name == "conflicts":
            # A publication of all tables refuses deletions without a replica identity.
            live.run(f"""
                ALTER TABLE {table} ENABLE ROW LEVEL SECURITY, REPLICA IDENTITY FULL;
                CREATE POLICY owners ON {table} USING (pg_has_role(owner, 'USAGE'))
            """)
    live.run("".join(f"GRANT SELECT ON {schema}.conflicts TO {steps.table.owner};" for steps in plan) + "COMMIT")


def refuse_repetition(live: Session, schema: str, position: str) -> None:
    """A table without a key would get its deleted rows twice. position: that of the commit. Raises: CommandFailed."""
    table = f"{schema}.reverted"
    if _exists(live, table) and (by := live.texts(f"SELECT by_transaction FROM {table} WHERE position = '{position}'")):
        raise CommandFailed(f"transaction {by[0]} has taken it back already")


def note_revert(live: Session, schema: str, position: str) -> int:
    """Returns the id of the open transaction. Reverting that removes the note, and a concurrent revert fails on its key."""
    row = f"'{position}', pg_current_xact_id()::xid::text::bigint"
    return int(live.run(f"INSERT INTO {schema}.reverted VALUES ({row}) RETURNING by_transaction")[0])


def keep_conflicts(live: Session, schema: str, plan: Sequence[Steps]) -> None:
    """Replaces the conflicts of an earlier run."""
    if not _exists(live, f"{schema}.conflicts"):
        return
    inserts = "".join(
        f"""INSERT INTO {schema}.conflicts SELECT {literal(readable(steps.table.name))}, conflict, was, became,
          pg_get_userbyid({literal(steps.table.owner)}::regrole) FROM {steps.name} WHERE conflict IS NOT NULL;"""
        for steps in plan
    )
    live.run(f"BEGIN; DELETE FROM {schema}.conflicts; {inserts} COMMIT")


def _exists(live: Session, table: str) -> bool:
    if not live.holds(f"to_regclass('{table}') IS NOT NULL"):
        return False
    is_own = f"relowner = current_user::regrole AND obj_description(oid, 'pg_class') = '{_MARK}'"
    if not live.holds(f"SELECT {is_own} FROM pg_class WHERE oid = '{table}'::regclass"):
        raise CommandFailed(f"there is a table {table} that this command has not made: rename it")
    return True
