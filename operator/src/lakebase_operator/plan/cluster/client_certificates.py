"""Decides which roles get a client certificate, a renewed one, or lose theirs. It needs no compute, so sleep delays nothing."""

from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.model import Result
from lakebase_operator.plan.roles_model import SetClientCertificate
from lakebase_operator.resources.client_tls import certificate_name

_NEW_AT_ONCE = 2
"""A round waits for its steps, and a certificate takes some 50 ms. The others follow in the next rounds."""
_REPEATED_AT_ONCE = 8
"""Failed steps are counted apart, so that they do not hold up the other roles."""


def keep_client_certificates(draft: Draft, _log: Log) -> None:
    """Plans SetClientCertificate. Call it after `roll_out`, to whose differences it adds."""
    seen = draft.observed.certificates
    if not seen.members:
        # The authority is made with the first member's certificate.
        return
    wanted = {certificate_name(role): role for role in draft.spec.certified_roles}
    due = [name for name in wanted if draft.observed.now_ms >= seen.clients.get(name, 0)]
    surplus = sorted(seen.clients.keys() - wanted.keys())
    steps = [SetClientCertificate(name, is_wanted=name in wanted) for name in (*due, *surplus)]
    failed = {step for step, outcome in draft.outcomes(SetClientCertificate) if outcome.result is not Result.DONE}
    repeated, new = [it for it in steps if it in failed], [it for it in steps if it not in failed]
    for step in (*repeated[:_REPEATED_AT_ONCE], *new[:_NEW_AT_ONCE]):
        draft.do(step)
    if draft.differences is not None and (surplus or wanted.keys() - seen.clients.keys()):
        draft.differences += ("client certificates of roles are yet to be issued or removed",)
