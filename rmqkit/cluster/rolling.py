"""The order and the checks of a rolling change, for a deployment and for the rehearsal of an upgrade."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Mapping, Sequence

from rmqkit.client.broker import Capabilities
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.status import GroupStatus
from rmqkit.errors import RemoteError, TransportError, WaitTimeoutError, plural
from rmqkit.replication import Replication
from rmqkit.spec.versions import BATCH_PUSH, supports_transfer
from rmqkit.transport.pool import Requester

logger = logging.getLogger(__name__)


def rolling_stage(*, is_broker: bool, leads: bool, unhealthy: bool = False, moves: bool = False) -> tuple[bool, int]:
    """Return the sort key of a process: NameServers before brokers, and of each kind the unhealthy first, leaders last.

    Only updated brokers can reach a broker that ``moves``, so the other followers go before it.
    """
    return is_broker, 3 if leads else 0 if unhealthy else 2 if moves else 1


def quorum_objections(group: str, size: int) -> list[str]:
    """Object to a group that cannot serve while one of its brokers is replaced."""
    return [f"{group} has {plural(size, 'replica')}: stopping one would lose the quorum"] if size < 3 else []


def batch_push_objections(versions: Sequence[str], configs: Mapping[str, Mapping[str, str]]) -> list[str]:
    """Object to batch pushes if a version has DLedger 0.1, which would never store the batches of DLedger 0.2."""
    old = first_without_transfer(*versions)
    names = ", ".join(name for name, config in configs.items() if config.get(BATCH_PUSH, "").lower() == "true")
    return [f"brokers of {old} do not accept batches: unset {BATCH_PUSH} first ({names})"] if old and names else []


def first_without_transfer(*versions: str) -> str:
    return next((version for version in versions if supports_transfer(version) is False), "")


def transfer_targets(group: GroupStatus, *, stopping: Collection[str], changed: Collection[str]) -> list[Peer]:
    """Return the peers that can take over leadership, best first.

    Peers in ``changed`` come first, because they are not stopped again. The result is empty if the leader is unknown or
    not in ``stopping``.
    """
    if group.reported_leader is None or group.reported_leader.id not in stopping:
        return []
    candidates = [
        v.peer for v in group.peers if v.peer.id not in stopping and not v.leadership_error and not v.broker_error
    ]
    return sorted(candidates, key=lambda peer: peer.id not in changed)


def try_leadership_transfer(
    pool: Requester,
    group: GroupStatus,
    successors: Sequence[Peer],
    *,
    replication: Replication,
) -> None:
    """Transfer leadership to the first of ``successors`` that can take it.

    A transfer that fails is not an error: the group elects a new leader when the old one stops.
    """
    leader = group.reported_leader
    assert leader is not None
    # Not cached between calls: a peer that was changed may run another version.
    capabilities = Capabilities(pool)
    obstacle = ""
    for successor in successors:
        if reason := replication.transfer_unsupported_reason(capabilities, (leader, successor)):
            obstacle = obstacle or reason
            continue
        began = time.monotonic()
        try:
            replication.transfer_leadership(pool, successor, [status.peer for status in group.peers])
        except (WaitTimeoutError, RemoteError, TransportError) as error:
            obstacle = error.what
            break
        logger.info(
            "%s: %s transferred leadership to %s in %.1f s", group.name, leader, successor, time.monotonic() - began
        )
        return
    logger.info(
        "%s: stopping %s without a leadership transfer, so an election follows: %s", group.name, leader, obstacle
    )
