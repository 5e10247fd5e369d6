"""What faults and commands may need from a backend. ``Cluster.unsupported_reason`` tells whether a cluster has it."""
# mypy: disable-error-code="type-abstract"

from typing import Final

from rmqkit.cluster.backends.backend import Backend, Builder, Containers, Feature, Pods, Sidecars

_OWN_CLUSTER: Final = "a cluster that rmqkit started (rmqkit up, start_cluster)"
_DOCKER: Final = "a cluster that rmqkit started in Docker (--backend docker, --rmq-backend docker)"
_KUBERNETES: Final = "a cluster on Kubernetes (--namespace, --rmq-namespace)"

FAULTS: Final = Feature(Backend)
"""The cluster is not read-only. Every other feature includes this."""
KILL: Final = Feature(Backend)
STOP: Final = Feature(Backend)
PAUSE: Final = Feature(Backend)
DELETE_POD: Final = Feature(Pods, _KUBERNETES)
DRAIN: Final = Feature(Pods, _KUBERNETES)

STORE_FILES: Final = Feature(Sidecars, "a cluster in Docker or of plain processes")
"""The files of a broker's store can be copied."""
BUILDS: Final = Feature(Builder, _OWN_CLUSTER, own_clusters_only=True)
"""rmqkit knows what the cluster was built from."""
SIDECARS: Final = Feature(Sidecars, _OWN_CLUSTER, own_clusters_only=True)
PROXY: Final = Feature(Sidecars, _OWN_CLUSTER, own_clusters_only=True)
"""A proxy for gRPC clients can run in this machine's network."""
NETWORK: Final = Feature(Sidecars, _OWN_CLUSTER, own_clusters_only=True)
"""Sidecars can join the cluster's own network, in which each broker runs as its own user."""
DISKS: Final = Feature(Sidecars, _OWN_CLUSTER, own_clusters_only=True)
"""Each broker can have a disk of its own: a limited store."""
CONTAINERS: Final = Feature(Containers, _DOCKER, own_clusters_only=True)
"""Each process runs in a container of an image, with its own clock, control group and volume."""
IPTABLES: Final = Feature(Sidecars, _OWN_CLUSTER, own_clusters_only=True, tool="iptables")
TC: Final = Feature(Sidecars, _OWN_CLUSTER, own_clusters_only=True, tool="tc")
FAKETIME: Final = Feature(Containers, _DOCKER, own_clusters_only=True, tool="faketime")
