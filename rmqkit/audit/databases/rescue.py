"""A process that brings the rows back if rmqkit is killed."""

from __future__ import annotations

import pickle
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from subprocess import DEVNULL, PIPE, Popen
from typing import Final

from rmqkit.audit.state import State
from rmqkit.system.platforms import detached

# The calls are pickled twice, so that nothing is imported unless it is needed.
_CALL_LAST: Final = """
import pickle, sys
sys.path[:] = sys.argv[1:]
argument = pickle.load(sys.stdin.buffer)
try:
    while True:
        call = pickle.load(sys.stdin.buffer)
except (EOFError, pickle.UnpicklingError):
    pickle.loads(call)(pickle.loads(argument))
"""


@contextmanager
def rescuer(home: State) -> Iterator[Callable[[Callable[[State], None]], None]]:
    """Yield a function that sets what to call with ``home`` if this process dies in the block.

    Passwords pass only through a pipe.
    """
    argv = [sys.executable, "-I", "-c", _CALL_LAST, *sys.path]
    process = Popen(argv, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, **detached())

    def send(value: object) -> None:
        assert process.stdin is not None
        with suppress(OSError):  # the audit can go on without it
            pickle.dump(pickle.dumps(value), process.stdin)
            process.stdin.flush()

    try:
        send(home)
        yield send
    finally:
        process.kill()
        process.communicate()
