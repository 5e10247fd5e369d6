"""Sends from a child process. Usage: NAMESRV_ADDR TOPIC imports|sends fork|spawn, for the parent and the child."""

import multiprocessing
import os
import sys
import time

from rocketmq.client import Message, Producer
from rocketmq.exceptions import RocketMQException

from rmqkit.drivers.child import FIRST_HEARTBEAT_WAIT_S

NAMESRV_ADDR, TOPIC, PARENT, METHOD = sys.argv[1:]


def send(name: str) -> None:
    producer = Producer(name)
    producer.set_name_server_address(NAMESRV_ADDR)
    producer.start()
    time.sleep(FIRST_HEARTBEAT_WAIT_S)
    message = Message(TOPIC)
    message.set_body(name)
    try:
        print(f"{name}: {producer.send_sync(message).status.name}", flush=True)
    except RocketMQException as error:
        print(f"{name}: {error}", flush=True)


def child() -> None:
    send("child")
    os._exit(0)  # at a normal exit, the library's threads may hang


if __name__ == "__main__":
    if PARENT == "sends":
        send("parent")
    process = multiprocessing.get_context(METHOD).Process(target=child)
    process.start()
    process.join(90)
    process.kill()
    os._exit(0)
