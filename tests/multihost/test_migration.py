"""Runs every command of the migration in docs/runbook.md while services send and receive."""

from __future__ import annotations

import re
import secrets
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import count, pairwise
from pathlib import Path

import pytest
from doc_runner import commands
from java_consumers import assigned_queues
from own_names import own_name

from rmqkit.client.broker import BrokerClient
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.records import send_record
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.build import image_name
from rmqkit.cluster.ownership import Owner
from rmqkit.cluster.spec.layout import EVERYWHERE, TEST_CONFIG, TEST_JAVA_OPTS
from rmqkit.drills.checks import Thresholds, VerdictStatus, judge
from rmqkit.drills.load import read_back
from rmqkit.drivers import Target
from rmqkit.drivers.java import JavaConsumer, JavaContainer, JavaProcess, JavaProducer
from rmqkit.errors import RmqkitError
from rmqkit.history import History, Outcome, ReceiveRecord, SendRecord
from rmqkit.waiting import Pending, ThreadGroup, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

GUIDE = "runbook.md"
OLD_VERSION, NEW_VERSION = "4.9.8", "5.5.1"
OLD, NEW = "RaftNode00", "broker-a"
OLD_LEADER = "10.0.0.1:30911"
QUEUES = 4

PROGRAMS = {
    "mqnamesrv": f"unset {' '.join(f'RMQ_CONF_{key}' for key in TEST_CONFIG)}; exec rmq namesrv",
    "mqcontroller": 'exec rmq java -Xmx128m -cp "$ROCKETMQ_HOME/conf:$ROCKETMQ_HOME/lib/*" '
    'org.apache.rocketmq.controller.ControllerStartup "$@"',
    "mqbroker": "echo $$ >broker.pid; RMQ_CONF_FILE=$2 exec rmq broker",
    "mqadmin": 'rmq mqadmin "$@" || rmq mqadmin "$@" || exec rmq mqadmin "$@"',  # it times out on a busy machine
    "mqshutdown": "kill $(cat broker.pid)",
}
"""RocketMQ's own commands, run from rmqkit's image."""

START_OLD_BROKER = f"""
cat >broker.conf <<END
brokerClusterName=RaftCluster
brokerName={OLD}
listenPort=30911
brokerIP1=$IP
namesrvAddr=10.0.0.1:9876
enableDLegerCommitLog=true
dLegerGroup={OLD}
dLegerPeers=n1-10.0.0.1:40911;n2-10.0.0.2:40911;n3-10.0.0.3:40911
dLegerSelfId=$ID
END
nohup mqbroker -c broker.conf >broker.log 2>&1 &
"""


def docker(*arguments: str) -> str:
    done = subprocess.run(["docker", *arguments], capture_output=True, text=True, check=False, timeout=180)
    assert done.returncode == 0, f"docker {' '.join(arguments)}\n{done.stdout}{done.stderr}"
    return done.stdout


class Hosts:
    """The six hosts of the guide, as containers that are idle until a command starts something."""

    def __init__(self, run: str, programs: Path) -> None:
        self.run = run
        programs.chmod(0o755)
        for name, script in PROGRAMS.items():
            (programs / name).write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8")
            (programs / name).chmod(0o755)
        labels = [f"--label={name}={text}" for name, text in Owner.current().labels(run, kept=False).items()]
        settings = {f"RMQ_CONF_{key}": value for key, value in TEST_CONFIG.items()}
        settings |= {"RMQ_HEAP": "384m", "RMQ_JAVA_OPTS": TEST_JAVA_OPTS}
        options = [
            *("--network", run, "--no-healthcheck", "--tmpfs", "/var/lib/rocketmq:mode=1777", *labels),
            *("--volume", f"{programs}:/usr/local/sbin:ro", *(f"--env={key}={text}" for key, text in settings.items())),
        ]
        docker("network", "create", *labels, run)
        unfiltered = f"--env=RMQ_CLUSTER_HOSTS={EVERYWHERE}"
        self.addresses: dict[str, str] = {}
        """The addresses of these hosts, by those in the guide."""
        for number in range(1, 7):
            image = image_name(OLD_VERSION if number <= 3 else NEW_VERSION)
            docker("run", "--detach", "--name", f"{run}-{number}", *options, unfiltered, image, "idle")
            self.addresses[f"10.0.0.{number}"] = docker("exec", f"{run}-{number}", "hostname", "-i").strip()

    def translate(self, text: str) -> str:
        """Replace the addresses in the guide."""
        return re.sub(rf"{OLD_LEADER}|10\.0\.0\.\d", lambda found: self.addresses[found[0]], text)

    def type(self, script: str, *, on: int = 4) -> str:
        """Run commands on a host and return their output."""
        script = self.translate(f"export NAMESRV_ADDR=10.0.0.1:9876\n{script}")
        return docker("exec", f"{self.run}-{on}", "sh", "-ec", script)


@pytest.fixture
def hosts(rmq_backend: DockerBackend, tmp_path: Path) -> Iterator[Hosts]:
    run = own_name("migration")
    try:
        yield Hosts(run, tmp_path)
    finally:
        rmq_backend.remove_cluster(run)


@contextmanager
def thread(work: Callable[[int, threading.Event], None]) -> Iterator[None]:
    """Run ``work`` in a thread during the block, and re-raise its error."""
    running = ThreadGroup(work, range(1), name="migration")
    running.start()
    try:
        yield
    finally:
        running.join(60)
    running.check()


class Service:
    """A Java producer and consumer of one topic, with a record of each message.

    Unless the topic is ``ordered``, some messages are delayed, transactional, or consumed on the second attempt.
    """

    def __init__(self, topic: str, target: Target, process: JavaProcess, *, ordered: bool = False) -> None:
        self.topic, self.target, self.process, self.ordered = topic, target, process, ordered
        self.prefix = f"{secrets.token_hex(4)}-"
        self.sent: list[tuple[SendRecord, str]] = []
        """Each message, and the group of brokers that acknowledged it."""
        self.received: dict[str, int] = {}
        """When each message was consumed."""

    @contextmanager
    def sending(self) -> Iterator[None]:
        """Send a message every 200 ms."""

        def work(_: int, stop: threading.Event) -> None:
            for number in count():
                if stop.wait(0.2):
                    return
                start_ns = time.monotonic_ns()
                message = OutgoingMessage(
                    self.topic,
                    b"Test",
                    message_id=f"{self.prefix}{start_ns}",
                    sharding_key=f"key{number % 5}" if self.ordered else "",
                    delay_level=4 if not self.ordered and number % 10 == 1 else 0,  # 30 s
                )
                if not self.ordered and number % 10 == 2:
                    outcome = producer.send_transaction(message, local="unknown", checks=["commit"])
                else:
                    outcome = producer.send(message)
                record = send_record(outcome, self.topic, start_ns, time.monotonic_ns(), self.topic)
                attempts = max(1, len(outcome.attempts))
                record = replace(record, queue=-1, offset=-1, attempts=attempts, sharding_key=message.sharding_key)
                self.sent.append((record, outcome.broker_name if isinstance(outcome, Acknowledged) else ""))

        with JavaProducer(self.target, producer_group=self.topic, transactional=True, process=self.process) as producer:
            with thread(work):
                yield
            self.wait_consumed()  # brokers check back with the producer on open transactions

    @contextmanager
    def receiving(self) -> Iterator[JavaConsumer]:
        """Consume the topic."""

        def work(_: int, stop: threading.Event) -> None:
            while not stop.is_set():
                messages = consumer.poll(0.5)
                later = [
                    message
                    for message in messages
                    if not self.ordered and not message.reconsume_times and message.message_id.endswith("3")
                ]
                consumer.later(later)
                done = [message for message in messages if message not in later]
                consumer.ack(done)
                for message in done:
                    self.received.setdefault(message.message_id, time.monotonic_ns())

        with (
            JavaConsumer(
                self.target,
                topic=self.topic,
                consumer_group=f"{self.topic}_group",
                from_where="last",
                orderly=self.ordered,
                heartbeat_s=30,
                process=self.process,
            ) as consumer,
            thread(work),
        ):
            yield consumer

    def acknowledged(self, group: str = "") -> list[SendRecord]:
        """Return the messages acknowledged by one broker group, or by any group."""
        return [record for record, broker in list(self.sent) if broker and group in ("", broker)]

    def wait_consumed(self, group: str = "") -> None:
        """Wait until all messages acknowledged so far are consumed."""
        expected = {record.message_id for record in self.acknowledged(group)}

        def probe() -> bool | Pending:
            missing = expected - self.received.keys()
            return not missing or Pending(f"{len(missing)} are not")

        wait_until(probe, label=f"all messages of {self.topic} are consumed", timeout_s=240, interval_s=1)

    def __str__(self) -> str:
        acknowledged, failed = self.acknowledged(), [record.reason for record, broker in self.sent if not broker]
        return (
            f"{self.topic}: {len(acknowledged)} of {len(self.sent)} messages acknowledged, failures: {failed}, "
            f"longest pause of the producer {longest_pause_s(record.end_ns for record in acknowledged):.1f} s, "
            f"of the consumer {longest_pause_s(self.received.values()):.1f} s"
        )


def longest_pause_s(times_ns: Iterable[int]) -> float:
    return max(later - earlier for earlier, later in pairwise(sorted(times_ns))) / 1e9


def check_nothing_lost(pool: ChannelPool, services: Sequence[Service], group: str, replicas: Sequence[str]) -> None:
    """Check the messages that a broker group acknowledged against its replicas and the consumers."""
    history = History()
    for service in services:
        service.wait_consumed(group)
        history.add_run_prefix(service.prefix)
        for record, broker in list(service.sent):
            # A producer may have tried another group first.
            history.add_send(record if broker == group else replace(record, outcome=Outcome.UNKNOWN))
        consumer = f"{service.topic}_group"
        for record in service.acknowledged(group):
            at_ns = service.received[record.message_id]
            history.add_receive(ReceiveRecord(consumer, record.message_id, service.topic, -1, -1, at_ns))
        history.add_consumer_end(consumer, drained=True, topics=(service.topic,))
        assert read_back(pool, {address: address for address in replicas}, topic=service.topic, history=history) == {}
    verdict = judge(history, Thresholds(fault_required=False, min_replicas=3, min_consumers=2, ordered=True))
    assert verdict.status is VerdictStatus.PASSED, verdict
    print(group, verdict.counts)


def test_migrating_from_dledger_to_controller_mode_loses_nothing(hosts: Hosts) -> None:
    began = time.monotonic()

    def step(text: str) -> None:
        print(f"{time.monotonic() - began:6.1f} s  {text}", flush=True)

    hosts.type("nohup mqnamesrv >namesrv.log 2>&1 &", on=1)
    for number in (1, 2, 3):
        hosts.type(f"IP=10.0.0.{number} ID=n{number}{START_OLD_BROKER}", on=number)
    with (
        ChannelPool() as pool,
        JavaProcess(JavaContainer.of(image_name(OLD_VERSION), network=hosts.run), heap="256m") as process,
    ):
        nameserver = NameServerClient(pool, hosts.translate("10.0.0.1:9876"))

        def master(group: str) -> str | Pending:
            broker = nameserver.cluster_info().brokers.get(group)
            return (broker and broker.master) or Pending(f"{group} has no master")

        leader = wait_until(lambda: master(OLD), label="a leader", timeout_s=180, tolerate=(RmqkitError,))
        hosts.addresses[OLD_LEADER] = leader
        target = Target(nameservers=(nameserver.address,))
        plain, ordered = services = (
            Service("Payments", target, process),
            Service("Orders", target, process, ordered=True),
        )
        for service in services:
            BrokerClient(pool, leader, timeout_s=20).create_topic(service.topic, queues=QUEUES)
        with plain.receiving() as first, ordered.receiving() as second:

            def wait_queues(group: str) -> None:
                def probe() -> bool | Pending:
                    held = [sum(name == group for name, _ in assigned_queues(service)) for service in (first, second)]
                    return held == [QUEUES, QUEUES] or Pending(f"{held} queues")

                wait_until(probe, label=f"both consumers have the queues of {group}", timeout_s=180, interval_s=1)

            wait_queues(OLD)
            with plain.sending():
                with ordered.sending():
                    step("1. Start the new group")
                    (start,) = commands("1. Start the new group", of=GUIDE)
                    for number in (4, 5, 6):
                        settings = f"IP=10.0.0.{number} ID=n{number - 4}"
                        hosts.type(re.sub(r"^IP=10.0.0.4 ID=n0", settings, start), on=number)
                    wait_queues(NEW)
                    for service in services:
                        service.wait_consumed()
                step("Ordered messages")
                (inspect,) = commands("Ordered messages", of=GUIDE)
                wait_until(
                    lambda: Pending(seen) if re.search(r"(?m)^Orders ", seen := hosts.type(inspect)) else True,
                    label="the ordered messages are consumed",
                    timeout_s=120,
                    interval_s=1,
                )
                step("2. Make the new group writable")
                hosts.type(*commands("2. Make the new group writable", of=GUIDE))
                step("3. Make the old group read-only")
                hosts.type(*commands("3. Make the old group read-only", of=GUIDE))
                with ordered.sending():
                    step("4. Wait until the old group is drained")
                    (inspect,) = commands("4. Wait until the old group is drained", of=GUIDE)
                    seen, since = "", 0.0

                    def drained() -> bool | Pending:
                        nonlocal seen, since
                        before, seen = seen, hosts.type(inspect)
                        since = since if seen == before else time.monotonic()
                        delayed = re.findall(r"scheduleMessageOffset_\d+ *: (\d+),(\d+)", seen)
                        none_left = "Diff Total: 0" in seen and all(done == stored for done, stored in delayed)
                        return (none_left and time.monotonic() > since + 120) or Pending(seen)

                    wait_until(drained, label="the old group is drained", timeout_s=400, interval_s=10)
                    print(seen)
                    old = [hosts.translate(f"10.0.0.{number}:") + "30911" for number in (1, 2, 3)]
                    check_nothing_lost(pool, services, OLD, old)
                    step("5. Stop the old group")
                    for number in (1, 2, 3):
                        hosts.type(*commands("5. Stop the old group", of=GUIDE), on=number)
                    wait_until(
                        lambda: master(OLD) != leader or Pending("it is"),
                        label="the old leader is no longer registered",
                        timeout_s=60,
                    )
                    so_far = len(plain.acknowledged(NEW))
                    wait_until(
                        lambda: len(plain.acknowledged(NEW)) > so_far + 50 or Pending("not yet"),
                        label="50 more messages are acknowledged",
                        timeout_s=60,
                    )
            check_nothing_lost(pool, services, NEW, [hosts.translate(f"10.0.0.{number}:10911") for number in (4, 5, 6)])
    step("\n".join(map(str, services)))
    for key in {record.sharding_key for record in ordered.acknowledged()}:
        same = [record for record in ordered.acknowledged() if record.sharding_key == key]
        assert same == sorted(same, key=lambda record: ordered.received[record.message_id]), f"{key} is not in order"
