"""Turns the JSON of `dataclasses.asdict` back into a dataclass, for processes that start faster and smaller without pydantic.

Converts nothing and explains nothing: `files.read_as` passes whatever is refused here on to pydantic.
"""

from dataclasses import fields, is_dataclass
from enum import Enum
from types import NoneType, UnionType
from typing import Any, cast, get_args, get_origin


def from_plain[T](kind: type[T], value: object) -> T:
    """Returns the value as a `kind`. Raises: TypeError or ValueError for an unknown key, a missing one, or another type."""
    return _convert(kind, value)


def _convert(kind: Any, value: object) -> Any:
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is UnionType:
        return None if value is None and NoneType in arguments else _convert(arguments[0], value)
    if origin is list and isinstance(value, list):
        return [_convert(arguments[0], each) for each in cast("list[object]", value)]
    if isinstance(value, dict):
        entries = cast("dict[str, object]", value).items()
        if origin is dict:
            return {key: _convert(arguments[1], each) for key, each in entries}
        if isinstance(kind, type) and is_dataclass(kind):
            kinds = {field.name: field.type for field in fields(kind)}
            return kind(**{key: _convert(kinds.get(key), each) for key, each in entries})
    elif type(value) is kind:
        return value
    elif kind is float and type(value) is int:
        return float(value)
    elif isinstance(kind, type) and issubclass(kind, Enum):
        return kind(value)
    raise TypeError(f"the value is no {kind}")
