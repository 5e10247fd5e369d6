"""Every window without an acknowledgement is reported, for each client and each group."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from history_gaps import ack_gaps
from hypothesis import given
from hypothesis import strategies as st
from model_runs import REPLICAS, SECOND, TOPIC, Run, faults, plain_run, send

from rmqkit.drills.checks import AckGap, Thresholds, VerdictStatus, judge
from rmqkit.history import History, Outcome, ReadRecord, SendRecord

ACKED, REFUSED, UNKNOWN = Outcome.ACKNOWLEDGED, Outcome.REFUSED, Outcome.UNKNOWN
ENOUGH = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)


def sent(sender: str, start_s: float, end_s: float, outcome: Outcome = ACKED, *, address: str = "a:1") -> SendRecord:
    times = int(start_s * SECOND), int(end_s * SECOND)
    return SendRecord(f"m-{start_s}", "T", *times, outcome, 0, 0, address, "", sender)


def windows_of(*sends: SendRecord, peers: dict[str, str] | None = None, min_s: float = 1.0) -> list[tuple[object, ...]]:
    history = History()
    for record in sends:
        history.add_send(record)
    for address, group in (peers or {}).items():
        history.add_peer(address, group)
    result = ack_gaps(history, min_s=min_s)
    return [
        (item.kind, item.name, item.at_s, item.lasted_s, item.refused, item.unknown, item.open_at) for item in result
    ]


def test_every_gap_without_acknowledgements_is_reported() -> None:
    sends = [sent("java/0", at, at + 0.5) for at in (0, 1, 2)]
    sends += [sent("java/0", 3, 4, REFUSED), sent("java/0", 4, 7, UNKNOWN), sent("java/0", 7, 7.5)]
    sends += [sent("java/0", 8, 12, UNKNOWN), sent("java/0", 12, 12.5)]
    expected = [(3, 4.5, 1, 1, ""), (8, 4.5, 0, 1, "")]
    assert windows_of(*sends) == [
        (*subject, *item) for subject in (("client", "java/0"), ("group", "all brokers")) for item in expected
    ]


def test_pauses_without_sends_are_no_outage() -> None:
    assert windows_of(sent("java/0", 0, 0.1), sent("java/0", 50, 50.1), sent("java/0", 99, 99.1)) == []


def run_with_one_client_cut_off() -> History:
    """The leader is killed at 10 s. Clients are served from 12 s on, except built-in/3, until 55 s."""
    sends, reads = [], []
    for sender in range(4):
        offset = 0
        for number in range(600):
            at_s = 1 + number / 10
            away = 10 < at_s < (55 if sender == 3 else 12)
            place = {} if away else {"queue": sender, "offset": offset}
            one = send(f"{sender}-{number}", REFUSED if away else ACKED, at_s=at_s, **place)
            sends.append(replace(one, sender=f"built-in/{sender}"))
            if not away:
                reads += [ReadRecord(replica, one.message_id, TOPIC, sender, offset) for replica in REPLICAS]
                offset += 1
    return Run(sends, reads, dict.fromkeys(REPLICAS, True), faults()).history()


def test_an_outage_of_a_single_client_fails_the_run() -> None:
    """Each thread has a connection and a route of its own, as separate services have."""
    history = run_with_one_client_cut_off()
    (finding,) = judge(history, Thresholds(max_outage_s=5)).violations
    assert finding.text == "outage: nothing acknowledged to client built-in/3 for up to 44.80 s; 5 s are allowed"
    assert judge(history, Thresholds(max_outage_s=46)).status is VerdictStatus.PASSED


@pytest.mark.parametrize(("until_s", "tried"), [(9.9, False), (10.1, True), (15.1, True)])
def test_an_outage_limit_needs_sends_during_the_fault(until_s: float, tried: bool) -> None:
    run = plain_run(before=20, after=20)
    sends = [item for item in run.sends if item.outcome is ACKED]
    run = replace(run, sends=[*sends, replace(send("x", UNKNOWN, at_s=until_s), start_ns=9 * SECOND)])
    untried = [] if tried else ["no-sends-during-fault"]
    result = judge(run.history(), Thresholds(max_outage_s=30))
    assert [item.kind for item in result.doubts] == untried
    without = judge(run.history())
    assert without.status is VerdictStatus.PASSED, "what was acknowledged before outlived the fault"
    assert [item.kind for item in without.notes if item.kind == "no-sends-during-fault"] == untried, (
        "and no more is shown"
    )


@pytest.mark.parametrize(
    ("sent", "untried"),
    [
        (((0, 90),), ()),
        (((0, 25), (85, 90)), ("n1", "n2", "n3")),
        (((0, 25), (55, 60), (85, 90)), ("n1", "n3")),
        (((0, 9), (85, 90)), ("n0", "n1", "n2", "n3")),
    ],
    ids=["in all", "in the first", "in the one around another", "in none"],
)
def test_every_fault_needs_sends_while_it_lasts(sent: tuple[tuple[int, int], ...], untried: tuple[str, ...]) -> None:
    """The fourth fault lies within the third. Sends during one fault are no evidence for the others."""
    faults = {"n0": (10, 20), "n1": (30, 40), "n2": (50, 80), "n3": (65, 70)}
    history = History()
    for number, second in enumerate(second for since, until in sent for second in range(since, until)):
        history.add_send(send(f"{number}", ACKED, at_s=second))
    for target, (since, until) in faults.items():
        history.add_fault_event("pause", "injected", target, at_ns=since * SECOND)
        history.add_fault_event("pause", "undone", target, at_ns=until * SECOND)
    doubts = {finding.kind: finding for finding in judge(history, Thresholds(max_outage_s=99)).doubts}
    result = doubts["no-sends-during-fault"].examples if "no-sends-during-fault" in doubts else ()
    assert result == tuple(f"pause of {target}" for target in untried)


@pytest.mark.parametrize(
    ("at_most_s", "status", "result"),
    [(0.0, "PASSED", set()), (9.0, "INCONCLUSIVE", {"outage-not-over"}), (6.5, "FAILED", {"outage"})],
)
def test_an_outage_that_lasts_until_the_end_is_inconclusive(at_most_s: float, status: str, result: set[str]) -> None:
    """This also holds if another client waited longer and was served."""
    run = plain_run(before=20, after=20)
    away = replace(send("x", REFUSED, at_s=16), sender="built-in/1", start_ns=9 * SECOND)
    served = replace(send("b20", ACKED, at_s=16, queue=0, offset=20), sender="built-in/2", start_ns=8 * SECOND)
    verdict = judge(replace(run, sends=[*run.sends, away, served]).history(), Thresholds(max_outage_s=at_most_s))
    assert str(verdict.status) == status, verdict
    assert {finding.kind for finding in (*verdict.violations, *verdict.doubts)} >= result
    text = "nothing had been acknowledged to client built-in/1 for 7.00 s when the traffic ended"
    assert (text in str(verdict)) == (status == "INCONCLUSIVE")


def test_an_outage_of_many_clients_is_reported_in_one_line() -> None:
    """The line has the longest window, its client, and the number of other clients."""
    sends = []
    for number in range(100):
        sends += [sent(f"java/{number}", 0, 0.1), sent(f"java/{number}", 1, 6 + number % 50 / 10)]
        sends += [sent(f"java/{number}", 20, 20.1), sent(f"java/{number}", 30, 33 if number == 7 else 30.1)]
    history = History()
    for record in sends:
        history.add_send(record)
    clients = [item for item in ack_gaps(history) if item.kind == "client"]
    assert [(item.name, item.lasted_s, item.other_clients) for item in clients] == [
        ("java/49", 9.9, 99),
        ("java/7", 3.0, 0),
    ]
    assert str(clients[0]).endswith("(0 refused, 0 unknown); the longest gap among 100 clients of this driver")


def test_a_client_counts_for_every_longer_gap_that_it_overlaps() -> None:
    sends = [sent("java/0", 0, 4), sent("java/1", 3, 6), sent("java/2", 5, 10)]
    clients = [item for item in ack_gaps(Run(sends).history()) if item.kind == "client"]
    assert [(item.name, item.other_clients) for item in clients] == [("java/0", 1), ("java/2", 1)]


@pytest.mark.parametrize("step", [1, -1], ids=["acknowledgement first", "failure first"])
def test_a_send_that_fails_with_an_acknowledgement_belongs_to_the_gap_before_it(step: int) -> None:
    together = [sent("java/0", 4.5, 5), sent("java/1", 2, 5, UNKNOWN)][::step]
    result = windows_of(sent("java/0", 0, 0.5), *together, sent("java/0", 6, 8))
    assert [item[2:] for item in result if item[0] == "group"] == [(2.0, 3.0, 0, 1, ""), (6.0, 2.0, 0, 0, "")]


def test_rare_sends_do_not_extend_an_outage() -> None:
    """A client that was refused once and served much later may not have had an outage all that time."""
    others = [sent("java/0", at / 2, at / 2 + 0.1) for at in range(120)]
    seldom = [sent("java/1", 0, 0.1), sent("java/1", 20, 20.1, REFUSED), sent("java/1", 40, 40.1)]
    assert windows_of(*others, *seldom) == []
    twice = [*seldom[:2], sent("java/1", 30, 30.1, REFUSED), seldom[2]]
    assert windows_of(*others, *twice) == [("client", "java/1", 20.0, 10.2, 2, 0, "")]
    at_once = [*seldom, sent("java/1", 20.05, 40.2)]
    assert windows_of(*others, *at_once) == [("client", "java/1", 20.0, 20.1, 1, 0, "")], "another send was under way"


def test_outages_are_reported_by_broker_group() -> None:
    sends = [sent("java/0", at / 2, at / 2 + 0.4, address="a:1") for at in range(20)]
    sends += [sent("java/0", 0, 0.5, address="b:1"), sent("java/0", 2, 3, REFUSED, address="")]
    sends += [sent("java/0", 6, 6.5, address="b:2")]
    peers = {"a:1": "one", "b:1": "two", "b:2": "two"}
    assert windows_of(*sends, peers=peers) == [("group", "two", 2.0, 1.5, 1, 0, "")]
    tried = sent("java/0", 5, 5.9, REFUSED, address="b:1")
    assert windows_of(*sends, tried, peers=peers) == [("group", "two", 2.0, 4.4, 2, 0, "")]


def test_a_group_without_sends_has_no_outage() -> None:
    """Sends without a route have no address, so their group is unknown."""
    sends = [sent("java/0", at, at + 0.1, REFUSED if at % 10 else ACKED, address="") for at in range(31)]
    sends = [replace(item, address="a:1") if item.outcome is ACKED else item for item in sends]
    result = windows_of(*sends, peers={"a:1": "one", "b:1": "two"}, min_s=5)
    assert {item[1] for item in result} == {"java/0", "one"}
    nobody = [replace(item, address="") for item in sends if item.outcome is REFUSED]
    assert {item[1] for item in windows_of(*nobody, peers={"a:1": "one", "b:1": "two"})} == {"java/0", "all brokers"}


def test_gaps_at_the_start_or_end_are_marked_as_open() -> None:
    assert [window[2:] for window in windows_of(sent("x", 0, 3, UNKNOWN), sent("x", 3, 3.5))] == [
        (0.0, 3.5, 0, 1, "start")
    ] * 2
    assert [window[2:] for window in windows_of(sent("x", 0, 3, UNKNOWN))] == [(0.0, 3.0, 0, 1, "both")] * 2
    assert windows_of() == []


records = st.builds(
    lambda start, took, outcome, sender: sent(sender, start, start + took, outcome),
    st.integers(0, 60),
    st.integers(0, 9),
    st.sampled_from([ACKED, ACKED, ACKED, REFUSED, UNKNOWN]),
    st.sampled_from(["a/0", "b/0"]),
)


@given(st.lists(records, max_size=25), st.sampled_from([0.5, 2.0, 5.0]))
def test_gaps_equal_those_of_a_simple_search(sends: list[SendRecord], min_s: float) -> None:
    expected = []
    for kind, name, of in (("client", "a/0", "a/0"), ("client", "b/0", "b/0"), ("group", "all brokers", "")):
        own_sends = sorted((item for item in sends if item.sender.startswith(of)), key=_in_order)
        last_ns, waiting = None, []
        for number, item in enumerate(own_sends):
            waiting.append(item)
            if item.outcome is ACKED or number == len(own_sends) - 1:
                since = min(other.start_ns for other in waiting)
                since = since if last_ns is None else max(since, last_ns)
                lasted = item.end_ns - since
                if item.outcome is ACKED and len(waiting) > 1:
                    tried = min(other.start_ns for other in own_sends[number:])
                    lasted -= max(0, tried - waiting[-2].end_ns)
                if lasted >= min_s * SECOND:
                    expected.append((kind, name, lasted / SECOND))
                last_ns, waiting = item.end_ns, []
    assert [(kind, name, lasted_s) for kind, name, _, lasted_s, *_ in windows_of(*sends, min_s=min_s)] == expected


def _in_order(send: SendRecord) -> tuple[int, bool, int]:
    return send.end_ns, send.outcome is ACKED, send.start_ns


def run_with_retries() -> Run:
    """Return the plain run with a client that retried until the service was back."""
    run = plain_run()
    return replace(run, sends=[*run.sends, replace(send("again", REFUSED, at_s=15.999), start_ns=12 * SECOND)])


def with_gaps(at_most_s: float) -> tuple[Run, Thresholds]:
    return run_with_retries(), Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3, max_outage_s=at_most_s)


@pytest.mark.parametrize(("at_most_s", "status"), [(0.0, "PASSED"), (6.0, "PASSED"), (4.0, "FAILED")])
def test_a_run_fails_if_an_outage_exceeds_its_limit(at_most_s: float, status: str) -> None:
    run, thresholds = with_gaps(at_most_s)
    verdict = judge(run.history(), thresholds)
    assert str(verdict.status) == status, verdict
    assert len(verdict.ack_gaps) == 2
    if status == "FAILED":
        texts = [finding.text for finding in verdict.violations]
        assert texts == [
            "outage: nothing acknowledged to the client for up to 5.00 s; 4 s are allowed",
            "outage: nothing acknowledged by the cluster for up to 5.00 s; 4 s are allowed",
        ]


@pytest.mark.parametrize(("at_most_s", "result"), [(0.0, 0), (0.5, 2), (0.8, 0), (1.5, 0)])
def test_the_limit_may_be_shorter_than_the_reported_gaps(at_most_s: float, result: int) -> None:
    """The longest window lasts 0.7 s, and only those of a second or more are reported."""
    ends = (1.0, 1.1, 1.8, 1.9)
    sends = [send(f"m{number}", ACKED, at_s=at, queue=0, offset=number) for number, at in enumerate(ends)]
    sends[2] = replace(sends[2], start_ns=sends[1].end_ns)
    verdict = judge(Run(sends).history(), Thresholds(max_outage_s=at_most_s))
    texts = [finding.text for finding in verdict.violations if finding.kind == "outage"]
    assert len(texts) == result, verdict
    assert all("for up to 0.70 s; 0.5 s are allowed" in text for text in texts)


def test_gaps_are_in_the_text_and_in_json() -> None:
    verdict = judge(run_with_retries().history(), ENOUGH)
    assert verdict.status is VerdictStatus.PASSED
    assert "the cluster: nothing acknowledged for 5.00 s from 10.00 s on (2 refused, 1 unknown)" in str(verdict)
    plain_gaps = json.loads(json.dumps(verdict.as_dict()))["ack_gaps"]
    assert [(item["kind"], item["refused"], item["unknown"]) for item in plain_gaps] == [
        ("client", 2, 1),
        ("group", 2, 1),
    ]
    assert AckGap(**plain_gaps[0]) == verdict.ack_gaps[0]
