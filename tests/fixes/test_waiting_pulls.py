"""MissedArrival: a message wakes every pull, also one that is just beginning to wait."""

from agents import failed_in_the_last_release
from broker_requests import update_config

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.producer import QueueTarget, build_request
from rmqkit.client.protocol.bodies import Subscription
from rmqkit.client.protocol.codes import ResponseCode
from rmqkit.client.pull import READER_GROUP, parse_pull_result, pull_command

# The broker begins a long sleep, in place of looking at its waiting pulls every five seconds.
NO_PERIODIC_CHECK = {"longPollingEnable": "false", "shortPollingTimeMills": "600000"}


@failed_in_the_last_release("no answer", config=NO_PERIODIC_CHECK)
def test_no_pull_misses_the_message_that_arrives_with_it(group):
    group.create("Orders")
    master = group.master()
    update_config(group.broker(master), {"longPollingEnable": "true"})
    queue = QueueTarget.of(master.address, "rmqkit", topic="Orders", queue_id=0, broker_name="")
    for offset in range(200):
        # So many that the broker still reads some when the message arrives.
        pulls = [pull_command(READER_GROUP, Subscription("Orders"), 0, offset, suspend_s=60) for _ in range(300)]
        send = build_request(queue, OutgoingMessage("Orders", b"tea"), None)
        sent, *waiting = group.cluster.pool.begin(master.address, [send, *pulls], timeout_s=15)
        if sent.answer().code != ResponseCode.SUCCESS:  # a busy broker
            group.send("Orders", offset, 1, to=master)
        assert all(parse_pull_result(master.address, pull.answer()).messages for pull in waiting)
