"""Unmodified PostgreSQL 17 and 18 that run from wherever this package is installed."""

from pathlib import Path


def bin_dir(major: int = 17) -> Path:
    """Returns the absolute path of the directory with a major's `postgres`, `initdb`, `psql` and other programs."""
    package = Path(__file__).resolve().parent
    return package / "bin" if major == 17 else package / str(major) / "bin"
