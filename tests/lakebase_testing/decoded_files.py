"""Searches objects and disks for bytes. Layers and archived WAL are unpacked as `docs/formats/` says, without the engine."""

import errno
import os
import re
import struct
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pyarrow as pa

_LAYER = b"LBLAYER\0"
_ARCHIVED = b"LBWALARC"
_ARCHIVED_BLOCK_BYTES = 8 << 20
_IMAGE = 2


def search(root: Path, pattern: re.Pattern[bytes]) -> dict[str, set[Path]]:
    """Returns each match below a directory, with the files that have it. Files may come and go meanwhile."""
    found: dict[str, set[Path]] = defaultdict(set)
    for directory, _, names in root.walk():
        for path in (directory / name for name in names):
            with suppress(FileNotFoundError):
                if path.is_file(follow_symlinks=False):
                    for match in set(pattern.findall(_decoded(_without_holes(path)))):
                        found[match.decode()].add(path)
    return dict(found)


def is_image_layer(path: Path) -> bool:
    """Whether a file is an image layer, and still there."""
    with suppress(FileNotFoundError), path.open("rb") as file:
        header = file.read(11)
        return header.startswith(_LAYER) and header[10] == _IMAGE
    return False


def _without_holes(path: Path) -> bytes:
    """A compute's files are sparse, and far larger than their data."""
    parts: list[bytes] = []
    with path.open("rb", buffering=0) as file:
        end = 0
        try:
            while True:
                start = file.seek(end, os.SEEK_DATA)
                end = file.seek(start, os.SEEK_HOLE)
                parts.append(os.pread(file.fileno(), end - start, start))
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
    return b"".join(parts)


def _decoded(data: bytes) -> bytes:
    # A file that is being written has no end yet. It is searched as it is, and decoded by the next search.
    if data.startswith(_LAYER) and data[-128:].startswith(b"LBLAYEND"):
        return b"".join(_layer_blocks(data))
    if data[8:16] == _ARCHIVED:
        return b"".join(_archived_blocks(data))
    return data


def _layer_blocks(layer: bytes) -> Iterator[bytes]:
    index_offset, index_bytes = struct.unpack_from("<QI", layer, len(layer) - 128 + 24)
    index, offset = _unframed(layer[index_offset : index_offset + index_bytes]), 80
    (count,) = struct.unpack_from("<I", index)
    for framed_bytes, _, _ in struct.iter_unpack("<III", index[12 : 12 + 12 * count]):
        yield _unframed(layer[offset : offset + framed_bytes])
        offset += framed_bytes
    assert offset == index_offset, "the blocks fill a layer up to its index"


def _unframed(block: bytes) -> bytes:
    codec, raw_bytes = struct.unpack_from("<B3xI", block)
    return _unpacked(block[8:-4], raw_bytes) if codec else block[8:-4]


def _archived_blocks(segment: bytes) -> Iterator[bytes]:
    offset = 32
    while offset + 4 <= len(segment):
        (length,) = struct.unpack_from("<I", segment, offset)
        block = segment[offset + 4 : offset + 4 + length]
        yield _unpacked(block, _ARCHIVED_BLOCK_BYTES) if len(block) == length else block
        offset += 4 + length


def _unpacked(block: bytes, raw_bytes: int) -> bytes:
    return pa.decompress(block, raw_bytes, codec="lz4_raw", asbytes=True)
