"""The shipper of `backup.stream`, and the fence after a seal, in the simulated world."""

from dataclasses import replace

import pytest

from control_plane.clusters import demo
from control_plane.scenes import look, serving
from control_plane.world import World
from lakebase_operator.api.quantities import Lsn, format_lsn, parse_lsn
from lakebase_operator.api.roles import Ensure
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import HandoverPhase
from lakebase_operator.plan.certificate_model import Certificates, ObservedSigner
from lakebase_operator.plan.model import (
    EnsureMember,
    JobState,
    ObservedJob,
    Plan,
    RemoveMember,
    RequestKind,
    WriteStatus,
)
from lakebase_operator.plan.operations.standby.shipping import BACKUP_PAUSE_MS
from lakebase_operator.plan.operations.standby.step_types import STANDBY_JOB, CommitLogEnd, EndStreamJob
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.roles_model import AuthorityNote, DeclareRoles

BACKUP = {"to": {"url": "s3://west/demo"}, "prove": "never"}
STREAM = {**BACKUP, "stream": True}
SLEEPY = {"replicas": 0, "sleepAfter": "5s", "storageSleepAfter": "5s"}
SHIPPER, WEST = "demo-shipper", "00000000-0000-4000-8000-00000000beef"


def streaming(**spec: object) -> World:
    """A lakebase whose stream is current."""
    world = serving(plan, has_local_proxy=False, backup=STREAM, **spec)
    world.until("current", lambda: world.status.holds("Streaming"))
    return world


def assert_stays_fenced(world: World) -> None:
    """No commit is acknowledged from now on, and neither a backup nor a shipper runs in the end."""
    commits = len(world.acknowledged)
    world.until("fenced", lambda: world.status.holds("Fenced"))
    world.rounds(30, ticks=4)
    assert (world.status.sealed_by, world.status.phase, len(world.acknowledged)) == (WEST, "Fenced", commits)
    assert world.status.reason("StreamSealed")
    assert (world.status.backup, world.jobs.by_name, world.members.shippers) == (None, {}, {})


def test_stream_comes_and_goes_without_touching_other_members() -> None:
    """Without the field, neither spec nor status has a trace of it."""
    world = serving(backup=BACKUP)
    before = world.status
    assert "stream" not in before.model_dump() | world.cluster.spec.model_dump()["backup"]

    world.declare(backup=STREAM)
    steps = world.rounds(20)
    assert {step.manifest.name for step in steps if isinstance(step, EnsureMember)} == {SHIPPER}
    assert world.status.holds("Streaming")

    world.declare(backup=BACKUP)
    world.converge()
    assert (world.status.stream, world.status.conditions) == (None, before.conditions)


def test_status_is_written_neither_for_the_lag_nor_for_each_error_nor_by_a_new_operator() -> None:
    """The lag and the text of a store's error change all the time."""
    world = streaming()
    world.operators[0].crash()
    assert not world.rounds(20)

    world.members.stream.is_away = True
    steps = world.rounds(40, ticks=10)

    assert [type(step) for step in steps] == [WriteStatus]
    assert world.status.reason("StreamFailing")
    assert world.status.phase == "Ready"


@pytest.mark.long
def test_shipper_is_repaired_and_follows_the_safekeepers_and_a_restore() -> None:
    """It reads its configuration only at its start."""
    world = streaming()
    world.members.remove(SHIPPER, world.now)
    world.declare(safekeepers={"count": 5})
    world.converge()
    assert world.members.shippers[SHIPPER].safekeepers == {grant.name for grant in world.status.safekeepers}

    before = world.members.stream.branch
    world.ask(RequestKind.RESTORE, world.status.commit_lsn)
    world.converge()
    world.until("current", lambda: world.members.stream.branch != before and world.status.holds("Streaming"))


def test_lost_status_is_rebuilt_beside_a_running_shipper() -> None:
    """The shipper reports while the status has no identity."""
    world = streaming()
    shipper = world.members.shippers[SHIPPER]

    world.reset_status(world.host, ClusterStatus())
    world.converge()

    assert world.status.holds("Streaming")
    assert world.members.shippers[SHIPPER] is shipper


def test_shipper_gets_the_backup_that_it_asks_for_but_not_one_after_the_other() -> None:
    """A shipper goes on asking until it has seen the new backup."""
    world = streaming()
    made = len(world.jobs.backups)
    world.members.stream.is_long = True
    world.now += BACKUP_PAUSE_MS

    world.rounds(60, ticks=4)

    assert len(world.jobs.backups) == made + 1


@pytest.mark.long
def test_shipper_ships_the_last_commit_before_it_stops_and_returns_at_the_wake() -> None:
    """Once the safekeepers have stopped, nothing can be shipped."""
    world = streaming(compute=SLEEPY)
    stream = world.members.stream
    # A stream that is known to fail would keep the lakebase awake.
    stream.hangs = True
    world.fall_asleep()
    world.rounds(30, ticks=10)
    assert stream.lsn < max(world.acknowledged.values())
    assert not world.status.is_storage_asleep

    stream.hangs = False
    world.stop_safekeepers()
    assert stream.lsn >= max(world.acknowledged.values())
    assert (world.members.shippers, world.status.holds("Streaming")) == ({}, True)

    world.connect()
    assert world.members.shippers[SHIPPER].state == "shipping"


def test_lakebase_does_not_fall_asleep_while_its_stream_fails() -> None:
    """Regression: it fell asleep, and then no client could wake it."""
    world = streaming(compute=SLEEPY)
    world.members.stream.is_away = True

    world.rounds(30, ticks=10)

    assert (world.status.sleep, bool(world.status.reason("StreamUnusable"))) == (None, True)
    world.members.stream.is_away = False
    world.fall_asleep()


@pytest.mark.parametrize("has_local_proxy", [False, True])
@pytest.mark.long
def test_dead_bucket_holds_up_a_wake_only_while_the_stream_is_declared_and_is_named(has_local_proxy: bool) -> None:
    """A standby may have taken over meanwhile, but the user must have a way out. Regression: clients were told to check that the
    operator runs, and the status sent people to the logs.
    """
    world = serving(plan, has_local_proxy=has_local_proxy, backup=STREAM, compute=SLEEPY)
    world.fall_asleep()
    world.members.stream.is_away = True
    world.stop_safekeepers()
    assert world.members.shippers == {}

    world.host.waiting += 1
    world.rounds(60, ticks=4)
    assert world.host.waiting
    assert "no standby has taken over" in " ".join(world.status.waiting)
    route = world.host.endpoints if has_local_proxy else world.members.proxies["demo-door-0"].route
    unavailable = world.status.reason("AwaitsStream")
    assert route is not None
    assert unavailable is not None
    assert (route.is_asleep, "s3://west/demo" in route.why, route.why) == (False, True, unavailable.message)

    world.declare(backup=BACKUP)
    world.connect()


def promoted_without_its_bucket(*, hangs: bool = False, **spec: object) -> World:
    """A standby that has taken over, and whose own stream leads to the lost region."""
    world = World(demo(standby={"from": "s3://east/demo", "prove": "never"}, backup=STREAM, **spec))
    stream = world.members.stream
    world.ask(RequestKind.PROMOTE)
    world.until("sealed", lambda: world.status.standby and world.status.standby.seal)
    # From here on, the world's one stream is that of the promoted lakebase.
    stream.sealed_by, stream.is_away, stream.hangs = None, not hangs, hangs
    world.jobs.is_store_away = True
    world.until("serving", lambda: world.status.holds("Available"))
    return world


@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.long
def test_promoted_standby_waits_for_no_bucket_to_which_it_has_never_written(hangs: bool) -> None:
    """Regression: it fell asleep, and did not wake while the region that it had replaced was down."""
    world = promoted_without_its_bucket(hangs=hangs, compute=SLEEPY)

    world.fall_asleep()
    world.operators[0].crash()
    world.connect()
    world.declare(fenced=True)
    world.until("fenced", lambda: world.status.holds("Fenced"))
    world.declare(fenced=False, compute={"replicas": 0})
    world.until("released", lambda: world.status.holds("Available"))
    world.ask(RequestKind.UPGRADE, "18")
    world.until("upgraded", lambda: world.status.postgres_major == 18 and world.status.restore is None)


def test_promoted_standby_that_has_written_its_stream_looks_for_a_seal() -> None:
    """The way back is a new standby of that stream, which can take over during a sleep."""
    world = promoted_without_its_bucket(compute=SLEEPY)
    world.members.stream.is_away = False
    world.fall_asleep()

    world.members.stream.sealed_by = WEST
    world.host.waiting += 1

    assert_stays_fenced(world)


def test_dead_bucket_holds_up_no_failover_even_with_a_new_shipper() -> None:
    """One node may have had both the primary and the shipper."""
    world = streaming()
    term, world.members.stream.is_away = world.status.term, True
    world.members.remove(SHIPPER, world.now)

    world.agents[world.status.primary].kill(world.now)
    world.settle()

    assert world.status.term > term


@pytest.mark.parametrize("was_fenced", [False, True])
def test_seal_ends_the_sessions_of_replicas(was_fenced: bool) -> None:
    """A closed Service keeps its open connections, which would read frozen data for ever."""
    world = streaming()
    if was_fenced:
        world.declare(fenced=True)
        world.until("fenced", lambda: world.status.holds("Fenced"))
    replicas = [it for name, it in world.agents.items() if name != world.status.primary]

    world.members.stream.sealed_by = WEST

    assert replicas
    world.until("replaced", lambda: not any(it is old for it in world.agents.values() for old in replicas))
    assert_stays_fenced(world)


def test_seal_fences_whatever_the_manifest_says_later() -> None:
    """A GitOps tool may take the manifest back to any earlier version."""
    world = streaming()
    world.members.stream.sealed_by = WEST
    world.until("fenced", lambda: world.status.holds("Fenced"))
    assert_stays_fenced(world)

    world.declare(backup=BACKUP, fenced=False)
    request = world.ask(RequestKind.FAILOVER)

    assert_stays_fenced(world)
    assert world.status.refusal is not None
    assert (world.status.refusal.request, WEST in world.status.refusal.problem) == (request.id, True)


@pytest.mark.parametrize("has_started", [False, True])
@pytest.mark.parametrize("more", [{}, {"maxLoss": "10s"}])
@pytest.mark.long
def test_sealed_source_is_revived_only_if_its_standby_never_started(more: dict[str, str], has_started: bool) -> None:
    """Regression: a promotion that failed after its seal left no region that accepted writes."""
    world = streaming()
    world.declare(backup=STREAM | more)
    world.rounds(20)
    stream = world.members.stream
    stream.sealed_by, stream.is_provisional = WEST, not has_started
    world.until("fenced", lambda: world.status.holds("Fenced"))
    commits, request = len(world.acknowledged), world.ask(RequestKind.REVIVE)

    if has_started:
        assert_stays_fenced(world)
        assert world.status.refusal is not None
        assert (world.status.refusal.request, world.status.refusal.problem) == (request.id, "the stream is sealed")
    else:
        world.until("current", lambda: world.status.holds("Streaming") and len(world.acknowledged) > commits)
        assert (stream.sealed_by, stream.max_loss_ms, world.status.refusal) == (None, 10_000 if more else 0, None)


def test_revival_needs_the_bucket_that_has_the_seal() -> None:
    """Another bucket cannot tell whether the standby has started."""
    world = streaming()
    world.members.stream.sealed_by, world.members.stream.is_provisional = WEST, True
    world.until("fenced", lambda: world.status.holds("Fenced"))
    world.declare(backup=STREAM | {"to": {"url": "s3://north/demo"}})

    world.ask(RequestKind.REVIVE)

    assert_stays_fenced(world)
    assert world.status.refusal is not None
    assert "for s3://west/demo again" in world.status.refusal.problem


def fenced_with_unknown_end(*, is_sealed: bool, replicas: int = 0) -> World:
    """A fenced lakebase whose safekeepers have not heard that its last commit was acknowledged."""
    world = streaming(compute={"replicas": replicas})
    if is_sealed:
        world.members.stream.sealed_by = WEST
    else:
        world.declare(fenced=True)
    world.until("fenced", lambda: world.status.holds("Fenced"))
    world.rounds(20)
    for acceptor in world.members.acceptors(world.storage.list.main):
        acceptor.commit = acceptor.flush - 1
    return world


def test_branch_of_a_sealed_lakebase_has_its_last_commit_and_no_writer_gets_a_term() -> None:
    """Regression: the branch was refused with the advice to release the fence, which a seal forbids."""
    world = fenced_with_unknown_end(is_sealed=True)
    term, end = (world.status.term, max(it.flush for it in world.members.acceptors(world.storage.list.main)))

    branch = world.declare_branch("lost")
    world.until("made or refused", lambda: branch.status.phase in ("Ready", "Refused"))

    assert (branch.status.phase, [parse_lsn(entry.lsn) for entry in world.status.branches]) == ("Ready", [end])
    assert (world.status.term, world.status.primary, world.status.holds("Fenced")) == (term, "", True)
    assert not any(isinstance(step, CommitLogEnd) for step in world.rounds(10))


def test_end_of_a_sealed_log_is_committed_by_a_compute_that_reaches_the_safekeepers() -> None:
    """Regression: only the first compute that answered the operator was asked, however often it failed."""
    world = fenced_with_unknown_end(is_sealed=True, replicas=2)
    world.members.links_cut |= {(it.name, name) for it in world.status.computes[:2] for name in world.safekeepers}
    logs = world.members.acceptors(world.storage.list.main)

    world.until("the end is committed", lambda: all(it.commit == it.flush for it in logs))


@pytest.mark.parametrize("is_sealed", [False, True])
def test_replicas_serve_reads_behind_a_fence_but_not_after_a_takeover(*, is_sealed: bool) -> None:
    """Regression: clients that only read went on getting data that never changed again."""
    world = fenced_with_unknown_end(is_sealed=is_sealed, replicas=1)

    assert bool(world.host.endpoints.read_only) is not is_sealed


def test_end_of_the_log_is_left_to_the_next_writer_without_a_seal() -> None:
    """A new operator changes nothing for a lakebase that has no standby."""
    world = fenced_with_unknown_end(is_sealed=False)

    assert not any(isinstance(step, CommitLogEnd) for step in world.rounds(10))


def test_end_of_a_sealed_log_is_not_committed_below_a_reported_commit() -> None:
    """The election would cut that commit off a safekeeper that returns with it."""
    world = fenced_with_unknown_end(is_sealed=True)
    end = max(it.flush for it in world.members.acceptors(world.storage.list.main))

    def decide(reported: int) -> Plan:
        seen = look(world)
        assert seen.stored is not None
        stored = replace(seen.stored, status=seen.status.but(commit_lsn=format_lsn(Lsn(reported))))
        return plan(world.cluster, replace(seen, stored=stored))

    assert any(isinstance(step, CommitLogEnd) for step in decide(end).steps)
    assert not any(isinstance(step, CommitLogEnd) for step in decide(end + 1).steps)
    world.declare_branch("lost")
    world.rounds(1)
    assert "bring the others back" in str(decide(end + 1).status.branches)


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.long
def test_seal_is_found_again_before_a_lost_or_old_status_starts_a_primary(is_old: bool) -> None:
    """The status is the only record of the seal on this side."""
    world = streaming()
    old, world.members.stream.sealed_by = world.status, WEST
    world.until("without a shipper", lambda: world.status.holds("Fenced") and not world.members.shippers)
    commits, world.members.stream.is_away = len(world.acknowledged), True

    world.reset_status(world.host, old if is_old else ClusterStatus())
    world.rounds(60, ticks=4)
    world.members.stream.is_away = False

    assert len(world.acknowledged) == commits
    assert_stays_fenced(world)


def test_lakebase_that_was_sealed_in_its_sleep_does_not_wake() -> None:
    """No shipper ran when the seal was written."""
    world = streaming(compute=SLEEPY)
    world.stop_safekeepers()
    world.members.stream.sealed_by = WEST

    world.host.waiting += 1

    assert_stays_fenced(world)


def test_region_that_returns_reads_the_seal_before_it_starts_a_primary() -> None:
    """To the operator, this is a failover."""
    world = streaming(failover={"detection": "500ms"})
    for agent in world.agents.values():
        agent.kill(world.now, lose_disk=True)
    world.tick(60)
    world.members.remove(SHIPPER, world.now)
    world.members.stream.sealed_by = WEST

    assert_stays_fenced(world)


def test_release_of_a_fence_waits_for_a_shipper_that_was_cut_off_after_its_last_look() -> None:
    """It goes on reporting the state that it has read."""
    world = streaming()
    world.declare(fenced=True)
    world.until("fenced", lambda: world.status.holds("Fenced"))
    commits, stream = len(world.acknowledged), world.members.stream
    stream.is_away, stream.sealed_by = True, WEST

    world.declare(fenced=False)
    world.rounds(60, ticks=4)
    stream.is_away = False

    assert len(world.acknowledged) == commits
    assert_stays_fenced(world)


def rebooted(replicas: int) -> World:
    """A lakebase whose computes and safekeepers have just restarted, and whose shipper is slow to read the stream."""
    world = streaming(compute={"replicas": replicas})
    for agent in world.agents.values():
        agent.kill(world.now, lose_disk=replicas > 0)
    for safekeeper in world.safekeepers.values():
        safekeeper.stop()
    world.tick(60)
    for safekeeper in world.safekeepers.values():
        safekeeper.start(world.now)
    world.members.shippers[SHIPPER].state = "starting"
    world.members.stream.hangs = True
    return world


@pytest.mark.parametrize("replicas", [0, 1])
@pytest.mark.long
def test_region_that_returns_neither_writes_nor_makes_a_backup_before_a_slow_look(replicas: int) -> None:
    """Without replicas, the primary would restart in its own term."""
    world = rebooted(replicas)
    commits, backups, began = (len(world.acknowledged), len(world.jobs.backups), world.now)
    world.members.stream.sealed_by = WEST
    world.ask(RequestKind.BACKUP)

    world.until("later", lambda: world.now - began > 20_000, ticks=4)
    world.members.stream.hangs = False

    assert_stays_fenced(world)
    assert (len(world.acknowledged), len(world.jobs.backups)) == (commits, backups)


@pytest.mark.parametrize("replicas", [0, 1])
@pytest.mark.parametrize("is_refused", [False, True])
@pytest.mark.long
def test_region_that_returns_starts_only_once_the_bucket_answers(replicas: int, is_refused: bool) -> None:
    """Regression: it started after 30 s of silence, or after the first error, although a standby might have taken over."""
    world = rebooted(replicas)
    commits, stream = len(world.acknowledged), world.members.stream
    stream.hangs, stream.is_away = not is_refused, is_refused

    world.rounds(60, ticks=40)
    assert (len(world.acknowledged), bool(world.status.reason("AwaitsStream"))) == (commits, True)

    stream.hangs = stream.is_away = False
    world.until("served", lambda: len(world.acknowledged) > commits, ticks=10)


@pytest.mark.long
def test_failover_needs_no_bucket_after_the_primary_has_outlived_a_restart_of_all_safekeepers() -> None:
    """The lakebase has never stopped."""
    world = streaming()
    world.members.stream.is_away = True
    world.until("failing", lambda: world.status.reason("StreamFailing"), ticks=10)
    for safekeeper in world.safekeepers.values():
        safekeeper.start(world.now)
    world.rounds(10)
    term = world.status.term

    world.agents[world.status.primary].kill(world.now, lose_disk=True)

    world.until("failed over", lambda: world.status.term > term and world.status.failover is None)


def test_upgrade_is_refused_while_the_stream_fails() -> None:
    """If it failed, no primary would start."""
    world = streaming()
    term, world.members.stream.is_away = world.status.term, True
    world.until("failing", lambda: world.status.reason("StreamFailing"), ticks=10)

    world.ask(RequestKind.UPGRADE, "18")
    world.rounds(10)

    assert world.status.refusal is not None
    assert ("Streaming" in world.status.refusal.problem, world.status.term) == (True, term)

    world.members.stream.is_away = False
    world.until("current", lambda: world.status.holds("Streaming"))
    world.ask(RequestKind.UPGRADE, "18")
    world.until("upgraded", lambda: world.status.postgres_major == 18 and world.status.restore is None)


def test_restore_admits_clients_only_after_the_old_shipper_has_stopped() -> None:
    """It would tell the standby that no commit is missing. A restart of it may be refused, so it is removed."""
    world = streaming()
    old = world.members.shippers[SHIPPER]
    world.ask(RequestKind.RESTORE, world.status.commit_lsn)
    world.until("switched", lambda: world.status.identity and world.status.identity.branch != old.branch)

    while world.status.restore is not None:
        steps = world.rounds()
        is_old_running = world.members.shippers.get(SHIPPER) is old
        assert not any(isinstance(it, EnsureMember) and it.manifest.name == SHIPPER and it.restarts for it in steps)
        assert world.status.restore is not None or not is_old_running


def test_paused_lakebase_says_that_it_writes_behind_a_seal() -> None:
    """Regression: its condition said that it accepted no writes."""
    world = streaming()
    world.declare(paused=True)
    world.members.stream.sealed_by = WEST
    world.until("said", lambda: world.status.reason("SealedButPaused"))

    world.declare(paused=False)

    world.until("fenced", lambda: world.status.holds("Fenced"))
    assert_stays_fenced(world)


def test_shipper_of_an_earlier_bucket_is_removed_and_not_restarted() -> None:
    """If its next pod is refused, it would go on, and its reports would pass for those of the new stream."""
    world = streaming()

    world.declare(backup={**STREAM, "to": {"url": "s3://north/demo"}})
    steps = world.rounds(20)

    assert RemoveMember(SHIPPER, volume=True) in steps
    assert {it.restarts for it in steps if isinstance(it, EnsureMember) and it.manifest.name == SHIPPER} == {False}


def test_source_notes_its_authority_in_the_database_only_with_a_stream() -> None:
    """A standby reads it there. Other lakebases must keep their status."""
    for backup, notes in ((BACKUP, []), (STREAM, [AuthorityNote(Ensure.PRESENT, "ab")])):
        world = serving(backup=backup, certificateAuthority={"secretName": "company"})
        seen = look(world)

        steps = plan(
            world.cluster, replace(seen, certificates=Certificates(signer=ObservedSigner(root_key_id="ab")))
        ).steps

        assert [entry for it in steps if isinstance(it, DeclareRoles) for entry in it.entries] == notes


def test_handover_lets_pooled_transactions_end_first() -> None:
    """Afterwards the poolers must not hold clients that belong at the standby."""
    world = streaming(pooler={})
    busy, term = world.proxies["demo-pooler-0"], world.status.term
    busy.has_transaction = True
    world.ask(RequestKind.HANDOVER)
    world.until("pausing for a while", lambda: world.status.pause and world.now > world.status.pause.started_ms + 500)
    assert (world.status.term, world.status.handover) == (term, None)

    busy.has_transaction = False

    world.until("ended", lambda: world.members.stream.is_ended and world.status.pause is None)


def test_handover_wakes_a_sleeping_lakebase() -> None:
    """The end of the stream needs a shipper, and that needs the safekeepers."""
    world = streaming(compute=SLEEPY)
    world.stop_safekeepers()

    world.ask(RequestKind.HANDOVER)

    world.until("ended", lambda: world.status.handover and world.status.handover.phase is HandoverPhase.ENDED)
    assert (world.status.refusal, world.members.stream.lsn >= max(world.acknowledged.values())) == (None, True)


def test_end_that_a_person_has_marked_fences() -> None:
    """A planned promotion would lose later commits."""
    world = streaming()
    world.members.stream.is_ended, world.members.stream.handover = True, 1

    world.until("fenced", lambda: world.status.holds("Fenced"))


def test_status_that_is_lost_while_the_end_is_marked_starts_no_primary_before_a_cancellation() -> None:
    """The mark may arrive after the shipper's last look."""
    world = streaming()
    world.ask(RequestKind.HANDOVER)
    world.until("ending", lambda: world.status.handover and world.status.handover.phase is HandoverPhase.END)
    commits, stream, identity = (len(world.acknowledged), world.members.stream, world.status.identity)
    assert world.cluster.spec.backup is not None
    assert identity is not None
    key = EndStreamJob(world.cluster.spec.backup.to, identity, 1, "").key
    world.jobs.by_name[STANDBY_JOB] = ObservedJob(STANDBY_JOB, key, JobState.RUNNING, "")

    world.reset_status(world.host, ClusterStatus())
    world.until("writing", lambda: len(world.acknowledged) > commits)

    assert (stream.handover, stream.is_ended) == (1, False)


def handed_over() -> World:
    """A lakebase whose stream has ended with its last commit."""
    world = streaming()
    world.ask(RequestKind.HANDOVER)
    world.until("ended", lambda: world.status.handover and world.status.handover.phase is HandoverPhase.ENDED)
    assert world.members.stream.is_ended
    assert world.members.stream.lsn >= max(world.acknowledged.values())
    return world


@pytest.mark.parametrize("loses_status", [False, True])
@pytest.mark.long
def test_handover_ends_all_writes_until_the_stream_has_its_cancellation(loses_status: bool) -> None:
    """The standby may be promoted at any moment, also while this side cannot reach the bucket."""
    world = handed_over()
    commits = len(world.acknowledged)
    if loses_status:
        world.reset_status(world.host, ClusterStatus())
    world.rounds(40)
    world.members.stream.is_away = True
    world.ask(RequestKind.CANCEL_HANDOVER)
    world.rounds(40, ticks=4)
    assert (len(world.acknowledged), world.status.phase) == (commits, "Fenced")

    world.members.stream.is_away = False
    world.converge()

    assert len(world.acknowledged) > commits
    assert (world.status.handover, world.members.stream.is_ended, world.jobs.by_name) == (None, False, {})


def test_cancellation_that_comes_after_the_seal_starts_no_primary() -> None:
    """Nor does a manifest without the stream."""
    world = handed_over()
    commits, world.members.stream.sealed_by = len(world.acknowledged), WEST
    world.declare(backup=BACKUP)
    world.members.remove(SHIPPER, world.now)
    world.ask(RequestKind.CANCEL_HANDOVER)
    world.rounds(40)

    world.declare(backup=STREAM)
    world.until("sealed", lambda: world.status.sealed_by)

    assert_stays_fenced(world)
    assert len(world.acknowledged) == commits


def test_handover_whose_end_is_refused_is_cancelled_and_can_be_repeated() -> None:
    """Each needs a higher number, or the first one's cancellation would refuse it."""
    world = streaming()
    request, world.members.stream.is_read_only = world.ask(RequestKind.HANDOVER), True
    world.until("cancelling", lambda: world.status.handover and world.status.handover.problem)
    world.members.stream.is_read_only = False
    world.converge()
    assert world.status.refusal is not None
    assert world.status.refusal.request == request.id

    world.until("current", lambda: world.status.holds("Streaming"))
    world.ask(RequestKind.HANDOVER)
    world.until("ended", lambda: world.members.stream.is_ended)


@pytest.mark.parametrize("is_planned", [False, True])
def test_sealed_source_speaks_of_lost_commits_only_without_a_handover(is_planned: bool) -> None:
    """A revival ends the handover, so a later seal may lose commits again."""
    world = handed_over() if is_planned else streaming()
    world.members.stream.sealed_by, world.members.stream.is_provisional = WEST, True
    world.until("sealed", lambda: world.status.sealed_by and world.status.reason("StreamSealed"))
    world.rounds(5)

    assert ("did not reach the standby" in world.status.model_dump_json()) is not is_planned
    world.ask(RequestKind.REVIVE)
    world.until("revived", lambda: not world.status.sealed_by)
    assert not world.status.has_handed_over
