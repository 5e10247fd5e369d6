"""Bad input and failures on a real engine give a short error with advice, and leave nothing behind."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from leftovers import resources_of
from own_names import own_name

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends import docker
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.build import BuildRequest, image_name
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.ports import PortBlock, reserve_block
from rmqkit.cluster.spec.spec import ClusterSpec, local_ports_needed
from rmqkit.cluster.status import ClusterStatus
from rmqkit.errors import (
    BrokerExitedError,
    ComposeError,
    EngineError,
    ImageError,
    NoLeaderError,
    NotFoundError,
    NotReadyError,
    PortInUseError,
    ReadOnlyClusterError,
    RmqkitError,
)
from rmqkit.faults import kill_leader
from rmqkit.fixtures.options import versions
from rmqkit.settings import Settings
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.one_version, pytest.mark.scenario]

SCREEN = 30
PLUGIN_FOLDERS = ("/usr/local/lib", "/usr/local/libexec", "/usr/lib", "/usr/libexec")


@pytest.fixture(autouse=True)
def _nothing_left_behind() -> Iterator[None]:
    """Assert that the test leaves this process with the same resources as before."""
    before = resources_of(os.getpid())
    yield
    assert resources_of(os.getpid()) <= before


@pytest.fixture
def block() -> Iterator[PortBlock]:
    with reserve_block(local_ports_needed()) as reserved:
        yield reserved


@pytest.fixture
def spec(pytestconfig: pytest.Config, block: PortBlock) -> ClusterSpec:
    """The specification of a new cluster, with the first version of this run."""
    version = versions(pytestconfig)[0]
    name = own_name("errors")
    return ClusterSpec.local(base_port=block.base, name=name, version=version, image=image_name(version))


def start_error(
    spec: ClusterSpec, kind: type[RmqkitError], *, timeout_s: float = 60, keep: bool = False
) -> RmqkitError:
    """Return the error from a failed cluster start, and check that it fits on one screen."""
    with pytest.raises(kind) as caught, Cluster.start(spec, timeout_s=timeout_s, keep=keep):
        pytest.fail("it started")
    assert len(str(caught.value).splitlines()) <= SCREEN
    assert caught.value.hint
    return caught.value


def agreed_leader(cluster: Cluster) -> Peer:
    """Wait until all views agree and return the leader. Responses can be late on a busy machine."""
    leader = cluster.wait_ready(timeout_s=60).groups[0].leader
    assert leader is not None
    return leader


def rmqkit(*argv: str) -> subprocess.CompletedProcess[str]:
    """Run an rmqkit command in a subprocess."""
    done = subprocess.run(
        [sys.executable, "-m", "rmqkit", *argv], capture_output=True, text=True, timeout=120, check=False
    )
    assert "Traceback" not in done.stderr
    assert len(done.stderr.splitlines()) <= SCREEN
    return done


# ---- starting


def test_a_port_conflict_is_reported_before_anything_starts(spec: ClusterSpec) -> None:
    port = spec.ports()[3]
    with socket.create_server(("127.0.0.1", port)):
        error = start_error(spec, PortInUseError)
    assert error.what == f"port {port} on 127.0.0.1 already taken"
    assert f"ss -ltnp 'sport = :{port}'" in error.hint


@pytest.mark.long
def test_a_last_moment_port_conflict_is_reported_as_a_compose_failure(
    spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker, "check_ports", lambda *_: None)
    with socket.create_server(("127.0.0.1", spec.ports()[0])):
        error = start_error(spec, ComposeError)
    assert "docker compose up ended with exit code " in error.what
    assert str(spec.ports()[0]) in error.details[-1]
    assert error.hint.startswith("a port was taken between the check and the start")


def test_a_missing_image_error_shows_the_build_command(spec: ClusterSpec) -> None:
    error = start_error(spec.replace(version="0.0.1", image=image_name("0.0.1")), ImageError)
    assert error.what == "there is no image rmqkit/rocketmq:0.0.1 on this engine"
    assert error.hint.endswith("rmqkit build 0.0.1")


@pytest.mark.long
def test_a_suite_with_builds_disabled_gets_the_same_error(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("def test_it(rmq_cluster):\n    pass\n")
    result = pytester.runpytest_subprocess("--rmq-version", "0.0.1", "--rmq-build", "never", timeout=60)
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(
        ["*ImageError: there is no image rmqkit/rocketmq:0.0.1 on this engine", "*What to do: *rmqkit build 0.0.1"]
    )


@pytest.mark.long
def test_a_broker_that_rejects_its_configuration_is_reported_with_its_log(spec: ClusterSpec) -> None:
    """A delay beyond Java's long makes a broker exit at startup (ScheduleMessageService.parseDelayLevel)."""
    error = start_error(spec.replace(config={**spec.config, "messageDelayLevel": f"{2**64}s"}), BrokerExitedError)
    assert error.what.endswith("exited by itself (exit code 253)")
    assert any("parseDelayLevel exception" in line for line in error.details)


@pytest.mark.long
def test_a_start_timeout_names_the_condition_and_every_view(spec: ClusterSpec) -> None:
    """A cluster that never became ready is removed, even if it was meant to be kept."""
    error = start_error(spec, NotReadyError, timeout_s=0.5, keep=True)
    assert error.what.startswith("the cluster was not ready after ")
    assert "RaftNode00: DISAGREE: " in error.what
    for peer in ("n0", "n1", "n2"):
        assert any(line.startswith(f"RaftNode00/{peer} ") for line in error.details)
    assert any(line.startswith(f"NameServer {spec.nameservers[0].address}: ") for line in error.details)


def test_nothing_starts_without_the_docker_cli(
    spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    error = start_error(spec, EngineError)
    assert error.what == "there is no `docker` in the PATH"


DOCKER_WITHOUT_COMPOSE = """#!/bin/sh
# Where Compose is installed for all users, docker finds it whatever DOCKER_CONFIG says: these are its words without it.
if [ "$1" = compose ]; then
    echo "docker: 'compose' is not a docker command." >&2
    echo "See 'docker --help'" >&2
    exit 1
fi
exec {docker} "$@"
"""


def test_missing_compose_v2_is_distinguished_from_a_compose_failure(
    spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    if any(Path(folder, "docker/cli-plugins/docker-compose").exists() for folder in PLUGIN_FOLDERS):
        docker = shutil.which("docker")
        assert docker is not None
        (tmp_path / "docker").write_text(DOCKER_WITHOUT_COMPOSE.format(docker=docker), encoding="utf-8")
        (tmp_path / "docker").chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    error = start_error(spec, ComposeError)
    assert "install the Compose plugin" in error.hint


def test_a_failed_build_shows_mavens_error_and_keeps_the_full_log(
    rmq_backend: DockerBackend, spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A Maven stub prints Maven's output and fails like Maven."""
    (tmp_path / "rocketmq").mkdir()
    (tmp_path / "rocketmq" / "Dockerfile").write_text(
        f"FROM {spec.image_ref}\n"
        "RUN for i in $(seq 50); do echo \"[INFO] line $i\"; done; echo '[ERROR] COMPILATION ERROR : x'; exit 1\n",
        encoding="utf-8",
    )
    monkeypatch.setattr(docker, "images_dir", lambda: tmp_path)
    request = BuildRequest(version="badc0de", tag="rmqkit/rocketmq:errors-test")
    with pytest.raises(ImageError, match="building image rmqkit/rocketmq:errors-test failed") as caught:
        rmq_backend.build(request)
    assert len(str(caught.value).splitlines()) <= SCREEN
    assert any(line.startswith("[ERROR] COMPILATION ERROR") for line in caught.value.details)
    log = Path(caught.value.what.partition("the whole log: ")[2])
    assert "[INFO] line 1\n" in log.read_text(encoding="utf-8")
    log.unlink()
    assert rmq_backend.image_id(request.image) is None


# ---- a running cluster


def test_clusters_of_one_spec_get_distinct_names_from_their_runs(
    rmq_backend: DockerBackend, rmq_cluster: Cluster
) -> None:
    container = rmq_backend.client.containers.get(rmq_cluster.process_id_of(rmq_cluster.peers[0]))
    assert container.labels["com.docker.compose.project"] == rmq_cluster.name


def test_an_attached_cluster_cannot_be_killed(rmq_cluster: Cluster) -> None:
    leader = agreed_leader(rmq_cluster)
    with Cluster.attach(rmq_cluster.namesrv_addr) as attached:
        assert agreed_leader(attached).address == leader.address
        with pytest.raises(ReadOnlyClusterError, match=r"cannot act on n0: .* attached by NameServer address only"):
            kill_leader(attached).__enter__()
    done = rmqkit("kill-leader", "--namesrv", rmq_cluster.namesrv_addr)
    assert done.returncode == 2
    assert "read-only" in done.stderr
    assert agreed_leader(rmq_cluster) == leader
    assert all(rmq_cluster.state(peer).running for peer in rmq_cluster.peers)


def test_an_unknown_group_or_peer_lists_the_existing_ones(rmq_cluster: Cluster) -> None:
    with pytest.raises(NotFoundError, match="there is no peer 'n9' in group RaftNode00") as caught:
        rmq_cluster.peer("n9")
    assert caught.value.hint == "peers of this group: n0, n1, n2"
    with pytest.raises(NotFoundError, match="there is no group 'RaftNode99'"):
        kill_leader(rmq_cluster, group="RaftNode99").__enter__()
    for argv in (["kill-leader", "--group", "RaftNode99"], ["logs", "n9"]):
        done = rmqkit(*argv, "--cluster", rmq_cluster.name)
        assert done.returncode == 2
        assert "there is no" in done.stderr
        assert "What to do: " in done.stderr


@pytest.mark.parametrize(
    "argv", [["status", "--cluster"], ["kill-leader", "--cluster"], ["logs", "--cluster"], ["down"]]
)
def test_an_unknown_run_lists_the_existing_ones(rmq_cluster: Cluster, argv: list[str]) -> None:
    done = rmqkit(*argv, "no-such-run")
    assert done.returncode == 2
    assert "cluster 'no-such-run'" in done.stderr
    assert rmq_cluster.name in done.stderr


# ---- a cluster that has lost its quorum


@dataclass(frozen=True)
class BrokenCluster:
    """A cluster in which only the former leader runs. One follower crashed, and the other was killed on purpose."""

    cluster: Cluster
    leader: Peer
    died: Peer


@pytest.fixture(scope="module")
def broken(pytestconfig: pytest.Config, rmq_backend: DockerBackend, rmq_settings: Settings) -> Iterator[BrokenCluster]:
    version = versions(pytestconfig)[0]
    with Cluster.start(version=version, backend=rmq_backend, timeout_s=rmq_settings.timeout_s) as cluster:
        leader = agreed_leader(cluster)
        died, killed = (peer for peer in cluster.peers if peer != leader)
        rmq_backend.kill(cluster.process_id_of(died))
        cluster.kill(killed)
        yield BrokenCluster(cluster, leader, died)


@pytest.mark.long
def test_a_crashed_broker_is_distinguished_from_a_killed_one(broken: BrokenCluster) -> None:
    with pytest.raises(BrokerExitedError) as caught:
        broken.cluster.check_alive()
    assert caught.value.what == f"{broken.died.service} exited by itself (exit code 137)"
    assert caught.value.details, "its last lines"


@pytest.mark.long
def test_without_a_quorum_there_is_no_leader_to_kill(broken: BrokenCluster) -> None:
    cluster = broken.cluster

    def leaderless() -> ClusterStatus | Pending:
        status = cluster.status()
        return status if status.groups[0].reported_leader is None else Pending(status.groups[0].summary)

    # Once the other two stop responding, one vote out of three is not a majority.
    wait_until(leaderless, label="nobody leads", timeout_s=30)
    with pytest.raises(NoLeaderError, match="group RaftNode00 has no agreed leader") as caught:
        cluster.leader()
    assert [line.partition(":")[0] for line in caught.value.details] == ["n0", "n1", "n2"]
    done = rmqkit("kill-leader", "--cluster", cluster.name)
    assert done.returncode == 5
    assert "RaftNode00 has no leader before the fault" in done.stderr
    assert cluster.state(broken.leader).running, "a refused fault touches nobody"
    assert rmqkit("status", "--cluster", cluster.name).returncode == 1


def test_a_cluster_has_its_own_compose_project(spec: ClusterSpec, monkeypatch: pytest.MonkeyPatch) -> None:
    """CI jobs often set COMPOSE_PROJECT_NAME for their own services."""
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", f"my-service-{os.getpid()}")
    with DockerBackend.connect() as backend:
        with backend.launch(spec, cluster_name=spec.name) as services:
            assert {container.id for container in backend.project_containers(spec.name)} == set(services.values())
        assert not [resource for resource in resources_of(os.getpid()) if spec.name in resource]
