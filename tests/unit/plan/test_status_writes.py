"""A mistake in a write to the status is found before the status is stored."""

import pytest
from pydantic import ValidationError

from lakebase_operator.api.status import ShardGrant


@pytest.mark.parametrize("change", [{"generaton": 2}, {"generation": None}, {"disk": 7}])
def test_a_wrong_name_or_type_is_refused(change: dict[str, object]) -> None:
    """`model_copy` would drop the grant silently, or store a status that cannot be read back."""
    grant = ShardGrant(shard=0, begin=0, end=1, generation=1)

    with pytest.raises(ValidationError, match=next(iter(change))):
        grant.but(**change)


def test_a_late_answer_from_the_writer_of_another_state_is_no_commit() -> None:
    """Regression: after a restore, the old log's end got into the status, and would have stopped the next failover."""
    world = ready()
    late = Applied(Demote("demo-9", 1), Outcome(Result.DONE, answer=DemoteReply(Lsn(1 << 32))))

    decided = plan(world.cluster, replace(look(world), outcomes=(late,), generation=2))

    assert decided.status.commit_lsn.startswith("0/")
