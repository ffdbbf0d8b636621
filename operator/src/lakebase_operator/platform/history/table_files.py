"""Follows a table and its parts through the catalogs of the past: which files had their rows, and what replaced those."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from lakebase_operator.platform.history.catalog import (
    INHPARENT,
    INHRELID,
    OID,
    PG_CLASS,
    PG_INHERITS,
    PG_NAMESPACE,
    RELFILENODE,
    RELNAMESPACE,
    Catalog,
    Row,
)
from lakebase_operator.platform.history.transaction_text import removals


@dataclass(frozen=True)
class Part:
    """A table, a partition or a child at one moment."""

    name: str
    file: int
    """0 for a partitioned or a foreign table."""
    is_logged: bool
    is_chunk: bool


Parts = Mapping[int, Part]
"""A table and all its partitions or children by OID; empty if the table does not exist."""


async def read_parts(catalog: Catalog, table: int, visible: Callable[[Sequence[Row]], Awaitable[list[Row]]]) -> Parts:
    """visible: `catalog.before` or `catalog.after`. Raises: Unanswered."""
    rows: list[Row] = []
    level = [table]
    while level:
        rows += (found := await visible(await catalog.versions(PG_CLASS, OID, level)))
        parents = [row.number(OID) for row in found if row.relkind in (b"p", b"r")]
        links = await visible(await catalog.versions(PG_INHERITS, INHPARENT, parents)) if parents else []
        level = [link.number(INHRELID) for link in links]
    oids = sorted({row.number(RELNAMESPACE) for row in rows})
    schemas = dict(zip(oids, await asyncio.gather(*(catalog.name(PG_NAMESPACE, oid) for oid in oids)), strict=True))
    return {
        row.number(OID): Part(
            f"{schemas[row.number(RELNAMESPACE)]}.{row.name}",
            row.number(RELFILENODE),
            row.is_permanent and row.relkind != b"f",
            row.is_chunk,
        )
        for row in rows
    }


async def changed_parts(catalog: Catalog, table: int, before: Parts, after: Parts) -> dict[int, str]:
    """Returns a verb for each part that the catalog's transaction has added, removed, or given a new file. Raises: Unanswered.

    A new chunk has none, since any INSERT may add one.
    """
    if table not in before:
        return {table: "created"}
    gone = [
        part.file for oid, part in before.items() if part.file and (oid not in after or after[oid].file != part.file)
    ]
    removed = await removals(catalog, await catalog.versions(PG_CLASS, RELFILENODE, gone)) if gone else []
    verbs = {row.number(OID): verb for verb, row in removed if row.number(OID) in before}
    verbs |= {oid: "detached" for oid, verb in verbs.items() if oid not in after and verb != "dropped"}
    added = "added child" if before[table].file else "added partition"
    return verbs | {oid: added for oid, part in after.items() if oid not in before and not part.is_chunk}
