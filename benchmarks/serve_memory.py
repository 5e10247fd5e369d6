"""Compares the memory of ``rmqkit serve`` after a million messages with that after ten thousand.

    python benchmarks/serve_memory.py

Each message is sent, received and committed, while the API is polled as by the page. The memory is the resident size of
the Python process; the broker has a fixed heap. Needs JDK 25. Exits with 1 if the memory has more than doubled.
"""

from __future__ import annotations

import argparse
import json
import secrets
import subprocess
import sys
import time
from typing import Any

import psutil
import requests
from _pairs import row, timed

from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.producer import Producer
from rmqkit.client.transport.pool import ChannelPool

BASELINE = 10_000
BATCH = 100
TIMEOUT_S = 60


def poll(api: dict[str, Any]) -> None:
    """Ask what the page asks."""
    headers = {"Authorization": f"Bearer {api['token']}"}
    for path in ("/overview", "/messages/newest"):
        requests.get(api["url"] + path, headers=headers, timeout=TIMEOUT_S).raise_for_status()


def pass_batch(producer: Producer, consumer: GroupConsumer, body_bytes: int) -> None:
    """Send different messages, and receive them."""
    producer.send_batch([OutgoingMessage("orders", secrets.token_hex(body_bytes // 2).encode()) for _ in range(BATCH)])
    missing = BATCH
    while missing > 0:
        received = consumer.poll(TIMEOUT_S)
        if not received:
            sys.exit(f"{missing} messages did not arrive")
        missing -= len(received)


def measure(api: dict[str, Any], server: psutil.Process, messages: int, body_bytes: int) -> list[float]:
    """Return the MiB after every ten thousand messages."""
    nameservers = api["namesrv_addr"].split(";")
    sizes = []
    polls = []
    poll_at = 0.0
    with (
        ChannelPool() as pool,
        GroupConsumer(nameservers, "billing", topics={"orders": "*"}, timeout_s=TIMEOUT_S) as consumer,
    ):
        producer = Producer(pool, nameservers, timeout_s=TIMEOUT_S)
        for count in range(BATCH, messages + 1, BATCH):
            pass_batch(producer, consumer, body_bytes)
            if time.monotonic() > poll_at:
                polls.append(timed(lambda: poll(api)))
                poll_at = time.monotonic() + 2
            if count % BASELINE == 0:
                sizes.append(server.memory_info().rss / 2**20)
                print(f"{count:9} messages: {sizes[-1]:.0f} MiB", flush=True)
        row("a poll during the flood", polls)
        row("a poll after it", [timed(lambda: poll(api)) for _ in range(9)])
    return sizes


def main() -> int:
    """Measure, and print the ratios."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--body-bytes", type=int, default=256, help="at most 40000, because they are sent in batches")
    chosen = parser.parse_args()
    command = [sys.executable, "-m", "rmqkit", "serve", "--backend=process", "--topic=orders", "--until-stdin-closes"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        api = json.loads(server.stdout.readline())
        sizes = measure(api, psutil.Process(server.pid), chosen.messages, chosen.body_bytes)
    print(f"last / first (aim 2 or less): {sizes[-1] / sizes[0]:.2f}; highest / first: {max(sizes) / sizes[0]:.2f}")
    return int(sizes[-1] > 2 * sizes[0])


if __name__ == "__main__":
    sys.exit(main())
