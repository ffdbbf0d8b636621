"""What the local proxy tells clients of a standby, or of a source that has left the writes to its standby.

A seal changes no target, so the reason is read from the stored status. The local proxy loads no model of that status.
"""

import logging
from typing import cast

from lakebase_operator.platform.local.status_file import Store, StoreDamaged

_log = logging.getLogger("lakebase.local_proxy")


def standby_refusal(store: Store) -> str:
    """Returns the words that follow the lakebase's name, for `Commands.fill`; empty if no standby is known to be the reason."""
    try:
        status = store.read().status
    except (StoreDamaged, OSError) as error:
        _log.error("%s", error)
        return ""
    if status.get("phase") == "Standby":
        return "is a standby: connect to its source, or take over with `{promote}`"
    stream = status.get("stream")
    fields = cast("dict[str, object]", stream) if isinstance(stream, dict) else {}
    if fields.get("sealedBy"):
        return "is fenced, because a standby has taken over: connect to that one"
    if fields.get("handover"):
        return "is fenced for a handover: connect to its standby once that is promoted"
    return ""
