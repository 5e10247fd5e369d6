"""The official C++ client, through Python, for outages.py. The arguments are the NameServers and the topic."""

import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from rocketmq.client import ConsumeStatus, Message, Producer, PushConsumer, SendStatus

NAMESERVERS, TOPIC = sys.argv[1:]


def say(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def receive(message: Any) -> Any:
    say(f"got {message.body.decode()}")
    return ConsumeStatus.CONSUME_SUCCESS


def repeat(kind: str, send: Callable[[Any], Any]) -> None:
    for number in range(1_000_000):
        time.sleep(0.02)
        name = f"{kind}-{number}"
        message = Message(TOPIC)
        message.set_body(name)
        say(f"try {name}")
        try:
            status = send(message).status
            say(f"ack {name}" if status == SendStatus.OK else f"fail {name} {status}")
        except Exception as error:  # noqa: BLE001 - whatever the library reports
            say(f"fail {name} {error!r}")


def main() -> None:
    consumer = PushConsumer(TOPIC)
    plain = Producer(f"{TOPIC}-plain")
    ordered = Producer(f"{TOPIC}-ordered", orderly=True)
    consumer.subscribe(TOPIC, receive)
    for client in (consumer, plain, ordered):
        client.set_name_server_address(NAMESERVERS)
        client.start()
    senders = {"plain": plain.send_sync, "ordered": lambda each: ordered.send_orderly_with_sharding_key(each, "key")}
    for kind, send in senders.items():
        threading.Thread(target=repeat, args=(kind, send)).start()
    sys.stdin.read()
    os._exit(0)  # the library often hangs in its shutdown


main()
