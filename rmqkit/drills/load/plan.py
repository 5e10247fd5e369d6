"""Plans for sending and receiving, and the pace of the senders."""

import math
import random
from dataclasses import dataclass

from rmqkit.client.group import check_client_group
from rmqkit.client.message import check_topic
from rmqkit.errors import UsageError

FIRST_BACKOFF_S = 0.01
MAX_BACKOFF_S = 1.0
END_TOLERANCE_S = 1e-6
"""Tolerance for the end of a run: a message due this close to the end counts as due at the end (rounding errors)."""


class Pacer:
    """Computes when each message of one thread is due, in seconds of the monotonic clock.

    With ``catch_up`` the schedule is fixed (open loop): after a slow answer the messages behind it are sent at once,
    and their delay counts as latency (no coordinated omission). Without it the schedule restarts after a slow answer,
    so there is no burst. Without an interval a message is due when the previous one has ended (closed loop).
    """

    def __init__(self, first_due_s: float, *, interval_s: float = 0.0, catch_up: bool = False) -> None:
        self._first_s = self._due_s = first_due_s
        self._interval_s = interval_s
        self._catch_up = catch_up and interval_s > 0
        self._number = 0

    def left_s(self, now_s: float) -> float:
        """Return how long to wait for the next message; 0 if it is due."""
        return max(0.0, self._due_s - now_s)

    def record_send(self, now_s: float) -> float:
        """Record that the next message is sent now, and return when it was due: ``now_s`` itself in a closed loop."""
        due_s = self._due_s if self._catch_up else now_s
        self._number += 1
        if self._catch_up:
            # Computed from the first message, so that rounding errors do not add up.
            self._due_s = self._first_s + self._number * self._interval_s
        else:
            self._due_s = max(self._due_s + self._interval_s, now_s)
        return due_s

    def count_overdue(self, end_s: float) -> int:
        """Return how many messages were due before ``end_s`` but not sent; 0 without a fixed schedule."""
        if not self._catch_up:
            return 0
        return max(0, math.ceil((end_s - self._due_s - END_TOLERANCE_S) / self._interval_s))


class Backoff:
    """The wait after flow control: doubled each time up to a limit, with jitter from the seed.

    The jitter prevents threads that were refused together from retrying together.
    """

    def __init__(self, seed: str) -> None:
        self._random = random.Random(seed)
        self._next_s = FIRST_BACKOFF_S

    def next_wait_s(self) -> float:
        """Return the seconds to wait after another refusal: between half of the current step and all of it."""
        wait_s = self._next_s * (0.5 + self._random.random() / 2)
        self._next_s = min(self._next_s * 2, MAX_BACKOFF_S)
        return wait_s

    def reset(self) -> None:
        """Start again with the shortest wait, because a send was accepted."""
        self._next_s = FIRST_BACKOFF_S


DEFAULT_TOPIC = "TopicTest"
DEFAULT_TAG = "TagA"
DEFAULT_BODY = b"Test"
DEFAULT_GROUP = "test_consumer_group"

MAX_THREADS = 1000
MAX_DURATION_S = 30 * 86_400.0


@dataclass(frozen=True, slots=True, kw_only=True)
class SendPlan:
    """The settings of the sending side. Raises UsageError with the name of an invalid option.

    ``rate`` is in messages per second for all threads together; None sends as fast as answers arrive. Each request has
    ``batch`` messages. The load ends after ``duration_s`` or ``count`` messages, whichever comes first; without either
    it runs until it is stopped. ``size`` is the length of the body; None sends "Test", as RocketMQ's tutorial does.
    """

    topic: str = DEFAULT_TOPIC
    tag: str = DEFAULT_TAG
    threads: int = 10
    rate: float | None = None
    size: int | None = None
    batch: int = 1
    duration_s: float | None = None
    count: int | None = None
    timeout_s: float = 3.0

    def __post_init__(self) -> None:
        check_topic(self.topic)
        _check_count("--threads", self.threads, maximum=MAX_THREADS)
        _check_count("--batch", self.batch, maximum=10_000)
        if self.size is not None:
            _check_count("--size", self.size, maximum=16_777_216)
        _check_limits(self.duration_s, self.count)
        if self.rate is not None and not (math.isfinite(self.rate) and self.rate > 0):
            raise UsageError(
                f"--rate {self.rate:g} is out of range",
                hint="give messages per second, for example 500; without --rate there is no limit",
            )
        if self.tag != self.tag.strip() or "|" in self.tag:
            raise UsageError(
                f"--tag {self.tag!r} is not a tag", hint="give one tag, without | and without surrounding whitespace"
            )
        if self.count is not None and self.count < self.batch:
            raise UsageError(
                f"--count {self.count} is less than one --batch {self.batch}", hint="raise --count, or lower --batch"
            )

    @property
    def body(self) -> bytes:
        """The body of every message: "Test", or ``size`` random bytes, which do not compress."""
        return DEFAULT_BODY if self.size is None else random.Random(0).randbytes(self.size)

    def share(self, worker: int) -> int | None:
        """Return how many of the ``count`` messages the sender ``worker`` sends; None if there is no limit."""
        if self.count is None:
            return None
        quota, rest = divmod(self.count, self.threads)
        return quota + (worker < rest)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceivePlan:
    """Settings of the receiving side: ``threads`` members of a group, until ``count`` messages or ``duration_s``."""

    topic: str = DEFAULT_TOPIC
    consumer_group: str = DEFAULT_GROUP
    expression: str = "*"
    threads: int = 1
    duration_s: float | None = None
    count: int | None = None

    def __post_init__(self) -> None:
        check_topic(self.topic)
        check_client_group(self.consumer_group)
        if not all(tag.strip() for tag in self.expression.split("||")):
            raise UsageError(
                f"invalid --expression {self.expression!r}", hint='use "*", or tags such as "TagA || TagB"'
            )
        _check_count("--members", self.threads, maximum=MAX_THREADS)
        _check_limits(self.duration_s, self.count)


def _check_limits(duration_s: float | None, count: int | None) -> None:
    if duration_s is not None and not 0 < duration_s <= MAX_DURATION_S:
        raise UsageError(
            f"--duration {duration_s:g} is out of range",
            hint="give seconds, for example 60, or leave it out and stop with Ctrl-C",
        )
    if count is not None:
        _check_count("--count", count)


def _check_count(option: str, value: int, *, maximum: int | None = None) -> None:
    if value < 1 or (maximum is not None and value > maximum):
        limits = "1 or more" if maximum is None else f"1 to {maximum}"
        raise UsageError(f"{option} {value} is out of range", hint=f"give a whole number, {limits}")
