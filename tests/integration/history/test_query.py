"""Queries of a history, as known bugs and users write them."""

from __future__ import annotations

import re

import pytest

from rmqkit.errors import MachineError, UsageError
from rmqkit.history import History, query


def test_the_tables_are_the_documented_ones(pytestconfig: pytest.Config) -> None:
    page = (pytestconfig.rootpath / "docs" / "verdict.md").read_text(encoding="utf-8")
    table = page.partition("| Table | Contents |")[2].partition("\n\n")[0]
    documented = re.findall(r"^\| `(\w+)`", table, re.MULTILINE)
    assert "sends" in documented
    views = "SELECT view_name AS name FROM duckdb_views WHERE schema_name = current_schema() ORDER BY name"
    assert query(History(), views) == (["name"], [(name,) for name in sorted(documented)])


def test_an_invalid_query_is_a_usage_error() -> None:
    with pytest.raises(UsageError, match='"nothing" not found'):
        query(History(), "SELECT nothing FROM sends")


def test_the_memory_for_queries_can_be_raised(monkeypatch: pytest.MonkeyPatch) -> None:
    large = "SELECT len(list(range)) FROM range(10000000)"
    monkeypatch.setenv("RMQKIT_QUERY_MEMORY", "40MB")
    with pytest.raises(MachineError, match="RMQKIT_QUERY_MEMORY=4GB"):
        query(History(), large)
    monkeypatch.setenv("RMQKIT_QUERY_MEMORY", "4GB")
    assert query(History(), large)[1] == [(10000000,)]


@pytest.mark.parametrize("sql", ["", "-- a comment"])
def test_an_empty_query_is_a_usage_error(sql: str) -> None:
    with pytest.raises(UsageError, match="empty"):
        query(History(), sql)


def test_a_query_finds_text_that_is_not_unicode() -> None:
    history = History()
    history.add_fault_event("kill", "injected", target="n\udcff", at_ns=1)
    assert query(history, "SELECT kind FROM fault_events WHERE target = 'n\udcff'")[1] == [("kill",)]


@pytest.mark.parametrize("sql", ["DELETE FROM main.fault_events", "DROP TABLE main.sends", "BEGIN", "USE memory"])
def test_a_query_does_not_affect_the_next_one(sql: str) -> None:
    history = History()
    history.add_fault_event("kill", "injected", target="n0", at_ns=1)
    query(history, sql)
    assert query(history, "SELECT kind FROM fault_events")[1] == [("kill",)]
