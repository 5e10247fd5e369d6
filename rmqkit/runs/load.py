"""Run a load on an existing cluster, and save it as :mod:`rmqkit.runs.recorder` saves a run."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from rmqkit.artifacts.collect import ArtifactCollector, artifact_folder, collecting_artifacts
from rmqkit.artifacts.saved_runs import RunFolder
from rmqkit.checks import Timeline, timelines
from rmqkit.cluster import topics
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.consumer_groups import NO_MEMBER, Inspector
from rmqkit.drivers import BUILT_IN, Target, open_producer
from rmqkit.errors import FaultError, RmqkitError
from rmqkit.faults import kill_leader
from rmqkit.history import History, query_memory
from rmqkit.load.plan import DEFAULT_GROUP, ReceivePlan, SendPlan, prepare_load
from rmqkit.load.runner import Load, LoadConfig, Progress
from rmqkit.load.statistics import Summary
from rmqkit.runs.recorder import recording_history, save_run, timestamped_name, unfinished
from rmqkit.signals import signals_deferred, sigterm_as_exception
from rmqkit.transport.pool import ChannelPool

logger = logging.getLogger(__name__)


_MIN_CLIENT_THREADS: Final = 32
"""An abandoned send may still occupy a thread of its client."""

Display = AbstractContextManager[Callable[[Progress], None]]


@dataclass(frozen=True, slots=True)
class PlannedKill:
    """A leader kill ``at_s`` seconds after the start of a load."""

    at_s: float
    group: str | None = None

    def apply(self, cluster: Cluster, load: Load) -> None:
        """Wait for the time, kill the leader and restart it. The fault is recorded in the load's history.

        Raises the errors of :func:`~rmqkit.faults.kill_leader`, and FaultError if the traffic ends earlier.
        """
        if not load.wait_for(self.at_s):
            what = f"the traffic ended before {self.at_s:g} s: no leader was killed"
            raise FaultError(what, hint="let it run for longer")
        logger.warning("killing the leader")
        with kill_leader(cluster, group=self.group, history=load.history) as failover:
            logger.warning(
                "%s serves %.1f s later; starting %s again", failover.successor, failover.failover_s, failover.victim
            )
        logger.warning("%s has caught up", failover.victim)


@dataclass(frozen=True, slots=True)
class LoadResult:
    """The result of a load. ``problems`` are what keeps messages from consumers, and what could not be collected."""

    summary: Summary
    timelines: Sequence[Timeline]
    problems: Sequence[str]

    def as_dict(self) -> dict[str, Any]:
        """Return the result as plain values for ``--json``."""
        notes, faults = [*self.summary.notes, *self.problems], [timeline.as_dict() for timeline in self.timelines]
        return self.summary.as_dict() | {"notes": notes, "timelines": faults}


@dataclass(kw_only=True)
class LoadRecorder:
    """Executes one load. With a ``folder``, it is saved even after an error or a signal, unless it never began.

    ``on_result`` is called before the load is saved, and ``on_saved`` afterwards. ``run_plan`` describes
    ``history_folder`` and ``argv``.
    """

    command: str
    send: SendPlan | None
    receive: ReceivePlan | None
    kill: PlannedKill | None
    folder: Path | None
    history_folder: Path | None
    argv: Sequence[str]
    on_result: Callable[[LoadResult], object]
    on_saved: Callable[[RunFolder | None], object]

    def run(self, opening: AbstractContextManager[Target], display: Display) -> Summary:
        """Open the target, run the load, and return its summary. Raises the error that prevented or ended it."""
        query_memory()  # an invalid value is refused before anything is sent
        record: dict[str, Any] = {"format": 1, "command": self.command, "notes": []}
        with sigterm_as_exception(), artifact_folder() as collector, ExitStack() as saving:
            with opening as target, ChannelPool(security=target.security) as pool, ExitStack() as stack:
                load = self._prepare(stack, pool, target, display)
                if self.folder is not None:
                    saving.callback(self._save, load.history, record, collector)
                    try:
                        stack.enter_context(collecting_artifacts(stack.enter_context(_attach(target)), collector))
                    except RmqkitError as error:
                        problem = f"cannot attach to the cluster, so its status is not recorded: {error.what}"
                        collector.problems.append(problem)
                try:
                    summary = load.run()
                except BaseException as error:
                    load.history.incomplete = reason = unfinished("load", error)
                    record["notes"] = [reason[0].upper() + reason[1:]]
                    raise
                record |= summary.as_dict()
                collector.problems += _delivery_problems(pool, target.nameservers, summary)
            faults = timelines(load.history)
            record["timelines"] = [timeline.as_dict() for timeline in faults]
            self.on_result(LoadResult(summary, faults, collector.problems))
        if load.failure is not None:
            raise load.failure
        return summary

    def _prepare(self, stack: ExitStack, pool: ChannelPool, target: Target, display: Display) -> Load:
        """Create the topic, the consumer group, the clients and the history. ``stack`` closes them."""
        send, cluster = self.send, target.cluster
        plan = send or self.receive
        assert plan is not None
        facts = prepare_load(pool, target.nameservers, topic=plan.topic, plan=send)
        if self.receive is not None:
            stack.enter_context(self._consumer_group(pool, target, self.receive.consumer_group, topic=plan.topic))
        kill = None
        if cluster is not None and self.kill is not None:
            logger.warning("waiting until every follower has copied %s", plan.topic)
            topics.wait_topic_everywhere(cluster, plan.topic, group=self.kill.group)
            kill = partial(self.kill.apply, cluster)
        # A missing client library is found here, before anything is sent.
        threads = max(send.threads if send else 0, _MIN_CLIENT_THREADS)
        drivers = [name for name in (send.drivers if send else ()) if name != BUILT_IN]
        config = LoadConfig(
            nameservers=target.nameservers,
            command=self.command,
            send=send,
            receive=self.receive,
            queues=sum(facts.queues.values()),
            producers={name: stack.enter_context(open_producer(name, target, threads=threads)) for name in drivers},
            cluster={**facts.as_dict(), **_describe_cluster(cluster)},
            security=target.security,
        )
        on_progress = stack.enter_context(display)
        history = None if self.folder is None else History()
        if self.history_folder is not None:
            history = stack.enter_context(recording_history(self.history_folder))
        if history is not None:
            for address, group in facts.peers.items():
                history.add_peer(address, group)
        return Load(config, history=history, on_progress=on_progress, background_action=kill)

    @contextmanager
    def _consumer_group(self, pool: ChannelPool, target: Target, name: str, *, topic: str) -> Iterator[None]:
        """Create the default consumer group for the block, if the brokers do not. Any other group must exist then."""
        if name != DEFAULT_GROUP:
            topics.require_consumer_group(pool, target.nameservers, name, topic=topic)
            yield
        elif lacking := topics.masters_without_consumer_group(pool, target.nameservers, name, topic=topic):
            with _attach(target) as cluster:  # first, because the group cannot be deleted without it
                groups = [group for group in cluster.peer_set.groups if group in lacking]
                try:
                    logger.warning(
                        "creating consumer group %s for this load; waiting until the followers have it", name
                    )
                    topics.prepare_consumer_group(cluster, name, topic=topic)
                    yield
                finally:
                    with suppress(RmqkitError):
                        if not Inspector(pool, target.nameservers).consumer_group(name).members:  # of another load
                            topics.delete_created_consumer_group(cluster, name, groups)
        else:
            yield

    def _save(self, history: History, record: dict[str, Any], collector: ArtifactCollector) -> None:
        if "ended_by" not in record and not history.row_count:
            return
        with signals_deferred():
            summary = record | {"notes": [*record["notes"], *collector.problems]}
            data = {"history": history, "summary": summary, "beside": collector.folder}
            saved = save_run(self.folder, name=timestamped_name("load"), argv=self.argv, **data)
        self.on_saved(saved)


def _attach(target: Target) -> AbstractContextManager[Cluster]:
    if target.cluster is not None:
        return nullcontext(target.cluster)
    return Cluster.attach(target.nameservers, security=target.security)


def _describe_cluster(cluster: Cluster | None) -> dict[str, Any]:
    if cluster is None:
        return {"name": "", "build": ""}
    return {"name": cluster.name, "timing": cluster.timing, "build": str(cluster.build_info() or "")}


def _delivery_problems(pool: ChannelPool, nameservers: Sequence[str], summary: Summary) -> list[str]:
    """Describe what keeps messages from consumers: the topic's settings, and after a failure also the group's."""
    consumed = summary.consumed
    try:
        inspector = Inspector(pool, nameservers)
        if consumed is not None and (consumed.missing or not consumed.received):
            problems = inspector.consumer_group(consumed.consumer_group, topics=[summary.topic]).problems
        else:
            problems = inspector.topic_problems([summary.topic])
    except RmqkitError as error:
        return [f"the settings of topic {summary.topic} were not checked: {error.what}"]
    # The load's members have left by now.
    return [line for problem in problems if problem.kind != NO_MEMBER for line in problem.lines()]
