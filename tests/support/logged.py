"""Lets a test react to rmqkit's progress, or read the whole output of a build. Otherwise, use ``caplog``."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rmqkit.logs import log_level, redirect_logs


@contextmanager
def each_message(call: Callable[[str], object]) -> Iterator[None]:
    """Call ``call`` with each message of any level, in the thread that logs it."""
    with redirect_logs(lambda record: call(record.getMessage())), log_level("rmqkit", logging.DEBUG):
        yield
