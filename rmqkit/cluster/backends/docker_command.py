"""The ``docker`` command for this machine's engine, and for other hosts by DOCKER_HOST address or context."""

from __future__ import annotations

import io
import json
import os
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, NamedTuple

from rmqkit.cluster.backends.backend import RunningCluster
from rmqkit.cluster.build import BUILD_INFO_PATH, BuildInfo
from rmqkit.errors import ComposeError, EngineError, ImageError
from rmqkit.resources import temp_prefix
from rmqkit.settings import Settings
from rmqkit.spec.broker_conf import CONF, DATA_DIR
from rmqkit.spec.layout import (
    LABEL_CLUSTER,
    LABEL_GROUP,
    LABEL_KEPT,
    LABEL_PEER,
    LABEL_SERVICE,
    LABEL_SPEC,
    LABEL_STARTED_FROM,
    LABEL_VERSION,
)

if TYPE_CHECKING:
    from testcontainers.compose import DockerCompose

LABEL_PROJECT: Final = "com.docker.compose.project"
LABEL_HASH: Final = "com.docker.compose.config-hash"

CONNECT_TIMEOUT_S: Final = 30.0
"""Time limit for the first answer of an engine. Over ssh, this includes the login."""
COMMAND_TIMEOUT_S: Final = 300.0
COPY_IMAGE_TIMEOUT_S: Final = 1800.0
"""Enough for a few hundred megabytes over a slow connection."""


def docker_environment() -> dict[str, str]:
    """Return the environment without variables that select another engine or override a rendered ``.env`` file."""
    variables = os.environ.items()
    selectors = ("DOCKER_HOST", "DOCKER_CONTEXT")
    return {key: value for key, value in variables if key not in selectors and not key.startswith(("RMQ_", "COMPOSE_"))}


def _testcontainers_host() -> str:
    """Return ``tc.host`` of testcontainers' settings; "" if it is not set. Clusters are started on that engine."""
    with suppress(OSError):
        for line in (Path.home() / ".testcontainers.properties").read_text(encoding="utf-8").splitlines():
            name, _, value = line.partition("=")
            if name.strip() == "tc.host":
                return value.strip()
    return ""


NAMESERVER_GROUP: Final = ""


class ProcessKey(NamedTuple):
    """The identity of a process on any host: its group and peer id, or ``NAMESERVER_GROUP`` and a NameServer's name."""

    group: str
    name: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Process:
    """A process of a deployment: as defined in the Compose file of its ``host``, or as found in its container."""

    host: str
    service: str
    hash: str
    """Compose's hash of its settings."""
    environment: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    user: str = ""
    store: str = ""
    """A directory of the host, or the name of a volume."""

    @property
    def group(self) -> str:
        return self.labels.get(LABEL_GROUP, NAMESERVER_GROUP)

    @property
    def is_broker(self) -> bool:
        return self.group != NAMESERVER_GROUP

    @property
    def key(self) -> ProcessKey:
        return ProcessKey(self.group, self.labels.get(LABEL_PEER, ""))

    @property
    def config(self) -> dict[str, str]:
        """The broker.conf or namesrv.conf that the image's entrypoint generates from the environment."""
        return {key.removeprefix(CONF): value for key, value in self.environment.items() if key.startswith(CONF)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Container(Process):
    """One container of a deployment, as its engine describes it."""

    id: str
    image_id: str
    status: str
    """Docker's status: ``running``, ``restarting``, ``exited``, …"""
    health: str = ""
    """``healthy``, ``unhealthy`` or ``starting``; empty if it has no health check."""
    started_at: str = ""
    exit_code: int = 0

    @property
    def up(self) -> bool:
        return self.status == "running" and self.health != "unhealthy"


@dataclass(frozen=True, slots=True)
class Image:
    """An image as one engine describes it.

    ``id`` is only comparable within one engine, because containerd's image store, the default since Engine 29, computes
    it differently from Docker's own. ``content`` is the creation time and the layers, which are the same everywhere.
    """

    id: str
    content: str


@dataclass(frozen=True, slots=True)
class EngineFacts:
    """An engine's properties. ``ahead_s`` is how far its clock is ahead of this machine's, as (minimum, maximum)."""

    version: str
    root: str
    ahead_s: tuple[float, float]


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
        if host := _testcontainers_host():
            return {key: value for key, value in os.environ.items() if key != "DOCKER_CONTEXT"} | {"DOCKER_HOST": host}
        return dict(os.environ)

    def try_run(
        self,
        *arguments: str,
        timeout_s: float = COMMAND_TIMEOUT_S,
        environment: Mapping[str, str] | None = None,
        stdin: IO[bytes] | int = subprocess.DEVNULL,
    ) -> subprocess.CompletedProcess[str]:
        """Run a docker command and return its result, whatever its exit code.

        ``environment`` replaces the engine's default one. Raises EngineError if there is no ``docker`` command or it
        takes too long.
        """
        try:
            # In a new session, ssh has no terminal and fails instead of asking for a password.
            return subprocess.run(
                self.command(*arguments),
                stdin=stdin,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                check=False,
                timeout=timeout_s,
                env=self.environment() if environment is None else environment,
                start_new_session=True,
            )
        except FileNotFoundError as error:
            raise missing_command() from error
        except subprocess.TimeoutExpired as error:
            raise EngineError(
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

    def facts(self) -> EngineFacts:
        """Ask the engine for its version, data folder and time.

        Raises EngineError with the address that was tried and a command to try by hand.
        """
        before = time.time()
        try:
            result = self.try_run("info", "--format", "{{json .}}", timeout_s=CONNECT_TIMEOUT_S)
        except EngineError as error:
            if "PATH" in error.what:
                raise
            raise self._unreachable([f"no answer within {CONNECT_TIMEOUT_S:g} s"]) from error
        after = time.time()
        try:
            info = json.loads(result.stdout)
            if result.returncode != 0 or info.get("ServerErrors"):
                raise self._unreachable(info.get("ServerErrors") or last_lines(result.stderr))
            now = datetime.fromisoformat(info["SystemTime"]).timestamp()
            return EngineFacts(info["ServerVersion"], info["DockerRootDir"], (now - after, now - before))
        except (ValueError, KeyError, TypeError) as error:
            raise self._unreachable(last_lines(result.stderr or result.stdout)) from error

    def _unreachable(self, details: Sequence[str]) -> EngineError:
        tried = " ".join(self.command("info"))
        check = "that the engine runs, and that this user may use it"
        if self.reference.startswith("ssh://"):
            check = "that ssh logs in by key without a prompt, and that docker runs there for that user"
        return EngineError(
            f"{self.host}: cannot reach its Docker engine at {self.reference or 'the default socket'}",
            details=details,
            hint=f"try `{tried}`: check {check}; to use another address, set `engine:` for that host in cluster.yaml, "
            f"or pass --engine {self.host}=…",
        )

    def image(self, image: str) -> Image | None:
        """Return an image of this engine, or None if it has no image of that name."""
        result = self.try_run("image", "inspect", "--format", "{{.Id}} {{.Created}} {{json .RootFS.Layers}}", image)
        if result.returncode == 0:
            image_id, _, content = result.stdout.strip().partition(" ")
            return Image(image_id, content)
        if "no such image" in result.stderr.lower():
            return None
        raise ImageError(f"{self}: could not look for image {image}", details=last_lines(result.stderr))

    def containers(self, project: str) -> tuple[Container, ...]:
        """Return every container of a Compose project, running or not, in the order of services."""
        doing = f"list the containers of Compose project {project}"
        label = f"label={LABEL_PROJECT}={project}"
        ids = self.run("ps", "--all", "--quiet", "--no-trunc", "--filter", label, doing=doing).split()
        if not ids:
            return ()
        inspected = json.loads(self.run("inspect", "--type", "container", *ids, doing=doing))
        containers = sorted((_container(self.host, info) for info in inspected), key=attrgetter("service"))
        return tuple(container for container in containers if container.service)

    def volumes(self, project: str) -> frozenset[str]:
        doing = f"list the volumes of Compose project {project}"
        return frozenset(self.run("volume", "ls", "--quiet", "--filter", f"name={project}_", doing=doing).split())

    def logs(self, container: str, *, tail: int) -> list[str]:
        """Return the last lines of a container's log, or one line with the error if the engine does not answer."""
        try:
            result = self.try_run("logs", "--tail", str(tail), container, timeout_s=CONNECT_TIMEOUT_S)
        except EngineError as error:
            return [error.what]
        return last_lines(result.stdout + result.stderr, most=tail)


LOCAL: Final = DockerCommand("this machine")
"""The engine that ``docker`` uses by default."""


def running_clusters(_settings: Settings) -> Iterator[RunningCluster]:
    """Yield the cluster of each container. Uses the docker command, because importing docker-py takes 0.3 s."""
    labels = (LABEL_CLUSTER, LABEL_VERSION, LABEL_SPEC, LABEL_STARTED_FROM, LABEL_KEPT)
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
        container, name, version, spec, origin, kept = line.split("\t")
        yield RunningCluster(name, version, spec, origin, kept == "yes", partial(_container_build, container))


def _container_build(container: str) -> str:
    with suppress(EngineError):
        result = LOCAL.try_run("cp", f"{container}:{BUILD_INFO_PATH}", "-", timeout_s=10)
        if result.returncode == 0:
            with tarfile.open(fileobj=io.BytesIO(result.stdout.encode())) as tar:
                if file := tar.extractfile(tar.getmembers()[0]):
                    return str(BuildInfo.parse(file.read()))
    return ""


def _compose(project: str, folder: str, file_name: str | None = None) -> DockerCompose:
    """Return a Compose project of this machine's engine."""
    from testcontainers.compose import DockerCompose  # noqa: PLC0415 - costs 0.25 s, so import it lazily

    compose = DockerCompose(folder, compose_file_name=file_name, wait=False)
    # Otherwise, COMPOSE_PROJECT_NAME would select one of the user's projects. CI jobs often set that variable.
    compose.compose_command_property = [*compose.docker_compose_command(), "--project-name", project]
    return compose


def compose_up(project: str, text: str, *, fill: Callable[[], None] | None = None, only: Sequence[str] = ()) -> None:
    """Run ``docker compose up --detach`` with a rendered file. Raises ComposeError with the last lines of its output.

    With ``fill``, the containers are created first, and ``fill`` is called before any of them starts. With
    ``only``, all containers are created, but only those of these services start.
    """
    with tempfile.TemporaryDirectory(prefix=temp_prefix()) as folder:
        (Path(folder) / "compose.yml").write_text(text, encoding="utf-8")
        compose = _compose(project, folder, "compose.yml")
        try:
            if fill is not None or only:
                command = [*compose.docker_compose_command(), "create"]
                subprocess.run(command, cwd=folder, capture_output=True, check=True)
            if fill is not None:
                fill()
            compose.services = list(only)
            compose.start()
        except FileNotFoundError as error:
            raise missing_command() from error
        except subprocess.CalledProcessError as error:
            output = b"".join(filter(None, (error.stdout, error.stderr))).decode("utf-8", "replace")
            what = f"docker compose up ended with exit code {error.returncode}"
            raise compose_error(LOCAL, what, output) from error


def compose_down(project: str, *, timeout_s: float = 60.0) -> None:
    """Run ``docker compose down --volumes``. Errors are ignored: the caller must look for objects that remain."""
    compose = _compose(project, "/")
    # testcontainers would wait without a time limit, and log every error.
    vars(compose)["_run_command"] = lambda cmd: LOCAL.try_run(*cmd[1:], timeout_s=timeout_s)
    with suppress(EngineError):
        compose.stop()


def copy_image(image: str, source: DockerCommand, target: DockerCommand) -> None:
    """Pipe ``docker save`` of one engine to ``docker load`` of another one."""
    with subprocess.Popen(
        source.command("save", image),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=source.environment(),
        start_new_session=True,
    ) as saving:
        assert saving.stdout is not None
        assert saving.stderr is not None
        try:
            load = target.try_run("load", stdin=saving.stdout, timeout_s=COPY_IMAGE_TIMEOUT_S)
        except BaseException:
            saving.kill()
            raise
        saving.stdout.close()  # if `load` failed, this ends `save`
        errors = saving.stderr.read().decode("utf-8", "replace")
    if load.returncode != 0 or saving.returncode != 0:
        outputs = (("save", errors), ("load", load.stdout + load.stderr))
        raise ImageError(
            f"{target}: image {image} could not be copied from {source.host}",
            details=[f"{name}: {line}" for name, output in outputs for line in last_lines(output, most=6)],
            hint="is there room on that host (`docker system df`)? By hand: "
            f"`docker save {image} | {' '.join(target.command('load'))}`",
        )


def missing_command() -> EngineError:
    return EngineError(
        "there is no `docker` in the PATH", hint="install Docker's command line (Debian: docker.io or docker-cli)"
    )


def compose_error(engine: DockerCommand, what: str, output: str) -> ComposeError:
    """Return the error for a failed Compose command, with the last lines of its output."""
    hint = "`docker compose version` must be 2.20 or later on this machine"
    if "is not a docker command" in output or "unknown shorthand flag" in output:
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


def _container(host: str, info: Mapping[str, Any]) -> Container:
    state, config = info["State"], info["Config"]
    labels = config["Labels"] or {}
    return Container(
        host=host,
        id=info["Id"],
        service=labels.get(LABEL_SERVICE, ""),
        hash=labels.get(LABEL_HASH, ""),
        image_id=info["Image"],
        status=state["Status"],
        health=(state.get("Health") or {}).get("Status", ""),
        started_at=state["StartedAt"],
        exit_code=int(state["ExitCode"]),
        environment=environment_of(info),
        labels=labels,
        user=config.get("User", ""),
        store=next((m.get("Name") or m["Source"] for m in info.get("Mounts", ()) if m["Destination"] == DATA_DIR), ""),
    )
