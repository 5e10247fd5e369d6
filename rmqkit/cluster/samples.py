"""Sample a cluster's status in the background."""

import json
import threading
import time
from collections import deque
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Self

from rmqkit.client.transport.connect import ClientSecurity
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.clock import unix_s
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.status import fetch_status


class Sampler:
    """Calls :meth:`sample` every ``interval_s`` seconds in a thread during a ``with`` block, and once at its end."""

    def __init__(self, security: ClientSecurity, *, interval_s: float, stop_timeout_s: float = 10.0) -> None:
        self._security = security
        self._interval_s = interval_s
        self._stop_timeout_s = stop_timeout_s
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._work, name=f"rmqkit-{type(self).__name__}", daemon=True)

    def sample(self, pool: ChannelPool) -> None:
        """Take one sample. The sampler has its own pool, so that a timeout affects no other client."""
        raise NotImplementedError

    def start(self) -> None:
        """Take the first sample, without waiting for it."""
        self._thread.start()

    def stop(self) -> None:
        """Take the last sample, and wait up to ``stop_timeout_s`` for it: frozen peers delay it."""
        self._stopping.set()
        self._thread.join(self._stop_timeout_s)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _work(self) -> None:
        with ChannelPool(security=self._security) as pool:
            self.sample(pool)
            while not self._stopping.wait(self._interval_s):
                self.sample(pool)
            self.sample(pool)


MAX_SAMPLES = 900
"""Enough for 15 minutes of samples, which take a few megabytes."""


class StatusSamples(Sampler):
    """Samples a cluster's status every second (a few ms each) and keeps the latest samples in memory.

    Each sample is a line of JSON with ``at_ns`` (on the monotonic clock, like the history), ``at`` in UTC, and the
    output of ``rmqkit status --json``, without the positions of the replicas, or ``error`` if the status could not be
    read. Samples are also appended to the file ``path``, if given. If that fails, ``problem`` says why.
    """

    def __init__(self, cluster: Cluster, path: Path | None = None, *, interval_s: float = 1.0) -> None:
        # The last sample is slow if peers are frozen. Wait for it only if it is written to a file.
        super().__init__(cluster.security, interval_s=interval_s, stop_timeout_s=0.5 if path is None else 10.0)
        self._cluster = cluster
        self._path = path
        self._samples: deque[tuple[int, str]] = deque(maxlen=MAX_SAMPLES)
        self._sampled = threading.Event()
        self.problem = ""

    def since(self, at_ns: int) -> list[str]:
        """Return the samples since ``at_ns`` (monotonic clock) and the preceding one, for the initial state."""
        self._sampled.wait(1.0)  # a test can fail before the first sample is complete
        samples = list(self._samples)
        older = sum(sample_ns < at_ns for sample_ns, _ in samples)
        return [line for _, line in samples[max(0, older - 1) :]]

    def sample(self, pool: ChannelPool) -> None:
        try:
            # Without positions: they cost a broker of 5.x 80 ms, because it counts all timers (TimerWheel.getAllNum).
            line = status_line(
                fetch_status(pool, self._cluster.peer_set, self._cluster.nameservers, metrics=False).as_dict()
            )
        except Exception as error:  # noqa: BLE001 - a failed sample must not end a run
            line = status_line({"error": f"{type(error).__name__}: {error}"})
        self._samples.append((time.monotonic_ns(), line))
        self._sampled.set()
        if self._path is not None:
            try:
                with self._path.open("a", encoding="utf-8") as file:
                    file.write(line)
            except OSError as error:
                self.problem = f"{self._path.name} could not be written: {error}"


def status_line(status: Mapping[str, object]) -> str:
    """Return a sample with the current time as a line of JSON."""
    at = {
        "at_ns": time.monotonic_ns(),
        "at": datetime.fromtimestamp(unix_s(), tz=UTC).isoformat(timespec="milliseconds"),
    }
    return json.dumps({**at, **status}) + "\n"
