"""The step that applies declared entries, for tests that run it on a stock PostgreSQL."""

import psycopg

from lakebase_operator.api.status import Identity
from lakebase_operator.plan.roles_model import DeclareRoles, Entry
from lakebase_operator.postgres.declare.ledger import read_ledger

IDENTITY = Identity(cluster="00000000-0000-4000-8000-000000000001", branch="00000000-0000-4000-8000-000000000002")


def declaring(dsn: str, *entries: Entry) -> DeclareRoles:
    """Returns the step for entries that a user has just added or changed, from a status that is up to date with this server."""
    with psycopg.connect(dsn) as connection:
        return DeclareRoles("demo-0", IDENTITY, entries, {}, ledger_serial=read_ledger(connection, "").serial)
