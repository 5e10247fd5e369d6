"""`rmqkit status` names what keeps clients from sending or receiving, although the brokers run."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest
from scripted_group import GROUP, IDLE_RUNTIME, N0, N1, N2, NAMESRV, PEER_SET, ControlledGroup, ScriptedGroup

from rmqkit.cli import main
from rmqkit.cli import status as command
from rmqkit.cli.metrics import collect_metrics
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster import status as views
from rmqkit.cluster.peers import Peer, PeerSet, discover
from rmqkit.deployments import problems, rolling
from rmqkit.drills.bugs.risks import with_warnings
from rmqkit.errors import ClusterError

OTHER_NAMESRV, ELSEWHERE = "127.0.0.1:9875", "172.17.0.2:10911"
SEND, BOTH = ["send"], ["send", "receive"]
Status = Callable[..., dict[str, Any]]


@pytest.fixture
def status(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Status:
    """Run the command with and without --json. Without ``peers``, it discovers them."""
    monkeypatch.setattr(problems, "CONFIRM_AFTER_S", 0)
    monkeypatch.setattr(views, "BEHIND_AFTER_S", 0)
    monkeypatch.setattr(rolling, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr("rmqkit.deployments.copies.COPIED_WITHIN_S", 0)
    monkeypatch.setattr("rmqkit.deployments.copies.PUSHED_WITHIN_S", 0)

    def run(group: ScriptedGroup, peers: PeerSet | None = None, *options: str) -> dict[str, Any]:
        monkeypatch.setattr(command, "ChannelPool", lambda **_: nullcontext(group.pool))
        monkeypatch.setattr(command, "discover", discover if peers is None else lambda *_: peers)
        code = main(["status", "--namesrv", NAMESRV, *options, "--json"])
        found: dict[str, Any] = json.loads(capsys.readouterr().out)
        assert code == (0 if found["healthy"] else 1)
        assert not (found["healthy"] and found["problems"])
        assert main(["status", "--namesrv", NAMESRV, *options]) == code
        assert ("fixes on" in capsys.readouterr().out) <= (not found["healthy"]), "a healthy status is brief"
        assert main(["status", "--namesrv", NAMESRV, *options, "-v"]) == code
        text = " ".join(capsys.readouterr().out.split())
        assert all(f"What to do: {problem['remedy']}" in text for problem in found["problems"])
        assert ("CLIENTS CANNOT" in text) == any(problem["blocks"] for problem in found["problems"])
        assert text.startswith("The cluster is healthy.") == found["healthy"]
        assert not group.sends
        return found | {"text": text, "kinds": {problem["kind"]: problem["blocks"] for problem in found["problems"]}}

    return run


def answer(group: ScriptedGroup, address: str | None, code: RequestCode, body: object) -> None:
    data = body.encode() if isinstance(body, str) else json.dumps(body).encode()
    group.pool.on(address or "", code, lambda request: Command.answer(request, body=data))


POWER_RISKS = {"forgotten-term", "queues-not-rebuilt"}
FULL = {"commitLogDiskRatio": "0.94"}
NO_FOLDERS = {"commitLogDiskRatio": "-1.0", "consumeQueueDiskRatio": "-1.0"}


@pytest.mark.parametrize(
    ("settings", "metrics", "expected"),
    [
        ({}, {}, {}),
        ({}, {"commitLogDiskRatio": "0.9"}, {}),
        ({}, FULL, {"disk-full": SEND}),
        ({}, {**NO_FOLDERS, "consumeQueueDiskRatio": "0.91"}, {"disk-full": SEND}),
        ({}, {**NO_FOLDERS, "commitLogDirCapacity": "Total : 1.0 GiB, Free : 60,5 MiB."}, {"disk-full": SEND}),
        ({}, {**NO_FOLDERS, "commitLogDirCapacity": "Total : 1.0 TiB, Free : 600.0 GiB."}, {}),
        ({"diskSpaceWarningLevelRatio": "70"}, {"commitLogDiskRatio": "0.77"}, {"disk-full": SEND}),
        ({"diskSpaceWarningLevelRatio": "70"}, {"commitLogDiskRatio": "0.77", "brokerVersionDesc": "V4_9_8"}, {}),
        ({"diskSpaceWarningLevelRatio": "99"}, FULL, {"disk-full": SEND}),
        ({"brokerPermission": "4"}, {}, {"broker-permission": SEND}),
        ({"brokerPermission": "2"}, {}, {"broker-permission": ["receive"]}),
        ({"brokerPermission": "7"}, {}, {}),
        ({"startAcceptSendRequestTimeStamp": str(4 * 10**12)}, {}, {"not-accepting-yet": SEND}),
        ({"startAcceptSendRequestTimeStamp": str(10**12)}, {}, {}),
        ({}, {"pageCacheLockTimeMills": "1500"}, {"busy": SEND}),
        ({"osPageCacheBusyTimeOutMills": "5000"}, {"pageCacheLockTimeMills": "1500"}, {}),
        ({"transientStorePoolEnable": "true"}, {"remainTransientStoreBufferNumbs": "0"}, {"busy": SEND}),
        ({"brokerFastFailureEnable": "true"}, {"sendThreadPoolQueueHeadWaitTimeMills": "900"}, {"busy": SEND}),
        ({}, {"dispatchBehindBytes": "500"}, {"dispatch-behind": ["receive"]}),
    ],
)
def test_a_leader_that_refuses_clients(
    status: Status, settings: dict[str, str], metrics: dict[str, str], expected: dict[str, list[str]]
) -> None:
    group = ScriptedGroup()
    group.settings["n0"], group.metrics["n0"] = settings, metrics
    found = status(group, PEER_SET)
    assert found["kinds"] == expected
    assert found["healthy"] == ("all agree" in found["text"]) == (not expected)


def test_full_followers_stop_a_group_when_they_are_its_majority(status: Status) -> None:
    group = ScriptedGroup()
    group.metrics["n1"], group.positions["n1"] = FULL, 10
    found = status(group, PEER_SET)
    assert found["kinds"] == {"disk-full": []}
    assert "write something" not in found["text"]
    group.metrics["n2"] = FULL
    assert status(group, PEER_SET)["kinds"] == {"disk-full": SEND}


def test_what_could_not_be_seen_is_listed(status: Status) -> None:
    group = ScriptedGroup()
    group.metrics |= {"n1": NO_FOLDERS}
    group.pool.on(NAMESRV, RequestCode.GET_ROUTEINTO_BY_TOPIC)
    found = status(group, PEER_SET)
    assert found["healthy"]
    for unseen in ("the disk of RaftNode00/n1", "the write permissions", "sending"):
        assert f"not checked: {unseen}" in found["text"]


@pytest.mark.parametrize(
    ("mode", "version", "settings", "expected"),
    [
        ("dledger", "V4_5_1", {}, {"CVE-2023-33246", "CVE-2023-37582", "lagging-peer-leads"}),
        ("dledger", "V4_9_8", {"recheckReputOffsetFromCq": "false"}, set()),
        ("dledger", "V5_3_2", {"recheckReputOffsetFromCq": "true"}, {"damaged-queues", "delayed-skipped"}),
        ("dledger", "V5_5_1", {"recheckReputOffsetFromCq": "false"}, {"damaged-queues", "queue-ends-cut"}),
        ("controller", "V5_5_1", {"allAckInSyncStateSet": "false", "inSyncReplicas": "1"}, {"lost-at-failover"}),
        ("controller", "V5_5_1", {"allAckInSyncStateSet": "true", "inSyncReplicas": "1"}, set()),
        ("master-slave", "V5_5_1", {"inSyncReplicas": "1"}, {"slave-not-awaited"}),
        ("master-slave", "V4_9_8", {"inSyncReplicas": "1"}, set()),
    ],
)
def test_warnings_depend_on_mode_version_and_settings(
    mode: str, version: str, settings: dict[str, str], expected: set[str]
) -> None:
    group = ScriptedGroup()
    group.settings["n0"] = settings
    group.metrics["n0"] = {"brokerVersionDesc": version}
    found = replace(views.fetch_status(group.pool, PEER_SET, [NAMESRV]), mode=mode)
    assert {warning.kind for warning in with_warnings(found, {}).warnings} - POWER_RISKS == expected


def test_the_status_names_the_brokers_at_risk_and_those_that_it_could_not_ask(status: Status) -> None:
    group = ScriptedGroup()
    group.metrics["n0"] = group.metrics["n1"] = {"brokerVersionDesc": "V4_9_6"}
    found = status(group, PEER_SET)
    assert found["healthy"]
    assert found["warnings"][0]["brokers"] == ["RaftNode00/n0", "RaftNode00/n1"]
    assert "warning: RaftNode00/n0, RaftNode00/n1: " in found["text"]
    assert "not checked: the version of RaftNode00/n2" in found["text"]
    group.silent.add("n2")
    assert "not checked: the version and settings of RaftNode00/n2" in status(group, PEER_SET)["text"]


@pytest.mark.parametrize(
    ("fixes", "flush", "disk", "expected"),
    [
        ("", "SYNC_FLUSH", "0.79", {"sync-flush-ignored", *POWER_RISKS}),
        ("UnsyncedFiles,QueueGaps,IgnoredSyncFlush", "SYNC_FLUSH", "0.79", set()),
        ("UnsyncedFiles,QueueGaps,IgnoredSyncFlush", "ASYNC_FLUSH", "0.8", {"async-flush", "disk-almost-full"}),
    ],
)
def test_warnings_depend_on_fixes_and_disks(
    status: Status, fixes: str, flush: str, disk: str, expected: set[str]
) -> None:
    group = ScriptedGroup()
    group.settings["n0"] = {"rmqkitFixes": fixes, "flushDiskType": flush}
    group.metrics["n0"] = {"brokerVersionDesc": "V4_9_8", "commitLogDiskRatio": disk}
    found = status(group, PEER_SET)
    assert {warning["kind"] for warning in found["warnings"] if "RaftNode00/n0" in warning["brokers"]} == expected
    assert ("fixes on RaftNode00/n0: UnsyncedFiles, " in found["text"]) == bool(fixes)


@pytest.mark.parametrize(("repairs", "warns"), [("0", False), ("3", True)])
def test_a_repaired_store_is_a_warning(status: Status, repairs: str, warns: bool) -> None:
    group = ScriptedGroup()
    group.settings["n1"] = {"rmqkitRepairs": repairs}
    found = status(group, PEER_SET)
    assert found["healthy"]
    assert ("store-repaired" in {warning["kind"] for warning in found["warnings"]}) == warns


@pytest.mark.parametrize("days", [29, 31, None])
def test_a_certificate_is_named_30_days_before_it_expires(status: Status, days: int | None) -> None:
    group = ScriptedGroup()
    group.pool.certificate_ends[NAMESRV] = days and time.time() + days * 86400
    text = status(group, PEER_SET)["text"]
    assert (f"warning: {NAMESRV}: the certificate expires" in text) == (days == 29)
    assert ("not checked: when the certificates expire" in text) == (days is None)


@pytest.mark.parametrize(("code", "healthy"), [(16, True), (1, False)], ids=["no permission", "an error"])
def test_a_table_that_cannot_be_read_is_not_compared(status: Status, code: int, healthy: bool) -> None:
    group = ScriptedGroup()
    group.pool.on(str(N1.address), RequestCode.GET_ALL_CONSUMER_OFFSET, partial(Command.answer, code=code))
    found = status(group, PEER_SET)
    assert found["healthy"] == healthy
    assert "not compared in RaftNode00: the offsets" in found["text"]


@pytest.mark.parametrize(("start", "expired"), [(5, True), (4, False)])
def test_a_new_replica_may_lack_expired_messages(status: Status, start: int, expired: bool) -> None:
    group = ScriptedGroup()
    orders = {"Orders": {"readQueueNums": 1, "writeQueueNums": 1, "perm": 6}}
    answer(group, N0.address, RequestCode.GET_ALL_TOPIC_CONFIG, {"topicConfigTable": orders})
    for code, offset in ((RequestCode.GET_MIN_OFFSET, start), (RequestCode.GET_MAX_OFFSET, 5)):
        group.pool.on(
            str(N0.address),
            code,
            lambda ask, at=offset: Command.answer(ask, ext={"offset": 0 if int(ask.ext["queueId"]) else at}),
        )
    found = status(group, PEER_SET)
    assert ("queues-differ" not in found["kinds"]) == ("would count from 0" in found["text"]) == expired


def test_closed_topics_are_listed(status: Status) -> None:
    group = ScriptedGroup()
    permissions = {"Open": 6, "Retired": 4, "%DLQ%billing": 2, "rmq_sys_inherited": 1}
    topics = {name: {"readQueueNums": 1, "writeQueueNums": 1, "perm": perm} for name, perm in permissions.items()}
    answer(group, N0.address, RequestCode.GET_ALL_TOPIC_CONFIG, {"topicConfigTable": topics})
    assert "closed on purpose: Retired (perm=4: no sends). `mqadmin" in status(group, PEER_SET)["text"]


def test_a_moment_of_load_is_no_problem(status: Status, monkeypatch: pytest.MonkeyPatch) -> None:
    group = ScriptedGroup()
    group.metrics["n0"] = {"pageCacheLockTimeMills": "1500"}
    monkeypatch.setattr("rmqkit.deployments.problems.time.sleep", lambda _: group.metrics["n0"].clear())
    assert status(group, PEER_SET)["healthy"]


# ---- NameServers


def test_a_wiped_write_permission(status: Status) -> None:
    group = ScriptedGroup()
    group.route_permission = 4
    found = status(group, PEER_SET)
    assert found["kinds"] == {"write-permission-wiped": SEND}
    assert f"mqadmin addWritePerm -n {NAMESRV} -b {GROUP}" in found["text"]


@pytest.mark.parametrize(("follower", "expected"), [("C", {"duplicate-name": []}), ("D", {})])
def test_a_name_in_two_clusters(status: Status, follower: str, expected: dict[str, list[str]]) -> None:
    group = ScriptedGroup()
    group.settings["n0"], group.settings["n1"] = {"brokerClusterName": "C"}, {"brokerClusterName": follower}
    brokers = {GROUP: {"cluster": "C", "brokerName": GROUP, "brokerAddrs": group.registered}}
    table = {"brokerAddrTable": brokers, "clusterAddrTable": {"C": [GROUP], "D": [GROUP]}}
    answer(group, NAMESRV, RequestCode.GET_BROKER_CLUSTER_INFO, table)
    found = status(group, PEER_SET)
    assert found["kinds"] == expected
    assert found["healthy"] == ("different clusters on purpose: C and D" in found["text"]) == (not expected)


def test_one_empty_nameserver_affects_only_some_clients(status: Status) -> None:
    group = ScriptedGroup()
    register(group, OTHER_NAMESRV, {})
    assert status(group, PEER_SET, "--namesrv", f"{NAMESRV};{OTHER_NAMESRV}")["text"].startswith("Some clients ")
    assert status(group, PEER_SET, "--namesrv", OTHER_NAMESRV)["text"].startswith("Clients ")


def test_an_isolated_master(status: Status) -> None:
    group = ScriptedGroup()
    del group.registered[0]
    group.settings["n0"] = {"enableSlaveActingMaster": "true", "totalReplicas": "3"}
    found = status(group, PEER_SET)
    assert found["kinds"] == {"master-not-registered": SEND}
    assert "isolated" in found["text"]


def master_and_slave(settings: Mapping[str, str] = {}, *, connected: int | None = None) -> ScriptedGroup:
    group = ScriptedGroup((N0, N1))
    for number, port in enumerate(("30911", "30921")):
        own = {"brokerName": GROUP, "brokerId": str(number), "brokerIP1": "127.0.0.1", "listenPort": port}
        group.settings[f"n{number}"] = own | {"brokerIP2": "10.0.0.1", "haListenPort": "30912"}
    group.settings["n0"] |= settings
    group.metrics["n0"] = {"brokerVersionDesc": "V4_9_8" if connected is None else "V5_3_2"}
    if connected is not None:
        report_slaves(group, connected)
    return group


def report_slaves(group: ScriptedGroup, count: int) -> None:
    body = {"haConnectionInfo": [{}] * count, "inSyncSlaveNums": count}
    answer(group, N0.address, RequestCode.GET_BROKER_HA_STATUS, body)


def register(group: ScriptedGroup, nameserver: str, masters: Mapping[str, str | None]) -> None:
    table = {name: {"brokerName": name, "brokerAddrs": {"0": address}} for name, address in masters.items()}
    answer(group, nameserver, RequestCode.GET_BROKER_CLUSTER_INFO, {"brokerAddrTable": table})


@pytest.mark.parametrize("others", [{}, {GROUP: N0.address}], ids=["the only broker", "beside a healthy group"])
def test_a_registered_broker_that_cannot_be_reached(status: Status, others: dict[str, str]) -> None:
    group = master_and_slave({"brokerRole": "ASYNC_MASTER"})
    register(group, NAMESRV, {"broker-b": ELSEWHERE, **others})
    found = status(group)
    assert found["kinds"] == {"unreachable": BOTH}
    assert f"registered at {ELSEWHERE}, but this machine cannot reach it" in found["text"]
    assert "brokerIP1" in found["text"]


@pytest.mark.parametrize(
    ("dead", "leader", "headline", "expected"),
    [
        ([2], "n0", "Every group has a leader, but nothing answers on 1 host.", {}),
        ([0], "n0", "Group RaftNode00 has no agreed leader.", {}),
        ([0], None, "Group RaftNode00 has no agreed leader: an election is under way.", {}),
        ([0, 1], None, "Group RaftNode00 has lost its quorum.", {"no-quorum": SEND}),
    ],
)
def test_a_dead_host_is_named_once(
    status: Status, dead: list[int], leader: str | None, headline: str, expected: dict[str, list[str]]
) -> None:
    hosts = ["192.0.2.1", "192.0.2.2", "192.0.2.3"]
    peers = [Peer(GROUP, f"n{number}", f"{host}:30911", f"{host}:40911") for number, host in enumerate(hosts)]
    group = ScriptedGroup(peers)
    members = ";".join(f"{peer.id}-{peer.leadership_address}" for peer in peers)
    raft = {"enableDLegerCommitLog": "true", "dLegerGroup": GROUP, "dLegerPeers": members}
    for number, peer in enumerate(peers):
        group.settings[peer.id] = raft | {"dLegerSelfId": peer.id}
        group.votes[peer.id] = leader
        if number in dead:
            group.silent.add(peer.id)
        else:
            group.serve_table(f"{hosts[number]}:9876")
    found = status(group, None, "--namesrv", ";".join(f"{host}:9876" for host in hosts))
    assert found["text"].startswith(headline)
    assert found["kinds"] == expected
    assert [found["text"].count(hosts[number]) for number in dead] == [1] * len(dead)
    specified = status(group, PeerSet(tuple(peers)), "--namesrv", ";".join(f"{host}:9876" for host in hosts))
    assert [specified["text"].count(hosts[number]) for number in dead] == [1] * len(dead)


def test_the_dead_host_of_a_fixed_master_is_named_once(status: Status) -> None:
    group = ScriptedGroup()
    register(group, NAMESRV, {GROUP: "192.0.2.1:10911"})
    found = status(group, None, "--namesrv", f"{NAMESRV};192.0.2.1:9876")
    assert found["kinds"] == {"unreachable": BOTH}
    assert found["text"].count("192.0.2.1") == 1


def test_a_broker_that_refuses_the_account(status: Status) -> None:
    group = ScriptedGroup()
    register(group, NAMESRV, {GROUP: N0.address})
    refuse = lambda request: Command.answer(request, code=16, remark="username cannot be null.")  # noqa: E731
    group.pool.on(N0.address or "", RequestCode.GET_BROKER_CONFIG, refuse)
    found = status(group)
    assert found["kinds"] == {"access-refused": []}
    assert "username cannot be null" in found["text"]
    assert "--client-config" in found["text"]
    with pytest.raises(ClusterError, match=r"(?s)^brokers are registered.*refuses this client.*--client-config"):
        discover(group.pool, [NAMESRV])  # type: ignore[arg-type]


def test_two_brokers_that_register_one_address(status: Status) -> None:
    group = master_and_slave({"brokerRole": "ASYNC_MASTER"})
    register(group, NAMESRV, {GROUP: N0.address, "broker-b": N0.address})
    assert status(group)["kinds"] == {"wrong-address": BOTH}


def test_two_masters_with_one_name(status: Status) -> None:
    group = master_and_slave({"brokerRole": "ASYNC_MASTER"})
    group.settings["n1"] |= {"brokerRole": "ASYNC_MASTER", "brokerId": "0"}
    register(group, NAMESRV, {GROUP: N0.address})
    register(group, OTHER_NAMESRV, {GROUP: N1.address})
    assert status(group, None, "--namesrv", f"{NAMESRV};{OTHER_NAMESRV}")["kinds"] == {"duplicate-master": ["receive"]}


# ---- Slaves

TOO_FEW, DEGRADED = {"too-few-replicas": SEND}, {"slave-not-in-sync": list[str]()}
AUTOMATIC = {"enableSlaveActingMaster": "true", "enableAutoInSyncReplicas": "true"}


@pytest.mark.parametrize(
    ("settings", "connected", "position", "expected"),
    [
        ({}, None, 1000, {}),
        ({}, None, 10, TOO_FEW),
        ({"inSyncReplicas": "1"}, None, 10, TOO_FEW),  # RocketMQ 4 reports the key, but ignores it
        ({"brokerRole": "ASYNC_MASTER"}, None, 10, DEGRADED),
        ({"inSyncReplicas": "2"}, 1, 1000, {}),
        ({"inSyncReplicas": "2"}, 0, 1000, TOO_FEW),
        ({"inSyncReplicas": "2"}, 1, 10, TOO_FEW),
        ({"inSyncReplicas": "1"}, 0, 1000, DEGRADED),
        ({"inSyncReplicas": "2", **AUTOMATIC}, 0, 1000, DEGRADED),
    ],
)
def test_a_slave_that_does_not_copy(
    status: Status, settings: dict[str, str], connected: int | None, position: int, expected: dict[str, list[str]]
) -> None:
    group = master_and_slave(settings, connected=connected)
    group.positions["n1"] = position
    found = status(group)
    assert found["kinds"] == expected
    assert ("10.0.0.1:30912" in found["text"]) == (bool(expected) or connected is None)
    assert "write something" not in found["text"]


def test_a_synchronous_master_whose_slave_is_down(status: Status) -> None:
    group = master_and_slave()
    register(group, NAMESRV, {GROUP: N0.address})
    assert status(group)["kinds"] == TOO_FEW


def test_a_slave_that_copies_is_not_blamed_on_the_firewall(status: Status) -> None:
    group = master_and_slave()
    positions = iter(range(1, 100))

    def runtime(request: Command) -> Command:
        table = {**IDLE_RUNTIME, "commitLogMaxOffset": str(next(positions))}
        return Command.answer(request, body=json.dumps({"table": table}).encode())

    group.pool.on(N1.address or "", RequestCode.GET_BROKER_RUNTIME_INFO, runtime)
    assert "the copy on n1 grows, but is too far behind" in status(group)["text"]


def test_watch_sees_that_a_slave_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(views, "BEHIND_AFTER_S", 0)
    group = master_and_slave()
    pool: Any = group.pool
    peers = discover(pool, [NAMESRV])
    examine_next = command._examiner(pool, lambda: views.fetch_status(pool, peers, [NAMESRV]))
    for position, cause in ((10, "nothing arrives at n1"), (20, "the copy on n1 grows")):
        group.positions["n1"] = position
        assert cause in examine_next().problems[0].cause


def test_a_slave_that_only_lags_in_its_consume_queues_is_connected(status: Status) -> None:
    group = master_and_slave()
    group.metrics["n1"] = {"dispatchBehindBytes": "500"}
    found = status(group)
    assert (found["healthy"], found["kinds"]) == (False, {})


def test_a_master_that_has_lost_its_store(status: Status) -> None:
    group = master_and_slave()
    group.positions["n0"] = 0
    assert "the log of n1 is longer than that of the master" in status(group)["text"]


@pytest.mark.parametrize(("in_sync", "expected"), [(2, {}), (1, DEGRADED), (0, TOO_FEW)])
def test_a_small_sync_state_set(status: Status, in_sync: int, expected: dict[str, list[str]]) -> None:
    group = ControlledGroup()
    group.settings["n0"] = {"inSyncReplicas": "1", "minInSyncReplicas": "2", "allAckInSyncStateSet": "true"}
    group.behind = set((N1, N2)[in_sync:])
    report_slaves(group, in_sync)
    assert status(group, group.controlled)["kinds"] == expected


# ---- --wait


def test_wait_outlasts_a_start(status: Status, monkeypatch: pytest.MonkeyPatch) -> None:
    group = master_and_slave()
    for peer in (N0, N1):
        answer(group, peer.address, RequestCode.GET_ALL_TOPIC_CONFIG, {"topicConfigTable": {}})
    group.silent = {"namesrv", "n0", "n1"}
    starts = iter(("namesrv", "n0", "n1"))
    clock = SimpleNamespace(sleep=lambda _: group.silent.remove(next(starts)))
    monkeypatch.setattr(rolling, "time", clock)
    assert status(group, None, "--wait")["healthy"]


def test_wait_ends_with_the_last_status(status: Status) -> None:
    group = ScriptedGroup()
    group.metrics["n0"] = FULL
    assert status(group, PEER_SET, "--wait", "--timeout", "0.1")["kinds"] == {"disk-full": SEND}


def test_watch_reports_a_problem_once_and_its_end() -> None:
    group, changes = ScriptedGroup(), command.StatusChanges()
    lines = []
    for ratio in ("0.94", "0.95", "0.5"):
        group.metrics["n0"] = {"commitLogDiskRatio": ratio}
        pool: Any = group.pool
        lines += changes.update(problems.examine(pool, views.fetch_status(pool, PEER_SET, [NAMESRV])))
    assert sum("CLIENTS CANNOT SEND" in line for line in lines) == 1
    assert lines[-1].endswith("RaftNode00: resolved: disk-full (n0)")


def advises_a_write(found: dict[str, Any]) -> bool:
    return any(advice in str(found) for advice in ("load produce", "create-topic", "write something", "Send a message"))


@pytest.mark.parametrize("positions", [(0, 0, 1000), (400, 0, 1000), (400, 400, 1000)])
@pytest.mark.parametrize("survivor_follows", ["n0", None])
def test_no_write_is_advised_while_the_leader_is_behind(
    status: Status, positions: tuple[int, ...], survivor_follows: str | None
) -> None:
    group = ScriptedGroup()
    group.positions = dict(zip(group.positions, positions, strict=True))
    group.votes["n2"] = survivor_follows
    found = status(group, PEER_SET)
    assert not advises_a_write(found)
    assert found["kinds"] == {"leader-behind": []}
    assert "save the store of n2" in found["text"]


@pytest.mark.parametrize("behind", [0, 600])
def test_a_write_is_advised_only_if_every_position_is_known(status: Status, behind: int) -> None:
    group = ScriptedGroup()
    group.positions["n1"] -= behind
    assert advises_a_write(status(group, PEER_SET))
    group.silent.add("n2")
    assert not advises_a_write(status(group, PEER_SET))
    group.silent.clear()
    for peer in (N2, N0):
        group.pool.on(str(peer.address), RequestCode.GET_BROKER_RUNTIME_INFO, partial(Command.answer, code=1))
        assert not advises_a_write(status(group, PEER_SET))


@pytest.mark.parametrize("has_leader", [True, False])
@pytest.mark.parametrize(
    ("kind", "remedy"),
    [
        ("refilling", '"A broker has lost its store" in '),
        ("log-diverged", '"The logs have diverged" in '),
        ("damaged", '"A store is damaged" in '),
        ("of-a-later-version", "read the log of n1"),
    ],
)
def test_a_broker_that_waits_for_an_operator_says_why(status: Status, kind: str, remedy: str, has_leader: bool) -> None:
    group = ScriptedGroup()
    group.settings["n1"] = {"rmqkitWaiting": ""}
    assert status(group, PEER_SET)["healthy"]
    group.settings["n1"] = {"rmqkitWaiting": f"{kind}: n1 waits: for n2"}
    group.positions["n1"] = 0
    if not has_leader:
        group.votes, group.masters = dict.fromkeys(group.votes), set()
    found = status(group, PEER_SET)
    (problem,) = found["problems"]
    assert (problem["kind"], problem["subject"], problem["cause"]) == (kind, "n1", "n1 waits: for n2")
    assert problem["blocks"] == ([] if has_leader else SEND)
    assert remedy in problem["remedy"]
    assert not advises_a_write(found)
    metrics = collect_metrics(cast("Any", group.pool), PEER_SET, [NAMESRV])
    assert f'rmqkit_group_problems{{broker_group="{GROUP}",kind="{kind}"}} 1.0' in metrics
