"""The major versions of PostgreSQL that a manifest or a command may name."""

from typing import Annotated

from pydantic import BeforeValidator, Field

from lakebase_operator.api.engine_config import OLDEST_MINORS

MAJORS = tuple(major for major, _ in OLDEST_MINORS)
"""Oldest first."""


def check_major(value: object) -> int:
    """Returns the value if it is a supported major. Raises: ValueError, whose text says what to write."""
    if isinstance(value, int) and value in MAJORS:
        return value
    advice = "write " + " or ".join(map(str, MAJORS))
    if isinstance(value, int) and not isinstance(value, bool):
        raise ValueError(f"PostgreSQL {value} is not supported: {advice}")
    raise ValueError(f"{value!r} is not a major version: {advice}, without quotes or a minor release")


Major = Annotated[int, BeforeValidator(check_major), Field(json_schema_extra={"enum": list(MAJORS)})]
