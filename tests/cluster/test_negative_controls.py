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


@pytest.mark.parametrize("world", [EMPTY_LEADER, HIDDEN_QUEUE, pytest.param(NO_SURVIVOR, marks=pytest.mark.long)])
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


@pytest.mark.parametrize(
    "world", [EMPTY_LEADER, *(pytest.param(each, marks=pytest.mark.long) for each in (HIDDEN_QUEUE, NO_SURVIVOR))]
)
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

@pytest.fixture
def rmq_service(rmq_service):
    def start(*arguments, **options):
        service = rmq_service(*arguments, **options)
        service._timeout_s = 3  # for wait_committed; the start had its usual time
        return service

    return start
"""

COMPLETE_THE_GUIDE = """
import os, sys
from database import charged_orders

@pytest.fixture(autouse=True)
def guide(environment, monkeypatch):
    monkeypatch.setenv("CONSUMER_GROUP", "billing")
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
"""

SKIPPED = r"never got this\s+message at offset"
EMPTIED = r"n\d: leader; has 0 (of \d+ acknowledged )?messages"


@pytest.fixture
def run_shop(healthy_cluster, repairs, tmp_path):
    """Run tests of the tutorial's shop, which includes the first test of the guide to the service fixtures."""
    shop = copy_project(ROOT / "examples/python", tmp_path)
    guide = (ROOT / "docs/service-fixtures.md").read_text("utf-8").partition("```python\n")[2].partition("```")[0]
    (shop / "test_guide.py").write_text(guide + COMPLETE_THE_GUIDE, "utf-8")

    def run(*options: str, world: str = "", mistake: str = "") -> str:
        if world:
            with (shop / "conftest.py").open("a", encoding="utf-8") as conftest:
                conftest.write(BREAK_THE_SHOP)
        command = [sys.executable, "-m", "pytest", *options, f"--rmq-cluster={healthy_cluster.name}"]
        environment = os.environ | {"WORLD": world, "MISTAKE": mistake, "PYTHONPATH": str(ROOT / "tests/support")}
        done = subprocess.run(command, cwd=shop, env=environment, capture_output=True, text=True, check=False)
        print(done.stdout, done.stderr)
        assert done.returncode == 1
        return done.stdout

    return run


@pytest.mark.long
@pytest.mark.parametrize(
    ("world", "tests", "count", "cause"),
    [
        (SKIPPING_GROUP, "dead_leader", 1, SKIPPED),
        (HIDDEN_QUEUE, "dead_leader", 1, "0 read and 8 write queues"),
        (EMPTY_LEADER, "dead_leader or charged", 4, EMPTIED),
        (SKIPPING_GROUP, "loses_no_order", 3, "last seen: no delivery"),
        (NO_SURVIVOR, "dead_leader", 1, r"(n\d: does not answer.*\n){3}"),
    ],
    ids=[SKIPPING_GROUP, HIDDEN_QUEUE, EMPTY_LEADER, "skipping-group-and-restarts", NO_SURVIVOR],
)
def test_the_shop_of_the_tutorial_fails(run_shop, world, tests, count, cause) -> None:
    output = run_shop("-k", tests, "--rmq-faults=none", world=world)
    assert f" {count} failed, " in output.splitlines()[-1]
    assert "passed" not in output.splitlines()[-1]
    _, *reports = re.split(r"(?m)^_+ test_\S+ _+$", output)
    assert [bool(re.search(cause, report)) for report in reports] == [True] * count


@pytest.mark.long
def test_the_first_test_of_the_guide_finds_a_double_charge_and_nothing_else(run_shop) -> None:
    output = run_shop("test_guide.py", mistake="message-id")
    assert " 1 failed, 2 passed" in output.splitlines()[-1]
    assert re.search(r"(?s)2 of 2 keys handled more than once.*\[duplicate-send-new-id\]", output)
