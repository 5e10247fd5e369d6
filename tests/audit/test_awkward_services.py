"""The course of an audit, with services and commands that make it hard."""

from __future__ import annotations

import re
import secrets
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import psutil
import pytest

from rmqkit.errors import ServiceError, UsageError
from rmqkit.services.assessment import Outcome
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.sandbox import Sandbox
from rmqkit.waiting import Pending, wait_until

pytestmark = pytest.mark.cluster

SERVICE = Path(__file__).with_name("awkward_service.py")
DATABASE = "sqlite:///shop.db"


class Shop:
    """Audits the awkward service in the current folder."""

    def __init__(self, sandbox: Sandbox, port: int) -> None:
        self.sandbox = sandbox
        self.database = DATABASE
        self.name = secrets.token_hex(3).translate(str.maketrans("0123456789", "ghijklmnop"))
        self.port = port
        self.order = f"curl -fsS -X POST 127.0.0.1:{self.port}/orders"
        self.pay = f"curl -fsS -X POST 127.0.0.1:{self.port}/pay"

    def service(self, quirks: str) -> str:
        return f"{shlex.join([sys.executable, str(SERVICE)])} {self.port} {self.name} {quirks}"

    def audit(self, quirks: str, script: str, **options: Any) -> None:
        defaults = {"service": (self.service(quirks),), "experiment": ("redeliver",)}
        plan = AuditPlan(db=(self.database,), **defaults | options)
        argv = ["sh", "-c", script] if script else []
        self.auditor = Auditor(plan=plan, argv=argv, folder=Path())
        self.auditor.run(nullcontext(self.sandbox))

    def outcomes(self, group: str) -> set[Outcome | str]:
        """Return the outcomes of a group's experiments, and the reasons why it had none."""
        own = [each for each in self.auditor.results if each.party and each.party.group == f"{group}-{self.name}"]
        return {each.outcome if each.column else each.text for each in own}


@pytest.fixture
def shop(rmq_sandbox: Sandbox, port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shop:
    monkeypatch.chdir(tmp_path)
    return Shop(rmq_sandbox, port)


def started() -> list[int]:
    return [int(line) for line in Path("starts").read_text().split()]


def have_ended(pids: Sequence[int]) -> bool:
    return not any(map(psutil.pid_exists, pids))


def until(condition: Callable[[], bool], label: str, timeout_s: float) -> None:
    wait_until(lambda: condition() or Pending("not yet"), label=label, timeout_s=timeout_s)


@pytest.mark.long
def test_handlers_get_messages_from_a_file_and_a_restart_exposes_their_memory(shop: Shop) -> None:
    shop.port = 0
    Path("messages.jsonl").write_text(f'{{"topic": "{shop.name}", "body": "order 1"}}\n')
    shop.audit("memory1 memory2", "", messages="messages.jsonl", experiment=("restart",))
    assert shop.outcomes("memory1") == shop.outcomes("memory2") == {Outcome.FAILED}
    assert have_ended(started())


@pytest.mark.long
def test_a_timeout_is_also_tested_from_before_the_payment(shop: Shop) -> None:
    shop.audit("timeout", f"{shop.order} && {shop.pay}", only=("timeout-*",))
    assert Outcome.FAILED in shop.outcomes("timeout")
    assert not shop.outcomes("desk")


@pytest.mark.long
def test_a_timeout_that_only_postpones_itself_is_not_followed(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "rmqkit.services.audit")
    shop.audit("postpones", shop.order, only=("postpones-*",))
    assert Path("service-1.log").read_text().count("rmqkit: recording") == 2  # also with the data of its send
    assert re.search(r"(?s)shorten the service's timeout.*auditing 1 of", caplog.text)


def test_a_service_that_does_not_start_gets_one_error_with_its_output(shop: Shop) -> None:
    with pytest.raises(UsageError, match="the service exited with code 3 before it was ready\n  no licence"):
        shop.audit("", shop.order, service=("echo no licence; exit 3",))


def test_an_audit_of_the_wrong_database_cannot_pass(shop: Shop, redis_db) -> None:
    shop.database = redis_db.url
    with pytest.raises(UsageError, match="did not use the audit's database"):
        shop.audit("twice", shop.order)


def test_a_service_that_is_never_ready_is_told_what_is_missing(shop: Shop) -> None:
    with pytest.raises(UsageError, match=f"waited for port {shop.port}"):
        shop.audit("", shop.order, service=("sleep 60",), time_limit_s=1)


@pytest.mark.long
def test_work_after_the_commit_counts_even_if_the_command_fails(shop: Shop) -> None:
    Path("traffic.sh").write_text(f"{shop.order}; echo sold out; exit 4")  # it hides the port
    with pytest.raises(UsageError, match="the command exited with code 4\n  sold out"):
        shop.audit("later slow_port", "sh traffic.sh")
    assert shop.outcomes("later") == {Outcome.FAILED}


@pytest.mark.long
def test_the_late_send_of_an_outbox_belongs_to_the_request_that_wrote_the_row(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "rmqkit.services.audit")
    shop.audit("outbox", f"{shop.order} && {shop.pay}", experiment=("busy",))
    assert f"auditing 1 of 1: desk-{shop.name} → {shop.name} (POST /orders)" in caplog.messages
    assert shop.outcomes("desk") == {Outcome.SURVIVED}


@pytest.mark.long
def test_a_command_that_avoids_the_relay_is_one_request(shop: Shop) -> None:
    shop.audit("twice", f"{shop.order} --noproxy '*'", experiment=("redeliver", "busy"))
    assert shop.outcomes("twice") == {Outcome.FAILED}
    assert shop.outcomes("desk") == {Outcome.FAILED}


@pytest.mark.long
def test_a_send_before_the_first_request_does_not_hide_the_relay(shop: Shop) -> None:
    shop.audit("once", f"curl -fsS --noproxy '*' -X POST 127.0.0.1:{shop.port}/job && {shop.order}")
    assert {each.experiment for each in shop.auditor.results} == {"redeliver", "no-request"}


@pytest.mark.long
def test_endless_chains_and_schedulers_end_and_are_named(shop: Shop) -> None:
    shop.audit("echo once tick", shop.order, only=("once-*",))
    assert Outcome.SURVIVED in shop.outcomes("once")
    assert Outcome.FAILED not in shop.outcomes("once")
    notes = "\n".join(shop.auditor.notes)
    assert "without traffic: account[2].balance" in notes


@pytest.mark.long
def test_a_slow_scheduler_is_no_part_of_a_step(shop: Shop) -> None:
    shop.audit("once later beat", shop.order)
    assert shop.outcomes("once") == {Outcome.SURVIVED}
    assert shop.outcomes("later") == {Outcome.FAILED}
    assert "ignored, because they change without traffic: account[2].balance" in shop.auditor.notes


@pytest.mark.long
def test_a_pattern_that_matches_nothing_is_an_error(shop: Shop) -> None:
    with pytest.raises(UsageError, match=r"(?s)--only onse matches no sender or handler.*once-"):
        shop.audit("once", shop.order, only=("onse",))


@pytest.mark.long
def test_a_restart_that_fails_keeps_the_earlier_results(shop: Shop) -> None:
    service = f"mkdir lock && {shop.service('once')}"
    with pytest.raises(UsageError, match="this was a restart"):
        shop.audit("", shop.order, service=(service,), experiment=("redeliver", "restart"), only=("once-*",))
    assert shop.outcomes("once") == {Outcome.SURVIVED, Outcome.NOT_TESTED}


@pytest.mark.long
def test_a_handler_that_subscribes_between_two_messages_is_tested_with_a_gap(shop: Shop) -> None:
    Path("messages.jsonl").write_text(f'{{"topic": "{shop.name}", "body": "order 2"}}\n')
    subscribe = f"curl -fsS -X POST 127.0.0.1:{shop.port}/subscribe"
    shop.audit("once", f"{shop.order} && {subscribe}", messages="messages.jsonl")
    assert shop.outcomes("twice") == {Outcome.FAILED, "it got no message, or missed one"}


@pytest.mark.long
def test_a_handler_that_subscribes_during_the_experiments_is_a_gap(shop: Shop) -> None:
    shop.audit("once after_restart", shop.order, experiment=("redeliver", "restart"), only=("once-*", "twice-*"))
    assert shop.outcomes("twice") == {"it got no message, or missed one"}


@pytest.mark.long
def test_a_command_that_hangs_is_stopped(shop: Shop) -> None:
    with pytest.raises(UsageError, match="the command did not end in time"):
        shop.audit("twice", f"{shop.order}; sleep 600", time_limit_s=20)
    assert shop.outcomes("twice") == {Outcome.FAILED}


@pytest.mark.long
def test_a_service_that_dies_without_a_disturbance_is_an_error(shop: Shop) -> None:
    with pytest.raises(ServiceError, match="the service exited with code 7"):
        shop.audit("die", shop.order)


@pytest.mark.long
@pytest.mark.parametrize(
    ("quirk", "reason"),
    [
        ("hang", "the handler did not finish a message within 20 s"),
        ("hang_on_a_copy", "the handler did not finish a message within 20 s"),
        ("die_on_a_copy", "the service exited with code 7"),
    ],
)
def test_a_handler_that_hangs_or_dies_does_not_stop_the_others(shop: Shop, quirk: str, reason: str) -> None:
    shop.audit(f"{quirk} twice", f"{shop.order} && {shop.pay}", time_limit_s=20, only=(f"{quirk}-*", "twice-*"))
    assert shop.outcomes(quirk) == {reason}
    assert shop.outcomes("twice") == {Outcome.FAILED}


@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "quirk", "then"),
    [(signal.SIGINT, "hang_on_a_copy", "true"), (signal.SIGKILL, "hang", "sleep 600")],
)
def test_a_signal_leaves_no_process_behind(shop: Shop, number: int, quirk: str, then: str) -> None:
    options = ["--backend", "process", "--db", DATABASE, "--only", f"{quirk}-*"]
    script = f"echo $$ >> starts; {shop.order}; {then}"
    argv = [
        sys.executable,
        "-m",
        "rmqkit",
        "audit",
        *options,
        "--service",
        shop.service(quirk),
        "--",
        "sh",
        "-c",
        script,
    ]
    with subprocess.Popen(argv) as audit:
        try:
            until(Path("hanging").exists, "the handler hangs", 180)
        finally:
            audit.send_signal(number)
        until(lambda: have_ended(started()), "the service and the command have ended", 8)


@pytest.mark.long
def test_a_service_may_call_itself(shop: Shop) -> None:
    shop.audit("calls_itself", shop.order, only=("calls_itself-*",))
    assert shop.outcomes("calls_itself") == {Outcome.FAILED}
