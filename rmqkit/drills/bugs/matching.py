"""Compare a failed run with the known bugs. The result is a suggestion, and never changes the verdict."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any, Self

from pydantic import TypeAdapter, ValidationError

from rmqkit.cluster.spec.versions import in_ranges, release
from rmqkit.drills.bugs.catalog import KnownBug, Signature, known_bugs
from rmqkit.drills.checks import LOST, Finding, Verdict, fault_intervals
from rmqkit.drills.checks.availability import FaultInterval
from rmqkit.errors import MachineError, installed_paths, plural
from rmqkit.history import History, query
from rmqkit.history.history import group_of_broker

_EFFECTS_OF_A_LOSS = ("vanished", "misplaced")
"""A consumer may have received a message before it was lost, and another message then takes its offset."""


@dataclass(frozen=True, slots=True)
class Loss:
    """``count`` lost messages that were located in the same ``state`` on the same ``peers``.

    They were acknowledged during or just before the faults ``during``. ``allowed`` says why the configuration does not
    protect them; it is empty if it should. ``group`` is their broker group, if there are several and it is known.
    ``replaced_by`` has the faults of ``during`` in which that group elected another leader.
    ``workload`` is the workload that sent them, if it is known.
    """

    state: str
    peers: tuple[str, ...] = ()
    during: tuple[str, ...] = ()
    allowed: str = ""
    count: int = 1
    delayed: bool = False
    group: str = ""
    replaced_by: tuple[str, ...] = ()
    workload: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Circumstances:
    """What matching needs besides the history. ``logged`` counts the texts that signatures look for."""

    release: str = ""
    mode: str = ""
    fixes: bool = False
    config: Mapping[str, str] = field(default_factory=dict)
    logged: Mapping[str, int] = field(default_factory=dict)
    logged_by_group: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    losses: Sequence[Loss] = ()

    @classmethod
    def parse(cls, data: Any) -> Self:
        """Read the result of ``asdict`` back. If it is missing or invalid, nothing is known."""
        try:
            return TypeAdapter(cls).validate_python(data)
        except ValidationError:
            return cls()


@dataclass(frozen=True, slots=True)
class BugMatch:
    """A known bug that a run matches, and why."""

    id: str
    title: str
    why: str
    workaround: str
    link: str


@dataclass(frozen=True, slots=True)
class BugMatches:
    """The bugs that a run matches, the losses that its configuration allows, and the violations that remain."""

    matches: Sequence[BugMatch] = ()
    allowed: Sequence[str] = ()
    unexplained: Sequence[str] = ()
    release_known: bool = True

    def lines(self) -> list[str]:
        """Describe the result; empty if there is neither a violation nor a match."""
        lines = []
        for match in self.matches:
            lines += [f"matches a known bug: {match.title}", f"  why: {match.why}"]
            lines += [f"  workaround: {match.workaround}", f"  see {match.link}"]
        lines += [f"not a bug: {text}" for text in self.allowed]
        if self.unexplained:
            text = f"no known bug explains the rest: {'; '.join(self.unexplained)}" if lines else "no known bug matches"
            text += "" if self.release_known else ", but the release of RocketMQ is unknown"
            lines.append(installed_paths(f"{text}; docs/known-bugs.md also lists bugs that rmqkit cannot recognize"))
        return lines

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


def match_bugs(verdict: Verdict, history: History, run: Circumstances, *, tests_failed: bool = False) -> BugMatches:
    """Return what explains a verdict. If the user's ``tests_failed``, also try the bugs that break no rule."""
    findings = (*verdict.violations, *verdict.doubts)
    losses = run.losses if any(finding.kind in LOST for finding in findings) else ()
    allowed = [loss for loss in losses if loss.allowed]
    explained: set[Finding | Loss] = set(allowed)
    explained_kinds: set[str] = set()
    if allowed:
        explained_kinds.update(_EFFECTS_OF_A_LOSS)
    if losses:
        explained_kinds.update(LOST)  # these are listed by their locations instead

    matches: dict[str, BugMatch] = {}
    for bug in known_bugs().values():
        for signature in bug.match:
            found = [finding for finding in findings if _is_about(signature, finding, history)]
            lost = _losses_of(bug, signature, history, run, losses)
            if not _has_symptom(signature, found, lost, tests_failed=tests_failed):
                continue
            reasons = _reasons(bug, signature, history, run, min((loss.group for loss in lost), default=""))
            if reasons is None:
                continue
            why = "; ".join([*sorted({f"the finding {each.kind}" for each in found}), *_describe(lost), *reasons])
            matches.setdefault(bug.id, BugMatch(bug.id, str(bug), why, bug.workaround, bug.link))
            explained.update(found, lost)
            explained_kinds.update(signature.explains)

    open_kinds = dict.fromkeys(finding.kind for finding in verdict.violations if finding not in explained)
    rest = [kind for kind in open_kinds if kind not in explained_kinds]
    rest += _describe(loss for loss in losses if loss not in explained)
    return BugMatches(tuple(matches.values()), _describe(allowed), tuple(rest), not rest or bool(run.release))


def _losses_of(
    bug: KnownBug, signature: Signature, history: History, run: Circumstances, losses: Sequence[Loss]
) -> list[Loss]:
    """Return the losses that fit a signature, in the broker groups that meet its other conditions."""
    fitting = [loss for loss in losses if _explains(signature, loss, history)]
    groups = {loss.group for loss in fitting}
    affected = {group for group in groups if _reasons(bug, signature, history, run, group) is not None}
    return [loss for loss in fitting if loss.group in affected]


def _has_symptom(signature: Signature, found: Sequence[Finding], lost: Sequence[Loss], *, tests_failed: bool) -> bool:
    if signature.findings:
        return bool(found)
    if signature.lost:
        return bool(lost)
    return tests_failed


def may_affect(fault: FaultInterval, group: str) -> bool:
    """Return False if a fault hit only brokers of other groups. An empty ``group`` stands for any."""
    return not group or not fault.broker_groups or group in fault.broker_groups


def _most_hit(fault: FaultInterval, group: str) -> int:
    hit = Counter(map(group_of_broker, fault.brokers))
    return hit[group] if group else max(hit.values(), default=0)


def _is_about(signature: Signature, finding: Finding, history: History) -> bool:
    topics = {record.topic for record in history.workloads if record.workload in signature.workloads}
    return finding.kind in signature.findings and (
        not signature.workloads or any(send.topic in topics for send in history.sends(set(finding.examples)))
    )


def _explains(signature: Signature, loss: Loss, history: History) -> bool:
    faults = (fault for fault in fault_intervals(history.fault_events) if fault.kind in signature.faults)
    hits = Counter(broker for fault in faults for broker in fault.brokers)
    during = loss.replaced_by if signature.leader_replaced else loss.during
    return (
        not loss.allowed
        and loss.state in signature.lost
        and (not signature.workloads or loss.workload in signature.workloads)
        and (loss.delayed or "delayed-lost" not in signature.findings)
        and (not signature.lost_during or any(kind in signature.lost_during for kind in during))
        and all(hits[peer] >= signature.hits for peer in loss.peers)
    )


def _reasons(bug: KnownBug, signature: Signature, history: History, run: Circumstances, group: str) -> list[str] | None:
    """Describe the conditions on the cluster, its faults and its logs. Returns None if one does not hold."""
    is_affected = bool(run.release) and in_ranges(release(run.release), bug.releases)
    injected = [fault for fault in fault_intervals(history.fault_events) if may_affect(fault, group)]
    kinds = {fault.kind for fault in injected if _most_hit(fault, group) >= signature.together}
    faults = sorted(kinds.intersection(signature.faults or signature.lost_during))
    texts = run.logged_by_group.get(group, {}) if group else run.logged
    logged = [text for text, n in texts.items() if re.fullmatch(signature.log, text) and n >= signature.log_times]
    if (
        (bug.releases and not is_affected)
        or (bug.our_fix and run.fixes)
        or (bug.modes and run.mode not in bug.modes)
        or ((signature.faults or signature.together) and not faults)
        or any(fault.kind in signature.without_faults for fault in injected)
        or not all(re.fullmatch(value, run.config.get(key, "")) for key, value in signature.config.items())
        or (signature.log and not logged)
        or (signature.sql and not _has_row(history, signature.sql))
    ):
        return None
    reasons = [
        *(f"the fault {kind}" for kind in faults),
        f"RocketMQ {run.release}" if bug.releases else "",
        f"the mode {run.mode}" if bug.modes else "",
        *(f"{key}={run.config[key]}" for key in signature.config),
        "another leader was elected" if signature.leader_replaced else "",
        signature.shows,
        f'"{logged[0]}" in a log' if signature.log else "",
    ]
    return list(filter(None, reasons))


def _has_row(history: History, sql: str) -> bool:
    try:
        return bool(query(history, f"FROM ({sql}) LIMIT 1")[1])
    except MachineError:  # a suggestion must not keep a run from being shown or saved
        return False


def _describe(losses: Iterable[Loss]) -> tuple[str, ...]:
    counts: Counter[str] = Counter()
    for loss in losses:
        counts[loss.allowed or f'located as "{loss.state}"'] += loss.count
    return tuple(f"{plural(count, 'lost message')} {text}" for text, count in counts.items())
