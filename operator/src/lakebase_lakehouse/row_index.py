"""Says where in the lake each row version lies. It is a cache on the local disk, which the data files can restore."""

import itertools
import json
import sqlite3
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
from numpy.typing import NDArray
from pyroaring import BitMap

ENTRY = np.dtype([("tid", "<i8"), ("xmin", "<u4"), ("file", "<u4"), ("position", "<u4")])
Entries = NDArray[np.void]
"""Entries of one heap, in the order of their `tid`."""

_CACHE_KIB = 32 << 10


class IndexFile:
    """The indexes of all heaps: one record for each block, so that the work follows the changed blocks."""

    def __init__(self, path: Path) -> None:
        """Begins empty."""
        path.unlink(missing_ok=True)
        self._database = sqlite3.connect(path)
        self._database.executescript(f"""
            PRAGMA page_size = 8192; PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -{_CACHE_KIB};
            CREATE TABLE blocks (key INTEGER PRIMARY KEY, entries BLOB NOT NULL);
        """)
        self._numbers = itertools.count()

    def new_heap(self) -> HeapIndex:
        """Returns an empty index."""
        return HeapIndex(self._database, next(self._numbers) << 32)

    def close(self) -> None:
        """Closes the file."""
        self._database.close()


class HeapIndex:
    """The index of one heap."""

    def __init__(self, database: sqlite3.Connection, base: int) -> None:
        self._database, self._base = database, base
        self.blocks = BitMap()
        """The blocks that have entries."""

    def get(self, blocks: BitMap) -> Entries:
        """Returns the entries of these blocks."""
        keys = json.dumps([self._base + block for block in blocks & self.blocks])
        query = "SELECT entries FROM blocks WHERE key IN (SELECT value FROM json_each(?)) ORDER BY key"
        return np.frombuffer(b"".join(row[0] for row in self._database.execute(query, [keys])), ENTRY)

    def put(self, blocks: BitMap, entries: Entries) -> None:
        """Replaces all entries of these blocks."""
        numbers = entries["tid"] >> 16
        starts = np.flatnonzero(np.diff(numbers, prepend=-1))
        filled, packed = BitMap(numbers[starts].tolist()), memoryview(entries.tobytes())
        edges: Iterable[tuple[int, int]] = itertools.pairwise([*(starts * ENTRY.itemsize).tolist(), len(packed)])
        with self._database:
            emptied = ((self._base + block,) for block in (blocks & self.blocks) - filled)
            self._database.executemany("DELETE FROM blocks WHERE key = ?", emptied)
            rows = ((self._base + block, packed[start:end]) for block, (start, end) in zip(filled, edges, strict=True))
            self._database.executemany("REPLACE INTO blocks VALUES (?, ?)", rows)
        self.blocks -= blocks
        self.blocks |= filled

    def add(self, entries: Entries, chunk_blocks: int) -> None:
        """Adds entries in any order. Each replaces an entry with the same `tid`."""
        if (np.diff(entries["tid"]) < 0).any():
            entries = entries.take(np.argsort(entries["tid"], kind="stable"))
        for blocks in chunks(blocks_of(entries), chunk_blocks):
            start, end = np.searchsorted(entries["tid"], [blocks.min() << 16, (blocks.max() + 1) << 16])
            part = entries[start:end]
            if len(old := self.get(blocks)):
                part = np.concatenate([old.compress(places_in(part["tid"], old["tid"]) < 0), part])
                part = part.take(np.argsort(part["tid"], kind="stable"))
            self.put(blocks, part)

    def clear(self) -> None:
        """Removes all entries."""
        with self._database:
            self._database.execute(
                "DELETE FROM blocks WHERE key BETWEEN ? AND ?", [self._base, self._base + 0xFFFF_FFFF]
            )
        self.blocks = BitMap()


def blocks_of(entries: Entries) -> BitMap:
    """Returns the blocks of these entries."""
    blocks = entries["tid"] >> 16
    return BitMap(blocks[np.diff(blocks, prepend=-1) != 0].tolist())


def chunks(blocks: BitMap, size: int) -> Iterator[BitMap]:
    """Yields the blocks in parts. The caller may change `blocks` meanwhile."""
    left = BitMap(blocks)
    while left:
        chunk = left[:size]
        left -= chunk
        yield chunk


def places_in(ordered: NDArray[np.int64], wanted: NDArray[np.int64]) -> NDArray[np.int64]:
    """Returns the place of each wanted number among the ordered ones, or -1."""
    if not len(ordered):
        return np.full(len(wanted), -1)
    places = np.minimum(np.searchsorted(ordered, wanted), len(ordered) - 1)
    return np.where(ordered[places] == wanted, places, -1)
