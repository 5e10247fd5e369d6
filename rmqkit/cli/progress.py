"""Prints what rmqkit logs on standard error."""

import logging
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress

from rmqkit.errors import printable
from rmqkit.logs import log_level, redirect_logs
from rmqkit.waiting import Deadline


def showing_progress() -> AbstractContextManager[None]:
    """Print warnings as they are, and progress with the seconds since this call."""
    started = time.monotonic()
    return redirect_logs(lambda record: _print(record, started))


def showing_details(name: str, *, enabled: bool = True) -> AbstractContextManager[None]:
    """Also print the details that the module ``name`` logs."""
    return log_level(name, logging.DEBUG) if enabled else nullcontext()


@contextmanager
def showing_time_left() -> Iterator[None]:
    """Print each step and warning once. If a record has an estimate in ``left_s``, a terminal counts it down."""
    from rich.console import Console  # noqa: PLC0415 - costs 80 ms
    from rich.live import Live  # noqa: PLC0415

    started = time.monotonic()
    end = Deadline(started)
    shown: set[str] = set()

    def render() -> str:
        if end.passed:
            return "this run takes longer than the earlier ones"
        minutes, seconds = divmod(round(end.left_s), 60)
        return f"about {minutes}:{seconds:02} left"

    def show(record: logging.LogRecord) -> None:
        nonlocal end
        if record.levelno >= logging.INFO:
            if record.getMessage() in shown:
                return
            shown.add(record.getMessage())
        _print(record, started)
        left_s = getattr(record, "left_s", None)
        if left_s is not None and sys.stderr.isatty():
            end = Deadline.after(left_s)
            live.start(refresh=True)

    console = Console(stderr=True, soft_wrap=True, highlight=False)
    live = Live(console=console, get_renderable=render, refresh_per_second=1, transient=True, redirect_stdout=False)
    try:
        with redirect_logs(show):
            yield
    finally:
        with suppress(OSError):  # the terminal was closed
            live.stop()


def _print(record: logging.LogRecord, started: float) -> None:
    text = printable(record.getMessage())
    if record.levelno == logging.INFO:
        text = f"[{time.monotonic() - started:6.1f} s] {text}"
    print(text, file=sys.stderr, flush=True)  # noqa: T201
