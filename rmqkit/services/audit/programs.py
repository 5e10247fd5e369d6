"""The user's programs: the services, and the command that generates traffic."""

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
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack, nullcontext, suppress
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Final

from rmqkit.errors import ServiceError, UsageError
from rmqkit.services.audit import waits
from rmqkit.services.audit.containers import Container, HostPort, StartedContainers, published_addresses
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.requests import Answer, answer_later
from rmqkit.services.command import read_tail, start_command
from rmqkit.services.interceptor.gate import Gate
from rmqkit.services.logged_errors import logged_errors
from rmqkit.services.passwords import Passwords
from rmqkit.system.platforms import shell_command
from rmqkit.system.processes import GuardedProcess
from rmqkit.waiting import Deadline, throttled

logger = logging.getLogger(__name__)

_LOCAL_PORT: Final = re.compile(r"(?:localhost|127\.0\.0\.1|\[::1\]):(\d{2,5})\b")
_CONTAINER_CLIENT: Final = re.compile(r"(docker|podman|nerdctl)(-compose|-remote)?(\.\w+)?")
_BUSY_SHARE: Final = 0.15
"""A service that uses more of one processor is probably still starting."""
_KILL_HINT: Final = (
    "run the service as a local process, or in the foreground of `docker run` or `docker compose up`, without sudo or "
    "--context"
)
_NAME_SERVICE: Final = "give each service its own --service, as in `docker compose up app`"
_ADDRESS_HINT: Final = (
    "check that the service reads the NameServer's address from NAMESRV_ADDR, or use --namesrv-env or "
    "--namesrv-port; a container needs the variable passed on, and --advertise docker (docs/audit.md)"
)


def named_ports(argv: Sequence[str]) -> list[str]:
    """Return the ports of this machine that occur in a command."""
    return _LOCAL_PORT.findall(" ".join(argv))


def answers(address: str) -> bool:
    """Return whether a server listens on a port of this machine, or a URL answers without an error."""
    try:
        if address.isdecimal():
            return _keeps_connection(int(address))
        url = urllib.parse.quote(address, safe=string.punctuation)
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=waits.GIVE_UP_S).close()
    except OSError, http.client.HTTPException:
        return False
    return True


def _keeps_connection(port: int) -> bool:
    """Docker accepts each connection to a published port, and closes it if nothing listens in the container."""
    with socket.create_connection(("localhost", port), timeout=waits.CLIENT_TIMEOUT_S) as connection:
        connection.settimeout(waits.QUIET_S)
        try:
            return bool(connection.recv(1))
        except TimeoutError:
            return True


class Log:
    """The output of a program. Passwords are hidden on the way to the file, so not even kill -9 leaves one there."""

    def __init__(self, path: Path, passwords: Passwords) -> None:
        self.path = path
        self._passwords = passwords
        self._copier: threading.Thread | None = None
        self._offset = 0
        self._marked_at = 0

    def start(self, argv: Sequence[str], env: Mapping[str, str]) -> GuardedProcess:
        """Start a program that appends to this log. Raises UsageError."""
        self.path.touch()
        self._offset = self.path.stat().st_size
        reader, writer = os.pipe()
        with os.fdopen(writer, "wb") as output:
            self._copier = threading.Thread(target=self._copy, args=[reader], name="rmqkit-log", daemon=True)
            self._copier.start()
            # After a kill -9 of rmqkit, SIGPIPE would end docker compose before it has stopped its containers.
            return start_command(argv, env=env, output=output, keep_open=[reader])

    def _copy(self, pipe: int) -> None:
        with os.fdopen(pipe, encoding="utf-8", errors="surrogateescape") as lines:
            for line in lines:
                self._append(line)

    def _append(self, line: str) -> None:
        # The program must go on if the disk is full.
        with suppress(OSError), self.path.open("a", encoding="utf-8", errors="surrogateescape") as file:
            file.write(self._passwords.hide_in_output(line))

    def mark(self, label: str) -> None:
        self._append(f"--- rmqkit: {label} ---\n")
        self._marked_at = self.path.stat().st_size

    def errors(self) -> list[str]:
        with self.path.open(encoding="utf-8", errors="replace") as lines:
            lines.seek(self._marked_at)
            return [f"{self.path.name}: {error}" for error in logged_errors(lines)]

    def flush(self) -> None:
        """Wait for the last lines of a program that has ended."""
        if self._copier:
            self._copier.join(waits.MIN_WAIT_S)

    def tail(self) -> list[str]:
        """Return the last lines since the latest start."""
        self.flush()
        return read_tail(self.path, offset=self._offset) if self._copier else []


class _Service:
    """One running command, with the containers that it starts."""

    def __init__(self, command: str, env: Mapping[str, str], *, log: Log, containers: StartedContainers) -> None:
        self.log = log
        self.containers = containers
        self.process = log.start(shell_command(command), {**env, **containers.environment})

    @property
    def has_container_client(self) -> bool:
        return any(map(_CONTAINER_CLIENT.fullmatch, self.process.names()))

    def can_be_killed(self) -> bool:
        """A container in the background, or behind a client that bypasses the relay, may be the service."""
        if self.containers.foreground():
            return True
        return not self.has_container_client and not self.containers.running()

    def count_ports(self) -> int:
        return len(self.process.listening_ports()) + sum(map(answers, self.containers.published_ports()))

    def kill(self) -> None:
        """Raises ServiceError if a container survives. The client of an unknown one is left to stop it."""
        if self.can_be_killed():
            self.process.kill()
            self.containers.kill()

    def stop(self) -> None:
        """End the command. Its known containers are stopped later, because Compose would stop others, too."""
        with self.process, suppress(ServiceError):
            if self.containers.foreign or self.containers.foreground():
                self.process.kill()
        self.log.flush()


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
        self.kill_problem = ""
        """Why ``kill`` is no real crash, and what to do about it. Empty if it is one."""
        self.containers: list[Container] = []
        """The containers that are the services, once they are ready."""
        self.published: dict[HostPort, int] = {}
        """If there are such containers: the port of this machine that leads to each address of any container."""
        self._running: list[_Service] = []
        self._resources = ExitStack()
        self._containers = [self._resources.enter_context(StartedContainers()) for _ in self.plan.service]
        self._resources.callback(self._stop)
        numbers = range(1, len(self.plan.service) + 1)
        self._logs = [Log(self.folder / f"service-{number}.log", self.passwords) for number in numbers]
        self._port_count: int | None = None
        """How many ports they had after their first start. The numbers may be random."""

    def start(self) -> None:
        """Start the services, and wait until they are ready. Raises UsageError if they exit or take too long."""
        if self._port_count is None:
            self._check_no_other_instance()
        for command, log, containers in zip(self.plan.service, self._logs, self._containers, strict=True):
            self._running.append(_Service(command, self.env, log=log, containers=containers))
        try:
            self._wait_ready()
        except ServiceError as error:
            hint = "see its output, and check that its command works in a shell and stays in the foreground"
            if not self.gate.has_seen_client():
                hint += f"; {_ADDRESS_HINT}"
            if any("already in use" in line for line in error.details):
                hint = "stop the program that has its port, or give the service another port"
            elif self._port_count is not None:
                hint = "this was a restart: check that it can start with its tables and rows already there"
            raise UsageError(f"{error.what} before it was ready", hint=hint, details=error.details) from error
        if self._port_count is None:
            self._check_can_be_killed()
        started = [each for service in self._running for each in service.containers.of_service()]
        if started:
            self.published = published_addresses()
        self.containers = started
        self._port_count = self._count_ports()
        self.expected_ports = list(filter(answers, self.expected_ports))

    def _check_no_other_instance(self) -> None:
        """An instance that already runs would get the traffic."""
        for address in self.plan.ready:
            if answers(address):
                raise UsageError(
                    f"--ready {address} answers before the service was started",
                    hint="stop the instance that already runs; if this is another program, leave the option out",
                )

    def _check_can_be_killed(self) -> None:
        for service in self._running:
            names = sorted(service.containers.foreground())
            if len(names) > 1:  # one may be a database, which must not be killed
                raise UsageError(f"one command runs several containers: {', '.join(names)}", hint=_NAME_SERVICE)
            if not service.can_be_killed():
                self.kill_problem = f"rmqkit cannot kill its container; {_KILL_HINT}"

    def _check_no_foreign_container(self) -> None:
        for containers in self._containers:
            if containers.foreign:
                names = ", ".join(sorted(containers.foreign))
                raise UsageError(
                    f"the service's command attached to containers that were already running: {names}",
                    hint=f"if one of them is the service, stop it first; {_NAME_SERVICE}",
                )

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
        report = throttled(
            lambda: logger.info("waiting for %s", ", ".join(missing) or "the service"), interval_s=waits.JOB_S
        )
        while True:
            if self._is_busy():
                active_at = time.monotonic()
            self._check_no_foreign_container()
            self.check()
            previous = counts
            counts = (self._count_ports(), len(self.gate.handlers()))
            now = time.monotonic()
            if counts != previous:
                changed_at = now
                active_at = now
            missing = self._missing()
            if now - active_at < waits.LONG_WAIT_S:  # a mere guess does not hold up an idle service for ever
                missing += self._probably_missing(*counts)
            start_s = min(changed_at - began, waits.LONG_WAIT_S)
            is_idle = now - active_at > self._longest_pause_s(start_s)
            stays_busy = now - changed_at > waits.FAST_JOB_S + start_s
            if not missing and (is_idle or stays_busy or deadline.passed):
                return
            if deadline.passed:
                raise UsageError(
                    f"the service was not ready after {now - began:.0f} s; rmqkit waited for {', '.join(missing)}",
                    hint=f"see --ready and --time-limit, and {_ADDRESS_HINT}",
                    details=[line for log in self._logs for line in log.tail()],
                )
            report()

    def _longest_pause_s(self, start_s: float) -> float:
        """Return how long a service may be idle during its start. After a restart, it is known what to wait for."""
        if self._port_count is not None:
            return 0.0
        return waits.with_margin(waits.REACTION_S) + start_s / 10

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

    def _count_ports(self) -> int:
        return sum(service.count_ports() for service in self._running)

    def _is_busy(self) -> bool:
        """Wait for a moment, and return whether the services have used much CPU time. A container may have."""
        before_s = sum(service.process.cpu_s() for service in self._running)
        time.sleep(waits.REACTION_S)
        used_s = sum(service.process.cpu_s() for service in self._running) - before_s
        return used_s > _BUSY_SHARE * waits.REACTION_S or any(each.has_container_client for each in self._running)

    def check(self) -> None:
        """Raise ServiceError unless all services run."""
        if len(self._running) < len(self.plan.service):
            raise ServiceError("the service was stopped")
        for number, service in enumerate(self._running, 1):
            if service.process.has_exited:
                name = "the service" if len(self._running) == 1 else f"service {number}"
                what = f"{name} exited with code {service.process.wait()}"
                raise ServiceError(what, hint=f"see {service.log.path.name}", details=service.log.tail())

    def mark(self, label: str) -> None:
        """Note in the logs what happens next."""
        for log in self._logs:
            log.mark(label)

    def errors(self) -> list[str]:
        """Return the errors that they have logged since the last mark."""
        return [error for log in self._logs for error in log.errors()]

    def check_connected(self) -> None:
        """Raise UsageError if the services seem to use another RocketMQ."""
        if not self.gate.has_seen_client():
            raise UsageError("no client connected to the RocketMQ that rmqkit started", hint=_ADDRESS_HINT)

    def pids(self) -> set[int]:
        """Return the services' processes that use the network of this machine."""
        commands = [service.process.pids() for service in self._running]
        return set().union(*commands, *(container.pids() for container in self.containers))

    def kill(self) -> None:
        """End the services without a warning, unless ``kill_problem`` says otherwise afterwards."""
        for service in self._running:
            try:
                service.kill()
            except ServiceError as error:
                self.kill_problem = f"{error.what}; check the Docker engine"
        self._stop()

    def confirm_kill(self) -> None:
        """Set ``kill_problem`` if a consumer has outlived ``kill``, as one behind ssh does."""
        deadline = Deadline.after(waits.GIVE_UP_S)
        while not self.kill_problem and (groups := self.gate.connected_groups()):
            if deadline.passed:
                self.kill_problem = f"{min(groups)} stayed connected after the service was killed; {_KILL_HINT}"
            time.sleep(waits.POLL_S)

    def _stop(self) -> None:
        self.containers = []
        with ExitStack() as stack:
            while self._running:
                stack.callback(self._running.pop().stop)

    def close(self) -> None:
        """Stop the services, and all containers that they have started."""
        self._resources.close()


@dataclass(kw_only=True)
class TrafficSource:
    """The command that generates traffic. ``argv`` is empty if there is none."""

    argv: Sequence[str]
    env: Mapping[str, str]
    log: Log
    _process: GuardedProcess | None = None

    def start(self, variables: Mapping[str, str]) -> Future[Answer]:
        """Start the command with further environment variables. Its answer is the status 200 or 500."""
        self.stop()
        process = self.log.start(self.argv, {**self.env, **variables})
        self._process = process
        return answer_later(lambda: Answer(HTTPStatus.INTERNAL_SERVER_ERROR if process.wait() else HTTPStatus.OK))

    def pids(self) -> set[int]:
        process = self._process  # another thread may stop it
        return process.pids() if process else set()

    def failure(self) -> UsageError | None:
        """Return the error for a command that has failed, or that still runs."""
        code = self._process.poll() if self._process else None
        if code is None:
            what = "the command did not end in time"
            hint = "let it make a few requests and exit, or raise --time-limit"
        elif code:
            what = f"the command exited with code {code}"
            hint = "see the service's log, and allow each request a minute: it waits while handlers run"
        else:
            return None
        return UsageError(what, hint=hint, details=self.log.tail())

    def suspended(self) -> AbstractContextManager[None]:
        """Keep the command from doing anything during the block."""
        return self._process.suspended() if self._process else nullcontext()

    def stop(self) -> None:
        if self._process:
            self._process.close()
            self._process = None
            self.log.flush()
