"""What `recover --table` and `recover --database` share: how they run `pg_dump`."""

from lakebase_operator.postgres.psql import Database, connection_string
from lakebase_operator.postgres.shell import PrimaryShell

UNCHANGED = "No existing data was changed."
DUMP_OPTIONS = ("--no-password", "--encoding=UTF8", "--no-subscriptions", "--lock-wait-timeout=30000")
EMPTY_PATH = "\nSELECT pg_catalog.set_config('search_path', '', false);\n"
"""The line of a dump under which a function fails if its body names other objects without their schema."""


def command_line(shell: PrimaryShell, program: str, database: Database, *arguments: str) -> list[str]:
    """Returns the command that runs one of PostgreSQL's programs beside the primary."""
    return [*shell.prefix, f"{shell.bin_dir}/{program}", *arguments, f"--dbname={connection_string(database)}"]
