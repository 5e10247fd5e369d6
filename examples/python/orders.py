"""The shop's HTTP API. It accepts an order once RocketMQ has stored it."""

import logging
import os
import time
from contextlib import asynccontextmanager, closing

import database
from fastapi import FastAPI, HTTPException
from pydantic import BaseModel
from rocketmq.client import Message, Producer, SendStatus
from rocketmq.exceptions import RocketMQException

log = logging.getLogger(__name__)


class Order(BaseModel):
    id: str


class OrderDesk:
    def __init__(self, namesrv_addr, topic):
        self.topic = topic
        self.producer = Producer("order-desk")
        self.producer.set_name_server_address(namesrv_addr)
        self.producer.start()

    def place(self, order, timeout_s=60):
        """Send the order until RocketMQ has stored it. A retry can store it twice."""
        message = Message(self.topic)
        message.set_body(order)
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            try:
                if self.producer.send_sync(message).status == SendStatus.OK:
                    return
            except RocketMQException as error:
                log.warning("could not send %s: %s", order, error)
            time.sleep(0.1)
        raise TimeoutError(f"RocketMQ did not confirm {order} within {timeout_s} s")

    def close(self):
        self.producer.shutdown()


@asynccontextmanager
async def lifespan(app):
    database.create_tables()
    with closing(OrderDesk(os.environ["NAMESRV_ADDR"], os.environ["TOPIC"])) as desk:
        app.state.desk = desk
        yield


app = FastAPI(lifespan=lifespan)


# Not async: the client blocks, and FastAPI runs a plain function in a thread.
@app.post("/orders", status_code=202)
def place_order(order: Order) -> Order:
    try:
        app.state.desk.place(order.id)
    except TimeoutError as error:
        raise HTTPException(503, str(error)) from error
    return order


@app.get("/charges")
def list_charges() -> list[str]:
    return database.charged_orders()
