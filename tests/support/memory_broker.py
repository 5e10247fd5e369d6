"""A broker in memory for tests of reading: queues of stored messages behind a scripted pool."""

from __future__ import annotations

import json
import zlib

from scripted_pool import ScriptedPool
from stored_bytes import encode_stored, host_bytes

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import StoredMessage, encode_properties

NAMESERVER = "127.0.0.1:1"
HOST = host_bytes("127.0.0.1", 30_911)

# A shortened response of 4.9.8 to request 203.
ONLINE = (
    b'{"connectionSet":[{"clientAddr":"127.0.0.1:5","clientId":"c1","language":"JAVA","version":401}],'
    b'"consumeFromWhere":"CONSUME_FROM_LAST_OFFSET","consumeType":"CONSUME_PASSIVELY","messageModel":"CLUSTERING",'
    b'"subscriptionTable":{"T":{"classFilterMode":false,"codeSet":[65],"expressionType":"TAG","subString":"A",'
    b'"subVersion":17,"tagsSet":["A"],"topic":"T"}}}'
)


def stored(queue_id: int, queue_offset: int, *, topic: str = "T") -> StoredMessage:
    """Return a message whose body contains its position."""
    body = f"{queue_id}/{queue_offset}".encode()
    return StoredMessage(
        queue_id=queue_id,
        queue_offset=queue_offset,
        physical_offset=queue_offset * 200,
        sys_flag=0,
        born_ms=1,
        store_ms=2,
        born_host_bytes=HOST,
        store_host_bytes=HOST,
        reconsume_times=0,
        prepared_offset=0,
        stored_body=body,
        body_crc=zlib.crc32(body) & 0x7FFFFFFF,
        topic=topic,
        properties_bytes=encode_properties({"UNIQ_KEY": f"ID{queue_id}.{queue_offset}"}).encode(),
    )


class MemoryBroker:
    """Answers pulls, ranges and offsets for topic T; ``queues`` maps queue id to messages."""

    def __init__(self, pool: ScriptedPool, address: str, *, queues: dict[int, list[StoredMessage]]) -> None:
        self.queues = queues
        self.batch = 2
        self.log_start = 0
        self.arriving: list[StoredMessage] = []
        """Messages that are stored but not dispatched. Each status request dispatches one."""
        for code, handler in (
            (RequestCode.PULL_MESSAGE, self.pull),
            (RequestCode.GET_MAX_OFFSET, lambda c: self._offset(c, self._end)),
            (RequestCode.GET_MIN_OFFSET, lambda c: self._offset(c, self._start)),
            (RequestCode.GET_TOPIC_STATS_INFO, self._stats),
            (RequestCode.GET_BROKER_RUNTIME_INFO, self._runtime),
        ):
            pool.on(address, code, handler)

    def pull(self, command: Command) -> Command:
        queue_id, offset = int(command.ext["queueId"]), int(command.ext["queueOffset"])
        messages = [message for message in self.queues[queue_id] if message.queue_offset >= offset]
        messages = messages[: min(self.batch, int(command.ext["maxMsgNums"]))]
        following = messages[-1].queue_offset + 1 if messages else offset
        return Command.answer(
            command,
            code=0 if messages else 19,
            remark="FOUND" if messages else "OFFSET_OVERFLOW_ONE",
            ext={
                "nextBeginOffset": following,
                "minOffset": self._start(queue_id),
                "maxOffset": self._end(queue_id),
            },
            body=b"".join(map(encode_stored, messages)),
        )

    def _start(self, queue_id: int) -> int:
        return self.queues[queue_id][0].queue_offset if self.queues[queue_id] else 0

    def _end(self, queue_id: int) -> int:
        return self.queues[queue_id][-1].queue_offset + 1 if self.queues[queue_id] else 0

    def _offset(self, command: Command, of: object) -> Command:
        return Command.answer(command, ext={"offset": of(int(command.ext["queueId"]))})  # type: ignore[operator]

    def _stats(self, command: Command) -> Command:
        items = (
            f'{{"brokerName":"b","queueId":{queue_id},"topic":"T"}}:'
            + json.dumps(
                {"minOffset": self._start(queue_id), "maxOffset": self._end(queue_id), "lastUpdateTimestamp": 1}
            )
            for queue_id in self.queues
        )
        return Command.answer(command, body=('{"offsetTable":{' + ",".join(items) + "}}").encode())

    def _runtime(self, command: Command) -> Command:
        table = {"commitLogMaxOffset": "100000", "dispatchBehindBytes": str(200 * len(self.arriving))}
        table["commitLogMinOffset"] = str(self.log_start)
        if self.arriving:
            message = self.arriving.pop(0)
            self.queues[message.queue_id].append(message)
        return Command.answer(command, body=json.dumps({"table": table}).encode())


class MemoryReplicas:
    """A group b whose first replica is the master. Tests may change each replica's ``queues``."""

    def __init__(self, *, replicas: int = 3, queues: int = 2, messages: int = 3) -> None:
        self.pool = ScriptedPool()
        self.addresses = [f"127.0.0.1:{10 + number}" for number in range(replicas)]
        self.brokers = [
            MemoryBroker(
                self.pool,
                address,
                queues={queue: [stored(queue, offset) for offset in range(messages)] for queue in range(queues)},
            )
            for address in self.addresses
        ]
        self.committed: dict[int, int] = {}
        self.pool.on(NAMESERVER, RequestCode.GET_ROUTEINTO_BY_TOPIC, self._route)
        role = b"brokerRole=SYNC_MASTER\nbrokerId=0"
        self.pool.on(self.addresses[0], RequestCode.GET_BROKER_CONFIG, lambda asked: Command.answer(asked, body=role))
        self.pool.on(self.addresses[0], RequestCode.GET_ALL_CONSUMER_OFFSET, self._offsets)
        self.pool.on(self.addresses[0], RequestCode.QUERY_CONSUMER_OFFSET, self._offset)

    def messages(self, queue: int) -> list[StoredMessage]:
        return self.brokers[0].queues[queue]

    def _route(self, command: Command) -> Command:
        ids = ",".join(f'{number}:"{address}"' for number, address in enumerate(self.addresses))
        body = (
            f'{{"brokerDatas":[{{"brokerAddrs":{{{ids}}},"brokerName":"b","cluster":"c"}}],'
            '"queueDatas":[{"brokerName":"b","perm":6,"readQueueNums":2,"writeQueueNums":2}]}'
        )
        return Command.answer(command, body=body.encode())

    def _offset(self, command: Command) -> Command:
        offset = self.committed.get(int(command.ext["queueId"]))
        if offset is None:
            return Command.answer(command, code=ResponseCode.QUERY_NOT_FOUND)
        return Command.answer(command, ext={"offset": offset})

    def _offsets(self, command: Command) -> Command:
        offsets = ",".join(f"{queue}:{offset}" for queue, offset in self.committed.items())
        key = json.dumps("T@g")
        return Command.answer(command, body=f'{{"offsetTable":{{{key}:{{{offsets}}}}}}}'.encode())
