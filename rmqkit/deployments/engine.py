"""Ask the Docker engines of a deployment's hosts for its containers."""

import json
import threading
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from typing import Any, Final

from rmqkit.cluster.backends.docker_command import INTERRUPTED, LABEL_PROJECT, DockerCommand, environment_of, last_lines
from rmqkit.cluster.spec.layout import LABEL_GROUP, LABEL_ROLE, LABEL_SERVICE
from rmqkit.deployments.deployment import Deployment
from rmqkit.errors import EngineError, EngineTimeoutError, UsageError

CONNECT_TIMEOUT_S: Final = 30.0
"""Time limit for the first answer of an engine. Over ssh, this includes the login."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ContainerSettings:
    """The settings of a container that a ``cluster.yaml`` decides."""

    image: str
    user: str
    environment: Mapping[str, str] = field(repr=False)
    mounts: Mapping[str, str]
    """The path on the host or the name of the volume, by the path in the container."""
    memory_limit: int
    """In bytes; 0 means no limit."""
    nofile: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Container:
    """One container of a deployment, as its engine describes it."""

    id: str
    service: str
    """The name of its process: see :func:`process_name`."""
    labels: Mapping[str, str]
    settings: ContainerSettings
    image_id: str
    status: str
    """Docker's status: ``running``, ``restarting``, ``exited``, …"""
    health: str
    """``healthy``, ``unhealthy`` or ``starting``; empty if it has no health check."""
    started_at: str
    exit_code: int

    @property
    def up(self) -> bool:
        return self.status == "running" and self.health != "unhealthy"


class Engine(DockerCommand):
    """The ``docker`` command for one host."""

    def containers(self, deployment: Deployment) -> tuple[Container, ...]:
        """Return the containers of a deployment, running or not, including those of groups that it no longer has.

        Raises EngineError with the address that was tried and a command to try by hand.
        """
        filters = ("--filter", f"name=^/?{deployment.name}-", "--filter", f"label={LABEL_ROLE}")
        try:
            result = self.try_run("ps", "--all", "--quiet", *filters, timeout_s=CONNECT_TIMEOUT_S)
        except EngineTimeoutError as error:
            raise self._unreachable([f"no answer within {CONNECT_TIMEOUT_S:g} s"]) from error
        if result.returncode != 0:
            raise self._unreachable(last_lines(result.stderr))
        ids = result.stdout.split()
        if not ids:
            return ()
        output = self.run("inspect", "--type", "container", *ids, doing=f"inspect the containers of {deployment.name}")
        containers = map(_container, json.loads(output))
        return tuple(container for container in containers if _belongs_to(deployment, container.labels))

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


def _belongs_to(deployment: Deployment, labels: Mapping[str, str]) -> bool:
    """Return whether a container is in its group's project. Another deployment's name may begin with this one's."""
    group = labels.get(LABEL_GROUP, deployment.groups[0].name)
    return labels.get(LABEL_PROJECT) == deployment.project_of(group)


def process_name(service: str, labels: Mapping[str, str]) -> str:
    """Return the name of a Compose service in the whole deployment, where every group has an n0: ``raftnode00-n0``."""
    return f"{labels[LABEL_GROUP].lower()}-{service}" if LABEL_GROUP in labels else service


def _container(info: Mapping[str, Any]) -> Container:
    state = info["State"]
    config = info["Config"]
    limits = {limit["Name"]: limit["Hard"] for limit in info["HostConfig"].get("Ulimits") or ()}
    settings = ContainerSettings(
        image=config["Image"],
        user=config["User"],
        environment=environment_of(info),
        mounts={mount["Destination"]: mount.get("Name") or mount["Source"] for mount in info["Mounts"]},
        memory_limit=info["HostConfig"]["Memory"],
        nofile=limits.get("nofile"),
    )
    return Container(
        id=info["Id"],
        service=process_name(config["Labels"].get(LABEL_SERVICE, ""), config["Labels"]),
        labels=config["Labels"],
        settings=settings,
        image_id=info["Image"],
        status=state["Status"],
        health=(state.get("Health") or {}).get("Status", ""),
        started_at=state["StartedAt"],
        exit_code=int(state["ExitCode"]),
    )


def parse_engines(options: Sequence[str] | None, *, flag: str = "--engine") -> dict[str, str]:
    """Parse ``HOST=ENGINE`` options. Raises UsageError for any other form."""
    engines = {}
    for option in options or ():
        host, equals, reference = option.partition("=")
        if not (host and equals and reference):
            raise UsageError(
                f"{flag} {option!r} is not HOST=ENGINE",
                hint=f"write {flag} rmq-a=ssh://root@10.0.0.1, unix:///path, or a name from `docker context ls`",
            )
        engines[host] = reference
    return engines


def engines_of(
    deployment: Deployment, overrides: Mapping[str, str] | None = None, *, flag: str = "--engine"
) -> dict[str, Engine]:
    """Return the engine of each host: from ``overrides``, else from the specification.

    Raises UsageError if ``overrides``, which come from the option ``flag``, name an unknown host.
    """
    overrides = overrides or {}
    if unknown := sorted(set(overrides) - {host.name for host in deployment.hosts}):
        raise UsageError(
            f"{flag} names {', '.join(unknown)}: not a host of the specification",
            hint=f"its hosts: {', '.join(host.name for host in deployment.hosts)}",
        )
    return {host.name: Engine(host.name, overrides.get(host.name) or host.engine_ref) for host in deployment.hosts}


@dataclass(frozen=True, slots=True)
class HostState:
    """The containers on one host. ``error`` is set if its engine did not answer."""

    engine: Engine
    containers: tuple[Container, ...] = ()
    error: EngineError | None = None


def fetch_hosts(engines: Iterable[Engine], deployment: Deployment) -> list[HostState]:
    """Ask all engines in parallel for the containers of a deployment. Errors are part of the result.

    Ctrl-C kills the docker commands, because an engine that does not answer could delay it by minutes.
    """

    def fetch(engine: Engine) -> HostState:
        try:
            return HostState(engine, engine.containers(deployment))
        except EngineError as error:
            return HostState(engine, error=error)

    interrupted = threading.Event()
    with ThreadPoolExecutor(16, "rmqkit-hosts", initializer=INTERRUPTED.set, initargs=(interrupted,)) as workers:
        try:
            calls = [workers.submit(fetch, engine) for engine in engines]
            wait(calls)
        finally:
            interrupted.set()
    return [call.result() for call in calls]
