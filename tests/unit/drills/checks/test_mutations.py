"""Every violation injected into a passing run is found, and no passing run fails.

The runs come from ``simulation`` and the defects from ``mutations``; neither shares code with the checks. Each failure
names its seed, and ``generate_run(seed)`` reproduces the run. Recorded real runs are tested too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest
from delivery_mutations import DOUBT_MUTATIONS, MUTATIONS
from mutations import add_client_outage, add_group_outage
from simulation import SimulatedRun, generate_run

from rmqkit.drills.checks import Thresholds, Verdict, VerdictStatus, judge
from rmqkit.drills.checks.availability import query_client_ack_gaps
from rmqkit.history import History, driver_of, load_history, open_database

ENOUGH = Thresholds(min_acked_before=0, min_acked_after=0, fault_required=False, ordered=True)
ANY_ORDER = Thresholds(min_acked_before=0, min_acked_after=0, fault_required=False)
FAULTS = Thresholds(min_acked_before=0, min_acked_after=0, ordered=True)
RECORDED = sorted((Path(__file__).parents[3] / "histories").glob("passed-*.jsonl"))
REAL = [path for path in RECORDED if path.stem.startswith(("passed-drill-", "passed-recorded-"))]
"""The histories that were recorded on a real cluster."""
RUNS, RUNS_LONG = 8, 2_000
MUTANTS, MUTANTS_LONG = 1, 30
OutageMutation = Callable[[SimulatedRun, Random], tuple[SimulatedRun, str, float] | None]
FIRST_SEED = 20_000
"""Mutants use other seeds than the runs that are judged unchanged."""


def violation_kinds(verdict: Verdict) -> set[str]:
    return {finding.kind for finding in verdict.violations}


def assert_no_false_alarms(seeds: range) -> None:
    wrong, must_pass_count = [], 0
    for seed in seeds:
        run = generate_run(seed)
        verdict = judge(run.to_history(), ENOUGH)
        must_pass_count += run.must_pass
        if verdict.violations or (run.must_pass and verdict.status is not VerdictStatus.PASSED):
            wrong.append(f"seed {seed} (must_pass: {run.must_pass}): {verdict}")
    assert not wrong, f"{len(wrong)} of {len(seeds)} good runs have the wrong verdict:\n" + "\n".join(wrong[:3])
    assert must_pass_count > len(seeds) / 4, f"only {must_pass_count} of {len(seeds)} runs had to pass"


def generate_mutants(name: str, count: int) -> dict[int, SimulatedRun]:
    """Return ``count`` runs with the mutation ``name``, by seed."""
    mutations = {**MUTATIONS, **DOUBT_MUTATIONS}
    cases: dict[int, SimulatedRun] = {}
    for seed in range(FIRST_SEED, FIRST_SEED + 400 * count):
        run = generate_run(seed)
        mutant = mutations[name][1](run.copy(), Random(seed)) if run.must_pass or name in MUTATIONS else None
        if mutant is not None:
            cases[seed] = mutant
            if len(cases) == count:
                return cases
    raise AssertionError(f"of {400 * count} runs only {len(cases)} could be changed so that {name}")


def find_missed(name: str, count: int) -> list[str]:
    """Describe each mutant in which the expected finding is missing."""
    kind = (MUTATIONS.get(name) or DOUBT_MUTATIONS[name])[0]
    missed = []
    for seed, run in generate_mutants(name, count).items():
        verdict = judge(run.to_history(), ENOUGH if name in MUTATIONS else FAULTS)
        kinds = violation_kinds(verdict) if name in MUTATIONS else {doubt.kind for doubt in verdict.doubts}
        expected = (
            verdict.status is VerdictStatus.FAILED if name in MUTATIONS else verdict.status != VerdictStatus.PASSED
        )
        if kind not in kinds or not expected:
            missed.append(f"seed {seed}: {kind} was not found\n{verdict}")
    return missed


def test_good_runs_have_no_violations() -> None:
    assert_no_false_alarms(range(RUNS))


@pytest.mark.parametrize("name", DOUBT_MUTATIONS)
def test_every_injected_gap_in_the_evidence_is_found(name: str) -> None:
    """test_broker_groups.py has the violations, each beside a healthy group."""
    missed = find_missed(name, MUTANTS)
    assert not missed, f"{len(missed)} of {MUTANTS}: " + "\n".join(missed[:3])


def runs_with_outage(add_outage: OutageMutation, count: int) -> Iterator[tuple[str, str, float, History, Verdict]]:
    """Yield ``count`` runs with an injected outage, each judged with a limit just below its length.

    Each item has a label for failures, the affected client or group, the seconds, the history and the verdict.
    """
    detected = 0
    for seed in range(FIRST_SEED, FIRST_SEED + 400 * count):
        mutant = add_outage(generate_run(seed).copy(), Random(seed))
        if mutant is None or mutant[2] < 0.05:
            continue
        run, name, lasted_s = mutant
        thresholds = Thresholds(
            min_acked_before=0, min_acked_after=0, fault_required=False, max_outage_s=0.99 * lasted_s, min_window_s=0.01
        )
        verdict = judge(history := run.to_history(), thresholds)
        yield f"seed {seed}: {name} {lasted_s} s\n{verdict}", name, lasted_s, history, verdict
        detected += 1
        if detected == count:
            return
    raise AssertionError(f"only {detected} runs could be given an outage")


def assert_client_outages_are_found(count: int) -> None:
    for label, client, lasted_s, history, verdict in runs_with_outage(add_client_outage, count):
        # The finding names the driver's client that waited longest, which may be a different client.
        driver = driver_of(client)
        assert any(f"to client {driver}/" in text for text in outages_in(verdict)), label
        with open_database(history) as db:
            own = [item.lasted_s for item in query_client_ack_gaps(db, min_s=0.01)[driver] if item.name == client]
        assert any(abs(item - lasted_s) < 1e-6 for item in own), f"{label}\n{own}"


def assert_group_outages_are_found(count: int) -> None:
    for label, group, lasted_s, _, verdict in runs_with_outage(add_group_outage, count):
        assert any(f"by group {group} " in text for text in outages_in(verdict)), label
        own = [item.lasted_s for item in verdict.ack_gaps if (item.kind, item.name) == ("group", group)]
        assert any(abs(item - lasted_s) < 1e-6 for item in own), f"{label}\n{own}"


def outages_in(verdict: Verdict) -> list[str]:
    return [finding.text for finding in verdict.violations if finding.kind == "outage"]


def test_an_injected_outage_of_a_client_is_found() -> None:
    assert_client_outages_are_found(2)


def test_an_injected_outage_of_a_group_is_found() -> None:
    assert_group_outages_are_found(2)


@pytest.mark.parametrize("path", [pytest.param(path, id=path.stem) for path in REAL])
def test_defects_injected_into_recorded_runs_are_found(path: Path) -> None:
    """Uses one applicable mutation per kind. Recorded runs have no delayed messages, and few have consumers."""
    recorded = SimulatedRun.from_history(load_history(path))
    assert judge(recorded.to_history(), ANY_ORDER).violations == ()
    tried: set[str] = set()
    for name, (kind, mutate) in MUTATIONS.items():
        mutant = None if kind in tried else mutate(recorded.copy(), Random(7))
        if mutant is not None:
            verdict = judge(mutant.to_history(), ENOUGH)
            assert kind in violation_kinds(verdict), f"{name}: {kind} was not found\n{verdict}"
            tried.add(kind)
    assert {"acknowledged-lost", "phantom", "duplicated", "corrupt", "misplaced"} <= tried


def test_recorded_runs_include_unknown_sends_redelivery_and_retention() -> None:
    notes = {note.kind for path in REAL for note in judge(load_history(path), ENOUGH).notes}
    assert {"recovered", "trimmed"} <= notes
    assert notes & {"redelivered", "redelivered-elsewhere"}


# ---- all mutations on many runs


@pytest.mark.long
def test_thousands_of_good_runs_have_no_violations() -> None:
    assert_no_false_alarms(range(RUNS_LONG))


@pytest.mark.long
def test_every_defect_is_found_in_many_runs(capsys: pytest.CaptureFixture[str]) -> None:
    """Prints how many defects were found for each kind and mutation."""
    score: dict[str, tuple[int, int]] = {}
    missed: list[str] = []
    for name in [*MUTATIONS, *DOUBT_MUTATIONS]:
        undetected = find_missed(name, MUTANTS_LONG)
        score[name] = (MUTANTS_LONG - len(undetected), MUTANTS_LONG)
        missed += undetected
    assert_client_outages_are_found(MUTANTS_LONG)
    assert_group_outages_are_found(MUTANTS_LONG)
    with capsys.disabled():
        for name, (detected, cases) in score.items():
            print(f"{detected}/{cases} {(MUTATIONS.get(name) or DOUBT_MUTATIONS[name])[0]}: {name.replace('_', ' ')}")
        for party in ("a client's", "a group's"):
            print(f"{MUTANTS_LONG}/{MUTANTS_LONG} outage: {party} acknowledgements are taken away")
    assert not missed, f"{len(missed)} were not found: " + "\n".join(missed[:3])
