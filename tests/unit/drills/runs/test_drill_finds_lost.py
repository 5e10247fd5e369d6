"""When the verdict reports lost messages, a drill locates all of them and no others."""

from __future__ import annotations

from typing import cast

import pytest

from rmqkit.cluster.cluster import Cluster
from rmqkit.drills.artifacts.locate import LocationReport
from rmqkit.drills.checks import judge
from rmqkit.drills.runs.execution import find_lost
from rmqkit.history import History, Outcome, SendRecord


def acknowledged(count: int) -> History:
    made = History()
    for number in range(count):
        made.add_send(SendRecord(f"m{number}", "T", 0, 1, Outcome.ACKNOWLEDGED, 0, number, "", ""))
    return made


def test_without_lost_messages_nothing_is_searched() -> None:
    made = acknowledged(1)
    assert judge(made).violations == ()
    assert find_lost(cast("Cluster", None), judge(made), made) is None


def test_every_lost_message_is_located(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    made = acknowledged(30)
    made.add_read_end("n0", reached_end=True)
    asked: list[tuple[str, ...]] = []
    monkeypatch.setattr(
        "rmqkit.drills.runs.execution.locate", lambda _cluster, ids, *_, **__: asked.append(ids) or LocationReport(())
    )
    assert find_lost(cast("Cluster", None), judge(made), made) == LocationReport(())
    assert [set(ids) for ids in asked] == [{f"m{number}" for number in range(30)}]
    assert caplog.messages == ["30 messages missing; searching every replica and its files"]
