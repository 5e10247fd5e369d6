"""Runs the commands against a real cluster, and checks that their output matches what happened."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from audits import shortest_outage_s

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.security import redact, secret_keys
from rmqkit.cluster.spec.layout import LABEL_CLUSTER
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.cluster.topics import delete_topic
from rmqkit.drills.artifacts.saved_runs import recheck_run
from rmqkit.drills.checks import Thresholds, VerdictStatus, judge
from rmqkit.drills.runs.plan import RunPlan
from rmqkit.history import load_history

pytestmark = [pytest.mark.cluster, pytest.mark.one_version]


def rmqkit(*argv: str, code: int = 0, timeout_s: float = 240) -> subprocess.CompletedProcess[str]:
    """Run an rmqkit command and assert its exit code."""
    command = [sys.executable, "-m", "rmqkit", *argv]
    result = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s, check=False)
    assert result.returncode == code, f"{result.stdout}\n{result.stderr}"
    return result


def test_a_drill_prints_a_timeline_and_a_verdict_that_match_its_artifacts(
    healthy_cluster: Cluster, tmp_path: Path
) -> None:
    artifacts = tmp_path / "report"
    before = healthy_cluster.leader()
    result = rmqkit("drill", "--cluster", healthy_cluster.name, "--json", "--report", str(artifacts))
    output = json.loads(result.stdout)
    assert output["verdict"]["status"] == "PASSED"
    (killed,) = output["faults"]
    assert (killed["fault"], killed["target"]) == ("kill", before.id)
    assert killed["successor"] in {peer.id for peer in healthy_cluster.peers} - {before.id}
    assert_timeline(output["timelines"], before.id)
    assert output["longest_outage_s"] > shortest_outage_s(healthy_cluster), (
        "nothing was interrupted: was the leader really killed?"
    )
    (outage,) = output["outages"]
    assert outage["lower_s"] <= outage["gap_s"] <= outage["upper_s"]
    assert output["unread"] == {}
    verdict = judge(load_history(artifacts / "history"), Thresholds(offsets_may_move_back=True))
    assert verdict.status is VerdictStatus.PASSED
    assert verdict.counts["received"] >= verdict.counts["acknowledged"], "the consumer group got everything"
    assert "<html" in (artifacts / "index.html").read_text(encoding="utf-8")
    assert_has_all_artifacts(artifacts, healthy_cluster)
    checked = json.loads(rmqkit("report", str(artifacts), "--json").stdout)
    assert (checked["verdict"], checked["recorded_verdict"]) == (output["verdict"], "PASSED")
    assert checked["timelines"] == recheck_run(artifacts).saved.summary["timelines"] == output["timelines"]
    assert (artifacts / "plots" / "phases-1.svg").stat().st_size > 0


EXACT = ("injected", "undone", "caught-up", "slowest-client", "first-consumed")
"""Phases whose exact time is recorded."""


def assert_timeline(timelines: list[dict[str, Any]], victim: str) -> None:
    """Assert one fault with all phases in order. Polled phases are accurate to one round of polling."""
    (found,) = timelines
    assert (found["fault"], found["target"]) == ("kill", victim)
    names = [event["step"] for event in found["events"]]
    # On a busy machine there may be more than one election.
    steps = ["injected", "elected", "probe-acked", "undone", "caught-up"]
    assert list(dict.fromkeys(name for name in names if name in steps)) == steps
    assert names.index("last-ack") < names.index("first-ack")
    assert {"leader-lost", "serving", "registered", "first-consumed"} <= set(names)
    seen = {event["step"]: event for event in reversed(found["events"])}
    # On a busy machine, a client may be served before the poll notices the recovery, but never before the recovery
    # itself.
    assert seen["elected"]["at_s"] - seen["elected"]["within_s"] <= seen["first-ack"]["at_s"]
    assert len({client["target"] for client in found["clients"]}) == RunPlan().threads, "each was served again"
    times = [event["at_s"] for event in found["events"]]
    assert times == sorted(times)
    known = {event["within_s"] for event in found["events"] if event["step"] not in EXACT}
    waiting = max(1.0, os.getloadavg()[0] / (os.cpu_count() or 1))
    assert 0 < min(known) <= 0.05 * waiting, "to 50 ms, where a thread need not wait for others before it may run"


def assert_has_all_artifacts(artifacts: Path, cluster: Cluster) -> None:
    """Assert that the specification, the status samples and the logs of every process were saved."""
    assert ClusterSpec.from_json((artifacts / "spec.json").read_text()) == cluster.spec
    samples = [json.loads(line) for line in (artifacts / "status.jsonl").read_text().splitlines()]
    healthy = [sample.get("healthy") for sample in samples]
    # One late response does not make the cluster unhealthy.
    assert True in healthy[:3]
    assert True in healthy[-3:]
    assert False in healthy, "a leader was killed, and nobody saw it"
    for peer in cluster.peers:
        assert peer.service
        logs = {path.name: path.read_bytes() for path in (artifacts / "logs" / peer.service).iterdir()}
        assert {"console.log", "broker.log"} <= logs.keys()
        # One for each start of the JVM.
        assert [name for name in logs if name.startswith("gc-")], sorted(logs)
        assert all(logs.values())
    assert (artifacts / "logs" / "namesrv0" / "namesrv.log").stat().st_size > 0


SCHEDULE = '{"seed": 7, "steps": [{"fault": "kill", "target": "leader", "gap_s": 1, "hold_s": 2}]}'


@pytest.mark.scenario
@pytest.mark.long
@pytest.mark.parametrize("command", ["chaos", "drill"])
def test_a_failed_run_is_repeated_on_a_new_cluster(
    rmq_version: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    """No failover takes less than 0.1 s, so every run fails if it keeps that limit."""
    monkeypatch.chdir(tmp_path)
    Path("steps.json").write_text(SCHEDULE)
    own = {
        "drill": ("--version", rmq_version, "--history", "history"),
        "chaos": ("--version", rmq_version, "--schedule", "steps.json"),
    }
    failed = rmqkit(
        command, *own[command], "--timing", "fast", "--rate", "100", "--max-outage", "0.1", "--report", "run", code=1
    )
    first = next(Path("run").rglob("spec.json")).parent
    again = shlex.split(failed.stderr.rpartition("to repeat this run: rmqkit ")[2].splitlines()[0])
    assert again[:2] == ["chaos", "--schedule"]
    rmqkit(*again, code=1)
    (second,) = Path("rmqkit-runs").iterdir()
    assert (first / "schedule.json").read_text() == (second / "schedule.json").read_text()
    saved = [recheck_run(folder).saved for folder in (first, second)]
    assert len({run.about_cluster("name") for run in saved}) == 2
    assert {run.about_cluster("timing") for run in saved} == {"fast"}
    assert [run.summary["options"]["rate"] for run in saved] == [100] * 2


@pytest.mark.long
def test_an_interrupted_run_saves_its_history_and_marks_it_incomplete(healthy_cluster: Cluster, tmp_path: Path) -> None:
    argv = ["chaos", "--cluster", healthy_cluster.name, "--seed", "1", "--report", str(tmp_path / "run")]
    command = [sys.executable, "-m", "rmqkit", *argv]
    with subprocess.Popen(command, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as running:
        assert running.stderr
        try:
            output = next(line for line in running.stderr if "] 1/" in line)
            running.send_signal(signal.SIGINT)
            assert "rmqkit: interrupted" in running.communicate(timeout=120)[1], output
            assert running.returncode == 130
        finally:
            running.kill()
    found = json.loads(rmqkit("report", str(tmp_path / "run"), "--json", code=3).stdout)["verdict"]
    assert found["counts"]["sent"] > 100
    assert found["doubts"][0]["text"] == "the history is incomplete: the chaos did not finish: interrupted"
    assert (tmp_path / "run" / "logs" / "n0" / "console.log").stat().st_size > 0
    healthy_cluster.wait_ready()


def test_kill_leader_restarts_the_broker_before_it_returns(healthy_cluster: Cluster) -> None:
    before = healthy_cluster.leader()
    output = rmqkit("kill-leader", "--cluster", healthy_cluster.name).stdout
    assert f"kill of {before.id}" in output
    assert f"{before.id} is back, and every replica has caught up" in output
    healthy_cluster.wait_ready()
    assert healthy_cluster.leader() != before


def test_logs_shows_the_last_lines_of_the_right_process(healthy_cluster: Cluster) -> None:
    peer = healthy_cluster.peers[1]
    assert peer.service
    output = rmqkit("logs", peer.service, "--cluster", healthy_cluster.name).stdout.splitlines()
    assert len(output) > 5
    assert healthy_cluster.backend is not None
    everything = healthy_cluster.backend.logs(healthy_cluster.process_id_of(peer), tail=None)
    secrets = secret_keys(healthy_cluster.spec, healthy_cluster.security)
    assert set(output) <= {redact(secrets, line) for line in everything}


def test_an_attached_cluster_reports_its_timing_profile(healthy_cluster: Cluster) -> None:
    with Cluster.attach(healthy_cluster.namesrv_addr) as attached:
        assert attached.timing == healthy_cluster.timing


def test_a_topic_is_created_and_gets_more_queues(healthy_cluster: Cluster, rmq_topic: str) -> None:
    name = f"{rmq_topic}-2"
    try:
        for queues, options in ((2, ["--queues", "2"]), (3, ["--queues", "3"]), (3, [])):
            rmqkit("create-topic", name, "--cluster", healthy_cluster.name, *options)
            config = healthy_cluster.broker(healthy_cluster.leader()).topic_configs()[name]
            assert (config.read_queues, config.write_queues) == (queues, queues)
        assert healthy_cluster.nameserver(0).topic_route(name).queues
    finally:
        delete_topic(healthy_cluster, name)


@pytest.mark.long
@pytest.mark.docker
def test_two_groups_and_three_nameservers_start_and_stop(rmq_version: str, rmq_backend: DockerBackend) -> None:
    wanted = ("--version", rmq_version, "--groups", "2", "--nameservers", "3", "--timeout", "240")
    said_up = rmqkit("up", *wanted, timeout_s=400).stdout
    ((namesrv, run),) = re.findall(r"NameServer: (\S+)\nto run tests on it: pytest --rmq-cluster (\S+)\n", said_up)
    try:
        assert len(set(namesrv.split(";"))) == 3
        output = json.loads(rmqkit("status", "--cluster", run, "--json").stdout)
        assert output["healthy"]
        assert [group["name"] for group in output["groups"]] == ["RaftNode00", "RaftNode01"]
        assert [[peer["id"] for peer in group["peers"]] for group in output["groups"]] == [["n0", "n1", "n2"]] * 2
        addresses = {peer["address"] for group in output["groups"] for peer in group["peers"]}
        assert len(addresses) == 6
        for server in output["nameservers"]:
            assert {address for ids in server["brokers"].values() for address in ids.values()} == addresses
        assert len(output["nameservers"]) == 3
        assert len(resources_of_cluster(rmq_backend, run)) > 10, (
            "six brokers, three NameServers, their network and stores"
        )
    finally:
        rmqkit("down", run)
    assert resources_of_cluster(rmq_backend, run) == []
    assert run not in rmqkit("status", "--list").stdout


def resources_of_cluster(engine: DockerBackend, run: str) -> list[str]:
    """List the containers, volumes and networks of a run by their labels."""
    filters = {"label": f"{LABEL_CLUSTER}={run}"}
    api = engine.client.api
    volumes = [volume["Name"] for volume in api.volumes(filters=filters)["Volumes"] or ()]
    return [
        resource["Id"] for resource in (*api.containers(all=True, filters=filters), *api.networks(filters=filters))
    ] + volumes
