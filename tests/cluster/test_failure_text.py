"""The report of a failed test is short, starts with the user's line, and omits noise caused by rmqkit itself."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from rmqkit.cluster import Cluster

pytestmark = pytest.mark.cluster

SUITE = """
import pytest

from rmqkit.client.pull import pull_once
from rmqkit.errors import RemoteError


def test_receives(rmq_topic, rmq_producer, rmq_consumer):
    order = rmq_producer.send_acked(rmq_topic, b"order")
    rmq_consumer.assert_received([order, "LOST"], timeout_s=2)


def test_fails_over(rmq_topic, rmq_producer, rmq_kill_leader):
    rmq_producer.send_acked(rmq_topic, b"order")
    with rmq_kill_leader() as failover:
        assert failover.failover_s < 0.01


@pytest.fixture
def stock(rmq_admin):
    rmq_admin.wait_topic_everywhere("stock", timeout_s=0.5)


def test_has_stock(stock):
    pass


def test_mistypes_a_topic(rmq_cluster):
    with pytest.raises(RemoteError, match="does not have the topic"):
        pull_once(rmq_cluster.pool, rmq_cluster.leader().address, topic="ordesr", queue_id=0, offset=0)
    assert not "my own failure"
"""
LINES = {
    "test_receives": 'rmq_consumer.assert_received([order, "LOST"], timeout_s=2)',
    "test_fails_over": "assert failover.failover_s < 0.01",
    "test_has_stock": 'rmq_admin.wait_topic_everywhere("stock", timeout_s=0.5)',
    "test_mistypes_a_topic": 'assert not "my own failure"',
}
"""The line at which each of them fails."""


@pytest.mark.long
@pytest.mark.kills_broker
def test_a_failure_is_short_and_shows_the_users_line_the_replicas_and_no_noise(
    pytester: pytest.Pytester, healthy_cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "100")
    pytester.makepyfile(test_shop=SUITE)
    result = pytester.runpytest_subprocess("--rmq-cluster", healthy_cluster.name, timeout=300)
    result.assert_outcomes(failed=3, errors=1)
    parts = re.split(r"^_+ (?:ERROR at setup of )?(\w+)\[\S+ _+$", result.stdout.str(), flags=re.MULTILINE)
    reports = dict(zip(parts[1::2], map(report_lines, parts[2::2]), strict=True))

    logged = {name: broker_log_lines(report, line=LINES[name]) for name, report in reports.items()}
    (complaint,) = logged.pop("test_mistypes_a_topic")
    assert re.match(r"\S+ n\d ERROR the topic ordesr not exist", complaint)
    assert logged == {"test_receives": [], "test_fails_over": [], "test_has_stock": []}, "the kit caused these"
    received = "\n".join(reports["test_receives"])
    assert "E         LOST: not sent by rmq_producer; " in received
    assert received.count("; has 1 of 1 acknowledged messages\n") == 3


def report_lines(text: str) -> list[str]:
    """Return the lines of one failure, up to the path of its artifacts."""
    lines = text.strip("\n").splitlines()
    return lines[: next(number for number, line in enumerate(lines) if line.startswith("artifacts: ")) + 1]


def broker_log_lines(report: list[str], *, line: str) -> list[str]:
    """Check the guarantees of every report, and return its broker log lines."""
    assert len(report) <= 25, report
    assert not [line for line in report if re.search(r"rmqkit/\S+\.py:\d+", line)], "frames of the kit"
    user, error, cluster = (
        next(number for number, line in enumerate(report) if re.match(start, line))
        for start in (rf">\s+{re.escape(line)}$", r"E  ", r"-+ cluster ")
    )
    assert user < error < cluster
    *lines, artifacts = report[cluster + 1 :]
    assert [line[:4] for line in lines[:3]] == ["n0: ", "n1: ", "n2: "]
    logged = [line for line in lines if re.match(r"\d\d:\d\d:\d\d ", line)]
    assert max(map(len, lines[:3] + logged)) <= 100, "cut to the width of the terminal"
    assert Path(shlex.split(artifacts)[1], "report.json").is_file(), "the path can be pasted into a shell"
    # On a busy machine, brokers may warn about slow writes or a leader change.
    return [line for line in logged if not re.search("putMessage|append", line, re.IGNORECASE)]
