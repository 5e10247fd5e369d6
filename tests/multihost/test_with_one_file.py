"""The repository's Compose file on three hosts, with a different `.env` on each."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from commands import VERSION, compose, compose_up, ship
from doc_runner import commands
from hosts import Host
from loads import under_load

from rmqkit.cluster import Cluster
from rmqkit.cluster.topics import create_topic
from rmqkit.fixtures.helpers import RmqProducer
from rmqkit.spec.layout import TEST_JAVA_OPTS
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ROOT = Path(__file__).resolve().parents[2]
FILE = ROOT / "compose" / "docker-compose.dledger.yml"
PROJECT = "rocketmq-dledger"
FOR_TESTS = {
    "RMQ_VERSION": VERSION,
    "RMQ_BROKER_JAVA_OPTS": TEST_JAVA_OPTS,
    "RMQ_NAMESRV_JAVA_OPTS": TEST_JAVA_OPTS,
}
"""The image that the other tests also use, and JVM settings for a small machine."""


def example() -> str:
    """Return the sample `.env` of docs/compose.md, which is for the second of three hosts."""
    text = (ROOT / "docs" / "compose.md").read_text(encoding="utf-8").partition("\n## Three hosts\n")[2]
    found = re.search(r"^```text\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    assert found is not None, "docs/compose.md shows no `.env`"
    return found[1]


def for_host(number: int, hosts: tuple[Host, ...]) -> str:
    """Adapt the sample to another host and to the test addresses."""
    lines = []
    for line in example().splitlines():
        name, _, value = line.partition("=")
        if name in FOR_TESTS:
            continue
        which = re.fullmatch(r"RMQ_(?:NAMESRV|N)(\d)", name)
        lines.append(f"{name}={int(int(which[1]) == number)}" if which else f"{name}={value}")
    text = "\n".join([*lines, *(f"{name}={value}" for name, value in FOR_TESTS.items()), ""])
    for place, host in enumerate(hosts, 1):
        text = text.replace(f"10.0.0.{place}", host.address)
    return text


@pytest.fixture(scope="module")
def running(three_hosts: tuple[Host, ...], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A folder per host, with `docker compose up` run in each and undone afterwards."""
    folder = tmp_path_factory.mktemp("one-file")
    for number, host in enumerate(three_hosts):
        (folder / host.name).mkdir()
        shutil.copy(FILE, folder / host.name)
        (folder / host.name / ".env").write_text(for_host(number, three_hosts), encoding="utf-8")
    ship(f"rmqkit/rocketmq:{VERSION}", three_hosts)
    command = ("--file", FILE.name)
    try:
        compose_up(three_hosts, folder, *command, brokers=len(three_hosts))
        yield folder
    finally:
        compose(three_hosts, folder, *command, "down", "--volumes")


def namesrv_addr(hosts: tuple[Host, ...]) -> str:
    return ";".join(f"{host.address}:9876" for host in hosts)


def test_each_host_runs_its_part_of_a_healthy_cluster(running: Path, three_hosts: tuple[Host, ...]) -> None:
    for number, host in enumerate(three_hosts):
        names = set(host.docker("ps", "--format", "{{.Names}}").split())
        assert names == {f"{PROJECT}-namesrv{number}-1", f"{PROJECT}-n{number}-1"}
    with Cluster.attach(namesrv_addr(three_hosts), timeout_s=180) as cluster:
        (group,) = cluster.wait_ready().groups
        addresses = {view.peer.address for view in group.peers}
        assert addresses == {f"{host.address}:{30911 + 10 * n}" for n, host in enumerate(three_hosts)}
        assert len(group.registered) == len(three_hosts)


def test_one_of_three_nameservers_is_enough_for_existing_and_new_clients(
    running: Path, three_hosts: tuple[Host, ...]
) -> None:
    with Cluster.attach(namesrv_addr(three_hosts), timeout_s=180) as cluster:
        cluster.wait_ready()
        with under_load(cluster, "nameservers") as load:
            dead = [(host, f"{PROJECT}-namesrv{number}-1") for number, host in enumerate(three_hosts[:2])]
            for host, name in dead:
                host.docker("kill", name)
            load.note("nameservers-kill", "injected", "two of three")
            with RmqProducer(cluster.nameservers) as newcomer:
                newcomer.send_acked(load.groups[0].topic, b"found by the third", retries=3)
            load.wait_acknowledged(300)
            for host, name in dead:
                host.docker("start", name)
            load.note("nameservers-kill", "undone", "two of three")
            cluster.wait_ready()
            load.note("nameservers-kill", "caught-up", "two of three")
        assert load.outage_s("RaftNode00") < 5, "clients that had a route need no NameServer"


def test_the_load_of_the_tutorial_loses_nothing_when_a_host_dies(running: Path, three_hosts: tuple[Host, ...]) -> None:
    (command,) = commands("Test a dead host", of="compose.md")
    argv = [sys.executable, "-m", *shlex.split(command.replace("$NAMESRV_ADDR", namesrv_addr(three_hosts)))]
    with Cluster.attach(namesrv_addr(three_hosts), timeout_s=180) as cluster:
        cluster.wait_ready()
        create_topic(cluster, "orders")
        leader = cluster.leader()
        host = next(host for host in three_hosts if str(leader.address).startswith(f"{host.address}:"))
        with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as load:
            wait_until(
                lambda: cluster.broker(leader).max_offset("orders", 0) > 50 or Pending("few messages"),
                label="the load runs",
                timeout_s=60,
            )
            host.power_off()
            try:
                summary = load.communicate(timeout=300)[0]
            finally:
                load.kill()
                host.power_on()
        assert "no acknowledged message was lost" in summary
        assert load.returncode == 1, "some sends must have failed"
        cluster.wait_ready()
