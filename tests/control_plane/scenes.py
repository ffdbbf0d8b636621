"""Starting points for tests: a cluster that is ready, the observation of one operator, and the planner's steps for it."""

import pickle
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import wraps

from control_plane.clusters import demo
from control_plane.world import Planner, World
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import ClusterStatus, Condition
from lakebase_operator.plan.model import Observed, Plan, Step, WriteStatus
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeReport, LastReport, LogReport


def made_once[**Arguments, Scene](make: Callable[Arguments, Scene]) -> Callable[Arguments, Scene]:
    """Runs a scene's rounds once for the same arguments. Each call returns a copy of its own, in a fiftieth of the time.

    A test that patches the planner or the world must do so after the call, or its patch would get into later copies.
    """
    pickled: dict[str, bytes] = {}

    @wraps(make)
    def copy(*arguments: Arguments.args, **keywords: Arguments.kwargs) -> Scene:
        key = repr((arguments, keywords))
        if key not in pickled:
            pickled[key] = pickle.dumps(make(*arguments, **keywords))
        return pickle.loads(pickled[key])

    return copy


def bring_up(**spec: object) -> World:
    """A ready cluster whose replicas have replayed the whole log."""
    world = World(demo(**spec))
    world.settle()
    world.tick(40)
    world.settle()
    return world


ready = made_once(bring_up)


def serving(planner: Planner = plan, *, has_local_proxy: bool = False, **spec: object) -> World:
    """A lakebase that has just begun to serve, by default with one replica. With the real planner, it is `made_once`."""
    return (_copy_of_serving if planner is plan else _begin_to_serve)(planner, has_local_proxy, spec)


def _begin_to_serve(planner: Planner, has_local_proxy: bool, spec: Mapping[str, object]) -> World:
    world = World(demo(**{"compute": {"replicas": 1}, **spec}), planner, has_local_proxy=has_local_proxy)
    world.converge()
    return world


_copy_of_serving = made_once(_begin_to_serve)


def until(world: World, holds: Callable[[], bool]) -> None:
    """Runs rounds until a condition holds that needs no name."""
    world.until("as expected", holds)


def look(world: World) -> Observed:
    """The observation of the first operator."""
    operator = world.operators[0]
    world.read_status(operator)
    world.read_facts(operator)
    assert operator.observed is not None
    return operator.observed


def status_of(world: World) -> ClusterStatus:
    """The stored status."""
    assert world.host.stored is not None
    return world.host.stored.status


def with_status(observed: Observed, **changes: object) -> Observed:
    """The same observation with another stored status."""
    assert observed.stored is not None
    status = observed.stored.status.model_copy(update=changes)
    return replace(observed, stored=replace(observed.stored, status=status))


def with_compute(observed: Observed, name: str, **changes: object) -> Observed:
    """The same observation, but with changes to what a compute's agent said."""
    heard = observed.computes[name]
    assert heard.report is not None
    said = replace(heard.report, **changes)  # pyright: ignore[reportArgumentType]  # Fields are passed by name, untyped.
    return replace(observed, computes={**observed.computes, name: replace(heard, report=said)})


def silent(observed: Observed, name: str, silent_ms: int) -> Observed:
    """The same observation, but the agent has not answered for `silent_ms`; its process has run for at least that long, if it
    runs.
    """
    last = observed.computes[name].report
    heard = LastReport[ComputeReport](last, silent_ms + 50, silent_ms, 1 + silent_ms // 150)
    member = observed.members[name]
    if member.running:
        member = replace(member, running_ms=max(member.running_ms, silent_ms))
    return replace(observed, computes={**observed.computes, name: heard}, members={**observed.members, name: member})


def writer_silent(observed: Observed, silent_ms: int | None, *, safekeepers: int = 3) -> Observed:
    """The same observation, but some safekeepers have not heard the writer for `silent_ms`; None: not since they started."""
    return _with_logs(observed, safekeepers, lambda log: replace(log, writer_silent_ms=silent_ms))


def with_commit(observed: Observed, commit_lsn: int) -> Observed:
    """The same observation, but the log is committed up to `commit_lsn`."""
    return _with_logs(observed, 3, lambda log: replace(log, commit_lsn=Lsn(commit_lsn)))


def _with_logs(observed: Observed, safekeepers: int, change: Callable[[LogReport], LogReport]) -> Observed:
    changed = dict(observed.safekeepers)
    for name in sorted(changed)[:safekeepers]:
        said = changed[name].report
        assert said is not None
        changed[name] = replace(changed[name], report=replace(said, logs=tuple(change(log) for log in said.logs)))
    return replace(observed, safekeepers=changed)


def ended(observed: Observed, name: str, ended_ms: int = 100) -> Observed:
    """The same observation, but the platform has seen the process end."""
    member = replace(observed.members[name], running=False, ended_ms=ended_ms, running_ms=0)
    return replace(observed, members={**observed.members, name: member})


def without_safekeepers(observed: Observed, count: int) -> Observed:
    """The same observation, but `count` safekeepers do not answer this operator."""
    changed = {
        name: replace(heard, age_ms=5000, silent_ms=5000, failures=20) if place < count else heard
        for place, (name, heard) in enumerate(sorted(observed.safekeepers.items()))
    }
    return replace(observed, safekeepers=changed)


def acts(decided: Plan) -> list[Step]:
    """The steps of a plan, except writes of the status."""
    return [step for step in decided.steps if not isinstance(step, WriteStatus)]


def conditions(decided: Plan) -> Mapping[str, Condition]:
    """The conditions in the status that a plan writes."""
    return {condition.type: condition for condition in decided.status.conditions}


def cluster(**spec: object) -> LakebaseCluster:
    """The manifest of the cluster in these scenes."""
    return demo(**spec)
