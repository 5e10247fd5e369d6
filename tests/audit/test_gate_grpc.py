"""The gate with the official gRPC client, which reaches it through RocketMQ's proxy."""

from __future__ import annotations

import os
import secrets
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest
from gated import end_of, until, wait_ready

from rmqkit.cluster.cluster import Cluster
from rmqkit.report.assessment import terminal_lines
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.interceptor.gate import CopyState, Fate, Gate, Message, new_id, open_gate
from rmqkit.services.sandbox import Sandbox, open_sandbox

pytestmark = pytest.mark.cluster

PROGRAM = Path(__file__).parents[1] / "services" / "grpc_shop.py"


class Shop:
    """``grpc_shop.py`` with a new topic, and a group of the same name."""

    def __init__(self, sandbox: Sandbox, folder: Path) -> None:
        self.name = f"gate-{secrets.token_hex(4)}"
        self._environment = os.environ | sandbox.environment() | {"HOME": str(folder)}
        self._output = folder / "output"

    @contextmanager
    def running(self, consumer: str = "push") -> Iterator[None]:
        command = [sys.executable, str(PROGRAM), self.name, consumer]
        with (
            self._output.open("ab") as output,
            subprocess.Popen(command, 0, stdin=subprocess.PIPE, stdout=output, env=self._environment) as self._process,
        ):
            try:
                yield
            finally:
                self._process.kill()

    def count(self, line: str) -> int:
        return self._output.read_text().splitlines().count(line)

    def send(self, body: str) -> bool:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{body}\n".encode())
        until(lambda: self.count(f"sent {body}") or self.count(f"refused {body}"))
        return self.count(f"sent {body}") > 0

    def order(self, body: bytes) -> Message:
        return Message(self.name, body, {"TAGS": "order"})


@pytest.fixture(scope="module")
def sandbox(rmq_cluster: Cluster) -> Iterator[Sandbox]:
    with open_sandbox(rmq_cluster, grpc=True) as sandbox:
        yield sandbox


@pytest.fixture
def gate(sandbox: Sandbox) -> Iterator[Gate]:
    with open_gate(sandbox.interceptor) as gate:
        yield gate


@pytest.fixture
def shop(sandbox: Sandbox, tmp_path: Path) -> Shop:
    return Shop(sandbox, tmp_path)


def test_a_push_consumer_ends_each_copy_by_itself(gate: Gate, shop: Shop) -> None:
    with shop.running():
        handler = wait_ready(gate)
        until(lambda: wait_ready(gate).can_race)  # the proxy reports the kind of a consumer in the background
        assert shop.send("slow")
        assert shop.send("filtered")
        slow, filtered = gate.messages()
        assert gate.handlers_of(slow) == [handler]
        assert gate.handlers_of(filtered) == []

        copies = [gate.deliver(shop.name, slow, lane=lane) for lane in (0, 1)]
        assert [end_of(copy) for copy in copies] == [CopyState.ACKED] * 2
        assert shop.count("handled slow") == 2
        failing = gate.deliver(shop.name, shop.order(b"poison"))
        assert end_of(failing) is CopyState.RETRY
        assert end_of(gate.retry(failing)) is CopyState.RETRY
        assert shop.count("handled poison") == 2
    gate.abandon()
    with shop.running():
        assert shop.send("again")
        wait_ready(gate)
        assert end_of(gate.deliver(shop.name, slow)) is CopyState.ACKED
        assert shop.count("handled slow") == 3


@pytest.mark.long
def test_a_simple_consumer_may_extend_its_time(gate: Gate, shop: Shop) -> None:
    with shop.running("simple"):
        assert not wait_ready(gate).can_race
        copies = gate.deliver_batch(shop.name, [shop.order(b"extended-slow")] * 2, [new_id(), new_id()])
        assert [end_of(copy) for copy in copies] == [CopyState.ACKED] * 2
        assert shop.count("handled extended-slow") == 2
        dropped = gate.deliver(shop.name, shop.order(b"\xff is no text, so the handler raises"))
        assert end_of(dropped) is CopyState.RETRY


@pytest.mark.long
def test_a_fifo_group_is_orderly(sandbox: Sandbox, gate: Gate, shop: Shop) -> None:
    sandbox.create_consumer_group(f"{shop.name}:FIFO")
    with shop.running():
        assert wait_ready(gate).is_orderly
        assert shop.send("fifo")
        for _ in range(2):
            assert end_of(gate.deliver(shop.name, *gate.messages())) is CopyState.ACKED
        assert shop.count("handled fifo") == 2


@pytest.mark.long
def test_sends_fail(gate: Gate, shop: Shop) -> None:
    with shop.running(), gate.deciding(lambda send: Fate[send.message.body.decode()]):
        for fate in (Fate.REFUSE, Fate.LOSE, Fate.STORE_UNANSWERED):
            assert not shop.send(fate.name)
    assert [message.body for message in gate.messages()] == [b"STORE_UNANSWERED"]


@pytest.mark.long
def test_a_transaction_is_checked_back(sandbox: Sandbox, gate: Gate, shop: Shop) -> None:
    sandbox.create_topic(f"{shop.name}:TRANSACTION")
    with shop.running():
        assert shop.send("transaction-1")
        until(gate.messages)
        with gate.losing_decisions():
            assert shop.send("transaction-2")
            (lost,) = gate.transactions()
            until(lambda: lost.decision)
        until(lambda: gate.check_back(lost))
        until(lambda: lost.answers)
    assert [message.body for message in gate.messages()] == [b"transaction-1", b"transaction-2"]


@pytest.mark.long
def test_an_audit_finds_the_mistakes(sandbox: Sandbox, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("messages.jsonl").write_text('{"topic": "grpc-orders", "body": "order-1"}')
    service = shlex.join(["env", f"HOME={tmp_path}", sys.executable, str(Path(__file__).with_name("grpc_billing.py"))])
    plan = AuditPlan(service=(service,), db=("sqlite:///shop.db",), messages="messages.jsonl")
    auditor = Auditor(plan=plan, folder=tmp_path)
    auditor.run(nullcontext(sandbox))
    assessment = auditor.summary().assessment
    print(*terminal_lines(assessment, width=None), sep="\n")
    assert {row.party.group for row in assessment.rows if row.was_tested} == {"atomic", "racy", "batched"}
    found = {(each.parties[0].group, each.outcome, each.faults[0]) for each in assessment.findings}
    assert found == {("racy", "FAILED", "deliver-concurrently"), ("batched", "FAILED", "batch")}
