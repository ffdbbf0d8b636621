"""An unmodified PostgreSQL 17 that runs from wherever this package is installed."""

from pathlib import Path


def bin_dir() -> Path:
    """Returns the absolute path of the directory with `postgres`, `initdb`, `psql` and the other programs."""
    return Path(__file__).resolve().parent / "bin"
