"""Faults by name: the parser of lists, and the faults of users."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

import pytest

from rmqkit.errors import UsageError
from rmqkit.faults import Fault, Isolate, Kill, Schedule, register_fault, registry
from rmqkit.faults.registry import FaultChoice, UnderTest, create_fault, fault_schemas, parse_faults
from rmqkit.history.traffic import Traffic
from rmqkit.services.message_faults import Busy, FlushTimeout, NoRoute, SlowAck


@pytest.mark.parametrize("under_test", UnderTest)
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("busy:times=5", [Busy(times=5)]),
        (" busy:topic=7:nth=2 , kill", [Busy(topic="7", nth=2), Kill()]),
        ("slow-ack:delay_s=0.5,flush-timeout:lost=true", [SlowAck(delay_s=0.5), FlushTimeout(lost=True)]),
        ("kill:target=host:0:hold_s=3", [Kill("host:0")]),
        ("partition,isolate", [Isolate()]),
    ],
)
def test_a_list_names_faults_and_their_fields(text: str, expected: list[Fault], under_test: UnderTest) -> None:
    assert [choice.create() for choice in parse_faults(text, under_test)] == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("bussy", "did you mean busy"),
        ("rmqkit.faults.Busy", "there is no fault"),
        (" , ", "no fault is named"),
        ("busy:5", "is not a fault with fields"),
        ("busy:hold_s=5", "has no field 'hold_s'"),
        ("busy:times=many", "times='many' of fault 'busy' should be a valid integer"),
        ("busy:times=-1", "is negative"),
        ("latency:ms=nan", "is out of range"),
        ("kill:nth=0", "must be positive"),
    ],
)
def test_a_mistake_in_a_list_is_explained(text: str, expected: str) -> None:
    with pytest.raises(UsageError, match=expected):
        parse_faults(text, UnderTest.SERVICE)


def test_all_depends_on_what_is_tested() -> None:
    some = {"busy", "kill", "isolate", "drain"}
    assert {choice.name for choice in parse_faults("all", UnderTest.SERVICE)} & some == {"busy"}
    assert {choice.name for choice in parse_faults("all", UnderTest.CLUSTER)} & some == {"kill", "isolate"}


def test_a_named_fault_replaces_its_kind_in_all_and_is_never_left_out() -> None:
    choices = parse_faults([Busy(times=5), "all"], UnderTest.SERVICE)
    assert [choice.name for choice in choices if choice.kind is Busy] == ["busy:times=5"]
    assert {choice.for_traffic(Traffic()) for choice in choices} == {None, Busy(times=5)}


def test_the_traffic_fills_in_the_fields_that_the_user_left_out() -> None:
    traffic = Traffic(unconsumed_topics=("mails",))
    assert FaultChoice.parse("no-route:times=2").for_traffic(traffic) == NoRoute(topic="mails", times=2)
    assert FaultChoice.parse("no-route:topic=orders").for_traffic(traffic) == NoRoute(topic="orders")


@dataclass(frozen=True, kw_only=True)
class VeryBusy(Busy):
    kind: ClassVar[str] = "very-busy"
    level: int = 1


def test_a_registered_fault_can_be_named_everywhere(monkeypatch: pytest.MonkeyPatch) -> None:
    copy = registry.registered_faults()
    monkeypatch.setattr(registry, "_registry", lambda: copy)
    register_fault(VeryBusy)
    assert FaultChoice.parse("very-busy:level=2").create() == VeryBusy(level=2)
    assert Schedule.parse('{"steps": [{"fault": "very-busy", "level": 2}]}').steps[0].fault == VeryBusy(level=2)
    assert VeryBusy in {choice.kind for choice in parse_faults("all", UnderTest.SERVICE)}
    assert fault_schemas()[-1]["properties"]["level"]["type"] == "integer"


def test_a_fault_cannot_take_the_name_of_another() -> None:
    class Impostor(Busy):
        pass

    with pytest.raises(UsageError, match="'busy' of Impostor is taken"):
        register_fault(Impostor)


def test_an_installed_package_can_bring_a_fault(tmp_path: Path) -> None:
    source = "from rmqkit.services.message_faults import Busy\nclass Ours(Busy): kind = 'ours'\n"
    (tmp_path / "ours.py").write_text(source)
    metadata = tmp_path / "ours-1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: ours\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text("[rmqkit.faults]\nours = ours:Ours\n")
    program = "from rmqkit.faults import create_fault; print(create_fault('ours', times=2))"
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, text=True, timeout=60)
    assert output == "inject ours 2 times\n"


def test_a_fault_from_elsewhere_may_have_roles_of_its_own() -> None:
    @dataclass(frozen=True)
    class KillFollowers(Kill):
        pass

    assert create_fault(KillFollowers, target="followers") == KillFollowers("followers")
    with pytest.raises(UsageError, match="no peer or role 'followers'"):
        create_fault(Kill, target="followers")
