"""Errors share one base class, build their text from data, and indicate the cause by their class."""

from __future__ import annotations

import inspect

import pytest

from rmqkit import errors
from rmqkit.errors import (
    ClusterError,
    MachineError,
    RemoteError,
    RmqkitError,
    TransportError,
    UsageError,
    WaitTimeoutError,
)

ALL = [kind for _, kind in inspect.getmembers(errors, inspect.isclass) if kind.__module__ == errors.__name__]


@pytest.mark.parametrize("kind", ALL, ids=lambda kind: kind.__name__)
def test_every_error_has_the_same_base_class(kind: type) -> None:
    assert issubclass(kind, RmqkitError)


@pytest.mark.parametrize("kind", ALL, ids=lambda kind: kind.__name__)
def test_every_error_has_at_most_one_exit_code(kind: type) -> None:
    """These classes determine the exit code, so an error in two of them would have two codes."""
    parties = (UsageError, MachineError, TransportError, RemoteError, ClusterError)
    assert sum(issubclass(kind, party) for party in parties) <= 1


def test_the_text_has_the_error_the_details_and_the_hint() -> None:
    error = RmqkitError("n1 ended", details=["line one", "line two"], hint="read the log")
    assert str(error) == "n1 ended\n  line one\n  line two\nWhat to do: read the log"


def test_control_characters_in_a_servers_text_are_escaped() -> None:
    """pytest prints errors without escaping them."""
    error = RmqkitError("n1 refused: \x1b[2J\u009b1m\r", details=["\tat Broker.java\x07"])
    assert str(error) == "n1 refused: \\u001b[2J\\u009b1m\\u000d\n  \tat Broker.java\\u0007"


def test_a_timeout_says_what_was_awaited_and_last_seen() -> None:
    error = WaitTimeoutError("a leader", waited_s=3.25, last_seen="n0 says none", hint="wait longer")
    assert str(error) == "waited 3.2 s for: a leader; last seen: n0 says none\nWhat to do: wait longer"


def test_errors_contain_no_passwords() -> None:
    text = "https://me:pw@a/x https://token@b ssh://root@c -Dkey.storePassword=pw -Dsize=1"
    error = errors.UsageError(text, details=[text], hint=text)
    clean = "https://a/x https://b ssh://root@c -Dkey.storePassword=*** -Dsize=1"
    assert (error.what, error.hint, *error.details, *error.args) == (clean,) * 4
