"""How sizes, durations and positions in WAL are written and read.

Sizes and numbers of processors are quantities of Kubernetes (`ParseQuantity`, apimachinery's pkg/api/resource/quantity.go).
"""

import math
import re
from fractions import Fraction
from functools import lru_cache
from typing import Annotated, NewType

from pydantic import AfterValidator, BeforeValidator, PlainSerializer, ValidationInfo, WithJsonSchema

from lakebase_operator.api.model import ACCEPTED, rules

Lsn = NewType("Lsn", int)
"""A byte position in WAL; 0 means no position."""
NO_LSN = Lsn(0)

_LSN = re.compile(r"([0-9A-Fa-f]{1,8})/([0-9A-Fa-f]{1,8})")

_NUMBER = r"\+?([0-9]+\.?[0-9]*|\.[0-9]+)"
_EXPONENT = "[eE][+-]?[0-9]{1,2}"
_UNITS = {
    **{f"{letter}i": Fraction(1024**power) for power, letter in enumerate("KMGTPE", 1)},
    **{letter: Fraction(1000**power) for power, letter in enumerate("kMGTPE", 1)},
    "": Fraction(1),
    "m": Fraction(1, 1000),
    "u": Fraction(1, 1000**2),
    "n": Fraction(1, 1000**3),
}
_QUANTITY = re.compile(f"{_NUMBER}([KMGTPE]i|[kMGTPEmun]|{_EXPONENT})?")
_QUANTITY_MAX = (1 << 63) - 1
_SHORTEST_CACHE_MAX = 1024
"""Size of the cache of `shortest`. Each round of the operator compares the quantities of every lakebase."""
_PROCESSORS = f"({_NUMBER}([KMGTPE]i|[kMGTPEmun]|{_EXPONENT})?)?"
_BYTES_ALONE_MIN = 1_000_000
"""A smaller number without a unit is refused as a size: its unit was probably forgotten."""
# Kubernetes writes a fractional number of bytes in thousandths (m): 1181116006400m for 1.1Gi.
_SIZE = f"{_NUMBER}([KMGTPE]i|[kMGTPE]|{_EXPONENT})|[0-9]{{7,}}([0-9]{{3}}m)?"
_UNIT = re.compile("[KMGTPE]i$|[kMGTPEmun]$")
_DURATION_UNITS = (
    ("week", "[wW]|weeks?", 604_800_000),
    ("day", "[dD]|days?", 86_400_000),
    ("hour", "[hH]|hrs?|hours?", 3_600_000),
    ("minute", "m|mins?|minutes?", 60_000),
    ("second", "[sS]|secs?|seconds?", 1000),
    ("millisecond", "ms", 1),
)
"""Name, spellings and milliseconds of each unit, in the order in which a duration has them. `M` might mean months."""
_DURATION = re.compile(
    "".join(rf"(?:([0-9]{{1,12}}(?:\.[0-9]{{1,6}})?) ?(?:{spellings}) ?)?" for _, spellings, _ in _DURATION_UNITS)
)
_DURATION_CHARACTERS_MAX = 64


def parse_lsn(text: str) -> Lsn:
    """Reads `0/3A2F118`.

    Raises: ValueError, which names the text.
    """
    found = _LSN.fullmatch(text)
    if found is None:
        raise ValueError(f"{text!r} is no position in WAL: expected two hexadecimal numbers as in 0/3A2F118")
    return Lsn(int(found[1], 16) << 32 | int(found[2], 16))


def format_lsn(lsn: int) -> str:
    """Writes a position as PostgreSQL does."""
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"


def parse_size(written: object) -> int:
    """Returns the bytes of a quantity such as `20Gi` or `1.5G`, rounded up.

    Raises: ValueError, which says what to write.
    """
    text = str(written) if isinstance(written, int) and not isinstance(written, bool) else written
    if not isinstance(text, str) or re.fullmatch(_SIZE, text) is None:
        advice = "write a number and Ki, Mi, Gi or Ti, as in 20Gi"
        # PostgreSQL means powers of 1024 by `GB`, and clouds often mean powers of 1000.
        if found := re.fullmatch(f"{_NUMBER} ?([KMGT])i?B", str(text), re.IGNORECASE):
            advice = f"write {found[1]}{found[2].upper()}i (powers of 1024)"
        raise ValueError(f"{written!r} is no size: {advice}")
    unit = _UNIT.search(text)
    number, times = (text[: unit.start()], _UNITS[unit[0]]) if unit else (text, 1)
    return min(math.ceil(Fraction(number) * times), _QUANTITY_MAX)


def parse_quantity(text: str) -> Fraction:
    """Reads any quantity of Kubernetes: `1Gi`, `500m`, `0.5`. Raises: ValueError."""
    if _QUANTITY.fullmatch(text) is None:
        raise ValueError(f"{text!r} is no quantity")
    unit = _UNIT.search(text)
    return Fraction(text[: unit.start()]) * _UNITS[unit[0]] if unit else Fraction(text)


@lru_cache(_SHORTEST_CACHE_MAX)
def shortest(written: str) -> str:
    """Returns the shortest spelling of a quantity, so that equal quantities have equal texts. Other texts stay unchanged."""
    try:
        quantity = parse_quantity(written)
    except ValueError:
        return written
    in_units = ((quantity / size, unit) for unit, size in _UNITS.items())
    return min((f"{number}{unit}" for number, unit in in_units if number.denominator == 1), key=len, default=written)


def format_size(size_bytes: int) -> str:
    """Writes bytes with the largest unit that divides them, or without a unit if none does."""
    for unit in ("Ti", "Gi", "Mi", "Ki"):
        if size_bytes % _UNITS[unit] == 0:
            return f"{size_bytes // _UNITS[unit]}{unit}"
    return str(size_bytes) if size_bytes >= _BYTES_ALONE_MIN else f"{size_bytes}e0"


def size_text(count: int) -> str:
    """Writes bytes for people, rounded down."""
    for unit in ("B", "KiB", "MiB"):
        if count < 1024:
            return f"{count} {unit}"
        if unit == "MiB" and count < 10 * 1024:
            return f"{count * 10 // 1024 / 10} GiB"
        count //= 1024
    return f"{count} GiB"


def parse_processors(written: object) -> str:
    """Returns a number of processors, such as 2, 0.5 or `500m`, as a text; empty if none is declared.

    Raises: ValueError, which says what to write.
    """
    text = str(written) if isinstance(written, int | float) and not isinstance(written, bool) else written
    if not isinstance(text, str) or re.fullmatch(_PROCESSORS, text) is None:
        raise ValueError(f"{written!r} is no number of processors: write one, as in 2, 0.5 or 500m")
    return text


def parse_duration(text: object) -> int:
    """Returns the milliseconds of a duration such as `1500ms`, `4w`, `1h30m` or `1.5 days`. Cases: `tests/grammar/`.

    Raises: ValueError, which says what to write.
    """
    found = _DURATION.fullmatch(text) if isinstance(text, str) and 0 < len(text) <= _DURATION_CHARACTERS_MAX else None
    if found is None:
        raise ValueError(f"{text!r} is no duration: write a number and ms, s, min, h, d or w, as in 7d or 1h30min")
    amounts = zip(found.groups("0"), _DURATION_UNITS, strict=True)
    return int(sum(Fraction(number) * unit_ms for number, (_, _, unit_ms) in amounts) + Fraction(1, 2))


def format_duration(duration_ms: int) -> str:
    """Writes milliseconds with the largest unit that divides them. Weeks are left out, since older operators refuse them."""
    for unit, unit_ms in (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1000)):
        if duration_ms % unit_ms == 0:
            return f"{duration_ms // unit_ms}{unit}"
    return f"{duration_ms}ms"


def spell_duration(duration_ms: int) -> str:
    """Writes milliseconds for people, as in `3 minutes`: in other systems, `3m` is three months."""
    for name, _, unit_ms in _DURATION_UNITS[1:-1]:
        if duration_ms % unit_ms == 0:
            return f"{duration_ms // unit_ms} {name}{'' if duration_ms == unit_ms else 's'}"
    return f"{duration_ms} ms"


def _processors(written: object, about: ValidationInfo) -> str:
    # Keep any text in a manifest that is in force already: an earlier release accepted it, and the local platform ignores the
    # value.
    return written if about.context == ACCEPTED and isinstance(written, str) else parse_processors(written)


SizeBytes = Annotated[
    int,
    BeforeValidator(parse_size),
    PlainSerializer(format_size, return_type=str),
    WithJsonSchema(
        {
            "x-kubernetes-int-or-string": True,
            "pattern": f"^({_SIZE})$",
            **rules(
                (
                    f"type(self) != int || self >= {_BYTES_ALONE_MIN}",
                    "a number alone is bytes: write a unit, as in 20Gi",
                )
            ),
        }
    ),
]
"""Bytes, written as `20Gi`."""

Processors = Annotated[
    str,
    BeforeValidator(_processors),
    # A pod accepts an integer, a fraction or a text as a number of processors. A structural schema has no such type, so this
    # schema has no type and refuses booleans, lists and mappings by separate constraints.
    WithJsonSchema(
        {
            "x-kubernetes-preserve-unknown-fields": True,
            "pattern": f"^{_PROCESSORS}$",
            "minimum": 0,
            "not": {"enum": [True, False]},
            "minItems": 1,
            "maxItems": 0,
            "minProperties": 1,
            "maxProperties": 0,
        }
    ),
]
"""Processors, written as `2`, `0.5` or `500m`."""


def within(advice: str, least: int, most: float = math.inf, step: int = 1) -> AfterValidator:
    """Returns a check that refuses, with this advice, a number that is outside the closed range or no multiple of `step`."""

    def check(value: int) -> int:
        if not least <= value <= most or value % step:
            raise ValueError(advice)
        return value

    return AfterValidator(check)


def size_in(path: str) -> str:
    """Returns a CEL expression for the size at a path. The value is a float: good for comparisons, but not exact."""
    return f"(type({path}) == int ? double({path}) : quantity({path}).asApproximateFloat())"


DurationMs = Annotated[
    int,
    BeforeValidator(parse_duration),
    PlainSerializer(format_duration, return_type=str),
    WithJsonSchema(
        {"type": "string", "pattern": f"^{_DURATION.pattern}$", "minLength": 1, "maxLength": _DURATION_CHARACTERS_MAX}
    ),
]
"""Milliseconds, written as `1500ms`."""

# One term for each unit: the API server needs a bound on a rule's cost, which a loop over matches does not have.
_SELF_AMOUNTS_MS = (
    f"double('0' + self.find('[0-9.]+ ?{start}').find('[0-9.]+')) * {unit_ms}.0"
    for start, (_, _, unit_ms) in zip(("[wW]", "[dD]", "[hH]", "m([^s]|$)", "[sS]", "ms"), _DURATION_UNITS, strict=True)
)
SELF_MS = f"int({' + '.join(_SELF_AMOUNTS_MS)} + 0.5)"
"""A CEL expression for the milliseconds of the duration `self`."""
