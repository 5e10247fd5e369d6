"""Runs the commands of docs/production.md on three hosts, including the manual procedure.

The file name makes it run after the deploy that copies the image.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import yaml
from commands import SMALL, VERSION
from doc_runner import DocRunner, blocks, commands
from hosts import Host

pytestmark = [pytest.mark.cluster, pytest.mark.long]

DOCUMENT = "production.md"
SIZES = "cores: 16, memory: 32g"
TEST = """
def test_an_order_survives_a_dead_leader(rmq_topic, rmq_producer, rmq_consumer, rmq_kill_leader):
    order = rmq_producer.send_acked(rmq_topic, b"order 1", retries=3)
    with rmq_kill_leader(group="RaftNode00"):
        rmq_consumer.assert_received([order], timeout_s=60)
"""


@pytest.fixture
def doc_runner(three_hosts: tuple[Host, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[DocRunner]:
    """A runner with the document's specification, scaled down for one small machine."""
    monkeypatch.setenv("RMQKIT_TIMEOUT", "180")
    runner = DocRunner.at(tmp_path, three_hosts)
    (text,) = blocks("Step by step", "yaml", of=DOCUMENT)
    runner.spec.write_text(runner.localize(text) + yaml.safe_dump(dict(SMALL)), encoding="utf-8")
    runner.edit(SIZES, "cores: 2, memory: 4g")
    try:
        yield runner
    finally:
        gone = runner.run("rmqkit down cluster.yaml")
        shutil.rmtree(runner.stores, ignore_errors=True)
    assert gone.code == 0, str(gone)


def output_pattern(text: str) -> str:
    """Turn a document's sample output into a pattern in which durations may differ and `…` matches anything."""
    lines = []
    for shown in text.splitlines():
        line = re.sub(r"\d+\\\.\d+(?=\\ s\b)", lambda _seconds: r"\d+\.\d+", re.escape(shown))
        lines.append(r"(?:.*\n)*?" if shown == "…" else line.replace("…", ".*") + "\n")
    return "".join(lines)


def test_each_step_works_as_documented(doc_runner: DocRunner) -> None:
    steps = commands("Step by step", of=DOCUMENT)
    check, reach, prepare, deploy, inspect, create_topic, use, change, break_it, down = steps
    (example,) = blocks("Step by step", "text", of=DOCUMENT)

    assert " 0 errors" in doc_runner.run(check).err
    assert len(doc_runner.check_output(reach).split()) == len(doc_runner.hosts)
    for host in doc_runner.hosts:
        assert "40911-40916" in doc_runner.check_output(prepare, on=host)
    doc_runner.hosts[0].docker("image", "rm", "--force", f"rmqkit/rocketmq:{VERSION}")  # so that deploy has to copy it
    runner = doc_runner.run(deploy)
    assert runner.code == 0, str(runner)
    assert re.search(output_pattern(doc_runner.localize(example)), runner.err), (
        f"the document shows\n{example}\nand this came:\n{runner.err}"
    )

    brokers = re.findall(r"^(RaftNode\d\d) +n\d ", doc_runner.retry_until_ok(inspect), re.MULTILINE)
    assert sorted(brokers) == ["RaftNode00"] * 3 + ["RaftNode01"] * 3
    created = doc_runner.run(create_topic)
    assert created.code == 0, str(created)
    assert "topic TopicTest: 8 queues in RaftNode00 and RaftNode01" in created.err
    doc_runner.check_output(use)

    doc_runner.edit("environment: production", "environment: staging")
    assert "nothing would change" in doc_runner.check_output(change)
    (doc_runner.folder / "test_service.py").write_text(TEST, encoding="utf-8")
    assert "1 passed" in doc_runner.check_output(break_it)

    doc_runner.check_output(down)
    for host in doc_runner.hosts:
        assert host.docker("ps", "--all", "--quiet") == ""
    assert len(list(doc_runner.stores.iterdir())) == 9, "stores stay"


def test_the_rendered_folders_can_be_deployed_by_hand(doc_runner: DocRunner) -> None:
    render, bring, stores, examine, start, inspect = commands("By hand", of=DOCUMENT)
    (tree,) = blocks("By hand", "text", of=DOCUMENT)

    doc_runner.check_output(render)
    for line in tree.splitlines():
        assert (doc_runner.folder / line.split()[0]).is_file(), line
    doc_runner.check_output(bring)
    doc_runner.check_output(stores)

    def on_its_own(host: Host) -> str:
        doc_runner.check_output(examine.replace("rmq-a", host.name), on=host)
        return doc_runner.retry_until_ok(start.replace("rmq-a", host.name), on=host)

    with ThreadPoolExecutor(len(doc_runner.hosts)) as workers:
        list(workers.map(on_its_own, doc_runner.hosts))
    doc_runner.retry_until_ok(inspect)
