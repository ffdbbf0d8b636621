"""Reports the migrations that `lakebase migrate` has recorded in the database, and has a restore wait until they are known.

The command takes every step itself. The operator only keeps from breaking them (`core/admission.py`), and never connects to the
source: so it knows for how long the source has kept WAL, but not how much.
"""

from lakebase_operator.api.migration_status import MIGRATION_STREAMS, MigrationStatus
from lakebase_operator.api.status import Condition
from lakebase_operator.plan.cluster.branch_point import NotYet
from lakebase_operator.plan.core.computes import has_primary
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.plan.reports import MigrationReport

STALLED_MS_MAX = 60_000
"""A stream is reported as stalled after this long. PostgreSQL needs some seconds to connect again after a failover."""
KNOWN_ANSWER_MS_MAX = 60_000
ANSWER_MS_MAX = 10_000
"""How long a restore waits for the primary's answer, with a migration in the status and without. It then goes on: `migrate abort`
needs that PostgreSQL, too, and the restore may be its only cure.
"""
_WAY_BACK = ("keeping the source current", "compared for the way back", "moved back", "open at the source")
"""The steps of `migrate` in which the source has no slot for the lakebase any more."""


def note_migrations(draft: Draft) -> None:
    """Notes the primary's answer. Without one the last migrations stay, and without a primary none of them streams."""
    known = {it.database: it for it in draft.stored.migrations or ()}
    found = draft.observed.migrations.found
    if found is not None and draft.stored.identity is not None:
        # A lakebase that was restored from a backup has the original's records, and no part in its migrations.
        own = [it for it in found if it.began_in.cluster == draft.identity.cluster]
        noted = tuple(_status(draft, it, known.get(it.database)) for it in own)
    elif draft.stored.holds("Available") and not draft.stored.is_asleep:
        return
    else:
        noted = tuple(it.but(stalled_ms=_stalled_ms(draft, it.step, it)) for it in known.values())
    for name in sorted({it.database for it in noted} - known.keys()):
        draft.event(
            "MigrationSeen", f"`migrate` moves the database {name}: restores and upgrades are refused meanwhile"
        )
    for name in sorted(known.keys() - {it.database for it in noted}):
        draft.event("MigrationEnded", f"the database {name} has no migration any more")
    draft.note(migrations=noted or None)


def await_migrations(draft: Draft, request: Request) -> NotYet | None:
    """What a request for a restore, an undo or an upgrade waits for until the primary has said whether a migration runs."""
    seen = draft.observed.migrations
    if any(not it.is_interrupted for it in draft.stored.migrations or ()) and request.kind is not RequestKind.PREVIEW:
        patience_ms = KNOWN_ANSWER_MS_MAX
    else:
        patience_ms = ANSWER_MS_MAX if has_primary(draft) else 0
    is_awaited = seen.found is None and seen.request_waited_ms < patience_ms
    return NotYet("the primary to say whether a migration is under way") if is_awaited else None


def _status(draft: Draft, report: MigrationReport, before: MigrationStatus | None) -> MigrationStatus:
    is_interrupted = report.began_in != draft.identity
    follows = report.is_streaming and not is_interrupted
    return MigrationStatus(
        database=report.database,
        step=report.step,
        started_ms=report.started_ms,
        is_interrupted=is_interrupted,
        stalled_ms=None if follows else _stalled_ms(draft, report.step, before),
    )


def _stalled_ms(draft: Draft, step: str, before: MigrationStatus | None) -> int | None:
    """`stalled_ms` of a migration whose subscription applies nothing now."""
    return None if step in _WAY_BACK else (before and before.stalled_ms) or draft.observed.now_ms


def _conditions(draft: Draft, _log: Log) -> list[Condition]:
    """The condition `MigrationStreams`; none without migrations."""
    migrations = draft.status.migrations or ()
    interrupted = [it.database for it in migrations if it.is_interrupted]
    stalled = [it.database for it in migrations if it.stalled_ms and draft.since_ms(it.stalled_ms) >= STALLED_MS_MAX]
    if interrupted:
        reason, text = (
            "MigrationInterrupted",
            f"a restore or an upgrade has ended the migration of {', '.join(interrupted)}, and the source may still keep WAL "
            f"for it: see `{draft.command('migrate status')}`",
        )
    elif stalled:
        reason, text = (
            "MigrationStalled",
            f"{', '.join(stalled)}: no changes are applied, so the source keeps all its WAL: "
            + draft.command.fill("see `{migrate status}`, or run `{migrate abort}`"),
        )
    else:
        reason, text = "MigrationUnderWay", "; ".join(f"migration of {it.database}: {it.step}" for it in migrations)
    is_well = not interrupted and not stalled
    return [Condition.of(MIGRATION_STREAMS, is_well, reason, text[:REASON_CHARACTERS])] if migrations else []


MIGRATIONS = Reporter(conditions=_conditions)
