"""Unit tests of the drill's measurements. tests/cluster runs real drills."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import MagicMock

import pytest

from rmqkit.checks import judge, longest_gap_s
from rmqkit.client.broker import RuntimeInfo
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer, PeerSet
from rmqkit.cluster.status import ClusterStatus, NameServerStatus, PeerStatus, join_views
from rmqkit.errors import FaultError, NotReadyError
from rmqkit.faults import Kill, Schedule, Step
from rmqkit.history import History, Outcome, ReadRecord, SendRecord, load_history
from rmqkit.load.runner import Load
from rmqkit.load.statistics import SecondStats, Summary
from rmqkit.runs import execution
from rmqkit.runs.execution import (
    RunPlan,
    RunResult,
    drill_schedule,
    kill_leader_during,
    measure_throughput,
    run_schedule,
)
from rmqkit.transport.connect import NO_SECURITY

SECOND = 1_000_000_000


def history(*ends: tuple[float, Outcome]) -> History:
    made = History()
    for number, (end_s, outcome) in enumerate(ends):
        made.add_send(SendRecord(f"m{number}", "T", 0, int(end_s * SECOND), outcome, 0, number, "", ""))
    return made


def test_the_outage_is_the_longest_time_between_two_acknowledgements() -> None:
    """Threads finish their sends in any order, and a refused send does not end an outage."""
    ok, no = Outcome.ACKNOWLEDGED, Outcome.REFUSED
    assert longest_gap_s(history((7.0, ok), (1.0, ok), (3.0, no), (1.5, ok), (9.0, no))) == 5.5


def test_an_offset_that_moves_back_in_a_failover_is_reported_but_does_not_fail_the_run() -> None:
    recorded = Path(__file__).parents[1] / "histories" / "failed-offset-moved-back-after-the-fault.jsonl"
    verdict = judge(load_history(recorded), RunPlan(acked=10).thresholds(3))
    assert str(verdict.status) == "PASSED"
    assert "offset-moved-back" in {note.kind for note in verdict.notes}


def test_a_chaos_run_records_its_groups_committed_offsets(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[tuple[str, str]] = []
    deleted: list[str] = []

    def committed(
        _nameservers: object, consumer_group: str, *, topic: str, **_: object
    ) -> AbstractContextManager[None]:
        asked.append((consumer_group, topic))
        return nullcontext()

    def listeners(_nameservers: object, *, topic: str, **_: object) -> Any:
        made = MagicMock(consumer_group=f"{topic}_group")
        made.__enter__.return_value = made
        return made

    monkeypatch.setattr(execution, "CommittedOffsets", committed)
    monkeypatch.setattr(execution, "SteadyConsumer", listeners)
    monkeypatch.setattr(execution, "delete_topic", lambda _cluster, topic, **_: deleted.append(topic))
    monkeypatch.setattr(execution, "delete_consumer_group", lambda _cluster, name, **_: deleted.append(name))
    cluster: Any = SimpleNamespace(nameservers=["127.0.0.1:1"], security=NO_SECURITY)
    with execution._consumer_group(cluster, "T", group="RaftNode00", plan=RunPlan(), history=History()) as group:
        assert group is not None
        assert asked == [("T_group", "T")]
        assert deleted == []
    assert deleted == ["%RETRY%T_group", "T_group"]


def test_a_drill_checks_what_its_consumer_group_received(monkeypatch: pytest.MonkeyPatch) -> None:
    class Group:
        """A consumer that receives nothing and reports that it is drained."""

        consumer_group = "g"

        def drain(self, *, timeout_s: float) -> bool:
            recorded.add_consumer_end(self.consumer_group, drained=True)
            return timeout_s > 0

    recorded = history((1.0, Outcome.ACKNOWLEDGED))
    peer = Peer("RaftNode00", "n0", "127.0.0.1:1", "127.0.0.1:2")
    peer_set = SimpleNamespace(of=lambda _group: (peer,), groups=("RaftNode00",))
    cluster = MagicMock(peer_set=peer_set, timeout_s=1.0)
    monkeypatch.setattr(Schedule, "check", lambda *_: None)
    monkeypatch.setattr(execution, "_consumer_group", lambda *_, **__: nullcontext(Group()))
    monkeypatch.setattr(execution, "_new_topic", lambda *_, **__: nullcontext("T"))
    inject = MagicMock(return_value=nullcontext(MagicMock()))
    monkeypatch.setattr(execution, "inject", inject)
    monkeypatch.setattr(execution, "_traffic", lambda *_, **__: nullcontext(MagicMock()))
    monkeypatch.setattr(execution, "read_back", lambda *_, **__: {})
    monkeypatch.setattr(execution, "find_lost", lambda *_, **__: None)
    verdict = run_schedule(cluster, drill_schedule(cluster), history=recorded).verdict
    assert [(finding.kind, finding.examples) for finding in verdict.violations] == [("consumer-lost", ("m0",))]
    assert inject.call_args.args == (cluster, Kill())
    assert inject.call_args.kwargs["failover"], "the old leader is started when a new one serves"


def run_without_n2(
    monkeypatch: pytest.MonkeyPatch, *, on_n1: tuple[str, ...], back_at_last: bool = False, out_of_sync: bool = False
) -> RunResult:
    """Run two faults. The first leaves n2 either in a higher term, or out of sync despite a complete log.

    m0 and m1 are acknowledged.
    """
    peers = tuple(Peer("g", f"n{number}", f"127.0.0.1:{number}", f"127.0.0.1:4{number}") for number in range(3))
    log, shorter = (RuntimeInfo({"commitLogMaxOffset": str(end), "dispatchBehindBytes": "0"}) for end in (900, 500))
    views = (
        PeerStatus(peers[0], "n0", 4, broker_id=0, role="SYNC_MASTER", runtime=log, position=900),
        PeerStatus(peers[1], "n0", 4, broker_id=2, role="SLAVE", runtime=log, position=900),
        PeerStatus(peers[2], "n0", 4, broker_id=3, role="SLAVE", runtime=log, position=900, in_sync=False)
        if out_of_sync
        else PeerStatus(peers[2], None, 5, broker_id=3, role="SLAVE", runtime=shorter, position=500),
    )
    table = NameServerStatus("ns", {"g": {0: "127.0.0.1:0", 2: "127.0.0.1:1", 3: "127.0.0.1:2"}})
    cluster = MagicMock(peer_set=PeerSet(peers), timeout_s=1.0)
    cluster.status.return_value = ClusterStatus((join_views("g", views, (table,), cluster.peer_set),), (table,))
    late = NotReadyError("g did not catch up")
    cluster.wait_caught_up.side_effect = None if back_at_last else late

    def read(_pool: object, replicas: dict[str, str], *, topic: str, history: History) -> dict[str, str]:
        for replica in replicas:
            for number, message in enumerate(on_n1 if replica == "n1" else ("m0", "m1")):
                history.add_read(ReadRecord(replica, message, topic, 0, number))
            history.add_read_end(replica, reached_end=True)
        return {}

    faults = MagicMock()
    faults.return_value.__exit__.side_effect = [late]  # a second fault would be an error
    monkeypatch.setattr(execution, "inject", faults)
    monkeypatch.setattr(Schedule, "check", lambda *_: None)
    monkeypatch.setattr(execution, "_new_topic", lambda *_, **__: nullcontext("T"))
    monkeypatch.setattr(execution, "_traffic", lambda *_, **__: nullcontext(MagicMock()))
    monkeypatch.setattr(execution, "read_back", read)
    monkeypatch.setattr(execution, "find_lost", lambda *_, **__: None)
    steps = (Step(Kill("n2"), gap_s=0, hold_s=0), Step(Kill("n1"), gap_s=0, hold_s=0))
    sent = history((1.0, Outcome.ACKNOWLEDGED), (2.0, Outcome.ACKNOWLEDGED))
    return run_schedule(cluster, Schedule(steps), plan=RunPlan(consume=False), history=sent)


@pytest.mark.parametrize(
    ("on_n1", "status"), [(("m0", "m1"), "INCONCLUSIVE"), (("m0",), "FAILED")], ids=["nothing lost", "one lost"]
)
def test_a_replica_that_never_returns_is_reported_and_the_others_are_checked(
    on_n1: tuple[str, ...], status: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    verdict = run_without_n2(monkeypatch, on_n1=on_n1).verdict
    assert str(verdict.status) == status
    (reason,) = [doubt.text for doubt in verdict.doubts if doubt.kind == "reader-incomplete"]
    assert reason.startswith("n2 was not read to its end: n2 is in term 5 and cannot follow n0, the leader of term 4")


def test_a_replica_that_stays_out_of_sync_is_reported_even_with_a_complete_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    verdict = run_without_n2(monkeypatch, on_n1=("m0", "m1"), out_of_sync=True).verdict
    assert [doubt.text for doubt in verdict.doubts if doubt.kind == "reader-incomplete"] == [
        "n2 was not read to its end: n2 is not in the SyncStateSet"
    ]


def test_a_run_does_not_pass_if_a_late_replica_caused_faults_to_be_skipped(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with pytest.raises(NotReadyError, match="g did not catch up"):
        run_without_n2(monkeypatch, on_n1=("m0", "m1"), back_at_last=True)


def test_traffic_that_ends_before_the_leader_kill_is_an_error() -> None:
    class Ended:
        def wait_for(self, at_s: float) -> bool:
            assert at_s == 20.0
            return False

    with pytest.raises(FaultError, match="the traffic ended before 20 s: no leader was killed"):
        kill_leader_during(cast("Cluster", None), at_s=20.0)(cast("Load", Ended()))


@pytest.mark.parametrize(("bound_s", "status"), [(0.0, "PASSED"), (60.0, "PASSED"), (2.0, "FAILED")])
def test_an_outage_limit_can_fail_a_drill(bound_s: float, status: str) -> None:
    """In the recorded run, a 4.5.1 leader was killed, and nothing was acknowledged for about six seconds."""
    recorded = Path(__file__).parents[1] / "histories" / "passed-drill-4.5.1-leader-killed.jsonl"
    plan = RunPlan(acked=20, max_outage_s=bound_s)
    verdict = judge(load_history(recorded), plan.thresholds(3))
    assert str(verdict.status) == status, str(verdict)
    assert {violation.kind for violation in verdict.violations} == (set() if status == "PASSED" else {"outage"})


@pytest.fixture
def measured(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Fake the load. The test sets its ``summary``, and ``topics`` tracks the existing topics."""
    found: dict[str, Any] = {"topics": set()}
    monkeypatch.setattr("rmqkit.load.runner.Load.run", lambda _load: found["summary"])
    monkeypatch.setattr("rmqkit.runs.execution.create_topic", lambda _cluster, topic, **_: found["topics"].add(topic))
    monkeypatch.setattr(
        "rmqkit.runs.execution.delete_topic", lambda _cluster, topic, **_: found["topics"].remove(topic)
    )
    found["cluster"] = SimpleNamespace(
        peer_set=SimpleNamespace(group_name=lambda _group: "RaftNode00"),
        nameservers=["127.0.0.1:1"],
        security=NO_SECURITY,
    )
    return found


def summary(ended_by: str, *acknowledged: int) -> Summary:
    windows = tuple(SecondStats(second=second, acknowledged=send) for second, send in enumerate(acknowledged))
    return Summary(
        command="produce", run_id="r", seed=0, started_at="", start_ns=0, duration_s=5.0, ended_by=ended_by,
        topic="T", per_second=windows,
    )  # fmt: skip


def test_full_speed_is_the_median_second_excluding_warm_up_and_late_results(measured: dict[str, Any]) -> None:
    measured["summary"] = summary("duration", 5, 900, 1000, 400, 1100, 7)
    assert measure_throughput(measured["cluster"]) == 950
    assert not measured["topics"]


def test_ctrl_c_during_the_speed_measurement_stops_the_whole_run(measured: dict[str, Any]) -> None:
    """A load treats the first Ctrl-C as a normal stop."""
    measured["summary"] = summary("interrupt", 5, 900)
    with pytest.raises(KeyboardInterrupt):
        measure_throughput(measured["cluster"])
    assert not measured["topics"]
