"""Tests of the health checks before and after each step of a deploy, with a scripted group."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from deploy_cases import broker, desired, nameserver, running, three_hosts
from scripted_group import ControlledGroup, ScriptedGroup

from rmqkit.cluster import status
from rmqkit.cluster.peers import from_spec
from rmqkit.errors import ClusterError, NotReadyError, WaitTimeoutError
from rmqkit.ops import rollout
from rmqkit.ops.changes import Batch, Change, DesiredProcess, compare, order_changes
from rmqkit.ops.deployment import DeploymentPlan, load_deployment
from rmqkit.ops.engine import NAMESERVER_GROUP, Container, Engine, ProcessKey
from rmqkit.ops.rollout import HealthMonitor
from rmqkit.ops.site import HostInventory, HostState, Site
from rmqkit.protocol.frames import Credentials, Secret
from rmqkit.spec.broker_conf import CONF, broker_config, nameserver_config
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
RAFT = "n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913"


def wanted(peer: str) -> DesiredProcess:
    environment = {
        "RMQ_CONF_enableDLegerCommitLog": "true",
        "RMQ_CONF_dLegerGroup": "RaftNode00",
        "RMQ_CONF_dLegerPeers": RAFT,
        "RMQ_CONF_dLegerSelfId": peer,
        "RMQ_CONF_brokerIP1": "127.0.0.1",
        "RMQ_CONF_listenPort": str(30911 + 10 * int(peer[1:])),
        "RMQ_CONF_namesrvAddr": "127.0.0.1:9876",
    }
    labels = {"rmqkit.role": "broker", "rmqkit.group": "RaftNode00", "rmqkit.peer": peer}
    return desired("a", f"raftnode00-{peer}", environment, labels)


ALL = [nameserver("a", "namesrv0"), *(wanted(f"n{n}") for n in range(3))]


class Hosts(HostInventory):
    """A single host with containers but no cluster views."""

    health = "healthy"

    @property
    def present(self) -> tuple[Container, ...]:
        return tuple(running(process, health=self.health) for process in ALL)


@pytest.fixture
def group(monkeypatch: pytest.MonkeyPatch) -> ScriptedGroup:
    monkeypatch.setattr(rollout, "UNHEALTHY_AFTER_S", 0.3)
    monkeypatch.setattr(rollout, "LEADER_TIMEOUT_S", 0.3)
    monkeypatch.setattr(rollout, "fetch_inventory", lambda _site: HostInventory(()))
    return ScriptedGroup()


def changes(*services: str) -> list[Change]:
    """Return changes that recreate these services and keep all others."""
    found = compare(ALL, [running(process) for process in ALL], {"a": "sha256:2"})
    return [change for change in found if not services or change.service in services]


def watch(
    group: ScriptedGroup, *services: str, spec: str = SPEC, on_progress: Callable[[str], None] = lambda _: None
) -> HealthMonitor:
    plan = load_deployment(spec, source="cluster.yaml")
    site = Site(plan, Path("nowhere"), {})
    pool: Any = group.pool
    return HealthMonitor(site, pool, Hosts(()), changes(*services), timeout_s=0.3, on_progress=on_progress)


def step(*services: str) -> Batch:
    return Batch(tuple(changes(*services)))


def left(*steps: Batch) -> set[ProcessKey]:
    """Return the value of ``HealthMonitor.pending`` before these steps."""
    return {change.key for step in steps for change in step.changes}


def test_a_follower_may_be_stopped_if_all_others_are_healthy(group: ScriptedGroup) -> None:
    batch = step("raftnode00-n1")
    watch(group).wait_before(batch)


def test_no_broker_is_stopped_while_another_is_down(group: ScriptedGroup) -> None:
    group.silent = {"n2"}
    batch = step("raftnode00-n1")
    with pytest.raises(NotReadyError, match=r"RaftNode00 not healthy .* n2 does not answer") as caught:
        watch(group).wait_before(batch)
    assert any("raft n2 is silent" in line for line in caught.value.details)


def test_no_broker_is_stopped_while_another_is_isolated(group: ScriptedGroup) -> None:
    """The isolated broker answers, is registered and has all messages, but follows no leader."""
    group.votes["n2"] = None
    batch = step("raftnode00-n1")
    with pytest.raises(NotReadyError, match="n2 follows nobody"):
        watch(group).wait_before(batch)


def test_no_broker_is_stopped_while_another_lags_behind(group: ScriptedGroup) -> None:
    group.positions["n2"] = 10
    batch = step("raftnode00-n1")
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind"):
        watch(group).wait_before(batch)


@pytest.mark.parametrize("environment", ["staging", "production"])
def test_a_probe_message_for_lagging_replicas_is_only_sent_in_staging(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch, environment: str
) -> None:
    monkeypatch.setattr(status, "BEHIND_AFTER_S", 0.0)
    group.positions["n2"] = 10
    steps: list[str] = []
    spec = SPEC.replace("staging", environment)
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind") as caught:
        watch(group, spec=spec, on_progress=steps.append).wait_after(step("raftnode00-n2"))
    assert any("`rmqkit load produce --namesrv" in line for line in caught.value.details)
    assert len(group.sends) == (environment == "staging")
    assert [text.partition(":")[0] for text in steps] == ["RaftNode00"] * (environment == "production")
    assert all("`rmqkit load produce --namesrv" in text for text in steps)


@pytest.mark.parametrize("how", ["away", "behind", "not registered"])
def test_a_changed_broker_must_be_healthy_afterwards(group: ScriptedGroup, how: str) -> None:
    """This allows reverting a step that failed."""
    if how == "away":
        group.silent = {"n1"}
    elif how == "behind":
        group.positions["n1"] = 10
    else:
        del group.registered[2]
    batch = step("raftnode00-n1")
    watch(group).wait_before(batch)
    with pytest.raises(NotReadyError, match="n1"):
        watch(group).wait_after(batch)


def test_a_silent_nameserver_is_only_waited_for_after_its_change(group: ScriptedGroup) -> None:
    group.silent = {"namesrv"}
    batch = step("namesrv0")
    watch(group).wait_before(batch)
    with pytest.raises(Exception, match="every NameServer knows every leader"):
        watch(group).wait_after(batch)


def test_unhealthy_brokers_are_known_before_the_first_step(group: ScriptedGroup) -> None:
    assert watch(group).find_unhealthy() == frozenset()
    group.positions["n1"] = 10
    assert watch(group).find_unhealthy() == {("RaftNode00", "n1")}
    group.positions["n1"] = 1000
    group.silent = {"n2", "namesrv"}
    assert watch(group).find_unhealthy() == {("RaftNode00", "n2"), (NAMESERVER_GROUP, "namesrv0")}
    assert watch(group, "raftnode00-n1").find_unhealthy() == frozenset(), "nobody stops n2"


@pytest.mark.parametrize("health", ["healthy", "unhealthy"])
def test_the_leader_is_determined_by_the_brokers(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch, health: str
) -> None:
    monkeypatch.setattr(Hosts, "health", health)
    assert watch(group).find_leaders() == {"RaftNode00": "n0"}
    group.silent = {"n0", "n1", "n2"}
    if health == "healthy":
        with pytest.raises(ClusterError, match="no leader is visible from here"):
            watch(group).find_leaders()
    else:  # no part of the group reports healthy, so it may be changed
        assert watch(group).find_leaders() == {}


def test_the_last_brokers_with_empty_stores_wait_for_a_leader(group: ScriptedGroup) -> None:
    batch = step("raftnode00-n2")
    group.silent = {"n2"}
    watch(group).wait_for_leaders(batch)
    group.votes["n1"] = None
    with pytest.raises(Exception, match=r"RaftNode00 led by a broker that has a store; last seen: no majority names"):
        watch(group).wait_for_leaders(batch)


def test_no_broker_is_stopped_before_a_recreated_one_has_caught_up(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    containers = tuple(running(process) for process in ALL[:3])
    monkeypatch.setattr(Hosts, "present", containers)
    changed = compare(ALL, containers, {"a": "sha256:2"})
    (batch,) = (Batch((change,)) for change in changed if change.service == "raftnode00-n1")
    seen = watch(group)
    seen.changes, seen.pending = changed, left(batch)
    group.positions["n2"] = 10
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind"):
        seen.wait_before(batch)
    group.positions["n2"] = 1000
    seen.wait_before(batch)


def broker_with_nameservers(peer: str, nameservers: str) -> Container:
    """Return a running broker that is configured with these NameServers."""
    desired = wanted(peer)
    return running(replace(desired, environment={**desired.environment, "RMQ_CONF_namesrvAddr": nameservers}))


@pytest.mark.parametrize("first", ["127.0.0.1:9876", "127.0.0.1:9999"], ids=["stopped half way", "from the beginning"])
def test_brokers_need_not_be_registered_at_new_nameservers_yet(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch, first: str
) -> None:
    """They must still have caught up."""
    containers = (
        broker_with_nameservers("n0", first),
        *(broker_with_nameservers(peer, "127.0.0.1:9999") for peer in ("n1", "n2")),
    )
    monkeypatch.setattr(Hosts, "present", containers)
    group.registered = {0: "127.0.0.1:30911"}
    batches = [step("raftnode00-n1"), step("raftnode00-n2")]
    watch(group).wait_before(batches[0])
    group.positions["n2"] = 10
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind"):
        watch(group).wait_before(batches[0])


def test_a_refused_probe_message_is_sent_again(group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status, "BEHIND_AFTER_S", 0.0)
    group.positions["n2"] = 10
    group.refusal = (1, "[PC_SYNCHRONIZED]broker busy, start flow control for a while")
    watched = watch(group)
    watched.timeout_s = 3  # time for a second attempt
    with pytest.raises(NotReadyError, match="n2 is 990 bytes behind"):
        watched.wait_after(step("raftnode00-n2"))
    assert len(group.sends) > 1


@pytest.mark.parametrize("known_from", ["acl file", "client config"])
def test_secret_keys_are_redacted_in_the_log_of_a_failed_broker(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, known_from: str
) -> None:
    """``acl.file`` is a path on the hosts, so the machine that deploys may know only the key of its own account."""
    acl_file = tmp_path / "plain_acl.yml"
    monitor = watch(group, spec=f"{SPEC}acl: {{file: {acl_file}}}\n")
    if known_from == "acl file":
        acl_file.write_text("accounts:\n  - {accessKey: operator, secretKey: top-secret}\n", encoding="utf-8")
    else:
        security = ClientSecurity(credentials=Credentials("operator", Secret("top-secret")))
        monitor.site = replace(monitor.site, security=security)
    host = HostState(Engine("a"), containers=(running(wanted("n0"), status="exited"),))
    monkeypatch.setattr(rollout, "fetch_inventory", lambda _site: HostInventory((host,)))
    monkeypatch.setattr(Engine, "logs", lambda *_, **__: ["cannot load secretKey=top-secret"])
    assert monitor.describe_failures()[-1] == "a: raftnode00-n0 last logged: cannot load secretKey=***"


CONTROLLED = three_hosts().replace("version: 4.9.8", "version: 5.5.0\nmode: controller")


class Controlled:
    """Three hosts, each with a NameServer, the controller inside it, and a broker. ``absent`` services do not exist."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, absent: str = "") -> None:
        self.plan = load_deployment(CONTROLLED, source="cluster.yaml")
        spec = self.plan.spec
        configs = {server.name: nameserver_config(spec, server) for server in spec.nameservers}
        configs |= {spec.service_of(group, peer): broker_config(spec, group, peer) for group, peer in spec.all_peers()}
        all_wanted = [self._wanted(service, config) for service, config in configs.items()]
        containers = tuple(running(process) for process in all_wanted if process.service != absent)
        self.changes = compare(all_wanted, containers, dict.fromkeys("abc", "sha256:2"))
        monkeypatch.setattr(Hosts, "present", containers)
        self.controllers = [f"10.0.0.{n}:9877" for n in (1, 2, 3)]
        self.group = ControlledGroup(from_spec(spec).peers, self.controllers)
        for server in spec.nameservers:
            self.group.serve_table(server.address)

    def _wanted(self, service: str, config: dict[str, str]) -> DesiredProcess:
        group, _, peer = service.rpartition("-")
        labels = {"rmqkit.role": "broker" if group else "nameserver", "rmqkit.peer": peer}
        labels |= {"rmqkit.group": "RaftNode00"} if group else {}
        environment = {f"{CONF}{key}": value for key, value in config.items()}
        return desired(self.plan.host_of[service], service, environment, labels)

    def watch(self) -> HealthMonitor:
        site, pool = Site(self.plan, Path("nowhere"), {}), self.group.pool
        return HealthMonitor(site, pool, Hosts(()), self.changes, timeout_s=0.3, on_progress=lambda _: None)  # type: ignore[arg-type]

    def step(self, service: str) -> Batch:
        return Batch(tuple(change for change in self.changes if change.service == service))


def test_no_controller_is_stopped_before_the_others_follow_one_leader(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first NameServer is back and responds, but its embedded controller has not rejoined the others yet."""
    three = Controlled(monkeypatch)
    first, second = three.step("namesrv0"), three.step("namesrv1")
    watch = three.watch()
    assert (watch.find_leaders(), watch.leading_controller()) == ({"RaftNode00": "n0"}, "namesrv2")
    watch.wait_before(first)
    three.group.followed[three.controllers[0]] = ""
    watch.wait_before(first)
    for wait in (lambda: watch.wait_after(first), lambda: watch.wait_before(second)):
        with pytest.raises(WaitTimeoutError, match=r"the controller at 10\.0\.0\.1:9877 follows nobody"):
            wait()
    three.group.silent = {*three.controllers}
    with pytest.raises(WaitTimeoutError, match="the controller names no master"):
        watch.wait_after(first)


def test_no_broker_is_stopped_before_a_new_one_is_in_the_sync_state_set(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other brokers in Controller mode do not have its address in their configuration."""
    three = Controlled(monkeypatch, absent="raftnode00-n2")
    batch = three.step("raftnode00-n1")
    watch = three.watch()
    watch.pending = left(batch)
    watch.wait_before(batch)
    three.group.behind = {three.group.peer_set.one("n2")}
    with pytest.raises(NotReadyError, match="n2 is not in the SyncStateSet"):
        watch.wait_before(batch)


def test_a_group_that_served_needs_a_leader_before_the_next_nameserver_is_stopped(group: ScriptedGroup) -> None:
    seen = watch(group)
    assert seen.find_leaders() == {"RaftNode00": "n0"}
    group.silent = {"n0", "n1", "n2"}
    with pytest.raises(WaitTimeoutError, match="no majority names a Raft leader"):
        seen.wait_after(step("namesrv0"))


class Moving:
    """A group of three on the hosts a, b and c, led by n0. ``peer`` moves to d, so the others are recreated."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, peer: str) -> None:
        hosts = {"n0": "a", "n1": "b", "n2": "c"}
        old, containers = self._brokers(hosts)
        plan, wanted = self._brokers({**hosts, peer: "d"})
        self.old, self.new = from_spec(old.spec), from_spec(plan.spec)
        present = tuple(map(running, containers))
        monkeypatch.setattr(Hosts, "present", present)
        changes = compare(wanted, present, {})
        self.steps = order_changes(changes, serving=["RaftNode00"], leaders={"RaftNode00": "n0"}, hosts="dabc")
        self.group = ScriptedGroup(self.old.peers)
        for server in plan.spec.nameservers:
            self.group.serve_table(server.address)
        site, pool = Site(plan, Path("nowhere"), {}), self.group.pool
        self.watch = HealthMonitor(site, pool, Hosts(()), changes, timeout_s=20, on_progress=lambda _: None)  # type: ignore[arg-type]

    @staticmethod
    def _brokers(hosts: dict[str, str]) -> tuple[DeploymentPlan, list[DesiredProcess]]:
        more = "  - {name: d, address: 10.0.0.4, cores: 4, memory: 8g}\nnameservers: {on: [a, b, c]}\n"
        groups = f"groups:\n  - {{name: RaftNode00, on: [{', '.join(hosts.values())}]}}\n"
        plan = load_deployment(three_hosts().replace("groups: 1\n", more + groups), source="cluster.yaml")
        configs = [(peer.id, broker_config(plan.spec, group, peer)) for group, peer in plan.spec.all_peers()]
        settings = {peer: {f"{CONF}{key}": value for key, value in config.items()} for peer, config in configs}
        return plan, [broker(hosts[peer], peer, **environment) for peer, environment in settings.items()]


def test_a_leader_that_moves_leads_until_its_own_step(group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch) -> None:
    moving = Moving(monkeypatch, "n0")
    assert [str(step) for step in moving.steps] == ["raftnode00-n1 on b", "raftnode00-n2 on c", "raftnode00-n0 on d"]
    for number, step in enumerate(moving.steps):
        moving.watch.pending = left(*moving.steps[number:])
        moving.watch.wait_before(step)
    moving.group.silent = {"n2"}
    moving.watch.timeout_s = 0.3
    moving.watch.pending = left(*moving.steps)
    with pytest.raises(NotReadyError, match="n2 does not answer"):
        moving.watch.wait_before(moving.steps[0])


def test_no_broker_is_stopped_before_a_moved_one_has_caught_up(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only recreated brokers know its new address. So they are changed first, and one of them takes over as leader."""
    moving = Moving(monkeypatch, "n1")
    assert [str(step) for step in moving.steps] == ["raftnode00-n2 on c", "raftnode00-n1 on d", "raftnode00-n0 on a"]
    last = moving.steps[-1]
    moving.watch.pending = left(last)
    moved = ScriptedGroup(moving.new.peers)
    moving.watch.pool = moved.pool  # type: ignore[assignment]
    for server in moving.watch.site.plan.spec.nameservers:
        moved.serve_table(server.address)
    moved.votes["n1"], moved.positions["n1"] = None, 0
    checked = moving.watch.wait_before(last)
    assert checked is not None
    heirs = [view.peer.id for view in checked.group("RaftNode00").peers]
    assert heirs == ["n0", "n2"]
    moved.lead(moving.new.one("n2"))
    moving.watch.timeout_s = 0.3
    with pytest.raises(NotReadyError, match="n1 is 1,000 bytes behind"):
        moving.watch.wait_before(last)
    moving.watch.timeout_s = 20
    moved.positions["n1"] = 1000
    moving.watch.wait_before(last)


# ---- whole steps


def apply_step(monitor: HealthMonitor, batch: Batch, calls: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    """Apply one step, and record its transfers of leadership and its Docker commands in ``calls``."""
    monitor.site = replace(monitor.site, engines={host: Engine(host) for host in "abc"})
    monkeypatch.setattr(Engine, "run", lambda _self, *argv, **_: calls.append(f"{argv[0]} {argv[-1]}"))
    monkeypatch.setattr(Site, "up", lambda _self, _host, services: calls.extend(f"up {name}" for name in services))
    monkeypatch.setattr(rollout, "try_leadership_transfer", lambda *_, **__: calls.append("transfer"))
    rollout._apply_batch(monitor, batch)


@pytest.mark.parametrize("late_from", [1, 2, 3], ids="query {}".format)
def test_one_late_status_does_not_skip_the_handover(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch, late_from: int
) -> None:
    queries = itertools.count(1)

    def fetch_status(*arguments: Any, **options: Any) -> status.ClusterStatus:
        group.silent = {"n1", "n2"} if next(queries) == late_from else set()
        return status.fetch_status(*arguments, **options)

    monkeypatch.setattr(rollout, "fetch_status", fetch_status)
    monitor, calls = watch(group), list[str]()
    monitor.timeout_s = 20
    apply_step(monitor, replace(step("raftnode00-n0"), rolling=True), calls, monkeypatch)
    assert calls == ["transfer", "up raftnode00-n0"]


def removing(group: ScriptedGroup, old: Container) -> tuple[HealthMonitor, Batch]:
    """Return the monitor and the only step of a deploy that removes ``old``."""
    monitor = watch(group)
    planned = compare(ALL, [*monitor.inventory.present, old], {})
    (batch,) = order_changes(planned, serving=(), leaders={}, hosts="a")
    return replace(monitor, changes=planned), batch


OLD_BROKER = broker("a", "n0", group="Old", RMQ_CONF_listenPort="31911", peers="n0-127.0.0.1:41911")


@pytest.mark.parametrize("old", [OLD_BROKER, nameserver("a", "namesrv1")], ids=["broker", "NameServer"])
def test_nothing_is_removed_before_the_remaining_processes_are_healthy(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch, old: DesiredProcess
) -> None:
    monitor, batch = removing(group, running(old))
    calls: list[str] = []
    group.silent = {"n2"}
    with pytest.raises(NotReadyError, match="n2 does not answer"):
        apply_step(monitor, batch, calls, monkeypatch)
    assert calls == []
    group.silent = set()
    apply_step(monitor, batch, calls, monkeypatch)
    assert calls == [f"stop container of {old.service}", f"rm container of {old.service}"]


@pytest.mark.parametrize(
    "old",
    [
        pytest.param(running(OLD_BROKER, status="exited"), id="it does not run"),
        pytest.param(running(broker("a", "n0", group="Old", RMQ_CONF_listenPort="30911")), id="it holds their port"),
        pytest.param(running(broker("b", "n0")), id="it has the id of one of them"),
    ],
)
def test_a_removal_does_not_wait_for_brokers_in_vain(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch, old: Container
) -> None:
    monitor, batch = removing(group, old)
    calls: list[str] = []
    monitor.serving_at_start = frozenset({"RaftNode00"})
    group.silent = {"n0", "n1", "n2"}
    apply_step(monitor, batch, calls, monkeypatch)
    assert calls == [f"stop {old.id}", f"rm {old.id}"]


def test_a_master_is_only_removed_if_the_remaining_brokers_are_in_sync(
    group: ScriptedGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unlike DLedger, Controller mode allows a group to shrink."""
    three = Controlled(monkeypatch)
    monitor, calls = three.watch(), list[str]()
    present = monitor.inventory.present
    wanted = [change.desired for change in three.changes if change.desired and change.service != "raftnode00-n0"]
    monitor = replace(monitor, changes=compare(wanted, present, {}))
    monitor.peer_set = replace(monitor.peer_set, peers=monitor.peer_set.peers[1:])
    (batch,) = order_changes(monitor.changes, serving=(), leaders={}, hosts="abc")
    three.group.behind = {three.group.peer_set.one("n2")}
    with pytest.raises(NotReadyError, match="n2 is not in the SyncStateSet"):
        apply_step(monitor, batch, calls, monkeypatch)
    assert calls == []
    three.group.behind = set()
    apply_step(monitor, batch, calls, monkeypatch)
    assert calls == ["stop container of raftnode00-n0", "rm container of raftnode00-n0"]
