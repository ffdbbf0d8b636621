"""A directory's mark: a fingerprint that differs in every copy, but survives a move or a remount.

Snapshots and images of a whole file system keep the mark. `directory.is_copy` recognizes them by the original still existing.
"""

import errno
import os
import subprocess
from pathlib import Path

from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.local.files import write_durably

# The witness file is never modified. Its ctime is set by the kernel, and no copying tool can preserve it.
WITNESS = "mark"
_WITNESS_TEXT = "Leave this file as it is: by the time of its last change `up` knows this directory from a copy.\n"
_CHANGED = " changed "


def make_mark(root: Path) -> str:
    """Returns a directory's mark, creating the witness file if needed. Raises: OSError."""
    if not is_present(root / WITNESS):
        write_durably(root / WITNESS, _WITNESS_TEXT)
    return mark_of(root)


def mark_of(root: Path) -> str:
    """Returns a directory's inode and birth time ("-" if unknown), and the ctime of its witness file if there is one.

    Raises: OSError.
    """
    # Python's `stat` does not give the birth time on Linux.
    command = ["stat", "--format=%i %w", os.fspath(root)]
    found = subprocess.run(command, env={**os.environ, "TZ": "UTC0"}, capture_output=True, text=True, check=False)
    if found.returncode != 0:
        raise OSError(errno.EIO, found.stderr.strip(), os.fspath(root))
    witness = root / WITNESS
    return found.stdout.strip() + (f"{_CHANGED}{witness.stat().st_ctime_ns}" if is_present(witness) else "")


def is_same(before: str, now: str) -> bool:
    """Whether two marks belong to the same directory, judged by the most reliable part that both have.

    In order: the birth time, which not every kernel and file system reports; the witness's ctime, which `chown -R` changes; the
    inode, which may change at a remount (FUSE, virtiofs, 9p) and may be reused by a new directory.
    """
    return next(a == b for a, b in zip(_parts(before), _parts(now), strict=True) if a and b)


def _parts(mark: str) -> tuple[str, str, str]:
    """Returns birth, last change and inode; empty: not known."""
    directory, _, changed = mark.partition(_CHANGED)
    inode, _, birth = directory.partition(" ")
    return birth.removeprefix("-"), changed, inode
