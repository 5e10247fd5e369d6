"""Make delayed messages due at once.

No request makes a broker do that. So rmqkit stores the message in its topic, as the broker would at the end of the
delay, and the interceptor keeps the broker's own delivery from consumers.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Final

from rmqkit.client.broker import BrokerClient
from rmqkit.client.message import RETRY_PREFIX
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.messages import TEMPLATE_TOPIC, StoredMessage, encode_properties
from rmqkit.client.pull import read_topic_from
from rmqkit.client.request import send_request
from rmqkit.clock import unix_s
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.topics import wait_leaders
from rmqkit.errors import NotSupportedError, WireError
from rmqkit.services.interceptor.deliveries import MADE_DUE
from rmqkit.services.interceptor.exchange import Queue, is_internal
from rmqkit.services.interceptor.server import Interceptor
from rmqkit.settings import parse_duration

LEVEL_TOPIC: Final = "SCHEDULE_TOPIC_XXXX"
TIMER_TOPIC: Final = "rmq_sys_wheel_timer"
_RECALLS: Final = "TIMER_DEL_UNIQKEY"
"""The property of a timer message that cancels another: its id, or topic+id (TimerMessageStore.buildDeleteKey)."""
_TRANSACTION_FLAGS: Final = 0xC  # MessageSysFlag
_MARGIN_S: Final = 1.0
"""A message that is due within this time is left to the broker, which may already be delivering it."""


class DelayedMessages:
    """The messages with a delay level or a timer that wait in the brokers. Any thread may use it."""

    def __init__(self, cluster: Cluster, interceptor: Interceptor) -> None:
        self._cluster = cluster
        self._interceptor = interceptor
        self._done: set[tuple[str, int]] = set()
        """The broker group and the position in the log of each message that was made due."""
        self._lock = threading.Lock()

    def make_due(self, *, topic: str | None, key: str | None, since_ms: int) -> int:
        """Make the matching messages due, the earliest first, and return their number. Raises NotSupportedError."""
        if not self._cluster.is_disposable:
            what = "cannot make messages due: this is not a test cluster, and its other consumers would get them twice"
            raise NotSupportedError(what, hint="use a cluster that rmqkit starts")
        count = 0
        with self._lock:
            for leader in wait_leaders(self._cluster, self._cluster.peer_set.groups):
                master = self._cluster.broker(leader)
                matching = (pair for pair in self._read(master) if _matches(pair[1], topic, key))
                for due_s, message in sorted(matching, key=lambda pair: pair[0]):
                    position = (leader.group, message.physical_offset)
                    is_waiting = due_s > unix_s() and position not in self._done
                    if is_waiting and message.store_ms >= since_ms:
                        if due_s > unix_s() + _MARGIN_S:
                            self._store(message, master, leader.group)
                        self._done.add(position)
                        count += 1
        return count

    def _read(self, master: BrokerClient) -> Iterator[tuple[float, StoredMessage]]:
        """Yield each delayed message that was not recalled, with the Unix time at which it is due."""
        topics = master.topic_configs()
        if LEVEL_TOPIC not in topics:
            what = "cannot make messages due: this version of RocketMQ does not let clients read delayed messages"
            raise NotSupportedError(what, hint="use 4.9.7 or later")
        levels = master.config()["messageDelayLevel"].split()
        for message in read_topic_from(self._cluster.pool, master.address, LEVEL_TOPIC):
            yield message.store_ms / 1000 + parse_duration(levels[message.queue_id]), _in_real_queue(message)
        if TIMER_TOPIC not in topics:
            return
        timers = read_topic_from(self._cluster.pool, master.address, TIMER_TOPIC)
        recalled = {timer.properties[_RECALLS].rpartition("+")[2] for timer in timers if _RECALLS in timer.properties}
        for timer in read_topic_from(self._cluster.pool, master.address, TIMER_TOPIC):  # a list could fill the memory
            is_bookkeeping = _RECALLS in timer.properties or "TIMER_ROLL_TIMES" in timer.properties
            if not is_bookkeeping and timer.unique_key not in recalled:
                yield int(timer.properties["TIMER_OUT_MS"]) / 1000, _in_real_queue(timer)

    def _store(self, message: StoredMessage, master: BrokerClient, group: str) -> None:
        queue = Queue(group, message.topic, message.queue_id)
        self._interceptor.note_made_due(message, queue, end=master.max_offset(message.topic, message.queue_id) + 1)
        store_copy(self._cluster, master, message, **{MADE_DUE: str(message.born_ms)})


def store_copy(cluster: Cluster, master: BrokerClient, message: StoredMessage, **added: str) -> int:
    """Store a message in its queue, with ``added`` properties and no delay or transaction. Return its offset."""
    # A timer's properties can stay: with TIMER_OUT_MS, it counts as expired (HookUtils.checkIfTimerMessage).
    properties = {name: value for name, value in message.properties.items() if name not in ("DELAY", "TRAN_MSG")}
    ext = {
        "producerGroup": "rmqkit_producer",
        "topic": message.topic,
        "defaultTopic": TEMPLATE_TOPIC,
        "defaultTopicQueueNums": 1,
        "queueId": message.queue_id,
        "sysFlag": message.sys_flag & ~_TRANSACTION_FLAGS,
        "bornTimestamp": message.born_ms,
        "flag": message.flag,
        "properties": encode_properties(properties | added),
    }
    answer = send_request(
        cluster.pool,
        master.address,
        RequestCode.SEND_MESSAGE,
        ext=ext,
        body=message.stored_body,
        timeout_s=cluster.timeout_s,
    )
    return int(answer.ext["queueOffset"])


def _in_real_queue(message: StoredMessage) -> StoredMessage:
    return replace(message, topic=message.properties["REAL_TOPIC"], queue_id=int(message.properties["REAL_QID"]))


def _matches(message: StoredMessage, topic: str | None, key: str | None) -> bool:
    if is_internal(message.topic) or message.topic.startswith(RETRY_PREFIX) or topic not in (None, message.topic):
        return False
    if key is None or key in (message.unique_key, *message.keys):
        return True
    with suppress(WireError):  # a compression that rmqkit cannot read
        return re.search(rf"(?<!\w){re.escape(key)}(?!\w)", message.body.decode(errors="replace")) is not None
    return False
