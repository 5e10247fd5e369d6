"""Unreported: in Controller mode, brokers that lose power soon after their first start do not start again.

A broker writes the epochs of its masters to epochFileCheckpoint without a flush (CheckpointFile.write), so the new file
can be empty after a power failure. CheckpointFile.read then throws a NumberFormatException instead of an IOException.
So it does not try the backup, and the broker exits.

The control flushes the file before the power failure.

Seen on 5.5.0; not seen if the file was flushed:
    n2 exited by itself (exit code 255)
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
from known_bug import BugFinding, BugStatus, Check, raw_fault

from rmqkit.cluster import Cluster
from rmqkit.errors import BrokerExitedError
from rmqkit.faults import PowerCut

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def spec_overrides() -> Mapping[str, Any]:
    return {"mode": "controller", **PowerCut.spec_overrides}


def cut_the_power(cluster: Cluster, *, flushed: bool) -> BugFinding:
    with raw_fault(cluster, PowerCut("all", flush_config=flushed)):
        pass
    try:
        seen, evidence = BugStatus.NOT_SEEN, [cluster.wait_ready().groups[0].summary]
    except BrokerExitedError as error:
        seen, evidence = BugStatus.REPRODUCED, [error.what]
    return BugFinding("empty-epoch-file", seen, tuple(evidence))


@pytest.mark.parametrize(
    ("version", "flushed", "expected"),
    [
        pytest.param("5.5.0", False, BugStatus.REPRODUCED, id="5.5.0-red"),
        pytest.param("5.5.0", True, BugStatus.NOT_SEEN, id="5.5.0-flushed-green"),
    ],
)
def test_brokers_do_not_start_after_a_power_failure(check: Check, *, flushed: bool) -> None:
    check(cut_the_power, flushed=flushed)
