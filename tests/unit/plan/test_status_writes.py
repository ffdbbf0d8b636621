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
