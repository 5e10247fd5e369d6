"""A service with the official gRPC client: ``grpc_shop.py TOPIC push|simple``. Its group has the name of the topic.

It sends each line of its input, and prints ``sent``, ``refused``, ``checked`` or ``handled`` with the body.
"""

import os
import sys
import threading
import time
from contextlib import suppress

sys.path.insert(0, os.environ["RMQKIT_GRPC_PATH"])
import rocketmq

TOPIC, CONSUMER = sys.argv[1:]
CONFIGURATION = rocketmq.ClientConfiguration(os.environ["ROCKETMQ_ENDPOINTS"], rocketmq.Credentials())


def report(event, body):
    os.write(1, f"{event} {body.decode()}\n".encode())


class Shop(rocketmq.MessageListener, rocketmq.TransactionChecker):
    def consume(self, message):
        report("began", message.body)
        time.sleep(0.5 if b"slow" in message.body else 0)
        report("handled", message.body)
        return rocketmq.ConsumeResult.FAILURE if b"poison" in message.body else rocketmq.ConsumeResult.SUCCESS

    def check(self, message):
        report("checked", message.body)
        return rocketmq.TransactionResolution.COMMIT


def extend(message):
    handle = message.receipt_handle
    consumer.change_invisible_duration(message, 4 if b"outdated" in message.body else 30)
    if b"outdated" in message.body and message.delivery_attempt == 1:
        message.receipt_handle = handle  # as in version 5.0.3 of this client


def receive():
    while True:
        with suppress(Exception):  # the first call fails if the proxy does not have the client's settings yet
            for message in consumer.receive(16, 10):
                if b"extended" in message.body:
                    extend(message)
                Shop().consume(message)
                consumer.ack(message)


def send(body):
    message = rocketmq.Message()
    message.topic, message.body, message.tag = TOPIC, body, "other" if b"filtered" in body else "order"
    if b"fifo" in body:
        message.message_group = "one"
    if b"transaction" in body:
        producer.send(message, transaction := producer.begin_transaction())
        transaction.commit()
    else:
        producer.send(message)


subscription = {TOPIC: rocketmq.FilterExpression("order")}
if CONSUMER == "push":
    consumer = rocketmq.PushConsumer(CONFIGURATION, TOPIC, Shop(), subscription)
    consumer.startup()
else:
    consumer = rocketmq.SimpleConsumer(CONFIGURATION, TOPIC, subscription)
    consumer.startup()
    threading.Thread(target=receive, daemon=True).start()
producer = rocketmq.Producer(CONFIGURATION, (TOPIC,), Shop())
producer.startup()
for line in map(bytes.strip, sys.stdin.buffer):
    try:
        send(line)
        report("sent", line)
    except Exception:  # noqa: BLE001 - the client has no common class of errors
        report("refused", line)
consumer.shutdown()
os._exit(0)
