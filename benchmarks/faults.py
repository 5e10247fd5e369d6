"""Injecting and healing faults: rmqkit compared with the minimum calls needed. Prints a Markdown table.

    python benchmarks/faults.py --version 4.9.8 --rounds 3

The minimum is one engine call for a kill or pause, and two requests to the leader for a leadership transfer. For a
network fault, it is starting a container in the cluster's network, running a command and removing the container; disk
and clock faults do the same with the broker's store. The difference is rmqkit's overhead. It includes checking that the
fault is supported, finding the target, and the shaping, filling or setting itself. It excludes waiting for a healthy
cluster before and after, and for a stopped broker to exit.

rmqkit probes the features of the image and the engine's kernel once per command or test session. The "first time" rows
include this probe, which takes one or two containers.

Full disks and skewed clocks need a special cluster, so they run last, on a second one. Faults that cannot be measured
are listed below the table. After a failure or Ctrl-C, the table shows the results so far.
"""

from __future__ import annotations

import statistics
import sys
import time
from collections.abc import Sequence
from typing import Any, Final

from _pairs import options, timed

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.ownership import Owner
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.sidecar import store_of
from rmqkit.errors import EngineError, RemoteError, RequestTimeoutError
from rmqkit.faults import (
    ClockSkew,
    CutClients,
    CutLink,
    CutNameServer,
    DiskFull,
    Fault,
    Isolate,
    Kill,
    Latency,
    MinorityPartition,
    NameServerKill,
    NameServerPause,
    PacketLoss,
    Pause,
    Restart,
    Ring,
    RollingRestart,
    SlowDisk,
    SlowNetwork,
    Stop,
    TransferLeadership,
)
from rmqkit.faults.fault import Revert
from rmqkit.faults.network import NetworkFault
from rmqkit.faults.process import NameServerFault
from rmqkit.waiting import Pending, wait_until

FAULTS: Final[tuple[Fault, ...]] = (
    Kill("follower"),
    Stop("follower"),
    Restart("follower"),
    Pause("follower"),
    TransferLeadership(),
    NameServerKill(),
    NameServerPause(),
    Isolate("follower"),
    MinorityPartition(),
    Ring(),
    CutLink("n0", to="n1"),
    CutNameServer("follower"),
    CutClients("follower"),
    PacketLoss("follower"),
    SlowNetwork("follower"),
    Latency("follower"),
    SlowDisk("follower"),
)
PREPARED: Final[tuple[Fault, ...]] = (
    DiskFull("follower"),
    # Too small to look like missing heartbeats. Setting it costs the same as a large value.
    ClockSkew("follower", by_s=1),
)
"""Those that a cluster must be made for."""
LOOK_FIRST: Final = (Isolate.kind, SlowNetwork.kind, Latency.kind, SlowDisk.kind)
"""Those with a row "first time", too. What ``isolate`` looks for is what every fault of the network does."""

Times = tuple[float, float]
"""Seconds to inject a fault, and to heal it."""


def ours(cluster: Cluster, fault: Fault) -> Times:
    """Check the fault, find its target, inject and revert it, as rmqkit does."""
    done: list[tuple[Sequence[Peer], Revert]] = []

    def inject() -> None:
        if why := fault.unsupported_reason(cluster):
            raise SystemExit(f"{fault.kind} does not work any more: {why}")
        targets = fault.targets(cluster)
        done.append((targets, fault.apply(cluster, targets)))

    inject_s = timed(inject)
    targets, undo = done[0]
    fault.wait_before_revert(cluster, targets)
    return inject_s, timed(undo)


def bare(cluster: Cluster, engine: DockerBackend, fault: Fault) -> Times:
    """Inject and revert the fault with the minimum calls. The revert time is 0 if there is nothing to revert."""
    follower = cluster.followers()[0]
    nameserver = cluster.nameserver_services[0]
    process = cluster.process_id_of(nameserver if isinstance(fault, NameServerFault) else follower)
    match fault:
        case Kill() | NameServerKill():
            return timed(lambda: engine.kill(process)), timed(lambda: engine.start(process))
        case Restart():
            return timed(lambda: engine.kill(process)) + timed(lambda: engine.start(process)), 0.0
        case Stop():
            stop_s = timed(lambda: engine.kill(process, signal="SIGTERM"))
            fault.wait_before_revert(cluster, (follower,))
            return stop_s, timed(lambda: engine.start(process))
        case Pause() | NameServerPause():
            # The engine gives up on a process that is blocked on its disk, so measure only the successful call.
            pause_s = wait_until(
                lambda: timed(lambda: engine.pause(process)),
                label=f"{process[:12]} is frozen",
                timeout_s=10,
                tolerate=(EngineError,),
            )
            return pause_s, timed(lambda: engine.unpause(process))
        case TransferLeadership():
            leader = cluster.leader()
            return timed(lambda: _transfer_leadership(cluster, leader, follower)), 0.0
    return _run_container(cluster, engine.client.api, fault)


def _transfer_leadership(cluster: Cluster, leader: Peer, target: Peer) -> None:
    """Send two requests: one for the leader's term, and the transfer, which returns once the target leads."""
    raft = cluster.raft(leader)

    def attempt() -> bool | Pending:
        try:
            raft.transfer_leadership(target.id, term=raft.term(other_peer_id=target.id))
        except (RemoteError, RequestTimeoutError) as error:
            # The transfer was either rejected temporarily, or it succeeded and the response is late.
            return cluster.raft(target).metadata().leader_id == target.id or Pending(error.what)
        return True

    wait_until(
        attempt, label=f"{target} leads", timeout_s=20, interval_s=0.01, tolerate=(RemoteError, RequestTimeoutError)
    )


def _run_container(cluster: Cluster, api: Any, fault: Fault) -> Times:
    """Start a container at the fault's location, run a no-op command in it, and remove it."""
    assert cluster.spec is not None
    image, created = cluster.spec.image_ref, list[str]()
    if isinstance(fault, NetworkFault):
        host = api.create_host_config(network_mode=cluster.network_mode, cap_add=["NET_ADMIN"])
        command = ["iptables", "-w", "-S"]
    else:
        host = api.create_host_config(
            network_mode="none", binds=[f"{store_of(cluster, cluster.followers()[0])}:/store"]
        )
        command = ["ls", "/store"]

    def inject() -> None:
        container = api.create_container(
            image,
            entrypoint=["sleep", "60"],
            labels=Owner.current().labels(cluster.name, kept=False),
            host_config=host,
            healthcheck={"test": ["NONE"]},
        )
        created.append(container["Id"])
        api.start(created[0])
        listing = api.exec_create(created[0], command, user="0:0")
        api.exec_start(listing["Id"])
        api.exec_inspect(listing["Id"])

    return timed(inject), timed(lambda: api.remove_container(created[0], force=True, v=True))


class Comparison:
    """The results so far, by table row: pairs of rmqkit's times and those of the minimum calls."""

    def __init__(self, rounds: int) -> None:
        self.rounds = rounds
        self.pairs: dict[str, list[tuple[Times, Times]]] = {}
        self.left_out = {RollingRestart.kind: "it is a minute or two of waiting, and each of its steps is a stop"}

    def measure(self, cluster: Cluster, faults: Sequence[Fault]) -> None:
        """Measure each of ``faults`` that this cluster supports, once per round."""
        engine = cluster.backend
        assert isinstance(engine, DockerBackend)
        # This caches the feature probe.
        whys = {fault.kind: fault.unsupported_reason(cluster) for fault in faults}
        self.left_out |= {kind: why for kind, why in whys.items() if why}
        for number in range(1, self.rounds + 1):
            began = time.monotonic()
            for fault in (fault for fault in faults if not whys[fault.kind]):
                cluster.wait_caught_up()
                mine = ours(cluster, fault)
                cluster.wait_caught_up()
                alone = bare(cluster, engine, fault)
                self.pairs.setdefault(fault.kind, []).append((mine, alone))
                if fault.kind in LOOK_FIRST:
                    first = _for_the_first_time(cluster, fault)
                    self.pairs.setdefault(f"{fault.kind}, first time", []).append((first, alone))
            took_s = time.monotonic() - began
            print(f"round {number} of {self.rounds}, {len(faults)} faults: {took_s:.0f} s", file=sys.stderr, flush=True)

    def table(self) -> str:
        """Format the medians, and list what was not measured."""
        lines = [
            "| fault | inject, direct calls | added by rmqkit | revert, direct calls | added by rmqkit |",
            "|---|---|---|---|---|",
        ]
        for name, pairs in self.pairs.items():
            cells = [
                f"{round(1000 * statistics.median(values))} ms"
                for step in (0, 1)
                for values in ([alone[step] for _, alone in pairs], [mine[step] - alone[step] for mine, alone in pairs])
            ]
            lines.append(f"| {' | '.join([name, *cells])} |")
        without = [f"Without {kind}: {why.rstrip('.')}." for kind, why in self.left_out.items()]
        return "\n".join([*lines, "", *without])


def _for_the_first_time(cluster: Cluster, fault: Fault) -> Times:
    """Measure with a new engine connection and an empty cache, as at the start of a command."""
    with DockerBackend.connect() as engine, Cluster.attach_by_name(cluster.name, backend=engine) as anew:
        anew.wait_caught_up()
        return ours(anew, fault)


def main() -> None:
    """Measure every fault with rmqkit and with the minimum calls, ``--rounds`` times."""
    chosen = options(__doc__ or "", rounds=3)
    compared = Comparison(chosen.rounds)
    try:
        with Cluster.start(version=chosen.version) as cluster:
            compared.measure(cluster, FAULTS)
        with Cluster.start(
            version=chosen.version, spec_overrides={**DiskFull.spec_overrides, **ClockSkew.spec_overrides}
        ) as cluster:
            compared.measure(cluster, PREPARED)
    finally:
        if compared.pairs:
            print(compared.table())


if __name__ == "__main__":
    main()
