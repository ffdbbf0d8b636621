"""Makes members outdated for `restart`, by a mark behind their revision.

A member keeps its mark until the next `restart`, and the status has one only during the rollout. So a lost status restarts
nothing.
"""

import re
from dataclasses import replace

from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import PROXY_ROLES

_MARK = re.compile(r"\+(\w+)")


def marked(draft: Draft, manifest: Manifest) -> Manifest:
    """Returns the manifest with the mark that the member is to have. Poolers and proxies get none: they keep their clients."""
    member, state = draft.observed.members.get(manifest.name), draft.stored.maintenance
    present = _MARK.search(member.revision) if member is not None else None
    mark = (state and state.rollout and state.rollout.mark) or (present and present[1])
    if not mark or manifest.role in PROXY_ROLES:
        return manifest
    return replace(manifest, revision=f"{manifest.revision}+{mark}")
