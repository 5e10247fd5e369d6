"""The gate's side of consumers. Each copy gets an offset of its own, so that a commit shows its end."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, zip_longest
from typing import Final, NamedTuple

from rmqkit.client.protocol.bodies import Subscription, parse_client_commits, parse_has_one_thread
from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command
from rmqkit.clock import unix_ns
from rmqkit.errors import WireError
from rmqkit.services.interceptor.connection import Connection, Frame
from rmqkit.services.interceptor.consumers import BATCH_SIZE, HAS_COMMIT, unhandled_messages
from rmqkit.services.interceptor.exchange import Exchange, Queue, Shared
from rmqkit.services.interceptor.gate.model import Copy, CopyState, Handler
from rmqkit.services.interceptor.gate.records import Records
from rmqkit.services.interceptor.groups import ConsumerGroup
from rmqkit.services.interceptor.pop import NOTHING_NEW, RETRY_MS

_MAY_WAIT: Final = 2  # PullSysFlag
_IDLE_HOLD_S: Final = 8.0
"""How long a pull is held while nothing happens."""
_SHORT_HOLD_S: Final = 0.5
"""How long a request is held if its client may have to turn to another queue."""
_MIN_HOLD_S: Final = 0.01
_MIN_ASKING_HOLD_S: Final = 0.05
"""The shortest hold if the client has to be asked for its commit after each pull."""
_MAX_BUSY_HOLD_S: Final = 0.2
_BUSY_HOLD_SHARE: Final = 0.05
"""While a handler runs, the hold grows by this share of its running time."""
_NEXT_REQUEST_S: Final = 2.0
"""A client that still has a queue asks again within this time of an answer."""
_REBALANCE_S: Final = 10.0
"""How long members get to divide the queues. With different subscriptions, they never read all of them."""
_BROADCAST_S: Final = 5.0
"""After this time, a broadcast counts as handled. Go keeps a failed one forever."""


def queue_of(exchange: Exchange) -> Queue:
    return Queue(exchange.connection.endpoint.group, exchange.ext["topic"], int(exchange.ext["queueId"]))


def info_request(group: str, connection: Connection, *, with_threads: bool = False) -> Command:
    ext = {"consumerGroup": group, "clientId": connection.client_id, "jstackEnable": with_threads}
    return Command.request(RequestCode.GET_CONSUMER_RUNNING_INFO, ext=ext)


class _Parcel(NamedTuple):
    """The copies for one answer."""

    copies: list[Copy]
    lane: int


@dataclass(eq=False)
class Loan:
    """A copy that a client has fetched, and not yet committed."""

    copy: Copy
    connection: Connection
    queue: Queue
    offset: int
    position: int
    since: float
    outcome: CopyState = CopyState.ACKED
    """What its commit will mean."""
    extensions: int = 0
    """How often its invisible time was set. Only the latest one can expire."""


class Reader(ABC):
    """Serves one topic to one consumer group."""

    def __init__(self, group: ConsumerGroup, topic: str, shared: Shared, records: Records) -> None:
        self.group = group
        self.topic = topic
        self.subscription = Subscription(topic)
        self.answers_requests = False
        self.batch_size: int | None = None
        """The most messages that the client passes on at once, if it says so."""
        self.loans: list[Loan] = []
        self.ends: Counter[Queue] = Counter()
        """The next offset of each queue."""
        self._waiting: list[_Parcel] = []
        self._shared = shared
        self._records = records
        self._now = shared.clock.time

    def handler(self) -> Handler:
        obstacle = ""
        if self.group.is_broadcast:
            obstacle = "it consumes a broadcast, which RocketMQ neither acknowledges nor retries"
        elif self.answers_requests:
            obstacle = "it replies to requests, which cannot be held back because their senders wait"
        return Handler(
            self.group.name,
            self.topic,
            is_orderly=self.group.is_orderly,
            is_push=self.group.is_push,
            can_race=not self.group.is_orderly and self._has_two_lanes(),
            takes_batches=None if self.batch_size is None else self.batch_size > 1,
            members=len(self.group.client_ids),
            is_broadcast=self.group.is_broadcast,
            obstacle=obstacle,
        )

    def copies(self) -> list[Copy]:
        """Return the copies that have not ended."""
        return [loan.copy for loan in self.loans] + [copy for parcel in self._waiting for copy in parcel.copies]

    def deliver(self, copies: list[Copy]) -> None:
        lanes = [copies[0].lane]
        if self.group.is_broadcast:
            lanes = list(range(len(self.group.client_ids) or 1))
        self._waiting += [_Parcel(copies, lane) for lane in lanes]
        self._serve()

    def end(self, loan: Loan, state: CopyState) -> None:
        if loan in self.loans:
            self.loans.remove(loan)
            if loan.copy not in self.copies():
                loan.copy.state = state

    def abandon(self) -> None:
        for copy in self.copies():
            copy.state = CopyState.ABANDONED
        self.loans.clear()
        self._waiting.clear()
        self.forget_requests()

    def _lend(self, parcel: _Parcel, connection: Connection, queue: Queue) -> bytes:
        """Note that a client gets a parcel, and return its records."""
        self._waiting.remove(parcel)
        body = b""
        for copy in parcel.copies:
            position = self._records.first_position(copy.id)
            if any(loan.position == position for loan in self.loans):  # a send-back names nothing but the position
                position = self._records.new_position(copy.id)
            offset = self.ends[queue]
            self.ends[queue] += 1
            self.loans.append(Loan(copy, connection, queue, offset, position, self._now()))
            copy.state = CopyState.RUNNING
            message = replace(copy.message, id=copy.id)
            body += self._records.encode(
                message, connection.endpoint, position=position, queue=queue.queue, offset=offset, attempt=copy.attempt
            )
        return body

    @abstractmethod
    def unready(self) -> Iterator[str]:
        """Yield what to wait for before a copy can reach a handler, such as "billing to read orders"."""

    @abstractmethod
    def forget_requests(self) -> None:
        """Answer all open requests with "nothing new". Only living members ask again, for the queues that they have."""

    @abstractmethod
    def _has_two_lanes(self) -> bool:
        """Return whether the group can work on two copies at the same time."""

    @abstractmethod
    def _serve(self) -> None:
        """Answer open requests with the parcels that wait for them."""


@dataclass
class _Pull:
    exchange: Exchange
    queue: Queue
    offset: int
    answered_at: float = float("inf")


class PullReader(Reader):
    """Serves the push and pull consumers of the Java, Go and C++ clients."""

    def __init__(self, group: ConsumerGroup, topic: str, shared: Shared, records: Records) -> None:
        super().__init__(group, topic, shared, records)
        self._pulls: dict[tuple[Connection, Queue], _Pull] = {}
        """Each member's last pull of each queue."""
        self._first_pull_at = 0.0
        """When the newest member began to read."""
        self._members: set[Connection] = set()
        self._has_one_thread = False

    @property
    def _may_be_rebalancing(self) -> bool:
        return self._now() < max(self.group.joined_at, self._first_pull_at) + _REBALANCE_S

    def unready(self) -> Iterator[str]:
        lanes = self._lanes()
        if not lanes:
            yield f"{self.group.name} to read {self.topic}"
        elif self._may_be_rebalancing:
            queues = self._shared.queues.get(self.topic, [])
            read = [pull.queue for pull in lanes]
            members = {pull.exchange.connection for pull in lanes}
            if self.group.is_broadcast:
                queues = queues * len(self.group.client_ids)
            if sorted(read) != sorted(queues) or len(members) < min(len(self.group.client_ids), len(queues)):
                yield f"{self.group.name} to divide the queues of {self.topic}"

    def forget_requests(self) -> None:
        for pull in self._pulls.values():
            self._answer(pull)
        self._pulls.clear()

    def stored_offset(self, queue: Queue) -> int:
        return min((loan.offset for loan in self._loans_in(queue)), default=self.ends[queue])

    def on_commit(self, queue: Queue, offset: int) -> None:
        for loan in self._loans_in(queue):
            if loan.offset < offset:
                self.end(loan, loan.outcome)

    def on_pull(self, exchange: Exchange) -> None:
        pull = _Pull(exchange, queue_of(exchange), int(exchange.ext["queueOffset"]))
        if exchange.connection not in self._members:
            self._members.add(exchange.connection)
            self._first_pull_at = self._now()
            if self.group.is_push and exchange.request.language in ("JAVA", "CPP"):
                exchange.connection.ask_client(info_request(self.group.name, exchange.connection), self._read_settings)
        if not self.group.is_push:
            self.batch_size = int(exchange.ext["maxMsgNums"])
        self._pulls[exchange.connection, pull.queue] = pull
        if int(exchange.ext["sysFlag"]) & HAS_COMMIT and not self.group.is_broadcast:
            self.on_commit(pull.queue, int(exchange.ext["commitOffset"]))
        self._take_back(pull)
        if self._loans_in(pull.queue) and not self.group.commits_in_pulls:
            self._ask_client(pull)
        self._serve()
        exchange.call_later(self._hold_s(pull), partial(self._answer, pull))

    def _take_back(self, pull: _Pull) -> None:
        """Handle a pull that goes back. A pull consumer does so after a failure; a push consumer missed our answer."""
        for loan in self._loans_in(pull.queue):
            is_elsewhere = loan.connection.is_open and loan.connection is not pull.exchange.connection
            if loan.offset < pull.offset or is_elsewhere:
                continue
            if self.group.is_push:
                self._waiting.append(_Parcel([loan.copy], loan.copy.lane))
            self.end(loan, CopyState.RETRY)

    def _hold_s(self, pull: _Pull) -> float:
        """Return how long a pull waits. While a handler runs, that is short, because the next one brings the commit."""
        ext = pull.exchange.ext
        if not int(ext["sysFlag"]) & _MAY_WAIT:
            return _MIN_HOLD_S
        running = self._loans_in(pull.queue)
        if running:
            shortest_s = _MIN_HOLD_S if self.group.commits_in_pulls else _MIN_ASKING_HOLD_S
            return min(shortest_s + _BUSY_HOLD_SHARE * (self._now() - running[-1].since), _MAX_BUSY_HOLD_S)
        if len(self.group.client_ids) > 1 and self._may_be_rebalancing:
            return _SHORT_HOLD_S
        return min(_IDLE_HOLD_S, int(ext["suspendTimeoutMillis"]) / 1000)

    def _ask_client(self, pull: _Pull) -> None:
        """Ask for the client's own view. A pull consumer sends its commits only every 5 s, and a broadcast has none."""
        connection = pull.exchange.connection
        queue = pull.queue
        own = [loan for loan in self._loans_in(queue) if loan.connection is connection]

        def read_commit(answer: Frame) -> None:
            with suppress(WireError):
                commits = parse_client_commits(answer.command.body)
                self.on_commit(queue, commits.get((queue.topic, queue.broker_group, queue.queue), -1))

        def read_backlog(answer: Frame) -> None:
            if not unhandled_messages(answer.command.body, queue):
                for loan in own:
                    self.end(loan, CopyState.ACKED)

        request = info_request(self.group.name, connection)
        if self.group.is_broadcast:
            connection.ask_client(request, read_backlog)
            for loan in self._loans_in(queue):
                if self._now() > loan.since + _BROADCAST_S:
                    self.end(loan, CopyState.ACKED)
        elif pull.exchange.request.language == "JAVA":
            connection.ask_client(request, read_commit)

    def _read_settings(self, answer: Frame) -> None:
        if size := BATCH_SIZE.search(answer.command.body):
            self.batch_size = int(size[1])
        with suppress(WireError):
            self._has_one_thread = parse_has_one_thread(answer.command.body)

    def _loans_in(self, queue: Queue) -> list[Loan]:
        return [loan for loan in self.loans if loan.queue == queue]

    def _lanes(self) -> list[_Pull]:
        """Return the last pulls of the queues that are being read. Neighbours belong to different members."""
        by_member = defaultdict(list)
        for pull in sorted(self._pulls.values(), key=lambda pull: pull.queue):
            connection = pull.exchange.connection
            if connection.is_open and self._now() < pull.answered_at + _NEXT_REQUEST_S:
                by_member[connection].append(pull)
        return [pull for pull in chain(*zip_longest(*by_member.values())) if pull is not None]

    def _has_two_lanes(self) -> bool:
        has_threads = (self.group.is_push and not self._has_one_thread) or len(self.group.client_ids) > 1
        return has_threads and len(self._shared.queues.get(self.topic, ())) > 1

    def _serve(self) -> None:
        for parcel in list(self._waiting):
            lanes = self._lanes()
            if len(lanes) <= parcel.lane and any(self.unready()):
                continue
            pull = lanes[parcel.lane % len(lanes)]
            if not pull.exchange.is_answered:
                self.ends[pull.queue] = max(self.ends[pull.queue], pull.offset)  # a client may keep its own offsets
                self._answer(pull, self._lend(parcel, pull.exchange.connection, pull.queue))

    def _answer(self, pull: _Pull, records: bytes = b"") -> None:
        if pull.exchange.is_answered:
            return
        pull.answered_at = self._now()
        code = ResponseCode.SUCCESS if records else ResponseCode.PULL_NOT_FOUND
        if not records and self._would_commit_early(pull):
            code = ResponseCode.SYSTEM_ERROR
        end = self.ends[pull.queue] if records else pull.offset
        pull.exchange.answer(
            code, body=records, nextBeginOffset=end, minOffset=0, maxOffset=end, suggestWhichBrokerId=0
        )

    def _would_commit_early(self, pull: _Pull) -> bool:
        """After "nothing new", an orderly C++ consumer commits the message that its handler is still working on."""
        return self.group.is_orderly and bool(self._loans_in(pull.queue)) and pull.exchange.request.language == "CPP"


class PopReader(Reader):
    """Serves gRPC consumers, for which RocketMQ's proxy fetches messages with POP and acknowledges each."""

    def __init__(self, group: ConsumerGroup, topic: str, shared: Shared, records: Records) -> None:
        super().__init__(group, topic, shared, records)
        self._pops: list[Exchange] = []
        self._has_asked = False

    def unready(self) -> Iterator[str]:
        if not self._has_asked:
            yield f"{self.group.name} to read {self.topic}"

    def forget_requests(self) -> None:
        self._has_asked = False
        for pop in list(self._pops):
            self._answer(pop)

    def on_pop(self, pop: Exchange) -> None:
        self.group.is_orderly = pop.ext.get("order") == "true"
        if not self.group.is_push:
            self.batch_size = int(pop.ext["maxMsgNums"])
        self._has_asked = True
        self._pops.append(pop)
        self._serve()
        # A simple consumer reads its topics in turn, so it must not wait long for one.
        pop.call_later(_SHORT_HOLD_S, partial(self._answer, pop))

    def on_ack(self, queue: Queue, offset: int) -> None:
        for loan in self._loans_at(queue, offset):
            self.end(loan, loan.outcome)

    def on_invisible_time(self, exchange: Exchange) -> None:
        """Handle a new invisible time. A short one means that the handler failed."""
        invisible_ms = int(exchange.ext["invisibleTime"])
        for loan in self._loans_at(queue_of(exchange), int(exchange.ext["offset"])):
            self._expire(loan, invisible_ms if invisible_ms > RETRY_MS else 0)
        _answer_with_handle(exchange, ResponseCode.SUCCESS)

    def _expire(self, loan: Loan, after_ms: int) -> None:
        loan.extensions += 1
        extensions = loan.extensions

        def expire() -> None:
            if loan.extensions == extensions:
                self.end(loan, CopyState.RETRY)

        self._shared.clock.call_later(after_ms / 1000, expire)

    def _loans_at(self, queue: Queue, offset: int) -> list[Loan]:
        return [loan for loan in self.loans if loan.queue == queue and loan.offset == offset]

    def _has_two_lanes(self) -> bool:
        return self.group.is_push or len(self._pops) > 1

    def _serve(self) -> None:
        while self._waiting and self._pops:
            pop = self._pops[0]
            parcel = self._waiting[0]
            asked = queue_of(pop)
            queue = asked._replace(queue=max(asked.queue, 0))  # -1 stands for any
            self._answer(pop, self._lend(parcel, pop.connection, queue))
            for loan in self.loans[-len(parcel.copies) :]:
                self._expire(loan, int(pop.ext["invisibleTime"]))

    def _answer(self, pop: Exchange, records: bytes = b"") -> None:
        if pop in self._pops:
            self._pops.remove(pop)
            _answer_with_handle(pop, ResponseCode.SUCCESS if records else NOTHING_NEW, records)


def _answer_with_handle(exchange: Exchange, code: int, records: bytes = b"") -> None:
    """Answer with the fields from which the proxy builds receipt handles (MQClientAPIImpl.processPopResponse)."""
    now_ms = unix_ns() // 1_000_000
    invisible_ms = exchange.ext["invisibleTime"]
    exchange.answer(code, body=records, popTime=now_ms, invisibleTime=invisible_ms, reviveQid=0, restNum=0)
