"""Deployment without `rmqkit deploy`, as in docs/production.md: a rendered folder and `docker compose up` per host."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from commands import VERSION, compose, compose_up, rmqkit, ship, write_spec
from hosts import Host
from loads import under_load

from rmqkit.checks import VerdictStatus
from rmqkit.cluster import Cluster
from rmqkit.faults import Kill, Schedule, Step
from rmqkit.runs.execution import drill_schedule, run_schedule
from rmqkit.runs.plan import RunPlan
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

GROUPS = ("RaftNode00", "RaftNode01")


def host_of(cluster: Cluster, hosts: tuple[Host, ...], group: str) -> Host:
    """Return the host that runs a group's leader."""
    address = cluster.leader(group).address
    assert address is not None
    return next(host for host in hosts if address.startswith(f"{host.address}:"))


@contextmanager
def seen(hosts: tuple[Host, ...]) -> Iterator[Cluster]:
    """The healthy cluster, attached through its NameServers."""
    with Cluster.attach(";".join(f"{host.address}:9876" for host in hosts), timeout_s=180) as cluster:
        cluster.wait_ready()
        yield cluster


@pytest.fixture(scope="module")
def running(three_hosts: tuple[Host, ...], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The output folder of `rmqkit render`, with `docker compose up` run on each host and undone afterwards."""
    folder = tmp_path_factory.mktemp("by-hand")
    spec = write_spec(folder / "cluster.yaml", three_hosts, groups=len(GROUPS))
    rendered = rmqkit("render", spec, "-o", folder / "deploy")
    assert rendered.code == 0, str(rendered)
    ship(f"rmqkit/rocketmq:{VERSION}", three_hosts)
    try:
        compose_up(three_hosts, folder / "deploy", brokers=len(three_hosts) * len(GROUPS))
        yield folder / "deploy"
    finally:
        compose(three_hosts, folder / "deploy", "down", "--volumes")


def test_three_rendered_folders_form_two_healthy_groups(running: Path, three_hosts: tuple[Host, ...]) -> None:
    with seen(three_hosts) as cluster:
        status = cluster.status()
        assert status.healthy
        assert cluster.peer_set.groups == GROUPS
        for group in status.groups:
            addresses = {view.peer.address.partition(":")[0] for view in group.peers if view.peer.address}
            assert addresses == {host.address for host in three_hosts}


def test_a_killed_leader_loses_nothing_and_does_not_affect_the_other_group(
    running: Path, three_hosts: tuple[Host, ...]
) -> None:
    with seen(three_hosts) as cluster:
        victim, other = host_of(cluster, three_hosts, GROUPS[0]), cluster.leader(GROUPS[1])
    with (
        victim.connect() as engine,
        Cluster.attach(cluster.nameservers, backend=engine, project="orders", timeout_s=180) as attached,
    ):
        result = run_schedule(
            attached,
            drill_schedule(attached, GROUPS[0]),
            plan=RunPlan(group=GROUPS[0], rate=100),
        )
        print(f"leader killed: nothing acknowledged for {result.longest_outage_s:.1f} s; {result.verdict}")
        assert result.verdict.status is VerdictStatus.PASSED, str(result.verdict)
        assert attached.leader(GROUPS[1]) == attached.peer(other.id, group=GROUPS[1])


def test_a_killed_host_loses_nothing_in_any_group(running: Path, three_hosts: tuple[Host, ...]) -> None:
    with seen(three_hosts) as cluster:
        victim = host_of(cluster, three_hosts, GROUPS[0])
    schedule = Schedule((Step(Kill(f"host:{victim.address}"), gap_s=0, hold_s=0, failover=True),))
    with (
        victim.connect() as engine,
        Cluster.attach(cluster.nameservers, backend=engine, project="orders", timeout_s=180) as attached,
    ):
        result = run_schedule(attached, schedule, plan=RunPlan(rate=50))
    assert result.verdict.status is VerdictStatus.PASSED, str(result.verdict)
    assert len(result.injections[0].target.split(",")) == 3, "two brokers and a NameServer"


def test_a_partitioned_host_loses_leadership_but_no_acknowledged_message(
    running: Path, three_hosts: tuple[Host, ...]
) -> None:
    """Clients can still reach the host, and its NameServer still lists its brokers."""
    with seen(three_hosts) as cluster:
        leader = cluster.leader(GROUPS[0])
        victim = host_of(cluster, three_hosts, GROUPS[0])

        def led_by_another() -> bool | Pending:
            views = cluster.status().group(GROUPS[0]).peers
            named = [view.reported_leader for view in views if view.peer != leader]
            return True if len(set(named)) == 1 and named[0] not in (None, leader.id) else Pending(f"{named}")

        with under_load(cluster, "host_cut_off") as load:
            with victim.isolated_from([host for host in three_hosts if host is not victim]):
                load.note("partition", "injected", victim.name)
                wait_until(led_by_another, label="the others have a leader of their own", timeout_s=60, interval_s=0.2)
                load.wait_acknowledged(200)
            load.note("partition", "undone", victim.name)
            cluster.wait_ready()
            load.note("partition", "caught-up", victim.name)
        assert load.outage_s(GROUPS[0]) > 1, "nothing was interrupted: was the host really cut off?"
