"""`recover --database`: pipes a dump of the throw-away branch into a new database.

The database gets another name in the branch, so that `pg_dump` writes the right statements.
"""

import re
import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import IO

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.undo.application import application_settings
from lakebase_operator.cli.verbs.undo.copying import DUMP_OPTIONS, EMPTY_PATH, UNCHANGED, command_line
from lakebase_operator.cli.verbs.undo.effect import Effect, explained
from lakebase_operator.cli.verbs.undo.hypertables import HAS_TIMESCALE, detach_referrers, unschedule_jobs
from lakebase_operator.cli.verbs.undo.pasting import pasteable
from lakebase_operator.cli.verbs.undo.sessions import PAST, connect, readable
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.postgres.psql import Database, Session, failure, identifier, literal, superuser_at
from lakebase_operator.postgres.settings import GEOCODER, GEOCODER_PATH, SUPERUSER_SETTINGS, as_options
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed, names_text

_NAME_BYTES = 63
_HEAD_BYTES = 1 << 20
"""A dump creates its database and sets up its sessions within this many bytes. One that does not is not loaded."""
_CREATION = re.compile(rb"^CREATE DATABASE \S+ WITH ", re.MULTILINE)
_ADVICE = (
    "If the error names a role, an extension or a library that was removed since, add it again and repeat the command. "
    "Otherwise, copy single tables with --table, or read the old data with `{psql --at MOMENT}`."
)
# How a copy can differ from its database. Each sentence takes the names that its query finds.
_DIFFERENCES = {
    "These unlogged tables are empty, and these unlogged sequences start over, because they have no history: {}.": """
        SELECT oid::regclass::text FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S') ORDER BY 1""",
    "These materialized views were computed again, so their rows may differ: {}.": """
        SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated
          AND relnamespace NOT IN (SELECT oid FROM pg_namespace WHERE nspname ~ '^recovered_[0-9]') ORDER BY 1""",
    "These subscriptions were not copied: {}.": """
        SELECT quote_ident(subname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
        WHERE datname = current_database() ORDER BY 1""",
    "These publications were copied without replication slots, so their subscribers must subscribe again: {}.": """
        SELECT quote_ident(pubname) FROM pg_publication ORDER BY 1""",
    "The extension {} and its jobs were not copied, because only one database can have it.": """
        SELECT extname FROM pg_extension WHERE extname = 'pg_cron'""",
}


@dataclass(frozen=True)
class _Original:
    """The properties that the database loses in the branch, so that it can be dumped."""

    connection_limit: int
    is_template: bool
    allows_connections: bool


@dataclass(frozen=True)
class _Additions:
    """The statements that a dump needs around it."""

    preamble: str
    settings: str
    """Set the application's. They are the second choice, because under their `search_path` a name in the dump could find another
    function than it had.
    """
    foreign_keys: str
    at_start: Mapping[str, str]
    """The settings that the loading session starts with."""


def recover_database(
    person: Person, effect: Effect, then: PrimaryShell, now: PrimaryShell, side: str, database: str, suffix: str
) -> str:
    """Returns the name of the copy. Raises: CommandFailed.

    The copy gets its name and admits clients when it is complete, so that a part is never taken for the whole.
    """
    name = f"{database.encode()[: _NAME_BYTES - len(suffix) - 1].decode(errors='ignore')}_{suffix}"
    unfinished = f"incomplete_recovery_{secrets.token_hex(4)}"
    entrance = "postgres" if database == "template1" else "template1"
    with connect(then, entrance, PAST) as past, connect(now, entrance, side) as live:
        properties = (
            "datconnlimit AS connection_limit, datistemplate AS is_template, datallowconn AS allows_connections"
        )
        if not (found := past.rows(_Original, f"SELECT {properties} {_named(database)}")):
            raise CommandFailed(f"there was no database {database} at that moment: check the name and the moment")
        if live.holds(f"EXISTS (SELECT {_named(name)})"):
            raise CommandFailed(
                f"the copy would be named {name}, which already exists: drop or rename that database first"
            )
        finishing = list(_finishing(live, found[0], database, name))
        person.progress(f"copying the database {database}")
        with explained([PAST, side], f"copy the database {database}", _ADVICE):
            past.run(f"""
                ALTER DATABASE {identifier(database)} ALLOW_CONNECTIONS false;
                SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = {literal(database)};
                ALTER DATABASE {identifier(database)} RENAME TO {unfinished};
                ALTER DATABASE {unfinished} ALLOW_CONNECTIONS true IS_TEMPLATE false CONNECTION LIMIT -1
            """)
            with connect(then, unfinished, PAST) as inside:
                differences = list(_differences(inside))
                owner = "(SELECT datdba FROM pg_database WHERE datname = current_database())"
                settings = application_settings(inside, owner, trusts_owners=True)
                # Otherwise TimescaleDB would take the dump's chunks for tables that a user alters.
                restoring = "SET timescaledb.restoring = on;\n" * inside.holds(HAS_TIMESCALE)
                additions = _Additions(restoring, settings, "".join(detach_referrers(inside)), _at_start(inside))
            effect.text = f"{UNCHANGED} The copy was not finished: if a database {unfinished} remains, drop it."
            _load(then, now, live, unfinished, additions)
        effect.text = (
            f"{UNCHANGED} If the database {name} exists, it is the complete copy; otherwise drop {unfinished}."
        )
        live.run(f"""
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{unfinished}';
            BEGIN; ALTER DATABASE {unfinished} RENAME TO {identifier(name)};
            ALTER DATABASE {identifier(name)} CONNECTION LIMIT {found[0].connection_limit}; COMMIT
        """)
    effect.text = f"{UNCHANGED} The copy {name} is complete."
    copied = f"The new database {name} is a copy of {database} as of that moment, with the same owners and privileges"
    lines = [f"{copied}{', but with differences:' if differences else '.'}", *(f"- {it}" for it in differences)]
    person.tell("\n".join([*lines, *finishing]))
    return name


def _named(database: str) -> str:
    return f"FROM pg_database WHERE datname = {literal(database)}"


def _differences(inside: Session) -> Iterator[str]:
    for sentence, query in _DIFFERENCES.items():
        if names := inside.texts(query):
            yield sentence.format(names_text(list(map(readable, names))))
    # A job could drop the very chunks that the user wants back.
    if jobs := unschedule_jobs(inside):
        yield f"These jobs of TimescaleDB are not scheduled, until you turn them on with alter_job: {names_text(jobs)}."


def _finishing(live: Session, original: _Original, database: str, name: str) -> Iterator[str]:
    """Yields a sentence, and the statements that give the copy the name of its database."""
    if live.holds(f"EXISTS (SELECT {_named(database)})"):
        yield f"The database {database} exists. To replace it with the copy, rename it first. Then run as a superuser:"
    else:
        yield f"To put it in the place of {database}, close all sessions in the copy, and run as a superuser:"
    changes: list[str] = []
    if original.is_template:
        changes.append("IS_TEMPLATE true")
    if not original.allows_connections:
        changes.append("ALLOW_CONNECTIONS false")
    # The renaming comes last, so that no statement changes another database that still has the name.
    changes.append(f"RENAME TO {identifier(database)}")
    yield from (f"  {pasteable(f'ALTER DATABASE {identifier(name)} {change}')};" for change in changes)


def _at_start(inside: Session) -> Mapping[str, str]:
    """A dump empties its `search_path` at once, and creates extensions before any function of an owner."""
    paths = inside.texts(f"SELECT {GEOCODER_PATH} FROM pg_extension WHERE extname = {literal(GEOCODER)}")
    return {**SUPERUSER_SETTINGS, "search_path": paths[0]} if paths else SUPERUSER_SETTINGS


def _load(then: PrimaryShell, now: PrimaryShell, live: Session, database: str, additions: _Additions) -> None:
    """Creates the database from its dump, and drops it after an error."""
    conninfo = make_conninfo(live.database.conninfo, options=as_options(additions.at_start))
    destination = replace(live.database, conninfo=conninfo)

    def attempt(preamble: str) -> None:
        try:
            _pipe_dump(then, superuser_at(then, database, PAST), now, destination, preamble)
            if additions.foreign_keys:
                with connect(now, database, live.side) as inside:
                    inside.run(additions.foreign_keys)
        except BaseException:
            live.run(f"DROP DATABASE IF EXISTS {database} WITH (FORCE)")
            raise

    try:
        attempt(additions.preamble)
    except CommandFailed as error:
        if " does not exist" not in str(error):
            raise
        attempt(f"{additions.preamble}{additions.settings};\n")


def _pipe_dump(then: PrimaryShell, source: Database, now: PrimaryShell, destination: Database, preamble: str) -> None:
    # pg_cron can be in only one database of a server.
    dumping = command_line(then, "pg_dump", source, *DUMP_OPTIONS, "--create", "--exclude-extension=pg_cron")
    # The dump applies the database's settings and connects again. The options of `destination` override those settings.
    loading = command_line(now, "psql", destination, "--no-psqlrc", "--no-password", "--quiet", "--set=ON_ERROR_STOP=1")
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
            _forward_closed(dump.stdout, load.stdin, preamble)
        for process, database, errors in ((load, destination, load_errors), (dump, source, dump_errors)):
            if process.wait() != 0:
                errors.seek(0)
                raise failure(database, errors.read())


def _forward_closed(dump: IO[bytes], load: IO[bytes], preamble: str) -> None:
    """Passes a dump on, with a database that admits only superusers from its first moment. Raises: CommandFailed.

    preamble: statements that each session runs after the dump has emptied its `search_path`.
    """
    head = dump.read(_HEAD_BYTES)
    head, count = _CREATION.subn(rb"\g<0>CONNECTION LIMIT = 0 ", head, count=1)
    if not count and len(head) < _HEAD_BYTES:
        return  # pg_dump has failed, and says why.
    if not count:
        raise CommandFailed("the output of pg_dump has no CREATE DATABASE statement, so it cannot be restored")
    # With the next line, the text cannot be mistaken for a row or for a line of a function.
    empty = f"{EMPTY_PATH}SET check_function_bodies = false;\n"
    load.write(head.replace(empty.encode(), f"{empty}{preamble}".encode()))
    shutil.copyfileobj(dump, load)
