"""Watching a failover records each step once and in time, and names a step that is missing."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from itertools import product
from typing import Any
from unittest.mock import patch

import pytest
from fake_engine import FakeEngine, fake_cluster
from scripted_group import FIVE_PEERS, N0, N1, N2, PEERS, ScriptedGroup
from scripted_pool import Handler

from rmqkit.client.protocol.codes import DLedgerCode, RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster.peers import Peer
from rmqkit.errors import FaultError, RequestTimeoutError
from rmqkit.faults import Injection, kill_leader
from rmqkit.history import History
from rmqkit.waiting import Pending, wait_until

RAFT, BROKER, TABLE = DLedgerCode.METADATA, RequestCode.GET_BROKER_CONFIG, RequestCode.GET_BROKER_CLUSTER_INFO


class Switching(ScriptedGroup):
    """A group that runs the next of ``steps`` once every address has been polled since the previous step.

    Each address is polled sequentially by its own thread, so a second request shows that the first response was
    handled. ``frozen`` addresses accept connections but never respond, so each request times out. None of this happens
    until ``started`` is set.
    """

    def __init__(
        self,
        *steps: Callable[[ScriptedGroup], None],
        peers: Sequence[Peer] = PEERS,
        frozen: Collection[tuple[str, int]] = (),
    ) -> None:
        self._steps: Iterator[Callable[[ScriptedGroup], None]] = iter(steps)
        self._lock = threading.Lock()
        self._polled: Counter[tuple[str, int]] = Counter()
        self._frozen = frozen
        self.started = False
        self._all_addresses = {("namesrv", TABLE), *product((peer.id for peer in peers[1:]), (RAFT, BROKER))} - {
            *frozen
        }
        super().__init__(peers)

    def _answer(self, name: str, say: object) -> Handler:
        answer = super()._answer(name, say)

        def answered(command: Command) -> Command:
            asked = name, command.code
            if not self.started:
                return answer(command)
            if asked in self._frozen:
                threading.Event().wait(0.25)
                raise RequestTimeoutError(f"{name} is frozen", address=name, request_sent=True)
            if asked in self._all_addresses:
                self._turn(asked)
            return answer(command)

        return answered

    def _turn(self, asked: tuple[str, int]) -> None:
        with self._lock:
            self._polled[asked] += 1
            if all(self._polled[item] > 1 for item in self._all_addresses):
                self._polled.clear()
                next(self._steps, wait)(self)


def kill_n0(group: ScriptedGroup) -> None:
    group.silent.add("n0")
    group.votes = dict.fromkeys(group.votes, None)


def elect(peer: str) -> Callable[[ScriptedGroup], None]:
    def step(group: ScriptedGroup) -> None:
        group.votes = dict.fromkeys(group.votes, peer)

    return step


def serve(peer: str) -> Callable[[ScriptedGroup], None]:
    def step(group: ScriptedGroup) -> None:
        group.masters = {peer}

    return step


def register(peer: Any) -> Callable[[ScriptedGroup], None]:
    def step(group: ScriptedGroup) -> None:
        group.registered = {0: peer.address}

    return step


def wait(_group: ScriptedGroup) -> None:
    """A step that changes nothing."""


class KillingEngine(FakeEngine):
    """Killing the leader changes the scripted group as a real failover would."""

    def __init__(self, group: Switching, while_killing: Callable[[ScriptedGroup], None]) -> None:
        super().__init__()
        self._group = group
        self._while_killing = while_killing

    def kill(self, container: str, *, signal: str = "SIGKILL") -> None:
        super().kill(container, signal=signal)
        self._while_killing(self._group)
        kill_n0(self._group)
        self._group.started = True


def observed(
    group: Switching,
    history: History | None = None,
    *,
    timeout_s: float = 20,
    while_killing: Callable[[ScriptedGroup], None] = wait,
) -> Injection:
    """Kill the leader, and return when the failover has been seen."""
    cluster = fake_cluster(group, engine=KillingEngine(group, while_killing))
    with (
        patch("rmqkit.faults.injection.ChannelPool", lambda **_: group.pool),
        kill_leader(cluster, history=history, timeout_s=timeout_s, wait=False) as failover,
    ):
        return replace(failover, events=list(failover.events))


def steps(failover: Injection) -> list[str]:
    return [event.step for event in failover.events if event.step != "leader-lost"]


def test_every_phase_of_a_failover_is_recorded() -> None:
    history = History()
    injection = observed(Switching(wait, elect("n2"), wait, serve("n2"), register(N2)), history)
    assert (injection.victim, injection.successor, injection.elections) == (N0, N2, 1)
    assert (
        injection.at("injected")
        <= injection.at("elected")
        <= injection.at("serving")
        <= injection.failover_s
        == injection.at("probe-acked")
    )
    events = sorted(history.fault_events, key=lambda event: event.at_ns)
    assert {(event.step, event.target) for event in events if event.step == "leader-lost"} == {
        ("leader-lost", "n1"),
        ("leader-lost", "n2"),
    }
    assert [(event.step, event.target) for event in events if event.step != "leader-lost"] == [
        ("injected", "n0"),
        ("elected", "n2"),
        ("serving", "n2"),
        ("registered", "n2"),
        ("probe-acked", "n2"),
        ("undone", "n0"),
    ]
    assert all(event.within_ns > 0 for event in events[1:-1]), "how finely each is known is recorded"


def silent(group: ScriptedGroup) -> None:
    group.silent.add("n2")


def quiet(_group: ScriptedGroup) -> None:
    began = time.monotonic()
    wait_until(lambda: time.monotonic() - began > 1 or Pending("not yet"), label="1 s of silence", timeout_s=20)


def speak(group: ScriptedGroup) -> None:
    group.silent.remove("n2")


def test_missing_answers_make_the_time_of_a_phase_less_precise() -> None:
    """n2 is silent for a while and then reports the deciding vote, which it may have cast at any time in between."""
    injection = observed(Switching(wait, silent, elect("n2"), quiet, speak, wait, serve("n2"), register(N2)))
    known = {event.step: event.within_ns / 1e9 for event in injection.events}
    assert known["elected"] >= 1
    assert known["serving"] < known["elected"] > known["registered"]


@pytest.mark.parametrize(
    ("peers", "frozen"),
    [
        pytest.param(FIVE_PEERS, {("n4", RAFT), ("n4", BROKER)}, id="one that is frozen"),
        pytest.param(PEERS, {("n1", BROKER)}, id="one that only its clients cannot reach"),
    ],
)
def test_a_silent_address_does_not_reduce_the_precision(
    peers: Sequence[Peer], frozen: Collection[tuple[str, int]]
) -> None:
    """One good attempt of several is enough, because a busy machine may delay any of them."""
    worst = []
    for _ in range(20):
        injection = observed(Switching(wait, elect("n2"), wait, serve("n2"), register(N2), peers=peers, frozen=frozen))
        worst.append(max(event.within_ns for event in injection.events) / 1e9)
        if worst[-1] <= 0.05:
            break
    assert min(worst) <= 0.05, worst


def test_a_second_election_restarts_the_timeline() -> None:
    """A fresh leader may step down and another be elected (dledger #60)."""
    injection = observed(Switching(elect("n1"), serve("n1"), elect("n2"), wait, serve("n2"), register(N2)))
    assert injection.successor == N2
    assert injection.elections == 2
    assert steps(injection) == ["injected", "elected", "serving", "elected", "serving", "registered", "probe-acked"]


def test_the_killed_leader_is_not_its_own_successor() -> None:
    """For a moment the survivors still name the dead leader."""
    injection = observed(Switching(elect("n0"), elect("n0"), elect("n1"), serve("n1"), register(N1)))
    assert (injection.successor, injection.elections) == (N1, 1)


def test_a_timeout_names_the_missing_phase() -> None:
    with pytest.raises(FaultError) as caught:
        observed(Switching(elect("n1"), register(N1)), timeout_s=3)
    assert caught.value.details[0] == "reached: injected, elected, registered"
    assert "n1 is elected; waiting for step serving" in caught.value.details[1]


def test_the_failover_is_complete_only_after_an_acknowledged_write() -> None:
    group = Switching(elect("n1"), serve("n1"), register(N1))
    group.refusal = (14, "service not available now")
    with pytest.raises(FaultError) as caught:
        observed(group, timeout_s=3)
    assert caught.value.details[0] == "reached: injected, elected, serving, registered"
    assert "probe write to n1" in caught.value.details[1]
    assert set(group.sends) == {"n1"}
