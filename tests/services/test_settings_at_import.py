"""A service that reads its address and connects while it is imported, as under Django."""

from __future__ import annotations

import json
import sys

import pytest

pytestmark = pytest.mark.cluster

SERVICE = """
import atexit, os
from rocketmq.client import ConsumeStatus, Message, Producer, PushConsumer

ADDRESS = os.environ.get("MQ_ADDRESS", "127.0.0.1:1")
charged = []

def charge(message):
    charged.append(message.body.decode())
    return ConsumeStatus.CONSUME_SUCCESS

def publish(topic, body):
    message = Message(topic)
    message.set_body(body)
    producer.send_sync(message)

producer = Producer("shop")
consumer = PushConsumer("billing")
consumer.subscribe("orders", charge)
for client in (producer, consumer):
    client.set_name_server_address(ADDRESS)
    client.start()
    atexit.register(client.shutdown)
publish("greetings", "started")
"""

LIKE_PYTEST_DJANGO = """
def pytest_load_initial_conftests():
    import shop
"""

TESTS = """
from pathlib import Path
import shop

def test_an_order_is_charged(rmq_sandbox, rmq_cluster, rmq_producer, rmq_make_consumer, rmq_assert_once, worker_id):
    Path(f"used-{worker_id}").write_text(f"{shop.ADDRESS} {rmq_cluster.name}")
    assert shop.ADDRESS == rmq_sandbox.namesrv_addr
    rmq_sandbox.wait_consuming("billing")
    shop.publish("orders", "order-1")
    rmq_producer.send_acked("orders", b"order-2")
    rmq_assert_once(["order-1", "order-2"], lambda: list(shop.charged))
    assert [message.body for message in rmq_make_consumer(topic="greetings").drain()] == [b"started"]
"""


@pytest.fixture(autouse=True)
def project(pytester: pytest.Pytester, rmq_version: str) -> None:
    pytester.makepyfile(shop=SERVICE, early=LIKE_PYTEST_DJANGO, test_shop=TESTS)
    pytester.makeini(
        f"""
        [pytest]
        addopts = -p early
        rmq_namesrv_env = MQ_ADDRESS
        rmq_version = {rmq_version}
        rmq_backend = process
        rmq_mode = single
        rmq_timeout = 180
        """
    )


@pytest.mark.long
def test_each_worker_has_its_own_address_before_the_import(pytester: pytest.Pytester) -> None:
    pytester.runpytest_subprocess("-n", "2", "--dist", "each", timeout=400).assert_outcomes(passed=2)
    words = [word for path in pytester.path.glob("used-*") for word in path.read_text().split()]
    assert len(set(words)) == 4


def test_without_the_option_the_import_fails(pytester: pytest.Pytester) -> None:
    result = pytester.runpytest_subprocess("-o", "rmq_namesrv_env=", timeout=120)
    assert result.ret != 0
    assert "No route info" in result.stderr.str()


def test_a_plugin_that_is_loaded_too_late_refuses(pytester: pytest.Pytester, monkeypatch) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeconftest('pytest_plugins = ["rmqkit.fixtures"]')
    result = pytester.runpytest_subprocess("-o", "addopts=", timeout=120)
    result.stderr.fnmatch_lines(["*rmq_namesrv_env needs the plugin before any conftest file*"])


def test_an_override_that_comes_too_late_is_refused(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(
        """
        import pytest

        @pytest.fixture(scope="session")
        def rmq_spec(rmq_spec):
            return rmq_spec.replace(config={"maxMessageSize": "65536"})
        """
    )
    result = pytester.runpytest_subprocess(timeout=400)
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*rmq_namesrv_env starts the cluster before conftest files*"])


@pytest.mark.long
def test_under_rmqkit_run_the_fixtures_use_its_cluster_and_see_its_faults(pytester, rmq_version) -> None:
    rmqkit = [sys.executable, "-m", "rmqkit", "run", "--json", f"--version={rmq_version}", "--backend=process"]
    command = [sys.executable, "-m", "pytest", "-o", "rmq_version=no-such-version"]
    result = pytester.run(*rmqkit, "--faults=duplicate-send-new-id", "--", *command, timeout=600)
    (finding,) = json.loads(result.stdout.str())["findings"]
    assert "2 of 2 keys handled more than once" in json.dumps(finding)
