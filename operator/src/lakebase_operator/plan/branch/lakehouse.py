"""Starts, restarts and removes the mirror of `spec.lakehouse` and its replica, and says how far the lake is behind.

Both have no state, so the status grants nothing for them. Nothing but the sleep waits for them.
"""

from lakebase_operator import naming
from lakebase_operator.api.lakehouse import STARTING, Lakehouse
from lakebase_operator.api.quantities import format_duration
from lakebase_operator.api.status import Condition
from lakebase_operator.plan.branch.lakehouse_report import mirror_report
from lakebase_operator.plan.branch.rollout import keep_member
from lakebase_operator.plan.cluster.extensions import wanted_preloads
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.model import RemoveMember
from lakebase_operator.resources.lakehouse import lake_replica, mirror
from lakebase_operator.resources.shard_map import shard_map
from lakebase_operator.resources.site import LAKE_ROLES

_TYPE = "Lakehouse"
_LAG_MS_MAX = 120_000
"""With two rounds more, a larger lag makes the condition false."""


def keep_lakehouse(draft: Draft, _log: Log) -> None:
    """Plans both members."""
    declared, stored = draft.spec.lakehouse, draft.stored
    if declared is None or stored.is_asleep:
        for name, member in sorted(draft.observed.members.items()):
            if member.role in LAKE_ROLES:
                draft.do(RemoveMember(name, volume=True))
    elif stored.primary and stored.bootstrap.declared and draft.has_clients:
        places = shard_map(draft.name, stored.shard_map_version, stored.stripe_blocks, stored.shards, draft.site)
        safekeepers, major = [grant for grant in stored.safekeepers if grant.disk], stored.postgres_major
        replica = lake_replica(
            draft.cluster, draft.identity, safekeepers, places, draft.site, major, wanted_preloads(draft)
        )
        manifests = [replica, mirror(draft.cluster, declared, draft.identity, draft.site)]
        outdated = [it for manifest in manifests for it in keep_member(draft, manifest)]
        for manifest in outdated:
            draft.ensure(manifest)
        if draft.differences is not None:
            draft.differences += tuple(f"{it.name} needs a restart for the changed manifest" for it in outdated)


def lacks_commits(draft: Draft, log: Log) -> bool:
    """Whether the lake is yet to get commits, which it would not during a sleep. Tables that wait for the user do not count."""
    if draft.spec.lakehouse is None:
        return False
    report = mirror_report(draft)
    return report is None or bool(report.problem) or report.position < log.commit_lsn


def is_verifying(draft: Draft) -> bool:
    """Whether `lakehouse verify` runs. Its session is on the mirror's replica, whose activity does not count as use."""
    report = mirror_report(draft)
    return report is not None and report.is_verifying


def next_erasure_ms(draft: Draft) -> int | None:
    """When the mirror next has to run to erase deleted values; None if the lake has none."""
    report = mirror_report(draft)
    return report and report.erase_ms


def _conditions(draft: Draft, _log: Log) -> list[Condition]:
    if (declared := draft.spec.lakehouse) is None:
        return []
    if draft.stored.is_asleep:
        return [it for it in draft.stored.conditions if it.type == _TYPE]
    reason, text = _judge(draft, declared)
    return [Condition.of(_TYPE, reason == "TablesCurrent", reason, text[:REASON_CHARACTERS])]


def _judge(draft: Draft, declared: Lakehouse) -> tuple[str, str]:
    """The messages have no figure that changes with each round, which would cost a write of the status."""
    for name in (naming.lakehouse(draft.name), naming.lake_replica(draft.name)):
        member = draft.observed.members.get(name)
        if member is not None and (why := member.start_problem or ("" if member.running else member.exit)):
            return "MirrorFailing", f"{name}: {why}"
    report = mirror_report(draft)
    if report is None or report.problem == STARTING:
        return "MirrorStarting", f"{naming.lakehouse(draft.name)} does not answer yet"
    if report.problem:
        return "MirrorFailing", report.problem
    if report.stopped:
        return "TableStopped", report.first_problem + (f"; and {report.stopped - 1} more" if report.stopped > 1 else "")
    if report.copying:
        return "TablesCopying", f"`{draft.command('lakehouse')}` lists the tables that are being copied"
    if report.lag_seconds * 1000 > (limit_ms := _LAG_MS_MAX + 2 * declared.every):
        return "TablesBehind", report.first_problem or f"a table lags by more than {format_duration(limit_ms)}"
    if report.position == 0:
        return "TablesCopying", report.first_problem
    return "TablesCurrent", ""


LAKEHOUSE = Reporter(conditions=_conditions)
