"""The content of broker.conf and namesrv.conf, and the precedence of their keys."""

from __future__ import annotations

import pytest

from rmqkit.cluster.spec.broker_conf import broker_config, nameserver_config
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import SpecError

TUTORIAL = """\
brokerClusterName=RaftCluster
brokerName=RaftNode00
listenPort=30911
namesrvAddr=127.0.0.1:9876
enableDLegerCommitLog=true
dLegerGroup=RaftNode00
dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913
dLegerSelfId=n0
"""


def test_the_first_peer_of_the_stock_cluster_has_the_tutorials_broker_conf() -> None:
    spec = ClusterSpec.stock()
    group = spec.groups[0]
    config = broker_config(spec, group, group.peers[0])
    assert dict(line.split("=", 1) for line in TUTORIAL.splitlines()).items() <= config.items()
    assert config["storePathCommitLog"] == f"{config['storePathRootDir']}/commitlog"
    assert config["sendMessageThreadPoolNums"] == "auto"


def test_every_broker_has_an_advertised_address() -> None:
    """By default a broker advertises its first interface, and followers then copy from the wrong address."""
    spec = ClusterSpec.local(base_port=20000, name="t", advertise="10.1.2.3")
    assert {broker_config(spec, g, p)["brokerIP1"] for g, p in spec.all_peers()} == {"10.1.2.3"}


def test_every_broker_registers_with_every_nameserver() -> None:
    spec = ClusterSpec.local(base_port=20000, name="t", nameservers=3)
    for group, peer in spec.all_peers():
        assert broker_config(spec, group, peer)["namesrvAddr"] == "127.0.0.1:20000;127.0.0.1:20001;127.0.0.1:20002"


def test_controller_mode_acknowledges_two_copies_by_default() -> None:
    spec = ClusterSpec.local(base_port=20000, mode="controller", version="5.3.2")
    config = broker_config(spec, spec.groups[0], spec.groups[0].peers[0])
    assert {"allAckInSyncStateSet": "true", "minInSyncReplicas": "2"}.items() <= config.items()
    assert "brokerId" not in config, "the controller assigns it"
    stock = {"allAckInSyncStateSet": "false", "minInSyncReplicas": "1"}
    spec = spec.replace(config=stock)
    assert stock.items() <= broker_config(spec, spec.groups[0], spec.groups[0].peers[0]).items()


@pytest.mark.parametrize(("nameservers", "controllers"), [(1, 1), (2, 1), (3, 3)])
def test_an_odd_number_of_nameservers_have_controllers_that_know_one_another(
    nameservers: int, controllers: int
) -> None:
    spec = ClusterSpec.local(base_port=20000, mode="controller", version="5.3.2", nameservers=nameservers)
    configs = [nameserver_config(spec, server) for server in spec.nameservers]
    inside = [config for config in configs if config.get("enableControllerInNamesrv") == "true"]
    assert {config["controllerDLegerSelfId"] for config in inside} == {f"n{number}" for number in range(controllers)}
    (peers,) = {config["controllerDLegerPeers"] for config in inside}
    addresses = ";".join(peer.partition("-")[2] for peer in peers.split(";"))
    assert {broker_config(spec, group, peer)["controllerAddr"] for group, peer in spec.all_peers()} == {addresses}


@pytest.mark.parametrize("version", ["4.9.8", "store_with_dledger"])
def test_releases_before_5_have_no_controller_mode(version: str) -> None:
    with pytest.raises(SpecError, match=f"RocketMQ {version} has no Controller mode; 5.0.0 is the first"):
        ClusterSpec.local(base_port=20000, mode="controller", version=version)


def test_the_first_peer_is_the_master_in_master_slave_mode() -> None:
    spec = ClusterSpec.local(base_port=20000, mode="master-slave", version="4.9.8")
    configs = [broker_config(spec, group, peer) for group, peer in spec.all_peers()]
    assert [(config["brokerRole"], config["brokerId"]) for config in configs] == [("SYNC_MASTER", "0"), ("SLAVE", "1")]
    assert ClusterSpec.from_json(spec.to_json()) == spec


def test_only_fast_timing_makes_controllers_look_for_silent_brokers_more_often() -> None:
    for timing, interval in (("fast", "200"), ("500ms", None), ("stock", None)):
        spec = ClusterSpec.stock(mode="controller", version="5.5.1", timing=timing)
        assert spec.timing == timing
        assert nameserver_config(spec, spec.nameservers[0]).get("scanNotActiveBrokerInterval") == interval
