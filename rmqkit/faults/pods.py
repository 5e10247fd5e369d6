"""Faults on Kubernetes: delete a pod, or drain its node."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import ClassVar

from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.backend import Feature, Pods
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.faults.fault import Revert, UnderTest, apply_to_all, reverted_on_error, select
from rmqkit.faults.process import ProcessFault


@dataclass(frozen=True, slots=True)
class DeletePod(ProcessFault):
    """Delete the pods of peers, as ``kubectl delete pod`` does. They shut down, and Kubernetes replaces them."""

    kind: ClassVar[str] = "delete-pod"
    in_all: ClassVar[tuple[UnderTest, ...]] = ()  # it needs further permissions
    verb: ClassVar[str] = "delete the pod of"
    requires: ClassVar[tuple[Feature[Pods]]] = (features.DELETE_POD,)

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        backend = cluster.require(features.DELETE_POD, to=self.describe())
        for target in self.processes(cluster, targets):
            backend.delete_pod(cluster.process_id_of(target))
        return lambda: None

    def wait_before_revert(self, cluster: Cluster, targets: Sequence[Peer]) -> None:  # noqa: ARG002
        (feature,) = self.requires
        cluster.require(feature, to=self.describe()).wait_removed(timeout_s=cluster.timeout_s)


@dataclass(frozen=True, slots=True)
class Drain(DeletePod):
    """Taint the node of a peer, and evict the cluster's brokers and NameServers from it. The revert untaints it.

    As with ``kubectl drain``, disruption budgets apply. Other pods stay: the consent to faults does not cover them.
    """

    kind: ClassVar[str] = "drain"
    verb: ClassVar[str] = "drain the node of"
    requires: ClassVar[tuple[Feature[Pods]]] = (features.DRAIN,)
    scopes: ClassVar[tuple[str, ...]] = ("group",)
    applies_quickly: ClassVar[bool] = False

    def groups(self, cluster: Cluster) -> tuple[str, ...]:
        return cluster.peer_set.groups

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        """Return the chosen peers, and then the brokers that share their nodes."""
        chosen = select(cluster, self.target, group=self.group, rng=Random(self.seed))
        cluster.require_control(*chosen)
        nodes = set(map(cluster.host_of, chosen))
        return tuple(dict.fromkeys((*chosen, *(peer for peer in cluster.peers if cluster.host_of(peer) in nodes))))

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        backend = cluster.require(features.DRAIN, to=self.describe())
        nodes = sorted(set(map(cluster.host_of, targets)))
        nameservers = [name for name in cluster.nameserver_services if cluster.host_of(name) in nodes]
        movable = [name for name in nameservers if not cluster.unsupported_reason(features.DRAIN, name)]
        untaint = apply_to_all(nodes, backend.taint, backend.untaint)
        with reverted_on_error(untaint):
            for service in (*(peer.service for peer in targets), *movable):
                backend.evict_pod(cluster.process_id_of(service), timeout_s=cluster.timeout_s)
        return untaint
