"""The ``docker`` command for this machine's engine, and for other hosts by DOCKER_HOST address or context."""

import io
import os
import subprocess
import tarfile
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, Any, Final

from rmqkit.cluster.backends.backend import RunningCluster
from rmqkit.cluster.build import BUILD_INFO_PATH, BuildInfo
from rmqkit.cluster.spec.layout import (
    LABEL_CLUSTER,
    LABEL_KEPT,
    LABEL_SPEC,
    LABEL_STARTED_FROM,
    LABEL_VERSION,
)
from rmqkit.errors import ComposeError, EngineError, EngineTimeoutError
from rmqkit.resources import temp_prefix
from rmqkit.settings import Settings
from rmqkit.system.platforms import detached, kill_group
from rmqkit.system.processes import GuardedProcess
from rmqkit.waiting import Deadline

LABEL_PROJECT: Final = "com.docker.compose.project"
COMMAND_TIMEOUT_S: Final = 300.0
INTERRUPTED: Final[ContextVar[threading.Event]] = ContextVar("interrupted")
"""Signals reach only the main thread. In another one, docker commands end as after Ctrl-C once this event is set."""


def docker_environment() -> dict[str, str]:
    """Return the environment without variables that select another engine or override a rendered ``.env`` file."""
    variables = os.environ.items()
    selectors = ("DOCKER_HOST", "DOCKER_CONTEXT", "TZ")
    return {key: value for key, value in variables if key not in selectors and not key.startswith(("RMQ_", "COMPOSE_"))}


def _testcontainers_host() -> str:
    """Return ``tc.host`` of testcontainers' settings; "" if it is not set. Clusters are started on that engine."""
    with suppress(OSError):
        for line in (Path.home() / ".testcontainers.properties").read_text(encoding="utf-8").splitlines():
            name, _, value = line.partition("=")
            if name.strip() == "tc.host":
                return value.strip()
    return ""


@dataclass(frozen=True, slots=True)
class DockerCommand:
    """The engine of ``host``. ``reference`` is a DOCKER_HOST address or a context's name; empty for the default."""

    host: str
    reference: str = ""

    def __str__(self) -> str:
        return f"{self.host} ({self.reference})" if self.reference else self.host

    def command(self, *arguments: str) -> list[str]:
        """Return the command line of a docker command for this engine."""
        if not self.reference:
            return ["docker", *arguments]
        return ["docker", "--host" if "://" in self.reference else "--context", self.reference, *arguments]

    def environment(self) -> dict[str, str]:
        """Return the environment for that command. Docker's default engine needs the variables that select it."""
        if self.reference:
            return docker_environment()
        environment = dict(os.environ)
        if host := _testcontainers_host():
            environment.pop("DOCKER_CONTEXT", None)
            environment["DOCKER_HOST"] = host
        elif environment.get("DOCKER_CONTEXT"):
            environment.pop("DOCKER_HOST", None)  # Docker documents this order, but not all its versions follow it
        return environment

    def try_run(
        self,
        *arguments: str,
        timeout_s: float = COMMAND_TIMEOUT_S,
        environment: Mapping[str, str] | None = None,
        stdin: IO[bytes] | int = subprocess.DEVNULL,
    ) -> subprocess.CompletedProcess[str]:
        """Run a short docker command and return its result, whatever its exit code.

        ``environment`` replaces the engine's default one. Raises EngineError if there is no ``docker`` command or it
        takes too long.

        It saves the start of a guard, which would also kill shared ssh connections
        (ControlPersist). Use :meth:`run_guarded` for a command that takes long or creates something.
        """
        # In a new session, ssh has no terminal and fails instead of asking for a password.
        with (
            self._errors(arguments, timeout_s),
            subprocess.Popen(
                self.command(*arguments),
                stdin=stdin,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                encoding="utf-8",
                errors="replace",
                env=self.environment() if environment is None else environment,
                **detached(),
            ) as process,
        ):
            try:
                output, errors = _communicate(process, Deadline.after(timeout_s))
            except BaseException:
                # Compose and ssh are children of docker.
                kill_group(process.pid)
                raise
            return subprocess.CompletedProcess(process.args, process.returncode, output, errors)

    def run_guarded(self, *arguments: str) -> tuple[int, str]:
        """Run a docker command that ends even if rmqkit is killed, and return its exit code and all its output.

        Raises EngineError as :meth:`try_run` does.
        """
        with (
            tempfile.TemporaryFile() as output,
            self._errors(arguments, COMMAND_TIMEOUT_S),
            GuardedProcess(self.command(*arguments), stdout=output, stderr=output, env=self.environment()) as process,
        ):
            code = process.wait(COMMAND_TIMEOUT_S)
            output.seek(0)
            return code, output.read().decode(errors="replace")

    @contextmanager
    def _errors(self, arguments: Sequence[str], timeout_s: float) -> Iterator[None]:
        """Turn a missing command and a timeout into EngineError."""
        try:
            yield
        except (FileNotFoundError, PermissionError) as error:  # not executable, or in a folder we cannot search
            raise missing_command() from error
        except subprocess.TimeoutExpired as error:
            raise EngineTimeoutError(
                f"{self}: docker {' '.join(arguments[:3])} did not finish within {timeout_s:g} s",
                hint="run `docker info` on that host to check its engine",
            ) from error

    def run(self, *arguments: str, doing: str) -> str:
        """Run a docker command and return its output.

        Raises EngineError with the host, what was attempted (``doing``) and the last lines of output if it fails.
        """
        result = self.try_run(*arguments)
        if result.returncode != 0:
            raise EngineError(f"{self}: could not {doing}", details=last_lines(result.stderr or result.stdout))
        return result.stdout


def _communicate(process: subprocess.Popen[str], deadline: Deadline) -> tuple[str, str]:
    interrupted = INTERRUPTED.get(threading.Event())
    while not interrupted.is_set():
        try:
            return process.communicate(timeout=min(deadline.left_s, 0.1))
        except subprocess.TimeoutExpired:
            if deadline.passed:
                raise
    raise KeyboardInterrupt


LOCAL: Final = DockerCommand("this machine")
"""The engine that ``docker`` uses by default."""


def running_clusters(_settings: Settings) -> Iterator[RunningCluster]:
    """Yield the cluster of each container. Uses the docker command, because importing docker-py takes 0.3 s."""
    labels = (LABEL_CLUSTER, LABEL_VERSION, LABEL_STARTED_FROM, LABEL_KEPT)
    template = "\t".join(["{{.ID}}", *(f'{{{{.Label "{name}"}}}}' for name in labels)])
    hint = "is Docker Engine installed and running? Or name a cluster with --namesrv host:port"
    try:
        result = LOCAL.try_run(
            "ps", "--no-trunc", "--filter", f"label={LABEL_SPEC}", "--format", template, timeout_s=30
        )
    except EngineError as error:
        raise EngineError(f"cannot ask the Docker engine for clusters: {error.what}", hint=hint) from error
    if result.returncode != 0:
        raise EngineError(f"the Docker engine refused: list containers: {result.stderr.strip()}", hint=hint)
    for line in reversed(result.stdout.splitlines()):  # the newest container of a cluster comes last, and counts
        container, name, version, origin, kept = line.split("\t")
        yield RunningCluster(name, version, origin, kept == "yes", partial(_container_build, container))


def _container_build(container: str) -> str:
    with suppress(EngineError):
        result = LOCAL.try_run("cp", f"{container}:{BUILD_INFO_PATH}", "-", timeout_s=10)
        if result.returncode == 0:
            with tarfile.open(fileobj=io.BytesIO(result.stdout.encode())) as tar:
                if file := tar.extractfile(tar.getmembers()[0]):
                    return str(BuildInfo.parse(file.read()))
    return ""


def compose_up(project: str, text: str, *, fill: Callable[[], None] | None = None, only: Sequence[str] = ()) -> None:
    """Run ``docker compose up --detach`` with a rendered file. Raises ComposeError with the last lines of its output.

    With ``fill``, the containers are created first, and ``fill`` is called before any of them starts. With
    ``only``, all containers are created, but only those of these services start.
    """
    with tempfile.TemporaryDirectory(prefix=temp_prefix()) as folder:
        file = Path(folder) / "compose.yml"
        file.write_text(text, encoding="utf-8")

        def compose(command: str, *arguments: str) -> None:
            # Without --project-name, COMPOSE_PROJECT_NAME, which CI jobs often set, would select another project.
            options = ("--project-name", project, "--file", str(file))
            code, output = LOCAL.run_guarded("compose", *options, command, *arguments)
            if code != 0:
                what = f"docker compose {command} ended with exit code {code}"
                raise compose_error(LOCAL, what, output)

        if fill is not None or only:
            compose("create")
        if fill is not None:
            fill()
        compose("up", "--detach", *only)


def missing_command() -> EngineError:
    return EngineError(
        "there is no `docker` in the PATH", hint="install Docker's command line (Debian: docker.io or docker-cli)"
    )


def compose_error(engine: DockerCommand, what: str, output: str) -> ComposeError:
    """Return the error for a failed Compose command, with the last lines of its output."""
    hint = "`docker compose version` must be 2.20 or later on this machine"
    # Without the plugin, docker rejects the word "compose" or the option after it.
    if any(text in output for text in ("is not a docker command", "unknown shorthand flag", "unknown flag")):
        hint = (
            "install the Compose plugin on this machine: `docker compose version` must report 2.20 or later "
            "(Debian 12's package docker-compose is v1 and does not work)"
        )
    elif "port is already allocated" in output or "address already in use" in output:
        hint = "a port was taken between the check and the start: try again, or choose other ports"
    return ComposeError(f"{engine}: {what}", details=last_lines(output), hint=hint)


def last_lines(text: str, *, most: int = 12) -> list[str]:
    return [line.rstrip() for line in text.splitlines() if line.strip()][-most:]


def environment_of(info: Mapping[str, Any]) -> dict[str, str]:
    """Return a container's environment from the output of ``docker inspect``."""
    return dict(line.partition("=")[::2] for line in info["Config"]["Env"] or ())
