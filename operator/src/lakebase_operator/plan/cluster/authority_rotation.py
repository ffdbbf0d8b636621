"""Decides when the certificate authority is replaced, and which certificates are overdue. The platform issues them."""

from lakebase_operator import naming
from lakebase_operator.plan.certificate_model import ObservedSigner, RenewAuthority
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.resources.roles import ROLES

_DAY_MS = 86_400_000
LATE_MS = 14 * _DAY_MS
"""A renewal that is overdue by this much needs a person. A member's certificate still has some months left then."""
ENDING_MS_MAX = 30 * _DAY_MS
"""How long before a user's own authority expires the warning begins; less if it is valid for under four months."""


def renew_authority(draft: Draft, _log: Log) -> None:
    """Plans RenewAuthority when it is due. The step is repeated until every running member is ready for it."""
    due_ms = draft.observed.certificates.authority
    if due_ms is not None and draft.observed.now_ms >= due_ms:
        # A lakehouse whose image is missing must not let the whole lakebase's authority expire.
        running = (
            it for it in draft.observed.members.values() if not (ROLES[it.role].is_optional and it.start_problem)
        )
        members = sorted((member.name, member.role) for member in running if member.running)
        draft.do(RenewAuthority(due_ms, tuple(members)))


def late(draft: Draft) -> list[str]:
    """The names of the members and roles whose certificates are overdue, and of the authority's Secret if the authority is."""
    certificates = draft.observed.certificates
    due = dict(certificates.members)
    due |= {naming.client_certificate(draft.name, name): due_ms for name, due_ms in certificates.clients.items()}
    if certificates.authority is not None:
        due[naming.authority(draft.name)] = certificates.authority
    return sorted(name for name, due_ms in due.items() if due_ms and draft.observed.now_ms >= due_ms + LATE_MS)


def is_ending(signer: ObservedSigner, now_ms: int) -> bool:
    """Whether the authority expires soon and was not renewed; cert-manager renews with a third of the validity left."""
    return now_ms >= signer.ends_ms - min(ENDING_MS_MAX, (signer.ends_ms - signer.begins_ms) // 4)
