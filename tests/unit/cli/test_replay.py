"""Replay and shrink read the runs that drill and chaos save, and every option survives the round trip."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, fields, replace
from pathlib import Path
from typing import Any

import pytest
from fake_runs import BUILD, FAILED, PASSED, FakeRuns, raising

import rmqkit
from rmqkit.artifacts.run_folder import load
from rmqkit.cli.output import EXIT_FAILED, EXIT_MACHINE, EXIT_OK, EXIT_USAGE
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import ImageError, UsageError
from rmqkit.history import load_history
from rmqkit.runs.options import declared_options, option_name
from rmqkit.runs.plan import RandomFaults, RunPlan
from rmqkit.settings import BUILD_NEVER, Settings
from rmqkit.spec.spec import ClusterSpec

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
        if hint is bool:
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


SAVED_DEFAULTS = RunPlan(version=Settings().version, backend="docker", mode="dledger", timing="stock", timeout_s=90)
PLAN, PLAN_ARGV = unusual(RunPlan)
COMMANDS = {
    "drill": PLAN_ARGV,
    "chaos": [*unusual(RandomFaults)[1], *PLAN_ARGV],
}


def saved_run(folder: Path) -> Path:
    return next(folder.rglob("summary.json")).parent


def same_cluster(one: ClusterSpec, other: ClusterSpec) -> bool:
    """Return whether two clusters differ only in their names and ports."""
    return other == one.shifted(min(other.ports()) - min(one.ports())).replace(name=other.name)


def repeat_command(err: str) -> list[str]:
    """Return the arguments that a command printed for repeating it."""
    lines = re.findall(r"to repeat this run: rmqkit (.*)", err)
    return shlex.split(lines[-1])


@pytest.mark.parametrize("command", COMMANDS)
def test_every_option_is_saved_replayed_and_repeated(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, command: str
) -> None:
    fake.verdict_of = lambda _run: FAILED
    code, _, err = run_rmqkit(command, *COMMANDS[command], "--report", tmp_path / "first")
    assert code == EXIT_FAILED, err
    again = repeat_command(err)
    assert sorted(again) == sorted([command, *COMMANDS[command]])
    assert run_rmqkit(*again, "--report", tmp_path / "repeated")[0] == EXIT_FAILED
    assert run_rmqkit("replay", saved_run(tmp_path / "first"), "--report", tmp_path / "replayed")[0] == EXIT_FAILED
    assert run_rmqkit("replay", tmp_path / "replayed")[0] == EXIT_FAILED
    first, *others = fake.done
    assert (first.plan, first.spec.version, first.spec.mode) == (PLAN, PLAN.version, PLAN.mode)
    saved = load(saved_run(tmp_path / "first")).summary["options"]
    assert command != "chaos" or saved.items() >= asdict(unusual(RandomFaults)[0]).items()
    replayed = replace(PLAN, timing=first.spec.timing)  # the timing in effect: stock in modes without elections
    assert [run.plan for run in others] == [PLAN, replayed, replayed]
    for run in others:
        assert run.schedule == first.schedule
        assert same_cluster(first.spec, run.spec)
    assert {(settings.backend, settings.timeout_s) for settings in fake.settings} == {(PLAN.backend, PLAN.timeout_s)}


@pytest.mark.parametrize(
    "argv",
    [
        ["drill"],
        ["chaos", "--seed", "1", "--duration", "30"],
    ],
    ids=lambda argv: argv[0],
)
def test_every_saved_run_can_be_shrunk(fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, argv: list[str]) -> None:
    fake.verdict_of, fake.full_history = lambda _run: FAILED, True
    assert run_rmqkit(*argv, "--rate", "150", "--report", tmp_path)[0] == EXIT_FAILED
    fake.full_history = False
    code, out, err = run_rmqkit("shrink", saved_run(tmp_path), "--repeat", "1", "--json")
    assert code == EXIT_OK, err
    found = json.loads(out)
    assert [(step["gap_s"], step["hold_s"]) for step in found["schedule"]["steps"]] == [(0, 0)]
    assert run_rmqkit("replay", found["folder"])[0] == EXIT_FAILED
    assert fake.done[-1].schedule.as_dict() == found["schedule"]
    first, *replays = fake.done
    assert {run.plan for run in replays} == {replace(SAVED_DEFAULTS, **first.plan.changed())}
    assert first.plan.rate == 150


def test_python_runs_replays_and_shrinks(fake: FakeRuns, tmp_path: Path) -> None:
    fake.verdict_of, fake.full_history = lambda _run: FAILED, True
    plan = rmqkit.RunPlan(backend="docker", rate=150)
    folder = rmqkit.run_plan(plan, rmqkit.RandomFaults(seed=1, duration_s=30)).folder
    fake.full_history = False
    assert len(rmqkit.shrink_run(folder, repeat=1).schedule.steps) == 1
    fake.verdict_of = lambda _run: PASSED
    assert rmqkit.replay_run(folder, threads=1).folder is None
    assert fake.done[-1].plan == replace(SAVED_DEFAULTS, rate=150, threads=1)
    for name, value in (("version", "5.5.0"), ("config", ())):
        with pytest.raises(UsageError, match=f"--{name} is for a new cluster"):
            rmqkit.replay_run(folder, **{name: value})


def test_python_removes_a_limit_for_a_replay(fake: FakeRuns, tmp_path: Path) -> None:
    rmqkit.run_plan(RunPlan(max_outage_s=15), folder=tmp_path)
    rmqkit.replay_run(tmp_path, max_outage_s=None)
    assert [run.plan.max_outage_s for run in fake.done] == [15, None]


def test_python_runs_on_its_own_cluster_and_writes_a_history(fake: FakeRuns, tmp_path: Path) -> None:
    cluster = fake.start_cluster(settings=Settings(version="4.9.7"))
    rmqkit.run_plan(cluster=cluster, history_folder=tmp_path / "history")
    assert [spec.version for spec in fake.started] == ["4.9.7"]
    assert load_history(tmp_path / "history").send_count == 1


def test_only_the_arguments_of_rmqkit_are_saved(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.argv", ["/srv/deploy.py", "--password", "secret"])
    assert load(rmqkit.run_plan(folder=tmp_path / "python").folder).command == ("deploy.py",)
    for command, options in COMMANDS.items():
        run_rmqkit(*(argv := [command, *options, "--report", str(tmp_path / command)]))
        assert load(saved_run(tmp_path / command)).command == ("rmqkit", *argv)


def test_options_from_the_environment_are_saved_and_repeated(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as environment:
        environment.setenv("RMQKIT_VERSION", "4.9.7")
        environment.setenv("RMQKIT_TIMEOUT", "77")
        err = run_rmqkit("chaos", "--report", tmp_path)[2]
    assert repeat_command(err)[-4:] == ["--version", "4.9.7", "--timeout", "77"]
    monkeypatch.setenv("RMQKIT_MODE", "single")
    run_rmqkit("replay", tmp_path)
    assert fake.done[-1].plan == replace(SAVED_DEFAULTS, version="4.9.7", timeout_s=77)


def test_defaults_and_the_chosen_backend_are_saved_and_replayed(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake.auto_backend = "process"
    run_rmqkit("drill", "--report", tmp_path)
    fake.auto_backend = "docker"
    monkeypatch.setenv("RMQKIT_TIMEOUT", "20")
    run_rmqkit("replay", tmp_path)
    assert RunPlan.parse(load(tmp_path).summary["options"]) == replace(SAVED_DEFAULTS, backend="process")
    assert (fake.settings[-1].backend, fake.settings[-1].timeout_s) == ("process", 90)


@pytest.mark.parametrize("command", ["replay", "shrink"])
def test_a_missing_build_is_reported_before_any_run(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    fake.verdict_of, fake.full_history = lambda _run: FAILED, True
    rmqkit.run_plan(folder=tmp_path)
    monkeypatch.setattr(fake.engine, "build_info", raising(ImageError("there is no image")))
    note = "The saved run used the backend docker. To use another one, add --backend."
    assert run_rmqkit(command, tmp_path) == (EXIT_MACHINE, "", f"rmqkit: there is no image\n{note}\n")


@pytest.mark.parametrize("command", COMMANDS)
def test_options_override_invalid_environment_variables(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    for name in ("BACKEND", "MODE", "TIMING", "TIMEOUT"):
        monkeypatch.setenv(f"RMQKIT_{name}", "podman")
    assert run_rmqkit(command, *COMMANDS[command], "--report", tmp_path)[0] == EXIT_OK
    assert run_rmqkit("replay", saved_run(tmp_path))[0] == EXIT_OK


def test_a_run_on_a_running_cluster_is_replayed_on_a_new_one(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    @contextmanager
    def attach(_name: str, _settings: Settings) -> Iterator[Cluster]:
        with fake.start_cluster(settings=Settings(version="4.9.7"), peers=5) as cluster:
            yield cluster

    monkeypatch.setattr("rmqkit.cli.drills.attach_own_cluster", attach)
    err = run_rmqkit("chaos", "--cluster", "mine", "--report", tmp_path)[2]
    assert repeat_command(err)[-2:] == ["--cluster", "mine"]
    assert run_rmqkit("replay", tmp_path)[0] == EXIT_OK
    assert same_cluster(*fake.started)


def test_a_replay_takes_other_limits_builds_nothing_and_warns_of_another_build(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path
) -> None:
    folder = tmp_path / "a run"
    run_rmqkit("chaos", "--max-outage", "20", "--report", folder)
    assert "was recorded with" not in run_rmqkit("replay", folder)[2]
    fake.engine.built_from = replace(BUILD, dledger_version="0.4")
    given = ["--max-outage", "9", "--timeout", "44", "--backend", "process"]
    err = run_rmqkit("replay", folder, *given)[2]
    assert repeat_command(err) == ["replay", str(folder), *given]
    assert fake.done[-1].plan == replace(SAVED_DEFAULTS, max_outage_s=9, timeout_s=44, backend="process")
    assert fake.settings[-1].build == BUILD_NEVER
    assert f"the run was recorded with {BUILD}; the new cluster runs {fake.engine.built_from}" in err


@pytest.mark.parametrize(
    ("file", "content", "expected"),
    [
        ("schedule.json", "{", "schedule.json is not JSON"),
        ("spec.json", None, "has no spec.json"),
        ("spec.json", "{}", "spec.json is not the specification of a cluster"),
        ("summary.json", {"command": "produce"}, "is from `produce`, which cannot be replayed"),
        ("summary.json", {"options": None}, "summary.json cannot be replayed: the options are not a JSON object"),
        ("summary.json", {"options": {"speed": 3}}, "the plan has no field 'speed'"),
        ("summary.json", {"options": {"rate": "fast"}}, "rate='fast' of the plan should be a valid number"),
        ("summary.json", {"options": {"threads": True}}, "threads=True of the plan should be a valid integer"),
        ("summary.json", {"options": {"config": [1]}}, "config=[1] of the plan should be a valid string"),
        ("summary.json", {"options": {"threads": 0}}, "--rate and --threads must be positive"),
        ("summary.json", {"options": {"backend": "cloud"}}, "backend is 'cloud'"),
    ],
)
def test_a_damaged_run_is_not_replayed(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, file: str, content: Any, expected: str
) -> None:
    rmqkit.run_plan(folder=tmp_path)
    path = tmp_path / file
    if content is None:
        path.unlink()
    else:
        path.write_text(content if isinstance(content, str) else json.dumps(json.loads(path.read_text()) | content))
    code, _, err = run_rmqkit("replay", tmp_path)
    assert (code, len(fake.started)) == (EXIT_USAGE, 1)
    assert expected in err


def test_the_backend_of_the_environment_replaces_the_saved_one(
    fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_rmqkit("drill", "--backend", "process", "--report", tmp_path)
    monkeypatch.setenv("RMQKIT_BACKEND", "docker")
    run_rmqkit("replay", tmp_path)
    assert fake.settings[-1].backend == "docker"
    run_rmqkit("replay", tmp_path, "--backend", "process")
    assert fake.settings[-1].backend == "process"
