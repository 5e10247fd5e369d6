"""The state behind the HTTP API: the faults that were injected through it."""

import re
import threading
from collections.abc import Iterable
from contextlib import ExitStack, closing
from dataclasses import dataclass

from rmqkit.drills.checks import Verdict
from rmqkit.errors import FaultError, NotFoundError, RmqkitError
from rmqkit.faults import Injection, Kill, Step
from rmqkit.history import History
from rmqkit.history.history import NO_EFFECT
from rmqkit.services.api.live import Live
from rmqkit.services.interceptor.exposure import View
from rmqkit.services.sandbox import Sandbox

_JAVA_PROPERTIES = ("rocketmq.namesrv.addr", "rocketmq.name-server", "spring.cloud.stream.rocketmq.binder.name-server")


@dataclass(frozen=True, slots=True)
class Addresses:
    """The addresses for clients, and the variables and Java system properties from which clients read them."""

    namesrv_addr: str
    grpc_endpoint: str
    addressing: str
    environment: dict[str, str]
    java_properties: dict[str, str]

    def seen_in(self, view: View) -> Addresses:
        """Return the addresses for a client outside of this machine or container."""
        return Addresses(
            view.translate(self.namesrv_addr),
            view.translate(self.grpc_endpoint),
            self.addressing,
            {name: view.translate(value) for name, value in self.environment.items()},
            {name: view.translate(value) for name, value in self.java_properties.items()},
        )


@dataclass(frozen=True, slots=True)
class FaultStatus:
    """A fault that was injected through the API. It is active until it is undone. Only message faults have hits.

    One that is `used_up` has had all its `times`, and hits nothing more.
    """

    id: int
    fault: str
    description: str
    target: str
    active: bool
    hits: int | None
    used_up: bool


class Session:
    """Injects and undoes faults in a sandbox, for any number of threads."""

    def __init__(self, sandbox: Sandbox, *, bounded: bool = False) -> None:
        self.sandbox = sandbox
        self.addresses = Addresses(
            sandbox.namesrv_addr,
            sandbox.grpc_endpoint,
            sandbox.addressing,
            sandbox.environment(),
            dict.fromkeys(_JAVA_PROPERTIES, sandbox.namesrv_addr),
        )
        self._injections: dict[int, Injection | FaultStatus] = {}
        """Of a fault that was undone, only the status stays: its trigger may hold messages."""
        self._active: dict[int, ExitStack] = {}
        self._lock = threading.Lock()
        self._closed = False
        self.live = Live(sandbox, bounded=bounded)

    def addresses_for(self, client_host: str, own_host: str) -> Addresses:
        """Return the addresses for a client, given both ends of its connection."""
        exposure = self.sandbox.interceptor.exposure
        if exposure is None:
            return self.addresses
        return self.addresses.seen_in(exposure.view_of(client_host, own_host))

    def with_names(self, error: RmqkitError) -> RmqkitError:
        """Return an error with names in place of the cluster's own addresses, which users of a sandbox never see."""
        cluster = self.sandbox.cluster
        names = {peer.address: f"broker {peer.id}" for peer in cluster.peers}
        names |= dict.fromkeys(cluster.nameservers, "the NameServer")

        def rename(text: str) -> str:
            return re.sub(r"(?:NameServer |broker )?([\w.-]+:\d+)", lambda match: names.get(match[1], match[0]), text)

        return RmqkitError(rename(error.what), hint=error.hint, details=list(map(rename, error.details)))

    def inject(self, step: Step, outage_s: float | None = None) -> FaultStatus:
        """Inject the fault of a step until it is undone. Raises the errors of :func:`~rmqkit.faults.inject`."""
        injecting = self.sandbox.inject(
            step.fault,
            allow_quorum_loss=step.allow_quorum_loss,
            failover=step.failover,
            wait=False,
        )
        with self._lock, ExitStack() as stack:
            if self._closed:
                raise FaultError(f"cannot {step.fault}: rmqkit is ending")
            stack.enter_context(self.sandbox.interceptor.outages_lasting(outage_s))
            fault_id = len(self._injections) + 1
            self._injections[fault_id] = stack.enter_context(injecting)
            self._active[fault_id] = stack.pop_all()
        return self.fault(fault_id)

    def kill_leader(self) -> FaultStatus:
        """Kill the leader until the fault is undone, even in a mode in which no other broker can take over."""
        if any(fault.active and fault.fault == Kill.kind for fault in self.faults()):
            raise FaultError("cannot kill the leader: a broker is still killed", hint="undo that fault first")
        has_no_elections = bool(self.sandbox.cluster.peer_set.replication.no_election_reason)
        return self.inject(Step(Kill("leader"), allow_quorum_loss=has_no_elections))

    def fault(self, fault_id: int) -> FaultStatus:
        """Return the status of a fault. Raises NotFoundError."""
        injection = self._injections.get(fault_id)
        if injection is None:
            raise NotFoundError(f"there is no fault with the id {fault_id}", hint="GET /faults lists the faults")
        if isinstance(injection, FaultStatus):
            return injection
        fault = injection.fault
        active = fault_id in self._active
        return FaultStatus(
            fault_id, fault.kind, str(fault), injection.target, active, injection.hits, injection.is_used_up
        )

    def faults(self) -> list[FaultStatus]:
        """Return all faults, including those that were undone."""
        return [self.fault(fault_id) for fault_id in list(self._injections)]

    def undo(self, ids: Iterable[int], *, wait: bool = True) -> None:
        """Undo the faults that are active, the last one first. ``wait`` for the recovery unless another prevents it."""
        with self._lock, ExitStack() as stack:
            was_broken = self._has_cluster_fault()
            for fault_id in sorted(self._active.keys() & ids):
                stack.callback(self._keep_status, fault_id)
                stack.push(self._active.pop(fault_id))
            recovers = was_broken and not self._has_cluster_fault()
        if wait and recovers:
            self.sandbox.cluster.wait_recovered()

    def _keep_status(self, fault_id: int) -> None:
        self._injections[fault_id] = self.fault(fault_id)

    def _has_cluster_fault(self) -> bool:
        return any(self._injections[fault_id].hits is None for fault_id in self._active)

    def reset(self) -> None:
        """Undo all faults of this session, and begin a new test."""
        self.undo(self._active)
        self.live.reset()
        self.sandbox.begin_test()

    def verdict(self) -> Verdict:
        """Judge the clients of the present test, as if its faults ended now."""
        history = History()
        history.fault_events = list(self.sandbox.history.fault_events)
        for fault in self.faults():
            if fault.active and fault.hits == 0:
                history.add_fault_event(fault.fault, NO_EFFECT, target=fault.target)
        return self.live.verdict(history.fault_events)

    def close(self) -> None:
        """Undo all faults, including one that is being injected, and refuse further ones."""
        self._closed = True
        with closing(self.live):
            self.undo(self._active, wait=False)
