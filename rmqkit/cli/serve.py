"""``serve``: run a cluster, its interceptor and the HTTP API for tests that rmqkit does not start."""

from __future__ import annotations

import json
import logging
import os
import threading
import time
from contextlib import suppress
from dataclasses import asdict
from typing import Annotated

import typer

from rmqkit.api import serve_api
from rmqkit.cli.options_file import read_options_file, with_file_options
from rmqkit.cli.output import EXIT_OK, show_unwrapped
from rmqkit.services.sandbox import SandboxPlan, start_sandbox
from rmqkit.signals import sigterm_as_exception
from rmqkit.system import terminate_self

logger = logging.getLogger(__name__)


def serve(
    *,
    context: typer.Context,
    plan: SandboxPlan,
    port: Annotated[int, typer.Option(min=0, max=65535, help="port of the API on 127.0.0.1; 0 is any free port")] = 0,
    until_stdin_closes: Annotated[
        bool, typer.Option("--until-stdin-closes", help="end when standard input closes; for other programs")
    ] = False,
) -> int:
    """Prints the addresses and the token as one line of JSON, and runs until Ctrl-C. See docs/http-api.md."""
    plan = with_file_options(plan, read_options_file(new_cluster=not plan.namespace), context)
    plan.check_ports()
    ending = threading.Event()
    with sigterm_as_exception():
        if until_stdin_closes:
            threading.Thread(
                target=_watch_stdin, args=(_take_stdin(), ending), name="rmqkit-stdin", daemon=True
            ).start()
        with start_sandbox(plan) as sandbox, serve_api(sandbox, port=port) as api:
            with suppress(KeyboardInterrupt):
                logger.info("ready; master address: %s", api.addresses.addressing)
                show_unwrapped([json.dumps({"url": api.url, "token": api.token, **asdict(api.addresses)})])
                while True:
                    time.sleep(1)  # not signal.pause, which misses a signal that another thread receives
            ending.set()
            logger.info("taking the cluster down")
    return EXIT_OK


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
