"""No page server is stopped on purpose while the next one could not start, and what the status says about object storage."""

from dataclasses import replace

import pytest

from control_plane.acts import DEEPLY_SLEEPY
from control_plane.scenes import acts, cluster, conditions, look, serving, with_status
from control_plane.world import World
from lakebase_operator.plan.model import EnsureMember, Observed
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import StorageTrouble

WAITS = "demo-ps-0: restart waits for object storage"
SILENCE = StorageTrouble("put: no answer")
DENIAL = StorageTrouble("SignatureDoesNotMatch", is_denied=True)
HISTORY = {"history": "2h"}
"""A change that needs a restart of the page servers."""


def reporting(observed: Observed, **changes: object) -> Observed:
    """The same observation, with changes to what the page server said."""
    last = observed.page_servers["demo-ps-0"]
    assert last.report is not None
    said = replace(last.report, **changes)  # pyright: ignore[reportArgumentType]  # Fields are passed by name, untyped.
    return replace(observed, page_servers={"demo-ps-0": replace(last, report=said)})


def starts(world: World) -> int:
    """How often the page server has started."""
    return world.page_servers["demo-ps-0"].instance


@pytest.mark.parametrize("change", [{"retention": HISTORY}, {"safekeepers": {"count": 5}}])
def test_a_restart_waits_for_object_storage(change: dict[str, object]) -> None:
    """Regression: a new safekeeper during an outage restarted the page server, and reads hung until the store was back."""
    world = serving()
    world.storage.is_away = True
    world.declare(**change)

    world.until("the wait", lambda: WAITS in world.status.waiting)
    world.rounds(20, ticks=10)
    assert (starts(world), world.status.holds("Ready")) == (1, True)

    world.storage.is_away = False
    world.converge()
    assert (starts(world), world.status.awaits_store_for) == (2, None)


@pytest.mark.parametrize(
    ("trouble", "changes", "restarts"),
    [
        (SILENCE, {}, False),
        (SILENCE, {"endpoint": "http://new:9000"}, True),
        (SILENCE, {"credentials": {"secretName": "new"}}, True),
        # The operator has read the Secret anew, so its keys are right.
        (DENIAL, {}, True),
    ],
)
def test_a_page_server_that_alone_lacks_the_store_restarts_only_if_that_may_help(
    trouble: StorageTrouble, changes: dict[str, object], restarts: bool
) -> None:
    """The store answers the operator. A manifest that cures the page server must not wait for that cure."""
    world = serving()
    store = {"url": world.cluster.spec.object_storage.url, **changes}
    observed = with_status(reporting(look(world), storage_trouble=trouble), awaits_store_for="demo-ps-0")

    decided = plan(
        cluster(compute={"replicas": 1}, retention=HISTORY, objectStorage=store),
        replace(observed, store_answered_for="demo-ps-0"),
    )

    assert any(isinstance(step, EnsureMember) and step.restarts for step in acts(decided)) is restarts
    assert (WAITS in decided.waiting) is not restarts


def test_a_lagging_page_server_does_not_restart_out_of_turn_during_an_outage() -> None:
    """An unhealthy member restarts first, and an outage makes a page server lag."""
    world = serving()
    world.declare(retention=HISTORY)

    decided = plan(world.cluster, reporting(look(world), lag_bytes=1 << 30))

    assert (acts(decided), decided.waiting) == ([], (WAITS,))


def test_page_servers_do_not_sleep_during_an_outage() -> None:
    """With nothing to upload their flush succeeds, but the next client could not wake the lakebase."""
    world = serving(compute=DEEPLY_SLEEPY)
    world.fall_asleep()
    data = world.storage.data[world.storage.list.main]
    data.flushed[0], world.storage.is_away = data.end, True

    world.rounds(30, ticks=20)

    assert world.status.waiting == ("page servers: their sleep waits for object storage",)
    world.storage.is_away = False
    world.stop_storage()


def test_denied_keys_come_with_the_advice_to_restart() -> None:
    """A user who has corrected the Secret sees the same error, and has to learn that members do not read it again."""
    world = serving()

    found = conditions(plan(world.cluster, reporting(look(world), storage_trouble=DENIAL)))["ObjectStorage"]

    assert found.message.startswith("demo-ps-0: SignatureDoesNotMatch")
    assert "restart page servers and safekeepers" in found.message


def test_ignored_conditions_are_named_until_a_page_server_finds_them_honoured() -> None:
    """A page server that has just started, sleeps or is older knows nothing, and the lakebase stays ready."""
    world = serving()
    first = plan(world.cluster, reporting(look(world), has_conditional_writes=False))
    known = with_status(look(world), conditions=first.status.conditions)

    unknown, honoured = plan(world.cluster, known), plan(world.cluster, reporting(known, has_conditional_writes=True))

    assert "ConditionalWrites" not in conditions(plan(world.cluster, look(world)))
    assert (conditions(first)["ConditionalWrites"].reason, first.status.phase) == ("ConditionsIgnored", "Ready")
    assert ([it.reason for it in first.events], unknown.events) == (["ConditionsIgnored"], ())
    assert conditions(unknown)["ConditionalWrites"].status == "False"
    assert "ConditionalWrites" not in conditions(honoured)
