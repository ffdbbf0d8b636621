"""`recover --table`: copies a table with its partitions and children into a new schema. Read next: `finishing.py`.

The tables get their new names in the throw-away branch, so that `pg_dump` writes the right statements.
The copy of a hypertable is a plain table, until the printed statements move its rows into chunks.
"""

import re
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.undo.copying import DUMP_OPTIONS, EMPTY_PATH, UNCHANGED, command_line
from lakebase_operator.cli.verbs.undo.effect import Effect, explained
from lakebase_operator.cli.verbs.undo.finishing import read_finishing
from lakebase_operator.cli.verbs.undo.logins import as_owner, owners_session, read_owners, reserve_branch
from lakebase_operator.cli.verbs.undo.sessions import (
    PAST,
    copy_rows,
    open_schema,
    readable,
    revoke_defaults,
)
from lakebase_operator.cli.verbs.undo.tables import (
    Table,
    descendants,
    linked_tables,
    oid_array,
    read_foreign_keys,
    read_tables,
)
from lakebase_operator.postgres.psql import Database, Session, failure, literal
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed, names_text

_RESTRICT = re.compile(r"^\\restrict (\w+)$", re.MULTILINE)


@dataclass(frozen=True)
class _Key:
    """A foreign key from the tables to another one."""

    oid: int
    referenced: str
    removal: str
    definition: str


@dataclass(frozen=True)
class _Copy:
    """A table with its partitions and children, as the branch has them in the new schema."""

    tables: Sequence[Table]
    keys: Sequence[_Key]
    before_rows: str
    after_rows: str
    """Both are statements."""
    relations: Sequence[str]
    """The tables and their sequences."""


def recover_table(
    person: Person,
    effect: Effect,
    then: PrimaryShell,
    now: PrimaryShell,
    past: Session,
    live: Session,
    typed: str,
    schema: str,
    trusts_owners: bool,
) -> str:
    """Returns the name of the copy. past, live: the superuser's sessions. Raises: CommandFailed."""
    # Both would change the schema's privileges, and PostgreSQL would fail the second with an internal error.
    if not live.holds(f"pg_try_advisory_lock(hashtextextended('lakebase {schema}', 0))"):
        raise CommandFailed(
            f"another `recover` is copying a table into the schema {schema}: try again when it has finished"
        )
    reserve_branch(past)
    originals = _family(past, typed)
    original, owner = readable(originals[0].name), originals[0].owner
    owners = read_owners(past, _touched(past, originals), trusts_owners=trusts_owners)
    advice = (
        "If the error names something that the table needs, and that was dropped or changed since, restore that first. "
        "Otherwise, copy the whole database: run the command with --database NAME --trust-owners, and without --table."
    )
    with owners_session(then, person, past, owners) as source:
        with explained([PAST], f"read the definition of {original}", advice):
            finishing = read_finishing(past, live, originals, schema)
            past.run(f"CREATE SCHEMA {schema}; GRANT ALL ON SCHEMA {schema} TO {', '.join(owners)}")
            copy = _describe(then, past, source, originals, schema)
        name = readable(copy.tables[0].name)
        for table in copy.tables:
            if live.holds(f"to_regclass({literal(table.name)}) IS NOT NULL"):
                raise CommandFailed(
                    f"the copy would be named {readable(table.name)}, which already exists: drop or rename that table first"
                )
        # Beside a table that still exists, a copy with foreign keys would only keep rows of other tables from being deleted.
        is_gone = live.holds(f"to_regclass({literal(originals[0].name)}) IS NULL")
        keys = [it for it in copy.keys if is_gone and _belongs_to(live, it.referenced, owner)]
        _warn_of_publications(person, live, schema)
        person.progress(f"copying {original}")
        with owners_session(now, person, live, [owner], trusts_owners=trusts_owners) as destination:
            live.run("BEGIN")
            open_schema(live, schema, [owner])
            live.run(f"GRANT CREATE ON SCHEMA {schema} TO {destination.role} WITH GRANT OPTION; COMMIT")
            with explained([PAST, live.side], f"create {name}", advice):
                # The owner may create only within this transaction, so a killed command leaves it no right.
                destination.run(f"BEGIN; GRANT CREATE ON SCHEMA {schema} TO {owner}")
                rows = _create(source, destination, copy, owner)
                tried = {key.oid: _try_key(destination, owner, key) for key in keys}
            effect.text = f"{UNCHANGED} The commit was not confirmed: if {name} exists, it is the complete copy."
            destination.run(f"REVOKE CREATE ON SCHEMA {schema} FROM {owner} CASCADE; COMMIT")
            effect.text = f"{UNCHANGED} The copy {name} is complete."
    counted = f"{name} has the {rows:,} row{'s' * (rows != 1)} of {original}."
    person.tell(
        "\n".join([f"{counted} Its owner is {readable(owner)}, and it has no grants.", *finishing.lines(tried)])
    )
    return name


def _warn_of_publications(person: Person, live: Session, schema: str) -> None:
    """PostgreSQL cannot leave a table out of a publication FOR ALL TABLES. `_copy_table` keeps only the copied rows from it."""
    if names := live.texts("SELECT quote_ident(pubname) FROM pg_publication WHERE puballtables ORDER BY 1"):
        person.remark(
            f"These publications are FOR ALL TABLES: {names_text(list(map(readable, names)))}. The copied rows are not sent to "
            f"their subscribers. While the copy is in {schema}, do not write to it and do not refresh their subscriptions: "
            "either fails at a subscriber that lacks the table."
        )


def _touched(past: Session, tables: Sequence[Table]) -> set[int]:
    """Returns these tables, their parents, and those that detaching a partition reads."""
    oids = [table.oid for table in tables]
    family = f"ANY ({oid_array(oids)})"
    query = f"SELECT inhparent FROM pg_inherits WHERE inhrelid = {family} AND NOT inhparent = {family}"
    parents = list(map(int, past.texts(f"{query} UNION {_above(tables[0])}")))
    return {*oids, *parents, *linked_tables(read_foreign_keys(past, parents))}


def _above(table: Table) -> str:
    """Returns the query for the partitioned tables that have this one as a partition, at any level."""
    return f"SELECT relid::oid FROM pg_partition_ancestors({table.oid}) WHERE relid <> {table.oid}"


def _belongs_to(live: Session, table: str, owner: str) -> bool:
    """Adding a foreign key reads the other table, which would run the code of its owner with the rights of this one."""
    oid = f"to_regclass({literal(table)})"
    return live.holds(f"""
        SELECT bool_and(relowner = {literal(owner)}::regrole OR rolsuper) FROM pg_class c JOIN pg_roles r ON r.oid = relowner
        WHERE c.oid = {oid} OR c.oid IN (SELECT relid FROM pg_partition_tree({oid}))
    """)


def _describe(then: PrimaryShell, past: Session, source: Session, originals: Sequence[Table], schema: str) -> _Copy:
    """Sets the tables apart in the branch, and makes all their rows readable. past: the superuser's session."""
    keys = _set_apart(past, source, originals, schema)
    moved = read_tables(past)
    tables = [moved[table.oid] for table in originals]
    before_rows, after_rows = (_definitions(then, past.database, schema, it) for it in ("pre-data", "post-data"))
    of_kind = f"SELECT oid::regclass FROM pg_class WHERE relnamespace = '{schema}'::regnamespace AND relkind"
    relations = past.texts(f"{of_kind} IN ('r', 'p', 'S')")
    # The view pg_sequences hides the position of a sequence that was restarted and not used since.
    position = "SELECT format('SELECT setval(%L, %s, %L);', tableoid::regclass, last_value, is_called) FROM"
    positions = [past.texts(f"{position} {name}")[0] for name in past.texts(f"{of_kind} = 'S'")]
    source.run("".join(f"ALTER TABLE {table.name} NO FORCE ROW LEVEL SECURITY;" for table in tables))
    return _Copy(tables, keys, before_rows, "\n".join([after_rows, *positions]), relations)


def _create(source: Session, live: Session, copy: _Copy, owner: str) -> int:
    """Makes the copy in the open transaction. Returns the number of its rows."""
    as_owner(live, owner, copy.before_rows)
    rows = sum(_copy_table(source, live, table, owner) for table in copy.tables if table.kind == "r")
    as_owner(live, owner, copy.after_rows)
    for name in copy.relations:
        acl = f"(SELECT relacl FROM pg_class WHERE oid = {literal(name)}::regclass)"
        # Without the word TABLE or SEQUENCE, it takes both.
        revoke_defaults(live, name, acl, f"{literal(owner)}::regrole")
    return rows


def _family(past: Session, typed: str) -> list[Table]:
    """Returns the table, followed by its partitions and children. A hypertable stands for its chunks. Raises: CommandFailed."""
    tables = read_tables(past)
    with explained(
        [PAST], "look up the name in --table", 'Write it as in SQL, such as public.orders or "Order Lines".'
    ):
        found = past.texts(f"""
            SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, parse_ident({literal(typed)}) AS words
            WHERE words IN (ARRAY[relname::text], ARRAY[nspname::text, relname::text]) ORDER BY nspname
        """)
    named = [tables[int(oid)] for oid in found if int(oid) in tables]
    if not named:
        raise CommandFailed(
            f"there was no table {typed} at that moment: choose another moment, or specify its database with --database"
        )
    if len(named) > 1:
        names = ", ".join(readable(table.name) for table in named)
        raise CommandFailed(f"--table: several schemas had a table of that name: specify one of {names}")
    top = tables[named[0].root] if named[0].hypertable else named[0]
    below = [top.oid] if top.is_hypertable else list(map(int, past.texts(descendants(top.oid))))
    family = [top, *(tables[oid] for oid in below if oid != top.oid)]
    for table in family:
        if table.is_unlogged or table.kind not in ("r", "p"):
            raise CommandFailed(
                f"{readable(table.name)} is an unlogged table, a foreign table or a materialized view, so it cannot be recovered"
            )
    return family


def _set_apart(past: Session, source: Session, tables: Sequence[Table], schema: str) -> list[_Key]:
    """Moves the tables into the schema, and cuts their ties to others. Returns the foreign keys that it has removed."""
    family = f"ANY ({oid_array([table.oid for table in tables])})"
    # A partition cannot be detached while other rows refer to its rows through a table above it.
    references = past.texts(f"""
        SELECT format('ALTER TABLE %s DROP CONSTRAINT %I;', conrelid::regclass, conname)
        FROM pg_constraint WHERE conparentid = 0 AND confrelid IN ({_above(tables[0])})
    """)
    detachments = past.texts(f"""
        SELECT CASE WHEN relispartition THEN format('ALTER TABLE %s DETACH PARTITION %s;', inhparent::regclass, oid::regclass)
          ELSE format('ALTER TABLE %s NO INHERIT %s;', oid::regclass, inhparent::regclass) END
        FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE oid = {family} AND NOT inhparent = {family}
    """)
    moves = [f"ALTER TABLE {table.name} SET SCHEMA {schema};" for table in tables]
    # These statements evaluate the constant parts of a partition key.
    source.run("".join([*references, *detachments, *moves]))
    query = f"""
        SELECT oid::int8, confrelid::regclass::text AS referenced,
          format('ALTER TABLE %s DROP CONSTRAINT %I;', conrelid::regclass, conname) AS removal,
          format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname, pg_get_constraintdef(oid)) AS definition
        FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND conrelid = {family} AND NOT confrelid = {family}
    """
    keys = past.rows(_Key, query)
    removals = past.texts(f"""
        SELECT format('DROP TRIGGER %I ON %s;', tgname, tgrelid::regclass)
        FROM pg_trigger WHERE tgrelid = {family} AND NOT tgisinternal AND tgparentid = 0
        UNION ALL SELECT format('DROP RULE %I ON %s;', rulename, ev_class::regclass) FROM pg_rewrite WHERE ev_class = {family}
    """)
    statistics = past.texts(f"""
        SELECT format('DROP STATISTICS %s.%I;', stxnamespace::regnamespace, stxname)
        FROM pg_statistic_ext WHERE stxrelid = {family}
    """)
    source.run("".join([*(key.removal for key in keys), *removals]))
    past.run("".join(statistics))
    return keys


def _definitions(shell: PrimaryShell, database: Database, schema: str, section: str) -> str:
    """Returns SQL without commands for psql. It keeps the `search_path` of `as_owner`."""
    without = ("--no-owner", "--no-privileges", "--no-publications", "--no-security-labels")
    line = command_line(
        shell, "pg_dump", database, *DUMP_OPTIONS, *without, f"--section={section}", f"--table={schema}.*"
    )
    dump = subprocess.run(
        line,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        env=shell.environment,
        pass_fds=shell.descriptors,
        check=False,
    )
    if dump.returncode != 0:
        raise failure(database, dump.stderr)
    text = dump.stdout.decode().replace(EMPTY_PATH, "\n", 1)
    if key := _RESTRICT.search(text):
        return text.replace(key[0], "").replace(f"\\unrestrict {key[1]}", "")
    return text


def _copy_table(past: Session, live: Session, table: Table, owner: str) -> int:
    """Returns the number of rows. They arrive as text, because COPY refuses a table with row security."""
    live.run(f"CREATE TEMP TABLE images (image text); GRANT SELECT ON pg_temp.images TO {owner}")
    only = "ONLY" * (not table.is_hypertable)
    copy_rows(past, f"SELECT {table.image('t')} FROM {only} {table.name} t", live, "pg_temp.images")
    # In the copy, inherited columns may have another order.
    typed = ", ".join(f"{column.name} {column.type}" for column in table.columns)
    live.run(f"CREATE TYPE pg_temp.image AS ({typed}); GRANT USAGE ON TYPE pg_temp.image TO {owner}")
    stored = [column.name for column in table.columns if not column.is_generated]
    names = f"({', '.join(stored)}) OVERRIDING SYSTEM VALUE" if stored else ""
    rows = f"""
        SELECT {", ".join(f"(r).{name}" for name in stored)}
        FROM (SELECT image::pg_temp.image AS r FROM pg_temp.images OFFSET 0) AS parsed
    """
    query = f"WITH copied AS (INSERT INTO {table.name} {names} {rows} RETURNING 1) SELECT count(*) FROM copied"
    if live.holds("current_setting('wal_level') = 'logical'"):
        # Logical decoding sees neither the rows of an unlogged table nor the rewrite that makes them durable (`relrewrite` in
        # reorderbuffer.c). Decoded rows would stop every subscriber of a publication FOR ALL TABLES, since none has this table.
        query = f"ALTER TABLE ONLY {table.name} SET UNLOGGED; {query}; ALTER TABLE ONLY {table.name} SET LOGGED"
    count = int(as_owner(live, owner, query)[0])
    live.run("DROP TABLE pg_temp.images; DROP TYPE pg_temp.image")
    return count


def _try_key(live: Session, owner: str, key: _Key) -> str:
    """Adds a foreign key. Returns "", or the error if the other table lacks rows or columns, or the owner may not refer to it."""
    errors = "integrity_constraint_violation OR syntax_error_or_access_rule_violation OR invalid_schema_name"
    handler = f"EXCEPTION WHEN {errors} THEN GET STACKED DIAGNOSTICS detail = PG_EXCEPTION_DETAIL"
    body = f"""
        DECLARE detail text;
        BEGIN EXECUTE {literal(key.definition)}; RETURN ''; {handler}; RETURN rtrim(SQLERRM || '. ' || detail, '. '); END
    """
    live.run(f"CREATE FUNCTION pg_temp.attempt() RETURNS text LANGUAGE plpgsql AS {literal(body)}")
    live.run(f"GRANT EXECUTE ON FUNCTION pg_temp.attempt() TO {owner}")
    error = " ".join(as_owner(live, owner, "SELECT pg_temp.attempt()"))
    live.run("DROP FUNCTION pg_temp.attempt()")
    return error
