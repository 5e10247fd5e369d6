"""Runs the pods of the rendered manifests as containers, to test their configuration through a failover.

A Docker network stands in for Kubernetes: each service name has a fixed address, which its pod answers on. Kubernetes
itself (scheduling and service routing) is not tested.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import yaml

from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import Producer
from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic, wait_topic_everywhere
from rmqkit.errors import RmqkitError
from rmqkit.ops.deployment import load_deployment
from rmqkit.ops.kubernetes import kubernetes_files, namesrv_addr
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.one_version, pytest.mark.long, pytest.mark.scenario]

NAMESPACE = "rmq-test"
PLAN = load_deployment(
    f"""\
name: {NAMESPACE}
version: store_with_dledger  # its DLedger cuts names at a dash
environment: staging
hosts:
  - {{name: a, address: 10.0.0.1, cores: 2, memory: 2g}}
  - {{name: b, address: 10.0.0.2, cores: 2, memory: 2g}}
  - {{name: c, address: 10.0.0.3, cores: 2, memory: 2g}}
groups: [{{name: Raft-Node}}]
nameservers: {{on: [a], heap: 128m}}
brokers: {{heap: 256m, direct: 256m, config: {{registerNameServerPeriod: "10000"}}}}
""",
    source="cluster.yaml",
)


def stateful_sets() -> dict[str, Any]:
    """Return the rendered StatefulSets by name."""
    texts = kubernetes_files(PLAN).values()
    found = [document for text in texts for document in yaml.safe_load_all(text)]
    return {
        document["metadata"]["name"]: document["spec"]["template"]["spec"]
        for document in found
        if document["kind"] == "StatefulSet"
    }


def as_service(name: str, pod: Mapping[str, Any], address: str) -> dict[str, Any]:
    """Convert a pod to a Compose service. Compose treats `$$` in values as Kubernetes does."""
    (container,) = pod["containers"]
    user = pod["securityContext"]
    return {
        "image": container["image"],
        "command": container["args"],
        "user": f"{user['runAsUser']}:{user['runAsGroup']}",
        "environment": {variable["name"]: variable["value"] for variable in container["env"]},
        "cap_drop": container["securityContext"]["capabilities"]["drop"],
        "networks": {"default": {"ipv4_address": address, "aliases": [name, f"{name}.{NAMESPACE}.svc"]}},
    }


class Pods:
    """The containers and their addresses, by StatefulSet name."""

    def __init__(self, file: Path) -> None:
        self.project = f"rmqkit-pods-{uuid.uuid4().hex[:8]}"
        self.file = file
        network = f"10.214.{os.getpid() % 254 + 1}"
        self.sets = stateful_sets()
        self.addresses = {name: f"{network}.{number}" for number, name in enumerate(self.sets, 10)}
        services = {name: as_service(name, pod, self.addresses[name]) for name, pod in self.sets.items()}
        networks = {"default": {"ipam": {"config": [{"subnet": f"{network}.0/24"}]}}}
        file.write_text(json.dumps({"services": services, "networks": networks}), encoding="utf-8")

    def compose(self, *arguments: str) -> str:
        command = ["docker", "compose", "-f", str(self.file), "-p", self.project, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=150)
        assert done.returncode == 0, f"{' '.join(command)}: {done.stdout[-3000:]}{done.stderr[-3000:]}"
        return done.stdout

    def resolved(self, host: str) -> str:
        """Resolve a name as the Kubernetes DNS would."""
        return self.addresses.get(host.removesuffix(f".{NAMESPACE}.svc"), host)


@contextmanager
def running(file: Path) -> Iterator[Pods]:
    pods = Pods(file)
    try:
        pods.compose("up", "--detach", "--wait", "--wait-timeout", "120")
        yield pods
    finally:
        pods.compose("down", "--volumes", "--timeout", "1")


@pytest.fixture(scope="module")
def pods(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pods]:
    with running(tmp_path_factory.mktemp("pods") / "compose.json") as made:
        yield made


@pytest.fixture
def cluster(pods: Pods, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """The cluster as seen by a client that can resolve the service names."""
    ask = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda host, *rest, **more: ask(pods.resolved(host), *rest, **more))
    namesrv = namesrv_addr(PLAN)

    def attached() -> bool | Pending:
        with Cluster.attach(namesrv) as found:
            known = [peer.address for peer in found.peers]
            return (len(known) == 3 and None not in known) or Pending(f"{known}")

    wait_until(attached, label="the brokers are registered", timeout_s=60, interval_s=0.5, tolerate=(RmqkitError,))
    with Cluster.attach(namesrv) as found:
        found.wait_ready()
        yield found


def acknowledged(cluster: Cluster, topic: str) -> Acknowledged:
    producer = Producer(cluster.pool, cluster.nameservers)

    def probe() -> Acknowledged | Pending:
        outcome = producer.send(topic, b"order")
        return outcome if isinstance(outcome, Acknowledged) else Pending(repr(outcome))

    return wait_until(probe, label="an acknowledged send", timeout_s=60, interval_s=0.2, tolerate=(RmqkitError,))


def test_a_broker_resolves_its_own_name_before_it_starts(pods: Pods) -> None:
    waits = {name: pod["initContainers"][0]["command"] for name, pod in pods.sets.items() if "initContainers" in pod}
    assert len(waits) == 3
    for name, command in waits.items():
        output = pods.compose("exec", "--no-TTY", name, *command)
        assert output.split()[0] == pods.addresses[name]


def test_topics_and_service_survive_a_failover_with_service_names(pods: Pods, cluster: Cluster) -> None:
    leader = cluster.leader()
    name = f"raftnode{leader.id}"
    assert leader.address is not None
    assert leader.address.startswith(f"{name}.{NAMESPACE}.svc:")
    create_topic(cluster, "orders", queues=4)
    wait_topic_everywhere(cluster, "orders")  # followers contact the leader by its advertised name
    acknowledged(cluster, "orders")
    pods.compose("kill", name)

    def succeeded() -> bool | Pending:
        now = cluster.leader()
        return now != leader or Pending(f"{now}")

    wait_until(succeeded, label="a successor leads", timeout_s=60, interval_s=0.2, tolerate=(RmqkitError,))
    acknowledged(cluster, "orders")
    pods.compose("start", name)
    cluster.wait_ready()
