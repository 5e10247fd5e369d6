"""A rolling upgrade of three hosts while clients send: from 4.5.1, and to an image whose brokers do not start.

The commands are those of docs/production.md, and what the kit itself says.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from commands import VERSION, write_spec
from desk import DOCUMENTED_VERSION, Desk, commands
from hosts import Host
from loads import loaded

from rmqkit.cluster import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]

BEFORE = "4.5.1"
BROKEN = f"{VERSION}-broken"
NO_BROKERS = f"""\
FROM rmqkit/rocketmq:{VERSION}
ENTRYPOINT ["sh", "-c", "[ \\"$0\\" != broker ] && exec rmq \\"$0\\" \\"$@\\""]
"""


@pytest.fixture
def desk(three_hosts: tuple[Host, ...], tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Desk]:
    """An operator of a deployment that runs the older version, or the one that a test names."""
    made = Desk.at(tmp_path, three_hosts)
    write_spec(made.spec, three_hosts, version=getattr(request, "param", BEFORE))
    try:
        made.done("rmqkit deploy cluster.yaml --timeout 300")
        yield made
    finally:
        gone = made.type("rmqkit down cluster.yaml --volumes")
    assert gone.code == 0, str(gone)


def test_an_upgrade_under_load_loses_nothing_that_was_acknowledged(desk: Desk, three_hosts: tuple[Host, ...]) -> None:
    (upgrade,) = commands("Another version", of="production.md")
    with Cluster.attach(";".join(f"{host.address}:9876" for host in three_hosts), timeout_s=240) as cluster:
        cluster.wait_ready()
        change = f"{BEFORE} to {DOCUMENTED_VERSION}"
        with loaded(cluster, "upgrade") as load:
            load.note("upgrade", "injected", change)
            ran = desk.type(upgrade)
            load.note("upgrade", "healed", change)
            assert ran.code == 0, str(ran)
            print(ran.err)
            cluster.wait_ready()
            load.note("upgrade", "restored", change)
        versions = {cluster.broker(peer).runtime_info().version for peer in cluster.peers}
        assert versions == {f"V{DOCUMENTED_VERSION.replace('.', '_')}"}
    assert f"version: {DOCUMENTED_VERSION}  # before: {BEFORE}" in desk.spec.read_text(encoding="utf-8")
    images = {host.docker("ps", "--format", "{{.Image}}").strip() for host in three_hosts}
    assert images == {f"rmqkit/rocketmq:{DOCUMENTED_VERSION}\nrmqkit/rocketmq:{DOCUMENTED_VERSION}"}


@pytest.fixture
def broken() -> Iterator[str]:
    """A version whose NameServers start, and whose brokers end at once."""
    image = f"rmqkit/rocketmq:{BROKEN}"
    command = ["docker", "build", "--quiet", "--tag", image, "-"]
    subprocess.run(command, input=NO_BROKERS, text=True, check=True, capture_output=True, timeout=120)
    try:
        yield BROKEN
    finally:
        subprocess.run(["docker", "image", "rm", "--force", image], check=True, capture_output=True, timeout=60)


@pytest.mark.parametrize("desk", [VERSION], indirect=True)
def test_an_upgrade_stops_at_the_first_broker_that_does_not_come_and_its_own_words_lead_back(
    desk: Desk, broken: str, three_hosts: tuple[Host, ...]
) -> None:
    with Cluster.attach(";".join(f"{host.address}:9876" for host in three_hosts), timeout_s=240) as cluster:
        cluster.wait_ready()
        with loaded(cluster, "stopped") as load:
            load.note("upgrade", "injected", f"{VERSION} to {broken}")
            ran = desk.type(f"rmqkit upgrade cluster.yaml --version {broken} --timeout 90")
            assert ran.code != 0, str(ran)
            assert re.search(r"^Stopped in step 4 of 6 \(raftnode00-n\d on rmq-\w\)", ran.err, re.MULTILINE), str(ran)
            load.wait_acknowledged(200)
            back = re.search(r"^to go back at any time: (.+)$", ran.err, re.MULTILINE)
            assert back is not None, str(ran)
            desk.done(back[1])
            load.note("upgrade", "healed", f"{VERSION} to {broken}")
            cluster.wait_ready()
            load.note("upgrade", "restored", f"{VERSION} to {broken}")
        assert load.outage_s("RaftNode00") < 5, "one follower was stopped, and nobody else"
    assert f"version: {VERSION}\n" in desk.spec.read_text(encoding="utf-8")
    images = {host.docker("ps", "--format", "{{.Image}}").strip() for host in three_hosts}
    assert images == {f"rmqkit/rocketmq:{VERSION}\nrmqkit/rocketmq:{VERSION}"}
