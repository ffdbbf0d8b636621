"""Finds the rows of one customer at one moment, in one snapshot. With indexes, it reads no other customer's rows.

Two temporary tables have places of rows. `chosen` has those that meet a condition, those that follow from them, and the rows
that are chosen at the other moment. `shared` has those among them in which another customer has a part, at either moment.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from lakebase_operator.cli.verbs.undo.customer_scope import Link, Schema, Scope
from lakebase_operator.cli.verbs.undo.logins import Confined, as_owner
from lakebase_operator.cli.verbs.undo.sessions import copy_rows, readable
from lakebase_operator.cli.verbs.undo.steps import Rows, Steps, equal, linear_joins
from lakebase_operator.cli.verbs.undo.tables import Unique, oid_array
from lakebase_operator.postgres.psql import SETTINGS, literal
from lakebase_operator.user_messages import CommandFailed

Places = Literal["chosen", "shared"]

MOVED = "it has moved from or to another customer"

_ROUNDS_MAX = 1000
"""Each round follows the foreign keys by one row. With a longer chain, the command refuses."""
_BY_KEY = -1
"""The round of a row that is chosen only at the other moment. No rows follow from it."""
_TABLES = """
CREATE TEMP TABLE chosen (relation oid, place tid, round int, why text, PRIMARY KEY (relation, place));
CREATE INDEX ON pg_temp.chosen (round, relation);
CREATE TEMP TABLE shared (LIKE pg_temp.chosen INCLUDING INDEXES);
CREATE TEMP TABLE keys (places text, relation oid, key text[], why text);
CREATE INDEX ON pg_temp.keys (places, relation)
"""


@dataclass(frozen=True)
class CustomerRows:
    """One moment. Every method may raise CommandFailed."""

    session: Confined
    """Has the rights of the tables' owners, with which the conditions run. It can write nothing, and never commits."""
    schema: Schema
    scope: Scope

    def begin(self, now: Schema) -> None:
        """Takes the snapshot, and starts the search for the rows that match. `choose` must follow."""
        session, views = self.session, dict[str, list[str]]()
        for number, match in enumerate(self.scope.matches):
            views.setdefault(self.schema.tables[match.root].owner, []).extend(
                f"CREATE TEMP VIEW {name}_{number} (relation, place) AS {match.query(self.schema, now, negated=negated)}"
                for name, negated in (("matching", False), ("failing", True))
            )
        for owner, statements in views.items():
            # A view keeps the meaning that names and constants have under the application's settings.
            as_owner(session, owner, "; ".join(["RESET ROLE", *statements]))
        session.run(_TABLES)
        # The locks come before the snapshot, to which a table that is rewritten later would look empty.
        # Unlike an index scan, a bitmap scan asks the page servers for many blocks at once.
        session.run(f"""
            BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
            LOCK {", ".join(self.schema.tables[root].name for root in self.scope.roots)} IN ACCESS SHARE MODE;
            SET LOCAL enable_indexscan = off
        """)
        searches = (
            f"{self._settings(match.root)};" + _insert("chosen", f"SELECT *, 0, NULL FROM pg_temp.matching_{number}")
            for number, match in enumerate(self.scope.matches)
        )
        session.send("".join(searches))

    def choose(self) -> None:
        """Waits for the rows that match, and adds those that follow."""
        self.session.receive()
        self.session.run(SETTINGS)
        self.follow("chosen")

    def relations(self, places: Places = "chosen", condition: str = "true") -> list[int]:
        """Returns the tables and partitions that have such rows. One that is newer than `schema` keeps its rows."""
        found = self.session.run(f"SELECT DISTINCT relation FROM pg_temp.{places} WHERE {condition} ORDER BY 1")
        return [oid for oid in map(int, found) if oid in self.schema.tables]

    def rows(self, steps: Steps) -> Rows:
        """Returns a table's chosen rows, as `fetch_rows` takes them."""
        if steps.table.oid not in self.schema.tables:
            return Rows(self.session, "SELECT NULL, NULL, NULL, NULL, NULL WHERE false")
        return Rows(self.session, f"SELECT t.*, NULL::tid {self._at('chosen', steps.table.oid, steps.fields)}")

    def places(self, root: int) -> Iterator[tuple[int, str]]:
        """Yields the file and the place of each chosen row of a table, its partitions and its children."""
        for part in self.schema.families[root]:
            for place in self.session.run(f"SELECT place FROM pg_temp.chosen WHERE relation = {part.oid}"):
                yield part.file, place

    def deciding_columns(self, root: int) -> set[str]:
        """Returns the columns that say whose a table's rows are: those of its conditions, or of the keys that it follows."""
        views = ",".join(
            f"pg_temp.matching_{number}" for number, it in enumerate(self.scope.matches) if it.root == root
        )
        used = self.session.texts(f"""
            SELECT quote_ident(attname) FROM pg_rewrite r JOIN pg_depend ON (classid, objid) = (r.tableoid, r.oid)
              JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
            WHERE ev_class = ANY ('{{{views}}}'::regclass[]) AND attrelid = {root} AND attnum > 0
        """)
        return {*used, *(name for link in self.scope.links if link.child == root for name in link.child_columns)}

    def follow(self, places: Places) -> None:
        """Adds the rows that refer to those of round 0, directly or through others."""
        for number in range(_ROUNDS_MAX):
            parents = self.relations(places, f"round = {number}")
            pairs = [(it, oid) for it in self.scope.links for oid in parents if self.schema.head(oid) == it.parent]
            if not pairs:
                return
            with linear_joins(self.session):
                self.session.run("".join(_insert(places, self._children(places, *it, number)) for it in pairs))
        raise CommandFailed(
            f"rows of {readable(self.schema.tables[self.relations(places, f'round = {_ROUNDS_MAX - 1}')[0]].name)} "
            f"refer to each other in a chain of more than {_ROUNDS_MAX:,}: choose them with a further --where"
        )

    def add_by_key(self, places: Places, other: CustomerRows, keys: Mapping[int, Unique]) -> None:
        """Adds the rows whose keys the other moment has among its `places`. keys: by the OID of their table."""
        for oid in (oid for oid in other.relations(places) if oid in keys):
            key, table = keys[oid], self.schema.tables[oid]
            types = {column.name: column.type for column in table.columns}
            # The past lacks an enum label that was added since, and has no row with it.
            values = ", ".join(
                f"CASE WHEN pg_input_is_valid(s.key[{at}], {literal(types[name])}) THEN s.key[{at}]::{types[name]} END AS {name}"
                for at, name in enumerate(key.columns, 1)
            )
            same = equal("t", key.columns, key.operators, "k", key.columns)
            lookup = f"""
                SELECT {oid}, found.ctid, {_BY_KEY if places == "chosen" else 0}, s.why
                FROM missing s, LATERAL (SELECT {values}) k,
                  LATERAL (SELECT t.ctid FROM ONLY {table.name} t WHERE {same} OFFSET 0) found
            """
            self._add_missing(places, other, oid, [f"t.{column}" for column in key.columns], lookup)

    def add_unchanged(self, other: CustomerRows, keyless: Sequence[Steps]) -> None:
        """Adds the rows without a key that are chosen only at the other moment, but exist at this one with the same values.

        A parent or a subquery can make that difference, and the rows would then be deleted or doubled. A branch has an
        unchanged row in the same place, so a table is scanned only if it has been rewritten.
        """
        oids = set(other.relations()) & self.schema.tables.keys()
        for steps in (steps for steps in keyless if steps.table.oid in oids):
            oid, image = steps.table.oid, steps.image("t")
            rows = f"SELECT {oid}, t.ctid, {_BY_KEY}, NULL FROM ONLY {self.schema.tables[oid].name} t"
            if steps.table.file == steps.then.file:
                there = f"{rows} WHERE t.ctid = s.key[2]::tid AND {image} = s.key[1] OFFSET 0"
                values, lookup = [image, "t.ctid"], f"SELECT found.* FROM missing s, LATERAL ({there}) found"
            else:
                values, lookup = (
                    [image],
                    f"{rows} WHERE EXISTS (TABLE missing) AND {image} IN (SELECT key[1] FROM missing)",
                )
            self._add_missing("chosen", other, oid, values, lookup)

    def find_shared(self) -> None:
        """Fills `shared` with the chosen rows that are another customer's at this moment, or refer to such a row."""
        searches = (
            f"{self._settings(root)}; {_insert('shared', query)}"
            for oid in self.relations()
            for root, query in self._shared(oid)
        )
        self.session.run("".join(searches) + SETTINGS)

    def _add_missing(self, places: Places, other: CustomerRows, oid: int, values: Sequence[str], lookup: str) -> None:
        """Adds the rows that the query `lookup` finds for `missing`. values: expressions that identify a row `t`.

        `missing` has their texts for the rows that only the other moment has among its `places`. Those are usually few, so
        most pages of the key's index are not read.
        """
        texts = ", ".join(f"format('%s', {value}) COLLATE pg_catalog.default" for value in values)
        sent = f"SELECT '{places}', {oid}, t.key, s.why {other._at(places, oid, f'ARRAY[{texts}] AS key')}"
        copy_rows(other.session, sent, self.session, "pg_temp.keys")
        known = f"SELECT t.key {self._at(places, oid, f'ARRAY[{texts}] AS key')}"
        missing = f"""
            SELECT * FROM pg_temp.keys k WHERE k.places = '{places}' AND k.relation = {oid}
              AND NOT EXISTS (SELECT FROM ({known}) known WHERE known.key = k.key)
        """
        with linear_joins(self.session):
            self.session.run(_insert(places, f"WITH missing AS MATERIALIZED ({missing}) {lookup}"))

    def _shared(self, oid: int) -> Iterator[tuple[int, str]]:
        """Yields queries, each with the table whose conditions it runs.

        A row for which the conditions are null is no customer's, as after ON DELETE SET NULL.
        """
        root, heads = self.schema.head(oid), self.schema.heads_above(oid)
        if fails := self._fails(oid, "s.relation", "s.place"):
            rows = f"FROM pg_temp.chosen s WHERE s.round = {_BY_KEY} AND s.relation = {oid}"
            yield root, f"SELECT s.relation, s.place, 0, '{MOVED}' {rows} AND {fails}"
            return
        # Also a key that is not followed, because the other moment lacks it, can show another customer's part.
        for link, key in ((link, key) for link, key in self.schema.keys.items() if link.child in heads):
            parent, columns = readable(self.schema.tables[link.parent].name), _of("t", link.child_columns)
            rows = f"{self._at('chosen', oid, columns)} WHERE"
            if link.parent in self.scope.unread:
                why = f"it refers to a row in {parent}, which --except skips, and that may be another customer's"
                yield root, f"SELECT s.relation, s.place, 0, {literal(why)} {rows} num_nulls({columns}) = 0"
            elif not self.schema.heads_above(link.parent).isdisjoint(self.scope.roots):
                why = f"it refers or referred to another customer's row in {parent}"
                same = equal("p", link.parent_columns, key.operators, "t", link.child_columns)
                is_chosen = "SELECT FROM pg_temp.chosen c WHERE c.relation = p.tableoid AND c.place = p.ctid OFFSET 0"
                fails = self._fails(link.parent, "p.tableoid", "p.ctid") or "true"
                query = f"""
                    SELECT s.relation, s.place, 0, {literal(why)} {rows} EXISTS (
                      SELECT FROM {self.schema.tables[link.parent].name} p
                      WHERE {same} AND CASE WHEN NOT EXISTS ({is_chosen}) THEN {fails} END OFFSET 0)
                """
                yield link.parent, query

    def _settings(self, root: int) -> str:
        """Returns the statement that gives the functions in a table's conditions the settings of its owner."""
        return self.session.settings.get(self.schema.tables[root].owner, "")

    def _fails(self, oid: int, relation: str, place: str) -> str:
        """Returns the condition that a row fails all conditions of its table; nothing for a table that follows."""
        return " AND ".join(
            f"EXISTS (SELECT FROM pg_temp.failing_{number} f WHERE f.relation = {relation} AND f.place = {place} OFFSET 0)"
            for number, match in enumerate(self.scope.matches)
            if match.root in self.schema.heads_above(oid)
        )

    def _children(self, places: Places, link: Link, parent: int, number: int) -> str:
        """Without an index, the table is read once and not for each parent."""
        key, child = self.schema.keys[link], self.schema.tables[link.child].name
        parents = f"SELECT t.* {self._at(places, parent, _of('t', link.parent_columns), f'round = {number}')}"
        same = equal("p", link.parent_columns, key.operators, "c", link.child_columns)
        why = literal(
            f"it refers to a row in {readable(self.schema.tables[link.parent].name)} that is shared or has moved"
        )
        rows = f"{child} c WHERE EXISTS (SELECT FROM p WHERE {same})"
        (first, *further), column = key.operators, link.child_columns[0]
        if key.is_indexed and not further and first.left == first.right and '."_' not in first.left:
            # One scan of the index for all parents. There are no arrays of arrays, whose types begin with an underscore.
            values = f"ARRAY(SELECT p.{link.parent_columns[0]}::{first.left} FROM p)"
            rows = f"{child} c WHERE c.{column}::{first.right} {first.operator} ANY ({values})"
        elif key.is_indexed:
            rows = f"p, LATERAL (SELECT c.tableoid, c.ctid FROM {child} c WHERE {same} OFFSET 0) c"
        reason = why if places == "shared" else "NULL"
        # A child with columns of its own may match although its parent follows.
        matching = [it.oid for it in self.schema.families[link.child] if self._fails(it.oid, "", "")]
        return f"""
            WITH p AS MATERIALIZED ({parents}) SELECT *, {number + 1}, {reason}
            FROM (SELECT c.tableoid, c.ctid FROM {rows}) AS c (relation, place) WHERE relation <> ALL ({oid_array(matching)})
        """

    def _at(self, places: Places, oid: int, columns: str, condition: str = "true") -> str:
        """Returns a FROM clause with the places `s` in one table, and `t` with some columns of their rows."""
        return f"""
            FROM (SELECT * FROM pg_temp.{places} WHERE relation = {oid} AND {condition} ORDER BY place) s,
              LATERAL (SELECT {columns} FROM ONLY {self.schema.tables[oid].name} t WHERE t.ctid = s.place OFFSET 0) t
        """


def _insert(places: Places, query: str) -> str:
    return f"INSERT INTO pg_temp.{places} SELECT * FROM ({query}) AS found ON CONFLICT DO NOTHING;"


def _of(row: str, columns: Sequence[str]) -> str:
    return ", ".join(f"{row}.{column}" for column in dict.fromkeys(columns))
