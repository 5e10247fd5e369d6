"""Keeps unit tests fast: they start no process or thread, open no connection, and wait for no timeout."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import NoReturn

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


@pytest.fixture(autouse=True)
def no_process_and_no_waiting(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Fail a test for the calls that it makes, however long they would take."""
    refusals = []
    real_wait = threading.Condition.wait

    def refuse(call: str) -> NoReturn:
        refusals.append(f"a unit test must not call {call}; move it to tests/integration")
        pytest.fail(refusals[-1])

    def wait(condition: threading.Condition, timeout: float | None = None) -> bool:
        """Events, queues and futures all wait here."""
        if timeout:
            refuse("wait() with a timeout")
        return real_wait(condition, timeout)

    for name in FORBIDDEN:
        monkeypatch.setattr(name, lambda *_, name=name, **__: refuse(name))
    monkeypatch.setattr(threading.Condition, "wait", wait)
    yield
    assert not refusals  # even if the code under test caught the failure
