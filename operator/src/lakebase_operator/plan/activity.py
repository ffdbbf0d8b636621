"""Judges from the computes' activity whether a lakebase is in use, and says how often the computes are asked."""

from lakebase_operator.api.client_status import SleepPhase
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.status import ClusterStatus

_POLLS_PER_PERIOD = 5
_POLL_MS_MAX = 60_000
"""Sleep begins late by a fifth of `sleepAfter`, or by this much, at most."""


def activity_age_ms_max(spec: ClusterSpec, status: ClusterStatus) -> int | None:
    """The time after which a platform asks a compute for its activity again. 0: in this observation; None: not at all."""
    period = spec.compute.sleep_after
    if period is None or not status.primary or status.failover is not None:
        return None
    if status.sleep is not None and status.sleep.phase is SleepPhase.CLOSED:
        return 0
    return min(period // _POLLS_PER_PERIOD, _POLL_MS_MAX)
