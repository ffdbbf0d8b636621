"""Tells the states of a lakebase apart. During a restore, and shortly after it, members of two states run side by side.

Each state is planned from a *view*: the observation without the other states' members, reports and outcomes. So the recipes need
not know that there are several. Read next: `restore/phases.py`.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace

from lakebase_operator.api.status import Grants
from lakebase_operator.naming import page_server
from lakebase_operator.plan.certificate_model import Certificates
from lakebase_operator.plan.model import Applied, Endpoints, EnsureMember, Observed, RemoveMember, StoreAnswer
from lakebase_operator.resources.site import Role

_OF_ONE_STATE = (Role.COMPUTE, Role.PAGE_SERVER)


def state_of(observed: Observed, name: str) -> str:
    """The UUID of the state that a compute or page server was started for; empty for any other or an unknown member."""
    member = observed.members.get(name)
    return member.labels.get("branch", "") if member is not None and member.role in _OF_ONE_STATE else ""


def own_view(observed: Observed) -> Observed:
    """The view of the state that the status has."""
    status = observed.status
    identity, description = status.identity, observed.description
    if identity is None:
        return observed
    if status.bootstrap.log_created and description is not None and description.identity != identity:
        # Object storage describes the main branch, and a restore has just made another one main.
        observed = replace(observed, store=StoreAnswer.UNKNOWN, description=None)
    has_list = any(last.report and last.report.branch_list_version for last in observed.page_servers.values())
    if observed.host is not None or not (has_list or status.branch_list_version or status.restore):
        # Only a lakebase that has a branch list, or is about to get one, can have a second state.
        return observed
    named = {grant.name for grant in status.computes}
    named |= {page_server(observed.name, shard.shard) for shard in status.owned_shards}

    def is_own(name: str) -> bool:
        # On Kubernetes a removed member loses its labels before its process ends, and may be of any state.
        state = state_of(observed, name)
        return state == identity.branch if state else name in named

    own = ("", identity.branch)
    return replace(
        _only(observed, is_own),
        members={name: member for name, member in observed.members.items() if state_of(observed, name) in own},
        outcomes=tuple(applied for applied in observed.outcomes if _state_of_step(observed, applied) in own),
    )


def successor_view(observed: Observed, successor: Grants) -> Observed:
    """The view of the state that a restore is starting. It has no endpoints, no requests and no jobs."""
    assert successor.identity is not None, "a successor is granted together with its identity"
    branch = successor.identity.branch
    description = observed.successor_description
    if description is not None and description.identity != successor.identity:
        description = None
    return replace(
        _only(observed, lambda name: state_of(observed, name) == branch),
        store=StoreAnswer.UNKNOWN if description is None else StoreAnswer.FOUND,
        description=description,
        outcomes=tuple(applied for applied in observed.outcomes if _state_of_step(observed, applied) == branch),
        endpoints=Endpoints(),
        certificates=Certificates(),
        jobs={},
        lacks_login=False,
        request=None,
    )


def _only(observed: Observed, is_wanted: Callable[[str], bool]) -> Observed:
    def wanted[Value](by_name: Mapping[str, Value]) -> dict[str, Value]:
        return {name: value for name, value in by_name.items() if is_wanted(name)}

    return replace(
        observed,
        members=wanted(observed.members),
        computes=wanted(observed.computes),
        page_servers=wanted(observed.page_servers),
    )


def _state_of_step(observed: Observed, applied: Applied) -> str:
    """The UUID of the state whose log or member a step was for; empty if it was for the lakebase as a whole."""
    step = applied.step
    match step:
        case EnsureMember(manifest):
            return manifest.labels["branch"] if manifest.role in _OF_ONE_STATE else ""
        case RemoveMember(name):
            return state_of(observed, name)
        case _ if (identity := getattr(step, "identity", None)) is not None:
            return identity.branch
        case _:
            return state_of(observed, getattr(step, "member", ""))
