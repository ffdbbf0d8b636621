"""Restarts at a chosen time: the window, what waits for it and what does not, turns, and `restart`."""

from dataclasses import replace
from datetime import datetime

import pytest

from control_plane.clusters import demo
from control_plane.maintenance import HOUR_MS, WINDOW
from control_plane.scenes import look, serving, with_status
from control_plane.world import World
from lakebase_operator.api.maintenance import NOW, Held, HeldSpec, Maintenance, MaintenanceStatus, Rollout
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch.resize_or_restart import PENDING_MS_MAX
from lakebase_operator.plan.model import EnsureMember, ObservedResize, Plan, RequestKind, ResizeState, Step
from lakebase_operator.plan.operations.maintenance.held import in_force
from lakebase_operator.plan.operations.maintenance.phases import STALLED_MS_MAX
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.kubernetes.pod import template
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.resources.site import Role

OLD, NEW = "engine:0", "engine:1"
STREAM = {"to": {"url": "s3://west/demo"}, "prove": "never", "stream": True}
LIMITED = {**STREAM, "maxLoss": "10s"}


def unix_ms(text: str) -> int:
    """Reads a time in UTC."""
    return int(datetime.fromisoformat(f"{text}Z").timestamp()) * 1000


def state(world: World) -> MaintenanceStatus:
    """What the lakebase's status says about restarts."""
    return world.status.maintenance or MaintenanceStatus()


def restarted(steps: list[Step]) -> set[str]:
    """The members that these steps restart."""
    return {step.manifest.name for step in steps if isinstance(step, EnsureMember) and step.restarts}


def waiting(**compute: object) -> World:
    """A lakebase with a closed window, a new image and a new parameter."""
    world = serving(maintenance=WINDOW, compute={"replicas": 1, **compute})
    world.maintenance.image = NEW
    world.declare(postgres={"parameters": {"max_connections": "300"}})
    assert not restarted(world.rounds(5))
    return world


@pytest.mark.parametrize(
    ("now", "opens"),
    [
        ("2027-01-09T12:00:00", "2027-01-10T01:30:00"),
        ("2027-01-10T01:30:00", "2027-01-10T01:30:00"),
        ("2027-01-10T01:59:59", "2027-01-10T01:30:00"),
        ("2027-01-10T02:00:00", "2027-01-17T01:30:00"),
        ("2027-07-03T12:00:00", "2027-07-04T00:30:00"),
        ("2027-03-27T12:00:00", "2027-03-28T01:00:00"),  # There is no 02:30 in that night.
        ("2027-10-30T12:00:00", "2027-10-31T00:30:00"),  # There are two.
        ("2027-10-31T01:40:00", "2027-11-07T01:30:00"),
    ],
)
def test_the_window_follows_the_local_clock(now: str, opens: str) -> None:
    """Sundays at 02:30 in Berlin, which is when its clocks change."""
    window = Maintenance.model_validate({"window": "30 2 * * SUN", "duration": "30min", "timeZone": "Europe/Berlin"})
    assert window.opens_ms(unix_ms(now)) == unix_ms(opens)


@pytest.mark.parametrize(
    ("written", "advice"),
    [
        ({"window": "Sat 02:00"}, "0 2 \\* \\* SAT"),
        ({"window": "continuous"}, "write minute, hour"),
        ({"window": "0 25 * * *"}, "hour"),
        ({"duration": "1min"}, "5min to 7d"),
        ({"window": "0 2 * * FRI-MON/2"}, "day-of-week"),
        *(({"timeZone": it}, "is no time zone") for it in ("Berlin", "Europe", "+01:00", "localtime", "", "A/../b")),
    ],
)
def test_a_mistake_in_the_window_is_named(written: dict[str, str], advice: str) -> None:
    """A window that is misread would restart members at noon."""
    with pytest.raises(ManifestError, match=advice):
        demo(maintenance=WINDOW | written)


@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin"])
def test_the_case_of_a_time_zone_does_not_matter(zone: str) -> None:
    """Regression: `utc` was refused."""
    assert demo(maintenance=WINDOW | {"timeZone": zone.lower()}) == demo(maintenance=WINDOW | {"timeZone": zone})


@pytest.mark.promise("Restarts wait for the maintenance window, and repairs do not")
def test_changes_wait_in_silence_until_the_window_opens() -> None:
    """Commands wait for `notInForce`, and sleep for `waiting`, so neither may list them."""
    world = waiting()

    assert state(world).waiting == (f"the engine image {NEW}", "max_connections")
    assert state(world).until == "2027-01-15T09:00:00Z"
    assert (world.status.phase, world.status.not_in_force, world.status.waiting) == ("Ready", (), ())
    world.now += HOUR_MS // 2
    world.tick()
    assert world.rounds(5) == []
    world.open_window()
    assert all('max_connections = "300"' in world.members.manifests[it].files["compute.toml"] for it in world.agents)


@pytest.mark.promise("Restarts wait for the maintenance window, and repairs do not")
def test_repairs_go_on_with_the_old_image() -> None:
    """A replaced safekeeper restarts the page servers, and a lost primary gets a successor of another name."""
    world = waiting()
    before = set(world.members.by_name)

    world.agents[world.status.primary].lost = True
    world.safekeepers["demo-sk-0"].lose_disk()
    world.until("repaired", lambda: len(set(world.members.by_name) - before) == 2, ticks=5)
    world.converge()

    assert set(world.members.images.values()) == {OLD}
    assert len(state(world).waiting) == 2


@pytest.mark.promise("Restarts wait for the maintenance window, and repairs do not")
def test_access_rules_hostnames_and_max_loss_do_not_wait() -> None:
    """A member that was outdated until the window would get no files, and so admit a client that has been shut out."""
    world = serving(maintenance=WINDOW, services={"hostnames": ["old.example.org"]}, backup=STREAM)
    world.maintenance.image, rule = NEW, "host all leaver all reject"

    world.declare(
        postgres={"parameters": {"max_connections": "300", "work_mem": "9MB"}, "hba": [rule]},
        services={"hostnames": ["db.example.org"]},
        backup=LIMITED,
    )

    assert not restarted(world.rounds(5))
    for name in world.agents:
        text = "".join(world.members.manifests[name].files.values())
        assert [it in text for it in (rule, "db.example.org", "9MB", "limit_ms")] == [True] * 4
        assert '"300"' not in text


def shop(extension: str) -> list[object]:
    """`spec.databases` with one extension."""
    return [{"name": "shop", "owner": "app", "extensions": [{"name": extension}]}]


def pods(world: World) -> list[object]:
    """What Kubernetes would start the pods of each role with. The simulated world has no pods, and opens all ports."""
    spec = in_force(world.cluster, state(world).held).spec
    return [spec.has_read_pooler, *(template(spec, role, Defaults(OLD)).digest for role in Role)]


_LIMIT = {"resources": {"limits": {"memory": "2Gi"}}}
RESTARTING: dict[str, dict[str, object]] = {
    "max_connections": {"postgres": {"parameters": {"max_connections": "300"}}},
    "postgres.image": {"postgres": {"image": "mine"}},
    "postgres.allowUntestedMinor": {"postgres": {"allowUntestedMinor": True}},
    "compute.cache": {"compute": {"cache": {"size": "20Gi", "storageClass": "fast"}}},
    "compute.walSize": {"compute": {"walSize": "3Gi"}},
    "compute.temporarySize": {"compute": {"temporarySize": "3Gi"}},
    "the extension pg_cron": {"databases": shop("pg_cron")},
    "the extension pg_stat_statements": {"databases": []},
    "TLS for hostnames and client certificates": {"services": {"hostnames": ["db.example.org"]}},
    "pooler.readOnly": {"pooler": {"readOnly": True}},
    "pooler.resources": {"pooler": _LIMIT},
    "safekeepers.resources": {"safekeepers": _LIMIT},
    "pageServers.resources": {"page_servers": _LIMIT},
    "pageServers.cache": {"page_servers": {"cache": {"size": "60Gi"}}},
    "retention.history": {"retention": {"history": "7d"}},
    "retention.historySize": {"retention": {"historySize": "2Gi"}},
    "overlay": {"overlay": {"compute": {"metadata": {"labels": {"team": "shop"}}}}},
}


@pytest.mark.promise("Restarts wait for the maintenance window, and repairs do not")
@pytest.mark.parametrize("name", RESTARTING)
def test_each_change_that_restarts_a_member_waits_also_if_it_arrives_with_the_window(name: str) -> None:
    """Regression: a change in the same manifest as the window restarted PostgreSQL at once. Most of these never waited."""
    world = serving(pooler={}, databases=shop("pg_stat_statements"), compute={"replicas": 2})
    before = pods(world)

    world.declare(maintenance=WINDOW, **RESTARTING[name])

    assert (restarted(world.rounds(8)), pods(world), world.status.not_in_force) == (set(), before, ())
    assert name in state(world).waiting
    world.now += HOUR_MS
    world.tick()
    assert restarted(world.rounds(8)) or pods(world) != before
    assert state(world).waiting == ()


@pytest.mark.promise("Restarts wait for the maintenance window, and repairs do not")
@pytest.mark.parametrize(("quick_ends", "start_problem"), [(1, ""), (0, "Unschedulable: no node has room")])
@pytest.mark.parametrize(
    ("role", "is_available", "cure"),
    [
        (Role.PAGE_SERVER, True, "pageServers.resources"),
        (Role.SAFEKEEPER, True, "safekeepers.resources"),
        (Role.POOLER, True, "pooler.resources"),
        (Role.COMPUTE, False, "compute.walSize"),
        (Role.COMPUTE, True, ""),
    ],
)
def test_the_sizes_of_a_role_do_not_wait_while_a_member_of_it_cannot_start(
    role: Role, is_available: bool, cure: str, quick_ends: int, start_problem: str
) -> None:
    """Regression: a page server with too little memory stayed down until the window. A replica restarts no primary."""
    world = serving(maintenance=WINDOW, pooler={})
    world.declare(page_servers=_LIMIT, safekeepers=_LIMIT, pooler=_LIMIT, compute={"replicas": 1, "walSize": "3Gi"})
    world.declare(**RESTARTING["max_connections"])
    world.rounds(3)
    observed = look(world) if is_available else with_status(look(world), conditions=())
    name = max(name for name, member in observed.members.items() if member.role is role)
    down = replace(observed.members[name], running=not quick_ends, quick_ends=quick_ends, start_problem=start_problem)

    status = plan(world.cluster, replace(observed, members={**observed.members, name: down})).status

    assert status.maintenance is not None
    assert set(state(world).waiting) - set(status.maintenance.waiting) == {cure} - {""}
    assert status.maintenance.rollout is None, "a rollout would take the other changes along"
    assert status.not_in_force or not cure


def test_more_disk_for_safekeepers_does_not_wait_and_the_other_disks_come_with_a_restart_for_now() -> None:
    """Only the safekeepers' volumes grow without a restart."""
    world = serving(maintenance=WINDOW)
    larger = {"compute": {"replicas": 1, "walSize": "3Gi"}, **RESTARTING["pageServers.cache"]}
    world.declare(safekeepers={"storage": {"size": "100Gi"}}, **larger)

    assert (restarted(world.rounds(5)), state(world).waiting) == (set(), ("compute.walSize", "pageServers.cache"))
    assert in_force(world.cluster, state(world).held).spec.safekeepers.storage.size == 100 << 30
    world.ask(RequestKind.RESTART, NOW)
    world.rounds(2)
    assert in_force(world.cluster, state(world).held).spec == world.cluster.spec


def loads_pgaudit(world: World) -> set[bool]:
    """For each compute, whether its settings name the library."""
    return {"pgaudit" in world.members.manifests[it].files["compute.toml"] for it in world.agents}


def test_pgaudit_that_is_declared_absent_is_loaded_only_in_the_window() -> None:
    """Regression: such an entry loads the library too, and restarted PostgreSQL at once."""
    world = serving(maintenance=WINDOW, databases=shop("pg_stat_statements"))
    extensions = [{"name": "pg_stat_statements"}, {"name": "pgaudit", "ensure": "absent"}]

    world.declare(databases=[{"name": "shop", "owner": "app", "extensions": extensions}])

    assert (restarted(world.rounds(8)), state(world).waiting) == (set(), ("the extension pgaudit",))
    world.now += HOUR_MS
    world.until("loaded", lambda: loads_pgaudit(world) == {True})


def test_pgaudit_of_a_dropped_database_is_unloaded_only_in_the_window() -> None:
    """Regression: a library that only the status kept loaded was not held."""
    world = serving(databases=shop("pgaudit"))
    world.declare(databases=shop("vector"))
    world.converge()

    world.declare(maintenance=WINDOW, databases=[{"name": "shop", "owner": "app", "ensure": "absent"}])

    assert (restarted(world.rounds(12)), world.status.audited_databases) == (set(), None)
    assert state(world).waiting == ("the extension pgaudit",)
    world.now += HOUR_MS
    world.until("unloaded", lambda: loads_pgaudit(world) == {False})


def test_a_change_of_a_paused_lakebase_waits_for_a_window_that_is_declared_later() -> None:
    """No member has got the change yet."""
    world = serving()
    for change in ({"paused": True, **RESTARTING["max_connections"]}, {"maintenance": WINDOW}, {"paused": False}):
        world.declare(**change)
        assert not restarted(world.rounds(5))

    assert state(world).waiting == ("max_connections",)


def test_an_extension_is_created_only_once_its_library_is_loaded() -> None:
    """The rest of its database's entry does not wait."""
    held = state(serving(maintenance=WINDOW)).held
    extensions = [{"name": "pg_cron"}, {"name": "vector"}]
    declared = demo(maintenance=WINDOW, databases=[{"name": "shop", "owner": "app", "extensions": extensions}])

    assert [it.name for it in in_force(declared, held).spec.databases[0].extensions] == ["vector"]


def test_a_status_of_an_earlier_release_restarts_nothing_and_holds_later_changes() -> None:
    """It lacks the values that did not wait then."""
    world = serving(maintenance=WINDOW, databases=shop("pg_cron"), compute={"walSize": "3Gi"})
    earlier = MaintenanceStatus(held=Held(engine_image=OLD, spec=HeldSpec(overlay={})))
    world.reset_status(world.host, world.status.but(maintenance=earlier))

    assert (restarted(world.rounds(5)), state(world).waiting) == (set(), ())
    world.declare(compute={})
    assert (restarted(world.rounds(5)), state(world).waiting) == (set(), ("compute.walSize",))


@pytest.mark.parametrize(
    "resize",
    [
        ObservedResize(ResizeState.REFUSED, ""),
        ObservedResize(ResizeState.PENDING, "", pending_ms=PENDING_MS_MAX),
        ObservedResize(ResizeState.NOT_ASKED, "", lowers_memory_limit=True),
        None,
    ],
)
def test_a_compute_that_needs_another_pod_waits_and_still_gets_its_access_rules(resize: ObservedResize | None) -> None:
    """Regression: a size that the node could not apply in place restarted PostgreSQL at noon. Larger buffers wait, too."""
    small, large = ({"replicas": 0, "resources": {"limits": {"memory": it}}} for it in ("1Gi", "16Gi"))
    world, rule = serving(maintenance=WINDOW, compute=small), "host all leaver all reject"
    world.declare(compute=large, postgres={"hba": [rule]})

    def planned(status: ClusterStatus) -> Plan:
        observed = with_status(look(world), maintenance=status.maintenance)
        member = observed.members["demo-0"]
        other = replace(
            member,
            revision=f"{member.revision} (other pod)",
            resize=resize and replace(resize, revision=member.revision),
        )
        return plan(world.cluster, replace(observed, members={**observed.members, "demo-0": other}))

    closed = planned(planned(world.status).status)

    (step,) = (it for it in closed.steps if isinstance(it, EnsureMember))
    text = "".join(step.manifest.files.values())
    assert (step.restarts, step.keeps_pod, rule in text, "shared_buffers" in text) == (False, True, True, False)
    assert closed.status.maintenance is not None
    assert closed.status.maintenance.waiting == ("the computes' size" if resize else "a change of the computes' pods",)
    world.now += HOUR_MS
    world.tick()
    assert restarted(list(planned(planned(closed.status).status).steps)) == {"demo-0"}


@pytest.mark.long
def test_under_max_loss_the_safekeepers_restart_before_the_shipper() -> None:
    """If a new image does not start, the rollout stops at the first safekeeper. Without a shipper, all commits would wait."""
    world = serving(backup=LIMITED)
    world.until("promised", lambda: world.status.stream and world.status.stream.max_loss_ms)

    world.ask(RequestKind.RESTART)
    order = [it.manifest.role for it in world.rounds(80) if isinstance(it, EnsureMember) and it.restarts]

    assert order[: order.index(Role.SHIPPER)].count(Role.SAFEKEEPER) == 3


@pytest.mark.parametrize(("kind", "to"), [(RequestKind.UPGRADE, "18"), (RequestKind.SWITCHOVER, "")])
def test_waiting_restarts_hold_up_no_request(kind: RequestKind, to: str) -> None:
    """An upgrade waits for a rollout, but not for one that has not begun."""
    world = waiting()
    primary = world.status.primary

    world.ask(kind, to)
    world.converge()

    assert (world.status.primary != primary, world.status.refusal) == (True, None)
    assert set(world.members.images.values()) == {OLD}


def test_a_begun_rollout_finishes_after_the_window() -> None:
    """Members would otherwise run two versions for a week."""
    world = waiting()
    world.now += HOUR_MS
    world.until("begun", lambda: state(world).rollout)
    assert world.status.not_in_force

    world.now += HOUR_MS
    world.until("finished", lambda: not state(world).rollout)

    assert set(world.members.images.values()) == {NEW}


@pytest.mark.long
def test_a_branch_waits_with_its_lakebase_except_for_its_own_parameters() -> None:
    """A new branch must not run a newer engine than the safekeepers that it uses."""
    world = waiting()
    world.declare_branch("a", postgres={"parameters": {"max_wal_senders": "7"}})
    world.converge()

    text = world.members.manifests["a-0"].files["compute.toml"]
    assert (world.members.images["a-0"], "max_connections" in text) == (OLD, False)
    assert 'max_wal_senders = "7"' in text
    world.open_window()


def test_a_sleeping_lakebase_takes_the_new_image_without_waking() -> None:
    """Waiting restarts do not keep it awake either."""
    world = waiting(sleepAfter="5s")
    world.fall_asleep()

    world.open_window()

    assert "Waking" not in {event.reason for event in world.events}


def test_less_memory_waits_with_the_parameters_that_fit_it() -> None:
    """The former buffers would get PostgreSQL killed. Alone, resources do not wait."""
    large, small = ({"resources": {"limits": {"memory": it}}} for it in ("8Gi", "1Gi"))
    buffers = {"parameters": {"shared_buffers": "2GB"}}
    held = state(serving(maintenance=WINDOW, compute=large, postgres=buffers)).held

    alone = in_force(demo(maintenance=WINDOW, compute=small, postgres=buffers), held)
    together = in_force(demo(maintenance=WINDOW, compute=small), held)

    assert [it.spec.compute.resources.limits.memory for it in (alone, together)] == [1 << 30, 8 << 30]


def test_a_lost_status_takes_the_image_from_the_members() -> None:
    """The same happens when the chart gets `rollouts.atOnce` together with a new image."""
    world = serving(maintenance=WINDOW)
    world.maintenance.image = NEW

    world.reset_status(world.host, ClusterStatus())
    world.converge()

    assert (set(world.members.images.values()), bool(state(world).waiting)) == ({OLD}, True)


def test_a_change_of_the_manifest_needs_no_turn() -> None:
    """Another team's failed rollout must not block a script that changes a parameter and waits."""
    world = serving()
    world.maintenance.has_turns, world.maintenance.is_turn_free, world.maintenance.image = True, False, NEW
    world.rounds(3)
    observed = look(world)
    stopped = plan(world.cluster, replace(observed, fleet=replace(observed.fleet, stopped_by="shop/first")))
    assert stopped.status.maintenance is not None
    assert f"shop lakebase first lakebase.dev/ignore-rollout={NEW}" in stopped.status.maintenance.waits_for

    world.declare(postgres={"parameters": {"max_connections": "300"}})

    assert restarted(world.rounds(60)) == set(world.agents)
    assert (set(world.members.images.values()), state(world).wants_turn) == ({OLD}, True)


def test_a_fenced_lakebase_takes_its_turn_and_gives_it_back() -> None:
    """Regression: it waited for ever for its healthy members to be healthy."""
    world = serving(compute={"replicas": 1})
    world.declare(fenced=True)
    world.until("fenced", lambda: world.status.holds("Fenced"))

    world.maintenance.has_turns, world.maintenance.image = True, NEW

    world.until("begun", lambda: state(world).rollout)
    world.until("finished", lambda: not state(world).rollout)
    assert (set(world.members.images.values()), world.status.phase) == ({NEW}, "Fenced")


def test_an_unhealthy_lakebase_gets_the_new_image_only_by_the_restart_that_it_advises() -> None:
    """A turn would stop all others. But the present image may be the cause, and then waiting never ends."""
    world = serving()
    world.operators[0].cut_off.add("demo-sk-0")
    world.until("degraded", lambda: world.status.reason("SafekeeperMissing"), ticks=10)
    world.maintenance.has_turns, world.maintenance.image = True, NEW
    assert not restarted(world.rounds(5))
    assert "`lakebase restart --now`" in state(world).waits_for

    world.ask(RequestKind.RESTART, NOW)

    world.until("applied", lambda: NEW in world.members.images.values())


def test_a_rollout_that_stalls_has_failed_until_it_gets_on() -> None:
    """Page servers do not restart while object storage is away."""
    world = serving()
    world.maintenance.has_turns, world.maintenance.image, world.storage.is_away = True, NEW, True
    world.rounds(30)

    world.now += STALLED_MS_MAX
    world.rounds(2)

    rollout = state(world).rollout
    assert rollout is not None
    assert (rollout.engine_image, "demo-ps-0" in rollout.problem) == (NEW, True)
    world.storage.is_away = False
    world.until("finished", lambda: not state(world).rollout)


def test_a_failed_rollout_is_degraded_without_any_other_problem() -> None:
    """It stops all other lakebases, so an alert has to tell of it."""
    world = serving()
    stalled = Rollout(mark="a", remaining=1, progress_ms=world.now - STALLED_MS_MAX)

    late = plan(world.cluster, with_status(look(world), maintenance=MaintenanceStatus(rollout=stalled))).status

    assert (late.phase, late.summary.partition(":")[0]) == ("Degraded", "RolloutFailed")


@pytest.mark.parametrize("has_local_proxy", [False, True])
@pytest.mark.parametrize("replicas", [0, 1])
@pytest.mark.long
def test_restart_restarts_each_member_once_and_leaves_no_trace(has_local_proxy: bool, replicas: int) -> None:
    """Not even a lost status repeats it."""
    world = serving(has_local_proxy=has_local_proxy, compute={"replicas": replicas})

    world.ask(RequestKind.RESTART)
    steps = [step for step in world.rounds(80) if isinstance(step, EnsureMember) and step.restarts]

    assert sorted(step.manifest.name for step in steps) == sorted(world.members.by_name)
    assert world.status.maintenance is None
    world.reset_status(world.host, ClusterStatus())
    assert not restarted(world.rounds(20))


@pytest.mark.long
def test_restart_waits_for_the_window_unless_it_is_for_now() -> None:
    """It then takes along what waited."""
    world = waiting()
    world.ask(RequestKind.RESTART)
    assert not restarted(world.rounds(5))
    assert state(world).waiting[-1] == "the requested restart"

    world.ask(RequestKind.RESTART, NOW)
    world.rounds(80)

    assert state(world) == MaintenanceStatus(held=state(world).held)
    assert set(world.members.images.values()) == {NEW}


def test_a_restart_can_be_cancelled_until_it_begins() -> None:
    """The command that has asked for it is told, and does not report a restart."""
    world = serving(maintenance=WINDOW)
    asked = world.ask(RequestKind.RESTART)
    world.rounds(2)

    world.ask(RequestKind.CANCEL_RESTART)
    world.rounds(2)
    world.now += HOUR_MS

    assert not restarted(world.rounds(10))
    assert (state(world).waiting, world.status.refusal and world.status.refusal.request) == ((), asked.id)
    world.ask(RequestKind.RESTART)
    world.rounds(2)
    late = world.ask(RequestKind.CANCEL_RESTART)
    assert restarted(world.rounds(10))
    assert (world.status.refusal and world.status.refusal.request) == late.id
