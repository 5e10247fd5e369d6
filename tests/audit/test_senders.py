"""The audit of wrong and correct senders (Senders.java), with the official Java client and a real database."""

import os
import re
import shlex
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path

import pytest
from official_clients import QUICK_START
from renaming import STYLES, renamer

from rmqkit.services.audit.experiments.handlers import HANDLER_EXPERIMENTS
from rmqkit.services.audit.experiments.senders import SENDER_EXPERIMENTS
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.audit.waits import LONG_WAIT_S
from rmqkit.services.sandbox import open_sandbox

pytestmark = pytest.mark.cluster

EXPECTED = {
    "swallows": ["FAILED busy"],
    "unread": ["FAILED busy"],
    "keeps-stock": ["FAILED busy"],
    "ignores-status": ["FAILED replica-timeout"],
    "oneway": ["FAILED busy"],
    "async": ["FAILED busy"],
    "returns-stock": ["FAILED lost-ack", "review crash"],
    "new-id": ["FAILED lost-ack"],
    "second-send": ["FAILED busy"],
    "early": ["FAILED slow-ack"],
    "early-update": ["FAILED slow-ack"],
    "outbox-marks-first": ["FAILED busy"],
    "tx-commits-anyway": ["FAILED failed-write"],
    "tx-always-commit": ["FAILED lost-ack"],
    "tx-always-rollback": ["FAILED lost-commit"],
    "tx-always-unknown": ["FAILED lost-commit"],
    "tx-memory": ["FAILED restart"],
    "admission": ["review busy"],
    "once-only": [],
    "tells-caller": [],
    "insists": ["FAILED crash"],
    "cancels": ["review crash"],
    "outbox": [],
    "outbox-backs-off": ["review busy"],
    "tx": [],
    "outbox-after-failure": ["FAILED crash", "review busy"],
    "outbox-apart-deletes": ["FAILED failed-write"],
    "outbox-deletes": [],
    "outbox-claims": ["review failed-write", "review crash"],
    "outbox-claims-until-start": ["review failed-write"],
    "outbox-new-id": ["FAILED lost-ack"],
    "long-timeout": ["FAILED lost-ack", "review crash"],
    "tx-ignores-rollback": ["FAILED replica-timeout"],
    "timeout-keeps-stock": ["FAILED busy", "FAILED lost-ack", "FAILED failed-write"],
    "optional-timeout": ["review busy"],
    "swallows-handler": ["FAILED busy"],
    "insists-handler": ["FAILED crash"],
    "outbox-ignores-status-handler": ["FAILED replica-timeout"],
    "outbox-handler": [],
    "resends-handler": [],
}
"""The findings of each sender, with the first experiment that shows them."""
WRONG = {name: found[0].split()[1] for name, found in EXPECTED.items() if found and "FAILED" in found[0]}

Audit = Callable[..., dict[str, list[str]]]


@pytest.fixture
def shown_code() -> dict[str, str]:
    """The code at the source lines of each group's findings, once ``audit`` has run."""
    return {}


def code_at(source: Iterable[str]) -> str:
    places = re.findall(r"(\S+):(\d+)", " ".join(source))
    return "\n".join(Path(__file__).with_name(file).read_text().splitlines()[int(line) - 1] for file, line in places)


@pytest.fixture
def audit(rmq_cluster, port: int, class_path: str, mysql, tmp_path: Path, shown_code: dict[str, str]) -> Audit:
    jdbc = f"jdbc:mariadb://127.0.0.1:{mysql.port}/{mysql.name}?user={mysql.user}&password={mysql.password}"
    class_path = f"{tmp_path}{os.pathsep}{class_path}"  # a test may compile its own variant
    java = ["java", *QUICK_START, f"-Duser.home={tmp_path}", "-cp", class_path, "Senders", str(port), jdbc]
    carts = tmp_path / "carts.jsonl"
    carts.write_text('{"topic": "carts", "body": {"item": 1}}')

    def run(
        *names: str,
        experiments: tuple[str, ...] = (),
        curl: Iterable[str] = (),
        repair_time_s: float = 3,
        outbox: tuple[str, ...] = (),
    ) -> dict[str, list[str]]:
        service = shlex.join([*java, *names])
        requests = [f"http://127.0.0.1:{port}/{name}" for name in names if not name.endswith("-handler")]
        plan = AuditPlan(
            messages=str(carts) if len(requests) < len(names) else None,
            service=(service,),
            disposable_db=(mysql.admin_url,),
            only=names,
            outbox=outbox,
            experiment=experiments,
            repair_time_s=repair_time_s,
        )
        argv = ["curl", "-sf", "-d", "item=1", *curl, *requests] if requests else []
        auditor = Auditor(plan=plan, argv=argv, folder=tmp_path)
        auditor.run(open_sandbox(rmq_cluster))
        assessment = auditor.summary().assessment
        found: dict[str, list[str]] = {row.party.group: [] for row in assessment.rows}
        for finding in assessment.findings:
            print(finding.title, *finding.evidence, *finding.data, finding.advice, sep="\n  ")
            for group in [party.group for party in finding.parties] or [finding.title]:
                found.setdefault(group, []).append(" ".join([finding.outcome, *finding.faults[:1]]))
                shown_code[group] = shown_code.get(group, "") + code_at(finding.source)
        print(*assessment.notes, sep="\n")
        return found

    return run


def test_wrong_senders_are_told_from_correct_ones(audit: Audit, shown_code: dict[str, str]) -> None:
    names = ("outbox-ignores-status-handler", "early", "tx-always-rollback", "outbox")
    found = audit(*names, experiments=("replica-timeout", "slow-ack", "lost-commit"))
    assert found == {name: EXPECTED[name] for name in names}
    assert 'insist("ship-if-placed", id);' in shown_code["early"]


@pytest.mark.long
def test_a_source_line_is_never_that_of_another_thread(audit: Audit, shown_code: dict[str, str]) -> None:
    audit("takes-handler", "pooled-handler", "async", "ignores-status", experiments=("redeliver", "replica-timeout"))
    assert 'case "takes-handler"' in shown_code["takes-handler"]
    assert "take(db, 0)" not in shown_code["takes-handler"]
    assert 'case "ignores-status"' in shown_code["ignores-status"]
    assert shown_code["pooled-handler"] == shown_code["async"] == ""


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, len(EXPECTED), 5))
def test_each_mistake_is_one_finding_and_nothing_correct_fails(audit: Audit, first: int) -> None:
    names = list(EXPECTED)[first : first + 5]
    without_pairs = tuple(kind.name for kind in (*HANDLER_EXPERIMENTS, *SENDER_EXPERIMENTS))  # all share the stock
    assert audit(*names, experiments=without_pairs) == {name: EXPECTED[name] for name in names}


@pytest.mark.long
@pytest.mark.parametrize("name", ["outbox", "prompt-at-first"])
def test_correct_senders_may_race_for_the_stock(audit: Audit, name: str) -> None:
    assert audit(name, "tx", experiments=("pair",)) == {"tx": []}


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "repair_time_s", "expected"),
    [("reconciles", LONG_WAIT_S, []), ("reconciles", 3, ["FAILED busy"]), ("outbox-backs-off", 300, [])],
)
def test_a_slow_job_gets_the_repair_time(audit: Audit, name: str, repair_time_s: float, expected: list[str]) -> None:
    assert audit(name, experiments=("busy",), repair_time_s=repair_time_s) == {name: expected}


@pytest.mark.long
def test_a_job_gets_time_to_remove_the_row_of_a_failed_send(audit: Audit) -> None:
    assert audit("outbox-late-deletes", experiments=("lost-ack",), repair_time_s=15) == {"outbox-late-deletes": []}


@pytest.mark.long
def test_a_rollback_must_not_be_reported_as_a_success(audit: Audit) -> None:
    found = audit("tx-ignores-rollback", "tx", experiments=("failed-write",))
    assert found == {"tx-ignores-rollback": ["FAILED failed-write"], "tx": []}


@pytest.mark.long
def test_each_write_and_send_is_disturbed_or_a_gap(audit: Audit, shown_code: dict[str, str]) -> None:
    expected = {
        "second-write": ["FAILED failed-write"],
        "many-sends": ["not tested"],
        "outbox-inline": [],
        "undoes-first-write": [],
    }
    assert audit(*expected, experiments=("failed-write",), repair_time_s=10) == expected
    assert "take(db, 3)" in shown_code["second-write"]


@pytest.mark.long
def test_a_sent_message_may_stay_unmarked_in_a_declared_outbox(audit: Audit) -> None:
    expected = {"outbox-claims-until-start": [], "outbox-claims": ["review crash"]}
    assert audit(*expected, experiments=("failed-write", "crash"), outbox=("daifa.state",)) == expected


@pytest.mark.long
def test_a_handler_may_send_before_its_commit(audit: Audit) -> None:
    assert audit("sends-first-handler", experiments=("slow-ack",)) == {"sends-first-handler": []}


@pytest.mark.long
def test_a_row_that_a_crash_leaves_in_a_handlers_outbox_is_a_gap(audit: Audit) -> None:
    expected = {"outbox-leftover-handler": ["not tested crash"]}
    assert audit(*expected, experiments=("crash",), outbox=("daifa",), repair_time_s=12) == expected


@pytest.mark.long
def test_a_write_on_a_second_connection_is_a_gap(audit: Audit) -> None:
    expected = {"outbox-nested": ["not tested"], "outbox-nested-deletes": ["not tested"], "outbox": []}
    assert audit(*expected, experiments=("failed-write",)) == expected


@pytest.mark.long
def test_a_rollback_after_any_database_error_is_a_gap(audit: Audit) -> None:
    gap = ["not tested lost-rollback"]
    expected = {"tx-rolls-back": gap, "tx-always-unknown": gap, "tx": []}
    assert audit(*expected, experiments=("lost-rollback",)) == expected


@pytest.mark.long
def test_without_the_proxy_only_a_silent_loss_fails(audit: Audit) -> None:
    found = audit("swallows", "cancels", experiments=("busy",), curl=("--noproxy", "*"))
    assert found == {"swallows": ["FAILED busy"], "cancels": ["review busy"]}


@pytest.mark.long
def test_only_the_topic_whose_message_is_missing_is_blamed(audit: Audit, shown_code: dict[str, str]) -> None:
    assert audit("two-topics", experiments=("failed-write",)) == {"two-topics": ["FAILED failed-write"]}
    assert "insert into orders" in shown_code["two-topics"]


@pytest.mark.long
@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("experiment", sorted(set(WRONG.values())))
def test_no_wrong_sender_passes_under_other_names(
    audit: Audit, class_path: str, tmp_path: Path, experiment: str, style: str
) -> None:
    source = Path(__file__).with_name("Senders.java").read_text()
    rename = renamer(source, style)
    (tmp_path / "Senders.java").write_text(rename(source))
    subprocess.run(["javac", "-proc:none", "-cp", class_path, "Senders.java"], cwd=tmp_path, check=True)
    names = [rename(name) for name in WRONG if WRONG[name] == experiment]
    found = audit(*names, experiments=(experiment,))
    findings = {f"FAILED {experiment}"} if style == "nonsense" else {f"FAILED {experiment}", f"review {experiment}"}
    assert {name: found[name] for name in names if findings.isdisjoint(found[name])} == {}
