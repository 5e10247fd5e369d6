"""The live page of the command ``rmqkit serve``, in a real browser and with the official Java client."""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from http_api import call
from official_clients import JAVA, SEND_OK, Client
from playwright.sync_api import Browser, Page, expect, sync_playwright

from rmqkit.services.api import ApiServer
from rmqkit.services.api.session import Addresses

pytestmark = pytest.mark.cluster
TIMEOUT_MS = 60_000
MARKUP = "\"'></pre><img/src=x/onerror=alert(1)>"


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    program = shutil.which("chromium") or shutil.which("google-chrome")
    assert program, "these tests need chromium or google-chrome in the PATH"
    expect.set_options(timeout=TIMEOUT_MS)
    names = "--host-resolver-rules=MAP rebound.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=program, args=[names, "--no-proxy-server", "--disable-gpu", "--disable-quic"]
        )
        yield browser
        browser.close()


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    errors: list[Exception] = []
    with browser.new_context() as context:
        context.set_default_timeout(TIMEOUT_MS)
        context.on("weberror", lambda event: errors.append(event.error))
        yield context.new_page()
    assert not errors


@contextmanager
def serve(version: str, mode: str) -> Iterator[ApiServer]:
    options = [f"--version={version}", "--backend=process", f"--mode={mode}", "--until-stdin-closes"]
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
def client(api: ApiServer, rmq_version: str) -> Iterator[Client]:
    name = f"page-{secrets.token_hex(4)}"
    call(api, "POST /topics", name=name, queues=1)
    with Client(JAVA, api.addresses.namesrv_addr, name, version=rmq_version) as client:
        client.consume(max_retries=1)
        call(api, "POST /wait/consuming", consumer_group=name)
        yield client


def click(page: Page, button: str) -> None:
    page.get_by_role("button", name=button, exact=True).click()


def send(page: Page, **fields: str) -> None:
    click(page, "Send a message")
    for name, value in fields.items():
        page.locator(f"#new-message [name={name}]").fill(value)
    click(page, "Send")
    expect(page.locator("#new-message")).to_be_hidden()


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
    assert shown == '{\n  "id": 1874309218734092801,\n  "sum": 0.12345678901234567890\n}\n'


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
def test_the_leader_is_shown_before_and_after_a_failover(page: Page, rmq_version: str) -> None:
    with serve(rmq_version, "dledger" if rmq_version.startswith("4.") else "controller") as server:
        page.goto(f"{server.url}/#token={server.token}")
        leader = page.locator(".broker", has_text="leader").locator("code")
        killed = leader.inner_text()
        click(page, "Kill the leader")
        expect(page.locator(".broker", has_text="unreachable").locator("code")).to_have_text(killed)
        successor = leader.inner_text()
        states = {broker["id"]: broker["state"] for broker in call(server, "GET /brokers")}
        assert (states[killed], states[successor]) == ("unreachable", "leader")


def test_markup_is_shown_as_text_and_could_not_run(page: Page, api: ApiServer) -> None:
    send(page, topic="page-markup", keys=MARKUP, tags=MARKUP, body=f"已支付\n{MARKUP}")
    page.locator("#messages .row").click()
    assert page.locator("#message pre").text_content() == f"已支付\n{MARKUP}\n"
    assert page.locator("img").count() == 0
    page.evaluate("document.body.setAttribute('onclick', 'document.title = 1'); document.body.click()")
    assert page.title() == "rmqkit"
    assert api.token not in page.url


def test_the_page_needs_its_host_its_token_and_its_server(page: Page, server: ApiServer) -> None:
    assert page.goto(server.url.replace("127.0.0.1", "rebound.example")).status == 403
    page.goto(f"{server.url}/#token=wrong")
    page.get_by_label("Token").fill(server.token)
    click(page, "Open")
    expect(page.get_by_text("No messages yet")).to_be_visible()
    expect(page.get_by_role("alert")).to_be_hidden()
    page.context.set_offline(True)
    expect(page.get_by_role("alert")).to_contain_text("rmqkit cannot be reached")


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
