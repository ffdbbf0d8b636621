"""Runs the lakebase's own `pg_dump` and `pg_dumpall` on either side, and takes their output apart. `schema.py` compares it."""

import re
import subprocess
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext

from lakebase_operator.postgres.conninfo import conninfo_to_dict, make_conninfo
from lakebase_operator.postgres.psql import WITH_PASSWORD, Database, connection_string, failure, start_program
from lakebase_operator.postgres.settings import SAME_TEXT, as_options
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

Admission = Callable[[Callable[[], bool]], AbstractContextManager[None]]
"""Lets a program into a closed database. Its argument tells whether the program has ended."""

DUMP_APPLICATION = "lakebase migrate dump"
_DUMP_SECONDS = 3600
_STAYING_BEHIND = ("--no-tablespaces", "--no-publications", "--no-subscriptions", "--no-security-labels")
_OWN_SCHEMAS = ("--exclude-schema=lakebase", "--exclude-schema=lakebase_migration")
_SAME_TEXT = as_options({**SAME_TEXT, "standard_conforming_strings": "on", "quote_all_identifiers": "off"})
"""The source may be of an older major, so its dump gets only the settings that change the text."""
_NAME = r'(?:\w+|(?:"[^"]*")+)'
_COLUMN_OPTIONS = re.compile(
    rf"^(?P<column>ALTER (?:FOREIGN )?TABLE ONLY {_NAME}\.{_NAME} ALTER COLUMN {_NAME}) SET \((?P<options>[^()\n]+)\);\n",
    re.MULTILINE,
)
_HEADER = re.compile(
    r"^--\n-- Name: (?P<name>.*); Type: (?P<kind>[A-Z ]+); Schema: (?P<schema>.*); Owner: .*\n--\n", re.MULTILINE
)
_STATE_OF_NEXT_ENTRY = re.compile(
    r"(?:^SET default_tablespace = .*;\s*)?^SET default_table_access_method = (.*);\s*\Z", re.MULTILINE
)
_FOOTER = "--\n-- PostgreSQL database dump complete\n"
_STATEMENT = re.compile(r"""(?:\s|--.*|\\.*)*+((?:"[^"]*"|'[^']*'|[^;"'])++);""")


def dump_schema(shell: PrimaryShell, database: Database, admission: Admission | None = None) -> str:
    """Returns a database's schema as a script for psql. Raises: CommandFailed."""
    arguments = ("--schema-only", "--lock-wait-timeout=30000", *_OWN_SCHEMAS, *_STAYING_BEHIND)
    return without_column_versions(_dump(shell, database, "pg_dump", arguments, admission))


def dump_roles(shell: PrimaryShell, database: Database) -> list[str]:
    """Returns the statements that make a server's roles, without passwords. Raises: CommandFailed."""
    name = conninfo_to_dict(database.conninfo)["dbname"]
    arguments = ("--roles-only", "--no-role-passwords", "--no-security-labels", "--quote-all-identifiers")
    return split_statements(_dump(shell, database, "pg_dumpall", (*arguments, f"--database={name}"), None))


def restore(shell: PrimaryShell, database: Database, script: str) -> set[str]:
    """Runs a dump of a schema to its end, whatever fails; returns the entries that have failed. Raises: CommandFailed."""
    arguments = ("--no-psqlrc", "--no-password", "--quiet", "--command=SET synchronous_commit = off", "--file=-")
    line = (*arguments, f"--dbname={connection_string(database)}")
    with _start(shell, database, "psql", line) as process:
        errors = _await(process, database, script)[1]
    starts = [(it.start(), _entry_name(it)) for it in _HEADER.finditer(script)]
    line_starts = [0, *(it.end() for it in re.finditer("\n", script))]
    failed = [line_starts[int(it) - 1] for it in re.findall(r"^psql:<stdin>:(\d+): (?!WARNING)", errors, re.MULTILINE)]
    ends = [*(start for start, _ in starts[1:]), len(script)]
    return {name for (start, name), end in zip(starts, ends, strict=False) if any(start <= it < end for it in failed)}


def split_entries(script: str) -> dict[str, str]:
    """Returns the text of each entry of a dump by its kind and name, such as `table public.orders`."""
    headers = list(_HEADER.finditer(script))
    ends = [*(it.start() for it in headers[1:]), script.rindex(_FOOTER)]
    found: dict[str, list[str]] = {}
    first = _STATE_OF_NEXT_ENTRY.search(script[: headers[0].start()]) if headers else None
    method = first[1] if first else "heap"
    for header, end in zip(headers, ends, strict=False):
        text = script[header.end() : end]
        # The access method is set only before a table that has another one than the table before.
        if change := _STATE_OF_NEXT_ENTRY.search(text):
            text = text[: change.start()]
        storage = f"\nUSING {method}" if header["kind"] in ("TABLE", "MATERIALIZED VIEW") and method != "heap" else ""
        method = change[1] if change else method
        if header["kind"] in ("ACL", "DEFAULT ACL"):
            # The order of grants means nothing.
            text = "\n".join(sorted(text.splitlines()))
        found.setdefault(_entry_name(header), []).append(text.strip() + storage)
    return {name: "\n".join(sorted(texts)) for name, texts in found.items()}


def split_statements(script: str) -> list[str]:
    """Returns the statements of a script that has no dollar quotes, without comments and psql's own commands."""
    found: list[str] = []
    position = 0
    while statement := _STATEMENT.match(script, position):
        found.append(statement[1])
        position = statement.end()
    return found


def without_column_versions(script: str) -> str:
    """Drops the option `pg_attver` from a dump, as the `pg_dump` of 17.12 does.

    That release keeps it on every column for itself. An earlier `pg_dump`, such as that of 18.6, dumps it like a user's option.
    """

    def rest(found: re.Match[str]) -> str:
        options = [it for it in found["options"].split(", ") if not it.startswith("pg_attver=")]
        return f"{found['column']} SET ({', '.join(options)});\n" if options else ""

    return _COLUMN_OPTIONS.sub(rest, script)


def _entry_name(header: re.Match[str]) -> str:
    kind, name = header["kind"].lower(), header["name"]
    schema = "" if header["schema"] == "-" else header["schema"]
    if kind == "default acl":
        return f"{name.lower()}{f' in {schema}' if schema else ''}"
    if kind in ("acl", "comment"):
        words = "rights on" if kind == "acl" else "comment on"
        name = re.sub(r"^[A-Z ]+ ", lambda it: it[0].lower(), name)
        return f"{words} {name}{f' in {schema}' if schema else ''}"
    return f"{kind} {f'{schema}.' if schema else ''}{name}"


def _dump(
    shell: PrimaryShell, database: Database, program: str, arguments: Sequence[str], admission: Admission | None
) -> str:
    options = f"{conninfo_to_dict(database.conninfo).get('options', '')} {_SAME_TEXT}"
    conninfo = make_conninfo(connection_string(database), application_name=DUMP_APPLICATION, options=options)
    line = (*arguments, "--no-password", "--encoding=UTF8", f"--dbname={conninfo}")
    with _start(shell, database, program, line, admission) as process:
        return _await(process, database, "")[0]


def _start(
    shell: PrimaryShell, database: Database, program: str, arguments: Sequence[str], admission: Admission | None = None
) -> subprocess.Popen[bytes]:
    """The program connects only when it has got the password."""
    process = start_program(shell, f'{WITH_PASSWORD}; exec "$@"', program, arguments, subprocess.PIPE)
    assert process.stdin is not None, "it is a pipe"
    try:
        with admission(lambda: process.poll() is not None) if admission else nullcontext():
            process.stdin.write(f"{database.password}\n".encode())
            process.stdin.flush()
    except BaseException:
        process.kill()
        raise
    return process


def _await(process: subprocess.Popen[bytes], database: Database, script: str) -> tuple[str, str]:
    try:
        output, errors = process.communicate(script.encode(), _DUMP_SECONDS)
    except subprocess.TimeoutExpired:
        raise CommandFailed(f"the schema of {database.side} was not read within {_DUMP_SECONDS} s") from None
    finally:
        process.kill()
    if process.returncode != 0:
        raise failure(database, errors)
    return output.decode(), errors.decode(errors="replace")
