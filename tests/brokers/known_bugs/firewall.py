"""Sets iptables rules in a local cluster's network, from a helper container because brokers lack the capability."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.docker import engine_errors
from rmqkit.cluster.ownership import Owner
from rmqkit.cluster.spec.broker_conf import DATA_DIR
from rmqkit.cluster.spec.spec import NET_SERVICE


def in_network(cluster: Cluster, script: str) -> str:
    """Run a shell script as root with NET_ADMIN in the cluster's network, and return its output."""
    assert cluster.backend is not None
    assert cluster.spec is not None
    with engine_errors("run a helper in the cluster's network"):
        output: bytes = cluster.backend.client.containers.run(
            cluster.spec.image_ref,
            entrypoint=["sh", "-euc"],
            command=[script],
            user="0:0",
            cap_drop=["ALL"],
            cap_add=["NET_ADMIN"],
            network_mode=f"container:{cluster.process_id_of(NET_SERVICE)}",
            labels=Owner.current().labels(cluster.name, kept=False),
            healthcheck={"test": ["NONE"]},
            tmpfs={DATA_DIR: ""},  # instead of the image's volume, which docker-py would leave behind
            remove=True,
        )
    return output.decode()


@contextmanager
def dropped(cluster: Cluster, rules: Sequence[str]) -> Iterator[None]:
    """Drop packets that match any of ``rules`` (iptables match arguments) during the block."""
    in_network(cluster, "\n".join(f"iptables -w -A OUTPUT {rule} -j DROP" for rule in rules))
    try:
        yield
    finally:
        in_network(cluster, "\n".join(f"iptables -w -D OUTPUT {rule} -j DROP" for rule in rules))


def ports_towards(cluster: Cluster, *, uid: int, port: int) -> tuple[int, ...]:
    """Return the local ports of the connections from user ``uid`` to ``port``."""
    established = "01"
    return tuple(
        _port(row[1])
        for row in _connections(cluster)
        if row[3] == established and _port(row[2]) == port and int(row[7]) == uid
    )


def accepted_from(cluster: Cluster, ports: Sequence[int], *, port: int) -> int:
    """Count the connections from these ports that the process at ``port`` still has open."""
    established = "01"
    return sum(
        row[3] == established and _port(row[1]) == port and _port(row[2]) in ports for row in _connections(cluster)
    )


def unsent_from(cluster: Cluster, ports: Sequence[int]) -> int:
    """Count the unsent or unacknowledged bytes on these local ports, including closed connections."""
    return sum(int(row[4].partition(":")[0], 16) for row in _connections(cluster) if _port(row[1]) in ports)


def _connections(cluster: Cluster) -> list[list[str]]:
    """Return the kernel's connection table. Columns: 1 local, 2 remote address, 3 state, 4 queues, 7 user (proc(5))."""
    lines = in_network(cluster, "cat /proc/net/tcp /proc/net/tcp6").splitlines()
    return [line.split() for line in lines if not line.split()[0].startswith("sl")]


def _port(address: str) -> int:
    return int(address.rpartition(":")[2], 16)
