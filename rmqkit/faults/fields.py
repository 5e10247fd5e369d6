"""The fields of faults and steps as plain values: read from JSON or from text, and checked by pydantic."""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from dataclasses import MISSING, fields
from functools import cache
from typing import Any, Final, get_type_hints

from pydantic import BaseModel, ConfigDict, ValidationError, create_model

from rmqkit.errors import UsageError

_MAX_NUMBER: Final = 2**64


def defaults_of(cls: type) -> dict[str, Any]:
    """Return the default of each field of a dataclass that has one."""
    return {field.name: field.default for field in fields(cls) if field.default is not MISSING}


def changed_fields(instance: object) -> dict[str, Any]:
    """Return the fields of a dataclass that differ from their defaults."""
    defaults = defaults_of(type(instance))
    values = {name: getattr(instance, name) for name in defaults}
    return {name: value for name, value in values.items() if value != defaults[name]}


@cache
def model_of(cls: type) -> type[BaseModel]:
    """Return a model with the fields of a dataclass that have defaults."""
    types = get_type_hints(cls)
    definitions: dict[str, Any] = {name: (types[name], default) for name, default in defaults_of(cls).items()}
    return create_model(cls.__name__, __config__=ConfigDict(extra="forbid"), **definitions)


def read_fields(cls: type, values: Mapping[str, object], *, owner: str, from_text: bool = False) -> dict[str, Any]:
    """Return ``values`` as arguments of a dataclass. With ``from_text``, texts become numbers and booleans.

    Raises UsageError, which names ``owner``, for an unknown field or a value of the wrong type.
    """
    defaults = defaults_of(cls)
    for name in values:
        if name not in defaults:
            raise UsageError(f"{owner} has no field {name!r}", hint=f"fields: {', '.join(defaults) or 'none'}")

    def invalid(name: str, reason: str) -> UsageError:
        what = f"{name}={reprlib.repr(values[name])} of {owner} {reason}"
        return UsageError(what, hint=f"the default is {defaults[name]!r}")

    try:
        model = model_of(cls).model_validate(dict(values), strict=not from_text)
    except ValidationError as error:
        problem = error.errors()[0]
        raise invalid(str(problem["loc"][0]), problem["msg"].removeprefix("Input ")) from error
    arguments = model.model_dump(exclude_unset=True)
    for name, value in arguments.items():
        if isinstance(value, int | float) and not abs(value) < _MAX_NUMBER:
            raise invalid(name, "is out of range")
    return arguments
