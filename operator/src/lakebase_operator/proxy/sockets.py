"""Reaches the Unix sockets of a compute without following symbolic links.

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
    with pinned(socket) as path, tempfile.TemporaryDirectory() as directory:
        Path(directory, socket.name).symlink_to(path)
        yield directory
