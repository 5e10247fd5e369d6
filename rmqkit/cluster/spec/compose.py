"""Render Compose files: with fixed values for a local cluster, and with variables for the hosts of a deployment.

The files in ``compose/`` are not rendered. ``tests/unit/cluster/spec/test_stock_compose_file.py`` compares them with
:meth:`ClusterSpec.stock`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from textwrap import indent
from types import MappingProxyType
from typing import Any, Final

from rmqkit.cluster.replication import MODES
from rmqkit.cluster.spec import layout
from rmqkit.cluster.spec.broker_conf import CONF, DATA_DIR, broker_config, nameserver_config, proxy_config
from rmqkit.cluster.spec.layout import LOOPBACK, NET_UID, PROXY_UID
from rmqkit.cluster.spec.security import ACL_PATH, CA_PATH, CERTIFICATE_PATH, KEY_PATH
from rmqkit.cluster.spec.spec import NET_SERVICE, PROXY_SERVICE, ClusterSpec, GroupSpec, NameServerSpec, PeerSpec
from rmqkit.cluster.spec.yaml_text import Anchor, Commented, Merge, Node, yaml_text


@dataclass(frozen=True, slots=True)
class VariableDoc:
    """The description of a variable, and its section in ``.env``."""

    section: str
    text: str


_SERVICES: Final = "Services on this host"
_ADDRESSES: Final = "Addresses and ports"
_NAMES: Final = "Names and users"
_RESOURCES: Final = "Resources and behaviour"
_BUILD: Final = "Image and build"

REPLICAS = VariableDoc(_SERVICES, "1 runs the service on this host, 0 turns it off")
STORE = VariableDoc(_SERVICES, "volume name, or a host directory that the service's uid can write to")
ACL_FILE = VariableDoc(_SERVICES, "path of plain_acl.yml; only root and its group may read it (mode 640)")
TLS_FILES = {
    CERTIFICATE_PATH: (
        "RMQ_TLS_CERTIFICATE",
        VariableDoc(_SERVICES, "certificate chain of the services on this host (PEM)"),
    ),
    KEY_PATH: (
        "RMQ_TLS_KEY",
        VariableDoc(_SERVICES, "private key (PKCS#8); only root and its group may read it (mode 640)"),
    ),
    CA_PATH: ("RMQ_TLS_CA", VariableDoc(_SERVICES, "certificate of the CA that signed every host's certificate")),
}

HOST = VariableDoc(_ADDRESSES, "address for clients and other brokers (brokerIP1)")
PORT = VariableDoc(_ADDRESSES, "client port; a broker also opens this port minus 2, and reserves this port plus 1")
RAFT_HOST = VariableDoc(_ADDRESSES, "address for Raft traffic, if it differs from the broker's address")
RAFT_PORT = VariableDoc(_ADDRESSES, "port for Raft traffic")
NAMESRV_HOST = VariableDoc(_ADDRESSES, "address at which brokers reach this NameServer")
NAMESRV_PORT = VariableDoc(_ADDRESSES, "listen port of the NameServer")
CONTROLLER_PORT = VariableDoc(_ADDRESSES, "port of the NameServer's controller")
CONTROLLER_ADDR = VariableDoc(_ADDRESSES, "all controllers, e.g. 10.0.0.1:9877;10.0.0.2:9877;10.0.0.3:9877")
CONTROLLER_PEERS = VariableDoc(
    _ADDRESSES, "controllers with ids, e.g. n0-10.0.0.1:9877;n1-10.0.0.2:9877;n2-10.0.0.3:9877"
)
NAMESRV_ADDR = VariableDoc(_ADDRESSES, "all NameServers, e.g. 10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876")

CLUSTER_NAME = VariableDoc(_NAMES, "name of the cluster")
GROUP = VariableDoc(_NAMES, "name of the broker group (brokerName)")
PEER_ID = VariableDoc(_NAMES, "the broker's id in its group: one letter and a number")
UID = VariableDoc(_NAMES, "user id of the process; must be unique and not 0")

NAMESRV_HEAP = VariableDoc(_RESOURCES, "heap size of a NameServer (production: 4g)")
BROKER_HEAP = VariableDoc(_RESOURCES, "heap size of a broker (production: 8g)")
BROKER_DIRECT = VariableDoc(_RESOURCES, "direct memory of a broker; defaults to the heap size")
JAVA_OPTS = VariableDoc(_RESOURCES, "additional JVM options")
TIMING = VariableDoc(_RESOURCES, "timing profile: stock, or e.g. 500ms for faster failovers")
MEMORY = VariableDoc(_RESOURCES, "memory limit including page cache, e.g. 16g; 0 means no limit")
SEND_THREADS = VariableDoc(_RESOURCES, "threads that handle sends; auto means one per core")
RETENTION = VariableDoc(_RESOURCES, "hours for which messages are kept, consumed or not (fileReservedTime)")
FLUSH = VariableDoc(_RESOURCES, "SYNC_FLUSH waits for the disk, ASYNC_FLUSH does not; DLedger needs the fixes for it")
REPAIRS = VariableDoc(_RESOURCES, "repairs without which DLedger loses messages in a power failure (docs/fixes.md)")
RESTART_POLICY = VariableDoc(_RESOURCES, "restart policy; use `no` for failover drills")
STOP_TIME = VariableDoc(_RESOURCES, "how long Docker waits for a clean stop")
OPEN_FILES = VariableDoc(_RESOURCES, "open file limit (production: 655350); at most Docker's own limit")
HEALTH_INTERVAL = VariableDoc(_RESOURCES, "interval between health checks")
LOG_SIZE = VariableDoc(_RESOURCES, "size at which a container's log is rotated")
LOG_FILES = VariableDoc(_RESOURCES, "number of log files to keep")

VERSION = VariableDoc(_BUILD, "release (e.g. 4.9.8) or branch; also the image tag")
ALLOW_VULNERABLE = VariableDoc(_BUILD, "true starts a version that lets anyone run commands (allow_vulnerable)")
IMAGE = VariableDoc(_BUILD, "image for all services")
PULL = VariableDoc(_BUILD, "set to `missing` to pull from your own registry")

_INNERMOST_VARIABLE = re.compile(r"\$\{\w+:-([^${}]*)\}")


@dataclass(frozen=True, slots=True)
class Variable:
    """A variable of the file, with its default if no other variable is set."""

    name: str
    default: str
    meaning: VariableDoc


@dataclass(frozen=True, slots=True)
class ComposeFile:
    """A rendered file and its variables, in the order of their first use."""

    text: str
    variables: Mapping[str, Variable]


def local_compose_file(
    spec: ClusterSpec,
    *,
    labels: Mapping[str, str],
    publish: Sequence[str] = (),
    disks: Mapping[str, str] = MappingProxyType({}),
) -> str:
    """Return the Compose file of a local cluster, as JSON. Equal specifications give equal bytes.

    ``labels``: labels for every container, network and volume.
    ``publish``: addresses of the engine's host on which the ports are published. By default these are loopback and the
    address that the cluster advertises.
    ``disks``: the device of each service whose store is on a disk of its own.
    """
    cluster_labels = {**labels, layout.LABEL_VERSION: spec.version}
    defaults = {
        "image": spec.image_ref,
        "pull_policy": "never",
        "cap_drop": ["ALL"],
        "security_opt": ["no-new-privileges:true"],
        "stop_signal": "SIGKILL",  # a graceful shutdown would add seconds to each test run
        # Readiness is checked over the protocol. Probes every few seconds would take the test's processor time.
        "healthcheck": {"disable": True},
    }
    net_labels = {**cluster_labels, layout.LABEL_ROLE: layout.ROLE_NET}
    # Ports can only be published on an IP address, and only that consists of digits and dots.
    own_address = spec.advertise if spec.advertise.replace(".", "").isdigit() else LOOPBACK
    addresses = publish or dict.fromkeys([LOOPBACK, own_address])
    services: dict[str, Any] = {
        # The container that owns the network namespace: one address for clients, peers and followers.
        NET_SERVICE: {
            **defaults,
            "command": ["idle"],
            "user": str(NET_UID),
            "ports": [f"{address}:{port}:{port}" for address in addresses for port in spec.ports()],
            "tmpfs": [DATA_DIR],  # replaces the image's anonymous volume, which would be left behind
            "labels": net_labels,
        }
    }
    volumes: dict[str, Any] = {}

    def add(name: str, role: str, command: str, uid: int, config: Mapping[str, str], **own_labels: str) -> None:
        is_broker = role == layout.ROLE_BROKER
        java_opts = layout.proxy_java_opts(spec.java_opts) if role == layout.ROLE_PROXY else spec.java_opts
        environment = {
            "RMQ_HEAP": spec.broker_heap if is_broker else spec.nameserver_heap,
            "RMQ_JAVA_OPTS": with_tls(spec, java_opts, broker=is_broker),
            "RMQ_TIMER_SLACK_MS": str(spec.timer_slack_ms or ""),
            "RMQ_TIMING": spec.timing if is_broker and spec.heartbeat_ms is not None else "",
            "RMQ_FIXES": "true" if is_broker and spec.fixes else "",
            "RMQ_FAKETIME": "yes" if is_broker and spec.own_clocks else "",
            "RMQ_ALLOW_VULNERABLE": "true",  # rmqkit publishes the ports, and warns if others can reach them
        }
        own_labels = {**cluster_labels, layout.LABEL_ROLE: role, layout.LABEL_PEER: name, **own_labels}
        has_volume = spec.store.startswith(("volume", "limited:"))
        store = volume_name(name) if has_volume else f"{spec.store}/{name}"
        services[name] = {
            **defaults,
            "network_mode": f"service:{NET_SERVICE}",
            "command": [command],
            "user": str(uid),
            "environment": {key: value for key, value in environment.items() if value}
            | {f"{CONF}{key}": value for key, value in config.items()},
            "volumes": [f"{store}:{DATA_DIR}"],
            "labels": own_labels,
        }
        if has_volume:
            disk = {"driver_opts": {"type": "ext4", "device": disks[name]}} if name in disks else {}
            volumes[volume_name(name)] = {**disk, "labels": own_labels}

    for server in spec.nameservers:
        add(server.name, layout.ROLE_NAMESERVER, "namesrv", server.uid, nameserver_config(spec, server))
    for name, (group, peer) in spec.brokers().items():
        peer_labels = {layout.LABEL_GROUP: group.name, layout.LABEL_PEER: peer.id}
        add(name, layout.ROLE_BROKER, "broker", peer.uid, broker_config(spec, group, peer), **peer_labels)
        services[name]["depends_on"] = [server.name for server in spec.nameservers]
    if spec.proxy_port is not None:  # exits if no master is registered yet: start it after the brokers
        add(PROXY_SERVICE, layout.ROLE_PROXY, "proxy", PROXY_UID, proxy_config(spec))
    tree = {
        "name": spec.name,
        "services": services,
        "networks": {"default": {"labels": net_labels}},
        "volumes": volumes,
    }
    return escape_dollars(json.dumps(tree, indent=2, ensure_ascii=False))


def compose_file(spec: ClusterSpec) -> ComposeFile:
    """Render the Compose file for the hosts of a deployment. Equal specifications give equal bytes.

    Each value is a variable with a default, ``${VARIABLE:-value}``. All hosts have the same file, whose services are
    off by default; variables turn on those of a host.
    """
    renderer = _Renderer(spec)
    blocks = []
    for key, value in renderer.document().items():
        if key == "services" and isinstance(value, Mapping):
            services = (indent(yaml_text({name: service}), "  ") for name, service in value.items())
            blocks.append("services:\n" + "\n".join(services))
        else:
            blocks.append(yaml_text({key: value}))
    return ComposeFile(_header(spec) + "\n".join(blocks), renderer.variables)


def escape_dollars(text: str) -> str:
    """Escape dollar signs, which Compose would interpolate."""
    return text.replace("$", "$$")


def with_tls(spec: ClusterSpec, opts: str, *, broker: bool) -> str:
    """Append the JVM options for TLS to ``opts``, so that no variable can remove them."""
    if spec.tls is None:
        return opts
    return f"{opts} {spec.tls.java_opts(broker=broker)}".strip()


def volume_name(service: str) -> str:
    """Return the name of a service's volume in the Compose file. Compose adds the project name as a prefix."""
    return f"{service}-data"


def variable_prefix(service: str) -> str:
    """Return the prefix of a service's variables: ``RMQ_RAFTNODE01_N0`` for ``raftnode01-n0``."""
    return "RMQ_" + service.upper().replace("-", "_")


_PER_PEER_KEYS: Final = ("listenPort", "brokerIP1", "brokerIP2", "dLegerSelfId", "brokerId")
_KEY_COMMENTS: Final = {
    "namesrvAddr": "All NameServers, separated by ';'. A broker registers with each one.",
    "dLegerPeers": "Must be the same on all brokers. Use IP addresses: before 4.8.0, a host name cannot contain '-'.",
    "allAckInSyncStateSet": "Acknowledge a message only when all brokers in the SyncStateSet (at least two) have it.\n"
    "By default, the master acknowledges it alone, and it can be lost if the master dies.",
}
"""Comments for keys of broker.conf."""


class _Renderer:
    """Build the content of the file for hosts."""

    def __init__(self, spec: ClusterSpec) -> None:
        self.spec = spec
        self.variables: dict[str, Variable] = {}

    def value(self, name: str, default: str | int, meaning: VariableDoc, *, nested: bool = False) -> str:
        """Return ``${name:-default}``. A ``nested`` default contains variables itself, and is not escaped."""
        text = str(default) if nested else escape_dollars(str(default))
        resolved = text
        while _INNERMOST_VARIABLE.search(resolved):
            resolved = _INNERMOST_VARIABLE.sub(r"\1", resolved)
        self.variables.setdefault(name, Variable(name, resolved, meaning))
        return f"${{{name}:-{text}}}"

    def document(self) -> Mapping[str, Node]:
        tree: dict[str, Node] = {
            "name": self.spec.name,
            "x-process": Commented(Anchor("process", self._process()), "Settings shared by all processes."),
            "x-nameserver-environment": Commented(
                Anchor("nameserver-environment", self._nameserver_environment()),
                "Shared by all NameServers. RMQ_CONF_<key>=<value> becomes a line of namesrv.conf.",
            ),
        }
        for group in self.spec.groups:
            anchor = self._anchor(group)
            tree[f"x-{anchor}"] = Commented(
                Anchor(anchor, self._group_environment(group)),
                "Shared by all brokers of the group. RMQ_CONF_<key>=<value> becomes a line of broker.conf.",
            )
        services: dict[str, Node] = {server.name: self._nameserver(server) for server in self.spec.nameservers}
        services |= {name: self._broker(name, group, peer) for name, (group, peer) in self.spec.brokers().items()}
        tree["services"] = services
        if self.spec.store == "volume":
            tree["volumes"] = Commented(
                {volume_name(name): {} for name in services},
                "`docker compose down` keeps the stores. `down -v` deletes them, including all messages.\n"
                "Do not add labels or options later: if a definition changes, Compose offers to recreate the volume,\n"
                "empty.",
            )
        return tree

    # Shared settings

    def _version(self) -> str:
        return self.value("RMQ_VERSION", self.spec.version, VERSION)

    def _process(self) -> dict[str, Node]:
        image = escape_dollars(self.spec.image) if self.spec.image is not None else f"rmqkit/rocketmq:{self._version()}"
        files = self.value("RMQ_NOFILE", 16384, OPEN_FILES)
        return {
            "image": self.value("RMQ_IMAGE", image, IMAGE, nested=True),
            "cap_drop": Commented(["ALL"], "The services need no capabilities and do not run as root."),
            "security_opt": ["no-new-privileges:true"],
            "pull_policy": Commented(
                self.value("RMQ_PULL_POLICY", "never", PULL),
                "By default, the image is built locally and never pulled from a registry.",
            ),
            "network_mode": Commented(
                "host", "A broker advertises one address, which both clients and other brokers must be able to reach."
            ),
            "restart": Commented(
                self.value("RMQ_RESTART", "unless-stopped", RESTART_POLICY),
                "Docker restarts a dead broker within seconds, and it often becomes the leader again. For a drill,\n"
                "set RMQ_RESTART=no so that the other brokers have time to elect a new leader.",
            ),
            "stop_grace_period": Commented(
                self.value("RMQ_STOP_GRACE", "30s", STOP_TIME),
                "A clean stop takes about 5 s (14 s on 5.3.2). If Docker kills a broker before it has stopped,\n"
                "the broker checks its newest files at the next start.",
            ),
            "ulimits": Commented(
                {"nofile": {"soft": files, "hard": files}},
                "Each store file and connection needs a descriptor. Containers do not start if this exceeds\n"
                "Docker's own limit.",
            ),
            "healthcheck": Commented(
                {
                    "test": ["CMD", "rmq", "health"],
                    "interval": self.value("RMQ_HEALTH_INTERVAL", "5s", HEALTH_INTERVAL),
                    "timeout": "30s",
                    "retries": 3,
                    "start_period": "10m",
                },
                "Checks that the process listens on its ports, without starting a JVM.\n"
                "A slow machine or a large store needs minutes. The first successful check ends the start period.",
            ),
            "logging": {
                "driver": "json-file",
                "options": {
                    "max-size": self.value("RMQ_LOG_MAX_SIZE", "50m", LOG_SIZE),
                    "max-file": self.value("RMQ_LOG_MAX_FILES", 5, LOG_FILES),
                },
            },
        }

    # Services

    def _service(self, name: str, *, broker: bool, uid: int, labels: Mapping[str, str], **own: Node) -> Node:
        """Return a service with its ``own`` keys. ``labels`` must be escaped for Compose."""
        prefix = variable_prefix(name)
        command = "broker" if broker else "namesrv"
        role = layout.ROLE_BROKER if broker else layout.ROLE_NAMESERVER
        labels = {layout.LABEL_VERSION: self._version(), layout.LABEL_ROLE: role, **labels}
        store = volume_name(name) if self.spec.store == "volume" else f"{escape_dollars(self.spec.store)}/{name}"
        replicas = self.value(prefix, 0, REPLICAS)
        store = self.value(f"{prefix}_STORE", store, STORE, nested=True)
        return {
            "<<": Merge("process"),
            "command": [command],
            "user": self.value(f"{prefix}_UID", uid, UID),
            **own,
            "volumes": [f"{store}:{DATA_DIR}", *self._mounts(broker=broker)],
            "labels": labels,
            "deploy": {"replicas": replicas},
            "mem_limit": self.value(f"RMQ_{command.upper()}_MEMORY", 0, MEMORY),
        }

    def _nameserver(self, server: NameServerSpec) -> Node:
        environment: dict[str, Node] = {"<<": Merge("nameserver-environment")}
        for key, value in nameserver_config(self.spec, server).items():
            environment[f"RMQ_CONF_{key}"] = self._nameserver_value(server, key, value)
        labels = {layout.LABEL_PEER: server.name}
        return self._service(server.name, broker=False, uid=server.uid, labels=labels, environment=environment)

    def _broker(self, name: str, group: GroupSpec, peer: PeerSpec) -> Node:
        config = broker_config(self.spec, group, peer)
        environment: dict[str, Node] = {"<<": Merge(self._anchor(group))}
        shared = broker_config(self.spec, group, replace(group.peers[0], config={}))
        own = [key for key in config if config[key] != shared.get(key) and key not in peer.config]
        per_peer = [key for key in _PER_PEER_KEYS if key in config]
        for key in per_peer + own:
            environment[f"RMQ_CONF_{key}"] = self._broker_value(group, peer, key, config[key])
        environment |= {f"RMQ_CONF_{key}": escape_dollars(value) for key, value in peer.config.items()}
        started = Commented(
            {server.name: {"condition": "service_started", "required": False} for server in self.spec.nameservers},
            "Start local NameServers first: a broker that finds none does not register until 10 s later.",
        )
        labels = {
            layout.LABEL_GROUP: self._broker_value(group, peer, "brokerName", group.name),
            layout.LABEL_PEER: self._broker_value(group, peer, "dLegerSelfId", peer.id),
        }
        return self._service(
            name, broker=True, uid=peer.uid, labels=labels, depends_on=started, environment=environment
        )

    # Environment

    def _nameserver_environment(self) -> dict[str, Node]:
        return {
            "RMQ_HEAP": self.value("RMQ_NAMESRV_HEAP", self.spec.nameserver_heap, NAMESRV_HEAP),
            "RMQ_JAVA_OPTS": self._java_opts("RMQ_NAMESRV_JAVA_OPTS", broker=False),
            **self._common_environment(),
        }

    def _common_environment(self) -> dict[str, Node]:
        environment: dict[str, Node] = {
            "RMQ_ALLOW_VULNERABLE": self.value("RMQ_ALLOW_VULNERABLE", "false", ALLOW_VULNERABLE)
        }
        # Other clusters do without this list, or Compose would restart every process when a group is added.
        if all(peer.host in (LOOPBACK, "localhost") for _, peer in self.spec.all_peers()):
            addresses = [self._namesrv_addr()]
            for group, peer in self.spec.all_peers():
                addresses.append(self._broker_value(group, peer, "brokerIP1", peer.host))
            environment["RMQ_CLUSTER_ADDRESSES"] = ";".join(addresses)
        return environment

    def _namesrv_addr(self) -> str:
        addresses = (f"{self._host_of(server)}:{self._port_of(server)}" for server in self.spec.nameservers)
        return self.value("RMQ_NAMESRV_ADDR", ";".join(addresses), NAMESRV_ADDR, nested=True)

    def _java_opts(self, variable: str, *, broker: bool) -> str:
        return with_tls(self.spec, self.value(variable, self.spec.java_opts, JAVA_OPTS), broker=broker)

    def _group_environment(self, group: GroupSpec) -> dict[str, Node]:
        """Return the environment that all brokers of ``group`` share, without the keys that differ for each peer."""
        first = replace(group.peers[0], config={})
        environment: dict[str, Node] = {
            "RMQ_HEAP": self.value("RMQ_BROKER_HEAP", self.spec.broker_heap, BROKER_HEAP),
            "RMQ_DIRECT": self.value("RMQ_BROKER_DIRECT", "", BROKER_DIRECT),
            "RMQ_JAVA_OPTS": self._java_opts("RMQ_BROKER_JAVA_OPTS", broker=True),
            **self._common_environment(),
            "RMQ_TIMING": self.value("RMQ_TIMING", self.spec.timing, TIMING),
        }
        if MODES[self.spec.mode].has_raft:
            environment |= {name: self.value(name, "true", REPAIRS) for name in ("RMQ_FIXES", "RMQ_REBUILD_QUEUES")}
        for key, value in broker_config(self.spec, group, first).items():
            if key not in _PER_PEER_KEYS:
                text = self._broker_value(group, first, key, value)
                environment[f"RMQ_CONF_{key}"] = Commented(text, _KEY_COMMENTS[key]) if key in _KEY_COMMENTS else text
        return environment

    def _broker_value(self, group: GroupSpec, peer: PeerSpec, key: str, value: str) -> str:
        """Return the value of a broker.conf key as text for the file, with its variable if it has one."""
        if key == "namesrvAddr":
            return self._namesrv_addr()
        if key == "controllerAddr":
            return self.value("RMQ_CONTROLLER_ADDR", self._controllers(), CONTROLLER_ADDR, nested=True)
        if key == "dLegerPeers":
            return ";".join(self._raft_peer(group, other) for other in group.peers)
        prefix = variable_prefix(self.spec.service_of(group, peer))
        if key == "brokerIP2" and value == peer.host:
            key = "brokerIP1"
        group_variable = "RMQ_GROUP" if len(self.spec.groups) == 1 else f"{variable_prefix(group.name)}_NAME"
        variables = {
            "listenPort": (f"{prefix}_PORT", PORT),
            "brokerIP1": (f"{prefix}_HOST", HOST),
            "dLegerSelfId": (f"{prefix}_ID", PEER_ID),
            "brokerClusterName": ("RMQ_CLUSTER_NAME", CLUSTER_NAME),
            "brokerName": (group_variable, GROUP),
            "dLegerGroup": (group_variable, GROUP),
            "sendMessageThreadPoolNums": ("RMQ_SEND_THREADS", SEND_THREADS),
            "fileReservedTime": ("RMQ_RETENTION_HOURS", RETENTION),
            "flushDiskType": ("RMQ_FLUSH", FLUSH),
        }
        if key in variables:
            variable, meaning = variables[key]
            return self.value(variable, value, meaning)
        return escape_dollars(value)

    def _nameserver_value(self, server: NameServerSpec, key: str, value: str) -> str:
        """Return the value of a namesrv.conf key as text for the file, with its variable if it has one."""
        if key == "listenPort":
            return self._port_of(server)
        if key == "controllerDLegerPeers":
            peers = self._controllers(ids=True)
            return self.value("RMQ_CONTROLLER_PEERS", peers, CONTROLLER_PEERS, nested=True)
        return escape_dollars(value)

    def _controllers(self, *, ids: bool = False) -> str:
        """Return the addresses of all controllers, as brokers need them, or with their ids, as controllers do."""
        addresses = []
        for server in self.spec.nameservers:
            if server.controller_port is None:
                continue
            prefix = variable_prefix(server.name)
            host = self._host_of(server)
            port = self.value(f"{prefix}_CONTROLLER_PORT", server.controller_port, CONTROLLER_PORT)
            own_id = f"{nameserver_config(self.spec, server)['controllerDLegerSelfId']}-" if ids else ""
            addresses.append(f"{own_id}{host}:{port}")
        return ";".join(addresses)

    def _raft_peer(self, group: GroupSpec, peer: PeerSpec) -> str:
        prefix = variable_prefix(self.spec.service_of(group, peer))
        peer_id = self.value(f"{prefix}_ID", peer.id, PEER_ID)
        address = self.value(f"{prefix}_HOST", peer.host, HOST)
        raft = self.value(f"{prefix}_RAFT_HOST", peer.replication_host or address, RAFT_HOST, nested=True)
        port = self.value(f"{prefix}_RAFT_PORT", peer.replication_port, RAFT_PORT)
        return f"{peer_id}-{raft}:{port}"

    def _host_of(self, server: NameServerSpec) -> str:
        return self.value(f"{variable_prefix(server.name)}_HOST", server.host, NAMESRV_HOST)

    def _port_of(self, server: NameServerSpec) -> str:
        return self.value(f"{variable_prefix(server.name)}_PORT", server.port, NAMESRV_PORT)

    def _anchor(self, group: GroupSpec) -> str:
        return "broker-environment" if len(self.spec.groups) == 1 else f"{group.name.lower()}-environment"

    def _mounts(self, *, broker: bool) -> list[Node]:
        """Return bind mounts for secret files. The engine must not create folders in place of missing files."""
        sources: dict[str, str] = {}
        if broker and self.spec.acl is not None:
            sources[ACL_PATH] = self.value("RMQ_ACL_FILE", self.spec.acl.file, ACL_FILE)
        if self.spec.tls is not None:
            for target, source in self.spec.tls.files().items():
                variable, meaning = TLS_FILES[target]
                sources[target] = self.value(variable, source, meaning)
        bind: Node = {"create_host_path": False}
        return [
            {"type": "bind", "source": source, "target": target, "read_only": True, "bind": bind}
            for target, source in sources.items()
        ]


_USAGE: Final = """\
Every host has the same Compose file. The host's `.env` file selects its services and lists the addresses of all
hosts. Without that file, nothing starts. Build the image once, and copy it to each host with
`docker save | docker load`.

    docker compose up -d --wait
    docker compose ps
    docker compose down         # keeps the stores; -v deletes the volumes and all messages in them

Notes
  - The services use the host's network, so this file works only on Linux.
  - If all addresses are 127.0.0.1, the ports are open only there. With any other address, they are open on every
    interface, without a password: set up a firewall. On RocketMQ up to 4.9.6 (which includes store_with_dledger)
    and 5.0.0 to 5.1.1, anyone who can reach them can run commands in the containers.
    These versions then refuse to start, unless the specification has `allow_vulnerable: true`.
  - Both clients and the other brokers must be able to reach each broker's address.
  - If you move a store, keep its broker's id (n0, ...) and the user id that owns its files."""


def _header(spec: ClusterSpec) -> str:
    """Return the comment at the top of the file: its content, and how to use it."""
    servers = ", ".join(server.name for server in spec.nameservers)
    groups = ", ".join(f"{group.name} ({', '.join(peer.id for peer in group.peers)})" for group in spec.groups)
    lines = [
        f"Apache RocketMQ {MODES[spec.mode].title}. NameServers: {servers}. Broker groups: {groups}.",
        "Generated by `rmqkit render`. Do not edit this file: change the specification and render again.",
        "",
        *_USAGE.splitlines(),
    ]
    return "".join(f"# {line}".rstrip() + "\n" for line in lines) + "\n"


def group_by_section(variables: Mapping[str, Variable]) -> dict[str, list[Variable]]:
    """Return the variables of each section. Those with the same description are next to each other."""
    by_meaning: dict[VariableDoc, list[Variable]] = {}
    for variable in variables.values():
        by_meaning.setdefault(variable.meaning, []).append(variable)
    sections: dict[str, list[Variable]] = {name: [] for name in (_SERVICES, _ADDRESSES, _NAMES, _RESOURCES, _BUILD)}
    for meaning, rows in by_meaning.items():
        sections[meaning.section] += rows
    return {name: rows for name, rows in sections.items() if rows}
