"""Renders backups and verifications for a terminal; a part of `status` and `backup` on both platforms."""

import json

from rich.text import Text

from lakebase_operator.api.backup_status import LastBackup, LastVerification
from lakebase_operator.user_messages import size_text, time_text
from lakebase_operator.view_model import Moment

_BUSY = "yellow"
_LISTED = {"number", "at_ms", "lsn", "newest_commit", "bytes", "kept_until"}
"""What both the status and the store know of a backup."""


def backups(moment: Moment) -> list[Text]:
    """Renders the last backup, the last verification, and what is under way; nothing for what there is not."""
    parts: list[Text] = []
    if moment.borrowed_bytes:
        parts.append(
            Text(
                f"restored from a backup, of which {size_text(moment.borrowed_bytes)} are yet to be copied to the "
                "lakebase's object storage",
                _BUSY,
            )
        )
    if moment.backup is not None:
        upcoming = f"; the next backup is at {time_text(moment.backup.next_ms)}" if moment.backup.next_ms else ""
        parts.append(Text(backup_text(moment.backup) + upcoming))
    if moment.proof is not None:
        parts.append(Text(verification_text(moment.proof)))
    return [*parts, *(Text(note, _BUSY) for note in moment.backup_notes)]


def backup_text(backup: LastBackup) -> str:
    """Says how far a backup reaches, and what it cost."""
    newest = f"the commit of {backup.newest_commit}" if backup.newest_commit else f"position {backup.lsn}"
    cost = f"{size_text(backup.bytes)}, {size_text(backup.copied_bytes)} copied in {backup.took_ms / 1000:.1f} s"
    return f"backup {backup.number} of {time_text(backup.at_ms)}, up to {newest}\n  {cost}; backups kept: {backup.kept}"


def backups_json(listed: list[LastBackup]) -> str:
    """Returns the output of `backup list --json`."""
    return json.dumps([each.model_dump(include=_LISTED, by_alias=True) for each in listed], indent=2)


def verification_text(verification: LastVerification) -> str:
    """Says what a verification has checked."""
    checked = (
        f"{verification.layers} layers and {verification.relations} relations in {verification.took_ms / 1000:.1f} s"
    )
    scope = f"; within its budget it has checked {verification.scope}" if verification.scope else ""
    return f"backup {verification.number} was verified at {time_text(verification.at_ms)}: {checked}{scope}"
