"""Read the files that users write or name, within limits of size and nesting (docs/install.md)."""

import json
import re
import tomllib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

from rmqkit.errors import UsageError

SETTINGS_MB: Final = 1
DATA_MB: Final = 64
"""For schedules, messages, accepted failures, accounts and certificates."""
SAVED_RUN_MB: Final = 256
HISTORY_MB: Final = 1536
"""Operations are usually in Parquet files, which have no limit. As lines of JSON, an hour of chaos has about 850 MB."""
MAX_DEPTH: Final = 50
TOO_DEEP: Final = f"more than {MAX_DEPTH} levels deep"
_DEEP_TOML_KEY: Final = re.compile(rf"(?:\.[\w \t-]++){{{MAX_DEPTH}}}")
_TOML_STRING_OR_COMMENT: Final = re.compile(
    r'"{3}(?:[^"\\]|\\[\s\S]|"(?!""))*+"{0,5}|"(?:[^"\\\n]|\\.)*+"?'
    r"|'{3}(?:[^']|'(?!''))*+'{0,5}|'[^'\n]*+'?|#.*"
)


def read_bytes(path: Path, *, limit_mb: int, hint: str) -> bytes:
    """Return the content of a file or a pipe. Raises UsageError with ``hint`` if it is unreadable or too large."""
    limit = limit_mb << 20
    too_large = UsageError(f"{path} is larger than the limit of {limit_mb} MiB", hint=hint)
    try:
        if path.stat().st_size > limit:
            raise too_large
        with path.open("rb") as file:
            # A pipe has no size. For a file, read(limit) would reserve that much memory.
            content = file.read() if path.is_file() else file.read(limit + 1)
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}", hint=hint) from error
    if len(content) > limit:
        raise too_large
    return content


def read_text(path: Path, *, limit_mb: int, hint: str) -> str:
    """Return the text of a UTF-8 file, without a byte order mark, and with LF as the line end. Raises UsageError."""
    try:
        text = read_bytes(path, limit_mb=limit_mb, hint=hint).decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise UsageError(f"{path} cannot be read: line {line} is not UTF-8", hint="save the file as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def parse_json(text: str, *, numbers_as_text: bool = False) -> Any:
    """Parse JSON. Raises ValueError, also for deep nesting, and for a key that an object has twice."""
    number = str if numbers_as_text else None
    return _parse(partial(json.loads, object_pairs_hook=_unique_keys, parse_int=number, parse_float=number), text)


def parse_toml(text: str) -> Any:
    """Parse TOML. Raises ValueError, also for deep nesting."""
    # tomllib needs quadratic memory for a key like a.b.c
    if _DEEP_TOML_KEY.search(_TOML_STRING_OR_COMMENT.sub("text", text)):
        raise ValueError(TOO_DEEP)
    return _parse(tomllib.loads, text)


def _parse(parser: Callable[[str], Any], text: str) -> Any:
    try:
        data = parser(text)
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    level = [data]
    for _ in range(MAX_DEPTH + 1):
        containers = [value for value in level if isinstance(value, dict | list)]
        if not containers:
            return data
        level = []
        for container in containers:
            level += container.values() if isinstance(container, dict) else container
    raise ValueError(TOO_DEEP)


def _unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = {}
    for key, value in pairs:
        if key in members:
            raise ValueError(f"the key {key!r} occurs twice")
        members[key] = value
    return members
