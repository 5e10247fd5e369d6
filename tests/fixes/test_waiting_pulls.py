"""MissedArrival: a message wakes every pull, also one that is just beginning to wait."""

from contextlib import nullcontext

import pytest
from agents import SLOW_PULLS, SLOW_PULLS_UNFIXED
from broker_requests import update_config

from rmqkit.client.protocol.bodies import Subscription
from rmqkit.client.pull import READER_GROUP, parse_pull_result, pull_command
from rmqkit.errors import RequestTimeoutError

pytestmark = pytest.mark.cluster

# The broker begins a long sleep, in place of looking at its waiting pulls every five seconds.
NO_PERIODIC_CHECK = {"longPollingEnable": "false", "shortPollingTimeMills": "600000"}


def pull_while_messages_arrive(group):
    group.create("Orders")
    master = group.master()
    update_config(group.broker(master), {"longPollingEnable": "true"})
    for offset in range(5):
        pull = pull_command(READER_GROUP, Subscription("Orders"), 0, offset, suspend_s=60)
        (waiting,) = group.cluster.pool.begin(master.address, [pull], timeout_s=15)
        group.send("Orders", offset, 1, to=master)
        assert parse_pull_result(master.address, waiting.answer()).messages


@pytest.mark.parametrize("agent", [SLOW_PULLS, pytest.param(SLOW_PULLS_UNFIXED, marks=pytest.mark.long)])
def test_no_pull_misses_the_message_that_arrives_with_it(agents, agent):
    outcome = nullcontext() if agent == SLOW_PULLS else pytest.raises(RequestTimeoutError)
    with agents.start(agent, peers=1, config=NO_PERIODIC_CHECK) as group, outcome:
        pull_while_messages_arrive(group)
