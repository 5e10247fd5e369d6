"""The drill, and the failover tests of the guides, fail in broken worlds and name the cause."""

from __future__ import annotations

import os
import re
import runpy
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from broken_worlds import (
    EMPTY_LEADER,
    HIDDEN_QUEUE,
    NO_SURVIVOR,
    SKIPPING_GROUP,
    losing_stored_messages,
    skip_under_traffic,
)
from projects import copy_project

from rmqkit.cli import main
from rmqkit.cluster import Cluster
from rmqkit.drills.runs import execution
from rmqkit.history import History

ROOT = Path(__file__).resolve().parents[2]

pytestmark = [pytest.mark.cluster, pytest.mark.kills_broker, pytest.mark.one_version]


def long(value: str) -> object:
    return pytest.param(value, marks=pytest.mark.long)


@pytest.fixture
def repairs(healthy_cluster: Cluster) -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack
    healthy_cluster.wait_ready()


CAUSES = {
    EMPTY_LEADER: "acknowledged-lost",
    HIDDEN_QUEUE: r"queueId\[\d\] is illegal",
    NO_SURVIVOR: "was not read to its end: .*connect",
}


@pytest.mark.parametrize("world", [EMPTY_LEADER, long(HIDDEN_QUEUE), long(NO_SURVIVOR)])
def test_a_drill_fails(healthy_cluster, repairs, monkeypatch, capsys, tmp_path, world) -> None:
    """The group that skips shares the failover of the empty leader."""
    inject_all = execution._inject_all
    read_back = execution.read_back

    def inject_and_skip(cluster, interceptor, schedule, traffic, history):
        injected = inject_all(cluster, interceptor, schedule, traffic, history)
        (workload,) = traffic.workloads
        skip_under_traffic(healthy_cluster, workload.topic, workload.consumer_group)
        return injected

    def lose_and_read(*arguments, topic, **options):
        repairs.enter_context(losing_stored_messages(world, healthy_cluster, topic))
        return read_back(*arguments, topic=topic, **options)

    if world == EMPTY_LEADER:
        monkeypatch.setattr(execution, "_inject_all", inject_and_skip)
    monkeypatch.setattr(execution, "read_back", lose_and_read)
    monkeypatch.chdir(tmp_path)
    code = main(["drill", "--cluster", healthy_cluster.name, "--rate", "50", "--acked", "30"])
    output = "".join(capsys.readouterr())
    print(output)
    assert code == (1 if world == EMPTY_LEADER else 3)
    assert re.search(CAUSES[world], output)
    assert ("consumer-lost" in output) == (world == EMPTY_LEADER)


@pytest.mark.parametrize("world", [HIDDEN_QUEUE, long(EMPTY_LEADER), long(NO_SURVIVOR)])
def test_the_verdict_in_the_guide_to_fixtures_fails(healthy_cluster, copied_topic, repairs, tmp_path, world) -> None:
    section = (ROOT / "docs/fixtures.md").read_text("utf-8").partition("## Use other faults and get a verdict")[2]
    module = tmp_path / "example.py"
    module.write_text(section.partition("```python\n")[2].partition("```")[0], "utf-8")
    test = runpy.run_path(str(module))["test_nothing_is_lost_when_the_leader_is_stopped"]

    def lose_and_read(*arguments, **options):
        repairs.enter_context(losing_stored_messages(world, healthy_cluster, copied_topic))
        return execution.read_back(*arguments, **options)

    test.__globals__["read_back"] = lose_and_read
    with pytest.raises(AssertionError, match=CAUSES[world]):
        test(healthy_cluster, copied_topic, History())


BREAK_THE_SHOP = """

from functools import partial
from broken_worlds import losing_new_messages

@pytest.fixture(autouse=True)
def broken_world(rmq_cluster, rmq_topic):
    with losing_new_messages(os.environ["WORLD"], rmq_cluster, rmq_topic):
        yield

@pytest.fixture
def rmq_assert_once(rmq_assert_once):
    return partial(rmq_assert_once, timeout_s=3)
"""


@pytest.mark.usefixtures("repairs")
@pytest.mark.parametrize(
    ("world", "tests", "cause"),
    [
        (SKIPPING_GROUP, "dead_leader", "50 of 50 keys missing"),
        pytest.param(HIDDEN_QUEUE, "dead_leader", "0 read and 8 write queues", marks=pytest.mark.long),
        pytest.param(EMPTY_LEADER, "charged", "not dispatched on n", marks=pytest.mark.long),
        pytest.param(SKIPPING_GROUP, "loses_no_order", "last seen: no delivery", marks=pytest.mark.long),
        pytest.param(NO_SURVIVOR, "dead_leader", r"(n\d: does not answer.*\n){3}", marks=pytest.mark.long),
    ],
    ids=lambda value: value if " " not in value else "fails",
)
def test_the_shop_of_the_tutorial_fails(healthy_cluster, tmp_path, world, tests, cause) -> None:
    shop = copy_project(ROOT / "examples/python", tmp_path)
    with (shop / "conftest.py").open("a", encoding="utf-8") as conftest:
        conftest.write(BREAK_THE_SHOP)
    command = [sys.executable, "-m", "pytest", "-k", tests, f"--rmq-cluster={healthy_cluster.name}"]
    environment = os.environ | {"WORLD": world, "PYTHONPATH": str(ROOT / "tests/support")}
    done = subprocess.run(command, cwd=shop, env=environment, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == 1
    assert "passed" not in done.stdout.splitlines()[-1]
    assert re.search(cause, done.stdout)
