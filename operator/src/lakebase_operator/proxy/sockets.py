"""Reaches the Unix sockets of a compute, however long their paths are, and without following symbolic links.

A branch's superuser can replace its socket, or the directory of it, by a link to a socket of the lakebase. The link leads
nowhere for the confined compute, but would lead the local proxy and the commands to the lakebase.
"""

import errno
import os
import stat
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

_FLAGS = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
# The longest address of a Unix socket (sun_path in unix(7), without the zero byte), less the name of PostgreSQL's.
_HOST_BYTES_MAX = 107 - len("/.s.PGSQL.65535")
# The directories that `libpq_host` keeps open, by device and inode.
_open_directories: dict[tuple[int, int], int] = {}


def libpq_host(directory: Path, lasting: Path) -> str:
    """Returns a host by which libpq reaches the sockets in a directory, also if its path is long or has a comma.

    The host is only for this process. lasting: a parent of the directory that, unlike the directory, is never made anew.

    Raises: OSError.
    """
    if _is_host(os.fspath(directory)):
        return os.fspath(directory)
    found = lasting.stat()
    key = found.st_dev, found.st_ino
    if key not in _open_directories:
        _open_directories[key] = os.open(lasting, os.O_PATH | os.O_CLOEXEC)
    return f"/proc/self/fd/{_open_directories[key]}/{directory.relative_to(lasting)}"


def _is_host(path: str) -> bool:
    return len(os.fsencode(path)) <= _HOST_BYTES_MAX and "," not in path


@contextmanager
def pinned(socket: Path) -> Generator[str]:
    """Yields a path that leads to this very socket, for this process and until the block ends.

    Raises: OSError, also if the socket or its directory is a symbolic link.
    """
    directory = os.open(socket.parent, _FLAGS | os.O_DIRECTORY)
    try:
        descriptor = os.open(socket.name, _FLAGS, dir_fd=directory)
    finally:
        os.close(directory)
    try:
        if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
            raise OSError(errno.ENOTSOCK, "it is no socket", os.fspath(socket))
        yield f"/proc/self/fd/{descriptor}"
    finally:
        os.close(descriptor)


@contextmanager
def pinned_directory(socket: Path) -> Generator[str]:
    """Yields a directory with the pinned socket under its own name, because libpq takes only a directory. Raises: OSError."""
    # TMPDIR may lie in a project, too.
    parent = None if _is_host(f"{tempfile.gettempdir()}/tmp12345678") else "/tmp"
    with pinned(socket) as path, tempfile.TemporaryDirectory(dir=parent) as directory:
        Path(directory, socket.name).symlink_to(path)
        yield directory
