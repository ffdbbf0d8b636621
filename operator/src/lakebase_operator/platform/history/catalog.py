"""Reads PostgreSQL's catalogs from page servers, as they were at a commit. That gives the names of dropped things, too."""

import asyncio
import re
import struct
from collections.abc import Iterable, Sequence

from lakebase_operator.platform.history.servers import RECORD_ALIGNMENT, Bytes, Reply, Servers, Unanswered, written

PG_ATTRIBUTE, PG_CLASS, PG_DATABASE, PG_INHERITS, PG_NAMESPACE = 1249, 1259, 1262, 2611, 2615

# Offsets of columns (`catalog/pg_class.h`, `pg_database.h`). Both, and `pg_namespace`, begin with the OID and the name.
OID, RELNAMESPACE, RELFILENODE, DATCONNLIMIT = 0, 68, 88, 80
ATTRELID, INHRELID, INHPARENT = 0, 0, 4
# As of 17. PostgreSQL 18 has `relallfrozen` before them.
_RELKIND, _RELREWRITE, _RELALLFROZEN_BYTES = 115, 128, 4
_NAME = slice(4, 68)

_FIRST_NORMAL_XID = 3
_STRIPES_MAX = 1024
"""Of a catalog with more stripes, 16 GiB, the rest is not read."""


class Row(Reply):
    """A version of a catalog's row."""

    xmin: int
    xmax: int
    columns: Bytes

    def number(self, offset: int) -> int:
        """Returns a column of four bytes."""
        return int.from_bytes(self.columns[offset : offset + 4], "little")

    @property
    def relkind(self) -> bytes:
        """Of a row of `pg_class`."""
        return self.columns[_RELKIND + self._shift :][:1]

    @property
    def is_permanent(self) -> bool:
        """Of a row of `pg_class`, in which `relpersistence` comes just before `relkind`."""
        return self.columns[_RELKIND - 1 + self._shift :][:1] == b"p"

    @property
    def is_chunk(self) -> bool:
        """Whether a row of `pg_class` has a name that TimescaleDB gives the children of a hypertable."""
        return re.fullmatch(r"_hyper_\d+_\d+_chunk", self.name) is not None

    @property
    def relrewrite(self) -> int:
        """Of a row of `pg_class`."""
        return self.number(_RELREWRITE + self._shift)

    @property
    def _shift(self) -> int:
        """A history may have rows of both majors. Where 18 has the letter of `relkind`, 17 has the high byte of `relchecks`."""
        return _RELALLFROZEN_BYTES if self.columns[_RELKIND + _RELALLFROZEN_BYTES :][:1].isalpha() else 0

    @property
    def name(self) -> str:
        """The name, in quotes unless it is plain."""
        name = printable(self.columns[_NAME].split(b"\0")[0])
        return name if re.fullmatch("[a-z_][a-z0-9_$]*", name) else '"' + name.replace('"', '""') + '"'


class _Rows(Reply):
    rows: tuple[Row, ...]
    is_full: bool


class _Committed(Reply):
    xids: frozenset[int]


class _RelationMap(Reply):
    map: Bytes


class Catalog:
    """The catalogs of one database at the end of a commit record. Every method may raise Unanswered.

    The rows that the transaction has deleted are still in the pages there, since nothing can prune them before the commit.
    """

    def __init__(self, servers: Servers, database: int, lsn: int) -> None:
        self._servers = servers
        self._database = database
        self._lsn = lsn

    async def versions(self, catalog: int, offset: int, values: Iterable[int]) -> list[Row]:
        """Returns all row versions that have one of the values in a column."""
        servers, database = self._servers, 0 if catalog == PG_DATABASE else self._database
        file, wanted = await self._file(database, catalog), sorted(set(values))
        question = {"database": database, "file": file, "lsn": written(self._lsn), "offset": offset, "values": wanted}
        rows: list[Row] = []
        for stripe in range(_STRIPES_MAX):
            asked = (servers.ask(name, _Rows, ask="rows", stripe=stripe, **question) for name in servers.names)
            parts = await asyncio.gather(*asked)
            rows += [row for part in parts for row in part.rows]
            if not any(part.is_full for part in parts):
                break
        return rows

    async def before(self, rows: Sequence[Row]) -> list[Row]:
        """Returns the versions that were visible just before the commit."""
        return await Catalog(self._servers, self._database, self._lsn - RECORD_ALIGNMENT).after(rows)

    async def after(self, rows: Sequence[Row]) -> list[Row]:
        """Returns the versions that are visible after the commit."""
        done = await self._committed(rows, self._lsn)
        return [row for row in rows if row.xmin in done and not (row.xmax and row.xmax in done)]

    async def written(self, rows: Sequence[Row]) -> list[Row]:
        """Returns the versions that the committing transaction wrote, even if it deleted them again."""
        own = await self._committed(rows, self._lsn) - await self._committed(rows, self._lsn - RECORD_ALIGNMENT)
        return [row for row in rows if row.xmin in own]

    async def name(self, catalog: int, oid: int) -> str:
        """Returns the name of a database or a schema; for a dropped one, its last name."""
        return (await self._row(catalog, oid, _NAME)).name

    async def hypertables(self, tables: Sequence[Row]) -> dict[int, Row]:
        """Returns the parent of each chunk among these rows of `pg_class`, by the chunk's OID."""
        chunks = [row.number(OID) for row in tables if row.is_chunk]
        links = await self.versions(PG_INHERITS, INHRELID, chunks) if chunks else []
        oids, names = {link.number(INHPARENT) for link in links}, slice(_NAME.start, RELNAMESPACE + 4)
        parents = {oid: await self._row(PG_CLASS, oid, names) for oid in oids}
        return {link.number(INHRELID): parents[link.number(INHPARENT)] for link in links}

    async def _row(self, catalog: int, oid: int, needed: slice) -> Row:
        rows = await self.versions(catalog, OID, [oid])
        if len({row.columns[needed] for row in rows}) > 1:
            rows = await self.after(rows) or await self.before(rows)
        if not rows:
            raise Unanswered(f"catalog {catalog} has no row {oid} at {written(self._lsn)}")
        return rows[0]

    async def _committed(self, rows: Sequence[Row], lsn: int) -> frozenset[int]:
        xids = sorted({xid for row in rows for xid in (row.xmin, row.xmax) if xid >= _FIRST_NORMAL_XID})
        found = await self._servers.ask(self._servers.first, _Committed, ask="committed", xids=xids, lsn=written(lsn))
        return found.xids.union(range(_FIRST_NORMAL_XID))

    async def _file(self, database: int, catalog: int) -> int:
        """`VACUUM FULL` gives a catalog another file."""
        if catalog in (PG_INHERITS, PG_NAMESPACE):
            return (await self._row(PG_CLASS, catalog, slice(RELFILENODE, RELFILENODE + 4))).number(RELFILENODE)
        servers, lsn = self._servers, written(self._lsn)
        found = await servers.ask(servers.first, _RelationMap, ask="relation_map", database=database, lsn=lsn)
        # `RelMapFile`: a magic number and a count, pairs of OID and file, a checksum.
        for oid, file in struct.iter_unpack("<II", found.map[8 : len(found.map) // 8 * 8]):
            if oid == catalog:
                return file
        raise Unanswered(f"database {database} has no catalog {catalog} at {lsn}")


def printable(name: bytes) -> str:
    """Escapes what is not UTF-8, and what could command a terminal or forge a line."""
    text = name.decode(errors="backslashreplace")
    return "".join(each if each.isprintable() else each.encode("unicode_escape").decode() for each in text)
