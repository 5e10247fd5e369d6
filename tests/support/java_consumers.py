"""Look inside a consumer of the Java driver."""

from __future__ import annotations

from rmqkit.drivers.java import JavaConsumer


def assigned_queues(consumer: JavaConsumer) -> tuple[tuple[str, int], ...]:
    """Return the queues that a member has now, as sorted pairs of broker name and queue id."""
    answer = consumer.process.call("assignment", timeout_s=10, consumer=consumer.handle)
    return tuple((str(item["brokerName"]), int(item["queueId"])) for item in answer["queues"])
