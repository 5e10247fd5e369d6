"""The process in which a Python client of RocketMQ runs: a program that reads and writes JSON lines.

It uses only the standard library, so that it starts quickly and any interpreter that has the client can run it. One
process is one producer or one consumer.

All these clients have the import name ``rocketmq``. The first input line is the configuration, in which ``client`` says
which one to use. The first output line is ``hello`` (the package in use), ``missing`` (what is not installed) or
``failed``. After that, the input is ``{"id", "op": send | oneway | ping | close}`` or ``{"op": "answer", "token",
"ok"}``, and the output is ``{"id", …}`` for answers, in any order, ``{"message": …}`` and ``{"check": …}``.
"""

from __future__ import annotations

import base64
import contextlib
import ctypes
import ctypes.util
import importlib
import importlib.metadata
import itertools
import json
import logging
import math
import os
import platform
import shutil
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

Handler = Callable[[Callable[[], dict[str, Any]]], bool]
"""Called with a function that reads a message's fields; returns whether the message was consumed."""

CALLBACK_TIMEOUT_S = 2.0
FIRST_HEARTBEAT_WAIT_S = 0.2
"""librocketmq sends a heartbeat 10 ms after a producer starts, and its API does not show when that is over.

If a send has fetched a route by then, the heartbeat connects to the broker. Meanwhile, every attempt of the send fails
at once (TcpRemotingClient::CreateTransport).
"""
CONSUME_SUCCESS = 0
RECONSUME_LATER = 1
CONSUME_FROM_FIRST_OFFSET = 4
SET_CONSUME_FROM_WHERE = "_ZN8rocketmq21DefaultMQPushConsumer19setConsumeFromWhereENS_16ConsumeFromWhereE"
KNOWN_PROPERTIES = ("UNIQ_KEY", "KEYS", "TAGS", "DELAY", "RETRY_TOPIC", "ORIGIN_MESSAGE_ID", "REAL_TOPIC", "rmqkit-id")


class MissingClientError(Exception):
    """The package or its library is not usable. ``tried`` lists the places that were searched."""

    def __init__(self, kind: str, what: str, tried: Sequence[str] = ()) -> None:
        super().__init__(what)
        self.kind = kind
        self.what = what
        self.tried = list(tried)


class Native:
    """rocketmq-client-python 2.x, which wraps librocketmq."""

    def __init__(self, client: Any, ffi: Any, *, package: str, version: str) -> None:
        self.client = client
        self.dll = ffi.dll
        self.hello = {"package": package, "version": version, "library": ffi.dll._name}  # noqa: SLF001 - public in ctypes

    def start_consumer(self, job: dict[str, Any], handle: Handler) -> None:
        """Start a consumer whose threads call ``handle`` for each message."""
        names = [*KNOWN_PROPERTIES, *job.get("properties", ())]
        consumer = self.client.PushConsumer(job["group"], orderly=job["orderly"])
        consumer.set_name_server_address(job["nameservers"])
        consumer.set_instance_name(job["instance"])
        consumer.set_thread_count(job["threads"])
        consumer.set_message_batch_max_size(1)
        # By default, the library starts a queue at its end if the broker's answer about the group's offset is lost
        # (RebalancePush::computePullFromWhere), and skips messages. Neither the package nor the C API can change that.
        with contextlib.suppress(AttributeError):
            set_consume_from_where = getattr(self.dll, SET_CONSUME_FROM_WHERE)
            set_consume_from_where(ctypes.c_void_p(_handle(consumer)), CONSUME_FROM_FIRST_OFFSET)

        def on_message(message: Any) -> int:
            return CONSUME_SUCCESS if handle(lambda: _native_fields(message, names)) else RECONSUME_LATER

        consumer.subscribe(job["topic"], on_message, job["expression"])
        consumer.start()
        self._clients = [consumer]

    def start_producer(self, job: dict[str, Any], _pipe: Pipe) -> None:
        """Start a producer, and a second one for ordered messages. Two producers in one process need two names."""
        ordered = {**job, "instance": f"{job['instance']}-o"}
        self._clients = [self._producer(job), self._producer(ordered, orderly=True)]
        time.sleep(FIRST_HEARTBEAT_WAIT_S)

    def _producer(self, job: dict[str, Any], **kind: bool) -> Any:
        producer = self.client.Producer(job["group"], **kind)
        producer.set_name_server_address(job["nameservers"])
        # The package binds this function, but has no method for it.
        self.dll.SetProducerInstanceName(_handle(producer), job["instance"].encode())
        producer.set_timeout(job["attempt_ms"])
        if job["max_body_bytes"]:
            producer.set_max_message_size(job["max_body_bytes"])
        producer.start()
        return producer

    def send(self, command: dict[str, Any]) -> dict[str, Any]:
        message = self._message(command)
        try:
            if command["op"] == "oneway":
                self._clients[0].send_oneway(message)
                return {"oneway": True}
            if command["sharding_key"]:
                result = self._clients[1].send_orderly_with_sharding_key(message, command["sharding_key"])
            else:
                result = self._clients[0].send_sync(message)
            return {"status": int(result.status), "msg_id": result.msg_id}
        finally:
            self.dll.DestroyMessage(_handle(message))  # the package never frees a message

    def _message(self, command: dict[str, Any]) -> Any:
        message = self.client.Message(command["topic"])
        body = base64.b64decode(command["body"])
        # set_body() would pass a C string, which ends at the first NUL byte.
        status = self.dll.SetByteMessageBody(_handle(message), body, len(body))
        if int(status or 0):
            raise RuntimeError(f"SetByteMessageBody returned {status}")
        if command["tags"]:
            message.set_tags(command["tags"])
        message.set_keys(command["keys"])
        for name, value in command["properties"].items():
            message.set_property(name, value)
        if command["delay_level"]:
            message.set_delay_time_level(command["delay_level"])
        return message

    def close(self) -> None:
        for client in self._clients:
            client.shutdown()


def _native_fields(message: Any, names: list[str]) -> dict[str, Any]:
    properties = {name: message.get_property(name) for name in names}
    return {
        "topic": message.topic,
        "body": base64.b64encode(message.body or b"").decode(),
        "properties": {name: _text(value) for name, value in properties.items() if value},
        "tags": _text(message.tags or b""),
        "keys": _text(message.keys or b""),
        "queue_id": message.queue_id,
        "queue_offset": message.queue_offset,
        "reconsume_times": message.reconsume_times,
        "born_ms": message.born_timestamp,
        "store_ms": message.store_timestamp,
    }


class Grpc:
    """rocketmq-python-client 5.x, which talks to RocketMQ's proxy."""

    def __init__(self, package: Any, *, name: str, version: str) -> None:
        self.package = package
        self.hello = {"package": name, "version": version, "library": "gRPC"}
        read = package.Message.fromProtobuf

        def read_with_offset(message: Any, sent: Any) -> Any:
            """Keep the queue, the offset and the time of storage, which the client drops or hides."""
            message.rmqkit_system = sent.system_properties
            return read(message, sent)

        package.Message.fromProtobuf = read_with_offset

    def _configuration(self, job: dict[str, Any]) -> Any:
        credentials = self.package.Credentials()
        return self.package.ClientConfiguration(job["endpoint"], credentials, request_timeout=job["attempt_s"])

    def start_consumer(self, job: dict[str, Any], handle: Handler) -> None:
        """Start a consumer whose threads call ``handle`` for each message."""
        package = self.package

        class Listener:
            def consume(self, message: Any) -> Any:
                done = handle(lambda: _grpc_fields(message))
                return package.ConsumeResult.SUCCESS if done else package.ConsumeResult.FAILURE

        subscription = {job["topic"]: package.FilterExpression(job["expression"])}
        configuration = self._configuration(job)
        self._client = package.PushConsumer(
            configuration, job["group"], Listener(), subscription, consumption_thread_count=job["threads"]
        )
        self._client.startup()

    def start_producer(self, job: dict[str, Any], pipe: Pipe) -> None:
        self._pipe = pipe
        self._decisions = dict[str, str]()
        self._client = self.package.Producer(self._configuration(job), job["topics"] or None, checker=self)
        self._client.startup()

    def check(self, message: Any) -> Any:
        """Answer a broker's check of a transaction, and report it as the Java driver does."""
        key = message.properties.get("rmqkit-id")
        answer = self._decisions.get(key, "rollback")
        known = key in self._decisions
        self._pipe.write({"check": {"messageId": key, "answer": answer, "known": known, "at_ns": time.monotonic_ns()}})
        return getattr(self.package.TransactionResolution, answer.upper())

    def send(self, command: dict[str, Any]) -> dict[str, Any]:
        message = self.package.Message()
        message.topic = command["topic"]
        message.body = base64.b64decode(command["body"])
        if command["tags"]:
            message.tag = command["tags"]
        # The client keeps keys in a set, which loses their order.
        message.keys = command["keys"]
        for name, value in command["properties"].items():
            message.add_property(name, value)
        if command["sharding_key"]:
            message.message_group = command["sharding_key"]
        if command["delay_s"]:
            message.delivery_timestamp = math.ceil(time.time() + command["delay_s"])
        if "local" not in command:
            return {"status": 0, "msg_id": self._client.send(message).message_id}
        self._decisions[command["properties"]["rmqkit-id"]] = command["check"]
        transaction = self._client.begin_transaction()
        receipt = self._client.send(message, transaction)
        if command["local"] != "unknown":
            with contextlib.suppress(Exception):  # the broker will ask
                (transaction.commit if command["local"] == "commit" else transaction.rollback)()
        return {"status": 0, "msg_id": receipt.message_id}

    def close(self) -> None:
        self._client.shutdown()


def _grpc_fields(message: Any) -> dict[str, Any]:
    keys = sorted(message.keys)  # the client keeps them in a set
    stored_again = message.message_type in {3, 4}  # when a delay or a transaction ends; the first time is unknown
    return {
        "topic": message.topic,
        "body": base64.b64encode(message.body or b"").decode(),
        "properties": {**message.properties, "UNIQ_KEY": message.message_id},
        "tags": message.tag or "",
        "keys": " ".join(keys),
        "queue_id": message.rmqkit_system.queue_id,
        "queue_offset": message.rmqkit_system.queue_offset,
        "reconsume_times": max((message.delivery_attempt or 1) - 1, 0),
        "born_ms": message.born_timestamp,
        "store_ms": None if stored_again else message.rmqkit_system.store_timestamp.ToMilliseconds(),
    }


def load(client: str) -> Native | Grpc:
    """Import the package, and its library. Raises :class:`MissingClientError` with the exact reason if that fails."""
    searched = [f"looked in {entry}" for entry in sys.path if entry]
    try:
        package = importlib.import_module("rocketmq")
    except ModuleNotFoundError as error:
        if error.name != "rocketmq":
            raise MissingClientError("package", f"the package rocketmq cannot be imported: {error}") from error
        raise MissingClientError("package", "no package named rocketmq", searched) from error
    folder = Path((list(getattr(package, "__path__", [])) or [""])[0])
    name, version = _distribution(folder)
    label = f"{name} {version} in {folder}"
    if client == "grpc":
        if not hasattr(package, "ClientConfiguration"):
            raise MissingClientError("package", f"{label} is not the gRPC client", searched)
        # Its own log is a file that grows to 100 MB, and that nobody would find.
        logger = logging.getLogger("rocketmq-python-client")
        logger.handlers = [logging.StreamHandler()]
        logger.setLevel(logging.ERROR)
        return Grpc(package, name=name, version=version)
    try:
        ffi = importlib.import_module("rocketmq.ffi")
        native = importlib.import_module("rocketmq.client")
    except ModuleNotFoundError as error:
        raise MissingClientError("package", f"{label} is another package: it has no {error.name}") from error
    except (ImportError, OSError, NotImplementedError) as error:  # "rocketmq dynamic library not found"
        raise MissingClientError(
            "library", f"{label} cannot find librocketmq: {error}", _library_locations(folder)
        ) from error
    except AttributeError as error:
        what = f"the library that {label} found does not match it: {error}"
        raise MissingClientError("library", what, _library_locations(folder)) from error
    if not hasattr(native, "ConsumeStatus"):
        raise MissingClientError("package", f"{label} is older than rocketmq-client-python 2.0.0")
    return Native(native, ffi, package=name, version=version)


def _distribution(folder: Path) -> tuple[str, str]:
    """Return name and version of the distribution that installed ``folder``: several may use one import name."""
    for name in importlib.metadata.packages_distributions().get("rocketmq", []):
        distribution = importlib.metadata.distribution(name)
        if Path(str(distribution.locate_file("rocketmq"))) == folder:
            return name, distribution.version
    return "rocketmq", "of unknown version"


def _library_locations(folder: Path) -> list[str]:
    library = ctypes.util.find_library("rocketmq") or "nothing"
    suffix = ".dylib" if sys.platform == "darwin" else ".so"
    return [
        f"beside the package: {folder}/librocketmq{suffix}",
        f"by the system's loader (ldconfig; LD_LIBRARY_PATH is {os.environ.get('LD_LIBRARY_PATH', '')!r}): {library}",
        f"on {sys.platform} {platform.machine()}, {os.path.realpath(sys.executable)}",
    ]


class Pipe:
    """Writes lines to the parent, from any thread."""

    def __init__(self) -> None:
        self._out = os.fdopen(os.dup(1), "wb")
        os.dup2(2, 1)  # anything that the library prints would corrupt the protocol
        self._lock = threading.Lock()

    def write(self, line: dict[str, Any]) -> None:
        data = json.dumps(line).encode() + b"\n"
        with self._lock:
            try:
                self._out.write(data)
                self._out.flush()
            except OSError:
                os._exit(0)  # the parent is gone


class ProducerRole:
    """Sends in a thread pool, so that a send that hangs does not block the others."""

    def __init__(self, client: Native | Grpc, job: dict[str, Any], pipe: Pipe) -> None:
        self._pipe = pipe
        self._client = client
        client.start_producer(job, pipe)
        self._threads = ThreadPoolExecutor(max_workers=job["threads"], thread_name_prefix="send")

    def run(self, command: dict[str, Any]) -> None:
        self._threads.submit(self._send, command)

    def _send(self, command: dict[str, Any]) -> None:
        answer = {"id": command["id"]}
        try:
            answer.update(self._client.send(command))
        except BaseException as error:  # noqa: BLE001 - reported as the send's answer
            answer.update(error=type(error).__name__, text=str(error))
        self._pipe.write(answer)

    def close(self) -> None:
        self._client.close()


class ConsumerRole:
    """Passes each message to the parent and blocks the library's thread until the parent has answered."""

    def __init__(self, client: Native | Grpc, job: dict[str, Any], pipe: Pipe) -> None:
        self._pipe = pipe
        self._client = client
        self._tokens = itertools.count(1)
        self._waiting: dict[str, Future[bool]] = {}
        self._closing = False
        self._in_flight = 0
        self._changed = threading.Condition()
        client.start_consumer(job, self._handle)

    def _handle(self, read: Callable[[], dict[str, Any]]) -> bool:
        """Return whether the parent has acknowledged the message whose fields ``read`` returns. Never raises."""
        answer: Future[bool] = Future()
        with self._changed:
            if self._closing:
                return False
            self._in_flight += 1
            token = str(next(self._tokens))
            self._waiting[token] = answer
        try:
            self._pipe.write({"message": {"token": token, **read()}})
            return answer.result()
        except BaseException as error:  # noqa: BLE001 - must not reach ctypes
            with contextlib.suppress(Exception):
                self._pipe.write({"problem": f"{type(error).__name__}: {error}"})
            return False
        finally:
            with self._changed:
                self._in_flight -= 1
                self._changed.notify_all()

    def run(self, command: dict[str, Any]) -> None:
        with self._changed:
            answer = self._waiting.pop(command["token"], None)
        if answer is not None:
            answer.set_result(command["ok"])

    def close(self) -> None:
        """Return unanswered messages to the broker, as a stopping service does, and shut down.

        The library commits the offsets of messages whose callbacks have returned. So wait for the callbacks, or
        messages that were just acknowledged would be delivered again. The library updates its offset right after a
        callback, but offers no way to wait for that.
        """
        with self._changed:
            self._closing = True
            for answer in self._waiting.values():
                answer.set_result(False)
            self._changed.wait_for(lambda: not self._in_flight, timeout=CALLBACK_TIMEOUT_S)
        self._client.close()


def _handle(client: Any) -> Any:
    return client._handle  # noqa: SLF001 - for functions of the library that the package has no method for


def _text(value: Any) -> str:
    return value.decode("utf-8", errors="replace") if isinstance(value, bytes) else str(value)


def main() -> None:
    pipe = Pipe()
    job = json.loads(sys.stdin.buffer.readline())
    sys.path[:0] = job.get("path", [])
    try:
        client = load(job["client"])
    except MissingClientError as missing:
        pipe.write({"missing": missing.kind, "what": missing.what, "tried": missing.tried})
        return
    if "role" not in job:  # the parent only asks whether the client is installed
        pipe.write({"hello": client.hello})
        os._exit(0)
    try:
        role = (ProducerRole if job["role"] == "producer" else ConsumerRole)(client, job, pipe)
    except Exception as error:  # noqa: BLE001 - the parent reports it
        pipe.write({"failed": f"{type(error).__name__}: {error}"})
        os._exit(1)
    # The library has its log open and no longer needs the folder. Removing it now leaves nothing behind, even after a
    # kill.
    shutil.rmtree(os.environ.get("RMQKIT_CHILD_HOME") or "/nonexistent", ignore_errors=True)
    pipe.write({"hello": client.hello})
    for line in sys.stdin.buffer:
        command = json.loads(line)
        if command["op"] == "ping":
            pipe.write({"id": command["id"], "pong": True})
        elif command["op"] == "close":
            role.close()
            pipe.write({"id": command["id"], "closed": True})
            break
        else:
            role.run(command)
    os._exit(0)  # at a normal exit, the library's threads and destructors may hang or crash


if __name__ == "__main__":
    main()
