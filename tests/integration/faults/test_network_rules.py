"""The iptables and tc rules of network faults, as text. No rule is applied here."""

from __future__ import annotations

import subprocess

import pytest

from rmqkit.cluster.spec.spec import ClusterSpec, PeerSpec
from rmqkit.errors import NotFoundError
from rmqkit.faults import network
from rmqkit.faults.network import FirewallRules, Flow

SPEC = ClusterSpec.local(base_port=20000, nameservers=2)
GROUP = SPEC.groups[0]
N0, N1, N2 = GROUP.peers
FIVE = ClusterSpec.local(base_port=20000, peers=5).groups[0].peers


def rules(*flows: Flow, **changes: object) -> FirewallRules:
    return FirewallRules("c0ffee", "rmqkit-1-aa", flows, **changes)  # type: ignore[arg-type]


def pairs(flows: tuple[Flow, ...], peers: tuple[PeerSpec, ...] = GROUP.peers) -> set[tuple[str, str]]:
    """Return every blocked flow of Raft traffic as (initiator, target)."""
    by_uid = {peer.uid: peer.id for peer in peers}
    by_port = {peer.raft_port: peer.id for peer in peers}
    return {(by_uid[flow.uid], by_port[flow.port]) for flow in flows if flow.uid and flow.port in by_port}


def test_a_cut_link_blocks_both_directions_and_replication() -> None:
    flows = network.link_flows(N0, N1)
    assert pairs(flows) == {("n0", "n1"), ("n1", "n0")}
    copied = {(flow.uid, flow.port) for flow in flows} - {(N0.uid, N1.raft_port), (N1.uid, N0.raft_port)}
    assert copied == {
        (N0.uid, N1.listen_port),
        (N0.uid, N1.vip_port),
        (N1.uid, N0.listen_port),
        (N1.uid, N0.vip_port),
    }


def test_isolated_peers_still_reach_each_other() -> None:
    flows = network.isolation_flows(SPEC, GROUP, [N0, N1])
    assert pairs(flows) == {("n0", "n2"), ("n2", "n0"), ("n1", "n2"), ("n2", "n1")}


@pytest.mark.parametrize("peers", [GROUP.peers, FIVE])
def test_each_peer_of_a_ring_reaches_a_different_bare_majority(peers: tuple[PeerSpec, ...]) -> None:
    cut = pairs(network.ring_flows(peers), peers)
    reached = {one.id: frozenset(other.id for other in peers if (one.id, other.id) not in cut) for one in peers}
    assert {len(item) for item in reached.values()} == {len(peers) // 2 + 1}
    assert len(set(reached.values())) == len(peers)


def test_only_packets_of_this_fault_are_counted() -> None:
    one = rules(*network.link_flows(N0, N1))
    saved = (
        "[900:9] -A OUTPUT -j RMQKIT-c0ffee-O\n[3:180] -A RMQKIT-c0ffee-O -p tcp -j DROP\n"
        "[40:99] -A RMQKIT-c0ffee-O -p udp -j DROP\n[500:1] -A RMQKIT-beef-O -j DROP\n:RMQKIT-c0ffee-O - [0:0]\n"
    )

    def counted(iptables_save: str) -> str:
        script = f"iptables-save() {{ {iptables_save}; }}\n{one.count_script()}"
        done = subprocess.run(["bash", "-c", script], check=False, capture_output=True, text=True)
        return done.stdout

    assert counted(f"printf '%s' '{saved}'") == "43\n"
    assert counted("echo none") == "0\n"
    assert counted("false") == "", "what could not be read is not nothing"


def test_nameserver_faults_only_concern_the_given_peer() -> None:
    first, second = SPEC.nameservers
    assert network.nameserver_flows(SPEC, N0, [second.name]) == (Flow(second.port, N0.uid),)
    assert {flow.port for flow in network.nameserver_flows(SPEC, N0)} == {first.port, second.port}
    with pytest.raises(NotFoundError, match="no NameServer 'namesrv9'"):
        network.nameserver_flows(SPEC, N0, ["namesrv9"])


def test_client_faults_only_concern_traffic_from_clients() -> None:
    flows = network.client_flows(SPEC, N0)
    assert {flow.port for flow in flows} == {N0.listen_port, N0.vip_port}
    matches = [flow.match for flow in flows]
    assert f"! -i lo -p tcp -m tcp --dport {N0.listen_port}" in matches
    others = " ".join(f"-m owner ! --uid-owner {peer.uid}" for peer in GROUP.peers)
    assert f"-p tcp {others} -m tcp --dport {N0.listen_port}" in matches


def test_each_fault_uses_its_own_commented_chains() -> None:
    script = rules(Flow(1234, 7), Flow(4321, outside=True)).creation_input()
    assert script == (
        "*filter\n"
        ":RMQKIT-c0ffee-O - [0:0]\n"
        ":RMQKIT-c0ffee-I - [0:0]\n"
        "-A RMQKIT-c0ffee-O -p tcp -m owner --uid-owner 7 -m tcp --dport 1234 "
        '-m comment --comment "rmqkit.run=rmqkit-1-aa" -j DROP\n'
        "-A RMQKIT-c0ffee-O -p tcp -m owner ! --socket-exists -m tcp --dport 1234 "
        '-m comment --comment "rmqkit.run=rmqkit-1-aa" -j DROP\n'
        "-A RMQKIT-c0ffee-I ! -i lo -p tcp -m tcp --dport 4321 "
        '-m comment --comment "rmqkit.run=rmqkit-1-aa" -j DROP\n'
        '-I OUTPUT 1 -m comment --comment "rmqkit.run=rmqkit-1-aa" -j RMQKIT-c0ffee-O\n'
        '-I INPUT 1 -m comment --comment "rmqkit.run=rmqkit-1-aa" -j RMQKIT-c0ffee-I\n'
        "COMMIT\n"
    )


def test_only_the_chains_of_the_fault_are_removed() -> None:
    removed = rules(Flow(1234, 7)).removal_input()
    assert removed == (
        "*filter\n"
        '-D OUTPUT -m comment --comment "rmqkit.run=rmqkit-1-aa" -j RMQKIT-c0ffee-O\n'
        "-F RMQKIT-c0ffee-O\n"
        "-X RMQKIT-c0ffee-O\n"
        "COMMIT\n"
    )
    for line in removed.splitlines():
        assert line in ("*filter", "COMMIT") or "RMQKIT-c0ffee" in line, f"touches what is not its own: {line}"


@pytest.mark.parametrize(
    ("saved", "code"),
    [
        ("echo '*filter'", 0),
        ("echo '-A OUTPUT -j RMQKIT-c0ffee-O'", 1),
        ("echo ':RMQKIT-c0ffee-I - [0:0]'", 1),
        ("echo ':RMQKIT-other-O - [0:0]'", 0),
        ("false", 1),
    ],
)
def test_a_fault_counts_as_removed_only_if_its_rules_are_gone(saved: str, code: int) -> None:
    script = f"iptables-save() {{ {saved}; }}\n{rules(Flow(1, 7)).check_script()}\n"
    # Use bash, because POSIX sh does not allow a dash in a function name.
    assert subprocess.run(["bash", "-c", script], check=False, capture_output=True).returncode == code
