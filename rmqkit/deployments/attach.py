"""Attach to any running cluster. The containers of a deployment are controlled through the engines of its hosts."""

import json
import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import ClassVar

from rmqkit.client.access import access_of
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity
from rmqkit.cluster.backends.backend import ComposeProjects, ProcessState, ProjectContainer
from rmqkit.cluster.backends.choice import docker_backend
from rmqkit.cluster.backends.docker_command import last_lines
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.options import NamespaceOptions
from rmqkit.cluster.sidecar import revert_orphaned
from rmqkit.cluster.spec.layout import LABEL_SERVICE
from rmqkit.cluster.start import attach_cluster
from rmqkit.deployments.deployment import Deployment, DeploymentPlan, Environment
from rmqkit.deployments.engine import (
    Engine,
    HostState,
    engines_of,
    fetch_hosts,
)
from rmqkit.errors import EngineError
from rmqkit.settings import Settings

logger = logging.getLogger(__name__)


@contextmanager
def attach(
    settings: Settings,
    kubernetes: NamespaceOptions,
    *,
    deployment: DeploymentPlan | None = None,
    engines: Mapping[str, str] | None = None,
    name: str | None = None,
    project: str | None = None,
    allow_faults: bool = False,
    read_only_reason: str = "",
    for_logs: bool = False,
    find_peers: bool = True,
    revert_faults: bool = False,
) -> Iterator[Cluster]:
    """Attach to a namespace, a deployment, the rmqkit cluster ``name``, or else to the NameServers of the settings.

    A cluster that rmqkit started always accepts faults. ``revert_faults`` first reverts those that a killed run left
    in it, which distort results. Other clusters need ``allow_faults``, and NameServers also need their Compose
    ``project``. ``read_only_reason`` tells the user which of these is missing. Without ``find_peers``, a namespace or
    NameServers are not searched for brokers, so they may be broken.
    """
    with ExitStack() as stack:
        if kubernetes.namespace:
            context = kubernetes.attach(
                allow_faults=allow_faults, for_logs=for_logs, find_peers=find_peers, settings=settings
            )
        elif deployment is not None:
            context = attach_deployment(
                deployment,
                engines=engines,
                read_only_reason="" if allow_faults else read_only_reason or "faults are not allowed",
                timeout_s=settings.timeout_s,
                security=access_of(settings),
            )
        elif name is not None:
            context = attach_cluster(name, settings=settings)
        else:
            project = project if allow_faults else None
            context = Cluster.attach(
                settings.namesrv or "",
                backend=stack.enter_context(docker_backend()) if project else None,
                project=project or "",
                read_only_reason="" if project else read_only_reason,
                find_peers=find_peers,
                timeout_s=settings.timeout_s,
                security=access_of(settings),
            )
        cluster = stack.enter_context(context)
        if revert_faults and cluster.spec is not None:
            for fault in revert_orphaned(cluster):
                logger.warning("reverted a fault that a killed run had left: %s", fault)
        yield cluster


class RemoteBackend(ComposeProjects):
    """Acts on the containers of a deployment on several hosts. ``engines`` maps container ids to engines."""

    name: ClassVar[str] = "remote"
    runs: ClassVar[str] = "on the hosts of a deployment"
    restarts_processes: ClassVar[bool] = True

    def __init__(self, containers: Sequence[ProjectContainer], engines: Mapping[str, Engine]) -> None:
        super().__init__()
        self.containers = tuple(containers)
        self.engines = dict(engines)

    def project_containers(self, project: str) -> list[ProjectContainer]:  # noqa: ARG002 - all are of one deployment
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
    backend = None
    if not read_only_reason:
        hosts = fetch_hosts(engines_of(deployment, engines).values(), deployment)
        errors = [host.error.what for host in hosts if host.error is not None]
        read_only_reason = "; ".join(errors)
        if len(errors) < len(hosts):
            backend = _backend_for(deployment, hosts)
    return Cluster.attach(
        [server.address for server in plan.spec.nameservers],
        backend=backend,
        project=deployment.name if backend is not None else "",
        timeout_s=timeout_s,
        security=security,
        read_only_reason=read_only_reason,
    )


def _backend_for(deployment: Deployment, hosts: Sequence[HostState]) -> RemoteBackend:
    addresses = {host.name: host.address for host in deployment.hosts}
    containers = []
    engines = {}
    for host in hosts:
        address = addresses[host.engine.host]
        for container in host.containers:
            labels = {**container.labels, LABEL_SERVICE: container.service}  # unique among all groups
            containers.append(ProjectContainer(container.id, labels, container.settings.environment, address))
            engines[container.id] = host.engine
    return RemoteBackend(containers, engines)
