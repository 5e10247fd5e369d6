"""The SQL rules agree with a plain Python reference on arbitrary histories."""

from __future__ import annotations

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from reference import IMPLEMENTED, NEVER_FOUND, assert_matches_reference

from rmqkit.drills.checks import Thresholds, VerdictStatus, judge
from rmqkit.drills.checks.rules import RULES
from rmqkit.history import History, Outcome, ReadRecord, ReceiveRecord, SendRecord, open_database

# Use few values, so that they collide: rmqkit's ids, official clients' ids, empty ids and lookalikes.
JAVA = "7F00000105EC18B4AAC2{:012X}"
ids = st.one_of(
    st.sampled_from(["", "r-1", "r-2", "r-10", "r-07", "r-7", "s-1", "other", "7", "r", "r-x", "é1"]),
    st.integers(0, 12).map("r-{}".format),
    st.integers(0, 3).map(lambda number: JAVA.format(number * 10**9)),
    st.integers(0, 3).map(lambda number: JAVA.format(number).lower()),
    st.integers(0, 2).map(lambda number: f"r-{10**17 + number}"),
    st.integers(0, 2).map(lambda number: f"{10**19 + number}"),
)
topics = st.sampled_from(["T", "U"])
queues = st.integers(-1, 2)
offsets = st.one_of(st.integers(-1, 4), st.sampled_from([-(2**63), 2**63 - 1, 10**12, 10**12 + 1, 99]))
times = st.integers(0, 20)
sends = st.builds(
    SendRecord,
    ids,
    topics,
    times,
    times,
    st.sampled_from(Outcome),
    queues,
    offsets,
    st.just(""),
    st.just(""),
    sender=st.sampled_from(["", "a/0", "a/1"]),
    attempts=st.integers(1, 2),
    sharding_key=st.sampled_from(["", "k", "l"]),
)
reads = st.builds(ReadRecord, st.sampled_from(["n0", "n1", "n2"]), ids, topics, queues, offsets, st.booleans())
receives = st.builds(ReceiveRecord, st.sampled_from(["g", "g/0", "g/1", "h"]), ids, topics, queues, offsets, times)


@st.composite
def histories(draw: st.DrawFn) -> History:
    history = History()
    for prefix in draw(st.lists(st.sampled_from(["r-", "r-1", "7F", "é"]), max_size=2)):
        history.add_run_prefix(prefix)
    sent = draw(st.lists(sends, max_size=12))
    for send in sent:
        history.add_send(send)
    # Most sent messages are on most replicas, usually at the right offset.
    stored = [ReadRecord(r, s.message_id, s.topic, s.queue, s.offset) for s in sent for r in ("n0", "n1", "n2")]
    keep = draw(st.lists(st.integers(0, 9), min_size=len(stored), max_size=len(stored)))
    found = [read for read, number in zip(stored, keep, strict=True) if number] + draw(st.lists(reads, max_size=8))
    # A replica has only one message at each offset.
    reads_of_places = {(r.replica, r.topic, r.queue, r.offset): r for r in draw(st.permutations(found))}
    for read in reads_of_places.values():
        history.add_read(read)
    for replica, whole in draw(st.dictionaries(st.sampled_from(["n0", "n1", "n2", "n3"]), st.booleans())).items():
        history.add_read_end(replica, reached_end=whole)
    deliveries = [ReceiveRecord("g", s.message_id, s.topic, s.queue, s.offset, draw(times)) for s in sent]
    for receive in draw(st.permutations(deliveries))[draw(st.integers(0, 2)) :] + draw(st.lists(receives, max_size=8)):
        history.add_receive(receive)
    for group in draw(st.sets(st.sampled_from(["g", "h", "i"]))):
        history.add_consumer_end(group, drained=draw(st.booleans()), topics=draw(st.sampled_from([(), ("T",), ("V",)])))
    return history


thorough = settings(
    deadline=None,
    max_examples=12,
    phases=[Phase.explicit, Phase.reuse, Phase.generate],
    suppress_health_check=[HealthCheck.too_slow],
)


@thorough
@given(histories(), st.booleans())
def test_any_history_is_judged_as_by_the_reference(history: History, ordered: bool) -> None:
    assert_matches_reference(judge(history, Thresholds(ordered=ordered)), history, ordered=ordered)


def test_the_compared_kinds_exist() -> None:
    assert (IMPLEMENTED | NEVER_FOUND) - {rule.kind for rule in RULES} == {"outage"}  # outages are not found by a query


def test_a_history_without_offsets_is_judged() -> None:
    """The native driver records such a history if no replica is read back."""
    history = History()
    history.add_send(SendRecord("r-1", "T", 1, 2, Outcome.ACKNOWLEDGED, -1, -1, "", ""))
    history.add_receive(ReceiveRecord("g", "r-1", "T", 0, -1, 5))
    verdict = judge(history)
    assert verdict.status is VerdictStatus.INCONCLUSIVE
    assert_matches_reference(verdict, history)


@pytest.mark.parametrize("more", [(), ("0" * 32, "7" + "F" * 31, "0" * 16 + "F" * 16)], ids=["near", "far apart"])
def test_similar_ids_are_distinguished(more: tuple[str, ...]) -> None:
    alike = ["r-7", "r-07", "r-007", "r-", "r-0", "r-00", "7", "07", "", *more]
    history = History()
    for message_id in alike:
        history.add_send(SendRecord(message_id, "T", 1, 2, Outcome.UNKNOWN, -1, -1, "", ""))
    with open_database(history) as db:
        assert db.execute("SELECT count(DISTINCT message) FROM sends").fetchall() == [(len(alike),)]
        ids = db.execute("SELECT message_id(message) FROM sends").fetchall()
    assert sorted(ids) == sorted((message_id,) for message_id in alike)
