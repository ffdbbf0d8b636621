"""Adoption: an empty status, or one from an old backup, is completed from the state of the members."""

from dataclasses import replace

import pytest

from control_plane.clusters import demo
from control_plane.scenes import acts, cluster, look, ready, status_of
from control_plane.world import World
from lakebase_operator.api.status import ClusterStatus, Configuration, Identity
from lakebase_operator.plan.model import (
    CreateLog,
    EnsureMember,
    ImportJob,
    Observed,
    RemoveMember,
    Request,
    RequestKind,
    StoreAnswer,
    Stored,
)
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import LastReport, SafekeeperReport


def restore(world: World, status: ClusterStatus) -> None:
    """Replaces the stored status."""
    world.reset_status(world.host, status)


def grown() -> World:
    """A cluster after a failover and the loss of a page server."""
    world = ready()
    world.agents["demo-0"].kill(world.now)
    world.settle()
    world.page_servers["demo-ps-0"].running, world.page_servers["demo-ps-0"].disk = False, ""
    for _ in range(6):
        world.round(world.operators[0])
    world.settle()
    return world


def test_an_emptied_status_is_rebuilt_and_nothing_is_initialised_over() -> None:
    """The members know the identity, terms and generations. The operator starts no import, no new log and no failover."""
    world = grown()
    before = status_of(world)
    imported, logs = (
        world.storage.imported,
        {name: list(acceptor.entries) for name, acceptor in world.acceptors.items()},
    )
    restore(world, ClusterStatus())

    world.settle()

    after = status_of(world)
    assert (after.identity, after.primary, after.term) == (before.identity, before.primary, before.term)
    assert (after.computes, after.membership) == (before.computes, before.membership)
    assert [(shard.shard, shard.generation, shard.disk) for shard in after.shards] == [
        (shard.shard, shard.generation, shard.disk) for shard in before.shards
    ]
    assert world.storage.imported == imported
    assert all(world.acceptors[name].entries[: len(entries)] == entries for name, entries in logs.items())
    assert after.failovers == ()


def test_terms_of_the_safekeepers_win_over_an_old_backup() -> None:
    """The primary in the backup has become a replica. The operator reports the newer term, and uses the acceptors' state."""
    world = ready()
    old = status_of(world)
    world.agents["demo-0"].kill(world.now)
    world.settle()
    restore(world, old)

    decided = plan(cluster(), look(world))

    assert (decided.status.term, decided.status.primary, decided.status.failover) == (2, "demo-1", None)
    assert [event.reason for event in decided.events] == ["TermFromSafekeepers"]
    assert acts(decided) == []
    world.settle()
    assert (status_of(world).primary, status_of(world).term) == ("demo-1", 2)
    world.request = Request("r", RequestKind.SWITCHOVER, "demo-2")
    world.settle()
    assert status_of(world).term == 3


def test_a_request_of_before_the_loss_is_not_taken_up_again() -> None:
    """A failover that a person requested last week must not happen again."""
    world = ready()
    old = status_of(world)
    world.request = Request("r", RequestKind.FAILOVER)
    world.settle()

    for lost in (ClusterStatus(), old):
        restore(world, lost)
        world.settle()

        assert status_of(world).term == 2


def test_an_unknown_writer_is_replaced_in_the_next_term() -> None:
    """A person has granted a term by hand. The operator does not know that writer, so it cannot prove its end."""
    world = ready()
    for acceptor in world.acceptors.values():
        acceptor.fence(9, "44444444-4444-4444-4444-444444444444")

    world.settle()

    status = status_of(world)
    assert (status.term, status.failovers[0].cause.value) == (10, "TermUnknown")


def test_membership_of_the_safekeepers_wins_over_an_old_backup() -> None:
    """A member that was replaced after the backup must not count again."""
    world = ready()
    old = status_of(world)
    world.safekeepers["demo-sk-1"].lose_disk()
    world.settle()
    new = status_of(world).membership
    restore(world, old)

    world.settle()

    assert status_of(world).membership == new
    assert [grant.name for grant in status_of(world).safekeepers] == ["demo-sk-0", "demo-sk-2", "demo-sk-3"]


def emptied(world: World) -> Observed:
    """The observation with an empty status."""
    observed = look(world)
    return replace(observed, stored=Stored(ClusterStatus(), "1"))


def test_silent_safekeepers_are_waited_for_before_anything_begins() -> None:
    """One of the silent safekeepers may have the log."""
    world = ready()
    observed = emptied(world)
    silent = {name: replace(heard, report=None, failures=3) for name, heard in observed.safekeepers.items()}

    decided = plan(cluster(), replace(observed, safekeepers=silent, store=StoreAnswer.ABSENT, description=None))

    assert decided.status.identity is None
    assert decided.waiting == ("bootstrap: waits for demo-sk-0, demo-sk-1, demo-sk-2 to say whose WAL it has",)


def test_object_storage_is_waited_for_when_it_may_know_the_lakebase() -> None:
    """`cluster.json` stays in the bucket for ever. During an outage, the operator must not mistake an existing lakebase for a new
    one.
    """
    observed = replace(emptied(ready()), safekeepers={}, members={}, store=StoreAnswer.UNKNOWN, description=None)

    decided = plan(cluster(), observed)

    assert decided.status.identity is None
    assert decided.waiting == ("bootstrap: waits for object storage, to see whether this lakebase exists already",)


def test_a_lakebase_in_the_bucket_without_any_log_gets_none() -> None:
    """An empty log would reset the lakebase to its state after the import."""
    world = ready()
    observed = replace(emptied(world), safekeepers={}, members={})

    decided = plan(cluster(), observed)

    assert decided.status.identity == world.storage.imported
    again = plan(cluster(), replace(observed, stored=Stored(decided.status, "2")))
    assert not [step for step in acts(again) if isinstance(step, CreateLog | ImportJob)]
    assert again.status.membership is None


def test_a_lakebase_that_was_deleted_before_it_had_a_log_gets_one() -> None:
    """The lakebase had been imported, but had no log yet. After the next `apply`, the operator once waited for that log for ever.
    It asks the old safekeepers first.
    """
    world = World(demo())
    while world.storage.imported is None:
        world.round(world.operators[0])
        world.tick()
    imported = world.storage.imported
    assert not any(acceptor.has_log for acceptor in world.acceptors.values())
    restore(world, ClusterStatus())
    silent = {name: LastReport[SafekeeperReport](failures=3) for name in world.acceptors}
    assert plan(demo(), replace(look(world), safekeepers=silent)).status.identity is None

    world.settle()

    assert world.storage.imported == imported
    assert status_of(world).bootstrap.log_created
    assert all(acceptor.has_log for acceptor in world.acceptors.values())


def test_safekeepers_that_do_not_run_are_started_to_be_asked() -> None:
    """All members are stopped, and the status is lost."""
    world = ready()
    observed = emptied(world)
    members = {name: replace(member, running=False) for name, member in observed.members.items()}
    silent = {name: replace(heard, report=None, failures=3) for name, heard in observed.safekeepers.items()}

    decided = plan(
        cluster(),
        replace(observed, members=members, safekeepers=silent, store=StoreAnswer.ABSENT, description=None),
    )

    started = [step.manifest.name for step in acts(decided) if isinstance(step, EnsureMember)]
    assert started == ["demo-sk-0", "demo-sk-1", "demo-sk-2"]


def test_the_status_says_what_is_missing_to_use_old_disks() -> None:
    """A person had deleted all Secrets together with the last lakebase. The next one waited for its safekeepers, which the
    operator could not start.
    """
    observed = emptied(ready())
    members = {name: replace(member, running=False) for name, member in observed.members.items()}

    unknown = replace(observed, identity_hint="", store=StoreAnswer.UNKNOWN, description=None)

    decided = plan(cluster(), replace(unknown, members=members, safekeepers={}))

    assert not acts(decided)
    assert "bring that back (on Kubernetes Secret demo-ca)" in decided.waiting[0]


@pytest.mark.parametrize("branch", ["b1", "b2"])
def test_only_object_storage_chooses_between_two_logs(branch: str) -> None:
    """The other log may be that of a branch, or of a state that a restore has left."""
    world = ready()
    observed = emptied(world)
    heard = observed.safekeepers["demo-sk-0"]
    assert heard.report is not None
    assert world.storage.imported is not None
    other = replace(heard.report.logs[0], identity=Identity(cluster=world.storage.imported.cluster, branch=branch))
    two = replace(heard, report=replace(heard.report, logs=(*heard.report.logs, other)))

    observed = replace(observed, safekeepers={**observed.safekeepers, "demo-sk-0": two})

    silent = plan(cluster(), replace(observed, store=StoreAnswer.UNKNOWN, description=None))
    empty = plan(cluster(), replace(observed, store=StoreAnswer.ABSENT, description=None))

    assert (silent.status.identity, empty.status.identity) == (None, None)
    assert "waits for object storage" in silent.waiting[0]
    assert "several logs" in empty.waiting[0]
    assert plan(cluster(), observed).status.identity == world.storage.imported


def test_one_safekeeper_alone_does_not_say_who_the_members_are() -> None:
    """A faulty writer may have sent it a wrong configuration. Members outside of the configuration lose their disks, and with
    them commits that no other member has.
    """
    world = ready()
    observed = look(world)
    heard = observed.safekeepers["demo-sk-0"]
    assert heard.report is not None
    present = heard.report.logs[0].configuration
    alone = Configuration(generation=present.generation + 1, members=present.members[:1])
    said = replace(heard.report, logs=tuple(replace(log, configuration=alone) for log in heard.report.logs))
    lied_to = replace(observed, safekeepers={**observed.safekeepers, "demo-sk-0": replace(heard, report=said)})

    decided = plan(cluster(), lied_to)

    assert decided.status.membership == present
    assert not any(isinstance(step, RemoveMember) for step in acts(decided))
