"""The planner decides and the appliers obey: what steps say about restarts and volumes, and the appliers' branch counts."""

import ast
from dataclasses import replace
from pathlib import Path

import pytest

import lakebase_operator.platform
from control_plane.scenes import acts, cluster, ended, look, ready, status_of, with_status
from control_plane.site import SimulatedSite
from lakebase_operator.plan.model import EnsureMember, Observed, RemoveMember
from lakebase_operator.plan.planner import plan

PLATFORM = Path(lakebase_operator.platform.__file__).parent
BRANCHES = {
    "kubernetes/apply.py": 26,
    "kubernetes/apply_endpoints.py": 6,
    "kubernetes/apply_members.py": 52,
    "kubernetes/apply_objects.py": 28,
    "local/apply.py": 28,
}
"""Before raising a number, check the new branch: it may ask how far a step has got, or handle an error. A branch that chooses
what happens to a member belongs in `plan/`, as a step or a field of one."""

WORLD = ready()
OBSERVED = look(WORLD)


def branches(path: Path) -> int:
    """Counts `if` in all its forms, `except`, `while`, and each further operand of `and` and `or`."""
    count = 0
    for node in ast.walk(ast.parse(path.read_text())):
        match node:
            case ast.If() | ast.IfExp() | ast.ExceptHandler() | ast.While():
                count += 1
            case ast.BoolOp():
                count += len(node.values) - 1
            case ast.comprehension():
                count += len(node.ifs)
            case ast.match_case():
                # A plain case only dispatches on the kind of step.
                count += node.guard is not None
            case _:
                pass
    return count


def test_appliers_gain_no_branches_unnoticed() -> None:
    """The model check runs the planner only, so it cannot find a wrong decision in an applier."""
    counted = {path.relative_to(PLATFORM).as_posix(): branches(path) for path in PLATFORM.glob("*/apply*.py")}

    assert counted == BRANCHES


def with_member(observed: Observed, name: str, **changes: object) -> Observed:
    """The same observation, but with changes to the platform's view of one member."""
    member = replace(observed.members[name], **changes)  # pyright: ignore[reportArgumentType]  # Fields are passed by name, untyped.
    return replace(observed, members={**observed.members, name: member})


def step_for(observed: Observed, name: str) -> EnsureMember:
    """The one EnsureMember that the plan has for this member."""
    steps = [step for step in acts(plan(cluster(), observed)) if isinstance(step, EnsureMember)]
    [step] = [step for step in steps if step.manifest.name == name]
    return step


@pytest.mark.parametrize(
    ("name", "changes", "restarts"),
    [
        ("demo-sk-0", {"revision": "old"}, True),
        ("demo-sk-0", {"revision": "old", "running": False, "quick_ends": 2}, True),
        ("demo-sk-0", {"revision": "old", "start_problem": "no such image"}, True),
        ("demo-sk-0", {"digest": "old"}, False),
        ("demo-sk-0", {"instance": "", "revision": "", "running": False}, False),
        ("demo-ps-0", {"revision": "old"}, True),
        ("demo-1", {"revision": "old"}, True),
        ("demo-1", {"digest": "old"}, False),
        ("demo-1", {"running": False}, False),
    ],
)
def test_a_step_restarts_only_a_member_of_another_revision(
    name: str, changes: dict[str, object], restarts: bool
) -> None:
    """A step that starts a member or updates its files may arrive late, and must not stop a process then."""
    step = step_for(replace(with_member(OBSERVED, name, **changes), store_answered_for=name), name)

    assert (step.restarts, step.abandons_generation) == (restarts, None)


@pytest.mark.parametrize(("name", "keeps_running"), [("demo-sk-0", True), ("demo-ps-0", True), ("demo-1", False)])
def test_the_platform_restarts_every_role_but_computes(name: str, keeps_running: bool) -> None:
    """Whether a compute starts again or loses its term is a decision of the planner."""
    step = step_for(with_member(ended(OBSERVED, name), name, digest="old"), name)

    assert step.keeps_running is keeps_running


@pytest.mark.parametrize(
    ("labels", "has_volumes", "abandoned"),
    [
        ({"generation": "4"}, True, 4),
        ({"generation": "2"}, True, 2),
        ({"generation": "6"}, True, None),
        ({}, True, None),
        ({"generation": "4"}, False, None),
    ],
)
def test_only_the_volume_of_an_earlier_generation_is_abandoned(
    labels: dict[str, str], has_volumes: bool, abandoned: int | None
) -> None:
    """Generation 5 is granted. A later one was started by an operator with a newer status; a local directory is always usable."""
    site = SimulatedSite()
    site.has_volumes = has_volumes
    shards = tuple(shard.model_copy(update={"generation": 5, "disk": ""}) for shard in status_of(WORLD).shards)
    observed = with_member(with_status(OBSERVED, shards=shards), "demo-ps-0", labels=labels, revision="old")

    step = step_for(replace(observed, site=site), "demo-ps-0")

    assert (step.restarts, step.abandons_generation) == (True, abandoned)


def test_strays_of_a_copy_are_removed_at_once() -> None:
    """While a restored page server shuts down, it still writes to the original's object storage."""
    observed = replace(with_member(OBSERVED, "demo-ps-0", is_stray=True), copy="restored from a backup")

    assert acts(plan(cluster(), observed)) == [RemoveMember("demo-ps-0", volume=False, at_once=True)]
