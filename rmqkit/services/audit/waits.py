"""How long an audit waits. Each wait follows from three inputs, and from the times that the recording measured.

The user sets the two longest waits, with ``--time-limit`` and ``--repair-time``.
"""

from __future__ import annotations

from typing import Final

# ---- inputs ----------------------------------------------------------------------------------------------------------

QUIET_S: Final = 0.1
"""The silence that ends a run, if the service does all its work before it commits or answers."""
CLIENT_TIMEOUT_S: Final = 3.0
"""How long a client waits for a broker (sendMsgTimeout). An outage lasts this long, and so may a reconnect."""
JOB_PERIOD_S: Final = 10.0
"""The period of the slowest background job that an audit expects, such as the relay of an outbox."""

# ---- derived waits ---------------------------------------------------------------------------------------------------

POLL_S: Final = QUIET_S / 10
REACTION_S: Final = 3 * QUIET_S
"""A program has acted on an answer."""
MIN_WAIT_S: Final = CLIENT_TIMEOUT_S / 2
"""The least time that missing work gets to appear. A send or a write can be held this long without a timeout."""
GIVE_UP_S: Final = 2 * CLIENT_TIMEOUT_S
"""A client has given up. This covers Java's late check of asynchronous sends, and the 5 s of SQLite's drivers."""
JOB_S: Final = 1.1 * JOB_PERIOD_S
"""Every background job has run once."""
FAST_JOB_S: Final = JOB_S / 10
"""A job that runs every second has run once."""
LONG_WAIT_S: Final = 3 * JOB_PERIOD_S
"""The default of ``--repair-time``, and the least time before a service counts as hung."""
SLOW_RETRY_S: Final = 10 * LONG_WAIT_S
"""The ``--repair-time`` that is proposed for a pending message. A relay may back off for minutes."""


def with_margin(measured_s: float) -> float:
    """Return the time to allow for something that took ``measured_s`` in an undisturbed run."""
    return 2 * measured_s
