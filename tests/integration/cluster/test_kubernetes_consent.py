"""rmqkit breaks only pods that it may break, never erases a store, and undoes only its own changes."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing
from pathlib import Path

import pytest
from fake_kubernetes import FakeKubernetes
from loopback_peer import LoopbackPeer, commands_from

from rmqkit import Cluster
from rmqkit.cluster.ownership import Owner
from rmqkit.deployments.kubernetes.attach import attach_namespace
from rmqkit.deployments.kubernetes.lease import Lease
from rmqkit.errors import (
    ConnectFailedError,
    EngineError,
    FaultError,
    NotSupportedError,
    ReadOnlyClusterError,
    UsageError,
)
from rmqkit.faults import (
    DeletePod,
    Drain,
    Fault,
    Kill,
    NameServerKill,
    Pause,
    Restart,
    Stop,
    TransferLeadership,
    inject,
)

LEASE = "leases/rmqkit"
DEAD_RUN = f"1@never {Owner.current().host}"
OUR_TAINT = {"key": "drain.rmqkit/shop", "effect": "NoSchedule"}
OTHER_TAINT = {"key": "maintenance", "effect": "NoSchedule"}


@pytest.fixture
def kube(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeKubernetes]:
    with closing(FakeKubernetes()) as server:
        (tmp_path / "config").write_text(json.dumps(server.kubeconfig()))
        monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
        monkeypatch.setenv("RMQKIT_TIMEOUT", "10")
        yield server


def with_faults() -> AbstractContextManager[Cluster]:
    return attach_namespace("shop", allow_faults=True)


def injected(cluster: Cluster, fault: Fault) -> AbstractContextManager[object]:
    return inject(cluster, fault, allow_quorum_loss=True)


def assert_refused(cluster: Cluster, reason: str, *faults: Fault) -> None:
    for fault in faults:
        with pytest.raises(NotSupportedError, match=f"cannot {fault} here: .*{reason}"), injected(cluster, fault):
            pass


def harm(kube: FakeKubernetes) -> list[str]:
    return [change for change in kube.changes if "leases" not in change]


def label(kube: FakeKubernetes, environments: tuple[str | None, ...]) -> None:
    for key, environment in zip(("namespaces/shop", "pods/namesrv", "pods/broker"), environments, strict=True):
        kube.patch(key, {"metadata": {"labels": {"rmqkit.environment": environment}}})


def give_lease(kube: FakeKubernetes, holder: str, undo: str = "") -> None:
    kube.patch(LEASE, {"metadata": {"annotations": {"rmqkit.undo": undo}}, "spec": {"holderIdentity": holder}})


# ---- consent


@pytest.mark.parametrize("environments", [("staging", None, None), (None, "staging", "staging")])
def test_a_fault_on_staging_is_recorded_and_undone(kube: FakeKubernetes, environments: tuple[str | None, ...]) -> None:
    label(kube, environments)
    with with_faults() as cluster:
        cluster.pause(cluster.leader())
        assert kube.frozen == {"broker"}
        assert kube.objects[LEASE]["metadata"]["annotations"]["rmqkit.undo"] == "frozen/broker/main"
    assert not kube.frozen
    assert LEASE not in kube.objects


@pytest.mark.parametrize(
    ("environments", "reason"),
    [
        ((None, None, None), "not labelled as staging"),
        (("production", "staging", "staging"), "labelled as production"),
        (("staging", "production", None), "pod namesrv .* labelled as production"),
    ],
)
def test_nothing_is_written_outside_staging(
    kube: FakeKubernetes, environments: tuple[str | None, ...], reason: str
) -> None:
    label(kube, environments)
    with pytest.raises(ReadOnlyClusterError, match=reason), with_faults():
        pass
    assert kube.changes == []


@pytest.mark.parametrize("environments", [(None, "staging", None), ("staging", "staging", "production")])
def test_a_nameserver_does_not_consent_for_its_brokers(
    kube: FakeKubernetes, environments: tuple[str | None, ...]
) -> None:
    label(kube, environments)
    with pytest.raises(ReadOnlyClusterError, match="labelled as"), with_faults():
        pass
    assert LEASE not in kube.objects


def test_a_broker_outside_the_namespace_forbids_faults(kube: FakeKubernetes) -> None:
    def serve(stream: socket.socket) -> None:
        for command in commands_from(stream):
            stream.sendall(kube.answer(command))

    with closing(LoopbackPeer(serve)) as foreign:
        kube.config["brokerIP1"], kube.config["listenPort"] = foreign.address.split(":")
        with pytest.raises(ReadOnlyClusterError, match=f"{foreign.address} is not one of the pods"), with_faults():
            pass


def test_staging_is_read_only_without_allow_faults(kube: FakeKubernetes) -> None:
    with attach_namespace("shop") as cluster, pytest.raises(ReadOnlyClusterError, match="--allow-faults"):
        cluster.kill(cluster.leader())
    assert kube.changes == []


def test_a_test_suite_needs_rmq_allow_faults(kube: FakeKubernetes, pytester: pytest.Pytester) -> None:
    pytester.makepyfile("def test_pause(rmq_cluster): rmq_cluster.pause(rmq_cluster.leader())")
    result = pytester.runpytest_subprocess("--rmq-namespace", "shop", timeout=60)
    result.stdout.fnmatch_lines(["*ReadOnlyClusterError*--rmq-allow-faults*"])
    assert "Kubernetes: namespace shop of context fake" in f"{result.stdout}{result.stderr}"
    assert kube.changes == []


def test_access_to_logs_allows_no_fault(kube: FakeKubernetes) -> None:
    with attach_namespace("shop", for_logs=True) as cluster:
        assert_refused(cluster, "--allow-faults", Kill(), Pause(), DeletePod(), Drain(), TransferLeadership())
        for act in (cluster.kill, cluster.terminate, cluster.pause, cluster.unpause):
            with pytest.raises(UsageError, match="--allow-faults"):
                act(cluster.leader())
    assert kube.changes == []


def test_an_address_that_is_no_pods_is_not_dialled(kube: FakeKubernetes) -> None:
    with attach_namespace("shop") as cluster, pytest.raises(ConnectFailedError, match=r"no pod in .* has this address"):
        cluster.security.tunnel("127.9.0.4:10911", timeout_s=10)


# ---- the lease


@pytest.mark.parametrize("machine", ["this", "another"])
def test_the_faults_of_a_live_run_are_left_alone(
    kube: FakeKubernetes, machine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Lease, "RENEW_S", 0.1)
    with with_faults() as first:
        first.pause(first.leader())
        if machine == "another":
            monkeypatch.setattr("rmqkit.cluster.ownership.machine_id", lambda: "another")
        with pytest.raises(FaultError, match="another run is injecting"), with_faults():
            pass
        assert kube.frozen == {"broker"}


def test_only_one_of_two_runs_gets_an_abandoned_lease(kube: FakeKubernetes) -> None:
    give_lease(kube, DEAD_RUN)
    kube.before[f"PATCH {LEASE}"] = lambda: give_lease(kube, Owner.current().creator)
    with pytest.raises(FaultError, match="another run is injecting"), with_faults():
        pass


def test_a_run_that_lost_its_lease_changes_nothing(kube: FakeKubernetes) -> None:
    with with_faults() as cluster:
        give_lease(kube, "1@1 another")
        for act in (
            lambda: cluster.kill(cluster.leader()),
            lambda: cluster.pause(cluster.leader()),
            lambda: cluster.backend.delete_pod("broker/main"),
            lambda: cluster.backend.evict_pod("broker/main", timeout_s=1),
            lambda: cluster.backend.taint("node"),
        ):
            with pytest.raises(FaultError, match="another command has undone"):
                act()
        cluster.unpause(cluster.leader())
        cluster.backend.untaint("node")
    assert harm(kube) == []
    assert kube.objects[LEASE]["spec"]["holderIdentity"] == "1@1 another"


@pytest.mark.parametrize("holder", [DEAD_RUN, "1@1 another"], ids=["this machine", "another machine"])
def test_the_next_command_undoes_a_killed_run_but_not_an_operators_drain(
    kube: FakeKubernetes, holder: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Lease, "DURATION_S", 0.1)
    give_lease(kube, holder, "frozen/broker/main tainted/node")
    kube.frozen.add("broker")
    kube.patch("nodes/node", {"spec": {"unschedulable": True, "taints": [OUR_TAINT, OTHER_TAINT]}})
    with attach_namespace("shop"):
        assert not kube.frozen
        assert kube.objects["nodes/node"]["spec"] == {"unschedulable": True, "taints": [OTHER_TAINT]}
        assert LEASE not in kube.objects


@pytest.mark.parametrize("permission", ["patch leases", "delete leases", "get pods"])
def test_faults_need_the_permissions_to_undo_them(kube: FakeKubernetes, permission: str) -> None:
    kube.forbidden.add(permission)
    with pytest.raises(EngineError, match=f"you lack permission to {permission}"), with_faults():
        pass
    assert kube.changes == []


# ---- pods, nodes and stores


def test_a_drain_leaves_other_pods_and_the_changes_of_others_alone(kube: FakeKubernetes) -> None:
    node = kube.objects["nodes/node"]["spec"]
    kube.before["PATCH nodes/node"] = lambda: kube.patch("nodes/node", {"spec": {"taints": [OTHER_TAINT]}})
    with with_faults() as cluster, injected(cluster, Drain()):
        assert node == {"taints": [OTHER_TAINT, OUR_TAINT]}
        kube.patch("nodes/node", {"spec": {"unschedulable": True}})
    assert node == {"taints": [OTHER_TAINT], "unschedulable": True}
    # The NameServer stays, because it would come back at another address.
    assert [change for change in kube.changes if "pods/" in change] == ["POST pods/broker/eviction"]


@pytest.mark.parametrize("key", ["storePathRootDir", "storePathCommitLog"])
def test_a_container_that_holds_its_store_is_never_ended(kube: FakeKubernetes, key: str) -> None:
    kube.config[key] = "/home/store"
    with with_faults() as cluster:
        assert_refused(cluster, "/home/store is not on a volume", Stop(), Kill(), Restart(), DeletePod(), Drain())
        with pytest.raises(NotSupportedError, match="would lose its data"):
            cluster.terminate(cluster.leader())
        assert Pause().unsupported_reason(cluster) == ""
    assert harm(kube) == []


def test_the_store_of_a_controller_counts_too(kube: FakeKubernetes) -> None:
    kube.config |= {"enableControllerInNamesrv": "true", "kvConfigPath": "/home/namesrv/kvConfig.json"}
    with with_faults() as cluster:
        assert_refused(cluster, "/home/DLedgerController is not on a volume", NameServerKill())


def test_a_pod_that_holds_its_store_is_never_removed(kube: FakeKubernetes, monkeypatch: pytest.MonkeyPatch) -> None:
    kube.patch("pods/broker", {"spec": {"volumes": [{"name": "data", "emptyDir": {}}]}})
    with with_faults() as cluster:
        assert_refused(cluster, "not on a persistent volume", DeletePod(), Drain())
        with pytest.raises(NotSupportedError, match="would lose its data"):
            cluster.backend.delete_pod("broker/main")
        with pytest.raises(NotSupportedError, match="would lose its data"):
            cluster.backend.evict_pod("broker/main", timeout_s=1)
        restart_with_back_off(kube, cluster, monkeypatch)
    assert not [change for change in kube.changes if "pods/" in change]


def test_a_pod_with_a_persistent_store_is_replaced_to_end_a_back_off(
    kube: FakeKubernetes, monkeypatch: pytest.MonkeyPatch
) -> None:
    with with_faults() as cluster:
        restart_with_back_off(kube, cluster, monkeypatch)
    assert "DELETE pods/broker" in kube.changes


def restart_with_back_off(kube: FakeKubernetes, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.deployments.kubernetes.backend._RESTART_S", 0.01)
    broker = cluster.leader()
    cluster.terminate(broker)
    waiting = {"name": "main", "restartCount": 3, "state": {"waiting": {}}}
    kube.patch("pods/broker", {"status": {"containerStatuses": [waiting]}})
    cluster.start_process(broker)


def test_faults_that_would_fail_halfway_are_refused(kube: FakeKubernetes) -> None:
    kube.jvm = "1@100"
    kube.forbidden.add("create pods/eviction")
    kube.patch("pods/broker", {"metadata": {"ownerReferences": None}})
    kube.patch("pods/namesrv", {"spec": {"restartPolicy": "Never"}})
    with with_faults() as cluster:
        assert_refused(cluster, "is PID 1", Kill(), Pause())
        assert_refused(cluster, "you lack permission to create pods/eviction", Drain())
        assert_refused(cluster, "does not belong to a StatefulSet", DeletePod())
        assert_refused(cluster, "restartPolicy is Never", NameServerKill())
    assert harm(kube) == []
