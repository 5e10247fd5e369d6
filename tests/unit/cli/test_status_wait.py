"""`rmqkit status cluster.yaml --wait` succeeds only if the next host may stop."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest
from scripted_group import N2, PEERS, ScriptedGroup

from rmqkit.cluster.peers import Peer
from rmqkit.protocol.codes import RequestCode
from rmqkit.protocol.frames import Command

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
    return group


@pytest.fixture
def status(group: ScriptedGroup, run_rmqkit: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr("rmqkit.cluster.problems.CONFIRM_AFTER_S", 0)
    monkeypatch.setattr("rmqkit.cluster.status.BEHIND_AFTER_S", 0)
    monkeypatch.setattr("rmqkit.cli.status.ChannelPool", lambda **_: nullcontext(group.pool))
    (tmp_path / "cluster.yaml").write_text(SPEC, encoding="utf-8")
    return partial(run_rmqkit, "status", tmp_path / "cluster.yaml")


def test_a_whole_cluster_passes_without_its_engines_and_an_essential_host_is_named(status: Run) -> None:
    code, _, err = status("--wait", "--timeout=0.01")
    assert code == 0, err
    assert "RaftNode00 has no majority of its replicas while 127.0.0.1 is stopped" in err


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        (lambda group: group.silent.add("n2"), "n2 does not answer"),
        (lambda group: group.silent.add("namesrv"), "NameServer 127.0.0.1:9876"),
        (lambda group: group.votes.update(n2=None), "n2 follows nobody"),
        (lambda group: group.positions.update(n2=400), "n2 is 600 bytes behind"),
        (lambda group: group.registered.pop(3), "n2 is not registered at 127.0.0.1:9876"),
        (lambda group: serve_topics(group, N2), "n2 lacks 1 topic, such as orders"),
    ],
)
def test_the_timeout_says_why_no_host_may_stop(
    group: ScriptedGroup, status: Run, damage: Callable[[ScriptedGroup], object], reason: str
) -> None:
    damage(group)
    code, _, err = status("--wait", "--timeout=0.01")
    assert code == 1
    assert "not whole after 0.01 s: do not stop another host" in err
    assert reason in err


def test_without_wait_brokers_that_ignore_their_accounts_are_an_error(
    group: ScriptedGroup, status: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rmqkit.ops.processes.fetch_processes", lambda *_: [])
    monkeypatch.setattr("rmqkit.cluster.security.ChannelPool", lambda **_: nullcontext(group.pool))
    for peer in PEERS:
        group.pool.on(str(peer.address), RequestCode.HEART_BEAT, Command.answer)
    (tmp_path / "cluster.yaml").write_text(SPEC + "acl: {file: /etc/plain_acl.yml}", encoding="utf-8")
    code, _, err = status()
    assert code == 5
    assert "access control does not work" in err
