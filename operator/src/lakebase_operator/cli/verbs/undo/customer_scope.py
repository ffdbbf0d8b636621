"""Decides which tables have rows of one customer, and why each other table is left out. Reads no row.

A table counts as one with its *parts*, by the OID of their *head*: with its partitions, and with the children that have just
its columns. A child with columns of its own is another head, whose rows are also chosen with those of its parents.

A table *matches* if it has the columns of a condition, or if a foreign key with those columns refers to it, as `tenant_id` does
to `tenants`. Any other table *follows* if it has a foreign key to one that matches or follows. No key is followed to its parent:
many customers may refer to the same film or address.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from lakebase_operator.cli.verbs.undo.application import application_settings
from lakebase_operator.cli.verbs.undo.logins import acting_role
from lakebase_operator.cli.verbs.undo.sessions import as_hex, from_hex, readable
from lakebase_operator.cli.verbs.undo.tables import ForeignKey, Table, read_foreign_keys, read_tables
from lakebase_operator.platform.history.catalog import printable
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

_FITS, _NO_COLUMN, _NO_TABLE = "LB000", "42703", "42P01"
_ALIAS = "lakebase_row"
# PREPARE resolves names, but does not plan, so it runs no function of an index. The error takes back settings and locks.
_TRY = f"""
CREATE FUNCTION pg_temp.try(settings text, query text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
  EXECUTE settings; EXECUTE 'PREPARE tried AS ' || query; DEALLOCATE tried;
  RAISE SQLSTATE '{_FITS}';
EXCEPTION WHEN OTHERS THEN
  RETURN SQLSTATE || {as_hex("SQLERRM")};
END $$
"""
_RECOVERED = re.compile(r'"recovered_\d\w*"\.')
_UNRELATED = "neither the columns of the condition, nor a foreign key to a chosen table"
_EXCEPTED = "named in --except"


@dataclass(frozen=True, order=True)
class Link:
    """A foreign key. If only some parts have it, it counts for their siblings too."""

    child: int
    parent: int
    child_columns: tuple[str, ...]
    parent_columns: tuple[str, ...]


@dataclass(frozen=True)
class Schema:
    """The tables of a database at one moment."""

    tables: Mapping[int, Table]
    keys: Mapping[Link, ForeignKey]

    @cached_property
    def parts(self) -> Mapping[int, Sequence[Table]]:
        """By each head, itself and all its other parts."""
        return self._grouped(lambda oid: [self.head(oid)])

    @cached_property
    def families(self) -> Mapping[int, Sequence[Table]]:
        """By each head, all tables that a query of it reads."""
        return self._grouped(self.heads_above)

    def head(self, oid: int) -> int:
        """Returns the table that this one is a part of, which may be itself."""
        table = self.tables[oid]
        parents = [self.tables[it] for it in table.parents if it in self.tables]
        # A child has all columns of its parent.
        return self.head(parents[0].oid) if [len(it.columns) for it in parents] == [len(table.columns)] else oid

    def heads_above(self, oid: int) -> set[int]:
        """Returns the heads whose queries read this table, with its own."""
        return {self.head(oid)}.union(*(self.heads_above(it) for it in self.tables[oid].parents if it in self.tables))

    def heads_below(self, heads: Iterable[int]) -> set[int]:
        """Returns these heads, and those that inherit from them."""
        return {self.head(table.oid) for head in heads for table in self.families[head]}

    def _grouped(self, heads: Callable[[int], Iterable[int]]) -> dict[int, list[Table]]:
        groups = defaultdict[int, list[Table]](list)
        for table in self.tables.values():
            for head in heads(table.oid):
                groups[head].append(table)
        return dict(groups)


@dataclass(frozen=True)
class Match:
    """How a condition applies to a table."""

    root: int
    condition: str
    is_qualified: bool = False
    """The condition has the table's name. Otherwise that name is hidden, since it could pass for a column."""
    link: Link | None = None
    """The foreign key that gives the table's columns the names in the condition."""

    def query(self, schema: Schema, now: Schema, *, negated: bool = False) -> str:
        """Returns the query for `tableoid` and `ctid` of the rows for which the condition is true, or false."""
        source, name = schema.tables[self.root].name, now.tables[self.root].name
        if self.link:
            renamed = map(" AS ".join, zip(self.link.parent_columns, self.link.child_columns, strict=True))
            source = f"(SELECT tableoid, ctid, {', '.join(renamed)} FROM {source})"
        if not self.is_qualified:
            source += f" AS {_ALIAS}"
        elif name != schema.tables[self.root].name:
            source += " AS " + re.findall(r'"(?:[^"]|"")*"', name)[-1]
        return f"SELECT tableoid, ctid FROM {source} WHERE {'NOT ' * negated}({self.condition}\n)"


@dataclass(frozen=True)
class Scope:
    """The tables whose rows go back."""

    matches: tuple[Match, ...]
    links: tuple[Link, ...]
    """The keys by which the other tables follow."""
    left_out: Mapping[str, str]
    """The reason for each other table, by its quoted name."""
    unread: frozenset[int]
    """The tables of `--except` that a condition fits. Nothing shows whose rows they have."""

    @cached_property
    def roots(self) -> list[int]:
        """All tables that match or follow."""
        return sorted({*(match.root for match in self.matches), *(link.child for link in self.links)})


@dataclass(frozen=True)
class Prober:
    """Asks PostgreSQL whether conditions fit the tables of a temporary branch."""

    superuser: Session
    reader: Session
    """May look into every schema."""
    trusts_owners: bool

    def check(self, conditions: Sequence[str]) -> None:
        """Raises: CommandFailed unless each text is one expression that names a column. Only then may it be part of a query.

        A text that closes a parenthesis or ends a statement cannot be valid in both forms. Their unknown column keeps them
        from running, and is looked up only if the syntax is right.
        """
        self.reader.run(_TRY)
        for condition in conditions:
            if re.search(r"[\0\ud800-\udfff]", condition):
                raise CommandFailed(
                    f"--where: {_typed(condition)} is no condition: write it in UTF-8, without zero bytes"
                )
            forms = (f"({condition}\n)", f"CASE WHEN {condition}\nTHEN 1 END")
            for code, message in self._try([("", f"SELECT {_ALIAS}, {form}") for form in forms]):
                if code != _NO_COLUMN:
                    raise CommandFailed(
                        f"--where: {_typed(condition)} is no condition ({message}): write one as in `tenant_id = 7`"
                    )
            if self._try([("", f"SELECT WHERE ({condition}\n)")])[0][0] == _FITS:
                raise CommandFailed(
                    f"--where: {_typed(condition)} names no column. "
                    "To take back all rows, restore the lakebase or reset the branch"
                )

    def matches(self, tried: Sequence[Match], then: Schema, now: Schema) -> dict[Match, tuple[str, str]]:
        """Returns PostgreSQL's code and message for each. Names are found as in the sessions of the table's owner."""
        settings = {
            owner: application_settings(
                self.superuser, acting_role(f"{literal(owner)}::regrole::oid"), trusts_owners=self.trusts_owners
            )
            for owner in {then.tables[match.root].owner for match in tried}
        }
        queries = [(settings[then.tables[match.root].owner], match.query(then, now)) for match in tried]
        return dict(zip(tried, self._try(queries), strict=True))

    def _try(self, queries: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
        calls = "".join(f"SELECT pg_temp.try({literal(settings)}, {literal(query)});" for settings, query in queries)
        lines = self.reader.run(calls) if calls else []
        return [(line[:5], printable(from_hex(line[5:]).encode())) for line in lines]


def read_schema(superuser: Session) -> Schema:
    """Returns the users' tables without the records of `revert`, and their foreign keys."""
    tables = {oid: it for oid, it in read_tables(superuser).items() if it.kind != "m" or not _RECOVERED.match(it.name)}
    declared = defaultdict[Link, list[ForeignKey]](list)
    schema, keys = Schema(tables, {}), dict[Link, ForeignKey]()
    for key in read_foreign_keys(superuser, list(tables)):
        if (child := key.child_tables[0]) in tables and (parent := key.parent_tables[0]) in tables:
            declared[Link(schema.head(child), schema.head(parent), key.child_columns, key.parent_columns)].append(key)
    for link, each in declared.items():
        indexed = {oid for key in each if key.is_indexed for oid in key.child_tables}
        is_indexed = all(part.oid in indexed for part in schema.families[link.child] if part.kind == "r")
        keys[link] = replace(each[0], is_indexed=is_indexed)
    return replace(schema, keys=keys)


def find_scope(
    prober: Prober, conditions: Sequence[str], then: Schema, now: Schema, excepted: Collection[int]
) -> Scope:
    """Only foreign keys that exist at both moments count. Raises: CommandFailed if a condition fits no table, or fails on one."""
    left_out = {root: why for root in now.parts if (why := _why_unusable(root, then, now, excepted))}
    usable = [root for root in now.parts if root not in left_out]
    links = sorted(it for it in then.keys.keys() & now.keys.keys() if not left_out.keys() & {it.child, it.parent})
    prober.check(conditions)
    matches = [match for condition in conditions for match in _matches(prober, condition, usable, links, then, now)]
    matching = now.heads_below(match.root for match in matches)
    chosen = set(matching)
    while further := now.heads_below(link.child for link in links if link.parent in chosen) - chosen:
        chosen |= further
    for link in then.keys.keys() ^ now.keys.keys():
        if link.parent in chosen:
            left_out.setdefault(link.child, "its foreign key to a chosen table was added, dropped or changed since")
    named = {now.tables[root].name: left_out.get(root, _UNRELATED) for root in now.parts if root not in chosen}
    for table in then.tables.values():
        if table.oid in now.tables:
            continue
        if table.hypertable and table.root in chosen:
            named[table.hypertable] = "only its chunks that were dropped since"
        elif (head := then.head(table.oid)) == table.oid or head in chosen:
            named[table.name] = f"dropped{' and created again' * (table.name in named)} since"
    followed = (link for link in links if link.parent in chosen and link.child not in matching)
    skipped = (root for root, why in left_out.items() if why == _EXCEPTED and root in then.parts)
    tried = prober.matches([Match(root, condition) for root in skipped for condition in conditions], then, now)
    unread = frozenset(match.root for match, (code, _) in tried.items() if code == _FITS)
    return Scope(tuple(matches), tuple(followed), named, unread)


def _why_unusable(root: int, then: Schema, now: Schema, excepted: Collection[int]) -> str:
    parts = [*now.families[root], *then.families.get(root, ())]
    if any(part.oid in excepted for part in parts):
        return _EXCEPTED
    if _RECOVERED.match(now.tables[root].name):
        return "a copy that `recover` has made"
    if now.tables[root].kind == "m":
        return "materialized view"
    if now.tables[root].has_cached_jobs:
        return "the jobs of an extension"
    if root not in then.parts:
        return "detached since" if root in then.tables else "created since"
    return "unlogged or foreign, and so without history" * any(it.is_unlogged or it.kind == "f" for it in parts)


def _matches(
    prober: Prober, condition: str, roots: Sequence[int], links: Sequence[Link], then: Schema, now: Schema
) -> Iterator[Match]:
    results = prober.matches([Match(root, condition) for root in roots], then, now)
    qualified = [replace(match, is_qualified=True) for match, (code, _) in results.items() if code == _NO_TABLE]
    results |= prober.matches(qualified, then, now)
    if failed := [(it, why) for it, (code, why) in results.items() if code not in (_FITS, _NO_COLUMN, _NO_TABLE)]:
        lines = "".join(f"\n  {readable(now.tables[match.root].name)}: {why}" for match, why in failed)
        raise CommandFailed(
            f"--where: {_typed(condition)} fails on these tables:{lines}\nCorrect it, or skip them with --except."
        )
    found = {match.root: match for match, (code, _) in results.items() if code == _FITS}
    if not found:
        # A missing table is the better hint, unless the condition merely names another table than this one.
        reasons = sorted({why for _, why in results.values()}, key=lambda why: ("FROM-clause" in why, why))
        raise CommandFailed(
            f"--where: {_typed(condition)} fits no table of that moment{f' ({reasons[0]})' if reasons else ''}: "
            "check its names, and --database"
        )
    yield from found.values()
    # Many tables have the same key to the same parent, and one of them is enough.
    keys = {replace(link, child=0): link for link in links if link.child in found and link.parent not in found}
    referred = [Match(link.parent, condition, link=link) for link in keys.values()]
    yield from (match for match, (code, _) in prober.matches(referred, then, now).items() if code == _FITS)


def _typed(condition: str) -> str:
    return f"`{printable(condition.encode(errors='backslashreplace'))}`"
