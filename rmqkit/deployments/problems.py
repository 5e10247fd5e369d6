"""Find out why clients cannot send or receive although the brokers run, without writing anything.

A broker does not report whether it would accept a message. The checks here repeat its decisions from its
configuration, its metrics and the NameServers' routes, and list what they could not see. Only ``rmqkit status`` pays
for them: the waits of a test cluster write a message instead, and must also end while a fault is active.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from rmqkit.client.broker import BrokerClient, RuntimeInfo
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.protocol.bodies import READ_PERMISSION, SPECIAL_TYPES, WRITE_PERMISSION, SlaveCounts
from rmqkit.client.transport.connect import host_of
from rmqkit.client.transport.pool import Requester
from rmqkit.clock import unix_s
from rmqkit.cluster.peers import explain_unusable
from rmqkit.cluster.replication import Replication, mode_of
from rmqkit.cluster.status import (
    BrokerProblem,
    BrokerWarning,
    ClusterStatus,
    Findings,
    GroupStatus,
    PeerStatus,
    fetch_and_compare,
)
from rmqkit.errors import RmqkitError, error_summary, first_few, plural

TIMEOUT_S: Final = 2.0
CONFIRM_AFTER_S: Final = 1.0
"""How long a problem must last. A new topic reaches the NameServers one by one, and any broker is busy for a moment."""
DISK_WARNING_RATIO: Final = 0.8
SYSTEM_TOPIC: Final = "SELF_TEST_TOPIC"
"""Every broker has this topic, with both permissions (TopicConfigManager), so its route stands for all routes."""
TRY_SENDING: Final = (
    "to try it, run `rmqkit load produce --topic TOPIC --count 20` (docs/operations.md explains the errors)"
)
_WAITING_REMEDIES: Final = {
    "refilling": (
        'start the missing brokers, with their stores if those exist. See "A broker has lost its store" in '
        "docs/runbook.md"
    ),
    "damaged": 'start the other brokers, and keep all stores. See "A store is damaged" in docs/runbook.md',
    "log-diverged": 'stop the producers, and see "The logs have diverged" in docs/runbook.md',
}
SEND = ("send",)
RECEIVE = ("receive",)


def fetch_and_examine(pool: Requester, fetch: Callable[[], ClusterStatus]) -> ClusterStatus:
    """Return the status from ``fetch``, with the replicas that stay behind and the problems that last."""
    first = examine(pool, fetch_and_compare(fetch))
    if not first.problems:
        return first
    time.sleep(CONFIRM_AFTER_S)
    second = examine(pool, fetch_and_compare(fetch), earlier=first)
    # If all problems are new, they are reported: the cluster was not in order at either time.
    lasting = [problem for problem in second.problems if problem.key in {seen.key for seen in first.problems}]
    return second.with_problems(lasting or second.problems)


def examine(
    pool: Requester, status: ClusterStatus, *, earlier: ClusterStatus | None = None, topics: bool = True
) -> ClusterStatus:
    """Add the problems to a status that has metrics. ``earlier`` shows whether a slave that is behind is copying.

    ``topics`` also reads the lists of all topics, which can have megabytes.
    """
    before = {v.peer: v.position for group in (earlier.groups if earlier else ()) for v in group.peers}
    checks = [_check_registered(pool, status, name, address) for name, address in _unaccounted(status)]
    checks += [_check_routes(pool, status, server.address) for server in status.nameservers if not server.error]
    checks.append(_check_names(status))
    if topics:
        checks += [_find_closed_topics(pool, group) for group in status.groups]
    else:
        checks.append(["overdue messages, the permissions of single topics, and whether their copies agree"])
    for group in status.groups:
        moved = {v.peer.id for v in group.peers if before.get(v.peer) not in (None, v.position)}
        checks.append(_check_group(pool, group, mode_of(status.mode), moved))
        checks.append(_check_quorum(status, group))
    may_write = status.groups and not any(group.write_risk for group in status.groups)
    checks.append([f"sending; {TRY_SENDING}" if may_write else "sending"])
    return status.with_findings(checks)


def _master(group: GroupStatus) -> PeerStatus | None:
    """Return the only broker that serves as master. With none or several, the status shows a disagreement."""
    return next(view for view in group.peers if view.leads) if len(group.serving) == 1 else None


def _setting(view: PeerStatus, key: str, default: int) -> int:
    value = view.config.get(key, "")
    return int(value) if value.isdecimal() else default


def _is_on(view: PeerStatus, key: str) -> bool:
    return view.config.get(key) == "true"


def _is_before_5(view: PeerStatus) -> bool:
    """The keys tell nothing: a broker also reports those of its broker.conf that it does not know."""
    return view.runtime is not None and view.runtime.version.startswith(("V3_", "V4_"))


def _disk_limit(view: PeerStatus, key: str, default: int) -> float:
    """Return a limit of disk usage as a fraction. Only 5.x has keys for them, which can only lower them."""
    return (default if _is_before_5(view) else min(max(_setting(view, key, default), default - 55), default)) / 100


# ---- What the NameServers tell clients


def _unaccounted(status: ClusterStatus) -> list[tuple[str, str]]:
    """Return the group and address of each registered broker that is no peer, or that refused to report."""
    views = [view for group in status.groups for view in group.peers]
    known = {(view.peer.group, view.peer.address) for view in views if not view.refuses_requests}
    listed = {(name, at) for ns in status.nameservers for name, ids in ns.table.items() for at in ids.values()}
    if any(view.peer.service for view in views):  # a specification lists the groups, and others may share NameServers
        listed = {(name, address) for name, address in listed if name in {group.name for group in status.groups}}
    return sorted(listed - known)


def _check_registered(pool: Requester, status: ClusterStatus, name: str, address: str) -> Findings:
    """Explain a broker that clients are sent to, but that the status knows nothing about."""
    is_master = any(server.table.get(name, {}).get(0) == address for server in status.nameservers)
    blocks = SEND + RECEIVE if is_master else ()
    try:
        config = BrokerClient(pool, address, timeout_s=TIMEOUT_S).config()
    except RmqkitError as error:
        kind, cause, remedy = explain_unusable(address, error)
        if kind == "unreachable" and _is_dead_peer(status, name, address):
            return
        if host_of(address) in status.dead_hosts and kind == "unreachable":
            cause = f"{'the master' if is_master else 'a broker'} is registered on a host where nothing answers"
        # An account that may not read the configuration may still be allowed to send.
        yield BrokerProblem(name, kind, address, cause, remedy, blocks if kind == "unreachable" else ())
        return
    master = next((_master(group) for group in status.groups if group.name == name), None)
    if config.get("brokerName", name) != name:
        cause = f"a broker is registered at {address}, but the broker at that address belongs to {config['brokerName']}"
        remedy = "give each broker a brokerIP1 and listenPort at which clients reach it and no other broker"
        yield BrokerProblem(name, "wrong-address", address, cause, remedy, blocks)
    elif master is not None and config.get("brokerId") == "0":
        cause = (
            f"{master.peer.address} and {address} are both masters with the brokerName {name}, so consumers miss the "
            "messages of the one that their NameServer does not list"
        )
        remedy = "give each master its own brokerName; a slave needs brokerRole=SLAVE and a brokerId above 0"
        yield BrokerProblem(name, "duplicate-master", address, cause, remedy, RECEIVE)
    else:
        cause = f"the broker at {address} is registered in this group, but is not one of its peers"
        remedy = "if it has just started, ask again; otherwise, check that its brokerName and brokerId are unique"
        yield BrokerProblem(name, "unknown-broker", address, cause, remedy)


def _is_dead_peer(status: ClusterStatus, name: str, address: str) -> bool:
    """Return whether a silent address belongs to a peer that is down. NameServers list it for two more minutes."""
    for group in status.groups:
        hosts = {view.host for view in group.peers if view.peer.address is None and view.silence}
        if group.name == name and hosts:
            return host_of(address) in hosts or not status.has_quorum(group)
    return False


def _check_names(status: ClusterStatus) -> Findings:
    """Find groups with one name. A NameServer keeps one of their masters, but both clusters (RouteInfoManager)."""
    for group in status.groups:
        own = sorted({view.config.get("brokerClusterName", "") for view in group.peers} - {""})
        if len(own) > 1:
            yield (
                f"whether the brokers of {group.name} are in different clusters on purpose: {' and '.join(own)}. "
                "If they are one group, give them the same brokerClusterName, and then restart the NameServers"
            )
        elif server := next((ns for ns in status.nameservers if len(ns.clusters_of(group.name)) > 1), None):
            cause = (
                f"NameServer {server.address} lists this brokerName in the clusters "
                f"{' and '.join(server.clusters_of(group.name))}. It keeps one master for each name, so topics and "
                "clients go to the one that registered last"
            )
            remedy = (
                "restart the NameServers one by one, which is enough if the group has only moved to another cluster. "
                "If two clusters do use this brokerName, first give one of their groups another name"
            )
            yield BrokerProblem(group.name, "duplicate-name", server.address, cause, remedy)
    if not mode_of(status.mode).has_raft and not mode_of(status.mode).has_controllers:
        yield "a second master with the same brokerName and cluster. Compare the broker.conf files of your masters"


def _check_routes(pool: Requester, status: ClusterStatus, nameserver: str) -> Findings:
    """Find the masters that a NameServer does not offer to producers (RouteInfoManager.wipeWritePermOfBroker)."""
    masters = [master for master in map(_master, status.groups) if master]
    listed = [master for master in masters if status.group(master.peer.group).registered.get(nameserver)]
    yield from (_unregistered(master, nameserver) for master in masters if master not in listed)
    if not listed:
        return
    try:
        route = NameServerClient(pool, nameserver, timeout_s=TIMEOUT_S).topic_route(SYSTEM_TOPIC)
    except RmqkitError as error:
        yield f"the write permissions at NameServer {nameserver} ({error_summary(error)})"
        return
    for master in listed:
        name = master.peer.group
        queues = next((queues for queues in route.queues if queues.broker_name == name), None)
        if queues is None:
            yield f"the write permission of {name} at NameServer {nameserver}, which has no route for {SYSTEM_TOPIC}"
        elif not queues.is_writable and _setting(master, "brokerPermission", 6) & WRITE_PERMISSION:
            cause = f"NameServer {nameserver} lists its queues as read-only, as after `mqadmin wipeWritePerm`"
            remedy = f"run `mqadmin addWritePerm -n {nameserver} -b {name}`, or restart that NameServer"
            yield BrokerProblem(name, "write-permission-wiped", nameserver, cause, remedy, SEND)


def _unregistered(master: PeerStatus, nameserver: str) -> BrokerProblem:
    name = master.peer.id
    used = master.config.get("namesrvAddr") or "not set"
    remedy = (
        f"a broker registers every 30 s. If this lasts, check that the namesrvAddr of {name} ({used}) includes this "
        f"NameServer, that {name} can reach it, and that no second host runs {name}"
    )
    if _is_on(master, "enableSlaveActingMaster") and _setting(master, "totalReplicas", 1) > 1:
        # BrokerController.start, BrokerPreOnlineService
        remedy += (
            ". With enableSlaveActingMaster, a broker also stays isolated after its start until the acting master has "
            f"connected to {_replication_address(master)}"
        )
    cause = f"clients that ask NameServer {nameserver} do not find the master {name}"
    return BrokerProblem(master.peer.group, "master-not-registered", nameserver, cause, remedy, SEND)


# ---- What a broker checks before it stores a message


def _find_closed_topics(pool: Requester, group: GroupStatus) -> Findings:
    """List topics that are read-only, write-only or of one type. That is usually intended, so the group is healthy."""
    if group.leader is None or group.leader.address is None:
        return
    try:
        topics = BrokerClient(pool, group.leader.address, timeout_s=TIMEOUT_S).topic_configs()
    except RmqkitError as error:
        yield f"the permissions of the topics of {group.name} ({error_summary(error)})"
        return
    effects = {READ_PERMISSION: "no sends", WRITE_PERMISSION: "no reads", 0: "no sends or reads"}
    closed = [
        f"{name} (perm={topic.perm}: {effects[topic.perm]})"
        for name, topic in topics.items()
        if topic.perm in effects and not name.startswith("%DLQ%")  # dead letters are write-only in older versions
    ]
    if closed:
        yield (
            f"whether these topics of {group.name} are closed on purpose: {first_few(closed)}. "
            f"`mqadmin updateTopicPerm -b {group.leader.address} -t TOPIC -p 6` opens one"
        )
    if typed := [
        f"{name} ({topic.message_type})" for name, topic in topics.items() if topic.message_type in SPECIAL_TYPES
    ]:
        yield (
            f"whether producers send the right type to these topics of {group.name}: {first_few(typed)}. "
            "A proxy refuses plain messages there; send that type, or use a NORMAL topic"
        )


def _check_group(pool: Requester, group: GroupStatus, mode: Replication, moved: set[str]) -> Findings:
    yield from _check_disks(group, mode)
    yield from _check_heartbeats(group)
    if mode.has_raft:
        yield from _check_waiting(group)
        yield from _check_leader_log(group)
    master = _master(group)
    if master is None:
        return
    yield from _check_settings(master)
    if master.runtime is None:
        yield f"the load and the slaves of {group.name}/{master.peer.id}, which reported no metrics"
        return
    yield from _check_load(group, master, master.runtime)
    if not mode.has_raft:  # a Raft leader without a majority steps down
        yield from _check_slaves(pool, group, master, mode, moved)


def _check_quorum(status: ClusterStatus, group: GroupStatus) -> Findings:
    mode = mode_of(status.mode)
    if not mode.has_raft or status.has_quorum(group):
        return
    size = len(group.peers)
    needed = mode.acknowledged_copies(size)
    silent = [view.peer.id for view in group.peers if view.silence]
    answering = size - len(silent)
    cause = f"a leader needs {needed} of {plural(size, 'broker')}, but there is no answer from {' and '.join(silent)}"
    remedy = (
        f"bring back at least {plural(needed - answering, 'more broker')}, and keep every store; "
        "the group then elects a leader. If the brokers are running, check the network"
    )
    yield BrokerProblem(group.name, "no-quorum", group.name, cause, remedy, SEND)


def _check_waiting(group: GroupStatus) -> Findings:
    for view in group.peers:
        if view.waiting:
            kind, _, cause = view.waiting.partition(": ")
            remedy = _WAITING_REMEDIES.get(kind, f"read the log of {view.peer.id}")
            blocks = () if group.serving else SEND
            yield BrokerProblem(group.name, kind, view.peer.id, cause or kind, remedy, blocks)
        if view.repairs:
            cause = f"it has made {plural(view.repairs, 'repair')} to its store since it started"
            remedy = "Its log says what was damaged. Check its disk and memory."
            yield BrokerWarning("store-repaired", (f"{group.name}/{view.peer.id}",), cause, remedy)
        if view.peer == group.reported_leader and (late := view.config.get("rmqkitUnread", "").strip()):
            cause = f"it keeps expired messages, because these consumer groups have not read them: {late}"
            remedy = "Let them catch up, or delete them. The messages go when the disk is 75% full."
            yield BrokerWarning("unread-kept", (f"{group.name}/{view.peer.id}",), cause, remedy)


def _check_leader_log(group: GroupStatus) -> Findings:
    """Find a leader that has lacked committed messages for seconds, as after two empty brokers elected each other."""
    leader = next((view for view in group.peers if view.peer == group.reported_leader), None)
    if leader is not None and group.ahead and _lacks_log(leader, group):
        ahead = " and ".join(group.ahead)
        cause = f"the leader {leader.peer.id} lacks committed messages of {ahead}, and its next write can erase them"
        remedy = (
            f"stop the producers and {ahead}, and save the store of {ahead}. "
            'Then see "The logs have diverged" in docs/runbook.md'
        )
        yield BrokerProblem(group.name, "leader-behind", leader.peer.id, cause, remedy)


def _check_heartbeats(group: GroupStatus) -> Findings:
    """Find running brokers that the leading controller considers dead (ReplicasManager.sendHeartbeatToController)."""
    for view in group.peers:
        if view.is_heard is False and view.config:  # it runs, even if it was too slow to report its metrics
            peer = view.peer.id
            cause = f"{peer} runs, but the leading controller gets no heartbeats from it, so no failover can elect it"
            remedy = (
                f"list every controller in the controllerAddr of {peer} (now {view.peer.leadership_address}), not a "
                "Service or load balancer in front of them, and check that the broker reaches each one"
            )
            yield BrokerProblem(group.name, "no-heartbeats", peer, cause, remedy)


def _check_disks(group: GroupStatus, mode: Replication) -> Findings:
    """Compare each disk with the limits of DefaultMessageStore.CleanCommitLogService and DLedgerMmapFileStore."""
    ratios = {view.peer.id: view.runtime.fullest_disk_ratio if view.runtime else None for view in group.peers}
    limits = {v.peer.id: _disk_limit(v, "diskSpaceWarningLevelRatio", 90) for v in group.peers}
    full = {peer for peer, ratio in ratios.items() if ratio is not None and ratio > limits[peer]}
    no_quorum = mode.has_raft and len(group.peers) - len(full) < mode.acknowledged_copies(len(group.peers))
    for view in group.peers:
        peer = view.peer.id
        ratio = ratios[view.peer.id]
        limit = limits[peer]
        resume = min(_disk_limit(view, "diskSpaceCleanForciblyRatio", 85), limit)
        if ratio is None:
            yield from () if view.broker_error else (f"the disk of {group.name}/{peer}, which did not report it",)
        elif peer in full:
            cause = f"the disk of {peer} is {ratio:.0%} full, and a broker refuses messages above {limit:.0%}"
            remedy = (
                f"free or add space for {view.config.get('storePathRootDir', 'the store')} on {peer} until less than "
                f"{resume:.0%} is used; raising diskMaxUsedSpaceRatio does not help (docs/operations.md)"
            )
            if view.leads and (mode.has_raft or mode.has_controllers) and full == {peer} and len(group.peers) > 2:
                remedy = f"if the other brokers are in sync, stop {peer}, so that one of them leads. Then {remedy}"
            yield BrokerProblem(group.name, "disk-full", peer, cause, remedy, SEND if view.leads or no_quorum else ())
        elif ratio >= min(DISK_WARNING_RATIO, resume):
            cause = (
                f"its disk is {ratio:.0%} full. Once above {limit:.0%}, it refuses messages until below {resume:.0%}"
            )
            if _is_on(view, "cleanFileForciblyEnable"):
                cause += f". Above {resume:.0%}, it deletes even unread messages (cleanFileForciblyEnable=true)"
            yield BrokerWarning("disk-almost-full", (f"{group.name}/{peer}",), cause, "Free or add space.")


def _check_settings(master: PeerStatus) -> Findings:
    """Check the keys of BrokerConfig that close a broker (PullMessageProcessor, SendMessageProcessor)."""
    name = master.peer.group
    peer = master.peer.id
    update = f"`mqadmin updateBrokerConfig -b {master.peer.address} -k {{}} -v {{}}`, and correct its broker.conf"
    permission = _setting(master, "brokerPermission", 6)
    blocks = (() if permission & WRITE_PERMISSION else SEND) + (() if permission & READ_PERMISSION else RECEIVE)
    if blocks:
        cause = f"{peer} has brokerPermission={permission} (2 allows sends, 4 allows reads, 6 allows both)"
        remedy = f"unless the group is being retired, run {update.format('brokerPermission', 6)}"
        yield BrokerProblem(name, "broker-permission", peer, cause, remedy, blocks)
    key = "startAcceptSendRequestTimeStamp"
    wait_s = _setting(master, key, 0) / 1000 - unix_s()
    if wait_s > 0:
        cause = f"{peer} refuses sends for another {wait_s:,.0f} s, because of its {key}"
        yield BrokerProblem(name, "not-accepting-yet", peer, cause, f"wait, or run {update.format(key, 0)}", SEND)


def _check_load(group: GroupStatus, master: PeerStatus, info: RuntimeInfo) -> Findings:
    """Check the causes of "system busy" and "broker busy" (SendMessageProcessor.rejectRequest, BrokerFastFailure)."""
    peer = master.peer.id
    cause = ""
    locked_ms = info.number("pageCacheLockTimeMills")
    waited_ms = info.number("sendThreadPoolQueueHeadWaitTimeMills")
    if locked_ms > _setting(master, "osPageCacheBusyTimeOutMills", 1000):
        cause = f"the page cache of {peer} is busy: one write has been running for {locked_ms:,.0f} ms"
    elif info.table.get("remainTransientStoreBufferNumbs") == "0" and _is_on(master, "transientStorePoolEnable"):
        cause = f"{peer} has no free write buffer (transientStorePoolSize)"
    elif _is_on(master, "brokerFastFailureEnable") and waited_ms > _setting(master, "waitTimeMillsInSendQueue", 200):
        cause = f"{peer} is overloaded: sends wait {waited_ms:,.0f} ms, which is more than waitTimeMillsInSendQueue"
    if cause:
        remedy = f"check the disk (`iostat -x 1`), free memory and swapping on the host of {peer}, or send less"
        yield BrokerProblem(group.name, "busy", peer, cause, remedy, SEND)
    if peer in group.behind and info.dispatch_behind_bytes > 0:
        cause = f"{peer} has stored {info.dispatch_behind_bytes:,} bytes that are not in its consume queues yet"
        remedy = f"if this does not shrink, look for errors in the store.log of {peer}, and restart it"
        yield BrokerProblem(group.name, "dispatch-behind", peer, cause, remedy, RECEIVE)


# ---- Replication without Raft


def _replication_address(master: PeerStatus) -> str:
    """Return the address that slaves copy from (BrokerController.getHAServerAddr)."""
    port = _setting(master, "haListenPort", 0) or _setting(master, "listenPort", 10911) + 1
    return f"{master.config.get('brokerIP2') or master.config.get('brokerIP1')}:{port}"


def _required_copies(master: PeerStatus, mode: Replication) -> tuple[int, str]:
    """Return how many replicas must have a message, and the setting that says so (CommitLog.asyncPutMessage)."""
    if master.role != "SYNC_MASTER":
        return 1, ""
    if _is_before_5(master):
        return 2, "brokerRole=SYNC_MASTER"
    keys = ["inSyncReplicas"]
    if mode.has_controllers:
        keys = ["minInSyncReplicas", *(() if _is_on(master, "allAckInSyncStateSet") else keys)]
    elif _is_on(master, "enableSlaveActingMaster") and _is_on(master, "enableAutoInSyncReplicas"):
        keys = ["minInSyncReplicas"]
    return max((_setting(master, key, 1), f"{key}={_setting(master, key, 1)}") for key in keys)


@dataclass(frozen=True, slots=True)
class _Slaves:
    """How many slaves a master can count on, and why the others do not count."""

    in_sync: int
    cause: str = ""
    remedy: str = ""


def _check_slaves(
    pool: Requester, group: GroupStatus, master: PeerStatus, mode: Replication, moved: set[str]
) -> Findings:
    required, setting = _required_copies(master, mode)
    others = [view for view in group.peers if view is not master]
    if not others and required == 1:
        return
    peer = master.peer.id
    reported = None
    question = f"whether the slaves of {group.name}/{peer} are connected to {_replication_address(master)}"
    if not _is_before_5(master):
        try:
            reported = BrokerClient(pool, master.peer.address or "", timeout_s=TIMEOUT_S).slave_counts()
        except RmqkitError as error:
            yield f"{question} ({error_summary(error)})"
    slaves = _assess_slaves(group, master, moved, reported)
    if _is_before_5(master) and slaves.in_sync:
        yield f"{question}: RocketMQ 4 does not report it, so a lost connection shows only after the next send"
    if 1 + slaves.in_sync < required:
        cause = f"{peer} needs {plural(required - 1, 'slave')} in sync ({setting}), and has {slaves.in_sync}"
        remedy = slaves.remedy or (
            f"start the missing slaves of {group.name}, and wait until they have caught up. Without them, change that "
            "setting, and accept that messages may be lost"
        )
        yield BrokerProblem(
            group.name, "too-few-replicas", peer, ": ".join(filter(None, (cause, slaves.cause))), remedy, SEND
        )
    elif slaves.cause:
        yield BrokerProblem(group.name, "slave-not-in-sync", peer, slaves.cause, slaves.remedy)


def _assess_slaves(group: GroupStatus, master: PeerStatus, moved: set[str], reported: SlaveCounts | None) -> _Slaves:
    """Combine the positions of the slaves with the counts that a 5.x master has ``reported``."""
    running = [view for view in group.peers if view is not master and not view.broker_error]
    lagging = [view.peer.id for view in running if _lacks_log(view, group)]
    ahead = [view.peer.id for view in running if _is_ahead(view, master, group)]
    in_sync = sum(view.in_sync is not False and view.peer.id not in (*lagging, *ahead) for view in running)
    if reported is not None:
        # A master keeps a silent connection for 20 s, and may have slaves that this machine cannot reach.
        in_sync = min(in_sync, reported.in_sync) if lagging or ahead else reported.in_sync
    address = _replication_address(master)
    connect = (
        f"open {address} for the slaves in every firewall, and publish that port if the master is in a container. If "
        f"the address is wrong, set brokerIP2 on {master.peer.id}; a slave's haMasterAddress overrides it"
    )
    if ahead:
        cause = f"the log of {' and '.join(ahead)} is longer than that of the master, which has lost messages"
        return _Slaves(in_sync, cause, "save the slave's store before you change anything (docs/operations.md)")
    if stalled := [peer for peer in lagging if peer not in moved]:
        cause = f"nothing arrives at {' and '.join(stalled)} from the replication port {address}"
        return _Slaves(in_sync, f"{cause} (not connected, or stuck)", f"{connect}. If it is open, read the store.log")
    if reported is not None and reported.connected < len(running):
        absent = len(running) - reported.connected
        who = f"{absent} of the {len(running)} slaves" if len(running) > 1 else running[0].peer.id
        return _Slaves(in_sync, f"{who} {'is' if absent == 1 else 'are'} not connected to {address}", connect)
    if lagging:
        cause = f"the copy on {' and '.join(lagging)} grows, but is too far behind"
        return _Slaves(in_sync, cause, "wait; if the gap does not shrink, send less, or check the network and disks")
    return _Slaves(in_sync)


def _lacks_log(view: PeerStatus, group: GroupStatus) -> bool:
    """Return whether a replica is behind in its log, and not only in its consume queues."""
    undispatched = view.runtime.dispatch_behind_bytes if view.runtime else 0
    return (group.behind.get(view.peer.id) or 0) > undispatched


def _is_ahead(slave: PeerStatus, master: PeerStatus, group: GroupStatus) -> bool:
    """Return whether a slave has had a longer log than its master for seconds. Controllers repair that themselves."""
    return _lacks_log(master, group) and slave.in_sync is None and (slave.position or 0) > (master.position or 0)
