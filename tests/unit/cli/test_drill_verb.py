"""`drill` on both targets: what it refuses, what it reports, and what it may kill. The test plays the operator."""

import pytest

from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.site import Role
from lakebase_operator.user_messages import CommandFailed
from lakebase_testing.verb_plays import play_drill, play_member
from lakebase_testing.verb_scene import SHARD, Scene


@pytest.mark.long
def test_drill_fails_on_a_bucket_that_ignores_conditions(scene: Scene) -> None:
    """It reports all the same, names what it could not measure, and deletes its branch."""
    play_drill(scene, honours_conditions=False)

    shown = scene.type("drill", "--seconds 1", 1)

    for part in ("conditional writes: IGNORED", "not measured: commit on a quorum: ", "drill-abcdef is deleted"):
        assert part in shown
    assert "slow cache: the disk of demo-0 takes" in shown
    assert "not measured: cache of demo-1: " in shown


def test_only_a_compute_of_the_branch_can_be_killed(scene: Scene) -> None:
    """Even if a branch's status named a member of its lakebase as the primary."""
    scene.type("branch create", "dev")
    members = [("demo-0", Role.COMPUTE, ""), ("demo-sk-0", Role.SAFEKEEPER, ""), ("dev-ps-0", Role.PAGE_SERVER, "dev")]
    runs = [play_member(scene, *member) for member in members]

    with scene.target() as target:
        for owner in (target, target.named("dev")):
            for name, _, _ in members:
                with pytest.raises(CommandFailed, match="was not killed"):
                    owner.kill_compute(name)

    assert all(each() for each in runs)


@pytest.mark.parametrize(
    ("status", "said"),
    [
        ({}, "demo has no page servers yet"),
        ({"shards": [SHARD], "phase": "Degraded", "summary": "a disk is full"}, "demo is Degraded (a disk is full)"),
    ],
)
def test_drill_refuses_a_lakebase_that_is_not_healthy(scene: Scene, status: Object, said: str) -> None:
    """It declares no branch."""
    scene.write(**status)

    assert said in (shown := scene.type("drill", expected=1))
    assert "making the branch" not in shown


def test_drill_gives_the_reason_why_its_branch_is_refused(scene: Scene) -> None:
    """On one machine the command counts the branches, and on Kubernetes the operator."""
    scene.monkeypatch.setattr("lakebase_operator.platform.local.branches.BRANCHES_MAX", 0)
    scene.write(shards=[SHARD])
    refusal = {"type": "Ready", "status": "False", "reason": "Refused", "message": "it can have no more"}
    scene.operator = lambda _: {"phase": "Refused", "conditions": [refusal]}

    assert "can have no more" in scene.type("drill", expected=1)
    assert not [path for path in scene.api.objects if "/branches/" in path]
