"""A real ``Cluster`` of a scripted group, with an engine that only records the order of its calls."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, cast

from scripted_group import NAMESRV, ScriptedGroup

from rmqkit.cluster.backends.backend import Backend, ProcessState
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.sidecar import CHANGED_PREFIX, SidecarTask
from rmqkit.errors import EngineError
from rmqkit.spec.spec import ClusterSpec


class FakeEngine(Backend):
    """``calls`` lists all calls in order. A call in ``failing_calls`` is recorded and then raises an error."""

    name = "fake"

    def __init__(self) -> None:
        super().__init__()
        self.calls: list[str] = []
        self.failing_calls: set[str] = set()
        self.down: set[str] = set()
        self.frozen: set[str] = set()
        self.changed: set[str] = set()

    def kill(self, container: str, *, signal: str = "SIGKILL") -> None:
        self._act("kill" if signal == "SIGKILL" else "term", container)
        self.down.add(container)
        self.frozen.discard(container)

    def stop(self, container: str, *, timeout_s: int) -> None:
        del timeout_s
        self.kill(container, signal="SIGTERM")

    def start(self, container: str) -> None:
        self._act("start", container)
        self.down.discard(container)

    def pause(self, container: str) -> None:
        self._act("pause", container)
        self.frozen.add(container)

    def unpause(self, container: str) -> None:
        self._act("unpause", container)
        self.frozen.discard(container)

    def stop_disks(self, containers: Sequence[str], *, flush_config: bool) -> None:
        self._act("flush config and stop disk of" if flush_config else "stop disk of", ",".join(containers))

    def build_info(self, version: str, *, image: str | None = None, cluster_name: str = "") -> Any:
        return None

    def store_volume(self, container: str) -> str:
        return container

    def start_sidecar(self, task: SidecarTask, script: str, *, beside: str, network: str) -> str:
        return f"sidecar: {task.purpose}"

    def remove_sidecar(self, container: str) -> None:
        self.down.remove(container)
        self.changed.discard(container)

    def state(self, container: str) -> ProcessState:
        running = container not in self.down
        return ProcessState(running, container in self.frozen, 0, False, "", {})

    def logs(self, container: str, *, tail: int | None = 40) -> list[str]:
        """Record the call, and return the output of a sidecar that has applied its fault."""
        del tail
        if container.startswith("sidecar") and container not in self.changed:
            self.changed.add(container)
            self._act("run", container)
        return [f"{CHANGED_PREFIX}0"]

    def _act(self, verb: str, container: str) -> None:
        self.calls.append(f"{verb} {container}")
        if self.calls[-1] in self.failing_calls:
            raise EngineError(f"the engine refused: {self.calls[-1]}")


def fake_cluster(
    group: ScriptedGroup | None = None, *, engine: FakeEngine | None = None, nameservers: int = 1
) -> Cluster:
    """Return a cluster of three peers led by n0. Containers are named after their services."""
    group = group or ScriptedGroup()
    services = [*(peer.service for peer in group.peer_set.peers), *(f"namesrv{i}" for i in range(nameservers)), "net"]
    return Cluster(
        peer_set=group.peer_set,
        nameservers=(NAMESRV,),
        pool=cast("Any", group.pool),
        spec=ClusterSpec.local(base_port=20000, name="t", nameservers=nameservers, store="limited:1g", own_clocks=True),
        backend=engine or FakeEngine(),
        name="t",
        process_ids={service: service for service in services},
        timeout_s=2.0,
    )
