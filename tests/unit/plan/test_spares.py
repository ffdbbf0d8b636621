"""Spares: computes that wait for a failover without PostgreSQL. `test_poolers.py` has their part in planned changes."""

from dataclasses import replace

import pytest
from prometheus_client import CollectorRegistry
from pydantic import ValidationError

from control_plane.scenes import look, serving, with_commit, with_compute, with_status
from control_plane.world import World
from lakebase_operator.api.branch import BranchCompute
from lakebase_operator.api.compute import SPARES_MAX, Compute
from lakebase_operator.api.quantities import Lsn, format_lsn
from lakebase_operator.api.status import ClusterStatus, FailoverCause, FailoverPhase
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.metrics import Metrics
from lakebase_operator.plan.core.computes import STARTS_MAX
from lakebase_operator.plan.model import EnsureMember, Observed, Request, RequestKind
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import ComputeRole, LastReport, PageServerReport
from lakebase_operator.resources.kubernetes.templates import Defaults
from lakebase_operator.view_model import from_observed

SETTING = {"parameters": {"max_connections": "200"}}


def with_spare(replicas: int = 1, **compute: object) -> World:
    """A lakebase whose primary is demo-0, followed by its replicas and one spare."""
    return serving(compute={"replicas": replicas, "spares": 1, **compute})


def processes(world: World) -> dict[str, tuple[str, int]]:
    """What tells the process of each compute from a later one."""
    return {name: (agent.writer, agent.instance) for name, agent in world.agents.items()}


def target(world: World, observed: Observed) -> str:
    """The compute that gets the next term after this observation; empty if none does."""
    status = plan(world.cluster, observed).status
    return status.failover.target if status.failover and status.term > observed.status.term else ""


def failing(observed: Observed, name: str) -> Observed:
    """The same observation, but the compute has the term, and its PostgreSQL does not start."""
    trouble = {"state": "recovering", "failed_starts": STARTS_MAX, "start_error": "no space", "quorum": True}
    return with_compute(observed, name, role=ComputeRole.PRIMARY, term=observed.status.term, **trouble)


def test_spares_come_and_go_without_a_restart_of_the_others() -> None:
    """Also the primary of a lakebase without replicas stays, although it was started to become a replica one day."""
    for replicas in (0, 1):
        world = serving(compute={"replicas": replicas})
        before = processes(world)
        for spares in (2, 1, 0):
            world.declare(compute={"replicas": replicas, "spares": spares})
            world.converge()
            assert processes(world).items() >= before.items()
            assert world.status.members.spares == (f"{spares}/{spares}" if spares else None)


def test_a_spare_is_shown_as_one_and_counts_as_no_replica() -> None:
    """The scale subresource reads `status.replicas`."""
    world, registry = with_spare(), CollectorRegistry()
    status, observed = world.status, look(world)
    Metrics(registry).planned(observed, plan(world.cluster, observed))
    moment = from_observed(observed)

    assert (status.phase, status.replicas, status.members.replicas, status.not_in_force) == ("Ready", 1, "1/1", ())
    assert world.host.endpoints.read_only == ("demo-1",)
    assert registry.get_sample_value("lakebase_operator_spares_ready") == 1
    row = next(member for member in moment.members if member.name == "demo-2")
    assert (moment.spares, row.role, row.state, row.lsn, row.clients) == ("1/1", "spare", "ready", "", "")


@pytest.mark.parametrize(("behind_bytes", "expected"), [(1 << 20, "demo-1"), (100 << 20, "demo-2")])
def test_a_replica_is_preferred_while_it_has_caught_up(behind_bytes: int, expected: str) -> None:
    """A replica has a cache and needs no page server; one that lags would first have to replay."""
    world = with_spare()
    world.ask(RequestKind.FAILOVER)
    assert target(world, with_commit(look(world), world.agents["demo-1"].replay + behind_bytes)) == expected


@pytest.mark.parametrize("kind", [RequestKind.FAILOVER, RequestKind.SWITCHOVER])
@pytest.mark.parametrize("stall", [{"replay_lag_ms": 16_000}, {"has_replica_trouble": True}])
def test_a_spare_is_preferred_to_a_stalled_replica(kind: RequestKind, stall: dict[str, object]) -> None:
    """Regression: a replica that lacked only a few bytes was chosen although its replay had stood still for long."""
    world = with_spare()
    world.ask(kind)
    observed = look(world)

    assert [target(world, it) for it in (observed, with_compute(observed, "demo-1", **stall))] == ["demo-1", "demo-2"]


def test_a_lagging_replica_is_preferred_while_a_page_server_is_silent() -> None:
    """The spare's cold start would wait for the page server, and nothing would take the term from it."""
    world = with_spare()
    world.ask(RequestKind.FAILOVER)
    observed = with_commit(look(world), world.agents["demo-1"].replay + (100 << 20))
    silent = {name: LastReport(last.report, 200, 150, 1) for name, last in observed.page_servers.items()}

    assert target(world, replace(observed, page_servers=silent)) == "demo-1"


@pytest.mark.parametrize("replicas", [0, 1])
def test_a_spare_replaces_a_dead_primary_and_is_not_restarted_for_it(replicas: int) -> None:
    """Converging includes the declared numbers of replicas and unused spares."""
    world = with_spare(replicas)
    (spare,) = world.status.spares
    before = processes(world)[spare]
    for name in set(world.agents) - {spare}:
        world.agents[name].kill(world.now)
    world.converge()
    assert (world.status.primary, world.status.term, processes(world)[spare]) == (spare, 2, before)


def test_after_a_switchover_to_a_spare_the_replica_keeps_its_readers() -> None:
    """The old primary comes back as a second replica, and is the one to go."""
    world = with_spare()
    before = processes(world)["demo-1"]
    world.ask(RequestKind.SWITCHOVER, "demo-2")
    world.converge()
    assert (world.status.primary, processes(world)["demo-1"]) == ("demo-2", before)
    world.ask(RequestKind.SWITCHOVER)
    world.converge()
    assert (world.status.primary, world.status.term) == ("demo-1", 3)


def test_a_switchover_to_a_spare_waits_for_the_page_servers() -> None:
    """The old primary would be fenced, and the cold start could not finish."""
    world = with_spare(0)
    observed = replace(look(world), request=Request("r", RequestKind.SWITCHOVER))
    ((name, last),) = observed.page_servers.items()
    assert last.report is not None
    lagging = replace(last, report=replace(last.report, lag_bytes=100 << 20))
    silent = LastReport[PageServerReport](last.report, 200, 150, 1)

    assert target(world, observed) == "demo-1"
    for said, why in ((lagging, "page servers are 100 MiB behind"), (silent, "all page servers to answer")):
        troubled = replace(observed, page_servers={name: said})
        assert target(world, troubled) == ""
        assert why in "".join(plan(world.cluster, troubled).waiting)


@pytest.mark.parametrize("replicas", [0, 1])
def test_a_rolling_restart_takes_one_switchover(replicas: int) -> None:
    """The spare restarts before the primary, and takes over only if there is no replica."""
    world = with_spare(replicas)
    before = processes(world)
    world.declare(postgres=SETTING)
    world.converge()
    assert (world.status.primary, world.status.term, world.status.not_in_force) == ("demo-1", 2, ())
    assert world.status.failovers[0].cause is FailoverCause.SWITCHOVER
    assert not processes(world).items() & before.items()


def test_a_rolling_restart_does_not_go_to_a_spare_again_after_a_failed_target() -> None:
    """With a setting that lets no PostgreSQL start, the term would move between the spare and the old primary for ever."""
    world = with_spare(0)
    world.declare(postgres=SETTING)
    world.until("a restarted spare", lambda: world.agents["demo-1"].instance > 1)
    observed = look(world)
    failed = with_status(observed, failovers=(world.status.failovers[0].but(cause=FailoverCause.TARGET_UNREACHABLE),))

    assert target(world, observed) == "demo-1"
    steps = plan(world.cluster, failed).steps
    assert [it.manifest.name for it in steps if isinstance(it, EnsureMember) and it.restarts] == ["demo-0"]


def test_a_rolling_restart_goes_to_a_spare_only_when_the_page_servers_have_caught_up() -> None:
    """A page server that has just restarted counts as healthy well before a cold start could finish."""
    world = with_spare(0)
    world.declare(postgres=SETTING)
    world.until("a restarted spare", lambda: world.agents["demo-1"].instance > 1)
    observed = look(world)
    ((name, last),) = observed.page_servers.items()
    assert last.report is not None
    lagging = replace(observed, page_servers={name: replace(last, report=replace(last.report, lag_bytes=60 << 20))})

    assert target(world, lagging) == ""
    assert "page servers have caught up" in "".join(plan(world.cluster, lagging).waiting)


def test_one_lost_answer_does_not_restart_the_primary_before_its_spare() -> None:
    """The primary would restart without a switchover."""
    world = with_spare(0)
    world.declare(postgres=SETTING)
    observed = look(world)
    unanswered = {**observed.computes, "demo-0": LastReport(observed.computes["demo-0"].report, 200, 150, 1)}

    steps = plan(world.cluster, replace(observed, computes=unanswered)).steps

    assert "demo-0" not in [it.manifest.name for it in steps if isinstance(it, EnsureMember) and it.restarts]


def test_each_spare_is_tried_once_when_postgres_starts_nowhere() -> None:
    """The cause may be one machine's disk, so the spare gets the term, and then the old primary. There it stays."""
    world = with_spare(0)
    well = look(world)
    status = plan(world.cluster, failing(well, "demo-0")).status
    for name, following in (("demo-1", "demo-0"), ("demo-0", "")):
        assert status.failover is not None
        assert status.failover.target == name
        promoting = status.failover.but(phase=FailoverPhase.PROMOTE, end_of_log=status.commit_lsn)
        observed = with_compute(well, "demo-0", role=ComputeRole.NONE, state="waiting_for_grant")
        observed = failing(with_status(observed, term=status.term, failover=promoting), name)
        assert target(world, observed) == following
        status = plan(world.cluster, observed).status


def test_a_promoted_spare_that_was_demoted_is_replaced() -> None:
    """A late call can end the present term. Unlike a replica, the agent then still reports that term."""
    world = with_spare(0)
    world.agents["demo-0"].demote(world.status.term)
    assert target(world, look(world)) == "demo-1"


def test_a_lost_status_is_rebuilt_with_its_spares() -> None:
    """A compute of the wrong kind would be restarted, even as the primary."""
    world = with_spare(0)
    computes, before = world.status.computes, processes(world)
    world.reset_status(world.host, ClusterStatus())
    world.converge()
    assert (world.status.computes, processes(world)) == (computes, before)


def test_spares_go_to_sleep_and_come_back_after_the_primary() -> None:
    """A spare has no PostgreSQL that could report its activity."""
    world = with_spare(0, sleepAfter="5s")
    world.fall_asleep()
    assert world.status.members.spares == "0/0"
    world.connect()
    world.host.used_ms = world.now
    world.converge()
    assert world.status.members.spares == "1/1"


@pytest.mark.long
def test_a_restored_state_gets_spares_and_a_branch_only_its_own() -> None:
    """Like replicas, a lakebase's spares are not inherited."""
    world = with_spare()
    plain, covered = world.declare_branch("a"), world.declare_branch("b", compute={"spares": 1})
    world.converge()
    world.ask(RequestKind.RESTORE, format_lsn(Lsn(world.agents["demo-0"].commit)))
    world.converge()
    assert len(world.status.restores) == 1
    assert [loop.status.members.spares for loop in (world.host, plain, covered)] == ["1/1", None, "1/1"]


def test_render_shows_the_pods_of_spares() -> None:
    """People size their quotas by it."""
    made = objects_of(with_spare().cluster, "shop", Defaults("engine"))
    files = [str(it["data"]) for it in made if it["kind"] == "ConfigMap" and "compute.toml" in str(it["data"])]
    assert ["standby = true" in text for text in files] == [True, True, False]


@pytest.mark.parametrize("model", [Compute, BranchCompute])
def test_the_number_of_spares_is_bounded_and_stored_only_if_declared(model: type[Compute | BranchCompute]) -> None:
    """An earlier release refuses a stored manifest with a field that it does not know."""
    assert "spares" not in model().model_dump()
    assert model(spares=SPARES_MAX).model_dump()["spares"] == SPARES_MAX
    for count in (-1, SPARES_MAX + 1, "1"):
        with pytest.raises(ValidationError):
            model.model_validate({"spares": count})
