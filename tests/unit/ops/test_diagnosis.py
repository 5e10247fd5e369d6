"""Tests of how the doctor examines a machine and its network."""

from __future__ import annotations

import errno
import json
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from scripted_pool import ScriptedPool

from rmqkit.errors import MachineError
from rmqkit.ops.diagnosis import brokers_on_this_machine, clock_offset, local_facts, network_facts, read_documents
from rmqkit.ops.doctor import build_snapshot, diagnose
from rmqkit.ops.doctor.model import ConfigSnapshot, ProcessConfig, Setting, Source
from rmqkit.protocol.codes import RequestCode
from rmqkit.protocol.frames import Command

PEERS = "n0-127.0.0.1:{raft};n1-10.255.0.2:40912;n2-10.255.0.3:40913"


def broker(store: str = "/srv/none", **settings: str) -> ProcessConfig:
    base = {"dLegerGroup": "g", "dLegerSelfId": "n0", "brokerIP1": "127.0.0.1", "storePathRootDir": store}
    values = {key: Setting(value, f"broker.conf:{n}") for n, (key, value) in enumerate((base | settings).items(), 1)}
    return ProcessConfig("broker.conf", "broker.conf", Source.FILE, values)


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def names(case: ConfigSnapshot) -> set[str]:
    return {finding.check.name for finding in diagnose(case)}


def test_the_addresses_of_this_machine_can_be_bound() -> None:
    addresses = local_facts([]).addresses
    assert "127.0.0.1" in addresses
    for address in addresses:
        with socket.socket() as probe:
            probe.bind((address, 0))
    with socket.socket() as probe, pytest.raises(OSError) as caught:
        probe.bind(("192.0.2.200", 0))
    assert caught.value.errno == errno.EADDRNOTAVAIL
    assert "192.0.2.200" not in addresses


def test_the_file_system_of_a_store_is_found_even_before_it_exists(tmp_path: Path) -> None:
    shm, here = "/dev/shm/rmqkit-not-there/store", str(tmp_path / "not" / "there")
    stores = local_facts([broker(shm), broker(here)]).stores
    assert stores[shm].fstype == "tmpfs"
    assert stores[here].fstype not in ("tmpfs", "unknown")
    assert 0 < stores[here].free_bytes <= stores[here].total_bytes


def test_facts_of_this_machine_lead_to_findings(listener: socket.socket, tmp_path: Path) -> None:
    """A broker with a store in /dev/shm, an address of another machine, and its Raft port taken."""
    raft = listener.getsockname()[1]
    bad = broker("/dev/shm/rocketmq", brokerIP1="192.0.2.200", dLegerPeers=PEERS.format(raft=raft), listenPort="30911")
    good = broker(str(tmp_path), dLegerPeers=PEERS.format(raft=1))
    wrong = {"store-volatile", "broker-ip-not-here", "port-in-use"}
    assert names(ConfigSnapshot((bad,), machine=local_facts([bad]), local_brokers=[bad])) >= wrong
    assert not names(ConfigSnapshot((good,), machine=local_facts([good]), local_brokers=[good])) & wrong


def test_unreachable_addresses_are_reported_with_the_reason(listener: socket.socket) -> None:
    port = listener.getsockname()[1]
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        refused = f"127.0.0.1:{closed.getsockname()[1]}"
        peers = f"n0-127.0.0.1:{port};n1-{refused}"
        settings = {"dLegerPeers": peers, "namesrvAddr": f"127.0.0.1:{port};nonsense"}
        asked = broker(**settings, listenPort=refused.rpartition(":")[2])
        facts = network_facts([asked], timeout_s=2)
    assert set(facts.failures) == {refused}
    assert "refused" in facts.failures[refused]
    found = names(ConfigSnapshot((asked,), network=facts))
    assert "peer-unreachable" in found
    assert "namesrv-unreachable" not in found


@pytest.mark.parametrize(("runtime", "ahead_s"), [("[ 1 days, 2 hours, 3 minutes, 4 seconds ]", 93_784), ("", None)])
def test_the_clock_of_a_broker_is_its_start_plus_its_runtime(runtime: str, ahead_s: int | None) -> None:
    pool: Any = ScriptedPool()
    body = json.dumps({"table": {"bootTimestamp": str(int(time.time() * 1000)), "runtime": runtime}}).encode()
    pool.on("b:1", RequestCode.GET_BROKER_RUNTIME_INFO, lambda command: Command.answer(command, body=body))
    assert clock_offset(pool, "b:1", timeout_s=1) == (ahead_s and pytest.approx((ahead_s, ahead_s), abs=30))


def test_the_brokers_of_this_machine_are_selected() -> None:
    here = broker(dLegerPeers="n0-127.0.0.1:1;n1-10.255.0.2:2")
    remote = broker(dLegerPeers="n0-127.0.0.1:1;n1-10.255.0.2:2", dLegerSelfId="n1")
    both = [here, remote]
    assert brokers_on_this_machine(both, host=None, addresses={"127.0.0.1"}) == [here]
    assert brokers_on_this_machine(both, host="10.255.0.2", addresses={"127.0.0.1"}) == [remote]
    assert brokers_on_this_machine([remote], host=None, addresses={"127.0.0.1"}) == [remote]
    assert brokers_on_this_machine(both, host="x", addresses={"127.0.0.1"}) == []


def test_facts_are_read_from_proc_and_a_missing_proc_is_reported(tmp_path: Path) -> None:
    (tmp_path / "net").mkdir()
    (tmp_path / "sys" / "net" / "ipv4").mkdir(parents=True)
    (tmp_path / "self").mkdir()
    (tmp_path / "net" / "fib_trie").write_text(
        "  +-- 0.0.0.0/0\n     |-- 10.0.0.0\n        /24 link UNICAST\n     |-- 10.0.0.7\n        /32 host LOCAL\n"
    )
    (tmp_path / "net" / "tcp").write_text(
        "  sl  local rem st\n   0: 0100007F:1F90 00000000:0000 0A 0\n   1: 0100007F:1F91 0100007F:0001 01 0\n"
    )
    (tmp_path / "sys/net/ipv4/ip_local_port_range").write_text("32768\t60999\n")
    (tmp_path / "sys/net/ipv4/ip_local_reserved_ports").write_text("40911-40913,50000\n")
    (tmp_path / "42").mkdir()
    (tmp_path / "42" / "limits").write_text(
        "Max open files            1024                 524288               files\n"
    )
    (tmp_path / "docker.pid").write_text("42\n")
    with pytest.raises(MachineError, match="needs Linux"):
        local_facts([], proc=tmp_path)
    (tmp_path / "meminfo").write_text("MemTotal:  8388608 kB\n")
    facts = local_facts([], proc=tmp_path, engine_pid=tmp_path / "docker.pid")
    assert (facts.addresses, facts.memory_mb, facts.engine_nofile) == ({"10.0.0.7"}, 8192, 524288)
    assert (facts.listening_ports, facts.ephemeral_ports) == ({8080}, (32768, 60999))
    assert facts.reserved_ports == {40911, 40912, 40913, 50000}
    assert local_facts([], proc=tmp_path, engine_pid=tmp_path / "none").engine_nofile is None


@pytest.mark.parametrize(("able", "limit"), [("000001ffffffffff", 1048576), ("000001fffeffffff", 524288)])
def test_a_privileged_engine_can_exceed_its_own_file_limit(tmp_path: Path, able: str, limit: int) -> None:
    """Docker 29 and containerd 2 have systemd's default limit, which is less than brokers need."""
    for name, text in {
        "docker.pid": "42",
        "42/limits": "Max open files            1024                 524288               files\n",
        "42/status": f"Name:\tdockerd\nCapEff:\t{able}\n",
        "sys/fs/nr_open": "1048576\n",
        "meminfo": "",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text, encoding="ascii")
    assert local_facts([], proc=tmp_path, engine_pid=tmp_path / "docker.pid").engine_nofile == limit


@pytest.mark.parametrize("pattern", ["host{}/compose/.env", "host{}.env"])
def test_each_env_file_is_a_host_whatever_its_folder_is_called(pattern: str, tmp_path: Path) -> None:
    page = (Path(__file__).parents[3] / "docs/compose.md").read_text(encoding="utf-8")
    sample = page.partition("```text\n")[2].partition("```")[0].replace("1=1", "1=0")
    files = [tmp_path / pattern.format(number) for number in range(3)]
    for number, file in enumerate(files):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(sample.replace(f"{number}=0", f"{number}=1"), encoding="utf-8")

    def errors() -> set[str]:
        findings = diagnose(build_snapshot(read_documents(files)))
        return {finding.check.name for finding in findings if finding.check.severity == "error"}

    assert not errors()
    files[2].write_text(files[1].read_text(encoding="utf-8"), encoding="utf-8")
    assert "runs-twice" in errors()
