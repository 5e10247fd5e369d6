"""The live page of the command ``rmqkit serve``, in a real browser and with the official Java client."""

# ruff: noqa: F811 - the parameters of tests name imported fixtures

from __future__ import annotations

import json
import re
import secrets
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from browser import PHONE, browser, page, unreadable  # noqa: F401 - pytest finds the fixtures here
from http_api import call
from official_clients import JAVA, SEND_OK, Client
from playwright.sync_api import Page, expect

from rmqkit import RmqConsumer
from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.producer import Producer
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.faults.registry import fault_schemas
from rmqkit.services.api import ApiServer
from rmqkit.services.api.session import Addresses
from rmqkit.services.api.window import KEPT_EVENTS
from rmqkit.waiting import wait_until

pytestmark = pytest.mark.cluster
MARKUP = "\"'></pre><img/src=x/onerror=alert(1)>"


@contextmanager
def serve(version: str, mode: str) -> Iterator[ApiServer]:
    options = [f"--version={version}", "--backend=process", f"--mode={mode}", "--until-stdin-closes"]
    options.append("--config=flushConsumerOffsetInterval=3600000")  # so that every kill loses the newest offsets
    command = [sys.executable, "-m", "rmqkit", "serve", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        printed = json.loads(process.stdout.readline())
        yield ApiServer(printed.pop("url"), printed.pop("token"), Addresses(**printed))
    assert process.returncode == 0


@pytest.fixture(scope="module")
def server(rmq_version: str) -> Iterator[ApiServer]:
    with serve(rmq_version, "single") as server:
        yield server


@pytest.fixture
def api(server: ApiServer, page: Page) -> Iterator[ApiServer]:
    page.goto(f"{server.url}/#token={server.token}")
    yield server
    call(server, "POST /reset")


@pytest.fixture
def topic(api: ApiServer) -> str:
    name = f"page-{secrets.token_hex(4)}"
    call(api, "POST /topics", name=name, queues=1)
    return name


@pytest.fixture
def client(api: ApiServer, topic: str, rmq_version: str) -> Iterator[Client]:
    with Client(JAVA, api.addresses.namesrv_addr, topic, version=rmq_version) as client:
        client.consume(max_retries=1)
        call(api, "POST /wait/consuming", consumer_group=topic)
        yield client


@pytest.fixture
def producer(api: ApiServer) -> Iterator[Producer]:
    with ChannelPool() as pool:
        yield Producer(pool, api.addresses.namesrv_addr, timeout_s=60)


def click(page: Page, button: str) -> None:
    page.get_by_role("button", name=button, exact=True).click()


def send(page: Page, **fields: str) -> None:
    click(page, "Send a message")
    for name, value in fields.items():
        page.locator(f"#new-message [name={name}]").fill(value)
    click(page, "Send")
    expect(page.locator("#new-message")).to_be_hidden()


def open_message(page: Page, text: str) -> None:
    page.locator("#messages .row", has_text=text).click()
    expect(page.locator("#message")).to_contain_text(text)


def expect_lag(page: Page, consumer_group: str, lag: int) -> None:
    numbers = page.locator("#traffic > .line", has_text=consumer_group).locator("+ .numbers")
    expect(numbers).to_contain_text(f"lag {lag} ")


def test_a_message_is_sent_found_and_delivered_again(page: Page, client: Client) -> None:
    rows = page.locator("#messages .row")
    expect(page.get_by_text("No messages yet")).to_be_visible()
    send(page, topic=client.name, keys="订单-1", body="paid")
    send(page, topic=client.name, keys="订单-2", body="other")
    client.wait_handled("paid", "other")
    expect(rows).to_have_count(2)

    page.get_by_role("searchbox").fill("订单-1")
    expect(rows).to_have_count(1)
    rows.click()
    click(page, "Deliver again")

    client.wait_handled("paid", "paid")
    expect(page.locator(".path").get_by_text(f"delivered to {client.name}")).to_have_count(2)
    expect(rows).to_contain_text(f"to {client.name} × 2")
    first, second = (each.message_id for each in client.handled if each.body == "paid")
    assert first == second
    expect(page.locator("#message")).to_contain_text(first)
    expect(page.locator("#traffic")).to_contain_text(f"to {client.name} 3")


def test_json_is_formatted_and_keeps_its_numbers(page: Page, api: ApiServer) -> None:
    call(api, "POST /messages", topic="page-json", body='{"id":1874309218734092801,"sum":0.12345678901234567890}')
    page.locator("#messages .row").click()
    shown = page.locator("#message pre").text_content()
    assert shown == '{\n  "id": 1874309218734092801,\n  "sum": 0.12345678901234567890\n}'


def test_pages_reach_every_message_and_new_traffic_does_not_move_them(page: Page, api: ApiServer) -> None:
    bodies = page.locator("#messages .row code")
    newest_first = [f"order-{number}" for number in range(102, 0, -1)]
    for body in reversed(newest_first):
        call(api, "POST /messages", topic="page-many", body=body)
    expect(bodies).to_have_text(newest_first[:50])
    click(page, "Older")
    expect(bodies).to_have_text(newest_first[50:100])
    click(page, "Older")
    call(api, "POST /messages", topic="page-many", body="order-103")
    expect(page.locator(".pager")).to_contain_text("102\N{EN DASH}103 of 103 messages")
    expect(bodies).to_have_text(newest_first[100:])
    expect(page.get_by_role("button", name="Older")).to_be_disabled()
    click(page, "Newer")
    expect(bodies).to_have_text(newest_first[50:100])

    page.get_by_role("searchbox").fill("ORDER")
    expect(bodies.first).to_have_text("order-103")
    dropped = call(api, "GET /messages/newest?start=dropped")
    assert (dropped["messages"], dropped["older"]) == ([], None)


def test_dead_letters_are_filtered(page: Page, client: Client) -> None:
    bodies = page.locator("#messages .row code")
    for body in ("fail-9", "fail-1", "paid"):
        assert client.produce(body) == SEND_OK
    client.wait_handled("fail-9", "fail-9", "fail-1", "fail-1", "paid")
    page.locator("#traffic .row", has_text=client.name).click()
    expect(bodies).to_have_text(["paid", "fail-1", "fail-9"])
    expect(page.locator("#messages .survived")).to_have_count(1)

    page.get_by_label("Only dead letters").check()
    expect(bodies).to_have_text(["fail-9"])
    expect(page.locator("#messages .row")).to_contain_text("dead letter")
    expect(page.locator("#traffic")).to_contain_text("dead letters 1")
    expect(page.locator("#findings")).to_contain_text(f"%DLQ%{client.name}")


@pytest.mark.long
def test_the_leader_and_the_lag_are_shown_after_a_failover(page: Page, rmq_version: str) -> None:
    with serve(rmq_version, "dledger" if rmq_version.startswith("4.") else "controller") as server:
        page.goto(f"{server.url}/#token={server.token}")
        leader = page.locator(".broker", has_text="leader").locator("code")
        killed = leader.inner_text()
        call(server, "POST /topics", name="orders")
        with RmqConsumer(server.addresses.namesrv_addr, topic="orders", consumer_group="billing") as consumer:
            for number in range(8):
                call(server, "POST /messages", topic="orders", body=f"order-{number}")
            consumer.expect(8)
            click(page, "Kill the leader")
            expect(page.locator(".broker", has_text="unreachable").locator("code")).to_have_text(killed)
            successor = leader.inner_text()
            states = {broker["id"]: broker["state"] for broker in call(server, "GET /brokers")}
            assert (states[killed], states[successor]) == ("unreachable", "leader")
            page.reload()  # so that the lag is not that of the old leader
            expect_lag(page, "billing", 0)


def test_markup_is_shown_as_text_and_could_not_run(page: Page, api: ApiServer) -> None:
    send(page, topic="page-markup", keys=MARKUP, tags=MARKUP, body=f"已支付\n{MARKUP}")
    page.locator("#messages .row").click()
    assert page.locator("#message pre").text_content() == f"已支付\n{MARKUP}"
    assert page.locator("img").count() == 0
    page.evaluate("document.body.setAttribute('onclick', 'document.title = 1'); document.body.click()")
    assert page.title() == "rmqkit"
    assert api.token not in page.url


def test_the_page_needs_its_host_its_token_and_its_server(page: Page, server: ApiServer) -> None:
    assert page.goto(server.url.replace("127.0.0.1", "rebound.example")).status == 403
    page.goto(server.url)
    expect(page.get_by_label("Token")).to_be_visible()
    expect(page.get_by_text("This token is wrong")).to_be_hidden()
    page.get_by_label("Token").fill("wrong")
    click(page, "Open")
    expect(page.get_by_text("This token is wrong")).to_be_visible()
    page.goto(f"{server.url}/#token=%")
    page.reload()
    expect(page.get_by_text("This token is wrong")).to_be_visible()
    page.get_by_label("Token").fill(f" {server.token} ")
    click(page, "Open")
    expect(page.get_by_text("No messages yet")).to_be_visible()
    expect(page.get_by_role("alert")).to_be_hidden()
    page.context.set_offline(True)
    expect(page.get_by_role("alert")).to_contain_text("rmqkit cannot be reached")
    click(page, "Reset")
    expect(page.locator("#notice")).to_have_text("rmqkit cannot be reached.")


@pytest.mark.long
def test_new_traffic_does_not_disturb_the_reader(page: Page, client: Client) -> None:
    rows = page.locator("#messages .row")
    assert client.produce("order-1") == SEND_OK
    rows.click()
    page.get_by_role("searchbox").fill("ord")
    assert client.produce("order-2") == SEND_OK
    expect(rows).to_have_count(2)
    page.keyboard.type("er")
    expect(page.get_by_role("searchbox")).to_have_value("order")

    page.locator("#message pre").select_text()
    expect(page.locator("#message")).to_have_class("held")
    assert client.produce("order-3") == SEND_OK
    expect(rows).to_have_count(3)
    assert page.evaluate("getSelection().toString()").strip() == "order-1"


@pytest.mark.long
def test_delays_faults_and_a_kill(page: Page, client: Client) -> None:
    send(page, topic=client.name, body="late", delay_level="18")
    page.locator("#messages .row").click()
    click(page, "Make due now")
    client.wait_handled("late")

    click(page, "Add a fault")
    page.get_by_text("duplicate-send", exact=True).click()
    click(page, "Switch on")
    expect(page.locator("#faults")).to_contain_text("0 hits")
    assert client.produce("twice") == SEND_OK
    client.wait_handled("twice", "twice")
    click(page, "Undo")
    expect(page.get_by_text("No fault is on.")).to_be_visible()

    click(page, "Kill the leader")
    expect(page.locator("#notice")).to_contain_text("was killed")
    expect(page.locator("#cluster")).to_contain_text("no agreed leader")
    assert client.produce("refused") != SEND_OK
    click(page, "Undo")
    expect(page.locator("#notice")).to_contain_text("was undone")
    client.produce_until_acknowledged("back")


# -- Nothing is hidden


@pytest.mark.long
def test_a_dead_letter_shows_every_attempt_and_every_group(
    page: Page, api: ApiServer, topic: str, rmq_version: str
) -> None:
    address = api.addresses.namesrv_addr
    with Client(JAVA, address, topic, version=rmq_version) as client:
        client.consume()
        call(api, "POST /wait/consuming", consumer_group=topic)
        assert client.produce("fail-99") == SEND_OK
        client.wait_handled(*["fail-99"] * 12, timeout_s=120)
        with RmqConsumer(address, topic=topic, consumer_group="latecomer") as other:
            other.expect(1)
        open_message(page, "fail-99")
        path = page.locator(".path")
        expect(path).to_contain_text("moved to the dead-letter topic")
    attempts = [f"delivered to {topic}, attempt {number}" for number in range(2, 18)]
    expect(path.get_by_text(f"delivered to {topic}")).to_have_text([f"delivered to {topic}", *attempts])
    expect(path.get_by_text("delivered to latecomer")).to_be_visible()

    page.set_viewport_size(PHONE)
    assert unreadable(page) == []
    click(page, "Close")
    expect(page.locator("#messages .row")).to_be_visible()
    assert unreadable(page) == []


def test_a_search_covers_the_whole_message(page: Page, topic: str, producer: Producer) -> None:
    producer.send(topic, json.dumps({"items": "x" * 280, "note": "Fragile"}).encode(), keys=["long"])
    producer.send(topic, ("订单" * 50_000 + "易碎").encode(), keys=["compressed"])
    producer.send(topic, b"x" * 300 + b"tomorrow", keys=["delayed"], delay_level=18)
    producer.send(topic, b"x", keys=["tagged"], tags="urgent")
    producer.send(topic, b"y", keys=["regional"], properties={"region": "east"})
    producer.send_batch([OutgoingMessage(topic, b"z" * 300 + b"-%d-" % n, keys=[f"part{n}"]) for n in range(40)])
    rows = page.locator("#messages .row")
    searches = {"fragile": "long", "易碎": "compressed", "tomorrow": "delayed", "urgent": "tagged", "z-37-": "part37"}
    for text, key in (searches | {"region=east": "regional"}).items():
        page.get_by_role("searchbox").fill(text)
        expect(rows).to_have_text([re.compile(key)])
    producer.send(topic, b"y2", keys=["newer"], properties={"region": "east"})
    expect(rows).to_have_count(2)

    page.get_by_role("searchbox").fill("nowhere")
    expect(page.get_by_text("No message matches")).to_be_visible()
    expect(page.get_by_text("The search is incomplete")).to_be_hidden()
    page.get_by_role("searchbox").fill("易碎")
    open_message(page, "compressed")
    expect(page.locator("#about-body")).to_have_text("300,006 bytes, of which the first 65,536 are shown.")


def test_a_search_is_incomplete_only_if_a_broker_may_have_the_rest(
    page: Page, api: ApiServer, topic: str, producer: Producer
) -> None:
    call(api, "POST /faults", fault="busy", times=1)
    producer.send(topic, b"x" * 300 + b"fragile", keys=["refused"])
    open_message(page, "refused")
    expect(page.locator("#about-body")).to_contain_text("These are its first 200 characters")
    page.get_by_role("searchbox").fill("fragile")
    expect(page.locator(".empty")).to_contain_text("No broker has a refused message")
    expect(page.get_by_text("The search is incomplete")).to_be_hidden()

    producer.send(topic, b"y" * 300 + b"urgent")
    call(api, "POST /faults", fault="pause", allow_quorum_loss=True)
    page.get_by_role("searchbox").fill("urgent")
    expect(page.locator(".pager")).to_contain_text("only the first 200 characters of 1 message,")


def test_a_one_way_message_is_read_before_anybody_consumes_it(page: Page, topic: str, producer: Producer) -> None:
    body = "x" * 300 + "fragile"
    producer.send_oneway(OutgoingMessage(topic, body.encode(), keys=["one-way"]))
    open_message(page, "one-way")
    expect(page.locator("#message pre")).to_have_text(body)
    expect(page.locator("#about-body")).to_have_text("307 bytes.")
    page.get_by_role("searchbox").fill("fragile")
    expect(page.locator(".pager")).to_contain_text("1 message with fragile")


def test_escapes_in_json_are_shown_and_found_as_letters(page: Page, topic: str, producer: Producer) -> None:
    producer.send(topic, json.dumps({"city": "北京", "items": "x" * 200, "note": "易碎"}).encode())
    producer.send(topic, rb"not JSON: \u5317\u4eac")
    for text, count in (("北京", "1 message"), (r"\u5317", "2 messages"), ("易碎", "1 message")):
        page.get_by_role("searchbox").fill(text)
        expect(page.locator(".pager")).to_contain_text(f"{count} with {text}")
    open_message(page, "北京")
    expect(page.locator("#message pre")).to_contain_text('"note": "易碎"')
    expect(page.locator("#about-body")).to_contain_text("Its escapes are shown as the characters")


@pytest.mark.parametrize(
    ("body", "dump"),
    [
        pytest.param(b"\x08\x96\x01\x12\x02ok", "0000  08 96 01 12 02 6f 6b     .....ok", id="Protobuf"),
        pytest.param(b"\x08\x01\x12\x04paid", "0000  08 01 12 04 70 61 69 64  ....paid", id="Protobuf in ASCII"),
        pytest.param("订单".encode("gbk"), "0000  b6 a9 b5 a5              ....", id="GBK"),
    ],
)
def test_a_binary_body_has_its_size_and_its_bytes(
    page: Page, topic: str, producer: Producer, body: bytes, dump: str
) -> None:
    producer.send(topic, body)
    page.locator("#messages .row", has_text="not plain text").click()
    expect(page.locator("#about-body")).to_have_text(f"{len(body)} bytes. It is not plain UTF-8 text.")
    assert page.locator("#message .hex").text_content() == dump
    page.set_viewport_size(PHONE)
    assert unreadable(page) == []


def test_text_keeps_its_white_space(page: Page, topic: str, producer: Producer) -> None:
    body = "\nid\tname\r\n1\t订单  \n"
    producer.send(topic, body.encode())
    open_message(page, "订单")
    assert page.locator("#message pre").text_content() == body


@pytest.mark.long
def test_dropped_dead_letters_and_steps_are_named(page: Page, api: ApiServer, topic: str, producer: Producer) -> None:
    unread = f"{topic}-unread"
    call(api, "POST /topics", name=unread)
    producer.send(unread, b"late")
    producer.send(topic, b"poison")
    with GroupConsumer(api.addresses.namesrv_addr, topic, topics={topic: "*"}) as consumer:
        (message,) = wait_until(lambda: consumer.poll(1), label="the message arrives", timeout_s=30)
        consumer.send_back(message, delay_level=-1)
    page.get_by_label("Only dead letters").check()
    expect(page.locator("#messages .row")).to_have_text([re.compile("poison")])
    for _ in range(2 * KEPT_EVENTS // 100 + 5):
        producer.send_batch([OutgoingMessage(topic, b"x" * 300) for _ in range(100)])
    expect(page.locator(".empty h2")).to_have_text("1 dead letter was dropped from this page")

    page.get_by_label("Only dead letters").uncheck()
    page.get_by_role("searchbox").fill("poison")
    expect(page.locator(".empty h2")).to_have_text("No message matches, but older ones were dropped")
    expect(page.get_by_text("The search is incomplete")).to_be_hidden()
    with RmqConsumer(api.addresses.namesrv_addr, topic=unread) as other:
        other.expect(1)
    page.get_by_role("searchbox").fill("late")
    open_message(page, "late")
    expect(page.locator("#message")).to_contain_text("The beginning of this path is missing")


# -- The page does what it says


def test_a_double_click_or_a_held_key_is_one_action(page: Page, api: ApiServer, topic: str) -> None:
    def stored() -> int:
        (message,) = call(api, "GET /messages/newest")["messages"]
        return len(message["events"])

    call(api, "POST /messages", topic=topic, body="paid")
    open_message(page, "paid")
    button = page.get_by_role("button", name="Deliver again")
    button.hover()
    for count in (1, 2):  # the first request is finished before the second click, as with a real hand
        page.mouse.down(click_count=count)
        page.mouse.up(click_count=count)
        expect(page.locator("[aria-busy]")).to_have_count(0)
    assert stored() == 2
    button.focus()
    for _ in range(3):
        page.keyboard.down("Enter")
        expect(page.locator("[aria-busy]")).to_have_count(0)
    page.keyboard.up("Enter")
    assert stored() == 3
    button.click()
    expect(page.locator(".path tbody tr")).to_have_count(4)


def test_a_message_without_a_key_arrives_without_one(page: Page, api: ApiServer, topic: str) -> None:
    send(page, topic=topic, body="without")
    send(page, topic=topic, body="with", keys="order-1")
    with RmqConsumer(api.addresses.namesrv_addr, topic=topic) as consumer:
        keys = {message.body: list(message.keys) for message in consumer.expect(2)}
    assert keys == {b"without": [], b"with": ["order-1"]}


def test_the_row_under_the_pointer_stays_there(page: Page, topic: str, producer: Producer) -> None:
    rows = page.locator("#messages .row")
    producer.send(topic, b"aimed")
    page.clock.set_fixed_time(0)  # however busy the machine is, the time for aiming does not run out
    rows.hover()
    expect(page.locator("#messages")).to_have_class("aimed")
    producer.send(topic, b"newer")
    with page.expect_response(lambda answer: "/page/messages" in answer.url and "newer" in answer.text()):
        pass
    with page.expect_request("**/page/messages?*"):  # the next poll, so the page has dealt with that answer
        pass
    page.mouse.down()
    page.mouse.up()
    expect(page.locator("#message pre")).to_have_text("aimed")
    expect(rows).to_have_count(2)

    rows.first.hover()
    expect(page.locator("#messages")).to_have_class("aimed")
    producer.send(topic, b"newest")
    page.clock.set_fixed_time(10)  # a pointer that rests on the list must not stop it for good
    expect(rows).to_have_count(3)


def test_a_fault_stays_in_sight_and_says_when_it_is_used_up(
    page: Page, api: ApiServer, topic: str, producer: Producer
) -> None:
    for number in range(15):
        call(api, "POST /topics", name=f"{topic}-{number}", queues=1)
        producer.send(f"{topic}-{number}", b"x")
    page.locator("#traffic .row").nth(14).scroll_into_view_if_needed()
    click(page, "Add a fault")
    dialog = page.locator("#new-fault")
    for kind, meaning in {"no-route": "5 times", "busy": "repeatedly until you undo it"}.items():
        dialog.get_by_text(kind, exact=True).click()
        expect(dialog.locator(".fields .note:visible")).to_contain_text(f"If times is empty, this fault hits {meaning}")
    dialog.locator("[name=times]").fill("2")
    click(page, "Switch on")
    expect(page.get_by_role("button", name="Undo")).to_be_in_viewport()
    page.set_viewport_size(PHONE)
    expect(page.get_by_role("button", name="Undo")).to_be_in_viewport()
    assert unreadable(page) == []

    faults = page.locator("#faults")
    producer.send(topic, b"paid")
    expect(faults).to_contain_text("1 hit")
    expect(faults).not_to_contain_text("used up")
    producer.send(topic, b"paid")
    expect(faults).to_contain_text("used up")


def test_a_delay_ends_without_a_consumer(page: Page, topic: str) -> None:
    send(page, topic=topic, body="soon", delay_level="1")
    send(page, topic=topic, body="later", delay_level="18")
    expect(page.locator("#messages .outcome")).to_have_text(["delayed", "not delivered"])
    open_message(page, "later")
    expect(page.get_by_role("button", name="Make due now")).to_be_visible()
    open_message(page, "soon")
    expect(page.get_by_role("button", name="Make due now")).to_be_hidden()


def test_the_dialog_has_every_field_of_each_fault(page: Page, topic: str, producer: Producer) -> None:
    fields = {schema["title"]: set(schema["properties"]) - {"fault"} for schema in fault_schemas()}
    dialog = page.locator("#new-fault")
    page.set_viewport_size(PHONE)
    click(page, "Add a fault")
    for choice in dialog.get_by_role("radio").all():
        choice.check()
        names = dialog.locator(".fields input:visible").evaluate_all("all => all.map(input => input.name)")
        assert set(names) == fields[choice.get_attribute("value")]
    assert unreadable(page, "#new-fault") == []

    dialog.get_by_text("slow-ack", exact=True).click()
    dialog.locator("[name=delay_s]:visible").fill("0.25")  # which the next fault does not have
    dialog.get_by_text("replica-timeout", exact=True).click()
    dialog.locator("[name=lost]:visible").uncheck()
    dialog.get_by_label("times").last.fill("0")
    with page.expect_request(lambda request: request.method == "POST") as sent:
        click(page, "Switch on")
    assert sent.value.post_data_json == {"fault": "replica-timeout", "times": 0, "lost": False}
    expect(page.locator("#faults")).to_contain_text("0 hits")
    for number in range(5):
        producer.send(topic, b"%d" % number)
    expect(page.locator("#faults")).to_contain_text("5 hits")


@pytest.mark.parametrize("text", ["region = east\n\nquery=a=b\n", '{"region": "east", "query": "a=b"}'])
def test_properties_are_pairs_or_json(page: Page, topic: str, text: str) -> None:
    send(page, topic=f" {topic} ", keys=" ", body="paid", properties=text)
    open_message(page, "paid")
    for name, value in {"region": "east", "query": "a=b"}.items():
        expect(page.locator("#message").get_by_text(name, exact=True).locator("+ dd")).to_have_text(value)


@pytest.mark.usefixtures("api")
def test_other_properties_are_explained(page: Page) -> None:
    page.set_viewport_size(PHONE)
    click(page, "Send a message")
    page.locator("#new-message [name=topic]").fill("orders")
    page.get_by_label("Body").fill("paid")
    for text, problem in {"east": '"east" needs a name and a value', "{region: east}": "not valid JSON. Write"}.items():
        page.get_by_label("Properties").fill(text)
        click(page, "Send")
        expect(page.locator("#new-message output")).to_contain_text(problem)
    assert unreadable(page, "#new-message") == []


def test_the_opened_message_is_highlighted_during_a_pause(page: Page, api: ApiServer, topic: str) -> None:
    for body in ("first", "second"):
        call(api, "POST /messages", topic=topic, body=body)
    expect(page.locator("#messages .row")).to_have_count(2)
    open_message(page, "first")
    page.get_by_role("checkbox", name="Pause").check()
    open_message(page, "second")
    highlighted = page.locator("#messages [aria-current=true] code")
    expect(highlighted).to_have_text("second")
    click(page, "Close")
    expect(highlighted).to_have_count(0)


def test_a_phone_shows_an_opened_message_from_its_top(page: Page, topic: str, producer: Producer) -> None:
    producer.send(topic, b"oldest" + b"\nline" * 100)
    producer.send_batch([OutgoingMessage(topic, b"newer") for _ in range(40)])
    page.set_viewport_size({"width": PHONE["width"], "height": 500})
    expect(page.locator("#messages .row")).to_have_count(41)
    open_message(page, "oldest")
    expect(page.get_by_role("button", name="Close")).to_be_in_viewport()


def test_a_reload_keeps_the_search_and_a_reset_clears_it(page: Page, api: ApiServer, topic: str) -> None:
    for body in ("订单 a&b", "other"):
        call(api, "POST /messages", topic=topic, body=body)
    page.locator("#traffic .row", has_text=topic).click()
    page.get_by_role("searchbox").fill("订单 a&b")
    open_message(page, "订单")
    page.reload()
    expect(page.get_by_role("searchbox")).to_have_value("订单 a&b")
    expect(page.locator(".pager")).to_contain_text(f"1 message with 订单 a&b in {topic}")
    expect(page.locator("#message pre")).to_have_text("订单 a&b")
    address = page.url
    assert api.token not in address

    click(page, "Reset")
    expect(page.get_by_text("No messages yet")).to_be_visible()
    expect(page.locator("#message")).to_be_hidden()
    page.goto(address)
    expect(page.locator("#notice")).to_contain_text("no longer has this message")
    expect(page.locator("#message")).to_be_hidden()


@pytest.mark.long
def test_the_lag_ends_after_a_kill_as_with_the_java_client(page: Page, api: ApiServer, client: Client) -> None:
    bodies = [f"order-{number}" for number in range(8)]
    with RmqConsumer(api.addresses.namesrv_addr, topic=client.name, consumer_group="built-in") as consumer:
        for body in bodies:
            call(api, "POST /messages", topic=client.name, body=body)
        consumer.expect(8)
        client.wait_handled(*bodies)
        for group in (client.name, "built-in"):
            expect_lag(page, group, 0)
        click(page, "Kill the leader")
        expect(page.locator("#traffic")).to_contain_text("lag unknown")

        click(page, "Send a message")
        page.locator("#new-message [name=topic]").fill(client.name)
        page.get_by_label("Body").fill("refused")
        click(page, "Send")
        expect(page.locator("#new-message output")).to_contain_text("has no master")
        click(page, "Cancel")

        click(page, "Undo")
        expect(page.locator("#notice")).to_contain_text("was undone")
        for group in (client.name, "built-in"):
            expect_lag(page, group, 0)


@pytest.mark.long
def test_an_error_names_no_internal_address(page: Page, api: ApiServer, topic: str) -> None:
    call(api, "POST /faults", fault="pause", allow_quorum_loss=True)
    click(page, "Send a message")
    page.locator("#new-message [name=topic]").fill(topic)
    page.get_by_label("Body").fill("late")
    click(page, "Send")
    error = page.locator("#new-message output")
    expect(error).to_contain_text("was not acknowledged: broker ")
    expect(error).not_to_contain_text("127.0.0.1")
