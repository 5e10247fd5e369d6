"""The user's programs: the services, and the command that makes traffic."""

from __future__ import annotations

import http.client
import logging
import os
import re
import socket
import string
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final

from rmqkit.audit.plan import AuditPlan
from rmqkit.audit.requests import Answer
from rmqkit.errors import ServiceError, UsageError
from rmqkit.interceptor.gate import Gate
from rmqkit.services.command import read_tail, start_command
from rmqkit.services.passwords import Passwords
from rmqkit.system.platforms import shell_command
from rmqkit.system.processes import GuardedProcess
from rmqkit.waiting import Deadline, reject_async, throttled

logger = logging.getLogger(__name__)

_LOCAL_PORT: Final = re.compile(r"(?:localhost|127\.0\.0\.1|\[::1\]):(\d{2,5})\b")
_CONTAINER_CLIENT: Final = re.compile(r"(docker|podman|nerdctl)(-compose|-remote)?(\.\w+)?")
_POLL_S: Final = 0.25
_LAST_LINES_S: Final = 2.0
_FUNCTION_GRACE_S: Final = 5.0
_BUSY_SHARE: Final = 0.15
"""A service that uses more of one processor is probably still starting."""
_GUESS_S: Final = 20.0
"""How long a mere guess can keep a service from being ready."""


def named_ports(argv: Sequence[str]) -> list[str]:
    """Return the ports of this machine that occur in a command."""
    return _LOCAL_PORT.findall(" ".join(argv))


def answers(address: str) -> bool:
    """Return whether a port of this machine accepts connections, or a URL answers without an error."""
    try:
        if address.isdecimal():
            socket.create_connection(("localhost", int(address)), timeout=2).close()
        else:
            url = urllib.parse.quote(address, safe=string.punctuation)
            urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=5).close()
    except (OSError, http.client.HTTPException):
        return False
    return True


def _runs_container(process: GuardedProcess) -> bool:
    return any(map(_CONTAINER_CLIENT.fullmatch, process.names()))


class Log:
    """The output of a program. Passwords are hidden on the way to the file, so not even kill -9 leaves one there."""

    def __init__(self, path: Path, passwords: Passwords) -> None:
        self.path = path
        self._passwords = passwords
        self._copier: threading.Thread | None = None

    def start(self, argv: Sequence[str], env: Mapping[str, str]) -> GuardedProcess:
        """Start a program that appends to this log. Raises UsageError."""
        self.path.touch()
        reader, writer = os.pipe()
        with os.fdopen(writer, "wb") as output:
            self._copier = threading.Thread(target=self._copy, args=[reader], name="rmqkit-log", daemon=True)
            self._copier.start()
            # After a kill -9 of rmqkit, SIGPIPE would end docker compose before it has stopped its containers.
            return start_command(argv, env=env, output=output, keep_open=[reader])

    def _copy(self, pipe: int) -> None:
        with os.fdopen(pipe, encoding="utf-8", errors="surrogateescape") as lines:
            for line in lines:
                # The program must go on if the disk is full.
                with suppress(OSError), self.path.open("a", encoding="utf-8", errors="surrogateescape") as file:
                    file.write(self._passwords.hide(line))

    def flush(self) -> None:
        """Wait for the last lines of a program that has ended."""
        if self._copier:
            self._copier.join(_LAST_LINES_S)

    def tail(self) -> list[str]:
        self.flush()
        return read_tail(self.path) if self._copier else []


@dataclass(kw_only=True)
class Services:
    """The services of a plan, with their logs in ``folder``. They probably listen on the ``expected_ports``."""

    plan: AuditPlan
    gate: Gate
    env: Mapping[str, str]
    folder: Path
    passwords: Passwords
    expected_ports: Sequence[str] = ()

    def __post_init__(self) -> None:
        self._processes: list[GuardedProcess] = []
        numbers = range(1, len(self.plan.service) + 1)
        self._logs = [Log(self.folder / f"service-{number}.log", self.passwords) for number in numbers]
        self._port_count: int | None = None
        """How many ports they had after their first start. The numbers may be random."""

    def start(self) -> None:
        """Start the services, and wait until they are ready. Raises UsageError if they exit or take too long."""
        if self._port_count is None:
            self._check_no_other_instance()
        for command, log in zip(self.plan.service, self._logs, strict=True):
            self._processes.append(log.start(shell_command(command), self.env))
        try:
            self._wait_ready()
        except ServiceError as error:
            hint = (
                "check that its command works in a shell, stays in the foreground, and gets the NameServer's address "
                "(--namesrv-port, --namesrv-env)"
            )
            if any("already in use" in line for line in error.details):
                hint = "stop the program that has its port, or give the service another port"
            elif self._port_count is not None:
                hint = "this was a restart: check that it can start with its tables and rows already there"
            raise UsageError(f"{error.what} before it was ready", hint=hint, details=error.details) from error
        self._port_count = len(self._ports())
        self.expected_ports = list(filter(answers, self.expected_ports))

    def _check_no_other_instance(self) -> None:
        """An instance that already runs would get the traffic. A guessed port may also be a database or a gateway."""
        for address in self.plan.ready:
            if answers(address):
                raise UsageError(
                    f"--ready {address} answers before the service was started",
                    hint="stop the instance that already runs; if this is another program, leave the option out",
                )
        for port in filter(answers, sorted(set(self.expected_ports))):
            logger.warning("port %s answers before the service was started; if that is another instance, stop it", port)

    def expect_port(self, port: str) -> None:
        """Wait for a port that a script turns out to use, now and after each restart."""
        if port in self.expected_ports:
            return
        self.expected_ports = [*self.expected_ports, port]
        if not answers(port):
            self._wait_ready()

    def _wait_ready(self) -> None:
        """Wait until no more ports and consumers appear, because their number is unknown."""
        began = time.monotonic()
        deadline = Deadline.after(self.plan.time_limit_s)
        counts = (0, 0)
        changed_at = began
        active_at = began
        missing: list[str] = []
        report = throttled(lambda: logger.info("waiting for %s", ", ".join(missing) or "the service"), interval_s=15)
        while True:
            if self._is_busy():
                active_at = time.monotonic()
            self.check()
            previous = counts
            counts = (len(self._ports()), len(self.gate.handlers()))
            now = time.monotonic()
            if counts != previous:
                changed_at = now
                active_at = now
            missing = self._missing()
            if now - active_at < _GUESS_S:
                missing += self._probably_missing(*counts)
            start_s = changed_at - began
            is_idle = now - active_at > self._longest_pause_s(start_s)
            stays_busy = now - changed_at > min(start_s, _GUESS_S) + 1
            if not missing and (is_idle or stays_busy or deadline.passed):
                return
            if deadline.passed:
                raise UsageError(
                    f"the service was not ready after {now - began:.0f} s; rmqkit waited for {', '.join(missing)}",
                    hint="check that it gets the NameServer's address (--namesrv-port, --namesrv-env); see also "
                    "--ready and --time-limit",
                    details=[line for log in self._logs for line in log.tail()],
                )
            report()

    def _longest_pause_s(self, start_s: float) -> float:
        """Return how long a service may be idle during its start. After a restart, it is known what to wait for."""
        if self._port_count is not None:
            return 0.0
        return min(0.5 + start_s / 10, 3.0)

    def _missing(self) -> list[str]:
        missing = [f"an answer from {address}" for address in self.plan.ready if not answers(address)]
        unready = self.gate.unready()
        if unready:
            missing.append(f"its consumers ({'; '.join(unready[:3])})")
        return missing

    def _probably_missing(self, ports: int, handlers: int) -> list[str]:
        if self.plan.messages and not handlers:
            return ["a consumer"]
        if self.plan.ready:
            return []
        if self._port_count is None and not (ports or handlers or self.expected_ports):
            return ["a listening port or a consumer"]
        if ports < (self._port_count or 0):
            return ["its listening ports"]
        return [f"port {port}" for port in self.expected_ports if not answers(port)]

    def _ports(self) -> set[int]:
        return {port for process in self._processes for port in process.listening_ports()}

    def _is_busy(self) -> bool:
        """Wait for a moment, and return whether the services have used much CPU time."""
        before_s = sum(process.cpu_s() for process in self._processes)
        time.sleep(_POLL_S)
        return sum(process.cpu_s() for process in self._processes) - before_s > _BUSY_SHARE * _POLL_S

    def check(self) -> None:
        """Raise ServiceError unless all services run."""
        if len(self._processes) < len(self.plan.service):
            raise ServiceError("the service was stopped")
        for index, process in enumerate(self._processes):
            if process.has_exited:
                name = "the service" if len(self._processes) == 1 else f"service {index + 1}"
                what = f"{name} exited with code {process.wait()}"
                log = self._logs[index]
                raise ServiceError(what, hint=f"see {log.path.name}", details=log.tail())

    def pids(self) -> set[int]:
        return {pid for process in self._processes for pid in process.pids()}

    def kill(self) -> None:
        """Kill the services. A container would outlive its killed client, so it is asked to stop instead."""
        for process in self._processes:
            if not _runs_container(process):
                process.kill()
        self.stop()

    def stop(self) -> None:
        """Ask the services to stop, and kill those that take too long."""
        with ExitStack() as stack:
            for process, log in zip(self._processes, self._logs, strict=False):
                stack.callback(log.flush)
                stack.callback(process.close)
            self._processes = []


@dataclass(kw_only=True)
class Traffic:
    """What makes traffic: a command, a function or nothing.

    A function cannot be suspended or killed. It gets no proxy variables: urllib would keep them for later tests.
    """

    argv: Sequence[str]
    function: Callable[[], object] | None = None
    env: Mapping[str, str]
    log: Log

    def __post_init__(self) -> None:
        self._process: GuardedProcess | None = None
        self._answer: Future[Answer] = Future()
        self._calls: list[Future[Answer]] = []
        """The answers of the function."""
        self._problem = ""

    @property
    def exists(self) -> bool:
        return bool(self.argv or self.function)

    def start(self, variables: Mapping[str, str] | None = None) -> Future[Answer]:
        """Start the command with further environment variables. Its answer is the status 200 or 500."""
        self.stop()
        self._answer = Future()
        if self.function is None:
            self._process = self.log.start(self.argv, {**self.env, **(variables or {})})
        else:
            self._calls.append(self._answer)
        threading.Thread(
            target=self._run, args=(self._process, self._answer), name="rmqkit-traffic", daemon=True
        ).start()
        return self._answer

    def _run(self, process: GuardedProcess | None, answer: Future[Answer]) -> None:
        problem = ""
        if process and process.wait():
            problem = f"the command exited with code {process.poll()}"
        elif self.function:
            try:
                reject_async(self.function())
            except BaseException as error:  # noqa: BLE001 - pytest.fail raises no Exception
                problem = f"the traffic raised {type(error).__name__}: {error}"
        self._problem = problem
        answer.set_result(Answer(HTTPStatus.INTERNAL_SERVER_ERROR if problem else HTTPStatus.OK))

    def failure(self) -> UsageError | None:
        """Return the error for a command that has failed, or that still runs."""
        if not self._answer.done():
            what = "the command did not end in time"
            hint = "let it make a few requests and exit, or raise --time-limit"
        elif self._problem:
            what = self._problem
            hint = "check that it works without rmqkit, and allow each request a minute: it waits while handlers run"
            if "--accept" in self.argv:
                hint = "if --accept is meant for rmqkit, put it before the two dashes"
        else:
            return None
        return UsageError(what, hint=hint, details=self.log.tail())

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Keep the command from doing anything during the block."""
        with ExitStack() as stack:
            if self._process:
                stack.enter_context(self._process.suspended())
            yield

    def wait_for_function(self, timeout_s: float) -> None:
        """Wait until the function does not run. Raises UsageError."""
        if wait(self._calls, timeout_s).not_done:
            raise UsageError(
                f"the traffic function did not return within {timeout_s:.0f} s, and may still change the data",
                hint="give its requests a timeout, or use a command, which rmqkit can stop",
            )

    def stop(self) -> None:
        """End the command, or give the function a moment to return."""
        if wait(self._calls, _FUNCTION_GRACE_S).not_done:
            logger.warning("the traffic function still runs, and may change the data")
        if self._process:
            self._process.close()
            self._process = None
            self.log.flush()
