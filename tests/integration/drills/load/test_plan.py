"""The options of a load, its pace, and the checks of the cluster before it starts."""

from __future__ import annotations

import socket
import threading

import pytest
from loopback_broker import QUEUES, LoopbackBroker

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.drills.load.plan import Pacer, ReceivePlan, SendPlan
from rmqkit.drills.load.preparation import prepare_load
from rmqkit.errors import ClusterError, NoLeaderError, NotFoundError, NotSupportedError, UsageError


def test_the_defaults_match_the_benchmark_of_the_tutorial() -> None:
    plan = SendPlan()
    assert (plan.topic, plan.tag, plan.body, plan.threads) == ("TopicTest", "TagA", b"Test", 10)
    assert (plan.rate, plan.duration_s, plan.count, plan.batch) == (None, None, None, 1)
    assert (ReceivePlan().consumer_group, ReceivePlan().expression) == ("test_consumer_group", "*")


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"rate": 0.0}, "--rate 0 is"),
        ({"rate": -1.0}, "--rate -1 is"),
        ({"rate": float("nan")}, "--rate nan is"),
        ({"rate": float("inf")}, "--rate inf is"),
        ({"threads": 0}, "--threads 0 is"),
        ({"threads": -3}, "--threads -3 is"),
        ({"threads": 1_000_000}, "--threads 1000000 is"),
        ({"size": 0}, "--size 0 is"),
        ({"size": -4}, "--size -4 is"),
        ({"size": 1 << 30}, "--size 1073741824 is"),
        ({"batch": 0}, "--batch 0 is"),
        ({"duration_s": 0.0}, "--duration 0 is"),
        ({"duration_s": -1.0}, "--duration -1 is"),
        ({"duration_s": float("nan")}, "--duration nan is"),
        ({"duration_s": float("inf")}, "--duration inf is"),
        ({"count": 0}, "--count 0 is"),
        ({"count": 3, "batch": 4}, "--count 3 is less than one --batch 4"),
        ({"topic": "a topic"}, "not a topic name: 'a topic'"),
        ({"topic": ""}, "not a topic name: ''"),
        ({"topic": "T" * 128}, "not a topic name"),
        ({"tag": "A || B"}, "--tag 'A || B' is"),
    ],
)
def test_invalid_plans_are_refused(changes: dict[str, object], text: str) -> None:
    with pytest.raises(UsageError) as caught:
        SendPlan(**changes)  # type: ignore[arg-type]
    assert text in caught.value.what
    assert caught.value.hint


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"consumer_group": "a group"}, "not a group name: 'a group'"),
        ({"consumer_group": ""}, "not a group name: ''"),
        ({"expression": ""}, "invalid --expression ''"),
        ({"expression": "A || "}, "invalid --expression 'A || '"),
        ({"topic": "a/b"}, "not a topic name"),
        ({"threads": 0}, "--members 0 is"),
        ({"duration_s": -1.0}, "--duration -1 is"),
        ({"count": -1}, "--count -1 is"),
    ],
)
def test_invalid_consumers_are_refused(changes: dict[str, object], text: str) -> None:
    with pytest.raises(UsageError) as caught:
        ReceivePlan(**changes)  # type: ignore[arg-type]
    assert text in caught.value.what


def test_bodies_are_reproducible_and_incompressible() -> None:
    body = SendPlan(size=1000).body
    assert body == SendPlan(size=1000).body
    assert len(set(body)) > 200


def simulate_pace(pace: Pacer, now: float, answers: list[float]) -> tuple[list[float], list[float]]:
    """Return when messages were sent and when they were due, given the latency of each answer."""
    sent, due = [], []
    for answer_s in answers:
        now += pace.left_s(now)
        sent.append(now)
        due.append(pace.record_send(now))
        now += answer_s
    return sent, due


def test_the_rate_does_not_depend_on_the_latency() -> None:
    sent, due = simulate_pace(Pacer(10.0, interval_s=2.0), 7.0, [0.5, 1.5, 0.0, 1.0])
    assert sent == due == [10.0, 12.0, 14.0, 16.0]


def test_without_a_fixed_schedule_a_pause_causes_no_burst() -> None:
    sent, _ = simulate_pace(Pacer(10.0, interval_s=2.0), 10.0, [9.0, 0.5, 0.0, 0.0])
    assert sent == [10.0, 19.0, 19.5, 21.0]


def test_a_fixed_schedule_catches_up_after_a_pause() -> None:
    """A tool that restarts its schedule after a slow answer hides the delay (coordinated omission)."""
    sent, due = simulate_pace(Pacer(10.0, interval_s=2.0, catch_up=True), 10.0, [9.0, 0.5, 0.0, 0.0, 0.0, 0.0])
    assert due == [10.0, 12.0, 14.0, 16.0, 18.0, 20.0]
    assert sent == [10.0, 19.0, 19.5, 19.5, 19.5, 20.0]


def run_survey(cluster: LoopbackBroker, plan: SendPlan | None = None, *, topic: str = "TopicTest") -> int:
    with ChannelPool() as pool:
        return prepare_load(pool, [cluster.address], topic=topic, plan=plan)


@pytest.mark.parametrize(
    ("version", "dledger", "works"), [("V4_5_1", "true", False), ("V4_5_1", "false", True), ("V4_8_0", "true", True)]
)
def test_batches_are_refused_if_the_broker_does_not_support_them(
    loopback_broker: LoopbackBroker, version: str, dledger: str, works: bool
) -> None:
    loopback_broker.version, loopback_broker.config["enableDLegerCommitLog"] = version, dledger
    if works:
        assert run_survey(loopback_broker, SendPlan(batch=2))
        return
    with pytest.raises(NotSupportedError, match=r"runs RocketMQ 4\.5\.1, whose DLedger mode has no batches"):
        run_survey(loopback_broker, SendPlan(batch=2))
    assert run_survey(loopback_broker, SendPlan(batch=1))


def test_a_missing_topic_is_created_if_brokers_allow_it(loopback_broker: LoopbackBroker) -> None:
    host, _, port = loopback_broker.address.partition(":")
    loopback_broker.config.update(brokerIP1=host, listenPort=port)
    loopback_broker.config.update(
        enableDLegerCommitLog="false", brokerName="b", brokerId="0", brokerRole="ASYNC_MASTER"
    )
    run_survey(loopback_broker, SendPlan(topic="New"), topic="New")
    assert "New" in loopback_broker.topics


def test_a_topic_missing_only_at_the_nameserver_is_not_created_again(loopback_broker: LoopbackBroker) -> None:
    """Creating it again would replace its number of queues with the default (rocketmq #3381)."""
    answer, asked = loopback_broker.answer, list[int]()

    def registered_late(command: Command) -> Command | None:
        asked.append(command.code)
        if command.code == RequestCode.GET_ROUTEINTO_BY_TOPIC and asked.count(command.code) < 4:
            return Command.answer(command, code=17, remark="no route")
        return answer(command)

    loopback_broker.answer = registered_late  # type: ignore[method-assign]
    queues = run_survey(loopback_broker, SendPlan())
    assert queues == QUEUES
    assert RequestCode.UPDATE_AND_CREATE_TOPIC not in asked


def test_a_missing_topic_is_an_error_if_brokers_do_not_create_topics(loopback_broker: LoopbackBroker) -> None:
    loopback_broker.config["autoCreateTopicEnable"] = "false"
    with pytest.raises(
        NotFoundError, match=r"no topic 'New', and b at .* does not create topics automatically"
    ) as caught:
        run_survey(loopback_broker, SendPlan(topic="New"), topic="New")
    assert "rmqkit create-topic New" in caught.value.hint
    assert "New" not in loopback_broker.topics


def test_a_consumer_creates_no_topic(loopback_broker: LoopbackBroker) -> None:
    with pytest.raises(NotFoundError, match="no topic 'New'"):
        run_survey(loopback_broker, None, topic="New")
    assert "New" not in loopback_broker.topics


def test_a_nameserver_that_does_not_answer_is_named(loopback_broker: LoopbackBroker) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        dead = f"127.0.0.1:{listener.getsockname()[1]}"
    with ChannelPool() as pool:
        with pytest.raises(ClusterError, match=f"(?s)no NameServer answers.*{dead}"):
            prepare_load(pool, [dead], topic="T", plan=SendPlan())
        queues = prepare_load(pool, [dead, loopback_broker.address], topic="TopicTest", plan=SendPlan())
        assert queues == QUEUES
        with pytest.raises(UsageError, match="not an address: 'nonsense'"):
            prepare_load(pool, ["nonsense"], topic="T", plan=SendPlan())
        with pytest.raises(UsageError, match="no NameServer was given"):
            prepare_load(pool, [], topic="T", plan=SendPlan())


def test_a_nameserver_that_closes_the_connection_may_need_tls() -> None:
    def close_unheard() -> None:
        stream, _ = listener.accept()
        with stream:
            stream.recv(4096)

    with socket.create_server(("127.0.0.1", 0)) as listener, ChannelPool() as pool:
        closing = threading.Thread(target=close_unheard)
        closing.start()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        with pytest.raises(ClusterError, match="no NameServer answers") as caught:
            prepare_load(pool, [address], topic="T", plan=SendPlan())
        closing.join()
    assert "tls.enable=true" in caught.value.hint


def test_a_load_does_not_start_without_a_master(loopback_broker: LoopbackBroker) -> None:
    loopback_broker.master = False
    with pytest.raises(NoLeaderError, match="no master is registered"):
        run_survey(loopback_broker, SendPlan())
