"""The beginning and the end of a branch, in the branch's own plan. In between it is planned like any lakebase.

The branch's parent makes it in object storage, and the host removes its data (`cluster/branch_lifecycle.py`).
"""

from lakebase_operator.api.branch_status import BranchEntry, BranchState, Origin
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import format_size
from lakebase_operator.api.status import Bootstrap, Condition, Identity, MemberCounts
from lakebase_operator.plan.branch.rebuild_status import computes_of, request_to_skip
from lakebase_operator.plan.branch_model import Host
from lakebase_operator.plan.cluster.membership import lent_safekeepers
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.states import state_of
from lakebase_operator.plan.model import Endpoints, PointEndpoints, RemoveMember

_MIB = 1 << 20


def begin_branch(draft: Draft, host: Host) -> None:
    """Grants the identity and the first compute, once object storage has the branch."""
    entry, declared, description = host.entry, host.declared, draft.observed.description
    earlier = [
        name for name in sorted(draft.observed.members) if state_of(draft.observed, name) not in ("", declared.branch)
    ]
    if earlier:
        # They have the names that this branch needs, and their shard maps and positions would be taken for its own.
        for name in earlier:
            draft.do(RemoveMember(name, volume=True))
        draft.wait(f"branch: waits for the processes of an earlier branch {declared.name} to end")
    elif entry is None and declared.exists:
        draft.wait(
            f"branch: waits for {host.name} to find {declared.branch} in object storage, under the name {declared.name}"
        )
    elif entry is None or entry.state is not BranchState.MADE:
        draft.wait(
            f"branch: waits for {(entry.problem if entry else '') or f'{declared.parent or host.name} to make it'}"
        )
    elif host.status.identity is None or description is None or description.identity.branch != declared.branch:
        draft.wait("branch: waits for object storage")
    else:
        draft.grant(
            identity=Identity(cluster=host.status.identity.cluster, branch=declared.branch),
            safekeepers=lent_safekeepers(draft),
            computes=computes_of(draft, declared.branch),
            # If a page server has owned a shard, the status was lost: a new log would lose the branch's commits.
            bootstrap=Bootstrap(log_created=description.may_be_written),
            last_request=request_to_skip(draft),
        )
        draft.event("Created", f"branch {declared.branch} of {declared.parent or host.name} at {entry.lsn}")


def end_branch(draft: Draft, entry: BranchEntry) -> None:
    """Removes the members of a branch that has expired or was refused, and says why."""
    for name in sorted(draft.observed.members):
        draft.do(RemoveMember(name, volume=True))
    endpoints = draft.observed.endpoints
    if endpoints.read_write or endpoints.read_only or endpoints.proxy or endpoints.is_asleep:
        draft.do(PointEndpoints(Endpoints()))
    reason = entry.state.value
    if draft.stored.phase != reason:
        draft.event(reason, entry.problem, warning=entry.state is BranchState.REFUSED)
    draft.note(
        observed_generation=draft.observed.generation,
        phase=reason,
        summary=f"{reason}: {entry.problem}",
        conditions=(Condition(type="Ready", status="False", reason=reason, message=entry.problem),),
        members=MemberCounts(),
        replicas=0,
        waiting=(),
        not_in_force=(),
        first_errors=(),
    )


def note_origin(draft: Draft, host: Host) -> None:
    """Notes where the branch comes from, when it expires, and what it costs."""
    entry, declared = host.entry, host.declared
    alone = entry.alone_bytes if entry is not None else None
    origin = Origin(
        parent=declared.parent or host.name,
        lsn=entry.lsn if entry is not None else "",
        at=format_time(entry.at_ms) if entry is not None and entry.at_ms else "",
        expires=format_time(declared.expires_ms) if declared.expires_ms else "",
        holds_alone="" if alone is None else format_size(max(1, -(-alone // _MIB)) * _MIB),
    )
    draft.note(origin=origin)
