"""The interface of backends, which run clusters: Docker, plain processes, Kubernetes, and the hosts of a deployment."""
# ruff: noqa: ARG002 - the defaults of the interface ignore their arguments

from __future__ import annotations

import abc
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from enum import StrEnum
from typing import IO, Any, ClassVar, Final

from rmqkit.cluster.build import BuildInfo, BuildRequest
from rmqkit.cluster.ownership import OwnedCluster
from rmqkit.errors import NotSupportedError
from rmqkit.resources import Closing
from rmqkit.spec.spec import ClusterSpec

AUTO: Final = "auto"
DOCKER: Final = "docker"
PROCESS: Final = "process"
PROXY_PURPOSE: Final = "run the proxy of an interceptor"


class Feature(StrEnum):
    """Optional features of backends; see :meth:`Backend.unsupported_reason`."""

    CONTAINERS = "containers"
    """Each process runs in a container of an image, with its own clock, control group and limited store."""
    SIDECARS = "sidecars"
    """Sidecars can join the cluster's own network, in which each broker runs as its own user."""
    DISKS = "disks"
    """Each broker can have a disk of its own: a limited store."""


@dataclass(frozen=True, slots=True)
class ProcessState:
    """The state of one process of a cluster, in Docker's terms."""

    running: bool
    paused: bool
    exit_code: int
    oom_killed: bool
    started_at: str
    labels: Mapping[str, str]
    finished_at: str = ""

    @classmethod
    def inspected(cls, attributes: Mapping[str, Any]) -> ProcessState:
        """Create a state from the output of ``docker inspect`` for a container."""
        state = attributes["State"]
        return cls(
            running=bool(state["Running"]),
            paused=bool(state["Paused"]),
            exit_code=int(state["ExitCode"]),
            oom_killed=bool(state["OOMKilled"]),
            started_at=str(state["StartedAt"]),
            labels=attributes["Config"]["Labels"] or {},
            finished_at=str(state.get("FinishedAt", "")),
        )


@dataclass(frozen=True, slots=True)
class RunningCluster:
    """A running cluster that rmqkit started.

    ``started_from`` is ``user@host:/folder``. A ``kept`` cluster stays until it is taken down; others end with the
    process that owns them. ``read_build`` returns what the cluster was built from, or "" if that is unknown.
    """

    name: str
    version: str
    spec_json: str
    started_from: str
    kept: bool
    read_build: Callable[[], str]

    def __str__(self) -> str:
        return f"{self.name}  {self.version}  {self.started_from}".rstrip()


@dataclass(frozen=True, slots=True)
class ProjectContainer:
    """A container of a Compose project that rmqkit did not start. ``host`` is its host's address, if known."""

    id: str
    labels: Mapping[str, str]
    environment: Mapping[str, str]
    host: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SidecarSpec:
    """A sidecar's task and permissions. ``volumes`` maps names or paths to mount points."""

    purpose: str
    user: str = "0:0"
    capabilities: tuple[str, ...] = ()
    volumes: Mapping[str, str] = field(default_factory=dict)


class Backend(Closing):
    """Runs clusters and acts on their processes by id: a container's id, or ``CLUSTER/SERVICE`` for plain processes.

    Every method raises EngineError if the backend reports an error or does not answer, and NotSupportedError if this
    kind of backend does not support it.
    """

    name: ClassVar[str]
    """``docker``, ``process``, ``kubernetes`` or ``remote``."""
    artifact: ClassVar[str] = "image"
    """The kind of artifact that a build produces and a cluster runs from."""
    test_id_suffix: ClassVar[str] = ""
    """The suffix of the version in the ids of tests that use this backend."""
    restarts_processes: ClassVar[bool] = False
    """Whether a process that exits is restarted automatically."""

    def __init__(self) -> None:
        self.verified: set[tuple[str, str]] = set()
        """The (image, capability) pairs that sidecars have been verified to support on this backend."""
        self.restart_delay_s = 0.0
        """How long it may take until a process runs after :meth:`start`."""

    def close(self) -> None:
        """Close the connection, if there is one. Processes keep running."""

    def unsupported_reason(self, feature: Feature, cluster_name: str = "") -> str:
        """Return why clusters here, or the cluster ``cluster_name``, do not support ``feature``; "" if they do."""
        return ""

    def supports(self, feature: Feature) -> bool:
        return not self.unsupported_reason(feature)

    # ---- one process ------------------------------------------------------------------------------------

    def obstacle(self, action: str, process_id: str) -> str:
        """Return why ``kill``, ``stop``, ``pause``, ``transfer``, ``delete`` or ``drain`` is impossible; else ""."""
        return "it needs a cluster on Kubernetes (--namespace)" if action in ("delete", "drain") else ""

    def host_of(self, process_id: str) -> str:
        """Return the machine that runs a process; "" if its address tells that."""
        return ""

    @abc.abstractmethod
    def state(self, process_id: str) -> ProcessState:
        """Return the current state of a process."""

    @abc.abstractmethod
    def kill(self, process_id: str, *, signal: str = "SIGKILL") -> None:
        """Send a signal. After SIGKILL this returns when the process has exited."""

    @abc.abstractmethod
    def start(self, process_id: str) -> None:
        """Start a process that has exited. It keeps its store and addresses."""

    @abc.abstractmethod
    def pause(self, process_id: str) -> None:
        """Freeze a process. Its sockets stay open."""

    @abc.abstractmethod
    def unpause(self, process_id: str) -> None:
        """Resume a frozen process."""

    @abc.abstractmethod
    def logs(self, process_id: str, *, tail: int | None = 40) -> list[str]:
        """Return the last ``tail`` lines that a process printed, or all of them (None)."""

    def set_version(self, process_id: str, version: str) -> str:
        """Make a broker or NameServer that has exited run another version when it starts again. Returns its new id.

        It keeps its store, addresses and configuration. The version must be built already.
        """
        raise self._unsupported("changing the version of a process")

    def log_files(self, process_id: str) -> Iterator[tuple[str, IO[bytes]]]:
        """Yield the name and content of each log file of a process. Read each one before asking for the next."""
        return iter(())

    # ---- clusters ---------------------------------------------------------------------------------------

    def assign_addresses(self, spec: ClusterSpec) -> ClusterSpec:
        """Return ``spec`` with the address and ports at which a new cluster can be reached."""
        return spec

    def launch(
        self, spec: ClusterSpec, *, cluster_name: str, keep: bool = False
    ) -> AbstractContextManager[Mapping[str, str]]:
        """Start the processes of ``spec`` and return the id of each service. They are removed at the end of the block.

        The proxy is not started yet, because it exits if no master is registered.
        ``keep`` leaves them running, but only if the block ends without an error.
        """
        raise self._unsupported("starting a cluster")

    def find(self, cluster_name: str) -> tuple[ClusterSpec, Mapping[str, str]]:
        """Return the specification of a running cluster of rmqkit, and the id of each service. Raises NotFoundError."""
        raise self._unsupported("finding a cluster")

    def owned_clusters(self) -> list[OwnedCluster]:
        """Return rmqkit's clusters here, of all owners."""
        return []

    def remove_cluster(self, cluster_name: str) -> None:
        """Remove a cluster of rmqkit and everything that belongs to it."""
        raise self._unsupported("removing a cluster")

    def remove_stale(self, *, kept: bool = False) -> list[str]:
        """Remove clusters whose owner is dead, and with ``kept`` also exited kept clusters; return their names."""
        return []

    def project_containers(self, project: str) -> list[ProjectContainer]:
        """Return the containers of a Compose project, running or not."""
        raise self._unsupported(f"looking for Compose project {project}")

    def check_listeners(self, cluster_name: str) -> None:
        """Raise MachineError if a cluster that has started listens on an address that nobody asked for."""

    def open_addresses(self, cluster_name: str) -> set[str]:
        """Return the addresses, other than loopback, on which a cluster's ports are open."""
        return set()

    # ---- versions ---------------------------------------------------------------------------------------

    def describe(self, version: str) -> str:
        """Return what a cluster of ``version`` runs from, for messages."""
        return f"RocketMQ {version}"

    def is_built(self, version: str) -> bool:
        """Return whether a cluster of ``version`` can be started without a build."""
        raise self._unsupported("building a version")

    def build(self, request: BuildRequest, *, only_if_missing: bool = False) -> BuildInfo:
        """Build RocketMQ from source.

        Waits if another process is building the same version. ``only_if_missing`` then uses that build.
        """
        raise self._unsupported("building a version")

    def build_info(self, version: str, *, image: str | None = None, cluster_name: str = "") -> BuildInfo:
        """Return what the cluster ``cluster_name`` was built from, or a new cluster of ``version`` would be."""
        raise self._unsupported("reading what a version was built from")

    def missing_tool(self, tool: str, info: BuildInfo | None) -> tuple[str, str]:
        """Return why sidecars have no command ``tool``, and how to get it; two empty strings if they have it."""
        return "", ""

    # ---- sidecars ---------------------------------------------------------------------------------------

    def start_sidecar(self, task: SidecarSpec, script: str, *, beside: str, network: str) -> str:
        """Run ``script`` with the permissions of ``task`` next to the process ``beside``; return its id at once.

        The sidecar is removed with the cluster. Backends with containers run it from the same image. ``network`` is its
        ``network_mode``, "none" for no network. Call this with signals deferred: an interruption before the id is known
        would leave the sidecar behind.
        """
        raise self._unsupported("starting a sidecar")

    def start_proxy(self, cluster_name: str, config: Mapping[str, str], *, address: str) -> str:
        """Start RocketMQ's proxy as a sidecar in this machine's network, and return its id at once.

        ``config`` is its rmq-proxy.json. It listens only on ``address``. Call this with signals deferred.
        """
        raise self._unsupported("starting a proxy")

    def remove_sidecar(self, process_id: str) -> None:
        """Remove a sidecar, running or not. Does nothing if it does not exist."""
        raise self._unsupported("removing a sidecar")

    def orphaned_sidecars(self, cluster_name: str) -> dict[str, str]:
        """Return the purpose of each sidecar of a cluster whose creator was killed."""
        return {}

    def network_is_up(self, cluster_name: str, network: str) -> bool:
        """Return whether a sidecar of the cluster can still join ``network``."""
        return True

    def stop_disks(self, process_ids: Sequence[str], *, flush_config: bool) -> None:
        """Freeze brokers, all within a few ms, and stop their disks. Unflushed data is lost.

        Kill the brokers afterwards. Their next start mounts the disks again. ``flush_config`` flushes the
        configuration files first. Needs limited stores.
        """
        raise self._unsupported(f"stopping the disks of {', '.join(process_ids)}")

    def store_volume(self, process_id: str) -> str:
        """Return what a sidecar mounts to access a broker's store: a volume's name or a folder of the host."""
        raise self._unsupported(f"the store of {process_id}")

    def run_beside(
        self, process_id: str, command: Sequence[str], *, output: IO[bytes] | None = None, writable: bool = False
    ) -> list[str] | None:
        """Run a command with a broker's volumes and user, and without a network. If it fails, return its last lines."""
        raise self._unsupported("running a command beside a broker")

    def pack_store(self, process_id: str, script: str, *, output: IO[bytes]) -> list[str] | None:
        """Run a ``script`` that packs a broker's store, the folder ``$1``. If it fails, return its last lines."""
        raise self._unsupported("copying a store")

    def _unsupported(self, what: str) -> NotSupportedError:
        reason = self.unsupported_reason(Feature.CONTAINERS) or f"not possible with the {self.name} backend"
        return NotSupportedError(f"{what}: {reason}", hint="use Docker (--backend docker, --rmq-backend docker)")
