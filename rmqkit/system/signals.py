"""Ctrl-C, SIGTERM and SIGHUP must not interrupt a clean-up."""

from __future__ import annotations

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from types import FrameType
from typing import Any

_HANGUP = signal.Signals["SIGHUP" if "SIGHUP" in signal.Signals.__members__ else "SIGBREAK"]
"""Arrives when the terminal is closed. On Windows, SIGBREAK takes the place of SIGHUP throughout this module."""
INTERRUPTS = (_HANGUP, signal.SIGINT, signal.SIGTERM)
"""The signals that ask a process to end."""


class Terminated(KeyboardInterrupt):
    """SIGTERM or SIGHUP arrived. A KeyboardInterrupt, so that everything that cleans up after Ctrl-C also runs."""


Handler = Callable[[int, FrameType | None], None]
_blocks: dict[object, dict[int, Any]] = {}
"""The handlers that each active block of :func:`signals_handled` has to restore, in the order in which they began."""


@contextmanager
def signals_handled(*numbers: int, handler: Handler) -> Iterator[None]:
    """Handle signals during the block. Does nothing outside the main thread, where signals never arrive.

    SIGHUP stays ignored under ``nohup``. After :func:`ignore_repeated_hangup`, it does until the outermost block ends.
    Blocks may end in any order, as those of pytest fixtures do.
    """
    if signal.getsignal(_HANGUP) is signal.SIG_IGN:
        numbers = tuple(number for number in numbers if number != _HANGUP)
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    block = object()
    _blocks[block] = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        later = list(_blocks.values())[list(_blocks).index(block) + 1 :]
        for number, previous in _blocks.pop(block).items():
            hung_up = number == _HANGUP and signal.getsignal(number) is signal.SIG_IGN
            if successor := next((before for before in later if number in before), None):
                successor[number] = previous
            elif not (hung_up and any(number in before for before in _blocks.values())):
                signal.signal(number, previous)


def ignore_repeated_hangup(number: int) -> None:
    """Ignore SIGHUP from now on if ``number`` is SIGHUP: when a terminal closes, both shell and kernel send it."""
    if number == _HANGUP:
        signal.signal(number, signal.SIG_IGN)


def sigterm_as_exception() -> AbstractContextManager[None]:
    """Raise :class:`Terminated` in the main thread on SIGTERM or SIGHUP, so that every ``finally`` runs.

    Signals that arrive together count as one: systemd sends SIGHUP right after SIGTERM. The second one would interrupt
    a clean-up before it can defer signals.
    """
    ctrl_c = (signal.SIGINT,) if signal.getsignal(signal.SIGINT) is signal.default_int_handler else ()
    return signals_handled(signal.SIGTERM, _HANGUP, *ctrl_c, handler=_unwind)


_TOGETHER_S = 0.2
_raised_at = 0.0


def _unwind(number: int, _frame: FrameType | None) -> None:
    global _raised_at  # noqa: PLW0603 - signals belong to the whole process
    ignore_repeated_hangup(number)
    if isinstance(sys.exception(), KeyboardInterrupt) and time.monotonic() - _raised_at < _TOGETHER_S:
        return
    _raised_at = time.monotonic()
    raise KeyboardInterrupt if number == signal.SIGINT else Terminated


@contextmanager
def signals_deferred() -> Iterator[None]:
    """Defer :data:`INTERRUPTS` until the end of the block. Only for bounded clean-up, and for saving evidence."""
    arrived: list[int] = []
    try:
        with signals_handled(*INTERRUPTS, handler=lambda number, _frame: arrived.append(number)):
            yield
    finally:
        if arrived:
            signal.raise_signal(arrived[0])
