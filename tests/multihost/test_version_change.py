"""The rolling change of docs/production.md under load: from 4.5.1, and to an image whose brokers do not start."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from commands import VERSION, write_spec
from doc_runner import REVERT_FIRST_HOST, ROLL, DocRunner
from hosts import Host
from loads import under_load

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
    with DocRunner.at(tmp_path, three_hosts) as runner:
        consent = {"allow_vulnerable": True, "allow_message_loss": True}
        write_spec(runner.spec, three_hosts, version=getattr(request, "param", BEFORE), **consent)
        runner.start()
        yield runner


def test_an_upgrade_under_load_loses_no_acknowledged_message(doc_runner: DocRunner) -> None:
    doc_runner.edit(f"version: {BEFORE}", f"version: {VERSION}")
    doc_runner.copy_image()
    with doc_runner.attach() as cluster, under_load(cluster, "upgrade") as load, load.restarting():
        doc_runner.check_output(ROLL)
    assert doc_runner.containers("{{.Image}}") == {f"rmqkit/rocketmq:{VERSION}"}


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
def test_an_upgrade_stops_at_the_first_failed_host_and_can_be_reverted(doc_runner: DocRunner, broken: str) -> None:
    before = doc_runner.containers()
    doc_runner.edit(f"version: {VERSION}", f"version: {broken}")
    doc_runner.copy_image()
    with doc_runner.attach() as cluster, under_load(cluster, "stopped") as load, load.restarting():
        result = doc_runner.run(ROLL.replace("--timeout 5m", "--timeout 30"))
        assert result.code == 1, str(result)
        assert "do not stop another host" in result.err
        load.wait_acknowledged(200)
        doc_runner.edit(f"version: {broken}", f"version: {VERSION}")
        doc_runner.check_output(REVERT_FIRST_HOST)
        doc_runner.check_output(ROLL)
    assert len(doc_runner.containers() & before) == 4, "the other two hosts were never restarted"
    assert doc_runner.containers("{{.Image}}") == {f"rmqkit/rocketmq:{VERSION}"}
