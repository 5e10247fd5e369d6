"""``rmqkit load``: traffic with a known outcome for every message.

The defaults are those of the tutorial's benchmark: ten threads that send "Test" to TopicTest with TagA until Ctrl-C,
and a consumer of group test_consumer_group.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Annotated

import typer
from rich.console import Console
from rich.live import Live
from rich.text import Text

from rmqkit.checks import Timeline, timeline_lines
from rmqkit.cli.attach import attach_own_cluster
from rmqkit.cli.options import (
    ClusterOptions,
    OutputOptions,
    Timeout,
    Yes,
    duration,
    with_option_groups,
)
from rmqkit.cli.output import EXIT_FAILED, EXIT_INCONCLUSIVE, EXIT_INTERRUPTED, EXIT_OK, say, show, show_json
from rmqkit.cli.verdict_output import draw_page
from rmqkit.client.access import access_of
from rmqkit.drivers import BUILT_IN, JAVA, Target
from rmqkit.errors import ReadOnlyClusterError, UsageError, plural, printable
from rmqkit.load.plan import DEFAULT_GROUP, MAX_DURATION_S, ReceivePlan, SendPlan
from rmqkit.load.runner import Progress
from rmqkit.load.statistics import ConsumerSummary, Percentiles, ProducerSummary, SendStats, Summary
from rmqkit.runs.load import LoadRecorder, LoadResult, PlannedKill
from rmqkit.transport.connect import split_addresses

_SEED_LIMIT = 1 << 31
_MAX_REASONS = 10

app = typer.Typer(
    name="load",
    help="Send and receive messages, and count acknowledged and failed sends.\n\n"
    "Warning: this command writes to the cluster. Take care if --namesrv points to production.",
    epilog="""\b
Exit codes:
  0    success
  1    a send failed (except with --kill-leader-at), an acknowledged
       message was not received, or nothing was received
  2    usage error; nothing was sent
  3    the consumer group did not receive everything in time
  4    something is missing on this machine
  5    the cluster has a problem
  130  interrupted before --duration or --count was reached""",
    no_args_is_help=True,
    add_completion=False,
    rich_markup_mode=None,
)


# ---- options ---------------------------------------------------------------------------------------------------------

Topic = Annotated[str, typer.Option("--topic", help="topic; it must exist unless brokers create it automatically")]
Duration = Annotated[
    float | None,
    typer.Option("--duration", parser=duration, help="stop after this time, such as 60s (default: at Ctrl-C)"),
]
Count = Annotated[int | None, typer.Option("--count", help="stop after this many messages (default: at Ctrl-C)")]
ConsumerGroup = Annotated[str, typer.Option("--consumer-group", help="consumer group to receive as")]
Members = Annotated[int, typer.Option("--members", help="number of consumers in the group")]


@dataclass(frozen=True, slots=True, kw_only=True)
class SendOptions:
    """The messages, rate and duration of a load."""

    topic: Topic = "TopicTest"
    tag: Annotated[str, typer.Option(help="tag of every message")] = "TagA"
    threads: Annotated[int, typer.Option(help="number of sending threads for each driver")] = 10
    rate: Annotated[float | None, typer.Option(help="messages per second in total (default: no limit)")] = None
    size: Annotated[int | None, typer.Option(help='body size in bytes (default: the 4-byte body "Test")')] = None
    batch: Annotated[int, typer.Option(help="messages in one request")] = 1
    window: Annotated[
        int, typer.Option(help="requests that each thread may have in flight; 0 waits for each answer")
    ] = 0
    duration: Duration = None
    count: Count = None
    seed: Annotated[int | None, typer.Option(help="seed for random choices (default: a new one)")] = None

    def plan(self, drivers: Sequence[str] = (BUILT_IN,)) -> SendPlan:
        """Return the plan of the load. Raises UsageError for conflicting values."""
        return SendPlan(
            topic=self.topic,
            tag=self.tag,
            threads=self.threads,
            rate=self.rate,
            size=self.size,
            batch=self.batch,
            window=self.window,
            duration_s=self.duration,
            count=self.count,
            drivers=tuple(drivers),
            seed=secrets.randbelow(_SEED_LIMIT) if self.seed is None else self.seed,
        )


# ---- commands --------------------------------------------------------------------------------------------------------


def produce(*, cluster: ClusterOptions, send: SendOptions, output: OutputOptions) -> int:
    """Send messages, and count acknowledged and failed sends."""
    return _run("produce", cluster, output, send=send.plan())


def consume(
    *,
    cluster: ClusterOptions,
    consumer_group: ConsumerGroup = DEFAULT_GROUP,
    topic: Topic = "TopicTest",
    expression: Annotated[str, typer.Option(help='tags to receive: "*", or "TagA || TagB"')] = "*",
    members: Members = 1,
    duration: Duration = None,
    count: Count = None,
    output: OutputOptions,
) -> int:
    """Receive messages as a consumer group."""
    plan = ReceivePlan(topic=topic, consumer_group=consumer_group, expression=expression, threads=members)
    return _run("consume", cluster, output, receive=replace(plan, duration_s=duration, count=count))


def run(
    *,
    cluster: ClusterOptions,
    send: SendOptions,
    consumer_group: ConsumerGroup = DEFAULT_GROUP,
    members: Members = 1,
    driver: Annotated[
        list[str] | None,
        typer.Option(help="client to send with: built-in, native, java or grpc; repeat it to compare them"),
    ] = None,
    kill_leader_at: Annotated[
        float | None,
        typer.Option(parser=duration, help="kill the leader after this time (only clusters that rmqkit started)"),
    ] = None,
    kill_leader_of: Annotated[
        str | None, typer.Option(help="broker group for --kill-leader-at, if there are several")
    ] = None,
    timeout: Timeout = None,
    yes: Yes = False,
    output: OutputOptions,
) -> int:
    """Send, receive, and check that every message arrives."""
    plan = send.plan(driver or (BUILT_IN,))
    receive = ReceivePlan(topic=plan.topic, consumer_group=consumer_group, threads=members)
    if kill_leader_of is not None and kill_leader_at is None:
        raise UsageError(f"--kill-leader-of {kill_leader_of} needs --kill-leader-at", hint="for example 20s")
    if kill_leader_at is not None and not 0 < kill_leader_at < (plan.duration_s or MAX_DURATION_S):
        raise UsageError(
            f"--kill-leader-at {kill_leader_at:g} is not within the load",
            hint="leave about 10 s for the failover, and some time for traffic after it",
        )
    kill = PlannedKill(kill_leader_at, kill_leader_of) if kill_leader_at is not None else None
    return _run("run", cluster, output, send=plan, receive=receive, kill=kill, yes=yes, timeout=timeout)


for _command in (produce, consume, run):
    app.command()(with_option_groups(_command))


# ---- the load --------------------------------------------------------------------------------------------------------


def _run(
    command: str,
    options: ClusterOptions,
    output: OutputOptions,
    *,
    send: SendPlan | None = None,
    receive: ReceivePlan | None = None,
    kill: PlannedKill | None = None,
    yes: bool = False,
    timeout: float | None = None,
) -> int:
    """Run the load and report it. Raises the error that prevented or ended it."""
    settings = options.settings(timeout_s=timeout)

    @contextmanager
    def open_target() -> Iterator[Target]:
        if settings.namesrv is None and not options.namespace:
            question = "Kill its leader during the load?" if kill is not None and not yes else ""
            with attach_own_cluster(options.cluster_name, settings, question=question) as cluster:
                yield Target(nameservers=tuple(cluster.nameservers), cluster=cluster, security=cluster.security)
        elif kill is not None or (send is not None and JAVA in send.drivers):
            option = "--kill-leader-at" if kill else "--driver java"
            naming = "--namespace" if options.namespace else "--namesrv"
            raise ReadOnlyClusterError(
                f"{option} needs a cluster that rmqkit started, but {naming} names another one",
                hint="start one with `rmqkit up`, and name it with --cluster",
            )
        elif settings.namesrv is None:
            with options.attach(settings=settings) as cluster:
                yield Target.of(cluster)
        else:
            yield Target(nameservers=tuple(split_addresses(settings.namesrv)), security=access_of(settings))

    def show_result(result: LoadResult) -> None:
        if output.as_json:
            show_json(result.as_dict())
        else:
            show([*summary_lines(result.summary, result.timelines), *result.problems])

    recorder = LoadRecorder(
        command=command,
        send=send,
        receive=receive,
        kill=kill,
        folder=output.report,
        history_folder=output.history,
        argv=output.context.obj,
        on_result=show_result,
        on_saved=draw_page,
    )
    summary = recorder.run(open_target(), _progress_display(sends=send is not None, receives=receive is not None))
    return exit_code(summary, faulty=kill is not None)


# ---- progress --------------------------------------------------------------------------------------------------------


@contextmanager
def _progress_display(*, sends: bool, receives: bool) -> Iterator[Callable[[Progress], None]]:
    """Yield a function that shows progress on standard error.

    A terminal gets one line that is updated; a pipe or a file gets a line each second.
    """
    if not sys.stderr.isatty():
        yield lambda progress: say(progress_line(progress, sends=sends, receives=receives))
        return

    with Live(console=Console(stderr=True), auto_refresh=False, transient=True) as live:
        # As Text, because [orders] in a broker's message is not a colour.
        yield lambda progress: live.update(Text(progress_line(progress, sends=sends, receives=receives)), refresh=True)


def progress_line(progress: Progress, *, sends: bool, receives: bool) -> str:
    """Describe the last second of a load in one line."""
    window, latency = progress.window, progress.window.latency
    parts = [f"[{progress.elapsed_s:6.1f} s]"]
    if progress.phase == "draining":
        parts.append("draining")
    if sends:
        parts.append(f"{window.acknowledged} acked/s")
        parts.append(f"p50 {latency.p50_ms:.1f} p99 {latency.p99_ms:.1f} max {latency.max_ms:.1f} ms")
        parts.append(f"{progress.acknowledged} acked")
        parts += [f"{count} {kind}" for kind, count in progress.errors.items() if count]
    if receives:
        parts.append(f"{window.received} received/s, {progress.received} in total, lag {sum(progress.lag.values())}")
    if progress.problem:
        parts.append(progress.problem)
    return printable("  ".join(parts))


# ---- summary ---------------------------------------------------------------------------------------------------------


def exit_code(summary: Summary, *, faulty: bool) -> int:
    """Return the exit code of a load: 0 if it ended as requested and without problems.

    The command's help lists the other codes. In a ``faulty`` load, whose leader was killed, some sends may fail.
    """
    produced, consumed = summary.produced, summary.consumed
    if produced is not None:
        if not produced.traffic.acknowledged:
            return EXIT_FAILED
        if not faulty and produced.traffic.acknowledged < produced.traffic.sent:
            return EXIT_FAILED
    if consumed is not None:
        if not consumed.received:
            return EXIT_FAILED
        if produced is not None and not consumed.drained:
            return EXIT_INCONCLUSIVE
        if consumed.missing:
            return EXIT_FAILED
    limit = summary.options.get("duration_s") or summary.options.get("count")
    return EXIT_INTERRUPTED if summary.ended_by == "interrupt" and limit else EXIT_OK


def summary_lines(summary: Summary, faults: Sequence[Timeline] = ()) -> list[str]:
    """Return the summary as text, with the timelines of the ``faults``."""
    lines = [f"run {summary.run_id}, seed {summary.seed}, topic {summary.topic}: {summary.duration_s:.1f} s"]
    lines[0] += f", ended by {summary.ended_by}"
    if summary.produced is not None:
        lines += _production_lines(summary.produced)
    if summary.consumed is not None:
        lines += _consumption_lines(summary.consumed)
    return [*lines, *timeline_lines(faults), *summary.notes]


def _production_lines(produced: ProducerSummary) -> list[str]:
    traffic = produced.traffic
    acknowledged = f"{traffic.acknowledged} acknowledged ({traffic.acked_per_s:.0f}/s)"
    lines = [
        f"sent {traffic.sent}: {acknowledged}, {traffic.refused} refused, {traffic.unknown} unknown",
        f"latency  {_format_times(traffic.latency)}",
    ]
    if traffic.service_time != traffic.latency:
        lines.append(f"service  {_format_times(traffic.service_time)}")
    lines.append(f"client   {produced.cpu_us_per_message:.0f} µs of CPU time per message")
    if produced.unsent:
        unsent = plural(produced.unsent, "message")
        lines.append(f"{unsent} due but not sent: the senders could not keep up with the rate")
    if traffic.flow_control:
        lines.append(f"flow control: {plural(traffic.flow_control, 'send')}, {produced.backed_off_s:.2f} s held back")
    if traffic.unknown_busy:
        lines.append(f"{traffic.unknown_busy} of the unknown sends: the broker reported busy, but may have stored them")
    lines += [f"  {error.count:8d}  {error.kind}: {error.reason}" for error in produced.errors[:_MAX_REASONS]]
    if len(produced.errors) > _MAX_REASONS:
        lines.append(f"  and {plural(len(produced.errors) - _MAX_REASONS, 'more reason')}")
    if len(produced.drivers) > 1 or traffic.acknowledged < traffic.sent:
        lines += [_outage(driver) for driver in produced.drivers]
    return lines


def _outage(driver: SendStats) -> str:
    return (
        f"{driver.driver}: nothing acknowledged for {driver.outage_s:.2f} s at most; {driver.acknowledged} of"
        f" {driver.sent} acknowledged, p99 {driver.latency.p99_ms:.1f} ms"
    )


def _consumption_lines(stats: ConsumerSummary) -> list[str]:
    members = plural(stats.members, "member")
    lines = [f"received {stats.received} ({stats.received_per_s:.0f}/s) as {stats.consumer_group}, {members}"]
    if stats.missing is not None:
        received = f"{stats.unique} received, {stats.redelivered} again"
        lines.append(f"of this run: {received}, {stats.missing} acknowledged and not received")
        if not stats.drained:
            behind = sum(map(bool, stats.lag.values()))
            lines.append(f"not drained: {sum(stats.lag.values())} behind in {plural(behind, 'queue')}")
    return lines


def _format_times(times: Percentiles) -> str:
    ms = {"p50": times.p50_ms, "p90": times.p90_ms, "p99": times.p99_ms, "p99.9": times.p999_ms, "max": times.max_ms}
    return "  ".join(f"{name} {value:.2f}" for name, value in ms.items()) + " ms"
