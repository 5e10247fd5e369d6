"""UnreadExpiry: expired messages stay for a consumer group that has not read them, while the disk has room."""

from itertools import chain, groupby

import pytest
from agents import NOW, WITH_RECORDS
from broker_group import EXPIRING, eventually, fill_disks, in_store

from rmqkit.client.protocol.codes import RequestCode
from rmqkit.cluster.topics import create_topic
from rmqkit.deployments.problems import fetch_and_examine

pytestmark = pytest.mark.cluster

THIRD_OF_A_FILE = 300_000


def count_files(group):
    return len(in_store(group.cluster, group.master(), "ls dledger-*/data").split())


def fall_behind(group):
    """Let all files expire, of which the group ``billing`` has read the first. Returns the offsets in each file."""
    master = group.master()
    broker = group.broker(master)
    create_topic(group.cluster, "Orders", queues=1)
    for name in ("billing", "retired"):
        broker.create_subscription_group(name)
    group.send("Orders", "order", 10, size=THIRD_OF_A_FILE)
    group.catch_up()
    by_file = groupby(group.messages(master, "Orders"), lambda message: message.physical_offset >> 20)
    files = [[message.queue_offset for message in messages] for _, messages in by_file]
    broker.update_consumer_offset("Orders", 0, files[1][0], consumer_group="billing")
    broker.update_consumer_offset("Orders", 0, 0, consumer_group="retired")
    broker._request(RequestCode.DELETE_SUBSCRIPTIONGROUP, groupName="retired")
    assert ("Orders", "retired") in broker.consumer_offsets()
    in_store(group.cluster, master, "touch -d '30 days ago' dledger-*/data/*")
    return files


def late_groups(group):
    warnings = fetch_and_examine(group.cluster.pool, group.cluster.status).warnings
    return [warning.cause for warning in warnings if warning.kind == "unread-kept"]


def wait_until_left(group, files):
    def are_left():
        offsets = [message.queue_offset for message in group.messages(group.master(), "Orders")]
        return count_files(group) == len(files) and offsets == list(chain(*files))

    eventually(f"only {files} are left", are_left)


def test_unread_messages_stay_until_they_are_read_or_the_disk_fills(agents):
    with agents.start(NOW, peers=1, config=EXPIRING, store="limited:1g") as group:
        files = fall_behind(group)
        master = group.master()
        wait_until_left(group, files[1:])
        (cause,) = eventually("the status names the group", lambda: late_groups(group))
        assert "billing (Orders)" in cause
        assert "retired" not in cause

        group.broker(master).update_consumer_offset("Orders", 0, files[2][0], consumer_group="billing")
        wait_until_left(group, files[2:])

        fill_disks(group, [master], percent=80)
        wait_until_left(group, files[-1:])
        eventually("the warning ends", lambda: not late_groups(group))


@pytest.mark.parametrize(
    ("agent", "config"),
    [pytest.param(WITH_RECORDS, {}, marks=pytest.mark.long), (NOW, {"rmqkitKeepUnread": "false"})],
    ids=["last release", "turned off"],
)
def test_otherwise_they_expire(agents, agent, config):
    with agents.start(agent, peers=1, config=EXPIRING | config, store="limited:1g") as group:
        wait_until_left(group, fall_behind(group)[-1:])
