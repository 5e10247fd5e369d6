"""Each test gets its own shop. The rmq_* fixtures come from rmqkit, which pytest loads by itself."""

import os
import sys
from pathlib import Path

import pytest
from httpx import ASGITransport, AsyncClient
from orders import app, lifespan


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def environment(monkeypatch, tmp_path, rmq_sandbox, rmq_topic):
    """Configure the shop with a new topic, consumer group and database."""
    monkeypatch.setenv("NAMESRV_ADDR", rmq_sandbox.namesrv_addr)
    monkeypatch.setenv("TOPIC", rmq_topic)
    monkeypatch.setenv("CONSUMER_GROUP", f"billing-{rmq_topic[-8:]}")
    monkeypatch.setenv("DATABASE", str(tmp_path / "shop.db"))


@pytest.fixture
async def client(environment):
    """A client of the API, which runs in the test's event loop."""
    async with lifespan(app), AsyncClient(transport=ASGITransport(app), base_url="http://shop") as client:
        yield client


@pytest.fixture
def billing(environment, rmq_service):
    """The worker, in a process that a test can stop or kill."""
    command = [sys.executable, "-u", Path(__file__).with_name("billing.py")]
    return rmq_service(command, consumer_group=os.environ["CONSUMER_GROUP"])
