"""Where PostgreSQL's own programs run: beside the primary, on this machine or in its pod."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class PrimaryShell:
    """How to run PostgreSQL's programs with the primary's network, and how they reach it as the superuser."""

    prefix: Sequence[str]
    """The words before the program's own; they pass on the input."""
    environment: Mapping[str, str] | None
    """None: that of this command."""
    descriptors: Sequence[int]
    """The program must inherit these."""
    major: int
    bin_dir: str
    host: str
    port: str
    """libpq's parameters for the primary's socket."""
    address: str
    """The read-write endpoint, as `HOST:PORT`."""
    wal_reader: Sequence[str] = ()
    """The engine's command line for reading WAL."""
