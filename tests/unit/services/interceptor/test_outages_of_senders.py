"""When an outage begins and ends for the senders behind a stable address."""

from __future__ import annotations

import pytest
from wire import NAMESERVER, STABLE, Client, Wire

from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.history import TEST_PRODUCER
from rmqkit.services.interceptor.crash import Crash

ROUTE = b'{"brokerDatas":[{"brokerName":"g","cluster":"c","brokerAddrs":{0:"b1:1"}}],"queueDatas":[]}'


class World:
    """A sender that has sent a message, with its connection to a NameServer."""

    def __init__(self, language="JAVA", length_s=None):
        self.wire = Wire(brokers=(STABLE,), language=language)
        self.outages = self.wire.dispatcher.shared.outages
        self.outages.length_s = length_s
        self.lookup = Client(self.wire, NAMESERVER)
        self.has_master(self.lookup)
        self.sender = self.connect()
        self.sender.send()

    def connect(self):
        client = Client(self.wire, STABLE)
        client.connection.reset = client.connection.close
        return client

    def has_master(self, lookup, topic="orders"):
        lookup.ask(RequestCode.GET_ROUTEINTO_BY_TOPIC, topic=topic)
        lookup.serve(body=ROUTE)
        return b"{0:" in lookup.got[-1].body

    def fail_over(self, group="desk"):
        self.sender.connection.server_lost()
        self.sender.send("order-1", group=group)
        self.wire.advance(1)
        self.outages.note_new_master("g")

    def is_active_after(self, seconds):
        self.wire.advance(seconds)
        return self.outages.is_active("g")


def test_it_lasts_until_the_sender_asks_for_its_route_after_a_stock_election():
    world = World()
    world.fail_over()
    assert not world.sender.connection.is_open
    assert world.is_active_after(5)
    assert not world.has_master(world.lookup)
    assert world.is_active_after(20)
    assert world.has_master(world.lookup)
    assert not world.is_active_after(0.1)


@pytest.mark.parametrize(
    ("language", "length_s", "lasts_s"), [("JAVA", None, 37), ("PYTHON", None, 7), ("JAVA", 2, 2), ("PYTHON", 50, 50)]
)
def test_its_length_without_a_request_for_the_route(language, length_s, lasts_s):
    world = World(language, length_s)
    world.fail_over()
    assert world.is_active_after(lasts_s - 1.1)
    assert not world.is_active_after(0.2)


def test_a_consumer_is_spared_and_does_not_decide_its_end():
    world = World()
    consumer, lookup = world.connect().join(), Client(world.wire, NAMESERVER)
    world.has_master(lookup, "%RETRY%billing")
    world.has_master(lookup)
    world.fail_over()
    assert not world.outages.affects(consumer.connection)
    assert world.outages.affects(world.connect().connection)
    assert world.has_master(lookup)
    world.wire.advance(7)
    world.has_master(lookup)
    assert world.is_active_after(0.1)

    consumer.send("order-2")
    assert not consumer.connection.is_open
    world.has_master(world.lookup)
    assert not world.is_active_after(0.1)


def test_only_a_send_of_the_service_begins_it():
    world = World()
    world.fail_over(group=TEST_PRODUCER)
    assert not world.is_active_after(0)


@pytest.mark.parametrize(("answer", "is_met"), [(None, True), (14, True), (13, False), (0, False)])
def test_a_master_that_is_replaced_while_it_runs(answer, is_met):
    world = World()
    world.sender.ask(RequestCode.SEND_MESSAGE_V2, b"order-1", a="desk", b="orders", e=0, f=0, g=0, i="")
    if answer is not None:
        world.sender.serve(answer, msgId="0" * 32, queueId=0, queueOffset=1)
    world.outages.begin("g")
    assert world.is_active_after(0) == is_met


def test_a_slow_election_does_not_prolong_a_chosen_length():
    world = World(length_s=1)
    world.sender.connection.server_lost()
    world.sender.send("order-1")
    assert not world.is_active_after(1.1)

    again = world.connect()
    again.connection.server_lost()
    assert again.send("order-1") is None
    world.outages.note_new_master("g")
    again.connection.server_connected(again.forwarded.append)
    world.wire.advance(1)
    again.serve(msgId="0" * 32, queueId=0, queueOffset=1)
    assert again.last_code == ResponseCode.SUCCESS


def test_it_ends_with_its_test():
    world = World()
    world.fail_over()
    world.wire.dispatcher.record_to(world.wire.history)
    assert not world.is_active_after(0)


@pytest.mark.parametrize(("sender", "other", "lasts_s"), [("JAVA", "PYTHON", 37), ("PYTHON", "JAVA", 7)])
def test_a_client_of_another_language_does_not_decide_its_end(sender, other, lasts_s):
    world = World(sender)
    world.has_master(world.lookup, "%RETRY%billing")
    world.wire.language = other
    world.has_master(Client(world.wire, NAMESERVER))
    world.fail_over()
    assert world.is_active_after(lasts_s - 1.1)
    assert not world.is_active_after(0.2)


def test_an_old_refusal_does_not_begin_it():
    world = World()
    world.sender.send("order-1", answer=ResponseCode.SYSTEM_ERROR)
    world.wire.advance(10)
    world.outages.begin("g")
    assert not world.is_active_after(0)


@pytest.mark.parametrize("has_reached_it", [False, True])
def test_a_new_master_that_dies_at_once_is_told_from_a_connection_on_its_way_there(has_reached_it):
    world = World()
    world.outages.note_new_master("g")
    if has_reached_it:
        world.sender.connection.server_connected(world.sender.forwarded.append)
    world.sender.connection.server_lost()
    world.sender.send("order-1")
    assert world.is_active_after(0) == has_reached_it


@pytest.mark.parametrize("pause_s", [0, 3, 60])
@pytest.mark.parametrize(
    "orders",
    [
        pytest.param("1 1 2", id="a retry"),
        pytest.param("1 2 3", id="no retry"),
        pytest.param("1 2 1 3", id="a late retry"),
        pytest.param("1 1 1", id="equal bodies"),
    ],
)
def test_the_kill_meets_another_message_than_the_one_that_got_no_answer(orders, pause_s):
    world = World()
    crash = Crash("g", spares_test=True)
    world.wire.dispatcher.shared.triggers.append(crash.trigger)
    first, *answered, last = orders.split()
    assert world.connect().send(first) is None
    for order in answered:
        world.wire.advance(pause_s)
        assert world.connect().send(order) == ResponseCode.SUCCESS
    assert not crash.is_due.is_set()
    world.connect().send(last)
    assert crash.is_due.is_set()


def test_a_send_counts_as_under_way_until_it_is_recorded():
    world = World()
    history = world.wire.dispatcher.shared.history
    assert not history.under_way
    world.sender.ask(RequestCode.SEND_MESSAGE_V2, a="desk", b="orders", e="0", f="0")
    assert list(history.under_way.values()) == [["orders"]]
    world.sender.serve()
    assert not history.under_way
