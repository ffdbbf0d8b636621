"""Owners of shards: each new disk gets a new generation, which is granted before the page server starts; all agents get the new
shard map.
"""

from dataclasses import replace

import pytest

from control_plane.scenes import acts, cluster, look, ready, silent, status_of, with_compute, with_status
from lakebase_operator.plan.model import EnsureMember, Observed, ObservedMember, PushShardMap
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import (
    CallProblem,
    LastReport,
    PageServerProgress,
    PageServerReport,
    SafekeeperReport,
)

OBSERVED = look(ready())


def with_page_server(observed: Observed, **changes: object) -> Observed:
    """The same observation, but with changes to the platform's view of the page server."""
    member = replace(observed.members["demo-ps-0"], **changes)  # pyright: ignore[reportArgumentType]  # Fields are passed by name, untyped.
    members: dict[str, ObservedMember] = {**observed.members, "demo-ps-0": member}
    return replace(observed, members=members)


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"disk": "", "running": False}, "its page server's disk is gone"),
        ({"disk": "another"}, "its page server has another disk"),
        ({"running": False, "quick_ends": 5}, "its page server has ended soon after its start 5 times"),
    ],
)
def test_a_lost_owner_is_followed_by_the_next_generation(changes: dict[str, object], text: str) -> None:
    """The first plan grants the generation with a new shard map; the next plan starts the process."""
    decided = plan(cluster(), with_page_server(OBSERVED, **changes))

    assert acts(decided) == []
    assert [(shard.generation, shard.disk) for shard in decided.status.shards] == [(2, "")]
    assert decided.status.shard_map_version == 2
    assert [event.message for event in decided.events] == [f"shard 0: {text}; generation 2 begins on demo-ps-0"]


def test_the_end_of_the_previous_generation_does_not_count_again() -> None:
    """After the grant, the operator still sees the end of the old process. If this end counted again, each round would grant
    another generation. A round with a grant does nothing else, so a failover would stand still.
    """
    ended = with_page_server(OBSERVED, running=False, quick_ends=5)

    decided = plan(cluster(), with_status(ended, shards=plan(cluster(), ended).status.shards))

    assert [shard.generation for shard in decided.status.shards] == [2]
    started = [step.manifest for step in acts(decided) if isinstance(step, EnsureMember)]
    assert [manifest.labels["generation"] for manifest in started if manifest.name == "demo-ps-0"] == ["2"]


def test_a_page_server_that_is_down_with_its_disk_keeps_its_generation() -> None:
    """The platform starts the page server again; a new generation would only lose its cache."""
    decided = plan(cluster(), with_page_server(OBSERVED, running=False, ended_ms=60_000))

    assert [shard.generation for shard in decided.status.shards] == [1]
    assert acts(decided) == []


@pytest.mark.parametrize(
    ("silent_ms", "connected", "missed_ms", "generation"),
    [
        (9_000, False, 9_000, 1),
        (11_000, True, 1_000, 1),
        (11_000, False, None, 2),
        (2_000, False, 11_000, 2),
        (2_000, False, None, 1),
    ],
)
def test_a_silent_page_server_is_replaced_when_safekeepers_miss_it_too(
    silent_ms: int, connected: bool, missed_ms: int | None, generation: int
) -> None:
    """Like the loss of a writer, this needs two sources, since the operator itself may be cut off. A new leader uses the times
    that the safekeepers report.
    """
    safekeepers = {
        name: replace(
            heard,
            report=replace(
                heard.report,
                logs=tuple(
                    replace(
                        log,
                        shards=tuple(replace(shard, connected=connected, silent_ms=missed_ms) for shard in log.shards),
                    )
                    for log in heard.report.logs
                ),
            ),
        )
        for name, heard in OBSERVED.safekeepers.items()
        if heard.report is not None
    }
    last = OBSERVED.page_servers["demo-ps-0"].report
    silent = {"demo-ps-0": LastReport[PageServerReport](last, silent_ms, silent_ms, 40)}
    observed = with_page_server(OBSERVED, running_ms=60_000)

    decided = plan(cluster(), replace(observed, safekeepers=safekeepers, page_servers=silent))

    assert [shard.generation for shard in decided.status.shards] == [generation]


def test_a_page_server_that_attaches_its_shard_is_not_replaced() -> None:
    """A large shard takes longer to load than a page server may be silent. Its replacement once started again on an empty disk,
    and so on for ever.
    """
    refused = LastReport[PageServerReport](None, 0, 300_000, 900, CallProblem.REFUSED)
    observed = with_page_server(OBSERVED, running_ms=300_000)
    safekeepers = {
        name: without_feed(heard, silent=False, silent_ms=300_000) for name, heard in OBSERVED.safekeepers.items()
    }

    for trouble, generation in ((CallProblem.REFUSED, 1), (CallProblem.UNREACHABLE, 2)):
        asked = {"demo-ps-0": replace(refused, problem=trouble)}
        decided = plan(cluster(), replace(observed, safekeepers=safekeepers, page_servers=asked))
        assert [shard.generation for shard in decided.status.shards] == [generation], trouble

    # After 15 minutes it is given up all the same.
    late = with_page_server(OBSERVED, running_ms=900_000)
    decided = plan(cluster(), replace(late, safekeepers=safekeepers, page_servers={"demo-ps-0": refused}))
    assert [shard.generation for shard in decided.status.shards] == [2]

    # One that says what it loads may take hours, but not stand still for that long.
    late = replace(with_page_server(OBSERVED, running_ms=9_000_000), safekeepers=safekeepers)
    for still_ms, generation in ((899_999, 1), (900_000, 2)):
        progress = {"demo-ps-0": PageServerProgress(still_ms, is_advancing=True)}
        decided = plan(cluster(), replace(late, page_servers={"demo-ps-0": refused}, progress=progress))
        assert [shard.generation for shard in decided.status.shards] == [generation]


@pytest.mark.parametrize(
    ("beside", "generation"),
    [("silent", 2), ("answers", 1), ("elsewhere", 1), ("late", 1), ("unknown", 2), ("writes", 1), ("zone", 2)],
)
def test_a_page_server_is_replaced_sooner_when_its_whole_machine_is_silent(beside: str, generation: int) -> None:
    """A new primary that needs a page of this page server cannot accept writes. The operator's first call to each member of the
    machine has got no answer, and no refusal either. This also counts for a new leader, which has never had an answer from the
    machine.

    On a busy machine all answers are late, and no page server is replaced. While the primary writes, there is no hurry: the
    machine may only stand still for seconds, and a replacement would lose the cache.
    """
    machines = {"demo-ps-0": "worker", "demo-sk-0": "other" if beside == "elsewhere" else "worker"}
    members = {
        name: replace(member, running_ms=60_000, machine=machines.get(name, "third"))
        for name, member in OBSERVED.members.items()
    }
    age_ms = 900 if beside == "late" else 4_000
    last = OBSERVED.page_servers["demo-ps-0"].report
    if beside == "zone":
        members["demo-ps-0"] = replace(members["demo-ps-0"], zone="a")
        members["demo-sk-0"] = replace(members["demo-sk-0"], zone="a", machine="other")
    missed = replace(
        OBSERVED,
        members=members,
        page_servers={"demo-ps-0": LastReport[PageServerReport](last, age_ms, 4_000, 1)},
        safekeepers={
            name: without_feed(heard, silent=beside in {"silent", "late", "writes", "zone"} and name == "demo-sk-0")
            for name, heard in OBSERVED.safekeepers.items()
        },
    )
    if beside == "unknown":
        missed = replace(
            missed,
            page_servers={"demo-ps-0": LastReport[PageServerReport](None, 0, 4_000, 1)},
            safekeepers={**missed.safekeepers, "demo-sk-0": LastReport[SafekeeperReport](None, 0, 4_000, 1)},
        )

    if beside != "writes":
        missed = silent(missed, "demo-0", 4_000)

    assert [shard.generation for shard in plan(cluster(), missed).status.shards] == [generation]


def without_feed(
    heard: LastReport[SafekeeperReport], *, silent: bool, silent_ms: int = 4_000
) -> LastReport[SafekeeperReport]:
    """A safekeeper's answer that was `silent_ms` after the last message of the page server."""
    assert heard.report is not None
    logs = tuple(
        replace(log, shards=tuple(replace(shard, connected=True, silent_ms=silent_ms) for shard in log.shards))
        for log in heard.report.logs
    )
    said = replace(heard.report, logs=logs)
    return LastReport(said, 4_000, 4_000, 1) if silent else replace(heard, report=said)


def test_a_lost_page_server_comes_back_with_the_next_generation_on_a_new_disk() -> None:
    """After a few rounds, every agent has the new shard map."""
    world = ready()
    world.page_servers["demo-ps-0"].running = False
    world.page_servers["demo-ps-0"].disk = ""

    for _ in range(6):
        world.round(world.operators[0])
    world.settle()

    server = world.page_servers["demo-ps-0"]
    assert (server.generation, server.running, world.storage.data[server.branch].claims[(0, 2)]) == (
        2,
        True,
        server.disk,
    )
    assert {agent.shard_map_version for agent in world.agents.values()} == {2}
    assert status_of(world).shards[0].disk == server.disk


def test_agents_with_an_older_map_are_told_and_the_others_left_alone() -> None:
    """Their configuration files get the new map later, without a restart."""
    decided = plan(cluster(), with_compute(OBSERVED, "demo-1", shard_map_version=0))

    pushed = [step for step in acts(decided) if isinstance(step, PushShardMap)]
    assert [(step.member, step.version, [shard.generation for shard in step.shards]) for step in pushed] == [
        ("demo-1", 1, [1])
    ]


def test_a_settled_cluster_is_left_alone() -> None:
    """The plan has no steps, so an idle cluster causes no writes to the store."""
    assert plan(cluster(), OBSERVED).steps == ()


def test_members_get_their_files_again_when_these_are_not_in_place() -> None:
    """If only the shard map has changed, the member does not restart."""
    world = ready()
    observed = look(world)
    member = replace(observed.members["demo-2"], digest="other")

    decided = plan(cluster(), replace(observed, members={**observed.members, "demo-2": member}))

    assert [step.manifest.name for step in acts(decided) if isinstance(step, EnsureMember)] == ["demo-2"]
