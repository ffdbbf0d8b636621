"""Compares a waiting standby's passwords and certificate authority with those of its source.

Each verification reads the source's from the restored database. The platform keeps what was found, and compares it again after
each look, so that a corrected Secret counts within a minute.
"""

from lakebase_operator.api.stream import StandbyStatus
from lakebase_operator.plan.core.draft import REASON_CHARACTERS, Draft
from lakebase_operator.plan.operations.standby.step_types import CompareLogins, LoginsReply

_NAMED_MAX = 5


def take_logins(draft: Draft, state: StandbyStatus, found: str) -> tuple[StandbyStatus, bool]:
    """Hands a verification's report to the platform. Returns the new state, and whether that is done."""
    return _compare(draft, state, CompareLogins(found))


def follow_logins(draft: Draft, state: StandbyStatus) -> StandbyStatus:
    """Compares again if there was a look since."""
    if not state.is_comparison_due or state.promotion or state.seal:
        return state
    after, is_done = _compare(draft, state, CompareLogins(None))
    # The source may have had the same change since the last verification.
    is_new = is_done and after.login_problem not in ("", state.login_problem)
    return after.but(is_verification_due=True) if is_new else after


def _compare(draft: Draft, state: StandbyStatus, step: CompareLogins) -> tuple[StandbyStatus, bool]:
    outcome = next(iter(draft.outcomes_of(step)), None)
    if outcome is None:
        draft.do(step)
        return state, False
    reply = outcome.answer if isinstance(outcome.answer, LoginsReply) else None
    problem = _problem(reply) if reply else f"the logins cannot be compared: {outcome.message}"
    return state.but(compared_ms=state.looked_ms, login_problem=problem[:REASON_CHARACTERS]), reply is not None


def _problem(reply: LoginsReply) -> str:
    found = {
        f"the password stored here is not the source's for {_names(reply.differing)}": reply.differing,
        f"no password is stored here for {_names(reply.missing)}": reply.missing,
        "spec.certificateAuthority does not lead to the root that the source's clients trust": reply.has_other_authority,
    }
    return "; ".join(text for text, applies in found.items() if applies)


def _names(users: tuple[str, ...]) -> str:
    return ", ".join(users[:_NAMED_MAX]) + (f" and {len(users) - _NAMED_MAX} more" if users[_NAMED_MAX:] else "")
