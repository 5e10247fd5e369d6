"""Mutations that inject one defect into a passing run, for each kind of finding.

A mutation changes a copy of the run, or returns None if it does not apply. This module shares no code with
``rmqkit.drills.checks``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from random import Random

from simulation import ACKED, ADDRESSES, MS, REFUSED, UNKNOWN, S, SimulatedRun

from rmqkit.history import COMMIT, ROLLBACK, Event, RangeRecord, ReadRecord, SendRecord

Mutation = Callable[[SimulatedRun, Random], SimulatedRun | None]
MUTATIONS: dict[str, tuple[str, Mutation]] = {}
"""For the name of each mutation: the kind of violation that it must cause, and its function."""
OTHER_TOPIC = "another topic"
DOUBT_MUTATIONS: dict[str, tuple[str, Mutation]] = {}
"""The same for mutations that must cause a doubt. They apply only to runs that must pass."""


def mutation(kind: str, *, registry: dict[str, tuple[str, Mutation]] = MUTATIONS) -> Callable[[Mutation], Mutation]:
    """Register a mutation that causes a finding of ``kind``."""

    def register(mutate: Mutation) -> Mutation:
        registry[mutate.__name__] = (kind, mutate)
        return mutate

    return register


# ---- helpers that select records to change


def complete_replicas(run: SimulatedRun) -> list[str]:
    return [name for name, complete in run.readers.items() if complete]


def first_offsets(run: SimulatedRun, replica: str) -> dict[int, int]:
    return {queue_range.queue: queue_range.first for queue_range in run.ranges if queue_range.replica == replica}


def is_retained(run: SimulatedRun, replica: str, send: SendRecord) -> bool:
    """Return whether the replica must still hold this message, despite retention."""
    first = first_offsets(run, replica)
    return first.get(send.queue, 0) <= send.offset if send.offset >= 0 else not any(first.values())


def plain_acked(run: SimulatedRun) -> list[SendRecord]:
    return [s for s in run.sends if s.outcome is ACKED and not s.delay_ms and not s.transaction]


def unused_offset(run: SimulatedRun) -> int:
    return max((read.offset for read in run.reads), default=0) + 100


def pick(choices: list, random: Random):  # type: ignore[no-untyped-def,type-arg]
    return random.choice(choices) if choices else None


def remove_read(run: SimulatedRun, replica: str, message_id: str) -> None:
    run.reads = [read for read in run.reads if (read.replica, read.message_id) != (replica, message_id)]


# ---- replicas


@mutation("acknowledged-lost")
def one_message_is_missing_on_one_replica(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    choices = [(r, s) for r in complete_replicas(run) for s in plain_acked(run) if is_retained(run, r, s)]
    # If a message was stored several times, retention may have deleted one copy but not another.
    choices = [(r, s) for r, s in choices if s.offset >= 0 or not any(first_offsets(run, r).values())]
    if not (chosen := pick(choices, random)):
        return None
    remove_read(run, chosen[0], chosen[1].message_id)
    return run


@mutation("acknowledged-lost")
def only_an_earlier_reading_has_a_message(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    earlier = list(run.reads)
    if one_message_is_missing_on_one_replica(run, random) is None:
        return None
    run.reads = earlier + run.reads
    run.ranges += [replace(item, at_ns=item.at_ns + S, reads_before=len(earlier)) for item in run.ranges]
    return run


@mutation("acknowledged-lost")
def the_tail_of_a_queue_is_missing_on_one_replica(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    choices = [
        (r, s) for r in complete_replicas(run) for s in plain_acked(run) if s.offset >= 0 and is_retained(run, r, s)
    ]
    if not (chosen := pick(choices, random)):
        return None
    replica, send = chosen
    ids = {
        read.message_id
        for read in run.reads
        if read.replica == replica and read.queue == send.queue and read.offset >= send.offset
    }
    run.reads = [read for read in run.reads if read.replica != replica or read.message_id not in ids]
    return run


def lose_start_of_queue(run: SimulatedRun, replica: str, send: SendRecord, *, log_start: int) -> SimulatedRun:
    """Let the replica's queue begin after ``send``, and say so, as a broker does that has lost a consume queue."""
    place = (replica, send.queue)
    run.reads = [read for read in run.reads if (read.replica, read.queue) != place or read.offset > send.offset]
    remove_read(run, replica, send.message_id)
    run.ranges = [
        replace(item, first=send.offset + 1, log_start=log_start) if (item.replica, item.queue) == place else item
        for item in run.ranges
    ]
    return run


def untrimmed_receipts(run: SimulatedRun) -> list[tuple[str, SendRecord]]:
    replicas = [r for r in complete_replicas(run) if first_offsets(run, r) and not any(first_offsets(run, r).values())]
    return [(r, s) for r in replicas for s in plain_acked(run) if s.offset >= 0]


@mutation("acknowledged-lost")
def a_queue_begins_late_although_the_log_is_whole(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    chosen = pick(untrimmed_receipts(run), random)
    return lose_start_of_queue(run, *chosen, log_start=0) if chosen else None


@mutation("acknowledged-lost")
def a_queue_begins_late_and_retention_ran_before_the_run(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    chosen = pick([(r, s) for r, s in untrimmed_receipts(run) if s.log_position > 0], random)
    return lose_start_of_queue(run, *chosen, log_start=1) if chosen else None


@mutation("acknowledged-lost")
def a_queue_begins_late_although_older_messages_are_left(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    """The receipts have no positions, so only the other queues contradict the broker."""
    run.sends = [replace(send, log_position=-1) for send in run.sends]
    placed = [send for send in plain_acked(run) if send.offset >= 0]
    choices = [
        (r, s) for r, s in untrimmed_receipts(run) if any(o.queue != s.queue and o.end_ns < s.start_ns for o in placed)
    ]
    chosen = pick(choices, random)
    return lose_start_of_queue(run, *chosen, log_start=1) if chosen else None


@mutation("acknowledged-lost")
def a_committed_transaction_is_missing_on_one_replica(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    committed = [s for s in run.sends if s.transaction == COMMIT and s.outcome is ACKED]
    choices = [(r, s) for r in complete_replicas(run) for s in committed if not any(first_offsets(run, r).values())]
    if not (chosen := pick(choices, random)):
        return None
    remove_read(run, chosen[0], chosen[1].message_id)
    return run


@mutation("acknowledged-lost")
def an_id_sent_to_two_topics_is_stored_in_one_only(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    if not complete_replicas(run) or not (twin := pick(plain_acked(run), random)):
        return None
    # This client does not report queues and offsets.
    run.sends.append(replace(twin, topic=OTHER_TOPIC, queue=-1, offset=-1))
    read_ns = max(queue_range.at_ns for queue_range in run.ranges) if run.ranges else 0
    run.ranges += [RangeRecord(replica, OTHER_TOPIC, 0, 0, 0, read_ns) for replica in run.readers if read_ns]
    return run


@mutation("misplaced")
def a_receipt_names_another_place(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    stored = {(read.replica, read.message_id) for read in run.reads}
    choices = [
        number
        for number, send in enumerate(run.sends)
        if send.outcome is ACKED
        and send.offset >= 0
        and not send.delay_ms
        and not send.transaction
        and any((replica, send.message_id) in stored for replica in complete_replicas(run))
    ]
    if (chosen := pick(choices, random)) is None:
        return None
    run.sends[chosen] = replace(run.sends[chosen], offset=unused_offset(run))
    return run


def add_reads(run: SimulatedRun, random: Random, message_id: str | None) -> SimulatedRun | None:
    """Add the message at an unused offset on some replicas."""
    if message_id is None:
        return None
    offset = unused_offset(run)
    replicas = sorted(run.readers)
    for replica in random.sample(replicas, random.randint(1, len(replicas))):
        run.reads.append(ReadRecord(replica, message_id, run.sends[0].topic, 0, offset))
    return run


@mutation("phantom")
def an_unsent_message_is_stored(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    return add_reads(run, random, f"{run.prefixes[0]}9-{random.randrange(10**6)}")


@mutation("phantom")
def a_refused_message_is_stored(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    possible = {send.message_id for send in run.sends if send.outcome is not REFUSED}
    refused = sorted({send.message_id for send in run.sends} - possible)
    return add_reads(run, random, pick(refused, random))


@mutation("phantom")
def a_rolled_back_message_is_stored(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    committed = {send.message_id for send in run.sends if send.transaction == COMMIT}
    rolled_back = {s.message_id for s in run.sends if s.transaction == ROLLBACK and s.outcome is ACKED}
    return add_reads(run, random, pick(sorted(rolled_back - committed), random))


@mutation("phantom")
def an_unsent_message_is_delivered(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    if (template := pick(run.receives, random)) is None:
        return None
    phantom = replace(template, message_id=f"{run.prefixes[0]}8-{random.randrange(10**6)}", queue=-1, offset=-1)
    run.receives.append(phantom)
    return run


@mutation("duplicated")
def a_message_is_stored_more_often_than_it_was_sent(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    attempts: Counter[str] = Counter()
    for send in run.sends:
        attempts[send.message_id] += 0 if send.outcome is REFUSED else max(send.attempts, send.transaction == COMMIT)
    choices = [read for read in run.reads if read.message_id in attempts]
    if (chosen := pick(choices, random)) is None:
        return None
    offset = unused_offset(run)
    run.reads += [replace(chosen, offset=offset + extra) for extra in range(max(1, attempts[chosen.message_id]))]
    return run


@mutation("divergent")
def two_replicas_differ_at_one_place(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    choices = [
        n
        for n, read in enumerate(run.reads)
        if any(
            other.replica != read.replica and (other.queue, other.offset) == (read.queue, read.offset)
            for other in run.reads
        )
    ]
    if (chosen := pick(choices, random)) is None:
        return None
    run.reads[chosen] = replace(run.reads[chosen], message_id="7F0000010001BBBB0000000000000001")
    return run


@mutation("divergent")
def an_unacknowledged_message_is_missing_on_one_replica(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    required = {s.message_id for s in run.sends if s.outcome is ACKED and s.transaction in ("", COMMIT)}
    delayed = {s.message_id for s in run.sends if s.delay_ms}
    complete = complete_replicas(run)
    stored = Counter((read.queue, read.offset) for read in {r for r in run.reads if r.replica in complete})
    choices = [
        read
        for read in run.reads
        if read.replica in complete
        and read.message_id not in required | delayed
        and stored[read.queue, read.offset] > 1
    ]
    if (chosen := pick(choices, random)) is None:
        return None
    place = (chosen.replica, chosen.queue, chosen.offset)
    run.reads = [read for read in run.reads if (read.replica, read.queue, read.offset) != place]
    return run


@mutation("corrupt")
def a_body_is_damaged_on_one_replica(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    if (chosen := pick([*range(len(run.reads))], random)) is None:
        return None
    run.reads[chosen] = replace(run.reads[chosen], intact=False)
    return run


# ---- insufficient evidence


@mutation("no-fault", registry=DOUBT_MUTATIONS)
def no_fault_was_injected(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    run.faults = []
    return run


@mutation("fault-without-effect", registry=DOUBT_MUTATIONS)
def a_fault_had_no_effect(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    injected = [fault for fault in run.faults if fault.step == "injected"]
    run.faults = [*run.faults, *(replace(fault, step="no-effect", at_ns=fault.at_ns + 1) for fault in injected)]
    return run if injected else None


@mutation("fault-without-effect", registry=DOUBT_MUTATIONS)
def a_disk_was_slow_while_nothing_was_sent(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    at_ns = max(send.end_ns for send in run.sends) + S
    run.faults = [Event("slow-disk", "injected", "n0", at_ns), Event("slow-disk", "undone", "n0", at_ns + 5 * S)]
    return run


@mutation("read-before-fault", registry=DOUBT_MUTATIONS)
def a_fault_followed_the_read_back(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    at_ns = max(queue_range.at_ns for queue_range in run.ranges) + S
    run.faults = [*run.faults, Event("kill", "injected", "n0", at_ns), Event("kill", "undone", "n0", at_ns + 5 * S)]
    return run


@mutation("fault-not-ended", registry=DOUBT_MUTATIONS)
def a_fault_has_no_end(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    run.faults = [fault for fault in run.faults if fault.step == "injected"]
    return run if run.faults else None


@mutation("reader-incomplete", registry=DOUBT_MUTATIONS)
def a_reader_did_not_reach_the_end(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    run.readers[random.choice(sorted(run.readers))] = False
    return run


@mutation("reader-incomplete", registry=DOUBT_MUTATIONS)
def a_complete_read_lacks_the_last_messages(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    choices = [
        queue_range
        for queue_range in run.ranges
        if queue_range.first < queue_range.end and run.readers[queue_range.replica]
    ]
    if (queue_range := pick(choices, random)) is None:
        return None
    last = random.randrange(queue_range.first, queue_range.end)
    place = (queue_range.replica, queue_range.queue)
    run.reads = [read for read in run.reads if (read.replica, read.queue) != place or read.offset < last]
    return run


@mutation("too-few-replicas", registry=DOUBT_MUTATIONS)
def nothing_was_read_back(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    run.reads, run.readers, run.ranges = [], {}, []
    return run


@mutation("too-few-replicas", registry=DOUBT_MUTATIONS)
def one_replica_was_not_read_back(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    """Remove a replica's read-back. The history still records how many replicas there are."""
    if not run.peers or len(run.readers) < 2:
        return None
    replica = random.choice(sorted(run.readers))
    del run.readers[replica]
    run.reads = [read for read in run.reads if read.replica != replica]
    run.ranges = [queue_range for queue_range in run.ranges if queue_range.replica != replica]
    return run


@mutation("reader-incomplete", registry=DOUBT_MUTATIONS)
def the_end_of_a_read_is_not_recorded(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    choices = sorted({read.replica for read in run.reads})
    if len(choices) < 2:
        return None
    del run.readers[random.choice(choices)]
    return run


@mutation("group-not-drained", registry=DOUBT_MUTATIONS)
def a_group_was_not_drained(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    if (end := pick(run.consumers, random)) is None:
        return None
    run.consumers = [replace(other, drained=False) if other is end else other for other in run.consumers]
    return run


@mutation("negative-duration", registry=DOUBT_MUTATIONS)
def a_send_ends_before_it_begins(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    number = random.randrange(len(run.sends))
    send = run.sends[number]
    run.sends[number] = replace(send, end_ns=send.start_ns - random.randint(1, S))
    return run


@mutation("clocks-differ", registry=DOUBT_MUTATIONS)
def a_message_is_received_before_it_was_sent(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    started: dict[str, int] = {}
    for send in run.sends:
        if not send.delay_ms and send.outcome is not REFUSED:
            started[send.message_id] = min(send.start_ns, started.get(send.message_id, send.start_ns))
    choices = [n for n, receive in enumerate(run.receives) if receive.message_id in started]
    if (chosen := pick(choices, random)) is None:
        return None
    early_ns = started[run.receives[chosen].message_id] - random.randint(11 * MS, 100 * S)
    run.receives[chosen] = replace(run.receives[chosen], at_ns=early_ns, queue=-1, offset=-1)
    return run


@mutation("nothing-acknowledged", registry=DOUBT_MUTATIONS)
def nothing_was_acknowledged(run: SimulatedRun, random: Random) -> SimulatedRun | None:
    run.sends = [replace(s, outcome=UNKNOWN) if s.outcome is ACKED else s for s in run.sends]
    return run


def add_client_outage(run: SimulatedRun, random: Random) -> tuple[SimulatedRun, str, float] | None:
    """Give one client an outage. Return the run, the client and the length of the outage."""
    client = random.choice(sorted({send.sender for send in run.sends}))
    lasted_s = add_outage(run, random, [number for number, send in enumerate(run.sends) if send.sender == client])
    return None if lasted_s is None else (run, client, lasted_s)


def add_group_outage(run: SimulatedRun, random: Random) -> tuple[SimulatedRun, str, float] | None:
    """Give one of two broker groups an outage for all clients, while the other group keeps serving."""
    run.peers = dict(zip(ADDRESSES, ("broker-a", "broker-b"), strict=True))
    address = random.choice(ADDRESSES)
    lasted_s = add_outage(run, random, [number for number, send in enumerate(run.sends) if send.address == address])
    return None if lasted_s is None else (run, run.peers[address], lasted_s)


def add_outage(run: SimulatedRun, random: Random, numbers: list[int]) -> float | None:
    """Turn the acknowledgements between two of the sends ``numbers`` into unknowns. Return the outage in seconds."""
    numbers = sorted(numbers, key=lambda number: run.sends[number].end_ns)
    acked = [at for at, number in enumerate(numbers) if run.sends[number].outcome is ACKED]
    if len(acked) < 3:
        return None
    first, last = sorted(random.sample(range(len(acked)), 2))
    if last - first < 2:
        return None
    between = numbers[acked[first] + 1 : acked[last]]
    for number in between:
        if run.sends[number].outcome is ACKED:
            run.sends[number] = replace(run.sends[number], outcome=UNKNOWN)
    before, after = (run.sends[numbers[acked[at]]] for at in (first, last))
    first_attempt_ns = min(run.sends[number].start_ns for number in [*between, numbers[acked[last]]])
    # No send was attempted between the last failure and the next start, so that pause does not count.
    resumed_ns = min(run.sends[number].start_ns for number in numbers[acked[last] :])
    paused_ns = max(0, resumed_ns - run.sends[between[-1]].end_ns)
    return (after.end_ns - max(before.end_ns, first_attempt_ns) - paused_ns) / S


__all__ = ["DOUBT_MUTATIONS", "MUTATIONS", "add_client_outage", "add_group_outage"]
