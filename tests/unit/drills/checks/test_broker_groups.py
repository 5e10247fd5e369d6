"""The verdict on a topic that spans two broker groups, whose queues have the same numbers and offsets."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from delivery_mutations import MUTATIONS
from model_runs import REPLICAS, SECOND, TOPIC, Run, deliveries_of, plain_run, send
from simulation import SimulatedRun, generate_run
from test_mutations import ENOUGH, generate_mutants
from verdict_helpers import FAILED, PASSED, doubts, kinds, with_message

from rmqkit.drills.checks import judge, lost_ids, timelines
from rmqkit.history import (
    Event,
    History,
    OffsetRecord,
    Outcome,
    RangeRecord,
    ReceiveRecord,
    WorkloadRecord,
    load_history,
    save_history,
)


def combine(first: Run | SimulatedRun, second: Run | SimulatedRun, *, addresses: bool = True) -> History:
    """Return one history with the runs as groups A and B. Ids get a suffix, unless they begin with "both"."""
    runs = [SimulatedRun.from_history(run.history()) if isinstance(run, Run) else run for run in (first, second)]
    both = replace(runs[0], sends=[], reads=[], receives=[], offsets=[], ranges=[], readers={}, peers={})

    def moved(record: Any, group: str) -> Any:
        changes = {"broker_group": group, "replica": f"{group}/{getattr(record, 'replica', '')}"}
        changes["address"] = f"{group}:0" if addresses else ""
        changes["sharding_key"] = (key := getattr(record, "sharding_key", "")) and key + group
        if (message_id := getattr(record, "message_id", "")) and not message_id.startswith("both"):
            changes["message_id"] = message_id + group
        return replace(record, **{name: value for name, value in changes.items() if hasattr(record, name)})

    for group, run in zip("AB", runs, strict=True):
        for table in ("sends", "reads", "receives", "offsets", "ranges"):
            getattr(both, table).extend(moved(record, group) for record in getattr(run, table))
        both.peers |= {f"{group}:{number}": group for number in range(len(run.readers or REPLICAS))}
    history = both.to_history()
    for group, run in zip("AB", runs, strict=True):
        for number, (replica, complete) in enumerate(run.readers.items()):
            history.add_read_end(f"{group}/{replica}", reached_end=complete, address=f"{group}:{number}")
    return history


RUN = plain_run()
LOSSY = RUN.with_reads([read for read in RUN.reads if read.message_id != "b9"])
UNREAD = replace(RUN, reads=[], readers={})
EMPTY = Run(readers=RUN.readers)
ANY_CLIENT = pytest.mark.parametrize("addresses", [True, False], ids=["with addresses", "without"])


@ANY_CLIENT
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 40))])
def test_equal_queues_and_offsets_in_two_groups_are_no_violation(seed: int, addresses: bool) -> None:
    run = generate_run(seed)
    verdict = judge(combine(run, run, addresses=addresses), ENOUGH)
    assert not verdict.violations, verdict
    assert verdict.status is PASSED or not (run.must_pass and addresses), verdict


@pytest.mark.parametrize("name", MUTATIONS)
def test_a_healthy_group_hides_no_defect_of_the_other(name: str) -> None:
    ((seed, mutant),) = generate_mutants(name, 1).items()
    verdict = judge(combine(mutant, generate_run(seed)), ENOUGH)
    assert verdict.status is FAILED, verdict
    assert MUTATIONS[name][0] in kinds(verdict), verdict
    assert not [finding for finding in verdict.violations if "B/" in finding.text], verdict


@ANY_CLIENT
def test_a_loss_in_one_group_is_found_in_a_saved_run(addresses: bool, tmp_path: Path) -> None:
    save_history(combine(RUN, LOSSY, addresses=addresses), tmp_path / "saved")
    assert lost_ids(load_history(tmp_path / "saved")) == ("b9B",)


@ANY_CLIENT
def test_an_unread_group_neither_passes_nor_fails(addresses: bool) -> None:
    verdict = judge(combine(RUN, UNREAD, addresses=addresses), replace(ENOUGH, min_replicas=3))
    assert doubts(verdict) == {"too-few-replicas" if addresses else "possibly-in-another-group"}
    assert not verdict.violations


def test_an_unread_group_does_not_excuse_a_loss_in_the_other() -> None:
    assert judge(combine(LOSSY, UNREAD), ENOUGH).status is FAILED


def test_retention_in_one_group_does_not_excuse_a_loss_in_the_other() -> None:
    lossy = RUN.with_reads([read for read in RUN.reads if read.message_id != "a0"])
    trimmed = lossy.plus(*(RangeRecord(name, TOPIC, 0, 1, 10, 60 * SECOND, log_start=100) for name in REPLICAS))
    assert lost_ids(combine(trimmed, lossy)) == ("a0B",)


@pytest.mark.parametrize(
    ("attempts", "kept_on", "expected"),
    [(1, REPLICAS, {"duplicated"}), (2, REPLICAS, set()), (2, (), {"acknowledged-lost"})],
)
def test_a_copy_in_another_group(attempts: int, kept_on: tuple[str, ...], expected: set[str]) -> None:
    sent = replace(send("both", Outcome.ACKNOWLEDGED, at_s=17, queue=0, offset=99), attempts=attempts)
    history = combine(with_message(RUN.plus(sent), "both", on=kept_on), with_message(RUN, "both"))
    assert kinds(judge(history, ENOUGH)) == expected


def test_a_delivery_from_an_unread_group_is_not_misplaced() -> None:
    retried = replace(send("both", Outcome.ACKNOWLEDGED, at_s=17, queue=0, offset=99), attempts=2)
    other = UNREAD.plus(ReceiveRecord("g/0", "both", TOPIC, 0, 3, 30 * SECOND))
    assert not judge(combine(with_message(RUN.plus(retried), "both"), other), ENOUGH).violations


def test_a_consumer_may_be_further_ahead_in_one_group() -> None:
    ahead = replace(RUN, drained=("g",)).plus(*deliveries_of(RUN), OffsetRecord("g", TOPIC, 0, 9, 1, 2))
    later = (replace(item, at_ns=item.at_ns + 5 * SECOND) for item in deliveries_of(RUN))
    assert judge(combine(ahead, RUN.plus(*later, OffsetRecord("g", TOPIC, 0, 4, 3, 4))), ENOUGH).status is PASSED


def test_a_group_without_messages_lost_nothing_but_a_run_did_not_test_it() -> None:
    history = combine(RUN, EMPTY)
    assert judge(history, ENOUGH).status is PASSED
    history.workloads.append(WorkloadRecord("plain", TOPIC))
    assert [doubt.text for doubt in judge(history, ENOUGH).doubts] == ["B acknowledged no plain message"]


@pytest.mark.parametrize(("kept", "missing"), [("a", "after"), ("b", "before"), ("ab", "")])
def test_a_healthy_group_is_no_evidence_for_the_one_that_was_hit(kept: str, missing: str) -> None:
    hit = replace(RUN, sends=[item for item in RUN.sends if item.message_id[0] in kept])
    hit = hit.with_reads([read for read in RUN.reads if read.message_id[0] in kept])
    history = combine(replace(RUN, faults=[replace(event, brokers=("B/n0",)) for event in RUN.faults]), hit)
    history.workloads.append(WorkloadRecord("plain", TOPIC))
    expected = [f"B acknowledged no plain message {missing} its last fault"] if missing else []
    assert [doubt.text for doubt in judge(history, ENOUGH).doubts] == expected


def test_each_workload_must_reach_each_group() -> None:
    batches = replace(RUN, sends=[replace(item, topic="other") for item in RUN.sends])
    history = combine(RUN, batches.with_reads([replace(read, topic="other") for read in RUN.reads]))
    history.workloads += [WorkloadRecord("plain", TOPIC), WorkloadRecord("batch", "other")]
    assert "A acknowledged no batch message" in [doubt.text for doubt in judge(history, ENOUGH).doubts]


def test_replicas_of_unknown_groups_are_not_compared() -> None:
    history = combine(RUN, RUN)
    history.read_from = {}
    verdict = judge(history, ENOUGH)
    assert "unknown-broker-group" in doubts(verdict)
    assert not verdict.violations


@pytest.mark.parametrize(
    ("fails_until_s", "expected"),
    [
        (11, "1 of 1 client moved to a healthy group within 1.25 s; 2 of 10 sends failed"),
        (14, "0 of 1 client moved to a healthy group; 8 of 16 sends failed"),
        (0, None),
    ],
)
def test_a_client_has_moved_once_its_sends_stop_failing(fails_until_s: int, expected: str | None) -> None:
    """A is killed at 10 s, and gets its next message long after it is back. Without an election, it was only idle."""
    steps = [("injected", 10), ("undone", 20), *([("registered", 14)] if expected else [])]
    first = Run(faults=[Event("kill", step, "the leader", at_s * SECOND, brokers=("A/n0",)) for step, at_s in steps])
    first = first.plus(*(send(f"a{at_s}", Outcome.ACKNOWLEDGED, at_s=at_s) for at_s in (9, 40)))
    first = first.plus(*(send(f"r{n}", Outcome.REFUSED, at_s=n / 2) for n in range(21, 2 * fails_until_s + 1)))
    second = Run([send(f"b{n}", Outcome.ACKNOWLEDGED, at_s=n / 2 + 0.25) for n in range(80)])
    (timeline,) = timelines(combine(first, second))
    lines = ["kill of the leader: A did not serve for 4.0 s", f"  clients: {expected}"]
    assert timeline.move_lines() == (lines if expected else [])
