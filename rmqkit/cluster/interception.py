"""Put an interceptor in front of a cluster."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import IPv4Address
from typing import Final

from rmqkit.client.nameserver import NameServerClient
from rmqkit.cluster.backends import features
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ports import exposure_warning, reserve_block
from rmqkit.cluster.readiness import proxy_error
from rmqkit.errors import BrokerExitedError, NotSupportedError, RmqkitError, UsageError
from rmqkit.history import History
from rmqkit.interceptor.connection import Endpoint
from rmqkit.interceptor.server import Interceptor
from rmqkit.signals import signals_deferred
from rmqkit.spec.broker_conf import proxy_config
from rmqkit.spec.layout import LOOPBACK, VIP_OFFSET
from rmqkit.transport.pool import ChannelPool
from rmqkit.waiting import Pending, wait_until

logger = logging.getLogger(__name__)


_PORTS_PER_SERVER: Final = VIP_OFFSET + 1
_POLL_INTERVAL_S: Final = 0.1


@contextmanager
def intercept(
    cluster: Cluster,
    *,
    history: History | None = None,
    stable_address: bool = False,
    advertise: str = LOOPBACK,
    grpc: bool = False,
) -> Iterator[Interceptor]:
    """Run an interceptor in front of a cluster during the block. Tests of a service use ``open_sandbox``.

    The traffic of clients that use its ``namesrv_addr`` is recorded in ``history``, and message faults can hit it.
    With ``stable_address``, each group has one address that always leads to its master.
    ``advertise`` is the IPv4 address to listen on. ``grpc`` starts a proxy for gRPC clients in front of it.

    Raises UsageError for an invalid address, and NotSupportedError for a cluster with TLS.
    """
    if cluster.security.tls is not None:
        hint = "use a cluster without TLS for message faults"
        if cluster.security.tunnel is not None:
            hint += "; without them, your client can use TLS from a Job inside the cluster"
        raise NotSupportedError("the interceptor cannot read TLS", hint=hint)
    if not check_advertise(advertise).is_loopback:
        info = cluster.build_info()
        logger.warning(exposure_warning({advertise}, info.rocketmq_version if info else "unknown"))
    servers: list[tuple[tuple[str, ...], str]] = [((address,), "") for address in cluster.nameservers]
    for group in cluster.peer_set.groups:
        addresses = tuple(peer.address for peer in cluster.peer_set.of(group) if peer.address)
        servers += [(addresses, group)] if stable_address else [((address,), group) for address in addresses]
    with ExitStack() as stack:
        first_port = stack.enter_context(reserve_block(_PORTS_PER_SERVER * len(servers))).base + VIP_OFFSET
        endpoints = [
            Endpoint(
                advertise, first_port + _PORTS_PER_SERVER * number, addresses, group, stable_address and bool(group)
            )
            for number, (addresses, group) in enumerate(servers)
        ]
        has_acl = cluster.security.credentials is not None
        interceptor = stack.enter_context(
            Interceptor(endpoints, history=history or History(), access_control=has_acl, tunnel=cluster.security.tunnel)
        )
        if any(len(endpoint.servers) > 1 for endpoint in endpoints):
            stack.enter_context(_following_masters(cluster, interceptor))
        if grpc:
            interceptor.grpc_endpoint = stack.enter_context(_proxy(cluster, interceptor.namesrv_addr, advertise))
        yield interceptor


def check_advertise(text: str) -> IPv4Address:
    """Parse the address of an interceptor. Raises UsageError. Message ids and the Go client need an IP address."""
    with suppress(ValueError):
        if not (address := IPv4Address(text)).is_unspecified:
            return address
    hint = "use an IPv4 address of this machine that the clients can reach, such as that of Docker's bridge"
    raise UsageError(f"the interceptor cannot advertise {text!r}", hint=hint)


@contextmanager
def _proxy(cluster: Cluster, namesrv_addr: str, host: str) -> Iterator[str]:
    """Run RocketMQ's proxy, and yield its address. One in the cluster's own network could not reach the interceptor."""
    backend = cluster.require(features.PROXY, to="start a proxy for gRPC clients")
    spec = cluster.spec
    assert spec is not None

    def probe() -> bool | Pending:
        if not (state := backend.state(proxy)).running:
            raise BrokerExitedError(
                f"the proxy for gRPC clients exited at its start (exit code {state.exit_code})",
                details=[line for line in backend.logs(proxy, tail=100) if not line.startswith("\tat ")][-10:],
                hint="see the log lines above; with Docker Desktop or rootless Docker, use --backend process",
            )
        return Pending(error) if (error := proxy_error(endpoint)) else True

    with reserve_block(2, taken=set(spec.ports())) as ports, ExitStack() as stack:
        endpoint = f"{host}:{ports.base}"
        config = proxy_config(spec.replace(proxy_port=ports.base)) | {"namesrvAddr": namesrv_addr}
        config["transactionHeartbeatPeriodSecond"] = "1"  # a producer gets no check-back before its first heartbeat
        with signals_deferred():
            proxy = backend.start_proxy(cluster.name, config, address=host)
            stack.callback(backend.remove_sidecar, proxy)
        label = f"the proxy at {endpoint} answers gRPC clients"
        wait_until(probe, label=label, timeout_s=cluster.timeout_s, details=lambda: backend.logs(proxy, tail=5))
        yield endpoint


@contextmanager
def _following_masters(cluster: Cluster, interceptor: Interceptor) -> Iterator[None]:
    """During the block, point each stable address at the master that the first NameServer to answer lists."""
    stopping = threading.Event()

    def update() -> None:
        for address in cluster.nameservers:
            with suppress(RmqkitError):
                brokers = NameServerClient(pool, address, timeout_s=1.0).cluster_info().brokers
                for broker in brokers.values():
                    if broker.master:
                        interceptor.set_master(broker.name, broker.master)
                if brokers:  # a NameServer that was restarted lists none
                    return

    def follow() -> None:
        while not stopping.wait(_POLL_INTERVAL_S):
            update()

    with ChannelPool(security=cluster.security) as pool:
        update()
        thread = threading.Thread(target=follow, name="rmqkit-masters", daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()
