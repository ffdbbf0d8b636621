"""Keeps page servers running while object storage is away: they serve from their disks, but cannot start without it.

The platform asks object storage while the status has `awaitsStoreFor` (`platform/store_check.py`). It uses the declared keys and
endpoint, as the next page server will, so a manifest that corrects them passes, and one that spoils them does not.
"""

from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.pageserver import STORE_ACCESS


def may_stop(draft: Draft, name: str) -> bool:
    """Whether object storage has just answered for the stop of this page server. Has the platform ask it."""
    draft.awaits_store_for = name
    return draft.observed.store_answered_for == name


def may_restart(draft: Draft, manifest: Manifest) -> bool:
    """Whether the page server that is started with this manifest would reach object storage."""
    member, report = draft.observed.members[manifest.name], draft.page_server(manifest.name).report
    if member.leaving or draft.kind is Kind.SUCCESSOR:
        # It has been stopped already, or has no clients.
        return True
    trouble = report.storage_trouble if report is not None else None
    # Only the page server's own way there may be cut. If it is denied while the operator is not, the Secret has newer keys.
    is_cut_off = trouble is not None and not trouble.is_denied
    has_same_access = member.labels.get(STORE_ACCESS) == manifest.labels[STORE_ACCESS]
    return may_stop(draft, manifest.name) and not (is_cut_off and has_same_access)
