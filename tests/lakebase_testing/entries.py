"""The step that applies declared entries, for tests that run it on a stock PostgreSQL."""

from lakebase_operator.api.status import Identity
from lakebase_operator.plan.roles_model import DeclareRoles, Entry

IDENTITY = Identity(cluster="00000000-0000-4000-8000-000000000001", branch="00000000-0000-4000-8000-000000000002")


def declaring(*entries: Entry) -> DeclareRoles:
    """Returns the step for entries that a user has just added or changed."""
    return DeclareRoles("demo-0", IDENTITY, entries, {})
