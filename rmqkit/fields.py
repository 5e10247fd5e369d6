"""The fields of dataclasses as plain values. pydantic checks those that are read from JSON or from text."""

import inspect
import reprlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import MISSING, fields
from functools import cache
from typing import Annotated, Any, get_type_hints

from pydantic import BaseModel, ConfigDict, Field, StrictBool, ValidationError, create_model

from rmqkit.errors import FieldError
from rmqkit.settings import parse_duration

_Int = Annotated[int, Field(strict=True, ge=-(2**63), lt=2**63)]
_Float = Annotated[float, Field(strict=True, ge=-(2**63), lt=2**63)]
_STRICT: dict[Any, Any] = {
    bool: StrictBool,
    int: _Int,
    float: _Float,
    bool | None: StrictBool | None,
    int | None: _Int | None,
    float | None: _Float | None,
}
"""Numbers must fit into DuckDB's columns, and JSON must not give them as text. Other types need pydantic's conversions,
because JSON has neither tuples nor enums."""


def defaults_of(cls: type) -> dict[str, Any]:
    """Return the default of each field of a dataclass that has one."""
    return {field.name: field.default for field in fields(cls) if field.default is not MISSING}


def changed_fields(instance: object, other_defaults: Mapping[str, object] | None = None) -> dict[str, Any]:
    """Return the fields of a dataclass that differ from their defaults, which ``other_defaults`` override."""
    defaults = defaults_of(type(instance))
    values = {name: getattr(instance, name) for name in defaults}
    defaults.update(other_defaults or {})
    return {name: value for name, value in values.items() if value != defaults[name]}


def read_fields(
    target: Callable[..., object], values: object, *, owner: str, exclude: tuple[str, ...] = (), from_text: bool = False
) -> dict[str, Any]:
    """Return a JSON object as keyword arguments for a dataclass or a function.

    The caller supplies ``self``, positional-only parameters, and those in ``exclude``. With ``from_text``, texts become
    numbers and booleans. Raises FieldError, which names ``owner`` and the first missing, unknown or invalid field.
    """
    if not isinstance(values, Mapping):
        raise FieldError(f"{owner} is not a JSON object: {reprlib.repr(values)}")
    model = model_of(target, exclude)
    known = model.model_fields
    for name in values:
        if name not in known:
            raise FieldError(f"{owner} has no field {name!r}", hint=f"fields: {', '.join(known) or 'none'}")
    try:
        checked = model.model_validate(_with_seconds(values), strict=False if from_text else None)
    except ValidationError as error:
        problem = error.errors()[0]
        name = str(problem["loc"][0])
        if name not in values:
            raise FieldError(f"{name!r} is missing in {owner}") from error
        reason = problem["msg"].removeprefix("Input ")
        if problem["type"] in ("greater_than_equal", "less_than"):
            reason = "is out of range"
        default = known[name].default
        hint = "" if known[name].is_required() or default is None else f"the default is {default!r}"
        if problem["type"] in ("int_type", "float_type") and isinstance(values[name], str):
            hint = "write a number, without quotes"
        raise FieldError(f"{name}={reprlib.repr(values[name])} of {owner} {reason}", hint=hint) from error
    return {name: getattr(checked, name) for name in values}


def _with_seconds(values: Mapping[str, object]) -> dict[str, object]:
    """Replace a duration such as ``2m`` with its seconds in each field that ends in ``_s``."""
    converted = dict(values)
    for name, value in values.items():
        if name.endswith("_s") and isinstance(value, str) and value[-1:].isalpha():
            with suppress(ValueError):
                converted[name] = parse_duration(value)
    return converted


@cache
def model_of(target: Callable[..., object], exclude: tuple[str, ...] = ()) -> type[BaseModel]:
    """Return a model with the parameters that :func:`read_fields` accepts."""
    hints = get_type_hints(target)
    definitions: dict[str, Any] = {}
    for name, parameter in inspect.signature(target).parameters.items():
        if name in ("self", *exclude) or parameter.kind is parameter.POSITIONAL_ONLY:
            continue
        default = ... if parameter.default is parameter.empty else parameter.default
        definitions[name] = (_STRICT.get(hints[name], hints[name]), default)
    return create_model(target.__name__, __config__=ConfigDict(extra="forbid"), **definitions)
