"""Decides whether a running compute gets other processors and memory in place, or by a restart (`rollout.py`)."""

from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.model import ObservedMember, ResizeMember, ResizeState
from lakebase_operator.resources.member_manifest import Manifest

PENDING_MS_MAX = 30_000
"""A node that has not found room by then is not waited for: a new pod can go to another node."""


def resize_in_place(draft: Draft, manifest: Manifest) -> bool:
    """Plans or awaits the resize of an outdated member. Returns False if the member has to restart instead."""
    member = draft.observed.members[manifest.name]
    resize = member.resize
    # A lower limit may be below what PostgreSQL has allocated, and the kernel would kill it.
    if resize is None or resize.revision != manifest.revision or resize.lowers_memory_limit or member.leaving:
        return False
    if resize.state is ResizeState.REFUSED or resize.pending_ms >= PENDING_MS_MAX:
        draft.wait(f"{member.name}: cannot be resized in place, so it restarts: {resize.message}".removesuffix(": "))
        return False
    if resize.state is ResizeState.NOT_ASKED:
        draft.do(ResizeMember(member.name, member.instance))
    draft.wait(f"{member.name}: waits for its node to resize it")
    return True


def is_being_resized(member: ObservedMember) -> bool:
    """Whether a node has a moment left to apply the declared resources. Higher requests meanwhile could make it fail."""
    resize = member.resize
    return resize is not None and resize.state is ResizeState.PENDING and resize.pending_ms < PENDING_MS_MAX
