"""The port that ``serve`` chooses, and what it prints."""

import json
import socket
from unittest.mock import MagicMock, Mock

import pytest

from rmqkit.cli import main, serve
from rmqkit.cluster.ports import reserve_block
from rmqkit.services.api import ApiServer
from rmqkit.services.api.session import Addresses


@pytest.fixture(autouse=True)
def start(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Replace the cluster, and press Ctrl-C when it is ready."""
    start = MagicMock()
    serve_api = MagicMock()
    serve_api().__enter__.return_value = ApiServer("http://host:1", "a&b", Addresses("host:2", "", "", {}, {}))
    monkeypatch.setattr(serve, "start_sandbox", start)
    monkeypatch.setattr(serve, "serve_api", serve_api)
    monkeypatch.setattr(serve, "time", Mock(sleep=Mock(side_effect=KeyboardInterrupt)))
    monkeypatch.setattr(serve, "_watch_stdin", Mock())
    monkeypatch.setattr(serve, "_take_stdin", Mock())
    return start


def test_only_a_person_gets_the_usual_port_and_only_if_it_is_free(start: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    with reserve_block(1) as usual:
        monkeypatch.setattr(serve, "_NAMESRV_PORT", usual.base)
        main(["serve"])
        main(["serve", "--until-stdin-closes"])
        with socket.create_server(("127.0.0.1", usual.base)):
            main(["serve"])
    assert [call.args[0].namesrv_port for call in start.call_args_list] == [usual.base, None, None]


def test_a_pipe_gets_json_and_a_terminal_the_page(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with reserve_block(1) as usual:
        monkeypatch.setattr(serve, "_NAMESRV_PORT", usual.base)
        main(["serve"])
        assert json.loads(capsys.readouterr().out)["token"] == "a&b"
        monkeypatch.setattr("sys.stdout.isatty", lambda: True)
        main(["serve"])
    assert capsys.readouterr().out.splitlines()[:2] == ["NameServer  host:2", "Live page   http://host:1/#token=a%26b"]
