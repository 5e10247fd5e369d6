"""Process faults: kill, stop, restart or freeze brokers and NameServers; transfer leadership."""

import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import ClassVar, Self

from rmqkit.client.broker import Capabilities
from rmqkit.cluster.backends import features
from rmqkit.cluster.cluster import Cluster, start_after_terminate, wait_exited
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.replication.mode import TRANSFER_TIMEOUT_S
from rmqkit.cluster.spec.broker_conf import broker_config
from rmqkit.errors import EngineError, FaultError, NotFoundError, UsageError, WaitTimeoutError
from rmqkit.faults.fault import Fault, Features, PeerFault, Revert, apply_to_all, ensure_reverted, reverted_on_error
from rmqkit.waiting import Pending, wait_until

FREEZE_TIMEOUT_S = 10.0
_REGISTER_MS = 30_000
"""The default of registerNameServerPeriod."""


@dataclass(frozen=True, slots=True)
class ProcessFault(PeerFault):
    """A fault that targets the processes of peers."""

    scopes: ClassVar[tuple[str, ...]] = ("group", "groups", "host")

    def candidates(self, cluster: Cluster) -> Sequence[str]:
        return [*PeerFault.candidates(self, cluster), *self.nameservers(cluster)]

    def processes(self, cluster: Cluster, targets: Sequence[Peer]) -> list[Peer | str]:
        """Return the targets, and the NameServers of their host if that is hit."""
        return [*targets, *self.nameservers(cluster)]

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        """Return the peers. Raises NotFoundError if rmqkit cannot control a peer's process."""
        targets = PeerFault.targets(self, cluster)
        cluster.require_control(*targets)
        return targets


@dataclass(frozen=True, slots=True)
class Kill(ProcessFault):
    """Kill peers with SIGKILL. The revert starts them again, with their stores."""

    kind: ClassVar[str] = "kill"
    requires: ClassVar[Features] = (features.KILL,)

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        return apply_to_all(self.processes(cluster, targets), cluster.kill, cluster.start_process)


@dataclass(frozen=True, slots=True)
class KillWithLateElection(Kill):
    """Kill peers, and freeze the rest of their group for ``delay_s``, as if it needed that long to notice."""

    requires: ClassVar[Features] = (features.KILL, features.PAUSE)
    applies_quickly: ClassVar[bool] = False
    delay_s: float = field(default=0.0, kw_only=True)

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        others = [peer for peer in cluster.peer_set.of(targets[0].group) if peer not in targets]
        resume = apply_to_all(others, partial(freeze, cluster), partial(thaw, cluster))
        with ensure_reverted(resume, what="resuming the other peers"):
            revert = Kill.apply(self, cluster, targets)
            with reverted_on_error(revert):
                time.sleep(self.delay_s)
        return revert


@dataclass(frozen=True, slots=True)
class Stop(ProcessFault):
    """Stop peers with SIGTERM, as in an orderly shutdown. The revert starts them again.

    RocketMQ's broker exits after four to five seconds. Only with rmqkit's fixes does it transfer its leadership, and
    in a deployment it then serves its clients for up to 33 s.
    """

    kind: ClassVar[str] = "stop"
    requires: ClassVar[Features] = (features.STOP,)

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        return apply_to_all(
            self.processes(cluster, targets), cluster.terminate, partial(start_after_terminate, cluster)
        )

    def wait_before_revert(self, cluster: Cluster, targets: Sequence[Peer]) -> None:
        """Let each target finish its shutdown before it is started again."""
        for peer in self.processes(cluster, targets):
            wait_exited(cluster, peer)


@dataclass(frozen=True, slots=True)
class Restart(ProcessFault):
    """Kill peers with SIGKILL and start each again at once, as a restart policy does.

    With stock timing, the others need seconds to miss a leader, so the restarted peer often leads again. It
    may then assign queue offsets twice, unless it has ``brokerRole=SLAVE``, as rmqkit's brokers do
    (docs/known-bugs.md).
    """

    kind: ClassVar[str] = "restart"
    requires: ClassVar[Features] = (features.KILL,)

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        """Kill and start each target. The revert starts them once more, which does nothing to a running peer."""

        def restart(peer: Peer | str) -> None:
            cluster.kill(peer)
            cluster.start_process(peer)

        return apply_to_all(self.processes(cluster, targets), restart, cluster.start_process)


@dataclass(frozen=True, slots=True)
class Pause(ProcessFault):
    """Freeze peers, as a long garbage collection or a stalled hypervisor does. The revert resumes them.

    No connection breaks, so a frozen leader is replaced later than a killed one. After it resumes, it still believes
    for a moment that it leads, and may register as broker 0 over its successor.
    """

    kind: ClassVar[str] = "pause"
    requires: ClassVar[Features] = (features.PAUSE,)

    def min_duration_s(self, cluster: Cluster) -> float:  # noqa: ARG002
        """Return a time that is longer than the pauses that a healthy JVM has anyway."""
        return 0.1

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        return apply_to_all(self.processes(cluster, targets), partial(freeze, cluster), partial(thaw, cluster))


@dataclass(frozen=True, slots=True)
class RollingRestart(Fault):
    """Restart every peer of ``group`` in turn, followers first, as in an upgrade.

    Each restart is followed by a wait until all peers have caught up. The block starts after the last restart, which
    takes one to three minutes in total. Nothing is left to revert.
    """

    kind: ClassVar[str] = "rolling-restart"
    requires: ClassVar[Features] = (features.STOP,)
    applies_quickly: ClassVar[bool] = False
    group: str | None = None

    def groups(self, cluster: Cluster) -> tuple[str, ...]:
        return (cluster.peer_set.group_name(self.group),)

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        """Return every peer, the leader last."""
        leader = cluster.leader(self.group)
        return (*(peer for peer in cluster.peer_set.of(leader.group) if peer != leader), leader)

    def out_of_service(self, targets: Sequence[Peer]) -> Iterable[Sequence[Peer]]:
        """Return each peer by itself, because one is down at a time."""
        return [(peer,) for peer in targets]

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        """Restart each target. If a restart fails, that peer is started again."""
        for peer in targets:
            with ensure_reverted(partial(start_after_terminate, cluster, peer), what=f"bringing {peer} back"):
                cluster.terminate(peer)
                wait_exited(cluster, peer)
            cluster.wait_caught_up(peer.group)
        return lambda: None

    def describe(self) -> str:
        return f"restart every peer of {self.group} in turn" if self.group else "restart every peer in turn"


@dataclass(frozen=True, slots=True)
class TransferLeadership(PeerFault):
    """Transfer the leadership of a group to ``target``, a single follower. The transfer is not reverted.

    Needs RocketMQ 4.8.0 (DLedger 0.2).
    """

    kind: ClassVar[str] = "transfer"
    scopes: ClassVar[tuple[str, ...]] = ("group",)
    targets_stay_available: ClassVar[bool] = True
    random_targets: ClassVar[tuple[str, ...]] = ()
    target: str = "follower"

    def unsupported_reason(self, cluster: Cluster) -> str:
        if reason := PeerFault.unsupported_reason(self, cluster):
            return reason
        capabilities = Capabilities(cluster.pool)
        for group in self.groups(cluster):
            replication = cluster.peer_set.replication
            if reason := replication.transfer_unsupported_reason(capabilities, cluster.peer_set.of(group)):
                return reason if replication.no_election_reason else f"{reason}; use version 4.8.0 or later (4.9.8)"
        return ""

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        if self.target.rpartition("/")[2] == "leader":
            raise UsageError(
                "leadership cannot be transferred to the current leader", hint="name another peer, or follower"
            )
        targets = PeerFault.targets(self, cluster)
        if len(targets) != 1:
            raise UsageError(
                f"leadership cannot be transferred to {len(targets)} peers", hint="name one peer, or follower"
            )
        return targets

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        """Repeat the request until the target leads. Some errors are temporary, for example if the target is behind."""
        target = targets[0]
        leader = cluster.leader(target.group)
        if target == leader:
            raise UsageError(f"{target} already leads {target.group}", hint="name another peer, or follower")

        try:
            peers = cluster.peer_set.of(target.group)
            cluster.peer_set.replication.transfer_leadership(cluster.pool, target, peers, timeout_s=TRANSFER_TIMEOUT_S)
        except WaitTimeoutError as error:
            raise FaultError(
                f"leadership of {target.group} did not move from {leader} to {target} within {error.waited_s:.0f} s: "
                f"{error.last_seen}",
                hint="`rmqkit status` shows each peer's view; lower the send rate so that the follower can keep up",
            ) from error
        return lambda: None

    def describe(self) -> str:
        to = f"a {self.target}" if self.target == "follower" else self.target
        return f"transfer leadership to {to}" + (f" of {self.group}" if self.group else "")


@dataclass(frozen=True, slots=True)
class NameServerFault(Fault):
    """A NameServer fault. ``target`` is "all", "one" (``seed`` determines which) or a name such as "namesrv0"."""

    target: str = "all"
    seed: int = 0

    def unsupported_reason(self, cluster: Cluster) -> str:
        """Check that rmqkit can act on every NameServer of the cluster."""
        if reason := Fault.unsupported_reason(self, cluster):
            return reason
        reachable = len(cluster.nameserver_services)
        total = len(cluster.nameservers)
        if reachable < total:
            return (
                cluster.read_only_reason or f"rmqkit can act on only {reachable} of this cluster's {total} NameServers"
            )
        if self.target == "all" and cluster.unnamed_nameservers:
            return (
                f"the Compose project has NameServers that were not named ({', '.join(cluster.unnamed_nameservers)}), "
                "but that brokers also use; name them all (host:port;host:port), or target a single NameServer"
            )
        return ""

    def candidates(self, cluster: Cluster) -> Sequence[str]:
        return cluster.nameserver_services

    def targets(self, cluster: Cluster) -> tuple[Peer, ...]:
        self.names(cluster)  # rejects an unknown name before anything is changed
        return ()

    def target_text(self, cluster: Cluster, targets: Sequence[Peer]) -> str:  # noqa: ARG002
        return ",".join(self.names(cluster))

    def names(self, cluster: Cluster) -> tuple[str, ...]:
        """Return the NameServers that match ``target``. Raises NotFoundError for an unknown name."""
        names = cluster.nameserver_services
        if self.target == "all":
            return names
        if self.target == "one" and names:
            return (Random(self.seed).choice(names),)
        if self.target not in names:
            raise NotFoundError(
                f"there is no NameServer {self.target!r}",
                hint=f"NameServers: {', '.join(names) or 'none'}; or one, all",
            )
        return (self.target,)

    def describe(self) -> str:
        verb = self.kind.removeprefix("nameserver-")
        target = {"all": "every NameServer", "one": "a NameServer"}.get(self.target, f"NameServer {self.target}")
        return f"{verb} {target}"

    @classmethod
    def random(cls, rng: Random) -> Self:
        return cls(target=rng.choice(("all", "one")), seed=rng.randrange(2**32))


@dataclass(frozen=True, slots=True)
class NameServerKill(NameServerFault):
    """Kill NameServers with SIGKILL. The revert starts them again, with empty tables."""

    kind: ClassVar[str] = "nameserver-kill"
    requires: ClassVar[Features] = (features.KILL,)

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:  # noqa: ARG002
        return apply_to_all(self.names(cluster), cluster.kill, cluster.start_process)


@dataclass(frozen=True, slots=True)
class NameServerPause(NameServerFault):
    """Freeze NameServers. The revert resumes them, with their old tables."""

    kind: ClassVar[str] = "nameserver-pause"
    requires: ClassVar[Features] = (features.PAUSE,)

    def min_duration_s(self, cluster: Cluster) -> float:
        """Return how often brokers register (registerNameServerPeriod). Clients keep their routes for longer."""
        spec = cluster.spec
        configs = [broker_config(spec, group, peer) for group, peer in spec.brokers().values()] if spec else []
        periods = [config.get("registerNameServerPeriod", "") for config in configs]
        period_ms = min((int(text) if text.isdecimal() else _REGISTER_MS for text in periods), default=_REGISTER_MS)
        return min(max(period_ms / 1000, 10.0), 60.0)  # the limits in BrokerController.start

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:  # noqa: ARG002
        return apply_to_all(self.names(cluster), partial(freeze, cluster), partial(thaw, cluster))


def freeze(cluster: Cluster, target: Peer | str) -> None:
    """Freeze a peer or NameServer. Raises EngineError if that fails.

    The engine cannot freeze a process that is waiting for its disk ("unable to freeze"), so this retries for some
    seconds.
    """
    errors: list[EngineError] = []

    def attempt() -> bool | Pending:
        try:
            cluster.pause(target)
        except EngineError as error:
            state = cluster.state(target)
            if state.paused:
                return True
            if not state.running:
                raise
            errors.append(error)
            return Pending(error.what)
        return True

    try:
        wait_until(attempt, label=f"{target} is frozen", timeout_s=FREEZE_TIMEOUT_S, interval_s=0.1)
    except WaitTimeoutError:
        raise errors[-1] from None


def thaw(cluster: Cluster, target: Peer | str) -> None:
    """Resume a frozen peer or NameServer. Does nothing if it is not frozen."""
    try:
        cluster.unpause(target)
    except EngineError:
        if cluster.state(target).paused:
            raise
