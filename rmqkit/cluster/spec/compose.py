"""Render the Compose file of a local cluster. Hosts run the files in ``compose/`` instead."""

import json
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any

from rmqkit.cluster.spec import layout
from rmqkit.cluster.spec.broker_conf import CONF, DATA_DIR, broker_config, nameserver_config, proxy_config
from rmqkit.cluster.spec.layout import LOOPBACK, NET_UID, PROXY_UID
from rmqkit.cluster.spec.spec import NET_SERVICE, PROXY_SERVICE, ClusterSpec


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
            "RMQ_TIMING": spec.timing if is_broker and (spec.fixes or spec.heartbeat_ms is not None) else "",
            "RMQ_FIXES": "true" if is_broker and spec.fixes else "",
            "RMQ_FAKETIME": "yes" if is_broker and spec.own_clocks else "",
            "RMQ_ALLOW_QUEUE_DAMAGE": "true",
            # rmqkit publishes the ports, and warns if others can reach them. Docker hides the clients' addresses.
            "RMQ_ALLOW_VULNERABLE": "true",
            "RMQ_CLUSTER_HOSTS": layout.EVERYWHERE,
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


def escape_dollars(text: str) -> str:
    """Escape dollar signs, which Compose would interpolate."""
    return text.replace("$", "$$")


def with_tls(spec: ClusterSpec, opts: str, *, broker: bool) -> str:
    """Append the JVM options for TLS to ``opts``, whose own options they override."""
    if spec.tls is None:
        return opts
    return f"{opts} {spec.tls.java_opts(broker=broker)}".strip()


def volume_name(service: str) -> str:
    """Return the name of a service's volume in the Compose file. Compose adds the project name as a prefix."""
    return f"{service}-data"
