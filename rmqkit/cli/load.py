"""``rmqkit load``: traffic with a known outcome for every message.

The defaults are those of the tutorial's benchmark: ten threads that send "Test" to TopicTest with TagA until Ctrl-C,
and a consumer of group test_consumer_group.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from typing import Annotated

import typer

from rmqkit.cli.attach import chosen_name
from rmqkit.cli.options import (
    AsJson,
    ClusterOptions,
    duration,
    with_option_groups,
)
from rmqkit.cli.output import EXIT_FAILED, EXIT_INCONCLUSIVE, EXIT_INTERRUPTED, EXIT_OK, show, show_json
from rmqkit.client.access import access_of
from rmqkit.drills.load.plan import DEFAULT_GROUP, ReceivePlan, SendPlan
from rmqkit.drills.load.runner import Load
from rmqkit.drills.load.statistics import ConsumerSummary, Ending, Percentiles, ProducerSummary, Summary
from rmqkit.drivers import Target
from rmqkit.errors import plural
from rmqkit.system.signals import sigterm_as_exception

logger = logging.getLogger(__name__)

_MAX_REASONS = 10

app = typer.Typer(
    name="load",
    help="Send and receive messages, and count acknowledged and failed sends.\n\n"
    "Warning: this command writes to the cluster. Take care if --namesrv points to production.",
    epilog="""\b
Exit codes:
  0    success
  1    a send failed, an acknowledged message was lost or not received,
       or nothing was received
  2    usage error; nothing was sent
  3    the consumer group did not receive everything in time,
       or the messages could not be read back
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
    threads: Annotated[int, typer.Option(help="number of sending threads")] = 10
    rate: Annotated[float | None, typer.Option(help="messages per second in total (default: no limit)")] = None
    size: Annotated[int | None, typer.Option(help='body size in bytes (default: the 4-byte body "Test")')] = None
    batch: Annotated[int, typer.Option(help="messages in one request")] = 1
    duration: Duration = None
    count: Count = None

    def plan(self) -> SendPlan:
        """Return the plan of the load. Raises UsageError for conflicting values."""
        return SendPlan(
            topic=self.topic,
            tag=self.tag,
            threads=self.threads,
            rate=self.rate,
            size=self.size,
            batch=self.batch,
            duration_s=self.duration,
            count=self.count,
        )


# ---- commands --------------------------------------------------------------------------------------------------------


def produce(*, cluster: ClusterOptions, send: SendOptions, as_json: AsJson = False) -> int:
    """Send messages, and count acknowledged and failed sends."""
    return _run(cluster, as_json=as_json, send=send.plan())


def consume(
    *,
    cluster: ClusterOptions,
    consumer_group: ConsumerGroup = DEFAULT_GROUP,
    topic: Topic = "TopicTest",
    expression: Annotated[str, typer.Option(help='tags to receive: "*", or "TagA || TagB"')] = "*",
    members: Members = 1,
    duration: Duration = None,
    count: Count = None,
    as_json: AsJson = False,
) -> int:
    """Receive messages as a consumer group."""
    plan = ReceivePlan(topic=topic, consumer_group=consumer_group, expression=expression, threads=members)
    return _run(cluster, as_json=as_json, receive=replace(plan, duration_s=duration, count=count))


def run(
    *,
    cluster: ClusterOptions,
    send: SendOptions,
    consumer_group: ConsumerGroup = DEFAULT_GROUP,
    members: Members = 1,
    as_json: AsJson = False,
) -> int:
    """Send, receive, and check that every message arrives."""
    receive = ReceivePlan(topic=send.topic, consumer_group=consumer_group, threads=members)
    return _run(cluster, send=send.plan(), receive=receive, as_json=as_json)


for _command in (produce, consume, run):
    app.command()(with_option_groups(_command))


# ---- the load --------------------------------------------------------------------------------------------------------


def _run(
    options: ClusterOptions, *, send: SendPlan | None = None, receive: ReceivePlan | None = None, as_json: bool
) -> int:
    """Run the load and report it. Raises the error that prevented or ended it."""
    with sigterm_as_exception(), _open_target(options) as target:
        load = Load(target, send=send, receive=receive)
        summary = load.run()
    if as_json:
        show_json(asdict(summary))
    else:
        show(summary_lines(summary))
    if load.failure is not None:
        raise load.failure
    failures = list(find_failures(summary, has_limit=bool(load.plan.duration_s or load.plan.count)))
    if not failures:
        return EXIT_OK
    code, _ = failures[0]
    logger.error("exit code %d: %s", code, "; ".join(reason for _, reason in failures))
    return code


@contextmanager
def _open_target(options: ClusterOptions) -> Iterator[Target]:
    settings = options.settings()
    if settings.namesrv is not None:  # like any client, a load needs only the NameServers and the masters
        yield Target(nameservers=settings.namesrv, security=access_of(settings))
    else:
        from rmqkit.deployments.attach import attach  # noqa: PLC0415 - not needed with --namesrv

        with attach(settings, options, name=chosen_name(options, settings), revert_faults=True) as cluster:
            yield Target.of(cluster)


def find_failures(summary: Summary, *, has_limit: bool) -> Iterator[tuple[int, str]]:
    """Yield the exit code and the reason of each failure of a load. The first one decides the exit code."""
    if summary.lost:
        yield EXIT_FAILED, f"the cluster has lost {plural(summary.lost, 'acknowledged message')}"
    produced = summary.produced
    if produced is not None and not produced.sent:
        yield EXIT_FAILED, "no message was sent"
    elif produced is not None and (failed := produced.sent - produced.acknowledged):
        yield EXIT_FAILED, f"the brokers did not acknowledge {failed} of {plural(produced.sent, 'send')}"
    consumed = summary.consumed
    if consumed is not None:
        if not consumed.received:
            yield EXIT_FAILED, "no message was received"
        elif produced is not None and not consumed.drained:
            yield EXIT_INCONCLUSIVE, "the consumer group did not receive everything in time"
        elif consumed.missing:
            yield EXIT_FAILED, f"the consumer group did not receive {plural(consumed.missing, 'acknowledged message')}"
        elif produced is not None and summary.lost is None:
            yield EXIT_INCONCLUSIVE, "the messages could not be read back"
    if summary.ended_by is Ending.INTERRUPT and has_limit:  # without a limit, Ctrl-C is the normal end
        yield EXIT_INTERRUPTED, "the load was interrupted before --duration or --count was reached"


def summary_lines(summary: Summary) -> list[str]:
    """Return the summary as text."""
    lines = [f"run {summary.run_id}, topic {summary.topic}: {summary.duration_s:.1f} s, ended by {summary.ended_by}"]
    if summary.produced is not None:
        lines += _production_lines(summary.produced)
    if summary.consumed is not None:
        lines += _consumption_lines(summary.consumed)
    if _all_arrived(summary):
        lines.append("no acknowledged message was lost")
    return [*lines, *summary.notes]


def _all_arrived(summary: Summary) -> bool:
    produced, consumed = summary.produced, summary.consumed
    if produced is None or consumed is None:
        return False
    return produced.acknowledged > 0 and consumed.drained and consumed.missing == 0 and summary.lost == 0


def _production_lines(produced: ProducerSummary) -> list[str]:
    acknowledged = f"{produced.acknowledged} acknowledged ({produced.acked_per_s:.0f}/s)"
    lines = [
        f"sent {produced.sent}: {acknowledged}, {produced.refused} refused, {produced.unknown} unknown",
        f"latency  {_format_times(produced.latency)}",
    ]
    if produced.service_time != produced.latency:
        lines.append(f"service  {_format_times(produced.service_time)}")
    lines.append(f"client   {produced.cpu_us_per_message:.0f} µs of CPU time per message")
    if produced.unsent:
        unsent = plural(produced.unsent, "message")
        lines.append(f"{unsent} due but not sent: the senders could not keep up with the rate")
    if produced.flow_control:
        lines.append(f"flow control: {plural(produced.flow_control, 'send')}, {produced.backed_off_s:.2f} s held back")
    if produced.unknown_busy:
        lines.append(
            f"{produced.unknown_busy} of the unknown sends: the broker reported busy, but may have stored them"
        )
    lines += [f"  {error.count:8d}  {error.kind}: {error.reason}" for error in produced.errors[:_MAX_REASONS]]
    if len(produced.errors) > _MAX_REASONS:
        lines.append(f"  and {plural(len(produced.errors) - _MAX_REASONS, 'more reason')}")
    return lines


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
