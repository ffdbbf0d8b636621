"""What `up` makes sure of before it writes anything: paths can be used, no other `up` is at work, and the disk has room."""

import errno
import hashlib
import os
import pwd
import re
import shutil
import socket
import time
from pathlib import Path
from shlex import quote

from lakebase_operator.platform.local.added_extensions import VARIABLE
from lakebase_operator.platform.local.directory import LOOPBACK, LOOPBACK_IPV6, Directory, is_free
from lakebase_operator.platform.local.engine import Engine, NotReady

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


def loopback_for(directory: Directory, *, ipv6: bool) -> str:
    """Returns the address that the lakebase listens on. Raises: NotReady if it has another, or this machine lacks it."""
    loopback = LOOPBACK_IPV6 if ipv6 else directory.loopback
    if directory.exists and directory.loopback != loopback:
        raise NotReady(
            f"this lakebase listens on {LOOPBACK}, and that cannot be changed: leave out --ipv6, or choose another --dir"
        )
    if loopback == LOOPBACK_IPV6 and not is_free(0, loopback):
        otherwise = "" if directory.exists else ", or leave out --ipv6"
        raise NotReady(f"this machine has no address {loopback} (IPv6 localhost) to listen on: enable IPv6{otherwise}")
    return loopback


def check_reachable(root: Path, engine: Engine, merged_bin_dir: str = "") -> None:
    """PostgreSQL's user must be able to get into its data directory, to its library, and to the added extensions."""
    if not engine.postgres_user:
        return
    user = pwd.getpwnam(engine.postgres_user)

    def rights(path: Path) -> int:
        found = path.stat()
        return found.st_mode >> (6 if found.st_uid == user.pw_uid else 3 if found.st_gid == user.pw_gid else 0)

    for file in (Path(engine.vfs_library), Path(engine.postgres_bin_dir) / "postgres"):
        # A strict umask has closed every file of the installation, so advice about a single one would not help.
        if not rights(file) & os.R_OK:
            raise NotReady(
                f"PostgreSQL's user {user.pw_name} cannot read {file}: install Lakebase as an ordinary user, "
                "or reinstall it in a new directory after `umask 022`, so that all users can read its files"
            )
    move = "install as an ordinary user, or install Lakebase in a directory that this user can access"
    places = {Path(engine.vfs_library).parent: move, Path(engine.postgres_bin_dir): move}
    if merged_bin_dir:
        places[Path(merged_bin_dir)] = f"name another directory for extensions in {VARIABLE}"
    for path, advice in {**places, root: "choose a --dir that this user can access"}.items():
        for parent in (path, *path.parents):
            if parent.exists() and not rights(parent) & os.X_OK:
                raise NotReady(
                    f"PostgreSQL's user {user.pw_name} cannot enter {parent}: {advice}, or "
                    f"`chmod o+x {quote(str(parent))}`"
                )
