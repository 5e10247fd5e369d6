"""Two steps that change the same row race, and change places. The service is pairs_service.py."""

from __future__ import annotations

import json
import shlex
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from database_accounts import Account

from rmqkit import Cluster
from rmqkit.drills.checks import VerdictStatus
from rmqkit.report.assessment import terminal_lines
from rmqkit.services.accepted import ACCEPTED_FILE
from rmqkit.services.assessment import Assessment
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.sandbox import open_sandbox

pytestmark = pytest.mark.cluster

SERVICE = Path(__file__).with_name("pairs_service.py")
SCHEMA = """
CREATE TABLE orders (id VARCHAR(40) PRIMARY KEY, state INT);
CREATE TABLE account (id VARCHAR(40) PRIMARY KEY, balance INT, rev INT);
CREATE TABLE ledger (id VARCHAR(40) PRIMARY KEY, amount INT, total INT);
"""
RUNNING_TOTAL = ("ledger.total",)
TIMEOUT = "/place/2 /place/3 /pay/3"
Audit = Callable[..., Assessment]


@pytest.fixture
def audit(rmq_cluster: Cluster, port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Audit:
    """The traffic of each shop consists of requests (``/ACTION/ORDER``), followed by messages (``ACTION/ORDER``)."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("rmqkit.services.audit.waits.JOB_S", 1.0)  # the service has no jobs
    monkeypatch.setattr("rmqkit.services.audit.waits.FAST_JOB_S", 0.2)
    Path("schema.sql").write_text(SCHEMA)

    def run(
        database: Account, traffic: dict[str, str], *, instances: int = 1, ignore: tuple[str, ...] = ()
    ) -> Assessment:
        steps = [(shop, step) for shop, own in traffic.items() for step in own.split()]
        urls = [f"127.0.0.1:{port}/{shop}{step}" for shop, step in steps if step.startswith("/")]
        messages = [(shop, *step.split("/")) for shop, step in steps if not step.startswith("/")]
        lines = [json.dumps({"topic": shop, "tag": tag, "body": order}) for shop, tag, order in messages]
        Path("messages.jsonl").write_text("\n".join(lines))
        services = [shlex.join([sys.executable, str(SERVICE), database.url, str(each), *traffic]) for each in (port, 0)]
        plan = AuditPlan(
            service=tuple(services[:instances]),
            db=(database.url,),
            db_init=("schema.sql",),
            ignore=ignore,
            ready=(str(port),),
            messages="messages.jsonl" if lines else None,
            experiment=("pair", "reorder"),
            repair_time_s=1,
        )
        auditor = Auditor(plan=plan, argv=["curl", "-fsS", "-X", "POST", *urls] if urls else [], folder=tmp_path)
        auditor.run(open_sandbox(rmq_cluster))
        print(*terminal_lines(auditor.summary().assessment, width=None), sep="\n")
        return auditor.summary().assessment

    return run


def column(assessment: Assessment, name: str) -> dict[str, str]:
    return {row.party.group: row.cells[name].outcome.value for row in assessment.rows if name in row.cells}


def test_a_cancellation_that_came_too_late_still_races(audit: Audit, mysql: Account) -> None:
    assessment = audit(mysql, dict.fromkeys(("half", "guarded"), "pay/1 cancel/1"))
    assert column(assessment, "pair") == {"half": "FAILED", "guarded": "survived"}
    assert column(assessment, "order") == {"half": "review", "guarded": "review"}


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("mysql", {"guarded": "survived", "refunds": "review"}),
        ("postgresql", {"half": "FAILED", "for_update": "survived"}),
    ],
)
def test_a_request_races_with_its_own_timeout(
    audit: Audit, request: pytest.FixtureRequest, kind: str, expected: dict[str, str]
) -> None:
    assessment = audit(request.getfixturevalue(kind), dict.fromkeys(expected, TIMEOUT))
    assert column(assessment, "pair") == expected
    assert not column(assessment, "order")


@pytest.mark.long
def test_the_messages_of_two_requests_race(audit: Audit, mysql: Account) -> None:
    expected = {"queued": "FAILED", "queued_guarded": "survived"}
    assert column(audit(mysql, dict.fromkeys(expected, "/queue_pay/1 /queue_cancel/1")), "pair") == expected


@pytest.mark.long
@pytest.mark.parametrize("kind", ["mysql", "sqlite"])
def test_a_lost_update_fails_unlike_a_retry_or_a_refusal(
    audit: Audit, request: pytest.FixtureRequest, kind: str
) -> None:
    traffic = dict.fromkeys(("lost_update", "retries", "one_thread"), "deposit/5 deposit/7")
    assessment = audit(request.getfixturevalue(kind), traffic | {"try_lock": "/deposit/5 deposit/7"})
    expected = {"lost_update": "FAILED", "retries": "survived", "try_lock": "survived", "one_thread": "not tested"}
    if kind == "sqlite":  # a retry there may come from rmqkit's own lock
        expected |= dict.fromkeys(("retries", "try_lock"), "not tested")
    assert column(assessment, "pair") == expected
    assert column(assessment, "order")["retries"] == "review"
    assert (
        "audit:pair one_thread one_thread deposit with one_thread deposit (not tested)"
        in assessment.answers[ACCEPTED_FILE]
    )


@pytest.mark.long
def test_a_refusal_without_an_error_status_is_a_question(audit: Audit, mysql: Account) -> None:
    assessment = audit(mysql, {"quiet_try_lock": "/deposit/5 deposit/7"})
    assert column(assessment, "pair") == {"quiet_try_lock": "review"}
    assert "may lose a request" in assessment.findings[0].title


@pytest.mark.long
def test_the_late_work_of_a_refused_request_counts(audit: Audit, mysql: Account) -> None:
    assessment = audit(mysql, {"late_try_lock": "/deposit/5 deposit/7"})
    assert column(assessment, "pair") == {"late_try_lock": "FAILED"}


@pytest.mark.long
def test_a_declared_running_total_may_depend_on_the_order(audit: Audit, sqlite: Account) -> None:
    assessment = audit(sqlite, dict.fromkeys(("retries", "bonus"), "deposit/5 deposit/7"), ignore=RUNNING_TOTAL)
    assert column(assessment, "order") == {"retries": "survived", "bonus": "review"}


@pytest.mark.long
@pytest.mark.parametrize("traffic", ["pay/1 cancel/1", TIMEOUT], ids=["messages", "request"])
def test_a_second_instance_exposes_a_lock_in_one_process(audit: Audit, mysql: Account, traffic: str) -> None:
    assert column(audit(mysql, {"local_lock": traffic}), "pair") == {"local_lock": "survived"}
    assert column(audit(mysql, {"local_lock": traffic}, instances=2), "pair") == {"local_lock": "FAILED"}


@pytest.mark.long
def test_the_printed_line_answers_the_question_about_order(audit: Audit, mysql: Account) -> None:
    traffic = dict.fromkeys(("drops", "tombstone", "waits", "orderly"), "create/2 cancel/2")
    first = audit(mysql, traffic)
    expected = {"drops": "review", "tombstone": "survived", "waits": "survived"}
    assert column(first, "order") == expected
    assert first.answers == {ACCEPTED_FILE: ["audit:reorder drops drops cancel with drops create (review)"]}
    Path(ACCEPTED_FILE).write_text(first.answers[ACCEPTED_FILE][0])
    assert audit(mysql, traffic).status is VerdictStatus.PASSED


@pytest.mark.long
def test_paying_one_order_and_cancelling_another_is_a_gap(audit: Audit, sqlite: Account) -> None:
    apart = "/create/2 pay/1 cancel/2"
    assessment = audit(sqlite, {"guarded": apart})
    assert assessment.answers == {ACCEPTED_FILE: ["audit:no-pair guarded pay and guarded cancel (not tested)"]}
    assessment = audit(sqlite, {"guarded": f"{apart} cancel/1"})
    assert column(assessment, "pair") == {"guarded": "survived"}
    assert "no-pair" not in str(assessment.answers)


@pytest.mark.long
def test_pairs_beyond_the_bound_are_a_gap(audit: Audit, mysql: Account, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rmqkit.services.audit.pairing.MAX_PAIRS", 1)
    assessment = audit(mysql, dict.fromkeys(("retries", "try_lock"), "deposit/5 deposit/7"), ignore=RUNNING_TOTAL)
    assert assessment.answers == {ACCEPTED_FILE: ["audit:too-many pairs of steps (not tested)"]}
