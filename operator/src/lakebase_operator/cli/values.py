"""Reads the values of options. Each function raises ValueError with what to write instead."""

import re
from functools import partial

from lakebase_operator import naming
from lakebase_operator.api.backup import parse_keep_hours
from lakebase_operator.api.cluster import SHARDS_MAX
from lakebase_operator.api.majors import check_major
from lakebase_operator.api.object_storage import check_object_storage
from lakebase_operator.api.quantities import parse_size
from lakebase_operator.platform.history.listing import ENTRIES_MAX
from lakebase_operator.platform.point_in_time_parser import read_duration_ms

NEVER = 0
LIFETIME_MS_MAX = 3650 * 86_400_000
_SECONDS_MAX = 31_536_000
_NAME_CHARACTERS_MAX = 40
_PORT_MAX = 65534
"""The read-only endpoint takes the next port."""


def _number(highest: int, text: str) -> int:
    if not (text.isdecimal() and 0 < int(text) <= highest):
        raise ValueError(f"{text!r}: write a number from 1 to {highest}")
    return int(text)


url = check_object_storage
size = parse_size
port = partial(_number, _PORT_MAX)
shards = partial(_number, SHARDS_MAX)
entries = partial(_number, ENTRIES_MAX)
rows = partial(_number, 1 << 62)
# A drill keeps the id of each commit in memory: 180,000 of them at this limit.
load_seconds = partial(_number, 300)


def seconds(text: str) -> float:
    """Seconds, or a duration."""
    try:
        found = read_duration_ms(text) / 1000 if text[-1:].isalpha() else float(text)
    except ValueError:
        found = 0.0
    if not 0 < found <= _SECONDS_MAX:
        raise ValueError(f"{text!r}: write seconds, as in 90, or a duration, as in 5min")
    return found


def seconds_or_zero(text: str) -> float:
    """0 asks for a change without waiting for it."""
    return int(text) if text.isdecimal() else seconds(text)


def age_ms(text: str) -> int:
    """A duration, perhaps with `ago`."""
    return read_duration_ms(text.removesuffix(" ago"))


def kubectl_age(text: str) -> str:
    """Rewrites a duration for kubectl, which knows neither `min` nor days. kubectl judges any other text."""
    try:
        return f"{age_ms(text)}ms"
    except ValueError:
        return text


def lifetime_ms(text: str) -> int:
    """A duration, or `never`."""
    if text.strip().lower() == "never":
        return NEVER
    try:
        duration_ms = read_duration_ms(text)
    except ValueError as error:
        raise ValueError(f"{error}, or never") from error
    if not 1000 <= duration_ms <= LIFETIME_MS_MAX:
        raise ValueError(f"{text!r}: write 1s to 3650d, or never")
    return duration_ms


def keep(text: str) -> str:
    """How long a backup is kept. The request carries the text."""
    parse_keep_hours(text)
    return text


def branch_name(text: str) -> str:
    """The rules are those of a lakebase's name. A refusal suggests a similar name."""
    try:
        return naming.check_cluster_name(text)
    except ValueError as error:
        problem, similar = str(error).removeprefix("cluster name "), _similar_name(text)
        raise ValueError(f"{problem}; try {similar}" if similar else problem) from error


def _similar_name(text: str) -> str:
    """Returns a valid name with the text's letters and digits; empty if it has none."""
    name = "-".join(re.findall("[a-z0-9]+", text.lower()))
    name = f"b-{name}" if name[:1].isdecimal() else name
    name = name[:_NAME_CHARACTERS_MAX].rstrip("-")
    while name.endswith(naming.MEMBER_ENDS):
        name = "".join(name.rsplit("-", 1))
    return name


def transaction(text: str) -> int:
    """The value of `--before`."""
    if not re.fullmatch("[0-9]{1,19}", text.strip()):
        raise ValueError(f"{text!r}: write the number of a transaction (its ID), as the command `history` lists it")
    return int(text)


def major(text: str) -> int:
    """Parses a major version of PostgreSQL."""
    return check_major(int(text) if text.strip().isdecimal() else text)


def address(text: str) -> str:
    """A host and a port."""
    if not re.fullmatch(r"(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+):[0-9]{1,5}", text):
        raise ValueError(f"{text!r}: write HOST:PORT, as in db.example.org:5432")
    return text
