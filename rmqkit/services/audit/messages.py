"""The file of ``--messages``, for a service that only consumes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from pydantic import BaseModel, JsonValue, ValidationError

from rmqkit.client.protocol.messages import KEYS, TAGS
from rmqkit.errors import UsageError
from rmqkit.services.interceptor.gate import Message

_HINT: Final = 'write one message on each line, such as {"topic": "orders", "tag": "paid", "body": {"id": 7}}'


class _Line(BaseModel, extra="forbid", coerce_numbers_to_str=True):
    topic: str
    body: JsonValue
    tag: str = ""
    keys: str | list[str] = ""
    properties: dict[str, str] = {}

    def message(self) -> Message:
        body = self.body if isinstance(self.body, str) else json.dumps(self.body, ensure_ascii=False)
        keys = self.keys if isinstance(self.keys, str) else " ".join(self.keys)
        named = {name: value for name, value in ((TAGS, self.tag), (KEYS, keys)) if value}
        return Message(self.topic, body.encode(), self.properties | named)


def read_messages(path: Path) -> list[Message]:
    """Read a file of JSON lines. A body that is not a string is sent as JSON. Raises UsageError."""
    try:
        lines = path.read_text(encoding="utf-8-sig").split("\n")
    except (OSError, UnicodeError) as error:
        raise UsageError(f"{path} cannot be read: {error}", hint=_HINT) from error
    messages = []
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            messages.append(_Line.model_validate_json(line).message())
        except ValidationError as error:
            first = error.errors()[0]
            problem = ": ".join([*map(str, first["loc"][:1]), first["msg"]])
            raise UsageError(f"{path}, line {number}: {problem}", hint=_HINT) from error
    if not messages:
        raise UsageError(f"{path} has no messages", hint=_HINT)
    return messages
