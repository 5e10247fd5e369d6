"""A run saves its options, and prints a command that repeats it with all of them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, fields
from pathlib import Path
from typing import Any

import pytest
from fake_runs import FAILED, FakeRuns

from rmqkit.cli.output import EXIT_FAILED, EXIT_OK
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.options import declared_options, option_name
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.drills.artifacts.run_folder import load
from rmqkit.drills.runs.plan import RandomFaults, RunPlan
from rmqkit.drills.runs.start import run_plan
from rmqkit.history import load_history
from rmqkit.settings import Settings

RunRmqkit = Callable[..., tuple[int, str, str]]

EXAMPLES = {
    "version": "5.5.0",
    "backend": "process",
    "mode": "controller",
    "config": ("flushDiskType=SYNC_FLUSH", "maxMessageSize=65536"),
    "timing": "500ms",
    "group": "RaftNode00",
    "workload": "plain,plain",  # no other workload fits both this driver and --no-consume
    "faults": "pause,kill",
    "scope": "host,group",
    "driver": "native",
    "groups": 2,
    "nameservers": 3,
}
"""A value for each option that takes text. Flags and most numbers need none."""


def unusual(kind: type) -> tuple[Any, list[str]]:
    """Return an instance in which no field has its default, and the arguments that ask for it."""
    values, argv = {}, []
    for number, field in enumerate(fields(kind)):
        name, (hint, _) = option_name(field.name), declared_options(kind)[field.name]
        if hint in (bool, bool | None):
            values[field.name] = not field.default
            argv.append(name.replace("--", "--no-") if field.default else name)
            continue
        if "str" in str(hint) or field.name in EXAMPLES:
            value = EXAMPLES[field.name]
        else:
            value = (field.default or 20) + number + (1.25 if "float" in str(hint) else 1)
        assert value != field.default
        values[field.name] = value
        argv += [word for item in (value if isinstance(value, tuple) else [value]) for word in (name, str(item))]
    return kind(**values), argv


PLAN, PLAN_ARGV = unusual(RunPlan)
COMMANDS = {
    "drill": PLAN_ARGV,
    "chaos": [*unusual(RandomFaults)[1], *PLAN_ARGV],
}


def same_cluster(one: ClusterSpec, other: ClusterSpec) -> bool:
    """Return whether two clusters differ only in their names and ports."""
    return other == one.shifted(min(other.ports()) - min(one.ports())).replace(name=other.name)


def repeat_command(err: str) -> list[str]:
    """Return the arguments that a command printed for repeating it."""
    lines = re.findall(r"to repeat this run: rmqkit (.*)", err)
    return shlex.split(lines[-1])


@pytest.mark.parametrize("command", COMMANDS)
def test_every_option_is_saved_and_repeated(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, command: str
) -> None:
    fake.verdict_of = lambda _run: FAILED
    code, _, err = run_rmqkit(command, *COMMANDS[command], "--report", tmp_path / "first")
    assert code == EXIT_FAILED, err
    again = repeat_command(err)
    assert again == ["chaos", "--schedule", str(tmp_path / "first/schedule.json"), *PLAN_ARGV]
    assert run_rmqkit(*again)[0] == EXIT_FAILED
    first, second = fake.done
    assert (first.plan, first.spec.version, first.spec.mode) == (PLAN, PLAN.version, PLAN.mode)
    saved = load(tmp_path / "first").summary["options"]
    assert command != "chaos" or saved.items() >= asdict(unusual(RandomFaults)[0]).items()
    assert (second.plan, second.schedule) == (PLAN, first.schedule)
    assert same_cluster(first.spec, second.spec)
    assert {(settings.backend, settings.timeout_s) for settings in fake.settings} == {(PLAN.backend, PLAN.timeout_s)}


def test_python_runs_on_its_own_cluster_and_writes_a_history(fake: FakeRuns, tmp_path: Path) -> None:
    cluster = fake.start_cluster(settings=Settings(version="4.9.7"))
    run_plan(cluster=cluster, history_folder=tmp_path / "history")
    assert [spec.version for spec in fake.started] == ["4.9.7"]
    assert load_history(tmp_path / "history").send_count == 1


def test_only_the_arguments_of_rmqkit_are_saved(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["/srv/deploy.py", "--password", "secret"])
    assert load(run_plan(folder=tmp_path / "python").folder).command == ("deploy.py",)
    for command, options in COMMANDS.items():
        run_rmqkit(*(argv := [command, *options, "--report", str(tmp_path / command)]))
        assert load(tmp_path / command).command == ("rmqkit", *argv)


def test_options_from_the_environment_are_saved_and_repeated(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as environment:
        environment.setenv("RMQKIT_VERSION", "4.9.7")
        environment.setenv("RMQKIT_TIMEOUT", "77")
        err = run_rmqkit("chaos", "--report", tmp_path)[2]
    assert repeat_command(err)[-4:] == ["--version", "4.9.7", "--timeout", "77"]


def test_defaults_and_the_chosen_backend_are_saved(fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path) -> None:
    fake.auto_backend = "process"
    run_rmqkit("drill", "--report", tmp_path)
    saved = load(tmp_path).summary["options"]
    assert (saved["version"], saved["backend"], saved["timing"]) == (Settings().version, "process", "stock")


@pytest.mark.parametrize("command", COMMANDS)
def test_options_override_invalid_environment_variables(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    for name in ("BACKEND", "MODE", "TIMING", "TIMEOUT"):
        monkeypatch.setenv(f"RMQKIT_{name}", "podman")
    assert run_rmqkit(command, *COMMANDS[command], "--report", tmp_path)[0] == EXIT_OK


def test_a_run_on_a_running_cluster_is_repeated_there(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    @contextmanager
    def attach(*_arguments: object, **_options: object) -> Iterator[Cluster]:
        with fake.start_cluster(settings=Settings(version="4.9.7"), peers=5) as cluster:
            yield cluster

    monkeypatch.setattr("rmqkit.cli.drills.attach", attach)
    err = run_rmqkit("chaos", "--cluster", "mine", "--report", tmp_path)[2]
    assert repeat_command(err)[-2:] == ["--cluster", "mine"]
