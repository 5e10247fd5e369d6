"""Which resources count as leftovers, and which are left alone."""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from rmqkit.cluster.backends.docker import LABEL_LIFELINE, DockerBackend
from rmqkit.cluster.ownership import Owner, machine_id
from rmqkit.resources import TEMP_PREFIX, pid_namespace, start_time, temp_prefix

ELSEWHERE = Owner("1@1", "other-4026531836-12345678")


class EngineOfLabels(DockerBackend):
    """A fake engine with labelled containers, which records what is removed."""

    def __init__(self, *labels: Mapping[str, str], lifelines: Sequence[tuple[Owner, str]] = ()) -> None:
        self.client = self.api = self
        self._labels = labels
        self._lifelines = lifelines
        self.removed: list[str] = []

    def containers(self, *, filters: dict[str, list[str]], **_: object) -> list[dict[str, object]]:
        if filters["label"] != [LABEL_LIFELINE]:
            return self.networks()
        return [
            {"Id": "lifeline", "Labels": {LABEL_LIFELINE: owner.creator}, "State": state}
            for owner, state in self._lifelines
        ]

    def remove_sidecar(self, process_id: str) -> None:
        self.removed.append(process_id)

    def networks(self, **_: object) -> list[dict[str, object]]:
        return [{"Labels": dict(labels)} for labels in self._labels]

    def volumes(self, **_: object) -> dict[str, object]:
        return {"Volumes": None}

    def remove_cluster(self, cluster_name: str, **_: object) -> None:
        self.removed.append(cluster_name)


def a_dead_process() -> Owner:
    """A local process that has exited."""
    child = subprocess.Popen(["sleep", "60"])
    known = Owner(f"{child.pid}@{start_time(child.pid)}", machine_id())
    assert known.alive
    child.kill()
    child.wait()
    return known


def test_a_reused_pid_is_not_the_owner() -> None:
    number = Owner.current().pid.partition("@")[0]
    assert not Owner(f"{number}@1", machine_id()).alive


def test_a_zombie_counts_as_dead() -> None:
    """A killed process holds no resources, even if its parent has not reaped it yet."""
    child = subprocess.Popen(["sleep", "60"])
    started = start_time(child.pid)
    assert Owner(f"{child.pid}@{started}", machine_id()).alive
    child.kill()
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert not Owner(f"{child.pid}@{started}", machine_id()).alive
    child.wait()


def test_an_owner_on_another_machine_counts_as_alive() -> None:
    assert Owner("1@1", "other-4026531836-12345678").alive
    assert not Owner("1@1", "other-4026531836-12345678").before_reboot
    assert Owner("1@1", "").alive


@pytest.mark.parametrize("states", [[], ["created"], ["running"], ["removing"], ["exited", "running"], ["exited"]])
def test_an_owner_elsewhere_is_gone_only_if_its_lifelines_have_exited(states: list[str]) -> None:
    engine = EngineOfLabels(
        ELSEWHERE.labels("left", kept=False),
        ELSEWHERE.labels("kept", kept=True),
        Owner("2@2", ELSEWHERE.host).labels("neighbour", kept=False),
        lifelines=[(ELSEWHERE, state) for state in states],
    )
    engine.remove_stale()
    assert engine.removed == (["left", "lifeline"] if states == ["exited"] else [])


def test_a_local_owner_keeps_its_cluster_after_a_lost_connection() -> None:
    me = Owner.current()
    assert EngineOfLabels(me.labels("mine", kept=False), lifelines=[(me, "exited")]).remove_stale() == []


def test_only_leftovers_of_dead_owners_are_removed() -> None:
    me, dead = Owner.current(), a_dead_process()
    engine = EngineOfLabels(
        me.labels("mine", kept=False), dead.labels("left", kept=False), dead.labels("kept", kept=True)
    )
    assert engine.remove_stale() == ["left"]
    assert engine.removed == ["left"]


def test_only_temporary_folders_of_dead_owners_are_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    own_folder = Path(tempfile.mkdtemp(prefix=temp_prefix())).name
    dead = own_folder.replace(Owner.current().pid, a_dead_process().pid)
    in_another_container = dead.replace(f"@{pid_namespace()}-", "@1234-")
    stay = {own_folder, in_another_container, f"{TEMP_PREFIX}odd", "unrelated"}
    for name in {dead, *stay}:
        (tmp_path / name).mkdir(exist_ok=True)
        (tmp_path / name / "compose.yml").touch()
    EngineOfLabels().remove_stale()
    assert {path.name for path in tmp_path.iterdir()} == stay
