"""A scenario's name means one step, or is refused with those that mean something."""

from __future__ import annotations

import pytest

from rmqkit.errors import UsageError
from rmqkit.faults import Isolate, Kill, NameServerKill, Pause, Schedule, Step, Stop, Transfer
from rmqkit.faults.schedule import parse_kinds, parse_scenarios, scenario_step


@pytest.mark.parametrize(
    ("name", "step"),
    [
        ("kill", Step(Kill())),
        ("leader-kill", Step(Kill(target="leader"))),
        ("follower-stop", Step(Stop(target="follower"))),
        ("majority-pause", Step(Pause(target="majority"), allow_quorum_loss=True)),
        ("partition", Step(Isolate())),
        ("follower-partition", Step(Isolate(target="follower"))),
        ("transfer", Step(Transfer())),
        ("nameserver-kill", Step(NameServerKill())),
    ],
)
def test_a_scenario_name_is_a_fault_with_a_role(name: str, step: Step) -> None:
    assert scenario_step(name) == step


def test_common_names_of_faults_are_accepted() -> None:
    assert parse_kinds("kill,pause,partition") == [Kill, Pause, Isolate]
    assert parse_kinds("partition,isolate") == [Isolate], "the same fault, once"
    assert Schedule.parse('{"steps": [{"fault": "partition"}]}').steps == (Step(Isolate()),)
    with pytest.raises(UsageError, match="no fault 'explode'") as refused:
        parse_kinds("explode")
    assert "partition" in str(refused.value.hint)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("explode", "no scenario 'explode'"),
        ("boss-kill", "no scenario 'boss-kill'"),
        ("leader-", "no scenario 'leader-'"),
        ("kill,leader-explode", "no scenario 'leader-explode'"),
        ("leader-nameserver-kill", "nameserver-kill has no peers as targets"),
        (" , ", "no scenario is named"),
    ],
)
def test_unknown_scenarios_are_refused(text: str, words: str) -> None:
    with pytest.raises(UsageError, match=words) as refused:
        parse_scenarios(text)
    assert refused.value.hint
