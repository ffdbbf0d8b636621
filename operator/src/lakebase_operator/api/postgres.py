"""`spec.postgres`: the PostgreSQL that computes run, with its settings and its rules for logins."""

from typing import Annotated, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    ValidationInfo,
    field_validator,
    model_validator,
)

from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.extension_images import ExtensionImages
from lakebase_operator.api.hba import check_hba, check_oauth, is_oauth
from lakebase_operator.api.majors import Major
from lakebase_operator.api.model import ACCEPTED, Model, rules
from lakebase_operator.api.overridden_settings import rules_against_adding
from lakebase_operator.api.parameters import (
    FIXED_SPELLINGS,
    REFUSED,
    check_parameter,
    check_together,
    has_fixed_value,
    in_usual_cases,
)
from lakebase_operator.api.postgres_metrics import PostgresMetrics

PARAMETERS_MAX = 200
"""The API server needs a bound for a map whose entries it checks one by one. PostgreSQL has some 400 settings."""
TEXTS_MAX = 100
"""Most lines in `hba`, and most statements in `postInitSQL`."""


def _text(value: object) -> object:
    if not isinstance(value, str):
        # YAML reads `off` as False.
        text = ("off", "on")[value] if isinstance(value, bool) else value
        raise ValueError(f'{value!r}: PostgreSQL\'s settings are texts: write "{text}" in quotes')
    return value


def _check_parameters(value: dict[str, str], info: ValidationInfo) -> dict[str, str]:
    value = {name: setting for name, setting in value.items() if not has_fixed_value(name, setting)}
    problems = [problem for name, setting in value.items() if (problem := check_parameter(name, setting))]
    problems += [problem] if (problem := check_together(value)) else []
    if problems and info.context != ACCEPTED:
        raise ValueError("; ".join(problems))
    return value


Parameters = Annotated[
    dict[str, Annotated[str, BeforeValidator(_text)]],
    Field(
        max_length=PARAMETERS_MAX,
        json_schema_extra=rules(
            (
                f"self.all(name, !(name in {sorted(REFUSED.difference(FIXED_SPELLINGS))}))",
                "a setting that Lakebase makes itself: leave it out (`kubectl lakebase render -f FILE` names it)",
            ),
            (
                " && ".join(
                    f"(!('{name}' in self) || self['{name}'] in {in_usual_cases(values)})"
                    for name, values in FIXED_SPELLINGS.items()
                ),
                "a setting that Lakebase makes itself has another value (`kubectl lakebase render -f FILE` names it)",
            ),
            (
                "!('wal_level' in self) || self['wal_level'] != 'minimal'",
                "wal_level must be replica or logical: the log is what everything is made of",
            ),
            (
                "!('synchronous_standby_names' in self) || self['synchronous_standby_names'] == ''",
                "synchronous_standby_names: leave it out, the safekeepers are the synchronous copies",
            ),
            more=rules_against_adding(),
        ),
    ),
    AfterValidator(_check_parameters),
]
"""PostgreSQL's settings, by name."""


class Postgres(Model):
    """The PostgreSQL that computes run."""

    major_version: Major = POSTGRES_MAJOR
    """The major version of a new database. To upgrade an existing one, run `lakebase upgrade`; changing this field is not
    enough.
    """
    image: str = ""
    """Container image of the computes, on Kubernetes. Empty: the operator's default engine image."""
    extension_images: ExtensionImages = Field(default=(), exclude_if=lambda value: not value)
    """On Kubernetes: other images for extensions, and extensions that no database declares. Without `image` above, a declared
    extension that Debian has needs no entry here. A change restarts the computes one by one.
    """
    allow_untested_minor: bool = False
    """Skip the compatibility check that runs before a PostgreSQL minor release is started that Lakebase was not tested with."""
    hba: tuple[str, ...] = Field(default=(), max_length=TEXTS_MAX)
    """Lines of `pg_hba.conf`. They come before the default rule, which requires a password. A change needs no restart."""
    superuser_access: bool = False
    """Whether `postgres` may connect over the network, with the password of the Secret NAME-superuser."""
    parameters: Parameters = Field(default_factory=dict)
    """PostgreSQL settings; write each value as a string. Changing a setting that needs a restart restarts the computes one by
    one. `synchronous_standby_names` is refused, and so is another value for a setting that Lakebase fixes, such as `fsync`.
    """
    metrics: PostgresMetrics | None = Field(default=None, exclude_if=lambda value: value is None)

    @field_validator("hba")
    @classmethod
    def _check_hba_lines(cls, value: tuple[str, ...], info: ValidationInfo) -> tuple[str, ...]:
        problems = [problem for line in value if (problem := check_hba(line))]
        if problems and info.context != ACCEPTED:
            raise ValueError("; ".join(problems))
        return value

    @model_validator(mode="after")
    def _can_load_oauth(self, info: ValidationInfo) -> Self:
        libraries = {name.lower(): it for name, it in self.parameters.items()}.get("oauth_validator_libraries", "")
        for line in filter(is_oauth, self.hba):
            if info.context != ACCEPTED and (problem := check_oauth(line, self.major_version, libraries)):
                raise ValueError(f"hba: {line!r}: {problem}")
        return self
