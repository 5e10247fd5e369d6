"""``--driver`` is refused before a cluster starts if it cannot work."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest

from rmqkit.drills.load.official_clients import check_client
from rmqkit.drills.runs.plan import RandomFaults, RunPlan
from rmqkit.drills.runs.start import new_cluster
from rmqkit.errors import DriverMissingError, NotSupportedError, UsageError


@pytest.mark.parametrize(
    ("plan", "faults", "text"),
    [
        (RunPlan(version="4.9.8", workload="pop"), "kill", "the workload pop needs RocketMQ 5"),
        (RunPlan(version="4.9.8", driver="grpc"), "kill", "the grpc driver needs RocketMQ 5"),
        (RunPlan(version="5.5.1", driver="grpc"), "busy", "proxy, which is not intercepted"),
        (RunPlan(version="5.5.1", driver="java", workload="pop"), "kill", "needs --driver built-in or grpc"),
        (RunPlan(version="develop", driver="native", workload="batch"), "kill", "needs --driver built-in or java"),
    ],
)
def test_an_unsupported_combination_is_refused(plan: RunPlan, faults: str, text: str) -> None:
    with pytest.raises(UsageError, match=text):
        new_cluster(plan, RandomFaults(faults=faults))


def test_a_missing_client_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "rocketmq.py").touch()
    monkeypatch.setenv("RMQKIT_GRPC_PATH", str(tmp_path))
    with pytest.raises(DriverMissingError, match="is not the gRPC client"):
        new_cluster(RunPlan(version="5.5.1", driver="grpc"), None)


def test_the_java_driver_needs_containers() -> None:
    with pytest.raises(NotSupportedError, match="--backend docker"):
        check_client("java", nullcontext)
