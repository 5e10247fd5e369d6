"""Tests of the commands that list, read and remove clusters of plain processes, with a fake Java."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from process_parts import fake_distribution, fake_java

from rmqkit.cli.output import EXIT_INTERRUPTED, EXIT_MACHINE, EXIT_OK, EXIT_USAGE
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.process import ProcessBackend, cluster_records, end_cluster
from rmqkit.cluster.ownership import started_from
from rmqkit.cluster.ports import reserve_block
from rmqkit.cluster.spec.spec import ClusterSpec


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProcessBackend]:
    """A machine with one cluster of `rmqkit up`, and no Docker engine."""
    cache = Cache(tmp_path / "cache")
    java = fake_java(tmp_path / "jdk")
    fake_distribution(cache)
    monkeypatch.setenv("RMQKIT_CACHE", str(cache.root))
    monkeypatch.setenv("RMQKIT_JAVA", str(java.home))
    processes = ProcessBackend(cache=cache, javas=[java])
    with reserve_block(40) as block:
        spec = ClusterSpec.local(base_port=block.base, version="4.9.8")
        with processes.launch(spec, cluster_name="rmqkit-1-abc", keep=True):
            pass
        yield processes
    for folder, _ in cluster_records(cache):
        end_cluster(folder)


RunRmqkit = Callable[..., tuple[int, str, str]]


def test_clusters_of_processes_are_listed_without_docker(machine: ProcessBackend, run_rmqkit: RunRmqkit) -> None:
    code, out, _ = run_rmqkit("status", "--list")
    assert (code, out) == (EXIT_OK, f"rmqkit-1-abc  4.9.8  {started_from()}\n")


def test_logs_are_shown_by_service(machine: ProcessBackend, run_rmqkit: RunRmqkit) -> None:
    from rmqkit.waiting import Pending, wait_until

    wait_until(lambda: machine.logs("rmqkit-1-abc/n1") or Pending("silent"), label="n1 spoke", timeout_s=20)
    code, out, _ = run_rmqkit("logs", "n1")
    assert code == EXIT_OK
    assert "org.apache.rocketmq.broker.BrokerStartup" in out
    code, _, err = run_rmqkit("logs", "n7")
    assert code == EXIT_USAGE
    assert "n0, n1, n2, namesrv0" in err


@pytest.mark.parametrize("argv", [["rmqkit-1-abc"], [], ["--all"]])
def test_down_removes_a_cluster_by_name_or_all_of_them(
    machine: ProcessBackend, run_rmqkit: RunRmqkit, argv: list[str]
) -> None:
    code, out, _ = run_rmqkit("down", *argv)
    assert (code, out) == (EXIT_OK, "removed rmqkit-1-abc\n")
    assert list(cluster_records(machine.cache)) == []


def test_a_cluster_started_in_another_folder_must_be_named(
    machine: ProcessBackend, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    where = started_from()
    monkeypatch.chdir(tmp_path)
    for argv in (["kill-leader"], ["load", "run"], ["status"], ["logs"], ["down"]):
        code, _, err = run_rmqkit(*argv)
        assert code == EXIT_USAGE
        assert "none of the running clusters was started by you from this folder" in err
        assert f"rmqkit-1-abc  4.9.8  {where}" in err
    assert run_rmqkit("down", "rmqkit-1-abc")[0] == EXIT_OK


def test_a_kept_cluster_is_preferred_to_clusters_of_running_tests(
    machine: ProcessBackend, run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch
) -> None:
    with reserve_block(40) as block:
        spec = ClusterSpec.local(base_port=block.base, version="4.9.8")
        with machine.launch(spec, cluster_name="rmqkit-2-test"):
            code, out, _ = run_rmqkit("down")
            assert (code, out) == (EXIT_OK, "removed rmqkit-1-abc\n")
            assert [record.name for _, record in cluster_records(machine.cache)] == ["rmqkit-2-test"]


@pytest.mark.parametrize(
    ("argv", "answer", "expected", "left"),
    [
        (["down"], "n", EXIT_INTERRUPTED, 1),
        (["down"], "", EXIT_OK, 0),
        (["down", "--yes"], None, EXIT_OK, 0),
        (["down", "rmqkit-1-abc"], None, EXIT_OK, 0),
        (["down", "--all"], "", EXIT_INTERRUPTED, 1),
        (["down", "--all"], "y", EXIT_OK, 0),
        (["kill-leader"], "n", EXIT_INTERRUPTED, 1),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else None,
)
def test_destructive_commands_ask_before_they_use_an_unnamed_cluster(
    machine: ProcessBackend,
    run_rmqkit: RunRmqkit,
    monkeypatch: pytest.MonkeyPatch,
    argv: list[str],
    answer: str | None,
    expected: int,
    left: int,
) -> None:
    terminal = io.StringIO("" if answer is None else f"{answer}\n")
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr(sys, "stdin", terminal)
    code, out, err = run_rmqkit(*argv)
    assert code == expected
    assert terminal.read() == "", "the question was not asked"
    assert "rmqkit-1-abc" in out + err
    assert len(list(cluster_records(machine.cache))) == left


def test_a_machine_without_docker_gets_no_hint_to_start_it(
    tmp_path: Path, run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Uses a machine that has never run a cluster."""
    monkeypatch.setenv("RMQKIT_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("DOCKER_HOST", "unix:///nowhere.sock")
    monkeypatch.setenv("PATH", "/nowhere")
    for argv in (["status"], ["logs"], ["kill-leader"]):
        code, _, err = run_rmqkit(*argv)
        assert code == EXIT_USAGE
        assert "no rmqkit cluster is running" in err
        assert "start one with `rmqkit up`" in err
    assert run_rmqkit("down")[:2] == (EXIT_OK, "nothing to remove: no rmqkit cluster was found\n")
    assert run_rmqkit("down", "--stale")[0] == EXIT_OK
    monkeypatch.setenv("RMQKIT_BACKEND", "docker")
    assert run_rmqkit("status")[0] == EXIT_MACHINE


def test_down_needs_no_java(machine: ProcessBackend, run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RMQKIT_JAVA", "/nowhere")
    assert run_rmqkit("down", "rmqkit-1-abc")[0] == EXIT_OK


def test_down_reports_a_dead_engine_if_docker_was_chosen(
    tmp_path: Path, run_rmqkit: RunRmqkit, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Even on a machine that has run plain processes."""
    Cache(tmp_path).clusters.mkdir(parents=True)
    monkeypatch.setenv("RMQKIT_CACHE", str(tmp_path))
    monkeypatch.setenv("DOCKER_HOST", "unix:///nowhere.sock")
    assert run_rmqkit("down", "--all")[0] == EXIT_OK
    monkeypatch.setenv("RMQKIT_BACKEND", "docker")
    assert run_rmqkit("down", "--all")[0] == EXIT_MACHINE


def test_a_running_cluster_is_not_stale(machine: ProcessBackend, run_rmqkit: RunRmqkit) -> None:
    code, out, _ = run_rmqkit("down", "--stale")
    assert (code, out) == (EXIT_OK, "removed the leftovers of 0 clusters\n")
    code, _, err = run_rmqkit("down", "other")
    assert code == EXIT_USAGE
    assert "clusters: rmqkit-1-abc" in err
