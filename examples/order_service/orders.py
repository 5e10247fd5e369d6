"""A service that takes orders. It uses RocketMQ's own client for Python."""

import time

from rocketmq.client import Message, Producer
from rocketmq.exceptions import RocketMQException


class OrderDesk:
    def __init__(self, namesrv_addr, topic):
        self.topic = topic
        self.producer = Producer("order-desk")
        if hasattr(self.producer, "set_name_server_address"):  # rocketmq-client-python 2.x
            self.producer.set_name_server_address(namesrv_addr)
        else:  # rocketmq 0.4.4
            self.producer.set_namesrv_addr(namesrv_addr)
        self.producer.start()

    def place(self, order, patience_s=60):
        """Send the order until RocketMQ has stored it."""
        message = Message(self.topic)
        message.set_body(order)
        end = time.monotonic() + patience_s
        while True:
            try:
                return self.producer.send_sync(message)
            except RocketMQException:
                if time.monotonic() > end:
                    raise
                time.sleep(0.1)
