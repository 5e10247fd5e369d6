"""Which faults share a run, which are left out, and which clients they spare. This module does no I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from typing import Final

from rmqkit.drills.checks import Party, Role, stable_name
from rmqkit.faults import Fault
from rmqkit.faults.registry import FaultChoice
from rmqkit.history import TEST_PRODUCER
from rmqkit.history.traffic import Traffic
from rmqkit.services.message_faults import ConsumerFault, DuplicateSend, MessageFault
from rmqkit.services.results import Attempt, Trial

HOLD_S: Final = 10.0
"""How long a cluster fault lasts by default. This is enough for an election with stock timing."""


@dataclass(frozen=True, slots=True)
class Round:
    """Faults that are active together in one run of the tests."""

    name: str
    choices: tuple[FaultChoice, ...]

    @property
    def breaks_cluster(self) -> bool:
        return any(not issubclass(choice.kind, MessageFault) for choice in self.choices)


def rounds_of(choices: Iterable[FaultChoice]) -> list[Round]:
    """Group the faults of ``all`` by their ``round``. A fault that the user has named runs alone."""
    members: dict[str, list[FaultChoice]] = {}
    for choice in choices:
        name = choice.name
        if choice.is_optional and choice.kind.round:
            name = choice.kind.round
        members.setdefault(name, []).append(choice)
    return [Round(name, tuple(own)) for name, own in members.items()]


@dataclass(frozen=True, slots=True)
class PlannedFault:
    """A fault of a trial. A cluster fault begins at the ``nth`` send, and lasts ``hold_s`` or until the tests end."""

    fault: Fault
    nth: int = 1
    hold_s: float = HOLD_S
    is_optional: bool = False
    name: str = field(default="", compare=False)
    spares: Callable[[str, str], bool] = field(default=lambda _group, _topic: False, compare=False)
    """Whether the fault leaves the requests of a group about a topic alone."""


class Clients:
    """The clients of a run without a fault. Some belong to the tests, and need not survive any fault.

    The groups of the tests match one of ``patterns``.
    """

    def __init__(self, attempt: Attempt, patterns: Sequence[str]) -> None:
        self._attempt = attempt
        self._patterns = (*patterns, TEST_PRODUCER)
        parties = {party for party, _ in attempt.activity.messages}
        groups = {party.group for party in parties}
        self.test_groups = set(filter(self._is_test_group, groups))
        service = {party for party in parties if party.group not in self.test_groups}
        self.senders = {party for party in service if party.role is Role.SENDER}
        """The senders of the service."""
        self._read_only_by_tests = _read_topics(parties) - _read_topics(service)

    def plan(self, choice: FaultChoice, spared: Sequence[Party] = ()) -> PlannedFault | None:
        """Fit a fault to the traffic. Returns None if ``all`` has chosen it, and it cannot reach the service."""
        fault = choice.for_traffic(self._traffic_for(choice.kind))
        if fault is None:
            return None
        middle_send = self._attempt.send_requests // 2 + 1
        return PlannedFault(
            fault,
            nth=choice.nth or middle_send,
            hold_s=choice.hold_s or HOLD_S,
            is_optional=choice.is_optional,
            name=choice.name,
            spares=lambda group, topic: self._spares(fault, group, topic, spared),
        )

    def _is_test_group(self, group: str) -> bool:
        name = stable_name(group)
        return any(fnmatchcase(name, _stable_pattern(pattern)) for pattern in self._patterns)

    def _traffic_for(self, kind: type[Fault]) -> Traffic:
        traffic = self._attempt.traffic
        if issubclass(kind, DuplicateSend) or not issubclass(kind, MessageFault):
            return replace(traffic, sends=traffic.sends + traffic.test_sends)
        if self.senders:
            return traffic
        return replace(traffic, sends=0, committed_transactions=0, rolled_back_transactions=0, unconsumed_topics=())

    def _spares(self, fault: Fault, group: str, topic: str, spared: Sequence[Party]) -> bool:
        if not isinstance(fault, ConsumerFault) and Party.of(Role.SENDER, group, topic) in spared:
            return True
        if isinstance(fault, MessageFault) and fault.client_group:
            return False
        if isinstance(fault, DuplicateSend):
            return stable_name(topic) in self._read_only_by_tests
        return group in self.test_groups or self._is_test_group(group)


def _stable_pattern(pattern: str) -> str:
    """The star that replaces a random part must not become a wildcard."""
    return "*".join(stable_name(part).replace("*", "[*]") for part in pattern.split("*"))


def _read_topics(parties: Iterable[Party]) -> set[str]:
    return {party.topic for party in parties if party.role is Role.HANDLER}


def reasons_to_leave_out(choices: Sequence[FaultChoice], baseline: Trial, patterns: Sequence[str]) -> dict[str, str]:
    """Return the faults of a round that are not tried, each with its reason. ``patterns`` are as for ``Clients``."""
    names = [choice.name for choice in choices]
    if all(each.failures.keys() - each.violations.keys() - baseline.accepted for each in baseline.attempts):
        return dict.fromkeys(names, "the run without a fault must pass first")
    if not baseline.attempts[-1].has_messages:
        return dict.fromkeys(names, "no message went through the sandbox without a fault")
    clients = Clients(baseline.attempts[-1], patterns)
    fitting = {choice.name for choice in choices if clients.plan(choice)}
    reasons = {}
    for choice in choices:
        if choice.name not in fitting:
            reasons[choice.name] = f"it needs {choice.kind.needs}"
        elif choice.kind.covered_by in fitting:
            reasons[choice.name] = "covered by other faults"
    return reasons
