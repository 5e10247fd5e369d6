"""The roles of backends, which run clusters. A backend inherits only from the roles that it can fill."""
# ruff: noqa: ARG002 - the defaults of the interface ignore their arguments

import abc
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import IO, Any, ClassVar, Final

from rmqkit.cluster.build import BuildInfo, BuildRequest
from rmqkit.cluster.ownership import OwnedCluster
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.resources import Closing

AUTO: Final = "auto"
DOCKER: Final = "docker"
PROCESS: Final = "process"
PROXY_PURPOSE: Final = "run the proxy of an interceptor"


@dataclass(frozen=True, slots=True, eq=False)
class Feature[Role: Backend]:
    """Something that not every cluster supports. ``features.py`` lists them."""

    role: type[Role]
    """The role that the cluster's backend must have."""
    needs: str = ""
    """The kind of cluster that has this role, and how to get one. Completes the sentence "it needs"."""
    own_clusters_only: bool = False
    tool: str = ""
    """A command that sidecars must have."""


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
    """Acts on the processes of clusters by id, such as the id of a container. Every backend has this role.

    The methods of all roles raise EngineError if the backend reports an error or does not answer.
    """

    name: ClassVar[str]
    """``docker``, ``process``, ``kubernetes`` or ``remote``."""
    runs: ClassVar[str]
    """Completes the sentence "this cluster runs"."""
    restarts_processes: ClassVar[bool] = False
    """Whether a process that exits is restarted automatically."""
    restart_delay_s: float = 0.0
    """How long it may take until a process runs after :meth:`start`."""

    def close(self) -> None:
        """Close the connection, if there is one. Processes keep running."""

    def unsupported_reason(self, feature: Feature[Backend], cluster_name: str = "", *process_ids: str) -> str:
        """Return why a feature is not available, and what to do; "" if it is. The reason follows "cannot … here:".

        The answer is for a new cluster, or for the running ``cluster_name`` and these of its processes. Override this
        method if having the feature's role is not enough.
        """
        if isinstance(self, feature.role):
            return ""
        return f"it needs {feature.needs}, but this cluster runs {self.runs}"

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

    def log_files(self, process_id: str) -> Iterator[tuple[str, IO[bytes]]]:
        """Yield the name and content of each log file of a process. Read each one before asking for the next."""
        return iter(())

    def host_of(self, process_id: str) -> str:
        """Return the machine that runs a process; "" if its address tells that."""
        return ""


class ComposeProjects(Backend):
    """Finds the containers of clusters that rmqkit did not start."""

    @abc.abstractmethod
    def project_containers(self, project: str) -> list[ProjectContainer]:
        """Return the containers of a Compose project, running or not."""


class Builder(Backend):
    """Builds versions of RocketMQ."""

    @abc.abstractmethod
    def describe(self, version: str) -> str:
        """Return what a cluster of ``version`` runs from, for messages."""

    @abc.abstractmethod
    def is_built(self, version: str) -> bool:
        """Return whether a cluster of ``version`` can be started without a build."""

    def is_outdated(self, version: str) -> bool:
        """Return whether ``version`` was built with the programs of another rmqkit."""
        return False

    @abc.abstractmethod
    def build(self, request: BuildRequest, *, only_if_missing: bool = False) -> BuildInfo:
        """Build RocketMQ from source.

        Waits if another process is building the same version. ``only_if_missing`` keeps the RocketMQ of any
        existing build, and only updates rmqkit's programs in it.
        """

    @abc.abstractmethod
    def build_info(self, version: str, *, image: str | None = None, cluster_name: str = "") -> BuildInfo:
        """Return what the cluster ``cluster_name`` was built from, or a new cluster of ``version`` would be."""


class Launcher(Builder):
    """Starts, finds and removes rmqkit's own clusters."""

    test_id_suffix: ClassVar[str] = ""
    """The suffix of the version in the ids of tests that use this backend."""

    def assign_addresses(self, spec: ClusterSpec) -> ClusterSpec:
        """Return ``spec`` with the address and ports at which a new cluster can be reached."""
        return spec

    @abc.abstractmethod
    def launch(
        self, spec: ClusterSpec, *, cluster_name: str, keep: bool = False
    ) -> AbstractContextManager[Mapping[str, str]]:
        """Start the processes of ``spec`` and return the id of each service. They are removed at the end of the block.

        The proxy is not started yet, because it exits if no master is registered.
        ``keep`` leaves them running, but only if the block ends without an error.
        """

    def check_listeners(self, cluster_name: str) -> None:
        """Raise MachineError if a cluster that has started listens on an address that nobody asked for."""

    @abc.abstractmethod
    def open_addresses(self, cluster_name: str) -> set[str]:
        """Return the addresses, other than loopback, on which a cluster's ports are open."""

    @abc.abstractmethod
    def find(self, cluster_name: str) -> tuple[ClusterSpec, Mapping[str, str]]:
        """Return the specification of a running cluster of rmqkit, and the id of each service. Raises NotFoundError."""

    @abc.abstractmethod
    def owned_clusters(self) -> list[OwnedCluster]:
        """Return rmqkit's clusters here, of all owners."""

    @abc.abstractmethod
    def remove_cluster(self, cluster_name: str) -> None:
        """Remove a cluster of rmqkit and everything that belongs to it."""

    @abc.abstractmethod
    def remove_stale(self, *, kept: bool = False) -> list[str]:
        """Remove clusters whose owner is dead, and with ``kept`` also exited kept clusters; return their names."""


class Sidecars(Backend):
    """Runs programs beside the brokers, with access to their network and disks."""

    def __init__(self) -> None:
        self.verified: set[tuple[str, str]] = set()
        """The (image, purpose) pairs for which a sidecar has been tried successfully."""

    @abc.abstractmethod
    def start_sidecar(self, task: SidecarSpec, script: str, *, beside: str, network: str) -> str:
        """Run ``script`` with the permissions of ``task`` next to the process ``beside``; return its id at once.

        The sidecar is removed with the cluster. Backends with containers run it from the same image. ``network`` is its
        ``network_mode``, "none" for no network. Call this with signals deferred: an interruption before the id is known
        would leave the sidecar behind.
        """

    @abc.abstractmethod
    def start_proxy(self, cluster_name: str, config: Mapping[str, str], *, address: str) -> str:
        """Start RocketMQ's proxy as a sidecar in this machine's network, and return its id at once.

        ``config`` is its rmq-proxy.json. It listens only on ``address``. Call this with signals deferred.
        """

    @abc.abstractmethod
    def remove_sidecar(self, process_id: str) -> None:
        """Remove a sidecar, running or not. Does nothing if it does not exist."""

    @abc.abstractmethod
    def orphaned_sidecars(self, cluster_name: str) -> dict[str, str]:
        """Return the purpose of each sidecar of a cluster whose creator was killed."""

    @abc.abstractmethod
    def network_is_up(self, cluster_name: str, network: str) -> bool:
        """Return whether a sidecar of the cluster can still join ``network``."""

    @abc.abstractmethod
    def stop_disks(self, process_ids: Sequence[str], *, flush_config: bool) -> None:
        """Freeze brokers, all within a few ms, and stop their disks. Unflushed data is lost.

        Kill the brokers afterwards. Their next start mounts the disks again. ``flush_config`` flushes the
        configuration files first. Needs limited stores.
        """

    @abc.abstractmethod
    def pack_store(self, process_id: str, script: str, *, output: IO[bytes]) -> list[str] | None:
        """Run a ``script`` that packs a broker's store, the folder ``$1``. If it fails, return its last lines."""


class Containers(Sidecars):
    """Runs each process in a container, whose volumes other containers can mount."""

    @abc.abstractmethod
    def store_volume(self, process_id: str) -> str:
        """Return what a sidecar mounts to access a broker's store: a volume's name or a folder of the host."""

    @abc.abstractmethod
    def run_beside(
        self, process_id: str, command: Sequence[str], *, output: IO[bytes] | None = None, writable: bool = False
    ) -> list[str] | None:
        """Run a command with a broker's volumes and user, and without a network. If it fails, return its last lines."""


class Pods(Backend):
    """Removes pods, which Kubernetes then replaces."""

    @abc.abstractmethod
    def delete_pod(self, process_id: str) -> None:
        """Delete a pod with its grace period, and return at once."""

    @abc.abstractmethod
    def evict_pod(self, process_id: str, *, timeout_s: float) -> None:
        """Evict a pod. Raises FaultError if its disruption budget does not allow that within ``timeout_s``."""

    @abc.abstractmethod
    def wait_removed(self, *, timeout_s: float) -> None:
        """Wait until the pods that were deleted or evicted are gone. Raises WaitTimeoutError."""

    @abc.abstractmethod
    def taint(self, node: str) -> None:
        """Keep new pods away from a node."""

    @abc.abstractmethod
    def untaint(self, node: str) -> None:
        """Undo :meth:`taint`. A node that somebody else has cordoned or tainted stays so."""
