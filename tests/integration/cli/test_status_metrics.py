"""`rmqkit status --prometheus` prints what is known, and leaves out what is not."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from scripted_group import FOLLOWING, GROUP, LEADING, N0, N1, N2, NAMESRV, PEER_SET, ControlledGroup, ScriptedGroup

from rmqkit.cli.metrics import HELP, collect_metrics
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.cluster.peers import PeerSet
from rmqkit.errors import printable

Run = Callable[..., tuple[int, str, str]]


def parse(text: str) -> dict[str, dict[str, float]]:
    """Return the values of each metric by its last label."""
    found = defaultdict(dict)
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            found[sample.name.removeprefix("rmqkit_")][["", *sample.labels.values()][-1]] = sample.value
    return found


def collect(group: ScriptedGroup, peer_set: PeerSet) -> dict[str, dict[str, float]]:
    return parse("\n".join(collect_metrics(group.pool, peer_set, [NAMESRV])))


def test_it_succeeds_if_nothing_answers(run_rmqkit: Run) -> None:
    code, out, _ = run_rmqkit("status", "--prometheus", "--namesrv", "127.0.0.1:1")
    metrics = parse(out)
    assert code == 0
    assert metrics.pop("status_timestamp_seconds")
    assert metrics == {"nameserver_up": {"127.0.0.1:1": 0}}


@pytest.mark.parametrize("options", ["--namesrv no-port", "--namesrv 127.0.0.1:1 --json"])
def test_a_wrong_command_prints_no_metrics(run_rmqkit: Run, options: str) -> None:
    assert run_rmqkit("status", "--prometheus", *options.split())[:2] == (2, "")


def test_a_slow_replica_is_behind_and_a_dead_one_has_no_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.cluster.status.BEHIND_AFTER_S", 0)
    group = ScriptedGroup()
    group.positions["n1"] = 400
    group.silent.add("n2")
    group.settings["n0"] |= {"brokerPermission": "4", "rmqkitRepairs": "2"}
    group.pool.on(str(N0.address), RequestCode.GET_ALL_CONSUMER_OFFSET)
    metrics = collect(group, PEER_SET)
    assert metrics["replica_up"] == {"n0": 1, "n1": 1, "n2": 0}
    assert metrics["replica_in_sync"] == {"n0": 1, "n1": 0}
    assert metrics["replica_lag_bytes"] == {"n0": 0, "n1": 600}
    assert metrics["replica_repairs"] == {"n0": 2}
    assert metrics["replica_disk_used_ratio"] == {"n0": 0.18, "n1": 0.18}
    assert metrics["group_has_quorum"] == metrics["group_blocking_problems"] == {GROUP: 1}
    assert metrics["consumer_check_success"] == {GROUP: 0}
    assert "group_differences" not in metrics


def test_a_group_has_no_leader_if_a_nameserver_names_a_follower() -> None:
    group = ScriptedGroup()
    group.registered[0] = N1.address
    metrics = collect(group, PEER_SET)
    assert metrics["group_has_leader"] == {GROUP: 0}
    assert len(metrics["replica_lag_bytes"]) == 3, "the alerts about lag would end"


@pytest.mark.parametrize(("silent", "has_quorum"), [({"n2"}, 1), ({"n1", "n2"}, 0), ({FOLLOWING, LEADING}, 0)])
def test_a_quorum_in_controller_mode_needs_controllers_and_brokers(silent: set[str], has_quorum: int) -> None:
    group = ControlledGroup()
    group.settings["n0"]["minInSyncReplicas"] = "2"
    group.silent = silent
    metrics = collect(group, group.controlled)
    assert metrics["group_has_quorum"] == {GROUP: has_quorum}
    assert metrics["replica_up"] == {peer.address: peer.id not in silent for peer in (N0, N1, N2)}


def test_the_page_lists_all_metrics_and_the_rules_use_no_others() -> None:
    def names(path: str) -> set[str]:
        return set(re.findall(r"rmqkit_(\w+)", (Path(__file__).parents[3] / path).read_text(encoding="utf-8")))

    assert names("docs/operations.md") == HELP.keys()
    assert names("examples/prometheus/rocketmq-rules.yml") == HELP.keys() - {"consumer_members"}


@pytest.mark.parametrize("mark", ["\r", "\n", "\u2028", "\x1b"])
def test_a_label_never_breaks_its_line(mark: str) -> None:
    lines = collect_metrics(ScriptedGroup().pool, PEER_SET, [NAMESRV, f"a{mark}b:1"])
    assert all(line.startswith(("#", "rmqkit_")) and line == printable(line) for line in lines)
    assert len(parse("\n".join(lines))["nameserver_up"]) == 2
