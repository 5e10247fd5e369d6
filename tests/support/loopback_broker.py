"""A NameServer and a broker on one loopback port, for the tests of clients that need real sockets.

The behaviour of brokers is tested on real ones.
"""

from __future__ import annotations

import itertools
import json
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from loopback_peer import LoopbackPeer, commands_from
from memory_broker import stored
from stored_bytes import encode_stored

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command, encode
from rmqkit.client.protocol.messages import decode_properties

QUEUES = 4
Answer = Callable[[Command], Command | None]
"""Returns the response to a request, or None to send none."""


class LoopbackBroker:
    """The only broker of the group b. Tests change its attributes, or replace an answer in ``override``."""

    def __init__(self, topic: str = "TopicTest", *, queues: int = QUEUES) -> None:
        self.requests: list[Command] = []
        self.override: dict[int, Answer] = {}
        self.topics = {topic}
        self.config = {"brokerId": "0", "maxMessageSize": "4194304", "enableDLegerCommitLog": "true"}
        self.config["defaultTopicQueueNums"] = str(queues)
        self.version = "V4_9_8"
        self.master = True
        self.leader = ""
        """The address in the route, if it is that of another broker."""
        self.busy = 0
        """How many further sends flow control refuses."""
        self.silent = threading.Event()
        """While it is set, sends get no answer."""
        self.ids: list[str] = []
        """The ids of the accepted messages."""
        self.queues = dict.fromkeys(range(queues), 0)
        """The end offset of each queue. Pulls return made-up messages, not the accepted ones."""
        self.committed: dict[tuple[str, int], int] = {}
        self.hold_s = 0.2
        """How long a pull at the end of a queue is held."""
        self.clients: dict[socket.socket, str] = {}
        """The open connections, each with the client id of its heartbeat, if any."""
        self._offsets = itertools.count()
        self._lock = threading.Lock()
        self._peer = LoopbackPeer(self._serve)
        self.address = self._peer.address

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._peer.close()
        assert not self._peer.failures, self._peer.failures

    def cut(self) -> None:
        """Close every connection, as an exiting broker does."""
        for stream in list(self.clients):
            with suppress(OSError):
                stream.shutdown(socket.SHUT_RDWR)

    def send_request(self, command: Command) -> None:
        """Send a request to every client that has sent a heartbeat."""
        for stream, client_id in list(self.clients.items()):
            if client_id:
                self._write(stream, command)

    def received(self, code: int) -> list[Command]:
        """Return the requests with this code."""
        return [command for command in list(self.requests) if command.code == code]

    def answer(self, command: Command) -> Command | None:
        """Return the usual response to a request."""
        match command.code:
            case RequestCode.GET_ROUTEINTO_BY_TOPIC:
                return self._route(command)
            case RequestCode.GET_BROKER_CLUSTER_INFO:
                return _json(command, {"brokerAddrTable": {"b": self._group()}, "clusterAddrTable": {"c": ["b"]}})
            case RequestCode.GET_BROKER_CONFIG:
                text = "\n".join(f"{key}={value}" for key, value in self.config.items())
                return Command.answer(command, body=text.encode())
            case RequestCode.GET_BROKER_RUNTIME_INFO:
                return _json(command, {"table": {"brokerVersionDesc": self.version}})
            case RequestCode.UPDATE_AND_CREATE_TOPIC:
                self.topics.add(command.ext["topic"])
            case RequestCode.GET_ALL_TOPIC_CONFIG:
                table = {name: {"topicName": name, **self._topic_config()} for name in self.topics}
                return _json(command, {"topicConfigTable": table})
            case RequestCode.SEND_MESSAGE_V2 | RequestCode.SEND_BATCH_MESSAGE:
                return self._accept(command)
            case RequestCode.GET_CONSUMER_CONNECTION_LIST:
                return Command.answer(command, code=ResponseCode.CONSUMER_NOT_ONLINE)
            case RequestCode.GET_CONSUMER_LIST_BY_GROUP:
                return _json(command, {"consumerIdList": list(filter(None, self.clients.values()))})
            case RequestCode.QUERY_CONSUMER_OFFSET:
                offset = self.committed.get((command.ext["topic"], int(command.ext["queueId"])))
                if offset is None:
                    return Command.answer(command, code=ResponseCode.QUERY_NOT_FOUND)
                return Command.answer(command, ext={"offset": offset})
            case RequestCode.GET_ALL_CONSUMER_OFFSET:
                return _json(command, {"offsetTable": {}})
            case RequestCode.UPDATE_CONSUMER_OFFSET:
                self.committed[command.ext["topic"], int(command.ext["queueId"])] = int(command.ext["commitOffset"])
            case RequestCode.GET_MIN_OFFSET:
                return Command.answer(command, ext={"offset": 0})
            case RequestCode.GET_MAX_OFFSET:
                return Command.answer(command, ext={"offset": self.queues.get(int(command.ext["queueId"]), 0)})
            case RequestCode.PULL_MESSAGE:
                return self._pull(command)
        return _json(command, {})

    def _serve(self, stream: socket.socket) -> None:
        self.clients[stream] = ""
        try:
            for command in commands_from(stream):
                if command.code == RequestCode.HEART_BEAT:
                    self.clients[stream] = json.loads(command.body)["clientID"]
                self.requests.append(command)
                if command.code in self.override:
                    self._write(stream, self.override[command.code](command))
                elif self._must_wait(command):
                    threading.Thread(target=self._hold, args=(stream, command), daemon=True).start()
                else:
                    self._write(stream, self.answer(command))
        finally:
            del self.clients[stream]

    def _write(self, stream: socket.socket, command: Command | None) -> None:
        if command is not None:
            with self._lock, suppress(OSError):
                stream.sendall(encode(command))

    def _must_wait(self, command: Command) -> bool:
        if command.code != RequestCode.PULL_MESSAGE or command.ext["suspendTimeoutMillis"] == "0":
            return False
        return self.queues[int(command.ext["queueId"])] <= int(command.ext["queueOffset"])

    def _hold(self, stream: socket.socket, pull: Command) -> None:
        end = time.monotonic() + self.hold_s
        while time.monotonic() < end and stream in self.clients and self._must_wait(pull):
            time.sleep(0.005)
        self._write(stream, self.answer(pull))

    def _group(self) -> dict[str, object]:
        broker_id = 0 if self.master else 2
        return {"brokerName": "b", "cluster": "c", "brokerAddrs": {broker_id: self.leader or self.address}}

    def _topic_config(self) -> dict[str, int]:
        return {"readQueueNums": len(self.queues), "writeQueueNums": len(self.queues), "perm": 6}

    def _route(self, command: Command) -> Command:
        if command.ext["topic"] not in self.topics:
            return Command.answer(command, code=ResponseCode.TOPIC_NOT_EXIST, remark="no route")
        queues = {"brokerName": "b", **self._topic_config()}
        return _json(command, {"queueDatas": [queues], "brokerDatas": [self._group()]})

    def _accept(self, command: Command) -> Command | None:
        with self._lock:
            if self.busy:
                self.busy -= 1
                return Command.answer(command, code=ResponseCode.SYSTEM_BUSY, remark="[TIMEOUT_CLEAN_QUEUE]broker busy")
            if self.silent.is_set():
                return None
            if command.code != RequestCode.SEND_BATCH_MESSAGE:
                self.ids.append(decode_properties(command.ext["i"])["UNIQ_KEY"])
            offset = next(self._offsets)
        return Command.answer(command, ext={"msgId": "x", "queueId": command.ext["e"], "queueOffset": offset})

    def _pull(self, command: Command) -> Command:
        queue_id = int(command.ext["queueId"])
        offset = int(command.ext["queueOffset"])
        end = self.queues[queue_id]
        found = range(offset, min(end, offset + 32))
        ext = {"nextBeginOffset": offset + len(found), "minOffset": 0, "maxOffset": end}
        if not found:
            return Command.answer(command, code=ResponseCode.PULL_NOT_FOUND, remark="OFFSET_OVERFLOW_ONE", ext=ext)
        body = b"".join(encode_stored(stored(queue_id, at)) for at in found)
        return Command.answer(command, remark="FOUND", ext=ext, body=body)


def _json(command: Command, value: object) -> Command:
    return Command.answer(command, body=json.dumps(value).encode())
