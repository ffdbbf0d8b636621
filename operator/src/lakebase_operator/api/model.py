"""The base classes of all models: immutable, with camelCase names in documents and snake_case names in Python."""

from collections.abc import Sequence
from typing import Self, cast, get_args, get_origin

from pydantic import BaseModel, BeforeValidator, ConfigDict, ValidationInfo, field_validator, model_validator
from pydantic.alias_generators import to_camel
from pydantic.config import JsonDict

ACCEPTED = "accepted"
"""Validation context for a manifest that is in force already. An earlier release may have checked less; refusing such a
manifest after an upgrade would leave its lakebase unmanaged.
"""


class _Base(BaseModel):
    # `defer_build` shortens the start of a command, which needs only two or three of about a hundred models.
    model_config = ConfigDict(defer_build=True, alias_generator=to_camel, populate_by_name=True, frozen=True)


class Model(_Base):
    """A part of a manifest that a user writes. It is read as the API server reads it, so one manifest suits both platforms.

    An unknown key is refused, since it would silently have no effect.
    """

    model_config = ConfigDict(extra="forbid")

    @model_validator(mode="before")
    @classmethod
    def _without_nulls(cls, document: object) -> object:
        """Drops null fields, so that their defaults apply. A field is null when everything below its name is a comment."""
        if not isinstance(document, dict):
            return document
        fields = cast("dict[object, object]", document).items()
        return {name: value for name, value in fields if value is not None}

    @field_validator("*", mode="before")
    @classmethod
    def _refuse_quoted(cls, value: object, about: ValidationInfo) -> object:
        """Refuses a number or a boolean in quotes. pydantic would accept "2" for 2, and "yes" for true."""
        field = cls.model_fields[str(about.field_name)]
        if any(isinstance(each, BeforeValidator) for each in field.metadata):
            # Fields with a parser of their own, such as sizes, accept texts.
            return value
        if field.annotation is bool and not isinstance(value, bool):
            raise ValueError(f"{value!r}: write true or false, without quotes")
        if field.annotation is int and isinstance(value, bool | str):
            raise ValueError(f"{value!r}: write a whole number, without quotes")
        if get_origin(field.annotation) is not dict or not isinstance(value, dict):
            return cast("object", value)
        _, kind = get_args(field.annotation)
        entries = cast("dict[object, object]", value).items()
        return {name: entry for name, entry in entries if entry is not None or kind is object}


class OperatorModel(_Base):
    """A model that only the operator writes. Unknown keys are ignored, so that an older operator can read a newer status."""

    model_config = ConfigDict(extra="ignore")

    def but(self, **changes: object) -> Self:
        """Returns a copy with these fields changed. Raises: ValidationError for a wrong name or type, unlike `model_copy`."""
        return self.model_validate({**self.__dict__, **changes}, extra="forbid")


def rules(*expressions: tuple[str, str], more: Sequence[JsonDict] = ()) -> JsonDict:
    """Returns validation rules for the API server, to attach to a field or a model.

    Each rule is an expression in CEL (`self` is the new value, `oldSelf` the previous one) and the message for when it is
    false. The local platform makes the same checks in `allowed_changes.py`. more: complete rules, with further keys.
    """
    return {"x-kubernetes-validations": [*({"rule": rule, "message": text} for rule, text in expressions), *more]}
