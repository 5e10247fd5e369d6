"""``ClusterSpec``: the NameServers, groups and brokers of a cluster."""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any, Final

from rmqkit.cluster.replication import DLEDGER, mode_of
from rmqkit.cluster.spec import layout, rules
from rmqkit.cluster.spec.keys import check_keys
from rmqkit.cluster.spec.layout import HA_OFFSET, LOOPBACK, VIP_OFFSET
from rmqkit.cluster.spec.rules import Config, validate_config
from rmqkit.cluster.spec.security import AclSpec, TlsSpec, check_access_control, check_enforcing
from rmqkit.cluster.spec.versions import DLEDGER_BRANCH, FIXED_RELEASES, check_version
from rmqkit.errors import NotFoundError, SpecError
from rmqkit.timing import STOCK, heartbeat_ms

__all__ = ["AclSpec", "ClusterSpec", "GroupSpec", "NameServerSpec", "PeerSpec", "TlsSpec", "Topology"]

BROKER_OWNED_KEYS: Mapping[str, str] = {
    "brokerClusterName": "set ClusterSpec.broker_cluster_name instead",
    "brokerName": "set GroupSpec.name instead",
    "brokerId": "set PeerSpec.id instead (n0 is 1; a leader's id becomes 0 by itself)",
    "brokerIP1": "set PeerSpec.host instead (ClusterSpec.local: advertise)",
    "listenPort": "set PeerSpec.listen_port instead",
    "haListenPort": "set PeerSpec.listen_port instead (it is always that plus 1)",
    "namesrvAddr": "set ClusterSpec.nameservers instead",
    "enableDLegerCommitLog": "set ClusterSpec.mode instead",
    "enableControllerMode": "set ClusterSpec.mode instead",
    "controllerAddr": "set NameServerSpec.controller_port instead",
    "dLegerGroup": "set GroupSpec.name instead",
    "dLegerPeers": "set GroupSpec.peers instead",
    "dLegerSelfId": "set PeerSpec.id instead",
    "transientStorePoolEnable": "remove it: DLedger does not use that pool, and a leader that began as a slave refuses "
    "all messages without it (rocketmq #2457)",
    "storePathRootDir": "remove it: the store is on the volume; ClusterSpec.store says where that is",
    "storePathCommitLog": "remove it: the store is on the volume; ClusterSpec.store says where that is",
}
NAMESERVER_OWNED_KEYS: Mapping[str, str] = {
    "listenPort": "set NameServerSpec.port instead",
    "enableControllerInNamesrv": "set NameServerSpec.controller_port instead",
    "controllerDLegerPeers": "set NameServerSpec.controller_port instead",
    "controllerDLegerSelfId": "set NameServerSpec.controller_port instead",
}


class Topology(StrEnum):
    """How a cluster's processes share a network."""

    LOCAL = "local"
    """One container owns the network and publishes all ports on loopback. For tests."""
    HOST = "host"
    """Each process uses the network of its host. For production; needs Linux."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerSpec:
    """One broker process. ``host`` is the address that it advertises to clients and other brokers (brokerIP1).

    ``raft_port`` is None outside DLedger mode.
    """

    id: str = "n0"
    listen_port: int
    raft_port: int | None = None
    host: str = LOOPBACK
    replication_host: str = ""
    """The address for the other peers of the group, if it differs from ``host``."""
    uid: int
    config: Mapping[str, str] = field(default_factory=Config)

    def __post_init__(self) -> None:
        rules.check_peer_id("PeerSpec.id", self.id)
        rules.check_port(f"peer {self.id}: listen_port", self.listen_port, lowest=VIP_OFFSET + 1)
        rules.check_port(f"peer {self.id}: listen_port+{HA_OFFSET}", self.listen_port + HA_OFFSET)
        rules.check_port(f"peer {self.id}: raft_port", self.replication_port)
        rules.check_host(f"peer {self.id}: host", self.host)
        if self.replication_host:
            rules.check_host(f"peer {self.id}: replication_host", self.replication_host)
        rules.check_uid(f"peer {self.id}: uid", self.uid)
        check_unique(f"peer {self.id}: port (L, L-2, L+1 or the Raft port)", self.claimed_ports())
        config = validate_config(f"peer {self.id}: config", self.config, owned=BROKER_OWNED_KEYS)
        object.__setattr__(self, "config", config)

    @property
    def address(self) -> str:
        """The address for clients and other brokers, as registered at the NameServer."""
        return f"{self.host}:{self.listen_port}"

    @property
    def vip_port(self) -> int:
        """The second ("fast") port, from which followers copy their leader's topics (BrokerOuterAPI)."""
        return self.listen_port - VIP_OFFSET

    @property
    def replication_address(self) -> str:
        """The address for the other peers of the group."""
        return f"{self.replication_host or self.host}:{self.replication_port}"

    @property
    def replication_port(self) -> int:
        """The port on which the peers of a group replicate the log."""
        return self.listen_port + HA_OFFSET if self.raft_port is None else self.raft_port

    def listening_ports(self) -> tuple[int, ...]:
        """Return the ports that the process opens. Port L+1 is advertised, but not opened in DLedger mode."""
        return (self.vip_port, self.listen_port, self.replication_port)

    def claimed_ports(self) -> tuple[int, ...]:
        """Return the ports that nothing else on the same host may use."""
        return (*self.listening_ports(), *(() if self.raft_port is None else (self.listen_port + HA_OFFSET,)))


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSpec:
    """One broker group. Its peers share the group's name as their brokerName."""

    name: str = "RaftNode00"
    peers: tuple[PeerSpec, ...]

    def __post_init__(self) -> None:
        rules.check_rocketmq_name("GroupSpec.name", self.name)
        object.__setattr__(self, "peers", tuple(self.peers))
        if not self.peers:
            raise SpecError(f"group {self.name}: peers is empty", hint="give at least one peer; three are typical")
        # Only the number counts: n1 and m1 would register the same brokerId and overwrite each other.
        check_unique(f"group {self.name}: the number in a peer's id", (int(p.id[1:]) for p in self.peers))
        check_unique(f"group {self.name}: replication_address", (peer.replication_address for peer in self.peers))

    def peer(self, peer_id: str) -> PeerSpec:
        """Return the peer with this id. Raises :class:`NotFoundError`."""
        for peer in self.peers:
            if peer.id == peer_id:
                return peer
        ids = ", ".join(peer.id for peer in self.peers)
        raise NotFoundError(f"group {self.name} has no peer {peer_id!r}", hint=f"it has {ids}")


@dataclass(frozen=True, slots=True, kw_only=True)
class NameServerSpec:
    """One NameServer process. ``controller_port``: the port of the controller inside it, in Controller mode."""

    name: str = "namesrv0"
    host: str = LOOPBACK
    port: int = 9876
    uid: int
    controller_port: int | None = None

    def __post_init__(self) -> None:
        rules.check_service_name("NameServerSpec.name", self.name)
        rules.check_host(f"NameServer {self.name}: host", self.host)
        for port in self.ports():
            rules.check_port(f"NameServer {self.name}: port", port)
        check_unique(f"NameServer {self.name}: port (its own or the controller's)", self.ports())
        rules.check_uid(f"NameServer {self.name}: uid", self.uid)

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    def ports(self) -> tuple[int, ...]:
        return (self.port,) if self.controller_port is None else (self.port, self.controller_port)


def check_unique(what: str, values: Iterable[object], *, field: str = "") -> None:
    """Raise :class:`SpecError` if a value occurs more than once. ``what`` names the values in the error."""
    duplicates = sorted(str(value) for value, times in Counter(values).items() if times > 1)
    if duplicates:
        problem = f"{what}: {', '.join(duplicates)} occurs more than once"
        raise SpecError(problem, field=field, hint="use a different value for each")


NET_SERVICE: Final = "net"
"""The service of a local cluster that owns its network namespace."""
PROXY_SERVICE: Final = "proxy"
"""The service of a local cluster that translates between gRPC clients and the brokers."""
LISTEN_PORT_GAP: Final = 10
"""The gap between the listen ports of brokers on one host, because each broker also uses ports next to its own."""


def local_ports_needed(*, peers: int = 3, groups: int = 1) -> int:
    """Return how many consecutive ports a local cluster takes: ten for NameServers, and ten for each broker."""
    return LISTEN_PORT_GAP * (peers * groups + 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSpec:
    """A whole cluster. The fixture ``rmq_spec`` returns one; change it with ``replace``.

    ``name``: the name of a deployment. A cluster that rmqkit starts gets a unique name instead.
    ``mode``: how the brokers of a group replicate messages (``rmqkit.cluster.replication.MODES``).
    ``config``, ``nameserver_config``: extra keys of broker.conf and namesrv.conf for every process. A peer's own
    ``config`` overrides the cluster's.
    ``java_opts``: additional JVM options of every process, separated by spaces.
    ``timer_slack_ms``: how much later than requested the kernel may wake sleeping threads; 0 for the kernel's default.
    ``timing``: how soon a dead leader is replaced (``rmqkit.timing``).
    ``fixes``: run the brokers of a local cluster with rmqkit's fixes and SYNC_FLUSH, as deployments do (docs/fixes.md).
    ``store``: ``volume``, a directory, or in a local cluster ``limited:256m``: a disk of that size for each broker. Use
    it to test full disks and power failures.
    ``own_clocks``: give each broker a clock that can differ from the machine's.
    ``long_names``: always include the group in the names of services and volumes, so that they do not change when a
    second group is added.
    ``proxy_port``: the port of RocketMQ's proxy for gRPC clients, which also takes the next one; None for no proxy.
    Only local clusters can have one.
    ``acl``: access control; None lets everybody do everything. ``tls``: certificates; None for plain text.
    """

    name: str
    topology: Topology
    nameservers: tuple[NameServerSpec, ...]
    groups: tuple[GroupSpec, ...]
    broker_cluster_name: str = "RaftCluster"
    version: str = DLEDGER_BRANCH
    mode: str = DLEDGER.name
    image: str | None = None
    advertise: str = LOOPBACK
    config: Mapping[str, str] = field(default_factory=Config)
    nameserver_config: Mapping[str, str] = field(default_factory=Config)
    broker_heap: str = "512m"
    nameserver_heap: str = "256m"
    java_opts: str = ""
    timer_slack_ms: int = 0
    timing: str = STOCK
    fixes: bool = False
    store: str = "volume"
    own_clocks: bool = False
    long_names: bool = False
    proxy_port: int | None = None
    acl: AclSpec | None = None
    tls: TlsSpec | None = None

    def __post_init__(self) -> None:
        rules.check_project_name("name", self.name)
        rules.check_mode(self.mode, version=self.version)
        object.__setattr__(self, "topology", Topology(self.topology))
        object.__setattr__(self, "nameservers", tuple(self.nameservers))
        object.__setattr__(self, "groups", tuple(self.groups))
        rules.check_rocketmq_name("broker_cluster_name", self.broker_cluster_name)
        if self.image is None:
            check_version("version", self.version)
        elif not self.image or any(mark.isspace() for mark in self.image):
            raise SpecError(
                f"image={self.image!r} is not an image name", field="image", hint="give repository:tag, or None"
            )
        rules.check_host("advertise", self.advertise)
        rules.check_heap("broker_heap", self.broker_heap)
        rules.check_heap("nameserver_heap", self.nameserver_heap)
        rules.check_java_opts("java_opts", self.java_opts)
        rules.check_timer_slack("timer_slack_ms", self.timer_slack_ms)
        rules.check_store("store", self.store)
        object.__setattr__(self, "timing", mode_of(self.mode).effective_timing(self.timing))
        for name, owned in (("config", BROKER_OWNED_KEYS), ("nameserver_config", NAMESERVER_OWNED_KEYS)):
            object.__setattr__(self, name, validate_config(name, getattr(self, name), owned=owned))
        check_enforcing(self.tls, version=self.version)
        check_keys("config", self.config, version=self.version)
        check_keys("nameserver_config", self.nameserver_config, version=self.version, role="namesrv")
        for _, peer in self.all_peers():
            check_keys(f"peer {peer.id}: config", peer.config, version=self.version)
            check_access_control(self.acl, {**self.config, **peer.config}, version=self.version)
        if self.proxy_port is not None:
            self._check_proxy(self.proxy_port)
        self._check_parts()

    def _check_proxy(self, port: int) -> None:
        rules.check_since_5(self.version, "proxy for gRPC clients")
        rules.check_port("proxy_port", port)
        if self.topology is not Topology.LOCAL:
            raise SpecError(
                f"proxy_port={port} on hosts", hint="only local clusters have a proxy: leave proxy_port out"
            )
        if self.acl is not None or self.tls is not None:
            raise SpecError(
                f"a proxy for gRPC clients cannot be combined with {'acl' if self.acl is not None else 'tls'}",
                hint="the proxy of a test cluster neither signs requests nor uses TLS: remove one of the two settings",
            )

    def _check_parts(self) -> None:
        if not self.nameservers:
            raise SpecError("nameservers is empty", hint="brokers register at a NameServer: give at least one")
        if mode_of(self.mode).has_controllers != any(server.controller_port for server in self.nameservers):
            raise SpecError(
                f"mode={self.mode!r} {'without' if mode_of(self.mode).has_controllers else 'with'} a controller",
                field="mode",
                hint="NameServers have a controller_port in Controller mode, and in no other mode",
            )
        if mode_of(self.mode).default_peers == 1 and any(len(group.peers) > 1 for group in self.groups):
            raise SpecError(
                f"mode={self.mode!r} with several peers in a group", field="mode", hint="use one peer, or another mode"
            )
        if not self.groups:
            raise SpecError("groups is empty", hint="give at least one group of peers")
        check_unique("NameServerSpec.name", (server.name for server in self.nameservers))
        check_unique("GroupSpec.name (services are named in lower case)", (g.name.lower() for g in self.groups))
        check_unique("uid", [s.uid for s in self.nameservers] + [p.uid for _, p in self.all_peers()])
        for group, peer in self.all_peers():
            where = f"group {group.name}, peer {peer.id}: raft host"
            rules.check_dash_free(where, peer.replication_host or peer.host, version=self.version)
        services = [NET_SERVICE, PROXY_SERVICE] if self.topology is Topology.LOCAL else []
        services += [server.name for server in self.nameservers]
        check_unique("service name", services + [self.service_of(group, peer) for group, peer in self.all_peers()])
        if self.topology is Topology.LOCAL:
            self._check_local()
        else:
            self._check_hosts()
        self._check_ports()

    def _check_local(self) -> None:
        if self.fixes and (self.mode != DLEDGER.name or self.version not in FIXED_RELEASES):
            raise SpecError(
                f"rmqkit has no fixes for version {self.version} in the mode {self.mode}",
                hint=f"use version {' or '.join(FIXED_RELEASES)} in the mode dledger, or leave the fixes out",
            )
        hosts = {server.host for server in self.nameservers} | {peer.host for _, peer in self.all_peers()}
        if hosts != {self.advertise}:
            raise SpecError(
                f"hosts {', '.join(sorted(hosts))} in a local cluster that advertises {self.advertise}",
                hint="all processes of a local cluster share one address: give each of them host=advertise",
            )

    def _check_hosts(self) -> None:
        if rules.store_limit(self.store):
            raise SpecError(
                f"store={self.store!r} on hosts: rmqkit creates disks only for local clusters",
                field="store",
                hint="use 'volume' or a directory",
            )
        for group in self.groups:
            hosts = {peer.host for peer in group.peers}
            local = sorted(host for host in hosts if host.startswith("127.") or host == "localhost")
            if local and len(hosts) > len(local):
                raise SpecError(
                    f"group {group.name}: host {local[0]} is mixed with {', '.join(sorted(hosts - set(local)))}",
                    hint="give every peer an address at which clients and the other peers reach it",
                )

    def _check_ports(self) -> None:
        claims = [(server.host, port, server.name) for server in self.nameservers for port in server.ports()]
        for group, peer in self.all_peers():
            claims += [(peer.host, port, f"{group.name}/{peer.id}") for port in peer.claimed_ports()]
        claims += [(self.advertise, port, PROXY_SERVICE) for port in self.proxy_ports()]
        owners: dict[tuple[str, int], str] = {}
        for host, port, owner in claims:
            first_owner = owners.setdefault((host, port), owner)
            if first_owner != owner:
                raise SpecError(
                    f"port {port} on {host} is claimed by {first_owner} and by {owner}",
                    hint="a broker takes its listen port L, L-2 (fast port), L+1 (HA) and its Raft port",
                )

    @classmethod
    def stock(cls, *, mode: str = DLEDGER.name, **changes: Any) -> ClusterSpec:
        """Return the tutorial's cluster for production: one NameServer and the group RaftNode00 of n0, n1 and n2.

        It uses the ports 9876, 30911/30921/30931 and 40911-40913, like conf/dledger of every release. In Controller
        mode, the NameServer has a controller on port 9877. ``changes`` override fields.
        """
        peers = tuple(
            PeerSpec(
                id=f"n{i}",
                listen_port=30911 + LISTEN_PORT_GAP * i,
                raft_port=40911 + i if mode_of(mode).has_raft else None,
                uid=layout.BROKER_UID + i,
            )
            for i in range(3)
        )
        controller_port = layout.CONTROLLER_PORT if mode_of(mode).has_controllers else None
        fields: dict[str, Any] = {
            "name": f"rocketmq-{mode}",
            "mode": mode,
            "version": FIXED_RELEASES[-1],
            "topology": Topology.HOST,
            "nameservers": (NameServerSpec(uid=layout.NAMESERVER_UID, controller_port=controller_port),),
            "groups": (GroupSpec(peers=peers),),
            "config": layout.PRODUCTION_CONFIG,
        }
        return cls(**(fields | changes))

    @classmethod
    def local(
        cls,
        *,
        base_port: int,
        name: str = "rmqkit",
        mode: str = DLEDGER.name,
        peers: int | None = None,
        groups: int = 1,
        nameservers: int = 1,
        advertise: str = LOOPBACK,
        proxy: bool = False,
        config: Mapping[str, str] | None = None,
        **changes: Any,
    ) -> ClusterSpec:
        """Return a test cluster that uses the ports from ``base_port`` to ``base_port + local_ports_needed(...) - 1``.

        ``config`` overrides the defaults in ``layout.TEST_CONFIG``; ``changes`` override other fields, such as
        ``version``, ``image`` or ``broker_heap``. For throughput tests set ``java_opts=""`` and ``timer_slack_ms=0``,
        because the defaults are made for quick starts and idle clusters. ``proxy`` adds RocketMQ's proxy for gRPC
        clients.
        """
        peers = mode_of(mode).default_peers if peers is None else peers
        controllers = layout.controllers(nameservers) if mode_of(mode).has_controllers else 0
        if nameservers + controllers > LISTEN_PORT_GAP:
            raise SpecError(
                f"nameservers={nameservers} in a local cluster",
                hint="use fewer NameServers: a local cluster has ten ports for them",
            )
        # NameServers have the first ten ports, with the controllers from the last one down. Each broker has ten more:
        # +0 is its fast port, +2 its listen port, +3 its replication port, and +5 its Raft port.
        servers = tuple(
            NameServerSpec(
                name=f"namesrv{i}",
                host=advertise,
                port=base_port + i,
                uid=layout.NAMESERVER_UID + i,
                controller_port=base_port + LISTEN_PORT_GAP - 1 - i if i < controllers else None,
            )
            for i in range(nameservers)
        )

        def broker(group: int, index: int) -> PeerSpec:
            number = group * peers + index
            first = base_port + LISTEN_PORT_GAP * (number + 1)
            return PeerSpec(
                id=f"n{index}",
                listen_port=first + VIP_OFFSET,
                raft_port=first + 5 if mode_of(mode).has_raft else None,
                host=advertise,
                replication_host=LOOPBACK,  # Raft traffic stays inside the cluster's network
                uid=layout.BROKER_UID + number,
            )

        fields: dict[str, Any] = {
            "name": name,
            "mode": mode,
            "topology": Topology.LOCAL,
            "nameservers": servers,
            "groups": tuple(
                GroupSpec(name=f"RaftNode{group:02d}", peers=tuple(broker(group, index) for index in range(peers)))
                for group in range(groups)
            ),
            "advertise": advertise,
            "proxy_port": base_port + layout.PROXY_OFFSET if proxy else None,
            "config": {**layout.TEST_CONFIG, **(config or {})},
            "java_opts": layout.TEST_JAVA_OPTS,
            "timer_slack_ms": layout.TEST_TIMER_SLACK_MS,
        }
        return cls(**(fields | changes))

    @property
    def image_ref(self) -> str:
        return self.image if self.image is not None else f"rmqkit/rocketmq:{self.version}"

    @property
    def heartbeat_ms(self) -> int | None:
        """The interval of the timing profile; None for RocketMQ's own timers."""
        return None if self.timing == STOCK else heartbeat_ms(self.timing)

    @property
    def namesrv_addr(self) -> str:
        """The addresses of all NameServers, in the format of clients and ``namesrvAddr``: ``a:9876;b:9876``."""
        return ";".join(server.address for server in self.nameservers)

    @property
    def grpc_endpoint(self) -> str:
        """The address of the proxy for gRPC clients; "" if there is no proxy."""
        return "" if self.proxy_port is None else f"{self.advertise}:{self.proxy_port}"

    def group(self, name: str) -> GroupSpec:
        """Return the group with this name. Raises :class:`NotFoundError`."""
        for group in self.groups:
            if group.name == name:
                return group
        names = ", ".join(group.name for group in self.groups)
        raise NotFoundError(f"the cluster has no group {name!r}", hint=f"it has {names}")

    def service_of(self, group: GroupSpec, peer: PeerSpec) -> str:
        """Return the peer's Compose service: its id, or ``<group>-<id>`` with several groups or ``long_names``."""
        short = len(self.groups) == 1 and not self.long_names
        return peer.id.lower() if short else f"{group.name}-{peer.id}".lower()

    def all_peers(self) -> tuple[tuple[GroupSpec, PeerSpec], ...]:
        """Return every peer with its group."""
        return tuple((group, peer) for group in self.groups for peer in group.peers)

    def brokers(self) -> dict[str, tuple[GroupSpec, PeerSpec]]:
        """Return every peer with its group, by the name of its service."""
        return {self.service_of(group, peer): (group, peer) for group, peer in self.all_peers()}

    @property
    def base_port(self) -> int:
        """The first port of the block that contains a local cluster's ports."""
        return min(self.ports()) // 10 * 10

    def proxy_ports(self) -> tuple[int, ...]:
        """Return the proxy's ports: the first is for gRPC clients, the second for remoting clients."""
        return () if self.proxy_port is None else (self.proxy_port, self.proxy_port + 1)

    def ports(self) -> tuple[int, ...]:
        """Return every port on which the cluster listens, sorted. A local cluster publishes exactly these ports.

        They include the fast ports (L-2): followers copy topics from their leader's fast port
        (BrokerOuterAPI.getAllTopicConfig), and Java clients use it with
        ``com.rocketmq.sendMessageWithVIPChannel=true`` (off by default in 4.5.1, 4.9.8 and 5.3.2).
        """
        peers = {port for _, peer in self.all_peers() for port in peer.listening_ports()}
        servers = (server.ports() for server in self.nameservers)
        return tuple(sorted(peers.union(self.proxy_ports(), *servers)))

    def replace(self, **changes: Any) -> ClusterSpec:
        """Return a copy with changed fields, and validate it."""
        return replace(self, **changes)

    def shifted(self, by: int) -> ClusterSpec:
        """Return a copy in which every port is ``by`` higher."""

        def shift(port: int | None) -> int | None:
            return None if port is None else port + by

        def shift_peer(peer: PeerSpec) -> PeerSpec:
            return replace(peer, listen_port=peer.listen_port + by, raft_port=shift(peer.raft_port))

        servers = (replace(s, port=s.port + by, controller_port=shift(s.controller_port)) for s in self.nameservers)
        groups = (replace(group, peers=tuple(map(shift_peer, group.peers))) for group in self.groups)
        return replace(self, nameservers=tuple(servers), groups=tuple(groups), proxy_port=shift(self.proxy_port))

    def advertising(self, address: str) -> ClusterSpec:
        """Return a copy in which every process advertises ``address``."""
        servers = tuple(replace(server, host=address) for server in self.nameservers)
        groups = tuple(
            replace(group, peers=tuple(replace(peer, host=address) for peer in group.peers)) for group in self.groups
        )
        return replace(self, advertise=address, nameservers=servers, groups=groups)

    def to_json(self) -> str:
        """Return the specification as one line of JSON. :meth:`from_json` reads it back."""
        return json.dumps(asdict(self), sort_keys=True, separators=(",", ":"))

    @classmethod
    def from_json(cls, text: str) -> ClusterSpec:
        """Read a specification that :meth:`to_json` wrote. Raises :class:`SpecError` for anything else."""
        try:
            data = json.loads(text)
            data["nameservers"] = tuple(NameServerSpec(**server) for server in data["nameservers"])
            data["groups"] = tuple(
                GroupSpec(name=group["name"], peers=tuple(PeerSpec(**peer) for peer in group["peers"]))
                for group in data["groups"]
            )
            for name, kind in (("acl", AclSpec), ("tls", TlsSpec)):
                if data.get(name) is not None:
                    data[name] = kind(**data[name])
            return cls(**data)
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            raise SpecError(
                f"not a specification in JSON: {error}",
                hint="use the output of ClusterSpec.to_json() from this version of rmqkit",
            ) from None
