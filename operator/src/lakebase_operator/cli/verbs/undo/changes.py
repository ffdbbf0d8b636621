"""Finds all rows that one transaction changed in a database, in the branches just before and just after its commit record.

Both branches have the same pages, and differ only in whether the transaction has committed. So its rows are those that only one
of them sees at the same place, whatever wrote them: a statement, a cascade or a trigger. Only the blocks that the
transaction's WAL names are read (`written.py`). Where that would be slower or the WAL is gone, the visibility map names them: a
block with such a row cannot be all-visible at that moment. A table that got a new file, as by TRUNCATE, is compared whole.

The search covers the tables of all owners, so none of their code may run. See `open_reader`.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

from lakebase_operator.cli.verbs.undo.hypertables import CHUNK_CATALOGS, OWN_TABLES
from lakebase_operator.cli.verbs.undo.logins import readers_session, reserve_branch
from lakebase_operator.cli.verbs.undo.sessions import PAST, connect, copy_rows, readable
from lakebase_operator.cli.verbs.undo.tables import Table, oid_array, read_tables
from lakebase_operator.cli.verbs.undo.temporary import incidental_relations, lasting_catalogs
from lakebase_operator.cli.verbs.undo.written import FindBlocks
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

_FEW_BLOCKS = 1024
"""So many blocks are read sooner than a segment of WAL."""
_BLOCK_BYTES = 8192
_LARGE_OBJECTS = ("pg_largeobject", "pg_largeobject_metadata")
# TRUNCATE and ANALYZE write to some of these without changing a definition, and `open_reader` to the others.
_CATALOGS = f"""
SELECT oid FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND NOT relisshared
  AND relname NOT IN ('pg_class', 'pg_statistic', 'pg_statistic_ext', 'pg_statistic_ext_data')
UNION ALL SELECT oid FROM pg_class WHERE oid IN ({OWN_TABLES}) AND relname NOT IN {CHUNK_CATALOGS}
"""
_DEFINITIONS = {
    "pg_class": """
        SELECT oid, relname, relnamespace, relowner, relacl, relrowsecurity, relforcerowsecurity, relreplident, reloptions,
          reltablespace, relam
        FROM pg_class WHERE oid NOT IN ({incidental}) AND relnamespace <> 'pg_toast'::regnamespace
    """,
    "pg_statistic_ext": "TABLE pg_statistic_ext",
}
# The functions are those of the extensions pg_visibility and pg_prewarm, which need not be installed in the database.
_VISIBILITY = """
CREATE FUNCTION pg_catalog.lakebase_visibility(regclass, OUT block bigint, OUT is_visible bool, OUT is_frozen bool)
  RETURNS SETOF record LANGUAGE c STRICT AS '$libdir/pg_visibility', 'pg_visibility_map_rel';
CREATE FUNCTION pg_catalog.lakebase_marked(regclass, OUT visible bigint, OUT frozen bigint)
  RETURNS record LANGUAGE c STRICT AS '$libdir/pg_visibility', 'pg_visibility_map_summary';
GRANT EXECUTE ON FUNCTION pg_catalog.lakebase_visibility, pg_catalog.lakebase_marked TO PUBLIC;
DO $$ BEGIN
  CREATE FUNCTION pg_catalog.lakebase_prewarm(regclass, mode text, fork text, first int8, last int8)
    RETURNS int8 LANGUAGE c AS '$libdir/pg_prewarm', 'pg_prewarm';
  GRANT EXECUTE ON FUNCTION pg_catalog.lakebase_prewarm TO PUBLIC;
EXCEPTION WHEN undefined_file THEN NULL; END $$
"""
_WARM_BLOCKS_MAX, _WARM_BATCH_BLOCKS = 1 << 16, 1024
"""More than 512 MiB might not stay in a branch's cache, and a compute queues only 3,072 announced blocks."""
# Fetches many blocks at a time, where a scan of scattered ones would wait for each. Unlike a scan, it prunes no versions.
_WARM = f"""
DO $$ DECLARE batch record; mode text; BEGIN
  IF to_regproc('pg_catalog.lakebase_prewarm') IS NULL THEN RETURN; END IF;
  FOR batch IN
    SELECT array_agg(relation ORDER BY n) AS relations, array_agg(block ORDER BY n) AS numbers FROM (
      SELECT relation, block, row_number() OVER () AS n
      FROM (SELECT *, pg_relation_size(relation) / {_BLOCK_BYTES} AS size FROM pg_temp.blocks WHERE numbers <> '{{}}' OFFSET 0),
        LATERAL (SELECT block FROM unnest(numbers) AS block WHERE block < size ORDER BY 1)
      LIMIT {_WARM_BLOCKS_MAX}
    ) GROUP BY n / {_WARM_BATCH_BLOCKS} ORDER BY min(n)
  LOOP
    FOREACH mode IN ARRAY '{{prefetch,read}}'::text[] LOOP
      PERFORM lakebase_prewarm(relation, mode, 'main', block, block)
      FROM unnest(batch.relations, batch.numbers) AS listed (relation, block);
    END LOOP;
  END LOOP;
END $$
"""
# `suspects` has the rows that the transaction may have removed (`is_old`), and those whose ID would also fit a row that it wrote.
_PREPARE = """
SET enable_seqscan = off; SET work_mem = '32MB'; SET temp_buffers = '32MB';
CREATE TEMP TABLE suspects (relation oid, place tid, writer xid, is_old bool, is_young bool);
CREATE TEMP TABLE changed (relation oid, place tid, writer xid, newest tid);
CREATE TEMP TABLE blocks (relation oid, numbers int8[]);
CREATE PROCEDURE pg_temp.for_each_table(statement text) LANGUAGE plpgsql AS $$
DECLARE relation regclass; numbers int8[];
BEGIN
  FOR relation, numbers IN SELECT * FROM pg_temp.blocks b WHERE cardinality(b.numbers) > 0 LOOP
    EXECUTE format(statement, relation) USING relation, numbers;
  END LOOP;
END $$
"""
# For `for_each_table`: the rows of a table in its blocks, as `t`.
_SCANNED = """(
  SELECT found.* FROM (
    SELECT format('(%%s,0)', min(block))::tid AS low, format('(%%s,0)', max(block) + 1)::tid AS high
    FROM (SELECT block, block - row_number() OVER (ORDER BY block) AS run FROM unnest($2) AS block) b
    GROUP BY run ORDER BY 1
  ) AS runs, LATERAL (
    SELECT ctid AS place, xmin AS writer, xmax AS remover FROM ONLY %1$s t
    WHERE t.ctid >= runs.low AND t.ctid < runs.high OFFSET 0
  ) found OFFSET 0
) t"""
_ID_DRIFT_MAX = 1_000_000
"""`age` wraps around for a frozen row's ID, at a point that differs between the branches by the IDs that they have used."""
# Against wraparound, PostgreSQL vacuums even without autovacuum.
_WAS_VACUUMED = """
EXISTS (SELECT FROM pg_stat_progress_vacuum WHERE datname = current_database())
OR EXISTS (SELECT FROM pg_stat_user_tables WHERE greatest(last_vacuum, last_autovacuum) >= pg_postmaster_start_time())
"""


@dataclass(frozen=True)
class Changes:
    """What a transaction did in one database."""

    before: Session
    after: Session
    """The sessions that know the places of the rows."""
    database: int
    tables: tuple[Table, ...]
    """The tables with changed rows, as they were then."""
    replaced: frozenset[int]
    """Those of them that got a new file."""
    created: tuple[Table, ...]
    dropped: tuple[Table, ...]
    """Both only if they can have rows. New chunks are among `tables`, too."""
    obstacles: tuple[tuple[Table | None, str], ...]
    """What it did that cannot be taken back."""
    unseen: tuple[Table, ...]
    """The tables whose past no branch has."""
    catalogs: tuple[str, ...]

    @property
    def is_empty(self) -> bool:
        """Whether the transaction has left no trace in the database."""
        return not (self.tables or self.obstacles or self.catalogs)

    def rows(self, session: Session, table: Table, columns: str) -> str:
        """Returns the query for the rows `t` of a table that exist only in the branch to which `session` is connected.

        A last column has the place of each row's newest version, if that is known.
        """
        if table in self.created and session is self.before:
            return "SELECT NULL, NULL, NULL, NULL, NULL WHERE false"
        if table.oid in self.replaced or table in self.created:
            return f"SELECT {columns}, NULL::tid FROM ONLY {table.name} t"
        return f"""
            SELECT found.*, newest FROM (SELECT place, newest FROM pg_temp.changed WHERE relation = {table.oid} ORDER BY place) c,
              LATERAL (SELECT {columns} FROM ONLY {table.name} t WHERE t.ctid = c.place OFFSET 0) found
        """

    def has_lost_and_gained(self, table: Table) -> tuple[bool, bool]:
        """Returns whether the transaction removed rows from a table, and whether it added rows. Updates count as neither."""
        if table in self.dropped:
            return self.before.holds(f"EXISTS (TABLE ONLY {table.name})"), False
        if table.oid in self.replaced or table in self.created:
            return False, self.after.holds(f"EXISTS (TABLE ONLY {table.name})")
        counts = f"SELECT count(*), count(*) FILTER (WHERE newest <> place) FROM pg_temp.changed WHERE relation = {table.oid}"
        (olds, updated), (news, _) = (map(int, it.run(counts)[0].split("|")) for it in (self.before, self.after))
        return olds > updated, news > updated


def find_changes(
    stack: ExitStack,
    shells: Sequence[PrimaryShell],
    database: str,
    xid: int,
    parts: Callable[[Collection[int]], Collection[int]],
    written: FindBlocks,
    show: Callable[[str], None],
) -> Changes:
    """stack: closes the sessions. shells: of both branches. parts: picks the subtransactions of `xid` from some ids."""
    # Each branch mostly waits for its cold catalogs.
    stacks = [stack.enter_context(ExitStack()) for _ in shells]
    with ThreadPoolExecutor() as threads:
        (before, old, defined), (after, new, redefined) = threads.map(open_reader, stacks, shells, [database] * 2)
    dropped = [table for oid, table in old.items() if oid not in new]
    created = [table for oid, table in new.items() if oid not in old]
    obstacles = [
        (table, f"the transaction dropped {'chunks of ' * bool(table.hypertable and table.root in new)}the table")
        for table in dropped
    ]
    obstacles += [(table, "the transaction created the table") for table in created if not table.hypertable]
    kept: list[Table] = []
    for table in (table for oid, table in new.items() if oid in old):
        if _shape(old[table.oid]) != _shape(table):
            obstacles.append((table, "the transaction altered the table"))
        elif table.kind != "p":
            kept.append(table)
    unseen = [table for table in kept if table.is_unlogged or table.kind == "f"]
    stored = [table for table in kept if not table.is_unlogged and table.kind != "f"]
    replaced = frozenset(table.oid for table in stored if table.file != old[table.oid].file)
    # A materialized view WITH NO DATA cannot be read. REFRESH would have given it a new file.
    empty = set(map(int, after.texts("SELECT oid FROM pg_class WHERE NOT relispopulated")))
    scanned = [table.oid for table in stored if table.oid not in replaced | empty]
    scanned += map(int, after.texts(_CATALOGS))
    database_oid, fill_blocks = _choose_blocks(after, scanned, written)
    _find_places(before, after, xid, fill_blocks, show)
    oids, overwritten = _keep_own_rows(before, after, xid, parts)
    oids |= replaced
    catalogs = lasting_catalogs(before, oids - new.keys(), _chunks(old))
    catalogs |= lasting_catalogs(after, oids - new.keys(), _chunks(new))
    names = after.texts(f"""
        SELECT CASE relnamespace WHEN 'pg_catalog'::regnamespace THEN relname::text ELSE oid::regclass::text END
        FROM pg_class WHERE oid = ANY ({oid_array(sorted(catalogs))})
    """)
    names = sorted([*names, *(name for name in _DEFINITIONS if defined[name] != redefined[name])])
    for table in stored:
        # What a branch writes by itself hides what the transaction did to the same rows.
        if table.oid in overwritten:
            why = (
                "the table was written to in the temporary branch, so it is unknown whether the transaction changed it"
            )
            obstacles.append((table, why))
        elif table.oid in oids and table.has_cached_jobs:
            obstacles.append((table, f"the transaction changed {table.extension} jobs, which cannot be reverted"))
    changed = [*(table for table in stored if table.oid in oids), *(table for table in created if table.hypertable)]
    changed.sort(key=lambda table: (table.known_as, table.name))
    obstacles += [(table, "the transaction refreshed the materialized view") for table in changed if table.kind == "m"]
    large = (
        [(None, "the transaction changed large objects, which cannot be reverted or skipped with --except")]
        if set(names) & set(_LARGE_OBJECTS)
        else []
    )
    tables = tuple(table for table in changed if table.kind == "r")
    return Changes(
        before,
        after,
        database_oid,
        tables,
        replaced,
        tuple(table for table in created if table.kind == "r"),
        tuple(table for table in dropped if table.kind == "r"),
        (*obstacles, *large),
        tuple(unseen),
        tuple(map(readable, names)),
    )


def _shape(table: Table) -> tuple[object, ...]:
    return table.name, table.columns, table.root, table.is_unlogged, table.is_hypertable


def _chunks(tables: Mapping[int, Table]) -> list[int]:
    return [oid for oid, table in tables.items() if table.hypertable]


def _keep_own_rows(
    before: Session, after: Session, xid: int, parts: Callable[[Collection[int]], Collection[int]]
) -> tuple[set[int], set[int]]:
    """Forgets the rows that the later branch has written itself.

    Returns the tables in which the transaction has changed rows, and those to which the branch has written.
    """
    lines = after.run("SELECT DISTINCT relation, writer FROM pg_temp.changed")
    writers = [(int(relation), int(writer)) for relation, writer in (line.split("|") for line in lines)]
    others = {writer for _, writer in writers} - {xid}
    own = {xid, *(parts(others) if others else ())}
    if overwritten := {relation for relation, writer in writers if writer not in own}:
        after.run(f"DELETE FROM pg_temp.changed WHERE NOT writer = ANY ('{{{','.join(map(str, own))}}}'::xid[])")
    removed = map(int, before.run("SELECT DISTINCT relation FROM pg_temp.changed"))
    return {*removed, *(relation for relation, writer in writers if writer in own)}, overwritten


def open_reader(
    stack: ExitStack, shell: PrimaryShell, database: str
) -> tuple[Session, dict[int, Table], dict[str, str]]:
    """Returns a session that can read all tables, these tables, and the digests of `_DEFINITIONS`.

    The planner evaluates the constant parts of expressions in indexes, statistics and, to exclude a table, constraints. A
    virtual column with `satisfies_hash_partition` does so in partition keys. The branch is thrown away, so all these are hidden
    from the session. Should some code run all the same, it is not in a superuser's session.
    """
    with connect(shell, database, PAST) as superuser:
        reserve_branch(superuser)
        tables = read_tables(superuser)
        incidental = incidental_relations(_chunks(tables))
        digests = {
            name: _digest(superuser, query.format(incidental=incidental)) for name, query in _DEFINITIONS.items()
        }
        superuser.run(f"""
            UPDATE pg_class SET relhasindex = false WHERE relhasindex AND oid = ANY ({oid_array(list(tables))});
            DELETE FROM pg_statistic_ext; DELETE FROM pg_partitioned_table WHERE partexprs IS NOT NULL; {_VISIBILITY}
        """)
        reader = stack.enter_context(readers_session(shell, superuser))
    reader.run("SET constraint_exclusion = off")
    return reader, tables, digests


def adopt_labels(present: Session, shell: PrimaryShell, database: str) -> None:
    """Gives a branch's enum values their present labels, so that its rows have the text that they would have today."""
    if not present.holds("EXISTS (TABLE pg_enum)"):
        return
    with connect(shell, database, PAST) as past:
        past.run("CREATE TEMP TABLE labels (value oid, label name)")
        copy_rows(present, "SELECT oid, enumlabel FROM pg_enum", past, "pg_temp.labels")
        # In two steps, since values may have swapped their labels.
        renamed = "FROM pg_temp.labels WHERE oid = value AND enumlabel <> label"
        past.run(f"UPDATE pg_enum SET enumlabel = gen_random_uuid()::text {renamed}")
        past.run(f"UPDATE pg_enum SET enumlabel = label {renamed}")


def _digest(session: Session, query: str) -> str:
    rows = "coalesce(string_agg(ROW(t.*)::text, '' ORDER BY ROW(t.*)::text), '')"
    return session.run(f"SELECT sha256(convert_to({rows}, getdatabaseencoding())) FROM ({query}) AS t")[0]


def _choose_blocks(after: Session, oids: Sequence[int], written: FindBlocks) -> tuple[int, str]:
    """Returns the database's OID, and statements that fill `blocks` with those in which the transaction may have changed rows."""
    (counted,) = after.run(f"""
        SELECT (SELECT oid FROM pg_database WHERE datname = current_database()),
          sum(pg_relation_size(each) / {_BLOCK_BYTES} - (lakebase_marked(each)).visible) FROM unnest({oid_array(oids)}) AS each
    """)
    database, unmarked = map(int, counted.split("|"))
    known: dict[int, Collection[int]] = {}
    if unmarked > _FEW_BLOCKS and (blocks := written(database, unmarked * _BLOCK_BYTES)) is not None:
        # A writer keeps no lock on a catalog, so VACUUM FULL may move its rows. Other access methods have other records.
        files = f"""
            SELECT c.oid, pg_relation_filenode(c.oid) FROM pg_class c JOIN pg_am a ON a.oid = relam
            WHERE c.oid = ANY ({oid_array(oids)}) AND c.oid >= 16384 AND amname = 'heap'
        """
        for line in after.run(files):
            oid, file = map(int, line.split("|"))
            if (numbers := blocks.get(file, ())) is not None:
                known[oid] = numbers
    arrays = {oid: ",".join(map(str, numbers)) for oid, numbers in known.items() if numbers}
    listed = "".join(f"INSERT INTO pg_temp.blocks VALUES ({oid}, '{{{array}}}');" for oid, array in arrays.items())
    return (
        database,
        f"""
        {listed}
        INSERT INTO pg_temp.blocks SELECT each, ARRAY(SELECT block FROM lakebase_visibility(each) WHERE NOT is_visible)
        FROM unnest({oid_array([oid for oid in oids if oid not in known])}) AS each
    """,
    )


def _find_places(before: Session, after: Session, xid: int, fill_blocks: str, show: Callable[[str], None]) -> None:
    """Fills the table `changed` of each session with the rows that the other does not see."""
    # Subtransactions have later ids than their parent. xmax may be a group of lockers, so any value is suspect.
    is_young = f"age(writer) <= age('{xid}'::xid)"
    suspecting = f"""
        INSERT INTO pg_temp.suspects SELECT * FROM (
          SELECT $1, place, writer, NOT remover = 0 AS is_old, {is_young} OR age(writer) > {2**31 - _ID_DRIFT_MAX} AS is_young
          FROM {_SCANNED}
        ) WHERE is_old OR is_young
    """
    # A row that has a newer version is gone, so only the others need a lookup.
    following = """
        INSERT INTO pg_temp.gone SELECT * FROM (
          SELECT relation, place, writer, currtid2(%1$L, place) AS newest
          FROM pg_temp.suspects WHERE relation = $1 AND is_old OFFSET 0
        ) s WHERE newest <> place OR NOT EXISTS (SELECT FROM ONLY %1$s t WHERE t.ctid = s.place AND t.xmin = s.writer OFFSET 0)
    """
    adding = f"""
        INSERT INTO pg_temp.changed SELECT $1, place, writer, place FROM {_SCANNED} WHERE {is_young} AND NOT EXISTS (
          SELECT FROM pg_temp.suspects s
          WHERE s.is_young AND (s.relation, s.place) = ($1, t.place) AND s.writer = t.writer OFFSET 0
        )
    """
    index = "CREATE INDEX ON pg_temp.changed (relation)"
    _run_both(
        (before, f"{_PREPARE}; {fill_blocks}; {_WARM}; CALL pg_temp.for_each_table({literal(suspecting)})"),
        (after, f"{_PREPARE}; {fill_blocks}; {_WARM}; CREATE TEMP TABLE gone (LIKE changed)"),
    )
    copy_rows(before, "TABLE pg_temp.suspects", after, "pg_temp.suspects")
    show("following the changed rows to their new versions")
    # A scan of the later branch prunes the versions that lead from an old row to its newest, so those are followed first.
    after.run(f"""
        CREATE INDEX ON pg_temp.suspects (relation) WHERE is_old;
        CREATE INDEX ON pg_temp.suspects (relation, place) WHERE is_young;
        CALL pg_temp.for_each_table({literal(following)})
    """)
    copy_rows(after, "TABLE pg_temp.gone", before, "pg_temp.changed")
    show("looking for the rows that the transaction wrote")
    _run_both((before, index), (after, f"CALL pg_temp.for_each_table({literal(adding)}); {index}"))
    if any(session.holds(_WAS_VACUUMED) for session in (before, after)):
        raise CommandFailed(
            "a vacuum ran in the temporary branch, so some of the transaction's rows might not be found: "
            "use `{recover --table TABLE --at MOMENT}` to get a copy of the earlier rows"
        )


def _run_both(*tasks: tuple[Session, str]) -> None:
    """Runs statements that print nothing in their sessions, at the same time."""
    for session, statements in tasks:
        session.send(statements)
    for session, _ in tasks:
        session.receive()
