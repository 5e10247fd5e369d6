"""Shared by all known-bug tests: findings, and the pair of releases that a bug is tested on."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import StrEnum

import pytest

from rmqkit.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.sidecar import run_beside
from rmqkit.cluster.spec.broker_conf import STORE_DIR
from rmqkit.cluster.status import GroupStatus
from rmqkit.drills.artifacts.circumstances import read_circumstances
from rmqkit.drills.bugs.catalog import known_bugs
from rmqkit.drills.bugs.matching import match_bugs
from rmqkit.drills.checks import Verdict
from rmqkit.drills.runs.execution import find_lost
from rmqkit.faults import Fault
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

FIXES = "+fixes"
WITH_FIXES = f"4.9.8{FIXES}"
"""In place of a version: 4.9.8 with rmqkit's fixes (docs/fixes.md)."""


class TriggerMissedError(Exception):
    """A scenario did not reach the state that triggers its bug, so it proves nothing, and is repeated."""


class BugStatus(StrEnum):
    """The two possible results. A scenario that cannot be completed raises instead."""

    REPRODUCED = "REPRODUCED"
    NOT_SEEN = "NOT SEEN"


@dataclass(frozen=True, slots=True)
class BugFinding:
    """The result of one scenario. ``evidence`` holds rmqkit's observations, one per line.

    ``bug`` is an id in known_bugs.toml. If that has a signature, the run in ``judged`` must match it, with the
    ``output`` of its client.
    """

    bug: str
    seen: BugStatus
    evidence: tuple[str, ...]
    judged: tuple[Verdict, History] | None = None
    output: tuple[str, ...] = ()

    def __str__(self) -> str:
        return "\n".join([f"{known_bugs()[self.bug]}: {self.seen}", *(f"  {line}" for line in self.evidence)])


COMPANIONS = {
    "lost-by-partition": "late-acknowledgement",
    "dead-letter-lost": "send-back-lost",
    "damaged-queues": "queue-ends-cut",
    "offsets-given-twice": "queue-ends-cut",
    "queue-ends-cut": "offsets-given-twice",
}
"""The scenario of the first bug can also trigger the second."""


def assert_recognized(cluster: Cluster, finding: BugFinding) -> None:
    """Check that a run which reproduced its bug matches this bug, and no other except its companion."""
    if finding.judged is None or finding.seen is BugStatus.NOT_SEEN:
        return
    verdict, history = finding.judged
    run = read_circumstances(cluster, history, find_lost(cluster, verdict, history), output=finding.output)
    found = match_bugs(verdict, history, run, tests_failed=True)
    expected = {finding.bug} if known_bugs()[finding.bug].match else set()
    assert {match.id for match in found.matches} - {COMPANIONS.get(finding.bug)} == expected, f"{found} from {run}"


Check = Callable[..., None]
"""The fixture ``check``: takes a scenario, and the arguments that the scenario needs after the cluster."""


def red_and_green(affected: str, *fixed: str) -> pytest.MarkDecorator:
    """Run the test on each version. The bug must be reproduced on the ``affected`` one, and not on the others."""
    return pytest.mark.parametrize(
        ("version", "expected"),
        [
            pytest.param(affected, BugStatus.REPRODUCED, id=f"{affected}-red"),
            *(pytest.param(version, BugStatus.NOT_SEEN, id=f"{version}-green") for version in fixed),
        ],
    )


@contextmanager
def raw_fault(cluster: Cluster, fault: Fault) -> Iterator[None]:
    """Inject a fault without rmqkit's wrapper, whose health check writes to the group and would hide the bug."""
    undo = fault.apply(cluster, fault.targets(cluster))
    try:
        yield
    finally:
        undo()


def has_fixes(cluster: Cluster) -> bool:
    assert cluster.spec is not None
    return cluster.spec.fixes


def in_store(cluster: Cluster, peer: Peer, script: str) -> bytes:
    """Run a shell script in the store of a peer, which may be down, and return its output."""
    with tempfile.TemporaryFile() as output:
        run_beside(cluster, peer, ["sh", "-c", f"cd {STORE_DIR} && {script}"], output=output, writable=True)
        output.seek(0)
        return output.read()


def times_logged(cluster: Cluster, peer: Peer, text: str) -> int:
    assert cluster.backend is not None
    files = cluster.backend.log_files(cluster.process_id_of(peer))
    return sum(file.read().count(text.encode()) for _, file in files)


def term_of(cluster: Cluster, peer: Peer) -> int:
    other = next(each for each in cluster.peers if each != peer)
    return cluster.raft(peer).term(other_peer_id=other.id)


ONCE_A_MINUTE = {"registerNameServerPeriod": "60000"}
"""Registrations as far apart as brokers go; the first one of them comes ten seconds after the start."""


def wait_registered_for(cluster: Cluster, leader: Peer, *, seconds: float) -> None:
    """Wait until the leader's next periodic registration is at least this far away. Needs ``ONCE_A_MINUTE``."""
    boot_ms = cluster.broker(leader).runtime_info().number("bootTimestamp")

    def far() -> bool | Pending:
        up_s = time.time() - boot_ms / 1000
        # The first one comes ten seconds after the end of startup, which can take ten more on a busy machine.
        return (up_s > 20 and (up_s - 20) % 60 < 50 - seconds) or Pending(f"up for {up_s:.0f} s")

    wait_until(far, label=f"{leader} has just registered", timeout_s=90, interval_s=0.2)


@dataclass(slots=True)
class StatusWatcher:
    """Polls the group's status, and records when each disagreement was first and last seen.

    The texts are ``GroupStatus.disagreements``, as shown by ``rmqkit status``.
    """

    cluster: Cluster
    began: float = field(default_factory=time.monotonic)
    spans: dict[str, list[float]] = field(default_factory=dict)

    def poll(self) -> GroupStatus:
        """Poll the status once."""
        group = self.cluster.status(timeout_s=1.0).groups[0]
        at = time.monotonic() - self.began
        for text in group.disagreements:
            self.spans.setdefault(text, [at, at])[1] = at
        return group

    def of(self, fragment: str) -> tuple[str, ...]:
        """Return the disagreements that contain ``fragment``, with their times, as evidence."""
        return tuple(
            f"{text} (first seen at {first:.1f} s, last at {last:.1f} s)"
            for text, (first, last) in self.spans.items()
            if fragment in text
        )
