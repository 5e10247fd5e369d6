"""Inspect and control a deployment's hosts through their Docker engines: processes, containers and images."""

from __future__ import annotations

import json
import logging
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from posixpath import normpath
from typing import Any, ClassVar, Final, TypeVar

from rmqkit.cluster.backends.backend import Backend, Feature, ProcessState, ProjectContainer
from rmqkit.cluster.backends.docker_command import INTERRUPTED, compose_error, docker_environment, last_lines
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import PeerSet, from_configs, from_spec
from rmqkit.cluster.problems import fetch_and_examine
from rmqkit.cluster.status import ClusterStatus, fetch_status
from rmqkit.errors import EngineError, ImageError, RequestTimeoutError, RmqkitError, UsageError, plural
from rmqkit.ops.changes import Action, Change, DesiredProcess, compare
from rmqkit.ops.deployment import Deployment, DeploymentPlan, Environment
from rmqkit.ops.engine import COPY_IMAGE_TIMEOUT_S, LOCAL_ENGINE, Container, Engine, EngineFacts, Image, copy_image
from rmqkit.ops.host_files import COMPOSE_NAME, ENV_NAME, deployment_files, write_folder
from rmqkit.replication import detect_replication
from rmqkit.replication.dledger import RaftClient
from rmqkit.resources import temp_prefix
from rmqkit.signals import sigterm_as_exception
from rmqkit.spec.broker_conf import DATA_DIR
from rmqkit.spec.compose import volume_name
from rmqkit.spec.spec import ClusterSpec
from rmqkit.transport.connect import NO_SECURITY, ClientSecurity
from rmqkit.transport.pool import ChannelPool, Requester

logger = logging.getLogger(__name__)


T = TypeVar("T")

CONFIG_TIMEOUT_S: Final = 60.0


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


def _in_parallel(function: Callable[[Engine], T], engines: Iterable[Engine]) -> list[T]:
    """Call ``function`` for all engines in parallel and return the results in order. Raises the first error.

    Ctrl-C kills their docker commands, because an engine that does not answer could delay it by minutes.
    """
    interrupted = threading.Event()
    with ThreadPoolExecutor(16, "rmqkit-hosts", initializer=INTERRUPTED.set, initargs=(interrupted,)) as workers:
        try:
            calls = [workers.submit(function, engine) for engine in engines]
            wait(calls)
        finally:
            interrupted.set()
    return [call.result() for call in calls]


@dataclass(frozen=True, slots=True)
class HostState:
    """One host as its engine describes it; ``error`` is set if the engine did not answer.

    ``foreign`` are containers of a Compose project with the same name that are not rmqkit's.
    """

    engine: Engine
    facts: EngineFacts | None = None
    containers: tuple[Container, ...] = ()
    error: RmqkitError | None = None
    foreign: tuple[Container, ...] = ()

    @classmethod
    def fetch(cls, engine: Engine, project: str) -> HostState:
        """Ask an engine for the containers of a Compose project."""
        try:
            facts, found = engine.facts(), engine.containers(project)
        except RmqkitError as error:
            return cls(engine, error=error)
        return cls(engine, facts, tuple(c for c in found if c.is_own), foreign=tuple(c for c in found if not c.is_own))


class RemoteBackend(Backend):
    """Acts on the containers of one Compose project on several hosts. ``engines`` maps container ids to engines."""

    name: ClassVar[str] = "remote"
    restarts_processes: ClassVar[bool] = True

    def __init__(self, containers: Sequence[ProjectContainer], engines: Mapping[str, Engine]) -> None:
        super().__init__()
        self.containers = tuple(containers)
        self.engines = dict(engines)

    def unsupported_reason(self, feature: Feature, cluster_name: str = "") -> str:  # noqa: ARG002
        return "this cluster is a deployment: rmqkit can only kill, stop, freeze and start its containers"

    def project_containers(self, project: str) -> list[ProjectContainer]:  # noqa: ARG002 - all are of one project
        return list(self.containers)

    def state(self, process_id: str) -> ProcessState:
        return ProcessState.inspected(json.loads(self._run("inspect", "--type", "container", process_id))[0])

    def kill(self, process_id: str, *, signal: str = "SIGKILL") -> None:
        self._run("kill", "--signal", signal, process_id)

    def start(self, process_id: str) -> None:
        self._run("start", process_id)

    def pause(self, process_id: str) -> None:
        self._run("pause", process_id)

    def unpause(self, process_id: str) -> None:
        self._run("unpause", process_id)

    def logs(self, process_id: str, *, tail: int | None = 40) -> list[str]:
        engine = self.engines[process_id]
        result = engine.try_run("logs", "--tail", "all" if tail is None else str(tail), process_id)
        if result.returncode != 0:
            raise EngineError(
                f"{engine}: could not read the log of {process_id[:12]}",
                details=last_lines(result.stderr),
                hint="the lines above come from that host's Docker engine",
            )
        return (result.stdout + result.stderr).splitlines()

    def _run(self, *arguments: str) -> str:
        """Run a docker command on the host of the container, which is the last argument."""
        process_id = arguments[-1]
        return self.engines[process_id].run(*arguments, doing=f"{arguments[0]} {process_id[:12]}")


def attach_deployment(
    plan: DeploymentPlan,
    *,
    engines: Mapping[str, str] | None = None,
    read_only_reason: str = "",
    timeout_s: float = 90.0,
    security: ClientSecurity = NO_SECURITY,
) -> AbstractContextManager[Cluster]:
    """Attach to the deployment of a specification.

    In staging, its processes can be killed, stopped, paused and started, as far as the engines of their hosts can be
    reached. ``engines`` overrides engines of the specification. With a ``read_only_reason``, no engine is asked, and
    the deployment cannot be changed.

    Raises ClusterError if no NameServer answers, NotFoundError if none of its brokers runs on its hosts, and UsageError
    if ``engines`` names an unknown host.
    """
    deployment = plan.deployment
    if not read_only_reason and deployment.environment is not Environment.STAGING:
        read_only_reason = (
            f"{deployment.name} is a {deployment.environment} deployment, and therefore read-only; faults need "
            "`environment: staging` in its specification"
        )
    commands = [] if read_only_reason else engines_of(deployment, engines).values()
    states = _in_parallel(lambda engine: HostState.fetch(engine, deployment.name), commands)
    backend = None
    if any(state.error is None for state in states):
        addresses = {host.name: host.address for host in deployment.hosts}
        backend = RemoteBackend(
            [
                ProjectContainer(c.id, c.labels, c.environment, addresses[c.host])
                for c in HostInventory(tuple(states)).present
            ],
            {container.id: state.engine for state in states for container in state.containers},
        )
    return Cluster.attach(
        [server.address for server in plan.spec.nameservers],
        backend=backend,
        project=deployment.name if backend is not None else "",
        timeout_s=timeout_s,
        security=security,
        read_only_reason=read_only_reason or "; ".join(state.error.what for state in states if state.error is not None),
    )


@dataclass(frozen=True)  # no slots: cached_property needs a __dict__
class Site:
    """The hosts of a deployment: their Docker engines, and the ``folder`` with their rendered files."""

    plan: DeploymentPlan
    folder: Path
    engines: Mapping[str, Engine]
    security: ClientSecurity = NO_SECURITY

    @property
    def project(self) -> str:
        """The name of the Compose project, the same on every host."""
        return self.plan.deployment.name

    @cached_property
    def desired(self) -> tuple[DesiredProcess, ...]:
        """Every process of the deployment, host by host. Cached, because ``docker compose config`` is slow."""
        per_host = self.map_engines(lambda engine: read_desired_processes(self.folder / engine.host, engine.host))
        return tuple(process for processes in per_host for process in processes)

    def map_engines(self, function: Callable[[Engine], T]) -> list[T]:
        """Call ``function`` for all engines in parallel and return the results in the order of hosts."""
        return _in_parallel(function, self.engines.values())

    def up(self, host: str, services: Sequence[str]) -> None:
        """Start ``services`` on a host as its folder defines them, and the NameServers on which they depend.

        Other services stay as they are. Raises ComposeError.

        ``--no-deps`` is not used: with it, Compose leaves the dependencies out of a service's hash, and a later plain
        ``docker compose up`` in that folder would restart every broker.
        """
        self._compose(host, "up", "--detach", "--no-build", *services, doing=f"start {', '.join(services)}")

    def down(self, host: str, *, volumes: bool) -> None:
        """Stop and remove every container of the project on a host, and its named volumes if ``volumes`` is set."""
        options = ["--remove-orphans", *(["--volumes"] if volumes else [])]
        self._compose(host, "down", *options, doing="take the project down")

    def _compose(self, host: str, *arguments: str, doing: str) -> None:
        engine, quiet = self.engines[host], ("compose", "--ansi", "never", "--progress", "plain")
        result = engine.try_run(*quiet, *_file_options(self.folder / host), *arguments)
        if result.returncode != 0:
            raise compose_error(engine, f"could not {doing}", result.stderr)


@contextmanager
def open_site(
    plan: DeploymentPlan,
    *,
    engines: Sequence[str] | None,
    security: ClientSecurity,
    folder: Path | None = None,
    force: bool = False,
) -> Iterator[Site]:
    """Render a deployment into ``folder``, or into a temporary one. ``engines`` are ``HOST=ENGINE`` options.

    Raises UsageError if ``engines`` names an unknown host, or if :func:`write_folder` refuses the folder.
    """
    with sigterm_as_exception(), tempfile.TemporaryDirectory(prefix=temp_prefix()) as temporary:
        site = Site(plan, folder or Path(temporary), engines_of(plan.deployment, parse_engines(engines)), security)
        write_folder(site.folder, deployment_files(plan), force=force)
        yield site


def read_desired_processes(folder: Path, host: str) -> tuple[DesiredProcess, ...]:
    """Return the processes that the rendered folder of ``host`` defines. Asks no engine. Raises ComposeError."""
    docker = Engine(host)
    arguments = ("compose", *_file_options(folder), "config")
    hashes = dict(line.split() for line in _stdout_of(docker, *arguments, "--hash", "*").splitlines() if line.strip())
    config: Mapping[str, Any] = json.loads(_stdout_of(docker, *arguments, "--format", "json"))
    return tuple(
        DesiredProcess(
            host=host,
            service=name,
            hash=hashes[name],
            image=service["image"],
            # `docker compose config` writes each dollar sign as $$.
            environment={key: str(value).replace("$$", "$") for key, value in service["environment"].items()},
            labels=service["labels"],
            user=service["user"],
            store=_store_of(service, config.get("volumes") or {}),
        )
        for name, service in sorted(config["services"].items())
        if service["deploy"]["replicas"] == 1
    )


def _store_of(service: Mapping[str, Any], volumes: Mapping[str, Any]) -> str:
    source = str(next(volume["source"] for volume in service["volumes"] if volume["target"] == DATA_DIR))
    # The engine reports normalized paths.
    return str(volumes[source]["name"]) if source in volumes else normpath(source)


def _file_options(folder: Path) -> tuple[str, ...]:
    """Return Compose options that name all files, so that the working directory and the environment do not matter."""
    return (
        *("--project-directory", str(folder), "--file", str(folder / COMPOSE_NAME)),
        *("--env-file", str(folder / ENV_NAME)),
    )


def _stdout_of(docker: Engine, *arguments: str) -> str:
    result = docker.try_run(*arguments, timeout_s=CONFIG_TIMEOUT_S, environment=docker_environment())
    if result.returncode != 0:
        raise compose_error(docker, "Compose rejects the rendered folder", result.stderr)
    return result.stdout


@dataclass(frozen=True, slots=True)
class HostInventory:
    """The state of all hosts, in the order of the specification, and the processes that should run."""

    hosts: tuple[HostState, ...]
    desired: tuple[DesiredProcess, ...] = ()

    @property
    def present(self) -> tuple[Container, ...]:
        """Every container of the deployment."""
        return tuple(container for state in self.hosts for container in state.containers)

    @property
    def error(self) -> RmqkitError | None:
        """One error for all engines that do not answer; None if all answer."""
        failed = [(state.engine.host, state.error) for state in self.hosts if state.error is not None]
        if len(failed) < 2:
            return failed[0][1] if failed else None
        details = [
            line for _, error in failed for line in (error.what, *(f"  {detail}" for detail in error.details[-2:]))
        ]
        return EngineError(
            f"the Docker engines of {', '.join(host for host, _ in failed)} cannot be reached",
            details=details,
            hint=failed[0][1].hint,
        )

    def require_all(self) -> HostInventory:
        """Return this inventory if every engine answered, else raise EngineError for those that did not."""
        if (error := self.error) is not None:
            raise error
        return self

    def refuse_foreign(self, project: str) -> None:
        """Raise UsageError if the project has containers that are not rmqkit's: Compose would remove them."""
        found = [f"{c.host}: {c.service} ({c.id[:12]}, {c.status})" for state in self.hosts for c in state.foreign]
        if found:
            raise UsageError(
                f"the Compose project {project} has containers that rmqkit did not create; nothing was changed",
                details=found,
                hint="give the deployment another `name`, or move those containers to another Compose project",
            )


def fetch_inventory(site: Site) -> HostInventory:
    """Ask all engines in parallel. If one does not answer, its error is part of the result."""
    return HostInventory(tuple(site.map_engines(lambda engine: HostState.fetch(engine, site.project))), site.desired)


def peer_set_of(present: Sequence[Container]) -> PeerSet:
    """Return the brokers as their containers were configured, which may differ from the specification."""
    brokers = sorted((container for container in present if container.is_broker), key=lambda container: container.key)
    return from_configs((container.config, container.service) for container in brokers)


def leadership_addresses(present: Sequence[Container]) -> dict[tuple[str, str], str]:
    """Map (group, peer id) to the leadership address in the configuration of the existing brokers.

    In Controller mode, a broker's configuration names no other peer, and the address is that of the controllers.
    """
    addresses: dict[tuple[str, str], str] = {}
    for container in present:
        if container.is_broker and (match := detect_replication(container.config)):
            addresses |= {(container.group, peer): address for peer, address in match[1].peers.items()}
    return addresses


def find_orphaned_brokers(pool: Requester, spec: ClusterSpec, changes: Sequence[Change]) -> list[str]:
    """Find brokers that would be created although they still run on a host that was removed from the specification.

    Their old addresses are known from the other brokers of the group. Two brokers with the same id would both vote,
    each with a store of its own.
    """
    before = leadership_addresses([change.before for change in changes if change.before])
    created = {change.key for change in changes if change.action is Action.CREATE}
    reasons = []
    for group, peer in spec.all_peers():
        address = before.get((group.name, peer.id))
        if address is None or address == peer.replication_address or (group.name, peer.id) not in created:
            continue
        try:
            RaftClient(pool, address, group=group.name, peer_id=peer.id).metadata()
        except RequestTimeoutError:
            pass  # something listens there: the broker may be frozen, or its host busy
        except RmqkitError:  # it is gone, or another process has that port
            continue
        service = spec.service_of(group, peer)
        reasons.append(
            f"{service} still runs at {address}, on a host that is no longer in the specification: take it down there"
        )
    return reasons


def common_nameservers(present: Sequence[Container]) -> list[str]:
    """Return the NameServers that all of these brokers know.

    After an interrupted deploy, some brokers know more than others.
    """
    lists = [container.config.get("namesrvAddr", "").split(";") for container in present if container.is_broker]
    if not lists:
        return []
    return [address for address in lists[0] if address and all(address in addresses for addresses in lists)]


@dataclass(frozen=True, slots=True)
class ProcessRow:
    """One process, its container, and what a deploy would do. ``error`` is set if its engine did not answer."""

    host: str
    service: str
    container: Container | None = None
    change: Change | None = None
    error: str = ""

    @property
    def healthy(self) -> bool:
        """Whether the process runs as the specification defines it."""
        up = self.container is not None and self.container.up
        return up and self.change is not None and self.change.action is Action.KEEP

    @property
    def state(self) -> str:
        """The state for output, such as ``running, healthy``."""
        if self.error:
            return self.error
        if self.container is None:
            return "not there"
        if self.container.status != "running":
            return f"{self.container.status}, exit code {self.container.exit_code}"
        return f"running, {self.container.health}" if self.container.health else "running"


@dataclass(frozen=True, slots=True)
class Overview:
    """The processes on all hosts, and the status of the cluster."""

    rows: tuple[ProcessRow, ...]
    status: ClusterStatus

    @property
    def healthy(self) -> bool:
        """Whether every process runs as the specification defines it and all views of the cluster agree."""
        return self.status.healthy and all(row.healthy for row in self.rows)

    def as_dict(self) -> dict[str, Any]:
        """Return plain values for ``--json``."""
        return {
            **self.status.as_dict(),
            "healthy": self.healthy,
            "processes": [
                {
                    "host": row.host,
                    "service": row.service,
                    "state": row.state,
                    "healthy": row.healthy,
                    "started_at": row.container.started_at if row.container else None,
                    "image_id": row.container.image_id if row.container else None,
                    "pending_action": row.change.action.value if row.change else None,
                    "reasons": list(row.change.reasons) if row.change else [],
                }
                for row in self.rows
            ],
        }


def fetch_overview(site: Site, *, status: ClusterStatus | None = None) -> Overview:
    """Ask every engine, peer and NameServer. Changes nothing; errors are part of the result."""
    inventory = fetch_inventory(site)
    if status is None:
        with ChannelPool(security=site.security) as pool:
            spec = site.plan.spec
            peer_set, nameservers = from_spec(spec), [server.address for server in spec.nameservers]
            status = fetch_and_examine(pool, lambda: fetch_status(pool, peer_set, nameservers))
    errors = {state.engine.host: state.error.what for state in inventory.hosts if state.error is not None}
    containers = {(container.host, container.service): container for container in inventory.present}
    unreachable = [process for process in inventory.desired if process.host in errors]
    rows = [ProcessRow(process.host, process.service, error=errors[process.host]) for process in unreachable]
    # Images are not compared: the table shows whether all processes run the same one.
    changes = compare((process for process in inventory.desired if process.host not in errors), inventory.present, {})
    rows += [ProcessRow(c.host, c.service, containers.get((c.host, c.service)), c) for c in changes]
    order = list(site.engines)
    return Overview(tuple(sorted(rows, key=lambda row: order.index(row.host))), status)


def take_down(site: Site, *, volumes: bool) -> list[str]:
    """Stop and remove the deployment's containers on every host, and return the hosts that had any.

    Stores are kept. ``volumes`` removes named volumes too, but never directories. If one host cannot be reached, the
    others are still taken down. Raises UsageError for ``volumes`` in production, or for containers or volumes that
    are not rmqkit's. At the end, raises the first error of a host.
    """
    if volumes and site.plan.deployment.environment is not Environment.STAGING:
        raise UsageError(
            f"{site.project} is a production deployment: its volumes are not removed",
            hint="stop it without --volumes; to delete the volumes, run `docker volume rm` on each host",
        )
    inventory = fetch_inventory(site)
    inventory.refuse_foreign(site.project)
    if volumes:
        _refuse_foreign_volumes(site, [state.engine for state in inventory.hosts if state.error is None])
    errors = [inventory.error] if inventory.error is not None else []
    containers = {state.engine.host: state.containers for state in inventory.hosts if state.error is None}

    def stop_host(engine: Engine) -> None:
        host = engine.host
        if host not in containers:
            return
        if not containers[host] and not volumes:
            logger.info("%s: no containers of %s", host, site.project)
            return
        try:
            site.down(host, volumes=volumes)
        except RmqkitError as error:
            errors.append(error)
            return
        stores = "volumes removed" if volumes else "stores kept"
        logger.info("%s: %s removed, %s", host, plural(len(containers[host]), "container"), stores)

    site.map_engines(stop_host)  # in parallel, because a broker takes 5 s to stop
    for further in errors[1:]:
        errors[0].add_note(str(further))
    if errors:
        raise errors[0]
    return [host for host in containers if containers[host] or volumes]


def _refuse_foreign_volumes(site: Site, engines: Sequence[Engine]) -> None:
    """Raise UsageError if a volume of the Compose file exists without rmqkit's labels. Compose removes it by name."""
    names = {f"{site.project}_{volume_name(service)}" for service in site.plan.host_of}

    def foreign(engine: Engine) -> list[str]:
        others = engine.volumes(site.project) - engine.volumes(site.project, only_own=True)
        return [f"{engine.host}: {name}" for name in sorted(names & others)]

    if found := [line for lines in _in_parallel(foreign, engines) for line in lines]:
        raise UsageError(
            f"{site.project} uses volumes that rmqkit did not create; nothing was changed",
            details=found,
            hint="stop it without --volumes; to delete these volumes, run `docker volume rm` on their hosts",
        )


@dataclass(frozen=True, slots=True)
class ImageTransfer:
    """An image, the engine to copy it from, and the engines that need it.

    ``image_ids`` maps each host to the id of the image that its containers should run.
    """

    image: str
    original: Image
    source: Engine
    targets: tuple[Engine, ...]
    image_ids: Mapping[str, str] = field(default_factory=dict)


def plan_image_transfer(image: str, engines: Sequence[Engine]) -> ImageTransfer:
    """Find out which hosts need the image. The image of this machine is used, or else the one on the hosts.

    Raises ImageError if there is none, or if this machine has none and the hosts have different ones.
    """
    source, missing = LOCAL_ENGINE, f"there is none on {LOCAL_ENGINE}"
    try:
        original = LOCAL_ENGINE.image(image)
    except RmqkitError as error:
        original, missing = None, f"{LOCAL_ENGINE} could not be asked: {error.what}"
    images = {engine: engine.image(image) for engine in engines}
    if original is None:
        copies = {engine: copy for engine, copy in images.items() if copy is not None}
        if not copies:
            version = image.rpartition(":")[2]
            raise ImageError(
                f"image {image} was not found: {missing}, and none on {', '.join(engine.host for engine in engines)}",
                hint=f"build it here (rmqkit build {version}), or let the hosts pull it from a registry (--pull)",
            )
        if len({copy.content for copy in copies.values()}) > 1:
            raise ImageError(
                f"hosts have different images called {image}, and {missing}",
                details=[f"{engine.host}: {copy.id}" for engine, copy in copies.items()],
                hint="all hosts need the same image: build or load it on this machine, from which it is copied",
            )
        source, original = next(iter(copies.items()))
    same = {engine: copy for engine, copy in images.items() if copy is not None and copy.content == original.content}
    ids = {engine.host: same.get(engine, original).id for engine in engines}
    return ImageTransfer(image, original, source, tuple(engine for engine in engines if engine not in same), ids)


def transfer_image(transfer: ImageTransfer) -> None:
    """Copy the image to every target, one after the other. Raises ImageError that names the host that failed."""
    image, source = transfer.image, transfer.source
    for target in transfer.targets:
        began = time.monotonic()
        copy_image(image, source, target)
        arrived = target.image(image)
        if arrived is None or arrived.content != transfer.original.content:
            raise ImageError(
                f"{target}: image {image} differs from the one that was sent",
                details=[f"sent: {transfer.original}", f"there: {arrived}"],
                hint="does another process use that image name there? Deploy again, or use a registry (--pull)",
            )
        logger.info("%s: image %s copied from %s in %.1f s", target.host, image, source.host, time.monotonic() - began)


def pull_image(image: str, engines: Sequence[Engine]) -> dict[str, str]:
    """Pull the image on every host. Return host -> image id.

    Raises ImageError that names the host that failed, or all ids if the hosts got different images.
    """
    images: dict[str, Image] = {}
    for engine in engines:
        result = engine.try_run("pull", "--quiet", image, timeout_s=COPY_IMAGE_TIMEOUT_S)
        pulled = engine.image(image) if result.returncode == 0 else None
        if pulled is None:
            raise ImageError(
                f"{engine}: could not pull image {image}",
                details=last_lines(result.stderr),
                hint="does that host reach the registry, and is it logged in there? Without --pull the image is "
                "copied from this machine",
            )
        images[engine.host] = pulled
        logger.info("%s: image %s pulled", engine.host, image)
    ids = {host: pulled.id for host, pulled in images.items()}
    if len({pulled.content for pulled in images.values()}) > 1:
        raise ImageError(
            f"hosts have different images called {image}",
            details=[f"{host}: {pulled}" for host, pulled in ids.items()],
            hint="a tag was moved in the registry while hosts pulled it: deploy again, or name the image by its digest",
        )
    return ids
