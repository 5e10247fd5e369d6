"""The audit's own requests are told apart from those of others."""

import socket
import sys

from rmqkit.audit.callers import Callers
from rmqkit.audit.requests import Request
from rmqkit.waiting import Pending, wait_until


def test_a_closed_connection_of_another_client_is_noticed_once():
    with socket.create_server(("127.0.0.1", 0)) as server:
        request = Request("GET", f"http://127.0.0.1:{server.getsockname()[1]}/")
        callers = Callers()
        callers.expect(request)
        request.start(timeout_s=0.05).result(30)
        assert not callers.have_come()
        socket.create_connection(server.getsockname()).close()
        assert any(callers.have_come() for _ in range(3)) == (sys.platform == "linux")
        wait_until(lambda: not callers.have_come() or Pending("still open"), label="it is closed", timeout_s=10)
