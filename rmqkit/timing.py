"""Timing profiles: how soon a group recovers from the failure of its leader.

A profile is a heartbeat interval. With DLedger, followers elect a new leader after three missed heartbeats
(DLedgerConfig.maxHeartBeatLeak). With ``fast``, they wait for eleven unless the leader's process has ended.
In Controller mode, every profile but ``stock`` connects slaves to a new master at once (docs/timing.md).
"""

import re
from typing import Final

from rmqkit.errors import SpecError

STOCK: Final = "stock"
"""RocketMQ's own timers. DLedger sends a heartbeat every 2 s, and notices a dead leader after 4 to 6 s."""
FAST: Final = "fast"
"""A heartbeat every 200 ms: a new leader serves about 1 s after the old one died."""

STOCK_FAILOVER_S: Final = 7.0
"""How long a group with stock timing has no master after its leader has died."""
ROUTE_REFRESH_S: Final = 30.0
"""How often the official clients ask for their routes by default (pollNameServerInterval)."""

HEARTBEATS_MS: Final = {STOCK: 2000, FAST: 200}
MIN_HEARTBEAT_MS: Final = 100
MAX_HEARTBEAT_MS: Final = 10_000
_INTERVAL = re.compile(r"([1-9][0-9]{2,4})ms")


def heartbeat_ms(timing: str) -> int:
    """Return the heartbeat interval of a profile: ``stock``, ``fast`` or an interval such as ``500ms``.

    Raises :class:`SpecError` for anything else.
    """
    if timing in HEARTBEATS_MS:
        return HEARTBEATS_MS[timing]
    interval = _INTERVAL.fullmatch(timing)
    if interval is None or not MIN_HEARTBEAT_MS <= int(interval[1]) <= MAX_HEARTBEAT_MS:
        raise SpecError(
            f"timing={timing!r} is not a timing profile",
            field="timing",
            hint=f"use stock, fast, or a heartbeat interval from {MIN_HEARTBEAT_MS}ms to {MAX_HEARTBEAT_MS}ms",
        )
    return int(interval[1])


def timing_of(heartbeat_ms: int) -> str:
    """Return the profile with this heartbeat interval: ``stock``, ``fast`` or, for example, ``500ms``."""
    names = {interval: name for name, interval in HEARTBEATS_MS.items()}
    return names.get(heartbeat_ms, f"{heartbeat_ms}ms")


def describe_profile(timing: str) -> str:
    """Compare a profile with RocketMQ's own timers. Other text, such as a mix of profiles, is returned as it is."""
    if timing not in HEARTBEATS_MS and not _INTERVAL.fullmatch(timing):
        return timing
    interval = heartbeat_ms(timing)
    return f"{timing} (heartbeats every {interval} ms; RocketMQ's own timers take {2000 / interval:.3g} times as long)"
