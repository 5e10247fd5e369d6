"""Finding a cluster's peers, by discovery or from its specification."""

from __future__ import annotations

import json
from collections.abc import Mapping

import pytest
from scripted_pool import ScriptedPool

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster.peers import Peer, PeerSet, discover, from_spec
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import ClusterError, ConnectFailedError, NotFoundError

NAMESRV, NAMESRV2 = "127.0.0.1:9876", "127.0.0.1:9877"
BROKERS = {f"n{i}": f"127.0.0.1:{30911 + 10 * i}" for i in range(3)}
RAFT = {f"n{i}": f"127.0.0.1:{40911 + i}" for i in range(3)}


@pytest.fixture
def pool() -> ScriptedPool:
    return ScriptedPool()


def nameserver(pool: ScriptedPool, registered: Mapping[str, Mapping[int, str]], *, at: str = NAMESRV) -> None:
    """A NameServer that lists ``registered``, a mapping of groups to broker ids and addresses."""
    table = {
        name: {"brokerName": name, "cluster": "C", "brokerAddrs": {str(number): at for number, at in ids.items()}}
        for name, ids in registered.items()
    }
    body = json.dumps({"brokerAddrTable": table, "clusterAddrTable": {"C": list(registered)}}).encode()
    pool.on(at, RequestCode.GET_BROKER_CLUSTER_INFO, lambda command: Command.answer(command, body=body))


def broker(pool: ScriptedPool, address: str, **config: str) -> None:
    """A broker whose live configuration is ``config``."""
    body = "".join(f"{key}={value}\n" for key, value in config.items()).encode()
    pool.on(address, RequestCode.GET_BROKER_CONFIG, lambda command: Command.answer(command, body=body))


def raft_broker(pool: ScriptedPool, peer_id: str, group: str = "RaftNode00") -> None:
    broker(
        pool,
        BROKERS[peer_id],
        brokerName=group,
        dLegerGroup=group,
        dLegerSelfId=peer_id,
        enableDLegerCommitLog="true",
        dLegerPeers=";".join(f"{name}-{address}" for name, address in RAFT.items()),
    )


def test_every_registered_broker_is_found_with_its_leadership_address(pool: ScriptedPool) -> None:
    nameserver(pool, {"RaftNode00": {0: BROKERS["n1"], 1: BROKERS["n0"], 3: BROKERS["n2"]}})
    for name in BROKERS:
        raft_broker(pool, name)
    peer_set = discover(pool, [NAMESRV])
    assert peer_set.peers == tuple(Peer("RaftNode00", name, BROKERS[name], RAFT[name]) for name in ("n0", "n1", "n2"))
    assert peer_set.groups == ("RaftNode00",)


def test_a_dead_follower_is_known_by_the_configuration_of_the_others(pool: ScriptedPool) -> None:
    nameserver(pool, {"RaftNode00": {0: BROKERS["n0"], 2: BROKERS["n1"]}})
    raft_broker(pool, "n0")
    raft_broker(pool, "n1")
    peer_set = discover(pool, [NAMESRV])
    assert peer_set.one("n2") == Peer("RaftNode00", "n2", None, RAFT["n2"])
    assert len(peer_set.peers) == 3


def test_a_registered_broker_that_does_not_answer_is_listed_without_a_leadership_address(pool: ScriptedPool) -> None:
    """The broker has just died, and the NameServer only drops it after two minutes."""
    nameserver(pool, {"RaftNode00": {0: BROKERS["n0"], 3: BROKERS["n2"]}})
    raft_broker(pool, "n0")
    assert [(peer.id, peer.address) for peer in discover(pool, [NAMESRV]).peers] == [
        ("n0", BROKERS["n0"]),
        ("n1", None),
        ("n2", None),
    ]


def test_a_broker_without_dledger_is_reported_with_the_missing_setting(pool: ScriptedPool) -> None:
    nameserver(pool, {"broker-a": {0: BROKERS["n0"]}})
    broker(pool, BROKERS["n0"], brokerName="broker-a", enableDLegerCommitLog="false")
    with pytest.raises(ClusterError, match="no broker is known") as caught:
        discover(pool, [NAMESRV])
    assert f"{BROKERS['n0']}: cannot determine the replication mode from its configuration" in caught.value.details


def test_an_empty_nameserver_and_a_silent_one_are_different_errors(pool: ScriptedPool) -> None:
    nameserver(pool, {})
    with pytest.raises(ClusterError, match=f"no broker is known to {NAMESRV}"):
        discover(pool, [NAMESRV])
    with pytest.raises(ClusterError, match=f"(?s)no NameServer answers.*{NAMESRV2}") as caught:
        discover(pool, [NAMESRV2])
    assert f"cannot connect to {NAMESRV2}" in caught.value.details[0]
    assert isinstance(caught.value.__cause__, ConnectFailedError)
    assert "9876" in caught.value.hint


def test_an_unknown_group_or_peer_lists_the_existing_ones() -> None:
    one = from_spec(ClusterSpec.local(base_port=20000, name="t"))
    with pytest.raises(NotFoundError, match="there is no group 'Raft'") as caught:
        one.of("Raft")
    assert caught.value.hint == "groups of this cluster: RaftNode00"
    with pytest.raises(NotFoundError, match="there is no peer 'n7' in group RaftNode00") as caught:
        one.one("n7")
    assert caught.value.hint == "peers of this group: n0, n1, n2"


def test_with_several_groups_one_must_be_named() -> None:
    two = from_spec(ClusterSpec.local(base_port=20000, name="t", groups=2))
    with pytest.raises(NotFoundError, match="this cluster has 2 groups: RaftNode00, RaftNode01"):
        two.one("n0")
    with pytest.raises(NotFoundError, match="this cluster has 0 groups: none"):
        PeerSet(()).of(None)
