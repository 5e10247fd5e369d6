"""``Cluster``: a running RocketMQ cluster that rmqkit started or attached to."""

import logging
import os
import secrets
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from types import MappingProxyType
from typing import Any

from rmqkit.client.broker import BrokerClient
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.transport.connect import NO_SECURITY, ClientSecurity, split_addresses
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.backend import Backend, ComposeProjects, Feature, Launcher, ProcessState
from rmqkit.cluster.backends.choice import docker_backend
from rmqkit.cluster.build import BuildInfo, image_name
from rmqkit.cluster.peers import Peer, PeerSet, Project, discover, find_project, from_spec
from rmqkit.cluster.ports import reserve_block
from rmqkit.cluster.readiness import wait_caught_up, wait_ready
from rmqkit.cluster.replication.dledger import RaftClient, raft_client
from rmqkit.cluster.security import redact, secret_keys, security_for, verify_access_control
from rmqkit.cluster.spec.spec import NET_SERVICE, PROXY_SERVICE, ClusterSpec, Topology, local_ports_needed
from rmqkit.cluster.status import ClusterStatus, GroupStatus, fetch_status
from rmqkit.errors import (
    BrokerExitedError,
    EngineError,
    NoLeaderError,
    NotFoundError,
    ReadOnlyClusterError,
    RmqkitError,
    UsageError,
    WaitTimeoutError,
    cannot_here,
    installed_paths,
)
from rmqkit.settings import DEFAULT_VERSION
from rmqkit.system.signals import signals_deferred, sigterm_as_exception
from rmqkit.waiting import Pending, wait_until

logger = logging.getLogger(__name__)

_ATTACHED_BY_ADDRESS = (
    "this cluster is attached by NameServer address only, so it is read-only; "
    "start one with rmqkit (rmqkit up, start_cluster), attach by name (attach_cluster), or give access to its "
    "Docker engine (Cluster.attach with backend= and project=)"
)


def new_cluster_name() -> str:
    """Return a unique name for a cluster, short enough for a Compose project."""
    return f"rmqkit-{os.getpid()}-{secrets.token_hex(3)}"


class Cluster:
    """A running cluster.

    Get one from ``start_cluster``, ``attach_cluster`` or ``rmq_cluster``. Peers are named by id (``n0``). If a cluster
    has several groups, pass ``group=`` too. Errors of the network and of brokers are raised as
    ``RmqkitError`` with the peer's address.
    """

    def __init__(
        self,
        *,
        peer_set: PeerSet,
        nameservers: str | Sequence[str],
        pool: ChannelPool,
        spec: ClusterSpec | None = None,
        backend: Backend | None = None,
        name: str = "",
        process_ids: Mapping[str, str] | None = None,
        timeout_s: float = 90.0,
        read_only_reason: str = "",
        unnamed_nameservers: Sequence[str] = (),
        nameserver_hosts: Mapping[str, str] | None = None,
    ) -> None:
        self.peer_set = peer_set
        self.nameservers = split_addresses(nameservers)
        self.pool = pool
        self.spec = spec
        self.backend = backend
        self.name = name
        self.timeout_s = timeout_s
        self.read_only_reason = read_only_reason
        self.unnamed_nameservers = tuple(unnamed_nameservers)
        self.nameserver_hosts = {item.name: item.host for item in spec.nameservers} if spec else nameserver_hosts or {}
        self._process_ids = dict(process_ids or {})
        self.ready_after_s: float | None = None
        """How long the start took; None if the cluster was attached."""
        self.is_disposable = spec is not None and spec.topology is Topology.LOCAL
        """Whether the cluster exists only for tests. Then a sandbox may create topics and inject message faults."""
        self.excluded_by_faults: list[Sequence[Sequence[Peer]]] = []
        """One entry for each active fault: the alternative sets of running peers that it may cut off."""
        self.unentered_faults: dict[object, str] = {}
        """The description of each fault whose block has not been entered."""
        self.leader_epoch = 0
        """Grows whenever a fault may have changed a leader. rmqkit's clients then forget what they know about it."""
        self.after_failover: list[Callable[[Peer], None]] = []
        """Each waits until further clients, such as those of a sandbox, can use this new leader."""
        self.topic_deletions: Counter[str] = Counter()
        """How often a test has deleted each topic, so that a consumer does not take that for a loss."""
        self.expected_down: set[str] = set()
        self._on_exit: Callable[[str, str], None] | None = None
        self._on_restart: Callable[[Peer], object] = lambda _peer: None
        self._recovering: set[str] = set()
        self._build_info: BuildInfo | None = None
        self._secrets = secret_keys(spec, pool.security)

    # ---- creation ----------------------------------------------------------------------------------------

    @classmethod
    @contextmanager
    def start(
        cls,
        spec: ClusterSpec | None = None,
        *,
        version: str = DEFAULT_VERSION,
        backend: Launcher | None = None,
        timeout_s: float = 90.0,
        keep: bool = False,
        security: ClientSecurity | None = None,
        spec_overrides: Mapping[str, Any] = MappingProxyType({}),
        on_failure: Callable[[Cluster, RmqkitError], None] | None = None,
    ) -> Iterator[Cluster]:
        """Start a cluster, wait until it is ready, and remove it at the end of the block.

        This is the low-level form of ``start_cluster``: it builds nothing and ignores the ``RMQKIT_*`` variables.
        Without a ``spec``, the cluster has one NameServer and the group RaftNode00 with the peers n0, n1 and n2, of
        ``version``, on free ports of the engine's machine. ``spec_overrides`` has further arguments for
        ``ClusterSpec.local``. The Compose project always gets a unique name, not ``spec.name``. ``timeout_s`` limits
        each wait. ``backend`` runs the cluster; the default is Docker. ``security`` has the credentials and TLS
        settings, by default from ``spec`` (acl, tls). With ``keep`` the cluster keeps running if the block ends
        without an error. If the cluster does not become ready, ``on_failure`` is called before its removal.

        Raises ImageError or DistributionError (not built), SpecError (a file of acl or tls), PortInUseError,
        ComposeError, BrokerExitedError (with its last log lines) or NotReadyError (with each peer's view).
        Raises ClusterError if brokers ignore their accounts.
        Raises UsageError if ``spec`` comes with ``spec_overrides`` or another ``version``.
        """
        if spec is not None and (spec_overrides or version not in (DEFAULT_VERSION, spec.version)):
            raise UsageError("version and spec_overrides do not apply to a spec", hint="use spec.replace(…) instead")
        with ExitStack() as stack:
            stack.enter_context(sigterm_as_exception())
            if backend is None:
                backend = stack.enter_context(docker_backend())
            name = new_cluster_name()
            if spec is None:
                size = {key: spec_overrides[key] for key in ("peers", "groups") if spec_overrides.get(key)}
                block = stack.enter_context(reserve_block(local_ports_needed(**size)))
                defaults = {"base_port": block.base, "version": version, "image": image_name(version)}
                spec = ClusterSpec.local(**{**defaults, **spec_overrides})
            # Two clusters in one Compose project would take over each other's containers.
            spec = backend.assign_addresses(spec.replace(name=name))
            security = security_for(spec) if security is None else security
            started_at = time.monotonic()
            process_ids = stack.enter_context(backend.launch(spec, cluster_name=name, keep=keep))
            pool = stack.enter_context(ChannelPool(security=security))
            cluster = cls._from_spec(
                spec, pool, backend=backend, name=name, process_ids=process_ids, timeout_s=timeout_s
            )
            cluster.expected_down.add(PROXY_SERVICE)  # the proxy needs a registered master, so it starts last
            try:
                cluster.wait_ready()
                verify_access_control(spec, security, timeout_s=timeout_s)
                if spec.proxy_port is not None:
                    cluster.start_process(PROXY_SERVICE)
                    cluster.wait_ready()
                backend.check_listeners(name)
            except RmqkitError as error:
                if on_failure is not None:
                    on_failure(cluster, error)
                raise
            cluster.ready_after_s = time.monotonic() - started_at
            yield cluster
            cluster.check_faults_entered()

    @classmethod
    @contextmanager
    def attach(
        cls,
        namesrv: str | Sequence[str],
        *,
        backend: ComposeProjects | None = None,
        project: str = "",
        timeout_s: float = 90.0,
        security: ClientSecurity = NO_SECURITY,
        read_only_reason: str = "",
        find_peers: bool = True,
    ) -> Iterator[Cluster]:
        """Attach to a running cluster by the addresses of its NameServers (``host:port;host:port``).

        The cluster is read-only: nothing is written to it, and acting on its processes raises ReadOnlyClusterError.
        With ``backend`` and ``project``, a Compose project such as ``rocketmq-dledger``, the processes of that project
        can be killed, stopped, frozen and started. A fault that measures the failover then writes its probe messages to
        the cluster. ``security`` has the credentials and TLS settings, if the brokers need them. ``read_only_reason``
        replaces the standard text that explains why a process cannot be acted on. Without ``find_peers``, no server is
        asked, and the cluster has no peers.

        Raises ClusterError if no server answers, and NotFoundError if the project has none of the brokers.
        """
        if (backend is None) != (not project):
            raise UsageError(
                "backend= and project= go together: pass the brokers' Compose project and its Docker engine",
                hint='Cluster.attach(namesrv, backend=DockerBackend.connect(), project="rocketmq-dledger")',
            )
        nameservers = split_addresses(namesrv)
        with ChannelPool(security=security) as pool:
            layout = Project(discover(pool, nameservers) if find_peers else PeerSet(()), {}, ())
            if backend is not None:
                layout = find_project(backend.project_containers(project), project, layout.peer_set, nameservers)
            cluster = cls(
                peer_set=layout.peer_set,
                nameservers=nameservers,
                pool=pool,
                backend=backend,
                process_ids=layout.containers,
                timeout_s=timeout_s,
                read_only_reason=read_only_reason,
                unnamed_nameservers=layout.unnamed_nameservers,
                nameserver_hosts=layout.nameserver_hosts,
            )
            yield cluster
            cluster.check_faults_entered()

    @classmethod
    @contextmanager
    def attach_by_name(
        cls, name: str, *, backend: Launcher, timeout_s: float = 90.0, security: ClientSecurity | None = None
    ) -> Iterator[Cluster]:
        """Attach to a running cluster of rmqkit (``rmqkit up``, ``keep=True``), with access to its processes.

        Without ``security``, credentials and TLS settings come from the specification and the files that it names.
        """
        spec, process_ids = backend.find(name)
        with ChannelPool(security=security_for(spec) if security is None else security) as pool:
            cluster = cls._from_spec(
                spec, pool, backend=backend, name=name, process_ids=process_ids, timeout_s=timeout_s
            )
            yield cluster
            cluster.check_faults_entered()

    @classmethod
    def _from_spec(cls, spec: ClusterSpec, pool: ChannelPool, **options: Any) -> Cluster:
        nameservers = [server.address for server in spec.nameservers]
        return cls(peer_set=from_spec(spec), nameservers=nameservers, pool=pool, spec=spec, **options)

    # ---- acting on processes ------------------------------------------------------------------------------------

    @property
    def services(self) -> tuple[str, ...]:
        """The Compose services whose processes can be acted on; none if the cluster is read-only."""
        return tuple(sorted(self._process_ids))

    @property
    def nameserver_services(self) -> tuple[str, ...]:
        """The Compose services of the cluster's NameServers."""
        if self.spec is not None:
            return tuple(server.name for server in self.spec.nameservers)
        brokers = {peer.service for peer in self.peer_set.peers}
        return tuple(service for service in self.services if service not in brokers)

    def require_control(self, *targets: Peer | str) -> None:
        """Raise the errors of :meth:`process_id_of` unless rmqkit can act on ``targets``, by default the first peer."""
        for target in targets or self.peers[:1]:
            self.process_id_of(target)

    def process_id_of(self, target: Peer | str) -> str:
        """Return the backend's id for a peer or service, such as a container id.

        Raises ReadOnlyClusterError if the cluster is read-only, and NotFoundError if it has no such service.
        """
        if self.backend is None or not self._process_ids:
            raise ReadOnlyClusterError(f"cannot act on {target}: {self.unsupported_reason(features.FAULTS)}")
        service = target.service if isinstance(target, Peer) else target
        if service not in self._process_ids:
            raise NotFoundError(
                f"there is no service {service!r} in cluster {self.name}"
                if self.name
                else f"{target} has no container in the Compose project of this cluster",
                hint=self.read_only_reason or f"services: {', '.join(self.services)}",
            )
        return self._process_ids[service]

    @property
    def network_mode(self) -> str:
        """The ``network_mode`` with which a container reaches this cluster under the cluster's own addresses.

        Pass it to ``docker run --network=…``, Compose or docker-py. The addresses of a local cluster are in the network
        of its ``net`` container. Plain processes and clusters on the host's network are reached from the host's
        network. Raises ReadOnlyClusterError if rmqkit did not start the cluster.
        """
        if self.spec is None:
            raise ReadOnlyClusterError(
                "the network of this cluster is unknown, because rmqkit did not start it",
                hint="use the host's network if it reaches the NameServers",
            )
        if self.spec.topology is Topology.HOST or self.unsupported_reason(features.CONTAINERS):
            return "host"
        return f"container:{self.process_id_of(NET_SERVICE)}"

    def unsupported_reason(self, feature: Feature[Backend], *services: str) -> str:
        """Return why the cluster, or one of these services, lacks a feature, and what to do; "" if it has it."""
        if self.backend is None or not self._process_ids:
            return self.read_only_reason or _ATTACHED_BY_ADDRESS
        if feature.own_clusters_only and self.spec is None:
            return f"rmqkit did not start this cluster; use {feature.needs}"
        process_ids = [self._process_ids[service] for service in services if service in self._process_ids]
        return self.backend.unsupported_reason(feature, self.name, *process_ids)

    def require[Role: Backend](self, feature: Feature[Role], *, to: str) -> Role:
        """Return the backend in the role that a feature needs. ``to`` is the purpose, such as "copy a store".

        Raises NotSupportedError with the :meth:`unsupported_reason`.
        """
        if reason := self.unsupported_reason(feature):
            raise cannot_here(to, reason)
        assert isinstance(self.backend, feature.role)
        return self.backend

    def host_of(self, target: Peer | str) -> str:
        """Return the machine of a peer or NameServer: its node or its address; "" if that is unknown."""
        service = target.service if isinstance(target, Peer) else target
        if self.backend and service in self._process_ids:
            node = self.backend.host_of(self._process_ids[service])
            if node:
                return node
        if isinstance(target, Peer):
            return (target.address or "").rpartition(":")[0]
        return self.nameserver_hosts.get(target, "")

    def kill(self, peer: Peer | str) -> None:
        """Kill a peer with SIGKILL. It stays down until ``start_process``."""
        self._expect(peer, down=True)
        self._backend_for(peer).kill(self.process_id_of(peer))

    def terminate(self, peer: Peer | str) -> None:
        """Send SIGTERM to a peer and return at once. RocketMQ does not transfer leadership when it shuts down."""
        self._expect(peer, down=True)
        self._backend_for(peer).kill(self.process_id_of(peer), signal="SIGTERM")

    def start_process(self, peer: Peer | str) -> None:
        """Start a peer or service that is down, with its store and addresses. Does not wait until it is ready."""
        self._expect(peer, down=False)
        self._backend_for(peer).start(self.process_id_of(peer))

    def pause(self, peer: Peer | str) -> None:
        """Freeze a peer. Its sockets stay open, but it answers nothing."""
        self._backend_for(peer).pause(self.process_id_of(peer))

    def unpause(self, peer: Peer | str) -> None:
        self._backend_for(peer).unpause(self.process_id_of(peer))

    def stop_disks(self, peers: Sequence[Peer], *, flush_config: bool) -> None:
        """Freeze peers and stop their disks. See :meth:`Sidecars.stop_disks`."""
        process_ids = [self.process_id_of(peer) for peer in peers]
        self.require(features.DISKS, to="stop a disk").stop_disks(process_ids, flush_config=flush_config)

    def state(self, peer: Peer | str) -> ProcessState:
        return self._backend_for(peer).state(self.process_id_of(peer))

    def logs(self, target: Peer | str, *, tail: int | None = 200) -> list[str]:
        """Return the last lines that a peer or service printed, with the secret keys of its accounts redacted."""
        lines = self._backend_for(target).logs(self.process_id_of(target), tail=tail)
        return [redact(self._secrets, line) for line in lines]

    def _backend_for(self, target: Peer | str) -> Backend:
        self.require_control(target)
        assert self.backend is not None
        return self.backend

    def _expect(self, target: Peer | str, *, down: bool) -> None:
        """Record whether a process is down on purpose, so that its exit is not reported."""
        self.require_control(target)
        service = target.service if isinstance(target, Peer) else target
        if down:
            self.expected_down.add(service)
        else:
            self.expected_down.discard(service)

    # ---- clients and status ------------------------------------------------------------------------------

    @property
    def namesrv_addr(self) -> str:
        """The addresses of the NameServers in the format of RocketMQ's clients: ``host:port;host:port``."""
        return ";".join(self.nameservers)

    @property
    def grpc_endpoint(self) -> str:
        """The address of the cluster's proxy for gRPC clients: ``host:port``.

        Raises NotFoundError if there is no proxy. A sandbox has another one.
        """
        if self.spec is None or not self.spec.grpc_endpoint:
            raise NotFoundError(
                "this cluster has no proxy for gRPC clients",
                hint="enable the proxy: --rmq-proxy, `rmqkit up --proxy`, or start_cluster(proxy=True)",
            )
        return self.spec.grpc_endpoint

    @property
    def security(self) -> ClientSecurity:
        """The credentials and TLS settings of the cluster's connections."""
        return self.pool.security

    @property
    def peers(self) -> tuple[Peer, ...]:
        return self.peer_set.peers

    def peer(self, peer_id: str, *, group: str | None = None) -> Peer:
        """Return a peer by id. Raises NotFoundError with the ids that exist."""
        return self.peer_set.one(peer_id, group=group)

    def nameserver(self, index: int = 0) -> NameServerClient:
        return NameServerClient(self.pool, self.nameservers[index])

    def broker(self, peer: Peer | str) -> BrokerClient:
        """Return a client for one broker.

        Raises NotFoundError if its address is unknown, because the broker was down when rmqkit attached.
        """
        peer = self.peer(peer) if isinstance(peer, str) else peer
        if peer.address is None:
            raise NotFoundError(
                f"the address of {peer.group}/{peer.id} is unknown: the broker is not registered",
                hint="the broker was down when you connected to the cluster; reconnect when it is up",
            )
        return BrokerClient(self.pool, peer.address)

    def raft(self, peer: Peer | str) -> RaftClient:
        peer = self.peer(peer) if isinstance(peer, str) else peer
        return raft_client(self.pool, peer)

    def status(self, *, timeout_s: float = 2.0, metrics: bool = False) -> ClusterStatus:
        """Ask every peer, broker and NameServer for its current view.

        Never writes, and does not fail if a server is down. With ``metrics``, also ask for each peer's term and for the
        runtime metrics of its broker (version, positions, rates). This takes the brokers twice as long. A single
        answer does not tell whether a replica lacks messages: see :meth:`wait_caught_up`.
        """
        return fetch_status(self.pool, self.peer_set, self.nameservers, timeout_s=timeout_s, metrics=metrics)

    def leader(self, group: str | None = None) -> Peer:
        """Return the leader on which all views agree. Raises NoLeaderError with the views that differ."""
        name = self.peer_set.group_name(group)
        status = fetch_status(self.pool, self.peer_set, self.nameservers, metrics=False).group(name)
        if status.leader is None:
            raise NoLeaderError(
                f"group {name} has no agreed leader: {'; '.join(status.disagreements)}",
                details=[
                    f"{v.peer.id}: leader={v.reported_leader} {v.role} {v.leadership_error}" for v in status.peers
                ],
                hint="wait for one (`rmqkit status --watch`); no leader can be elected while a majority is down",
            )
        return status.leader

    def followers(self, group: str | None = None) -> tuple[Peer, ...]:
        """Return every peer of the group except its leader. Raises NoLeaderError."""
        leader = self.leader(group)
        return tuple(peer for peer in self.peer_set.of(leader.group) if peer != leader)

    @property
    def timing(self) -> str:
        """The timing profile of the brokers, such as ``stock``, ``fast`` or ``500ms``."""
        return self.spec.timing if self.spec is not None else self.status().timing

    def build_info(self) -> BuildInfo | None:
        """Return what the brokers were built from; None if rmqkit did not start the cluster."""
        if self.spec is None or self.unsupported_reason(features.BUILDS):
            return None
        if self._build_info is None:
            builder = self.require(features.BUILDS, to="describe the build")
            self._build_info = builder.build_info(self.spec.version, image=self.spec.image_ref, cluster_name=self.name)
        return self._build_info

    def describe_build(self) -> str:
        """Return :meth:`build_info` as a line for results."""
        return str(self.build_info() or "not started by rmqkit")

    # ---- waiting ----------------------------------------------------------------------------------------

    def wait_ready(self, *, timeout_s: float | None = None) -> ClusterStatus:
        """Wait until the cluster is ready.

        Every group must have a leader on which all views agree, and that every peer follows. It must also have
        acknowledged a write, unless rmqkit did not start the cluster: such clusters are not written to. A proxy must
        answer gRPC clients. Raises NotReadyError.
        """
        return wait_ready(
            self.pool,
            self.peer_set,
            self.nameservers,
            timeout_s=timeout_s or self.timeout_s,
            write=self.spec is not None,
            alive=self.check_alive,
            describe=self._last_log_lines,
            restart=self._restart_out_of_sync if self.spec is not None else None,
            proxy=self.spec.grpc_endpoint if self.spec is not None and PROXY_SERVICE not in self.expected_down else "",
        )

    def _last_log_lines(self) -> list[str]:
        """Return the last log line of each process, because a cluster that fails to start is removed with its logs."""
        lines: list[str] = []
        for service in self._process_ids:
            if self.backend is None or service == NET_SERVICE:
                continue
            try:
                lines += [f"{service} last logged: {line.strip()}" for line in self.logs(service, tail=1)]
            except EngineError as error:
                lines.append(f"{service}: {error.what}")
        return lines

    def wait_caught_up(
        self, group: str | None = None, *, timeout_s: float | None = None, alive: Callable[[], None] | None = None
    ) -> GroupStatus:
        """Wait until every peer of the group has committed and dispatched what its leader has now.

        If nobody writes, DLedger never fills an emptied replica. So one message is written to the topic
        ``rmqkit_probe`` if a replica stays behind for some seconds, unless the cluster is read-only. In a cluster that
        rmqkit started, a peer that stays outside the SyncStateSet is restarted, with a warning (docs/known-bugs.md).
        ``alive`` is called during the wait instead of ``check_alive``.
        """
        name = self.peer_set.group_name(group)
        status = wait_caught_up(
            self.pool,
            self.peer_set,
            self.nameservers,
            group=name,
            timeout_s=timeout_s or self.timeout_s + (self.backend.restart_delay_s if self.backend else 0),
            write=bool(self._process_ids),
            alive=alive or self.check_alive,
            restart=self._restart_out_of_sync if self.spec is not None else None,
        )
        self._recovering.discard(name)
        return status

    @contextmanager
    def reporting_restarts(self, on_restart: Callable[[Peer], object]) -> Iterator[None]:
        """During the block, call ``on_restart`` with each peer that was restarted to get it into the SyncStateSet.

        See :meth:`wait_caught_up`. If such blocks are nested, only the innermost function is called.
        """
        outer = self._on_restart
        self._on_restart = on_restart
        try:
            yield
        finally:
            self._on_restart = outer

    def _restart_out_of_sync(self, peer: Peer) -> None:
        reason = installed_paths("it is still not in the SyncStateSet, probably because of a bug (docs/known-bugs.md)")
        logger.warning("restarting %s: %s", peer, reason)
        with signals_deferred():  # Ctrl-C in between would leave the peer down in a cluster that keeps running
            # SIGTERM first: a broker that is killed soon after truncating its log can lose messages (rocketmq #10666).
            with suppress(EngineError):  # the peer may have exited
                self.terminate(peer)
            wait_exited(self, peer)
            start_after_terminate(self, peer)
        self._on_restart(peer)

    def mark_recovering(self, group: str) -> None:
        """Record that a peer of ``group`` was restarted, so that :meth:`wait_recovered` waits for it."""
        self._recovering.add(group)

    def wait_recovered(self, group: str | None = None) -> None:
        """Wait until the peers that an earlier fault took down have caught up, in every group or in one.

        A group is waited for only once, even if it does not recover.
        """
        for name in sorted(self._recovering) if group is None else [group]:
            if name in self._recovering:
                self._recovering.discard(name)
                self.wait_caught_up(name)

    @contextmanager
    def auto_restart(self, on_exit: Callable[[str, str], None]) -> Iterator[None]:
        """During the block, restart a process that exits unexpectedly, instead of raising BrokerExitedError.

        Each process is restarted once. If it exits again, it stays down. ``on_exit`` is called with the name of the
        service and a sentence for the user.
        """
        restarted: set[str] = set()

        def restart(service: str, reason: str) -> None:
            if service in restarted:
                self.expected_down.add(service)
                on_exit(service, f"{service} exited again ({reason}) and stays down")
                return
            restarted.add(service)
            on_exit(service, f"{service} exited by itself ({reason}); restarting it")
            self.start_process(service)
            for peer in self.peers:
                if peer.service == service:
                    self.mark_recovering(peer.group)

        self._on_exit = restart
        try:
            yield
        finally:
            self._on_exit = None

    def check_faults_entered(self) -> None:
        """Raise UsageError, once, if the block of a fault was created but never entered."""
        if faults := ", ".join(self.unentered_faults.values()):
            self.unentered_faults.clear()
            raise UsageError(
                f"a fault was never injected, because its block was not entered: {faults}",
                hint="put the call into a `with` statement, as in `with rmq_kill_leader():`",
            )

    def check_alive(self) -> None:
        """Raise BrokerExitedError with the last log lines if a process has exited unexpectedly.

        Within :meth:`auto_restart`, restart the process instead.
        """
        if self.backend is None or self.backend.restarts_processes:
            return
        for service, container in self._process_ids.items():
            if service in self.expected_down:
                continue
            state = self.backend.state(container)
            if state.running:
                continue
            reason = "killed because memory ran out" if state.oom_killed else f"exit code {state.exit_code}"
            if self._on_exit is not None:
                self._on_exit(service, reason)
                continue
            raise BrokerExitedError(
                f"{service} exited by itself ({reason})",
                details=self.logs(service, tail=20),
                hint="see the log lines above; common causes are an invalid setting or too little memory",
            )


def wait_exited(cluster: Cluster, peer: Peer | str) -> None:
    """Wait until a peer has exited after SIGTERM. If it does not, :func:`start_after_terminate` kills it."""
    with suppress(WaitTimeoutError):
        _wait_stopped(cluster, peer, after="SIGTERM", timeout_s=60)  # with the fixes, it stays for its clients


def start_after_terminate(cluster: Cluster, peer: Peer) -> None:
    """Start a peer that received SIGTERM. If it still runs, it is killed first, because it may be about to exit."""
    try:
        kill_if_running(cluster, peer)
    finally:
        cluster.start_process(peer)


def kill_if_running(cluster: Cluster, peer: Peer | str) -> None:
    """Kill a peer or service unless it has exited, and wait until it has."""
    if cluster.state(peer).running:
        # It may exit before the kill, which then fails.
        with suppress(EngineError):
            cluster.kill(peer)
        _wait_stopped(cluster, peer, after="SIGKILL", timeout_s=10)


def _wait_stopped(cluster: Cluster, peer: Peer | str, *, after: str, timeout_s: float) -> None:
    def probe() -> bool | Pending:
        return Pending("it still runs") if cluster.state(peer).running else True

    wait_until(probe, label=f"{peer} has ended after {after}", timeout_s=timeout_s, interval_s=0.1)
