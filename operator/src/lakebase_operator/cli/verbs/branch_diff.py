"""`branch diff`: how the schema of a branch differs from that of its parent, by `pg_dump` on both primaries."""

import difflib
import re
import subprocess

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.branch import parent_of
from lakebase_operator.postgres.psql import connection_string, superuser_at
from lakebase_operator.postgres.settings import SAME_TEXT, SUPERUSER_SETTINGS
from lakebase_operator.user_messages import CommandFailed

_DUMP_SECONDS = 600
# A branch disables its subscriptions, so they would always differ, and they have passwords.
_DUMP = (
    "--no-subscriptions",
    "--schema-only",
    "--no-password",
    "--encoding=UTF8",
    "--lock-wait-timeout=30000",
    "--exclude-schema=lakebase",
)
_NOISE = re.compile(r"^(--\n-- Name: .*\n--\n\n|\\(un)?restrict \w+\n|-- Dumped (from|by) .*\n)", re.MULTILINE)
"""The heading that repeats each statement's name, a random key, and the versions."""
_PASSWORD = re.compile(r"""^(    "?\w*password"? )E?'(?:[^']|'')*'""", re.MULTILINE | re.IGNORECASE)
"""An option of a foreign table. A diff often ends up in the log of a pipeline."""
_ADDRESS = re.compile(
    r"^(CREATE (?:SERVER|USER MAPPING|FOREIGN DATA WRAPPER) .*) OPTIONS \(\n(?:[^';]|'[^']*')*\n\);", re.MULTILINE
)
_HANDLER = re.compile(r"^(CREATE FOREIGN DATA WRAPPER .*) HANDLER [^ ;]+", re.MULTILINE)
"""A branch changes these two when it disconnects its foreign servers."""


def show_diff(target: Target, person: Person, *, name: str, database: str | None) -> None:
    """Prints nothing on stdout if the schemas are the same. Raises: CommandFailed."""
    if diff := schema_diff(target, name, database):
        print(diff, end="")
    else:
        person.remark(f"branch {name} has the same schema as its parent")


def schema_diff(target: Target, name: str, database: str | None) -> str:
    """Returns a unified diff from the parent's present schema to the branch's. Wakes both. Raises: CommandFailed."""
    target.check_running()
    host = target.named(target.host_name)
    parent, branch = parent_of(host, name), host.named(name)
    database = database or (host.accepted_spec().bootstrap.login or ("postgres", ""))[0]
    return "".join(difflib.unified_diff(_schema(parent, database), _schema(branch, database), parent.name, name))


def _schema(target: Target, database: str) -> list[str]:
    with target.primary_shell() as shell:
        where = connection_string(superuser_at(shell, database, target.name, {**SUPERUSER_SETTINGS, **SAME_TEXT}))
        try:
            dump = subprocess.run(
                [*shell.prefix, f"{shell.bin_dir}/pg_dump", *_DUMP, f"--dbname={where}"],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                env=shell.environment,
                pass_fds=shell.descriptors,
                timeout=_DUMP_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise CommandFailed(f"pg_dump has not read the schema of {target.name} within {_DUMP_SECONDS} s") from None
    if dump.returncode != 0:
        raise CommandFailed(f"{target.name}: {' '.join(dump.stderr.decode(errors='replace').split())}")
    text = _PASSWORD.sub(r"\1'…'", _NOISE.sub("", dump.stdout.decode(errors="replace")))
    text = _HANDLER.sub(r"\1", _ADDRESS.sub(r"\1;", text))
    return [f"{line}\n" for line in text.split("\n")]
