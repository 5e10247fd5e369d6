"""Faults that hit several groups or a whole host."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import PeerSet, from_spec
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.drills.runs.plan import RandomFaults, RunPlan
from rmqkit.drills.runs.start import run_plan
from rmqkit.errors import FaultError, NotFoundError, UsageError
from rmqkit.faults import Fault, Isolate, Kill, Pause, Ring, Schedule, Step
from rmqkit.faults.injection import check_quorum
from rmqkit.faults.schedule import random_schedule

A, B, C = GROUPS = ("RaftNode00", "RaftNode01", "RaftNode02")


@pytest.fixture
def cluster() -> Any:
    """Two groups, each led by n0, and two NameServers."""
    spec = ClusterSpec.local(base_port=20000, groups=2, nameservers=2)
    peer_set = from_spec(spec)
    cluster = SimpleNamespace(
        spec=spec,
        name="t",
        peer_set=peer_set,
        peers=peer_set.peers,
        nameserver_services=("namesrv0", "namesrv1"),
        leader=lambda group: peer_set.of(group)[0],
        require_control=lambda *_: None,
        state=lambda _: SimpleNamespace(running=True, paused=False),
        excluded_by_faults=[],
        unsupported_reason=lambda *_: "",
        backend=None,
    )
    cluster.host_of = partial(Cluster.host_of, cluster)
    return cluster


def hit(cluster: Any, fault: Fault) -> str:
    return fault.target_text(cluster, fault.targets(cluster))


@pytest.mark.parametrize(
    ("fault", "expected"),
    [
        (Step(Kill()).in_group(B).fault, f"{B}/n0"),
        (Step(Kill(group="all")).in_group(B).fault, f"{A}/n0,{B}/n0"),
        (Step(Pause("host:0")).in_group(B).fault, f"{A}/n0,{B}/n0,namesrv0"),
        (Kill("n1", group=f"{B},{A}"), f"{B}/n1,{A}/n1"),
        (Kill("host:2"), f"{A}/n2,{B}/n2"),
        (Kill("host:1", group=B), f"{B}/n1"),
    ],
)
def test_what_a_fault_hits(cluster: Any, fault: Fault, expected: str) -> None:
    assert hit(cluster, fault) == expected


def test_a_deployment_has_real_hosts(cluster: Any) -> None:
    cluster.peers = tuple(replace(p, address=f"{host}:1") for p, host in zip(cluster.peers, "abcbcd", strict=True))
    cluster.peer_set, cluster.nameserver_hosts = PeerSet(cluster.peers), {"namesrv0": "b", "namesrv1": "e"}
    assert hit(cluster, Kill("host:b")) == hit(cluster, Kill("host:1")) == f"{A}/n1,{B}/n0,namesrv0"
    with pytest.raises(NotFoundError, match="no host:9"):
        hit(cluster, Kill("host:9"))


def test_a_scope_that_a_fault_lacks_is_refused(cluster: Any) -> None:
    for fault in (Isolate("host:0"), Ring(group="all")):
        with pytest.raises(UsageError, match="cannot hit"):
            hit(cluster, fault)
    with pytest.raises(UsageError, match="does not support --scope host"):
        RandomFaults(faults="isolate", scope="host")


def test_each_leader_is_isolated_from_its_own_group(cluster: Any) -> None:
    first, second, both = (f.flows(cluster, f.targets(cluster)) for f in (Isolate(group=g) for g in (A, B, "all")))
    assert both == first + second


def test_every_group_must_keep_its_majority(cluster: Any) -> None:
    check_quorum(cluster, cluster.peers[2:4], allow_quorum_loss=False)
    with pytest.raises(FaultError, match=f"1 of 3 peers of {B}"):
        check_quorum(cluster, cluster.peers[2:5], allow_quorum_loss=False)


def test_a_random_schedule_has_every_group_and_scope(cluster: Any) -> None:
    schedule = random_schedule(cluster, 1, duration_s=600, faults="kill", scopes=Kill.scopes)
    places = {step.get("group") or step["target"] for step in schedule.as_dict()["steps"]}
    assert places == {A, B, "all", "host:0", "host:1", "host:2"}
    assert Schedule.parse(schedule.to_json()) == schedule


def test_a_scope_never_reaches_beyond_the_chosen_group(cluster: Any) -> None:
    (step,) = random_schedule(cluster, 1, duration_s=1, faults="kill", group=B, scopes=["host"]).steps
    assert step.fault.groups(cluster) == (B,)
    with pytest.raises(UsageError, match="would hit other groups"):
        run_plan(RunPlan(groups=2, group="RaftNode01"), RandomFaults(scope="group,groups"))


def test_a_scope_without_a_fault_is_named(cluster: Any, caplog: pytest.LogCaptureFixture) -> None:
    faults = RandomFaults(faults="kill", scope="groups,host", seed=1, duration_s=1)
    faults.draw(cluster, RunPlan())
    assert [line.partition(":")[0] for line in caplog.messages] == ["the scope host is left out"]
