"""The plan of an upgrade, what stands against it, and the way back: pure."""

from __future__ import annotations

from dataclasses import replace

from deploy_cases import HOSTS, broker, nameserver, running

from rmqkit.cluster.backends.docker_command import Container
from rmqkit.ops.changes import Desired, RolloutPlan, UpgradePlan, compare, order_changes, rollback_command

GROUP = "RaftNode00"
LEADERS = {GROUP: "n1"}


def of(desired: Desired, version: str) -> Desired:
    """The same process of another version: what a rendered folder would say."""
    labels = {**desired.labels, "rmqkit.version": version}
    return replace(desired, labels=labels, image=f"rmqkit/rocketmq:{version}", hash=f"{desired.hash} of {version}")


def processes(version: str, **settings: str) -> list[Desired]:
    found = [nameserver(host, f"namesrv{n}") for n, host in enumerate(HOSTS)]
    found += [broker(host, f"n{n}", **settings) for n, host in enumerate(HOSTS)]
    return [of(each, version) for each in found]


def plan(
    before: list[Desired] | list[Container],
    after: str = "4.9.8",
    *,
    wanted: list[Desired] | None = None,
    leaders: dict[str, str] | None = None,
    unhealthy: tuple[tuple[str, str], ...] = (),
) -> UpgradePlan:
    present = [running(each) if isinstance(each, Desired) else each for each in before]
    asked = wanted if wanted is not None else processes(after)
    leaders = LEADERS if leaders is None else leaders
    changes = compare(asked, present, {})
    order = order_changes(changes, serving=leaders, leaders=leaders, hosts=HOSTS, unhealthy=unhealthy)
    return UpgradePlan("orders", after, RolloutPlan(tuple(changes), tuple(order), leaders, unhealthy))


def against(made: UpgradePlan, *, replicas: int = 3, untried: bool = True, production: bool = False) -> list[str]:
    return made.objections(replicas={GROUP: replicas}, untried=untried, production=production)


def test_the_upgrade_plan_shows_steps_and_leader_changes() -> None:
    made = plan(processes("4.8.0"))
    assert made.before == ("4.8.0",)
    assert made.lines()[:7] == [
        "orders: 4.8.0 → 4.9.8: 6 of 6 processes, one host at a time",
        "  1  namesrv0 on a",
        "  2  namesrv1 on b",
        "  3  namesrv2 on c",
        "  4  raftnode00-n0 on a",
        "  5  raftnode00-n2 on c",
        "  6  raftnode00-n1 on b; it leads RaftNode00: another broker takes over first",
    ]
    assert against(made) == []


def test_a_leader_without_handover_is_announced_with_the_expected_outage() -> None:
    costs = "it leads RaftNode00, and 4.5.1 does not support leadership transfer: about 10 s without service"
    assert costs in plan(processes("4.5.1")).lines()[6]
    assert costs in plan(processes("4.9.8"), "4.5.1").lines()[6]


def test_an_interrupted_upgrade_can_be_continued_and_reverted() -> None:
    old, new = processes("4.5.1"), processes("4.9.8")
    half = [*new[:4], *old[4:]]
    assert [c.service for c in plan(half).updates] == ["raftnode00-n2", "raftnode00-n1"]
    back = plan(half, "4.5.1")
    assert [c.service for c in back.updates] == ["namesrv0", "namesrv1", "namesrv2", "raftnode00-n0"]
    assert rollback_command(plan(half), "c.yaml", known=("4.5.1",)) == "rmqkit upgrade c.yaml --version 4.5.1"
    assert rollback_command(back, "c.yaml") == "rmqkit upgrade c.yaml --version 4.9.8"


def test_an_upgrade_changes_the_version_and_nothing_else() -> None:
    wanted = processes("4.9.8", RMQ_CONF_fileReservedTime="48")
    said = against(plan(processes("4.8.0"), wanted=wanted))
    assert len(said) == 3
    assert said[0] == "raftnode00-n0 has other changes, too: fileReservedTime: not set → 48"


def test_an_upgrade_needs_a_complete_deployment() -> None:
    assert against(plan(processes("4.8.0")[:5])) == [
        "raftnode00-n2 does not run on c: before an upgrade, all processes must be in place"
    ]


def test_an_unhealthy_or_too_small_group_is_not_upgraded() -> None:
    made = plan(processes("4.8.0"), leaders={})
    assert against(made) == ["RaftNode00 has no working leader: an upgrade cannot keep it available"]
    for replicas in (1, 2):
        assert against(plan(processes("4.8.0")), replicas=replicas) == [
            f"RaftNode00 has {replicas} replicas: without one of them it has no quorum"
        ]
    assert against(plan(processes("4.8.0")), replicas=5) == []


def test_production_only_accepts_tested_upgrade_paths() -> None:
    made = plan(processes("4.6.0"))
    (said,) = against(made, production=True, untried=False)
    assert said.startswith("4.6.0 and 4.9.8 in one group: not tried: do so in staging")
    assert said.endswith("; use --untried to upgrade anyway")
    assert against(made, production=True, untried=True) == []
    assert against(made, production=False, untried=False) == []


def test_batch_replication_is_refused_between_incompatible_versions() -> None:
    batches = {"RMQ_CONF_enableBatchPush": "true"}
    made = plan(processes("4.5.1", **batches), wanted=processes("4.9.8", **batches))
    assert against(made) == [
        "brokers of 4.5.1 take no batches: unset enableBatchPush first (raftnode00-n0, raftnode00-n2, raftnode00-n1)"
    ]
    made = plan(processes("4.8.0", **batches), wanted=processes("4.9.8", **batches))
    assert against(made) == []


def test_an_upgrade_to_the_running_version_does_nothing() -> None:
    made = plan(processes("4.9.8"))
    assert made.lines() == ["orders: all 6 processes run 4.9.8"]
    assert (made.updates, made.before, against(made), rollback_command(made, "s")) == ((), (), [], "")
