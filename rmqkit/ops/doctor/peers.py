"""Checks of addresses, groups, peers and NameServers."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from rmqkit.ops.doctor.model import (
    COMPOSE_VIEW,
    CONTROLLER,
    Checks,
    ConfigSnapshot,
    Level,
    Member,
    Occurrence,
    entries,
    grouped,
    is_bridge,
    is_loopback,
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
    for member in snapshot.raft_members:
        if member.flag("enableDLegerCommitLog") or member.raft == CONTROLLER:
            for key in (f"{member.raft}Group", f"{member.raft}Peers", f"{member.raft}SelfId"):
                if not member.get(key):
                    yield member.where(key), f"{key} is not set"


@checks.error(
    "malformed-peers",
    what="dLegerPeers is not id-host:port;id-host:port;…",
    why="the broker exits when it starts, with an ArrayIndexOutOfBoundsException or StringIndexOutOfBoundsException "
    "that does not name the key (MemberState)",
    fix="write n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913, without spaces",
)
def _malformed_peers(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.raft_members:
        if member.get(f"{member.raft}Peers") and member.peers is None:
            yield member.found(f"{member.raft}Peers")


@checks.error(
    "duplicate-peer",
    what="two peers in dLegerPeers have the same id or address",
    why="only the last duplicate id counts, and only one peer per address gets messages: a majority of votes is then "
    "not a majority of stores (MemberState.peerMap, DLedgerEntryPusher)",
    fix="give each peer its own id (n0, n1, n2), and its own address and port",
)
def _duplicate_peer(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.raft_members:
        peers = member.peers or ()
        for value, times in Counter([peer.id for peer in peers] + [peer.address for peer in peers]).items():
            if times > 1:
                yield member.where(f"{member.raft}Peers"), f"{value} appears {times} times"


@checks.error(
    "self-id-malformed",
    what="dLegerSelfId is not one letter and a number",
    why="the broker exits when it starts, with a NumberFormatException that does not name the key (DLedgerCommitLog)",
    fix="use n0, n1, n2, …",
)
@wrong_value("dLegerSelfId")
def _self_id_malformed(member: Member) -> bool:
    text = member.get("dLegerSelfId")
    return bool(text) and not re.fullmatch("[A-Za-z](0|[1-9][0-9]*)", text)


@checks.error(
    "self-id-not-a-peer",
    what="dLegerSelfId is not one of the ids in dLegerPeers",
    why="the broker exits when it starts, with a NullPointerException or «fail to init self address» "
    "(MemberState.getSelfAddr, DLedgerConfig)",
    fix="set dLegerSelfId to the id that this broker's address has in dLegerPeers",
)
def _self_id_not_a_peer(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.raft_members:
        key = f"{member.raft}SelfId"
        if member.get(key) and member.peers and member.own_peer is None:
            ids = ", ".join(peer.id for peer in member.peers)
            yield member.where(key), f"{key}={member.get(key)}, the peers are {ids}"


@checks.error(
    "duplicate-self-id",
    what="two members of a group have the same dLegerSelfId",
    why="both vote and store under one id, but their peers reach only the one with its address (DLedgerServer)",
    fix="give each member its own id, especially in copied files",
)
def _duplicate_self_id(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for members in snapshot.raft_groups():
        first: dict[str, str] = {}
        for member in members:
            key = f"{member.raft}SelfId"
            self_id = member.get(key)
            if self_id and self_id in first:
                yield member.where(key), f"{key}={self_id}, as in {first[self_id]}"
            first.setdefault(self_id, member.where(key))


@checks.error(
    "peers-differ",
    what="members of one group have different dLegerPeers",
    why="each member calculates its own majority: the group can elect two leaders, or none (DLedgerLeaderElector)",
    fix="use the same value in every member's file",
)
def _peers_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for members in snapshot.raft_groups():
        key = f"{members[0].raft}Peers"
        for member in members[1:]:
            own, first = (set(entries(broker.get(key))) for broker in (member, members[0]))
            if own != first:
                here, there = (";".join(sorted(only)) or "none" for only in (own - first, first - own))
                yield member.where(key), f"only here: {here}; only at {members[0].where(key)}: {there}"


@checks.error(
    "group-names-differ",
    what="members with the same dLegerPeers have different dLegerGroup",
    why="peers refuse requests with another group name: this member cannot vote and gets no messages (DLedgerServer, "
    "UNKNOWN_GROUP)",
    fix="use the same dLegerGroup for all members of the group",
)
def _group_names_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    members = [member for member in snapshot.raft_members if member.peers and member.get(f"{member.raft}Group")]
    for first, *others in grouped(members, lambda member: (member.view, member.get(f"{member.raft}Peers"))):
        key, id_key = f"{first.raft}Group", f"{first.raft}SelfId"
        name = first.get(key)
        ids = {broker.get(id_key) for broker in (first, *others) if broker.get(key) == name}
        for member in others:
            # If both groups have this id, dLegerPeers was copied to another group. That is the finding port-clash.
            if member.get(key) != name and member.get(id_key) not in ids:
                yield member.where(key), f"{key}={member.get(key)}, {first.where(key)} has {name}"


@checks.warning(
    "replica-count",
    what="a group has one replica, or an even number",
    why="two replicas tolerate no more failures than one, and four no more than three (MemberState.isQuorum)",
    fix="use three replicas, or five, on as many hosts",
)
def _replica_count(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for first, *_ in snapshot.raft_groups():
        count, key = len(first.peers or ()), f"{first.raft}Peers"
        if count == 1 or (count and count % 2 == 0):
            yield first.where(key), f"{count} in {key}"


@checks.warning(
    "replicas-share-a-host",
    what="two replicas of a group are on one host",
    why="if that host fails, a group of three has no majority",
    fix="put each replica on its own host (`share_hosts` in a specification is for staging)",
)
def _replicas_share_a_host(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for members in snapshot.groups():
        first = members[0]
        # If all peers are loopback addresses and share one brokerIP1, the whole group is on one machine.
        one_machine = not first.spans_hosts and len(_advertised(members)) == 1
        counts = Counter(peer.host for peer in first.peers or () if one_machine or not is_loopback(peer.host))
        for host, times in counts.items():
            if times > 1:
                yield first.where("dLegerPeers"), f"{times} replicas on {host}"


def _advertised(members: Sequence[Member]) -> set[str]:
    """Return the addresses under which other machines reach these brokers."""
    return {address for member in members if (address := member.get("brokerIP1")) and not is_loopback(address)}


@checks.error(
    "runs-for-others",
    what="one host runs replicas that have different hosts' addresses",
    why="RMQ_N0, RMQ_N1 and RMQ_N2 are 1 by default, so this host runs all replicas, but their peers and clients look "
    "for each one on its own host",
    fix="in each host's .env, set the variables of its own replicas to 1, and the others to 0",
)
def _runs_for_others(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for members in snapshot.groups():
        hosts = (broker.host for broker in members if broker.view == COMPOSE_VIEW and not broker.container)
        for host in dict.fromkeys(hosts):
            local = [member for member in members if member.host == host]
            if len(_advertised(local)) > 1:
                replicas = ", ".join(f"{member.get('dLegerSelfId')} at {member.get('brokerIP1')}" for member in local)
                yield local[0].where("brokerIP1"), f"{host} runs {replicas}"


@checks.error(
    "peers-loopback",
    what="dLegerPeers has loopback addresses, but the group is on several hosts",
    why="each member connects to itself there, so the group has no leader or too few votes. RocketMQ's examples in "
    "conf/dledger have such addresses",
    fix="use the real address of each peer",
)
def _peers_loopback(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for members in snapshot.raft_groups():
        for member in members:
            local = [peer for peer in member.peers or () if is_loopback(peer.host)]
            if local and (member.spans_hosts or len(_advertised(members)) > 1):
                yield member.where(f"{member.raft}Peers"), ";".join(f"{peer.id}-{peer.address}" for peer in local)


@checks.error(
    "peer-in-another-container",
    what="a broker's own address in dLegerPeers is another broker's container",
    why="the other members connect to that container, and do not find this broker: it gets no votes and no messages",
    fix="use the service name or container_name of this broker's own container",
)
def _peer_in_another_container(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.members:
        own_peer, container = member.own_peer, member.container
        if own_peer is None or container is None or own_peer.host in container.names:
            continue
        for other in snapshot.members:
            if other.container and other.container.file == container.file and own_peer.host in other.container.names:
                detail = f"{own_peer.id} runs in {member.name}, but {own_peer.host} is {other.name}"
                yield member.where("dLegerPeers"), detail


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
    unread = any(note.finding == "controller-not-read" for note in snapshot.notes)
    for member in snapshot.members:
        if not member.flag("enableControllerMode") or member.flag("enableDLegerCommitLog"):
            continue
        addresses = entries(member.get("controllerAddr"))
        absent = _without_controller(snapshot, member)
        if not member.get("controllerAddr"):
            yield member.where("controllerAddr"), f"{member.name}: no controllerAddr"
        # Other files may have the controllers of a broker that runs in no container.
        elif member.container and not unread and len(absent) == len(set(addresses)):
            yield member.where("controllerAddr"), "; ".join(absent.values())


def _without_controller(snapshot: ConfigSnapshot, member: Member) -> dict[str, str]:
    """Map each address in controllerAddr at which there is no controller to what is there instead."""
    ports: dict[str, set[int]] = {name: set() for name in _nameserver_containers(snapshot, member)}
    for controller in snapshot.controllers:
        if controller.compose_file == member.compose_file and controller.own_peer:
            own_peer = controller.own_peer
            for name in controller.container.names if controller.container else (own_peer.host,):
                ports.setdefault(name, set()).add(own_peer.port)
    return _wrong_addresses(entries(member.get("controllerAddr")), ports)


def _nameserver_containers(snapshot: ConfigSnapshot, member: Member) -> dict[str, set[int]]:
    """Map the host names of the NameServers in a broker's Compose file to their ports."""
    return {
        name: {server.listen_port}
        for server in snapshot.servers
        # Port 0 means that the file of the NameServer is not here. It may have a controller inside.
        if server.container and server.listen_port and server.compose_file == member.compose_file
        for name in server.container.names
    }


def _wrong_addresses(addresses: Iterable[str], ports: Mapping[str, Collection[int]]) -> dict[str, str]:
    """Map each address with a wrong port to what is there. ``ports`` are the right ones of all hosts that are known."""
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
        own_peer, container = controller.own_peer, controller.container
        if own_peer is None or not is_loopback(own_peer.host):
            continue
        for member in snapshot.members:
            listed = entries(member.get("controllerAddr"))
            addresses = [address for address in listed if address.endswith(f":{own_peer.port}")]
            hosts = {address.rpartition(":")[0] for address in addresses if member.flag("enableControllerMode")}
            if container:
                elsewhere = member.machine != controller.machine and not hosts.isdisjoint(container.names)
            else:
                known = bool(hosts) and not member.container and not any(map(is_loopback, hosts))
                elsewhere = known and member.get("brokerIP1") not in ("", *hosts)
            if elsewhere:
                yield controller.where(f"{CONTROLLER}Peers"), f"{own_peer.address}; {member.name} uses {addresses[0]}"
                break


@checks.warning(
    "controller-one-of-several",
    what="a controller is missing in controllerAddr, or cannot be found there",
    why="if the others fail, this broker finds no controller, and a dead master is not replaced (ReplicasManager)",
    fix="list every controller, separated by ';'",
)
def _controller_one_of_several(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.members:
        if not member.flag("enableControllerMode") or not member.get("controllerAddr"):
            continue
        where, listed = member.where("controllerAddr"), set(entries(member.get("controllerAddr")))
        yield from ((where, f"{address} is not host:port") for address in sorted(listed) if not _is_address(address))
        if not member.container:
            yield from ((where, detail) for detail in _without_controller(snapshot, member).values())
        groups = [
            {peer.address for peer in controller.peers or ()}
            for controller in snapshot.controllers
            if controller.compose_file == member.compose_file
        ]
        known = [peers for peers in groups if member.container or peers & listed]
        if known and all(len(listed) < len(peers) for peers in known):
            yield where, f"{';'.join(sorted(listed))}, but {len(known[0])} controllers run"


@checks.error(
    "dashed-host",
    what="a host in dLegerPeers contains '-', and this version truncates the host name there",
    why="before RocketMQ 4.8.0, DLedger connects to the part between the dashes (MemberState)",
    fix="use the IP address",
)
def _dashed_host(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.members:
        cuts = member.release is not None and member.release < DASH_SAFE_SINCE
        for peer in member.peers or ():
            if cuts and "-" in peer.host:
                yield member.where("dLegerPeers"), f"{peer.host} ({member.version})"


_PORT = re.compile(r"[0-9]{1,5}")


def _is_address(text: str) -> bool:
    """Return whether a text is ``host:port``, as the address of a NameServer must be."""
    host, _, port = text.rpartition(":")
    return is_host(host) and _PORT.fullmatch(port) is not None and 0 < int(port) <= HIGHEST_PORT


def _has_remote_nameserver(member: Member) -> bool:
    """Return whether a broker registers with a NameServer that other machines can reach."""
    return any(not is_loopback(address.rpartition(":")[0]) for address in member.nameservers if _is_address(address))


@checks.warning(
    "broker-ip-missing",
    what="brokerIP1 is not set",
    why="the broker advertises the first network interface that it finds, such as docker0 or the container's own. If "
    "other machines cannot reach that, clients fail, and followers copy neither topics nor offsets "
    "(RemotingUtil.getLocalAddress, #1057)",
    fix="set brokerIP1 to the address at which clients and other hosts reach this host, and publish listenPort under "
    "the same number",
)
@wrong_value("brokerIP1")
def _broker_ip_missing(member: Member) -> bool:
    others = [peer.host for peer in member.peers or ()]
    others += [address.rpartition(":")[0] for address in member.nameservers]
    one_machine = bool(others) and all(map(is_loopback, others))
    reached = "@published" in member.process if member.container else not one_machine
    return reached and not member.get("brokerIP1")


@checks.error(
    "broker-ip-malformed",
    what="brokerIP1 is neither an IPv4 address nor a host name",
    why="nobody can connect to it, and every send fails with a NullPointerException, because stored messages contain "
    "the address (MessageExt.socketAddress2ByteBuffer)",
    fix="write one address without a port, such as 10.0.0.1, and comments on a line of their own",
)
@wrong_value("brokerIP1")
def _broker_ip_malformed(member: Member) -> bool:
    address = member.get("brokerIP1")
    return bool(address) and not is_host(address)


@checks.error(
    "broker-ip-unreachable",
    what="brokerIP1 is an address that only its own machine can reach, but its group spans several hosts",
    why="messages are still replicated, so the cluster seems healthy. But clients cannot reach the broker, and the "
    "first failover loses topics and offsets, which followers copy from brokerIP1 (SlaveSynchronize)",
    fix="set brokerIP1 to the host's address in dLegerPeers",
)
@wrong_value("brokerIP1")
def _broker_ip_unreachable(member: Member) -> bool:
    return _local_only_ip_level(member) is Level.ERROR


@checks.warning(
    "broker-ip-local",
    what="brokerIP1 is an address that only this machine, or only its containers, can reach",
    why="clients on other machines, or in other containers, connect to themselves or cannot connect",
    fix="set brokerIP1 to the address of the host's own network interface, unless all clients reach this address",
)
@wrong_value("brokerIP1")
def _broker_ip_local(member: Member) -> bool:
    return _local_only_ip_level(member) is Level.WARNING


def _local_only_ip_level(member: Member) -> Level | None:
    """Return the level if other machines cannot reach brokerIP1: an error for a multi-host group, else a warning."""
    address = member.get("brokerIP1")
    # Containers of one host reach each other through docker0 and published ports.
    reached = bool(member.container or (member.own_peer and member.own_peer.host == address))
    if member.spans_hosts and (is_loopback(address) or (is_bridge(address) and not reached)):
        return Level.ERROR
    return Level.WARNING if is_bridge(address) or (is_loopback(address) and _has_remote_nameserver(member)) else None


@checks.error(
    "listen-port-not-published",
    what="a container's listenPort is not published under the same number",
    why="clients connect to brokerIP1:listenPort, and find another broker or none (BrokerController.getBrokerAddr)",
    fix="set listenPort to the published port, and publish it as 10931:10931, not as 10931:10911",
)
def _listen_port_not_published(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.members:
        port = member.process.get("@published")
        # Without brokerIP1 nobody uses the published port. That is the finding broker-ip-missing.
        if port and port.value != str(member.listen_port) and member.get("brokerIP1"):
            published = f"published as {port.value}" if port.value else "not published, but 10911 is"
            yield port.where, f"{member.name}: listenPort {member.listen_port} is {published}"


@checks.warning(
    "broker-ip2-missing",
    what="a container's broker has replicas on other hosts, but brokerIP2 is not set",
    why="replicas copy messages from brokerIP2:listenPort+1, by default the container's address. If they"
    " cannot reach it, they stay empty (BrokerController.getHAServerAddr)",
    fix="set brokerIP2 to the same address as brokerIP1, and publish listenPort+1",
)
def _broker_ip2_missing(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.members:
        source = member.get("brokerRole") != "SLAVE" and not member.flag("enableDLegerCommitLog")
        names = member.container.names if member.container else frozenset()
        if not source or not names or member.get("brokerIP1") in ("", *names) or member.get("brokerIP2"):
            continue
        for other in snapshot.members:
            replica = other.get("brokerRole") == "SLAVE" or other.flag("enableControllerMode")
            same = all(member.get(key) == other.get(key) for key in ("brokerClusterName", "brokerName"))
            if same and replica and other.get("brokerIP1") not in ("", member.get("brokerIP1")):
                yield member.where("brokerIP1"), f"{member.name}: {other.name} is at {other.get('brokerIP1')}"
                break


@checks.error(
    "broker-ip-of-another-peer",
    what="brokerIP1 is another peer's address",
    why="the NameServer keeps only one of two brokers with the same address: this works until the first failover "
    "(RouteInfoManager.registerBroker)",
    fix="set brokerIP1 to this member's own address in dLegerPeers",
)
def _broker_ip_of_another_peer(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.members:
        address, own_peer = member.get("brokerIP1"), member.own_peer
        if own_peer is None or address == own_peer.host:
            continue
        if other := next((peer.id for peer in member.peers or () if peer.host == address), None):
            yield member.where("brokerIP1"), f"brokerIP1={address} is {other}'s; {own_peer.id} is at {own_peer.host}"


@checks.error(
    "namesrv-missing",
    what="a container's broker has no NameServer: neither namesrvAddr nor -n nor NAMESRV_ADDR",
    why="the broker does not register, so no client can find it (BrokerOuterAPI)",
    fix="set namesrvAddr to all NameServers: a:9876;b:9876;c:9876",
)
@wrong_value("namesrvAddr")
def _namesrv_missing(member: Member) -> bool:
    # A plain broker.conf does not show the broker's command line.
    known = member.view == COMPOSE_VIEW and "@env-file" not in member.process
    return known and not member.get("namesrvAddr")


@checks.error(
    "namesrv-malformed",
    what="namesrvAddr is not host:port;host:port",
    why="the broker exits when it starts (exit code 253), or reaches no NameServer. Only ';' separates addresses "
    "(RemotingUtil.string2SocketAddress)",
    fix="write 10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876",
)
@wrong_value("namesrvAddr")
def _namesrv_malformed(member: Member) -> bool:
    return not all(map(_is_address, member.nameservers))


@checks.error(
    "namesrv-nowhere",
    what="there is no NameServer at the addresses in namesrvAddr",
    why="the broker registers nowhere, so clients cannot find it. In a container, a loopback address is the container "
    "itself",
    fix="list every NameServer with an address that all brokers reach",
)
def _namesrv_nowhere(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.members:
        absent = _without_nameserver(snapshot, member)
        if member.nameservers and len(absent) == len(set(member.nameservers)):
            yield member.where("namesrvAddr"), "; ".join(absent.values())


@checks.warning(
    "namesrv-not-run",
    what="there is no NameServer at an address in namesrvAddr",
    why="the broker is not registered there. If it is registered nowhere, clients cannot find it",
    fix="correct the address, or start the NameServer. Containers reach each other at 9876, not at the published port",
)
def _namesrv_not_run(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for member in snapshot.members:
        absent = _without_nameserver(snapshot, member)
        for detail in absent.values() if len(absent) < len(set(member.nameservers)) else ():
            yield member.where("namesrvAddr"), detail


def _without_nameserver(snapshot: ConfigSnapshot, member: Member) -> dict[str, str]:
    """Map each address in namesrvAddr at which there is no NameServer to what is there instead."""
    ports = _nameservers_at(snapshot, member.view) | _nameserver_containers(snapshot, member)
    problems, container = _wrong_addresses(member.nameservers, ports), member.container
    alone = container is not None and member.view == COMPOSE_VIEW
    alone = alone and member.machine not in {server.machine for server in snapshot.servers}
    hosts = {address: address.rpartition(":")[0] for address in member.nameservers}
    if alone or (member.spans_hosts and all(map(is_loopback, hosts.values()))):
        where = "this container itself" if alone else "a different one on each host"
        targets = {address: container.hosts.get(host, host) if container else host for address, host in hosts.items()}
        problems |= {address: f"{address} is {where}" for address, host in targets.items() if is_loopback(host)}
    return problems


@checks.error(
    "namesrv-differ",
    what="members of one group know different NameServers",
    why="after a failover, clients of a NameServer that the new leader does not know find no leader "
    "(BrokerOuterAPI.registerBrokerAll)",
    fix="use the same complete list for every broker",
)
def _namesrv_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for group in snapshot.groups():
        members = [member for member in group if member.peers and member.get("namesrvAddr")]
        everywhere = {address for member in members for address in member.nameservers}
        for member in members:
            if missing := everywhere - set(member.nameservers):
                yield member.where("namesrvAddr"), f"missing: {', '.join(sorted(missing))}"


@checks.warning(
    "namesrv-one-of-several",
    what="a NameServer of the cluster is missing in namesrvAddr",
    why="clients that ask this NameServer do not find the broker (RouteInfoManager)",
    fix="list every NameServer, separated by ';'. In a Compose file, quote the list: Compose drops the rest of a "
    "command at ';'",
)
def _namesrv_one_of_several(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    # Plain files, and Compose files with containers of their own, may be alternatives that never run together.
    servers = Counter(server.compose_file for server in snapshot.servers if server.view == COMPOSE_VIEW)
    for member in snapshot.members:
        running = servers[member.compose_file] if member.view == COMPOSE_VIEW else 0
        if 0 < len(member.nameservers) < running:
            yield member.where("namesrvAddr"), f"{';'.join(member.nameservers)}, but {running} NameServers run"


def _nameservers_at(snapshot: ConfigSnapshot, view: str) -> dict[str, set[int]]:
    """Map the address of each host to the ports of its NameServers.

    The address of a host is that of its brokers. The result is empty if the files contain no NameServer, or one on a
    host of unknown address: other files may then define it.
    """
    names: dict[str | None, set[str]] = {}
    for member in snapshot.members:
        if member.view == view and member.host is not None:
            names.setdefault(member.host, set()).add(member.get("brokerIP1"))
    ports: dict[str, set[int]] = {address: set() for addresses in names.values() for address in addresses}
    servers = [server for server in snapshot.servers if server.view == view]
    for server in servers:
        if server.container or len(names.get(server.host, ())) != 1:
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
        if first.spans_hosts and first.container is None and len(first.nameservers) == 1:
            yield first.where("namesrvAddr"), f"namesrvAddr={first.nameservers[0]}"


@checks.warning(
    "group-is-not-broker-name",
    what="dLegerGroup differs from brokerName",
    why="RocketMQ's guide recommends one name. Otherwise logs show one, and mqadmin the other",
    fix="set both to the same value, such as RaftNode00",
)
@wrong_value("dLegerGroup")
def _group_is_not_broker_name(member: Member) -> bool:
    group, name = member.get("dLegerGroup"), member.get("brokerName")
    return bool(group) and bool(name) and group != name


checks.error(
    "same-broker-id",
    what="two containers run brokers with the same brokerName and brokerId",
    why="clients see only one of them, and messages on the other one are not delivered "
    "(RouteInfoManager.registerBroker)",
    fix="give each broker a file with another brokerName, or with brokerRole=SLAVE and another brokerId",
)


@checks.error(
    "broker-names-differ",
    what="members of one group have different values of brokerName",
    why="after a failover the queues have another name: consumers start from the beginning, and producers do not find "
    "them (RouteInfoManager)",
    fix="use the same brokerName for all members of the group",
)
def _broker_names_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for members in snapshot.groups():
        yield from _differing(members, "brokerName")


def _differing(members: Sequence[Member], key: str, default: str = "") -> Iterator[Occurrence]:
    """Return the members whose value of ``key`` is not that of the first one."""
    first = members[0].get(key, default)
    for member in members:
        if (value := member.get(key, default)) != first:
            yield member.where(key), f"{key}={value}, {members[0].where(key)} has {first}"


@checks.warning(
    "broker-name-missing",
    what="a broker with replicas has no brokerName",
    why="the default is the name of its host, so replicas on different hosts do not form a group (BrokerConfig)",
    fix="set brokerName to the same value for all replicas of a group",
)
@wrong_value("brokerName")
def _broker_name_missing(member: Member) -> bool:
    replicated = member.flag("enableControllerMode") or member.flag("enableDLegerCommitLog")
    return (replicated or member.get("brokerRole") == "SLAVE") and not member.get("brokerName")


@checks.warning(
    "cluster-names-differ",
    what="brokers have different values of brokerClusterName",
    why="mqadmin and clients that ask by cluster name see only some of the brokers (RouteInfoManager.clusterAddrTable)",
    fix="use the same brokerClusterName for all brokers of the cluster",
)
def _cluster_names_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for members in snapshot.clusters():
        yield from _differing(members, "brokerClusterName", "DefaultCluster")
