"""Names what a planned move leaves in the old region, so that `handover` can say it before it asks."""

import json
from collections.abc import Iterator

from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.target import Target
from lakebase_operator.postgres.connection import DATABASES, Ask, DeclarationFailed
from lakebase_operator.user_messages import CommandFailed

_NAMES_MAX = 50
"""Further names of one kind are only counted."""
# Empty tables count, too: they may get rows before writes end. The catalog alone waits for no lock of a user.
_UNLOGGED = """
SELECT coalesce(json_agg(json_build_array(relkind, oid::regclass::text) ORDER BY oid::regclass::text), '[]')::text
FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S')
"""
# The status learns of a new slot only after some seconds.
_SLOTS = """
SELECT coalesce(json_agg(slot_name), '[]')::text FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary
"""
_UNLOGGED_WORDS = {"r": "these unlogged tables lose their rows", "S": "these unlogged sequences start again"}


def leftovers(lakebase: Target, status: ClusterStatus) -> Iterator[str]:
    """Yields a sentence for each kind of thing that does not move."""
    yield "sessions are disconnected and unlogged tables are emptied, as in a failover"
    slots = {slot.name for slot in status.slots or ()}
    # A lakebase without a primary, as in its sleep, cannot list its unlogged tables.
    if status.holds("Available") and status.sleep is None:
        try:
            with lakebase.superuser() as ask:
                slots.update(json.loads(ask("postgres", _SLOTS)))
                yield from _unlogged(ask)
        except CommandFailed as error:
            yield f"the unlogged tables could not be listed: {error}"
    if slots:
        names = _listed(sorted(slots))
        yield f"the standby will have no logical slots, so the consumers of these must start from a new copy: {names}"
    if branches := [it.name for it in status.branches if it.state not in (BranchState.REFUSED, BranchState.EXPIRED)]:
        yield f"these branches stay here, and are lost if you delete {lakebase.name}: {_listed(branches)}"
    undo = ", and the states that `restore --undo` returns to" if status.kept else ""
    yield f"the history stays here{undo}: the promoted standby cannot be restored or branched to a time before the move"
    yield "stock standbys and pg_receivewal must be set up anew, since the promoted standby has another system identifier"
    if status.migrations:
        names = _listed([it.database for it in status.migrations])
        yield f"these databases have a migration, which you should finish or abort first: {names}"
    if lakebase.accepted_spec().lakehouse is not None:
        yield "the lakehouse's tables stay as they are: the promoted standby copies all tables to its own lakehouse.to"
    if failed := [it.entry for it in status.entries or () if it.problem or not it.digest]:
        yield f"these entries are not in force, and the promotion will not apply them: {_listed(failed)}"
    if status.stream is not None and status.stream.outline is not None and status.stream.outline.problem:
        yield f"the standby cannot compare its manifest with the present one: {status.stream.outline.problem}"


def _unlogged(ask: Ask) -> Iterator[str]:
    found: dict[str, list[str]] = {kind: [] for kind in _UNLOGGED_WORDS}
    for database in json.loads(ask("postgres", DATABASES)):
        try:
            for kind, name in json.loads(ask(database, _UNLOGGED)):
                found[kind].append(f"{name} in {database}")
        except (CommandFailed, DeclarationFailed) as error:
            yield f"the unlogged tables in {database} could not be listed: {error}"
    yield from (f"{_UNLOGGED_WORDS[kind]}: {_listed(names)}" for kind, names in found.items() if names)


def _listed(names: list[str]) -> str:
    return ", ".join(names[:_NAMES_MAX]) + (f" and {len(names) - _NAMES_MAX} more" if names[_NAMES_MAX:] else "")
