"""What `revert` keeps in the schema `recovered_N`: the conflicts, and notes on what it has taken back.

The notes on a table are written with its rows, and so belong to its owner: the superuser never reads them. Step 0 says which
transaction took the table back, and the other steps are those that it left for a later run.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.sessions import copy_rows, open_schema, readable, revoke_defaults
from lakebase_operator.cli.verbs.undo.steps import Steps
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

_MARK = "Made by lakebase revert."
_CONFLICTS = "table_name text, reason text, before text, after text, owner name"
_NOTES = """
position text, relation oid, step bigint, by_transaction bigint NOT NULL, before text, after text, is_in_place bool,
PRIMARY KEY (position, relation, step)
"""


@dataclass(frozen=True)
class Records:
    """The records on one transaction."""

    schema: str
    position: str
    """That of its commit. Ids of transactions are used again."""

    def prepare(self, superuser: Session, plan: Sequence[Steps]) -> None:
        """Creates the tables in a transaction of their own, so that the revert has no DDL and can be reverted in turn."""
        conflicts, owners = f"{self.schema}.conflicts", sorted({steps.table.owner for steps in plan})
        superuser.run("BEGIN")
        open_schema(superuser, self.schema, owners)
        if not self._has_conflicts(superuser):
            _create(superuser, conflicts, _CONFLICTS)
            # A publication of all tables refuses deletions without a replica identity.
            superuser.run(f"""
                ALTER TABLE {conflicts} ENABLE ROW LEVEL SECURITY, REPLICA IDENTITY FULL;
                CREATE POLICY owners ON {conflicts} USING (pg_has_role(owner, 'USAGE'))
            """)
        for notes, owner in {self._notes(steps): steps.table.owner for steps in plan}.items():
            if not superuser.holds(f"to_regclass('{notes}') IS NOT NULL"):
                _create(superuser, notes, _NOTES)
                superuser.run(f"ALTER TABLE {notes} OWNER TO {owner}")
        superuser.run(f"GRANT SELECT ON {conflicts} TO {', '.join(owners)}; COMMIT")

    def find_notes(self, session: Session, plan: Sequence[Steps]) -> dict[int, int]:
        """Returns the OIDs of the tables of notes that exist, by that of the root which they are about."""
        pairs = session.texts(f"""
            SELECT substr(relname, 10) || ' ' || oid FROM pg_class
            WHERE relnamespace = to_regnamespace('{self.schema}') AND relname ~ '^reverted_[0-9]+$'
        """)
        found = {int(root): int(oid) for root, oid in map(str.split, pairs)}
        return {steps.table.root: found[steps.table.root] for steps in plan if steps.table.root in found}

    def reverted_by(self, live: Session, steps: Steps) -> int | None:
        """Returns the transaction that has taken back all or some rows of a table that has notes."""
        found = live.texts(f"SELECT by_transaction {self._about(steps)} AND step = 0")
        return int(found[0]) if found else None

    def left_steps(self, steps: Steps) -> str:
        """Returns the query for the rows that an earlier run has left, before and after the mistake."""
        return (
            f"SELECT before AS was, after AS became, is_in_place, NULL::tid AS place {self._about(steps)} AND step > 0"
        )

    def note_revert(self, live: Session, plan: Sequence[Steps]) -> int:
        """Returns the id of the open transaction. Reverting that restores the notes, and a concurrent run fails on their key."""
        xid = int(live.run("SELECT pg_current_xact_id()::xid")[0])
        for steps in plan:
            head = f"'{self.position}', {steps.table.oid}"
            live.run(f"""
                DELETE {self._about(steps)} AND by_transaction = {steps.reverted_by or 0};
                INSERT INTO {self._notes(steps)} VALUES ({head}, 0, {xid});
                INSERT INTO {self._notes(steps)}
                  SELECT {head}, id, {xid}, was, became, is_in_place FROM {steps.name} WHERE conflict IS NOT NULL
            """)
        return xid

    def keep_conflicts(self, superuser: Session, live: Session, plan: Sequence[Steps]) -> None:
        """Replaces the conflicts that an earlier run has found in these tables."""
        if not self._has_conflicts(superuser):
            return
        superuser.run(
            "BEGIN; CREATE TEMP TABLE found (relation oid, reason text, was text, became text) ON COMMIT DROP"
        )
        found = (
            f"SELECT {it.table.oid}, conflict, was, became FROM {it.name} WHERE conflict IS NOT NULL" for it in plan
        )
        copy_rows(live, " UNION ALL ".join(found), superuser, "pg_temp.found")
        for table in (steps.table for steps in plan):
            name = literal(readable(table.name))
            superuser.run(f"""
                DELETE FROM {self.schema}.conflicts WHERE table_name = {name};
                INSERT INTO {self.schema}.conflicts SELECT {name}, reason, was, became,
                  pg_get_userbyid({literal(table.owner)}::regrole) FROM pg_temp.found WHERE relation = {table.oid}
            """)
        superuser.run("COMMIT")

    def _notes(self, steps: Steps) -> str:
        return f"{self.schema}.reverted_{steps.table.root}"

    def _about(self, steps: Steps) -> str:
        return f"FROM {self._notes(steps)} WHERE position = '{self.position}' AND relation = {steps.table.oid}"

    def _has_conflicts(self, superuser: Session) -> bool:
        table = f"{self.schema}.conflicts"
        if not superuser.holds(f"to_regclass('{table}') IS NOT NULL"):
            return False
        is_own = f"relowner = current_user::regrole AND obj_description(oid, 'pg_class') = '{_MARK}'"
        if not superuser.holds(f"SELECT {is_own} FROM pg_class WHERE oid = '{table}'::regclass"):
            raise CommandFailed(
                f"`revert` lists conflicts in {table}, but a table that it did not create has that name: rename that table"
            )
        return True


def _create(superuser: Session, table: str, columns: str) -> None:
    superuser.run(f"CREATE TABLE {table} ({columns}); COMMENT ON TABLE {table} IS '{_MARK}'")
    acl = f"(SELECT relacl FROM pg_class WHERE oid = '{table}'::regclass)"
    revoke_defaults(superuser, f"TABLE {table}", acl, "current_user::regrole")
