"""Rolling upgrades of three hosts under load: from 4.5.1, and to an image whose brokers do not start.

The commands come from docs/production.md and from rmqkit's own advice.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from commands import VERSION, write_spec
from doc_runner import DOCUMENTED_VERSION, DocRunner, commands
from hosts import Host
from loads import under_load

from rmqkit.cluster import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]

BEFORE = "4.5.1"
BROKEN = f"{VERSION}-broken"
NO_BROKERS = f"""\
FROM rmqkit/rocketmq:{VERSION}
ENTRYPOINT ["sh", "-c", "[ \\"$0\\" != broker ] && exec rmq \\"$0\\" \\"$@\\""]
"""


@pytest.fixture
def doc_runner(three_hosts: tuple[Host, ...], tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[DocRunner]:
    """A runner with a deployment of the older version, or of the version that the test asks for."""
    runner = DocRunner.at(tmp_path, three_hosts)
    write_spec(runner.spec, three_hosts, version=getattr(request, "param", BEFORE))
    try:
        runner.check_output("rmqkit deploy cluster.yaml --timeout 300")
        yield runner
    finally:
        gone = runner.run("rmqkit down cluster.yaml --volumes")
    assert gone.code == 0, str(gone)


def test_an_upgrade_under_load_loses_no_acknowledged_message(
    doc_runner: DocRunner, three_hosts: tuple[Host, ...]
) -> None:
    (upgrade,) = commands("Another version", of="production.md")
    with Cluster.attach(";".join(f"{host.address}:9876" for host in three_hosts), timeout_s=240) as cluster:
        cluster.wait_ready()
        change = f"{BEFORE} to {DOCUMENTED_VERSION}"
        with under_load(cluster, "upgrade") as load:
            load.note("upgrade", "injected", change)
            result = doc_runner.run(upgrade)
            load.note("upgrade", "undone", change)
            assert result.code == 0, str(result)
            print(result.err)
            cluster.wait_ready()
            load.note("upgrade", "caught-up", change)
        versions = {cluster.broker(peer).runtime_info().version for peer in cluster.peers}
        assert versions == {f"V{DOCUMENTED_VERSION.replace('.', '_')}"}
    assert f"version: {DOCUMENTED_VERSION}  # before: {BEFORE}" in doc_runner.spec.read_text(encoding="utf-8")
    images = {host.docker("ps", "--format", "{{.Image}}").strip() for host in three_hosts}
    assert images == {f"rmqkit/rocketmq:{DOCUMENTED_VERSION}\nrmqkit/rocketmq:{DOCUMENTED_VERSION}"}


@pytest.fixture
def broken() -> Iterator[str]:
    """A version whose NameServers start but whose brokers exit immediately."""
    image = f"rmqkit/rocketmq:{BROKEN}"
    command = ["docker", "build", "--quiet", "--tag", image, "-"]
    subprocess.run(command, input=NO_BROKERS, text=True, check=True, capture_output=True, timeout=120)
    try:
        yield BROKEN
    finally:
        subprocess.run(["docker", "image", "rm", "--force", image], check=True, capture_output=True, timeout=60)


@pytest.mark.parametrize("doc_runner", [VERSION], indirect=True)
def test_an_upgrade_stops_at_the_first_failed_broker_and_explains_the_rollback(
    doc_runner: DocRunner, broken: str, three_hosts: tuple[Host, ...]
) -> None:
    with Cluster.attach(";".join(f"{host.address}:9876" for host in three_hosts), timeout_s=240) as cluster:
        cluster.wait_ready()
        with under_load(cluster, "stopped") as load:
            load.note("upgrade", "injected", f"{VERSION} to {broken}")
            result = doc_runner.run(f"rmqkit upgrade cluster.yaml --version {broken} --timeout 90")
            assert result.code != 0, str(result)
            assert re.search(r"^Stopped in step 4 of 6 \(raftnode00-n\d on rmq-\w\)", result.err, re.MULTILINE), str(
                result
            )
            load.wait_acknowledged(200)
            back = re.search(r"^to roll back at any time: (.+)$", result.err, re.MULTILINE)
            assert back is not None, str(result)
            doc_runner.check_output(back[1])
            load.note("upgrade", "undone", f"{VERSION} to {broken}")
            cluster.wait_ready()
            load.note("upgrade", "caught-up", f"{VERSION} to {broken}")
        assert load.outage_s("RaftNode00") < 5, "one follower was stopped, and nobody else"
    assert f"version: {VERSION}\n" in doc_runner.spec.read_text(encoding="utf-8")
    images = {host.docker("ps", "--format", "{{.Image}}").strip() for host in three_hosts}
    assert images == {f"rmqkit/rocketmq:{VERSION}\nrmqkit/rocketmq:{VERSION}"}
