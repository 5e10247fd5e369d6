"""The plain way, as a reader of docs/production.md goes it: a rendered folder on each host, and `docker compose up`.

What belongs here: what holds without `rmqkit deploy`, and what the death or partition of a host's processes costs.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from commands import VERSION, composed, rmqkit, ship, started, write_spec
from hosts import Host
from loads import loaded

from rmqkit.checks import VerdictStatus
from rmqkit.cluster import Cluster
from rmqkit.scenario import DrillPlan, chaos, drill_schedule
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

GROUPS = ("RaftNode00", "RaftNode01")


def host_of(cluster: Cluster, hosts: tuple[Host, ...], group: str) -> Host:
    """The host on which a group's leader runs."""
    address = cluster.leader(group).address
    assert address is not None
    return next(host for host in hosts if address.startswith(f"{host.address}:"))


@contextmanager
def seen(hosts: tuple[Host, ...]) -> Iterator[Cluster]:
    """The cluster as its NameServers tell of it, all well."""
    with Cluster.attach(";".join(f"{host.address}:9876" for host in hosts), timeout_s=180) as cluster:
        cluster.wait_ready()
        yield cluster


@pytest.fixture(scope="module")
def running(three_hosts: tuple[Host, ...], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder of `rmqkit render`; `docker compose up` was said in each host's, and is undone at the end."""
    there = tmp_path_factory.mktemp("by-hand")
    spec = write_spec(there / "cluster.yaml", three_hosts, groups=len(GROUPS))
    rendered = rmqkit("render", spec, "-o", there / "deploy")
    assert rendered.code == 0, str(rendered)
    ship(f"rmqkit/rocketmq:{VERSION}", three_hosts)
    try:
        started(three_hosts, there / "deploy", brokers=len(three_hosts) * len(GROUPS))
        yield there / "deploy"
    finally:
        composed(three_hosts, there / "deploy", "down", "--volumes")


def test_three_rendered_folders_and_compose_make_two_groups_on_which_all_agree(
    running: Path, three_hosts: tuple[Host, ...]
) -> None:
    with seen(three_hosts) as cluster:
        status = cluster.status()
        assert status.healthy
        assert cluster.members.groups == GROUPS
        for group in status.groups:
            addresses = {view.peer.address.partition(":")[0] for view in group.peers if view.peer.address}
            assert addresses == {host.address for host in three_hosts}


def test_a_killed_leader_takes_nothing_acknowledged_with_it_and_leaves_the_other_group_alone(
    running: Path, three_hosts: tuple[Host, ...]
) -> None:
    with seen(three_hosts) as cluster:
        victim, other = host_of(cluster, three_hosts, GROUPS[0]), cluster.leader(GROUPS[1])
    with (
        victim.reached() as engine,
        Cluster.attach(cluster.nameservers, backend=engine, project="orders", timeout_s=180) as there,
    ):
        result = chaos(
            there, drill_schedule(there, GROUPS[0]), group=GROUPS[0], plan=DrillPlan(rate=100), on_step=print
        )
        print(f"leader killed: nothing acknowledged for {result.unavailable_s:.1f} s; {result.verdict}")
        assert result.verdict.status is VerdictStatus.PASSED, str(result.verdict)
        assert there.leader(GROUPS[1]) == there.peer(other.id, group=GROUPS[1])


def test_a_host_that_the_others_do_not_reach_loses_its_groups_and_nothing_that_was_acknowledged(
    running: Path, three_hosts: tuple[Host, ...]
) -> None:
    """Clients go on reaching it, and the NameServer there goes on naming its brokers."""
    with seen(three_hosts) as cluster:
        leader = cluster.leader(GROUPS[0])
        victim = host_of(cluster, three_hosts, GROUPS[0])

        def led_by_another() -> bool | Pending:
            views = cluster.status().group(GROUPS[0]).peers
            named = [view.raft_leader for view in views if view.peer != leader]
            return True if len(set(named)) == 1 and named[0] not in (None, leader.id) else Pending(f"{named}")

        with loaded(cluster, "host_cut_off") as load:
            with victim.apart([host for host in three_hosts if host is not victim]):
                load.note("partition", "injected", victim.name)
                wait_until(led_by_another, label="the others have a leader of their own", timeout_s=60, every_s=0.2)
                load.wait_acknowledged(200)
            load.note("partition", "healed", victim.name)
            cluster.wait_ready()
            load.note("partition", "restored", victim.name)
        assert load.outage_s(GROUPS[0]) > 1, "nothing was interrupted: was the host really cut off?"
