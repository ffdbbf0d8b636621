"""What `up` makes sure of before it writes anything: paths can be used, no other `up` is at work, and the disk has room."""

import errno
import hashlib
import os
import re
import shutil
import socket
import time
from pathlib import Path

from lakebase_operator.platform.local.engine import NotReady

# Safekeepers refuse WAL when only 256 MiB are free, and the default lakebase takes 315 MiB at its start.
FREE_MIB_MIN = 600
# Setting up takes about a second. An `up` that needs longer than this is suspended or stuck.
_CLAIM_SECONDS = 30.0
_LOOK_SECONDS = 0.05


def check_path(root: Path) -> None:
    """Raises: NotReady if the path cannot be written into configuration files, which are lines of UTF-8."""
    # Python turns bytes that are no UTF-8 into surrogates.
    if re.search(r"[\x00-\x1f\x7f\ud800-\udfff]", os.fspath(root)):
        raise NotReady(
            f"{os.fspath(root)!r} has a line break, another control character, or bytes that are not UTF-8: "
            "choose another --dir"
        )


def check_initdb(bin_dir: str) -> None:
    """Raises: NotReady if `initdb` cannot start `postgres`: it gives the shell that path in double quotes, without escaping."""
    if found := re.search(r"""["`]|\$[A-Za-z0-9_{(\[@*#?$!-]|\\[\\$]""", bin_dir):
        raise NotReady(
            f"PostgreSQL's initdb does not work in {bin_dir}, because that path has {found[0]}: "
            "install PostgreSQL in another place"
        )


def claim_setup(root: Path, seconds: float = _CLAIM_SECONDS) -> socket.socket:
    """Waits until no other `up` is setting up the directory; returns a claim that lasts until it is closed.

    Without the claim, two first `up` commands would both choose ports, and the one that fails would remove the other's files.
    The claim is an abstract socket (unix(7)): it needs no file, and ends with its process.

    Raises: NotReady.
    """
    claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    name = f"\0lakebase up {hashlib.sha256(os.fsencode(root)).hexdigest()}"
    deadline = time.monotonic() + seconds
    while True:
        try:
            claim.bind(name)
        except OSError as error:
            if error.errno != errno.EADDRINUSE or time.monotonic() > deadline:
                claim.close()
                raise NotReady(f"another `up` is at work in {root}: let it finish, or choose another --dir") from error
            time.sleep(_LOOK_SECONDS)
        else:
            return claim


def check_free_space(root: Path) -> None:
    """Raises: NotReady if the disk has no room for a new lakebase, which would wait for space until the time-out."""
    usage = shutil.disk_usage(next(path for path in (root, *root.parents) if path.exists()))
    # Some file systems report no size at all.
    if usage.total > 0 and usage.free < FREE_MIB_MIN << 20:
        raise NotReady(
            f"the disk of {root} has {usage.free >> 20} MiB free, and a new lakebase needs at least {FREE_MIB_MIN}: "
            "make room, or choose another --dir"
        )
