"""Chooses the command that undoes an entry of the history, or at least shows the data from before it."""

import re
from collections.abc import Sequence

from lakebase_operator.command_lines import Commands

_NAME = r'(?:[a-z_][a-z0-9_$]*|"(?:[^"]|"")*")'
_ROWS = re.compile(rf"(?:truncated(?: chunks of)?|[\d,]+ rows? (?:inserted|updated|deleted) in) {_NAME}\.{_NAME}")
_DROP = re.compile(rf"dropped (?:chunks of )?({_NAME}\.{_NAME})")


def undo_command(command: Commands, xid: int, database: str, deeds: Sequence[str]) -> str:
    """Returns the command line. database, deeds: as the list shows them."""
    if all(map(_ROWS.fullmatch, deeds)):
        return command("revert", xid)
    if re.fullmatch(_NAME, database):
        name = database[1:-1].replace('""', '"') if database[0] == '"' else database
        where = (f"--database={name}", "--before", xid)
        # TRUNCATE drops the chunks of a hypertable.
        if deeds and (table := _DROP.fullmatch(deeds[0])) and set(deeds[1:]) <= {f"truncated {table[1]}"}:
            return command("recover", f"--table={table[1]}", *where)
        if "dropped the database" in deeds or any(map(_DROP.fullmatch, deeds)):
            return command("recover", *where)
    return command("psql", "--before", xid)
