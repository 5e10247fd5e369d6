"""Inject any fault safely: check the cluster first, record each step and change of leader, always revert the fault."""

import asyncio
import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any, Self

from rmqkit.client.broker import BrokerClient
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer, PeerSet
from rmqkit.cluster.readiness import POLL_INTERVAL_S, probe_write
from rmqkit.cluster.status import fetch_peer_status
from rmqkit.errors import FaultError, NoLeaderError, NotSupportedError, RmqkitError, WaitTimeoutError, cannot_here
from rmqkit.faults.fault import HOST, CountedRevert, Fault, Reaction, Revert, ensure_reverted
from rmqkit.faults.process import Kill, Stop
from rmqkit.history import Event, History
from rmqkit.history.history import (
    CAUGHT_UP,
    ELECTED,
    FAULT_UNDONE,
    INJECTED,
    LEADER_LOST,
    NO_EFFECT,
    PROBE_ACKED,
    REGISTERED,
    RESTARTED,
    SERVING,
)
from rmqkit.system.signals import signals_deferred, sigterm_as_exception
from rmqkit.waiting import Pending, throttled, wait_until

logger = logging.getLogger(__name__)


WATCH_INTERVAL_S = 0.02
_MIN_POLL_TIMEOUT_S = 0.5
_MAX_POLL_TIMEOUT_S = 4.0
"""Within these limits, a poll may take twice as long as the previous one.

After a timeout, the process is polled over a new connection. With TLS or a tunnel, that alone can take seconds."""


def record_peers(history: History, peers: Iterable[Peer]) -> None:
    """Record the group of each peer, so that the verdict knows which replicas must have a message."""
    for peer in peers:
        if peer.address is not None:
            history.add_peer(peer.address, peer.group)


class ElectionWatcher:
    """Polls a group's peers, their brokers and all NameServers every ``WATCH_INTERVAL_S`` during the ``with`` block.

    ``leader`` is the leader before the fault. ``on_event`` is called for each step, by the thread that saw it, with the
    parameters of :meth:`Injection.record`. Each process is polled by its own thread over its own connections, so a
    frozen process does not delay the others.
    """

    def __init__(self, cluster: Cluster, *, leader: Peer, on_event: Callable[..., None]) -> None:
        self._peer_set = cluster.peer_set
        self._nameservers = cluster.nameservers
        self._group = leader.group
        self._peers = {peer.id: peer for peer in cluster.peer_set.of(leader.group)}
        self._leader: Peer | None = leader
        self._missing: set[str] = set()
        """The steps that the leader has not completed."""
        # The last answers:
        self._voters = cluster.peer_set.replication.voters(list(self._peers.values()))
        self._votes: dict[str, str | None] = dict.fromkeys(self._voters, leader.id)
        self._masters: dict[str, bool] = {}
        self._routes: dict[str, str | None] = {}
        self._views = {voter: f"{voter} has not answered" for voter in self._voters}
        """The result of each voter's last poll, for error messages."""
        self._on_event = on_event
        self._pool = ChannelPool(connect_timeout_s=_MAX_POLL_TIMEOUT_S, security=cluster.security)
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._threads: list[threading.Thread] = []

    def __str__(self) -> str:
        """Return the leader that each voter names, or why its last poll failed."""
        return "; ".join(self._views.values())

    def __enter__(self) -> Self:
        for address in self._nameservers:
            self._watch(address, partial(self._broker_zero, address), self._routes, forget=True)
        for voter in self._voters:
            self._watch(voter, partial(self._vote, voter), self._votes)
        for peer in self._peers.values():
            if peer.address is not None:
                self._watch(peer.id, partial(self._leads, peer.address), self._masters)
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        for thread in self._threads:
            thread.join()
        self._pool.close()

    def stop(self) -> None:
        """Stop reporting events."""
        with self._lock:
            self._stopping.set()

    def _vote(self, voter: str, timeout_s: float) -> str | None:
        peers = tuple(self._peers.values())
        try:
            view = self._peer_set.replication.view(self._pool, self._voters[voter], peers, timeout_s=timeout_s)
        except RmqkitError as error:
            self._views[voter] = f"{voter} could not be asked: {error.what}"
            raise
        self._views[voter] = f"{voter} names {view.leader_id or 'nobody'}"
        return view.leader_id

    def _leads(self, address: str, timeout_s: float) -> bool:
        return BrokerClient(self._pool, address, timeout_s=timeout_s).leads()

    def _broker_zero(self, nameserver: str, timeout_s: float) -> str | None:
        broker = NameServerClient(self._pool, nameserver, timeout_s=timeout_s).cluster_info().brokers.get(self._group)
        return broker.addresses.get(0) if broker is not None else None

    def _watch[T](self, name: str, ask: Callable[[float], T], answers: dict[str, T], *, forget: bool = False) -> None:
        """Poll one process in a new thread. If a poll fails, its previous answer stays valid, unless ``forget``."""

        def record(answer: dict[str, T]) -> None:
            if forget:
                answers.pop(name, None)
            answers.update(answer)

        thread = threading.Thread(target=self._poll, args=(name, ask, record), daemon=True, name=f"rmqkit-watch-{name}")
        self._threads.append(thread)
        thread.start()

    def _poll[T](self, name: str, ask: Callable[[float], T], record: Callable[[dict[str, T]], None]) -> None:
        """Record the answers of one process, and report the steps that they complete, with the precision of a poll."""
        answered_ns = time.monotonic_ns()
        timeout_s = _MIN_POLL_TIMEOUT_S
        while not self._stopping.is_set():
            asked_ns = time.monotonic_ns()
            try:
                answer = {name: ask(timeout_s)}
            except RmqkitError:
                answer = {}
            now_ns = time.monotonic_ns()
            with self._lock:
                if self._stopping.is_set():
                    return
                votes = dict(self._votes)
                record(answer)
                lost = [(LEADER_LOST, voter) for voter, vote in votes.items() if vote not in (None, self._votes[voter])]
                for step, subject in (*lost, *self._steps()):
                    target = self._peer_set.name_of(self._group, subject)
                    self._on_event(step, target, at_ns=now_ns, within_s=(now_ns - answered_ns) / 1e9)
            if answer:
                answered_ns = asked_ns
            took_s = (now_ns - asked_ns) / 1e9
            timeout_s = min(max(2 * took_s, _MIN_POLL_TIMEOUT_S), _MAX_POLL_TIMEOUT_S)
            self._stopping.wait(max(0.0, WATCH_INTERVAL_S - took_s))

    def _steps(self) -> Iterator[tuple[str, str]]:
        """Yield the steps that are complete according to the answers, and the id of the leader."""
        leader_id, count = Counter(self._votes.values()).most_common(1)[0]
        leader = self._peers.get(leader_id or "") if 2 * count > len(self._votes) else None
        if leader != self._leader:
            self._leader = leader
            self._missing = {SERVING, REGISTERED}
            if leader is not None:
                yield ELECTED, leader.id
        if leader is None:
            return
        complete = {SERVING: self._masters.get(leader.id), REGISTERED: {*self._routes.values()} == {leader.address}}
        for step in (SERVING, REGISTERED):
            if step in self._missing and complete[step]:
                self._missing.discard(step)
                yield step, leader.id


HEALTHY_TIMEOUT_S = 5.0


@dataclass(slots=True, repr=False)
class Injection:
    """A fault that was injected, and the events that followed. ``events`` grows until the block has ended."""

    fault: Fault
    targets: tuple[Peer, ...]
    target: str
    """The targets as people see them: peers, or NameServers."""
    peer_set: PeerSet = field(default_factory=lambda: PeerSet(()))
    history: History = field(default_factory=History)
    started_ns: int = field(default_factory=time.monotonic_ns)
    events: list[Event] = field(default_factory=list)
    packets: int | None = None
    """Number of packets that matched the fault's rules, set by the revert; None without rules or if unknown."""
    results: list[Any] = field(default_factory=list)
    """What the calls of ``rmq_kill_leader(during=...)`` returned."""
    errors: list[Exception] = field(default_factory=list)
    """What its other calls raised."""
    stored_anyway: list[Exception] = field(default_factory=list)
    """The errors of those calls during which a broker stored a message that the service sent through the sandbox."""
    _revert: Revert | None = None
    _applied_ns: int = 0
    _reaction: Reaction | None = None

    @property
    def hits(self) -> int | None:
        """How often a message fault has hit so far; None for other faults."""
        return self._revert.hits() if isinstance(self._revert, CountedRevert) else None

    @property
    def is_used_up(self) -> bool:
        """Whether a message fault has had all its ``times``, and hits nothing more."""
        return isinstance(self._revert, CountedRevert) and self._revert.is_used_up()

    @property
    def victim(self) -> Peer:
        """The first peer that the fault was applied to. Raises LookupError if it was not applied to a peer."""
        if not self.targets:
            raise LookupError(f"the {self.fault.kind} of {self.target} was not applied to a broker")
        return self.targets[0]

    @property
    def elected(self) -> tuple[Peer, ...]:
        """Every leader that was elected in place of a target, in order."""
        names = [name.rpartition("/") for event in self.events if event.step == ELECTED for name in event.brokers]
        leaders = [self.peer_set.one(peer, group=group or None) for group, _, peer in names]
        return tuple(leader for leader in leaders if leader not in self.targets)

    @property
    def successor(self) -> Peer:
        """The leader that was elected last. Raises LookupError if none was."""
        if not self.elected:
            raise LookupError(f"no new leader was recorded ({self}); to wait for one, inject with failover=True")
        return self.elected[-1]

    @property
    def successors(self) -> list[str]:
        """The name of the last new leader of each group."""
        return [*{peer.group: self.peer_set.name_of(peer.group, peer.id) for peer in self.elected}.values()]

    @property
    def elections(self) -> int:
        """Number of elections until the leadership was stable."""
        return len(self.elected)

    @property
    def failover_s(self) -> float:
        """Seconds from the fault to the first message that the successor acknowledged. Raises KeyError until then."""
        return self.at(PROBE_ACKED)

    def at(self, step: str) -> float:
        """Return the seconds from the start of the fault until a step was complete.

        Raises KeyError if the step has not happened.
        """
        for event in reversed(self.events):
            if event.step == step:
                return self.seconds(event)
        raise KeyError(step)

    def seconds(self, event: Event) -> float:
        """Return the seconds from the start of the fault until ``event`` was complete."""
        return (event.at_ns + event.took_ns - self.started_ns) / 1e9

    def record(self, step: str, *brokers: str, **details: Any) -> None:
        """Add an event about ``brokers`` to the history, by default about the targets.

        ``details`` are further parameters of :meth:`History.add_fault_event`.
        """
        if not brokers:
            brokers = tuple(self.peer_set.name_of(peer.group, peer.id) for peer in self.targets)
            details["target"] = self.target
        self.events.append(self.history.add_fault_event(self.fault.kind, step, *brokers, **details))

    def apply(self, cluster: Cluster, interceptor: object, spares: Callable[[str, str], bool] | None) -> None:
        """Apply the fault. Called by :func:`inject`."""
        self.started_ns = time.monotonic_ns()
        if not self.fault.applies_quickly:
            self.record(INJECTED)
            self._revert = self.fault.apply(cluster, self.targets)
            return
        # Signals wait until the revert function is known.
        with signals_deferred():
            if self.fault.needs_interceptor and interceptor is not None:
                self._revert = self.fault.apply_in(interceptor, spares)
            else:
                self._revert = self.fault.apply(cluster, self.targets)
            self._applied_ns = time.monotonic_ns()
        self.record(INJECTED, at_ns=self.started_ns, took_s=(self._applied_ns - self.started_ns) / 1e9)

    def wait_before_revert(self, cluster: Cluster) -> None:
        """Wait until the fault can be reverted. Called by :func:`inject`."""
        lasted_s = (time.monotonic_ns() - self.started_ns) / 1e9
        self._reaction = self.fault.wait_for_reaction(cluster, self.targets, lasted_s=lasted_s)
        self.fault.wait_before_revert(cluster, self.targets)
        if isinstance(self._revert, CountedRevert):
            self._revert.wait()

    def revert(self, cluster: Cluster, groups: Iterable[str]) -> None:
        """Revert the fault. Called by :func:`inject`."""
        ended_ns = time.monotonic_ns()
        effect = self._revert() if self._revert is not None else None
        self.packets = effect if isinstance(effect, int) else None
        if self.targets:
            cluster.leader_epoch += 1
        for group in groups:
            cluster.mark_recovering(group)
        needs_check = self._revert is not None and Reaction.SEEN not in (effect, self._reaction)
        if 0 in (self.packets, self.hits) or (needs_check and not self._was_noticeable(cluster, ended_ns)):
            self.record(NO_EFFECT)
        if any(event.step == INJECTED for event in self.events):
            self.record(FAULT_UNDONE)

    def _was_noticeable(self, cluster: Cluster, ended_ns: int) -> bool:
        since_ns = self._applied_ns or self.started_ns
        names = {name for peer in self.targets for name in (peer.id, f"{peer.group}/{peer.id}", peer.address)}
        read = {item.topic for item in self.history.ranges if item.replica in names and item.at_ns >= since_ns}
        return self.fault.is_noticeable(cluster, lasted_s=(ended_ns - since_ns) / 1e9, topics_read=read)

    def __str__(self) -> str:
        events = sorted((event for event in self.events if event.step != LEADER_LOST), key=self.seconds)
        steps = ", ".join(
            f"{event.step}{'' if event.target == self.target else f' {event.target}'} {self.seconds(event):.1f} s"
            for event in events
        )
        return f"{self.fault.kind} of {self.target}: {steps}"

    def __repr__(self) -> str:
        """Return a short text, because pytest shows it with every failed assertion on ``failover_s``."""
        return f"<{self.fault.kind} of {self.target}{f' -> {self.elected[-1]}' if self.elected else ''}>"


class FaultBlock:
    """A fault that lasts for a ``with`` or ``async with`` block.

    ``async with`` does not block the event loop, unless its task is cancelled while the fault is injected or undone.
    A block that is never entered injects nothing. That is an error at the end of the test or of the cluster.
    """

    def __init__(self, cluster: Cluster, fault: Fault | str, manager: AbstractContextManager[Injection]) -> None:
        self._manager = manager
        self._unentered = cluster.unentered_faults
        self._unentered[self] = str(fault)

    def __enter__(self) -> Injection:
        self._unentered.pop(self, None)
        return self._manager.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._manager.__exit__(*error)

    async def __aenter__(self) -> Injection:
        with ExitStack() as stack:  # undoes the fault if the task is cancelled meanwhile
            injection = await _finish_in_thread(lambda: stack.enter_context(self))
            stack.pop_all()
        return injection

    async def __aexit__(self, *error: Any) -> None:
        await _finish_in_thread(lambda: self.__exit__(*error))


async def _finish_in_thread[T](function: Callable[[], T]) -> T:
    """Like ``asyncio.to_thread``, but a cancelled task waits for the function, so that no fault outlasts its test."""
    with ThreadPoolExecutor(1, thread_name_prefix="rmqkit-fault") as pool:
        return await asyncio.shield(asyncio.wrap_future(pool.submit(function)))


def inject(
    cluster: Cluster,
    fault: Fault,
    *,
    interceptor: object = None,
    spares: Callable[[str, str], bool] | None = None,
    history: History | None = None,
    allow_quorum_loss: bool = False,
    timeout_s: float | None = None,
    watch: bool = False,
    failover: bool = False,
    wait: bool = True,
) -> FaultBlock:
    """Inject a fault into a healthy cluster, revert it at the end of the block, and wait for the recovery.

    A message fault hits the clients of ``interceptor``, which ``Sandbox.inject`` passes. ``spares`` gets a client's
    group and a topic, and returns True if the fault must leave them alone.

    Every step is recorded in ``history``. ``watch`` also records each change of leader, which sends up to 50 requests
    per second to each process. With ``failover`` the block starts when a new leader has acknowledged a message; until
    then changes of leader are recorded, and each step of a failover is logged. ``timeout_s``
    limits the failover and the recovery separately. Without ``wait``, the next fault or ``Cluster.wait_recovered``
    waits for the recovery.

    Raises ReadOnlyClusterError if rmqkit cannot act on the cluster; NotSupportedError if the fault is not possible
    there; FaultError if the cluster is not healthy, a group would lose its majority without ``allow_quorum_loss``, or
    no new leader serves; NotFoundError for an unknown name; UsageError for invalid targets; NotReadyError if the
    cluster does not recover.
    """
    history = history or History()

    @contextmanager
    def injected() -> Iterator[Injection]:
        if not history.peers:
            record_peers(history, cluster.peers)
        with recording_restarts(cluster, history):  # the recovery from an earlier fault may need one
            targets, leaders = _check_injectable(cluster, fault, allow_quorum_loss=allow_quorum_loss, failover=failover)
        groups = [leader.group for leader in leaders]
        target = fault.target_text(cluster, targets)
        injection = Injection(fault, targets, target, cluster.peer_set, history)
        with sigterm_as_exception(), ExitStack() as stack:
            stack.enter_context(
                cluster.reporting_restarts(lambda peer: injection.record(RESTARTED, _name(cluster, peer)))
            )
            stack.enter_context(_out_of_service(cluster, fault, targets))
            watched = leaders if watch or failover else []
            watchers = [ElectionWatcher(cluster, leader=leader, on_event=injection.record) for leader in watched]
            for watcher in watchers:
                stack.enter_context(watcher)
            with ensure_reverted(lambda: injection.revert(cluster, groups), what=f"bringing {target} back"):
                injection.apply(cluster, interceptor, spares)
                if failover:
                    # A host may have no leader at all. Other faults of followers can cause an election.
                    hit = [leader.group for leader in leaders if leader in targets]
                    if hit or not getattr(fault, "target", "").startswith(HOST):
                        _wait_failover(cluster, injection, watchers, groups=hit, timeout_s=timeout_s)
                yield injection
                injection.wait_before_revert(cluster)
            if wait:
                for group in groups:
                    cluster.wait_caught_up(group, timeout_s=timeout_s)
        if wait and groups:
            injection.record(CAUGHT_UP)

    return FaultBlock(cluster, fault, injected())


def recording_restarts(cluster: Cluster, history: History) -> AbstractContextManager[None]:
    """During the block, record each replica that is restarted because it stays outside the SyncStateSet.

    :func:`inject` does this by itself, but misses restarts after it has returned.
    """
    return cluster.reporting_restarts(lambda peer: history.add_fault_event("recovery", RESTARTED, _name(cluster, peer)))


def _name(cluster: Cluster, peer: Peer) -> str:
    return cluster.peer_set.name_of(peer.group, peer.id)


def _check_injectable(
    cluster: Cluster, fault: Fault, *, allow_quorum_loss: bool, failover: bool
) -> tuple[tuple[Peer, ...], list[Peer]]:
    """Return the targets of a fault and the leaders of its groups. Raises an error if the fault is not possible."""
    if reason := fault.unsupported_reason(cluster):
        if not cluster.services:
            cluster.require_control()
        raise cannot_here(fault, reason)
    reason = cluster.peer_set.replication.no_election_reason
    if failover and reason:
        hint = "test failovers with --mode dledger or controller (--rmq-mode)"
        raise NotSupportedError(f"cannot {fault} and wait for the next leader: {reason}", hint=hint)
    leaders = [wait_healthy(cluster, group) for group in fault.groups(cluster)]
    targets = fault.targets(cluster)
    for peers in fault.out_of_service(targets):
        check_quorum(cluster, peers, allow_quorum_loss=allow_quorum_loss)
    return targets, leaders


def kill_leader(
    cluster: Cluster,
    *,
    group: str | None = None,
    history: History | None = None,
    timeout_s: float | None = None,
    wait: bool = True,
) -> FaultBlock:
    """Kill the leader of ``group`` with SIGKILL. The block starts when its successor has acknowledged a message.

    At the end the killed peer is started again. See :func:`inject` for the parameters and the errors.
    """
    fault = Kill("leader", group=group)
    return inject(cluster, fault, history=history, timeout_s=timeout_s, failover=True, wait=wait)


def stop_leader(
    cluster: Cluster,
    *,
    group: str | None = None,
    history: History | None = None,
    timeout_s: float | None = None,
    wait: bool = True,
) -> FaultBlock:
    """Stop the leader of ``group`` with SIGTERM; otherwise the same as :func:`kill_leader`."""
    fault = Stop("leader", group=group)
    return inject(cluster, fault, history=history, timeout_s=timeout_s, failover=True, wait=wait)


def _wait_failover(
    cluster: Cluster,
    injection: Injection,
    watchers: Sequence[ElectionWatcher],
    *,
    groups: Sequence[str],
    timeout_s: float | None,
) -> None:
    """Wait until a new leader serves, is registered and has acknowledged a message. Then stop watching.

    Each of ``groups`` needs a new leader; if there are none, any group does.
    """
    logger.info("  fault injected; waiting for a new leader")
    check_alive = throttled(cluster.check_alive, interval_s=1.0)  # more often would disturb the measured times

    def probe() -> bool | Pending:
        check_alive()
        views = "; ".join(map(str, watchers))
        elected = injection.elected
        successors = {peer.group: peer for peer in elected}
        if not elected or not successors.keys() >= set(groups):
            return Pending(f"no majority of the peers names a new leader: {views}")
        if missing := _missing_step(injection, successors.values()):
            return Pending(f"{missing} ({views})")
        began_ns = time.monotonic_ns()
        answers = [probe_write(cluster.pool, peer, timeout_s=3.0) for peer in successors.values()]
        if failed := [answer for answer in answers if not isinstance(answer, Acknowledged)]:
            return failed[0]
        if injection.elected != elected:
            return Pending(f"{injection.successor} was elected after {elected[-1]}")
        for watcher in watchers:
            watcher.stop()
        now_ns = time.monotonic_ns()  # later than every event that was seen
        injection.record(
            PROBE_ACKED,
            *injection.successors,
            at_ns=now_ns,
            within_s=(now_ns - began_ns) / 1e9,
        )
        return True

    try:
        wait_until(
            probe,
            label="a new leader acknowledges a message",
            timeout_s=timeout_s or cluster.timeout_s + cluster.peer_set.replication.extra_failover_s,
            interval_s=POLL_INTERVAL_S,
        )
    except WaitTimeoutError as error:
        raise FaultError(
            f"{injection.fault.kind} of {injection.target}: no new leader acknowledged a message within "
            f"{error.waited_s:.0f} s",
            details=[f"reached: {', '.join(_completed_steps(injection))}", f"last seen: {error.last_seen}"],
            hint="`rmqkit status` shows each peer's view; a majority must be running, and rmqkit must reach it",
        ) from error
    cluster.leader_epoch += 1
    for leader in {peer.group: peer for peer in injection.elected}.values():
        for wait in cluster.after_failover:
            wait(leader)


def _missing_step(injection: Injection, successors: Iterable[Peer]) -> str:
    """Describe the first step that a new leader has not completed; "" if there is none."""
    for peer in successors:
        for step in (SERVING, REGISTERED):
            if step not in _completed_steps(injection, peer.group):
                return f"{peer} is elected; waiting for step {step}"
    return ""


def _completed_steps(injection: Injection, group: str = "") -> list[str]:
    """Return the steps of the latest failover. A new leader may step down, and another one be elected (dledger #60)."""
    steps = [INJECTED]
    for event in list(injection.events):
        if group and event.broker_groups and group not in event.broker_groups:
            continue
        if event.step == ELECTED:
            steps = [INJECTED, ELECTED]
        elif event.step in (SERVING, REGISTERED):
            steps.append(event.step)
    return steps


def check_quorum(cluster: Cluster, targets: Sequence[Peer], *, allow_quorum_loss: bool) -> None:
    """Raise FaultError if a group has no majority without ``targets``, unless that is allowed.

    Peers that another fault keeps out of service count as down. A peer that is cut off still runs, and names its old
    leader for six seconds.
    """
    if allow_quorum_loss:
        return
    group = cluster.peer_set.of(targets[0].group)
    if others := [peer for peer in targets if peer not in group]:
        check_quorum(cluster, others, allow_quorum_loss=False)
        targets = [peer for peer in targets if peer in group]
    running = {peer for peer in group if peer not in targets and _is_up(cluster, peer)}
    # If a link is cut, either end may be out of service. Assume the choice that leaves more peers.
    remaining = max(len(running.difference(*excluded)) for excluded in product(*cluster.excluded_by_faults))
    if remaining < cluster.peer_set.replication.acknowledged_copies(len(group)):
        hint = "if that is intended, set allow_quorum_loss"
        raise FaultError(
            f"no majority without {', '.join(map(str, targets))}: {remaining} of {len(group)} peers of "
            f"{group[0].group} would be in service",
            hint=f"bring the other peers back first; or, {hint}" if remaining + len(targets) < len(group) else hint,
        )


def _is_up(cluster: Cluster, peer: Peer) -> bool:
    """Return whether a peer runs. If rmqkit cannot inspect its process, the peer is asked over the network."""
    if peer.service:
        state = cluster.state(peer)
        return state.running and not state.paused
    view = fetch_peer_status(cluster.pool, peer, cluster.peer_set, timeout_s=2.0, metrics=False)
    return not view.leadership_error and not view.broker_error


@contextmanager
def _out_of_service(cluster: Cluster, fault: Fault, targets: Sequence[Peer]) -> Iterator[None]:
    """During the block, record for :func:`check_quorum` which running peers ``fault`` keeps out of service."""
    peer_sets = tuple(fault.out_of_service(targets)) if fault.targets_are_cut_off else ()
    if not peer_sets:
        yield
        return
    cluster.excluded_by_faults.append(peer_sets)
    try:
        yield
    finally:
        cluster.excluded_by_faults.remove(peer_sets)


def wait_healthy(cluster: Cluster, group: str | None) -> Peer:
    """Return the leader of a healthy group. Raises NoLeaderError or FaultError if it is not healthy.

    A single answer may be late on a busy machine, so the group has ``HEALTHY_TIMEOUT_S`` seconds to be healthy.
    """
    name = cluster.peer_set.group_name(group)
    cluster.wait_recovered(name)
    status = None

    def probe() -> Peer | Pending:
        nonlocal status
        status = cluster.status().group(name)
        return status.leader if status.leader is not None and status.healthy else Pending(status.summary)

    try:
        return wait_until(probe, label=f"{name} is healthy before the fault", timeout_s=HEALTHY_TIMEOUT_S)
    except WaitTimeoutError as error:
        hint = "wait until every peer has joined (`Cluster.wait_ready`, `rmqkit status --watch`)"
        if status is None or status.leader is None:
            raise NoLeaderError(f"{name} has no leader before the fault: {error.last_seen}", hint=hint) from error
        raise FaultError(f"{name} is not healthy before the fault: {error.last_seen}", hint=hint) from error
