"""`rmqkit status cluster.yaml --wait` succeeds only if the next host may stop."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest
import yaml
from scripted_group import N0, N2, NAMESRV, PEER_SET, PEERS, ScriptedGroup

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.status import fetch_status

Run = Callable[..., tuple[int, str, str]]
SPEC = """\
name: orders
version: 4.9.8
environment: production
hosts: [{name: a, address: 127.0.0.1, cores: 4, memory: 8g, engine: "unix:///nonexistent"}]
share_hosts: true
groups: 1
"""


def serve_topics(group: ScriptedGroup, peer: Peer, *names: str) -> None:
    table = {name: {"topicName": name, "readQueueNums": 1, "writeQueueNums": 1, "perm": 6} for name in names}
    body = json.dumps({"topicConfigTable": table}).encode()
    group.pool.on(
        str(peer.address), RequestCode.GET_ALL_TOPIC_CONFIG, lambda request: Command.answer(request, body=body)
    )


@pytest.fixture
def group() -> ScriptedGroup:
    group = ScriptedGroup()
    for peer in PEERS:
        serve_topics(group, peer, "orders")
    listed = partial(Command.answer, body=b'{"topicList": ["orders"]}')
    group.pool.on(NAMESRV, RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER, listed)
    return group


@pytest.fixture
def status(group: ScriptedGroup, run_rmqkit: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr("rmqkit.deployments.problems.CONFIRM_AFTER_S", 0)
    monkeypatch.setattr("rmqkit.cluster.status.BEHIND_AFTER_S", 0)
    monkeypatch.setattr("rmqkit.deployments.copies.COPIED_WITHIN_S", 0)
    monkeypatch.setattr("rmqkit.deployments.copies.PUSHED_WITHIN_S", 0)
    monkeypatch.setattr("rmqkit.cli.status.ChannelPool", lambda **_: nullcontext(group.pool))
    (tmp_path / "cluster.yaml").write_text(SPEC, encoding="utf-8")
    return partial(run_rmqkit, "status", tmp_path / "cluster.yaml")


def test_a_cluster_in_sync_fails_if_a_host_cannot_stop(status: Run) -> None:
    code, _, err = status("--wait", "--timeout=0.01")
    assert code == 1
    assert "host 127.0.0.1: RaftNode00 has 3 replicas: stopping 3 would lose the quorum" in err


@pytest.mark.parametrize(("hosts", "expected"), [(2, 1), (3, 0)])
def test_a_rolling_change_needs_three_hosts_but_no_engines(
    status: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hosts: int, expected: int
) -> None:
    spec = yaml.safe_load(SPEC)
    spec["hosts"] = [{"name": f"h{n}", "address": f"192.0.2.{n + 1}", "cores": 4, "memory": "8g"} for n in range(hosts)]
    (tmp_path / "cluster.yaml").write_text(yaml.safe_dump(spec), encoding="utf-8")
    monkeypatch.setattr("rmqkit.cli.status.fetch_status", lambda pool, *_: fetch_status(pool, PEER_SET, [NAMESRV]))
    code, _, err = status("--wait", "--timeout=0.01")
    assert code == expected, err


@pytest.mark.usefixtures("status")
@pytest.mark.parametrize(("topic", "expected"), [("bills", 1), ("rmq_sys_wheel_timer", 0), ("Raft_REPLY_TOPIC", 0)])
def test_without_a_file_it_waits_for_topics_except_those_of_a_newer_version(
    group: ScriptedGroup, run_rmqkit: Run, monkeypatch: pytest.MonkeyPatch, topic: str, expected: int
) -> None:
    monkeypatch.setattr("rmqkit.cli.status.discover", lambda *_: PEER_SET)
    serve_topics(group, N0, "orders", topic)
    code, _, err = run_rmqkit("status", "--namesrv", NAMESRV, "--wait", "--timeout=0.01")
    assert code == expected, err


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda group: group.silent.add("n2"), "n2 does not answer"),
        (lambda group: group.silent.add("namesrv"), "NameServer 127.0.0.1:9876"),
        (lambda group: group.votes.update(n2=None), "n2 follows nobody"),
        (lambda group: group.positions.update(n2=400), "n2 is 600 bytes behind"),
        (lambda group: group.registered.pop(3), "n2 is not registered at 127.0.0.1:9876"),
        (lambda group: serve_topics(group, N2), "topics of n2 differ from the leader's: orders (missing)"),
    ],
)
def test_the_timeout_says_why_no_host_may_stop(
    group: ScriptedGroup, status: Run, damage: Callable[[ScriptedGroup], object], reason: str
) -> None:
    damage(group)
    code, _, err = status("--wait", "--timeout=0.01")
    assert code == 1
    assert "not in sync after 0.01 s: do not stop another host" in err
    assert reason in err


def test_the_timeout_sends_you_to_a_dead_host_and_not_to_its_logs(group: ScriptedGroup, status: Run) -> None:
    group.silent.add("n2")
    assert "read the logs" in status("--wait", "--timeout=0.01")[2]
    group.silent |= {"n0", "n1", "namesrv"}
    assert "check the power, the network and the containers of 127.0.0.1" in status("--wait", "--timeout=0.01")[2]


def test_without_wait_brokers_that_ignore_their_accounts_are_an_error(
    group: ScriptedGroup, status: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rmqkit.deployments.processes.fetch_processes", lambda *_: [])
    monkeypatch.setattr("rmqkit.cluster.security.ChannelPool", lambda **_: nullcontext(group.pool))
    for peer in PEERS:
        group.pool.on(str(peer.address), RequestCode.HEART_BEAT, Command.answer)
    (tmp_path / "cluster.yaml").write_text(SPEC + "acl: {file: /etc/plain_acl.yml}", encoding="utf-8")
    code, _, err = status()
    assert code == 5
    assert "access control does not work" in err
