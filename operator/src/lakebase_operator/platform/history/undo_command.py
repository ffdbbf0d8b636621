"""Chooses the command that undoes an entry of the history, or at least shows the data from before it."""

import re
import shlex
from collections.abc import Sequence

_NAME = r'(?:[a-z_][a-z0-9_$]*|"(?:[^"]|"")*")'
_ROWS = re.compile(rf"(?:truncated(?: chunks of)?|[\d,]+ rows? (?:inserted|updated|deleted) in) {_NAME}\.{_NAME}")
_DROP = re.compile(rf"dropped (?:chunks of )?({_NAME}\.{_NAME})")


def undo_command(xid: int, database: str, deeds: Sequence[str]) -> str:
    """Returns a verb with its arguments, quoted for a shell. database, deeds: as the list shows them."""
    if all(map(_ROWS.fullmatch, deeds)):
        return f"revert {xid}"
    if re.fullmatch(_NAME, database):
        name = database[1:-1].replace('""', '"') if database[0] == '"' else database
        where = f"--database={shlex.quote(name)} --before {xid}"
        # TRUNCATE drops the chunks of a hypertable.
        if deeds and (table := _DROP.fullmatch(deeds[0])) and set(deeds[1:]) <= {f"truncated {table[1]}"}:
            return f"recover --table={shlex.quote(table[1])} {where}"
        if "dropped the database" in deeds or any(map(_DROP.fullmatch, deeds)):
            return f"recover {where}"
    return f"psql --before {xid}"
