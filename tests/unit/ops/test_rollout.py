"""Tests of the order of a deploy and of its errors, with fake hosts."""

from __future__ import annotations

import signal
from collections.abc import Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from deploy_cases import HOSTS, broker, running, three_hosts
from scripted_group import GROUP, N1, N2, NAMESRV, PEER_SET, ScriptedGroup
from transferring import Transferring

from rmqkit.cluster.peers import PeerSet
from rmqkit.cluster.status import GroupStatus, fetch_status
from rmqkit.errors import ClusterError, NotReadyError, UsageError
from rmqkit.ops import rollout
from rmqkit.ops.changes import Batch
from rmqkit.ops.deployment import load_deployment
from rmqkit.ops.engine import Container, Engine
from rmqkit.ops.rollout import roll_out, transfer_targets, try_leadership_transfer
from rmqkit.ops.site import HostInventory, HostState, Site
from rmqkit.replication import CONTROLLER, DLEDGER

BROKERS = tuple(broker(host, f"n{number}") for number, host in enumerate(HOSTS))
BACK = "`rmqkit upgrade cluster.yaml --version 4.8.0`"


class Running(HostInventory):
    """Every broker runs, but with another image than the desired one."""

    @property
    def present(self) -> tuple[Container, ...]:
        return tuple(running(process, image_id="sha256:of 4.8.0") for process in BROKERS)


class Views:
    """A fake health monitor: n1 leads, and only the peer ``ails`` is unhealthy after its change."""

    ails = ""
    peer_set = PeerSet(())
    peers = ("n0", "n1", "n2")

    def __init__(self, site: Site, pool: Any, seen: Any, changes: Any, *, on_progress: Any, **_: object) -> None:
        self.site, self.pool, self.inventory, self.changes, self.on_progress = site, pool, seen, changes, on_progress
        self.pending = {change.key for change in changes}

    def find_leaders(self) -> Mapping[str, str]:
        return {"RaftNode00": "n1"}

    def leading_controller(self) -> str:
        return ""

    def find_unhealthy(self) -> frozenset[tuple[str, str]]:
        return frozenset()

    def wait_before(self, *_: object) -> SimpleNamespace:
        views = [
            SimpleNamespace(peer=SimpleNamespace(id=peer), leadership_error="", broker_error="") for peer in self.peers
        ]
        return SimpleNamespace(
            group=lambda _name: SimpleNamespace(peers=views, reported_leader=SimpleNamespace(id="n1"))
        )

    def wait_for_nameservers(self, *_: object) -> None: ...

    def wait_after(self, batch: Batch) -> None:
        if self.ails in {change.key.name for change in batch.changes}:
            raise NotReadyError(f"{self.ails} has not caught up")

    def wait_until_healthy(self) -> str:
        return "all agree"


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The services that were started, in their order."""
    found: list[str] = []
    shipment = SimpleNamespace(image_ids=dict.fromkeys(HOSTS, "sha256:of 4.9.8"), targets=())
    for name, answer in {
        "read_text": "",
        "build_snapshot": None,
        "diagnose": (),
        "examine_hosts": (),
        "fetch_inventory": Running((), BROKERS),
        "try_leadership_transfer": None,
    }.items():
        monkeypatch.setattr(rollout, name, lambda *_, answer=answer, **__: answer)
    monkeypatch.setattr(rollout, "HealthMonitor", Views)
    monkeypatch.setattr(rollout, "plan_image_transfer", lambda *_: shipment)
    monkeypatch.setattr(rollout, "transfer_image", lambda *_, **__: None)
    monkeypatch.setattr(Site, "up", lambda _self, _host, services: found.extend(services))
    return found


def upgrade(**options: Any) -> Any:
    site = Site(
        load_deployment(three_hosts(), source="cluster.yaml"),
        Path("nowhere"),
        {host: Engine(host) for host in HOSTS},
    )
    return roll_out(site, Path("cluster.yaml"), on_progress=lambda _line: None, review=lambda _: BACK, **options)


def test_followers_come_first_and_the_leader_last(started: list[str]) -> None:
    assert upgrade().status == "all agree"
    assert started == ["raftnode00-n0", "raftnode00-n2", "raftnode00-n1"]


def test_the_image_is_pulled_before_the_plan_but_not_in_a_dry_run(
    started: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def pull(*_: object, **__: object) -> dict[str, str]:
        started.append("pulled")
        return dict.fromkeys(HOSTS, "sha256:of 4.9.8")

    monkeypatch.setattr(rollout, "pull_image", pull)
    upgrade(pull=True, dry_run=True)
    assert started == []
    upgrade(pull=True)
    assert started == ["pulled", "raftnode00-n0", "raftnode00-n2", "raftnode00-n1"]


def test_a_master_in_controller_mode_is_killed_because_a_handover_could_lose_messages(
    started: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Views, "peer_set", PeerSet((), CONTROLLER))
    monkeypatch.setattr(Engine, "run", lambda _self, *command, **_: started.append(" ".join(command)))
    upgrade()
    assert started == ["raftnode00-n0", "raftnode00-n2", "kill container of raftnode00-n1", "raftnode00-n1"]


def test_a_master_that_no_other_broker_can_replace_is_not_killed(
    started: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Views, "peer_set", PeerSet((), CONTROLLER))
    monkeypatch.setattr(Views, "peers", ("n1",))
    monkeypatch.setattr(Engine, "run", lambda _self, *command, **_: started.append(" ".join(command)))
    upgrade()
    assert started == ["raftnode00-n0", "raftnode00-n2", "raftnode00-n1"]


def test_a_failed_step_stops_the_rollout_and_says_how_to_go_back(
    started: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Views, "ails", "n2")
    with pytest.raises(NotReadyError, match="n2 has not caught up") as raised:
        upgrade()
    assert started == ["raftnode00-n0", "raftnode00-n2"], "the third step was begun"
    assert raised.value.__notes__ == [
        "Stopped in step 2 of 3 (raftnode00-n2 on c). Done: raftnode00-n0 on a. Left: raftnode00-n1 on b.",
        f"To roll back, {BACK}. A rollback also changes one host at a time.",
    ]


def test_the_leader_is_not_stopped_if_its_successor_dies_during_the_handover(
    started: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def not_healthy(*_: object) -> None:
        raise NotReadyError("n0 does not answer")

    monkeypatch.setattr(
        rollout, "try_leadership_transfer", lambda *_, **__: monkeypatch.setattr(Views, "wait_before", not_healthy)
    )
    with pytest.raises(NotReadyError, match="n0 does not answer"):
        upgrade()
    assert started == ["raftnode00-n0", "raftnode00-n2"]


def test_a_master_that_was_killed_is_started_again_before_ctrl_c_ends_the_deploy(
    started: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Views, "peer_set", PeerSet((), CONTROLLER))
    monkeypatch.setattr(Engine, "run", lambda *_, **__: signal.raise_signal(signal.SIGINT))
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    try:
        with pytest.raises(KeyboardInterrupt):
            upgrade()
    finally:
        signal.signal(signal.SIGINT, before)
    assert started == ["raftnode00-n0", "raftnode00-n2", "raftnode00-n1"]


def test_brokers_that_came_up_while_the_image_was_copied_are_not_stopped_at_once(
    started: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def hosts(status: str) -> HostInventory:
        containers = tuple(running(process, image_id="sha256:of 4.8.0", status=status) for process in BROKERS)
        return HostInventory((HostState(Engine("a"), containers=containers),), BROKERS)

    surveys = [hosts("exited"), hosts("running")]
    shipment = SimpleNamespace(image_ids=dict.fromkeys(HOSTS, "sha256:of 4.9.8"), targets=(Engine("a"),))
    monkeypatch.setattr(rollout, "fetch_inventory", lambda _site: surveys.pop(0))
    monkeypatch.setattr(rollout, "plan_image_transfer", lambda *_: shipment)
    with pytest.raises(ClusterError, match=r"raftnode00-n0 on a, .* started while the image was copied"):
        upgrade()
    assert started == []


def test_a_stopped_group_is_never_started_with_empty_stores(
    started: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Views, "find_leaders", lambda _self: {})
    monkeypatch.setattr(rollout, "create_stores", lambda *_, **__: {("RaftNode00", f"n{n}") for n in range(3)})
    with pytest.raises(UsageError, match="no replica could fill them; no process was changed") as raised:
        upgrade()
    assert len(raised.value.details) == 3
    assert started == []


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
        try_leadership_transfer(pool, now, successors, replication=DLEDGER, on_progress=messages.append)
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
