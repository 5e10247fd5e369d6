"""Tests of whole deploys, with fake engines and a scripted group."""

from __future__ import annotations

import signal
from contextlib import nullcontext
from functools import partial
from typing import Any

import pytest
from fake_hosts import CONTROLLED, NEW_IMAGE, OLD_IMAGE, THREE_HOSTS, Hosts
from logged import each_message
from scripted_group import GROUP, N1, N2, NAMESRV, PEER_SET, ScriptedGroup
from transferring import Transferring

from rmqkit.cluster import security
from rmqkit.cluster.rolling import transfer_targets, try_leadership_transfer
from rmqkit.cluster.status import GroupStatus, fetch_status
from rmqkit.errors import ClusterError, NotReadyError, UsageError
from rmqkit.protocol.codes import RequestCode
from rmqkit.protocol.frames import Command
from rmqkit.replication import DLEDGER

NAMESERVERS = ("namesrv0", "namesrv1", "namesrv2")
BROKERS = ("raftnode00-n0", "raftnode00-n1", "raftnode00-n2")
UP_0, UP_1, UP_2 = (f"up {service}" for service in BROKERS)


def with_old_brokers(hosts: Hosts) -> Hosts:
    """Give the NameServers the new image, so that a deploy changes only the brokers."""
    hosts.change(*NAMESERVERS, image_id=NEW_IMAGE.id)
    return hosts


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Hosts:
    """Three brokers with the old image. n1 leads."""
    hosts = with_old_brokers(Hosts(monkeypatch))
    hosts.group.lead(hosts.group.peer_set.one("n1"))
    return hosts


def test_nameservers_come_first_and_the_leader_last(hosts: Hosts) -> None:
    hosts.change(*NAMESERVERS, image_id=OLD_IMAGE.id)
    status = hosts.deploy().status
    assert hosts.calls == [*(f"up {name}" for name in NAMESERVERS), UP_0, UP_2, "transfer to n0", UP_1]
    assert status is not None
    assert status.healthy
    assert status.group(GROUP).leader == hosts.group.peer_set.one("n0")
    assert hosts.deploy().updates == ()


def test_an_unhealthy_broker_is_changed_first(hosts: Hosts) -> None:
    hosts.group.silent = {"n2"}
    hosts.after[UP_2] = hosts.group.silent.clear
    hosts.deploy()
    assert hosts.calls == [UP_2, UP_0, "transfer to n0", UP_1]


@pytest.mark.parametrize(
    ("changed", "expected"), [(BROKERS, [UP_1]), ((), [])], ids=["after the first broker", "without a change"]
)
def test_a_deploy_stops_if_brokers_ignore_their_accounts(
    monkeypatch: pytest.MonkeyPatch, changed: tuple[str, ...], expected: list[str]
) -> None:
    hosts = Hosts(monkeypatch, THREE_HOSTS.replace("4.9.8", "develop") + "acl: {file: /etc/plain_acl.yml}\n")
    hosts.change(*(set(hosts.containers) - set(changed)), image_id=NEW_IMAGE.id)
    monkeypatch.setattr(security, "ChannelPool", lambda **_: nullcontext(hosts.group.pool))

    def answer_heartbeats(remark: str) -> None:
        for peer in hosts.group.peer_set.peers:
            hosts.group.pool.on(peer.address, RequestCode.HEART_BEAT, partial(Command.answer, code=1, remark=remark))

    answer_heartbeats("com.alibaba.fastjson2.JSONException: illegal input")
    with pytest.raises(ClusterError, match=r"10\.0\.0\.2:\d+.* answered a client that has no account"):
        hosts.deploy()
    assert hosts.calls == expected

    answer_heartbeats("org.apache.rocketmq.acl.common.AclException: syntax error")
    hosts.deploy()
    assert any("globalWhiteRemoteAddresses contains its address" in line for line in hosts.progress)


def test_the_image_is_pulled_before_the_plan_but_not_in_a_dry_run(hosts: Hosts) -> None:
    hosts.images = dict.fromkeys("abc", OLD_IMAGE)
    hosts.deploy(pull=True, dry_run=True)
    assert hosts.calls == []
    hosts.deploy(pull=True)
    assert hosts.calls == ["pull on a", "pull on b", "pull on c", UP_0, UP_2, "transfer to n0", UP_1]


def test_a_master_in_controller_mode_is_killed_because_a_handover_could_lose_messages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hosts = with_old_brokers(Hosts(monkeypatch, CONTROLLED))
    hosts.deploy()
    assert hosts.calls == [UP_1, UP_2, "kill raftnode00-n0", UP_0]


def test_a_master_that_no_other_broker_can_replace_is_not_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    spec = CONTROLLED.replace("groups: 1", "groups: [{name: RaftNode00, replicas: 1}]")
    hosts = with_old_brokers(Hosts(monkeypatch, spec))
    hosts.deploy()
    assert hosts.calls == [UP_0]


def test_a_failed_step_stops_the_rollout_and_says_how_to_go_back(hosts: Hosts) -> None:
    back = "`rmqkit upgrade cluster.yaml --version 4.8.0`"
    hosts.after[UP_2] = partial(hosts.group.positions.update, n2=10)
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind") as raised:
        hosts.deploy(review=lambda _plan: back)
    assert hosts.calls == [UP_0, UP_2]
    assert raised.value.__notes__ == [
        "Stopped in step 2 of 3 (raftnode00-n2 on c). Done: raftnode00-n0 on a. Left: raftnode00-n1 on b.",
        f"To roll back, {back}. A rollback also changes one host at a time.",
    ]


def test_the_leader_is_not_stopped_if_its_successor_dies_during_the_handover(hosts: Hosts) -> None:
    hosts.group.codes = [411]
    hosts.after["transfer to n0"] = partial(hosts.group.silent.add, "n0")
    with pytest.raises(NotReadyError, match="n0 does not answer"):
        hosts.deploy()
    assert hosts.calls == [UP_0, UP_2, "transfer to n0"]


def test_a_master_that_was_killed_is_started_again_before_ctrl_c_ends_the_deploy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hosts = with_old_brokers(Hosts(monkeypatch, CONTROLLED))
    hosts.after["kill raftnode00-n0"] = partial(signal.raise_signal, signal.SIGINT)
    with pytest.raises(KeyboardInterrupt):
        hosts.deploy()
    assert hosts.calls == [UP_1, UP_2, "kill raftnode00-n0", UP_0]


def test_brokers_that_came_up_while_the_image_was_copied_are_not_stopped_at_once(hosts: Hosts) -> None:
    hosts.change(*BROKERS, status="exited")
    hosts.images["a"] = OLD_IMAGE
    hosts.after["load on a"] = partial(hosts.change, *BROKERS, status="running")
    with pytest.raises(ClusterError, match=r"raftnode00-n0 on a, .* started while the image was copied"):
        hosts.deploy()
    assert hosts.calls == ["load on a"]


def test_a_stopped_group_is_never_started_with_empty_stores(hosts: Hosts) -> None:
    hosts.change(*BROKERS, status="exited", store="/srv/rocketmq", hash="with that store")
    with pytest.raises(UsageError, match="no replica could fill them; no process was changed") as raised:
        hosts.deploy()
    assert len(raised.value.details) == 3
    assert hosts.calls == []


# ---- leadership transfer


def group_status(group: ScriptedGroup) -> GroupStatus:
    pool: Any = group.pool
    return fetch_status(pool, PEER_SET, [NAMESRV]).group(GROUP)


def transfer(group: Transferring, *, stopping: str = "n0", changed: tuple[str, ...] = ()) -> tuple[bool, list[str]]:
    pool: Any = group.pool
    messages: list[str] = []
    now = group_status(group)
    successors = transfer_targets(now, stopping={stopping}, changed=changed)
    if successors:
        with each_message(messages.append):
            try_leadership_transfer(pool, now, successors, replication=DLEDGER)
    return any("transferred leadership" in line for line in messages), messages


def test_the_new_leader_should_be_a_broker_that_is_already_changed() -> None:
    group = group_status(ScriptedGroup())
    assert transfer_targets(group, stopping={"n0"}, changed={"n2"}) == [N2, N1]
    assert transfer_targets(group, stopping={"n0"}, changed={"n1", "n2"}) == [N1, N2]


def test_the_leader_hands_over_before_it_is_stopped() -> None:
    group = Transferring(417, 200)
    done, messages = transfer(group, changed=("n2",))
    assert done
    assert [asked["transfereeId"] for asked in group.transfers] == ["n2", "n2"]
    assert messages[0].startswith("RaftNode00: n0 transferred leadership to n2 in ")
    assert group_status(group).reported_leader == N2


def test_leadership_is_only_transferred_to_suitable_brokers() -> None:
    """A dledger 0.1 follower answers "not supported", and its leader refuses every append from then on."""
    group = Transferring(200, versions={"n1": "V4_5_1"})
    done, _ = transfer(group, changed=("n1",))
    assert done
    assert [asked["transfereeId"] for asked in group.transfers] == ["n2"]
    group = Transferring(200, versions={"n1": "V4_5_1", "n2": "V4_7_1"})
    done, messages = transfer(group)
    assert not done
    assert messages[0].endswith("n1 runs RocketMQ 4.5.1, whose DLedger has no leadership transfer")
    assert group.transfers == []


def test_stopping_a_follower_needs_no_transfer() -> None:
    assert transfer_targets(group_status(ScriptedGroup()), stopping={"n1"}, changed=()) == []
    group = Transferring(200)
    assert transfer(group, stopping="n1") == (False, [])
    assert group.transfers == []


def test_a_refused_transfer_does_not_stop_the_rollout() -> None:
    group = Transferring(411)
    done, messages = transfer(group)
    assert not done
    assert "411 UNEXPECTED_ARGUMENT" in messages[0]
