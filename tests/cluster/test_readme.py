"""Runs the failover test of the README on the shared cluster."""

import runpy
from pathlib import Path

import pytest

README = Path(__file__).resolve().parents[2] / "README.md"

pytestmark = [pytest.mark.cluster, pytest.mark.failover, pytest.mark.kills_broker, pytest.mark.one_version]


def test_the_readme_test_passes(
    healthy_cluster, rmq_topic, rmq_producer, rmq_consumer, rmq_kill_leader, tmp_path
) -> None:
    source = README.read_text(encoding="utf-8").partition("```python\n")[2].partition("```")[0]
    module = tmp_path / "test_failover.py"
    module.write_text(source, encoding="utf-8")
    test = runpy.run_path(str(module))["test_orders_survive_a_failover"]
    assert [mark.name for mark in test.pytestmark] == ["failover"]
    test(rmq_topic=rmq_topic, rmq_producer=rmq_producer, rmq_consumer=rmq_consumer, rmq_kill_leader=rmq_kill_leader)
    healthy_cluster.wait_recovered()
