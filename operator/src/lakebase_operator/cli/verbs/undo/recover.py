"""`recover`: copies a table or a database as it was, under a new name. It overwrites nothing.

The thing gets its new name in the throw-away branch, so that `pg_dump` writes the right statements.
"""

import re
import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import IO

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.undo.effect import Effect
from lakebase_operator.cli.verbs.undo.logins import as_owner, owners_session, read_owners, reserve_branch
from lakebase_operator.cli.verbs.undo.past import past_branches, typed_moment
from lakebase_operator.cli.verbs.undo.sessions import (
    PAST,
    application_database,
    connect,
    copy_rows,
    open_schema,
    readable,
    revoke_defaults,
)
from lakebase_operator.cli.verbs.undo.tables import Table, linked_tables, oid_array, read_foreign_keys, read_tables
from lakebase_operator.postgres.psql import (
    Database,
    Session,
    connection_string,
    failure,
    identifier,
    literal,
    superuser_at,
)
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

_UNCHANGED = "No existing data was changed."
_NAME_BYTES = 63
_HEAD_LINES_MAX = 100
"""A dump that has not created its database by then is not loaded."""
_DUMP = ("--no-password", "--encoding=UTF8", "--no-subscriptions", "--lock-wait-timeout=30000")
_RESTRICT = re.compile(r"^\\restrict (\w+)$", re.MULTILINE)


@dataclass(frozen=True)
class _Part:
    """A foreign key, a trigger or a rule, by which a copy would act on the tables in use."""

    removal: str
    definition: str
    referenced: str | None
    """The other table of a foreign key."""


@dataclass(frozen=True)
class _Copy:
    """A table with its partitions and children, as the branch has them in the new schema."""

    tables: Sequence[Table]
    parts: Sequence[_Part]
    before_rows: str
    after_rows: str
    """Both are statements."""
    relations: Sequence[str]
    """The tables and their sequences."""


def recover(
    target: Target,
    person: Person,
    *,
    table: str | None,
    database: str | None,
    at: str | None,
    before: int | None,
    trusts_owners: bool,
    timeout: float,
) -> str:
    """Returns the name of the copy, after printing it. With a table, the database is where that is. Raises: CommandFailed."""
    with Effect(f"{_UNCHANGED} No copy was made.") as effect:
        if at is None and before is None:
            raise CommandFailed("specify the moment to copy from, with --before TRANSACTION or --at MOMENT")
        if table is None and not trusts_owners:
            raise CommandFailed(
                "a whole database is restored from a dump by the superuser, so functions in its constraints and indexes "
                "run with superuser privileges. If you trust the roles that own its objects, add --trust-owners. "
                "Otherwise, copy single tables with --table."
            )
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
                return _recover_database(person, effect, then, now, target.name, database, name)
            with connect(then, database, PAST) as past, connect(now, database, target.name) as live:
                return _recover_table(person, effect, then, now, past, live, table, name, trusts_owners)


def _recover_table(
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
    """past, live: the superuser's sessions."""
    # Both would change the schema's privileges, and PostgreSQL would fail the second with an internal error.
    if not live.holds(f"pg_try_advisory_lock(hashtextextended('lakebase {schema}', 0))"):
        raise CommandFailed(
            f"another `recover` is copying a table into the schema {schema}: try again when it has finished"
        )
    reserve_branch(past)
    originals = _family(past, typed)
    original, owner = readable(originals[0].name), originals[0].owner
    owners = read_owners(past, _touched(past, originals), trusts_owners=trusts_owners)
    with owners_session(then, person, past, owners) as source:
        past.run(f"CREATE SCHEMA {schema}; GRANT ALL ON SCHEMA {schema} TO {', '.join(owners)}")
        copy = _describe(then, past, source, originals, schema)
        name = readable(copy.tables[0].name)
        if live.holds(f"to_regclass({literal(copy.tables[0].name)}) IS NOT NULL"):
            raise CommandFailed(
                f"the copy would be named {name}, which already exists: drop or rename that table first"
            )
        # Beside a table that still exists, a copy with foreign keys would only keep rows of other tables from being deleted.
        is_gone = live.holds(f"to_regclass({literal(originals[0].name)}) IS NULL")
        keys = [it for it in copy.parts if is_gone and it.referenced and _belongs_to(live, it.referenced, owner)]
        person.progress(f"copying {original}")
        with owners_session(now, person, live, [owner]) as destination:
            live.run("BEGIN")
            open_schema(live, schema, [owner])
            live.run(f"GRANT CREATE ON SCHEMA {schema} TO {destination.role} WITH GRANT OPTION; COMMIT")
            # The owner may create only within this transaction, so a killed command leaves it no right.
            destination.run(f"BEGIN; GRANT CREATE ON SCHEMA {schema} TO {owner}")
            rows, added = _create(source, destination, copy, owner, keys)
            effect.text = f"{_UNCHANGED} The commit was not confirmed: if {name} exists, it is the complete copy."
            destination.run(f"REVOKE CREATE ON SCHEMA {schema} FROM {owner} CASCADE; COMMIT")
            effect.text = f"{_UNCHANGED} The copy {name} is complete."
    person.tell(
        f"{name} has the {rows:,} row{'s' * (rows != 1)} of {original}. Its owner is {readable(owner)}, and it has no grants."
    )
    if left_out := [it for it in copy.parts if it not in added]:
        heading = "These foreign keys, triggers or rules were not copied. To add them, run:"
        person.tell("\n  ".join([heading, *(f"{readable(it.definition)};" for it in left_out)]))
    return name


def _touched(past: Session, tables: Sequence[Table]) -> set[int]:
    """Returns these tables, their parents, and those that detaching a partition reads."""
    oids = [table.oid for table in tables]
    family = f"ANY ({oid_array(oids)})"
    query = f"SELECT inhparent FROM pg_inherits WHERE inhrelid = {family} AND NOT inhparent = {family}"
    parents = list(map(int, past.texts(query)))
    return {*oids, *parents, *linked_tables(read_foreign_keys(past, parents))}


def _belongs_to(live: Session, table: str, owner: str) -> bool:
    """Adding a foreign key reads the other table, which would run the code of its owner with the rights of this one."""
    oid = f"to_regclass({literal(table)})"
    return live.holds(f"""
        SELECT bool_and(relowner = {literal(owner)}::regrole OR rolsuper) FROM pg_class c JOIN pg_roles r ON r.oid = relowner
        WHERE c.oid = {oid} OR c.oid IN (SELECT relid FROM pg_partition_tree({oid}))
    """)


def _describe(then: PrimaryShell, past: Session, source: Session, originals: Sequence[Table], schema: str) -> _Copy:
    """Sets the tables apart in the branch, and makes all their rows readable. past: the superuser's session."""
    parts = _set_apart(past, source, originals, schema)
    moved = read_tables(past)
    tables = [moved[table.oid] for table in originals]
    before_rows, after_rows = (_definitions(then, past.database, schema, it) for it in ("pre-data", "post-data"))
    positions = past.texts(f"""
        SELECT format('SELECT setval(%L, %s);', format('%I.%I', schemaname, sequencename), last_value)
        FROM pg_sequences WHERE schemaname = '{schema}' AND last_value IS NOT NULL
    """)
    relations = past.texts(
        f"SELECT oid::regclass FROM pg_class WHERE relnamespace = '{schema}'::regnamespace AND relkind IN ('r', 'p', 'S')"
    )
    source.run("".join(f"ALTER TABLE {table.name} NO FORCE ROW LEVEL SECURITY;" for table in tables))
    return _Copy(tables, parts, before_rows, "\n".join([after_rows, *positions]), relations)


def _create(source: Session, live: Session, copy: _Copy, owner: str, keys: Sequence[_Part]) -> tuple[int, list[_Part]]:
    """Makes the copy in the open transaction. Returns the number of its rows, and those of the foreign keys that it has got."""
    as_owner(live, owner, copy.before_rows)
    rows = sum(_copy_table(source, live, table, owner) for table in copy.tables if table.kind == "r")
    as_owner(live, owner, copy.after_rows)
    for name in copy.relations:
        acl = f"(SELECT relacl FROM pg_class WHERE oid = {literal(name)}::regclass)"
        # Without the word TABLE or SEQUENCE, it takes both.
        revoke_defaults(live, name, acl, f"{literal(owner)}::regrole")
    return rows, [key for key in keys if _succeeds(live, owner, key.definition)]


def _family(past: Session, typed: str) -> list[Table]:
    """Returns the table, followed by its partitions and children. Raises: CommandFailed."""
    tables = read_tables(past)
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
    below = past.texts(f"""
        WITH RECURSIVE family (oid) AS (
          SELECT {named[0].oid}::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = oid
        ) SELECT oid FROM family WHERE oid <> {named[0].oid}
    """)
    family = [named[0], *(tables[int(oid)] for oid in below)]
    for table in family:
        if table.is_unlogged or table.kind not in ("r", "p"):
            raise CommandFailed(
                f"{readable(table.name)} is an unlogged table, a foreign table or a materialized view, so it cannot be recovered"
            )
    return family


def _set_apart(past: Session, source: Session, tables: Sequence[Table], schema: str) -> list[_Part]:
    """Moves the tables into the schema, and cuts their ties to others. Returns what it has removed from them."""
    family = f"ANY ({oid_array([table.oid for table in tables])})"
    detachments = past.texts(f"""
        SELECT CASE WHEN relispartition THEN format('ALTER TABLE %s DETACH PARTITION %s;', inhparent::regclass, oid::regclass)
          ELSE format('ALTER TABLE %s NO INHERIT %s;', oid::regclass, inhparent::regclass) END
        FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE oid = {family} AND NOT inhparent = {family}
    """)
    moves = [f"ALTER TABLE {table.name} SET SCHEMA {schema};" for table in tables]
    # These statements evaluate the constant parts of a partition key.
    source.run("".join([*detachments, *moves]))
    query = f"""
        SELECT format('ALTER TABLE %s DROP CONSTRAINT %I;', conrelid::regclass, conname) AS removal,
          confrelid::regclass::text AS referenced,
          format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname, pg_get_constraintdef(oid)) AS definition
        FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND conrelid = {family} AND NOT confrelid = {family}
        UNION ALL SELECT format('DROP TRIGGER %I ON %s;', tgname, tgrelid::regclass), NULL, pg_get_triggerdef(oid)
        FROM pg_trigger WHERE tgrelid = {family} AND NOT tgisinternal AND tgparentid = 0
        UNION ALL SELECT format('DROP RULE %I ON %s;', rulename, ev_class::regclass), NULL, rtrim(pg_get_ruledef(oid), ';')
        FROM pg_rewrite WHERE ev_class = {family}
    """
    parts = past.rows(_Part, query)
    statistics = past.texts(f"""
        SELECT format('DROP STATISTICS %s.%I;', stxnamespace::regnamespace, stxname)
        FROM pg_statistic_ext WHERE stxrelid = {family}
    """)
    source.run("".join(part.removal for part in parts))
    past.run("".join(statistics))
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
    """Returns the number of rows. They arrive as text, because COPY refuses a table with row security."""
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
    count = int(as_owner(live, owner, query)[0])
    live.run("DROP TABLE pg_temp.images; DROP TYPE pg_temp.image")
    return count


def _succeeds(live: Session, owner: str, statement: str) -> bool:
    """Adds a foreign key, unless the other table or rows of it are gone, or the owner may not refer to it."""
    errors = "integrity_constraint_violation OR syntax_error_or_access_rule_violation OR invalid_schema_name"
    body = f"BEGIN EXECUTE {literal(statement)}; RETURN 1; EXCEPTION WHEN {errors} THEN RETURN 0; END"
    live.run(f"CREATE FUNCTION pg_temp.attempt() RETURNS int LANGUAGE plpgsql AS {literal(body)}")
    live.run(f"GRANT EXECUTE ON FUNCTION pg_temp.attempt() TO {owner}")
    has_succeeded = as_owner(live, owner, "SELECT pg_temp.attempt()") == ["1"]
    live.run("DROP FUNCTION pg_temp.attempt()")
    return has_succeeded


def _recover_database(
    person: Person, effect: Effect, then: PrimaryShell, now: PrimaryShell, side: str, database: str, suffix: str
) -> str:
    """The copy gets its name and admits clients when it is complete, so that a part is never taken for the whole."""
    name = f"{database.encode()[: _NAME_BYTES - len(suffix) - 1].decode(errors='ignore')}_{suffix}"
    unfinished, entrance = (
        f"incomplete_recovery_{secrets.token_hex(4)}",
        "postgres" if database == "template1" else "template1",
    )
    with connect(then, entrance, PAST) as past, connect(now, entrance, side) as live:
        if not (limits := past.texts(f"SELECT datconnlimit FROM pg_database WHERE datname = {literal(database)}")):
            raise CommandFailed(f"there was no database {database} at that moment: check the name and the moment")
        if live.holds(f"EXISTS (SELECT FROM pg_database WHERE datname = {literal(name)})"):
            raise CommandFailed(
                f"the copy would be named {name}, which already exists: drop or rename that database first"
            )
        past.run(f"""
            ALTER DATABASE {identifier(database)} ALLOW_CONNECTIONS false;
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = {literal(database)};
            ALTER DATABASE {identifier(database)} RENAME TO {unfinished};
            ALTER DATABASE {unfinished} ALLOW_CONNECTIONS true IS_TEMPLATE false CONNECTION LIMIT -1
        """)
        person.progress(f"copying the database {database}")
        effect.text = f"{_UNCHANGED} The copy was not finished: if a database {unfinished} remains, drop it."
        try:
            _pipe_dump(then, superuser_at(then, unfinished, PAST), now, live.database)
        except BaseException:
            live.run(f"DROP DATABASE IF EXISTS {unfinished} WITH (FORCE)")
            raise
        effect.text = (
            f"{_UNCHANGED} If the database {name} exists, it is the complete copy; otherwise drop {unfinished}."
        )
        live.run(f"""
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{unfinished}';
            BEGIN; ALTER DATABASE {unfinished} RENAME TO {identifier(name)};
            ALTER DATABASE {identifier(name)} CONNECTION LIMIT {int(limits[0])}; COMMIT
        """)
    effect.text = f"{_UNCHANGED} The copy {name} is complete."
    person.tell(
        f"The new database {name} is a copy of {database} as of that moment, with the same owners and privileges."
    )
    return name


def _pipe_dump(then: PrimaryShell, source: Database, now: PrimaryShell, destination: Database) -> None:
    # pg_cron can be in only one database of a server.
    dumping = _program(then, "pg_dump", source, *_DUMP, "--create", "--exclude-extension=pg_cron")
    loading = _program(now, "psql", destination, "--no-psqlrc", "--no-password", "--quiet", "--set=ON_ERROR_STOP=1")
    with tempfile.TemporaryFile() as dump_errors, tempfile.TemporaryFile() as load_errors:
        with (
            subprocess.Popen(
                dumping,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=dump_errors,
                env=then.environment,
                pass_fds=then.descriptors,
            ) as dump,
            # If psql has failed, its status and its message follow.
            suppress(BrokenPipeError),
            subprocess.Popen(
                loading,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=load_errors,
                env=now.environment,
                pass_fds=now.descriptors,
            ) as load,
        ):
            assert dump.stdout is not None, "it is a pipe"
            assert load.stdin is not None, "it is a pipe"
            _forward_closed(dump.stdout, load.stdin)
        for process, database, errors in ((load, destination, load_errors), (dump, source, dump_errors)):
            if process.wait() != 0:
                errors.seek(0)
                raise failure(database, errors.read())


def _forward_closed(dump: IO[bytes], load: IO[bytes]) -> None:
    """Passes a dump on, with a database that admits only superusers from its first moment. Raises: CommandFailed."""
    for _ in range(_HEAD_LINES_MAX):
        line = dump.readline()
        if line.startswith(b"CREATE DATABASE ") and b" WITH " in line:
            load.write(line.replace(b" WITH ", b" WITH CONNECTION LIMIT = 0 ", 1))
            shutil.copyfileobj(dump, load)
            return
        if not line:
            return  # pg_dump has failed, and says why.
        load.write(line)
    raise CommandFailed("the output of pg_dump has no CREATE DATABASE statement, so it cannot be restored")


def _program(shell: PrimaryShell, program: str, database: Database, *arguments: str) -> list[str]:
    return [*shell.prefix, f"{shell.bin_dir}/{program}", *arguments, f"--dbname={connection_string(database)}"]
