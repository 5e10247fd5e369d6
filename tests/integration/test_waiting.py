"""A wait ends at its timeout with its label and last state, and only then collects details."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

import pytest

from rmqkit.errors import ConnectFailedError, UsageError, WaitTimeoutError
from rmqkit.waiting import Pending, wait_until


def in_turn(*answers: object) -> Callable[[], object]:
    """Return a probe that returns or raises ``answers`` in order, and repeats the last one."""
    left = list(answers)

    def probe() -> object:
        answer = left.pop(0) if len(left) > 1 else left[0]
        if isinstance(answer, BaseException):
            raise answer
        return answer

    return probe


def test_wait_until_returns_the_value_of_the_probe() -> None:
    probe = in_turn(Pending("no"), Pending("no"), "yes", "too late")
    assert wait_until(probe, label="x", timeout_s=5, interval_s=0.001) == "yes"


def test_a_timeout_names_label_duration_and_last_state() -> None:
    probe = in_turn(Pending("one peer"), Pending("two peers", ("n0 up", "n1 up")))
    with pytest.raises(WaitTimeoutError, match=r"^waited 0\.\d s for: three peers; last seen: two peers") as caught:
        wait_until(probe, label="three peers", timeout_s=0.05, interval_s=0.01)
    assert caught.value.label == "three peers"
    assert caught.value.last_seen == "two peers"
    assert caught.value.details == ("n0 up", "n1 up")
    assert caught.value.waited_s >= 0.03


def test_a_wait_ends_near_its_deadline() -> None:
    started = time.monotonic()
    with pytest.raises(WaitTimeoutError):
        wait_until(lambda: Pending("no"), label="x", timeout_s=0.2, interval_s=0.01)
    assert 0.15 < time.monotonic() - started < 2.0


def test_details_are_only_collected_after_a_timeout() -> None:
    asked: list[str] = []

    def details() -> Sequence[str]:
        asked.append("details")
        return ["the log's last line"]

    def hint() -> str:
        asked.append("hint")
        return "read it"

    wait_until(lambda: "there", label="x", timeout_s=1, details=details, hint=hint)
    assert asked == []
    with pytest.raises(WaitTimeoutError) as caught:
        wait_until(lambda: Pending("no", ("seen",)), label="x", timeout_s=0, details=details, hint=hint)
    assert sorted(asked) == ["details", "hint"]
    assert caught.value.details == ("seen", "the log's last line")
    assert caught.value.hint == "read it"


def test_a_tolerated_error_continues_the_wait() -> None:
    refused = ConnectFailedError("no door\nsecond line", address="127.0.0.1:1", request_sent=False)
    assert wait_until(
        in_turn(refused, "open"), label="x", timeout_s=5, interval_s=0.001, tolerate=(ConnectFailedError,)
    )
    with pytest.raises(WaitTimeoutError) as caught:
        wait_until(in_turn(refused), label="x", timeout_s=0, tolerate=(ConnectFailedError,))
    assert caught.value.last_seen == "ConnectFailedError: no door"


def test_any_other_error_ends_the_wait_at_once() -> None:
    probe = in_turn(Pending("no"), ZeroDivisionError("a bug"))
    with pytest.raises(ZeroDivisionError, match="a bug"):
        wait_until(probe, label="x", timeout_s=60, interval_s=0.001, tolerate=(ConnectFailedError,))


def test_a_wait_ends_if_the_clock_stands_still(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "monotonic", lambda: 7.0)
    with pytest.raises(UsageError, match="is frozen"):
        wait_until(in_turn(Pending("nothing"), "something"), label="something", timeout_s=1, interval_s=0)
