"""The real time, even in a test that freezes or shifts the clock. Brokers always use the real time."""

import sys
import time
from contextlib import suppress
from importlib import import_module
from typing import Any


def unix_ns() -> int:
    """Return the real nanoseconds since the epoch. time-machine changes ``time.time_ns`` for all callers."""
    if time_machine := sys.modules.get("time_machine"):
        with suppress(AttributeError, ValueError):  # it is still being imported, or is not travelling
            return int(time_machine.escape_hatch.time.time_ns())
    return time.time_ns()


def unix_s() -> float:
    """Return the real seconds since the epoch."""
    return unix_ns() / 1e9


class _IgnoringRmqkit(list[Any]):
    """freezegun's list of the modules that each active freeze ignores."""

    def __getitem__(self, index: Any) -> Any:
        # freezegun looks at only five callers, and subprocess reads the clock both above and below that depth.
        return (*super().__getitem__(index), "rmqkit.", "subprocess")


def exempt_from_freezegun() -> None:
    """Keep the module ``time`` real for rmqkit and the libraries that it calls, if freezegun is installed.

    ``freezegun.configure`` would miss every ``freeze_time`` that exists already, such as the decorator of a test.
    """
    with suppress(ImportError):
        api = vars(import_module("freezegun.api"))
        if type(api.get("ignore_lists")) is list:
            api["ignore_lists"] = _IgnoringRmqkit(api["ignore_lists"])
