"""Measures the decoding of a pull response, with and without reading each message's UNIQ_KEY.

Needs no cluster. It measures this process's CPU time, which a busy machine affects less than elapsed time.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from pathlib import Path

from _pairs import ratio

from rmqkit.protocol.frames import FrameDecoder
from rmqkit.protocol.messages import decode_messages

ANSWER = Path(__file__).parents[1] / "tests/vectors/4.9.8/pull_found_leader.answer.bin"
BATCH = 32


def cpu_us(act: Callable[[], object], count: int) -> float:
    """Return the CPU microseconds per message."""
    began = time.process_time()
    for _ in range(count // BATCH):
        act()
    return (time.process_time() - began) / count * 1e6


def main() -> None:
    """Alternate the two variants, ``--rounds`` times."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    chosen = parser.parse_args()
    captured = next(FrameDecoder().feed(ANSWER.read_bytes())).body
    data = captured * (BATCH // len(decode_messages(captured)))
    fast: list[float] = []
    keyed: list[float] = []
    for _ in range(chosen.rounds):
        fast.append(cpu_us(lambda: decode_messages(data), 64_000))
        keyed.append(cpu_us(lambda: [message.unique_key for message in decode_messages(data)], 64_000))
    for name, values in (("decode", fast), ("decode and UNIQ_KEY", keyed)):
        low, middle, high = min(values), sorted(values)[len(values) // 2], max(values)
        print(f"{name:44s} min {low:10.2f}  median {middle:10.2f}  max {high:10.2f} µs a message  (n={len(values)})")
    ratio("decode and UNIQ_KEY / decode", keyed, fast)


if __name__ == "__main__":
    main()
