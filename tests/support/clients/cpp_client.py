"""The official C++ client, through its Python package, driven by lines of JSON. official_clients.py describes them."""

from __future__ import annotations

import importlib
import json
import os
import sys
import threading
import time
from functools import cache
from typing import Any

from rmqkit.drivers.child import FIRST_HEARTBEAT_WAIT_S

client = importlib.import_module("rocketmq.client")  # it has no type hints
printing = threading.Lock()
consumers: list[object] = []


def emit(**line: object) -> None:
    with printing:
        print(json.dumps(line), flush=True)


@cache
def producer_of(group: str) -> Any:
    producer = client.Producer(group)
    producer.start()
    time.sleep(FIRST_HEARTBEAT_WAIT_S)
    return producer


def send(command: dict[str, Any]) -> str:
    producer, message = producer_of(command["group"]), client.Message(command["topic"])
    message.set_body(*command["bodies"])
    message.set_tags(command["tags"])
    result = {"sync": producer.send_sync, "one-way": producer.send_oneway}[command["mode"]](message)
    return result.status.name.replace("OK", "SEND_OK") if result else ""


def consume(command: dict[str, Any]) -> str:
    def handle(message: Any) -> int:
        body, retries = message.body.decode(), message.reconsume_times
        emit(kind="begin", body=body, message_id=message.id, retries=retries)
        time.sleep(command["workMs"] / 1000)
        emit(kind="end", body=body, message_id=message.id, retries=retries)
        return int(body.startswith("fail-") and retries < int(body.removeprefix("fail-")))

    model = client.MessageModel["BROADCASTING" if command["mode"] == "broadcast" else "CLUSTERING"]
    consumer = client.PushConsumer(command["group"], orderly=command["mode"] == "orderly", message_model=model)
    consumer.set_instance_name(command["instance"])
    consumer.set_thread_count(4)  # by default, one for each core
    consumer.subscribe(command["topic"], handle, command["tags"])
    consumer.start()
    consumers.append(consumer)
    return ""


if __name__ == "__main__":
    for command in map(json.loads, sys.stdin):
        try:
            emit(id=command["id"], result={"send": send, "consume": consume}[command["verb"]](command))
        except Exception as error:  # noqa: BLE001 - the test judges it
            emit(id=command["id"], result=f"error: {error!r}")
    os._exit(0)  # at a normal exit, the library's threads may hang
