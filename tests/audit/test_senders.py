"""The audit of wrong and correct senders (Senders.java), with the official Java client and a real database."""

import os
import shlex
import socket
import subprocess
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path

import pytest
from official_clients import JAVA, QUICK_START, command_of

from rmqkit.audit.judgement import assess
from rmqkit.audit.plan import AuditPlan
from rmqkit.audit.runner import Auditor
from rmqkit.services.assessment import Outcome
from rmqkit.services.sandbox import open_sandbox
from rmqkit.settings import SERVICE_VERSION

pytestmark = pytest.mark.cluster

DRIVER = "org.mariadb.jdbc:mariadb-java-client:3.3.3"
EXPECTED = {
    "swallows": ["FAILED busy"],
    "unread": ["FAILED busy"],
    "keeps-stock": ["FAILED busy"],
    "ignores-status": ["FAILED replica-timeout"],
    "oneway": ["FAILED busy"],
    "async": ["FAILED busy"],
    "returns-stock": ["FAILED lost-ack"],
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
    "once-only": ["not tested"],
    "tells-caller": [],
    "insists": ["FAILED crash"],
    "cancels": ["review crash"],
    "outbox": [],
    "outbox-backs-off": ["review busy"],
    "tx": [],
    "outbox-after-failure": ["FAILED crash"],
    "outbox-apart-deletes": ["FAILED failed-write"],
    "outbox-deletes": [],
    "outbox-claims": ["FAILED crash"],
    "outbox-claims-until-start": [],
    "outbox-new-id": ["FAILED lost-ack"],
}
"""The findings of each sender, with the first experiment that shows them."""

Audit = Callable[..., dict[str, list[str]]]


@pytest.fixture(scope="module")
def class_path(tmp_path_factory: pytest.TempPathFactory) -> str:
    folder = tmp_path_factory.mktemp("senders")
    fetch = ["mvn", "-q", "-B", "dependency:copy", f"-Dartifact={DRIVER}", f"-DoutputDirectory={folder}"]
    subprocess.run(fetch, cwd=folder, check=True)
    _, _, client, _ = command_of(JAVA, SERVICE_VERSION)
    source = Path(__file__).with_name("Senders.java")
    subprocess.run(["javac", "-proc:none", "-cp", client, "-d", folder, source], check=True)
    return os.pathsep.join([str(folder), f"{folder}/*", client])


@pytest.fixture
def audit(rmq_cluster, class_path: str, mysql, tmp_path: Path) -> Audit:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    jdbc = f"jdbc:mariadb://127.0.0.1:{mysql.port}/{mysql.name}?user={mysql.user}&password={mysql.password}"
    java = ["java", *QUICK_START, f"-Duser.home={tmp_path}", "-cp", class_path, "Senders", str(port), jdbc]

    def run(
        *names: str, experiments: tuple[str, ...] = (), curl: Iterable[str] = (), repair_time_s: float | None = 3
    ) -> dict[str, list[str]]:
        service = shlex.join([*java, *names])
        plan = AuditPlan(
            service=(service,),
            db=(mysql.url,),
            only=names,
            experiment=experiments,
            repair_time_s=repair_time_s,
        )
        argv = ["curl", "-sf", "-d", "item=1", *curl, *(f"http://127.0.0.1:{port}/{name}" for name in names)]
        with closing(Auditor(plan=plan, argv=argv, folder=tmp_path)) as auditor:
            auditor.check()
            with open_sandbox(rmq_cluster) as sandbox:
                auditor.run(sandbox)
        assessment = assess(auditor.results)
        found = {row.party.group: [] if row.was_tested else [str(Outcome.NOT_TESTED)] for row in assessment.rows}
        for finding in assessment.findings:
            print(finding.title, *finding.evidence, sep="\n  ")
            found[finding.parties[0].group].append(f"{finding.outcome} {finding.faults[0]}")
        print(*assessment.notes, sep="\n")
        return found

    return run


@pytest.mark.short
def test_wrong_senders_are_told_from_correct_ones(audit: Audit) -> None:
    names = ("ignores-status", "early", "tx-always-rollback", "outbox")
    found = audit(*names, experiments=("replica-timeout", "slow-ack", "lost-commit"))
    assert found == {name: EXPECTED[name] for name in names}


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, len(EXPECTED), 3))
def test_each_mistake_is_one_finding_and_nothing_correct_fails(audit: Audit, first: int) -> None:
    names = list(EXPECTED)[first : first + 3]
    assert audit(*names) == {name: EXPECTED[name] for name in names}


@pytest.mark.long
@pytest.mark.parametrize(("repair_time_s", "expected"), [(None, []), (3, ["FAILED busy"])])
def test_a_slow_job_gets_the_repair_time(audit: Audit, repair_time_s: float | None, expected: list[str]) -> None:
    assert audit("reconciles", experiments=("busy",), repair_time_s=repair_time_s) == {"reconciles": expected}


@pytest.mark.long
def test_a_crash_loses_a_message_unless_the_next_start_repairs_it(audit: Audit) -> None:
    names = ("outbox-claims", "outbox-claims-until-start", "cancels")
    assert audit(*names, experiments=("crash",)) == {name: EXPECTED[name] for name in names}


@pytest.mark.long
def test_nothing_fails_if_the_request_cannot_be_told_from_its_set_up(audit: Audit) -> None:
    found = audit("swallows", experiments=("busy",), curl=("--noproxy", "*"))
    assert found == {"swallows": ["review busy"]}
