"""The shell scripts, run in a fake checkout with stubs for `docker`, `python` and `rmqkit`.

A failed setup step never counts as done. Exit codes indicate the cause of a failure. A signal reaches the running
command before clean-up starts. A run that tested nothing does not pass.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from script_machine import BASE_IMAGES, LINGER, ROOT, Machine


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


# ---- set-up ---


def test_a_broken_virtual_environment_is_created_again(machine: Machine) -> None:
    step = "timed 'Python environment' venv_ensure || exit 9"
    failed = machine.with_setup(step, PIP_CODE="1")
    assert failed.returncode == 4
    assert "pip could not install" in failed.stderr
    assert machine.with_setup(step).returncode == 0
    assert machine.with_setup(step).returncode == 0
    assert machine.notes == ["pip", "pip"]


DEFAULTS = ("maven:3.9-eclipse-temurin-8", "eclipse-temurin:8-jre")


@pytest.mark.parametrize(
    ("env", "pulled", "made"),
    [
        ({"HAVE": " ".join(BASE_IMAGES)}, [], False),
        ({"HAVE": " ".join(DEFAULTS)}, [], False),
        ({"HAVE": f"{BASE_IMAGES[0]} {DEFAULTS[1]}"}, [], False),
        ({}, [DEFAULTS[1], DEFAULTS[0]], False),
        ({"RMQKIT_BUILD_IMAGE": "mine"}, [DEFAULTS[1]], False),
        ({"RMQKIT_BUILD_IMAGE": "mine", "RMQKIT_RUNTIME_IMAGE": "mine too"}, [], False),
        ({"RMQKIT_BUILD_IMAGE": "mine", "PULL_CODE": "1"}, [DEFAULTS[1]], True),
    ],
    ids=["made before", "pulled before", "one of each", "pulled", "build named", "both named", "no registry"],
)
def test_base_images_are_only_prepared_if_missing(
    machine: Machine, env: dict[str, str], pulled: list[str], made: bool
) -> None:
    machine.program(machine.stubs / "debootstrap", "#!/bin/sh\n")
    done = machine.with_setup("timed 'base images' base_ensure", **env)
    assert done.returncode == 0, done.stderr
    assert [note.split()[-1] for note in machine.notes if "pull" in note] == pulled
    assert ("make-base-image" in machine.notes) is made


# ---- the drill ---


@pytest.mark.parametrize("code", [0, 3])
def test_the_exit_code_of_a_drill_follows_the_verdict(machine: Machine, code: int) -> None:
    assert machine.ready().script("drill", DRILL_CODE=str(code)).returncode == code
    assert machine.notes[-2:] == ["rmqkit drill", "engine stopped"]


@pytest.mark.parametrize(
    ("env", "code"),
    [
        ({"PIP_CODE": "1"}, 4),
        ({"PIP_CODE": "2"}, 4),
        ({"BUILD_CODE": "1"}, 4),
        ({"BUILD_CODE": "127"}, 4),
        ({"BUILD_CODE": "2"}, 2),
        ({"HAVE": "", "PULL_CODE": "1"}, 4),
    ],
    ids=str,
)
def test_a_failed_setup_is_not_a_verdict(machine: Machine, env: dict[str, str], code: int) -> None:
    machine.program(machine.stubs / "debootstrap", "#!/bin/sh\n")
    done = machine.ready().script("drill", **env, MAKE_CODE="1")
    assert done.returncode == code, done.stderr
    assert "rmqkit drill" not in machine.notes
    assert machine.notes[-1] == "engine stopped"


@pytest.mark.parametrize(
    ("arguments", "env", "backend"),
    [
        ([], {}, "docker"),
        ([], {"NO_ENGINE": "1", "java": "1"}, "process"),
        ([], {"NO_ENGINE": "1"}, "auto"),
        (["--install-engine"], {"NO_ENGINE": "1", "java": "1"}, "docker"),
        ([], {"NO_ENGINE": "1", "java": "1", "DOCKER_HOST": "unix:///x"}, "docker"),
        (["--backend", "process"], {"java": "1"}, "process"),
    ],
    ids=lambda value: str(value) if isinstance(value, str) else None,
)
def test_a_drill_uses_docker_or_else_the_local_java(
    machine: Machine, tmp_path: Path, arguments: list[str], env: dict[str, str], backend: str
) -> None:
    path = machine.path_without("java", "javac", "mvn")
    env = {**env}
    if not env.pop("java", ""):
        for name in ("java", "javac", "mvn"):
            (machine.stubs / name).unlink()
    argv_file = tmp_path / "words"
    done = machine.ready().script("drill", *arguments, PATH=path, WORDS=str(argv_file), **env)
    assert done.returncode == 0, done.stderr
    assert ("engine" in machine.notes) is (backend == "docker")
    assert not [note for note in machine.notes if note.startswith("apt ")], "something was installed"
    assert argv_file.read_text().splitlines() == [
        f"build --backend {backend} store_with_dledger",
        f"drill --backend {backend} --version store_with_dledger",
    ]


def signalled(
    machine: Machine, *command: str, number: signal.Signals, deaf: bool, lingers: str = "LINGER"
) -> tuple[int, str]:
    """Signal only the script once its child is running, and return the script's exit code and output."""
    if deaf:
        # Ignore SIGINT, as a shell does for background jobs.
        command = ("sh", "-c", 'trap "" INT; exec "$@"', "sh", *command)
    with subprocess.Popen(
        command,
        env=machine.environment(HAVE=" ".join(BASE_IMAGES), **{lingers: LINGER}),
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        # Under nohup, the script would inherit an ignored SIGHUP.
        preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),  # noqa: PLW1509 - no threads here
    ) as process:
        try:
            deadline = time.monotonic() + 30
            while "running" not in machine.notes and time.monotonic() < deadline:
                time.sleep(0.02)
            time.sleep(0.1)
            os.kill(process.pid, number)
            output, _ = process.communicate(timeout=30)
        finally:
            process.kill()
    return process.returncode, output


@pytest.mark.parametrize(
    ("number", "deaf"),
    [(signal.SIGTERM, False), (signal.SIGTERM, True), (signal.SIGINT, False), (signal.SIGHUP, False)],
    ids=["TERM", "TERM, in the background", "INT", "HUP"],
)
def test_an_interrupted_drill_cleans_up_before_the_engine_stops(
    machine: Machine, number: signal.Signals, deaf: bool
) -> None:
    code, output = signalled(machine.ready(), str(machine.root / "scripts/drill"), number=number, deaf=deaf)
    assert code == 130, output
    assert machine.notes[-4:] == ["rmqkit drill", "running", "cleaned up", "engine stopped"]


# ---- scripts/test ---


@pytest.mark.parametrize(("number", "deaf"), [(signal.SIGTERM, True), (signal.SIGINT, False)])
def test_an_interrupted_test_run_stops(machine: Machine, number: signal.Signals, deaf: bool) -> None:
    code, output = signalled(machine.ready(), str(machine.root / "scripts/test"), number=number, deaf=deaf)
    assert code == 130, output
    # Ignore the image builds, which run in parallel.
    notes = [note for note in machine.notes if not note.startswith(("docker", "rmqkit build", "pip"))]
    assert notes[-4:] == ["pytest tests/test_layers.py", "running", "cleaned up", "engine stopped"]
    assert machine.notes[-1] == "engine stopped"
    assert output.splitlines()[-1] == "3 passed, 1 failed"


def test_image_builds_in_the_background_end_with_the_run(machine: Machine) -> None:
    script = str(machine.ready().root / "scripts/test")
    code, output = signalled(machine, script, number=signal.SIGTERM, deaf=False, lingers="BUILD_LINGER")
    assert code == 130, output
    assert "running" in machine.notes
    assert machine.notes[-2:] == ["cleaned up", "engine stopped"]


def test_a_setup_that_fails_late_is_reported(machine: Machine) -> None:
    machine.program(machine.stubs / "debootstrap", "#!/bin/sh\n")
    done = machine.ready().script("test", HAVE="", PULL_CODE="1", MAKE_CODE="1")
    assert done.returncode == 4
    assert done.stdout.splitlines()[-1] == "4 passed, 1 failed"
    assert "failed: base images" in done.stdout


@pytest.mark.parametrize(("option", "stages"), [("--quick", 0), (None, 1)], ids=["quick", "plain"])
def test_the_default_run_includes_failover_tests_without_docker(
    machine: Machine, tmp_path: Path, option: str | None, stages: int
) -> None:
    argv_file = tmp_path / "words"
    argv_file.touch()
    done = machine.ready().script("test", *filter(None, [option]), WORDS=str(argv_file))
    assert done.returncode == 0, done.stdout
    assert machine.notes.count("pytest --rmq-backend=process") == stages
    # The build runs once in parallel with the checks, and again so that a failure is reported in its own stage.
    assert argv_file.read_text().splitlines().count("build --backend process 4.9.8") == 2 * stages


@pytest.mark.parametrize(
    ("option", "env", "code", "installed"),
    [
        (None, {}, 0, False),
        ("--all", {}, 4, False),
        ("--install-engine", {}, 0, True),
        (None, {"CI": "true"}, 0, True),
    ],
    ids=["plain", "all", "may install", "CI"],
)
def test_without_a_jdk_the_failover_tests_use_docker(
    machine: Machine, option: str | None, env: dict[str, str], code: int, installed: bool
) -> None:
    path = machine.path_without("java", "javac", "mvn")
    for name in ("java", "javac", "mvn"):
        (machine.stubs / name).unlink()
    with (machine.ready().root / "scripts/lib/engine.sh").open("a") as engine:
        engine.write('_engine_may_install() { [ "$INSTALL_ENGINE${CI:-}" ] || { echo "run again"; return 1; }; }\n')
    done = machine.script("test", *filter(None, [option]), PATH=path, **env)
    assert done.returncode == code, done.stdout + done.stderr
    left_out = "not tested: clusters without Docker, for want of a JDK or Maven: install both" in done.stdout
    assert left_out is (code == 0 and not installed)
    assert ("apt default-jdk-headless maven" in machine.notes) is installed
    assert ("pytest --rmq-backend=process" in machine.notes) is installed
    assert ("pytest tests/examples" in machine.notes) is (code == 0)


@pytest.mark.parametrize(
    ("left", "has_old_leftovers"),
    [("", "1"), ("ps", "1"), ("folder", "1"), ("engine", "")],
)
def test_leftovers_fail_the_run(machine: Machine, left: str, has_old_leftovers: str) -> None:
    if has_old_leftovers:
        (machine.temp / "rmqkit-run-6@1-of-somebody").mkdir()
        (machine.temp / ".cache/rmqkit/v1/runs/of-somebody").mkdir(parents=True)
    done = machine.ready().script("test", LEFT=left, THERE=has_old_leftovers)
    assert ("failed: nothing is left behind" in done.stdout) is bool(left), done.stdout
    assert "of somebody" not in done.stdout
    assert done.stdout.splitlines()[-1].endswith(f", {int(bool(left))} failed")
    assert done.returncode == int(bool(left))


def test_resources_of_other_runs_are_not_leftovers(machine: Machine) -> None:
    done = machine.ready().script("test", LEFT="theirs")
    assert list(machine.temp.glob("rmqkit-run-*"))
    assert done.returncode == 0, done.stdout


def test_the_tests_that_only_run_with_all_can_be_imported() -> None:
    command = [sys.executable, "-m", "pytest", "--collect-only", "--all", "tests/known_bugs", "tests/processes"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stdout
