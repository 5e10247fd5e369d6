"""Waits for tests of the gate."""

from __future__ import annotations

from collections.abc import Callable

from rmqkit.services.interceptor.gate import Copy, CopyState, Gate, Handler
from rmqkit.waiting import Pending, wait_until


def until(condition: Callable[[], object]) -> None:
    wait_until(lambda: condition() or Pending("false"), label="the condition holds", timeout_s=45, interval_s=0.01)


def wait_ready(gate: Gate) -> Handler:
    """Wait until the only handler reads its queues, and return it."""
    until(lambda: gate.handlers() and not gate.unready())
    (handler,) = gate.handlers()
    return handler


def end_of(copy: Copy) -> CopyState:
    until(lambda: copy.has_ended)
    return copy.state
