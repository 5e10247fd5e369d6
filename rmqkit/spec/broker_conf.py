"""Derive broker.conf, namesrv.conf and rmq-proxy.json from a specification."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from rmqkit.spec.layout import CONTROLLER, DLEDGER, LOOPBACK, MASTER_SLAVE, SINGLE
from rmqkit.spec.spec import ClusterSpec, GroupSpec, NameServerSpec, PeerSpec, Topology, follower_broker_id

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
    return {
        "brokerClusterName": spec.cluster_name,
        "brokerName": group.name,
        "listenPort": str(peer.listen_port),
        "namesrvAddr": namesrv_addr_for_brokers(spec),
        # By default a broker advertises the first network interface that it finds, which is often docker0. Followers
        # copy topics and offsets from the advertised address.
        "brokerIP1": peer.host,
        "storePathRootDir": STORE_DIR,
        "storePathCommitLog": f"{STORE_DIR}/commitlog",
        **MODE_CONFIG[spec.mode](spec, group, peer),
        **({"aclEnable": "true"} if spec.acl is not None else {}),
        **spec.config,
        **peer.config,
    }


def dledger_config(_spec: ClusterSpec, group: GroupSpec, peer: PeerSpec) -> dict[str, str]:
    """Return the keys that make a broker a DLedger peer of its group."""
    return {
        "enableDLegerCommitLog": "true",
        "dLegerGroup": group.name,
        "dLegerPeers": group.dledger_peers,
        "dLegerSelfId": peer.id,
        # Without this key, killed brokers of 5.2.0 and later do not deliver their last messages (rocketmq #9084).
        # Earlier versions do not need it, and ignore it.
        "recheckReputOffsetFromCq": "true",
        # Every broker starts as a slave until it is elected. Otherwise, a leader that is killed and restarted before
        # the others notice accepts messages before it has counted its queues. It then assigns offsets twice, and the
        # second message is never delivered (docs/known-bugs.md). Before 4.6, a starting broker would also replace the
        # leader at the NameServer (rocketmq #1464).
        "brokerRole": "SLAVE",
        "brokerId": str(follower_broker_id(peer.id)),
    }


def controller_config(spec: ClusterSpec, group: GroupSpec, peer: PeerSpec) -> dict[str, str]:
    """Return the keys that let the controllers choose the master of a group, and protect acknowledged messages.

    The controllers assign roles and broker ids. With RocketMQ's own values, ``allAckInSyncStateSet=false`` and
    ``minInSyncReplicas=1``, the master acknowledges messages that no other broker has. They are lost if it dies.
    """
    return {
        "enableControllerMode": "true",
        "controllerAddr": ";".join(
            f"{_internal_host(spec, server.host)}:{server.controller_port}"
            for server in spec.nameservers
            if server.controller_port is not None
        ),
        # RocketMQ does not use this key without DLedger. It lets rmqkit recognize a peer by its configuration.
        "dLegerSelfId": peer.id,
        # Replicas copy the log from this address. Its default is the first network interface, as for brokerIP1.
        "brokerIP2": _internal_host(spec, peer.raft_host or peer.host),
        "allAckInSyncStateSet": "true",
        # Two copies, so that a new master does not acknowledge a message that only it has. A group of two would
        # accept no message while one of them is down.
        "minInSyncReplicas": "2" if len(group.peers) > 2 else "1",
        # How soon a restarted replica is in sync again, and sees the last messages. The default is 5000.
        "haSendHeartbeatInterval": "500",
        # How long a frozen replica holds up all messages. The default is 20000.
        "haHousekeepingInterval": "3000",
    }


def fixed_master_config(spec: ClusterSpec, group: GroupSpec, peer: PeerSpec) -> dict[str, str]:
    """Return the keys of a group whose first peer is always the master. The others copy its log."""
    number, is_alone = [member.id for member in group.peers].index(peer.id), len(group.peers) == 1
    return {
        # Before 5.0, a SYNC_MASTER without slaves reports an error for each message.
        "brokerRole": "ASYNC_MASTER" if is_alone else "SLAVE" if number else "SYNC_MASTER",
        "brokerId": str(number),
        "brokerIP2": _internal_host(spec, peer.raft_host or peer.host),
        # Since 5.0, the default is 1: a SYNC_MASTER then waits for no slave.
        "inSyncReplicas": "1" if is_alone else "2",
        "haSendHeartbeatInterval": "500",
    }


MODE_CONFIG: Final[Mapping[str, Callable[[ClusterSpec, GroupSpec, PeerSpec], dict[str, str]]]] = {
    DLEDGER: dledger_config,
    CONTROLLER: controller_config,
    MASTER_SLAVE: fixed_master_config,
    SINGLE: fixed_master_config,
}
"""The keys of each replication mode in ``broker.conf``."""


def nameserver_config(spec: ClusterSpec, server: NameServerSpec) -> dict[str, str]:
    """Return the namesrv.conf of one NameServer, with the controller inside it if there is one."""
    return {"listenPort": str(server.port), **_embedded_controller_config(spec, server), **spec.nameserver_config}


def _embedded_controller_config(spec: ClusterSpec, server: NameServerSpec) -> dict[str, str]:
    if server.controller_port is None:
        return {}
    peers = {
        f"n{number}": member for number, member in enumerate(spec.nameservers) if member.controller_port is not None
    }
    return {
        "enableControllerInNamesrv": "true",
        "controllerDLegerGroup": "controllers",
        "controllerDLegerPeers": ";".join(
            f"{name}-{_internal_host(spec, member.host)}:{member.controller_port}" for name, member in peers.items()
        ),
        "controllerDLegerSelfId": next(name for name, member in peers.items() if member == server),
        "mappedFileSize": "16777216",
    }


def proxy_config(spec: ClusterSpec) -> dict[str, str]:
    """Return the rmq-proxy.json of the proxy for gRPC clients."""
    grpc_port, remoting_port = spec.proxy_ports()
    return {
        "rocketMQClusterName": spec.cluster_name,
        "namesrvAddr": namesrv_addr_for_brokers(spec),
        "grpcServerPort": str(grpc_port),
        "remotingListenPort": str(remoting_port),
        # Otherwise, clients behind a forwarded port are sent to the port above.
        "useEndpointPortFromRequest": "true",
        # How long the proxy goes on sending to a dead leader. With RocketMQ's own 20 s, a failover takes clients 11 s
        # instead of less than one.
        "topicRouteServiceCacheRefreshSeconds": "1",
    }
