"""Calls of Linux that Python's `os` lacks, in all builds or in those for an old C library, such as conda-forge's and uv's."""

import ctypes
import os

# The same number on x86_64 and aarch64. The C library has a function for it only from glibc 2.36.
_PIDFD_OPEN = 434

library = ctypes.CDLL(None, use_errno=True)


def pidfd_open(pid: int) -> int:
    """Returns a descriptor that becomes readable when the process exits, and is closed on exec.

    Raises: ProcessLookupError; another OSError if a filter of system calls forbids the call.
    """
    return check(system_call(_PIDFD_OPEN, pid, 0), "pidfd_open")


def prctl(option: int, value: int) -> None:
    """Sets an option of the calling process. Raises: OSError."""
    check(library.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))), "prctl")


def system_call(*arguments: int | bytes) -> int:
    """Makes the system call whose number is the first argument; returns -1 on failure."""
    return library.syscall(*(ctypes.c_long(each) if isinstance(each, int) else each for each in arguments))


def check(result: int, what: str) -> int:
    """Returns the result of the last call of `library`. Raises: OSError that names `what`, if the result is negative."""
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), what)
    return result
