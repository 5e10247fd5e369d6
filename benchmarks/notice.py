"""How quickly a leader change is noticed: rmqkit's timeline compared with a tight loop in another process.

The other process polls the surviving peers for METADATA, and records when a majority first reports a new leader. The
difference from the timeline's "elected" is rmqkit's detection delay.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time

from _pairs import options, row

from rmqkit.cluster import Cluster
from rmqkit.errors import RmqkitError
from rmqkit.faults import kill_leader
from rmqkit.history import History
from rmqkit.replication.dledger import RaftClient
from rmqkit.transport.pool import ChannelPool


def tight_loop(task: dict[str, object]) -> None:
    """Print the monotonic time in ns at which the surviving peers first agreed on a new leader."""
    peers = [tuple(peer) for peer in task["peers"]]  # type: ignore[attr-defined]
    with ChannelPool() as pool:
        clients = [RaftClient(pool, raft, group=str(task["group"]), peer_id=name) for name, raft in peers]
        print("ready", flush=True)
        began = time.monotonic()
        while time.monotonic() - began < 120:
            leaders = set()
            for client in clients:
                try:
                    leaders.add(client.metadata().leader_id)
                except RmqkitError:
                    leaders.add(None)
            if len(leaders) == 1 and leaders not in ({None}, {task["victim"]}):
                print(time.monotonic_ns(), flush=True)
                return


def main() -> None:
    """Kill the leader ``--rounds`` times."""
    if len(sys.argv) > 2 and sys.argv[1] == "--loop":
        tight_loop(json.loads(sys.argv[2]))
        return
    chosen = options(__doc__ or "", rounds=5)
    late: list[float] = []
    with Cluster.start(version=chosen.version) as cluster:
        for _ in range(chosen.rounds):
            leader = cluster.leader()
            survivors = [(p.id, p.leadership_address) for p in cluster.peers if p != leader]
            task = json.dumps({"group": leader.group, "victim": leader.id, "peers": survivors})
            with subprocess.Popen(
                [sys.executable, __file__, "--loop", task], stdout=subprocess.PIPE, text=True
            ) as loop:
                assert loop.stdout is not None
                loop.stdout.readline()
                history = History()
                with kill_leader(cluster, history=history):
                    pass
                first = int(loop.stdout.readline())
            noticed = max(fault.at_ns for fault in history.fault_events if fault.step == "elected")
            late.append(max(0.0, (noticed - first) / 1e9))
    row("noticed after the survivors first agreed", late)


if __name__ == "__main__":
    main()
