"""Derive broker.conf, namesrv.conf and rmq-proxy.json from a specification."""

from typing import Final

from rmqkit.cluster.replication import Membership, mode_of
from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.cluster.spec.spec import ClusterSpec, GroupSpec, NameServerSpec, PeerSpec, Topology

DATA_DIR: Final = "/var/lib/rocketmq"
"""The image's volume, with the store, the logs and user.home."""
STORE_DIR: Final = f"{DATA_DIR}/store"
CONF: Final = "RMQ_CONF_"
"""Environment variables with this prefix become keys of broker.conf or namesrv.conf in the image's entrypoint."""


def namesrv_addr_for_brokers(spec: ClusterSpec) -> str:
    """Return ``namesrvAddr`` for brokers. In a local cluster this is always loopback, whatever it advertises."""
    return ";".join(f"{_internal_host(spec, server.host)}:{server.port}" for server in spec.nameservers)


def _internal_host(spec: ClusterSpec, host: str) -> str:
    """Return the address at which the cluster's own processes reach ``host``: in a local cluster, that is loopback."""
    return LOOPBACK if spec.topology is Topology.LOCAL else host


def broker_config(spec: ClusterSpec, group: GroupSpec, peer: PeerSpec) -> dict[str, str]:
    """Return the broker.conf of one peer. The cluster's extra keys override these values, the peer's override both."""
    own = Membership(group.name, peer.id, {other.id: other.replication_address for other in group.peers})
    host = _internal_host(spec, peer.replication_host or peer.host)
    mode = mode_of(spec.mode)
    config = {
        "brokerClusterName": spec.broker_cluster_name,
        "brokerName": group.name,
        "listenPort": str(peer.listen_port),
        "namesrvAddr": namesrv_addr_for_brokers(spec),
        # By default a broker advertises the first network interface that it finds, which is often docker0. Followers
        # copy topics and offsets from the advertised address.
        "brokerIP1": peer.host,
        "storePathRootDir": STORE_DIR,
        "storePathCommitLog": f"{STORE_DIR}/commitlog",
        **mode.broker_config(own, host=host, controllers=_controllers(spec)),
    }
    if spec.topology is Topology.LOCAL:
        config |= mode.local_broker_config()
    else:
        config["enablePropertyFilter"] = "true"  # test clusters have it in layout.TEST_CONFIG
    if spec.topology is Topology.HOST or spec.fixes:
        config["flushDiskType"] = "SYNC_FLUSH"
    if spec.acl is not None:
        config["aclEnable"] = "true"
    return {**config, **spec.config, **peer.config}


def nameserver_config(spec: ClusterSpec, server: NameServerSpec) -> dict[str, str]:
    """Return the namesrv.conf of one NameServer, with the controller inside it if there is one."""
    controller = _controller_address(spec, server)
    mode = mode_of(spec.mode)
    embedded = mode.nameserver_config(controller, _controllers(spec), timing=spec.timing) if controller else {}
    return {"listenPort": str(server.port), **embedded, **spec.nameserver_config}


def _controllers(spec: ClusterSpec) -> list[str]:
    return [_controller_address(spec, server) for server in spec.nameservers if server.controller_port is not None]


def _controller_address(spec: ClusterSpec, server: NameServerSpec) -> str:
    """Return the address of the controller inside a NameServer; "" if it has none."""
    return "" if server.controller_port is None else f"{_internal_host(spec, server.host)}:{server.controller_port}"


def proxy_config(spec: ClusterSpec, ports: tuple[int, ...] = ()) -> dict[str, str]:
    """Return the rmq-proxy.json of the proxy for gRPC clients, by default with the ports in ``spec``."""
    grpc_port, remoting_port = ports or spec.proxy_ports()
    return {
        "rocketMQClusterName": spec.broker_cluster_name,
        "namesrvAddr": namesrv_addr_for_brokers(spec),
        "grpcServerPort": str(grpc_port),
        "remotingListenPort": str(remoting_port),
        # Otherwise, clients behind a forwarded port are sent to the port above.
        "useEndpointPortFromRequest": "true",
        # How long the proxy goes on sending to a dead leader. With RocketMQ's own 20 s, a failover takes clients 11 s
        # instead of less than one.
        "topicRouteServiceCacheRefreshSeconds": "1",
    }
