"""Kill peers given as ``Peer`` objects. rmqkit itself names the targets of a fault as text."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager

from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.errors import UsageError
from rmqkit.faults import Injection, Kill, inject
from rmqkit.history import History


def kill_peers(
    cluster: Cluster,
    peers: Sequence[Peer],
    *,
    allow_quorum_loss: bool = False,
    history: History | None = None,
    timeout_s: float | None = None,
) -> AbstractContextManager[Injection]:
    """Kill peers of one group with SIGKILL, and start them again at the end. See :func:`inject`."""
    groups = {peer.group for peer in peers}
    if len(groups) != 1:
        raise UsageError(
            f"the peers to kill belong to {len(groups)} groups", hint="name one or more peers of one group"
        )
    fault = Kill(",".join(peer.id for peer in peers), group=groups.pop())
    return inject(cluster, fault, history=history, allow_quorum_loss=allow_quorum_loss, timeout_s=timeout_s)
