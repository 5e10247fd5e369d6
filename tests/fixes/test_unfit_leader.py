"""UnfitLeader: a leader that cannot work hands over, and works again when the cause has gone."""

from contextlib import contextmanager, nullcontext

import pytest
from agents import NOW, STUBBORN
from broker_group import eventually, fill_disks, in_store

from rmqkit.errors import WaitTimeoutError
from rmqkit.faults.disk_clock import OWN_DISKS

pytestmark = pytest.mark.cluster


def successor(group, others):
    return eventually("another broker is the master", lambda: group.current_master(others), timeout_s=25)


@contextmanager
def fill(group, peer):
    fill_disks(group, [peer], percent=93)
    yield
    in_store(group.cluster, peer, "rm filler93")


def assert_stays(group, leader, topic, names):
    def finds_nobody():
        return "no follower answers and can work" in "".join(group.cluster.logs(leader, tail=None))

    eventually("the leader finds no successor", finds_nobody, timeout_s=25)
    assert group.master() == leader
    assert group.read(leader, topic) == names


def fill_the_disks(group):
    first, *others = group.roles()
    group.create("Orders")
    sent = group.send("Orders", "old")
    with fill(group, first):
        second = successor(group, others)
        sent += group.send("Orders", "new", to=second)
        (third,) = set(others) - {second}
        with fill(group, third), fill(group, second):
            assert_stays(group, second, "Orders", sent)
    group.assert_all_have("Orders", sent + group.send("Orders", "later"))


def block_a_queue(group):
    leader, *others = group.roles()
    group.create("Orders", "Bills")
    orders = group.send("Orders", "old")
    obstacles = {peer: group.store(peer) / "consumequeue/Bills" for peer in group.peers}
    group.catch_up()
    for obstacle in obstacles.values():
        obstacle.touch()
    bills = group.send("Bills", "bill", 1)
    assert_stays(group, leader, "Orders", orders)
    for peer in others:
        obstacles[peer].unlink()
    orders += group.send("Orders", "new", to=successor(group, others))
    eventually("RocketMQ's 30 attempts have failed", lambda: group.has_logged(leader, "cannot write a consume queue"))
    obstacles[leader].unlink()
    group.assert_all_have("Bills", bills)
    eventually("it takes the leadership again", lambda: group.make_master(leader) or True)
    group.assert_all_have("Orders", orders + group.send("Orders", "later"))


@pytest.mark.parametrize("agent", [NOW, pytest.param(STUBBORN, marks=pytest.mark.long)])
@pytest.mark.parametrize(
    ("scenario", "options"), [(fill_the_disks, OWN_DISKS), (block_a_queue, {})], ids=["disk", "queue"]
)
def test_a_leader_that_cannot_work_is_replaced_and_recovers(agents, agent, scenario, options):
    outcome = nullcontext() if agent == NOW else pytest.raises(WaitTimeoutError, match=r"is the master|no successor")
    with agents.start(agent, timing="1000ms", **options) as group, outcome:
        scenario(group)
