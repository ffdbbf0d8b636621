"""`recover`: copies a table or a database as it was, under a new name. It overwrites nothing.

The thing gets its new name in the throw-away branch, so that `pg_dump` writes the right statements and none is edited.
"""

import re
import secrets
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import PrimaryShell, Target
from lakebase_operator.cli.verbs.migrate.psql import (
    Database,
    Session,
    connection_string,
    failure,
    identifier,
    literal,
)
from lakebase_operator.cli.verbs.undo.past import past_branches, typed_moment
from lakebase_operator.cli.verbs.undo.sessions import (
    PAST,
    application_database,
    as_owner,
    connect,
    copy_rows,
    open_schema,
    readable,
    revoke_defaults,
    superuser_at,
)
from lakebase_operator.cli.verbs.undo.tables import Table, oid_array, read_tables
from lakebase_operator.platform.user_messages import CommandFailed

_NAME_BYTES = 63
_DUMP = ("--no-password", "--encoding=UTF8", "--no-subscriptions", "--lock-wait-timeout=30000")
_RESTRICT = re.compile(r"^\\restrict (\w+)$", re.MULTILINE)


@dataclass(frozen=True)
class _Part:
    """A foreign key, a trigger or a rule, by which a copy would act on the tables in use."""

    removal: str
    definition: str
    is_foreign_key: bool


def recover(
    target: Target,
    person: Person,
    *,
    table: str | None,
    database: str | None,
    at: str | None,
    before: int | None,
    timeout: float,
) -> str:
    """Returns the name of the copy, after printing it. With a table, the database is where that is. Raises: CommandFailed."""
    if at is None and before is None:
        raise CommandFailed("name the moment: --before TRANSACTION or --at MOMENT")
    moment = typed_moment(target, person, at, before)
    label = re.sub("[^0-9a-z]+", "_", re.sub("[-:]", "", (moment or f"{person.now():%Y%m%dt%H%M%Sz}").lower()))
    name = f"recovered_{label if before is None else before}"
    database = database or application_database(target)
    with (
        past_branches(target, person, [moment], timeout) as (branch,),
        branch.primary_shell() as then,
        target.primary_shell() as now,
    ):
        if table is None:
            return _recover_database(person, then, now, target.name, database, name)
        with connect(then, database, PAST) as past, connect(now, database, target.name) as live:
            return _recover_table(person, then, past, live, table, name)


def _recover_table(person: Person, then: PrimaryShell, past: Session, live: Session, typed: str, schema: str) -> str:
    originals = _family(past, typed)
    oids, owner = [table.oid for table in originals], originals[0].owner
    parts = _set_apart(past, originals, schema)
    moved = read_tables(past)
    tables, copy = [moved[oid] for oid in oids], readable(moved[oids[0]].name)
    if live.holds(f"to_regclass({literal(tables[0].name)}) IS NOT NULL"):
        raise CommandFailed(f"{copy} exists already, and is left as it is: drop or rename it first")
    is_gone = live.holds(f"to_regclass({literal(originals[0].name)}) IS NULL")
    person.progress(f"copying {readable(originals[0].name)}")
    live.run("BEGIN")
    open_schema(live, schema, [owner])
    live.run(f"GRANT CREATE ON SCHEMA {schema} TO {owner}")
    as_owner(live, owner, _definitions(then, past.database, schema, "pre-data"))
    rows = sum(_copy_table(past, live, table, owner) for table in tables if table.kind == "r")
    as_owner(live, owner, _definitions(then, past.database, schema, "post-data"))
    positions = past.texts(f"""
        SELECT format('SELECT setval(%L, %s);', format('%I.%I', schemaname, sequencename), last_value)
        FROM pg_sequences WHERE schemaname = '{schema}' AND last_value IS NOT NULL
    """)
    live.run("".join(positions) + f"REVOKE CREATE ON SCHEMA {schema} FROM {owner}")
    for table in tables:
        acl = f"(SELECT relacl FROM pg_class WHERE oid = {literal(table.name)}::regclass)"
        revoke_defaults(live, f"TABLE {table.name}", acl, f"{literal(owner)}::regrole")
    # Beside a table that still exists, a copy with foreign keys would only keep rows of other tables from being deleted.
    left_out = [it for it in parts if not (is_gone and it.is_foreign_key and _succeeds(live, owner, it.definition))]
    live.run("COMMIT")
    person.tell(
        f"{copy} has the {rows:,} row{'s' * (rows != 1)} of {readable(originals[0].name)}, for {readable(owner)} alone."
    )
    if left_out:
        person.tell("\n  ".join(["Left out, and yours to add:", *(f"{readable(it.definition)};" for it in left_out)]))
    return copy


def _family(past: Session, typed: str) -> list[Table]:
    """Returns the table, followed by its partitions and children. Raises: CommandFailed."""
    tables = read_tables(past)
    found = past.texts(f"""
        SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, parse_ident({literal(typed)}) AS words
        WHERE words IN (ARRAY[relname::text], ARRAY[nspname::text, relname::text]) ORDER BY nspname
    """)
    named = [tables[int(oid)] for oid in found if int(oid) in tables]
    if not named:
        raise CommandFailed(f"there was no table {typed} at that moment: --database names another database")
    if len(named) > 1:
        raise CommandFailed(f"--table: write one of {', '.join(readable(table.name) for table in named)}")
    below = past.texts(f"""
        WITH RECURSIVE family (oid) AS (
          SELECT {named[0].oid}::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = oid
        ) SELECT oid FROM family WHERE oid <> {named[0].oid}
    """)
    family = [named[0], *(tables[int(oid)] for oid in below)]
    for table in family:
        if table.is_unlogged or table.kind not in ("r", "p"):
            raise CommandFailed(f"{readable(table.name)} is unlogged, foreign or a view, so it cannot be recovered")
    return family


def _set_apart(past: Session, tables: Sequence[Table], schema: str) -> list[_Part]:
    """Moves the tables into the schema, and cuts their ties to others. Returns what it has removed from them."""
    family = f"ANY ({oid_array([table.oid for table in tables])})"
    detachments = past.texts(f"""
        SELECT CASE WHEN relispartition THEN format('ALTER TABLE %s DETACH PARTITION %s;', inhparent::regclass, oid::regclass)
          ELSE format('ALTER TABLE %s NO INHERIT %s;', oid::regclass, inhparent::regclass) END
        FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE oid = {family} AND NOT inhparent = {family}
    """)
    moves = [f"ALTER TABLE {table.name} SET SCHEMA {schema};" for table in tables]
    past.run("".join([f"CREATE SCHEMA {schema};", *detachments, *moves]))
    query = f"""
        SELECT format('ALTER TABLE %s DROP CONSTRAINT %I;', conrelid::regclass, conname) AS removal, true AS is_foreign_key,
          format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname, pg_get_constraintdef(oid)) AS definition
        FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND conrelid = {family} AND NOT confrelid = {family}
        UNION ALL SELECT format('DROP TRIGGER %I ON %s;', tgname, tgrelid::regclass), false, pg_get_triggerdef(oid)
        FROM pg_trigger WHERE tgrelid = {family} AND NOT tgisinternal AND tgparentid = 0
        UNION ALL SELECT format('DROP RULE %I ON %s;', rulename, ev_class::regclass), false, rtrim(pg_get_ruledef(oid), ';')
        FROM pg_rewrite WHERE ev_class = {family}
    """
    parts = past.rows(_Part, query)
    statistics = past.texts(f"""
        SELECT format('DROP STATISTICS %s.%I;', stxnamespace::regnamespace, stxname)
        FROM pg_statistic_ext WHERE stxrelid = {family}
    """)
    past.run("".join([*(part.removal for part in parts), *statistics]))
    return parts


def _definitions(shell: PrimaryShell, database: Database, schema: str, section: str) -> str:
    """Returns SQL without commands for psql."""
    without = ("--no-owner", "--no-privileges", "--no-publications", "--no-security-labels")
    line = _program(shell, "pg_dump", database, *_DUMP, *without, f"--section={section}", f"--table={schema}.*")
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
    text = dump.stdout.decode()
    if key := _RESTRICT.search(text):
        return text.replace(key[0], "").replace(f"\\unrestrict {key[1]}", "")
    return text


def _copy_table(past: Session, live: Session, table: Table, owner: str) -> int:
    """Returns the number of rows. They arrive as text, because the superuser's COPY would run the owner's checks."""
    live.run(f"CREATE TEMP TABLE images (image text); GRANT SELECT ON pg_temp.images TO {owner}")
    copy_rows(past, f"SELECT {table.image('t')} FROM ONLY {table.name} t", live, "pg_temp.images")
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
    count = as_owner(live, owner, query, counts=True)
    live.run("DROP TABLE pg_temp.images; DROP TYPE pg_temp.image")
    return count


def _succeeds(live: Session, owner: str, statement: str) -> bool:
    """Adds a foreign key, unless the other table or rows of it are gone, or the owner may not refer to it."""
    errors = "integrity_constraint_violation OR syntax_error_or_access_rule_violation OR invalid_schema_name"
    body = f"BEGIN EXECUTE {literal(statement)}; RETURN 1; EXCEPTION WHEN {errors} THEN RETURN 0; END"
    live.run(f"CREATE FUNCTION pg_temp.attempt() RETURNS int LANGUAGE plpgsql AS {literal(body)}")
    live.run(f"GRANT EXECUTE ON FUNCTION pg_temp.attempt() TO {owner}")
    has_succeeded = as_owner(live, owner, "SELECT pg_temp.attempt()", counts=True)
    live.run("DROP FUNCTION pg_temp.attempt()")
    return bool(has_succeeded)


def _recover_database(
    person: Person, then: PrimaryShell, now: PrimaryShell, side: str, database: str, suffix: str
) -> str:
    """The copy gets its name when it is complete, so that a part is never taken for the whole."""
    name = f"{database.encode()[: _NAME_BYTES - len(suffix) - 1].decode(errors='ignore')}_{suffix}"
    unfinished, entrance = (
        f"incomplete_recovery_{secrets.token_hex(4)}",
        "postgres" if database == "template1" else "template1",
    )
    with connect(then, entrance, PAST) as past, connect(now, entrance, side) as live:
        if not past.holds(f"EXISTS (SELECT FROM pg_database WHERE datname = {literal(database)})"):
            raise CommandFailed(f"there was no database {database} at that moment")
        if live.holds(f"EXISTS (SELECT FROM pg_database WHERE datname = {literal(name)})"):
            raise CommandFailed(f"the database {name} exists already, and is left as it is: drop or rename it first")
        past.run(f"""
            ALTER DATABASE {identifier(database)} ALLOW_CONNECTIONS false;
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = {literal(database)};
            ALTER DATABASE {identifier(database)} RENAME TO {unfinished};
            ALTER DATABASE {unfinished} ALLOW_CONNECTIONS true IS_TEMPLATE false
        """)
        person.progress(f"copying the database {database}")
        try:
            _pipe_dump(then, superuser_at(then, unfinished, PAST), now, live.database)
        except BaseException:
            live.run(f"DROP DATABASE IF EXISTS {unfinished} WITH (FORCE)")
            raise
        live.run(f"""
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{unfinished}';
            ALTER DATABASE {unfinished} RENAME TO {identifier(name)}
        """)
    person.tell(f"The database {name} is a copy of {database} as it was, with the same owners and privileges.")
    return name


def _pipe_dump(then: PrimaryShell, source: Database, now: PrimaryShell, destination: Database) -> None:
    # pg_cron can be in only one database of a server.
    dumping = _program(then, "pg_dump", source, *_DUMP, "--create", "--exclude-extension=pg_cron")
    loading = _program(now, "psql", destination, "--no-psqlrc", "--no-password", "--quiet", "--set=ON_ERROR_STOP=1")
    with tempfile.TemporaryFile() as errors:
        with subprocess.Popen(
            dumping,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            env=then.environment,
            pass_fds=then.descriptors,
        ) as dump:
            load = subprocess.run(
                loading,
                stdin=dump.stdout,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                env=now.environment,
                pass_fds=now.descriptors,
                check=False,
            )
        if load.returncode != 0:
            raise failure(destination, load.stderr)
        if dump.returncode != 0:
            errors.seek(0)
            raise failure(source, errors.read())


def _program(shell: PrimaryShell, program: str, database: Database, *arguments: str) -> list[str]:
    return [*shell.prefix, f"{shell.bin_dir}/{program}", *arguments, f"--dbname={connection_string(database)}"]
