"""The phase and the conditions of a standby that waits. It has no `Available`, since no client is meant to reach it."""

from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.status import Condition
from lakebase_operator.api.stream import (
    LOGINS_MATCH,
    NOT_ECHOED,
    STANDBY_PHASE,
    STREAMING,
    StandbyStatus,
    other_standby_text,
)
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft

LAG_MS_MAX = 60_000
"""A larger lag makes the condition false. An idle source writes every 10 s, and the regions' clocks may differ."""
LOOK_AGE_MS_MAX = 300_000


def describe_standby(draft: Draft, state: StandbyStatus) -> None:
    """Takes the place of `conditions.describe`."""
    observed, (reason, text) = draft.observed, _judge(draft, state)
    # A silent source is no fault of the standby, and is when it is needed.
    is_ready = reason in (
        "StreamCurrent",
        "SourceSilent",
        "SourceHandedOver",
        "StreamGap",
        "ProbeUnanswered",
        "SealUnconfirmed",
    )
    conditions = [
        Condition.of("Ready", is_ready, STANDBY_PHASE if is_ready else reason, "" if is_ready else text),
        Condition.of(STREAMING, reason == "StreamCurrent", reason, text),
    ]
    if state.compared_ms:
        problem = state.login_problem
        conditions.append(Condition.of(LOGINS_MATCH, not problem, "LoginsDiffer" if problem else "SameLogins", problem))
    if (signer := observed.certificates.signer) is not None and signer.problem:
        conditions.append(Condition.of("Certificates", False, "SignerUnusable", signer.problem[:MESSAGE_CHARACTERS]))
    if observed.mistake:
        mistake = "; ".join(observed.mistake.splitlines())[:MESSAGE_CHARACTERS]
        conditions.append(Condition.of("Degraded", True, "ManifestRefused", mistake))
    draft.note(
        observed_generation=observed.generation,
        accepted_spec=observed.accepted_spec,
        refused_generation=observed.refused_generation,
        conditions=tuple(conditions),
        phase=STANDBY_PHASE,
        summary=f"{reason}: {text}" if text else "",
        waiting=tuple(draft.waiting),
        not_in_force=(),
    )


def _judge(draft: Draft, state: StandbyStatus) -> tuple[str, str]:
    if draft.since_ms(state.looked_ms or state.since_ms) > LOOK_AGE_MS_MAX:
        return "StreamUnreadable", "no look at the stream has ended for five minutes"
    if state.look_problem:
        return "StreamUnreadable", state.look_problem
    if (reach := state.reach) is None:
        return "StreamStarting", "the first look at the stream is under way"
    if state.other_standby and not state.seal:
        return "OtherStandbyPromoted", other_standby_text(state.other_standby)
    if reach.obstacle or reach.missing:
        return "TakeoverBlocked", reach.obstacle or reach.missing_text(draft.command)
    if state.unstarted_standby and not state.seal:
        return "SealUnconfirmed", f"the standby {state.unstarted_standby} has sealed the stream, but has not started"
    if state.verification_problem:
        return "StreamUnsound", state.verification_problem
    if reach.has_gap:
        return "StreamGap", "the source's newest commits cannot be restored before its next backup"
    if reach.is_ended:
        return "SourceHandedOver", "the stream has all of the source's commits"
    if state.lag_ms is None or state.lag_ms > LAG_MS_MAX:
        return (
            "SourceSilent",
            f"commits since {format_time(reach.complete_ms)} would be lost" if reach.complete_ms else "",
        )
    if reach.is_echoed is False:
        return "ProbeUnanswered", NOT_ECHOED
    return "StreamCurrent", ""
