"""Tests of ``rmqkit matrix`` with fake runs: which it starts, what it keeps, and its exit code."""

from __future__ import annotations

import json
import shutil
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import fake_runs
import pytest
from fake_runs import FAILED, PASSED, FakeRun, FakeRuns, raising

from rmqkit.checks import Finding, Verdict, VerdictStatus
from rmqkit.cli.output import EXIT_CLUSTER, EXIT_FAILED, EXIT_INCONCLUSIVE, EXIT_INTERRUPTED, EXIT_OK, EXIT_USAGE
from rmqkit.errors import EngineError, ImageError, NotReadyError, UsageError
from rmqkit.faults import Isolate, SlowDisk, TransferLeadership
from rmqkit.runs import matrix

Result = tuple[int, str, str]


class Runs:
    """The runs of a matrix by version and kind of fault. ``errors`` and ``lost`` decide how a run ends."""

    def __init__(self) -> None:
        self.made: list[tuple[str, str]] = []
        self.errors: dict[tuple[str, str], BaseException] = {}
        self.lost: set[tuple[str, str]] = set()
        self.during_run: Callable[[], object] = lambda: None

    def verdict_of(self, run: FakeRun) -> str:
        (step,) = run.schedule.steps
        self.made.append(one := (run.spec.version, step.fault.kind))
        self.during_run()
        if one in self.errors:
            raise self.errors[one]
        return FAILED if one in self.lost else PASSED


@pytest.fixture
def runs(fake: FakeRuns, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Runs:
    made = Runs()
    fake.verdict_of = made.verdict_of
    monkeypatch.chdir(tmp_path)
    for fault in (Isolate, SlowDisk):
        monkeypatch.setattr(fault, "unsupported_reason", lambda _fault, _cluster: "")
    return made


@pytest.fixture
def run_matrix(run_rmqkit: Callable[..., Result]) -> Callable[..., Result]:
    return partial(run_rmqkit, "matrix", "--backend", "docker")


TWO = ("--versions", "4.5.1,4.9.8", "--faults", "leader-kill,partition")


def test_every_fault_runs_on_every_version(runs: Runs, run_matrix: Callable[..., Result]) -> None:
    code, out, err = run_matrix(*TWO)
    assert code == EXIT_OK
    assert runs.made == [("4.5.1", "kill"), ("4.5.1", "isolate"), ("4.9.8", "kill"), ("4.9.8", "isolate")]
    assert out.count("PASSED") == 4
    assert err.count("PASSED") == 4, "a line for each run"
    assert "the page is matrix/README.md" in err
    kept = json.loads(Path("matrix/matrix.json").read_text(encoding="utf-8"))
    assert [Path("matrix", run["artifacts"], "verdict.json").is_file() for run in kept["runs"]] == [True] * 4
    assert [run["sends_per_s"] for run in kept["runs"]] == [2000, None] * 2, "once for each cluster"


def test_an_interrupted_matrix_is_continued(fake: FakeRuns, runs: Runs, run_matrix: Callable[..., Result]) -> None:
    runs.errors[("4.9.8", "kill")] = KeyboardInterrupt()
    code, _, err = run_matrix(*TWO)
    assert (code, fake.running) == (EXIT_INTERRUPTED, 0)
    assert "matrix has 2 runs; repeat the command to resume" in err
    artifacts = {path.name for path in Path("matrix/artifacts").iterdir() if path.is_dir()}
    assert artifacts == {
        "4.5.1-docker-dledger-leader-kill-1",
        "4.5.1-docker-dledger-partition-1",
        "4.9.8-docker-dledger-leader-kill-1",
    }
    assert "not run" in Path("matrix/README.md").read_text(encoding="utf-8")
    runs.errors.clear()
    runs.made.clear()
    code, out, _ = run_matrix(*TWO)
    assert code == EXIT_OK
    assert runs.made == [("4.9.8", "kill"), ("4.9.8", "isolate")]
    assert out.count("PASSED") == 4
    runs.made.clear()
    code, out, err = run_matrix(*TWO)
    assert (code, runs.made, out.count("PASSED")) == (EXIT_OK, [], 4)
    assert "nothing to do" in err


@pytest.mark.parametrize(("faults", "is_built"), [("kill", True), ("pause", True), ("pause", False)])
def test_the_results_of_another_build_are_not_reused(
    fake: FakeRuns,
    runs: Runs,
    run_matrix: Callable[..., Result],
    monkeypatch: pytest.MonkeyPatch,
    *,
    faults: str,
    is_built: bool,
) -> None:
    facts = {"rocketmq_commit": "c0ffee", "rocketmq_checksum": "sha256:1"}
    monkeypatch.setattr(fake.engine, "built_from", replace(fake.engine.built_from, facts=facts))
    assert run_matrix("--versions", "4.9.8", "--faults", "kill")[0] == EXIT_OK
    rebuilt = replace(fake.engine.built_from, facts={**facts, "rocketmq_checksum": "sha256:2"})  # not committed
    monkeypatch.setattr(fake.engine, "built_from", rebuilt)
    monkeypatch.setattr(fake.engine, "is_built", lambda _version: is_built)
    monkeypatch.setattr(fake.engine, "build", lambda _request, **_: rebuilt)
    code, out, err = run_matrix("--versions", "4.9.8", "--faults", faults)
    assert (code, len(runs.made), out) == (EXIT_USAGE, 1, "")
    assert "the finished runs of 4.9.8 used a build from different sources" in err
    assert ("used a build that is not available here" in err) == (not is_built)


def test_a_folder_that_another_matrix_writes_to_is_refused(runs: Runs, run_matrix: Callable[..., Result]) -> None:
    def start_another() -> None:
        with pytest.raises(UsageError, match="another rmqkit matrix is writing to"):
            matrix.run_matrix(Path("matrix").absolute(), faults=["pause"], versions=["4.9.8"], backends=["docker"])

    runs.during_run = start_another
    assert run_matrix("--versions", "4.9.8", "--faults", "kill")[0] == EXIT_OK
    assert runs.made == [("4.9.8", "kill")]


@pytest.mark.usefixtures("runs")
def test_a_changed_file_cannot_end_the_code_block_of_the_page(run_matrix: Callable[..., Result]) -> None:
    one = ("--versions", "4.9.8", "--faults", "kill")
    run_matrix(*one)
    results = json.loads(Path("matrix/matrix.json").read_text(encoding="utf-8"))
    results["cells"].append({**results["cells"][0], "fault": "\n```\n<script>\x1b"})
    Path("matrix/matrix.json").write_text(json.dumps(results), encoding="utf-8")
    run_matrix(*one)
    page = Path("matrix/README.md").read_text(encoding="utf-8")
    assert "\n  | ```\n  | <script>\\u001b" in page


def test_a_matrix_that_was_interrupted_in_its_first_run_is_continued(
    runs: Runs, run_matrix: Callable[..., Result]
) -> None:
    runs.errors[("4.5.1", "kill")] = KeyboardInterrupt()
    assert run_matrix(*TWO)[0] == EXIT_INTERRUPTED
    runs.errors.clear()
    one = ("--versions", "4.5.1", "--faults", "leader-kill", "--hold", "7")
    assert run_matrix(*one)[0] == EXIT_OK, "other options than those of no run"


def test_an_error_only_ends_its_own_run(
    fake: FakeRuns, runs: Runs, run_matrix: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    runs.errors[("4.5.1", "kill")] = NotReadyError("it did not come back", hint="look at its logs")
    monkeypatch.setattr(fake.engine, "is_built", lambda version: version != "4.9.8")
    monkeypatch.setattr(fake.engine, "build", raising(ImageError("the build of 4.9.8 failed", hint="read its log")))
    code, out, err = run_matrix(*TWO)
    assert runs.made == [("4.5.1", "kill"), ("4.5.1", "isolate")]
    assert code == EXIT_CLUSTER
    assert "leader-kill 4.5.1: ERROR: it did not come back" in out
    assert "partition 4.9.8: ERROR: the build of 4.9.8 failed" in out
    assert "look at its logs" in err


def test_a_mistyped_version_ends_the_matrix(
    fake: FakeRuns, runs: Runs, run_matrix: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fake.engine, "is_built", lambda version: version != "4.9.88")
    code, _, err = run_matrix("--versions", "4.9.88,5.3.2", "--repeat", "5")
    assert (code, runs.made, "ERROR" in err) == (EXIT_USAGE, [], False)
    assert "4.9.88" not in run_matrix("--versions", "4.9.8", "--faults", "kill")[1]


def test_a_build_does_not_count_as_run_time(
    fake: FakeRuns, runs: Runs, run_matrix: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    builds, clock = [], time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: clock() + 1000 * len(builds))
    monkeypatch.setattr(fake.engine, "is_built", lambda _version: bool(builds))
    monkeypatch.setattr(fake.engine, "build", lambda request, **_: builds.append(request) or fake.engine.built_from)
    (run,) = json.loads(run_matrix("--versions", "4.9.8", "--faults", "kill", "--json")[1])["runs"]
    assert len(builds) == 1
    assert run["lasted_s"] < 1000


def test_the_exit_code_follows_the_worst_verdict(runs: Runs, run_matrix: Callable[..., Result]) -> None:
    runs.lost.add(("4.9.8", "isolate"))
    runs.errors[("4.5.1", "isolate")] = EngineError("the engine is gone")
    code, out, _ = run_matrix("--versions", "4.5.1,4.9.8", "--faults", "partition")
    assert code == EXIT_FAILED
    assert "partition 4.9.8: FAILED: " in out


def test_unsupported_combinations_are_skipped_with_a_message(
    runs: Runs, run_matrix: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        TransferLeadership, "unsupported_reason", lambda _fault, cluster: "too old" * (cluster.spec.version == "4.5.1")
    )
    arguments = ["--versions", "4.5.1,4.9.8", "--faults", "slow-disk,transfer"]
    code, out, _ = run_matrix(*arguments, "--backend", "docker,process")
    assert code == EXIT_OK
    assert out.count("NOT POSSIBLE: slow-disk needs a separate control group for each broker") == 2
    assert out.count("NOT POSSIBLE: too old") == 2
    assert runs.made.count(("4.9.8", "slow-disk")) == 1, "on docker alone"
    assert runs.made.count(("4.9.8", "transfer")) == 2
    assert runs.made.count(("4.5.1", "transfer")) == 0


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        (["--faults", "explode"], "no fault 'explode'"),
        (["--versions", ","], "--versions is empty"),
        (["--backend", "cloud"], "no backend 'cloud'"),
        (["--mode", "controler"], "controler"),
        (["--config", "minInSyncReplicas"], "has no value"),
        (["--mode", "controller"], "Controller mode"),
        (["--group", "x"], "there is no group 'x'"),
        (["--repeat", "0"], "--repeat 0"),
        (["--hold", "0"], "--hold 0 is"),
        (["--rate", "0"], "--rate and --threads"),
        (["--max-outage", "0"], "--max-outage 0"),
    ],
)
def test_invalid_options_are_refused_before_the_first_run(
    runs: Runs, run_matrix: Callable[..., Result], argv: list[str], expected: str
) -> None:
    code, _, err = run_matrix(*argv)
    assert (code, runs.made) == (EXIT_USAGE, [])
    assert expected in err
    assert not Path("matrix").exists()


def test_a_matrix_continues_if_its_folder_becomes_unwritable(runs: Runs, run_matrix: Callable[..., Result]) -> None:
    def replaced_by_a_file() -> None:
        if len(runs.made) == 3:
            shutil.rmtree("matrix")
            Path("matrix").touch()

    runs.during_run = replaced_by_a_file
    runs.lost = {("4.5.1", "isolate")}
    code, out, err = run_matrix(*TWO)
    assert code == EXIT_FAILED
    assert out.count("PASSED") == 3
    (folder,) = Path("rmqkit-runs").glob("*-matrix")
    assert f"kept in {folder} instead" in err
    assert f"the page is {folder}/README.md" in err
    assert len(json.loads((folder / "matrix.json").read_text(encoding="utf-8"))["runs"]) == 4


def test_a_version_can_be_added_to_a_matrix(runs: Runs, run_matrix: Callable[..., Result]) -> None:
    run_matrix("--versions", "4.5.1", "--faults", "kill", "--hold", "7")
    code, out, _ = run_matrix("--versions", "4.9.8", "--faults", "kill", "--hold", "7", "--json")
    assert code == EXIT_OK
    assert runs.made == [("4.5.1", "kill"), ("4.9.8", "kill")]
    found = json.loads(out)
    assert [cell["version"] for cell in found["cells"]] == ["4.5.1", "4.9.8"]
    again = "rmqkit matrix --versions 4.5.1,4.9.8 --faults kill --backend docker --hold 7 --mode dledger --timing stock"
    assert found["commands"] == [again], "the command that makes all of it"


def test_replication_modes_and_their_settings_are_compared(
    fake: FakeRuns, runs: Runs, run_matrix: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    kill = ("--versions", "5.5.0", "--faults", "leader-kill")
    monkeypatch.setenv("RMQKIT_MODE", "dledger,controller")
    assert run_matrix(*kill)[0] == run_matrix(*kill, "--mode", "controller,dledger")[0] == EXIT_OK
    code, out, _ = run_matrix(*kill, "--mode", "controller", "--config", "minInSyncReplicas=1", "--json")
    assert code == EXIT_OK
    started = [(spec.mode, spec.config.get("minInSyncReplicas")) for spec in fake.started]
    assert started == [("dledger", None), ("controller", None), ("controller", "1")]
    page = Path("matrix/README.md").read_text(encoding="utf-8")
    for mode in ("dledger", "controller", "controller, minInSyncReplicas=1"):
        assert f"| leader-kill | 5.5.0 | {mode} | PASSED |" in page
    command = "rmqkit matrix --versions 5.5.0 --faults leader-kill --backend docker"
    assert json.loads(out)["commands"] == [
        f"{command} --mode dledger --timing stock",
        f"{command} --mode controller --timing stock",
        f"{command} --mode controller --config minInSyncReplicas=1 --timing stock",
    ]


def test_a_cluster_is_used_again_unless_a_run_ended_with_an_error(
    fake: FakeRuns, runs: Runs, run_matrix: Callable[..., Result]
) -> None:
    runs.lost.add(("4.5.1", "kill"))
    runs.errors[("4.9.8", "kill")] = NotReadyError("it did not come back", hint="look at its logs")
    run_matrix(*TWO, "--repeat", "2")
    versions = [spec.version for spec in fake.started]
    assert versions == ["4.5.1", "4.9.8", "4.9.8", "4.5.1", "4.9.8", "4.9.8"]
    assert fake.running == 0


def test_a_cluster_with_an_unread_replica_is_neither_measured_nor_used_again(
    fake: FakeRuns, runs: Runs, run_matrix: Callable[..., Result]
) -> None:
    runs.lost, fake.replica_stays_down = {("4.5.1", "kill")}, True
    out = run_matrix("--versions", "4.5.1", "--faults", "kill", "--repeat", "2", "--json")[1]
    assert [(run["status"], run["sends_per_s"]) for run in json.loads(out)["runs"]] == [(FAILED, None)] * 2
    assert (len(fake.started), fake.running) == (2, 0)


@pytest.mark.usefixtures("runs")
def test_a_fault_that_nothing_noticed_has_no_numbers(
    run_matrix: Callable[..., Result], monkeypatch: pytest.MonkeyPatch
) -> None:
    def unnoticed(*arguments: Any) -> Verdict:
        doubt = Finding("fault-without-effect", 1, "nothing was tested")
        return replace(judged(*arguments), status=VerdictStatus.INCONCLUSIVE, doubts=(doubt,))

    judged = fake_runs._verdict
    monkeypatch.setattr(fake_runs, "_verdict", unnoticed)
    assert run_matrix("--versions", "4.5.1", "--faults", "leader-kill")[0] == EXIT_INCONCLUSIVE
    (run,) = json.loads(Path("matrix/matrix.json").read_text(encoding="utf-8"))["runs"]
    assert run["metrics"] is None
