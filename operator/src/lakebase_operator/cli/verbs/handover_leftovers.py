"""Names what a planned move leaves in the old region, so that `handover` can say it before it asks."""

import json
from collections.abc import Iterator

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.unlogged import Unlogged, listed
from lakebase_operator.user_messages import CommandFailed

# The status learns of a new slot only after some seconds.
_SLOTS = """
SELECT coalesce(json_agg(slot_name), '[]')::text FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary
"""


def leftovers(lakebase: Target, status: ClusterStatus, unlogged: Unlogged) -> Iterator[str]:
    """Yields a sentence for each kind of thing that does not move."""
    yield "sessions are disconnected and unlogged tables are emptied, as in a failover"
    yield from unlogged.sentences()
    slots = {slot.name for slot in status.slots or ()}
    if status.holds("Available") and status.sleep is None:
        try:
            with lakebase.superuser() as ask:
                slots.update(json.loads(ask("postgres", _SLOTS)))
        except CommandFailed as error:
            yield f"the logical slots could not be listed: {error}"
    if slots:
        names = listed(sorted(slots))
        yield f"the standby will have no logical slots, so the consumers of these must start from a new copy: {names}"
    if branches := [it.name for it in status.branches if it.state not in (BranchState.REFUSED, BranchState.EXPIRED)]:
        yield f"these branches stay here, and are lost if you delete {lakebase.name}: {listed(branches)}"
    undo = ", and the states that `restore --undo` returns to" if status.kept else ""
    yield f"the history stays here{undo}: the promoted standby cannot be restored or branched to a time before the move"
    yield "stock standbys and pg_receivewal must be set up anew, since the promoted standby has another system identifier"
    if status.migrations:
        names = listed([it.database for it in status.migrations])
        yield f"these databases have a migration, which you should finish or abort first: {names}"
    if lakebase.accepted_spec().lakehouse is not None:
        yield "the lakehouse's tables stay as they are: the promoted standby copies all tables to its own lakehouse.to"
    if failed := [it.entry for it in status.entries or () if it.problem or not it.digest]:
        yield f"these entries are not in force, and the promotion will not apply them: {listed(failed)}"
    if status.stream is not None and status.stream.outline is not None and status.stream.outline.problem:
        yield f"the standby cannot compare its manifest with the present one: {status.stream.outline.problem}"
