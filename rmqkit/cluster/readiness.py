"""Wait until a cluster is ready, or until its replicas have caught up.

Separate from ``status``, because importing the producer takes as long as a whole status query.
"""

import socket
import time
from collections.abc import Callable, Sequence

from rmqkit.client.broker import BrokerClient, create_on_leader
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.producer import QueueTarget, send_to
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.peers import Peer, PeerSet
from rmqkit.cluster.status import ClusterStatus, GroupStatus, LagTracker, describe_behind, fetch_status, refill_hint
from rmqkit.errors import NotReadyError, RmqkitError, WaitTimeoutError, error_summary
from rmqkit.waiting import Pending, throttled, wait_until

PROBE_TOPIC = "rmqkit_probe"

POLL_INTERVAL_S = 0.02
"""How often a surviving peer is polled during a failover. Limits the precision of the measured times."""
START_POLL_INTERVAL_S = 0.2
"""How often a cluster is polled while brokers start. Each poll takes CPU time from the brokers."""
LIVENESS_INTERVAL_S = 1.0
"""How often a wait checks that no process has exited. In Docker, this takes a request for each container."""

RESTART_AFTER_S = 45.0
"""How long a slave may take to get into the SyncStateSet. Usually it takes six seconds."""

METRICS_TIMEOUT_S = 10.0
"""How long a broker may take to report its metrics. For each report, brokers of 5.x count all slots of their timer
wheel (TimerWheel.getAllNum), which takes 75 ms of processor time. On a busy machine it takes seconds."""


def probe_write(pool: ChannelPool, leader: Peer, *, timeout_s: float = 3.0) -> Acknowledged | Pending:
    """Write one message to the group's leader; return its receipt, or the reason why it was not acknowledged."""
    assert leader.address is not None
    message = OutgoingMessage(PROBE_TOPIC, b"probe")
    target = QueueTarget.of(leader.address, "rmqkit", topic=PROBE_TOPIC, queue_id=0)
    outcome = send_to(pool, target, message, timeout_s=timeout_s)
    if isinstance(outcome, Acknowledged):
        return outcome
    if outcome.code in (1, 17) and "not exist" in outcome.remark:
        # The user's configuration may disable the automatic creation of topics.
        broker = BrokerClient(pool, leader.address, timeout_s=timeout_s)
        try:
            create_on_leader(broker, PROBE_TOPIC, queues=1, timeout_s=timeout_s)
        except RmqkitError as error:
            return Pending(f"probe topic not created on {leader}: {error_summary(error)}")
    return Pending(f"probe write to {leader}: {outcome.reason}")


class SlaveRestarter:
    """Restarts slaves that run, but do not get into the SyncStateSet of their group.

    In Controller mode, a slave can continue to copy from the old master, or wait for a frozen one, until it is
    restarted (docs/known-bugs.md).
    """

    def __init__(self, restart: Callable[[Peer], None] | None) -> None:
        self._restart = restart
        self._since: dict[Peer, float] = {}
        self._restarted: set[Peer] = set()

    def check(self, group: GroupStatus) -> None:
        """Call ``restart``, once for each slave that has been out of sync for :data:`RESTART_AFTER_S`."""
        for view in group.peers:
            if view.in_sync is not False or view.leadership_error or view.broker_error or group.reported_leader is None:
                self._since.pop(view.peer, None)
                continue
            out_for_s = time.monotonic() - self._since.setdefault(view.peer, time.monotonic())
            if self._restart is not None and out_for_s >= RESTART_AFTER_S and view.peer not in self._restarted:
                self._restarted.add(view.peer)
                self._restart(view.peer)


def _http2_frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + payload


def _http2_header(name: bytes, value: bytes) -> bytes:
    """Encode a header literally, without compression (RFC 7541, 6.2.2)."""
    return bytes((0, len(name))) + name + bytes((len(value),)) + value


def _query_route(topic: bytes) -> bytes:
    """Return all bytes that a gRPC client sends to ask for the route of a topic (QueryRouteRequest)."""
    name = bytes((2 << 3 | 2, len(topic))) + topic
    request = bytes((1 << 3 | 2, len(name))) + name
    headers = {
        b":method": b"POST",
        b":scheme": b"http",
        b":path": b"/apache.rocketmq.v2.MessagingService/QueryRoute",
        b":authority": b"proxy",
        b"content-type": b"application/grpc",
        b"te": b"trailers",
        b"x-mq-client-id": b"rmqkit",
    }
    return (
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        + _http2_frame(4, 0, 0, b"")  # SETTINGS
        + _http2_frame(1, 4, 1, b"".join(_http2_header(*header) for header in headers.items()))  # HEADERS, complete
        + _http2_frame(0, 1, 1, b"\0" + len(request).to_bytes(4, "big") + request)  # DATA, the last
    )


def proxy_error(endpoint: str, *, timeout_s: float = 2.0) -> str:
    """Return why a proxy does not answer gRPC clients; "" if it does.

    This asks for the route of a topic, as each client does first. An open port proves nothing: Docker accepts
    connections on every published port, and a proxy's first answer can take seconds on a busy machine.
    """
    host, _, port = endpoint.rpartition(":")
    try:
        with socket.create_connection((host, int(port)), timeout=timeout_s) as connection:
            connection.sendall(_query_route(PROBE_TOPIC.encode()))
            with connection.makefile("rb") as frames:
                while len(head := frames.read(9)) == 9:
                    if head[3] in (0, 1) and head[5:] == b"\0\0\0\1":  # DATA or HEADERS, on the request's stream
                        return ""
                    frames.read(int.from_bytes(head[:3], "big"))
    except OSError as error:
        return str(error)
    return "the proxy closed the connection"


def wait_ready(
    pool: ChannelPool,
    peer_set: PeerSet,
    nameservers: Sequence[str],
    *,
    timeout_s: float,
    write: bool,
    alive: Callable[[], None] = lambda: None,
    describe: Callable[[], Sequence[str]] = tuple,
    proxy: str = "",
    restart: Callable[[Peer], None] | None = None,
) -> ClusterStatus:
    """Wait until every group is ready, and the ``proxy`` at this address, if there is one; return the last status.

    ``alive`` is called every second and raises an error if a container has exited. ``describe`` returns further lines
    for the error. ``restart``: see :class:`SlaveRestarter`. Raises NotReadyError with the condition that failed and the
    last view of each peer.
    """
    out_of_sync = SlaveRestarter(restart)
    written: set[str] = set()
    last: list[ClusterStatus] = []
    check_alive = throttled(alive, interval_s=LIVENESS_INTERVAL_S)

    def probe() -> ClusterStatus | Pending:
        check_alive()
        status = fetch_status(pool, peer_set, nameservers, timeout_s=1.0, metrics=False)
        last[:] = [status]
        for group in status.groups:
            out_of_sync.check(group)
            if group.name in written or not write:
                continue
            leader = group.reported_leader
            if leader is None or leader not in group.serving:
                return Pending(group.summary)
            result = probe_write(pool, leader)
            if isinstance(result, Pending):
                return result
            written.add(group.name)
        unready = [group for group in status.groups if not group.healthy]
        if unready:
            return Pending(unready[0].summary)
        error = proxy_error(proxy) if proxy else ""
        return Pending(f"the proxy at {proxy} does not answer gRPC clients: {error}") if error else status

    try:
        return wait_until(probe, label="the cluster is ready", timeout_s=timeout_s, interval_s=START_POLL_INTERVAL_S)
    except WaitTimeoutError as error:
        alive()
        raise NotReadyError(
            f"the cluster was not ready after {error.waited_s:.0f} s: {error.last_seen}",
            details=[*(last[0].lines() if last else ()), *describe()],
            hint="on a busy machine, allow more time (--rmq-timeout, --timeout); if it still runs, see `rmqkit logs`",
        ) from error


def trigger_replication(pool: ChannelPool, group: GroupStatus) -> bool:
    """Write a message to a group whose follower stays behind, and return whether it was acknowledged.

    A leader compares its log with a follower's only in a new term, or after the follower has rejected an entry
    (DLedgerEntryPusher.doCommit ignores the answers). So an emptied follower stays empty until somebody
    writes (dledger #61).
    """
    return group.reported_leader is not None and not isinstance(probe_write(pool, group.reported_leader), Pending)


def wait_caught_up(
    pool: ChannelPool,
    peer_set: PeerSet,
    nameservers: Sequence[str],
    *,
    group: str,
    timeout_s: float,
    write: bool,
    alive: Callable[[], None] = lambda: None,
    restart: Callable[[Peer], None] | None = None,
) -> GroupStatus:
    """Wait until every peer of a group has stored and dispatched what the leader had when the wait began.

    This works under traffic too: the position to reach is read once, when all views agree for the first time. With
    ``write``, a replica that stays behind gets filled even if nobody else writes (:func:`trigger_replication`).
    ``restart``: see :class:`SlaveRestarter`.
    """
    lag_tracker = LagTracker()
    out_of_sync = SlaveRestarter(restart)
    written = False
    hint = ""
    check_alive = throttled(alive, interval_s=LIVENESS_INTERVAL_S)

    def probe() -> GroupStatus | Pending:
        nonlocal written, hint
        hint = "see `rmqkit status` and `rmqkit logs PEER`"  # an earlier advice to write may no longer be safe
        check_alive()
        # Ask for metrics last: they cost a 5.x broker 80 ms of CPU time, while others may still be starting.
        for metrics in (False, True):
            whole = fetch_status(pool, peer_set, nameservers, timeout_s=METRICS_TIMEOUT_S, metrics=metrics)
            status = whole.group(group)
            out_of_sync.check(status)
            if not status.healthy:
                return Pending(status.summary)
        behind = lag_tracker.behind(status)
        if not behind:
            time.sleep(peer_set.replication.visible_after_s)
            return status
        if lag_tracker.is_overdue(group):
            if write and not written:
                written = trigger_replication(pool, status)
            hint = refill_hint(status, behind, nameservers)
        return Pending("; ".join(describe_behind(behind)))

    try:
        return wait_until(
            probe, label=f"every peer of {group} has caught up", timeout_s=timeout_s, interval_s=START_POLL_INTERVAL_S
        )
    except WaitTimeoutError as error:
        alive()
        raise NotReadyError(
            f"{group} did not catch up within {error.waited_s:.0f} s: {error.last_seen}", hint=hint
        ) from error
