"""Attach to the cluster in a Kubernetes namespace."""

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import PurePosixPath

from rmqkit.client.broker import BrokerClient
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import PeerSet, discover
from rmqkit.deployments.kubernetes.backend import KubernetesBackend
from rmqkit.deployments.kubernetes.safety import NO_CONSENT
from rmqkit.errors import (
    ClusterError,
    TransportError,
)
from rmqkit.settings import Settings
from rmqkit.system.signals import sigterm_as_exception
from rmqkit.waiting import Pending, wait_until


@contextmanager
def attach_namespace(
    namespace: str,
    *,
    context: str | None = None,
    selector: str | None = None,
    allow_faults: bool = False,
    for_logs: bool = False,
    find_peers: bool = True,
    settings: Settings | None = None,
) -> Iterator[Cluster]:
    """Attach to the cluster in a Kubernetes namespace. Faults left by a killed run are undone first.

    ``context`` names a context of the kubeconfig; without a kubeconfig, a pod uses its service account. ``selector``
    selects pods by label. With ``allow_faults``, the cluster must be labelled as staging; the block begins when it is
    healthy, and ends when it has recovered. ``for_logs`` gives access to the logs of a read-only cluster. ``settings``
    replaces the ``RMQKIT_*`` variables for the timeout, credentials and TLS. Without ``find_peers``, a read-only
    cluster has no peers, and its brokers need not answer.

    Raises MachineError (no client, kubeconfig, connection or permission), NotFoundError, ClusterError,
    ReadOnlyClusterError (not staging), or FaultError (another run is injecting faults).
    """
    settings = settings or Settings.read(environ=os.environ)
    with sigterm_as_exception(), ExitStack() as stack:
        backend = stack.enter_context(KubernetesBackend(namespace, context=context, selector=selector))
        backend.undo_abandoned()
        nameservers = backend.nameservers()
        pool = stack.enter_context(ChannelPool(security=backend.access(settings)))
        if allow_faults:
            backend.check_consent(nameservers)  # before the lease is written
            backend.allow_faults()
            peer_set, stores = _wait_for_servers(pool, nameservers, timeout_s=settings.timeout_s)
            backend.check_consent(stores)
        else:
            peer_set = discover(pool, nameservers) if find_peers else PeerSet(())
            stores = {}
        process_ids = {}

        def adopt(address: str) -> str:
            process_id = backend.adopt(address, stores=stores.get(address, ()))
            service = process_id.replace("/", ".")
            if process_id and (allow_faults or for_logs):
                process_ids[service] = process_id
            return service

        for address in nameservers:
            adopt(address)
        peers = []
        for peer in peer_set.peers:
            service = adopt(peer.address or peer.leadership_address)
            peers.append(replace(peer, service=service))
        cluster = Cluster(
            peer_set=replace(peer_set, peers=tuple(peers)),
            nameservers=nameservers,
            pool=pool,
            backend=backend,
            name=namespace,
            process_ids=process_ids,
            timeout_s=settings.timeout_s,
            read_only_reason="" if allow_faults else NO_CONSENT,
        )
        if allow_faults:
            cluster.wait_ready()
        yield cluster
        cluster.wait_recovered()


def _wait_for_servers(
    pool: ChannelPool, nameservers: Sequence[str], *, timeout_s: float
) -> tuple[PeerSet, dict[str, list[str]]]:
    """Wait until every broker and NameServer answers. Returns the brokers, and the stores at each address."""

    def probe() -> tuple[PeerSet, dict[str, list[str]]] | Pending:
        peer_set = discover(pool, nameservers)
        stores = {}
        for peer in peer_set.peers:
            if peer.address is None:
                return Pending(f"{peer.group}/{peer.id} is not registered, or does not answer")
            config = BrokerClient(pool, peer.address).config()
            log = "storePathDLedgerCommitLog" if peer_set.replication.has_raft else "storePathCommitLog"
            stores[peer.address] = [config[key] for key in ("storePathRootDir", log) if config.get(key)]
        for address in nameservers:
            nameserver = NameServerClient(pool, address)
            for broker in nameserver.cluster_info().brokers.values():
                if silent := set(broker.addresses.values()) - stores.keys():
                    return Pending(f"{min(silent)} is registered, but does not answer")
            config = nameserver.config()
            if config.get("enableControllerInNamesrv") == "true":
                home = PurePosixPath(config["kvConfigPath"]).parent.parent
                stores[address] = [config.get("controllerStorePath") or f"{home}/DLedgerController"]
        return peer_set, stores

    tolerate = (ClusterError, TransportError)
    return wait_until(probe, label="every server answers", timeout_s=timeout_s, interval_s=1.0, tolerate=tolerate)
