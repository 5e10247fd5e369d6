"""Triggers choose the requests and messages that a message fault gets, and count its hits."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

EventFields = dict[str, Any]
"""Some fields of a ``ClientEvent``, such as those that describe a message."""


class Subject(Protocol):
    """What a trigger needs to know about an exchange."""

    topic: str
    client_group: str


@dataclass(eq=False, kw_only=True)
class Trigger:
    """An active fault. Of the exchanges that match, ``action`` gets ``times`` (0: all), from the ``nth`` on."""

    fault: str
    subject: type[Subject]
    action: Callable[[Any], None]
    applies: Callable[[Any], bool] = lambda _exchange: True
    topic: str | None = None
    client_group: str | None = None
    nth: int = 1
    times: int = 0
    follows_first_message: bool = False
    """Whether the first message that is due stays due for ``times`` attempts, whatever comes in between."""
    hits: int = 0
    _seen: int = 0
    _first_checksum: int | None = None
    _attempts_of_first: int = 0

    def matches(self, exchange: Subject) -> bool:
        """Return whether an exchange passes the filters. Changes nothing."""
        return (
            isinstance(exchange, self.subject)
            and self.topic in (None, exchange.topic)
            and self.client_group in (None, exchange.client_group)
            and self.applies(exchange)
        )

    def count(self, message: EventFields) -> bool:
        """Count a matching request, or one message of a matching delivery. Return whether it is due."""
        self._seen += 1
        if self._seen < self.nth:
            return False
        if self.times == 0:
            return True
        checksum = message.get("checksum")
        if self._seen == self.nth:
            self._first_checksum = checksum
        if self.follows_first_message and checksum == self._first_checksum:
            self._attempts_of_first += 1
            return self._attempts_of_first <= self.times
        return self._seen < self.nth + self.times


class Hit:
    """One request or message that a fault got. ``record`` adds it to the history."""

    def __init__(self, trigger: Trigger, record: Callable[[], None]) -> None:
        self.trigger = trigger
        self._record = record
        self._is_counted = False

    def count(self) -> None:
        """Count the hit, because the client can notice it now. Further calls do nothing."""
        if self._is_counted:
            return
        self._is_counted = True
        self._record()
        self.trigger.hits += 1
