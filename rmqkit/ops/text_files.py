"""Read a user's configuration files."""

from __future__ import annotations

from pathlib import Path

from rmqkit.errors import UsageError

MAX_FILE_BYTES = 1024 * 1024


def read_text(path: Path) -> str:
    """Read a text file. Raises :class:`UsageError` if it is too large or cannot be read."""
    return read_with_encoding(path)[0]


def read_with_encoding(path: Path) -> tuple[str, str]:
    try:
        if path.stat().st_size > MAX_FILE_BYTES:
            raise UsageError(f"{path} is larger than {MAX_FILE_BYTES} bytes", hint="name a configuration file")
        content = path.read_bytes()
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror or error}", hint="name a file that exists and can be read") from None
    encoding = "utf-16" if content.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8"
    try:
        return content.decode(encoding), encoding
    except UnicodeDecodeError:
        # Java reads properties as Latin-1, in which every byte is valid.
        return content.decode("latin-1"), "latin-1"
