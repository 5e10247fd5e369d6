"""RocketMQ containers for testcontainers: a single broker, or a whole DLedger group."""

from __future__ import annotations

import atexit
import logging
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self

from docker.errors import NotFound
from testcontainers.core.container import DockerContainer
from testcontainers.core.network import Network

from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster import topics
from rmqkit.cluster.backends.backend import DOCKER
from rmqkit.cluster.backends.choice import build_if_missing
from rmqkit.cluster.backends.docker import DockerBackend, client_options, with_hub_prefix
from rmqkit.cluster.build import IMAGE_PREFIX, REPOSITORY, image_name
from rmqkit.cluster.cluster import Cluster, new_cluster_name
from rmqkit.cluster.ownership import Owner
from rmqkit.cluster.ports import FIRST_PORT, exposure_warning, reserve_block
from rmqkit.cluster.readiness import START_POLL_INTERVAL_S, proxy_error
from rmqkit.cluster.replication import DLEDGER
from rmqkit.cluster.spec.broker_conf import CONF
from rmqkit.cluster.spec.layout import LOOPBACK, TEST_CONFIG, TEST_JAVA_OPTS, TEST_TIMER_SLACK_MS, proxy_java_opts
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.cluster.start import start_cluster
from rmqkit.errors import BrokerExitedError, EngineError, RemoteError, TransportError, UsageError
from rmqkit.faults import FaultBlock, kill_leader
from rmqkit.settings import SERVICE_VERSION, Settings
from rmqkit.waiting import Pending, wait_until

if TYPE_CHECKING:
    from rmqkit.services.sandbox import Sandbox

logger = logging.getLogger(__name__)


NAMESRV_PORT: Final = 9876


def _version_of(image: str | None, version: str | None) -> str | None:
    """Return the version that the arguments of a container select; None for the default."""
    if image is None:
        return version
    if version is not None:
        raise UsageError(f"both image={image!r} and version={version!r} were given", hint="pass only one of them")
    if re.fullmatch(r"[\d.]+", image):
        raise UsageError(f"{image!r} is a release number, not an image", hint=f'pass version="{image}"')
    repository, _, tag = image.partition(":")
    if repository == REPOSITORY:  # rmqkit publishes no images, so this name must never be pulled
        return tag or None
    return IMAGE_PREFIX + with_hub_prefix(image)


class RocketMQContainer(DockerContainer):
    """A container with a NameServer and a broker. It is ready when ``start`` returns.

    ``image`` is an official image, such as ``apache/rocketmq:5.3.2``, or one that rmqkit built. Without it, rmqkit
    builds ``version`` if that is missing; the default is ``RMQKIT_VERSION``, or 5.5.1.
    ``with_env("RMQ_CONF_<key>", value)`` sets a key of broker.conf.
    """

    def __init__(
        self,
        image: str | None = None,
        *,
        version: str | None = None,
        docker_client_kw: Mapping[str, Any] | None = None,
        **kwargs: Any,
    ) -> None:
        self._settings = Settings.read(
            environ=os.environ, options={"version": _version_of(image, version)}, ini={"version": SERVICE_VERSION}
        )
        image = image_name(self._settings.version)
        # testcontainers must start the container on the engine on which rmqkit builds its image.
        self._client_options = {**client_options(), **(docker_client_kw or {})}
        self._address = ""
        super().__init__(image, docker_client_kw=self._client_options, **kwargs)
        self.image = image  # without testcontainers' prefix for images on Docker Hub
        self.with_command("single").with_exposed_ports(NAMESRV_PORT)
        config = {f"{CONF}{key}": value for key, value in TEST_CONFIG.items()}
        java = {"RMQ_JAVA_OPTS": TEST_JAVA_OPTS, "RMQ_TIMER_SLACK_MS": str(TEST_TIMER_SLACK_MS)}
        # start() publishes the ports, and warns if others can reach them.
        self.env = {**config, **java, "RMQ_ALLOW_VULNERABLE": "true", **self.env}
        self._grpc_port: int | None = None
        self._proxy = False
        self._undo = ExitStack()

    def with_proxy(self) -> Self:
        """Start a proxy for gRPC clients with the broker (RocketMQ 5). See ``get_grpc_endpoint``."""
        self._proxy = True
        return self.with_env("RMQ_JAVA_OPTS", proxy_java_opts(self.env["RMQ_JAVA_OPTS"]))

    def get_container_host_ip(self) -> str:
        """Return the only address on which the container's ports are published, once it has started."""
        return self._address or super().get_container_host_ip()

    def get_exposed_port(self, port: int) -> int:
        # In a container, testcontainers may return the inner port, which belongs to another address.
        return int(self.get_docker_client().port(self.get_wrapped_container().short_id, port))

    def get_namesrv_address(self) -> str:
        """Return the address of the NameServer (``host:port``) for clients in this process."""
        return f"{self.get_container_host_ip()}:{self.get_exposed_port(NAMESRV_PORT)}"

    def get_grpc_endpoint(self) -> str:
        """Return the address of the proxy (``host:port``) for gRPC clients in this process."""
        if self._grpc_port is None:
            raise UsageError("this container has no proxy for gRPC clients", hint="call with_proxy() before it starts")
        return f"{self.get_container_host_ip()}:{self._grpc_port}"

    def create_topic(self, topic: str, *, queues: int | None = None) -> None:
        """Create the topic ``NAME[:TYPE]``, by default with 8 queues, and wait until clients find it.

        Remoting clients can also use a topic that does not exist yet; gRPC clients cannot. TYPE is NORMAL
        (default), FIFO, DELAY, TRANSACTION, PRIORITY or LITE; gRPC clients refuse to send other messages to the topic.
        """
        with Cluster.attach(self.get_namesrv_address(), timeout_s=self._settings.timeout_s) as cluster:
            topics.create_topic(cluster, topic, queues=queues)

    @contextmanager
    def sandbox(
        self, *, advertise: str = LOOPBACK, grpc: bool = False, grpc_port: int | None = None, **options: Any
    ) -> Iterator[Sandbox]:
        """Put a sandbox around the running broker. The arguments and errors are those of ``open_sandbox``.

        Its proxy for gRPC clients is a second container, in the network of this machine.
        """
        from rmqkit.services.interception import check_fixed_ports, resolve_advertise, run_proxy  # noqa: PLC0415
        from rmqkit.services.sandbox import open_sandbox  # noqa: PLC0415

        advertise = resolve_advertise(advertise)
        with ExitStack() as stack:
            cluster = stack.enter_context(
                Cluster.attach(self.get_namesrv_address(), timeout_s=self._settings.timeout_s)
            )
            cluster.is_disposable = True
            sandbox = stack.enter_context(open_sandbox(cluster, advertise=advertise, **options))
            if grpc or grpc_port is not None:
                check_fixed_ports(grpc_port, host=advertise)
                backend = stack.enter_context(DockerBackend.connect(**self._client_options))
                name = cluster.broker(cluster.leader()).config()["brokerClusterName"]
                spec = ClusterSpec.local(
                    base_port=FIRST_PORT, version=self._settings.version, image=self.image, broker_cluster_name=name
                )
                start = partial(backend.start_proxy_beside, self.get_wrapped_container().short_id, spec)
                proxy = run_proxy(
                    backend,
                    start,
                    spec=spec,
                    namesrv_addr=sandbox.namesrv_addr,
                    host=advertise,
                    port=grpc_port,
                    timeout_s=cluster.timeout_s,
                )
                sandbox.interceptor.grpc_endpoint = stack.enter_context(proxy)
            yield sandbox

    def start(self) -> Self:
        """Start the container, and wait until the broker serves clients. Nothing is left behind if that fails."""
        with ExitStack() as undo:
            backend = undo.enter_context(DockerBackend.connect(**self._client_options))
            build_if_missing(self._settings, backend=backend)
            with suppress(EngineError):
                backend.remove_stale()
            undo.enter_context(backend.lifeline(self.image))
            self._start_on(backend)
            # Otherwise, the garbage collector would remove the lifeline of a container that is never stopped.
            atexit.register(self.stop)
            undo.callback(atexit.unregister, self.stop)
            self._undo = undo.pop_all()
        return self

    def _start_on(self, backend: DockerBackend) -> None:
        taken = backend.published_ports()
        address = backend.address
        self._address = address
        ports = dict(self.ports)
        options: dict[str, Any] = self._kwargs
        # By these labels, rmqkit finds the container if this process is killed.
        labels = Owner.current().labels(new_cluster_name(), kept=False)
        # Brokers and proxies tell clients their own ports, so these have the same numbers inside and outside the
        # container. The port after a broker's is its replication port.
        with reserve_block(3 if self._proxy else 1, taken=taken) as block:
            self.with_bind_ports(block.base, block.base).with_env(f"{CONF}listenPort", str(block.base))
            self.with_env("NAMESRV_ADDR", f"{LOOPBACK}:{NAMESRV_PORT}")  # for mqadmin
            if self._proxy:
                self._grpc_port = block.base + 2
                self.with_bind_ports(self._grpc_port, self._grpc_port).with_env("RMQ_GRPC_PORT", str(self._grpc_port))
            # The default of brokerIP1 is the container's own address. It can be reached from the container's network,
            # and from this process if the engine runs on the same machine.
            if self._network is None or address != LOOPBACK:
                self.env.setdefault(f"{CONF}brokerIP1", address)
            wanted = dict(self.ports)

            def start(host: str) -> None:
                # testcontainers would publish on all addresses. It passes these values on to docker-py, which also
                # accepts a pair of address and port. A pair that the user has set stays as it is.
                pairs: dict[str, Any] = {
                    inside: outside if isinstance(outside, tuple | list) else (host, outside)
                    for inside, outside in wanted.items()
                }
                self.ports = pairs
                # testcontainers 4.8 adds its own labels to this dictionary, and would refuse them at the next start.
                self.with_kwargs(**{**options, "labels": {**labels, **options.get("labels", {})}})
                DockerContainer.start(self)
                if host != LOOPBACK:
                    version = backend.build_info(self._settings.version).rocketmq_version
                    logger.warning(exposure_warning({host}, version))

            try:
                backend.publish(start, undo=self.stop)
                self._wait_ready()
            except BaseException:
                self.stop()
                raise
            finally:
                self.ports = ports  # the next start uses different ports
                self.with_kwargs(**options)

    def stop(self, force: bool = True, delete_volume: bool = True) -> None:  # noqa: FBT001, FBT002 - inherited
        with self._undo, suppress(NotFound):  # a failed start has removed the container already
            super().stop(force, delete_volume)

    def _wait_ready(self) -> None:
        container = self.get_wrapped_container()
        with ChannelPool() as pool:

            def probe() -> bool | Pending:
                container.reload()
                if container.status != "running":
                    raise BrokerExitedError(
                        f"the container exited by itself (exit code {container.attrs['State']['ExitCode']})",
                        details=self._last_lines(),
                        hint="see the log lines above; common causes are an invalid setting or too little memory",
                    )
                nameserver = NameServerClient(pool, self.get_namesrv_address(), timeout_s=1)
                if not nameserver.cluster_info().brokers:
                    return Pending("no broker is registered")
                error = proxy_error(self.get_grpc_endpoint()) if self._proxy else ""
                return Pending(f"the proxy does not answer: {error}") if error else True

            wait_until(
                probe,
                label="the broker serves clients",
                timeout_s=self._settings.timeout_s,
                interval_s=START_POLL_INTERVAL_S,
                tolerate=(TransportError, RemoteError, OSError),  # OSError: the container exits, and has no ports
                hint="see the last lines of its log above; on a busy machine, allow more time (RMQKIT_TIMEOUT)",
                details=self._last_lines,
            )

    def _last_lines(self) -> list[str]:
        output: bytes = self.get_wrapped_container().logs(tail=20)
        return output.decode("utf-8", "replace").splitlines()


class DLedgerCluster:
    """A DLedger group of three brokers with a NameServer, in containers.

    ``image`` and ``version`` are as for ``RocketMQContainer``, but the default version is that of
    ``start_cluster``. ``spec_overrides`` has further arguments for ``ClusterSpec.local``, such as ``groups=2``.
    ``cluster`` is the running ``Cluster``, for other faults.
    """

    cluster: Cluster

    def __init__(self, image: str | None = None, *, version: str | None = None, **spec_overrides: Any) -> None:
        self._version = _version_of(image, version)
        self._spec_overrides = spec_overrides
        self._network: Network | None = None
        self._undo = ExitStack()

    def with_network(self, network: Network) -> Self:
        """Let the containers on a network reach the cluster, at ``get_namesrv_address``."""
        self._network = network
        return self

    def with_network_aliases(self, *_aliases: str) -> NoReturn:
        """Raise UsageError: the cluster is reached through the network's gateway, which cannot have an alias."""
        raise UsageError(
            "DLedgerCluster cannot have a network alias",
            hint="call with_network(network), and give your container get_namesrv_address() after the start",
        )

    def get_namesrv_address(self) -> str:
        """Return the addresses of the NameServers (``host:port;host:port``)."""
        return self.cluster.namesrv_addr

    def create_topic(self, topic: str, *, queues: int | None = None) -> None:
        """Create the topic ``NAME[:TYPE]``, by default with 8 queues, and wait until every broker has it."""
        topics.create_topic(self.cluster, topic, queues=queues)

    def kill_leader(self, *, group: str | None = None, wait: bool = True) -> FaultBlock:
        """Kill the leader for the duration of a ``with`` block, which starts when a new leader accepts messages.

        The killed broker is restarted at the end. With ``wait=False``, the block does not wait until it has caught up.
        """
        return kill_leader(self.cluster, group=group, wait=wait)

    def start(self) -> Self:
        """Start the containers, and wait until the group has a leader that acknowledges messages."""
        options: dict[str, Any] = {"mode": DLEDGER.name, **self._spec_overrides}
        if self._network is not None:
            with DockerBackend.connect() as backend:
                if backend.address == LOOPBACK:  # on a remote engine, the cluster advertises that machine's address
                    options.setdefault("advertise", backend.gateway(self._network.name))
        self.cluster = self._undo.enter_context(start_cluster(version=self._version, backend=DOCKER, **options))
        return self

    def stop(self) -> None:
        """Remove the containers."""
        self._undo.close()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_error: object) -> None:
        self.stop()
