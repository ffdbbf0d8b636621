"""The command `reshard`: what it declares, and when it stops waiting."""

import pytest

from control_plane.clusters import demo
from lakebase_operator.api.status import ClusterStatus, Condition, ReshardCause, ReshardRecord, ShardGrant
from lakebase_operator.cli.verbs.reshard import confirmation, counts_to_declare
from lakebase_operator.user_messages import CommandFailed

SHARDS = tuple(ShardGrant(shard=n, begin=n, end=n + 1, generation=1) for n in range(2))
SEEN = ClusterStatus(observed_generation=5, declared_shards=2, shards=SHARDS[:1])
FAILED = ReshardRecord(
    cause=ReshardCause.DECLARED,
    from_shards=1,
    to_shards=2,
    problem="no node",
    generation=5,
    milliseconds=1,
    finished_ms=1,
)


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({}, ""),
        ({"shards": SHARDS}, "2 page servers serve"),
        ({"shards": SHARDS, "observed_generation": 4}, ""),
        ({"last_resharding": FAILED.model_copy(update={"generation": 3})}, ""),
    ],
)
def test_the_command_waits_for_the_status_of_its_own_manifest(changes: dict[str, object], text: str) -> None:
    """An earlier success or failure says nothing about this wish."""
    assert confirmation(SEEN.model_copy(update=changes), generation=5, count=2) == text


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"last_resharding": FAILED}, "resharding failed: no node"),
        ({"declared_shards": 3}, "someone else set spec.pageServers.shards to 3"),
        ({"declared_shards": 0}, "operator is too old to change page servers"),
        ({"refused_generation": 5}, "the manifest is invalid"),
        ({"conditions": (Condition(type="Paused", status="True", reason="Declared"),)}, "is paused"),
    ],
)
def test_the_command_says_why_waiting_would_not_help(changes: dict[str, object], text: str) -> None:
    """Otherwise it would be silent for an hour."""
    with pytest.raises(CommandFailed, match=text):
        confirmation(SEEN.model_copy(update=changes), generation=5, count=2)


def test_an_ignored_number_is_declared_again_and_autoscale_is_refused() -> None:
    """Writing the number that the manifest already has would change nothing, and `autoscale` would ignore any."""
    declared = demo().spec.page_servers
    ignored = SEEN.model_copy(update={"ignores_declared_shards": True})

    assert (counts_to_declare(declared, SEEN, 2), counts_to_declare(declared, ignored, 2)) == ([2], [1, 2])
    with pytest.raises(CommandFailed, match="autoscale chooses the number"):
        counts_to_declare(demo(pageServers={"autoscale": {"max": 4}}).spec.page_servers, SEEN, 2)
