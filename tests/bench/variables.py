"""The numbers that a person sets in the environment variables LAKEBASE_BENCH_*."""

import os

from lakebase_testing.environment import Unavailable


def setting(name: str, default: int) -> int:
    """Returns the number in LAKEBASE_BENCH_`name`. Raises: Unavailable unless it is a whole number above 0."""
    typed = os.environ.get(f"LAKEBASE_BENCH_{name}") or str(default)
    digits = typed.strip().replace("_", "")
    if not digits.isdecimal() or int(digits) == 0:
        raise Unavailable(f"LAKEBASE_BENCH_{name} is {typed!r}: write a whole number above 0, such as {default}")
    return int(digits)
