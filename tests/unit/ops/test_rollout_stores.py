"""Tests that brokers with empty stores can never elect a leader among themselves."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest
from deploy_cases import HOSTS, broker, running, three_hosts
from scripted_group import ScriptedGroup

from rmqkit.ops.changes import Batch, compare, order_changes
from rmqkit.ops.deployment import load_deployment
from rmqkit.ops.engine import Container, Engine
from rmqkit.ops.rollout import abandoned_stores, create_stores, split_for_empty_stores
from rmqkit.ops.site import Site, find_orphaned_brokers
from rmqkit.protocol.codes import DLedgerCode

GROUP = "RaftNode00"
BROKERS = [
    replace(broker(host, f"n{n}"), store=f"/srv/rocketmq/raftnode00-n{n}", user=f"2110{n}")
    for n, host in enumerate(HOSTS, 1)
]


def first_deploy(*empty: str, group: str = GROUP) -> list[Batch]:
    """Return the steps of a first deploy in which these brokers have empty stores."""
    planned = order_changes(compare(BROKERS, [], {}), serving=(), leaders={}, hosts=HOSTS)
    return list(split_for_empty_stores(planned, {(group, peer) for peer in empty}, {GROUP: 3}))


def test_two_empty_replicas_never_start_beside_a_full_one() -> None:
    one, other = first_deploy("n1", "n2")
    assert (str(one), one.needs_leader) == ("raftnode00-n1 on a, raftnode00-n3 on c", False)
    assert (str(other), other.needs_leader) == ("raftnode00-n2 on b", True)


@pytest.mark.parametrize("empty", [(), ("n1", "n2", "n3")])
def test_a_group_with_empty_stores_starts_at_once(empty: tuple[str, ...]) -> None:
    (only,) = first_deploy(*empty)
    assert len(only.changes) == 3


@pytest.mark.parametrize(
    ("serving", "replicas", "left"), [((GROUP,), 3, 0), ((), 3, 3), ((GROUP,), 1, 1)], ids=["serves", "is down", "one"]
)
def test_a_store_is_only_replaced_if_another_replica_can_refill_it(
    serving: tuple[str, ...], replicas: int, left: int
) -> None:
    wanted = BROKERS[:replicas]
    containers = [running(replace(process, store=f"volume of {process.service}", hash="before")) for process in wanted]
    planned = order_changes(compare(wanted, containers, {}), serving=serving, leaders={}, hosts=HOSTS)
    found = abandoned_stores(planned, {process.key for process in wanted}, {GROUP: replicas})
    assert len(found) == left
    assert found[:1] in ((), ("a: raftnode00-n1 has its store in volume of raftnode00-n1",))
    assert abandoned_stores(planned, (), {GROUP: replicas}) == (), "they were copied"


def site(text: str) -> Site:
    plan = load_deployment(text, source="cluster.yaml")
    return Site(plan, Path("nowhere"), {host: Engine(host, host) for host in HOSTS})


def begins(present: list[Container], text: str, *, docker: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the brokers that start with an empty store, with this script in place of docker."""
    (tmp_path / "docker").write_text(f"#!/bin/sh\n{docker}\n", encoding="utf-8")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    wanted = (
        [replace(process, store=f"orders_{process.service}-data") for process in BROKERS]
        if "store" not in text
        else BROKERS
    )
    found = create_stores(site(text), compare(wanted, present, {}))
    return " ".join(sorted(peer for _, peer in found))


def test_a_missing_volume_and_an_empty_directory_count_as_empty_stores(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = 'case "$*" in *"--context a"*) echo orders_raftnode00-n1-data;; esac'
    assert begins([], three_hosts(), docker=one, tmp_path=tmp_path, monkeypatch=monkeypatch) == "n2 n3"
    directories = three_hosts().replace("memory: 8g", "memory: 8g, store: /srv/rocketmq")
    one = 'case "$*" in *"--context a"*) echo empty /stores/0;; esac'
    assert begins([], directories, docker=one, tmp_path=tmp_path, monkeypatch=monkeypatch) == "n1"


def test_a_new_store_directory_belongs_to_the_broker_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Docker would create the directory as root, and the broker could not write to it."""
    containers = [running(replace(process, store="a volume", hash="before")) for process in BROKERS]
    directories = three_hosts().replace("memory: 8g", "memory: 8g, store: /srv/rocketmq")
    log = f'echo "$*" >> {tmp_path}/calls; echo empty /stores/0'
    found = begins(containers, directories, docker=log, tmp_path=tmp_path, monkeypatch=monkeypatch)
    assert found == "n1 n2 n3"
    assert "/srv/rocketmq/raftnode00-n3:/stores/0" in (tmp_path / "calls").read_text(encoding="utf-8")
    assert "prepare /stores/0 21103" in (tmp_path / "calls").read_text(encoding="utf-8")


def test_a_broker_on_a_removed_host_is_not_started_twice() -> None:
    group = ScriptedGroup()
    plan = load_deployment(three_hosts(), source="cluster.yaml")
    others = [
        broker(host, f"n{n}", peers="n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-127.0.0.1:40913")
        for n, host in enumerate(HOSTS[:2])
    ]
    present = [running(process) for process in others]
    changes = compare([*others, broker("c", "n2")], present, {})
    reason = "raftnode00-n2 still runs at 127.0.0.1:40913, on a host that is no longer in the specification"
    expected = [f"{reason}: take it down there"]
    assert find_orphaned_brokers(group.pool, plan.spec, changes) == expected
    group.silent = {"n2"}
    assert find_orphaned_brokers(group.pool, plan.spec, changes) == expected, "a frozen broker listens, and will go on"
    group.pool.on("127.0.0.1:40913", DLedgerCode.METADATA)
    assert find_orphaned_brokers(group.pool, plan.spec, changes) == [], "nothing listens there"
