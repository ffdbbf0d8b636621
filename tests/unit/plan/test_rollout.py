"""Starts and restarts: one member at a time, never at the cost of the quorum; the primary is last, after a switchover."""

from dataclasses import replace

import pytest

from control_plane.scenes import (
    acts,
    cluster,
    ended,
    look,
    ready,
    silent,
    status_of,
    with_commit,
    with_compute,
    with_status,
    without_safekeepers,
)
from control_plane.world import World
from lakebase_operator.api.status import FailoverCause
from lakebase_operator.plan.model import EnsureMember, Observed, Plan, RemoveMember
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeRole

RESTARTED = {"parameters": {"max_connections": "200"}}
NEW = cluster(postgres=RESTARTED)


def started(decided: Plan) -> list[str]:
    """The members that the plan starts, restarts, or gives new files."""
    return [step.manifest.name for step in acts(decided) if isinstance(step, EnsureMember)]


def outdated(observed: Observed, *names: str) -> Observed:
    """The same observation, but these members run with an old manifest."""
    members = {
        name: replace(member, revision="old") if name in names else member for name, member in observed.members.items()
    }
    return replace(observed, members=members)


def test_a_changed_setting_reaches_replicas_first_and_the_primary_by_a_switchover() -> None:
    """Clients see a short interruption instead of a restart, and the other members serve during each step."""
    world = ready()
    world.cluster = NEW
    order: list[str] = []
    for _ in range(80):
        decided = world.round(world.operators[0])
        world.tick()
        if decided is not None:
            order += [name for name in started(decided) if name not in order]
    world.settle()

    assert order == ["demo-1", "demo-2", "demo-0"]
    record = status_of(world).failovers[0]
    assert (record.cause, record.source.primary) == (FailoverCause.SWITCHOVER, "demo-0")
    files = [world.members.manifests[f"demo-{n}"].files["compute.toml"] for n in range(3)]
    assert all('max_connections = "200"' in file for file in files)


def test_a_setting_that_postgresql_reads_again_reaches_all_computes_at_once() -> None:
    """Each compute gets new files and keeps its process: no step waits, and the primary stays the same."""
    world = ready()
    before = {name: member.instance for name, member in look(world).members.items()}

    decided = plan(cluster(postgres={"parameters": {"work_mem": "64MB"}}), look(world))
    world.cluster = cluster(postgres={"parameters": {"work_mem": "64MB"}})
    world.settle()

    assert (started(decided), decided.waiting) == (["demo-0", "demo-1", "demo-2"], ())
    assert before == {name: member.instance for name, member in look(world).members.items()}
    assert all('work_mem = "64MB"' in world.members.manifests[f"demo-{n}"].files["compute.toml"] for n in range(3))


def test_without_replicas_the_primary_is_restarted_in_place() -> None:
    """There is no replica for a switchover."""
    world = ready(compute={"replicas": 0})

    decided = plan(cluster(compute={"replicas": 0}, postgres=RESTARTED), look(world))

    assert started(decided) == ["demo-0"]


def test_a_planned_restart_is_no_failure_but_a_later_loss_of_the_grant_is() -> None:
    """Regression: the new pod of an only primary has no grant, which was recorded as `PrimaryUnreachable`."""
    declared, observed = cluster(compute={"replicas": 0}), look(ready(compute={"replicas": 0}))
    restarting = plan(declared, outdated(observed, "demo-0")).status
    back = plan(declared, with_status(observed, **dict(restarting))).status
    new_pod = with_compute(observed, "demo-0", role=ComputeRole.REPLICA, term=0)

    plans = [plan(declared, with_status(new_pod, **dict(status))) for status in (restarting, back)]

    causes = [it.status.failover and it.status.failover.cause.value for it in plans]
    assert causes == ["Switchover", "PrimaryUnreachable"]


def test_one_safekeeper_restarts_and_the_others_say_what_they_wait_for() -> None:
    """With two of three safekeepers down, there is no quorum."""
    decided = plan(cluster(), outdated(look(ready()), "demo-sk-0", "demo-sk-1", "demo-sk-2"))

    assert started(decided) == ["demo-sk-0"]
    assert decided.waiting == ("demo-sk-1: restart waits for demo-sk-0", "demo-sk-2: restart waits for demo-sk-0")


@pytest.mark.parametrize(
    "state",
    [
        {"running_ms": 1, "start_problem": "ImagePullBackOff: no such image"},
        {"running": False, "running_ms": 0, "ended_ms": 20_000, "quick_ends": 6, "exit": "exit status 1"},
    ],
    ids=["they have not begun", "they end at once"],
)
def test_members_that_do_not_start_get_a_corrected_manifest_at_once(state: dict[str, object]) -> None:
    """The operator's chart named an engine image that did not exist. After the correction, each safekeeper waited for the others
    for ever. A safekeeper that always ended with a bad image was started with that image again and again.
    """
    observed = without_safekeepers(outdated(look(ready()), "demo-sk-0", "demo-sk-1", "demo-sk-2"), 3)
    members = {
        name: replace(member, **state) if name.startswith("demo-sk") else member  # pyright: ignore[reportArgumentType]  # Fields are passed by name, untyped.
        for name, member in observed.members.items()
    }

    decided = plan(cluster(), replace(observed, members=members))

    assert started(decided) == ["demo-sk-0", "demo-sk-1", "demo-sk-2"]


def test_no_safekeeper_restarts_while_another_is_away() -> None:
    """The remaining safekeepers would be no quorum."""
    observed = without_safekeepers(outdated(look(ready()), "demo-sk-2"), 1)

    decided = plan(cluster(), observed)

    assert started(decided) == []
    assert "demo-sk-2: restart waits for demo-sk-0" in decided.waiting


@pytest.mark.parametrize(
    ("computes", "replicas", "ill", "restarted"),
    [
        (["demo-2"], 2, "demo-2", ["demo-2"]),
        (["demo-0"], 0, "demo-0", ["demo-0"]),
        (["demo-0"], 2, "demo-0", []),
        ([], 2, "demo-2", []),
    ],
    ids=["a replica", "the only compute", "a primary that others can replace", "a replica that has the new settings"],
)
def test_an_unhealthy_compute_restarts_before_members_that_wait_for_it(
    computes: list[str], replicas: int, ill: str, restarted: list[str]
) -> None:
    """One edit corrected a setting with which PostgreSQL did not start, and also changed a setting of page servers: compute and
    page server would wait for each other for ever.
    """
    observed = outdated(look(ready(compute={"replicas": replicas})), "demo-ps-0", *computes)

    decided = plan(cluster(compute={"replicas": replicas}), with_compute(observed, ill, state="recovering"))

    assert started(decided) == restarted
    assert decided.status.failover is None
    assert f"demo-ps-0: restart waits for {ill}" in decided.waiting


@pytest.mark.parametrize(
    ("names", "behind", "waiting"),
    [
        (["demo-0"], ["demo-1", "demo-2"], ("demo-0: restart waits for demo-1 to catch up",)),
        (["demo-0"], ["demo-1"], ()),
        (
            ["demo-0", "demo-2"],
            ["demo-1"],
            ("demo-0: restart waits for demo-2", "demo-2: restart waits for demo-1 to catch up"),
        ),
        (["demo-1", "demo-2"], ["demo-1", "demo-2"], ("demo-2: restart waits for demo-1",)),
    ],
    ids=["nobody to hand over to", "one is enough", "nobody to read from", "who is slow may get better settings"],
)
def test_a_compute_restarts_when_one_that_was_restarted_has_caught_up(
    names: list[str], behind: list[str], waiting: tuple[str, ...]
) -> None:
    """A replica starts at the last checkpoint, which may be gigabytes ago on a busy lakebase: as the primary, it would refuse
    writes until it has replayed them.
    """
    observed = with_commit(outdated(look(ready()), *names), 1 << 30)
    for name in {"demo-1", "demo-2"} - set(behind):
        observed = with_compute(observed, name, replay_lsn=1 << 30)

    decided = plan(cluster(), observed)

    assert decided.waiting == waiting
    is_held_up = any("catch up" in text for text in waiting)
    assert is_held_up == (started(decided) == [] and decided.status.failover is None)


def test_nothing_restarts_while_the_writer_changes() -> None:
    """Other changes wait for the end of the current one."""
    world = ready()
    world.agents["demo-0"].kill(world.now)
    world.round(world.operators[0])

    decided = plan(cluster(), outdated(look(world), "demo-sk-0"))

    assert started(decided) == []
    assert "demo-sk-0: restart waits for the change of the primary" in decided.waiting


def test_a_compute_that_cannot_start_gets_what_is_declared_also_while_the_writer_changes() -> None:
    """`ALTER SYSTEM` had set a library that does not exist, so no compute started. The change of the writer waited for a compute,
    and so the corrected setting never reached one.
    """
    world = ready()
    world.agents["demo-0"].kill(world.now)
    world.round(world.operators[0])
    observed = outdated(look(world), "demo-1", "demo-2")
    assert observed.stored is not None
    assert observed.stored.status.failover is not None
    stuck = with_compute(observed, "demo-1", state="recovering", failed_starts=1, start_error="no such library")

    decided = plan(cluster(), stuck)

    assert "demo-1" in started(decided)
    assert "demo-2: restart waits for the change of the primary" in decided.waiting


def test_an_ended_replica_is_started_again() -> None:
    """If the replica ends right after each start, the pauses between the starts grow."""
    observed = ended(look(ready()), "demo-2")

    assert started(plan(cluster(), observed)) == ["demo-2"]
    for quick_ends, ended_ms, expected in (
        (3, 100, []),
        (3, 3000, ["demo-2"]),
        (20, 20_000, []),
        (20, 31_000, ["demo-2"]),
    ):
        member = replace(observed.members["demo-2"], quick_ends=quick_ends, ended_ms=ended_ms, exit="exit status 1")
        decided = plan(cluster(), replace(observed, members={**observed.members, "demo-2": member}))
        assert started(decided) == expected
        assert bool(expected) != any("demo-2: crashed at startup" in text for text in decided.waiting)


@pytest.mark.parametrize(
    ("end", "times", "expected"),
    [
        ("killed by SIGKILL", 1, "killed, restarting"),
        ("exit status 137: its last line", 2, "killed 2 times in a row, restarting"),
        ("killed by SIGSEGV", 1, "crashed at startup (killed by SIGSEGV), restarting"),
    ],
)
def test_a_kill_is_no_crash_at_startup(end: str, times: int, expected: str) -> None:
    """Regression: a drill said "crashed at startup 1 times" of the primary that it had killed under load."""
    observed = ended(look(ready()), "demo-2")
    member = replace(observed.members["demo-2"], quick_ends=times, ended_ms=1, exit=end)

    decided = plan(cluster(), replace(observed, members={**observed.members, "demo-2": member}))

    assert f"demo-2: {expected}" in decided.waiting


def test_an_ended_primary_is_not_started_before_a_replica_has_its_term() -> None:
    """The old primary would elect itself after its start, but a replica can write sooner."""
    world = ready()
    world.agents["demo-0"].kill(world.now)
    seen: list[str] = []
    while (failover := status_of(world).failover) is None or failover.phase.value == "fence":
        decided = world.round(world.operators[0])
        seen += started(decided) if decided is not None else []

    assert "demo-0" not in seen
    world.settle()
    assert world.agents["demo-0"].role.value == "replica"


@pytest.mark.parametrize(
    ("ended_ms", "silent_ms", "silent_safekeepers", "expected"),
    [(500, 500, 0, []), (500, 500, 2, []), (1600, 500, 0, ["demo-0"]), (500, 1600, 0, ["demo-0"])],
)
def test_an_ended_primary_waits_for_late_answers_during_the_detection_time(
    ended_ms: int, silent_ms: int, silent_safekeepers: int, expected: list[str]
) -> None:
    """Regression: if the replicas missed a single observation, the primary was started cold instead of being replaced."""
    observed = without_safekeepers(ended(look(ready()), "demo-0", ended_ms), silent_safekeepers)
    for name in ("demo-0", "demo-1", "demo-2"):
        observed = silent(observed, name, silent_ms)

    assert started(plan(cluster(), observed)) == expected


def scaled(world: World, replicas: int) -> World:
    """Changes the declared number of replicas, and waits for the result."""
    world.cluster = cluster(compute={"replicas": replicas})
    world.settle()
    world.tick(20)
    world.settle()
    return world


def test_replicas_are_added_and_removed() -> None:
    """The primary stays the same; a removed replica loses its cache."""
    world = scaled(ready(), 3)
    assert sorted(world.agents) == ["demo-0", "demo-1", "demo-2", "demo-3"]

    scaled(world, 0).converge()

    assert sorted(world.agents) == ["demo-0"]
    assert (status_of(world).primary, status_of(world).term) == ("demo-0", 1)


@pytest.mark.parametrize(("state", "leaving"), [("running", "demo-2"), ("recovering", "demo-1")])
def test_a_replica_that_answers_queries_stays_before_one_that_does_not_yet(state: str, leaving: str) -> None:
    """The operator once removed the replica that served reads and could replace the primary, while the other one was still
    starting.
    """
    decided = plan(cluster(compute={"replicas": 1}), with_compute(look(ready()), "demo-1", state=state))

    staying = {grant.name for grant in decided.status.computes} - set(decided.status.draining)
    assert staying == {"demo-0", "demo-1", "demo-2"} - {leaving}


def test_members_that_nobody_granted_are_removed() -> None:
    """For example, a compute whose grant was removed."""
    observed = look(ready())
    stranger = replace(observed.members["demo-2"], name="demo-9")

    decided = plan(cluster(), replace(observed, members={**observed.members, "demo-9": stranger}))

    assert acts(decided) == [RemoveMember("demo-9", volume=True)]
