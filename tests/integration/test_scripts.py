"""The shell scripts, run in a fake checkout with stubs for `docker`, `python` and `rmqkit`.

A failed setup step never counts as done. Exit codes indicate the cause of a failure. A signal reaches the running
command before clean-up starts. A run that tested nothing does not pass.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from script_machine import BASE_IMAGES, LINGER, ROOT, Machine

TESTS = ROOT / "tests"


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


def test_a_folder_with_other_files_is_not_emptied(machine: Machine) -> None:
    (machine.venv / "another-project").mkdir(parents=True)
    done = machine.with_setup("timed x venv_ensure")
    assert (done.returncode, [path.name for path in machine.venv.iterdir()]) == (4, ["another-project"])
    assert "is not a virtual environment" in done.stderr


def test_sudo_leaves_the_environment_and_the_cache_of_the_user_alone(machine: Machine) -> None:
    machine.program(machine.stubs / "id", "#!/bin/sh\necho 0\n")
    done = machine.with_setup('echo "$VENV $RMQKIT_CACHE"', SUDO_UID="1000", RMQKIT_VENV="")
    assert done.stdout.split() == [f"{machine.root}/.venv-root", "/var/cache/rmqkit"]


DEFAULTS = ("maven:3.9-eclipse-temurin-8-noble", "eclipse-temurin:8-jre-noble")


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
        ({"RMQKIT_PYTHON": "python3.99"}, 4),
        ({"HAVE": "", "PULL_CODE": "1"}, 4),
    ],
    ids=str,
)
def test_a_failed_setup_is_not_a_verdict(machine: Machine, env: dict[str, str], code: int) -> None:
    machine.program(machine.stubs / "debootstrap", "#!/bin/sh\n")
    done = machine.ready().script("drill", "--backend=docker", **env, MAKE_CODE="1")
    assert done.returncode == code, done.stderr
    assert "rmqkit drill" not in machine.notes
    assert machine.notes[-1] == "engine stopped"


@pytest.mark.parametrize(
    ("arguments", "env", "backend"),
    [
        ([], {}, "docker"),
        ([], {"NO_ENGINE": "1"}, "process"),
        ([], {"NO_ENGINE": "1", "CI": "true"}, "process"),
        ([], {"NO_COMPOSE": "1"}, "process"),
        ([], {"HAVE": "", "PULL_CODE": "1"}, "process"),
        (["--install-engine"], {"NO_ENGINE": "1"}, "docker"),
        ([], {"NO_ENGINE": "1", "DOCKER_HOST": "unix:///x"}, "docker"),
        ([], {"NO_ENGINE": "1", "DOCKER_CONTEXT": "remote"}, "docker"),
        (["--backend", "process"], {}, "process"),
        ([], {"RMQKIT_BACKEND": "process"}, "process"),
    ],
    ids=str,
)
def test_a_drill_uses_docker_if_it_is_ready_or_asked_for(
    machine: Machine, tmp_path: Path, arguments: list[str], env: dict[str, str], backend: str
) -> None:
    with (machine.ready().root / "scripts/lib/engine.sh").open("a") as engine:
        engine.write('_engine_may_install() { [ -n "$INSTALL_ENGINE${CI:-}" ]; }\n')
    argv_file = tmp_path / "words"
    done = machine.script("drill", *arguments, PATH=machine.path_without("debootstrap"), WORDS=str(argv_file), **env)
    assert done.returncode == 0, done.stderr
    assert ("engine" in machine.notes) is (backend == "docker")
    assert not [note for note in machine.notes if note.startswith("apt ")], "something was installed"
    # No `rmqkit build`, which would replace the user's own build of that version.
    assert argv_file.read_text().splitlines() == [f"drill --backend {backend}"]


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
    [(signal.SIGTERM, True), (signal.SIGHUP, False)],
    ids=["TERM, in the background", "HUP"],
)
def test_an_interrupted_drill_cleans_up_before_the_engine_stops(
    machine: Machine, number: signal.Signals, deaf: bool
) -> None:
    code, output = signalled(machine.ready(), str(machine.root / "scripts/drill"), number=number, deaf=deaf)
    assert code == 130, output
    assert machine.notes[-4:] == ["rmqkit drill", "running", "cleaned up", "engine stopped"]


# ---- scripts/test ---


def pytest_runs(machine: Machine, *arguments: str, **env: str) -> tuple[str, list[str]]:
    """Run scripts/test, which must pass. Return its output, and the arguments of each run of pytest."""
    words = machine.temp / "words"
    words.write_text("")
    done = machine.script("test", *arguments, WORDS=str(words), **env)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout, [line for line in words.read_text().splitlines() if line.startswith("-m pytest")]


def test_the_default_stages_need_neither_docker_nor_the_extra_dev(machine: Machine) -> None:
    installed = machine.temp / "installed"
    output, _ = pytest_runs(machine.ready(), INSTALLED=str(installed))
    assert installed.read_text() == f"{machine.root}[embedded,test]\n"
    assert not any(note.startswith(("docker", "engine")) for note in machine.notes[:-1])
    assert "Stages left out: lint integration" in output


@pytest.mark.parametrize(("unmatched", "code"), [("controller", 0), ("tests/cluster", 1)])
def test_a_selection_must_match_in_one_run_of_pytest(machine: Machine, unmatched: str, code: int) -> None:
    assert machine.ready().script("test", "cluster", "--", "-k", "x", UNMATCHED=unmatched).returncode == code


def test_on_macos_the_scripts_need_neither_gnu_tools_nor_docker(machine: Machine) -> None:
    machine.program(machine.stubs / "uname", "#!/bin/sh\necho Darwin\n")
    path = machine.ready().path_without("nproc", "setsid", "sha256sum", "timeout")
    output, runs = pytest_runs(machine, PATH=path)
    assert "Stages left out: unit integration" in output
    assert "tests/platforms/macos" in runs[-1]
    assert "like_macos" not in runs[-1]
    assert "these stages need Linux: unit" in machine.script("test", "unit", PATH=path).stderr
    assert machine.script("drill", PATH=path).returncode == 0
    assert "engine" not in machine.notes


def test_all_runs_every_stage_and_every_folder_of_tests(machine: Machine) -> None:
    wine = f'#!/bin/sh\n[ "$1" = --version ] || exec "{machine.venv}/bin/python" "$@"\n'
    machine.program(machine.root / "scripts/wine", wine)
    for server in ("mysqld", "initdb", "redis-server"):
        machine.program(machine.stubs / server, "#!/bin/sh\n")
    machine.program(machine.stubs / "id", "#!/bin/sh\necho 0\n")
    output, runs = pytest_runs(machine.ready(), "--all")
    stages = [line.split()[0] for line in machine.script("test", "--list").stdout.splitlines()]
    assert set(stages) < set(re.findall(r"(?m)^(\S+) +\d+ s$", output))
    files = [path.relative_to(ROOT) for path in TESTS.rglob("test_*.py")]
    assert {file.parts[1] for file in files} == set(stages) - {"lint"}
    arguments = {Path(word) for run in runs for word in run.split()}
    assert [file for file in files if arguments.isdisjoint(file.parents)] == []


@pytest.mark.parametrize(
    ("arguments", "env", "code", "text"),
    [
        (["unit", "clutser"], {}, 2, 'no stage or option "clutser"'),
        (["unit", "multihost"], {}, 4, "these stages need root: multihost"),
        (["cluster"], {"RMQKIT_BACKEND": "process"}, 4, "these stages need Docker: cluster"),
        (["smoke"], {"BUILD_CODE": "1"}, 4, "failed: builds of RocketMQ"),
    ],
    ids=["unknown", "no root", "no Docker", "failed build"],
)
def test_a_stage_that_cannot_run_fails_the_run(
    machine: Machine, arguments: list[str], env: dict[str, str], code: int, text: str
) -> None:
    machine.program(machine.stubs / "id", "#!/bin/sh\necho 1000\n")
    done = machine.ready().script("test", *arguments, **env)
    assert (done.returncode, "pytest" in machine.notes) == (code, False)
    assert text in done.stdout + done.stderr


@pytest.mark.parametrize(
    ("suite", "pytest_code", "summary"),
    [
        ("tests='3' failures='1'", "1", "2 passed, 1 failed"),
        ("tests='3' skipped='1'", "0", "2 passed, 1 failed"),
        ("tests='0'", "0", "0 passed, 1 failed"),
    ],
    ids=["failed", "skipped", "nothing tested"],
)
def test_a_run_passes_only_if_every_test_passed(machine: Machine, suite: str, pytest_code: str, summary: str) -> None:
    done = machine.ready().script("test", "unit", PYTEST_SUITE=suite, PYTEST_CODE=pytest_code)
    assert (done.returncode, done.stdout.splitlines()[-1]) == (1, summary)


def test_an_interrupted_test_run_stops(machine: Machine) -> None:
    code, output = signalled(machine.ready(), str(machine.root / "scripts/test"), number=signal.SIGINT, deaf=False)
    assert code == 130, output
    # Ignore the builds, which run in parallel.
    notes = [note for note in machine.notes if not note.startswith(("docker", "rmqkit build", "pip"))]
    assert notes[-4:] == ["pytest", "running", "cleaned up", "engine stopped"]
    assert machine.notes[-1] == "engine stopped"
    assert output.splitlines()[-1].endswith(" passed, 1 failed")


def test_builds_in_the_background_end_with_the_run(machine: Machine) -> None:
    script = str(machine.ready().root / "scripts/test")
    code, output = signalled(machine, script, "smoke", number=signal.SIGTERM, deaf=False, lingers="BUILD_LINGER")
    assert code == 130, output
    assert machine.notes[-3:] == ["running", "cleaned up", "engine stopped"]


@pytest.mark.parametrize(("left", "has_old_leftovers"), [("ps", "1"), ("folder", "1"), ("run", ""), ("engine", "")])
def test_leftovers_fail_the_run(machine: Machine, left: str, has_old_leftovers: str) -> None:
    if has_old_leftovers:
        (machine.temp / "rmqkit-run-6@1-of-somebody").mkdir()
        (machine.temp / ".cache/rmqkit/v1/runs/of-somebody").mkdir(parents=True)
    done = machine.ready().script("test", "cluster", LEFT=left, THERE=has_old_leftovers)
    assert "failed: nothing is left behind" in done.stdout, done.stdout
    assert "of somebody" not in done.stdout
    assert done.stdout.splitlines()[-1].endswith(", 1 failed")
    assert done.returncode == 1


def test_resources_of_other_runs_are_not_leftovers(machine: Machine) -> None:
    (machine.temp / ".cache/rmqkit/v1/runs/of-somebody").mkdir(parents=True)
    done = machine.ready().script("test", "cluster", LEFT="theirs", THERE="1")
    assert list(machine.temp.glob("rmqkit-run-*"))
    assert done.returncode == 0, done.stdout


@pytest.fixture
def as_root(machine: Machine) -> Machine:
    machine.program(machine.stubs / "id", "#!/bin/sh\necho 0\n")
    return machine.ready()


OWN_KUBERNETES = ["kubernetes up", "pytest", "kubernetes down"]


@pytest.mark.parametrize(
    ("env", "steps", "code", "text"),
    [
        ({"CONTEXT": "kind-kind"}, OWN_KUBERNETES, 0, "start of Kubernetes"),
        ({"KUBECONFIG": "x", "CONTEXT": "production"}, OWN_KUBERNETES, 0, "ignoring KUBECONFIG"),
        ({"KUBECONFIG": "x", "CONTEXT": "rmqkit-test"}, OWN_KUBERNETES, 0, "ignoring KUBECONFIG"),
        ({"KUBECONFIG": "x", "CONTEXT": "rmqkit-test", "RMQKIT_KUBERNETES": "/"}, ["pytest"], 0, "using the context"),
        ({"KUBECONFIG": "x", "CONTEXT": "kind-kind"}, ["pytest"], 0, "using the context kind-kind"),
        ({"UP_CODE": "4"}, ["kubernetes up"], 1, "failed: start of Kubernetes"),
        ({"LEFT": "kubernetes"}, OWN_KUBERNETES, 1, "failed: nothing is left behind"),
    ],
    ids=["no KUBECONFIG", "everyday cluster", "only the name", "running instance", "kind", "failed start", "left over"],
)
def test_the_stage_kubernetes_uses_only_a_cluster_for_tests(
    as_root: Machine, env: dict[str, str], steps: list[str], code: int, text: str
) -> None:
    done = as_root.script("test", "kubernetes", **env)
    assert ([note for note in as_root.notes if note in OWN_KUBERNETES], done.returncode) == (steps, code)
    assert text in done.stdout + done.stderr


@pytest.mark.parametrize(("lingers", "removal"), [("LINGER", ["kubernetes down"]), ("UP_LINGER", [])])
def test_an_interrupted_stage_removes_its_kubernetes(as_root: Machine, lingers: str, removal: list[str]) -> None:
    script = str(as_root.root / "scripts/test")
    code, output = signalled(as_root, script, "kubernetes", number=signal.SIGINT, deaf=False, lingers=lingers)
    assert code == 130, output
    assert as_root.notes[as_root.notes.index("running") :] == ["running", "cleaned up", *removal, "engine stopped"]
    assert output.splitlines()[-1].endswith(" passed, 1 failed")


def test_the_tests_that_seldom_run_can_be_imported() -> None:
    folders = [TESTS / stage for stage in ("brokers", "examples", "kubernetes", "platforms")]
    command = [sys.executable, "-m", "pytest", "--collect-only", "--all", *folders]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert result.returncode == 0, result.stdout
