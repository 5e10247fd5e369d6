"""Problems of consumer groups that are hard to cause on real brokers. tests/cluster has the others."""

from __future__ import annotations

import json
import time
from types import SimpleNamespace
from typing import Any

import pytest
from loopback_broker import LoopbackBroker

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster import consumer_groups
from rmqkit.cluster.consumer_groups import ConsumerGroupStatus, Inspector


def by_queue(items: dict[int, Any]) -> str:
    """Return a table whose keys are queues of TopicTest, as fastjson writes it."""
    key = '{{"brokerName":"b","queueId":{},"topic":"TopicTest"}}'
    return "{" + ",".join(f"{key.format(queue)}:{json.dumps(item)}" for queue, item in items.items()) + "}"


class Shop(LoopbackBroker):
    """A healthy group "shop". Its two members hold one queue each, and have read 10 of its 12 messages."""

    def __init__(self) -> None:
        super().__init__()
        self.held = {"a": [0], "b": [1]}
        self.tags = {"a": "paid || sent", "b": "sent||paid"}
        self.models = {"a": "CLUSTERING", "b": "CLUSTERING"}
        self.consume_type = "CONSUME_PASSIVELY"
        self.settings: dict[str, int] = {}
        self.start = 0
        self.topic_config = {"readQueueNums": 2, "writeQueueNums": 2, "perm": 6}
        self.offsets = {0: 10, 1: 10}
        self.pull_code = 19  # no new message
        self.groups_code = 0
        self.failing = False
        self.ports = [1]

    def answer(self, command: Command) -> Command | None:
        ranges = {
            queue: {"minOffset": self.start, "maxOffset": 12} for queue in range(self.topic_config["writeQueueNums"])
        }
        body: object
        match command.code:
            case RequestCode.GET_CONSUMER_CONNECTION_LIST if not self.held:
                return Command.answer(command, code=206)
            case RequestCode.GET_CONSUMER_CONNECTION_LIST:
                body = {
                    "connectionSet": [
                        {"clientId": name, "clientAddr": f"{name}:{port}"} for name in self.held for port in self.ports
                    ],
                    "subscriptionTable": {"TopicTest": {"subString": self.tags["a"]}},
                    "messageModel": self.models["a"],
                }
            case RequestCode.GET_CONSUMER_RUNNING_INFO:
                return self._running_info(command)
            case RequestCode.GET_PRODUCER_CONNECTION_LIST:
                body = {"connectionSet": []}
            case RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG if self.groups_code:
                return Command.answer(command, code=self.groups_code)
            case RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG:
                body = {"subscriptionGroupTable": {"shop": self.settings}}
            case RequestCode.GET_ALL_CONSUMER_OFFSET:
                body = {"offsetTable": {"TopicTest@shop": self.offsets}}
            case RequestCode.GET_ALL_TOPIC_CONFIG:
                body = {"topicConfigTable": dict.fromkeys(self.topics, self.topic_config)}
            case RequestCode.GET_MIN_OFFSET | RequestCode.GET_MAX_OFFSET | RequestCode.PULL_MESSAGE:
                return self._read_queue(command)
            case RequestCode.GET_TOPIC_STATS_INFO:
                return Command.answer(command, body=f'{{"offsetTable":{by_queue(ranges)}}}'.encode())
            case _:
                return super().answer(command)
        return Command.answer(command, body=json.dumps(body).encode())

    def _read_queue(self, command: Command) -> Command:
        if command.code == RequestCode.PULL_MESSAGE:
            ext = {"nextBeginOffset": "12", "minOffset": "0", "maxOffset": "12", "suggestWhichBrokerId": "0"}
            return Command.answer(command, code=self.pull_code, ext=ext)
        has_end = command.code == RequestCode.GET_MAX_OFFSET and int(command.ext["queueId"]) < 2
        return Command.answer(command, ext={"offset": "12" if has_end else "0"})

    def _running_info(self, command: Command) -> Command:
        name = command.ext["clientId"]
        if name not in self.models:
            return Command.answer(command, code=3)
        properties = json.dumps(
            {"PROP_CONSUME_TYPE": self.consume_type, "messageModel": self.models[name], "PROP_CONSUMEORDERLY": "true"}
        )
        rates = json.dumps({"TopicTest": {"consumeFailedTPS": float(self.failing)}})
        subscriptions = json.dumps([{"topic": "TopicTest", "subString": self.tags.get(name, self.tags["a"])}])
        table = by_queue({queue: {} for queue in self.held[name]})
        text = (
            f'{{"properties":{properties},"subscriptionSet":{subscriptions},"mqTable":{table},"statusTable":{rates}}}'
        )
        return Command.answer(command, body=text.encode())


def inspect(name: str = "shop", **changes: object) -> ConsumerGroupStatus:
    with Shop() as shop, ChannelPool() as pool:
        vars(shop).update(changes)
        return Inspector(pool, [shop.address]).consumer_group(name)


ONE_QUEUE = {"topic_config": {"readQueueNums": 1, "writeQueueNums": 1, "perm": 4}, "held": {"a": [0]}}
BROADCAST = {"held": {"a": [0, 1], "b": [0, 1]}, "models": dict.fromkeys("ab", "BROADCASTING")}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, {}),
        ({"tags": {"a": "paid", "b": "sent"}}, {"different-subscriptions": "error"}),
        ({"tags": {"a": "paid", "b": "sent"}, "models": {"a": "CLUSTERING"}}, {"member-not-checked": "warning"}),
        ({"held": {"a": [0], "b": [0]}}, {"unassigned-queues": "error", "shared-queues": "warning"}),
        ({"held": {"a": [], "b": []}, "consume_type": "CONSUME_ACTIVELY"}, {"assignment-not-checked": "warning"}),
        ({"ports": [1, 2]}, {}),
        ({"ports": [1, 2], "held": {"a": [0]}}, {"equal-client-ids": "error"}),
        ({"pull_code": 16}, {"age-not-checked": "warning"}),
        (ONE_QUEUE, {"hidden-messages": "error"}),
        ({**ONE_QUEUE, "offsets": {0: 10}}, {"hidden-messages": "warning"}),
        (
            {"held": {"a": [0], "b": [1], "c": []}, "models": dict.fromkeys("abc", "CLUSTERING")},
            {"idle-members": "warning"},
        ),
        (BROADCAST, {}),
        ({**BROADCAST, "settings": {"consumeBroadcastEnable": False}}, {"broadcast-disabled": "error"}),
        ({"settings": {"consumeBroadcastEnable": False}}, {}),
        ({"models": {"a": "CLUSTERING", "b": "BROADCASTING"}}, {"different-models": "error"}),
        ({"start": 11}, {"expired-messages": "warning"}),
        ({"config": {"brokerPermission": "2"}}, {"topic-not-readable": "error"}),
        ({"held": {}}, {"no-member": "error"}),
        ({"held": {}, "topics": {"TopicTest", "DefaultHeartBeatSyncerTopic"}}, {"no-member": "warning"}),
        ({"master": False}, {"not-checked": "error"}),
    ],
)
def test_each_problem_is_found_alone(
    monkeypatch: pytest.MonkeyPatch, changes: dict[str, Any], expected: dict[str, str]
) -> None:
    monkeypatch.setattr(consumer_groups, "REBALANCE_S", 0)
    status = inspect(**changes)
    assert {problem.kind: problem.severity for problem in status.problems} == expected
    assert status.healthy == ("error" not in expected.values())


def test_the_lag_of_a_group_that_broadcasts_is_unknown() -> None:
    assert (inspect().lag, inspect("shop", **BROADCAST).lag) == (4, None)


def test_a_mistyped_group_is_not_called_healthy() -> None:
    assert inspect("shpo", held={}).problems[0].kind == "group-missing"


def test_the_lag_includes_queues_that_are_only_read() -> None:
    assert inspect(topic_config={"readQueueNums": 2, "writeQueueNums": 1, "perm": 6}).lag == 4


def test_the_remedy_for_hidden_messages_changes_only_the_read_queues_of_one_broker() -> None:
    remedy = inspect("shop", **ONE_QUEUE).problems[0].remedy
    assert "mqadmin updateTopic -b 127.0.0.1:" in remedy
    assert remedy.endswith("-t TopicTest -r 2 -w 1 -p 4")


def test_the_remedy_for_no_member_has_its_hints_with_a_proxy_too() -> None:
    config = {"aclEnable": "true", "enablePropertyFilter": "false"}
    (problem,) = inspect(held={}, topics={"TopicTest", "DefaultHeartBeatSyncerTopic"}, config=config).problems
    assert "one forbidden topic" in problem.remedy
    assert "enablePropertyFilter=true" in problem.remedy


@pytest.mark.parametrize(("age_s", "severity"), [(10, "warning"), (70, "error")])
def test_only_an_old_message_blocks_a_queue(monkeypatch: pytest.MonkeyPatch, age_s: int, severity: str) -> None:
    message = SimpleNamespace(store_ms=(time.time() - age_s) * 1000, unique_key="A")
    monkeypatch.setattr(consumer_groups, "COMMIT_S", 0)
    monkeypatch.setattr(consumer_groups, "pull_once", lambda *_, **__: SimpleNamespace(messages=[message]))
    monkeypatch.setattr("rmqkit.client.broker.BrokerClient.query_consumer_offset", lambda *_, **__: 10)
    assert {(item.kind, item.severity) for item in inspect(failing=True).problems} == {("queue-blocked", severity)}


def inspect_topics(**changes: object) -> dict[str, consumer_groups.Problem]:
    with Shop() as shop, ChannelPool() as pool:
        vars(shop).update(changes)
        return {problem.kind: problem for problem in Inspector(pool, [shop.address]).topic_problems()}


@pytest.mark.parametrize(
    ("read", "changes", "expected"),
    [
        (2, {"settings": {"retryQueueNums": 3}}, {"hidden-retries": "warning"}),
        (1, {"settings": {"retryQueueNums": 2}}, {"fewer-read-queues": "error", "hidden-retries": "error"}),
        (1, {"groups_code": 1}, {"fewer-read-queues": "error", "not-checked": "warning"}),
    ],
)
def test_the_retries_of_all_groups(read: int, changes: dict[str, Any], expected: dict[str, str]) -> None:
    queues = {"readQueueNums": read, "writeQueueNums": 2, "perm": 6}
    found = inspect_topics(topics={"TopicTest", "%RETRY%shop"}, topic_config=queues, **changes)
    assert {kind: problem.severity for kind, problem in found.items()} == expected


HALF, DECISIONS = "RMQ_SYS_TRANS_HALF_TOPIC", "RMQ_SYS_TRANS_OP_HALF_TOPIC"


@pytest.mark.parametrize(
    ("logs", "expected", "doubt"),
    [
        # The checks of each message, and the offset that each decision names.
        ({HALF: [1]}, {"unanswered": "warning"}, True),
        ({HALF: [2]}, {"unanswered": "error"}, True),
        ({HALF: [1], DECISIONS: []}, {"unanswered": "warning"}, True),
        ({HALF: [2], DECISIONS: []}, {"unanswered": "error"}, False),
        ({HALF: [2], DECISIONS: [0]}, {}, False),
        ({HALF: [0] * 256}, {}, False),
        ({HALF: [0] * 256 + [2]}, {"not-checked": "warning"}, False),
        ({HALF: [2], DECISIONS: [9] * 256 + [0]}, {"not-checked": "warning"}, False),
    ],
)
def test_a_transaction_is_an_error_only_with_evidence(
    monkeypatch: pytest.MonkeyPatch, logs: dict[str, list[int]], expected: dict[str, str], doubt: bool
) -> None:
    def pull(*_: object, topic: str, queue_id: int, offset: int) -> SimpleNamespace:
        value = str(logs[topic][offset])
        checks = {} if value == "0" else {"TRANSACTION_CHECK_TIMES": value}
        properties = {**checks, "REAL_TOPIC": "TopicTest", "PGROUP": "pay"}
        message = SimpleNamespace(unique_key=offset, queue_offset=offset, properties=properties, body=value.encode())
        return SimpleNamespace(messages=[message], next_offset=offset + 1)

    monkeypatch.setattr(consumer_groups, "pull_once", pull)
    monkeypatch.setattr("rmqkit.client.broker.BrokerClient.max_offset", lambda _, topic, __: len(logs[topic]))
    found = inspect_topics(topics={"TopicTest", *logs})
    assert {kind.removeprefix("transactions-"): problem.severity for kind, problem in found.items()} == expected
    assert any("may have been decided" in problem.text for problem in found.values()) == doubt
