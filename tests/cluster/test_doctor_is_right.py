"""Compares the doctor's findings with what a real broker does with the same file."""

from __future__ import annotations

import subprocess
import uuid
from dataclasses import replace
from pathlib import Path

import pytest
from doctor_cases import DoctorCase

from rmqkit.cluster import Cluster
from rmqkit.cluster.build import image_name
from rmqkit.ops.diagnosis import network_facts
from rmqkit.ops.doctor.model import ProcessConfig, Setting, Source
from rmqkit.spec.broker_conf import broker_config

pytestmark = [pytest.mark.cluster, pytest.mark.one_version, pytest.mark.scenario]

START_TIMEOUT_S = 60


def run_broker(config: Path, *, version: str) -> tuple[int, str]:
    """Run a broker with this broker.conf and return its exit code and output. It must exit by itself."""
    container = f"rmqkit-doctor-{uuid.uuid4().hex[:8]}"
    command = ["docker", "run", "--rm", "--name", container, "--network", "none", "--memory", "1g"]
    # A broker first resolves its own host name, and without a network no other name resolves.
    command += ["--hostname", "localhost"]
    command += ["-v", f"{config}:/etc/rocketmq/broker.conf:ro"]
    # Move the store to a writable path. The rest of the file is unchanged.
    command += ["-e", "RMQ_CONF_storePathRootDir=/var/lib/rocketmq/store", "-e", "RMQ_HEAP=256m", "-e"]
    command += ["RMQ_CONF_storePathCommitLog=/var/lib/rocketmq/store/commitlog", image_name(version), "broker"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=START_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired as error:
        pytest.fail(f"the broker did not end within {START_TIMEOUT_S} s:\n{error.stdout!r}\n{error.stderr!r}")
    finally:
        subprocess.run(["docker", "rm", "-f", container], capture_output=True, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("name", "errors"),
    [
        ("malformed-peers", ("ArrayIndexOutOfBoundsException", "StringIndexOutOfBoundsException")),
        ("self-id-malformed", ("NumberFormatException",)),
        ("self-id-not-a-peer", ("NullPointerException", "fail to init self address")),
    ],
)
def test_a_broker_exits_at_startup_as_the_doctor_predicts(
    name: str, errors: tuple[str, ...], rmq_version: str, tmp_path: Path
) -> None:
    config = DoctorCase.create(name, "bad", tmp_path).folder / "broker.conf"
    config.chmod(0o644)  # the broker runs as another user
    code, output = run_broker(config, version=rmq_version)
    assert code != 0, output
    assert any(error in output for error in errors), output[-3000:]
    assert "MemberState" in output or "DLedger" in output, output[-3000:]


def test_the_doctor_reaches_a_running_cluster_and_reads_its_clocks(healthy_cluster: Cluster) -> None:
    """The brokers share this machine's clock, so the offset is zero within the protocol's precision."""
    spec = healthy_cluster.spec
    assert spec is not None
    brokers = [
        ProcessConfig(
            peer.id,
            "broker.conf",
            Source.FILE,
            {key: Setting(value, "broker.conf:1") for key, value in broker_config(spec, group, peer).items()},
        )
        for group, peer in spec.all_peers()
    ]
    dead = next(iter(brokers))
    gone = replace(dead, settings=dict(dead.settings) | {"dLegerPeers": Setting("n0-127.0.0.1:1", "broker.conf:1")})
    facts = network_facts([*brokers, gone])
    assert set(facts.failures) == {"127.0.0.1:1"}
    assert set(facts.clock_offsets) == {peer.address for _, peer in spec.all_peers()}
    for low, high in facts.clock_offsets.values():
        assert low <= 0.1
        assert high >= -0.1
        assert high - low < 2
