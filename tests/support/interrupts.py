"""Sends a real signal to this process at a chosen point."""

from __future__ import annotations

import pkgutil
import signal
from typing import Any

import pytest

EACH_SIGNAL = pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP], ids=lambda n: n.name)
"""For one test of each command. The signals share their handlers, so the tests of single phases use only SIGTERM."""


def interrupt_before(
    monkeypatch: pytest.MonkeyPatch, target: str, number: int = signal.SIGTERM, *, times: int = 1
) -> None:
    """Send a signal whenever the function with the dotted name ``target`` is called."""
    function = pkgutil.resolve_name(target)

    def interrupted(*args: Any, **kwargs: Any) -> Any:
        for _ in range(times):
            signal.raise_signal(number)
        return function(*args, **kwargs)

    monkeypatch.setattr(target, interrupted)
