"""An interceptor without sockets, for tests that play client, broker and clock."""

from __future__ import annotations

import json
from collections.abc import Callable

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command, FrameDecoder, encode, join_frame
from rmqkit.client.protocol.messages import encode_record
from rmqkit.drills.checks import judge_clients
from rmqkit.history import EventKind, History
from rmqkit.services.interceptor.connection import Endpoint
from rmqkit.services.interceptor.dispatcher import Dispatcher
from rmqkit.services.message_faults import MessageFault

NAMESERVER = Endpoint("127.0.0.1", 20002, ("ns:9876",))
MASTER = Endpoint("127.0.0.1", 20005, ("b0:1",), "g")
FOLLOWER = Endpoint("127.0.0.1", 20008, ("b1:1",), "g")
STABLE = Endpoint("127.0.0.1", 20005, ("b0:1", "b1:1"), "g", is_stable=True)
LANGUAGES = ("JAVA", "GO", "CPP")
QUEUE = {"consumerGroup": "billing", "topic": "orders", "queueId": 0}


class Wire:
    """A dispatcher and its clock."""

    def __init__(
        self, *faults: MessageFault, brokers: tuple[Endpoint, ...] = (MASTER, FOLLOWER), language: str = "JAVA"
    ) -> None:
        self.language = language
        self.now = 0.0
        self.timers: list[tuple[float, Callable[[], object]]] = []
        self.history = History()
        self.history.start_ns = 0
        self.dispatcher = Dispatcher([NAMESERVER, *brokers], self, self.history)
        self.dispatcher.shared.triggers += [fault.trigger() for fault in faults]

    def time(self) -> float:
        return self.now

    def call_later(self, delay: float, callback: Callable[[], object]) -> None:
        self.timers.append((self.now + delay, callback))

    def advance(self, seconds: float) -> None:
        self.now += seconds
        for timer in [timer for timer in self.timers if timer[0] <= self.now]:
            self.timers.remove(timer)
            timer[1]()

    def hits(self) -> list[str]:
        """Return the fault of each hit in the history."""
        faults = [event.fault for event in self.history.client_events() if event.kind is EventKind.HIT]
        assert len(faults) == sum(trigger.hits for trigger in self.dispatcher.shared.triggers)
        return faults

    def findings(self) -> dict[str, str]:
        verdict = judge_clients(self.history)
        by_severity = {"violation": verdict.violations, "doubt": verdict.doubts, "note": verdict.notes}
        return {finding.kind: severity for severity, findings in by_severity.items() for finding in findings}


class Client:
    """One connection, with what has arrived at both ends."""

    def __init__(self, wire: Wire, endpoint: Endpoint = MASTER) -> None:
        self.dispatcher = wire.dispatcher
        self.language = wire.language
        self.got: list[Command] = []
        self.forwarded: list[bytes] = []
        self.requests = 0
        self.connection = self.dispatcher.connect(endpoint, lambda data: self.got.extend(FrameDecoder().feed(data)))
        self.connection.server_connected(self.forwarded.append)

    @property
    def at_server(self) -> list[Command]:
        return list(FrameDecoder().feed(b"".join(self.forwarded)))

    @property
    def last_code(self) -> int | None:
        return self.got[-1].code if self.got else None

    def requests_of(self, code: RequestCode) -> list[Command]:
        """Return the requests with this code that the client has got."""
        return [command for command in self.got if not command.is_response and command.code == code]

    def ask(self, code: int, body: bytes = b"", **ext: object) -> bool:
        """Send a request, and return whether it reached the server."""
        before = len(self.forwarded)
        self.requests += 1
        fields = {name: str(value) for name, value in ext.items()}
        header = {"code": code, "language": self.language, "opaque": self.requests, "flag": 0, "extFields": fields}
        self.dispatcher.from_client(self.connection, join_frame(json.dumps(header).encode(), body))
        return len(self.forwarded) > before

    def serve(self, code: int = ResponseCode.SUCCESS, body: bytes = b"", **ext: object) -> None:
        """Answer the last request as the server."""
        (request,) = FrameDecoder().feed(self.forwarded[-1])
        self.dispatcher.from_server(self.connection, encode(Command.answer(request, code=code, ext=ext, body=body)))

    def send(
        self,
        body: str = "order-0",
        *,
        topic: str = "orders",
        group: str = "desk",
        properties: str = "",
        answer: int = ResponseCode.SUCCESS,
    ) -> int | None:
        """Send a message, which the broker answers with ``answer``. Return the last code that the client got."""
        properties += f"UNIQ_KEY\x01id-{body}\x02"
        served = len(self.forwarded)
        if self.language == "JAVA":
            self.ask(RequestCode.SEND_MESSAGE_V2, body.encode(), a=group, b=topic, e=0, f=0, g=0, i=properties)
        else:
            fields = {"producerGroup": group, "topic": topic, "queueId": 0, "sysFlag": 0, "bornTimestamp": 0}
            self.ask(RequestCode.SEND_MESSAGE, body.encode(), **fields, properties=properties)
        for offset in range(3):  # a fault may send copies
            if len(self.forwarded) > served + offset:
                self.serve(answer, msgId="0" * 32, queueId=0, queueOffset=offset)
        return self.last_code

    def join(self, client_id: str = "a", tags: str = "*", model: str = "CLUSTERING") -> Client:
        consumer = {"groupName": "billing", "consumeType": "CONSUME_PASSIVELY", "messageModel": model}
        data = [{**consumer, "subscriptionDataSet": [{"topic": "orders", "subString": tags}]}]
        self.ask(RequestCode.HEART_BEAT, json.dumps({"clientID": client_id, "consumerDataSet": data}).encode())
        self.serve()
        return self

    def pull(self, offset: int, *, commit: int = 0) -> bool:
        return self.ask(
            RequestCode.PULL_MESSAGE, **QUEUE, queueOffset=offset, commitOffset=commit, sysFlag=int(commit > 0)
        )

    def receive(self) -> Client:
        """Pull the first message of the queue."""
        self.pull(0)
        place = {"topic": "orders", "queue_id": 0, "physical_offset": 70, "host": bytes(8)}
        self.serve(
            body=encode_record(b"order-0", "UNIQ_KEY\x01id-order-0\x02", **place), nextBeginOffset=1, maxOffset=1
        )
        return self

    def send_back(self, *, level: int = 0, **ext: object) -> None:
        if self.ask(RequestCode.CONSUMER_SEND_MSG_BACK, group="billing", offset=70, delayLevel=level, **ext):
            self.serve()


def consuming(wire: Wire) -> Client:
    """Return a member that has the route of its only queue, and has received a message."""
    lookup = Client(wire, NAMESERVER)
    lookup.ask(RequestCode.GET_ROUTEINTO_BY_TOPIC, topic="orders")
    lookup.serve(body=b'{"queueDatas":[{"brokerName":"g","readQueueNums":1,"writeQueueNums":1,"perm":6}]}')
    return Client(wire).join().receive()
