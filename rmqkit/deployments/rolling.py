"""The checks of a rolling change, for ``rmqkit status --wait``."""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.status import ClusterStatus
from rmqkit.deployments.copies import compare_copies
from rmqkit.deployments.overdue import find_overdue
from rmqkit.deployments.problems import fetch_and_examine
from rmqkit.errors import ClusterError
from rmqkit.waiting import Deadline

POLL_INTERVAL_S: Final = 1.0
"""The answers take processor time from the brokers that are starting."""


def poll_until_in_sync(pool: ChannelPool, fetch: Callable[[], ClusterStatus], deadline: Deadline) -> ClusterStatus:
    """Wait until the cluster is in sync, and return the last status. It is not ``healthy`` if the time ran out.

    Every broker must follow its leader, have its messages and tables, and be registered at every NameServer. Every
    controller must have joined the others, and nothing may refuse clients. ``fetch`` must include the metrics.
    """

    def check() -> ClusterStatus:
        return find_overdue(pool, compare_copies(pool, fetch_and_examine(pool, fetch)))

    while not deadline.passed:
        with suppress(ClusterError):  # no NameServer answers yet, or no broker has registered
            status = check()
            if status.healthy or deadline.passed:
                return status
        time.sleep(min(POLL_INTERVAL_S, deadline.left_s))
    return check()


def describe_obstacles(status: ClusterStatus) -> list[str]:
    """Return the reasons why a cluster is not in sync."""
    lines = status.failure_lines()
    lines += [status.summary_of(group) for group in status.groups if not group.healthy]
    lines += [str(problem) for problem in status.problems]
    return lines
