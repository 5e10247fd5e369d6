"""Each shortcut beside a direct connection, with the official Java client: the same happens, only sooner.

test_stable_address.py has the stable address, and test_grpc_faults.py the shortcuts for gRPC clients.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any, NamedTuple

import pytest
from official_clients import JAVA, SEND_OK, Client

from rmqkit import open_sandbox, start_cluster
from rmqkit.client.message import retry_topic
from rmqkit.client.nameserver import NameServerClient
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.checks import judge_clients
from rmqkit.faults import Pause
from rmqkit.services.sandbox import Sandbox, SandboxPlan, sandbox_around
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


class Ways(NamedTuple):
    """One value for each way to the broker."""

    shortened: Any
    switched_off: Any
    direct: Any


@pytest.fixture(scope="module")
def cluster(rmq_version: str) -> Iterator[Cluster]:
    config = {"transactionCheckInterval": "8000"}  # the broker's check-backs then compete with the interceptor's
    with start_cluster(version=rmq_version, backend="process", mode="single", config=config) as started:
        yield started


@pytest.fixture(scope="module")
def sandbox(cluster: Cluster) -> Iterator[Sandbox]:
    with open_sandbox(cluster) as opened:
        yield opened


@pytest.fixture(scope="module")
def programs(cluster: Cluster, sandbox: Sandbox, rmq_version: str) -> Iterator[Ways]:
    with sandbox_around(cluster, SandboxPlan(shortcuts=False)) as plain, ExitStack() as stack:
        assert not plain.interceptor.stable_address
        create_topic(cluster, "warm-up")
        started = []
        for way in (sandbox, plain, cluster):
            client = stack.enter_context(Client(JAVA, way.namesrv_addr, "warm-up", version=rmq_version))
            client.produce_until_acknowledged("first")
            started.append(client)
        yield Ways(*started)


@pytest.fixture
def clients(programs: Ways, cluster: Cluster) -> Ways:
    for client in programs:
        client.do("reset")
        client.name = f"orders-{secrets.token_hex(4)}"
        client.calls = []
        create_topic(cluster, client.name, queues=1)
    return programs


def compare(clients: Ways, scenario: Callable[[Client], object]) -> Ways:
    with ThreadPoolExecutor() as pool:
        results = Ways(*pool.map(scenario, clients))
    print(results)
    return results


def pass_on(client: Client, body: str, **fields: Any) -> float:
    """Send a message, and return the seconds until it is handled."""
    began = time.monotonic()
    assert client.produce(body, **fields) == SEND_OK
    client.wait_handled(body, timeout_s=90)
    return time.monotonic() - began


def outlast_first_heartbeat() -> None:
    """Java sends one a second after its start, and then every 30 s."""
    time.sleep(3)


def assert_waited_for_heartbeat(clients: Ways, began: float) -> None:
    """The next one comes with the client's rebalance 20 s after its start, or later."""
    for client in (clients.switched_off, clients.direct):
        assert client.handled[-1].at_s - began > 19


@pytest.mark.parametrize(("level", "least_s", "most_s"), [(0, 0.9, 5), (3, 9.9, 15)])
def test_a_retry_is_the_same_and_keeps_a_chosen_delay(clients: Ways, level: int, least_s: float, most_s: float) -> None:
    def retry(client: Client) -> float:
        client.consume("from-first", delayLevel=level)
        pass_on(client, "fail-1")
        client.wait_handled("fail-1", "fail-1", timeout_s=90)
        first, second = client.handled
        assert (second.message_id, second.retries) == (first.message_id, 1)
        return second.at_s - first.at_s

    seconds = compare(clients, retry)
    assert least_s < seconds.shortened < most_s
    assert min(seconds.switched_off, seconds.direct) > 9.9
    names = compare(clients, lambda client: sorted(client.handled[1].properties))
    assert names.shortened == names.switched_off == names.direct


def test_the_early_route_of_a_retry_topic_is_the_later_one(clients: Ways, cluster: Cluster, sandbox: Sandbox) -> None:
    topic = retry_topic(clients.direct.name)
    early = NameServerClient(cluster.pool, sandbox.namesrv_addr).topic_route(topic)
    clients.direct.consume()
    direct = NameServerClient(cluster.pool, cluster.namesrv_addr)
    wait_until(lambda: topic in direct.topics() or Pending("it is missing"), label="the retry topic", timeout_s=40)
    assert early.queues == direct.topic_route(topic).queues


@pytest.mark.parametrize(("properties", "least_s"), [({}, 6), ({"CHECK_IMMUNITY_TIME_IN_SECONDS": "10"}, 10)])
def test_a_check_back_is_the_brokers_and_never_too_early(clients: Ways, properties: dict, least_s: int) -> None:
    def check_back(client: Client) -> float:
        client.consume("from-first")
        pass_on(client, "first")
        began = time.monotonic()
        pass_on(client, "undecided", mode="transaction", properties=properties)
        return client.calls[2].at_s - began

    def comparable(client: Client) -> dict[str, str]:
        (check,) = [call for call in client.calls if call.kind == "check"]
        assert int(check.properties["TRANSACTION_CHECK_TIMES"]) >= 1
        # These depend on how many of the broker's rounds fell into the immunity time.
        incidental = ("WAIT", "TRAN_PREPARED_QUEUE_OFFSET", "TRANSACTION_CHECK_TIMES")
        return {
            name: value.replace(client.name, "NAME").replace(check.properties["UNIQ_KEY"], "ID")
            for name, value in check.properties.items()
            if name not in incidental
        }

    seconds = compare(clients, check_back)
    assert min(seconds) >= least_s
    assert seconds.shortened < least_s + 4
    time.sleep(10)  # a round of the broker's check-backs
    assert clients.shortened.bodies == ["first", "undecided"]
    seen = compare(clients, comparable)
    assert seen.shortened == seen.switched_off == seen.direct


def test_a_commit_comes_sooner_but_not_before_the_handler_ends(clients: Ways, cluster: Cluster) -> None:
    broker = cluster.broker(cluster.leader())

    def commit(client: Client) -> float:
        def is_committed() -> bool | Pending:
            offset = broker.query_consumer_offset(client.name, 0, consumer_group=client.name)
            return offset == len(bodies) or Pending(str(offset))

        client.consume("from-first", work_ms=1000)
        bodies = []
        for body in ("first", "second"):  # the second begins right after a periodic commit
            bodies.append(body)
            assert client.produce(body) == SEND_OK
            wait_until(is_committed, label="the commit", timeout_s=60)
            assert client.bodies == bodies
        return time.monotonic() - client.handled[-1].at_s

    seconds = compare(clients, commit)
    assert seconds.shortened < 2 < min(seconds.switched_off, seconds.direct)


def test_nothing_is_lost_or_repeated_when_a_member_joins(clients: Ways, cluster: Cluster) -> None:
    bodies = [f"order-{number}" for number in range(4)]

    def join(client: Client) -> list[str]:
        create_topic(cluster, client.name, queues=2)
        for _ in range(2):
            client.consume("from-first")
            outlast_first_heartbeat()
        for body in bodies:
            pass_on(client, body)
        return client.bodies

    assert compare(clients, join) == (bodies, bodies, bodies)


def test_a_consumer_that_skipped_a_heartbeat_does_not_wait_for_the_next_one(clients: Ways) -> None:
    def skip(client: Client) -> float:
        client.consume("from-first")
        pass_on(client, "a")
        outlast_first_heartbeat()
        assert client.do("skip-heartbeat") == ""
        seconds = pass_on(client, "b") + pass_on(client, "c")
        assert client.bodies == ["a", "b", "c"]
        return seconds

    began = time.monotonic()
    assert compare(clients, skip).shortened < 8
    assert_waited_for_heartbeat(clients, began)


def test_a_consumer_whose_shared_connection_timed_out_reads_again_soon(clients: Ways, sandbox: Sandbox) -> None:
    def prepare(client: Client) -> None:
        client.consume("from-first", instance=client.name)
        pass_on(client, "before", instance=client.name)
        outlast_first_heartbeat()

    began = time.monotonic()
    compare(clients, prepare)
    with sandbox.inject(Pause("leader"), allow_quorum_loss=True, wait=False):
        results = compare(clients, lambda client: client.produce("unanswered"))
    assert all(result.startswith("error") for result in results)
    seconds = compare(clients, lambda client: pass_on(client, "after"))
    assert seconds.shortened < 8
    if sandbox.cluster.spec.version.startswith("4."):  # later clients send a heartbeat on each new connection
        assert_waited_for_heartbeat(clients, began)
    assert all(client.bodies.count("before") == client.bodies.count("after") == 1 for client in clients)
    assert not judge_clients(sandbox.history).violations
