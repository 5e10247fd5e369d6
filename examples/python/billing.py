"""The shop's worker, which charges each order once.

It is correct, unless the variable MISTAKE switches on one of the mistakes in README.md.
"""

import os
import signal
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor

import database
from rocketmq.client import ConsumeStatus, PushConsumer

MISTAKE = os.environ.get("MISTAKE")
PAYMENT_S = 0.2

background = ThreadPoolExecutor(max_workers=1)
cancelled = threading.Event()


def charge(order, key):
    """Charge an order, unless there is a charge with this key."""
    if cancelled.wait(PAYMENT_S):  # stands for a call to the payment provider
        print(f"cancelled {order}")
        return
    database.add_charge(order, key)
    print(f"handled {order}")


def handle(message):
    """Handle a message. Return a status even after an error: if this function raises, its result is undefined."""
    order = message.body.decode()
    key = message.id if MISTAKE == "message-id" else order
    if MISTAKE == "early-ack":
        background.submit(charge, order, key)
        return ConsumeStatus.CONSUME_SUCCESS
    try:
        charge(order, key)
    except sqlite3.Error as error:
        print(f"could not charge {order}: {error}")
        if MISTAKE != "swallowed-failure":
            return ConsumeStatus.RECONSUME_LATER
    return ConsumeStatus.CONSUME_SUCCESS


def main():
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})  # for sigwait, before any thread starts
    database.create_tables()
    consumer = PushConsumer(os.environ["CONSUMER_GROUP"])
    consumer.set_name_server_address(os.environ["NAMESRV_ADDR"])
    consumer.set_thread_count(2)
    consumer.subscribe(os.environ["TOPIC"], handle)
    consumer.start()
    signal.sigwait({signal.SIGTERM})
    if MISTAKE == "unclean-shutdown":
        cancelled.set()
    consumer.shutdown()  # waits for the running handlers, and commits


if __name__ == "__main__":
    main()
