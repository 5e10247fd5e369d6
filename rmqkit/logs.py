"""Lets the command line and the pytest plugin show what rmqkit's modules log.

WARNING is for what the user must see, INFO for progress, and DEBUG for details such as the output of other programs.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager


class _Handler(logging.Handler):
    def __init__(self, show: Callable[[logging.LogRecord], object], level: int = logging.NOTSET) -> None:
        super().__init__(level)
        self._show = show

    def emit(self, record: logging.LogRecord) -> None:
        self._show(record)


@contextmanager
def log_level(name: str, level: int) -> Iterator[None]:
    """Set the level of the logger ``name`` during the block."""
    logger = logging.getLogger(name)
    previous = logger.level
    logger.setLevel(level)
    try:
        yield
    finally:
        logger.setLevel(previous)


@contextmanager
def redirect_logs(show: Callable[[logging.LogRecord], object]) -> Iterator[None]:
    """Pass progress and warnings to ``show`` during the block. No other handler gets them, so nothing appears twice."""
    logger = logging.getLogger("rmqkit")
    handlers = logger.handlers
    propagate = logger.propagate
    logger.handlers = [_Handler(show)]
    logger.propagate = False
    try:
        with log_level(logger.name, logging.INFO):
            yield
    finally:
        logger.handlers = handlers
        logger.propagate = propagate


@contextmanager
def collect_warnings(messages: list[str]) -> Iterator[None]:
    """Append each warning to ``messages`` during the block, whatever the level of the root logger is."""
    logger = logging.getLogger("rmqkit")
    handler = _Handler(lambda record: messages.append(record.getMessage()), logging.WARNING)
    level = logger.level if logger.isEnabledFor(logging.WARNING) else logging.WARNING
    logger.addHandler(handler)
    try:
        with log_level(logger.name, level):
            yield
    finally:
        logger.removeHandler(handler)
