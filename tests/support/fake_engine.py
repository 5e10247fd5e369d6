"""A real ``Cluster`` of a scripted group, with an engine that only records the order of its calls."""

from __future__ import annotations

from collections.abc import Sequence
from typing import IO, Any, cast, override

from scripted_group import NAMESRV, ScriptedGroup

from rmqkit.cluster.backends.backend import ComposeProjects, Containers, Launcher, ProcessState, SidecarSpec
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.sidecar import CHANGED_PREFIX
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import EngineError


def _not_faked(*_arguments: object, **_options: object) -> Any:
    raise NotImplementedError


class FakeEngine(Launcher, Containers, ComposeProjects):
    """``calls`` lists all calls in order. A call in ``failing_calls`` is recorded and then raises an error."""

    name = "fake"
    runs = "nowhere"
    build = launch = find = remove_cluster = _not_faked
    project_containers = start_proxy = run_beside = _not_faked

    def __init__(self) -> None:
        super().__init__()
        self.sidecar_scripts: list[str] = []
        self.calls: list[str] = []
        self.failing_calls: set[str] = set()
        self.down: set[str] = set()
        self.frozen: set[str] = set()
        self.changed: set[str] = set()

    @override
    def kill(self, process_id: str, *, signal: str = "SIGKILL") -> None:
        self._act("kill" if signal == "SIGKILL" else "term", process_id)
        self.down.add(process_id)
        self.frozen.discard(process_id)

    @override
    def start(self, process_id: str) -> None:
        self._act("start", process_id)
        self.down.discard(process_id)

    @override
    def pause(self, process_id: str) -> None:
        self._act("pause", process_id)
        self.frozen.add(process_id)

    @override
    def unpause(self, process_id: str) -> None:
        self._act("unpause", process_id)
        self.frozen.discard(process_id)

    @override
    def stop_disks(self, process_ids: Sequence[str], *, flush_config: bool) -> None:
        self._act("flush config and stop disk of" if flush_config else "stop disk of", ",".join(process_ids))

    @override
    def build_info(self, version: str, *, image: str | None = None, cluster_name: str = "") -> Any:
        return None

    @override
    def store_volume(self, process_id: str) -> str:
        return process_id

    @override
    def start_sidecar(self, task: SidecarSpec, script: str, *, beside: str, network: str) -> str:
        self.sidecar_scripts.append(script)
        return f"sidecar: {task.purpose}"

    @override
    def remove_sidecar(self, process_id: str) -> None:
        self.down.remove(process_id)
        self.changed.discard(process_id)

    @override
    def state(self, process_id: str) -> ProcessState:
        running = process_id not in self.down
        return ProcessState(running, process_id in self.frozen, 0, False, "", {})

    @override
    def logs(self, process_id: str, *, tail: int | None = 40) -> list[str]:
        """Record the call, and return the output of a sidecar that has applied its fault."""
        if process_id.startswith("sidecar") and process_id not in self.changed:
            self.changed.add(process_id)
            self._act("run", process_id)
        return [f"{CHANGED_PREFIX}0"]

    @override
    def describe(self, version: str) -> str:
        return f"RocketMQ {version}"

    @override
    def open_addresses(self, cluster_name: str) -> set[str]:
        return set()

    @override
    def owned_clusters(self) -> list[Any]:
        return []

    @override
    def remove_stale(self, *, kept: bool = False) -> list[str]:
        return []

    @override
    def orphaned_sidecars(self, cluster_name: str) -> dict[str, str]:
        return {}

    @override
    def network_is_up(self, cluster_name: str, network: str) -> bool:
        return True

    @override
    def pack_store(self, process_id: str, script: str, *, output: IO[bytes]) -> list[str]:
        return ["there is no store"]

    @override
    def is_built(self, version: str) -> bool:
        return True

    def _act(self, verb: str, process_id: str) -> None:
        self.calls.append(f"{verb} {process_id}")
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
