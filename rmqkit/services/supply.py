"""New clusters for the attempts of a run. The next one starts while the tests still use the present one."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager

from rmqkit.cluster.cluster import Cluster
from rmqkit.system.signals import signals_deferred


class ClusterSupply:
    """Hands out clusters from ``start``. None is used twice, so no attempt sees what another has left."""

    def __init__(self, start: Callable[[], AbstractContextManager[Cluster]]) -> None:
        self._start = start
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="rmqkit-next-cluster")
        self._next: Future[Cluster] | None = None
        self._removal = ExitStack()

    def prepare(self) -> None:
        """Start the next cluster in the background, unless there is one already."""
        if self._next is None:
            self._next = self._thread.submit(self._removal.enter_context, self._start())

    @contextmanager
    def take(self) -> Iterator[Cluster]:
        """Yield the prepared cluster, or else a new one, and remove it afterwards. Raises the errors of its start."""
        prepared = self._next
        self._next = None
        if prepared is None:
            with self._start() as cluster:
                yield cluster
            return
        cluster = prepared.result()
        with self._removal.pop_all():
            yield cluster

    def close(self) -> None:
        """Remove a cluster that was not taken. If it is still starting, wait for that first."""
        with signals_deferred():
            self._thread.shutdown()
            self._removal.close()
