"""A block of ports belongs to one process, and is released when that process exits."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from rmqkit.cluster import ports as port_range
from rmqkit.cluster.ports import PortBlock, exposure_warning, ports_in_use, reserve_block
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import PortInUseError

HOLDER = """
import sys
from rmqkit.cluster.ports import reserve_block
with reserve_block(int(sys.argv[1]), seed=int(sys.argv[2])) as block:
    print(block.base, flush=True)
    sys.stdin.read()
"""


@contextmanager
def other_process(size: int, *, seed: int) -> Iterator[tuple[subprocess.Popen[str], int]]:
    """Start another process that holds a block, and yield it with the block's base port."""
    command = [sys.executable, "-c", HOLDER, str(size), str(seed)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield process, int(process.stdout.readline())
        finally:
            process.kill()


def spans(*blocks: PortBlock) -> set[int]:
    return {port for block in blocks for port in range(block.base, block.base + block.size)}


def test_two_processes_never_hold_the_same_ports_and_a_killed_owner_frees_its_own() -> None:
    """With the same seed, both processes try the same block first."""
    with other_process(40, seed=7) as (process, theirs):
        with reserve_block(40, seed=7) as own_block:
            assert not spans(own_block) & spans(PortBlock(theirs, 40))
        process.kill()
        process.wait()
        with reserve_block(40, seed=7) as own_block:
            assert own_block.base == theirs


def test_a_block_with_a_busy_port_is_skipped() -> None:
    with reserve_block(40, seed=17) as block:
        wanted = block.base
    with socket.create_server(("127.0.0.1", wanted + 39)), reserve_block(40, seed=17) as block:
        assert block.base != wanted
    with reserve_block(40, seed=17, taken={wanted + 39}) as block:
        assert block.base != wanted


def test_port_blocks_lie_outside_the_ephemeral_range() -> None:
    with open("/proc/sys/net/ipv4/ip_local_port_range", encoding="ascii") as file:  # noqa: PTH123
        lowest = int(file.read().split()[0])
    with reserve_block(100) as block:
        assert block.base >= port_range.FIRST_PORT
        assert block.base + block.size <= min(port_range.LAST_PORT, lowest)


def test_port_blocks_avoid_the_ports_of_the_committed_compose_file() -> None:
    stock = [port for port in ClusterSpec.stock().ports() if port >= port_range.FIRST_PORT]
    assert stock
    assert min(stock) >= port_range.LAST_PORT


def test_running_out_of_port_blocks_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(port_range, "FIRST_PORT", 18_000)
    monkeypatch.setattr(port_range, "LAST_PORT", 18_090)
    with (
        reserve_block(40, seed=1),
        reserve_block(40, seed=1),
        pytest.raises(PortInUseError, match="no 40 consecutive free ports"),
        reserve_block(40, seed=1),
    ):
        pass


def test_a_port_in_use_is_detected_on_any_listen_address() -> None:
    for host in ("127.0.0.1", "0.0.0.0"):
        with socket.create_server((host, 0)) as listener:
            port = listener.getsockname()[1]
            assert ports_in_use((port,)) == [port]
        assert ports_in_use((port,)) == []


def test_a_lingering_connection_does_not_make_a_port_busy() -> None:
    """A cluster was just taken down: its clients' connections are in TIME_WAIT for a minute."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        client = socket.create_connection(("127.0.0.1", port))
        accepted, _ = listener.accept()
        accepted.close()
        client.close()
    assert ports_in_use((port,)) == []


@pytest.mark.parametrize(
    ("address", "version", "expected"),
    [
        ("10.0.0.7", "4.5.1-SNAPSHOT", "10.0.0.7. On RocketMQ 4.5.1-SNAPSHOT, anyone who can reach them can run"),
        ("0.0.0.0", "4.9.6", "can run commands as its user (CVE-2023-37582)"),
        ("0.0.0.0", "5.5.0", "all addresses of its machine. Without access control, anyone who can reach them"),
        ("10.0.0.7", "develop", "does not know the vulnerabilities of version develop"),
    ],
)
def test_the_warning_about_open_ports_names_the_risk_of_the_version(address: str, version: str, expected: str) -> None:
    assert expected in exposure_warning({address}, version)
