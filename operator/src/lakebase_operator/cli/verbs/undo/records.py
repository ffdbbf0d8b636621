"""What `revert --apply` keeps in the schema `recovered_N`: the conflicts, and notes on what it has taken back.

Both are materialized views. Their rows are as durable as a table's, but no publication has them and no slot decodes them.
They belong to the superuser. A note is committed just before its revert, and counts unless that transaction has aborted.

Earlier releases kept their notes in tables `reverted_OID`, which are still read. Those belong to the owner of the table that they
are about, so the superuser never reads them. Step 0 names the revert, and the other steps are the rows that it left.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.cli.verbs.undo.sessions import copy_rows, open_schema, readable, revoke_defaults
from lakebase_operator.cli.verbs.undo.steps import Steps, linear_joins, numbered
from lakebase_operator.cli.verbs.undo.tables import oid_array
from lakebase_operator.platform.history.servers import End, written
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

_MARK = "Made by lakebase revert."
_XIDS = 1 << 32
_COLUMNS = {
    "conflicting_rows": "table_name text, reason text, before text, after text, owner name",
    # The places are those of the rows that the revert has left, in the branches before and after the mistake.
    "reverts": "commit_lsn text, relation oid, by_transaction int8, writers int8[], left_before tid[], left_after tid[]",
}
# Any REFRESH but that of `Records._replace` keeps the rows.
_KEPT_ROWS = """
CREATE FUNCTION {schema}.kept_rows(view_name text) RETURNS SETOF record LANGUAGE plpgsql AS $$ BEGIN
  RETURN QUERY EXECUTE
    format('TABLE %s', coalesce(to_regclass('pg_temp.lakebase_' || view_name), to_regclass('{schema}.' || view_name)));
END $$;
REVOKE ALL ON FUNCTION {schema}.kept_rows(text) FROM PUBLIC
"""
_IN_SCHEMAS = """
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE nspname ~ '^recovered_[0-9]+$' AND nspowner = current_user::regrole
"""
_IS_OWN = f"relowner = current_user::regrole AND obj_description(c.oid, 'pg_class') = '{_MARK}'"


@dataclass(frozen=True)
class Note:
    """Says that a revert has taken back all or some of a transaction's rows in one table."""

    transaction: int
    commit_lsn: str
    """Tells the transaction from another with the same ID."""
    relation: int
    by_transaction: int
    writers: tuple[int, ...]
    """The IDs in the `xmin` of the rows that the revert has written."""
    is_complete: bool
    old_table: str
    """The table in which an earlier release has kept the note; otherwise empty."""


@dataclass(frozen=True)
class Records:
    """The records on one mistake."""

    superuser: Session
    schema: str
    """A plain name."""
    end: End | None = None
    """The mistake's commit. Only a transaction gets notes."""

    @property
    def transaction(self) -> int | None:
        """The mistake's ID."""
        return self.end.xid if self.end else None

    def claim(self) -> None:
        """Keeps other commands from these records until the session ends. Raises: CommandFailed."""
        if not self.superuser.holds(f"pg_try_advisory_lock(hashtextextended('lakebase {self.schema}', 0))"):
            subject = f"transaction {self.end.xid}" if self.end else f"the schema {self.schema}"
            raise CommandFailed(
                f"another `revert` or `recover` is working on {subject}: try again when it has finished"
            )

    def keep_rest(self, live: Session, note: Note) -> None:
        """Removes from `olds` and `news` the rows that an earlier run has taken back. Raises: CommandFailed."""
        about = f"relation = {note.relation} AND by_transaction % {_XIDS} = {note.by_transaction}"
        live.run("CREATE TEMP TABLE IF NOT EXISTS rest (at tid)")
        for images, column in (("pg_temp.olds", "before"), ("pg_temp.news", "after")):
            with linear_joins(live):
                live.run("TRUNCATE pg_temp.rest")
                if note.old_table:
                    rows = f"FROM {note.old_table} WHERE {about} AND {column} IS NOT NULL"
                    left = f'(SELECT {column} COLLATE "C" AS image {rows})'
                    pairs = f"{numbered(images)} a JOIN {numbered(left)} b USING (image, copy)"
                    live.run(f"INSERT INTO pg_temp.rest SELECT at FROM {pairs}")
                    if not live.holds(f"(SELECT count(*) FROM pg_temp.rest) = (SELECT count(*) FROM {left})"):
                        raise CommandFailed(
                            f"the rows that transaction {note.by_transaction} skipped have another text now, "
                            f"as after the renaming of an enum label: correct them by hand, from the table {note.old_table}"
                        )
                else:
                    left = f"SELECT unnest(left_{column}) FROM {self.schema}.reverts WHERE {about}"
                    copy_rows(self.superuser, left, live, "pg_temp.rest")
                live.run(f"DELETE FROM {images} i WHERE NOT EXISTS (SELECT FROM pg_temp.rest WHERE at = i.at)")

    def prepare(self, plan: Sequence[Steps]) -> None:
        """Creates the views, unless they exist. They take over an earlier release's conflicts. Raises: CommandFailed."""
        superuser, schema, owners = self.superuser, self.schema, sorted({steps.table.owner for steps in plan})
        superuser.run("BEGIN")
        open_schema(superuser, schema, owners)
        kinds = {name: self._kind(name) for name in ("conflicts", *_COLUMNS)}
        if not any(kinds[name] for name in _COLUMNS):
            superuser.run(f"DROP FUNCTION IF EXISTS {schema}.kept_rows(text); {_KEPT_ROWS.format(schema=schema)}")
        for name, columns in _COLUMNS.items():
            superuser.run(f"CREATE TEMP TABLE IF NOT EXISTS lakebase_{name} ({columns})")
            if not kinds[name]:
                self._create(
                    "MATERIALIZED VIEW", name, f"AS SELECT * FROM {schema}.kept_rows('{name}'::text) AS ({columns})"
                )
            elif not superuser.holds(f"SELECT relispopulated FROM pg_class WHERE oid = '{schema}.{name}'::regclass"):
                self._replace(name)
        if kinds["conflicts"] == "r":
            owners += superuser.texts(f"""
                SELECT grantee::regrole FROM pg_class, aclexplode(relacl)
                WHERE oid = '{schema}.conflicts'::regclass AND grantee <> 0
            """)
            superuser.run(
                f"INSERT INTO pg_temp.lakebase_conflicting_rows TABLE {schema}.conflicts; DROP TABLE {schema}.conflicts"
            )
            self._replace("conflicting_rows")
        if kinds["conflicts"] != "v":
            own_rows = f"SELECT * FROM {schema}.conflicting_rows WHERE pg_has_role(owner, 'USAGE')"
            self._create("VIEW", "conflicts", f"WITH (security_barrier) AS {own_rows}")
        superuser.run(f"GRANT SELECT ON {schema}.conflicts TO {', '.join(owners)}; COMMIT")

    def note_revert(self, live: Session, xid: int, writers: Mapping[Steps, Sequence[int]]) -> None:
        """Commits the notes on the open transaction of `live`. xid: with its epoch. writers: its subtransactions by table."""
        if self.end is None:
            return
        self.superuser.run(f"BEGIN; INSERT INTO pg_temp.lakebase_reverts TABLE {self.schema}.reverts")
        for steps, ids in writers.items():
            left = (
                f"ARRAY(SELECT {at} FROM {steps.name} WHERE conflict IS NOT NULL AND {at} IS NOT NULL)"
                for at in ("was_at", "became_at")
            )
            note = f"'{written(self.end.lsn)}', {steps.table.oid}, {xid}, '{{{','.join(map(str, ids))}}}', {', '.join(left)}"
            copy_rows(live, f"SELECT {note}", self.superuser, "pg_temp.lakebase_reverts")
        self._replace("reverts")
        self.superuser.run("COMMIT")

    def keep_conflicts(self, live: Session, plan: Sequence[Steps]) -> None:
        """Replaces the conflicts that an earlier run has found in these tables."""
        names = [literal(readable(steps.table.known_as)) for steps in plan]
        self.superuser.run(f"""
            BEGIN; CREATE TEMP TABLE found (relation oid, reason text, was text, became text) ON COMMIT DROP;
            INSERT INTO pg_temp.lakebase_conflicting_rows
              SELECT * FROM {self.schema}.conflicting_rows WHERE table_name NOT IN ({", ".join(names)})
        """)
        found = (
            f"SELECT {it.table.oid}, conflict, {it.was}, {it.became} FROM {it.name} s WHERE conflict IS NOT NULL"
            for it in plan
        )
        copy_rows(live, " UNION ALL ".join(found), self.superuser, "pg_temp.found")
        for name, table in zip(names, (steps.table for steps in plan), strict=True):
            self.superuser.run(f"""
                INSERT INTO pg_temp.lakebase_conflicting_rows SELECT {name}, reason, was, became,
                  pg_get_userbyid({literal(table.owner)}::regrole) FROM pg_temp.found WHERE relation = {table.oid}
            """)
        self._replace("conflicting_rows")
        self.superuser.run("COMMIT")

    def _replace(self, name: str) -> None:
        """Moves the rows of a temporary table into its materialized view."""
        self.superuser.run(f"REFRESH MATERIALIZED VIEW {self.schema}.{name}; TRUNCATE pg_temp.lakebase_{name}")

    def _create(self, kind: str, name: str, definition: str) -> None:
        view = f"{self.schema}.{name}"
        self.superuser.run(f"CREATE {kind} {view} {definition}; COMMENT ON {kind} {view} IS '{_MARK}'")
        acl = f"(SELECT relacl FROM pg_class WHERE oid = '{view}'::regclass)"
        revoke_defaults(self.superuser, f"TABLE {view}", acl, "current_user::regrole")

    def _kind(self, name: str) -> str:
        """Returns a record's `relkind`; nothing if it does not exist. Raises: CommandFailed if `revert` has not made it."""
        relation = f"{self.schema}.{name}"
        found = f"FROM pg_class c WHERE oid = to_regclass('{relation}')"
        if self.superuser.holds(f"EXISTS (SELECT {found} AND ({_IS_OWN}) IS NOT TRUE)"):
            raise CommandFailed(
                f"`revert` keeps its records in {relation}, but a table that it did not create has that name: rename that table"
            )
        return "".join(self.superuser.run(f"SELECT relkind {found}"))


def find_old_tables(superuser: Session, plan: Sequence[Steps]) -> dict[int, str]:
    """Returns the names of the tables in which earlier releases have kept notes on these tables, by their OIDs."""
    names = ", ".join(f"'reverted_{oid}'" for steps in plan for oid in (steps.table.root, steps.table.oid))
    found = superuser.run(
        f"SELECT c.oid, nspname || '.' || relname {_IN_SCHEMAS} AND relkind = 'r' AND relname IN ({names})"
    )
    return {int(oid): name for oid, name in (line.split("|") for line in found)}


def read_notes(
    superuser: Session, live: Session, plan: Sequence[Steps], old_tables: Collection[str], claimed: Collection[str]
) -> list[Note]:
    """Returns the notes of all committed reverts on these tables, the oldest first. Raises: CommandFailed.

    claimed: the schemas of the transactions that go back.
    """
    about, notes = f"relation = ANY ({oid_array([steps.table.oid for steps in plan])})", list[Note]()
    for table in sorted(old_tables):
        query = f"""
            SELECT {table.partition(".")[0].removeprefix("recovered_")} AS transaction, position AS commit_lsn,
              relation::int8, by_transaction, ARRAY[by_transaction] AS writers, count(*) = 1 AS is_complete,
              '{table}' AS old_table
            FROM {table} WHERE {about} GROUP BY position, relation, by_transaction
        """
        notes += live.rows(Note, query)
    views = f"SELECT nspname {_IN_SCHEMAS} AND relname = 'reverts' AND relkind = 'm' AND relispopulated AND {_IS_OWN}"
    # The status of a very old transaction is null.
    status = "pg_xact_status(by_transaction::text::xid8)"
    for schema in superuser.texts(views):
        rows = f"FROM {schema}.reverts WHERE {about}"
        if schema in claimed and superuser.holds(f"EXISTS (SELECT {rows} AND {status} = 'in progress')"):
            raise CommandFailed("another `revert` of this transaction is committing: run the command again")
        query = f"""
            SELECT {schema.removeprefix("recovered_")} AS transaction, commit_lsn, relation::int8,
              by_transaction % {_XIDS} AS by_transaction, writers,
              left_before || left_after = '{{}}' AS is_complete, '' AS old_table
            {rows} AND {status} IS DISTINCT FROM 'aborted' ORDER BY reverts.by_transaction
        """
        notes += superuser.rows(Note, query)
    return notes


def latest_note(notes: Sequence[Note], transaction: int, relation: int, lsn: int | None = None) -> Note | None:
    """Returns the last note on a transaction and a table whose revert has not been reverted in turn, completely.

    lsn: the position of the transaction's commit, if that is known.
    """
    for note in reversed(notes):
        if (note.transaction, note.relation) == (transaction, relation) and lsn in (None, parse_lsn(note.commit_lsn)):
            later = [it for it in notes if parse_lsn(it.commit_lsn) > parse_lsn(note.commit_lsn)]
            undoing = latest_note(later, note.by_transaction, relation)
            if undoing is None or not undoing.is_complete:
                return note
    return None
