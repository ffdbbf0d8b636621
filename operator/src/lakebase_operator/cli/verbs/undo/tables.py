"""What `revert` and `recover` read from the catalogs. All names are quoted, and those of tables have their schema."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from lakebase_operator.api.extension_needs import needs_of
from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.hypertables import MEMBERS, OWN_TABLES, read_hypertables
from lakebase_operator.postgres.psql import Session, literal

HIDING_TABLES = """
pg_class c JOIN pg_roles r ON r.oid = relowner WHERE relrowsecurity AND relforcerowsecurity AND NOT rolsuper AND NOT rolbypassrls
"""
"""For a FROM clause: the tables `c` whose policies apply to their owner `r`, too."""

# The indexes of the table `leaf` that begin with the columns of the foreign key `c`, and can compare them as the key does.
_INDEX_ON_KEY = """
SELECT FROM pg_index, pg_attribute indexed, pg_attribute declared, pg_opclass o,
  unnest(indkey::int2[], indclass::oid[], indcollation::oid[]) WITH ORDINALITY AS k (number, class, sort, place)
WHERE indrelid = leaf.oid AND indisvalid AND indpred IS NULL AND place <= cardinality(c.conkey)
  AND (indexed.attrelid, indexed.attnum, indexed.attcollation) = (indrelid, number, sort)
  AND (declared.attrelid, declared.attname) = (c.conrelid, indexed.attname) AND declared.attnum = ANY (c.conkey)
  AND o.oid = class AND opcdefault AND opcmethod = (SELECT oid FROM pg_am WHERE amname = 'btree')
GROUP BY indexrelid HAVING count(DISTINCT number) = cardinality(c.conkey)
"""


@dataclass(frozen=True)
class Column:
    """A column of a table."""

    name: str
    number: int
    """`attnum`, which tells a column from a dropped one of the same name."""
    type: str
    is_generated: bool
    is_identity: bool
    """GENERATED ALWAYS AS IDENTITY, which no UPDATE can set."""
    cast: str
    """What keeps a value's exact text: the output function of `xml` drops the declaration, but a cast to `text` does not."""
    is_plain: bool
    """The type accepts every text that it has ever printed, and prints that text again."""


@dataclass(frozen=True)
class Table:
    """A table, a partition, a materialized view or a foreign table."""

    oid: int
    name: str
    kind: str
    """`relkind`."""
    owner: str
    file: int
    root: int
    """The table at the top of its partitioning or inheritance, or the table itself. Of several parents, the first leads there."""
    parents: tuple[int, ...]
    is_unlogged: bool
    columns: tuple[Column, ...]
    is_hypertable: bool
    hypertable: str
    """The name of its parent if it is a chunk; otherwise empty."""
    extension: str
    """The one that it belongs to, if any."""

    @property
    def known_as(self) -> str:
        """Its name for users, who have not named the chunks of a hypertable."""
        return self.hypertable or self.name

    @property
    def has_cached_jobs(self) -> bool:
        """Whether it has the jobs of a scheduler, which would not notice a write without triggers."""
        jobs = needs_of(self.extension).jobs
        return jobs is not None and jobs.is_cached and self.name.endswith(f'."{jobs.table}"')

    def image(self, row: str) -> str:
        """Returns the expression for a row as text. Every type has a text form, but not every type has equality."""
        return text_of(row, [f"{column.name}{column.cast}" for column in self.columns])


@dataclass(frozen=True)
class Equality:
    """The operator of an index or a foreign key. Its name means that operator only for operands of exactly these types."""

    operator: str
    left: str
    right: str


@dataclass(frozen=True)
class Unique:
    """A unique index on plain columns that covers all rows."""

    name: str
    columns: tuple[str, ...]
    operators: tuple[Equality, ...]
    is_key: bool
    """No column can be null."""
    is_deferrable: bool


@dataclass(frozen=True)
class FamilyKey:
    """A key that is meant for a table and all its children or partitions, although no index spans them."""

    root: str
    unique: Unique
    is_declared: bool
    """The root has it. Otherwise only a child has, and each child may number its rows by itself."""
    is_indexed: bool
    """Every child has such a key."""


@dataclass(frozen=True)
class ForeignKey:
    """A foreign key as it was declared, without its copies on partitions and chunks."""

    name: str
    child: str
    parent: str
    """Both as in a FROM clause."""
    child_tables: tuple[int, ...]
    parent_tables: tuple[int, ...]
    """Both with their partitions or chunks."""
    child_columns: tuple[str, ...]
    parent_columns: tuple[str, ...]
    operators: tuple[Equality, ...]
    """Each takes the parent's value on the left."""
    is_indexed: bool
    """An index finds the rows that refer to a parent, in every partition."""


def read_tables(session: Session) -> dict[int, Table]:
    """Returns the users' tables by OID, without temporary ones."""
    hypertables = oid_array(read_hypertables(session))
    query = f"""
        WITH RECURSIVE casts (type, suffix) AS (
          VALUES ('xml'::regtype::oid, '::text'), ('xml[]'::regtype::oid, '::text[]')
          UNION SELECT oid, suffix FROM pg_type JOIN casts ON typbasetype = type
        ), roots (child, root) AS (
          SELECT DISTINCT inhparent, inhparent FROM pg_inherits p
          WHERE NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = p.inhparent)
          UNION ALL SELECT inhrelid, root FROM roots JOIN (
            SELECT DISTINCT ON (inhrelid) * FROM pg_inherits ORDER BY inhrelid, inhseqno) AS firsts ON inhparent = child
        )
        SELECT c.oid::int8, c.oid::regclass::text AS name, relkind AS kind, relowner::regrole::text AS owner,
          relfilenode::int8 AS file, coalesce(root, c.oid)::int8 AS root,
          ARRAY(SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno) AS parents,
          relpersistence = 'u' AS is_unlogged, c.oid = ANY ({hypertables}) AS is_hypertable,
          CASE WHEN root <> c.oid AND root = ANY ({hypertables}) THEN root::regclass::text ELSE '' END AS hypertable,
          coalesce(extname, '') AS extension,
          ARRAY(SELECT jsonb_build_object('name', quote_ident(attname), 'type', format_type(atttypid, atttypmod),
                  'number', attnum, 'is_generated', attgenerated <> '', 'is_identity', attidentity = 'a',
                  'cast', coalesce((SELECT suffix FROM casts WHERE type = atttypid), ''),
                  'is_plain', (SELECT typtype = 'e' OR oid < 10000 AND typtype <> 'c' AND typname !~ '^_?(reg|aclitem|xml)'
                               FROM pg_type WHERE oid = atttypid))
                FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum) AS columns
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
          LEFT JOIN roots ON child = c.oid LEFT JOIN {MEMBERS} ON member = c.oid
        WHERE relkind IN ('r', 'p', 'm', 'f') AND relpersistence <> 't' AND c.oid >= 16384
          AND nspname <> 'information_schema' AND c.oid NOT IN ({OWN_TABLES})
    """
    return {table.oid: table for table in session.rows(Table, query)}


def read_uniques(session: Session, table: Table) -> list[Unique]:
    """Returns the primary key first."""
    query = f"""
        SELECT indexrelid::regclass::text AS name, array_agg(quote_ident(attname) ORDER BY place) AS columns,
          array_agg({_equality("amopopr", "atttypid", "atttypid")} ORDER BY place) AS operators, bool_and(attnotnull) AS is_key,
          NOT indimmediate AS is_deferrable
        FROM pg_index, unnest(indkey::int2[], indclass::oid[]) WITH ORDINALITY AS k (number, class, place),
          pg_attribute, pg_opclass o, pg_amop
        WHERE indrelid = {table.oid} AND indisunique AND NOT indisexclusion AND indisvalid AND indexprs IS NULL
          AND indpred IS NULL AND attrelid = indrelid AND attnum = number AND o.oid = class AND amopfamily = opcfamily
          AND amoplefttype = opcintype AND amoprighttype = opcintype AND amopstrategy = 3
        GROUP BY indexrelid, indimmediate, indisprimary ORDER BY indisprimary DESC, indexrelid
    """
    return session.rows(Unique, query)


def read_family_key(session: Session, table: Table, uniques: Sequence[Unique]) -> FamilyKey | None:
    """Returns the key of the table's root, or else its own if the root has those columns. uniques: the table's."""
    if table.hypertable or table.is_hypertable:
        return None
    # A foreign partition has no key, and the command's role has no user mapping for its server.
    has_children = f"""oid = {table.root} AND relhassubclass AND NOT EXISTS (
        SELECT FROM pg_partition_tree(oid) JOIN pg_foreign_table ON ftrelid = relid)"""
    if not (root := session.texts(f"SELECT oid::regclass FROM pg_class WHERE {has_children}")):
        return None
    declared = read_uniques(session, replace(table, oid=table.root))
    if session.holds(f"EXISTS (SELECT FROM pg_class WHERE oid = {table.root} AND relkind = 'p')"):
        # PostgreSQL itself guards the keys of a partitioned table, and with them every key that includes one.
        uniques = [it for it in uniques if not any(set(it.columns) >= set(key.columns) for key in declared)]
        declared = []
    columns = set(session.texts(f"SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = {table.root}"))
    if not (key := next((it for it in (*declared, *uniques) if it.is_key and columns >= set(it.columns)), None)):
        return None
    is_indexed = session.holds(f"""NOT EXISTS (
        SELECT FROM ({descendants(table.root)}) AS child JOIN pg_class USING (oid)
        WHERE oid <> {table.root} AND relkind <> 'p' AND NOT EXISTS (
          SELECT FROM pg_index JOIN pg_attribute ON (attrelid, attnum) = (indrelid, indkey[0])
          WHERE indrelid = child.oid AND indisunique AND indisvalid AND indpred IS NULL
            AND quote_ident(attname) = {literal(key.columns[0])})
    )""")
    return FamilyKey(root[0], key, key in declared, is_indexed)


def read_foreign_keys(session: Session, oids: Sequence[int]) -> list[ForeignKey]:
    """Returns the foreign keys from and to these tables."""
    hypertables = f"ANY ({oid_array(read_hypertables(session))})"
    chunks = f"SELECT inhrelid FROM pg_inherits WHERE inhparent = {hypertables}"

    def parts(table: str) -> str:
        return f"SELECT {table} UNION SELECT relid::oid FROM pg_partition_tree({table}) UNION {chunks} AND inhparent = {table}"

    def side(name: str, table: str, numbers: str) -> str:
        return f"""
            (SELECT CASE WHEN relkind = 'p' OR oid = {hypertables} THEN '' ELSE 'ONLY ' END || oid::regclass::text
             FROM pg_class WHERE oid = {table}) AS {name},
            ARRAY({parts(table)})::int8[] AS {name}_tables,
            ARRAY(SELECT quote_ident(attname) FROM unnest({numbers}) WITH ORDINALITY AS k (number, place), pg_attribute
                  WHERE attrelid = {table} AND attnum = number ORDER BY place) AS {name}_columns
        """

    query = f"""
        SELECT * FROM (
          SELECT quote_ident(conname) AS name, {side("child", "conrelid", "conkey")}, {side("parent", "confrelid", "confkey")},
            ARRAY(SELECT {_equality("equal", "p.atttypid", "f.atttypid")}
                  FROM unnest(conpfeqop, confkey, conkey) WITH ORDINALITY AS k (equal, parent, child, place),
                    pg_attribute p, pg_attribute f
                  WHERE (p.attrelid, p.attnum, f.attrelid, f.attnum) = (confrelid, parent, conrelid, child) ORDER BY place)
              AS operators,
            NOT EXISTS (
              SELECT FROM pg_class leaf
              WHERE leaf.oid IN ({parts("conrelid")}) AND relkind = 'r' AND NOT EXISTS ({_INDEX_ON_KEY})
            ) AS is_indexed
          FROM pg_constraint c WHERE contype = 'f' AND conparentid = 0 AND to_jsonb(c) ->> 'conenforced' IS DISTINCT FROM 'false'
            AND conrelid NOT IN ({chunks}) AND confrelid NOT IN ({chunks})
          ORDER BY oid
        ) AS keys WHERE child_tables || parent_tables && {oid_array(oids)}::int8[]
    """
    return session.rows(ForeignKey, query)


def linked_tables(keys: Sequence[ForeignKey]) -> set[int]:
    """Returns the tables that a check of these keys reads."""
    return {oid for key in keys for oid in (*key.child_tables, *key.parent_tables)}


def read_obstacles(session: Session, oids: Sequence[int], choices: Choices) -> list[str]:
    """Returns why rows of these tables cannot be put back exactly."""
    tables = f"ANY ({oid_array(oids)})"
    hidden = [] if choices.trusts_owners else read_hidden(session, oids)
    return hidden + session.texts(f"""
        SELECT format('%s: trigger %I is enabled ALWAYS or REPLICA, so it would fire again', tgrelid::regclass, tgname)
        FROM pg_trigger WHERE tgrelid = {tables} AND tgenabled IN ('A', 'R')
        UNION ALL SELECT format('%s: rule %I is enabled ALWAYS or REPLICA, so it would fire again', ev_class::regclass, rulename)
        FROM pg_rewrite WHERE ev_class = {tables} AND ev_enabled IN ('A', 'R')
        UNION ALL SELECT format('%s: revert cannot check the deferrable constraint %s', indrelid::regclass, indexrelid::regclass)
        FROM pg_index WHERE indrelid = {tables} AND NOT indimmediate AND (indisexclusion OR indnullsnotdistinct)
        UNION ALL SELECT format('%s: revert cannot check the foreign key %I, which has a PERIOD', conrelid::regclass, conname)
        FROM pg_constraint c
        WHERE contype = 'f' AND to_jsonb(c) ->> 'conperiod' = 'true' AND (conrelid = {tables} OR confrelid = {tables})
    """)


def read_hidden(session: Session, oids: Sequence[int]) -> list[str]:
    """Returns a problem for each of these tables, and of those above them, whose owner may not see all rows."""
    return session.texts(f"""
        SELECT format('%s: FORCE ROW LEVEL SECURITY could hide rows from the revert, unless you add --trust-owners',
          c.oid::regclass)
        FROM {HIDING_TABLES} AND c.oid IN (
          SELECT each FROM unnest({oid_array(oids)}) AS each
          UNION SELECT pg_partition_ancestors(each) FROM unnest({oid_array(oids)}) AS each)
    """)


def descendants(oid: int) -> str:
    """Returns the query for the OIDs of a table, and of its partitions and children at every level."""
    return f"""
        WITH RECURSIVE family (oid) AS (
          SELECT {oid}::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = oid
        ) TABLE family
    """


def text_of(row: str, columns: Sequence[str]) -> str:
    """Returns the expression for some columns of a row as one text. No user can define a cast from an anonymous row."""
    return f"ROW({', '.join(f'{row}.{column}' for column in columns)})::text"


def oid_array(oids: Sequence[int]) -> str:
    """Returns an SQL constant."""
    return f"'{{{','.join(map(str, oids))}}}'::oid[]"


def _equality(operator: str, left_column: str, right_column: str) -> str:
    """Returns the expression for an `Equality`, from the OIDs of the operator and of the columns' types."""

    def operand(declared: str, column: str) -> str:
        # A pseudo-type such as anyenum takes no domain, so the column's base type stands in for it.
        return f"""(
            WITH RECURSIVE bases (type) AS (
              SELECT CASE typtype WHEN 'p' THEN {column} ELSE oid END FROM pg_type WHERE oid = {declared}
              UNION SELECT typbasetype FROM pg_type JOIN bases ON oid = type WHERE typtype = 'd'
            ) SELECT format('%s.%I', typnamespace::regnamespace, typname)
            FROM pg_type JOIN bases ON oid = type WHERE typtype <> 'd'
        )"""

    return f"""(
        SELECT jsonb_build_object('operator', format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname),
          'left', {operand("oprleft", left_column)}, 'right', {operand("oprright", right_column)})
        FROM pg_operator WHERE oid = {operator}
    )"""
