"""What ``rmqkit rehearse`` refuses, and what it takes from a user's file or a saved run."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from fake_runs import FakeRuns

from rmqkit.errors import UsageError
from rmqkit.faults import Schedule, Step, create_fault
from rmqkit.faults.upgrade import Rollback, Upgrade, error_line
from rmqkit.ops.rehearsal_settings import read_own_settings
from rmqkit.runs.plan import RunPlan
from rmqkit.runs.rehearsal import with_own_settings
from rmqkit.runs.trust import untrusted_settings
from rmqkit.spec.spec import ClusterSpec

CLUSTER_YAML = """
name: orders
version: 5.4.0
mode: controller
environment: production
hosts:
  - {name: a, address: 10.0.0.1, cores: 16, memory: 32g, store: /srv/rocketmq}
  - {name: b, address: 10.0.0.2, cores: 16, memory: 32g, store: /srv/rocketmq}
  - {name: c, address: 10.0.0.3, cores: 16, memory: 32g, store: /srv/rocketmq}
groups: 2
brokers: {java_opts: "-javaagent:/srv/agent.jar", config: {flushDiskType: SYNC_FLUSH, storePathEpochFile: /srv/epoch}}
nameservers: {config: {kvConfigPath: /srv/kv.json}}
"""


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("--to 4.9.8", "--from is missing"),
        ("--from 4.9.8", "--to is missing"),
        ("--from 4.9.8 --to 4.9.8", "already starts with"),
        ("--from 4.9.8 --to 5.3.2 --mode master-slave", "lose the quorum"),
        ("--from 4.5.1 --to 4.9.8 --config enableBatchPush=true", "do not accept batches"),
        ("--from 5.5.1 --to 4.9.8 --mode controller", "4.9.8"),
        ("--from 5.5.1 --to 4.9.8 --workload timer", "timer"),
    ],
)
def test_an_impossible_upgrade_starts_nothing(
    run_rmqkit: Callable[..., tuple[int, str, str]], arguments: str, reason: str
) -> None:
    code, _, err = run_rmqkit("rehearse", *arguments.split())
    assert code == 2
    assert reason in err
    assert "starting" not in err


def test_a_broker_conf_gives_no_address_path_or_class(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    left_out = {
        "enableDLegerCommitLog": "true",
        "dLegerPeers": ";".join(f"n{n}-10.0.0.{n}:40911" for n in range(5)),
        "namesrvAddr": "10.0.0.1:9876",
        "fetchNamesrvAddrByAddressServer": "true",
        "storePathDLedgerCommitLog": "/srv/log",
        "messageStorePlugIn": "org.example.Store",
        "aclEnable": "true",
    }
    keys = {**left_out, "flushDiskType": "SYNC_FLUSH", "fileReservedTime": "48"}
    (file := tmp_path / "broker.conf").write_text("\n".join(map("=".join, keys.items())), encoding="utf-8")

    own = read_own_settings(file)
    plan, options = with_own_settings(RunPlan(config=("fileReservedTime=1",)), own)

    assert (plan.mode, plan.config) == ("dledger", ("flushDiskType=SYNC_FLUSH", "fileReservedTime=1"))
    assert options == {"peers": 5, "nameserver_config": {}}
    assert caplog.messages[-1].endswith(", ".join(sorted(left_out)))


def test_a_cluster_yaml_gives_its_shape_but_no_hosts(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (file := tmp_path / "cluster.yaml").write_text(CLUSTER_YAML, encoding="utf-8")

    plan, options = with_own_settings(RunPlan(), read_own_settings(file))

    assert (plan.version, plan.mode, plan.groups, plan.nameservers) == ("5.4.0", "controller", 2, 3)
    assert plan.config == ("flushDiskType=SYNC_FLUSH", "sendMessageThreadPoolNums=auto")
    assert options == {"peers": 3, "nameserver_config": {}}
    assert caplog.messages[-1].endswith("kvConfigPath, storePathEpochFile")


def test_a_fault_follows_each_broker_and_a_replay_repeats_the_steps(
    run_rmqkit: Callable[..., tuple[int, str, str]], fake: FakeRuns, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rmqkit.runs.rehearsal.connect_backend", fake.connect_backend)
    (file := tmp_path / "cluster.yaml").write_text(CLUSTER_YAML.replace("controller", "dledger"), encoding="utf-8")

    assert run_rmqkit("rehearse", file, "--to", "5.5.1", "--faults", "kill", "--report", tmp_path / "run")[0] == 0
    assert run_rmqkit("replay", tmp_path / "run")[0] == 0

    first, second = (run.schedule.steps for run in fake.done)
    assert first == second
    expected = [kind for way in ("upgrade", "rollback") for kind in (way, *[way, "kill"] * 6)]
    assert [step.fault.kind for step in first] == expected
    assert first[-2].fault == Rollback("5.4.0")
    assert not any(text in fake.started[0].to_json() for text in ("10.0.0.", "/srv"))


def test_options_override_the_file_even_with_their_default_values(
    run_rmqkit: Callable[..., tuple[int, str, str]], fake: FakeRuns, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rmqkit.runs.rehearsal.connect_backend", fake.connect_backend)
    (file := tmp_path / "cluster.yaml").write_text(CLUSTER_YAML, encoding="utf-8")

    for options in ([], ["--groups", "1", "--nameservers", "1"]):
        assert run_rmqkit("rehearse", file, "--to", "5.5.1", *options)[0] == 0

    assert [(len(spec.groups), len(spec.nameservers)) for spec in fake.started] == [(2, 3), (1, 1)]


def test_the_help_of_replay_names_rehearse(run_rmqkit: Callable[..., tuple[int, str, str]]) -> None:
    assert "rehearse" in run_rmqkit("replay", "--help")[1]


def test_nameservers_come_first_and_the_leader_last(fake: FakeRuns, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fake.engine, "set_version", lambda process_id, _version: process_id)
    step, order = Upgrade("5.3.2"), []
    with fake.start_cluster(settings=RunPlan().settings()) as cluster:
        for _ in range(4):
            order.append(step.target_text(cluster, step.targets(cluster)).split()[0])
            cluster.set_version(order[-1], "5.3.2")
        assert "needs a new cluster" in step.unsupported_reason(cluster)
    assert order == ["namesrv0", "n1", "n2", "n0"]


def test_only_a_schedule_names_a_version_and_never_a_path() -> None:
    schedule = Schedule((Step(Upgrade("5.3.2")), Step(Rollback("/home/other/checkout"))))

    assert Schedule.parse(schedule.to_json()) == schedule
    untrusted = untrusted_settings(ClusterSpec.local(base_port=20000), RunPlan(), schedule)
    assert untrusted == ["version of step 2: '/home/other/checkout'"]
    with pytest.raises(UsageError, match="no fault 'upgrade'"):
        create_fault("upgrade")


def test_an_exception_explains_more_than_the_last_line() -> None:
    assert error_line(["ERROR load", "java.io.IOException: bad", "\tat Store.load"]) == "java.io.IOException: bad"
    assert error_line(["a.DLedgerException: [name=DISK_ERROR] pos 0 != 5", "unknown role"]) == "unknown role"
