"""Says in words what one transaction did, from its notes and the catalogs at its commit."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from lakebase_operator.platform.history.catalog import (
    OID,
    PG_CLASS,
    PG_NAMESPACE,
    RELFILENODE,
    RELNAMESPACE,
    Catalog,
    Row,
)
from lakebase_operator.platform.history.servers import Kind, Note

LARGE_ROWS = 1000
"""A transaction is listed from this many rows on. Page servers do not note smaller ones."""
UNKNOWN = "(name unknown)"

_FIRST_USER_OID = 16_384
_TABLES = (b"r", b"m")
_PARTS_OF_TABLES = {b"i": "index", b"S": "sequence"}


async def named_deeds(catalog: Catalog, notes: Sequence[Note]) -> list[str]:
    """Returns the deeds in one database, drops first; none if they concern only PostgreSQL's own files. Raises: Unanswered."""
    versions = await catalog.versions(PG_CLASS, RELFILENODE, (note.file for note in notes))
    known = {row.number(RELFILENODE) for row in versions}
    versions = [row for row in versions if row.number(OID) >= _FIRST_USER_OID]
    removed = {note.file for note in notes if note.kind is Kind.REMOVED_FILE}
    deeds = await removals(catalog, [row for row in versions if row.number(RELFILENODE) in removed])
    rewritten = {row.number(OID) for verb, row in deeds if verb == "rewrote"}
    if len(versions) > len({row.number(RELFILENODE) for row in versions}) and _counts(notes):
        versions = await catalog.before(versions) + await catalog.after(versions)
    tables = {row.number(RELFILENODE): row for row in versions if row.relkind in _TABLES}
    counted = [note for note in notes if note.file in tables and tables[note.file].number(OID) not in rewritten]
    hypertables = await catalog.hypertables(versions)
    deeds = _of_hypertables(deeds, hypertables)
    known_as = {file: hypertables.get(row.number(OID), row) for file, row in tables.items()}
    by_oid = {row.number(OID): row for row in known_as.values()}
    deeds += [(text, by_oid[oid]) for text, oid in _counts(counted, lambda file: known_as[file].number(OID))]
    oids = sorted({row.number(RELNAMESPACE) for _, row in deeds})
    schemas = dict(zip(oids, await asyncio.gather(*(catalog.name(PG_NAMESPACE, oid) for oid in oids)), strict=True))
    named = [f"{text} {schemas[row.number(RELNAMESPACE)]}.{row.name}" for text, row in deeds]
    named = [it for it in named if " in _timescaledb_catalog." not in it]
    # A removed file that `pg_class` does not name belongs to a catalog of the relation map.
    return named + numbered_deeds([note for note in notes if note.rows and note.file not in known])


def numbered_deeds(notes: Sequence[Note]) -> list[str]:
    """Returns the deeds as far as they are known without catalogs."""
    removed = [("dropped, truncated or rewrote", note.file) for note in notes if note.kind is Kind.REMOVED_FILE]
    return [f"{text} file {file} {UNKNOWN}" for text, file in removed + _counts(notes)]


async def removals(catalog: Catalog, versions: Sequence[Row]) -> list[tuple[str, Row]]:
    """Tells drops, truncations and rewrites apart, which all remove a file. versions: the rows that name those files."""
    if not versions:
        return []
    old, written = await asyncio.gather(catalog.before(versions), catalog.written(versions))
    staying = await catalog.after(await catalog.versions(PG_CLASS, OID, (row.number(OID) for row in old)))
    verbs = {row.number(OID): "truncated" for row in staying}
    # A rewrite hands the old file to a transient table, which names the rewritten one (`make_new_heap`).
    old_files = {row.number(RELFILENODE) for row in old}
    rewritten = {row.relrewrite for row in written if row.number(RELFILENODE) in old_files}
    verbs |= dict.fromkeys(rewritten & verbs.keys(), "rewrote")
    tables = [(verbs.get(row.number(OID), "dropped"), row) for row in old if row.relkind in _TABLES]
    parts = [row for row in old if row.relkind in _PARTS_OF_TABLES and row.number(OID) not in verbs]
    deeds = tables or [(f"dropped {_PARTS_OF_TABLES[row.relkind]}", row) for row in parts]
    return sorted(deeds, key=lambda deed: (deed[0], deed[1].name))


def _of_hypertables(deeds: Sequence[tuple[str, Row]], hypertables: Mapping[int, Row]) -> list[tuple[str, Row]]:
    """Makes one deed of those on the chunks of a hypertable, or none if the whole table has the same."""
    whole = {(verb, row.number(OID)) for verb, row in deeds}
    parents = ((verb, hypertables.get(row.number(OID))) for verb, row in deeds)
    partly = {(verb, it.number(OID)): it for verb, it in parents if it and (verb, it.number(OID)) not in whole}
    others = [(verb, row) for verb, row in deeds if row.number(OID) not in hypertables]
    return [*((f"{verb} chunks of", row) for (verb, _), row in partly.items()), *others]


def _counts(notes: Sequence[Note], table: Callable[[int], int] = lambda file: file) -> list[tuple[str, int]]:
    """Returns the words for each count, and the `table` of its files, largest first; none for a small transaction."""
    rows = Counter[tuple[Kind, int]]()
    for note in notes:
        rows[note.kind, table(note.file)] += note.rows
    counts = (+rows).most_common() if rows.total() >= LARGE_ROWS else []
    return [(f"{count:,} row{'s' * (count > 1)} {kind.name.lower()} in", file) for (kind, file), count in counts]
