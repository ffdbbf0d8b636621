"""Runs a command as on a kernel booted with `ipv6.disable=1`, which refuses IPv6 sockets: `python forbid_ipv6.py COMMAND...`.

A separate program without imports from this package, because it replaces itself with the command.
"""

import ctypes
import errno
import os
import socket
import struct
import sys

_PR_SET_NO_NEW_PRIVS = 38
_PR_SET_SECCOMP = 22
_SECCOMP_MODE_FILTER = 2
_SOCKET = {"x86_64": 41, "aarch64": 198}[os.uname().machine]

# struct sock_filter {u16 code; u8 jt, jf; u32 k}: if the call is `socket` and its first argument AF_INET6, fail, else allow.
_FILTER = (
    (0x20, 0, 0, 0),
    (0x15, 0, 3, _SOCKET),
    (0x20, 0, 0, 16),
    (0x15, 0, 1, socket.AF_INET6),
    (0x06, 0, 0, 0x00050000 | errno.EAFNOSUPPORT),
    (0x06, 0, 0, 0x7FFF0000),
)


def main() -> None:
    """Installs the filter and executes the command."""
    libc = ctypes.CDLL(None, use_errno=True)
    instructions = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *each) for each in _FILTER))
    # struct sock_fprog.
    program = struct.pack("HP", len(_FILTER), ctypes.addressof(instructions))
    for arguments in ((_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), (_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER, program, 0, 0)):
        if libc.prctl(*arguments) != 0:
            raise OSError(ctypes.get_errno(), "prctl")
    os.execvp(sys.argv[1], sys.argv[1:])


if __name__ == "__main__":
    main()
