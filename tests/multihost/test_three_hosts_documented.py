"""docs/production.md: its own commands on three hosts, step by step, and those for doing it by hand.

Runs after the deploy that ships the image: by the name of this file.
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
from desk import Desk, blocks, commands
from hosts import Host

pytestmark = [pytest.mark.cluster, pytest.mark.long]

DOCUMENT = "production.md"
SIZES = "cores: 16, memory: 32g"
TEST = """
def test_an_order_survives_a_dead_leader(rmq_topic, rmq_producer, rmq_consumer, rmq_kill_leader):
    order = rmq_producer.send_acked(rmq_topic, b"order 1", retries=3)
    with rmq_kill_leader(group="RaftNode00"):
        rmq_consumer.assert_received([order], within_s=60)
"""


@pytest.fixture
def desk(three_hosts: tuple[Host, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Desk]:
    """A reader who has written the document's specification, for hosts that are one small machine."""
    monkeypatch.setenv("RMQKIT_TIMEOUT", "180")
    made = Desk.at(tmp_path, three_hosts)
    (text,) = blocks("Step by step", "yaml", of=DOCUMENT)
    made.spec.write_text(made.own(text) + yaml.safe_dump(dict(SMALL)), encoding="utf-8")
    made.edit(SIZES, "cores: 2, memory: 4g")
    try:
        yield made
    finally:
        gone = made.type("rmqkit down cluster.yaml")
        shutil.rmtree(made.stores, ignore_errors=True)
    assert gone.code == 0, str(gone)


def printed(text: str) -> str:
    """A pattern for an output of which a document shows an example: other seconds, and anything in the place of `…`."""
    lines = []
    for shown in text.splitlines():
        line = re.sub(r"\d+\\\.\d+(?=\\ s\b)", lambda _seconds: r"\d+\.\d+", re.escape(shown))
        lines.append(r"(?:.*\n)*?" if shown == "…" else line.replace("…", ".*") + "\n")
    return "".join(lines)


def test_each_step_does_what_the_document_says(desk: Desk) -> None:
    steps = commands("Step by step", of=DOCUMENT)
    check, reach, prepare, deploy, look, create_topic, use, change, break_it, down = steps
    (example,) = blocks("Step by step", "text", of=DOCUMENT)

    assert " 0 errors" in desk.type(check).err
    assert len(desk.done(reach).split()) == len(desk.hosts)
    for host in desk.hosts:
        assert "40911-40916" in desk.done(prepare, on=host)
    desk.hosts[0].docker("image", "rm", "--force", f"rmqkit/rocketmq:{VERSION}")  # so that it is shipped there
    made = desk.type(deploy)
    assert made.code == 0, str(made)
    assert re.search(printed(desk.own(example)), made.err), f"the document shows\n{example}\nand this came:\n{made.err}"

    brokers = re.findall(r"^(RaftNode\d\d) +n\d ", desk.until_well(look), re.MULTILINE)
    assert sorted(brokers) == ["RaftNode00"] * 3 + ["RaftNode01"] * 3
    created = desk.type(create_topic)
    assert created.code == 0, str(created)
    assert "topic TopicTest: 8 queues in RaftNode00 and RaftNode01" in created.err
    desk.done(use)

    desk.edit("environment: production", "environment: staging")
    assert "nothing would change" in desk.done(change)
    (desk.folder / "test_service.py").write_text(TEST, encoding="utf-8")
    assert "1 passed" in desk.done(break_it)

    desk.done(down)
    for host in desk.hosts:
        assert host.docker("ps", "--all", "--quiet") == ""
    assert len(list(desk.stores.iterdir())) == 9, "stores stay"


def test_by_hand_the_rendered_folders_do_as_well(desk: Desk) -> None:
    render, bring, stores, examine, start, look = commands("By hand", of=DOCUMENT)
    (tree,) = blocks("By hand", "text", of=DOCUMENT)

    desk.done(render)
    for line in tree.splitlines():
        assert (desk.folder / line.split()[0]).is_file(), line
    desk.done(bring)
    desk.done(stores)

    def on_its_own(host: Host) -> str:
        desk.done(examine.replace("rmq-a", host.name), on=host)
        return desk.until_well(start.replace("rmq-a", host.name), on=host)

    with ThreadPoolExecutor(len(desk.hosts)) as workers:
        list(workers.map(on_its_own, desk.hosts))
    desk.until_well(look)
