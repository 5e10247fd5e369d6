"""The Java driver's process. A fake `docker` command stands in for it, so these tests need no Java."""

from __future__ import annotations

import os
import sys
import textwrap
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import OutcomeUnknown, Refused
from rmqkit.drivers import DriverConsumer, DriverProducer, Target
from rmqkit.drivers.java import JavaConsumer, JavaContainer, JavaProcess, JavaProducer
from rmqkit.errors import DriverError, DriverMissingError

TARGET = Target(nameservers=("127.0.0.1:9876",))
PLACE = JavaContainer(image="rmqkit/rocketmq:4.9.8", network="host", name="rmqkit-test")

HELLO = '{"event": "hello", "protocol": 1, "client": "V4_9_8", "java": "1.8"}'
# Speaks the protocol of the Java program. Each test adds its own handling of `verb`.
PROGRAM = """
import json, sys, time
if sys.argv[1] != "run":
    sys.exit(0)
def say(**line):
    print(json.dumps(line), flush=True)
def ok(**more):
    say(id=ask["id"], ok=True, **more)
print({hello!r}, flush=True)
for text in sys.stdin:
    ask = json.loads(text)
    verb = ask["do"]
    if verb == "ping":
        ok()
        continue
{body}
    ok()
"""


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Puts a `docker` in the PATH that runs the given Python."""

    def put(program: str) -> None:
        path = tmp_path / "docker"
        path.write_text(f"#!{sys.executable} -IS\n{textwrap.dedent(program)}", encoding="utf-8")
        path.chmod(0o755)
        monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")

    return put


def program(body: str = "", hello: str = HELLO) -> str:
    return PROGRAM.format(hello=hello, body=textwrap.indent(textwrap.dedent(body), "    "))


def test_without_docker_the_error_says_so(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(DriverMissingError, match="`docker` is not in the PATH"):
        JavaProcess(PLACE)


@pytest.mark.parametrize(
    "stderr",
    [
        "docker: Error response from daemon: No such image: rmqkit/rocketmq:4.9.8.",
        "rmq: this image has no Java driver",
    ],
)
def test_a_missing_or_old_image_must_be_rebuilt(docker: Callable[[str], None], stderr: str) -> None:
    docker(f"import sys\nprint({stderr!r}, file=sys.stderr)\nsys.exit(64)")
    with pytest.raises(DriverMissingError, match=r"rocketmq:4\.9\.8 is missing or has no Java driver") as caught:
        JavaProcess(PLACE)
    assert caught.value.hint.endswith("rmqkit build 4.9.8")


def test_a_process_that_exits_during_its_start_is_reported_at_once(
    docker: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a busy machine, the second thread may start much later than the first."""
    start = threading.Thread.start

    def slowly(thread: threading.Thread) -> None:
        start(thread)
        if thread.name.startswith(PLACE.name):
            thread.join(timeout=1)

    monkeypatch.setattr(threading.Thread, "start", slowly)
    docker("import sys\nsys.exit(1)")
    with pytest.raises(DriverMissingError, match="did not start: exit code 1"):
        JavaProcess(PLACE, timeout_s=5)


def test_a_process_with_another_protocol_or_no_output_is_refused(docker: Callable[[str], None]) -> None:
    docker(program(hello=HELLO.replace('"protocol": 1', '"protocol": 7')))
    with pytest.raises(DriverMissingError, match="speaks protocol 7"):
        JavaProcess(PLACE)
    docker("import sys\nif sys.argv[1] == 'run':\n    sys.stdin.read()")
    with pytest.raises(DriverError, match=r"no answer to `docker run` within 0\.3 s"):
        JavaProcess(PLACE, timeout_s=0.3)


def test_the_process_is_killed_even_if_docker_does_not_answer(
    docker: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    docker(program())
    process = JavaProcess(PLACE)
    monkeypatch.setenv("PATH", "/nowhere")
    process.kill()
    assert not process.alive


def test_the_container_is_unprivileged_labelled_and_never_pulled() -> None:
    place = JavaContainer(
        image="i:1", network="container:abc", labels={"rmqkit.run": "r", "rmqkit.owner-pid": "1@2"}, name="r"
    )
    argv = place.command("r-java-1", heap="128m", java_options="-Dx=y")
    assert argv[-2:] == ["i:1", "driver"]
    assert {"--rm", "--interactive", "--pull=never", "rmqkit.run=r", "rmqkit.owner-pid=1@2"} <= set(argv)
    assert argv[argv.index("--network") + 1] == "container:abc"
    assert argv[argv.index("--user") + 1].partition(":")[0] not in ("0", "")


def test_answers_may_arrive_in_any_order(docker: Callable[[str], None]) -> None:
    docker(
        program("""
        if verb == "first":
            held = ask["id"]
            continue
        if verb == "second":
            ok(word="second")
            say(id=held, ok=True, word="first")
            continue
        """)
    )
    with JavaProcess(PLACE) as process:
        first, second = process.send({"do": "first"}), process.send({"do": "second"})
        words = [item.result(timeout=10)["word"] for item in (first, second)]
        assert words == ["first", "second"]
        assert process.client == "rocketmq-client 4.9.8 (Java 1.8)"


def test_failed_and_unanswered_commands_raise_errors(docker: Callable[[str], None]) -> None:
    docker(
        program("""
        if verb == "bad":
            say(id=ask["id"], ok=False, error={"class": "MQClientException", "message": "group is null"})
            continue
        if verb == "silent":
            continue
        """)
    )
    with JavaProcess(PLACE) as process:
        with pytest.raises(DriverError, match="refused bad: MQClientException: group is null"):
            process.call("bad", timeout_s=10)
        with pytest.raises(DriverError, match=r"no answer to silent within 0\.2 s"):
            process.call("silent", timeout_s=0.2)
        assert process.call("ping", timeout_s=10)["ok"]


def test_sends_in_flight_are_unknown_when_the_process_dies(
    docker: Callable[[str], None],
) -> None:
    docker(
        program("""
        if verb == "send":
            print("java.lang.OutOfMemoryError", file=sys.stderr, flush=True)
            sys.exit(3)
        """)
    )
    with JavaProducer(TARGET, image="i:1") as producer:
        assert isinstance(producer, DriverProducer)
        in_flight = producer.send(OutgoingMessage("T", b"x"))
        assert isinstance(in_flight, OutcomeUnknown)
        assert "exited unexpectedly with exit code 3" in in_flight.reason
        after = producer.send(OutgoingMessage("T", b"x"))
        assert isinstance(after, Refused)
        with pytest.raises(DriverError, match="exit code 3") as caught:
            producer.process.call("ping", timeout_s=5)
        assert "closed" not in str(caught.value)


def test_a_send_without_an_answer_ends_in_time_as_unknown(
    docker: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    docker(
        program("""
        if verb == "send":
            continue
        """)
    )
    monkeypatch.setattr("rmqkit.drivers.java.TIMEOUT_MARGIN_S", 0.1)
    with JavaProducer(TARGET, image="i:1") as producer:
        began = time.monotonic()
        assert isinstance(producer.send(OutgoingMessage("T", b"x"), timeout_s=0.1), OutcomeUnknown)
        assert time.monotonic() - began < 5


def test_a_process_that_stops_reading_blocks_nothing(
    docker: Callable[[str], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The message is larger than a pipe's buffer, so the write itself needs a timeout."""
    docker(
        program("""
        if verb == "send":
            time.sleep(3600)
        """)
    )
    monkeypatch.setattr("rmqkit.drivers.java.TIMEOUT_MARGIN_S", 0.1)
    monkeypatch.setattr("rmqkit.drivers.line_process.WRITE_TIMEOUT_S", 0.3)
    began = time.monotonic()
    with JavaProducer(TARGET, image="i:1") as producer:
        outcomes = [producer.send(OutgoingMessage("T", b"x" * 200_000), timeout_s=0.1) for _ in range(2)]
        assert [type(outcome) for outcome in outcomes] == [OutcomeUnknown, Refused]
        assert "was killed: it read no input for 0.3 s" in outcomes[1].reason  # type: ignore[union-attr]
    assert time.monotonic() - began < 10


def test_a_send_to_a_process_that_is_exiting_gives_its_exit_code(docker: Callable[[str], None]) -> None:
    """The pipe breaks before the reading thread has seen the end of the process."""
    docker(
        program("""
        import os
        os.close(0)
        ok()
        time.sleep(0.5)
        os._exit(137)
        """)
    )
    with JavaProducer(TARGET, image="i:1") as producer:
        outcome = producer.send(OutgoingMessage("T", b"x"))
    assert isinstance(outcome, Refused)
    assert "exit code 137" in outcome.reason


MESSAGE = """
if verb == "consumer":
    ok()
    for token in (1, 2):
        say(event="message", consumer=ask["name"], token=token, topic="T", queueId=1, queueOffset=token, msgId="M",
            body="aGk=", reconsumeTimes=0, bornTimestamp=1, storeTimestamp=2, properties={"UNIQ_KEY": "id"})
    continue
if verb == "ack":
    assert ask["tokens"] == ["1", "2"], ask
    ok(found=2)
    continue
"""


def test_a_consumer_returns_messages_and_acknowledges_them(docker: Callable[[str], None]) -> None:
    docker(program(MESSAGE))
    with JavaConsumer(TARGET, topic="T", consumer_group="g", image="i:1") as consumer:
        assert isinstance(consumer, DriverConsumer)
        messages = list(consumer.poll(10))
        while len(messages) < 2:
            messages += consumer.poll(10)
        assert [(m.body, m.message_id, m.queue_offset) for m in messages] == [(b"hi", "id", 1), (b"hi", "id", 2)]
        consumer.ack(messages)
        assert consumer.poll(0.05) == ()
