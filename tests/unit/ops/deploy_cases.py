"""Desired and running processes for the tests of a deploy."""

from __future__ import annotations

from rmqkit.ops.changes import DesiredProcess
from rmqkit.ops.engine import Container

PEERS = "n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913"
IMAGE = "rmqkit/rocketmq:4.9.8"
HOSTS = ("a", "b", "c")


def desired(host: str, service: str, environment: dict[str, str], labels: dict[str, str]) -> DesiredProcess:
    hashed = f"hash of {environment}"
    return DesiredProcess(host=host, service=service, hash=hashed, image=IMAGE, environment=environment, labels=labels)


def broker(host: str, peer: str, *, group: str = "RaftNode00", peers: str = PEERS, **settings: str) -> DesiredProcess:
    raft = {"enableDLegerCommitLog": "true", "dLegerGroup": group, "dLegerPeers": peers, "dLegerSelfId": peer}
    environment = {f"RMQ_CONF_{key}": value for key, value in raft.items()} | settings
    labels = {"rmqkit.role": "broker", "rmqkit.group": group, "rmqkit.peer": peer}
    return desired(host, f"{group}-{peer}".lower(), environment, labels)


def nameserver(host: str, name: str, **settings: str) -> DesiredProcess:
    labels = {"rmqkit.role": "nameserver", "rmqkit.peer": name}
    return desired(host, name, settings, labels)


def running(
    desired: DesiredProcess, *, image_id: str = "sha256:1", status: str = "running", health: str = "healthy"
) -> Container:
    return Container(
        host=desired.host,
        id=f"container of {desired.service}",
        service=desired.service,
        hash=desired.hash,
        image_id=image_id,
        status=status,
        health=health,
        started_at="2026-01-01T00:00:00Z",
        exit_code=0 if status == "running" else 137,
        environment=desired.environment,
        labels=desired.labels,
        user=desired.user,
        store=desired.store,
    )


def three_hosts(environment: str = "staging") -> str:
    """A cluster.yaml of one group over the hosts a, b and c."""
    hosts = "".join(
        f"  - {{name: {name}, address: 10.0.0.{n}, cores: 4, memory: 8g}}\n" for n, name in enumerate("abc", 1)
    )
    return f"name: orders\nversion: 4.9.8\nenvironment: {environment}\nhosts:\n{hosts}groups: 1\n"
