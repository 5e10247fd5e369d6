"""Schedules of faults: generated from a seed, or read from JSON."""

from __future__ import annotations

import json
from dataclasses import fields, replace
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest
from fake_engine import FakeEngine, fake_cluster

from rmqkit import faults
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import from_spec
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import NotFoundError, NotSupportedError, UsageError
from rmqkit.faults import (
    ClockSkew,
    Kill,
    NameServerKill,
    NameServerPause,
    Pause,
    Schedule,
    Step,
    create_fault,
)
from rmqkit.faults.registry import UnderTest, all_faults, parse_faults, registered_faults
from rmqkit.faults.schedule import (
    STEP_KEYS,
    random_schedule,
    split_supported,
)
from rmqkit.fields import changed_fields
from rmqkit.services import message_faults

EVERY = list(all_faults(UnderTest.CLUSTER).values())


def drawn(seed: int, **options: Any) -> Schedule:
    return Schedule.random(seed, **{"duration_s": 120.0, "faults": "all", **options})


def test_a_seed_always_gives_the_same_schedule() -> None:
    """The meaning of a seed must not change unnoticed with the version of rmqkit or Python."""
    schedule = drawn(7, duration_s=30.0, faults="kill,pause")
    assert schedule.lines() == [
        "1. after 3.4 s: kill a follower, for 10.4 s",
        "2. after 7.5 s: pause a follower, for 7.1 s",
    ]


def test_every_fault_of_the_package_can_be_in_a_schedule() -> None:
    items = [item for name, item in (vars(faults) | vars(message_faults)).items() if not name.startswith("_")]
    classes = {item for item in items if isinstance(item, type) and issubclass(item, faults.Fault)}
    bases = {faults.Fault, faults.PeerFault, message_faults.MessageFault}
    bases |= {message_faults.ConsumerFault, message_faults.ProducerFault}
    assert classes - bases == set(registered_faults().values()), "each fault needs a kind and an export"


def test_a_schedule_fits_into_its_duration() -> None:
    for seed in range(50):
        steps = drawn(seed, duration_s=200.0).steps
        assert 200.0 - 23.0 <= sum(step.gap_s + step.hold_s for step in steps) <= 200.0
        assert all(3.0 <= step.gap_s <= 8.0 and 5.0 <= step.hold_s <= 15.0 for step in steps)


def cluster_with(config: dict[str, str]) -> Cluster:
    spec = replace(ClusterSpec.local(base_port=20000, name="t"), config=config)
    return cast("Cluster", SimpleNamespace(spec=spec, peer_set=from_spec(spec)))


@pytest.mark.parametrize(("period", "seconds"), [(None, 30), ("10000", 10), ("45000", 45), ("1", 10), ("90000", 60)])
def test_a_nameserver_pause_must_last_until_a_broker_registers(period: str | None, seconds: int) -> None:
    cluster = cluster_with({"registerNameServerPeriod": period} if period else {})
    assert NameServerPause().min_duration_s(cluster) == seconds


def test_random_faults_are_held_long_enough_to_count() -> None:
    cluster, kinds = cluster_with({"registerNameServerPeriod": "10000"}), "kill,nameserver-pause"
    plain = drawn(7, duration_s=300.0, faults=kinds).steps
    expected = [step if isinstance(step.fault, Kill) else replace(step, hold_s=max(step.hold_s, 10)) for step in plain]
    assert list(random_schedule(cluster, 7, duration_s=300.0, faults=kinds).steps) == expected != list(plain)


def test_each_fault_is_drawn_once_before_repetitions() -> None:
    for seed in range(20):
        steps = drawn(seed, duration_s=23.0 * len(EVERY)).steps
        assert {step.fault.kind for step in steps[: len(EVERY)]} == set(all_faults(UnderTest.CLUSTER))


def test_drawn_faults_never_break_the_majority() -> None:
    cluster = fake_cluster()
    for seed in range(30):
        for step in drawn(seed).steps:
            for out in step.fault.out_of_service(step.fault.targets(cluster)):
                assert len(out) == 1, step


# ---- saved schedules


@pytest.mark.parametrize("seed", range(20))
def test_a_schedule_survives_json(seed: int) -> None:
    assert Schedule.parse(drawn(seed).to_json()) == drawn(seed)


def test_a_schedule_that_is_read_and_written_again_has_the_same_text() -> None:
    """Otherwise, the schedules of a run and of its replay look different."""
    text = Schedule((Step(ClockSkew(by_s=30), gap_s=0, hold_s=2.5),), quiet_s=3).to_json()
    assert Schedule.parse(text).to_json() == text


def test_a_schedule_can_be_written_by_hand() -> None:
    text = """{"steps": [
        {"fault": "kill", "target": "n1"},
        {"fault": "pause", "gap_s": 0, "hold_s": 2.5, "target": "majority", "allow_quorum_loss": true},
        {"fault": "kill", "gap_s": 0, "hold_s": 0, "failover": true},
        {"fault": "nameserver-kill"}
    ]}"""
    assert Schedule.parse(text) == Schedule(
        (
            Step(Kill("n1")),
            Step(Pause("majority"), gap_s=0, hold_s=2.5, allow_quorum_loss=True),
            Step(Kill(), gap_s=0, hold_s=0, failover=True),
            Step(NameServerKill()),
        )
    )
    assert Schedule.parse(Schedule.parse(text).to_json()) == Schedule.parse(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("kill the leader", "is not JSON"),
        ('{"steps": 3}', "has no list of steps"),
        ('{"steps": [{"fault": "kill"}], "stepps": []}', "has no field 'stepps'"),
        ('{"format": 9, "steps": [{"fault": "kill"}]}', "format 9"),
        ('{"seed": "x", "steps": [{"fault": "kill"}]}', "seed='x' of f.json should be a valid integer"),
        ('{"steps": [{"target": "n1"}]}', "step 1 names no fault"),
        ('{"steps": [{"fault": "kill"}, {"fault": "kil"}]}', "step 2: there is no fault 'kil'"),
        ('{"steps": [{"fault": "kill", "tarjet": "n1"}]}', "step 1: fault 'kill' has no field 'tarjet'"),
        ('{"steps": [{"fault": "kill", "target": 1}]}', "step 1: target=1 of fault 'kill' should be a valid string"),
        ('{"steps": [{"fault": "kill", "hold_s": "10"}]}', "step 1: hold_s='10' of a step should be a valid number"),
        ('{"steps": [{"fault": "kill", "gap_s": -1}]}', "step 1: gap_s=-1.0 of kill the leader"),
        ('{"steps": [{"fault": "kill", "allow_quorum_loss": 1}]}', "step 1: allow_quorum_loss=1"),
    ],
)
def test_errors_in_a_schedule_name_the_step(text: str, expected: str) -> None:
    with pytest.raises(UsageError) as caught:
        Schedule.parse(text, where="f.json")
    assert expected in caught.value.what


# ---- faults that a cluster supports


def test_impossible_steps_are_reported_before_the_run() -> None:
    engine = FakeEngine()
    cluster = fake_cluster(engine=engine)
    with pytest.raises(NotSupportedError, match="1 of 2 steps") as caught:
        Schedule((Step(Kill()), Step(Pause("majority")))).check(cluster)
    assert caught.value.details[0].startswith("step 2, pause a majority: no majority without ")
    Schedule((Step(Kill()), Step(Pause("majority"), allow_quorum_loss=True))).check(cluster)
    with pytest.raises(NotFoundError, match=r"^step \d of the schedule, .*: .*no peer 'n9'"):
        Schedule((Step(Kill()), Step(Kill("n9")))).check(cluster)
    assert engine.calls == []


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            '{"fault": "isolate", "hold_s": 300}',
            "hold_s is 300, but the fault ends by itself after 300 s",
        ),
        ('{"fault": "clock-skew", "auto_revert_s": 8, "hold_s": 9}', "the fault ends by itself after 8 s"),
        ('{"fault": "isolate", "target": "all", "allow_quorum_loss": true}', "affects no traffic"),
        ('{"fault": "transfer", "target": "leader"}', "leadership cannot be transferred to the current leader"),
        ('{"fault": "transfer", "target": "all"}', "leadership cannot be transferred to 3 peers"),
        ('{"fault": "cut-link", "target": "n1", "to": "n1"}', "a link between n1 and n1"),
    ],
)
def test_steps_that_would_fail_later_are_reported_before_the_run(text: str, expected: str) -> None:
    schedule = Schedule.parse(f'{{"steps": [{{"fault": "kill"}}, {text}]}}')
    with pytest.raises(NotSupportedError, match="1 of 2 steps") as caught:
        schedule.check(fake_cluster())
    assert caught.value.details[0].startswith("step 2, ")
    assert expected in caught.value.details[0]


def test_steps_that_may_become_possible_are_accepted() -> None:
    """n0 leads now, but not after it has been killed."""
    Schedule.parse(
        '{"steps": [{"fault": "kill"}, {"fault": "transfer", "target": "n0"},'
        ' {"fault": "isolate", "hold_s": 3600, "auto_revert_s": 4000}]}'
    ).check(fake_cluster())


@pytest.mark.parametrize(
    "kind", [kind for kind in EVERY if any(f.name == "auto_revert_s" for f in fields(cast("Any", kind)))]
)
@pytest.mark.parametrize("value", [0.0, -1.0, float("nan"), float("inf")])
def test_the_time_limit_of_a_fault_needs_seconds(kind: type[Any], value: float) -> None:
    with pytest.raises(UsageError, match="auto_revert_s="):
        kind(auto_revert_s=value)


def test_unsupported_faults_are_skipped_with_a_message() -> None:
    cluster = fake_cluster()
    choices = parse_faults("kill,nameserver-kill", UnderTest.CLUSTER)
    assert split_supported(cluster, choices) == (choices, [])
    attached = Cluster(peer_set=cluster.peer_set, nameservers=cluster.nameservers, pool=cluster.pool)
    supported, left_out = split_supported(attached, parse_faults("kill,transfer", UnderTest.CLUSTER))
    assert supported == []
    assert [line.split(":")[0] for line in left_out] == ["kill is left out", "transfer is left out"]
    assert all("read-only" in line for line in left_out)


# ---- the registry


def test_every_fault_survives_json() -> None:
    for kind, fault in all_faults(UnderTest.CLUSTER).items():
        assert fault.kind == kind
        names = {field.name for field in fields(cast("Any", fault))}
        assert not names & set(STEP_KEYS), f"{kind}: a step has these already"
        for instances in (fault(), *(fault.random(Random(seed)) for seed in range(10))):
            values = changed_fields(instances)
            assert create_fault(kind, **json.loads(json.dumps(values))) == instances
            assert instances.describe()


def test_a_schedule_for_a_group_without_traffic_is_refused() -> None:
    peer_set = from_spec(ClusterSpec.local(base_port=20000, name="t", groups=2))
    cluster = cast("Cluster", SimpleNamespace(peer_set=peer_set))
    other = Step(Kill("RaftNode01/leader"))
    with pytest.raises(UsageError, match="no step of the schedule affects RaftNode00"):
        Schedule((other,)).check_affects(cluster, "RaftNode00")
    Schedule((other,)).check_affects(cluster, "RaftNode01")
    for own_steps in (Step(Kill(group="RaftNode00")), Step(NameServerKill())):
        Schedule((other, own_steps)).check_affects(cluster, "RaftNode00")


@pytest.mark.parametrize(
    ("mode", "kind", "target"), [("dledger", "transfer", "follower"), ("single", "kill", "leader")]
)
def test_random_faults_keep_the_group_that_a_target_names(mode: str, kind: str, target: str) -> None:
    cluster = fake_cluster()
    cluster.peer_set = from_spec(ClusterSpec.local(base_port=20000, name="t", groups=2, mode=mode))
    second = cluster.peer_set.groups[1]
    choices = parse_faults(f"{kind}:target={second}/{target}", UnderTest.CLUSTER)
    if mode == "dledger":  # otherwise, this would ask the group for its master
        assert split_supported(cluster, choices) == (choices, [])
    steps = random_schedule(cluster, 1, duration_s=300, faults=choices).steps
    assert {step.fault.groups(cluster) for step in steps} == {(second,)}


@pytest.mark.parametrize("options", [{"faults": []}, {"duration_s": 0.0}, {"duration_s": float("inf")}])
def test_an_empty_schedule_is_refused(options: dict[str, Any]) -> None:
    with pytest.raises(UsageError):
        drawn(1, **options)
    with pytest.raises(UsageError, match="without a step"):
        Schedule(())


def test_a_random_schedule_keeps_the_fields_that_the_user_has_set() -> None:
    steps = drawn(7, faults="kill:target=n2:hold_s=2.5,busy:times=5").steps
    assert {str(step.fault) for step in steps} == {"kill n2", "inject busy 5 times"}
    assert {step.hold_s for step in steps if isinstance(step.fault, Kill)} == {2.5}
