"""Fake clusters and fake traffic for the tests of everything around a run: its options, folder and output."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cache
from typing import IO, Any, cast

from fake_engine import FakeEngine
from scripted_group import NAMESRV, ScriptedGroup

from rmqkit.cluster.build import BuildInfo
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import from_spec
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.drills.artifacts.locate import LocationReport
from rmqkit.drills.checks import Thresholds, Verdict, judge
from rmqkit.drills.runs.execution import RunResult
from rmqkit.drills.runs.plan import RunPlan
from rmqkit.faults import Injection, Schedule
from rmqkit.history import Event, History, Outcome, ReadRecord, ReceiveRecord, SendRecord
from rmqkit.settings import Settings

BUILD = BuildInfo.parse(
    b'{"version": "4.9.8", "source": "release", "rocketmq_version": "4.9.8", '
    b'"rocketmq_checksum": "sha1:55a2e03936a10f", "dledger_version": "0.3.1.2", '
    b'"dledger_source": "sources-jar", "runtime_jdk": "1.8.0_504"}'
)
PASSED, FAILED, INCONCLUSIVE = "PASSED", "FAILED", "INCONCLUSIVE"
SECOND = 1_000_000_000
RATE = 50
GROUP = "rmqkit_run_1a2b3c4d_group"
REPLICAS = ("n0", "n1", "n2")


@dataclass(frozen=True)
class FakeRun:
    """What a run was asked to do, and on which cluster."""

    plan: RunPlan
    schedule: Schedule
    spec: ClusterSpec


class FakeRuns:
    """Replaces ``start_cluster`` and ``run_schedule``.

    ``verdict_of`` returns the verdict of a run, or raises its error. ``on_start`` may raise the error of a start.
    A history has only one send, unless ``full_history`` is set: judging it again takes half a second.
    """

    def __init__(self) -> None:
        self.started: list[ClusterSpec] = []
        self.settings: list[Settings] = []
        self.running = 0
        self.done: list[FakeRun] = []
        self.verdict_of: Callable[[FakeRun], str] = lambda _run: PASSED
        self.on_start: Callable[[ClusterSpec], object] = lambda _spec: None
        self.full_history = False
        self.replica_stays_down = False
        self.locations: LocationReport | None = None
        self.engine = _Engine()
        self.auto_backend = "docker"

    def connect_backend(self, settings: Settings, version: str) -> _Engine:
        _Engine.name = self.auto_backend if settings.backend == "auto" else settings.backend
        return self.engine

    @contextmanager
    def start_cluster(
        self,
        spec: ClusterSpec | None = None,
        *,
        settings: Settings,
        if_supported: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Iterator[Cluster]:
        options |= {"version": settings.version, "mode": settings.mode, **(if_supported or {})}
        spec = (spec or ClusterSpec.local(base_port=20000, **options)).replace(name=f"run-{len(self.started) + 1}")
        self.on_start(spec)
        self.started.append(spec)
        self.settings.append(settings)
        peer_set = from_spec(spec)
        services = [*(peer.service for peer in peer_set.peers), "namesrv0", "net"]
        self.running += 1
        try:
            yield Cluster(
                peer_set=peer_set,
                nameservers=(NAMESRV,),
                pool=cast("Any", ScriptedGroup(peer_set.peers).pool),
                spec=spec,
                backend=self.connect_backend(settings, spec.version),
                timeout_s=settings.timeout_s,
                name=spec.name,
                process_ids={service: service for service in services},
            )
        finally:
            self.running -= 1
            self.stop()

    def stop(self) -> None:
        """Called while a cluster is taken down."""

    def verdict(self, run: FakeRun) -> str:
        """Called during the traffic."""
        return self.verdict_of(run)

    def run_schedule(
        self, cluster: Cluster, schedule: Schedule, *, plan: RunPlan, history: History, **_: object
    ) -> RunResult:
        assert cluster.spec is not None
        self.done.append(run := FakeRun(plan, schedule, cluster.spec))
        if not self.full_history:
            history.add_send(SendRecord("m", "T", 0, 1, Outcome.ACKNOWLEDGED, 0, 0, "", ""))
        status = self.verdict(run)
        kinds = tuple(step.fault.kind for step in schedule.steps) if self.full_history else ("kill",)
        if self.full_history:
            _record(history, kinds, status)
        thresholds = (plan if self.full_history else RunPlan()).thresholds(len(REPLICAS))
        injections = tuple(Injection(step.fault, cluster.peers[:1], "n0", cluster.peer_set) for step in schedule.steps)
        unread = {"n2": "it does not answer"} if status == INCONCLUSIVE or self.replica_stays_down else {}
        verdict = _verdict(kinds, status, thresholds)
        return RunResult("RaftNode00", schedule, injections, verdict, history, unread, self.locations)


def raising(error: BaseException) -> Callable[..., Any]:
    """Return a function that raises ``error``."""

    def fail(*_: object, **__: object) -> None:
        raise error

    return fail


class _Engine(FakeEngine):
    def is_built(self, version: str) -> bool:
        return True

    def build_info(self, version: str, **_: object) -> BuildInfo:
        return replace(BUILD, version=version, rocketmq_version=version) if version[0].isdigit() else BUILD

    def log_files(self, container: str) -> Iterator[tuple[str, IO[bytes]]]:
        return iter(())


@cache
def _verdict(kinds: tuple[str, ...], status: str, thresholds: Thresholds) -> Verdict:
    history = History()
    _record(history, kinds, status)
    return judge(history, thresholds)


def _record(history: History, kinds: tuple[str, ...], status: str) -> None:
    """Record ten seconds for each fault: it hits n0 after one second, and the outage lasts six."""
    history.add_run_prefix("r-")
    zero = history.start_ns
    for number in range(10 * RATE * len(kinds)):
        at, away, message = zero + number * SECOND // RATE, 1 < number / RATE % 10 < 7, f"r-{number}"
        outcome = (Outcome.REFUSED if number % 20 else Outcome.UNKNOWN) if away else Outcome.ACKNOWLEDGED
        history.add_send(SendRecord(message, "T", at, at + 1000, outcome, 0, number, "", "", "built-in/0"))
        if not away:
            history.add_receive(ReceiveRecord(f"{GROUP}/0", message, "T", 0, number, at + 2000))
            for replica in () if (status, number) == (FAILED, 7) else REPLICAS:
                history.add_read(ReadRecord(replica, message, "T", 0, number))
    for index, kind in enumerate(kinds):
        for step, at_s, target in (
            ("injected", 1.02, "n0"),
            ("leader-lost", 5, "n1"),
            ("leader-lost", 5, "n2"),
            ("elected", 6, "n1"),
            ("registered", 6.8, "n1"),
            ("serving", 6.9, "n1"),
            ("probe-acked", 7, "n1"),
            ("undone", 8, "n0"),
            ("caught-up", 9, "n0"),
        ):
            known = 0 if step in ("injected", "undone", "caught-up") else 20_000_000
            took = 200_000_000 if step == "injected" else 0
            history.fault_events.append(
                Event(kind, step, target, zero + int((10 * index + at_s) * SECOND), known, took)
            )
    for replica in REPLICAS:
        history.add_read_end(replica, reached_end=(status, replica) != (INCONCLUSIVE, "n2"))
    history.add_consumer_end(GROUP, drained=True)
