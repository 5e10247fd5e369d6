"""Keeps unit tests fast: they start no process or thread, open no connection, and wait for no timeout."""

from __future__ import annotations

import functools
import pkgutil
import threading
from collections.abc import Callable, Iterator

import pytest
from isolation import docker_folder, frozen_heap, no_catching_up, no_engine  # noqa: F401 - pytest finds them here

FORBIDDEN = (
    "os.fork",
    "os.posix_spawn",
    "os.system",
    "socket.socket.connect",
    "socket.socket.connect_ex",
    "subprocess.Popen.__init__",
    "threading.Thread.start",
    "time.sleep",
)
original = functools.cache(pkgutil.resolve_name)


@pytest.fixture(autouse=True)
def no_process_and_no_waiting(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Fail a test for the calls that it makes. Other threads belong to the cluster of an earlier test."""
    refusals = []
    own_thread = threading.current_thread()

    def forbid(name: str, applies: Callable[..., object] = lambda *_, **__: True) -> None:
        real = original(name)

        def guarded(*args: object, **kwargs: object) -> object:
            if threading.current_thread() is own_thread and applies(*args, **kwargs):
                refusals.append(f"a unit test must not call {name}; move it to tests/integration")
                pytest.fail(refusals[-1])
            return real(*args, **kwargs)

        monkeypatch.setattr(name, guarded)

    for name in FORBIDDEN:
        forbid(name)
    forbid("threading.Condition.wait", lambda _, timeout=None: timeout)  # events, queues and futures all wait here
    yield
    assert not refusals  # even if the code under test caught the failure
