"""The encoding and the locale of a database. `bootstrap.initdb` and `databases` have the same fields, CloudNativePG's."""

from collections.abc import Mapping
from enum import StrEnum
from typing import Annotated

from pydantic import Field

from lakebase_operator.api.model import Model

OPTIONS = {
    "encoding": "ENCODING",
    "locale": "LOCALE",
    "locale_provider": "LOCALE_PROVIDER",
    "locale_collate": "LC_COLLATE",
    "locale_c_type": "LC_CTYPE",
    "icu_locale": "ICU_LOCALE",
    "icu_rules": "ICU_RULES",
    "builtin_locale": "BUILTIN_LOCALE",
}
"""For each field, the option of CREATE DATABASE."""

Locale = Mapping[str, str]
"""Values by option of CREATE DATABASE."""
LocaleName = Annotated[str, Field(min_length=1, max_length=200)]
IcuRules = Annotated[str, Field(min_length=1, max_length=2000)]


class LocaleProvider(StrEnum):
    """The library that sorts text."""

    LIBC = "libc"
    ICU = "icu"
    BUILTIN = "builtin"


def locale_of(declared: Model) -> Locale:
    """Returns those of the fields that are set."""
    return {OPTIONS[name]: str(value) for name, value in declared if name in OPTIONS and value is not None}


def is_unset(value: object) -> bool:
    """Whether a field is left out of a stored manifest, which earlier releases can then read."""
    return value is None
