"""Wait for conditions, with deadlines and helpful timeout errors. Use it instead of ``time.sleep``."""

import threading
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from rmqkit.errors import RmqkitError, UsageError, WaitTimeoutError, error_summary


@dataclass(frozen=True, slots=True)
class Pending:
    """The condition does not hold yet; ``seen`` is what the probe saw, ``details`` are further lines for the error."""

    seen: str
    details: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Deadline:
    """A point on the monotonic clock. Nested waits can share it."""

    at: float

    @classmethod
    def after(cls, timeout_s: float) -> Deadline:
        """Return a deadline ``timeout_s`` seconds from now."""
        return cls(time.monotonic() + timeout_s)

    @property
    def left_s(self) -> float:
        """The remaining seconds, never negative."""
        return max(0.0, self.at - time.monotonic())

    @property
    def passed(self) -> bool:
        """Whether the deadline has passed."""
        return time.monotonic() >= self.at


def throttled(action: Callable[[], None], *, interval_s: float) -> Callable[[], None]:
    """Return a function that calls ``action`` at most once per ``interval_s`` seconds, skipping the first interval."""
    called_at = time.monotonic()

    def call() -> None:
        nonlocal called_at
        if time.monotonic() - called_at >= interval_s:
            action()
            called_at = time.monotonic()

    return call


def reject_async(result: object) -> None:
    """Raise UsageError if a callback's result is that of an async function, whose body has not run."""
    if isinstance(result, Coroutine):
        result.close()  # or else Python warns that it was never awaited
    if isinstance(result, Awaitable | AsyncGenerator):
        raise UsageError(
            f"rmqkit cannot await the async function {getattr(result, '__name__', result)}",
            hint="pass `lambda: asyncio.run_coroutine_threadsafe(function(), loop).result(10)`, and call rmqkit with "
            "`await asyncio.to_thread(...)` (docs/service-fixtures.md)",
        )


def wait_until[T](
    probe: Callable[[], T | Pending],
    *,
    label: str,
    timeout_s: float,
    interval_s: float = 0.05,
    tolerate: tuple[type[BaseException], ...] = (),
    hint: str | Callable[[], str] = "",
    details: Callable[[], Sequence[str]] | None = None,
) -> T:
    """Call ``probe`` every ``interval_s`` seconds until its result is not :class:`Pending`, and return that result.

    An exception of a type in ``tolerate`` counts as :class:`Pending`. Raises :class:`~rmqkit.errors.WaitTimeoutError`
    after ``timeout_s`` seconds. ``hint`` and ``details`` may be functions; they are called only on a timeout.
    """
    started = time.monotonic()
    while True:
        try:
            value = probe()
        except tolerate as error:
            value = Pending(f"{type(error).__name__}: {error_summary(error)}")
        reject_async(value)
        if not isinstance(value, Pending):
            return value
        if time.monotonic() - started >= timeout_s:
            raise WaitTimeoutError(
                label,
                waited_s=time.monotonic() - started,
                last_seen=value.seen,
                hint=hint() if callable(hint) else hint,
                details=(*value.details, *(details() if details else ())),
            )
        time.sleep(interval_s)
        if time.monotonic() == started:
            raise UsageError(f"cannot wait until {label}: time.monotonic is frozen", hint="see docs/fixtures.md")


class ThreadGroup:
    """Runs ``work(number, stop)`` in one thread per number and keeps the first error for :meth:`check`."""

    def __init__(self, work: Callable[[int, threading.Event], None], numbers: range, *, name: str) -> None:
        self.stop = threading.Event()
        self.failure: BaseException | None = None
        """The first error of a thread."""
        self._work = work
        self._threads = [
            threading.Thread(target=self._run, args=(number,), name=f"{name}-{number}", daemon=True)
            for number in numbers
        ]

    def start(self) -> None:
        try:
            for thread in self._threads:
                thread.start()
        except BaseException:  # Ctrl-C, or too many threads
            self.stop.set()
            raise

    @property
    def running(self) -> list[str]:
        """The names of the threads that have not ended."""
        return [thread.name for thread in self._threads if thread.is_alive()]

    def check(self) -> None:
        """Raise the first error of a thread, if any. Cluster problems are recorded as outcomes instead."""
        if self.failure is not None:
            raise self.failure

    def wait_until(
        self, probe: Callable[[], bool | Pending], *, check: Callable[[], object] = bool, **options: Any
    ) -> None:
        """Wait as :func:`wait_until` does, but call ``check`` meanwhile, and raise a thread's error at once."""

        def checked_probe() -> bool | Pending:
            check()
            self.check()
            return probe()

        wait_until(checked_probe, **options)

    def join(self, timeout_s: float) -> None:
        """Stop all threads and wait for them. Raises RmqkitError with the names of those that do not end."""
        self.stop.set()
        deadline = Deadline.after(timeout_s)
        for thread in self._threads:
            if thread.ident is not None:
                thread.join(timeout=deadline.left_s)
        if self.running:
            raise RmqkitError(
                f"traffic did not end: {', '.join(self.running)} still running; those sends are not in the history",
                hint="this is a bug in rmqkit: a send is bounded by timeout_s for each NameServer and for the broker",
            )

    def _run(self, number: int) -> None:
        try:
            self._work(number, self.stop)
        except BaseException as error:  # noqa: BLE001 - raised by check()
            self.failure = self.failure or error
