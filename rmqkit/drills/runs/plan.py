"""The description of a run. Each field is an option of the commands, and is saved and repeated with it."""

import logging
import math
import os
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import cycle
from typing import Annotated, Any, Final, Self

from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.options import (
    BACKEND,
    CONFIG,
    FIXES,
    GROUP,
    Option,
    broker_keys,
    check_duration,
    declared_options,
)
from rmqkit.cluster.replication import mode_of
from rmqkit.drills.checks import Thresholds
from rmqkit.drills.load.workloads import WORKLOADS, parse_workloads
from rmqkit.drivers import BUILT_IN, DRIVERS, GRPC, check_driver
from rmqkit.errors import NotSupportedError, UsageError
from rmqkit.faults import Fault, Kill, Schedule
from rmqkit.faults.registry import FaultChoice, UnderTest, parse_faults
from rmqkit.faults.schedule import random_schedule, split_supported
from rmqkit.fields import changed_fields
from rmqkit.history import query_memory
from rmqkit.history.traffic import Traffic
from rmqkit.services.message_faults import (
    Batch,
    DuplicateSendNewId,
    MessageFault,
    NoOffset,
    NoRoute,
    Reorder,
    ReorderSends,
)
from rmqkit.settings import DEFAULT_VERSION, MODE_NAMES, Settings
from rmqkit.timing import heartbeat_ms

logger = logging.getLogger(__name__)

_DEFAULTS: Final = Settings()


@dataclass(frozen=True, slots=True, kw_only=True)
class RunPlan:
    """The cluster and the traffic of a run, and the limits for its verdict. Raises UsageError for an invalid value.

    The fields are the options of ``rmqkit drill``; durations are in seconds. If ``version``, ``backend``, ``mode``,
    ``timing`` or ``timeout_s`` is None, its ``RMQKIT_*`` environment variable or its default applies.
    """

    version: Annotated[
        str | None,
        Option(f"RocketMQ version: 4.9.8, a git ref, or image:NAME (default {DEFAULT_VERSION})", new_cluster=True),
    ] = None
    backend: Annotated[str | None, BACKEND] = None
    mode: Annotated[str | None, Option(f"replication mode: {MODE_NAMES}", new_cluster=True)] = None
    config: Annotated[tuple[str, ...], CONFIG] = ()
    timing: Annotated[
        str | None,
        Option(
            "failover speed: stock (default, 6 s or more), fast (about 1 s), or a heartbeat interval such as 500ms",
            new_cluster=True,
        ),
    ] = None
    fixes: Annotated[bool | None, FIXES] = None
    groups: Annotated[int, Option("number of broker groups; each topic is on all of them", new_cluster=True)] = 1
    nameservers: Annotated[int, Option("number of NameServers", new_cluster=True)] = 1
    group: Annotated[str | None, replace(GROUP, help="use only this broker group, such as RaftNode00")] = None
    workload: Annotated[str, Option(f"comma-separated kinds of messages, or all: {', '.join(WORKLOADS)}")] = "plain"
    driver: Annotated[str, Option(f"client that sends and receives: {', '.join(DRIVERS)}")] = BUILT_IN
    consumers: Annotated[int, Option("consumers for each workload; all but one keep leaving and joining")] = 1
    rate: Annotated[float, Option("messages per second")] = 200.0
    threads: Annotated[int, Option("number of sending threads")] = 4
    acked: Annotated[int, Option("number of acknowledged messages to wait for, before and after the faults")] = 100
    consume: Annotated[bool, Option("check that a consumer receives every message")] = True
    max_outage_s: Annotated[float | None, Option("fail if an outage lasts longer than this, such as 15s")] = None
    timeout_s: Annotated[float | None, Option(f"longest wait for each step (default {_DEFAULTS.timeout_s:g} s)")] = None

    def __post_init__(self) -> None:
        for name, value in asdict(self).items():
            if isinstance(value, list):
                object.__setattr__(self, name, tuple(value))
        if not 0 < self.rate < math.inf or self.threads < 1:
            raise UsageError("--rate and --threads must be positive", hint="for example --rate 200 --threads 4")
        if not 1 <= self.consumers <= 32:
            raise UsageError("--consumers must be from 1 to 32", hint="for a run without consumers, use --no-consume")
        needs_consumer = any(kind.needs_consumer for kind in parse_workloads(self.workload))
        if needs_consumer and not self.consume:
            raise UsageError(f"--workload {self.workload} needs a consumer", hint="leave --no-consume out")
        if not (1 <= self.groups <= 32 and 1 <= self.nameservers <= 10):
            hint = "for example --groups 2 --nameservers 3"
            raise UsageError("--groups must be from 1 to 32, and --nameservers from 1 to 10", hint=hint)
        if self.acked < 1:
            raise UsageError("--acked must be positive", hint="for example --acked 200")
        if self.max_outage_s is not None:
            check_duration("--max-outage", self.max_outage_s)
        if self.timing is not None:
            heartbeat_ms(self.timing)
        check_driver(self.driver)
        broker_keys(self.config)
        mode_of(Settings.read(environ={}, options=self._settings()).mode)

    def changed(self) -> dict[str, Any]:
        """Return the fields that differ from their defaults."""
        return changed_fields(self)

    def settings(self) -> Settings:
        """Return the settings of the environment, overridden by this plan. Raises UsageError for an invalid one."""
        return Settings.read(environ=os.environ, options=self._settings())

    def complete(self, *, new_cluster: bool = True) -> Self:
        """Return a copy with the values that the environment changes. Raises UsageError if the timeout is too short.

        If ``new_cluster`` is False, options that apply only to a new cluster are left as they are.
        """
        query_memory()  # an invalid value is refused now, not after the run
        settings = self.settings()
        needed_s = self.acked / self.rate
        if needed_s > settings.timeout_s / 2:
            raise UsageError(
                f"{self.acked} messages at --rate {self.rate:g} take {needed_s:.0f} s, but the timeout is "
                f"{settings.timeout_s:g} s",
                hint="send faster, or allow more time with --timeout",
            )
        added = {
            name: getattr(settings, name)
            for name, (_, option) in declared_options(type(self)).items()
            if getattr(settings, name, None) != getattr(_DEFAULTS, name, None)
            and (new_cluster or not option.new_cluster)
        }
        return replace(self, **added)

    def thresholds(self, replicas: int, *, fault_required: bool = True) -> Thresholds:
        """Return the thresholds of the verdict. Half of the planned messages are enough, as machines may be slow."""
        return Thresholds(
            min_acked_before=self.acked // 2,
            min_acked_after=self.acked // 2,
            min_replicas=replicas,
            fault_required=fault_required,
            max_outage_s=self.max_outage_s or 0.0,
            offsets_may_move_back=True,  # only a note: every release does this when the leader changes (rocketmq #7790)
        )

    def check_faults(self, faults: Iterable[Fault]) -> None:
        """Raise UsageError for a message fault that does not fit the traffic of this plan."""
        names = [kind.name for kind in parse_workloads(self.workload)]
        traffic = Traffic(connected=True, sends=1, deliveries=int(self.consume), divides_queues=self.consume)
        traffic = replace(traffic, send_backs=names.count("retry"), committed_transactions=names.count("transaction"))
        traffic = replace(traffic, rolled_back_transactions=traffic.committed_transactions)
        for fault in (fault for fault in faults if isinstance(fault, MessageFault)):
            if fault.topic is not None or fault.client_group is not None:
                reason = "a run chooses its own topic and groups, so a step cannot name them"
            elif self.driver == GRPC:
                reason = "the grpc driver uses the cluster's own proxy, which is not intercepted"
            elif isinstance(fault, DuplicateSendNewId):
                reason = "the verdict follows messages by their ids"
            elif isinstance(fault, Batch | Reorder | ReorderSends):
                reason = "it tests what a service assumes, and changes nothing for a broker"
            elif isinstance(fault, NoOffset | NoRoute):
                reason = "it affects clients that start, and these start before the first fault"
            elif fault.for_traffic(traffic) is None:
                reason = f"it needs {fault.needs}"
            else:
                continue
            hint = "leave it out, or try it on your own service with `rmqkit run`"
            raise UsageError(f"{fault.kind} does not fit the clients of this run: {reason}", hint=hint)

    def _settings(self) -> dict[str, Any]:
        return {name: value for name, value in self.changed().items() if hasattr(_DEFAULTS, name)}


@dataclass(frozen=True, slots=True, kw_only=True)
class RandomFaults:
    """The options of ``rmqkit chaos`` that choose its faults. Raises UsageError for an invalid value."""

    seed: Annotated[int | None, Option("seed for the random faults (default: a new one)")] = None
    duration_s: Annotated[float, Option("total time of the faults and the gaps between them (default 60s)")] = 60.0
    faults: Annotated[str, Option("comma-separated faults, all or none; see docs/chaos.md")] = "kill,stop,restart,pause"
    scope: Annotated[
        str | None, Option("what a fault hits: group (default), groups (all at once) or host; a list takes turns")
    ] = None

    def __post_init__(self) -> None:
        check_duration("--duration", self.duration_s)
        choices = self.choices()
        for choice in choices:
            if choice.nth:
                raise UsageError(f"{choice.name}: a random fault begins at a random time", hint="leave nth out")
        for scope in self.scopes:
            if scope not in Kill.scopes:
                raise UsageError(f"there is no scope {scope!r}", hint=f"choose from {', '.join(Kill.scopes)}")
            if scope != "group" and not any(scope in getattr(choice.kind, "scopes", ()) for choice in choices):
                raise UsageError(f"--faults {self.faults} does not support --scope {scope}", hint="try kill or pause")

    @property
    def scopes(self) -> list[str]:
        """The names in ``scope``."""
        return [name.strip() for name in (self.scope or "group").split(",")]

    def choices(self) -> Sequence[FaultChoice]:
        """Return the chosen faults. A control run has none."""
        return () if self.faults == "none" else parse_faults(self.faults, UnderTest.CLUSTER)

    def draw(self, cluster: Cluster, plan: RunPlan) -> tuple[Self, Schedule]:
        """Return a copy without the faults that the cluster does not support, and its schedule. The seed must be set.

        A seed's schedule depends on the faults, so only the copy gives the same schedule on every cluster. Raises
        NotSupportedError if no fault is left.
        """
        assert self.seed is not None
        if not self.choices():
            return self, Schedule((), self.seed, quiet_s=self.duration_s)
        group = plan.group
        messages = plan.rate * self.duration_s
        supported, left_out = split_supported(cluster, self.choices(), self.seed, group=group, messages=messages)
        for line in left_out:
            logger.warning(line)
        if not supported:
            what = "this cluster supports none of the chosen faults"
            raise NotSupportedError(what, details=left_out, hint="choose other faults with --faults")
        schedule = random_schedule(
            cluster, self.seed, duration_s=self.duration_s, faults=supported, group=group, scopes=self.scopes
        )
        unused = set(self.scopes) - {"group"}
        for scope, step in zip(cycle(self.scopes), schedule.steps):
            if scope in getattr(step.fault, "scopes", ("group",)):
                unused.discard(scope)
        for scope in sorted(unused):
            logger.warning("the scope %s is left out: no fault was drawn for it; use a longer --duration", scope)
        return replace(self, faults=",".join(choice.name for choice in supported)), schedule


Faults = Schedule | RandomFaults | None
"""The faults of a run. None stands for a drill, which kills the leader once."""
