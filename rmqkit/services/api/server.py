"""Serve the HTTP API in a thread, by default on loopback."""

import importlib
import secrets
import socket
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

from rmqkit.errors import MachineError, PortInUseError
from rmqkit.resources import install_extra_command
from rmqkit.services.api.session import Addresses, Session
from rmqkit.services.interceptor.exposure import ALL_ADDRESSES
from rmqkit.services.sandbox import Sandbox
from rmqkit.waiting import Pending, wait_until

_HOST = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class ApiServer:
    """A running HTTP API, and the addresses of its sandbox."""

    url: str
    token: str = field(repr=False)
    addresses: Addresses

    def environment(self) -> dict[str, str]:
        """Return the variables from which bindings read the address and the token."""
        return {"RMQKIT_API_URL": self.url, "RMQKIT_API_TOKEN": self.token}


def require_api_libraries() -> None:
    """Raise MachineError if a library of the extra ``api`` is missing. FastAPI imports the other two."""
    for name in ("fastapi", "uvicorn"):
        try:
            importlib.import_module(name)
        except ImportError as error:
            what = f"this command needs rmqkit's extra api: {error}"
            raise MachineError(what, hint=install_extra_command("api")) from None


@contextmanager
def serve_api(
    sandbox: Sandbox, *, port: int = 0, listen_all: bool = False, token: str = "", bounded: bool = False
) -> Iterator[ApiServer]:
    """Serve the API during the block, by default on a free port. Then undo the faults that were injected through it.

    If it is ``bounded``, only the newest events of clients are kept, and none in the sandbox's histories.
    Without a ``token``, it gets a random one. Raises PortInUseError.
    """
    import uvicorn  # noqa: PLC0415 - both need the extra api

    from rmqkit.services.api.routes import create_app  # noqa: PLC0415

    token = token or secrets.token_hex(24)
    with (
        closing(Session(sandbox, bounded=bounded)) as session,
        _listen(ALL_ADDRESSES if listen_all else _HOST, port) as listener,
    ):
        config = uvicorn.Config(
            create_app(session, token),
            loop="asyncio",
            ws="none",
            proxy_headers=False,
            lifespan="off",
            log_config=None,
            log_level="critical",  # errors go to the client
            timeout_keep_alive=3600,  # clients do not repeat a POST that crosses the closing of its connection
            timeout_graceful_shutdown=1,  # a request may be in a long wait
        )
        server = uvicorn.Server(config)
        thread = threading.Thread(target=server.run, args=([listener],), name="rmqkit-api", daemon=True)
        thread.start()
        try:
            wait_until(
                lambda: server.started or Pending("it has not started"),
                label="the HTTP API accepts requests",
                timeout_s=sandbox.cluster.timeout_s,
                interval_s=0.01,
            )
            yield ApiServer(f"http://{_HOST}:{listener.getsockname()[1]}", token, session.addresses)
        finally:
            server.should_exit = True
            thread.join(timeout=5)


def _listen(host: str, port: int) -> socket.socket:
    try:
        listener = socket.create_server((host, port))
    except OSError as error:
        what = f"the HTTP API cannot listen on port {port}: {error.strerror}"
        raise PortInUseError(what, hint="choose another --port, or leave it out to get a free one") from error
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # or the body of each answer waits 40 ms
    return listener
