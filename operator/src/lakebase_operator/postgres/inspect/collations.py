"""Finds the databases whose collations have changed since their indexes were built.

Another version of glibc or ICU may sort text differently, and then an index misses rows. PostgreSQL records the version for each
database and collation, and the engine then admits only superusers (`vfs/src/sort_order.rs`).
"""

import json

from lakebase_operator.postgres.connection import DATABASES, Ask

# PostgreSQL records no version on Alpine Linux, and no dependency on its own collations.
_COLLATIONS = """
WITH used(oid) AS (
    SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass
    UNION SELECT unnest(indcollation::oid[]) FROM pg_index
    UNION SELECT unnest(partcollation::oid[]) FROM pg_partitioned_table
), outdated AS (
    SELECT oid, collprovider FROM pg_collation WHERE CASE
        WHEN collprovider = 'd' THEN (
            SELECT datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid) FROM pg_database
            WHERE datname = current_database())
        WHEN oid IN (TABLE used) THEN collversion IS DISTINCT FROM pg_collation_actual_version(oid)
    END
)
"""
# A query can name a collation that no index uses. Asking ICU takes time, so one collation stands for all of its version.
_HAS_OTHER_OUTDATED = """EXISTS (
    SELECT FROM pg_collation WHERE collversion IS NOT NULL GROUP BY collprovider, collversion
    HAVING min(collversion) <> pg_collation_actual_version(min(oid)))"""

OUTDATED = (
    _COLLATIONS
    + f"""
, collations AS (
    SELECT array_agg(oid) AS oids FROM outdated HAVING count(*) > 0
), comparing_text AS (
    -- Values of these types may contain text, whose collation the index does not name.
    SELECT pg_opclass.oid FROM collations, pg_opclass JOIN pg_am ON pg_am.oid = opcmethod
    WHERE amname = 'btree' AND opcintype = ANY ('{{jsonb,record,anyarray}}'::regtype[])
        OR opcintype = ANY ('{{anyrange,anymultirange}}'::regtype[])
            AND EXISTS (SELECT FROM pg_range WHERE rngcollation = ANY (oids))
)
SELECT json_build_object(
    'is_outdated', EXISTS (TABLE collations) OR {_HAS_OTHER_OUTDATED},
    'indexes', ARRAY(
        SELECT indexrelid::regclass FROM collations, pg_index JOIN pg_class ON oid = indexrelid
        WHERE oid >= 16384 AND relkind = 'i' AND relpersistence <> 't' AND indisvalid
            AND (indcollation::oid[] && oids OR indclass::oid[] && ARRAY(TABLE comparing_text)
                OR indexprs IS NOT NULL OR indpred::text ~ ':inputcollids? [^0]')),
    'partitioned', ARRAY(
        SELECT partrelid::regclass FROM collations, pg_partitioned_table JOIN pg_class ON oid = partrelid
        WHERE relpersistence <> 't' AND (partstrat = 'r' AND partcollation::oid[] && oids OR partexprs IS NOT NULL)))::text
"""
)
"""Query for a JSON object: whether a collation is outdated, and the names of what may depend on one."""

# ALTER … REFRESH VERSION refuses to record a version where there was none.
REFRESH_VERSIONS = (
    _COLLATIONS
    + """
, of_database AS (
    UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)
    WHERE datname = current_database() AND EXISTS (SELECT FROM outdated WHERE collprovider = 'd')
)
UPDATE pg_collation SET collversion = pg_collation_actual_version(oid)
WHERE oid IN (SELECT oid FROM outdated WHERE collprovider <> 'd') OR collversion <> pg_collation_actual_version(oid)
"""
)
"""The statement that records the present versions."""


def sorted_otherwise(ask: Ask) -> tuple[str, ...]:
    """Returns the databases with a collation of another version."""
    names = json.loads(ask("postgres", DATABASES))
    return tuple(name for name in names if json.loads(ask(name, OUTDATED))["is_outdated"])
