"""A CI job that shares the engine, but whose processes the next job cannot see."""

from __future__ import annotations

import secrets
import subprocess
import sys

import pytest
from leftovers import resources_of

from rmqkit.cluster.backends.docker import LABEL_LIFELINE, DockerBackend
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.docker, pytest.mark.one_version, pytest.mark.usefixtures("without_ryuk")]

JOB = """
import gc, sys
from rmqkit.cluster import ownership
ownership.machine_id = lambda: {host!r}
from rmqkit.testcontainers import DLedgerCluster, RocketMQContainer

version = {version!r}
{start}
gc.collect()
print("started", flush=True)
sys.stdin.read()
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "start",
    ["mq = DLedgerCluster(version=version, mode='single').start()", "RocketMQContainer(version=version).start()"],
    ids=["cluster", "container"],
)
def test_the_next_job_removes_what_a_job_left_only_after_it_was_killed(
    start: str, rmq_version: str, rmq_backend: DockerBackend
) -> None:
    host = f"job-{secrets.token_hex(4)}"
    script = JOB.format(host=host, version=rmq_version, start=start)

    def is_removed() -> bool | Pending:
        rmq_backend.remove_stale()
        holders = {container.labels[LABEL_LIFELINE] for container in rmq_backend.containers({LABEL_LIFELINE: None})}
        left = resources_of(job.pid) | {holder for holder in holders if holder.endswith(host)}
        return not left or Pending(str(left))

    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as job:
        assert job.stdout.readline() == b"started\n"
        running = resources_of(job.pid)
        assert running
        rmq_backend.remove_stale()
        assert resources_of(job.pid) == running
        job.kill()
    wait_until(is_removed, label="the job's containers are removed", timeout_s=20)
