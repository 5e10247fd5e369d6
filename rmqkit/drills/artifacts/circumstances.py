"""Ask the cluster of a failed run for everything that tells the known bugs apart."""

import re
import tarfile
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace

from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import PeerSet
from rmqkit.cluster.spec.broker_conf import broker_config
from rmqkit.cluster.spec.spec import PROXY_SERVICE
from rmqkit.drills.artifacts.collect import MAX_LINES, read_log_tails
from rmqkit.drills.artifacts.locate import LocationReport, MessageState
from rmqkit.drills.bugs.catalog import known_bugs
from rmqkit.drills.bugs.matching import Circumstances, Loss, may_affect
from rmqkit.drills.checks.availability import FaultInterval, fault_intervals
from rmqkit.errors import RmqkitError
from rmqkit.history import Event, History, Outcome, SendRecord
from rmqkit.history.history import ELECTED, PROBE_ACKED

_MARGIN_NS = 3e9
"""How long before or after a fault an acknowledgement counts as made during it."""
_ASYNC_FLUSH_NS = 11e9
"""With little traffic, ASYNC_FLUSH writes only every 10 s (flushCommitLogThoroughInterval)."""


def read_circumstances(
    cluster: Cluster, history: History, locations: LocationReport | None = None, *, output: Iterable[str] = ()
) -> Circumstances:
    """Return the circumstances of a run, without what cannot be read. ``output`` is that of the user's command."""
    version, config = _version_and_config(cluster)
    signatures = [signature for bug in known_bugs().values() for signature in bug.match]
    patterns = {signature.log for signature in signatures if signature.log}

    def search(text: str) -> Counter[str]:
        spans = {match.span() for pattern in patterns for match in re.finditer(pattern, text)}
        return Counter(text[start:end] for start, end in sorted(spans))

    of_all_groups = search("\n".join(deque(output, MAX_LINES)))
    if cluster.backend and PROXY_SERVICE in cluster.services:
        with suppress(RmqkitError):
            lines = cluster.backend.logs(cluster.process_id_of(PROXY_SERVICE), tail=MAX_LINES)
            of_all_groups |= search("\n".join(lines))
    by_group: dict[str, Counter[str]] = defaultdict(Counter)
    logged = of_all_groups.copy()
    for peer in cluster.peers:
        with suppress(RmqkitError, OSError, tarfile.TarError):
            files = cluster.backend.log_files(cluster.process_id_of(peer)) if cluster.backend else ()
            for _, content in read_log_tails(files):
                by_group[peer.group] += search(content.decode(errors="replace"))
        logged |= by_group[peer.group]
    release = re.search(r"\d+\.\d+\.\d+", version)
    return Circumstances(
        release=release[0] if release else "",
        mode=cluster.spec.mode if cluster.spec else cluster.peer_set.replication.name,
        fixes="rmqkitFixes" in config or bool(cluster.spec and cluster.spec.fixes),
        config={key: config[key] for signature in signatures for key in signature.config if key in config},
        logged=dict(logged),
        logged_by_group={group: dict(texts | of_all_groups) for group, texts in by_group.items()},
        losses=group_losses(locations, history, cluster.peer_set, config) if locations else (),
    )


def _version_and_config(cluster: Cluster) -> tuple[str, dict[str, str]]:
    version = ""
    config = {}
    for peer in cluster.peers:
        with suppress(RmqkitError):
            config = dict(cluster.broker(peer).config())
            version = cluster.broker(peer).runtime_info().version.replace("_", ".")
            break
    if not cluster.peer_set.replication.no_election_reason:
        config.pop("brokerRole", None)  # an election has replaced the configured role
    if cluster.spec is not None:
        config |= broker_config(cluster.spec, *cluster.spec.all_peers()[0])
    with suppress(RmqkitError):
        info = cluster.build_info()
        if info:
            version = info.rocketmq_version
    return version, config


def group_losses(
    locations: LocationReport, history: History, peers: PeerSet, config: Mapping[str, str]
) -> tuple[Loss, ...]:
    """Group lost messages by their location, by the faults at their acknowledgement, and by what allows their loss."""
    sends = history.sends({place.message_id for place in locations.places})
    acks = {send.message_id: send for send in sends if send.outcome is Outcome.ACKNOWLEDGED}
    faults = fault_intervals(event for event in history.fault_events if event.step != PROBE_ACKED)  # until undone
    elections = [event for event in history.fault_events if event.step == ELECTED]
    workloads = {record.topic: record.workload for record in history.workloads}
    losses = Counter({Loss("not searched for"): locations.left_out})
    for place in locations.places:
        searched = {view.peer.rpartition("/")[0] for view in place.views}
        loss = Loss(str(place.kind), place.peers, group=searched.pop() if len(searched) == 1 else "")
        ack = acks.get(place.message_id)
        if ack:
            during = [fault for fault in faults if _is_during(ack.end_ns, fault) and may_affect(fault, loss.group)]
            members = peers.named(loss.group or None)
            others = {name for name, peer in members.items() if peer.address != ack.address}
            replacing = [fault for fault in during if _elects(fault, others, elections)]
            loss = replace(loss, during=_kinds(during), replaced_by=_kinds(replacing))
            loss = replace(loss, delayed=ack.delay_ms != 0, workload=workloads.get(ack.topic, ""))
            if place.kind is MessageState.DATA_LOSS:
                groups = [loss.group] if loss.group else peers.groups  # if it is unknown, all must allow the loss
                reasons = [_allowed(ack, faults, elections, peers, config, group=group) for group in groups]
                loss = replace(loss, allowed=reasons[0] if all(reasons) else "")
        losses[loss] += 1
    return tuple(replace(loss, count=count) for loss, count in losses.items() if count)


def _is_during(at_ns: int, fault: FaultInterval) -> bool:
    return fault.start_ns - _MARGIN_NS <= at_ns <= (fault.end_ns or at_ns) + _MARGIN_NS


def _elects(fault: FaultInterval, brokers: Set[str], elections: Sequence[Event]) -> bool:
    """Return whether one of these brokers was elected during a fault."""
    return any(not brokers.isdisjoint(event.brokers) and _is_during(event.at_ns, fault) for event in elections)


def _kinds(faults: Iterable[FaultInterval]) -> tuple[str, ...]:
    return tuple(sorted({fault.kind for fault in faults}))


def _allowed(
    ack: SendRecord,
    faults: Iterable[FaultInterval],
    elections: Sequence[Event],
    peers: PeerSet,
    config: Mapping[str, str],
    *,
    group: str,
) -> str:
    """Return why the configuration allows ``group`` to lose a message in one of these faults; "" if it does not."""
    mode = peers.replication
    members = peers.named(group)
    # Some clients do not report the broker that answered.
    leaders = {name for name, peer in members.items() if peer.address == ack.address} or set(members)
    copies = 1 if mode.no_election_reason else mode.acknowledged_copies(len(members))  # slaves give nothing back
    flush_ns = _MARGIN_NS if mode.has_raft else _ASYNC_FLUSH_NS
    for fault in faults:
        hit = members.keys() & set(fault.brokers)
        elected = _elects(fault, members.keys(), elections)
        if (hit or elected) and _is_during(ack.end_ns, fault) and (setting := mode.single_copy_setting(config)):
            return f"had been acknowledged around a fault; with {setting}, a master need not wait for a slave"
        unsynced = config.get("flushDiskType") == "ASYNC_FLUSH" and -_MARGIN_NS < fault.start_ns - ack.end_ns < flush_ns
        if fault.kind == "power-cut" and len(hit) >= copies and hit & leaders and unsynced:
            return "had been acknowledged just before a power failure; ASYNC_FLUSH does not wait for the disk"
    return ""
