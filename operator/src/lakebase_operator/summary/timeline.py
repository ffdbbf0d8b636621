"""The history as a time line, for the web page: from its beginning until now, with what happened on the way."""

from dataclasses import dataclass

from lakebase_operator.summary.overview import STARTS, change_text, change_word, restore_text
from lakebase_operator.summary.words import earliest, when
from lakebase_operator.view_model import Moment

_BRANCHES_MAX = 5
"""Only the newest branches are marked: a test suite makes hundreds."""


@dataclass(frozen=True)
class Mark:
    """A point on the time line."""

    kind: str
    """`end` for both ends, or else `branch`, `backup`, `restore` or `failover`."""
    place: float
    """From 0 at the beginning of the history to 1 now."""
    time: str
    text: str


def timeline(moment: Moment, now_ms: int) -> tuple[Mark, ...]:
    """Returns the marks, the oldest first; none if the beginning of the history is unknown."""
    if moment.history is None or not 0 < moment.history.begins_ms < now_ms:
        return ()
    begins_ms, backup, restore = moment.history.begins_ms, moment.backup, moment.restore
    points = sorted((it.at_ms, "branch", f"branch {it.name} begins here") for it in moment.branches if it.depth == 0)
    points = points[-_BRANCHES_MAX:]
    changes = [it for it in moment.changes if it.cause not in STARTS]
    points += [(it.finished_ms, "failover", f"{change_word(it)} {change_text(it)}") for it in changes]
    if backup is not None:
        points.append((backup.at_ms, "backup", f"backup {backup.number}"))
    if restore is not None and not restore.doing:
        points.append((restore.finished_ms, "restore", restore_text(restore, now_ms)))
    marks = [
        Mark(kind, min(1, (at_ms - begins_ms) / (now_ms - begins_ms)), when(at_ms, now_ms), text)
        for at_ms, kind, text in sorted(points)
        if at_ms >= begins_ms
    ]
    return (Mark("end", 0, earliest(begins_ms, now_ms), "the history begins"), *marks, Mark("end", 1, "now", ""))
