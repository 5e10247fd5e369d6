"""Generates passing runs from a seed, covering what a correct cluster, its clients and retention may do.

This module shares no code with ``checks``. It simulates what copy send stores and when, what copy replica still
holds when it is read, and what copy group receives. The records are derived from that simulation.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from random import Random

from rmqkit.history import (
    COMMIT,
    HALF,
    ROLLBACK,
    ConsumerEnd,
    Event,
    History,
    OffsetRecord,
    Outcome,
    RangeRecord,
    ReadRecord,
    ReceiveRecord,
    SendRecord,
)

TOPIC = "T"
MS, S = 1_000_000, 1_000_000_000
READ_DELAY_S = 400
ACKED, REFUSED, UNKNOWN = Outcome.ACKNOWLEDGED, Outcome.REFUSED, Outcome.UNKNOWN
DRIVERS = ("built-in", "java", "native")
PEERS = tuple(f"127.0.0.1:309{number}1" for number in range(1, 6))
ADDRESSES = PEERS[:2]
"""The peers that answer sends."""


@dataclass
class SimulatedRun:
    """The records of one history as plain lists. With ``must_pass``, it has enough evidence for PASSED."""

    sends: list[SendRecord] = field(default_factory=list)
    reads: list[ReadRecord] = field(default_factory=list)
    receives: list[ReceiveRecord] = field(default_factory=list)
    offsets: list[OffsetRecord] = field(default_factory=list)
    ranges: list[RangeRecord] = field(default_factory=list)
    readers: dict[str, bool] = field(default_factory=dict)
    consumers: list[ConsumerEnd] = field(default_factory=list)
    faults: list[Event] = field(default_factory=list)
    peers: dict[str, str] = field(default_factory=dict)
    prefixes: list[str] = field(default_factory=list)
    must_pass: bool = False

    def to_history(self) -> History:
        """Convert the run to a history."""
        history = History()
        for prefix in self.prefixes:
            history.add_run_prefix(prefix)
        history.fault_events += self.faults
        for address, group in self.peers.items():
            history.add_peer(address, group)
        for send in self.sends:
            history.add_send(send)
        for read in self.reads:
            history.add_read(read)
        for receive in self.receives:
            history.add_receive(receive)
        for offset in self.offsets:
            history.add_offset(offset)
        for queue_range in self.ranges:
            history.add_range(queue_range)
        for replica, reached_end in self.readers.items():
            history.add_read_end(replica, reached_end=reached_end, reason="" if reached_end else "it was silent")
        for end in self.consumers:
            history.add_consumer_end(
                end.consumer_group, drained=end.drained, topics=end.topics, reason=end.reason, at_ns=end.at_ns
            )
        return history

    @classmethod
    def from_history(cls, history: History) -> SimulatedRun:
        """Convert a history to a run."""
        return cls(
            [*history.sends()],
            [*history.reads()],
            [*history.receives()],
            [*history.offsets()],
            [*history.ranges],
            history.readers,
            [*history.consumers.values()],
            [*history.fault_events],
            dict(history.peers),
            [*history.run_prefixes],
        )

    def copy(self) -> SimulatedRun:
        """Return a copy whose lists can be changed."""
        lists = ("sends", "reads", "receives", "offsets", "ranges", "consumers", "faults", "prefixes")
        changed = {name: list(getattr(self, name)) for name in lists}
        return replace(self, **changed, readers=dict(self.readers), peers=dict(self.peers))


@dataclass
class StoredCopy:
    """One stored copy of a message, visible from ``at_ns``. ``send`` is the record whose receipt points to it."""

    message_id: str
    queue: int
    at_ns: int
    send: int | None = None


class RunGenerator:
    """Generates one passing run."""

    def __init__(self, seed: int) -> None:
        self.random = r = Random(seed)
        self.run = SimulatedRun(prefixes=[f"{r.getrandbits(32):08x}-"])
        self.start_ns = r.randrange(10**12, 10**15)
        self.queues = r.randint(1, 4)
        self.copies: list[StoredCopy] = []
        self.is_complete = r.random() < 0.75
        self.undecided = False
        self.end_ns = self.start_ns

    def generate(self) -> SimulatedRun:
        """Generate the whole run."""
        r, run = self.random, self.run
        self.fault_at = [self.start_ns + r.randint(3, 20) * S for _ in range(r.choice([0, 1, 1, 2]))]
        for number, at_ns in enumerate(self.fault_at):
            steps = (("injected", 0), ("elected", 3), ("probe-acked", 4), ("undone", 9))
            run.faults += [Event("kill-leader", step, f"n{number}", at_ns + s * S) for step, s in steps]
        for worker in range(r.randint(1, 3)):
            self.send_sequence(worker, f"{r.choice(DRIVERS)}/{worker}")
        for number in range(r.choice([0, 0, 2, 4])):
            foreign_id = r.choice(["", f"7F0000010001AAAA{number:016X}"])
            self.copies.append(StoredCopy(foreign_id, r.randrange(self.queues), self.random_time()))
        logs = self.build_logs()
        run.sends.sort(key=lambda send: send.end_ns + r.randint(0, 2 * MS))
        self.read_back(logs)
        for number in range(r.choice([0, 1, 1, 2])):
            self.consume(f"group-{number}", logs)
        if r.random() < 0.5:
            run.peers = dict.fromkeys(PEERS[: len(run.readers)], "broker-a")
        acknowledged = any(send.outcome is ACKED and send.transaction in ("", COMMIT) for send in run.sends)
        drained = all(end.drained for end in run.consumers)
        run.must_pass = self.is_complete and acknowledged and drained and not self.trimmed and not self.undecided
        return run

    def random_time(self) -> int:
        """Return a random time during the traffic."""
        return self.random.randint(self.start_ns, max(self.start_ns, self.end_ns))

    # ---- senders

    def send_sequence(self, worker: int, sender: str) -> None:
        """Generate a sequence of sends."""
        r, at_ns = self.random, self.start_ns
        for number in range(r.randint(2, 14)):
            at_ns += r.randint(1, 2500) * MS
            message_id = f"{self.run.prefixes[0]}{worker}-{number}"
            send_message = r.choices([self.send_plain, self.send_delayed, self.send_transactional], [8, 1, 1])[0]
            at_ns = send_message(message_id, sender, at_ns)
        self.end_ns = max(self.end_ns, at_ns)

    def add_send(self, message_id: str, sender: str, at_ns: int, outcome: Outcome, **fields: object) -> SendRecord:
        """Add a send that started at ``at_ns``."""
        took_ns = self.random.randint(1, 3000 if outcome is UNKNOWN else 40) * MS
        reason = "" if outcome is ACKED else "no answer" if outcome is UNKNOWN else "no leader"
        place = {"queue": -1, "offset": -1, "address": self.random.choice(ADDRESSES), "reason": reason}
        send = SendRecord(message_id, TOPIC, at_ns, at_ns + took_ns, outcome, **{**place, "sender": sender, **fields})
        self.run.sends.append(send)
        return send

    def choose_outcome(self, at_ns: int) -> Outcome:
        """Choose a possible outcome for a send at this time."""
        in_outage = any(fault <= at_ns < fault + 4 * S for fault in self.fault_at)
        return self.random.choices([ACKED, REFUSED, UNKNOWN], [1, 4, 4] if in_outage else [20, 1, 1])[0]

    def store_copies(self, send: SendRecord, queue: int, max_copies: int, *, late_s: int = 0) -> None:
        """Store one to ``max_copies`` copies in a log. The receipt, if any, points to the last one."""
        r = self.random
        count = r.randint(1, max_copies) if r.random() < 0.3 else 1
        number = len(self.run.sends) - 1
        has_receipt = send.outcome is ACKED and not send.sender.startswith("native")
        last_ns = r.randint(send.start_ns, send.end_ns + late_s * S)
        for left in range(count - 1, -1, -1):
            at_ns = last_ns if left == 0 else r.randint(send.start_ns, last_ns)
            self.copies.append(StoredCopy(send.message_id, queue, at_ns, number if has_receipt and left == 0 else None))

    def send_plain(self, message_id: str, sender: str, at_ns: int) -> int:
        """Send a plain message, and possibly retry it with the same id after a failure."""
        r = self.random
        attempts = 5 if sender.startswith("native") else r.choice([1, 1, 1, 2])
        key = r.choice(["", "", f"key-{sender}"])
        queue = sum(map(ord, key)) % self.queues if key else r.randrange(self.queues)
        while True:
            send = self.add_send(
                message_id, sender, at_ns, self.choose_outcome(at_ns), attempts=attempts, sharding_key=key
            )
            if send.outcome is ACKED:
                self.store_copies(send, queue, attempts)
            elif send.outcome is UNKNOWN and r.random() < 0.5:
                self.store_copies(send, queue, attempts, late_s=20)
            if send.outcome is ACKED or r.random() < 0.6:
                return send.end_ns
            at_ns = send.end_ns + r.randint(0, 200) * MS

    def send_delayed(self, message_id: str, sender: str, at_ns: int) -> int:
        """Send a delayed message. Its receipt gives a position in the delay queue."""
        r = self.random
        delay_ms = r.choice([1000, 5000, 30_000])
        place = {"queue": r.randrange(4), "offset": r.randrange(9)}
        send = self.add_send(message_id, sender, at_ns, self.choose_outcome(at_ns), delay_ms=delay_ms)
        if send.outcome is ACKED:
            self.run.sends[-1] = replace(send, **place)
        if send.outcome is ACKED or (send.outcome is UNKNOWN and r.random() < 0.5):
            due_ns = r.randint(send.start_ns, send.end_ns) + delay_ms * MS + r.randint(0, 2000) * MS
            self.copies.append(StoredCopy(message_id, r.randrange(self.queues), due_ns))
        return send.end_ns

    def send_transactional(self, message_id: str, sender: str, at_ns: int) -> int:
        """Send a half message and its decision. The broker checks back if it does not get the decision."""
        r = self.random
        half = self.add_send(message_id, sender, at_ns, self.choose_outcome(at_ns), transaction=HALF)
        if half.outcome is not ACKED:
            return half.end_ns
        self.run.sends[-1] = replace(half, queue=r.randrange(4), offset=r.randrange(9))
        decision = r.choice([COMMIT, COMMIT, ROLLBACK, ""])
        queue, end = r.randrange(self.queues), half
        if decision:
            end = self.add_send(
                message_id, sender, half.end_ns, self.choose_outcome(half.end_ns), transaction=decision, attempts=0
            )
        if not decision or end.outcome is not ACKED:
            later_ns = half.end_ns + r.randint(6, 70) * S
            decision = decision or r.choice([COMMIT, ROLLBACK, ""])
            self.undecided |= not decision
            if not decision:
                return end.end_ns
            confirmed = self.add_send(message_id, sender, later_ns, ACKED, transaction=decision, attempts=0)
        else:
            confirmed = end
        if decision == COMMIT:
            self.copies.append(StoredCopy(message_id, queue, r.randint(confirmed.start_ns, confirmed.end_ns)))
        return end.end_ns

    def build_logs(self) -> list[list[StoredCopy]]:
        """Build each queue's log, and fill in the positions of the receipts."""
        logs = [sorted((c for c in self.copies if c.queue == q), key=lambda c: c.at_ns) for q in range(self.queues)]
        for queue, log in enumerate(logs):
            for offset, copy in enumerate(log):
                if copy.send is not None:
                    send = self.run.sends[copy.send]
                    position = -1 if send.sender.startswith("java") else copy.at_ns  # not every client reports it
                    self.run.sends[copy.send] = replace(send, queue=queue, offset=offset, log_position=position)
        return logs

    # ---- after the traffic

    def read_back(self, logs: list[list[StoredCopy]]) -> None:
        """Read back what retention left on each replica. Some reads are incomplete."""
        r, run = self.random, self.run
        early = not self.is_complete and r.random() < 0.5
        last_ns = max(send.end_ns for send in run.sends)  # reading before the last acknowledgement proves nothing
        self.read_ns = last_ns + (1 if early else READ_DELAY_S) * S
        self.trimmed = r.random() < 0.3
        for replica in range(r.choice([1, 3, 3, 5])):
            name, complete = f"n{replica}", self.is_complete or r.random() < 0.6
            # All queues share one log, so retention deletes everything up to a moment. Positions are times here.
            log_start = r.randint(self.start_ns, last_ns) if self.trimmed and r.random() < 0.6 else 0
            for queue, log in enumerate(logs):
                visible = [copy for copy in log if copy.at_ns <= self.read_ns]
                first = sum(copy.at_ns < log_start for copy in visible)
                run.ranges.append(RangeRecord(name, TOPIC, queue, first, len(visible), self.read_ns, log_start))
                end = len(visible) if complete else r.randint(first, len(visible))
                reads = [ReadRecord(name, visible[at].message_id, TOPIC, queue, at) for at in range(first, end)]
                run.reads += reads + (reads[:2] if r.random() < 0.2 else [])
            run.readers[name] = complete
        if r.random() < 0.2:
            r.shuffle(run.reads)

    def consume(self, group: str, logs: list[list[StoredCopy]]) -> None:
        """Deliver every queue to a group in order. A rebalance redelivers uncommitted messages."""
        r, run = self.random, self.run
        drained = self.is_complete or r.random() < 0.5
        members = [f"{group}/{number}" for number in range(r.randint(1, 3))]
        for queue, log in enumerate(logs):
            visible = [copy for copy in log if copy.at_ns <= self.read_ns]
            at_ns, member = self.start_ns, r.choice(members)
            end_offset = len(visible) if drained else r.randint(0, len(visible))
            position = committed = 0
            queried_ns = self.start_ns
            while position < end_offset:
                copy = visible[position]
                at_ns = max(at_ns, copy.at_ns) + r.randint(1, 50) * MS
                run.receives.append(ReceiveRecord(member, copy.message_id, TOPIC, queue, position, at_ns))
                position += 1
                if r.random() < 0.06:  # rejected, and redelivered from the retry topic
                    retry_ns = at_ns + r.randint(1, 9) * S
                    run.receives.append(ReceiveRecord(member, copy.message_id, TOPIC, -1, -1, retry_ns))
                if r.random() < 0.06:  # a rebalance: the next member starts at the committed offset
                    member, position = r.choice(members), max(committed, position - r.randint(0, 4))
                if r.random() < 0.3 and at_ns > queried_ns:
                    before, committed = committed, max(committed, position - r.randint(0, 2))
                    start_ns = r.randint(queried_ns, at_ns)
                    run.offsets.append(OffsetRecord(group, TOPIC, queue, committed, start_ns, at_ns))
                    queried_ns = at_ns
                    if r.random() < 0.2:  # a concurrent query returns the older offset
                        run.offsets.append(OffsetRecord(group, TOPIC, queue, before, start_ns - 1, at_ns + 1))
                        queried_ns = at_ns + 1
            if run.offsets and r.random() < 0.1:
                reset = OffsetRecord(group, TOPIC, queue, 0, at_ns + S, at_ns + 2 * S, deliberate=True)
                run.offsets += [reset, replace(reset, start_ns=at_ns + 3 * S, end_ns=at_ns + 4 * S, deliberate=False)]
        topics = r.choice([(), (TOPIC,)])
        reason = "" if drained else "it was stopped"
        run.consumers.append(ConsumerEnd(group, drained, topics, reason, self.read_ns))
        if r.random() < 0.5:
            run.receives.sort(key=lambda receive: receive.at_ns)


def generate_run(seed: int) -> SimulatedRun:
    """Return a passing run. The same seed always gives the same run."""
    return RunGenerator(seed).generate()
