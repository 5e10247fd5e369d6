"""Warm start to the first acknowledged write: rmqkit compared with a bare ``docker run`` of the same containers.

Both start with the image on the engine, and end at the first acknowledged write, which the same client attempts every
20 ms. The bare side does nothing else: no labels, no checks and no named volumes.
"""

from __future__ import annotations

import subprocess
import time

from _pairs import options, ratio, row

from rmqkit.client.outcomes import Acknowledged
from rmqkit.cluster import Cluster
from rmqkit.cluster.build import image_name
from rmqkit.cluster.cluster import new_cluster_name
from rmqkit.cluster.peers import from_spec
from rmqkit.cluster.ports import reserve_block
from rmqkit.cluster.readiness import probe_write
from rmqkit.cluster.status import fetch_status
from rmqkit.spec.broker_conf import broker_config, nameserver_config
from rmqkit.spec.spec import ClusterSpec, local_ports_needed
from rmqkit.transport.pool import ChannelPool


def bare(spec: ClusterSpec, name: str) -> float:
    """Seconds from the first ``docker run`` to the first acknowledged write; the containers are removed after it."""
    image = spec.image_ref
    publish = [part for port in spec.ports() for part in ("-p", f"127.0.0.1:{port}:{port}")]
    commands = [["--name", f"{name}-net", *publish, image, "idle"]]
    inside = ["--network", f"container:{name}-net"]
    timers = f"RMQ_TIMER_SLACK_MS={spec.timer_slack_ms}"
    for server in spec.nameservers:
        conf = [f"RMQ_CONF_{key}={value}" for key, value in nameserver_config(spec, server).items()]
        conf += [f"RMQ_HEAP={spec.nameserver_heap}", f"RMQ_JAVA_OPTS={spec.java_opts}", timers]
        commands.append([*_env(conf), *inside, "--user", str(server.uid)])
        commands[-1] += ["--name", f"{name}-{server.name}", image, "namesrv"]
    for group, peer in spec.all_peers():
        conf = [f"RMQ_CONF_{key}={value}" for key, value in broker_config(spec, group, peer).items()]
        conf += [f"RMQ_HEAP={spec.broker_heap}", f"RMQ_JAVA_OPTS={spec.java_opts}", timers]
        commands.append([*_env(conf), *inside, "--user", str(peer.uid)])
        commands[-1] += ["--name", f"{name}-{peer.id}", image, "broker"]
    names = [command[command.index("--name") + 1] for command in commands]
    began = time.perf_counter()
    try:
        for command in commands:
            subprocess.run(["docker", "run", "-d", "--no-healthcheck", *command], check=True, capture_output=True)
        return first_write(spec, began)
    finally:
        subprocess.run(["docker", "rm", "-f", "-v", *reversed(names)], check=False, capture_output=True)


def first_write(spec: ClusterSpec, began: float) -> float:
    """Seconds from ``began`` to the first write that a bare cluster acknowledges."""
    members = from_spec(spec)
    with ChannelPool() as pool:
        while time.perf_counter() - began < 120:
            # Same timeout as rmqkit's own wait: a server that accepts a connection but does not respond costs a second.
            group = fetch_status(pool, members, [spec.nameservers[0].address], timeout_s=1.0, metrics=False).groups[0]
            leader = group.reported_leader
            if leader and leader in group.serving and isinstance(probe_write(pool, leader), Acknowledged):
                return time.perf_counter() - began
            time.sleep(0.02)
    raise SystemExit("the bare cluster acknowledged nothing within 120 s")


def _env(pairs: list[str]) -> list[str]:
    return [part for pair in pairs for part in ("-e", pair)]


def main() -> None:
    """Alternate the two, ``--rounds`` times."""
    chosen = options(__doc__ or "", rounds=6)
    ours: list[float] = []
    ready: list[float] = []
    theirs: list[float] = []
    for number in range(chosen.rounds):

        def start() -> None:
            with Cluster.start(version=chosen.version) as cluster:
                assert cluster.start_times is not None
                ours.append(cluster.start_times.first_write_s)
                ready.append(cluster.start_times.ready_s)

        start()
        with reserve_block(local_ports_needed()) as block:
            name = new_cluster_name()
            spec = ClusterSpec.local(
                base_port=block.base, name=name, version=chosen.version, image=image_name(chosen.version)
            )
            theirs.append(bare(spec, f"{name}-bare{number}"))
    row("Cluster.start to the first acknowledged write", ours)
    row("Cluster.start until ready (all views agree)", ready)
    row("docker run to the first acknowledged write", theirs)
    ratio("first write: rmqkit / bare", ours, theirs)


if __name__ == "__main__":
    main()
