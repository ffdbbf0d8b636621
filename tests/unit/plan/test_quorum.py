"""Majorities: which disks count, and why the newest configuration in the acceptors' answers decides."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from control_plane.scenes import look, ready, status_of, with_status, without_safekeepers
from lakebase_operator.api.status import Configuration, ConfigurationMember
from lakebase_operator.plan.core.quorum import all_members, is_majority, observe_log
from lakebase_operator.plan.reports import LogReport


def members(*numbers: int) -> tuple[ConfigurationMember, ...]:
    """Configuration members with these numbers."""
    return tuple(ConfigurationMember(member=n, disk=f"disk-{n}", address=f"sk-{n}:1") for n in numbers)


def disks(*numbers: int) -> set[str]:
    """The disks of the members with these numbers."""
    return {f"disk-{n}" for n in numbers}


def test_a_joint_configuration_needs_both_majorities() -> None:
    """With a majority of only one set, a writer could be elected that the other set does not know."""
    joint = Configuration(generation=2, members=members(1, 2, 3), new_members=members(1, 3, 4))

    assert is_majority(joint, disks(1, 3))
    assert is_majority(joint, disks(1, 2, 4))
    assert not is_majority(joint, disks(1, 2))
    assert not is_majority(joint, disks(3, 4))


def test_a_disk_outside_of_the_configuration_does_not_count() -> None:
    """The replacement of a lost disk has none of its votes."""
    assert not is_majority(Configuration(generation=1, members=members(1, 2, 3)), {"disk-1", "other", "another"})


_NUMBERS = st.sampled_from([(1, 2, 3), (1, 2, 3, 4, 5)])


@pytest.mark.long
@given(_NUMBERS, st.booleans(), st.booleans(), st.data())
def test_majorities_of_two_generations_in_a_row_meet(
    present: tuple[int, ...], adds: bool, removes: bool, data: st.DataObject
) -> None:
    """So a fence by a majority of one generation also binds writers that already use the next one."""
    following = (*present[1:], 9) if adds and removes else (*present, 9) if adds else present[1:]
    old = Configuration(generation=1, members=members(*present))
    joint = Configuration(generation=2, members=members(*present), new_members=members(*following))
    new = Configuration(generation=3, members=members(*following))
    everybody = sorted(disks(*present, *following))
    for before, after in ((old, joint), (joint, new)):
        first = data.draw(st.sets(st.sampled_from(everybody)).filter(lambda some, c=before: is_majority(c, some)))
        second = data.draw(st.sets(st.sampled_from(everybody)).filter(lambda some, c=after: is_majority(c, some)))
        listed = {member.disk for member in all_members(before)} & {member.disk for member in all_members(after)}
        assert first & second & listed


def test_a_configuration_that_is_only_granted_does_not_count() -> None:
    """A majority of members that have not got the configuration yet is no majority. Found by the model check."""
    world = ready()
    membership = status_of(world).membership
    assert membership is not None
    ahead = Configuration(generation=2, members=(*membership.members[:1], *members(8, 9)))

    observed = with_status(look(world), membership=ahead)
    log = observe_log(observed, status_of(world).identity, ahead)

    assert log.configuration == membership
    assert log.majority_answers()


def test_only_answers_of_this_observation_count() -> None:
    """A safekeeper that answered a second ago may have accepted another fence since."""
    world = ready()
    observed = without_safekeepers(look(world), 2)

    def anything(_: LogReport) -> bool:
        return True

    assert not observe_log(observed, status_of(world).identity, None).majority(anything)
    assert observe_log(observed, status_of(world).identity, None, silent_ms_max=6000).majority(anything)


def test_a_log_that_does_not_serve_takes_part_in_nothing() -> None:
    """The log's disk has failed, so the reported records may not be on it."""
    world = ready()
    observed = look(world)
    failed = {
        name: replace(
            heard, report=replace(heard.report, logs=tuple(replace(log, serving=False) for log in heard.report.logs))
        )
        for name, heard in observed.safekeepers.items()
        if heard.report is not None
    }

    assert not observe_log(replace(observed, safekeepers=failed), status_of(world).identity, None).majority_answers()


def test_of_two_configurations_with_one_number_the_granted_one_counts() -> None:
    """The other configuration is false: with it, a single safekeeper could be a majority."""
    world = ready()
    observed, granted = look(world), status_of(world).membership
    heard = observed.safekeepers["demo-sk-0"]
    assert heard.report is not None
    assert granted is not None
    made_up = Configuration(generation=granted.generation, members=granted.members[:1])
    said = replace(heard.report, logs=tuple(replace(log, configuration=made_up) for log in heard.report.logs))
    lied_to = replace(observed, safekeepers={**observed.safekeepers, "demo-sk-0": replace(heard, report=said)})

    assert observe_log(lied_to, status_of(world).identity, granted).configuration == granted


@pytest.mark.parametrize(("finished", "is_trusted"), [((0,), False), ((0, 1), True)])
def test_the_end_of_a_joint_configuration_is_trusted_from_a_majority_of_its_new_set(
    finished: tuple[int, ...], *, is_trusted: bool
) -> None:
    """Regression: with a status from the middle of a move and one log lost, a failover waited for ever for the old set."""
    world = ready()
    observed, granted = look(world), status_of(world).membership
    assert granted is not None
    joint = Configuration(generation=2, members=(*granted.members[1:], *members(9)), new_members=granted.members)
    final = Configuration(generation=3, members=granted.members)
    polled = {}
    for number, (name, heard) in enumerate(sorted(observed.safekeepers.items())):
        assert heard.report is not None
        logs = tuple(replace(log, configuration=final if number in finished else joint) for log in heard.report.logs)
        polled[name] = replace(heard, report=replace(heard.report, logs=logs))
    # The member that leaves still exists, so it does not count as agreeing.
    leaving = replace(observed.members["demo-sk-0"], labels={"member": "9"})
    observed = replace(observed, safekeepers=polled, members={**observed.members, "demo-sk-8": leaving})

    log = observe_log(observed, status_of(world).identity, joint)

    assert log.configuration == (final if is_trusted else joint)
