"""What ``--workload`` refuses before a cluster starts, and what it sets in broker.conf."""

from __future__ import annotations

from typing import Any

import pytest

from rmqkit.client.transport.connect import NO_SECURITY
from rmqkit.drills.load.workloads import Clients, Ordered
from rmqkit.drills.runs.plan import RandomFaults, RunPlan
from rmqkit.drills.runs.start import new_cluster
from rmqkit.errors import UsageError
from rmqkit.faults import Schedule
from rmqkit.history import History


@pytest.fixture(autouse=True)
def no_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.drills.runs.start.start_cluster", lambda **options: options["config"])


def config_of(faults: str = "none", **options: Any) -> Any:
    return new_cluster(RunPlan(**options), RandomFaults(faults=faults))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"workload": "timer", "version": "4.9.8"}, "the workload timer needs RocketMQ 5.0.0 or later"),
        ({"workload": "plain,batch", "version": "store_with_dledger"}, "batch needs RocketMQ 4.8.0 or later"),
        ({"workload": "timer", "version": "5.5.1", "config": ["timerWheelEnable=false"]}, "timerWheelEnable=true"),
        ({"workload": "fifo"}, "there is no workload 'fifo'"),
        ({"workload": "ordered", "consume": False}, "needs a consumer"),
        ({"consumers": 0}, "--consumers must be"),
        ({"faults": "lost-commit", "workload": "retry"}, "needs a committed transaction"),
    ],
)
def test_an_impossible_run_is_refused(options: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        config_of(**options)


def test_only_fast_timing_shortens_intervals_and_the_user_has_the_last_word() -> None:
    assert config_of("lost-commit,refuse-send-back", workload="all", version="4.9.8") == {}
    fast = config_of(workload="all", version="5.5.1", timing="fast", config=["transactionCheckMax=3"])
    expected = {"timerWheelEnable": "true", "transactionCheckInterval": "5000", "transactionCheckMax": "3"}
    assert expected.items() <= fast.items()


def test_the_schedule_of_a_control_run_can_be_saved() -> None:
    control = Schedule((), seed=7, quiet_s=20)
    assert Schedule.parse(control.to_json()) == control
    with pytest.raises(UsageError, match=r"quiet_s='long' .* should be a valid number"):
        Schedule.parse('{"steps": [], "quiet_s": "long"}')


@pytest.mark.parametrize(("driver", "expected"), [("built-in", ""), ("java", ""), ("grpc", "FIFO")])
def test_only_grpc_clients_get_typed_topics_because_5_3_2_does_not_copy_them(driver: str, expected: str) -> None:
    workload = Ordered("run", clients=Clients([], NO_SECURITY, driver), history=History(), broker_config={})
    assert workload.type_of(workload.topic) == expected
