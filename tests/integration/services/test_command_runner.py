"""The clusters, the progress and the interruption of ``rmqkit run``."""

from __future__ import annotations

import logging
import shlex
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest
from trial_records import USUAL, attempt, deliver, send

from rmqkit.cli.progress import showing_time_left
from rmqkit.errors import BrokerExitedError
from rmqkit.services import runner
from rmqkit.services.judgement import assess
from rmqkit.services.runner import CommandRunner, TrialPlan, shown_command
from rmqkit.services.sandbox import SandboxPlan
from rmqkit.services.supply import ClusterSupply
from rmqkit.system.signals import Terminated


def test_the_next_cluster_starts_early_and_none_is_used_twice_or_left_behind() -> None:
    numbers = count(1)
    running = set()
    started = threading.Semaphore(0)

    @contextmanager
    def start() -> Iterator[int]:
        number = next(numbers)
        running.add(number)
        started.release()
        yield number
        running.remove(number)

    with closing(ClusterSupply(start)) as supply:
        supply.prepare()
        assert started.acquire(timeout=60)
        for number in (1, 2):
            with supply.take() as cluster:
                supply.prepare()
                assert started.acquire(timeout=60)
                assert (cluster, running) == (number, {number, number + 1})
    assert not running


def test_a_failed_start_in_the_background_fails_only_the_attempt_that_needs_it() -> None:
    start = MagicMock()
    start().__enter__.side_effect = [BrokerExitedError("n0 exited"), "cluster"]
    with closing(ClusterSupply(start)) as supply:
        supply.prepare()
        with pytest.raises(BrokerExitedError), supply.take():
            pass
        with supply.take() as cluster:
            assert cluster == "cluster"


@pytest.mark.parametrize(("exit_code", "status"), [(1, "FAILED"), (0, "INCONCLUSIVE")])
def test_sigterm_while_an_attempt_is_saved_keeps_its_failure(
    exit_code: int, status: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("sandbox_cluster", "sandbox_around", "save_logs"):
        monkeypatch.setattr(runner, name, MagicMock())
    monkeypatch.setattr(runner, "_with_known_bugs", lambda made, *_, **__: made)
    monkeypatch.setattr(runner, "save_history", Mock(side_effect=[None, Terminated]))
    attempts = [attempt(USUAL), attempt(send() + deliver(fault="redeliver"), exit_code=exit_code)]
    monkeypatch.setattr(CommandRunner, "_execute", Mock(side_effect=attempts))
    plan = TrialPlan(faults="redeliver,busy")
    run = CommandRunner(argv=["true"], plan=plan, sandbox_plan=SandboxPlan(), folder=tmp_path, serve=Mock())

    with pytest.raises(Terminated):
        run.run()

    assert (assess(run.results).status, list(run.results.left_out)) == (status, ["busy"])


@pytest.mark.parametrize("is_terminal", [True, False])
def test_only_a_terminal_shows_the_time_left(
    is_terminal: bool, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    with showing_time_left():
        logging.getLogger("rmqkit.example").info("run 2 of 6", extra={"left_s": 179})
    assert ("about 2:" in capsys.readouterr().err) is is_terminal


@pytest.mark.parametrize(
    ("script", "shown"),
    [
        ("./check --token x && ./verify", "./check --token *** && ./verify"),
        ("./check --token='a; b';./verify 'c d'", "./check --token=***;./verify 'c d'"),
        ('TOKEN="a b" ./check | tee log', "TOKEN=*** ./check | tee log"),
        ("./check --token \\\n a\\ b -v", "./check --token \\\n *** -v"),
        ('mvn "-DargLine=-ea -Dpassword=a b" test', "mvn '-DargLine=-ea -Dpassword=***' test"),
    ],
)
def test_a_script_loses_only_its_secrets(script: str, shown: str) -> None:
    assert shlex.split(shown_command(["sh", "-ec", script])) == ["sh", "-ec", shown]
