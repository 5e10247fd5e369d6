"""Network faults: partitions, packet loss and slow links, and the iptables and tc rules that cause them."""

import secrets
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from random import Random
from typing import Any, ClassVar, Final, Self

from rmqkit.cluster.backends import features
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.sidecar import Sidecar, SidecarTask, sidecar_unsupported_reason
from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.cluster.spec.spec import ClusterSpec, GroupSpec, PeerSpec, Topology
from rmqkit.errors import NotFoundError, ReadOnlyClusterError, UsageError
from rmqkit.faults.fault import Features, PeerFault, Revert, SidecarFault, select
from rmqkit.resources import program

CHAIN_PREFIX: Final = "RMQKIT-"
"""The prefix of the name of every chain. Names are limited to 28 characters."""


class Traffic(StrEnum):
    """Kinds of traffic that can be cut separately."""

    RAFT = "raft"
    """Replication and elections: pushes, heartbeats and votes between the Raft ports of a group. In Controller mode,
    the slaves' replication requests to their master, and all requests to and from the controllers."""
    COPY = "copy"
    """Requests of followers that copy topics and offsets from their leader, to its listen and fast ports
    (SlaveSynchronize)."""
    NAMESERVER = "nameserver"
    """Requests of brokers to NameServers."""
    CLIENT = "client"
    """Requests to a broker's listen or fast port that do not come from a broker."""


PEER_TRAFFIC: Final = frozenset({Traffic.RAFT, Traffic.COPY})
"""All traffic between the peers of a group."""


@dataclass(frozen=True, slots=True)
class Flow:
    """Packets to ``port`` from the user ``uid``.

    Without ``uid``: from every user except ``others``. With ``outside``: from outside the network namespace, through
    the published ports.
    """

    port: int
    uid: int | None = None
    others: tuple[int, ...] = ()
    outside: bool = False

    @property
    def match(self) -> str:
        """The match of an iptables rule."""
        if self.outside:
            return f"! -i lo -p tcp -m tcp --dport {self.port}"
        if self.uid is not None:
            return f"-p tcp -m owner --uid-owner {self.uid} -m tcp --dport {self.port}"
        others = " ".join(f"-m owner ! --uid-owner {uid}" for uid in self.others)
        return f"-p tcp {others} -m tcp --dport {self.port}"


# -- Flows


def flows_between(initiator: PeerSpec, target: PeerSpec, kinds: frozenset[Traffic] = PEER_TRAFFIC) -> tuple[Flow, ...]:
    """Return the requests of ``initiator`` to ``target``, another peer of its group: one direction of a link."""
    ports: list[int] = []
    if Traffic.RAFT in kinds:
        ports.append(target.replication_port)
    if Traffic.COPY in kinds:
        ports += [target.listen_port, target.vip_port]
    return tuple(Flow(port, initiator.uid) for port in ports)


def link_flows(first: PeerSpec, second: PeerSpec, kinds: frozenset[Traffic] = PEER_TRAFFIC) -> tuple[Flow, ...]:
    """Return both directions of a link."""
    return (*flows_between(first, second, kinds), *flows_between(second, first, kinds))


def nameserver_flows(spec: ClusterSpec, peer: PeerSpec, names: Sequence[str] = ()) -> tuple[Flow, ...]:
    """Return the requests of ``peer`` to these NameServers, or to all of them."""
    servers = {server.name: server for server in spec.nameservers}
    if unknown := [name for name in names if name not in servers]:
        raise NotFoundError(f"there is no NameServer {unknown[0]!r}", hint=f"NameServers: {', '.join(servers)}")
    return tuple(Flow(servers[name].port, peer.uid) for name in names or servers)


def client_flows(spec: ClusterSpec, peer: PeerSpec) -> tuple[Flow, ...]:
    """Return the requests of clients to ``peer``.

    They come from outside the namespace, or from processes in it that are not brokers.
    """
    brokers = tuple(sorted(broker.uid for _, broker in spec.all_peers()))
    flows: list[Flow] = []
    for port in (peer.listen_port, peer.vip_port):
        flows += [Flow(port, outside=True), Flow(port, others=brokers)]
    return tuple(flows)


def isolation_flows(
    spec: ClusterSpec, group: GroupSpec, peers: Sequence[PeerSpec], kinds: frozenset[Traffic] = PEER_TRAFFIC
) -> tuple[Flow, ...]:
    """Return the traffic between ``peers`` and the rest of their group, and other ``kinds`` of their traffic."""
    rest = [peer for peer in group.peers if peer not in peers]
    flows = [flow for peer in peers for other in rest for flow in link_flows(peer, other, kinds)]
    for peer in peers:
        if Traffic.RAFT in kinds:
            for server in spec.nameservers:
                if server.controller_port is not None:
                    flows += [Flow(server.controller_port, peer.uid), Flow(peer.listen_port, server.uid)]
        if Traffic.NAMESERVER in kinds:
            flows += nameserver_flows(spec, peer)
        if Traffic.CLIENT in kinds:
            flows += client_flows(spec, peer)
    return tuple(flows)


def ring_flows(peers: Sequence[PeerSpec], kinds: frozenset[Traffic] = PEER_TRAFFIC) -> tuple[Flow, ...]:
    """Return all requests except those to the next peers in the ring, which give each peer a bare majority."""
    count = len(peers)
    reach = len(peers) // 2
    flows: list[Flow] = []
    for at, peer in enumerate(peers):
        neighbours = {(at + step) % count for step in range(reach + 1)}
        for to, target in enumerate(peers):
            if to not in neighbours:
                flows += flows_between(peer, target, kinds)
    return tuple(flows)


# -- The rules


@dataclass(frozen=True, slots=True)
class FirewallRules:
    """The firewall rules of one fault, which drop its packets.

    ``token`` names their chains, and ``cluster_name`` is in the comment of every rule. Each packet matches with
    ``probability``.
    """

    table: ClassVar[str] = "filter"
    outgoing_hook: ClassVar[str] = "OUTPUT"
    token: str
    cluster_name: str
    flows: tuple[Flow, ...]
    probability: float = 1.0

    def __post_init__(self) -> None:
        if not self.flows:
            raise UsageError("this network fault affects no traffic", hint="name peers that have a link to cut")

    @property
    def action(self) -> str:
        return "DROP"

    @property
    def _chains(self) -> tuple[tuple[str, str, tuple[Flow, ...]], ...]:
        """Hook, chain and flows, for outgoing and incoming packets."""
        incoming = tuple(flow for flow in self.flows if flow.outside)
        outgoing = tuple(flow for flow in self.flows if not flow.outside)
        sides = ((self.outgoing_hook, f"{self.prefix}-O", outgoing), ("INPUT", f"{self.prefix}-I", incoming))
        return tuple(side for side in sides if side[2])

    @property
    def prefix(self) -> str:
        """The prefix of the fault's chains. It is unique."""
        return f"{CHAIN_PREFIX}{self.token}"

    @property
    def comment(self) -> str:
        """The comment of every rule."""
        return f'-m comment --comment "rmqkit.run={self.cluster_name}"'

    def creation_input(self) -> str:
        """Return input for ``iptables-restore --noflush`` that creates the chains. If it fails, nothing is changed."""
        chance = "" if self.probability == 1 else f"-m statistic --mode random --probability {self.probability:.6f} "
        lines = [f"*{self.table}", *(f":{chain} - [0:0]" for _, chain, _ in self._chains)]
        for _, chain, flows in self._chains:
            # Several flows may have the same match.
            action = f"{chance}{self.comment} -j {self.action}"
            matches = [flow.match for flow in flows] + [
                _orphan_match(flow.port) for flow in flows if flow.uid is not None
            ]
            lines += [f"-A {chain} {match} {action}" for match in dict.fromkeys(matches)]
        # Inserted first, because other rules may accept the packet.
        lines += [f"-I {hook} 1 {self.comment} -j {chain}" for hook, chain, _ in self._chains]
        return "\n".join([*lines, "COMMIT"]) + "\n"

    def removal_input(self) -> str:
        """Return input for ``iptables-restore --noflush`` that removes the chains and the jumps to them."""
        lines = [f"*{self.table}"]
        lines += [f"-D {hook} {self.comment} -j {chain}" for hook, chain, _ in self._chains]
        lines += [f"-{verb} {chain}" for _, chain, _ in self._chains for verb in "FX"]
        return "\n".join([*lines, "COMMIT"]) + "\n"

    def apply_script(self) -> str:
        """Return shell commands that set the rules."""
        return _restore_script(self.creation_input())

    def revert_script(self) -> str:
        """Return shell commands that remove the rules."""
        return _restore_script(self.removal_input())

    def count_script(self) -> str:
        """Return shell commands that print how many packets have matched the rules, or nothing if that is unknown."""
        counters = rf"s/^\[\([0-9]*\):[0-9]*\] -A {self.prefix}-.*/\1/p"
        add_up = "awk '{ n += $1 } END { print n + 0 }'"
        return f"saved=$(iptables-save -c) && printf '%s\\n' \"$saved\" | sed -n '{counters}' | {add_up}"

    def check_script(self) -> str:
        """Return a shell command that fails if a rule or a chain of this fault is left."""
        return f'saved=$(iptables-save) && case "$saved" in *{self.prefix}*) printf "%s\\n" "$saved" >&2; false ;; esac'


def _orphan_match(port: int) -> str:
    """Return the match for packets of closed sockets, which belong to no user.

    A broker that gets no response closes its connection (NettyRemotingClient), but the kernel still sends the data that
    was written to it. Without this rule a request would arrive seconds later.
    """
    return f"-p tcp -m owner ! --socket-exists -m tcp --dport {port}"


def _restore_script(text: str) -> str:
    # With -w, older versions of iptables wait for their lock instead of failing.
    return f"iptables-restore -w 5 --noflush <<'RULES'\n{text}RULES\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class TrafficShaping(FirewallRules):
    """Limit the flows on ``device`` to ``rate_kbit`` kbit/s.

    The rules put the packets into a traffic class. Only one fault at a time can shape a device. A second fault is
    rejected, and reverting it does not affect the first, because each has its own handle.
    """

    table: ClassVar[str] = "mangle"
    device: str
    rate_kbit: int

    @property
    def major(self) -> str:
        """The handle of the root discipline. It is derived from the token, and never 0 or ffff."""
        return f"{int(self.token, 16) % 0xFFFE + 1:x}"

    @property
    def action(self) -> str:
        return f"CLASSIFY --set-class {self.major}:10"

    def apply_script(self) -> str:
        # The kernel would refuse a second shape too, but with an unclear message.
        error = "this network is already shaped: end the other slow-network fault first"
        tc = f"if tc qdisc show dev {self.device} root | grep -q htb; then echo '{error}'; exit 1; fi\n"
        tc += f"tc qdisc add dev {self.device} root handle {self.major}: htb default 0\n"
        limit = f"classid {self.major}:10 htb rate {self.rate_kbit}kbit"
        tc += f"tc class add dev {self.device} parent {self.major}: {limit}\n"
        return tc + FirewallRules.apply_script(self)

    def revert_script(self) -> str:
        return f"{FirewallRules.revert_script(self)}tc qdisc del dev {self.device} root handle {self.major}:\n"

    def check_script(self) -> str:
        return (
            f"{{ {FirewallRules.check_script(self)}; }} && shown=$(tc qdisc show dev {self.device}) && "
            f'case "$shown" in *" {self.major}: "*) printf "%s\\n" "$shown" >&2; false ;; esac'
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class PacketDelay(FirewallRules):
    """Delay the flows by ``ms`` ± ``jitter_ms`` milliseconds.

    The rules put the packets into a netfilter queue, where ``delay.pl`` holds them. Many kernels lack netem.
    """

    table: ClassVar[str] = "mangle"
    outgoing_hook: ClassVar[str] = "POSTROUTING"  # a queued packet skips the rest of its chain, and so any other fault
    ms: float
    jitter_ms: float

    @property
    def queue(self) -> int:
        return int(self.token, 16) % 0x10000

    @property
    def action(self) -> str:
        return f"NFQUEUE --queue-num {self.queue} --queue-bypass"

    def apply_script(self) -> str:
        delay = shlex.join(["perl", "-e", program("delay.pl"), str(self.queue), str(self.ms), str(self.jitter_ms)])
        return f"{delay} $$\n{FirewallRules.apply_script(self)}"

    def revert_script(self) -> str:
        # The kernel drops the packets that are still in the queue when the program ends.
        return f"{FirewallRules.revert_script(self)}sleep {(self.ms + self.jitter_ms) / 1000:.3f}\n"


NET_ADMIN: Final = ("NET_ADMIN",)


@dataclass(frozen=True, slots=True)
class NetworkFault(SidecarFault):
    """A fault on the network links of peers."""

    targets_are_cut_off: ClassVar[bool] = True
    requires: ClassVar[Features] = (features.NETWORK, features.IPTABLES)

    def unsupported_reason(self, cluster: Cluster) -> str:
        return PeerFault.unsupported_reason(self, cluster) or network_unsupported_reason(cluster)

    def flows(self, cluster: Cluster, targets: Sequence[Peer]) -> tuple[Flow, ...]:
        """Return the flows that the fault affects."""
        raise NotImplementedError

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        """Return the peers. Raises UsageError if the fault affects none of their links."""
        targets = PeerFault.targets(self, cluster)
        self.rules(cluster, targets)
        return targets

    def rules(self, cluster: Cluster, targets: Sequence[Peer]) -> FirewallRules:
        """Return the firewall rules for these packets. Raises UsageError if there are none."""
        return FirewallRules(secrets.token_hex(4), cluster.name, self.flows(cluster, targets))

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        """Start a sidecar in the cluster's network that sets the rules."""
        rules = self.rules(cluster, targets)
        task = SidecarTask(
            purpose=self.describe(),
            do=rules.apply_script(),
            undo=rules.revert_script(),
            verify_undo=rules.check_script(),
            count_effects=rules.count_script(),
            network=True,
            capabilities=NET_ADMIN,
        )
        return Sidecar.start(cluster, task, auto_revert_s=self.auto_revert_s).stop


def network_unsupported_reason(cluster: Cluster) -> str:
    """Return why the cluster has no network of its own in which rules can be set; "" if it has one."""
    if cluster.spec is None or cluster.spec.topology is Topology.LOCAL:
        return ""
    return (
        f"the brokers (topology {cluster.spec.topology}) have no network of their own: the rules would change the "
        "machine's network; start a local cluster (ClusterSpec.local, the default of rmqkit up)"
    )


def uses_published_ports(spec: ClusterSpec) -> bool:
    """Return whether the brokers of a local cluster reach one another through its published ports, not loopback."""
    return spec.topology is Topology.LOCAL and spec.advertise != LOOPBACK


def spec_of(cluster: Cluster) -> ClusterSpec:
    """Return the cluster's specification. Raises ReadOnlyClusterError if rmqkit did not start it."""
    if cluster.spec is None:
        raise ReadOnlyClusterError(
            "this cluster is attached by NameServer address only, so it is read-only", hint="attach by name"
        )
    return cluster.spec


def specs_of(cluster: Cluster, peers: Sequence[Peer]) -> tuple[PeerSpec, ...]:
    """Return the specifications of these peers."""
    return tuple(spec_of(cluster).group(peer.group).peer(peer.id) for peer in peers)


def parse_traffic(text: str) -> frozenset[Traffic]:
    """Parse the field ``traffic`` of a fault, such as "raft,copy" or "all". Raises UsageError."""
    words = [word.strip() for word in text.split(",") if word.strip()]
    if words == ["all"]:
        return frozenset(Traffic)
    if words == ["peers"]:
        return PEER_TRAFFIC
    names = {kind.value for kind in Traffic}
    if not words or not set(words) <= names:
        raise UsageError(
            f"traffic={text!r} is not a known kind of traffic",
            hint=f"use {', '.join(sorted(names))}, peers (raft,copy) or all",
        )
    return frozenset(map(Traffic, words))


def format_traffic(text: str) -> str:
    """Return the kinds of traffic in the field ``traffic`` of a fault, always in the same order."""
    selection = parse_traffic(text)
    return "all traffic" if selection == frozenset(Traffic) else "+".join(kind for kind in Traffic if kind in selection)


@dataclass(frozen=True, slots=True)
class GroupLinksFault(NetworkFault):
    """A fault of the links between ``target`` and the rest of its group.

    ``traffic`` names kinds of :class:`~rmqkit.faults.network.Traffic`, or is "peers" (raft,copy) or "all".
    """

    traffic: str = "peers"

    def __post_init__(self) -> None:
        NetworkFault.__post_init__(self)
        parse_traffic(self.traffic)

    def flows(self, cluster: Cluster, targets: Sequence[Peer]) -> tuple[Flow, ...]:
        spec = spec_of(cluster)
        flows = list[Flow]()
        for group in dict.fromkeys(peer.group for peer in targets):
            peers = specs_of(cluster, [peer for peer in targets if peer.group == group])
            flows += isolation_flows(spec, spec.group(group), peers, parse_traffic(self.traffic))
        return tuple(flows)


DIRECTIONS = ("both", "out", "in")


@dataclass(frozen=True, slots=True)
class Isolate(GroupLinksFault):
    """Cut peers off from the rest of their group. The targets still reach one another.

    ``direction`` is "out" for requests from the targets, "in" for requests to them, or "both".

    No connection breaks. An isolated leader still accepts messages for about six seconds, but cannot acknowledge them.
    """

    kind: ClassVar[str] = "isolate"
    direction: str = "both"

    def __post_init__(self) -> None:
        GroupLinksFault.__post_init__(self)
        if self.direction not in DIRECTIONS:
            raise UsageError(f"direction={self.direction!r} is unknown", hint=f"use {', '.join(DIRECTIONS)}")

    def unsupported_reason(self, cluster: Cluster) -> str:
        if reason := NetworkFault.unsupported_reason(self, cluster):
            return reason
        return clients_unsupported_reason(cluster) if Traffic.CLIENT in parse_traffic(self.traffic) else ""

    def out_of_service(self, targets: Sequence[Peer]) -> Iterable[Sequence[Peer]]:
        return (targets,) if targets and Traffic.RAFT in parse_traffic(self.traffic) else ()

    def flows(self, cluster: Cluster, targets: Sequence[Peer]) -> tuple[Flow, ...]:
        flows = GroupLinksFault.flows(self, cluster, targets)
        own = {peer.uid for peer in specs_of(cluster, targets)}
        if self.direction == "out":
            return tuple(flow for flow in flows if flow.uid in own)
        if self.direction == "in":
            return tuple(flow for flow in flows if flow.uid not in own)
        return flows

    def describe(self) -> str:
        direction = {"both": "", "out": ", outgoing", "in": ", incoming"}[self.direction]
        return f"{PeerFault.describe(self)} ({format_traffic(self.traffic)}{direction})"


@dataclass(frozen=True, slots=True)
class MinorityPartition(Isolate):
    """Split a group into a minority and a majority that cannot reach one another. ``seed`` determines the split."""

    kind: ClassVar[str] = "minority-partition"
    verb: ClassVar[str] = "separate"
    random_targets: ClassVar[tuple[str, ...]] = ()
    target: str = "minority"


@dataclass(frozen=True, slots=True)
class CutLink(NetworkFault):
    """Cut the link between ``target`` and ``to``; with ``one_way`` only the requests from ``target`` to ``to``.

    If ``to`` is "follower", it is any other follower. The rest of the group reaches both ends, so a majority remains. A
    follower that is cut off from its leader misses heartbeats and asks the others for votes (dledger #25, #37).
    """

    kind: ClassVar[str] = "cut-link"
    scopes: ClassVar[tuple[str, ...]] = ("group",)
    to: str = "follower"
    one_way: bool = False
    traffic: str = "peers"

    def __post_init__(self) -> None:
        NetworkFault.__post_init__(self)
        if not parse_traffic(self.traffic) <= PEER_TRAFFIC:
            raise UsageError(f"traffic={self.traffic!r} does not exist between peers", hint="use raft, copy or both")

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        """Return both ends, ``target`` first."""
        first = PeerFault.targets(self, cluster)
        rng = Random(self.seed)
        if self.to == "follower":
            rest = [peer for peer in cluster.followers(first[0].group) if peer not in first]
            second: tuple[Peer, ...] = (rng.choice(rest),) if rest else ()
        else:
            second = select(cluster, self.to, group=self.group, rng=rng)
        if len(first) != 1 or len(second) != 1 or first == second or first[0].group != second[0].group:
            ends = f"{','.join(map(str, first)) or 'nobody'} and {','.join(map(str, second)) or 'nobody'}"
            raise UsageError(f"there cannot be a link between {ends}", hint="name two different peers of one group")
        return (*first, *second)

    def out_of_service(self, targets: Sequence[Peer]) -> Iterable[Sequence[Peer]]:
        """Return each end by itself, because both still reach the others."""
        return tuple((peer,) for peer in targets)

    def target_text(self, cluster: Cluster, targets: Sequence[Peer]) -> str:
        """Return ``n0->n1`` for one way, ``n0--n1`` for both."""
        return ("->" if self.one_way else "--").join(cluster.peer_set.name_of(peer.group, peer.id) for peer in targets)

    def flows(self, cluster: Cluster, targets: Sequence[Peer]) -> tuple[Flow, ...]:
        first, second = specs_of(cluster, targets)
        kinds = parse_traffic(self.traffic)
        return flows_between(first, second, kinds) if self.one_way else link_flows(first, second, kinds)

    def describe(self) -> str:
        direction = "->" if self.one_way else "--"
        return f"cut the link {self.target} {direction} {self.to} ({format_traffic(self.traffic)})"

    @classmethod
    def random(cls, rng: Random) -> Self:
        first, second = rng.choice((("leader", "follower"), ("follower", "leader")))
        return cls(target=first, to=second, one_way=rng.random() < 0.5, seed=rng.randrange(2**32))


@dataclass(frozen=True, slots=True)
class Ring(GroupLinksFault):
    """Arrange the peers in a ring, in which each can only send requests to the next ones.

    Each peer reaches a different bare majority. ``seed`` determines the order.
    """

    kind: ClassVar[str] = "ring"
    scopes: ClassVar[tuple[str, ...]] = ("group",)
    verb: ClassVar[str] = "form a ring of"
    targets_stay_available: ClassVar[bool] = True
    random_targets: ClassVar[tuple[str, ...]] = ()
    target: str = "all"

    def unsupported_reason(self, cluster: Cluster) -> str:
        if reason := NetworkFault.unsupported_reason(self, cluster):
            return reason
        small_groups = [name for name in self.groups(cluster) if len(cluster.peer_set.of(name)) < 3]
        return f"group {small_groups[0]} has fewer than three peers, which cannot form a ring" if small_groups else ""

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        """Return the whole group, in the ring's order."""
        peers = list(NetworkFault.targets(self, cluster))
        Random(self.seed).shuffle(peers)
        return tuple(peers)

    def flows(self, cluster: Cluster, targets: Sequence[Peer]) -> tuple[Flow, ...]:
        return ring_flows(specs_of(cluster, targets), parse_traffic(self.traffic))


@dataclass(frozen=True, slots=True)
class CutNameServer(NetworkFault):
    """Cut peers off from one NameServer, or from all of them, so that they cannot register."""

    kind: ClassVar[str] = "cut-nameserver"
    verb: ClassVar[str] = "cut off"
    targets_stay_available: ClassVar[bool] = True
    nameserver: str = ""

    def flows(self, cluster: Cluster, targets: Sequence[Peer]) -> tuple[Flow, ...]:
        names = [self.nameserver] if self.nameserver else []
        peers = specs_of(cluster, targets)
        return tuple(flow for peer in peers for flow in nameserver_flows(spec_of(cluster), peer, names))

    def describe(self) -> str:
        return f"{PeerFault.describe(self)} from {self.nameserver or 'every NameServer'}"


@dataclass(frozen=True, slots=True)
class CutClients(NetworkFault):
    """Cut clients off from peers, which still lead and replicate. rmqkit's own requests are cut off too."""

    kind: ClassVar[str] = "cut-clients"
    verb: ClassVar[str] = "cut clients off from"
    targets_stay_available: ClassVar[bool] = True

    def unsupported_reason(self, cluster: Cluster) -> str:
        return NetworkFault.unsupported_reason(self, cluster) or clients_unsupported_reason(cluster)

    def flows(self, cluster: Cluster, targets: Sequence[Peer]) -> tuple[Flow, ...]:
        return tuple(flow for peer in specs_of(cluster, targets) for flow in client_flows(spec_of(cluster), peer))


def clients_unsupported_reason(cluster: Cluster) -> str:
    """Return why client traffic cannot be distinguished from traffic between brokers; "" if it can."""
    if not uses_published_ports(spec_of(cluster)):
        return ""
    return (
        f"this cluster advertises {spec_of(cluster).advertise}, so its brokers reach one another through the "
        "published ports, as its clients do; use a Docker engine on this machine, and advertise 127.0.0.1"
    )


@dataclass(frozen=True, slots=True)
class PacketLoss(GroupLinksFault):
    """Drop each packet between ``target`` and the rest of its group with ``probability``.

    TCP retransmits lost packets, so requests take longer. Above about 0.5, heartbeats are late and leaders change.
    """

    kind: ClassVar[str] = "packet-loss"
    verb: ClassVar[str] = "drop packets of"
    random_values: ClassVar[Mapping[str, Sequence[Any]]] = {"probability": (0.1, 0.2, 0.3)}
    probability: float = 0.1

    def __post_init__(self) -> None:
        GroupLinksFault.__post_init__(self)
        if not 0 < self.probability < 1:
            raise UsageError(
                f"probability={self.probability} is not between 0 and 1",
                hint="to drop every packet, use the isolate fault",
            )

    def out_of_service(self, targets: Sequence[Peer]) -> Iterable[Sequence[Peer]]:
        """Return the targets, if so many packets are lost that heartbeats are late."""
        return (targets,) if targets and self.probability > 0.5 else ()

    def rules(self, cluster: Cluster, targets: Sequence[Peer]) -> FirewallRules:
        return replace(NetworkFault.rules(self, cluster, targets), probability=self.probability)

    def describe(self) -> str:
        return f"{PeerFault.describe(self)}: {self.probability:.0%} ({format_traffic(self.traffic)})"


def missing_module_reason(cluster: Cluster, module: str, probe: str) -> str:
    """Return why the kernel lacks ``module``; "" if the shell command ``probe`` succeeds in a separate network."""
    task = SidecarTask(purpose=f"look for {module}", do=":", undo=":", verify_undo=":", capabilities=NET_ADMIN)
    reason = sidecar_unsupported_reason(cluster, task, probe, to=f"use {module}")
    return f"the engine's kernel has no module {module}: {reason}" if reason else ""


@dataclass(frozen=True, slots=True)
class SlowNetwork(GroupLinksFault):
    """Limit the traffic between ``target`` and the rest of its group to ``kbit`` kbit/s in total."""

    kind: ClassVar[str] = "slow-network"
    verb: ClassVar[str] = "limit the bandwidth of"
    requires: ClassVar[Features] = (features.NETWORK, features.IPTABLES, features.TC)
    targets_stay_available: ClassVar[bool] = True
    random_targets: ClassVar[tuple[str, ...]] = ()
    random_values: ClassVar[Mapping[str, Sequence[Any]]] = {"kbit": (128, 256, 1024)}  # enough for heartbeats
    target: str = "follower"
    kbit: int = 256

    def __post_init__(self) -> None:
        GroupLinksFault.__post_init__(self)
        if Traffic.CLIENT in parse_traffic(self.traffic):  # it would have to be shaped at the clients, where it is sent
            raise UsageError(
                f"traffic={self.traffic!r}: the bandwidth of clients cannot be limited on the brokers' side",
                hint="use raft, copy and nameserver; the latency fault slows clients too",
            )
        if self.kbit < 8:
            raise UsageError(
                f"kbit={self.kbit} is too low", hint="use 8 or more; to stop all traffic, use the isolate fault"
            )

    def unsupported_reason(self, cluster: Cluster) -> str:
        if reason := NetworkFault.unsupported_reason(self, cluster):
            return reason
        return missing_module_reason(cluster, "sch_htb", "tc qdisc add dev lo root handle 1: htb")

    def rules(self, cluster: Cluster, targets: Sequence[Peer]) -> FirewallRules:
        device = "eth0" if uses_published_ports(spec_of(cluster)) else "lo"
        flows = self.flows(cluster, targets)
        return TrafficShaping(secrets.token_hex(4), cluster.name, flows, device=device, rate_kbit=self.kbit)

    def describe(self) -> str:
        return f"{PeerFault.describe(self)}: {self.kbit} kbit/s ({format_traffic(self.traffic)})"


MAX_DELAY_MS: Final = 4000
"""Reverting waits for the last packet, which takes up to twice as long with jitter, and must end within 10 s."""


@dataclass(frozen=True, slots=True)
class Latency(GroupLinksFault):
    """Delay the requests between ``target`` and the rest of its group by ``ms`` ± ``jitter_ms`` milliseconds.

    Responses are not delayed, so ``ms`` is added to each round trip.
    """

    kind: ClassVar[str] = "latency"
    verb: ClassVar[str] = "delay packets of"
    targets_stay_available: ClassVar[bool] = True
    # As between two buildings, two regions or two continents.
    random_values: ClassVar[Mapping[str, Sequence[Any]]] = {"ms": (10.0, 50.0, 200.0), "jitter_ms": (0.0, 2.0, 10.0)}
    ms: float = 100.0
    jitter_ms: float = 0.0

    def __post_init__(self) -> None:
        GroupLinksFault.__post_init__(self)
        if not 0 < self.ms <= MAX_DELAY_MS or not 0 <= self.jitter_ms <= self.ms:
            raise UsageError(
                f"ms={self.ms:g}, jitter_ms={self.jitter_ms:g} is not a valid delay",
                hint=f"ms must be above 0 and at most {MAX_DELAY_MS}, and jitter_ms must not exceed it",
            )

    def unsupported_reason(self, cluster: Cluster) -> str:
        return (
            NetworkFault.unsupported_reason(self, cluster)
            or (clients_unsupported_reason(cluster) if Traffic.CLIENT in parse_traffic(self.traffic) else "")
            or missing_module_reason(cluster, "xt_NFQUEUE", "iptables -w 5 -t mangle -A POSTROUTING -j NFQUEUE")
        )

    def rules(self, cluster: Cluster, targets: Sequence[Peer]) -> FirewallRules:
        flows = self.flows(cluster, targets)
        return PacketDelay(secrets.token_hex(4), cluster.name, flows, ms=self.ms, jitter_ms=self.jitter_ms)

    def describe(self) -> str:
        jitter = f" ± {self.jitter_ms:g}" if self.jitter_ms else ""
        return f"{PeerFault.describe(self)}: {self.ms:g}{jitter} ms ({format_traffic(self.traffic)})"
