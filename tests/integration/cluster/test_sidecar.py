"""Sidecars that are interrupted, hang or fail. tests/cluster has their faults on real brokers."""

from __future__ import annotations

import signal
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast

import pytest

from rmqkit.cluster.backends.backend import ProcessState
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ownership import OWNER_LABELS
from rmqkit.cluster.sidecar import (
    CHANGED_PREFIX,
    EXIT_NOT_REVERTED,
    Sidecar,
    SidecarTask,
    revert_orphaned,
    sidecar_unsupported_reason,
)
from rmqkit.errors import EngineError, FaultError

TASK = SidecarTask(purpose="t", do="do", undo="undo", verify_undo="gone")


class FakeEngine(DockerBackend):
    """A fake engine. Containers in ``hanging`` ignore stop requests, and ``codes`` holds the exit codes.

    Ctrl-C arrives during the call named by ``interrupted``, after it has taken effect but before it returns an id.
    """

    def __init__(self, *, interrupted: str = "") -> None:
        self.interrupted = interrupted
        self.failing_call = ""
        self.existing: list[str] = []
        self.calls: list[str] = []
        self.exited: set[str] = set()
        self.hanging: set[str] = set()
        self.codes: dict[str, int] = {}
        self.change_exit_code = 0
        self.output = ""
        super().__init__(cast("Any", SimpleNamespace(api=self)))

    # ---- the engine's API

    def _act(self, act: str) -> None:
        self.calls.append(act)
        if act == self.failing_call:
            raise EngineError(f"refused: {act}")
        self._interrupt(act)

    def _interrupt(self, act: str) -> None:
        if act.split(maxsplit=1)[0] == self.interrupted:
            self.interrupted = ""
            signal.raise_signal(signal.SIGINT)

    def create_host_config(self, **_: Any) -> dict[str, Any]:
        return {}

    def create_container(self, _image: str, **_: Any) -> dict[str, str]:
        made = f"c{sum(act.startswith('create') for act in self.calls) + 1}"
        self.existing.append(made)
        self._act(f"create {made}")
        return {"Id": made}

    def start(self, container: str) -> None:
        self._act(f"start {container}")
        if container in self.codes:
            self.exited.add(container)

    def remove_container(self, container: str, **_: Any) -> None:
        self._act(f"remove {container}")
        self.existing.remove(container)

    def inspect_container(self, _container: str) -> dict[str, Any]:
        return {"Image": "image", "Config": {"Labels": dict.fromkeys(OWNER_LABELS, "x")}}

    # ---- the backend's methods

    def state(self, container: str) -> ProcessState:
        running = container not in self.exited
        return ProcessState(running, False, self.codes.get(container, 0), False, "", {})

    def kill(self, container: str, *, signal: str) -> None:
        self._act(f"{signal} {container}")
        if container not in self.hanging:
            self.exited.add(container)

    def logs(self, container: str, *, tail: int | None = 40) -> list[str]:
        del tail
        self._interrupt("log")
        return [self.output, f"said by {container}", f"{CHANGED_PREFIX}{self.change_exit_code}"]


def cluster_with(engine: FakeEngine) -> Cluster:
    cluster = SimpleNamespace(
        backend=engine,
        name="t",
        network_mode="none",
        peers=("n0",),
        process_id_of=lambda _peer: "broker",
        require=lambda *_, **__: engine,
        spec=SimpleNamespace(image_ref="image"),
    )
    return cast("Cluster", cluster)


@pytest.mark.parametrize("act", ["create", "start", "log"])
def test_a_ctrl_c_while_a_sidecar_starts_reverts_the_change_and_leaves_no_container(act: str) -> None:
    engine = FakeEngine(interrupted=act)
    with pytest.raises(KeyboardInterrupt):
        Sidecar.start(cluster_with(engine), TASK, auto_revert_s=30)
    assert engine.calls[-2:] == ["SIGTERM c1", "remove c1"]
    assert engine.existing == []


def test_a_sidecar_whose_command_fails_is_removed_and_its_output_is_shown() -> None:
    engine = FakeEngine()
    engine.change_exit_code = 7
    with pytest.raises(FaultError, match="t: the sidecar's command failed") as caught:
        Sidecar.start(cluster_with(engine), TASK, auto_revert_s=30)
    assert caught.value.details == ("", "said by c1", f"{CHANGED_PREFIX}7")
    assert engine.existing == []


@pytest.mark.parametrize(("output", "taken"), [("effects: 12", 12), ("effects: 0", 0), ("effects: ", None)])
def test_a_sidecar_reports_its_packet_count_or_none(output: str, taken: int | None) -> None:
    engine = FakeEngine()
    engine.output = output
    sidecar = Sidecar.start(cluster_with(engine), replace(TASK, count_effects="count"), auto_revert_s=30)
    assert sidecar.stop() == taken


def test_a_sidecar_that_hangs_is_removed_only_after_another_reverted_the_change() -> None:
    engine = FakeEngine()
    sidecar = Sidecar.start(cluster_with(engine), TASK, auto_revert_s=30)
    engine.hanging.add("c1")
    engine.codes["c2"] = 0
    sidecar.stop(timeout_s=0.1)
    assert engine.calls[-4:] == ["create c2", "start c2", "remove c2", "remove c1"]


def test_a_sidecar_that_hangs_stays_if_no_other_could_revert_the_change() -> None:
    for refuses, code in (("start c2", 0), ("", EXIT_NOT_REVERTED)):
        engine = FakeEngine()
        sidecar = Sidecar.start(cluster_with(engine), TASK, auto_revert_s=30)
        engine.hanging.add("c1")
        engine.failing_call, engine.codes["c2"] = refuses, code
        with pytest.raises(FaultError, match="could not be reverted"):
            sidecar.stop(timeout_s=0.1)
        assert engine.existing == ["c1"], "nothing would revert the change at the deadline"


def test_two_processes_that_attach_at_the_same_time_revert_an_orphaned_change_once() -> None:
    class WithOrphan(FakeEngine):
        def orphaned_sidecars(self, cluster_name: str) -> dict[str, str]:
            del cluster_name
            found = dict.fromkeys(self.existing, "cut n0")
            time.sleep(0.1)
            return found

        def state(self, container: str) -> ProcessState:
            if container not in self.existing:
                raise EngineError(f"no such container: {container}")
            return super().state(container)

    engine = WithOrphan()
    engine.existing = ["c1"]
    with ThreadPoolExecutor(2) as workers:
        reverted = workers.map(revert_orphaned, [cluster_with(engine)] * 2)
    assert sorted(reverted) == [[], ["cut n0"]]


def test_supported_features_are_only_tested_once() -> None:
    engine = FakeEngine()
    engine.codes = {"c1": 1, "c2": 0, "c3": 0}
    cluster = cluster_with(engine)
    assert "said by c1" in sidecar_unsupported_reason(cluster, TASK, "true", to="shape")
    assert [sidecar_unsupported_reason(cluster, TASK, "true", to="shape") for _ in range(3)] == [""] * 3
    assert engine.calls[-1] == "remove c2"
    assert sidecar_unsupported_reason(cluster, TASK, "true", to="limit") == ""
    assert engine.calls[-1] == "remove c3"


def test_a_sidecar_that_ended_without_undoing_its_change_is_removed() -> None:
    engine = FakeEngine()
    sidecar = Sidecar.start(cluster_with(engine), TASK, auto_revert_s=30)
    engine.exited.add("c1")
    engine.codes.update({"c1": EXIT_NOT_REVERTED, "c2": EXIT_NOT_REVERTED})
    with pytest.raises(FaultError, match="could not be reverted"):
        sidecar.stop(timeout_s=0.1)
    assert engine.existing == []


@pytest.mark.parametrize("pod_died", [True, False])
def test_a_killed_sidecar_is_only_replaced_if_its_network_still_exists(pod_died: bool) -> None:
    engine = FakeEngine()
    cluster: Any = cluster_with(engine)
    cluster.network_mode = "container:net"
    sidecar = Sidecar.start(cluster, replace(TASK, network=True), auto_revert_s=30)
    engine.exited = {"c1", "net"} if pod_died else {"c1"}
    engine.codes = {"c1": 137, "c2": 0}
    engine.failing_call = "start c2" if pod_died else ""  # an exited container's network cannot be joined
    assert sidecar.stop(timeout_s=0.1) is None
    assert ("create c2" in engine.calls) is not pod_died
    assert engine.existing == []
