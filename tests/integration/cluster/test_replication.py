"""Status, readiness and leadership transfer in Controller mode, where the controllers choose the master."""

from __future__ import annotations

from dataclasses import replace

import pytest
from scripted_group import FOLLOWING, GROUP, LEADING, N1, N2, NAMESRV, PEER_SET, ControlledGroup

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster import peers, readiness
from rmqkit.cluster.peers import from_spec
from rmqkit.cluster.readiness import SlaveRestarter, wait_caught_up
from rmqkit.cluster.replication import CONTROLLER, MODES
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.cluster.status import fetch_status
from rmqkit.deployments.problems import examine
from rmqkit.errors import WaitTimeoutError


def test_the_leading_controller_names_the_master_and_its_epoch() -> None:
    group = ControlledGroup()
    status = group.status()
    assert (status.healthy, status.leader and status.leader.id) == (True, "n0")
    assert {view.term for view in status.peers} == {3}
    group.master = N1
    assert "the controller says n1 leads, but n0 serves as master" in group.status().summary


def test_a_broker_that_knows_only_a_following_controller_is_told_to_list_all() -> None:
    group = ControlledGroup()
    group.unheard = {N2}
    behind_a_service = tuple(replace(peer, leadership_address=FOLLOWING) for peer in group.controlled.peers)
    group.controlled = replace(group.controlled, peers=behind_a_service)
    status = examine(group.pool, fetch_status(group.pool, group.controlled, [NAMESRV]))
    assert str(status.group(GROUP).leader) == "n0"
    assert [(problem.kind, problem.subject) for problem in status.problems] == [("no-heartbeats", "n2")]
    assert "list every controller" in status.problems[0].remedy
    group.followed[FOLLOWING] = ""
    assert "no leading controller answers" in group.status().summary


def test_a_replica_outside_the_sync_state_set_is_not_healthy() -> None:
    group = ControlledGroup()
    group.behind = {N2}
    assert group.status().absent == ("n2 is not in the SyncStateSet",)
    with pytest.raises(Exception, match="n2 is not in the SyncStateSet"):
        wait_caught_up(group.pool, group.controlled, [NAMESRV], group=GROUP, timeout_s=0.3, write=False)


def test_a_slave_that_stays_outside_the_sync_state_set_is_restarted_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """After its restart it does not answer for a moment, and then it needs time to copy."""
    monkeypatch.setattr(readiness, "RESTART_AFTER_S", -1.0)
    group = ControlledGroup()
    restarted: list[str] = []
    out_of_sync = SlaveRestarter(lambda peer: restarted.append(peer.id))
    out_of_sync.check(group.status())
    assert restarted == []
    group.behind = {N2}
    for silent in (set(), {"n2"}, set()):
        group.silent = silent
        out_of_sync.check(group.status())
    assert restarted == ["n2"]


def test_a_controller_that_does_not_follow_the_others_is_shown() -> None:
    """While one of three controllers is out of the group, no other may be stopped."""
    controllers = ["127.0.0.1:9877", "127.0.0.1:9878", "127.0.0.1:9879"]
    group = ControlledGroup(controllers=controllers)
    status = fetch_status(group.pool, group.controlled, [NAMESRV])
    assert (status.healthy, status.stray_controllers) == (True, {})
    group.followed[controllers[0]] = ""
    status = fetch_status(group.pool, group.controlled, [NAMESRV])
    assert (status.healthy, status.groups[0].healthy) == (False, True)
    assert "the controller at 127.0.0.1:9877 follows nobody" in status.lines()
    group.followed[controllers[1]] = ""
    assert list(fetch_status(group.pool, group.controlled, [NAMESRV]).stray_controllers) == controllers, "no majority"


def test_the_controller_transfers_leadership_to_a_member_of_the_sync_state_set() -> None:
    group = ControlledGroup()
    _, n1, n2 = peers = group.controlled.peers
    group.behind = {N2}
    with pytest.raises(WaitTimeoutError, match="not in the set"):
        CONTROLLER.transfer_leadership(group.pool, n2, peers, timeout_s=0.3)
    CONTROLLER.transfer_leadership(group.pool, n1, peers, timeout_s=1)
    assert group.master == N1


def test_the_peers_of_a_new_cluster_know_its_controllers() -> None:
    spec = ClusterSpec.local(base_port=20000, mode="controller", version="5.3.2", nameservers=3, advertise="10.0.0.7")
    peer_set = from_spec(spec)
    assert peer_set.replication is CONTROLLER
    assert {peer.leadership_address for peer in peer_set.peers} == {"10.0.0.7:20009;10.0.0.7:20008;10.0.0.7:20007"}


def test_the_mode_of_a_running_cluster_is_recognized_by_its_configuration() -> None:
    group = ControlledGroup()
    for peer in PEER_SET.peers:
        assert peer.address is not None
        config = f"enableControllerMode=true\ncontrollerAddr={LEADING}\nbrokerName={GROUP}\ndLegerSelfId={peer.id}\n"
        group.pool.on(
            peer.address, RequestCode.GET_BROKER_CONFIG, lambda c, text=config: Command.answer(c, body=text.encode())
        )
    del group.registered[3]  # it is down, and only the controller still knows it
    found = peers.discover(group.pool, [NAMESRV])
    assert found.replication is CONTROLLER
    up, down = PEER_SET.peers[:2], PEER_SET.peers[2]
    expected = [replace(peer, leadership_address=LEADING, service="") for peer in up]
    assert down.address is not None
    expected.append(replace(down, id=down.address, leadership_address=LEADING, service=""))
    assert sorted(found.peers, key=str) == sorted(expected, key=str)


def test_a_broker_without_an_id_keeps_its_name_when_it_becomes_the_master() -> None:
    config = {
        "enableControllerMode": "true",
        "brokerName": GROUP,
        "brokerIP1": "10.0.0.1",
        "listenPort": "10911",
        "controllerAddr": LEADING,
    }
    slave, master = (CONTROLLER.membership({**config, "brokerId": number}) for number in ("2", "0"))
    assert slave is not None
    assert slave == master
    assert slave.id == "10.0.0.1:10911"


@pytest.mark.parametrize("mode", MODES)
def test_every_mode_is_recognized_by_its_broker_conf(mode: str) -> None:
    peer_set = from_spec(ClusterSpec.local(base_port=20000, mode=mode, version="5.5.0"))
    assert peer_set.replication.name == ("master-slave" if mode == "single" else mode), "move it up in MODES"
