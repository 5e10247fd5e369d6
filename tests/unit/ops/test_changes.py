"""Tests of what a deploy or an upgrade changes, in which order, and when it is refused."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import pytest
from deploy_cases import HOSTS, IMAGE, PEERS, broker, nameserver, running

from rmqkit.errors import plural
from rmqkit.ops.changes import (
    Action,
    Batch,
    Change,
    DesiredProcess,
    RolloutPlan,
    UpgradePlan,
    compare,
    order_changes,
    refusals,
    rollback_command,
)
from rmqkit.ops.engine import NAMESERVER_GROUP, Container


def compared(wanted: list[DesiredProcess], present: list[Container], image_id: str = "sha256:1") -> list[Change]:
    return compare(wanted, present, {desired.host: image_id for desired in wanted})


def acts(changes: list[Change]) -> list[tuple[str, str]]:
    return [(change.action.value, change.service) for change in changes]


ALL = [
    *(nameserver(host, f"namesrv{n}") for n, host in enumerate(HOSTS)),
    *(broker(host, f"n{n}") for n, host in enumerate(HOSTS)),
]


def test_an_unchanged_deployment_has_no_steps() -> None:
    assert {act for act, _ in acts(compared(ALL, [running(process) for process in ALL]))} == {"keep"}


def test_a_changed_setting_only_recreates_its_brokers() -> None:
    wanted = [*ALL[:5], broker("c", "n2", RMQ_CONF_fileReservedTime="48")]
    changes = compared(wanted, [running(process) for process in ALL])
    (change,) = [change for change in changes if change.action is not Action.KEEP]
    assert str(change) == "c: recreate raftnode00-n2: fileReservedTime: not set → 48"


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ({"RMQ_CONF_x": "1"}, {"RMQ_CONF_x": "2"}, "x: 1 → 2"),
        ({"RMQ_CONF_x": "1"}, {}, "x is no longer set"),
        ({"RMQ_HEAP": "1g"}, {"RMQ_HEAP": "2g"}, "RMQ_HEAP: 1g → 2g"),
        ({"RMQ_CONF_secretKey": "old"}, {"RMQ_CONF_secretKey": "new"}, "secretKey changed"),
        ({"RMQ_JAVA_OPTS": ""}, {"RMQ_JAVA_OPTS": "-Dtls.server.keyPassword=new"}, "RMQ_JAVA_OPTS changed"),
    ],
)
def test_the_plan_explains_why_a_container_is_recreated(
    before: dict[str, str], after: dict[str, str], expected: str
) -> None:
    (change,) = compared([nameserver("a", "namesrv0", **after)], [running(nameserver("a", "namesrv0", **before))])
    assert change.action is Action.RECREATE
    assert change.reasons == (expected,)


def test_a_moved_store_is_shown_with_both_places() -> None:
    (change,) = compared(
        [replace(ALL[3], store="/srv/rocketmq/raftnode00-n0", hash="another")],
        [running(replace(ALL[3], store="orders_raftnode00-n0-data"))],
    )
    assert change.reasons == ("store: orders_raftnode00-n0-data → /srv/rocketmq/raftnode00-n0",)


def test_another_image_under_the_same_name_is_a_change() -> None:
    changes = compared(ALL, [running(process) for process in ALL], image_id="sha256:2")
    assert {change.action for change in changes} == {Action.RECREATE}
    assert changes[0].reasons == (f"image 1 → 2 ({IMAGE})",)


def test_a_broker_only_moves_to_another_host_on_request() -> None:
    wanted = [*ALL[:5], broker("d", "n2")]
    changes = compared(wanted, [running(process) for process in ALL])
    (change,) = [change for change in changes if change.action is not Action.KEEP]
    assert (change.action, change.host, change.before.host if change.before else "") == (Action.MOVE, "d", "c")
    assert refusals(changes, remove=False) == ["raftnode00-n2 runs on c but should run on d (use --remove)"]
    assert refusals(changes, remove=True) == []


def test_the_majority_of_a_group_never_moves_at_once() -> None:
    """An additional host moves replicas of a group, and the moved ones would only know each other."""
    wanted = [broker("d", "n0"), broker("a", "n1"), broker("b", "n2")]
    changes = compared(wanted, [running(process) for process in ALL[3:]])
    assert {change.action for change in changes} == {Action.MOVE}
    (against,) = refusals(changes, remove=True)
    assert against.startswith(
        "raftnode00-n0, raftnode00-n1, raftnode00-n2 would begin with empty stores: a majority of"
    )
    # A replica that is already missing counts too.
    changes = compared([broker("a", "n0"), broker("b", "n1"), broker("d", "n2")], [running(ALL[3]), running(ALL[5])])
    assert len(refusals(changes, remove=True)) == 1


def test_changing_the_size_of_a_group_is_refused() -> None:
    peers = f"{PEERS};n3-10.0.0.4:40914;n4-10.0.0.5:40915"
    wanted = [broker(host, f"n{n}", peers=peers) for n, host in enumerate((*HOSTS, "d", "e"))]
    against = refusals(compared(wanted, [running(process) for process in ALL[3:]]), remove=True)
    assert against == [
        (
            "RaftNode00 has the peers n0, n1, n2, and would have n0, n1, n2, n3, n4: "
            "DLedger cannot change the peers of a group"
        )
    ]


def test_changing_the_replication_mode_of_a_group_is_refused() -> None:
    before = broker("a", "n0")
    after = broker("a", "n0", RMQ_CONF_enableDLegerCommitLog="false", RMQ_CONF_enableControllerMode="true")
    (refusal,) = refusals(compared([after], [running(before)]), remove=False)
    assert refusal.startswith("RaftNode00 is in dledger mode, and its stores cannot be read in controller mode")


def test_a_majority_of_controllers_keeps_its_stores() -> None:
    """The number of controllers must stay, and a majority must keep their stores."""
    one, three = {"RMQ_CONF_controllerDLegerPeers": "n0-10.0.0.1:9877"}, {"RMQ_CONF_controllerDLegerPeers": PEERS}
    wanted = [nameserver(host, f"namesrv{n}", **three) for n, host in enumerate(HOSTS)]
    (refusal,) = refusals(compared(wanted, [running(nameserver("a", "namesrv0", **one))]), remove=False)
    assert refusal.startswith("the group of controllers has the peers n0, and would have n0, n1, n2")
    moved = [wanted[0], *(nameserver(host, f"namesrv{n}", **three) for n, host in enumerate(("d", "e"), 1))]
    (refusal,) = refusals(compared(moved, [running(process) for process in wanted]), remove=True)
    assert refusal.startswith("namesrv1, namesrv2 would begin with empty stores: a majority of the controllers")
    # Of two NameServers, only the first one has a controller.
    containers = [running(nameserver("a", "namesrv0", **one)), running(nameserver("b", "namesrv1"))]
    moved = [nameserver("d", "namesrv0", **one), nameserver("b", "namesrv1")]
    (refusal,) = refusals(compared(moved, containers), remove=True)
    assert refusal.startswith("namesrv0 would begin with empty stores: a majority of the controllers")


def test_a_broker_in_controller_mode_stays_on_its_host() -> None:
    settings = {"RMQ_CONF_enableDLegerCommitLog": "false", "RMQ_CONF_enableControllerMode": "true"}
    wanted = [broker(host, f"n{n}", **settings) for n, host in enumerate(("a", "b", "d"))]
    containers = [running(broker(host, f"n{n}", **settings)) for n, host in enumerate(HOSTS)]
    (refusal,) = refusals(compared(wanted, containers), remove=True)
    assert refusal.startswith("raftnode00-n2 would leave c, and the controllers would still list it there")


def test_a_new_address_of_a_peer_is_accepted() -> None:
    peers = PEERS.replace("10.0.0.3", "10.0.0.9")
    wanted = [broker(host, f"n{n}", peers=peers) for n, host in enumerate(HOSTS)]
    assert refusals(compared(wanted, [running(process) for process in ALL[3:]]), remove=False) == []


def test_other_raft_ports_are_refused_while_the_group_runs() -> None:
    wanted = [broker(host, f"n{n}", peers=PEERS.replace(":409", ":419")) for n, host in enumerate(HOSTS)]
    (refusal,) = refusals(compared(wanted, [running(process) for process in ALL[3:]]), remove=False)
    assert refusal.startswith("RaftNode00 would get other Raft ports")
    assert refusals(compared(wanted, [running(process, status="exited") for process in ALL[3:]]), remove=False) == []


def test_renaming_a_service_with_a_volume_is_refused() -> None:
    short = replace(ALL[3], service="n0")
    against = refusals(compared([ALL[3]], [running(short)]), remove=True)
    assert "n0 would be renamed to raftnode00-n0" in against[0]


def test_a_broker_never_gets_the_store_of_another_one() -> None:
    """Users and ports are numbered across all groups, so removing the first group would shift them."""
    wanted = [replace(process, user=f"2110{n}", hash="another") for n, process in enumerate(ALL[3:], 1)]
    containers = [running(replace(process, user=f"2110{n}")) for n, process in enumerate(ALL[3:], 4)]
    against = refusals(compared(wanted, containers), remove=True)
    assert len(against) == 3
    assert against[0] == (
        "raftnode00-n0 runs as user 21104, which owns its store, but would run as 21101: add and remove groups "
        "only at the end of the list"
    )


# ---- the order


def order(
    changes: list[Change], *, serving: tuple[str, ...] = (), leaders: Mapping[str, str] | None = None
) -> list[str]:
    return [str(batch) for batch in order_changes(changes, serving=serving, leaders=leaders or {}, hosts=HOSTS)]


def recreated(*wanted: DesiredProcess) -> list[Change]:
    return compared(list(wanted), [running(process) for process in wanted], image_id="sha256:2")


def test_a_first_deploy_starts_all_nameservers_and_then_all_brokers() -> None:
    assert order(compared(ALL, [])) == [
        "namesrv0 on a, namesrv1 on b, namesrv2 on c",
        "raftnode00-n0 on a, raftnode00-n1 on b, raftnode00-n2 on c",
    ]


def test_a_serving_group_is_changed_host_by_host_with_leaders_last() -> None:
    """The controllers have a leader, too. Its key is empty, as is the group of a NameServer."""
    assert order(
        recreated(*ALL), serving=("RaftNode00",), leaders={"RaftNode00": "n1", NAMESERVER_GROUP: "namesrv1"}
    ) == [
        "namesrv0 on a",
        "namesrv2 on c",
        "namesrv1 on b",
        "raftnode00-n0 on a",
        "raftnode00-n2 on c",
        "raftnode00-n1 on b",
    ]


def test_replicas_of_one_group_are_never_stopped_together() -> None:
    second = [broker(host, f"n{n}", group="RaftNode01") for n, host in enumerate(HOSTS)]
    both = ("RaftNode00", "RaftNode01")
    found = order(recreated(*ALL[3:], *second), serving=both, leaders={"RaftNode00": "n0", "RaftNode01": "n0"})
    assert found[0] == "raftnode00-n1 on b, raftnode01-n1 on b"
    assert found[-1] == "raftnode00-n0 on a, raftnode01-n0 on a"
    shared = [broker("a", "n0"), broker("a", "n1"), broker("b", "n2")]
    assert order(recreated(*shared), serving=("RaftNode00",), leaders={"RaftNode00": "n2"}) == [
        "raftnode00-n0 on a",
        "raftnode00-n1 on a",
        "raftnode00-n2 on b",
    ]


def test_stopped_brokers_are_started_before_others_are_stopped() -> None:
    wanted = [broker(host, f"n{n}", RMQ_CONF_x="1") for n, host in enumerate(HOSTS)]
    present = [running(ALL[3]), running(ALL[4]), running(ALL[5], status="exited")]
    assert order(compared(wanted, present), serving=("RaftNode00",), leaders={"RaftNode00": "n0"}) == [
        "raftnode00-n2 on c",
        "raftnode00-n1 on b",
        "raftnode00-n0 on a",
    ]


def never_two_of_a_group(found: list[Batch]) -> bool:
    """Whether no batch stops two replicas of one group."""
    for batch in found:
        groups = [change.group for change in batch.changes if change.group and change.interrupts]
        if len(groups) != len(set(groups)):
            return False
    return True


def test_no_step_stops_two_replicas_of_a_serving_group() -> None:
    changes = recreated(*ALL, *(broker(host, f"n{n}", group="RaftNode01") for n, host in enumerate(HOSTS)))
    for leader in ("n0", "n1", "n2"):
        both = {"RaftNode00": leader, "RaftNode01": "n1"}
        assert never_two_of_a_group(order_changes(changes, serving=tuple(both), leaders=both, hosts=HOSTS))
    # Verify the check itself: a group that is not serving is changed all at once, and the check detects that.
    assert not never_two_of_a_group(
        order_changes(changes, serving=("RaftNode01",), leaders={"RaftNode01": "n1"}, hosts=HOSTS)
    )


def test_unhealthy_brokers_are_changed_first() -> None:
    """This allows reverting a change that failed halfway."""
    leaders = {"RaftNode00": "n0"}
    found = order_changes(
        recreated(*ALL),
        serving=("RaftNode00",),
        leaders=leaders,
        hosts=HOSTS,
        unhealthy={("RaftNode00", "n2"), (NAMESERVER_GROUP, "namesrv1")},
    )
    assert [str(batch) for batch in found] == [
        "namesrv1 on b",
        "namesrv0 on a",
        "namesrv2 on c",
        "raftnode00-n2 on c",
        "raftnode00-n1 on b",
        "raftnode00-n0 on a",
    ]
    # The leader still comes last, even if it is unhealthy.
    found = order_changes(
        recreated(*ALL[3:]), serving=leaders, leaders=leaders, hosts=HOSTS, unhealthy={("RaftNode00", "n0")}
    )
    assert str(found[-1]) == "raftnode00-n0 on a"


def test_containers_missing_in_the_specification_are_removed() -> None:
    changes = compared(ALL, [running(process) for process in [*ALL, broker("a", "n0", group="RaftNode09")]])
    assert acts(changes)[-1] == ("remove", "raftnode09-n0")


def test_a_stopped_container_is_started_without_interruption() -> None:
    (change,) = compared([ALL[3]], [running(ALL[3], status="exited")])
    assert (change.action, change.interrupts) == (Action.START, False)
    assert "exit code 137" in change.reasons[0]


# ---- upgrades


GROUP = "RaftNode00"
LEADERS = {GROUP: "n1"}


def at_version(desired: DesiredProcess, version: str) -> DesiredProcess:
    """Return the same process with another version, as a rendered folder would define it."""
    labels = {**desired.labels, "rmqkit.version": version}
    return replace(desired, labels=labels, image=f"rmqkit/rocketmq:{version}", hash=f"{desired.hash} of {version}")


def processes(version: str, **settings: str) -> list[DesiredProcess]:
    found = [nameserver(host, f"namesrv{n}") for n, host in enumerate(HOSTS)]
    found += [broker(host, f"n{n}", **settings) for n, host in enumerate(HOSTS)]
    return [at_version(change, version) for change in found]


def plan(
    before: list[DesiredProcess] | list[Container],
    after: str = "4.9.8",
    *,
    wanted: list[DesiredProcess] | None = None,
    leaders: dict[str, str] | None = None,
    unhealthy: tuple[tuple[str, str], ...] = (),
) -> UpgradePlan:
    present = [running(process) if isinstance(process, DesiredProcess) else process for process in before]
    asked = wanted if wanted is not None else processes(after)
    leaders = LEADERS if leaders is None else leaders
    changes = compare(asked, present, {})
    order = order_changes(changes, serving=leaders, leaders=leaders, hosts=HOSTS, unhealthy=unhealthy)
    return UpgradePlan("orders", after, RolloutPlan(tuple(changes), tuple(order), leaders, unhealthy))


def objections(
    made: UpgradePlan, *, replicas: int = 3, allow_untested: bool = True, production: bool = False
) -> list[str]:
    return made.objections(group_sizes={GROUP: replicas}, allow_untested=allow_untested, production=production)


def test_the_upgrade_plan_shows_steps_and_leader_changes() -> None:
    made = plan(processes("4.8.0"))
    assert made.old_versions == ("4.8.0",)
    assert made.lines()[:7] == [
        "orders: 4.8.0 → 4.9.8: 6 of 6 processes, one host at a time",
        "  1  namesrv0 on a",
        "  2  namesrv1 on b",
        "  3  namesrv2 on c",
        "  4  raftnode00-n0 on a",
        "  5  raftnode00-n2 on c",
        "  6  raftnode00-n1 on b; it leads RaftNode00: another broker takes over first",
    ]
    assert objections(made) == []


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
    assert rollback_command(plan(half), "c.yaml", preferred=("4.5.1",)) == "rmqkit upgrade c.yaml --version 4.5.1"
    assert rollback_command(back, "c.yaml") == "rmqkit upgrade c.yaml --version 4.9.8"


def test_an_upgrade_changes_the_version_and_nothing_else() -> None:
    wanted = processes("4.9.8", RMQ_CONF_fileReservedTime="48")
    objected = objections(plan(processes("4.8.0"), wanted=wanted))
    assert len(objected) == 3
    assert objected[0] == "raftnode00-n0 has other changes, too: fileReservedTime: not set → 48"


def test_an_upgrade_needs_a_complete_deployment() -> None:
    assert objections(plan(processes("4.8.0")[:5])) == [
        "raftnode00-n2 does not run on c: before an upgrade, all processes must be in place"
    ]


def test_an_unhealthy_or_too_small_group_is_not_upgraded() -> None:
    made = plan(processes("4.8.0"), leaders={})
    assert objections(made) == ["RaftNode00 has no working leader: an upgrade cannot keep it available"]
    for replicas in (1, 2):
        assert objections(plan(processes("4.8.0")), replicas=replicas) == [
            f"RaftNode00 has {plural(replicas, 'replica')}: stopping one would lose the quorum"
        ]
    assert objections(plan(processes("4.8.0")), replicas=5) == []


def test_production_only_accepts_tested_upgrade_paths() -> None:
    made = plan(processes("4.6.0"))
    (objected,) = objections(made, production=True, allow_untested=False)
    assert objected.startswith("4.6.0 and 4.9.8 in one group: not tested: do so in staging")
    assert objected.endswith("; use --allow-untested to upgrade anyway")
    assert objections(made, production=True, allow_untested=True) == []
    assert objections(made, production=False, allow_untested=False) == []


def test_batch_replication_is_refused_between_incompatible_versions() -> None:
    batches = {"RMQ_CONF_enableBatchPush": "true"}
    made = plan(processes("4.5.1", **batches), wanted=processes("4.9.8", **batches))
    assert objections(made) == [
        (
            "brokers of 4.5.1 do not accept batches: unset enableBatchPush first "
            "(raftnode00-n0, raftnode00-n2, raftnode00-n1)"
        )
    ]
    made = plan(processes("4.8.0", **batches), wanted=processes("4.9.8", **batches))
    assert objections(made) == []


def test_an_upgrade_to_the_running_version_does_nothing() -> None:
    made = plan(processes("4.9.8"))
    assert made.lines() == ["orders: all 6 processes run 4.9.8"]
    assert (made.updates, made.old_versions, objections(made), rollback_command(made, "s")) == ((), (), [], "")
