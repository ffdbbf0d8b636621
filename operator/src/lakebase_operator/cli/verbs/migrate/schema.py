"""Finds changes of the schema, which logical replication does not carry."""

from dataclasses import dataclass

from lakebase_operator.cli.verbs.migrate.psql import Session, shown
from lakebase_operator.cli.verbs.migrate.tables import USER_SCHEMAS, not_of_extension


def _rights(acl: str, owner: str) -> str:
    """SQL for the rights of others than the owner. MAINTAIN is new in 17."""
    return f"""{owner}::regrole, ARRAY(SELECT concat_ws(' ', grantee::regrole, privilege_type, is_grantable) COLLATE "C"
      FROM aclexplode({acl}) WHERE grantee <> {owner} AND privilege_type <> 'MAINTAIN' ORDER BY 1)"""


# What a person could change by DDL, and nothing that VACUUM, TRUNCATE or REINDEX changes.
_SHAPES = f"""
WITH relations AS (SELECT tableoid, * FROM pg_class c
                   WHERE relnamespace IN {USER_SCHEMAS} AND {not_of_extension("c.tableoid", "c.oid")}),
shapes (catalog, object, shape) AS (
  SELECT tableoid, c.oid, ROW(relpersistence, relrowsecurity, relforcerowsecurity, pg_get_expr(relpartbound, c.oid),
    {_rights("relacl", "relowner")}, CASE WHEN relkind IN ('v', 'm') THEN ROW(pg_get_viewdef(c.oid), reloptions)::text END,
    relreplident, ARRAY(SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno),
    (SELECT ROW(seqincrement, seqmin, seqmax, seqcycle) FROM pg_sequence WHERE seqrelid = c.oid),
    ARRAY(SELECT ROW(attname, format_type(atttypid, atttypmod), attnotnull, attidentity, attgenerated, attacl,
                     attcollation::regcollation, pg_get_expr(adbin, adrelid))::text
          FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
          WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attname))::text
  FROM relations c WHERE relkind NOT IN ('i', 'I')
  UNION ALL SELECT 'pg_class'::regclass, indexrelid, pg_get_indexdef(indexrelid) FROM pg_index
    WHERE indisvalid AND indrelid IN (SELECT oid FROM relations)
  UNION ALL SELECT tableoid, oid, pg_get_constraintdef(oid) FROM pg_constraint
    WHERE connamespace IN {USER_SCHEMAS} AND contype <> 'n' AND conparentid = 0
  UNION ALL SELECT tableoid, oid, ROW(pg_get_triggerdef(oid), tgenabled)::text FROM pg_trigger
    WHERE NOT tgisinternal AND tgrelid IN (SELECT oid FROM relations)
  UNION ALL SELECT tableoid, oid, pg_get_ruledef(oid) FROM pg_rewrite
    WHERE rulename <> '_RETURN' AND ev_class IN (SELECT oid FROM relations)
  UNION ALL SELECT tableoid, oid, ROW(polcmd, polpermissive, polroles::regrole[], pg_get_expr(polqual, polrelid),
    pg_get_expr(polwithcheck, polrelid))::text FROM pg_policy WHERE polrelid IN (SELECT oid FROM relations)
  UNION ALL SELECT tableoid, oid, ROW(CASE prokind WHEN 'a' THEN prosrc ELSE pg_get_functiondef(oid) END,
    {_rights("proacl", "proowner")})::text FROM pg_proc p
    WHERE pronamespace IN {USER_SCHEMAS} AND {not_of_extension("p.tableoid", "p.oid")}
  UNION ALL SELECT tableoid, oid, ROW(typbasetype::regtype, typnotnull,
    ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder))::text FROM pg_type t
    WHERE typnamespace IN {USER_SCHEMAS} AND typtype IN ('d', 'e', 'r')
  UNION ALL SELECT tableoid, oid, ROW({_rights("nspacl", "nspowner")})::text FROM pg_namespace WHERE oid IN {USER_SCHEMAS}
  UNION ALL SELECT tableoid, oid, ROW({_rights("defaclacl", "defaclrole")})::text FROM pg_default_acl
  UNION ALL SELECT tableoid, oid, extversion FROM pg_extension
)
SELECT type || ' ' || identity AS name, hashtextextended(shape COLLATE "C", 0)::text AS digest
FROM shapes, pg_identify_object(catalog, object, 0) WHERE identity IS NOT NULL AND shape IS NOT NULL
"""


@dataclass(frozen=True)
class _Shape:
    name: str
    digest: str


def read_shapes(session: Session) -> dict[str, str]:
    """Returns a digest of the definition of each object, by its kind and name."""
    return {it.name: it.digest for it in session.rows(_Shape, _SHAPES)}


def unmatched_changes(earlier: dict[str, str], origin: Session, destination: Session) -> list[str]:
    """Names the objects that have changed at the origin since `earlier`, unless the destination has the same change."""
    present = read_shapes(origin)
    changed = sorted(name for name in {*earlier, *present} if earlier.get(name) != present.get(name))
    there = read_shapes(destination) if changed else {}
    return [shown(name) for name in changed if there.get(name) != present.get(name)]
