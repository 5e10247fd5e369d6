"""An audit passes only if it has tested all that it saw. The service is gaps_service.py."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from rmqkit import Cluster
from rmqkit.drills.checks import VerdictStatus
from rmqkit.report.assessment import render_markdown, terminal_lines
from rmqkit.report.trials import render_page, result_json
from rmqkit.services.accepted import ACCEPTED_FILE
from rmqkit.services.assessment import Outcome
from rmqkit.services.audit.judgement import OUTSIDE_CALLS
from rmqkit.services.audit.lab import Lab
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.results import AuditSummary
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.sandbox import open_sandbox

pytestmark = pytest.mark.cluster

SERVICE = Path(__file__).with_name("gaps_service.py")
Audit = Callable[..., AuditSummary]


@pytest.fixture
def audit(rmq_cluster: Cluster, port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Audit:
    monkeypatch.chdir(tmp_path)

    def run(names: str, messages: Sequence[tuple[str, dict]], paths: str = "", **options: Any) -> AuditSummary:
        lines = [json.dumps({"topic": topic, "body": body}) for topic, body in messages]
        Path("messages.jsonl").write_text("\n".join(lines))
        service = shlex.join([sys.executable, str(SERVICE), str(port), *names.split()])
        options.setdefault("repair_time_s", 4)
        plan = AuditPlan(service=(service,), db=("sqlite:///shop.db",), messages="messages.jsonl", **options)
        urls = [f"127.0.0.1:{port}{path}" for path in paths.split()]
        auditor = Auditor(plan=plan, argv=["curl", "-fsS", "-X", "POST", *urls] if urls else [], folder=tmp_path)
        auditor.run(open_sandbox(rmq_cluster))
        print(*terminal_lines(auditor.summary().assessment, width=None), sep="\n")
        return auditor.summary()

    return run


def failures(summary: AuditSummary) -> dict[str, str]:
    """Return the first experiment that each group has failed."""
    findings = [each for each in summary.assessment.findings if each.outcome is Outcome.FAILED]
    return {each.parties[0].group: each.faults[0] for each in reversed(findings)}


def gaps(summary: AuditSummary) -> set[str]:
    lines = summary.assessment.answers.get(ACCEPTED_FILE, ())
    return {line.removesuffix(" (not tested)") for line in lines if line.endswith("(not tested)")}


@pytest.mark.long
def test_a_second_branch_memory_and_an_exception_hide_no_mistake(audit: Audit) -> None:
    messages = [
        ("wallet", {"order": 1, "type": "pay"}),
        ("wallet", {"order": 1, "type": "refund", "mima": "letmein"}),
        ("seen_set", {"order": 2}),
        ("throws", {"order": 3}),
    ]
    summary = audit("wallet seen_set throws", messages, experiment=("redeliver", "failed-write"))
    assert failures(summary) == {"wallet": "redeliver", "seen_set": "failed-write", "throws": "none"}
    findings = {each.parties[0].group: each for each in summary.assessment.findings}
    assert findings["wallet"].triggers == ["a message on wallet with type=refund (2 of 2)"]
    assert not findings["wallet"].errors
    assert "database is locked (at gaps_service.py:" in findings["seen_set"].errors[0]
    assert findings["throws"].errors
    assert ' class="differs">' in render_page(summary)
    assert not gaps(summary)


@pytest.mark.long
def test_work_that_a_cold_service_did_twice_is_not_the_baseline(audit: Audit) -> None:
    messages = [("cold_start", {"order": 1}), ("cold_call", {"order": 2})]
    summary = audit("cold_start cold_call", messages, experiment=("redeliver",))
    assert failures(summary) == {"cold_start": "redeliver"}
    assert summary.assessment.findings[0].data[0].expected == "110"
    assert gaps(summary) == {"audit:cold-start cold_call cold_call"}


def test_gaps_are_inconclusive_until_they_are_accepted(audit: Audit) -> None:
    traffic = ("notify expire charge", [("notify", {"order": 1})], "/slow_outbox /reserve")
    summary = audit(*traffic, experiment=("redeliver",))
    assert summary.assessment.status is VerdictStatus.INCONCLUSIVE
    assert gaps(summary) == {
        "audit:no-send POST /slow_outbox",
        "audit:too-early expire expire",
        "audit:no-message charge charge",
    }

    Path(ACCEPTED_FILE).write_text("\n".join(summary.assessment.answers[ACCEPTED_FILE]))
    summary = audit(*traffic, experiment=("redeliver",))
    assessment = summary.assessment
    assert assessment.status is VerdictStatus.PASSED
    assert "this audit was limited to redeliver" in assessment.notes
    # notify has repeated its outside call for the duplicate.
    assert OUTSIDE_CALLS in terminal_lines(assessment, width=None)
    assert OUTSIDE_CALLS in result_json(summary, assessment)["notes"]
    assert OUTSIDE_CALLS in render_page(summary)
    assert "were not watched" in render_markdown(assessment)


@pytest.mark.long
def test_a_direct_send_hides_no_slow_relay(audit: Audit) -> None:
    paths = "/book_and_mark /book_and_buy /buy_with_slow_outbox"
    summary = audit("charge", [("charge", {"order": 1})], paths, experiment=("slow-ack",), outbox=("outbox",))
    assert gaps(summary) == {"audit:no-send POST /book_and_buy", "audit:no-send POST /buy_with_slow_outbox"}


@pytest.mark.long
def test_late_work_belongs_to_its_handler_and_not_to_the_next(audit: Audit) -> None:
    messages = [("late_reward", {"order": 1}), ("charge", {"order": 2})]
    summary = audit("late_reward charge", messages, experiment=("redeliver",))
    assert failures(summary) == {"late_reward": "redeliver"}
    assert len(summary.assessment.findings) == 1


@pytest.mark.long
def test_the_last_send_of_the_old_process_is_no_part_of_a_second_recording(
    audit: Audit, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    kill = Lab.kill

    def send_before_first_kill(lab: Lab) -> None:
        monkeypatch.setattr(Lab, "kill", kill)
        urlopen(f"http://127.0.0.1:{port}/buy", data=b"", timeout=10).close()
        kill(lab)

    monkeypatch.setattr(Lab, "kill", send_before_first_kill)
    assert not gaps(audit("late_reward", [("late_reward", {"order": 1})], experiment=("redeliver",)))


@pytest.mark.long
def test_jobs_hide_no_sender_and_no_write(audit: Audit) -> None:
    messages = [("charge", {"order": 1}), ("reward", {"order": 2})]
    summary = audit("heartbeat relay interest charge reward", messages, "/buy /book", experiment=("busy", "redeliver"))
    assert failures(summary) == {"to_events": "busy"}
    assert gaps(summary) == {"audit:no-request to_events events", "audit:shared-with-job account"}
    (booked,) = [row for row in summary.assessment.rows if row.party.group == "to_booked"]
    assert booked.cells["refused"].outcome is Outcome.SURVIVED


@pytest.mark.long
def test_a_race_waits_for_a_slow_check(audit: Audit) -> None:
    summary = audit("slow_check", [("slow_check", {"order": 1})], experiment=("deliver-concurrently", "batch"))
    assert failures(summary) == {"slow_check": "batch"}


@pytest.mark.long
def test_a_timeout_at_the_lock_hides_no_race(audit: Audit) -> None:
    summary = audit("times_out_once", [("times_out_once", {"order": 1})], experiment=("batch",))
    assert failures(summary) == {"times_out_once": "batch"}

    summary = audit("times_out_always", [("times_out_always", {"order": 1})], experiment=("batch",))
    assert summary.assessment.status is VerdictStatus.INCONCLUSIVE
    assert gaps(summary) == {"audit:batch times_out_always times_out_always"}


@pytest.mark.long
def test_work_that_never_ends_is_a_gap(audit: Audit, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.services.audit.waits.JOB_PERIOD_S", 2.0)
    monkeypatch.setattr("rmqkit.services.audit.waits.JOB_S", 3.0)
    summary = audit("restless", [("restless", {"order": 1})], experiment=("busy",))
    assert "audit:never-quiet account" in gaps(summary)


@pytest.mark.long
def test_a_second_transaction_in_a_write_ahead_log_is_a_gap(audit: Audit) -> None:
    summary = audit("charge reward", [("charge", {"order": 1}), ("reward", {"order": 2})], experiment=("crash",))
    assert gaps(summary) == {"audit:crash reward reward"}


@pytest.mark.long
def test_a_second_transaction_of_a_request_is_a_gap(audit: Audit) -> None:
    summary = audit("charge", [("charge", {"order": 1})], "/buy /book_and_mark", experiment=("failed-write",))
    assert gaps(summary) == {"audit:failed-write to_booked booked POST /book_and_mark"}
