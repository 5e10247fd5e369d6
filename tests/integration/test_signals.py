"""SIGTERM and SIGHUP trigger the same clean-up as Ctrl-C, and a second signal is deferred until it is done."""

from __future__ import annotations

import signal
import threading
from contextlib import ExitStack
from itertools import permutations

import pytest

from rmqkit.system.signals import INTERRUPTS, Terminated, signals_deferred, sigterm_as_exception

pytestmark = pytest.mark.usefixtures("unhandled_signals_fail")

SIGNALS = pytest.mark.parametrize(
    ("number", "error"), [(signal.SIGTERM, Terminated), (signal.SIGHUP, Terminated), (signal.SIGINT, KeyboardInterrupt)]
)


@SIGNALS
def test_a_signal_runs_all_finally_blocks(number: signal.Signals, error: type[BaseException]) -> None:
    steps = []

    def interrupted() -> None:
        with sigterm_as_exception():
            try:
                signal.raise_signal(number)
            finally:
                steps.append("cleaned up")

    with pytest.raises(KeyboardInterrupt) as caught:
        interrupted()
    assert (caught.type, steps) == (error, ["cleaned up"])


@SIGNALS
def test_a_signal_during_cleanup_waits_until_it_is_done(number: signal.Signals, error: type[BaseException]) -> None:
    steps = []

    def interrupted() -> None:
        with sigterm_as_exception():
            with signals_deferred():
                signal.raise_signal(number)
                signal.raise_signal(number)
                steps.append("cleaned up")
            steps.append("not reached")

    with pytest.raises(KeyboardInterrupt) as caught:
        interrupted()
    assert (caught.type, steps) == (error, ["cleaned up"])


@pytest.mark.parametrize(("first", "second"), list(permutations(INTERRUPTS, 2)))
@pytest.mark.parametrize("together", [True, False])
def test_only_a_later_signal_interrupts_an_unprotected_clean_up(
    monkeypatch: pytest.MonkeyPatch, first: signal.Signals, second: signal.Signals, *, together: bool
) -> None:
    monkeypatch.setattr("rmqkit.system.signals._TOGETHER_S", 60 if together else 0)
    steps = []

    def interrupted() -> None:
        with sigterm_as_exception():
            try:
                signal.raise_signal(first)
            finally:
                signal.raise_signal(second)
                steps.append("cleaned up")

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert bool(steps) == together


def test_a_closed_terminal_interrupts_only_once() -> None:
    with sigterm_as_exception():
        with pytest.raises(Terminated):
            signal.raise_signal(signal.SIGHUP)
        assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    assert signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN


def test_a_closed_terminal_stays_ignored_until_the_outermost_block_ends() -> None:
    with sigterm_as_exception():
        with pytest.raises(Terminated), sigterm_as_exception():
            signal.raise_signal(signal.SIGHUP)
        assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    assert signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_is_handled_until_the_last_of_two_overlapping_blocks_ends(number: signal.Signals) -> None:
    """The cluster of a class fixture may start and end before that of the session."""
    before = signal.getsignal(number)
    with ExitStack() as first, ExitStack() as second:
        first.enter_context(sigterm_as_exception())
        second.enter_context(sigterm_as_exception())
        first.close()
        with pytest.raises(Terminated):
            signal.raise_signal(number)
    assert signal.getsignal(number) is before


def test_signal_handling_does_nothing_outside_the_main_thread() -> None:
    """Python sets handlers in the main thread only; a cluster may be started in another."""
    reached: list[bool] = []

    def work() -> None:
        with sigterm_as_exception(), signals_deferred():
            reached.append(True)

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    assert reached == [True]
