"""The Java client reads the built-in producer's special messages, and both clients map keys to the same queues."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest
from broker_requests import view_message

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, SendOutcome
from rmqkit.client.producer import Producer
from rmqkit.client.protocol.messages import FLAG_COMPRESSED
from rmqkit.client.transactions import Decision, TransactionProducer
from rmqkit.cluster import Cluster
from rmqkit.drivers import Received, Target
from rmqkit.drivers.java import JavaConsumer, JavaContainer, JavaProcess, JavaProducer
from rmqkit.errors import NotSupportedError
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.scenario]

LONG = b"compress me, for I am long and say the same again. " * 400


@pytest.fixture(scope="module")
def java_process(rmq_cluster: Cluster) -> Iterator[JavaProcess]:
    """One JVM for the tests of this file."""
    rmq_cluster.wait_ready()
    with JavaProcess(JavaContainer.inside(rmq_cluster)) as process:
        yield process


@pytest.fixture
def built_in(rmq_cluster: Cluster) -> Producer:
    return Producer(rmq_cluster.pool, rmq_cluster.nameservers, producer_group="interop_built_in")


def acked(outcome: SendOutcome) -> Acknowledged:
    assert isinstance(outcome, Acknowledged), outcome
    return outcome


def java_reads(cluster: Cluster, process: JavaProcess, topic: str, count: int) -> list[Received]:
    """Return the first ``count`` messages that a new Java consumer receives."""
    received: list[Received] = []
    with JavaConsumer(Target.of(cluster), topic=topic, consumer_group=f"s-{topic}", process=process) as consumer:

        def probe() -> bool | Pending:
            messages = consumer.poll(1.0)
            consumer.ack(messages)
            received.extend(messages)
            return len(received) >= count or Pending(f"{len(received)} of {count}")

        wait_until(probe, label=f"the Java client is given {count} messages", timeout_s=40)
    return received


def test_java_decompresses_what_the_built_in_client_compressed(
    rmq_cluster: Cluster, java_process: JavaProcess, built_in: Producer, rmq_topic: str
) -> None:
    place = acked(built_in.send_message(OutgoingMessage(rmq_topic, LONG), retries=2))
    leader = rmq_cluster.broker(rmq_cluster.leader())
    stored = view_message(leader, int(place.broker_message_id[16:], 16))
    assert (stored.queue_id, stored.sys_flag & FLAG_COMPRESSED) == (place.queue_id, FLAG_COMPRESSED)
    (received,) = java_reads(rmq_cluster, java_process, rmq_topic, 1)
    assert received.body == LONG


def test_java_reads_the_built_in_clients_batch(
    rmq_cluster: Cluster, java_process: JavaProcess, built_in: Producer, rmq_topic: str
) -> None:
    batch = [OutgoingMessage(rmq_topic, f"b{n}".encode(), tags="T", keys=(f"k{n}",)) for n in range(4)]
    info = rmq_cluster.build_info()
    if info is not None and info.dledger_version == "0.1":  # 4.5.1 rejects every batch
        with pytest.raises(NotSupportedError):
            built_in.send_batch(batch)
        return
    for outcome in built_in.send_batch(batch, retries=2):
        acked(outcome)
    received = java_reads(rmq_cluster, java_process, rmq_topic, 4)
    assert sorted((m.message_id, m.body, m.tags, m.keys) for m in received) == sorted(
        (m.message_id, m.body, "T", m.keys) for m in batch
    )


def test_java_receives_the_built_in_clients_delayed_message_when_due(
    rmq_cluster: Cluster, java_process: JavaProcess, built_in: Producer, rmq_topic: str
) -> None:
    message = OutgoingMessage(rmq_topic, b"later", delay_level=2)
    sent = time.monotonic()
    acked(built_in.send_message(message, retries=2))
    (received,) = java_reads(rmq_cluster, java_process, rmq_topic, 1)
    assert time.monotonic() - sent > 4.0, "level 2 is 5 s: it came at once"
    assert (received.message_id, received.body) == (message.message_id, b"later")


@pytest.mark.usefixtures("transaction_topics")
def test_java_receives_only_the_built_in_clients_committed_transaction(
    rmq_cluster: Cluster, java_process: JavaProcess, built_in: Producer, rmq_topic: str
) -> None:
    with TransactionProducer(
        rmq_cluster.nameservers, producer_group=f"tx-{rmq_topic}"[:60], check=lambda _message: Decision.UNKNOWN
    ) as producer:
        ids = {}
        for decision in (Decision.ROLLBACK, Decision.COMMIT):
            message = OutgoingMessage(rmq_topic, decision.name.encode(), tags="Tx")
            outcome = producer.send(message, lambda _message, decision=decision: decision)
            assert outcome.decision is decision
            ids[decision] = message.message_id
    marker = acked(built_in.send_message(OutgoingMessage(rmq_topic, b"marker"), retries=2)).message_id
    received = {message.message_id: message for message in java_reads(rmq_cluster, java_process, rmq_topic, 2)}
    assert set(received) == {ids[Decision.COMMIT], marker}
    assert (received[ids[Decision.COMMIT]].body, received[ids[Decision.COMMIT]].tags) == (b"COMMIT", "Tx")


def test_both_clients_map_a_sharding_key_to_the_same_queue(
    rmq_cluster: Cluster, java_process: JavaProcess, built_in: Producer, rmq_topic: str
) -> None:
    keys = ["order-1", "order-2", "polygenelubricants", "Zürich", "値", "a"]  # the third one's hash is -2^31
    with JavaProducer(Target.of(rmq_cluster), process=java_process) as java:
        for key in keys:
            message = OutgoingMessage(rmq_topic, b"x", sharding_key=key)
            ours = acked(built_in.send_message(message, retries=2)).queue_id
            theirs = acked(java.send(OutgoingMessage(rmq_topic, b"x", sharding_key=key))).queue_id
            assert ours == theirs, key


def test_the_built_in_query_finds_javas_message_by_key_and_by_unique_key(
    rmq_cluster: Cluster, java_process: JavaProcess, rmq_topic: str
) -> None:
    message = OutgoingMessage(rmq_topic, b"find me", keys=("order-7",))
    with JavaProducer(Target.of(rmq_cluster), process=java_process) as java:
        acked(java.send(message))
    leader = rmq_cluster.broker(rmq_cluster.leader())
    for key, unique in ((message.message_id, True), ("order-7", False)):
        found = wait_until(
            lambda key=key, unique=unique: leader.query_messages(rmq_topic, key, unique=unique) or Pending("none"),
            label=f"the built-in query finds {key}",
            timeout_s=20,
        )
        # rmqkit's id is both UNIQ_KEY and one of KEYS, so the index has two entries for one message.
        assert {(message.physical_offset, message.unique_key, message.body) for message in found} == {
            (found[0].physical_offset, message.message_id, b"find me")
        }
