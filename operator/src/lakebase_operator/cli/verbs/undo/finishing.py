"""The statements that put a recovered table in the place of the original. `recover` prints them, and never runs them.

The copy lacks everything by which it would act on other tables or show its rows: triggers, rules, most foreign keys, privileges
and publications. These statements add all that. They are read in the branch while the tables still have their own names.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.hypertables import read_creation, read_hypertables
from lakebase_operator.cli.verbs.undo.logins import acting_role
from lakebase_operator.cli.verbs.undo.pasting import pasteable
from lakebase_operator.cli.verbs.undo.sessions import readable
from lakebase_operator.cli.verbs.undo.tables import Table, oid_array
from lakebase_operator.platform.history.catalog import printable
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import names_text

# `family` is the table with its partitions and children. `relations` adds the sequences that they own.
# `chunks` are those of all hypertables, which give them their constraints.
_FAMILY = """
WITH family AS (SELECT * FROM pg_class WHERE oid = ANY ({oids})),
chunks AS (SELECT inhrelid FROM pg_inherits WHERE inhparent = ANY ({hypertables})),
relations AS (
  TABLE family UNION ALL SELECT * FROM pg_class c WHERE relkind = 'S' AND EXISTS (
    SELECT FROM pg_depend JOIN family f ON f.oid = refobjid
    WHERE (classid, objid, refclassid) = (c.tableoid, c.oid, c.tableoid) AND deptype IN ('a', 'i'))
)"""
# Each row of `parts` has the statements for one object, which `class` and `object` identify as in pg_depend. `role` owns the
# other object that they change, if there is one. `needs` has what they name although pg_depend does not list it.
_STATEMENTS = """,
modes (mode, words) AS (VALUES ('O', 'ENABLE'), ('D', 'DISABLE'), ('R', 'ENABLE REPLICA'), ('A', 'ENABLE ALWAYS')),
privileges AS (
  SELECT c.oid, relowner, privilege_type AS what, grantee, is_grantable FROM relations c, aclexplode(relacl)
  UNION SELECT c.oid, relowner, format('%s (%I)', privilege_type, attname), grantee, is_grantable
  FROM family c JOIN pg_attribute ON attrelid = c.oid AND NOT attisdropped, aclexplode(attacl)
),
parts (step, class, object, role, needs, statements) AS (
  SELECT 1, 0::oid, 0::oid, relowner, NULL,
    ARRAY[format('ALTER TABLE %I.%I SET SCHEMA %s', {schema}, relname, relnamespace::regnamespace)]
  FROM family
  UNION ALL SELECT 2, 0, 0, relowner, 'role ' || relowner::regrole,
    ARRAY[format('ALTER TABLE %s OWNER TO %s', oid::regclass, relowner::regrole)]
  FROM family WHERE relowner <> {owner}
  UNION ALL SELECT 3, 0, 0, p.relowner, 'relation ' || p.oid::regclass, ARRAY[
    CASE WHEN c.relispartition
      THEN format('ALTER TABLE %s ATTACH PARTITION %s %s', p.oid::regclass, c.oid::regclass, pg_get_expr(c.relpartbound, 0))
      ELSE format('ALTER TABLE %s INHERIT %s', c.oid::regclass, p.oid::regclass) END]
  FROM family c JOIN pg_inherits ON inhrelid = c.oid JOIN pg_class p ON p.oid = inhparent
  WHERE p.oid NOT IN (SELECT oid FROM family)
  -- A partition's trigger is created and switched with that of its parent, so parents come first.
  UNION ALL SELECT 100 + (SELECT count(*) FROM pg_partition_ancestors(c.oid)), t.tableoid, t.oid, NULL, NULL, ARRAY[
    CASE t.tgparentid WHEN 0 THEN pg_get_triggerdef(t.oid) END,
    CASE WHEN t.tgenabled <> coalesce(p.tgenabled, 'O')
      THEN format('ALTER TABLE %s %s TRIGGER %I', c.oid::regclass, words, t.tgname) END,
    format('COMMENT ON TRIGGER %I ON %s IS ', t.tgname, c.oid::regclass) || quote_literal(obj_description(t.oid, 'pg_trigger'))]
  FROM pg_trigger t JOIN family c ON c.oid = t.tgrelid JOIN modes ON mode = t.tgenabled::text
    LEFT JOIN pg_trigger p ON p.oid = t.tgparentid
  WHERE NOT t.tgisinternal AND t.tgfoid IS DISTINCT FROM to_regproc('_timescaledb_functions.insert_blocker')
  UNION ALL SELECT 200, r.tableoid, r.oid, NULL, NULL, ARRAY[
    rtrim(pg_get_ruledef(r.oid), ';'),
    CASE WHEN ev_enabled <> 'O' THEN format('ALTER TABLE %s %s RULE %I', c.oid::regclass, words, rulename) END,
    format('COMMENT ON RULE %I ON %s IS ', rulename, c.oid::regclass) || quote_literal(obj_description(r.oid, 'pg_rewrite'))]
  FROM pg_rewrite r JOIN family c ON c.oid = ev_class JOIN modes ON mode = ev_enabled::text
  UNION ALL SELECT 300, s.tableoid, s.oid, stxowner, 'role ' || stxowner::regrole, ARRAY[
    pg_get_statisticsobjdef(s.oid),
    format('ALTER STATISTICS %s OWNER TO %s', name, stxowner::regrole),
    format('ALTER STATISTICS %s SET STATISTICS ', name) || stxstattarget,
    format('COMMENT ON STATISTICS %s IS ', name) || quote_literal(obj_description(s.oid, 'pg_statistic_ext'))]
  FROM pg_statistic_ext s JOIN family c ON c.oid = stxrelid, format('%s.%I', stxnamespace::regnamespace, stxname) AS name
  UNION ALL SELECT 400, 0, 0, NULL, NULL,
    ARRAY[format('REVOKE %s ON %s FROM %s', string_agg(privilege_type, ', '), oid::regclass, relowner::regrole)]
  FROM relations, aclexplode(acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
  WHERE relacl IS NOT NULL AND (oid, grantee, privilege_type) NOT IN (SELECT oid, grantee, what FROM privileges)
  GROUP BY oid, relowner
  UNION ALL SELECT 500, 0, 0, NULL, 'role ' || nullif(grantee, 0)::regrole, ARRAY[
    format('GRANT %s ON %s TO %s%s', string_agg(what, ', ' ORDER BY what), oid::regclass,
      coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'), CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END)]
  FROM privileges WHERE grantee <> relowner OR what LIKE '%)' GROUP BY oid, grantee, is_grantable
  UNION ALL SELECT 600, 0, 0, pubowner, format('publication %I', pubname), ARRAY[
    format('ALTER PUBLICATION %I ADD TABLE ONLY %s%s%s', pubname, c.oid::regclass,
      (SELECT ' (' || string_agg(quote_ident(attname), ', ' ORDER BY attnum) || ')' FROM pg_attribute
       WHERE attrelid = c.oid AND attnum = ANY (prattrs)),
      ' WHERE (' || pg_get_expr(prqual, c.oid) || ')')]
  FROM pg_publication_rel JOIN family c ON c.oid = prrelid JOIN pg_publication p ON p.oid = prpubid
  -- Dropping a partition with CASCADE also drops the foreign keys that refer to its parents.
  UNION ALL SELECT DISTINCT CASE WHEN c.oid IN (conrelid, confrelid) THEN 700 ELSE 701 END,
    k.tableoid, k.oid, other.relowner, NULL, ARRAY[
    format('ALTER TABLE %s ADD CONSTRAINT %I %s', conrelid::regclass, conname, pg_get_constraintdef(k.oid)),
    format('COMMENT ON CONSTRAINT %I ON %s IS ', conname, conrelid::regclass)
      || quote_literal(obj_description(k.oid, 'pg_constraint'))]
  FROM pg_constraint k JOIN family c ON c.oid IN (conrelid, confrelid) OR confrelid IN (
      SELECT pg_partition_ancestors(c.oid)::oid EXCEPT SELECT oid FROM family)
    JOIN pg_class other ON other.oid IN (conrelid, confrelid) AND other.oid NOT IN (SELECT oid FROM family)
  WHERE contype = 'f' AND conparentid = 0 AND other.oid NOT IN (TABLE chunks)
)
SELECT array_remove(statements, NULL) AS statements, coalesce(role = {owner}, true) AS suits_owner,
  CASE WHEN class = 'pg_constraint'::regclass THEN object::int8 END AS foreign_key, step = 701 AS refers_to_parent,
  ARRAY(
    SELECT needs WHERE needs IS NOT NULL
    UNION SELECT 'function ' || refobjid::regprocedure FROM pg_depend
    WHERE (classid, objid, refclassid) = (class, object, 'pg_proc'::regclass)
    UNION SELECT 'relation ' || c.oid::regclass FROM pg_depend JOIN pg_class c ON (c.tableoid, c.oid) = (refclassid, refobjid)
    WHERE (classid, objid) = (class, object) AND relkind NOT IN ('i', 'I') AND c.oid NOT IN (SELECT oid FROM relations)
  ) AS needs
FROM parts ORDER BY step, statements
"""
_SCHEMAS = """
SELECT format('schema %I', nspname) AS need, nspname AS name,
  format('CREATE SCHEMA %I AUTHORIZATION %s', nspname, nspowner::regrole) AS creation
FROM pg_namespace WHERE oid IN (
  SELECT relnamespace FROM family UNION SELECT stxnamespace FROM pg_statistic_ext JOIN family c ON c.oid = stxrelid)
"""
# The names that the tables take along when they move.
_NAMES = """
SELECT oid::regclass FROM relations UNION SELECT indexrelid::regclass FROM pg_index JOIN family c ON c.oid = indrelid
"""
# What only DROP … CASCADE removes with the tables, except for foreign keys.
_DEPENDENTS = """
SELECT DISTINCT coalesce(
  (SELECT pg_describe_object('pg_class'::regclass, ev_class, 0) FROM pg_rewrite r
   WHERE (r.tableoid, r.oid) = (classid, objid) AND ev_type = '1'),
  pg_describe_object(classid, objid, objsubid))
FROM pg_depend d JOIN relations c
  ON (refclassid, refobjid) IN (('pg_class'::regclass, c.oid), ('pg_type'::regclass, c.reltype))
WHERE deptype = 'n' AND classid <> 'pg_constraint'::regclass
  AND NOT (classid = 'pg_class'::regclass AND objid IN (SELECT oid FROM family UNION TABLE chunks))
  AND NOT EXISTS (
    SELECT FROM pg_depend own WHERE (own.classid, own.objid) = (d.classid, d.objid) AND own.deptype IN ('a', 'i')
      AND own.refclassid = 'pg_class'::regclass AND own.refobjid IN (SELECT oid FROM family UNION TABLE chunks))
ORDER BY 1
"""
_MISSING = """
SELECT need FROM unnest({needs}) AS need, split_part(need, ' ', 1) AS kind, substr(need, length(kind) + 2) AS name
WHERE NOT CASE kind
  WHEN 'relation' THEN to_regclass(name) IS NOT NULL
  WHEN 'function' THEN to_regprocedure(name) IS NOT NULL
  WHEN 'role' THEN to_regrole(name) IS NOT NULL
  WHEN 'schema' THEN to_regnamespace(name) IS NOT NULL
  WHEN 'publication' THEN EXISTS (SELECT FROM pg_publication WHERE pubname = (parse_ident(name))[1])
END
"""


@dataclass(frozen=True)
class _Part:
    """The statements for one object."""

    statements: tuple[str, ...]
    suits_owner: bool
    """The table's owner may run them."""
    foreign_key: int | None
    """The OID of the constraint, if the first statement adds a foreign key."""
    refers_to_parent: bool
    """The foreign key is about a table above the recovered partition, so it may still exist."""
    needs: tuple[str, ...]
    """The other objects that must exist, each as its kind and its name: `role auditor`."""


@dataclass(frozen=True)
class _Schema:
    need: str
    name: str
    creation: str


@dataclass(frozen=True)
class Finishing:
    """What is left to do after the copy, given the present state of the database."""

    original: str
    schema: str
    """That of the copy."""
    runner: str
    """Who may run the statements, in words."""
    parts: Sequence[_Part]
    missing: Sequence[str]
    """The needs that the database does not meet."""
    taken: Sequence[str]
    """The names that the copy cannot get back, because other relations have them."""
    dependents: Sequence[str]
    removal: str
    """The statement that drops the copy."""
    shares_schema: bool

    def lines(self, tried: Mapping[int, str]) -> Iterator[str]:
        """Yields sentences and statements. tried: the error of each foreign key that was added to the copy, or "".

        Users paste all indented lines at once, so those are one block that only puts the copy in place. A statement that would
        fail is a comment, and one that drops something stands inside a sentence.
        """
        together: list[str] = []
        keys: list[str] = []
        blocked: list[str] = []
        for part in self.parts:
            error = tried.get(part.foreign_key or 0)
            statements = part.statements[1:] if error == "" else part.statements
            reasons = [f"{readable(need)} does not exist" for need in part.needs if need in self.missing]
            if statements and (reason := ", and ".join(reasons) or error):
                blocked.append(f"Not included, because {printable(reason.encode())}:")
                blocked += [f"-- {pasteable(it)};" for it in statements]
            else:
                (together if part.foreign_key is None else keys).extend(statements)
        if self.taken:
            exist = "exists" if len(self.taken) == 1 else "exist"
            yield f"{names_text(self.taken)} still {exist}. The copy has none of the changes made since that moment."
            yield f"If you only need rows from the copy, take them, and then drop the copy with `{pasteable(self.removal)}`."
            yield (
                f"To replace {self.original} with the copy instead, save the newer rows that you need, "
                f"and drop what still exists. Then run as {self.runner}:"
            )
        else:
            yield f"To put it in the place of {self.original}, run as {self.runner}:"
        # Rows that were written since may violate a foreign key. That must not roll back the rest.
        yield from (f"  {pasteable(it)};" for it in ("BEGIN", *together, "COMMIT", *keys))
        yield from blocked
        if self.dependents:
            yield f"These objects depended on the table, and are not recovered: {', '.join(self.dependents)}."
        if self.shares_schema:
            yield f"The schema {self.schema} has other tables, too, so it cannot be dropped yet."
        else:
            yield f"Finally, a superuser can drop the empty schema with `DROP SCHEMA {self.schema}`."


def read_finishing(past: Session, live: Session, tables: Sequence[Table], schema: str) -> Finishing:
    """Both sessions are the superuser's. tables: the original first. schema: the plain name of the one for the copy."""
    family = _FAMILY.format(oids=oid_array([it.oid for it in tables]), hypertables=oid_array(read_hypertables(past)))
    owner = f"{literal(tables[0].owner)}::regrole"
    # PostgreSQL then quotes exactly those names that need it.
    past.run("BEGIN; SET LOCAL quote_all_identifiers = off")
    parts = past.rows(_Part, family + _STATEMENTS.format(schema=literal(schema), owner=owner))
    schemas, names = past.rows(_Schema, family + _SCHEMAS), past.texts(family + _NAMES)
    dependents = past.texts(family + _DEPENDENTS)
    copies = past.texts(f"{family} SELECT format('%I.%I', {literal(schema)}, relname) FROM family ORDER BY 1")
    if tables[0].is_hypertable:
        parts.insert(0, _Part(tuple(read_creation(past, tables[0].oid, copies[0])), True, None, False, ()))
    (runner,) = past.texts(f"SELECT {acting_role(f'{owner}::oid')}::regrole")
    past.run("COMMIT")

    needs = {*(it.need for it in schemas), *(need for part in parts for need in part.needs)}
    missing = live.texts(_MISSING.format(needs=_array(needs)))
    parts = [*(_Part((it.creation,), False, None, False, ()) for it in schemas if it.need in missing), *parts]
    may_create = live.holds(f"""
        SELECT bool_and(has_schema_privilege({owner}, oid, 'CREATE')) FROM pg_namespace
        WHERE nspname = ANY ({_array(it.name for it in schemas)})
    """)
    suits_owner = may_create and all(it.suits_owner for it in parts if set(it.needs).isdisjoint(missing))
    present = f"FROM unnest({_array(names)}) AS name JOIN pg_class c ON c.oid = to_regclass(name)"
    # Indexes and sequences usually go with their tables, so they are named only if no table is in the way.
    taken = live.texts(f"SELECT name {present} WHERE relkind NOT IN ('i', 'I', 'S') ORDER BY 1") or live.texts(
        f"SELECT name {present} ORDER BY 1"
    )
    if not taken:
        exists = "EXISTS (SELECT FROM pg_constraint WHERE oid = {})"
        parts = [it for it in parts if not (it.refers_to_parent and live.holds(exists.format(it.foreign_key)))]
    return Finishing(
        original=readable(tables[0].name),
        schema=schema,
        runner=readable(runner) if suits_owner else "a superuser",
        parts=parts,
        missing=missing,
        taken=list(map(readable, taken)),
        dependents=list(map(readable, dependents)),
        removal=f"DROP TABLE {', '.join(copies)}",
        shares_schema=live.holds(f"EXISTS (SELECT FROM pg_class WHERE relnamespace = to_regnamespace('{schema}'))"),
    )


def _array(texts: Iterable[str]) -> str:
    return f"ARRAY[{', '.join(map(literal, texts))}]::text[]"
