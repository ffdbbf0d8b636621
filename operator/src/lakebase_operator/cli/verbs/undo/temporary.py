"""Tells a transaction's own DDL from that which leaves nothing to take back.

Temporary objects end with their session, and a hypertable gets its chunks without being asked.
"""

from collections.abc import Collection, Sequence

from lakebase_operator.cli.verbs.undo.tables import oid_array
from lakebase_operator.postgres.psql import Session

_SCHEMA = "EXISTS (SELECT FROM pg_namespace WHERE oid = t.{} AND nspname ~ '^pg_(toast_)?temp_')"
_RELATION = "t.{} IN (TABLE incidental)"
_ROW_TYPE = "EXISTS (SELECT FROM pg_type WHERE oid IN (t.oid, t.typelem) AND typrelid IN (TABLE incidental))"
# For each catalog: when its row `t` describes such an object, and the OID by which pg_depend knows that row.
_CATALOGS = {
    "pg_attrdef": (_RELATION.format("adrelid"), "t.oid"),
    "pg_attribute": (_RELATION.format("attrelid"), "0::oid"),
    "pg_constraint": (
        f"{_SCHEMA.format('connamespace')} OR {_RELATION.format('conrelid')} OR {_RELATION.format('confrelid')}",
        "t.oid",
    ),
    "pg_index": (_RELATION.format("indrelid"), "0::oid"),
    "pg_inherits": (_RELATION.format("inhrelid"), "0::oid"),
    "pg_namespace": (_SCHEMA.format("oid"), "t.oid"),
    "pg_proc": (_SCHEMA.format("pronamespace"), "t.oid"),
    "pg_rewrite": (_RELATION.format("ev_class"), "t.oid"),
    "pg_sequence": (_RELATION.format("seqrelid"), "0::oid"),
    "pg_trigger": (f"{_RELATION.format('tgrelid')} OR {_RELATION.format('tgconstrrelid')}", "t.oid"),
    "pg_type": (f"{_SCHEMA.format('typnamespace')} OR {_ROW_TYPE}", "t.oid"),
}


def incidental_relations(chunks: Sequence[int]) -> str:
    """Returns the query for the OIDs of temporary relations, and of these chunks with their TOAST tables and indexes."""
    tables = f"SELECT unnest(ARRAY[oid, nullif(reltoastrelid, 0)]) FROM pg_class WHERE oid = ANY ({oid_array(chunks)})"
    return f"""
        SELECT oid FROM pg_class WHERE relpersistence = 't' OR oid IN ({tables})
        UNION SELECT indexrelid FROM pg_index WHERE indrelid IN ({tables})
    """


def lasting_catalogs(session: Session, catalogs: Collection[int], chunks: Sequence[int]) -> set[int]:
    """Returns those of the catalogs that have a row in `pg_temp.changed` which is not known to describe such an object."""
    if not catalogs:
        return set()
    described = (
        f"SELECT relation, place, {oid} {_changed(name)} AND ({condition})"
        for name, (condition, oid) in _CATALOGS.items()
    )
    query = f"""
        WITH incidental AS ({incidental_relations(chunks)}),
          described (relation, place, object) AS ({" UNION ALL ".join(described)})
        SELECT DISTINCT relation FROM (
          SELECT relation, place FROM pg_temp.changed WHERE relation = ANY ({oid_array(sorted(catalogs))})
          EXCEPT SELECT relation, place FROM described
          EXCEPT SELECT relation, place {_changed("pg_depend")} AND (
            classid = 'pg_class'::regclass AND {_RELATION.format("objid")}
            OR (classid, objid) IN (SELECT relation, object FROM described)
          )
        )
    """
    return set(map(int, session.texts(query)))


def _changed(catalog: str) -> str:
    return f"FROM pg_temp.changed JOIN {catalog} t ON t.ctid = place WHERE relation = '{catalog}'::regclass"
