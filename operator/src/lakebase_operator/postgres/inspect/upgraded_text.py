"""Finds what was computed with rules for text that PostgreSQL 18 has changed.

`pg_upgrade` keeps such indexes and columns as they are, so queries miss rows. By 18's release notes:

- Text search and pg_trgm take lower case from the database's provider, and no longer from libc (18.0, "Migration").
- The built-in provider and `normalize` follow Unicode 16 (18.0).
- ltree folds case by the database's collation, and no longer byte by byte (18.2).
"""

import json

from lakebase_operator.postgres.connection import DATABASES, Ask

CHANGED = r"""
WITH database AS (
    SELECT datlocprovider <> 'c' AND NOT is_ascii AS search_changes,
        NOT is_ascii AND (datlocprovider <> 'c' OR pg_encoding_max_length(encoding) > 1) AS ltree_changes,
        datlocprovider = 'b' AND datlocale <> 'C' AS has_unicode_case,
        encoding = pg_char_to_encoding('UTF8') AS is_utf8
    FROM pg_database,
        LATERAL (SELECT datctype IN ('C', 'POSIX') AND (datlocprovider = 'c' OR datlocprovider = 'b' AND datlocale = 'C'))
            AS c(is_ascii)
    WHERE datname = current_database()
), unicode_collation AS (
    SELECT oid FROM pg_collation, database
    WHERE collprovider = 'b' AND colllocale <> 'C' OR collprovider = 'd' AND has_unicode_case
), changed_extension AS (
    SELECT classid, objid FROM pg_depend JOIN pg_extension ON refobjid = pg_extension.oid, database
    WHERE refclassid = 'pg_extension'::regclass AND deptype = 'e'
        AND CASE extname WHEN 'pg_trgm' THEN search_changes WHEN 'ltree' THEN ltree_changes
            WHEN 'citext' THEN has_unicode_case END
), expression(owner, attnum, tree) AS (
    SELECT indexrelid, 0, concat(indexprs, indpred) FROM pg_index
    UNION ALL SELECT adrelid, adnum, adbin::text FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
        WHERE attgenerated = 's'
    UNION ALL SELECT ev_class, 0, ev_action::text FROM pg_rewrite JOIN pg_class ON pg_class.oid = ev_class WHERE relkind = 'm'
    UNION ALL SELECT partrelid, 0, partexprs::text FROM pg_partitioned_table
), changed_expression AS (
    -- The stored trees are read, since pg_depend omits built-in functions.
    SELECT DISTINCT owner, attnum
    FROM database, expression, regexp_matches(tree, ':(?:op)?funcid (\d+)(?: :\w+ \w+)* :inputcollid (\d+)', 'g') AS call
        JOIN pg_proc ON pg_proc.oid = call[1]::oid JOIN pg_language ON pg_language.oid = prolang,
        LATERAL (SELECT call[2]::oid IN (TABLE unicode_collation)) AS c(uses_unicode)
    WHERE CASE
        WHEN ('pg_proc'::regclass::oid, pg_proc.oid) IN (TABLE changed_extension) THEN true
        WHEN pronamespace = 'pg_catalog'::regnamespace THEN
            search_changes AND proname ~ '(to_tsvector|to_tsquery|^ts_lexize|^ts_headline|^ts_match_t[tq])$'
            OR is_utf8 AND proname IN ('normalize', 'is_normalized', 'unicode_assigned')
            OR uses_unicode AND prosrc ~ '^(lower|upper|initcap)$|regex|icn?like|^similar'
        -- A user's function may call any of these, unless it gets only numbers, booleans and times.
        WHEN lanname NOT IN ('c', 'internal') THEN
            EXISTS (SELECT FROM pg_type WHERE oid = ANY (proargtypes) AND typcategory NOT IN ('N', 'B', 'D', 'T'))
            AND (search_changes OR uses_unicode OR pg_get_functiondef(pg_proc.oid) ~* 'normalize|unicode_assigned|pg_c_utf8')
    END
), changed_opclass AS (
    SELECT objid FROM changed_extension WHERE classid = 'pg_opclass'::regclass
), relation AS (
    SELECT oid, oid::regclass AS name, relowner, relkind, relispartition, relispopulated FROM pg_class
    WHERE oid >= 16384 AND relpersistence <> 't'
), search_column AS (
    SELECT attrelid, attnum, attname, attgenerated FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid, database
    WHERE search_changes AND ARRAY[atttypid, typbasetype, typelem] && ARRAY['tsvector'::regtype, 'tsquery'::regtype]::oid[]
), advice(turn, text) AS (
    SELECT 1, format('-- compute the column %I of %s again, as your trigger or application does', attname, name)
    FROM search_column JOIN relation ON relation.oid = attrelid
    WHERE relkind IN ('r', 'p') AND NOT relispartition AND (attrelid, attnum::int) NOT IN (TABLE changed_expression)
    UNION SELECT 2, format('REFRESH MATERIALIZED VIEW %s;', name) FROM relation
    WHERE relkind = 'm' AND relispopulated
        AND oid IN (SELECT owner FROM changed_expression UNION SELECT attrelid FROM search_column)
)
SELECT json_build_object(
    'indexes', ARRAY(
        SELECT name FROM pg_index JOIN relation ON relation.oid = indexrelid
        WHERE relkind = 'i' AND indisvalid
            AND (indexrelid IN (SELECT owner FROM changed_expression) OR indclass::oid[] && ARRAY(TABLE changed_opclass))),
    -- Unlike an UPDATE, this fires no trigger, and needs neither a policy's permission nor a replica identity.
    'columns', ARRAY(
        SELECT json_build_array(format('%s.%I', name, attname), pg_get_userbyid(relowner),
            format('ALTER TABLE ONLY %s ALTER %I SET EXPRESSION AS (%s)', name, attname, pg_get_expr(adbin, adrelid)))
        FROM pg_attrdef JOIN relation ON relation.oid = adrelid JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
        WHERE (adrelid, adnum::int) IN (TABLE changed_expression) AND relkind = 'r'),
    'partitioned', ARRAY(
        SELECT name FROM pg_partitioned_table JOIN relation ON relation.oid = partrelid
        WHERE (partrelid, 0) IN (TABLE changed_expression) OR partclass::oid[] && ARRAY(TABLE changed_opclass)),
    'advice', ARRAY(SELECT text FROM advice ORDER BY turn, text COLLATE "C"))::text
"""
"""Query for a JSON object. `declare/text_indexes.py` deals with all its keys but `advice`, which is for the user."""


def stored_values(ask: Ask) -> dict[str, list[str]]:
    """Returns, for each database that has any, the statements for values that only the user can decide to compute again."""
    found = {name: json.loads(ask(name, CHANGED))["advice"] for name in json.loads(ask("postgres", DATABASES))}
    return {name: statements for name, statements in found.items() if statements}
