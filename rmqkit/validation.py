"""Check the values of a saved file against the type hints of a dataclass or a function."""

from __future__ import annotations

import inspect
import reprlib
from collections.abc import Callable
from functools import cache
from typing import Annotated, Any, get_type_hints

from pydantic import BaseModel, ConfigDict, Field, StrictBool, ValidationError, create_model

_Int = Annotated[int, Field(strict=True, ge=-(2**63), lt=2**63)]
_Float = Annotated[float, Field(strict=True, ge=-(2**63), lt=2**63)]
_STRICT: dict[Any, Any] = {
    bool: StrictBool,
    int: _Int,
    float: _Float,
    int | None: _Int | None,
    float | None: _Float | None,
}
"""Numbers must fit into DuckDB's columns, and are never read from text. Other types need pydantic's conversions,
because JSON has neither tuples nor enums."""


def read_arguments(target: Callable[..., object], values: object) -> dict[str, Any]:
    """Return a JSON object as keyword arguments for ``target``, except for ``self`` and positional-only parameters.

    Raises ValueError, which names the first value that is missing, unknown or invalid.
    """
    if not isinstance(values, dict):
        raise ValueError(f"{reprlib.repr(values)} is not a JSON object")  # noqa: TRY004 - the file is wrong, not the caller
    try:
        model = _model(target).model_validate(values)
    except ValidationError as error:
        problem = error.errors()[0]
        name = problem["loc"][0] if problem["loc"] else problem["input"]
        if problem["type"] == "missing":
            raise ValueError(f"{name!r} is missing") from error
        if problem["type"] == "extra_forbidden":
            raise ValueError(f"{name!r} is unknown") from error
        raise ValueError(f"{name!r} cannot have the value {reprlib.repr(values.get(name))}") from error
    return {name: getattr(model, name) for name in values}


@cache
def _model(target: Callable[..., object]) -> type[BaseModel]:
    hints = get_type_hints(target)
    fields: dict[str, Any] = {}
    for name, parameter in inspect.signature(target).parameters.items():
        if name != "self" and parameter.kind is not parameter.POSITIONAL_ONLY:
            default = ... if parameter.default is parameter.empty else None  # the target applies its own default
            fields[name] = (_STRICT.get(hints[name], hints[name]), default)
    return create_model(target.__name__, __config__=ConfigDict(extra="forbid"), **fields)
