"""Tests of the health checks before and after each step of a deploy, with a scripted group."""

from __future__ import annotations

import itertools
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from deploy_cases import broker, nameserver, running
from fake_hosts import CONTROLLED, NEW_IMAGE, THREE_HOSTS, Hosts, scripted_group
from scripted_group import ScriptedGroup

from rmqkit.cluster import status
from rmqkit.cluster.peers import Peer
from rmqkit.errors import ClusterError, NotReadyError, WaitTimeoutError
from rmqkit.ops import rollout
from rmqkit.ops.changes import Batch, DesiredProcess, order_changes
from rmqkit.ops.engine import NAMESERVER_GROUP, Container, ProcessKey
from rmqkit.ops.rollout import HealthMonitor
from rmqkit.protocol.frames import Credentials, Secret
from rmqkit.transport.connect import ClientSecurity

SPEC = """\
name: orders
version: 4.9.8
environment: staging
share_hosts: true
hosts:
  - {name: a, address: 127.0.0.1, cores: 4, memory: 8g}
groups: 1
"""


@pytest.fixture
def hosts(monkeypatch: pytest.MonkeyPatch) -> Hosts:
    return Hosts(monkeypatch, SPEC)


@pytest.fixture
def group(hosts: Hosts) -> ScriptedGroup:
    return hosts.group


def left(*steps: Batch) -> set[ProcessKey]:
    """Return the value of ``HealthMonitor.pending`` before these steps."""
    return {change.key for step in steps for change in step.changes}


def test_a_follower_may_be_stopped_if_all_others_are_healthy(hosts: Hosts) -> None:
    batch = hosts.step("raftnode00-n1")
    hosts.monitor().wait_before(batch)


def test_no_broker_is_stopped_while_another_is_down(hosts: Hosts, group: ScriptedGroup) -> None:
    group.silent = {"n2"}
    batch = hosts.step("raftnode00-n1")
    with pytest.raises(NotReadyError, match=r"RaftNode00 not healthy .* n2 does not answer") as caught:
        hosts.monitor().wait_before(batch)
    assert any("raft n2 is silent" in line for line in caught.value.details)


def test_no_broker_is_stopped_while_another_is_isolated(hosts: Hosts, group: ScriptedGroup) -> None:
    """The isolated broker answers, is registered and has all messages, but follows no leader."""
    group.votes["n2"] = None
    batch = hosts.step("raftnode00-n1")
    with pytest.raises(NotReadyError, match="n2 follows nobody"):
        hosts.monitor().wait_before(batch)


def test_no_broker_is_stopped_while_another_lags_behind(hosts: Hosts, group: ScriptedGroup) -> None:
    group.positions["n2"] = 10
    batch = hosts.step("raftnode00-n1")
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind"):
        hosts.monitor().wait_before(batch)


@pytest.mark.parametrize("environment", ["staging", "production"])
def test_a_probe_message_for_lagging_replicas_is_only_sent_in_staging(
    monkeypatch: pytest.MonkeyPatch, environment: str
) -> None:
    monkeypatch.setattr(status, "BEHIND_AFTER_S", 0.0)
    hosts = Hosts(monkeypatch, SPEC.replace("staging", environment))
    group, steps = hosts.group, hosts.progress
    group.positions["n2"] = 10
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind") as caught:
        hosts.monitor().wait_after(hosts.step("raftnode00-n2"))
    assert any("`rmqkit load produce --namesrv" in line for line in caught.value.details)
    assert len(group.sends) == (environment == "staging")
    assert [text.partition(":")[0] for text in steps] == ["RaftNode00"] * (environment == "production")
    assert all("`rmqkit load produce --namesrv" in text for text in steps)


@pytest.mark.parametrize("how", ["away", "behind", "not registered"])
def test_a_changed_broker_must_be_healthy_afterwards(hosts: Hosts, group: ScriptedGroup, how: str) -> None:
    """This allows reverting a step that failed."""
    if how == "away":
        group.silent = {"n1"}
    elif how == "behind":
        group.positions["n1"] = 10
    else:
        del group.registered[2]
    batch = hosts.step("raftnode00-n1")
    hosts.monitor().wait_before(batch)
    with pytest.raises(NotReadyError, match="n1"):
        hosts.monitor().wait_after(batch)


def test_a_silent_nameserver_is_only_waited_for_after_its_change(hosts: Hosts, group: ScriptedGroup) -> None:
    group.silent = {"namesrv"}
    batch = hosts.step("namesrv0")
    hosts.monitor().wait_before(batch)
    with pytest.raises(Exception, match="every NameServer knows every leader"):
        hosts.monitor().wait_after(batch)


def test_unhealthy_brokers_are_known_before_the_first_step(hosts: Hosts, group: ScriptedGroup) -> None:
    assert hosts.monitor().find_unhealthy() == frozenset()
    group.positions["n1"] = 10
    assert hosts.monitor().find_unhealthy() == {("RaftNode00", "n1")}
    group.positions["n1"] = 1000
    group.silent = {"n2", "namesrv"}
    assert hosts.monitor().find_unhealthy() == {("RaftNode00", "n2"), (NAMESERVER_GROUP, "namesrv0")}
    assert hosts.monitor("raftnode00-n1").find_unhealthy() == frozenset(), "nobody stops n2"


@pytest.mark.parametrize("health", ["healthy", "unhealthy"])
def test_the_leader_is_determined_by_the_brokers(hosts: Hosts, group: ScriptedGroup, health: str) -> None:
    hosts.change(health=health)
    assert hosts.monitor().find_leaders() == {"RaftNode00": "n0"}
    group.silent = {"n0", "n1", "n2"}
    if health == "healthy":
        with pytest.raises(ClusterError, match="no leader is visible from here"):
            hosts.monitor().find_leaders()
    else:  # no part of the group reports healthy, so it may be changed
        assert hosts.monitor().find_leaders() == {}


def test_the_last_brokers_with_empty_stores_wait_for_a_leader(hosts: Hosts, group: ScriptedGroup) -> None:
    batch = hosts.step("raftnode00-n2")
    group.silent = {"n2"}
    hosts.monitor().wait_for_leaders(batch)
    group.votes["n1"] = None
    with pytest.raises(Exception, match=r"RaftNode00 led by a broker that has a store; last seen: no majority names"):
        hosts.monitor().wait_for_leaders(batch)


def test_no_broker_is_stopped_before_a_recreated_one_has_caught_up(hosts: Hosts, group: ScriptedGroup) -> None:
    del hosts.containers["raftnode00-n2"]
    batch, seen = hosts.step("raftnode00-n1"), hosts.monitor()
    seen.pending = left(batch)
    group.positions["n2"] = 10
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind"):
        seen.wait_before(batch)
    group.positions["n2"] = 1000
    seen.wait_before(batch)


@pytest.mark.parametrize("first", ["127.0.0.1:9876", "127.0.0.1:9999"], ids=["stopped half way", "from the beginning"])
def test_brokers_need_not_be_registered_at_new_nameservers_yet(hosts: Hosts, group: ScriptedGroup, first: str) -> None:
    """They must still have caught up."""
    for peer, address in {"n0": first, "n1": "127.0.0.1:9999", "n2": "127.0.0.1:9999"}.items():
        environment = hosts.containers[f"raftnode00-{peer}"].environment
        hosts.change(f"raftnode00-{peer}", environment={**environment, "RMQ_CONF_namesrvAddr": address})
    group.registered = {0: "127.0.0.1:30911"}
    batches = [hosts.step("raftnode00-n1"), hosts.step("raftnode00-n2")]
    hosts.monitor().wait_before(batches[0])
    group.positions["n2"] = 10
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind"):
        hosts.monitor().wait_before(batches[0])


def test_a_refused_probe_message_is_sent_again(
    hosts: Hosts, group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status, "BEHIND_AFTER_S", 0.0)
    group.positions["n2"] = 10
    group.refusal = (1, "[PC_SYNCHRONIZED]broker busy, start flow control for a while")
    watched = hosts.monitor()
    watched.timeout_s = 3  # time for a second attempt
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind"):
        watched.wait_after(hosts.step("raftnode00-n2"))
    assert len(group.sends) > 1


@pytest.mark.parametrize("known_from", ["acl file", "client config"])
def test_secret_keys_are_redacted_in_the_log_of_a_failed_broker(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, known_from: str
) -> None:
    """``acl.file`` is a path on the hosts, so the machine that deploys may know only the key of its own account."""
    acl_file = tmp_path / "plain_acl.yml"
    hosts = Hosts(monkeypatch, f"{SPEC}acl: {{file: {acl_file}}}\n")
    monitor = hosts.monitor()
    if known_from == "acl file":
        acl_file.write_text("accounts:\n  - {accessKey: operator, secretKey: top-secret}\n", encoding="utf-8")
    else:
        security = ClientSecurity(credentials=Credentials("operator", Secret("top-secret")))
        monitor.site = replace(monitor.site, security=security)
    hosts.change("raftnode00-n0", status="exited")
    hosts.log = "cannot load secretKey=top-secret"
    assert monitor.describe_failures()[-1] == "a: raftnode00-n0 last logged: cannot load secretKey=***"


def test_no_controller_is_stopped_before_the_others_follow_one_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first NameServer is back and responds, but its embedded controller has not rejoined the others yet."""
    three = Hosts(monkeypatch, CONTROLLED)
    first, second = three.step("namesrv0"), three.step("namesrv1")
    watch = three.monitor()
    assert (watch.find_leaders(), watch.leading_controller()) == ({"RaftNode00": "n0"}, "namesrv2")
    watch.wait_before(first)
    three.group.followed["10.0.0.1:9877"] = ""
    watch.wait_before(first)
    for wait in (lambda: watch.wait_after(first), lambda: watch.wait_before(second)):
        with pytest.raises(WaitTimeoutError, match=r"the controller at 10\.0\.0\.1:9877 follows nobody"):
            wait()
    three.group.silent = {*three.group.followed}
    with pytest.raises(WaitTimeoutError, match="the controller names no master"):
        watch.wait_after(first)


def test_no_broker_is_stopped_before_a_new_one_is_in_the_sync_state_set(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other brokers in Controller mode do not have its address in their configuration."""
    three = Hosts(monkeypatch, CONTROLLED)
    del three.containers["raftnode00-n2"]
    batch = three.step("raftnode00-n1")
    watch = three.monitor()
    watch.pending = left(batch)
    watch.wait_before(batch)
    three.group.behind = {three.group.peer_set.one("n2")}
    with pytest.raises(NotReadyError, match="n2 is not in the SyncStateSet"):
        watch.wait_before(batch)


def test_a_group_that_served_needs_a_leader_before_the_next_nameserver_is_stopped(
    hosts: Hosts, group: ScriptedGroup
) -> None:
    seen = hosts.monitor()
    assert seen.find_leaders() == {"RaftNode00": "n0"}
    group.silent = {"n0", "n1", "n2"}
    with pytest.raises(WaitTimeoutError, match="no majority names a Raft leader"):
        seen.wait_after(hosts.step("namesrv0"))


def with_brokers_on(hosts: str, spec: str = THREE_HOSTS) -> str:
    """Add a host d to a specification, and put one broker on each of ``hosts``."""
    more = "  - {name: d, address: 10.0.0.4, cores: 4, memory: 8g}\nnameservers: {on: [a, b, c]}\n"
    group = f"{{name: RaftNode00, replicas: {len(hosts)}, on: [{', '.join(hosts)}]}}"
    return spec.replace("groups: 1\n", f"{more}groups: [{group}]\n")


def moving(monkeypatch: pytest.MonkeyPatch, to: str) -> tuple[Hosts, HealthMonitor, list[Batch]]:
    """Return the hosts, monitor and steps of a deploy that moves a group from a, b and c to other hosts."""
    hosts = Hosts(monkeypatch, with_brokers_on(to), before=with_brokers_on("abc"))
    hosts.change(image_id=NEW_IMAGE.id)
    monitor = hosts.monitor()
    steps = order_changes(monitor.changes, serving=["RaftNode00"], leaders={"RaftNode00": "n0"}, hosts="dabc")
    return hosts, monitor, steps


def test_a_leader_that_moves_leads_until_its_own_step(monkeypatch: pytest.MonkeyPatch) -> None:
    hosts, monitor, steps = moving(monkeypatch, "dbc")
    assert [str(step) for step in steps] == ["raftnode00-n1 on b", "raftnode00-n2 on c", "raftnode00-n0 on d"]
    for number, step in enumerate(steps):
        monitor.pending = left(*steps[number:])
        monitor.wait_before(step)
    hosts.group.silent = {"n2"}
    monitor.pending = left(*steps)
    with pytest.raises(NotReadyError, match="n2 does not answer"):
        monitor.wait_before(steps[0])


def test_no_broker_is_stopped_before_a_moved_one_has_caught_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only recreated brokers know its new address. So they are changed first, and one of them takes over as leader."""
    hosts, monitor, steps = moving(monkeypatch, "adc")
    assert [str(step) for step in steps] == ["raftnode00-n2 on c", "raftnode00-n1 on d", "raftnode00-n0 on a"]
    last = steps[-1]
    monitor.pending = left(last)
    moved = scripted_group(hosts.plan)
    monitor.pool = moved.pool
    moved.votes["n1"], moved.positions["n1"] = None, 0
    checked = monitor.wait_before(last)
    assert checked is not None
    heirs = [view.peer.id for view in checked.group("RaftNode00").peers]
    assert heirs == ["n0", "n2"]
    moved.lead(moved.peer_set.one("n2"))
    with pytest.raises(NotReadyError, match="n1 is 1,000 bytes behind"):
        monitor.wait_before(last)
    moved.positions["n1"] = 1000
    monitor.wait_before(last)


# ---- whole steps


@pytest.mark.parametrize("late_from", [1, 2, 3], ids="query {}".format)
def test_one_late_status_does_not_skip_the_handover(
    hosts: Hosts, group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch, late_from: int
) -> None:
    queries = itertools.count(1)

    def fetch_status(*arguments: Any, **options: Any) -> status.ClusterStatus:
        group.silent = {"n1", "n2"} if next(queries) == late_from else set()
        return status.fetch_status(*arguments, **options)

    monkeypatch.setattr(rollout, "fetch_status", fetch_status)
    monitor = hosts.monitor()
    monitor.timeout_s = 20
    rollout._apply_batch(monitor, replace(hosts.step("raftnode00-n0"), rolling=True))
    assert hosts.calls == ["transfer to n1", "up raftnode00-n0"]


OLD_BROKER = broker("a", "n0", group="Old", RMQ_CONF_listenPort="31911", peers="n0-127.0.0.1:41911")


@pytest.mark.parametrize("old", [OLD_BROKER, nameserver("a", "namesrv1")], ids=["broker", "NameServer"])
def test_nothing_is_removed_before_the_remaining_processes_are_healthy(hosts: Hosts, old: DesiredProcess) -> None:
    hosts.change(image_id=NEW_IMAGE.id)
    hosts.containers[old.service] = running(old)
    hosts.group.silent = {"n2"}
    with pytest.raises(NotReadyError, match="n2 does not answer"):
        hosts.deploy(remove=True)
    assert hosts.calls == []
    hosts.group.silent = set()
    hosts.deploy(remove=True)
    assert hosts.calls == [f"stop {old.service}", f"rm {old.service}"]


@pytest.mark.parametrize(
    "old",
    [
        pytest.param(running(OLD_BROKER, status="exited"), id="it does not run"),
        pytest.param(running(broker("a", "n0", group="Old", RMQ_CONF_listenPort="30911")), id="it holds their port"),
        pytest.param(running(broker("b", "n0")), id="it has the id of one of them"),
    ],
)
def test_a_removal_does_not_wait_for_brokers_in_vain(hosts: Hosts, old: Container) -> None:
    hosts.change(image_id=NEW_IMAGE.id)
    hosts.containers["old"] = old
    monitor = hosts.monitor()
    (batch,) = order_changes(monitor.changes, serving=(), leaders={}, hosts="a")
    monitor.serving_at_start = frozenset({"RaftNode00"})
    hosts.group.silent = {"n0", "n1", "n2"}
    rollout._apply_batch(monitor, batch)
    assert hosts.calls == [f"stop {old.service}", f"rm {old.service}"]


def test_a_master_is_only_removed_if_the_remaining_brokers_are_in_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Unlike DLedger, Controller mode allows a group to shrink."""
    hosts = Hosts(monkeypatch, with_brokers_on("abc", CONTROLLED), before=with_brokers_on("abcd", CONTROLLED))
    hosts.change(image_id=NEW_IMAGE.id)
    group, (n0, n1, _, n3) = hosts.group, hosts.group.peer_set.peers

    def elect(peer: Peer) -> None:
        group.master = peer
        group.lead(peer)

    elect(n3)
    group.behind = {n1}
    with pytest.raises(NotReadyError, match="n1 is not in the SyncStateSet"):
        hosts.deploy(remove=True)
    assert hosts.calls == []
    group.behind = set()
    hosts.after["rm raftnode00-n3"] = lambda: elect(n0)
    hosts.deploy(remove=True)
    assert hosts.calls == ["stop raftnode00-n3", "rm raftnode00-n3"]
