"""Two ways for a service in a container to reach the test cluster.

The brokers of a test cluster advertise 127.0.0.1, which in another container means that container. So either

1. the container joins the cluster's network: ``network_mode=cluster.network_mode``. Nothing about the cluster changes;
   or
2. the cluster advertises an address that both sides can reach (``advertise``), such as the gateway of the
   containers' Docker network, which is an address of the host.
"""

from __future__ import annotations

import secrets
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from docker.models.networks import Network

from rmqkit import Cluster, ClusterSpec, DockerBackend, RmqAdmin, RmqConsumer, RmqProducer, start_cluster

WORKER = Path(__file__).resolve().parent / "fulfilment"
ORDERS = "orders"
SHIPMENTS = "shipments"


@pytest.fixture(scope="module")
def worker_image(rmq_spec: ClusterSpec, rmq_backend: DockerBackend) -> Iterator[str]:
    """The worker's image, built for this run."""
    name = f"order-service/fulfilment:{secrets.token_hex(4)}"
    subprocess.run(
        ["docker", "build", "--quiet", "--tag", name, "--build-arg", f"BASE={rmq_spec.image_ref}", str(WORKER)],
        check=True,
    )
    yield name
    rmq_backend.client.images.remove(name, force=True)


@pytest.fixture(scope="module")
def service_network(rmq_backend: DockerBackend) -> Iterator[Network]:
    """A Docker network like the one that the service's Compose project creates."""
    network = rmq_backend.client.networks.create(f"order-service-{secrets.token_hex(4)}", driver="bridge")
    network.reload()
    yield network
    network.remove()


@pytest.fixture(scope="module")
def reachable_cluster(rmq_spec: ClusterSpec, rmq_backend: DockerBackend, service_network: Network) -> Iterator[Cluster]:
    """A second cluster, at an address that both the host and the service's network can reach."""
    gateway = service_network.attrs["IPAM"]["Config"][0]["Gateway"]
    with start_cluster(
        version=rmq_spec.version, backend=rmq_backend, advertise=gateway, config=rmq_spec.config, image=rmq_spec.image
    ) as cluster:
        yield cluster


@contextmanager
def worker_of(cluster: Cluster, backend: DockerBackend, image: str, *, network_mode: str) -> Iterator[None]:
    """Run the worker's container during the block. pytest shows its output if the test fails."""
    container = backend.client.containers.run(
        image,
        detach=True,
        network_mode=network_mode,
        environment={"NAMESRV_ADDR": cluster.namesrv_addr, "ORDERS_TOPIC": ORDERS, "SHIPMENTS_TOPIC": SHIPMENTS},
    )
    try:
        yield
    finally:
        print(container.logs(tail=40).decode())
        container.remove(force=True, v=True)


def ship_orders(cluster: Cluster, backend: DockerBackend, image: str, *, network_mode: str) -> None:
    """Place orders, and check that the worker in its container ships them."""
    admin = RmqAdmin(cluster)
    for topic in (ORDERS, SHIPMENTS):
        admin.create_topic(topic)
    with (
        RmqProducer(cluster.nameservers) as producer,
        RmqConsumer(cluster.nameservers, topic=SHIPMENTS) as shipments,
        worker_of(cluster, backend, image, network_mode=network_mode),
    ):
        for order in (b"tea", b"coffee"):
            producer.send_acked(ORDERS, order)
        assert {shipment.body for shipment in shipments.expect(2, timeout_s=60)} == {b"tea", b"coffee"}


def test_a_worker_that_joins_the_clusters_network_ships_orders(
    rmq_cluster: Cluster, rmq_backend: DockerBackend, worker_image: str
) -> None:
    ship_orders(rmq_cluster, rmq_backend, worker_image, network_mode=rmq_cluster.network_mode)


def test_a_worker_on_a_network_of_its_own_ships_orders(
    reachable_cluster: Cluster, rmq_backend: DockerBackend, worker_image: str, service_network: Network
) -> None:
    assert "127.0.0.1" not in reachable_cluster.namesrv_addr
    ship_orders(reachable_cluster, rmq_backend, worker_image, network_mode=str(service_network.name))
