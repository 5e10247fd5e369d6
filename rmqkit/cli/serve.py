"""``serve``: run a cluster, its interceptor and the HTTP API for tests that rmqkit does not start."""

import json
import logging
import os
import sys
import threading
import time
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Annotated
from urllib.parse import quote, urlsplit

import typer

from rmqkit.cli.options_file import read_options_file, with_file_options
from rmqkit.cli.output import EXIT_OK, show_unwrapped
from rmqkit.cluster.ports import ports_in_use
from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.services.api import serve_api
from rmqkit.services.api.server import ApiServer, require_api_libraries
from rmqkit.services.interceptor.exposure import ALL_ADDRESSES, Exposure, View
from rmqkit.services.sandbox import SandboxPlan, start_sandbox
from rmqkit.system.platforms import terminate_self
from rmqkit.system.signals import sigterm_as_exception

logger = logging.getLogger(__name__)

_NAMESRV_PORT = 9876
_BROKER_PORT = 10911
_GRPC_PORT = 8081


def serve(
    *,
    context: typer.Context,
    plan: SandboxPlan,
    port: Annotated[int, typer.Option(min=0, max=65535, help="port of the API and the page; 0 is any free port")] = 0,
    listen_all: Annotated[
        bool, typer.Option("--listen-all", help="listen on all addresses, with fixed ports; for use in a container")
    ] = False,
    broker_port: Annotated[
        int, typer.Option(min=1026, max=65000, help="the first broker's port with --listen-all")
    ] = _BROKER_PORT,
    until_stdin_closes: Annotated[
        bool, typer.Option("--until-stdin-closes", help="end when standard input closes; for other programs")
    ] = False,
) -> int:
    """Listens on 9876 if that is free, prints the addresses, and runs until Ctrl-C. See docs/serve.md."""
    require_api_libraries()
    plan = with_file_options(plan, read_options_file(new_cluster=not plan.namespace), context)
    exposure = None
    if listen_all:
        exposure = Exposure(broker_port, View(plan.host()))
        plan = _with_fixed_ports(replace(plan, advertise=LOOPBACK))
    elif not until_stdin_closes:
        plan = _with_usual_port_if_free(plan)
    plan.check_ports()
    token = os.environ.get("RMQKIT_API_TOKEN", "")
    ending = threading.Event()
    with sigterm_as_exception():
        if until_stdin_closes:
            threading.Thread(
                target=_watch_stdin, args=(_take_stdin(), ending), name="rmqkit-stdin", daemon=True
            ).start()
        with (
            start_sandbox(plan, exposure=exposure) as sandbox,
            serve_api(sandbox, port=port, listen_all=listen_all, token=token, bounded=True) as api,
        ):
            with suppress(KeyboardInterrupt):
                logger.info("ready; master address: %s", api.addresses.addressing)
                _announce(api, exposure, by_hand=not until_stdin_closes)
                while True:
                    time.sleep(1)  # not signal.pause, which misses a signal that another thread receives
            ending.set()
            logger.info("taking the cluster down")
    return EXIT_OK


def _with_fixed_ports(plan: SandboxPlan) -> SandboxPlan:
    settings = plan.settings()
    if settings.proxy and not settings.grpc_port:
        plan = replace(plan, grpc_port=_GRPC_PORT)
    return replace(plan, namesrv_port=settings.namesrv_port or _NAMESRV_PORT)


def _with_usual_port_if_free(plan: SandboxPlan) -> SandboxPlan:
    if plan.settings().namesrv_port:
        return plan
    # Only Linux refuses a port on one address while another program has it on all.
    if any(ports_in_use([_NAMESRV_PORT], host=host) for host in (plan.host(), ALL_ADDRESSES)):
        logger.warning("warning: port %d is taken, so the NameServer gets another one", _NAMESRV_PORT)
        return plan
    return replace(plan, namesrv_port=_NAMESRV_PORT)


def _announce(api: ApiServer, exposure: Exposure | None, *, by_hand: bool) -> None:
    """Print the addresses. In a pipe or a file, standard output has only a line of JSON."""
    url = api.url
    addresses = api.addresses
    if exposure:
        url = f"http://{exposure.advertised.translate(urlsplit(url).netloc)}"
        addresses = addresses.seen_in(exposure.advertised)
    lines = [f"NameServer  {addresses.namesrv_addr}"]
    if addresses.grpc_endpoint:
        lines.append(f"gRPC        {addresses.grpc_endpoint}")
    lines.append(f"Live page   {url}/#token={quote(api.token)}")
    if by_hand and sys.stdout.isatty():
        show_unwrapped([*lines, "Press Ctrl-C to stop."])
        return
    show_unwrapped([json.dumps({"url": url, "token": api.token, **asdict(addresses)})])
    if by_hand:
        for line in lines:
            logger.info(line)


def _take_stdin() -> int:
    """Move standard input to a new descriptor. On Windows, a waiting read blocks all that touch it, such as imports."""
    stdin = os.dup(0)
    empty = os.open(os.devnull, os.O_RDONLY)
    os.dup2(empty, 0)
    os.close(empty)
    return stdin


def _watch_stdin(stdin: int, ending: threading.Event) -> None:
    """Send SIGTERM to this process at the end of its input. A signal also interrupts a build or a start."""
    with suppress(OSError):
        while os.read(stdin, 4096):
            pass
    if not ending.is_set():  # Ctrl-C also ends the parent
        terminate_self()
