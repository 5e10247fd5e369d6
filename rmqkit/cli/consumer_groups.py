"""The part of ``rmqkit status`` about consumer groups and topics."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Annotated, Any

import typer

from rmqkit.cli.output import table
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.consumer_groups import ERROR, WARNING, ConsumerGroupStatus, Inspector, Problem
from rmqkit.cluster.status import ClusterStatus
from rmqkit.errors import RmqkitError, UsageError, error_summary

ConsumerGroups = Annotated[
    list[str] | None,
    typer.Option("--consumer-group", help="also show this group's members, lag and problems; repeatable"),
]


@dataclass(frozen=True, slots=True)
class Consumption:
    """The consumer groups that were asked for, or else the problems of all topics."""

    groups: tuple[ConsumerGroupStatus, ...] = ()
    problems: tuple[Problem, ...] = ()

    @property
    def healthy(self) -> bool:
        """Whether no problem is an error."""
        return all(group.healthy for group in self.groups) and all(item.severity != ERROR for item in self.problems)

    def as_dict(self) -> dict[str, Any]:
        """Return the keys that ``--json`` adds to the status."""
        return {
            "consumer_groups": [group.as_dict() for group in self.groups],
            "topic_problems": list(map(asdict, self.problems)),
            **({} if self.healthy else {"healthy": False}),
        }

    def lines(self) -> list[str]:
        """Return the text that follows the status."""
        lines = [line for problem in self.problems for line in problem.lines()]
        for group in self.groups:
            lines += ["", group.summary, *map(str, group.members), *_queue_table(group)]
            lines += [line for problem in group.problems for line in problem.lines()] or ["no problem found"]
        return lines


def fetch_consumption(
    pool: ChannelPool, nameservers: Sequence[str], names: Sequence[str] | None, status: ClusterStatus
) -> Consumption:
    """Look at the consumer groups ``names``. Without any, look at the topics, if every broker group has a leader."""
    if not names and not (status.groups and all(group.leader for group in status.groups)):
        return Consumption()
    try:
        inspector = Inspector(pool, nameservers)
        if names:
            return Consumption(groups=tuple(map(inspector.consumer_group, dict.fromkeys(names))))
        return Consumption(problems=inspector.topic_problems())
    except UsageError:
        raise
    except RmqkitError as error:
        text = f"the {'consumer groups' if names else 'topics'} were not checked: {error_summary(error)}"
        problem = Problem("not-checked", ERROR if names else WARNING, text, error.hint or "try again")
        return Consumption(problems=(problem,))


def _queue_table(group: ConsumerGroupStatus) -> list[str]:
    rows = []
    for queue in group.queues:
        numbers = (queue.queue_id, queue.committed, queue.end, queue.lag)
        members = "(hidden)" if queue.hidden else ", ".join(queue.members) or "-"
        rows.append([queue.topic, queue.group, *("-" if each is None else str(each) for each in numbers), members])
    return table([["TOPIC", "GROUP", "QUEUE", "COMMITTED", "END", "LAG", "MEMBER"], *rows]) if rows else []
