"""Finds the databases whose collations have changed since their indexes were built.

Another version of glibc or ICU may sort text differently, and then an index misses rows. PostgreSQL records the version for each
database and collation, but only warns the sessions that use them.
"""

import json

from lakebase_operator.postgres.connection import DATABASES, Ask

_CHANGED = """
SELECT (EXISTS (SELECT FROM pg_database WHERE datname = current_database()
                AND datcollversion <> pg_database_collation_actual_version(oid))
     OR EXISTS (SELECT FROM pg_collation AS used WHERE collversion <> pg_collation_actual_version(oid)
                AND EXISTS (SELECT FROM pg_index WHERE used.oid = ANY (indcollation))))::text
"""


def sorted_otherwise(ask: Ask) -> tuple[str, ...]:
    """Returns the databases with indexes that may miss rows."""
    return tuple(name for name in json.loads(ask("postgres", DATABASES)) if ask(name, _CHANGED) == "true")
