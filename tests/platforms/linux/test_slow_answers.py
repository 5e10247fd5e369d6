"""A group with fast timing keeps its leader when the followers answer late, as they do on a busy machine."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest

from rmqkit.client.transport.connect import parse_address
from rmqkit.cluster import Cluster
from rmqkit.cluster.backends import process
from rmqkit.cluster.backends.choice import build_if_missing
from rmqkit.cluster.replication import MODES, Membership
from rmqkit.cluster.replication.dledger import DLedger
from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.cluster.topics import create_topic
from rmqkit.drills.load import SteadyTraffic
from rmqkit.history import History
from rmqkit.settings import Settings

pytestmark = [pytest.mark.cluster, pytest.mark.long]

DELAY_S = 0.25
"""Longer than one heartbeat of 200 ms, and shorter than three."""


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, delay_s: float) -> None:
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        while data := await reader.read(65536):
            loop.call_later(delay_s, writer.write, data)
    writer.close()


async def relay(port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        answers, requests = await asyncio.open_connection(LOOPBACK, port)
    except OSError:  # the peer is still starting
        writer.close()
        return
    await asyncio.gather(forward(reader, requests, delay_s=0), forward(answers, writer, delay_s=DELAY_S))


@pytest.fixture
def slow_port() -> Iterator[Callable[[int], int]]:
    """Return a port that forwards to the given one, and delays its answers. Not every kernel has netem."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    servers: list[asyncio.Server] = []

    def open_port(port: int) -> int:
        starting = asyncio.start_server(partial(relay, port), LOOPBACK, 0)
        servers.append(asyncio.run_coroutine_threadsafe(starting, loop).result(timeout=10))
        return int(servers[-1].sockets[0].getsockname()[1])

    async def close() -> None:
        for server in servers:
            server.close()
        await asyncio.gather(*(asyncio.all_tasks() - {asyncio.current_task()}))

    yield open_port
    asyncio.run_coroutine_threadsafe(close(), loop).result(timeout=10)
    loop.call_soon_threadsafe(loop.stop)
    thread.join(10)
    loop.close()


@pytest.mark.parametrize("release", ["4.5.1", "4.9.8"])
def test_a_leader_stays_in_office_if_every_answer_takes_longer_than_a_heartbeat(
    release: str, machine: process.ProcessBackend, slow_port: Callable[[int], int], monkeypatch: pytest.MonkeyPatch
) -> None:
    class ThroughSlowPorts(DLedger):
        def broker_config(self, own: Membership, *, host: str, controllers: Sequence[str]) -> dict[str, str]:
            slow = {name: f"{LOOPBACK}:{slow_port(parse_address(raft)[1])}" for name, raft in own.peers.items()}
            peers = slow | {own.id: own.peers[own.id]}
            return super().broker_config(replace(own, peers=peers), host=host, controllers=controllers)

    monkeypatch.setitem(MODES, DLedger.name, ThroughSlowPorts())
    monkeypatch.setattr(process, "network_unsupported_reason", lambda _advertise: "the slow ports are out here")
    build_if_missing(Settings(version=release), backend=machine)
    with Cluster.start(version=release, backend=machine, timeout_s=60, spec_overrides={"timing": "fast"}) as cluster:
        create_topic(cluster, "Orders", wait=False)
        leader = cluster.leader()
        with SteadyTraffic(cluster.nameservers, topic="Orders", history=History(), rate=10) as traffic:
            traffic.wait_acknowledged(50, timeout_s=60)
        changes = [line for line in cluster.logs(leader, tail=None) if "[ChangeRoleTo" in line]
    elected = [number for number, line in enumerate(changes) if "ChangeRoleToLeader" in line]
    assert elected == [len(changes) - 1], changes
