"""Decides whether a running compute gets other processors and memory in place or by a restart, and when (`rollout.py`)."""

from lakebase_operator.api.cluster import OWN_RESOURCES, ClusterSpec, HostedBranch
from lakebase_operator.plan.core.computes import cannot_start
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.model import ObservedMember, ObservedResize, ResizeMember, ResizeState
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
    if _has_failed(resize):
        draft.wait(f"{member.name}: cannot be resized in place, so it restarts: {resize.message}".removesuffix(": "))
        return False
    if resize.state is ResizeState.NOT_ASKED:
        draft.do(ResizeMember(member.name, member.instance))
    draft.wait(f"{member.name}: waits for its node to resize it")
    return True


def has_only_other_pod(member: ObservedMember, manifest: Manifest) -> bool:
    """Whether a member runs with the declared settings in a pod that differs. Kubernetes then appends to its revision."""
    return member.revision.startswith(f"{manifest.revision} ")


def waits_for_window(draft: Draft, manifest: Manifest) -> bool:
    """Whether a compute needs a restart only for its pod, and that restart has to wait for the next rollout.

    Other changes wait by being held (`operations/maintenance`). A size cannot: only the node knows if it needs a restart.
    """
    member, state = draft.observed.members.get(manifest.name), draft.stored.maintenance
    if draft.held is None or member is None or not has_only_other_pod(member, manifest) or (state and state.rollout):
        return False
    is_broken = not member.running or member.start_problem or cannot_start(draft.compute(member.name))
    if is_broken or member.leaving or draft.is_bootstrapping or draft.kind is Kind.SUCCESSOR:
        return False
    resize = member.resize
    if isinstance(draft.cluster, HostedBranch) and (resize is None or OWN_RESOURCES in draft.cluster.overrides):
        # A branch follows the rollouts of its lakebase, and what it declares itself does not wait.
        return False
    return resize is None or resize.lowers_memory_limit or _has_failed(resize)


def spec_of(draft: Draft, name: str) -> ClusterSpec:
    """The spec that a compute's settings are derived from. A postponed one still has the former memory."""
    if draft.held is None or name not in draft.postponed:
        return draft.spec
    return draft.spec.model_copy(update={"compute": draft.held.sized(draft.spec.compute)})


def _has_failed(resize: ObservedResize) -> bool:
    return resize.state is ResizeState.REFUSED or resize.pending_ms >= PENDING_MS_MAX


def is_being_resized(member: ObservedMember) -> bool:
    """Whether a node has a moment left to apply the declared resources. Higher requests meanwhile could make it fail."""
    resize = member.resize
    return resize is not None and resize.state is ResizeState.PENDING and resize.pending_ms < PENDING_MS_MAX
