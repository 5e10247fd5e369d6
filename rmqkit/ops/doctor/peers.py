"""Checks of addresses, groups, peers and NameServers."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from rmqkit.ops.doctor.model import (
    DEFAULT_LISTEN_PORT,
    PROXY_PORTS,
    Checks,
    ConfigSnapshot,
    Level,
    Occurrence,
    ProcessConfig,
    Role,
    Setting,
    Source,
    group_by,
    is_docker_internal,
    is_loopback,
    split_list,
    wrong_value,
)
from rmqkit.spec.rules import DASH_SAFE_SINCE, HIGHEST_PORT, is_host

checks: Final = Checks()


@checks.error(
    "peers-missing",
    what="dLegerPeers, dLegerGroup or dLegerSelfId is not set",
    why="with enableDLegerCommitLog the broker needs all three: it exits with a NullPointerException, or runs alone "
    "(DLedgerCommitLog, MemberState)",
    fix="set dLegerGroup, dLegerPeers and dLegerSelfId",
)
def _peers_missing(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for process in snapshot.brokers_and_controllers:
        if process.flag("enableDLegerCommitLog") or process.role is Role.CONTROLLER:
            for key in map(process.role.raft_key, ("Group", "Peers", "SelfId")):
                if not process.get(key):
                    yield process.where(key), f"{key} is not set"


@checks.error(
    "malformed-peers",
    what="dLegerPeers is not id-host:port;id-host:port;…",
    why="the broker exits when it starts, with an ArrayIndexOutOfBoundsException or StringIndexOutOfBoundsException "
    "that does not name the key (MemberState)",
    fix="write n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913, without spaces",
)
def _malformed_peers(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for process in snapshot.brokers_and_controllers:
        if process.get(process.role.raft_key("Peers")) and process.peers is None:
            yield process.occurrence(process.role.raft_key("Peers"))


@checks.error(
    "duplicate-peer",
    what="two peers in dLegerPeers have the same id or address",
    why="only the last duplicate id counts, and only one peer per address gets messages: a majority of votes is then "
    "not a majority of stores (MemberState.peerMap, DLedgerEntryPusher)",
    fix="give each peer its own id (n0, n1, n2), and its own address and port",
)
def _duplicate_peer(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for process in snapshot.brokers_and_controllers:
        peers = process.peers or ()
        for value, times in Counter([peer.id for peer in peers] + [peer.address for peer in peers]).items():
            if times > 1:
                yield process.where(process.role.raft_key("Peers")), f"{value} appears {times} times"


@checks.error(
    "self-id-malformed",
    what="dLegerSelfId is not one letter and a number",
    why="the broker exits when it starts, with a NumberFormatException that does not name the key (DLedgerCommitLog)",
    fix="use n0, n1, n2, …",
)
@wrong_value("dLegerSelfId")
def _self_id_malformed(broker: ProcessConfig) -> bool:
    text = broker.get("dLegerSelfId")
    return bool(text) and not re.fullmatch("[A-Za-z](0|[1-9][0-9]*)", text)


@checks.error(
    "self-id-not-a-peer",
    what="dLegerSelfId is not one of the ids in dLegerPeers",
    why="the broker exits when it starts, with a NullPointerException or «fail to init self address» "
    "(MemberState.getSelfAddr, DLedgerConfig)",
    fix="set dLegerSelfId to the id that this broker's address has in dLegerPeers",
)
def _self_id_not_a_peer(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for process in snapshot.brokers_and_controllers:
        key = process.role.raft_key("SelfId")
        if process.get(key) and process.peers and process.own_peer is None:
            ids = ", ".join(peer.id for peer in process.peers)
            yield process.where(key), f"{key}={process.get(key)}, the peers are {ids}"


@checks.error(
    "duplicate-self-id",
    what="two peers of a group have the same dLegerSelfId",
    why="both vote and store under one id, but their peers reach only the one with its address (DLedgerServer)",
    fix="give each peer its own id, especially in copied files",
)
def _duplicate_self_id(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for group in snapshot.raft_groups():
        first: dict[str, str] = {}
        for process in group:
            key = process.role.raft_key("SelfId")
            self_id = process.get(key)
            if self_id and self_id in first:
                yield process.where(key), f"{key}={self_id}, as in {first[self_id]}"
            first.setdefault(self_id, process.where(key))


@checks.error(
    "peers-differ",
    what="peers of one group have different dLegerPeers",
    why="each peer calculates its own majority: the group can elect two leaders, or none (DLedgerLeaderElector)",
    fix="use the same value in every peer's file",
)
def _peers_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for group in snapshot.raft_groups():
        key = group[0].role.raft_key("Peers")
        for process in group[1:]:
            own, first = (set(split_list(item.get(key))) for item in (process, group[0]))
            if own != first:
                here, there = (";".join(sorted(only)) or "none" for only in (own - first, first - own))
                yield process.where(key), f"only here: {here}; only at {group[0].where(key)}: {there}"


@checks.error(
    "group-names-differ",
    what="peers with the same dLegerPeers have different dLegerGroup",
    why="peers refuse requests with another group name: this peer cannot vote and gets no messages (DLedgerServer, "
    "UNKNOWN_GROUP)",
    fix="use the same dLegerGroup for all peers of the group",
)
def _group_names_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    named = [item for item in snapshot.brokers_and_controllers if item.peers and item.get(item.role.raft_key("Group"))]
    for first, *others in group_by(named, lambda item: (item.source, item.get(item.role.raft_key("Peers")))):
        key = first.role.raft_key("Group")
        id_key = first.role.raft_key("SelfId")
        name = first.get(key)
        ids = {item.get(id_key) for item in (first, *others) if item.get(key) == name}
        for process in others:
            # If both groups have this id, dLegerPeers was copied to another group. That is the finding port-clash.
            if process.get(key) != name and process.get(id_key) not in ids:
                yield process.where(key), f"{key}={process.get(key)}, {first.where(key)} has {name}"


@checks.warning(
    "replica-count",
    what="a group has one replica, or an even number",
    why="two replicas tolerate no more failures than one, and four no more than three (MemberState.isQuorum)",
    fix="use three replicas, or five, on as many hosts",
)
def _replica_count(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for first, *_ in snapshot.raft_groups():
        count = len(first.peers or ())
        key = first.role.raft_key("Peers")
        if count == 1 or (count and count % 2 == 0):
            yield first.where(key), f"{count} in {key}"


@checks.warning(
    "replicas-share-a-host",
    what="two replicas of a group are on one host",
    why="if that host fails, a group of three has no majority",
    fix="put each replica on its own host (`share_hosts` in a specification is for staging)",
)
def _replicas_share_a_host(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for brokers in snapshot.groups():
        first = brokers[0]
        # If all peers are loopback addresses and share one brokerIP1, the whole group is on one machine.
        one_machine = not first.spans_hosts and len(_advertised_ips(brokers)) == 1
        counts = Counter(peer.host for peer in first.peers or () if one_machine or not is_loopback(peer.host))
        for host, times in counts.items():
            if times > 1:
                yield first.where("dLegerPeers"), f"{times} replicas on {host}"


def _advertised_ips(brokers: Sequence[ProcessConfig]) -> set[str]:
    """Return the addresses under which other machines reach these brokers."""
    addresses = {broker.get("brokerIP1") for broker in brokers}
    return {address for address in addresses if address and not is_loopback(address)}


@checks.error(
    "runs-for-others",
    what="one host runs replicas that have different hosts' addresses",
    why="RMQ_N0, RMQ_N1 and RMQ_N2 are 1 by default, so this host runs all replicas, but their peers and clients look "
    "for each one on its own host",
    fix="in each host's .env, set the variables of its own replicas to 1, and the others to 0",
)
def _runs_for_others(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for brokers in snapshot.groups():
        hosts = (broker.host for broker in brokers if broker.source is Source.CONTAINER and not broker.own_network)
        for host in dict.fromkeys(hosts):
            local = [broker for broker in brokers if broker.host == host]
            if len(_advertised_ips(local)) > 1:
                replicas = ", ".join(f"{broker.get('dLegerSelfId')} at {broker.get('brokerIP1')}" for broker in local)
                yield local[0].where("brokerIP1"), f"{host} runs {replicas}"


@checks.error(
    "peers-loopback",
    what="dLegerPeers has loopback addresses, but the group is on several hosts",
    why="each peer connects to itself there, so the group has no leader or too few votes. RocketMQ's examples in "
    "conf/dledger have such addresses",
    fix="use the real address of each peer",
)
def _peers_loopback(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for group in snapshot.raft_groups():
        for process in group:
            local = [f"{peer.id}-{peer.address}" for peer in process.peers or () if is_loopback(peer.host)]
            if local and (process.spans_hosts or len(_advertised_ips(group)) > 1):
                yield process.where(process.role.raft_key("Peers")), ";".join(local)


@checks.error(
    "peer-in-another-container",
    what="a broker's own address in dLegerPeers is another broker's container",
    why="the other peers connect to that container, and do not find this broker: it gets no votes and no messages",
    fix="use the service name or container_name of this broker's own container",
)
def _peer_in_another_container(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        own_peer = broker.own_peer
        network = broker.own_network
        if own_peer is None or network is None or own_peer.host in network.hostnames:
            continue
        for other in snapshot.brokers:
            if (theirs := other.own_network) and theirs.file == network.file and own_peer.host in theirs.hostnames:
                detail = f"{own_peer.id} runs in {broker.name}, but {own_peer.host} is {other.name}"
                yield broker.where("dLegerPeers"), detail


checks.unchecked(
    "controller-not-read",
    what="a controller whose settings are not checked",
    why="its settings are not in the files, or it is a JRaft controller, whose rules the doctor does not know",
    fix="pass its file; with controllerType=DLedger, which is the default, it can be checked",
)


@checks.error(
    "controller-nowhere",
    what="there is no controller at the addresses in controllerAddr",
    why="the broker gets no role and accepts no messages (ReplicasManager.startBasicService)",
    fix="list every controller with its port in controllerDLegerPeers: a:9878;b:9878;c:9878",
)
def _controller_nowhere(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    unread = any(note.check_name == "controller-not-read" for note in snapshot.notes)
    for broker in snapshot.brokers:
        if not broker.flag("enableControllerMode") or broker.flag("enableDLegerCommitLog"):
            continue
        addresses = split_list(broker.get("controllerAddr"))
        absent = _without_controller(snapshot, broker)
        if not broker.get("controllerAddr"):
            yield broker.where("controllerAddr"), f"{broker.name}: no controllerAddr"
        # Other files may have the controllers of a broker that runs in no container.
        elif broker.own_network and not unread and len(absent) == len(set(addresses)):
            yield broker.where("controllerAddr"), "; ".join(absent.values())


def _without_controller(snapshot: ConfigSnapshot, broker: ProcessConfig) -> dict[str, str]:
    """Map each address in controllerAddr that has no controller to a description of the problem."""
    ports: dict[str, set[int]] = {name: set() for name in _nameserver_container_ports(snapshot, broker)}
    for controller in snapshot.controllers:
        if controller.network_file == broker.network_file and controller.own_peer:
            own_peer = controller.own_peer
            for name in controller.own_network.hostnames if controller.own_network else (own_peer.host,):
                ports.setdefault(name, set()).add(own_peer.port)
    return _wrong_addresses(split_list(broker.get("controllerAddr")), ports)


def _nameserver_container_ports(snapshot: ConfigSnapshot, broker: ProcessConfig) -> dict[str, set[int]]:
    """Map the host names of the NameServers in a broker's Compose file to their ports."""
    return {
        name: {server.listen_port}
        for server in snapshot.nameservers
        # Port 0 means that the file of the NameServer is not here. It may have a controller inside.
        if server.own_network and server.listen_port and server.network_file == broker.network_file
        for name in server.own_network.hostnames
    }


def _wrong_addresses(addresses: Iterable[str], ports: Mapping[str, Collection[int]]) -> dict[str, str]:
    """Map each address with a wrong port to a description. ``ports`` maps each known host to its open ports."""
    problems = {}
    for address in addresses:
        host, _, port = address.rpartition(":")
        if host in ports and port not in map(str, ports[host]):
            listens = f"listens on {', '.join(map(str, sorted(ports[host])))}" if ports[host] else "has none"
            problems[address] = f"{address}: {host} {listens}"
    return problems


@checks.error(
    "controller-at-loopback",
    what="a controller has a loopback address in controllerDLegerPeers, but a broker runs elsewhere",
    why="brokers ask for the address of the leading controller, and with a loopback address they connect to themselves "
    "(ReplicasManager.updateControllerMetadata)",
    fix="use an address at which all brokers reach the controller, such as the name of its container",
)
def _controller_at_loopback(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for controller in snapshot.controllers:
        own_peer = controller.own_peer
        network = controller.own_network
        if own_peer is None or not is_loopback(own_peer.host):
            continue
        for broker in snapshot.brokers:
            listed = split_list(broker.get("controllerAddr"))
            addresses = [address for address in listed if address.endswith(f":{own_peer.port}")]
            hosts = {address.rpartition(":")[0] for address in addresses if broker.flag("enableControllerMode")}
            if network:
                elsewhere = broker.machine_id != controller.machine_id and not hosts.isdisjoint(network.hostnames)
            else:
                known = bool(hosts) and not broker.own_network and not any(map(is_loopback, hosts))
                elsewhere = known and broker.get("brokerIP1") not in ("", *hosts)
            if elsewhere:
                detail = f"{own_peer.address}; {broker.name} uses {addresses[0]}"
                yield controller.where("controllerDLegerPeers"), detail
                break


@checks.warning(
    "controller-one-of-several",
    what="a controller is missing in controllerAddr, or cannot be found there",
    why="a broker sends heartbeats only to these addresses. While another controller leads, the broker counts as dead, "
    "and no failover can elect it (ReplicasManager.sendHeartbeatToController; rocketmq-operator #213)",
    fix="list every controller, separated by ';', and not a Service or load balancer in front of them",
)
def _controller_one_of_several(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        if not broker.flag("enableControllerMode") or not broker.get("controllerAddr"):
            continue
        where = broker.where("controllerAddr")
        listed = set(split_list(broker.get("controllerAddr")))
        yield from ((where, f"{address} is not host:port") for address in sorted(listed) if not _is_address(address))
        if not broker.own_network:
            yield from ((where, detail) for detail in _without_controller(snapshot, broker).values())
        if broker.flag("fetchControllerAddrByDnsLookup"):  # one name stands for all of its addresses
            continue
        groups = [
            {peer.address for peer in controller.peers or ()}
            for controller in snapshot.controllers
            if controller.network_file == broker.network_file
        ]
        known = [peers for peers in groups if broker.own_network or peers & listed]
        if not known and not any(is_loopback(address.rpartition(":")[0]) for address in listed):
            known = groups  # it reaches them under another name, such as that of a Service
        if known and all(len(listed) < len(peers) for peers in known):
            yield where, f"{';'.join(sorted(listed))}, but {len(known[0])} controllers run"


@checks.error(
    "dashed-host",
    what="a host in dLegerPeers contains '-', and this version truncates the host name there",
    why="before RocketMQ 4.8.0, DLedger connects to the part between the dashes (MemberState)",
    fix="use the IP address",
)
def _dashed_host(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        truncates = broker.release is not None and broker.release < DASH_SAFE_SINCE
        for peer in broker.peers or ():
            if truncates and "-" in peer.host:
                yield broker.where("dLegerPeers"), f"{peer.host} ({broker.version})"


_PORT = re.compile(r"[0-9]{1,5}")


def _is_address(text: str) -> bool:
    """Return whether a text is ``host:port``, as the address of a NameServer must be."""
    host, _, port = text.rpartition(":")
    return is_host(host) and _PORT.fullmatch(port) is not None and 0 < int(port) <= HIGHEST_PORT


def _has_remote_nameserver(broker: ProcessConfig) -> bool:
    """Return whether a broker registers with a NameServer that other machines can reach."""
    return any(not is_loopback(address.rpartition(":")[0]) for address in broker.nameservers if _is_address(address))


@checks.warning(
    "broker-ip-missing",
    what="brokerIP1 is not set",
    why="the broker advertises the first network interface that it finds, such as docker0 or the container's own. If "
    "other machines cannot reach that, clients fail, and followers copy neither topics nor offsets "
    "(RemotingUtil.getLocalAddress, #1057)",
    fix="set brokerIP1 to the address at which clients and other hosts reach this host, and publish listenPort under "
    "the same number",
)
def _broker_ip_missing(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        others = [peer.host for peer in broker.peers or ()]
        others += [address.rpartition(":")[0] for address in broker.nameservers]
        one_machine = bool(others) and all(map(is_loopback, others))
        reached = "@published" in broker.runtime if broker.own_network else not one_machine
        if reached and not broker.get("brokerIP1"):
            where, detail = broker.occurrence("brokerIP1")
            port = _misplaced_port(broker, "listenPort", broker.listen_port)
            yield where, f"{detail}, and {port.value}" if port else detail


@checks.error(
    "broker-ip-malformed",
    what="brokerIP1 is neither an IPv4 address nor a host name",
    why="nobody can connect to it, and every send fails with a NullPointerException, because stored messages contain "
    "the address (MessageExt.socketAddress2ByteBuffer)",
    fix="write one address without a port, such as 10.0.0.1, and comments on a line of their own",
)
@wrong_value("brokerIP1")
def _broker_ip_malformed(broker: ProcessConfig) -> bool:
    address = broker.get("brokerIP1")
    return bool(address) and not is_host(address)


@checks.error(
    "broker-ip-unreachable",
    what="brokerIP1 is an address that only its own machine can reach, but its group spans several hosts",
    why="messages are still replicated, so the cluster seems healthy. But clients cannot reach the broker, and the "
    "first failover loses topics and offsets, which followers copy from brokerIP1 (SlaveSynchronize)",
    fix="set brokerIP1 to the host's address in dLegerPeers",
)
@wrong_value("brokerIP1")
def _broker_ip_unreachable(broker: ProcessConfig) -> bool:
    return _local_only_ip_level(broker) is Level.ERROR


@checks.warning(
    "broker-ip-local",
    what="brokerIP1 is an address that only this machine, or only its containers, can reach",
    why="clients on other machines, or in other containers, connect to themselves or cannot connect",
    fix="set brokerIP1 to the address of the host's own network interface, unless all clients reach this address",
)
@wrong_value("brokerIP1")
def _broker_ip_local(broker: ProcessConfig) -> bool:
    return _local_only_ip_level(broker) is Level.WARNING


def _local_only_ip_level(broker: ProcessConfig) -> Level | None:
    """Return the level if other machines cannot reach brokerIP1: an error for a multi-host group, else a warning."""
    address = broker.get("brokerIP1")
    # Containers of one host reach each other through docker0 and published ports.
    reached = bool(broker.own_network or (broker.own_peer and broker.own_peer.host == address))
    if broker.spans_hosts and (is_loopback(address) or (is_docker_internal(address) and not reached)):
        return Level.ERROR
    local_only = is_docker_internal(address) or (is_loopback(address) and _has_remote_nameserver(broker))
    return Level.WARNING if local_only else None


@checks.error(
    "listen-port-not-published",
    what="a container's listenPort is not published under the same number",
    why="clients connect to brokerIP1:listenPort, and find another broker or none (BrokerController.getBrokerAddr)",
    fix="set listenPort to the published port, and publish it as 10931:10931, not as 10931:10911",
)
def _listen_port_not_published(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        port = _misplaced_port(broker, "listenPort", broker.listen_port)
        # Without brokerIP1, other containers reach the broker whatever is published: broker-ip-missing names the port.
        if port and (broker.get("brokerIP1") or not broker.runtime["@published"].value):
            yield port.where, f"{broker.name}: {port.value}"


def _misplaced_port(process: ProcessConfig, key: str, number: int) -> Setting | None:
    """Describe how the port of ``key`` is published, if not under the number that the process tells its clients."""
    port = process.runtime.get("@published" if key == "listenPort" else f"@published-{key}")
    if port is None or port.value == str(number):
        return None
    default = PROXY_PORTS.get(key, DEFAULT_LISTEN_PORT)
    published = f"published as {port.value}" if port.value else f"not published, but {default} is"
    return Setting(f"{key} {number} is {published}", port.where)


def _misplaced_proxy_ports(snapshot: ConfigSnapshot, key: str) -> Iterator[Occurrence]:
    for proxy in snapshot.proxies:
        port = _misplaced_port(proxy, key, proxy.number(key, PROXY_PORTS[key]))
        follows_client = key == "grpcServerPort" and proxy.flag("useEndpointPortFromRequest")
        if port and not (follows_client and proxy.runtime[f"@published-{key}"].value):
            yield port.where, f"{proxy.name}: {port.value}"


@checks.error(
    "grpc-port-not-published",
    what="a proxy's grpcServerPort is not published under the same number",
    why="the proxy puts its own port into the routes, so gRPC clients fail after their first request "
    "(RouteActivity.convertToAddressList)",
    fix="set grpcServerPort in rmq-proxy.json to the published port, and publish it as 8091:8091, not as 8091:8081",
)
def _grpc_port_not_published(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    return _misplaced_proxy_ports(snapshot, "grpcServerPort")


@checks.warning(
    "remoting-port-not-published",
    what="a proxy's remotingListenPort is not published under the same number",
    why="the proxy puts its own port into the routes, so Remoting clients cannot use it (GetTopicRouteActivity)",
    fix="set remotingListenPort in rmq-proxy.json to the published port; if all clients use gRPC, do not publish it",
)
def _remoting_port_not_published(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    return _misplaced_proxy_ports(snapshot, "remotingListenPort")


checks.unchecked(
    "proxy-not-read",
    what="a proxy whose settings are not checked",
    why="its rmq-proxy.json is not in the files, or is not a JSON object",
    fix="pass the file that the container mounts, as plain JSON",
)


@checks.warning(
    "broker-ip2-missing",
    what="a container's broker has replicas on other hosts, but brokerIP2 is not set",
    why="replicas copy messages from brokerIP2:listenPort+1, by default the container's address. If they"
    " cannot reach it, they stay empty (BrokerController.getHAServerAddr)",
    fix="set brokerIP2 to the same address as brokerIP1, and publish listenPort+1",
)
def _broker_ip2_missing(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        is_master = broker.get("brokerRole") != "SLAVE" and not broker.flag("enableDLegerCommitLog")
        names = broker.own_network.hostnames if broker.own_network else frozenset()
        if not is_master or not names or broker.get("brokerIP1") in ("", *names) or broker.get("brokerIP2"):
            continue
        for other in snapshot.brokers:
            replica = other.get("brokerRole") == "SLAVE" or other.flag("enableControllerMode")
            same = all(broker.get(key) == other.get(key) for key in ("brokerClusterName", "brokerName"))
            if same and replica and other.get("brokerIP1") not in ("", broker.get("brokerIP1")):
                yield broker.where("brokerIP1"), f"{broker.name}: {other.name} is at {other.get('brokerIP1')}"
                break


@checks.error(
    "broker-ip-of-another-peer",
    what="brokerIP1 is another peer's address",
    why="the NameServer keeps only one of two brokers with the same address: this works until the first failover "
    "(RouteInfoManager.registerBroker)",
    fix="set brokerIP1 to this peer's own address in dLegerPeers",
)
def _broker_ip_of_another_peer(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        address = broker.get("brokerIP1")
        own_peer = broker.own_peer
        if own_peer is None or address == own_peer.host:
            continue
        if other := next((peer.id for peer in broker.peers or () if peer.host == address), None):
            yield broker.where("brokerIP1"), f"brokerIP1={address} is {other}'s; {own_peer.id} is at {own_peer.host}"


@checks.error(
    "namesrv-missing",
    what="a container's broker has no NameServer: neither namesrvAddr nor -n nor NAMESRV_ADDR",
    why="the broker does not register, so no client can find it (BrokerOuterAPI)",
    fix="set namesrvAddr to all NameServers: a:9876;b:9876;c:9876",
)
@wrong_value("namesrvAddr")
def _namesrv_missing(broker: ProcessConfig) -> bool:
    # A plain broker.conf does not show the broker's command line.
    known = broker.source is Source.CONTAINER and "@env-file" not in broker.runtime
    return known and not broker.get("namesrvAddr")


@checks.error(
    "namesrv-malformed",
    what="namesrvAddr is not host:port;host:port",
    why="the broker exits when it starts (exit code 253), or reaches no NameServer. Only ';' separates addresses "
    "(RemotingUtil.string2SocketAddress)",
    fix="write 10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876",
)
@wrong_value("namesrvAddr")
def _namesrv_malformed(broker: ProcessConfig) -> bool:
    return not all(map(_is_address, broker.nameservers))


@checks.error(
    "namesrv-nowhere",
    what="there is no NameServer at the addresses in namesrvAddr",
    why="the broker registers nowhere, so clients cannot find it. In a container, a loopback address is the container "
    "itself",
    fix="list every NameServer with an address that all brokers reach",
)
def _namesrv_nowhere(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        absent = _without_nameserver(snapshot, broker)
        if broker.nameservers and len(absent) == len(set(broker.nameservers)):
            yield broker.where("namesrvAddr"), "; ".join(absent.values())


@checks.warning(
    "namesrv-not-run",
    what="there is no NameServer at an address in namesrvAddr",
    why="the broker is not registered there. If it is registered nowhere, clients cannot find it",
    fix="correct the address, or start the NameServer. Containers reach each other at 9876, not at the published port",
)
def _namesrv_not_run(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        absent = _without_nameserver(snapshot, broker)
        for detail in absent.values() if len(absent) < len(set(broker.nameservers)) else ():
            yield broker.where("namesrvAddr"), detail


def _without_nameserver(snapshot: ConfigSnapshot, broker: ProcessConfig) -> dict[str, str]:
    """Map each address in namesrvAddr that has no NameServer to a description of the problem."""
    ports = _nameserver_ports(snapshot, broker.source) | _nameserver_container_ports(snapshot, broker)
    problems = _wrong_addresses(broker.nameservers, ports)
    network = broker.own_network
    isolated = network is not None and broker.source is Source.CONTAINER
    isolated = isolated and broker.machine_id not in {server.machine_id for server in snapshot.nameservers}
    hosts = {address: address.rpartition(":")[0] for address in broker.nameservers}
    if isolated or (broker.spans_hosts and all(map(is_loopback, hosts.values()))):
        where = "this container itself" if isolated else "a different one on each host"
        targets = {address: network.extra_hosts.get(host, host) if network else host for address, host in hosts.items()}
        problems |= {address: f"{address} is {where}" for address, host in targets.items() if is_loopback(host)}
    return problems


@checks.error(
    "namesrv-differ",
    what="peers of one group know different NameServers",
    why="after a failover, clients of a NameServer that the new leader does not know find no leader "
    "(BrokerOuterAPI.registerBrokerAll)",
    fix="use the same complete list for every broker",
)
def _namesrv_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for group in snapshot.groups():
        brokers = [broker for broker in group if broker.peers and broker.get("namesrvAddr")]
        everywhere = {address for broker in brokers for address in broker.nameservers}
        for broker in brokers:
            if missing := everywhere - set(broker.nameservers):
                yield broker.where("namesrvAddr"), f"missing: {', '.join(sorted(missing))}"


@checks.warning(
    "namesrv-one-of-several",
    what="a NameServer of the cluster is missing in namesrvAddr",
    why="clients that ask this NameServer do not find the broker (RouteInfoManager)",
    fix="list every NameServer, separated by ';'. In a Compose file, quote the list: Compose drops the rest of a "
    "command at ';'",
)
def _namesrv_one_of_several(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    # Plain files, and Compose files with containers of their own, may be alternatives that never run together.
    servers = Counter(server.network_file for server in snapshot.nameservers if server.source is Source.CONTAINER)
    for broker in snapshot.brokers:
        running = servers[broker.network_file] if broker.source is Source.CONTAINER else 0
        if 0 < len(broker.nameservers) < running:
            yield broker.where("namesrvAddr"), f"{';'.join(broker.nameservers)}, but {running} NameServers run"


def _nameserver_ports(snapshot: ConfigSnapshot, source: str) -> dict[str, set[int]]:
    """Map the address of each host to the ports of its NameServers.

    The address of a host is that of its brokers. The result is empty if the files contain no NameServer, or one on a
    host of unknown address: other files may then define it.
    """
    names: dict[str | None, set[str]] = {}
    for broker in snapshot.brokers:
        if broker.source == source and broker.host is not None:
            names.setdefault(broker.host, set()).add(broker.get("brokerIP1"))
    ports: dict[str, set[int]] = {address: set() for addresses in names.values() for address in addresses}
    servers = [server for server in snapshot.nameservers if server.source == source]
    for server in servers:
        if server.own_network or len(names.get(server.host, ())) != 1:
            return {}
        ports[next(iter(names[server.host]))].add(server.listen_port)
    return ports if servers else {}


@checks.warning(
    "namesrv-single",
    what="a group on several hosts uses only one NameServer",
    why="if its host is down, clients do not learn of a new leader",
    fix="run a NameServer on three hosts and list all three",
)
def _namesrv_single(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for first, *_ in snapshot.groups():
        if first.spans_hosts and first.own_network is None and len(first.nameservers) == 1:
            yield first.where("namesrvAddr"), f"namesrvAddr={first.nameservers[0]}"


@checks.warning(
    "group-is-not-broker-name",
    what="dLegerGroup differs from brokerName",
    why="RocketMQ's guide recommends one name. Otherwise logs show one, and mqadmin the other",
    fix="set both to the same value, such as RaftNode00",
)
@wrong_value("dLegerGroup")
def _group_is_not_broker_name(broker: ProcessConfig) -> bool:
    group = broker.get("dLegerGroup")
    name = broker.get("brokerName")
    return bool(group) and bool(name) and group != name


@checks.error(
    "same-broker-id",
    what="two brokers have the same brokerName and brokerId",
    why="clients see only one of them, and messages on the other one are not delivered "
    "(RouteInfoManager.registerBroker)",
    fix="give each broker a file with another brokerName, or with brokerRole=SLAVE and another brokerId",
)
def _same_broker_id(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    seen: dict[tuple[str, ...], list[ProcessConfig]] = {}
    for broker in snapshot.brokers:
        number = broker.get("brokerId") if broker.get("brokerRole") == "SLAVE" else "0"
        name = broker.get("brokerName")
        # DLedger and controllers assign the ids themselves.
        if not name or broker.flag("enableDLegerCommitLog") or broker.flag("enableControllerMode"):
            continue
        # Other files may be alternatives, unless they register different addresses with the same NameServers.
        together = broker.network_file or ";".join(sorted(broker.nameservers))
        namesakes = seen.setdefault((broker.source, together, name, number), [])
        namesakes.append(broker)
        # Different clusters clash only at a NameServer that they share.
        cluster = broker.get("brokerClusterName") or "DefaultCluster"
        nameservers = set(broker.nameservers)
        other = next(
            item
            for item in namesakes
            if (item.get("brokerClusterName") or "DefaultCluster") == cluster or nameservers & set(item.nameservers)
        )
        apart = (other.address, other.listen_port) != (broker.address, broker.listen_port)
        if together and other.name != broker.name and (broker.network_file or apart):
            yield broker.where("brokerName"), f"{broker.name} and {other.name}: {name}, {number}"


@checks.error(
    "broker-names-differ",
    what="peers of one group have different values of brokerName",
    why="after a failover the queues have another name: consumers start from the beginning, and producers do not find "
    "them (RouteInfoManager)",
    fix="use the same brokerName for all peers of the group",
)
def _broker_names_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for brokers in snapshot.groups():
        yield from _differing(brokers, "brokerName")


def _differing(brokers: Sequence[ProcessConfig], key: str, default: str = "") -> Iterator[Occurrence]:
    """Return the brokers whose value of ``key`` is not that of the first one."""
    first = brokers[0].get(key, default)
    for broker in brokers:
        if (value := broker.get(key, default)) != first:
            yield broker.where(key), f"{key}={value}, {brokers[0].where(key)} has {first}"


@checks.warning(
    "broker-name-missing",
    what="a broker with replicas has no brokerName",
    why="the default is the name of its host, so replicas on different hosts do not form a group (BrokerConfig)",
    fix="set brokerName to the same value for all replicas of a group",
)
@wrong_value("brokerName")
def _broker_name_missing(broker: ProcessConfig) -> bool:
    replicated = broker.flag("enableControllerMode") or broker.flag("enableDLegerCommitLog")
    return (replicated or broker.get("brokerRole") == "SLAVE") and not broker.get("brokerName")


@checks.warning(
    "cluster-names-differ",
    what="brokers have different values of brokerClusterName",
    why="mqadmin and clients that ask by cluster name see only some of the brokers (RouteInfoManager.clusterAddrTable)",
    fix="use the same brokerClusterName for all brokers of the cluster",
)
def _cluster_names_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for brokers in snapshot.clusters():
        yield from _differing(brokers, "brokerClusterName", "DefaultCluster")
