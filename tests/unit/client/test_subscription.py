"""Promises of rmqkit.client.group, and of the exact filter in rmqkit.client.pull."""

from __future__ import annotations

from dataclasses import replace

import pytest
from memory_broker import stored

from rmqkit.client.group import Sql92, compare_subscriptions, read_subscription
from rmqkit.client.pull import filter_by_tags
from rmqkit.errors import UsageError
from rmqkit.protocol.bodies import ConsumerConnections, Subscription


def test_expressions_are_parsed_as_in_java() -> None:
    assert read_subscription("T", "*").tags == ()
    assert read_subscription("T", "A").tags == ("A",)
    both = read_subscription("T", " A ||B|| A")
    assert both.tags == ("A", "B")
    assert both.data()["codeSet"] == [65, 66]
    sql = read_subscription("T", Sql92("a > 1"))
    assert (sql.kind, sql.tags, sql.data()["expressionType"], sql.data()["tagsSet"]) == ("SQL92", (), "SQL92", [])


@pytest.mark.parametrize("bad", ["", " ", "||", "A||", "|| A", "A | B", "A || *", None, 3])
def test_an_invalid_expression_is_refused(bad: str) -> None:
    with pytest.raises(UsageError, match="subscription"):
        read_subscription("T", bad)


def test_tags_with_equal_hash_codes_are_filtered_exactly() -> None:
    messages = [
        replace(stored(0, n), properties_bytes=f"TAGS\x01{tag}\x02".encode()) for n, tag in enumerate(("AaAa", "BBBB"))
    ]
    assert [message.tags for message in filter_by_tags(messages, ("AaAa",))] == ["AaAa"]
    assert len(filter_by_tags(messages, ())) == 2


def online(
    expression: str = "*", *, topic: str = "T", model: str = "CLUSTERING", kind: str = "TAG"
) -> ConsumerConnections:
    there = (Subscription(topic, expression, kind=kind), Subscription("%RETRY%g"))
    return ConsumerConnections({"c": "1:1"}, there, model)


@pytest.mark.parametrize(
    ("ours", "theirs", "line"),
    [
        ("A||B", online("B || A"), None),
        ("*", online(), None),
        ("A", online("A || B"), "T: they have A || B, this consumer A"),
        ("A", online(), "T: they have *, this consumer A"),
        ("*", online(topic="U"), "T: they have no subscription, this consumer *"),
        ("*", online(topic="U"), "U: they have *, this consumer none"),
        ("*", online(model="BROADCASTING"), "they consume BROADCASTING, this consumer CLUSTERING"),
        (Sql92("a>1"), online("a>1 ", kind="SQL92"), None),
        (Sql92("a>1"), online("a>2", kind="SQL92"), "T: they have SQL92 a>2, this consumer SQL92 a>1"),
        (Sql92("a>1"), online(), "T: they have *, this consumer SQL92 a>1"),
    ],
)
def test_members_with_a_different_subscription_are_reported(
    ours: str, theirs: ConsumerConnections, line: str | None
) -> None:
    found = compare_subscriptions((read_subscription("T", ours),), theirs, retry_topic="%RETRY%g")
    assert (line in found) if line else found == ()


@pytest.mark.parametrize("topic", ["%RETRY%g", "%DLQ%g"])
def test_retry_and_dead_letter_topics_cannot_be_subscribed(topic: str) -> None:
    with pytest.raises(UsageError, match="cannot subscribe"):
        read_subscription(topic, "*")


@pytest.mark.parametrize("bad", ["", " ", None])
def test_an_empty_sql_condition_is_refused(bad: str) -> None:
    with pytest.raises(UsageError, match="not an SQL92 expression"):
        Sql92(bad)
