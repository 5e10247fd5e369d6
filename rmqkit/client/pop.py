"""A consumer in POP mode (RocketMQ 5): every member reads all queues, and acknowledges each message by itself."""

import time
from collections.abc import Sequence
from contextlib import suppress

from rmqkit.client.broker import BrokerClient
from rmqkit.client.consumer import QueueLag, query_lag
from rmqkit.client.group import readable_queues
from rmqkit.client.message import RETRY_PREFIX, MessageQueue, retry_topic
from rmqkit.client.nameserver import Routes
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import StoredMessage, decode_messages
from rmqkit.client.pull import MAX_MESSAGES
from rmqkit.client.request import request_all
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.clock import unix_ns
from rmqkit.errors import NoLeaderError, RemoteError, RmqkitError
from rmqkit.resources import Closing
from rmqkit.waiting import Deadline

INVISIBLE_S = 5
_TIMEOUT_S = 3.0
_NOTHING_NEW = 210  # POLLING_TIMEOUT


def pop_retry_topic(consumer_group: str, topic: str, *, v2: bool = False) -> str:
    """Return the topic to which a broker copies the messages that were not acknowledged (KeyBuilder)."""
    return f"{retry_topic(consumer_group)}{'+' if v2 else '_'}{topic}"


class GroupProgress(Closing):
    """The progress of a consumer group in one topic, for a member that has no offsets of its own."""

    def __init__(
        self, nameservers: Sequence[str], consumer_group: str, *, topic: str, security: ClientSecurity = NO_SECURITY
    ) -> None:
        self.consumer_group = consumer_group
        self.topic = topic
        self.assignment: Sequence[MessageQueue] = ()
        """All queues of the last route."""
        self._pool = ChannelPool(security=security)
        self._routes = Routes(self._pool, nameservers, timeout_s=_TIMEOUT_S)
        self._masters: dict[str, str] = {}
        self._failed: set[str] = set()

    def close(self) -> None:
        self._pool.close()

    def lag(self) -> tuple[QueueLag, ...]:
        """Return the lag behind the committed offsets. Raises an error unless every master answers."""
        self._find_masters()
        if leaderless := {queue.broker_name for queue in self.assignment} - self._masters.keys():
            raise NoLeaderError(f"the route of {self.topic} names no master for {', '.join(sorted(leaderless))}")
        brokers = [BrokerClient(self._pool, address) for address in self._masters.values()]
        topics = self.topic, retry_topic(self.consumer_group), pop_retry_topic(self.consumer_group, self.topic)
        return query_lag(brokers, self.consumer_group, topics, {})

    def _find_masters(self) -> None:
        route = self._routes.refresh(self.topic, doubted=self._failed)
        self.assignment = readable_queues(self.topic, route)
        self._masters = {broker.name: broker.master for broker in route.brokers if broker.master}


class PopConsumer(GroupProgress):
    """Receives a topic from its first message on. Only one thread may use it.

    A message is acknowledged by the next :meth:`poll`, or by :meth:`close`. Without an acknowledgement, the broker
    delivers it again after :data:`INVISIBLE_S`.
    """

    _handling: Sequence[tuple[StoredMessage, tuple[str, Command]]] = ()

    def close(self) -> None:
        with self._pool:
            self._acknowledge()

    def poll(self, timeout_s: float) -> tuple[StoredMessage, ...]:
        """Return messages of every master that answers. A master that has none waits up to ``timeout_s`` for one."""
        self._acknowledge()
        deadline = Deadline.after(timeout_s)
        if self._failed or not self._masters:
            with suppress(RmqkitError):  # lag() reports it
                self._find_masters()
        ext = {
            "consumerGroup": self.consumer_group,
            "topic": self.topic,
            "queueId": -1,
            "maxMsgNums": MAX_MESSAGES,
            "invisibleTime": INVISIBLE_S * 1000,
            "pollTime": int(timeout_s * 1000),
            "bornTime": unix_ns() // 1_000_000,
            "initMode": 0,  # ConsumeInitMode.MIN
        }
        pops = {name: (to, Command.request(RequestCode.POP_MESSAGE, ext=ext)) for name, to in self._masters.items()}
        self._failed = set()
        self._handling = []
        for name, result in request_all(self._pool, pops, timeout_s=timeout_s + _TIMEOUT_S).items():
            if not isinstance(result, RmqkitError):
                answer = result.answer()
                self._handling += [(item, self._ack(name, answer, item)) for item in decode_messages(answer.body)]
            elif not isinstance(result, RemoteError) or result.code != _NOTHING_NEW:
                self._failed.add(self._masters[name])
        if not self._handling:
            time.sleep(deadline.left_s)  # an error comes at once
        return tuple(message for message, _ in self._handling)

    def send_back(self, message: StoredMessage) -> None:
        """Do not acknowledge a message of the last :meth:`poll`, like a member that crashes while it handles it."""
        self._handling = [item for item in self._handling if item[0] is not message]

    def _acknowledge(self) -> None:
        acks = dict(enumerate(ack for _, ack in self._handling))
        self._handling = ()
        request_all(self._pool, acks, timeout_s=_TIMEOUT_S)  # if one fails, its message comes again

    def _ack(self, broker_name: str, answer: Command, message: StoredMessage) -> tuple[str, Command]:
        ack = ack_command(
            answer, message, broker_name=broker_name, consumer_group=self.consumer_group, topic=self.topic
        )
        return self._masters[broker_name], ack


def ack_command(
    answer: Command, message: StoredMessage, *, broker_name: str, consumer_group: str, topic: str
) -> Command:
    """Return the request that acknowledges a message of a POP's answer (MQClientAPIImpl.processPopResponse)."""
    handle = message.properties.get("POP_CK")
    if not handle:  # only retries come with their receipt handle
        kind = 0
        if message.topic.startswith(RETRY_PREFIX):
            kind = 2 if "+" in message.topic else 1  # the version of the retry topic's name
        starts = dict(entry.rsplit(" ", 1) for entry in answer.ext["startOffsetInfo"].split(";"))
        start = starts[f"{kind} {message.queue_id}"]
        pop = "{popTime} {invisibleTime} {reviveQid}".format_map(answer.ext)
        handle = f"{start} {pop} {kind} {broker_name} {message.queue_id} {message.queue_offset}"
    retry = int(handle.split()[4])
    ext = {
        "consumerGroup": consumer_group,
        "topic": pop_retry_topic(consumer_group, topic, v2=retry == 2) if retry else topic,
        "queueId": message.queue_id,
        "offset": message.queue_offset,
        "extraInfo": handle,
    }
    return Command.request(RequestCode.ACK_MESSAGE, ext=ext)
