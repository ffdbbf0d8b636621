"""Tells lasting DDL from that of temporary objects, which end with their session and leave nothing to take back."""

from collections.abc import Collection

from lakebase_operator.cli.verbs.undo.tables import oid_array
from lakebase_operator.postgres.psql import Session

_SCHEMA = "EXISTS (SELECT FROM pg_namespace WHERE oid = t.{} AND nspname ~ '^pg_(toast_)?temp_')"
_RELATION = "EXISTS (SELECT FROM pg_class WHERE oid = t.{} AND relpersistence = 't')"
# For each catalog: when its row `t` describes a temporary object, and the OID by which pg_depend knows that row.
_CATALOGS = {
    "pg_attrdef": (_RELATION.format("adrelid"), "t.oid"),
    "pg_attribute": (_RELATION.format("attrelid"), "0::oid"),
    "pg_constraint": (_SCHEMA.format("connamespace"), "t.oid"),
    "pg_index": (_RELATION.format("indrelid"), "0::oid"),
    "pg_namespace": (_SCHEMA.format("oid"), "t.oid"),
    "pg_proc": (_SCHEMA.format("pronamespace"), "t.oid"),
    "pg_rewrite": (_RELATION.format("ev_class"), "t.oid"),
    "pg_sequence": (_RELATION.format("seqrelid"), "0::oid"),
    "pg_trigger": (_RELATION.format("tgrelid"), "t.oid"),
    "pg_type": (_SCHEMA.format("typnamespace"), "t.oid"),
}


def lasting_catalogs(session: Session, catalogs: Collection[int]) -> set[int]:
    """Returns those of the catalogs that have a row in `pg_temp.changed` which is not known to describe a temporary object."""
    if not catalogs:
        return set()
    described = (
        f"SELECT relation, place, {oid} {_changed(name)} AND {condition}"
        for name, (condition, oid) in _CATALOGS.items()
    )
    query = f"""
        WITH described (relation, place, object) AS ({" UNION ALL ".join(described)})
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
