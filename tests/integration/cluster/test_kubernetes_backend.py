"""The logic of the Kubernetes backend. tests/kubernetes tests it on a real cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from rmqkit.cluster.peers import from_configs
from rmqkit.deployments.kubernetes.attach import attach_namespace
from rmqkit.deployments.kubernetes.inventory import Inventory
from rmqkit.deployments.kubernetes.safety import find_obstacles
from rmqkit.errors import MachineError


def pod(name: str, ip: str, port: int, **spec: Any) -> Any:
    return {
        "metadata": {"name": name, "labels": {"app": name[:-2]}, "ownerReferences": [{"kind": "StatefulSet"}]},
        "spec": {
            "restartPolicy": "Always",
            "containers": [{"name": "main", "ports": [{"name": "main", "containerPort": port}]}],
            **spec,
        },
        "status": {"podIP": ip, "hostIP": "10.0.0.1"},
    }


def service(name: str, app: str, ip: str, **port: Any) -> Any:
    spec = {"selector": {"app": app}, "clusterIP": ip, "ports": [{"targetPort": "main", **port}]}
    return {"metadata": {"name": name}, "spec": spec, "status": {}}


INVENTORY = Inventory(
    "shop",
    [
        pod("broker-0", "10.1.0.1", 10911, hostname="broker-0", subdomain="peers"),
        pod("ns-0", "10.1.0.2", 9876, hostname="ns-0", subdomain="ns"),
        pod("ns-1", "10.1.0.3", 9876),
        pod("near-0", "10.0.0.1", 30911, hostNetwork=True),
        pod("near-1", "10.0.0.1", 9876, hostNetwork=True),
    ],
    [
        service("front", "broker", "10.96.0.5", port=80, nodePort=31000),
        service("peers", "broker", "None", port=10911),
        service("ns", "ns", "None", port=9876),
    ],
)


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("10.1.0.1:40911", "broker-0:40911"),
        ("broker-0.peers:40911", "broker-0:40911"),
        ("broker-0.peers.shop.svc.cluster.local:10911", "broker-0:10911"),
        ("peers.shop:40911", "broker-0:40911"),
        ("front.shop.svc:80", "broker-0:10911"),
        ("10.96.0.5:80", "broker-0:10911"),
        ("10.0.0.1:31000", "broker-0:10911"),
        ("10.0.0.1:30911", "near-0:30911"),
        ("ns:9876", "ns-0:9876 ns-1:9876"),
        ("front:81", ""),
        ("front.other.svc:80", ""),
        ("broker-0.peers.shopping.svc:10911", ""),
    ],
)
def test_an_address_leads_to_its_pods_in_this_namespace_only(address: str, expected: str) -> None:
    assert [f"{item['metadata']['name']}:{port}" for item, port in INVENTORY.resolve(address)] == expected.split()


def test_each_nameserver_gets_an_address_of_its_own() -> None:
    assert INVENTORY.nameservers() == ["ns-0.ns.shop.svc:9876", "10.1.0.3:9876", "10.0.0.1:9876"]


@pytest.mark.parametrize(
    ("mounts", "host", "may_restart", "reason"),
    [
        ({"/data": "persistentVolumeClaim"}, "broker-0.peers", True, ""),
        ({"/data": "persistentVolumeClaim"}, "10.1.0.1", True, "different address"),
        ({"/data": "persistentVolumeClaim", "/data/store": "emptyDir"}, "broker-0.peers", True, "persistent volume"),
        ({"/data": "hostPath"}, "broker-0.peers", True, "persistent volume"),
        ({"/data/sto": "persistentVolumeClaim"}, "broker-0.peers", False, "not on a volume"),
    ],
)
def test_no_fault_may_delete_a_store(mounts: dict[str, str], host: str, may_restart: bool, reason: str) -> None:
    broker = pod("broker-0", "10.1.0.1", 10911, volumes=[{"name": path, kind: {}} for path, kind in mounts.items()])
    broker["spec"]["nodeSelector"] = {"kubernetes.io/os": "linux"}  # this does not keep it on its node
    container = {"volumeMounts": [{"name": path, "mountPath": path} for path in mounts]}
    restart, replacement = find_obstacles(broker, container, address=f"{host}:10911", stores=["/data/store"])
    assert (not restart) == may_restart
    assert reason in replacement if reason else not replacement


@pytest.mark.parametrize(
    ("own", "peer", "expected"),
    [
        ("a.shop.svc", "a", "a.shop.svc"),
        ("a-0.peers.shop.svc.cluster.local", "a-0.peers", "a-0.peers.shop.svc.cluster.local"),
        ("a.shop.svc", "a.shop", "a.shop"),
        ("a.shop.svc", "a.other", "a.other"),
        ("a.shop.svc", "10.0.0.1", "10.0.0.1"),
        ("a.example", "a", "a"),
    ],
)
def test_a_short_raft_address_is_in_the_namespace_of_its_broker(own: str, peer: str, expected: str) -> None:
    config = {"enableDLegerCommitLog": "true", "dLegerSelfId": "n0", "dLegerPeers": f"n0-{peer}:1", "brokerIP1": own}
    assert from_configs([(config, "")]).peers[0].leadership_address == f"{expected}:1"


KUBECONFIG = """
current-context: c
contexts: [{name: c, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://127.0.0.1:1"}}]
users: [{name: u, user: {token: SECRET}}]
"""


@pytest.mark.parametrize(
    ("text", "context", "expected"),
    [
        (KUBECONFIG.replace("SECRET", r'"SECRET\n"'), None, "the API server https://127.0.0.1:1 does not answer"),
        (KUBECONFIG, "other", "cannot be used: .*other"),
        (KUBECONFIG.replace("SECRET}", "SECRET"), None, "cannot be used"),
    ],
    ids=["no server", "no such context", "damaged"],
)
def test_an_unusable_kubeconfig_is_explained(
    text: str, context: str | None, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "config").write_text(text)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    monkeypatch.setenv("HTTPS_PROXY", "socks5://127.0.0.1:1")  # as with kubectl, not for 127.0.0.1
    with pytest.raises(MachineError, match=expected) as caught, attach_namespace("shop", context=context):
        pass
    assert "SECRET" not in str(caught.value)
