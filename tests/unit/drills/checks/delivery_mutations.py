"""Mutations of deliveries, delayed messages and transactions. See also ``mutations``."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random

from mutations import (
    DOUBT_MUTATIONS,
    MUTATIONS,
    complete_replicas,
    first_offsets,
    mutation,
    pick,
    plain_acked,
    remove_read,
)
from simulation import ACKED, MS, REFUSED, UNKNOWN, S, SimulatedRun

from rmqkit.history import COMMIT, HALF, ROLLBACK, OffsetRecord, SendRecord

__all__ = ["DOUBT_MUTATIONS", "MUTATIONS"]


# ---- consumers


@mutation("consumer-lost")
def a_drained_group_missed_a_message(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    if any(queue_range.first for queue_range in run.ranges):
        return None
    received = {(receive.consumer.partition("/")[0], receive.message_id) for receive in run.receives}
    groups = [end.consumer_group for end in run.consumers if end.drained]
    choices = [(g, s) for g in groups for s in plain_acked(run) if (g, s.message_id) in received]
    if not (chosen := pick(choices, random)):
        return None
    group, lost = chosen[0], chosen[1].message_id
    run.receives = [r for r in run.receives if (r.consumer.partition("/")[0], r.message_id) != (group, lost)]
    return run


@mutation("vanished")
def a_delivered_message_is_on_no_replica(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    if any(queue_range.first for queue_range in run.ranges) or not all(run.readers.values()):
        return None
    required = {s.message_id for s in run.sends if s.outcome is ACKED and s.transaction in ("", COMMIT)}
    read_ns = min((queue_range.at_ns for queue_range in run.ranges), default=0)
    sent = {s.message_id for s in run.sends} - required
    if not (lost := pick([r.message_id for r in run.receives if r.message_id in sent and r.at_ns < read_ns], random)):
        return None
    run.reads = [read for read in run.reads if read.message_id != lost]
    return run


@mutation("misplaced")
def a_delivery_has_the_offset_of_another_message(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    sent = {send.message_id for send in run.sends}
    stored = {(read.replica, read.message_id) for read in run.reads}
    choices = [
        (receive, read)
        for receive in run.receives
        for read in run.reads
        if receive.message_id in sent - {read.message_id}
        and read.replica in complete_replicas(run)
        and (read.replica, receive.message_id) in stored
    ]
    if not (chosen := pick(choices, random)):
        return None
    receive, read = chosen
    run.receives.append(replace(receive, queue=read.queue, offset=read.offset))
    return run


@mutation("out-of-order")
def two_messages_of_a_queue_are_swapped(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    first: dict[tuple[str, int, int], int] = {}
    for number, receive in sorted(enumerate(run.receives), key=lambda pair: pair[1].at_ns):
        if receive.offset >= 0:
            first.setdefault((receive.consumer.partition("/")[0], receive.queue, receive.offset), number)
    pairs = [(at, first[g, q, o + 1]) for (g, q, o), at in first.items() if (g, q, o + 1) in first]
    if not (chosen := pick(pairs, random)):
        return None
    one, other = (run.receives[number] for number in chosen)
    # Move every delivery of the first offset after all deliveries of the other one.
    late_ns = max(receive.at_ns for receive in run.receives) + S
    place = (one.consumer.partition("/")[0], one.queue, one.offset)
    run.receives = [
        receive
        for receive in run.receives
        if (receive.consumer.partition("/")[0], receive.queue, receive.offset) != place
    ]
    run.receives.append(replace(one, at_ns=late_ns))
    return run if other.at_ns < late_ns else None


@mutation("out-of-order")
def two_messages_of_a_key_are_swapped(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    send_counts = Counter(send.message_id for send in run.sends)
    keyed = [s for s in plain_acked(run) if s.sharding_key and send_counts[s.message_id] == 1]
    groups = {receive.consumer.partition("/")[0] for receive in run.receives}
    received = {(receive.consumer.partition("/")[0], receive.message_id) for receive in run.receives}
    pairs = [
        (group, one, other)
        for group in sorted(groups)
        for one in keyed
        for other in keyed
        if one.sharding_key == other.sharding_key
        and one.end_ns <= other.start_ns
        and {(group, one.message_id), (group, other.message_id)} <= received
    ]
    if not (chosen := pick(pairs, random)):
        return None
    group, one, _ = chosen
    deliveries = [r for r in run.receives if r.consumer.partition("/")[0] == group and r.message_id == one.message_id]
    run.receives = [delivery for delivery in run.receives if delivery not in deliveries]
    late_ns = max(delivery.at_ns for delivery in [*run.receives, *deliveries]) + S
    # This client does not report queues and offsets.
    run.receives.append(replace(deliveries[0], at_ns=late_ns, queue=-1, offset=-1))
    return run


@mutation("offset-moved-back")
def a_committed_offset_moves_back(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    latest: dict[tuple[str, int], OffsetRecord] = {}
    for record in sorted(run.offsets, key=lambda offset: (offset.end_ns, offset.offset)):
        latest[record.consumer_group, record.queue] = record
    choices = [record for record in latest.values() if record.offset > 0]
    if (chosen := pick(choices, random)) is None:
        return None
    back = random.randrange(chosen.offset)
    run.offsets.append(replace(chosen, offset=back, start_ns=chosen.end_ns + MS, end_ns=chosen.end_ns + 2 * MS))
    return run


# ---- delayed and transactional messages


def delayed_sends(run: SimulatedRun) -> list[SendRecord]:
    return [send for send in run.sends if send.delay_ms and send.outcome is not REFUSED]


@mutation("delayed-early")
def a_delayed_message_is_delivered_early(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    started: dict[str, SendRecord] = {}
    for send in delayed_sends(run):
        started.setdefault(send.message_id, send)
    choices = [n for n, receive in enumerate(run.receives) if receive.message_id in started]
    if (chosen := pick(choices, random)) is None:
        return None
    send = started[run.receives[chosen].message_id]
    share = random.uniform(0.0, 0.98)
    run.receives[chosen] = replace(
        run.receives[chosen], at_ns=send.start_ns + int(send.delay_ms * MS * share), queue=-1, offset=-1
    )
    return run


@mutation("delayed-lost")
def a_delayed_message_is_missing_on_one_replica(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    read_ns = min(queue_range.at_ns for queue_range in run.ranges) if run.ranges else 0
    due = [s for s in delayed_sends(run) if s.outcome is ACKED and s.start_ns + (s.delay_ms + 11_000) * MS < read_ns]
    choices = [(r, s) for r in complete_replicas(run) for s in due if not any(first_offsets(run, r).values())]
    if not (chosen := pick(choices, random)):
        return None
    remove_read(run, chosen[0], chosen[1].message_id)
    return run


@mutation("delayed-lost")
def a_drained_group_missed_a_delayed_message(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    if any(queue_range.first for queue_range in run.ranges):
        return None
    choices = [
        (end.consumer_group, send)
        for end in run.consumers
        for send in delayed_sends(run)
        if end.drained and send.outcome is ACKED and send.start_ns + (send.delay_ms + 11_000) * MS < end.at_ns
    ]
    if not (chosen := pick(choices, random)):
        return None
    group, lost = chosen[0], chosen[1].message_id
    run.receives = [r for r in run.receives if (r.consumer.partition("/")[0], r.message_id) != (group, lost)]
    return run


@mutation("transaction-unresolved")
def a_half_message_is_never_resolved(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    halves = {s.message_id: s for s in run.sends if s.transaction == HALF and s.outcome is ACKED}
    read_ns = min((queue_range.at_ns for queue_range in run.ranges), default=0)
    if any(queue_range.first for queue_range in run.ranges):
        return None
    committed = {s.message_id for s in run.sends if s.transaction == COMMIT}
    rolled_back = {s.message_id for s in run.sends if s.transaction == ROLLBACK}
    choices = [mid for mid, s in halves.items() if mid in committed - rolled_back and s.end_ns + 181 * S < read_ns]
    if (chosen := pick(choices, random)) is None:
        return None
    run.sends = [
        replace(s, outcome=UNKNOWN) if (s.message_id, s.transaction) == (chosen, COMMIT) else s for s in run.sends
    ]
    run.reads = [read for read in run.reads if read.message_id != chosen]
    run.receives = [receive for receive in run.receives if receive.message_id != chosen]
    return run
