"""Keeps a process and its descendants from the files of other processes of the same system user.

A superuser of PostgreSQL can run any program as PostgreSQL's user. Two features of Linux confine such programs. A mount namespace
hides directories, with the Unix sockets in them. Landlock (landlock(7)) forbids writing elsewhere, and looking into other
processes through /proc, which would lead around the namespace. Knows nothing about lakebases.
"""

import ctypes
import os
import struct
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from lakebase_operator.platform.local.libc import check, library, prctl, system_call

_MS_RDONLY, _MS_REMOUNT, _MS_BIND, _MS_REC, _MS_SLAVE = 0x1, 0x20, 0x1000, 0x4000, 0x80000
# A user namespace must keep these flags when it mounts again. statvfs(3) and mount(2) have the same values for them.
_LOCKED_FLAGS = os.ST_NOSUID | os.ST_NODEV | os.ST_NOEXEC
_PR_SET_NO_NEW_PRIVS = 38
# Landlock's system calls have the same numbers on x86_64 and aarch64.
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_ASK_VERSION = _PATH_BENEATH = 1
# From linux/landlock.h. `_CHANGE` is writing, removing and making files of all kinds, and moving them between directories.
_WRITE_FILE, _CHANGE, _TRUNCATE, _RESOLVE_UNIX = 1 << 1, 0x3FF2, 1 << 14, 1 << 16
_SCOPE_ABSTRACT_SOCKETS_AND_SIGNALS = 0b11
# Version 1 cannot allow moving a file to another directory, which PostgreSQL does.
_LANDLOCK_MIN, _LANDLOCK_TRUNCATE, _LANDLOCK_SCOPES, _LANDLOCK_SOCKETS = 2, 3, 6, 9
# A user namespace of the confined process gets its maps of users through /proc.
_WRITABLE_FILES = ("/dev/null", "/dev/zero", "/proc")
# Where the C library asks for users and hosts, and sends to syslog.
_SERVICE_SOCKETS = (
    "/run/nscd",
    "/run/systemd/userdb",
    "/run/systemd/resolve",
    "/run/systemd/journal",
    "/var/lib/sss/pipes",
)
_STATUS_FAILED = 125
_PROBLEM_BYTES_MAX = 1024


@dataclass(frozen=True)
class Confinement:
    """What a process may reach. All paths are absolute."""

    hidden: list[str]
    """Directories that look empty."""
    shown: list[str]
    """Files and directories below `hidden` that can be read all the same."""
    writable: str
    """The only directory that can be changed; it is shown, too."""
    secret_variables: list[str]
    """Beginnings of the names of environment variables that the process does not get."""

    def environment(self, whole: dict[str, str]) -> dict[str, str]:
        """Returns an environment without the secret variables."""
        return {name: value for name, value in whole.items() if not name.startswith(tuple(self.secret_variables))}

    def enter(self, directory: str) -> None:
        """Confines the calling process as far as this machine allows, for good, and enters a working directory.

        Only between fork and exec, after the parent has called `shortcomings`. On failure the process says why, and exits.
        """
        try:
            if not _mount_problem():
                _hide(self)
            if _landlock_version() >= _LANDLOCK_MIN:
                _restrict(self.writable)
            # The old working directory lies below the hidden one.
            os.chdir(directory)
        except OSError as error:
            os.write(2, f"the process cannot be confined: {error}\n".encode())
            os._exit(_STATUS_FAILED)


def shortcomings() -> str:
    """Returns what this machine lacks for a confinement that holds; empty if it has all. Only for a process with one thread."""
    lacks = [f"mount namespaces ({problem})"] if (problem := _mount_problem()) else []
    if _landlock_version() < _LANDLOCK_TRUNCATE:
        lacks.append("Landlock of Linux 6.2 or later")
    return " and ".join(lacks)


def _hide(confinement: Confinement) -> None:
    user, group = os.geteuid(), os.getegid()
    os.unshare(os.CLONE_NEWNS | (os.CLONE_NEWUSER if user else 0))
    if user:
        for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
            Path("/proc/self", name).write_text(text)
    # The mounts below must not spread to the machine's own namespace.
    _mount("none", "/", "", _MS_REC | _MS_SLAVE)
    shown = {Path(path): os.open(path, os.O_PATH) for path in (*confinement.shown, confinement.writable)}
    is_directory = {path: path.is_dir() for path in shown}
    for path in filter(os.path.isdir, sorted(confinement.hidden)):
        _mount("tmpfs", path, "tmpfs", 0, "mode=755")
    # PostgreSQL may run as another user, and has to pass through the new directories.
    umask = os.umask(0o022)
    for path, descriptor in shown.items():
        (path if is_directory[path] else path.parent).mkdir(parents=True, exist_ok=True)
        if not path.exists():
            path.touch()
        _mount(f"/proc/self/fd/{descriptor}", os.fspath(path), "", _MS_BIND | _MS_REC)
        os.close(descriptor)
        if path != Path(confinement.writable):
            # Landlock does not forbid chmod, by which the owner could make a shared file unreadable.
            locked = os.statvfs(path).f_flag & _LOCKED_FLAGS
            _mount("none", os.fspath(path), "", _MS_REMOUNT | _MS_BIND | _MS_RDONLY | locked)
    os.umask(umask)


def _restrict(writable: str) -> None:
    version = _landlock_version()
    truncate = _TRUNCATE if version >= _LANDLOCK_TRUNCATE else 0
    sockets = _RESOLVE_UNIX if version >= _LANDLOCK_SOCKETS else 0
    scopes = _SCOPE_ABSTRACT_SOCKETS_AND_SIGNALS if version >= _LANDLOCK_SCOPES else 0
    handled = _CHANGE | truncate | sockets
    # `struct landlock_ruleset_attr`: files, network, scopes. An older kernel accepts fields that it does not know if they are 0.
    attributes = struct.pack("=QQQ", handled, 0, scopes)
    ruleset = check(system_call(_CREATE_RULESET, attributes, len(attributes), 0), "landlock_create_ruleset")
    rights = {
        writable: handled,
        **dict.fromkeys(_WRITABLE_FILES, _WRITE_FILE | truncate),
        **dict.fromkeys(_SERVICE_SOCKETS, sockets),
    }
    for path, allowed in rights.items():
        if allowed and os.access(path, os.F_OK):
            descriptor = os.open(path, os.O_PATH)
            check(system_call(_ADD_RULE, ruleset, _PATH_BENEATH, struct.pack("=Qi", allowed, descriptor), 0), path)
            os.close(descriptor)
    prctl(_PR_SET_NO_NEW_PRIVS, 1)
    check(system_call(_RESTRICT_SELF, ruleset, 0), "landlock_restrict_self")
    os.close(ruleset)


@cache
def _mount_problem() -> str:
    """Returns why directories cannot be hidden here; empty if they can. A child tries it, because there is no way back."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            _hide(Confinement(["/dev"], ["/dev/zero"], "/dev/null", []))
        except OSError as error:
            os.write(writer, str(error).encode())
        finally:
            os._exit(0)
    os.close(writer)
    problem = os.read(reader, _PROBLEM_BYTES_MAX).decode(errors="replace")
    os.close(reader)
    # A filter of system calls may kill instead of refusing.
    return "they are forbidden" if os.waitpid(child, 0)[1] else problem


def _landlock_version() -> int:
    """Returns the version of Landlock's interface; less than 1 without Landlock."""
    return system_call(_CREATE_RULESET, 0, 0, _ASK_VERSION)


def _mount(source: str, target: str, kind: str, flags: int, options: str = "") -> None:
    texts = (os.fsencode(source), os.fsencode(target), kind.encode() or None)
    check(library.mount(*texts, ctypes.c_ulong(flags), options.encode() or None), f"mount {target}")
