"""The simulated hosts are isolated, come back after a power cut, and are removed with their owner process."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest
from hosts import Host, leftovers, remove_leftovers

pytestmark = pytest.mark.cluster

HELD = """
import sys, time
sys.path.insert(0, {folder!r})
from hosts import hosts
with hosts(["one"]) as made:
    print(made[0].engine, flush=True)
    time.sleep(60)
"""


def holding() -> subprocess.Popen[str]:
    """A process that creates a host and then waits."""
    code = HELD.format(folder=str(Path(__file__).parent))
    process = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    assert process.stdout.readline().startswith("unix://")
    return process


@pytest.mark.long
def test_each_host_has_its_own_engine_and_address(three_hosts: tuple[Host, ...]) -> None:
    ids = {host.docker("info", "--format", "{{.ID}} {{.DockerRootDir}}") for host in three_hosts}
    assert len(ids) == len(three_hosts) == len({host.address for host in three_hosts})
    assert not any(host.docker("ps", "--all", "--quiet") for host in three_hosts)


@pytest.mark.long
def test_ctrl_c_removes_the_hosts() -> None:
    process = holding()
    assert leftovers(str(process.pid)), "the check sees nothing where there is something"
    process.send_signal(signal.SIGINT)
    process.wait(timeout=60)
    assert leftovers(str(process.pid)) == []


@pytest.mark.long
def test_the_next_run_removes_the_hosts_of_a_killed_process() -> None:
    process = holding()
    process.kill()
    process.wait(timeout=60)
    assert leftovers(str(process.pid)), "the check sees nothing where there is something"
    remove_leftovers()
    assert leftovers(str(process.pid)) == []


def test_a_power_cut_loses_only_what_is_not_on_the_disk(three_hosts: tuple[Host, ...]) -> None:
    host = three_hosts[0]
    (host.volumes / "file").write_text("synced", encoding="utf-8")
    subprocess.run(["sync", host.volumes / "file"], check=True, timeout=60)
    with (host.volumes / "file").open("a", encoding="utf-8") as file:
        file.write(" and unwritten")
    host.power_off()
    host.power_on()
    assert (host.volumes / "file").read_text(encoding="utf-8") == "synced"
