"""Every violation injected into a passing run is found, and no passing run fails.

The runs come from ``stories`` and the defects from ``mutants``; neither shares code with the checks. Each failure names
its seed, and ``good(seed)`` reproduces the run. Recorded real runs are tested too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest
from mutants import with_a_silent_group, with_silence
from mutants_delivered import DOUBTS, WAYS
from stories import Story, good

from rmqkit.checks import Thresholds, Verdict, VerdictStatus, judge
from rmqkit.checks.availability import query_client_ack_gaps
from rmqkit.history import History, driver_of, load_history, open_database

ENOUGH = Thresholds(min_acked_before=0, min_acked_after=0, fault_required=False, ordered=True)
ANY_ORDER = Thresholds(min_acked_before=0, min_acked_after=0, fault_required=False)
FAULTS = Thresholds(min_acked_before=0, min_acked_after=0, ordered=True)
RECORDED = sorted((Path(__file__).parents[2] / "histories").glob("passed-*.jsonl"))
REAL = [path for path in RECORDED if path.stem.startswith(("passed-drill-", "passed-recorded-"))]
"""Those that a real cluster left."""
GOOD, GOOD_LONG = 12, 2_000
MUTANTS, MUTANTS_LONG = 1, 30
Silence = Callable[[Story, Random], tuple[Story, str, float] | None]
FIRST_SEED = 20_000
"""Mutants are made of other runs than those that are judged as they are."""


def findings(verdict: Verdict) -> set[str]:
    return {finding.kind for finding in verdict.violations}


def assert_good(seeds: range) -> None:
    unfair, sure = [], 0
    for seed in seeds:
        story = good(seed)
        verdict = judge(story.history(), ENOUGH)
        sure += story.sure
        if verdict.violations or (story.sure and verdict.status is not VerdictStatus.PASSED):
            unfair.append(f"seed {seed} (sure: {story.sure}): {verdict}")
    assert not unfair, f"{len(unfair)} of {len(seeds)} good runs are not judged so:\n" + "\n".join(unfair[:3])
    assert sure > len(seeds) / 4, f"only {sure} of {len(seeds)} runs had to pass"


def mutants(name: str, count: int) -> dict[int, Story]:
    """Return ``count`` stories with the mutation ``name``, by seed."""
    ways = {**WAYS, **DOUBTS}
    cases: dict[int, Story] = {}
    for seed in range(FIRST_SEED, FIRST_SEED + 400 * count):
        story = good(seed)
        changed = ways[name][1](story.copy(), Random(seed)) if story.sure or name in WAYS else None
        if changed is not None:
            cases[seed] = changed
            if len(cases) == count:
                return cases
    raise AssertionError(f"of {400 * count} runs only {len(cases)} could be changed so that {name}")


def overlooked(name: str, count: int) -> list[str]:
    """Describe each mutant in which the expected finding is missing."""
    kind = (WAYS.get(name) or DOUBTS[name])[0]
    missed = []
    for seed, story in mutants(name, count).items():
        verdict = judge(story.history(), ENOUGH if name in WAYS else FAULTS)
        kinds = findings(verdict) if name in WAYS else {doubt.kind for doubt in verdict.doubts}
        expected = verdict.status is VerdictStatus.FAILED if name in WAYS else verdict.status != VerdictStatus.PASSED
        if kind not in kinds or not expected:
            missed.append(f"seed {seed}: {kind} was not found\n{verdict}")
    return missed


def test_good_runs_have_no_violations() -> None:
    assert_good(range(GOOD))


@pytest.mark.parametrize("name", [*WAYS, *DOUBTS])
def test_every_injected_defect_is_found(name: str) -> None:
    missed = overlooked(name, MUTANTS)
    assert not missed, f"{len(missed)} of {MUTANTS}: " + "\n".join(missed[:3])


def silenced(silence: Silence, count: int) -> Iterator[tuple[str, str, float, History, Verdict]]:
    """Yield ``count`` runs with an injected outage, each judged with a limit just below its length.

    Each item has a label for failures, the affected client or group, the seconds, the history and the verdict.
    """
    detected = 0
    for seed in range(FIRST_SEED, FIRST_SEED + 400 * count):
        changed = silence(good(seed).copy(), Random(seed))
        if changed is None or changed[2] < 0.05:
            continue
        story, name, lasted_s = changed
        at_most = Thresholds(
            min_acked_before=0, min_acked_after=0, fault_required=False, max_outage_s=0.99 * lasted_s, min_window_s=0.01
        )
        verdict = judge(history := story.history(), at_most)
        yield f"seed {seed}: {name} {lasted_s} s\n{verdict}", name, lasted_s, history, verdict
        detected += 1
        if detected == count:
            return
    raise AssertionError(f"only {detected} runs could be silenced")


def assert_silence_is_found(count: int) -> None:
    for run, client, lasted_s, history, verdict in silenced(with_silence, count):
        # The finding names the driver's client that waited longest, which may be a different client.
        driver = driver_of(client)
        assert any(f"to client {driver}/" in text for text in outages_in(verdict)), run
        with open_database(history) as db:
            own = [item.lasted_s for item in query_client_ack_gaps(db, min_s=0.01)[driver] if item.name == client]
        assert any(abs(item - lasted_s) < 1e-6 for item in own), f"{run}\n{own}"


def assert_a_silent_group_is_found(count: int) -> None:
    for run, group, lasted_s, _, verdict in silenced(with_a_silent_group, count):
        assert any(f"by group {group} " in text for text in outages_in(verdict)), run
        own = [item.lasted_s for item in verdict.ack_gaps if (item.kind, item.name) == ("group", group)]
        assert any(abs(item - lasted_s) < 1e-6 for item in own), f"{run}\n{own}"


def outages_in(verdict: Verdict) -> list[str]:
    return [finding.text for finding in verdict.violations if finding.kind == "outage"]


def test_an_injected_outage_of_a_client_is_found() -> None:
    assert_silence_is_found(2)


def test_an_injected_outage_of_a_group_is_found() -> None:
    assert_a_silent_group_is_found(2)


@pytest.mark.parametrize("path", [pytest.param(path, id=path.stem) for path in REAL])
def test_defects_injected_into_recorded_runs_are_found(path: Path) -> None:
    """Uses one applicable mutation per kind. Recorded runs have no delayed messages, and few have consumers."""
    recorded = Story.of(load_history(path))
    assert judge(recorded.history(), ANY_ORDER).violations == ()
    tried: set[str] = set()
    for name, (kind, act) in WAYS.items():
        changed = None if kind in tried else act(recorded.copy(), Random(7))
        if changed is not None:
            verdict = judge(changed.history(), ENOUGH)
            assert kind in findings(verdict), f"{name}: {kind} was not found\n{verdict}"
            tried.add(kind)
    assert {"acknowledged-lost", "phantom", "duplicated", "corrupt", "misplaced"} <= tried


def test_recorded_runs_include_unknown_sends_redelivery_and_retention() -> None:
    notes = {note.kind for path in REAL for note in judge(load_history(path), ENOUGH).notes}
    assert {"recovered", "trimmed"} <= notes
    assert notes & {"redelivered", "redelivered-elsewhere"}


# ---- all mutations on many runs


@pytest.mark.long
def test_thousands_of_good_runs_have_no_violations() -> None:
    assert_good(range(GOOD_LONG))


@pytest.mark.long
def test_every_defect_is_found_in_many_runs(capsys: pytest.CaptureFixture[str]) -> None:
    """Prints how many defects were found for each kind and mutation."""
    score: dict[str, tuple[int, int]] = {}
    missed: list[str] = []
    for name in [*WAYS, *DOUBTS]:
        lost = overlooked(name, MUTANTS_LONG)
        score[name] = (MUTANTS_LONG - len(lost), MUTANTS_LONG)
        missed += lost
    assert_silence_is_found(MUTANTS_LONG)
    assert_a_silent_group_is_found(MUTANTS_LONG)
    with capsys.disabled():
        for name, (detected, cases) in score.items():
            print(f"{detected}/{cases} {(WAYS.get(name) or DOUBTS[name])[0]}: {name.replace('_', ' ')}")
        for party in ("a client's", "a group's"):
            print(f"{MUTANTS_LONG}/{MUTANTS_LONG} outage: {party} acknowledgements are taken away")
    assert not missed, f"{len(missed)} were overlooked: " + "\n".join(missed[:3])
