"""Who may see the live page, and what it makes of hostile values. No request here reaches a broker."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from unittest.mock import Mock, patch

import pytest
import requests

from rmqkit.drills.checks import Role, Trace
from rmqkit.history import ClientEvent, EventKind
from rmqkit.services.api import ApiServer, page, serve_api
from rmqkit.services.api.live import (
    BrokerStatus,
    Content,
    Flow,
    GroupStatus,
    LiveFinding,
    Message,
    MessagePage,
    Overview,
)
from rmqkit.services.api.session import Addresses, FaultStatus
from rmqkit.services.api.window import Dropped

EVIL = '"evil<evil>\x00\u202e\ud800'
PARTS = [route.path for route in page.router.routes if route.path.startswith("/page/")]


def hostile_session() -> Mock:
    events = tuple(ClientEvent(0, kind, client_group=EVIL, fault=EVIL) for kind in (EventKind.SEND, EventKind.DELIVER))
    trace = Trace(EVIL, EVIL, EVIL, EVIL, events)
    message = Message(id="1", time=0, tags=EVIL, deliveries=1, is_delayed=True, can_redeliver=True, trace=trace)
    session = Mock()
    session.addresses_for.return_value = Addresses(EVIL, EVIL, EVIL, {}, {})
    session.with_names = lambda error: error
    session.faults.return_value = [FaultStatus(1, EVIL, EVIL, EVIL, active=True, hits=None, used_up=False)]
    session.live.dropped = Dropped(events=7, text="7 events were dropped", flows=8)
    session.live.messages.return_value = MessagePage(messages=[message], total=3, skipped=1, newer="", older="2")
    session.live.brokers.return_value = [BrokerStatus(EVIL, EVIL, "leader")]
    session.live.message.return_value = message
    session.live.content.return_value = Content(
        EVIL, is_complete=False, properties={EVIL: EVIL}, size=9, hex=b"<evil>".hex()
    )
    session.live.overview.return_value = Overview(
        [Flow(EVIL, Role.SENDER, EVIL, 1)],
        [GroupStatus(EVIL, 1, None, 0, 0)],
        [LiveFinding("violation", EVIL, EVIL, (EVIL,), EVIL)],
        session.live.dropped,
    )
    session.live.findings.return_value = session.live.overview().findings
    return session


@pytest.fixture(scope="module")
def api() -> Iterator[ApiServer]:
    sandbox = Mock(cluster=Mock(timeout_s=60))
    with patch("rmqkit.services.api.server.Session", return_value=hostile_session()), serve_api(sandbox) as server:
        yield server


def get(api: ApiServer, path: str, **headers: str | None) -> requests.Response:
    return requests.get(api.url + path, headers={"Authorization": f"Bearer {api.token}", **headers}, timeout=60)


@pytest.mark.parametrize("path", PARTS)
def test_a_part_needs_the_token_and_escapes_every_value(api: ApiServer, path: str) -> None:
    assert get(api, path, Authorization=None).status_code == 401
    html = get(api, f"{path}?opened=1&key=<evil>&topic=<evil>").text
    assert "&lt;evil&gt;" in html
    assert not [text for text in ("<evil", '"evil', "\x00", "\u202e") if text in html]


def test_the_page_says_what_was_dropped(api: ApiServer) -> None:
    assert "7 events were dropped" in get(api, "/page/messages").text
    assert "dropped the 8 that" in get(api, "/page/traffic").text


@pytest.mark.parametrize("path", page.PUBLIC_PATHS)
def test_a_public_file_has_no_data_and_cannot_be_framed(api: ApiServer, path: str) -> None:
    answer = get(api, path, Authorization=None)
    assert answer.status_code == 200
    assert not [text for text in (api.token, "evil", "://") if text in answer.text]
    assert "frame-ancestors 'none'" in answer.headers["Content-Security-Policy"]


@pytest.mark.parametrize("host", ["localhost:32771", "[::1]:1", "172.17.0.2", "my_mq-1:8080", "host.docker.internal:1"])
def test_mapped_ports_and_names_of_containers_are_accepted(api: ApiServer, host: str) -> None:
    assert get(api, "/page/faults", Host=host, Origin=f"http://{host}").status_code == 200


@pytest.mark.parametrize("host", ["a.example", "localhost.example:1", "127.0.0.1.example", "a.internal.example", "ai."])
def test_other_hosts_are_refused_even_with_the_token(api: ApiServer, host: str) -> None:
    assert {get(api, path, Host=host).status_code for path in ("/", "/faults", *PARTS)} == {403}


@pytest.mark.parametrize("origin", ["http://a.example", "http://127.0.0.1:1", "null"])
def test_other_origins_are_refused_even_with_the_token(api: ApiServer, origin: str) -> None:
    assert {get(api, path, Origin=origin).status_code for path in ("/", "/faults", *PARTS)} == {403}


def test_the_page_needs_no_extra() -> None:
    missing = "import sys; sys.modules.update(matplotlib=None, numpy=None, sqlalchemy=None, redis=None)"
    program = f"{missing}; from rmqkit.services.api import page; page.get_page(); page.get_style()"
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
