"""Find out where lost messages are: ask every replica of a group, read its store files, and classify each message."""

import tempfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Final, Self

from rmqkit.client.broker import BrokerClient
from rmqkit.client.pull import read_queue
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.cluster.replication import DLEDGER, Replication
from rmqkit.cluster.sidecar import copy_store
from rmqkit.cluster.status import PeerStatus
from rmqkit.drills.artifacts.store import StoreMatch, find_logs, ids_of, read_store
from rmqkit.errors import RmqkitError, installed_paths, plural
from rmqkit.history import History, Outcome
from rmqkit.resources import temp_prefix


class MessageState(StrEnum):
    """The state of a message, from most to least severe.

    * DATA_LOSS: too few replicas have the message as committed. The group broke its promise.
    * MISSING_ON_SOME: as many replicas have the message as an acknowledgement needs, but some peers do not.
    * NOT_DISPATCHED: the message is in the log, but not in the consume queue, so consumers never receive it.
    * CONSUMER_MISSED: the brokers would deliver the message, but no consumer in the history received it.
    * TRIMMED: the broker deleted the message because of its retention settings or a full disk.
    * UNDECIDED: too few replicas could be read.
    * PRESENT: the message is there. It arrived late, or the reader made a mistake.

    If the leader lacks the message, or no leader is known, MISSING_ON_SOME needs a majority in every replication mode.
    Fewer copies are DATA_LOSS.
    """

    DATA_LOSS = "data loss"
    MISSING_ON_SOME = "lost on some replicas"
    NOT_DISPATCHED = "not dispatched"
    CONSUMER_MISSED = "consumer missed it"
    TRIMMED = "trimmed"
    UNDECIDED = "undecided"
    PRESENT = "present"


@dataclass(frozen=True, slots=True)
class SendInfo:
    """The result that a producer or a consumer got for a message.

    ``outcome`` is in lower case, and empty for a consumer. The numbers are -1 if they are unknown.
    """

    outcome: str
    topic: str = ""
    queue: int = -1
    offset: int = -1
    address: str = ""
    reason: str = ""
    log_position: int = -1


@dataclass(frozen=True, slots=True)
class LogEntryLocation:
    """An entry in a replica's log that contains the message. ``position`` is the entry's offset in bytes.

    Only DLedger logs have a ``term``.

    ``committed`` is None if it is unknown, because the peer is down and its checkpoint lags by up to 3 s. ``topic`` is
    set if the entry belongs to an internal topic, such as that of delayed messages. Consumers do not receive it from
    there.
    """

    index: int
    term: int | None
    position: int
    queue: int
    offset: int
    committed: bool | None
    dispatched: bool
    topic: str = ""


@dataclass(frozen=True, slots=True)
class ReplicaView:
    """The state of one message on one replica.

    ``log``: the entries with the message. Empty if the log does not contain it, or could not be read.
    ``read_error``: why the files could not be read. ``query_error``: why the broker could not be asked.
    ``served``: whether a pull request returned the message. ``found_by_key``: whether a query by key found it. Both are
    None if the broker was not asked.
    ``trimmed``: whether both the queue and the commit log begin after the message's place in the producer's receipt.
    ``extent``: a description of the log.
    """

    peer: str
    log: tuple[LogEntryLocation, ...] = ()
    read_error: str = ""
    query_error: str = ""
    served: bool | None = None
    found_by_key: bool | None = None
    trimmed: bool = False
    leads: bool = False
    extent: str = ""

    @property
    def holds(self) -> bool | None:
        """Whether the replica has the message; None if that is unknown."""
        if self.log or self.served:
            return True
        return None if self.read_error and not self.trimmed else False

    @property
    def deliverable(self) -> bool | None:
        """Whether this replica would deliver the message to a consumer; None if that is unknown."""
        if self.served is not None:
            return self.served
        return any(place.dispatched for place in self.log) if not self.read_error else None


@dataclass(frozen=True, slots=True)
class MessageLocation:
    """The result for one message. ``kind`` applies to ``peers``, and ``why`` gives the reason."""

    message_id: str
    kind: MessageState
    peers: tuple[str, ...]
    why: str
    send: SendInfo | None
    views: tuple[ReplicaView, ...]

    @property
    def title(self) -> str:
        """The kind with its peers: ``lost on n1, n2``."""
        if self.kind is MessageState.MISSING_ON_SOME:
            return f"lost on {', '.join(self.peers)}"
        return f"{self.kind} on {', '.join(self.peers)}" if self.peers else str(self.kind)


_Classification = tuple[MessageState, tuple[str, ...], str]
"""The kind, its peers and the reason, as in :class:`MessageLocation`."""


def classify(
    message_id: str,
    views: Sequence[ReplicaView],
    *,
    send: SendInfo | None = None,
    was_received: bool | None = None,
    mode: Replication = DLEDGER,
) -> MessageLocation:
    """Classify a message. ``was_received`` says whether a consumer received it; None if no consumers were recorded."""
    kind, peers, why = (
        _check_missing(views, mode)
        or _check_committed(views)
        or _check_deliverable(views)
        or (MessageState.PRESENT, (), "every replica that could be checked has it and would deliver it")
    )
    if kind is MessageState.DATA_LOSS and was_received:
        why += "; a consumer received it"
    elif kind is MessageState.PRESENT and was_received is False:
        kind = MessageState.CONSUMER_MISSED
        why = "every replica can deliver it, but no consumer received it"
    elif kind is MessageState.PRESENT and (unindexed := [view.peer for view in views if view.found_by_key is False]):
        why += f"; but it is not found by its key on {', '.join(unindexed)}"
    return MessageLocation(message_id, kind, peers, why, send, tuple(views))


def _check_missing(views: Sequence[ReplicaView], mode: Replication) -> _Classification | None:
    holders = [view.peer for view in views if view.holds]
    non_holders = [view for view in views if view.holds is False]
    unknown = [view.peer for view in views if view.holds is None]
    peers = tuple(view.peer for view in non_holders)
    leaders = [view.peer for view in non_holders if view.leads]
    # A minority is only enough with the leader: consumers ask the leader, and an election may remove the message.
    with_leader = not leaders and any(view.leads for view in views)
    needed = mode.acknowledged_copies(len(views)) if with_leader else len(views) // 2 + 1
    if non_holders and all(view.trimmed for view in non_holders):
        text = "the queue and the log start after it: it was deleted by retention or because the disk was full"
        return (MessageState.TRIMMED, peers, text)
    if len(holders) + len(unknown) < needed:
        where = f"only {', '.join(holders)} still has it" if holders else "no replica's log has it"
        if unknown:
            where = f"{where}; {', '.join(unknown)} could not be read"
        return (MessageState.DATA_LOSS, (), f"{where}; it needs {needed} of {len(views)} replicas to survive")
    if len(holders) < needed:
        text = f"{', '.join(unknown)} neither answered nor could be read, and may have it"
        return (MessageState.UNDECIDED, tuple(unknown), text)
    if non_holders:
        text = f"{', '.join(holders)} {'has' if len(holders) == 1 else 'have'} it, but not {', '.join(peers)}"
        if leaders:
            text = f"{text}; {leaders[0]} is the leader, so consumers do not get it"
        return (MessageState.MISSING_ON_SOME, peers, text)
    return None


def _check_committed(views: Sequence[ReplicaView]) -> _Classification | None:
    """Check whether every log entry of the message is uncommitted."""
    states = {place.committed for view in views for place in view.log}
    if True in states or any(view.served for view in views):
        return None
    if None in states:
        text = "it is in the logs, but not known to be committed: the peers that have it are down"
        return (MessageState.UNDECIDED, tuple(view.peer for view in views if view.log), text)
    text = "it may still be committed or removed, and counts as not stored until then"
    return (MessageState.DATA_LOSS, (), f"it is in the logs, but not committed: {text}")


def _check_deliverable(views: Sequence[ReplicaView]) -> _Classification | None:
    """Check whether consume queues lack the message. Only the leader's queue affects consumers."""
    undeliverable = [view for view in views if view.holds and view.deliverable is False]
    if not undeliverable:
        return None
    peers = tuple(view.peer for view in undeliverable)
    text = f"it is in the log, but {', '.join(peers)} would not deliver it"
    if any(view.leads for view in undeliverable):
        return (MessageState.NOT_DISPATCHED, peers, f"{text}, and a consumer asks the leader")
    return (MessageState.NOT_DISPATCHED, peers, f"{text}: consumers only miss it if one of them becomes the leader")


MAX_SHOWN: Final = 10

ADVICE: Final = {
    MessageState.DATA_LOSS: (
        "the group continues without it, so send it again. If the files of a stopped peer still have it, "
        "copy them before that peer starts: a follower removes everything that its leader does not have"
    ),
    MessageState.MISSING_ON_SOME: (
        "wait until the replica has caught up. If it still lacks the message, and the other two run and have "
        "caught up, stop that peer, move its store away and start it again: it copies everything from the "
        "leader. Until then it must not become the leader"
    ),
    MessageState.NOT_DISPATCHED: (
        "the message is safe, but consumers do not get it. Restart that broker, so that it adds the missing "
        "entries to its queues. If that does not help, stop it, move its consumequeue folder away and start "
        "it again: it rebuilds the queues from the log (from 5.2.0 on only with "
        "recheckReputOffsetFromCq=true). If another message has the same offset, neither helps: send the "
        "message again (docs/known-bugs.md, brokerRole)"
    ),
    MessageState.CONSUMER_MISSED: (
        "the brokers work correctly: check the group's offsets (were they set beyond the message?), its "
        "subscription and tags, and how its members handled the message"
    ),
    MessageState.TRIMMED: "raise fileReservedTime, give the store a larger disk, or consume sooner",
    MessageState.UNDECIDED: "find out from their logs why these peers are down, and repeat the run",
    MessageState.PRESENT: "repeat the run: the replicas were read too early, or at the wrong offset",
}


@dataclass(frozen=True, slots=True)
class LocationReport:
    """The results of a search for lost messages. ``left_out`` counts the messages skipped because of the limit."""

    places: tuple[MessageLocation, ...]
    left_out: int = 0

    def of(self, kind: MessageState) -> tuple[str, ...]:
        """Return the ids of the messages of one kind."""
        return tuple(place.message_id for place in self.places if place.kind is kind)

    @property
    def unanswered(self) -> int:
        """The number of messages for which no broker was queried or answered."""
        return sum(
            all(view.served is None and view.found_by_key is None for view in place.views) for place in self.places
        )

    def __str__(self) -> str:
        return "\n".join(self.lines())

    def lines(self, *, shown: int = MAX_SHOWN) -> list[str]:
        """Describe each kind with its number of messages, advice, and the first ``shown`` messages in detail."""
        text: list[str] = []
        for kind in MessageState:
            of_kind = [place for place in self.places if place.kind is kind]
            if not of_kind:
                continue
            text.append(f"{kind}: {len(of_kind)} of {plural(len(self.places), 'message')} searched for")
            for place in of_kind[:shown]:
                text += [f"  {line}" for line in _describe_location(place)]
            if len(of_kind) > shown:
                text.append(f"  … and {len(of_kind) - shown} more")
            text.append(f"  What to do: {installed_paths(ADVICE[kind])}")
        if self.unanswered:
            text.append(
                f"No broker was queried or answered for {plural(self.unanswered, 'message')}: rely on the store files"
            )
        if self.left_out:
            text.append(f"Not searched for: {plural(self.left_out, 'more message')}")
        return text

    def as_dict(self) -> dict[str, Any]:
        """Return the results as plain values for JSON."""
        return {
            "kinds": {str(kind): len(self.of(kind)) for kind in MessageState if self.of(kind)},
            "unanswered": self.unanswered,
            "not_searched": self.left_out,
            "messages": [
                {
                    "message_id": place.message_id,
                    "kind": str(place.kind),
                    "peers": list(place.peers),
                    "reason": place.why,
                    "send": asdict(place.send) if place.send is not None else None,
                    "replicas": [asdict(view) for view in place.views],
                }
                for place in self.places
            ],
        }

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Self:
        """Read the result of :meth:`as_dict` back. Raises KeyError, TypeError or ValueError if it is invalid."""
        return cls(tuple(map(_parse_location, data["messages"])), int(data["not_searched"]))


def _parse_location(data: Mapping[str, Any]) -> MessageLocation:
    send = SendInfo(**data["send"]) if data["send"] is not None else None
    views = (
        ReplicaView(**{**view, "log": tuple(LogEntryLocation(**entry) for entry in view["log"])})
        for view in data["replicas"]
    )
    return MessageLocation(
        data["message_id"], MessageState(data["kind"]), tuple(data["peers"]), data["reason"], send, tuple(views)
    )


def _describe_location(place: MessageLocation) -> Iterator[str]:
    yield f"{place.message_id}: {place.title}: {place.why}"
    yield f"  result of the send: {_describe_send(place.send)}"
    for view in place.views:
        yield f"  {view.peer}{' (leads)' if view.leads else ''}: {'; '.join(_describe_view(view))}"


def _describe_send(send: SendInfo | None) -> str:
    if send is None:
        return "not in the history"
    if send.offset >= 0:
        return f"{send.outcome} by {send.address}, {send.topic} queue {send.queue} offset {send.offset}"
    return ": ".join(filter(None, (send.outcome, send.reason)))


def _describe_view(view: ReplicaView) -> Iterator[str]:
    if view.read_error:
        yield f"its files were not read ({view.read_error})"
    elif not view.log:
        yield f"not in its log ({view.extent})"
    for entry in view.log:
        yield _describe_entry(entry)
    if view.query_error:
        yield f"no answer ({view.query_error})"
    elif view.served is not None:
        yield "a pull returns it" if view.served else "a pull does not return it"
        if view.found_by_key is not None:
            yield "found by its key" if view.found_by_key else "not found by its key"
    if view.trimmed:
        yield "its queue and its log start after it"


def _describe_entry(entry: LogEntryLocation) -> str:
    committed = {True: "committed", False: "not committed", None: "not known to be committed"}[entry.committed]
    queued = f"{'in' if entry.dispatched else 'not in'} its consume queue {entry.queue} at offset {entry.offset}"
    if entry.topic:
        queued = f"in {entry.topic}, and not in its own topic"
    prefix = "" if entry.term is None else f"entry {entry.index} of term {entry.term} "
    return f"{prefix}at byte {entry.position}, {committed}, {queued}"


# -- Searching


@dataclass(frozen=True, slots=True)
class StoreFiles:
    """The locations of the messages in a replica's store files.

    ``extent`` describes the log. ``read_error`` says why the log could not be read. ``incomplete`` says why it has
    gaps, which may have contained the messages that were not found.
    """

    matches: Mapping[str, tuple[StoreMatch, ...]] = field(default_factory=dict)
    extent: str = ""
    read_error: str = ""
    incomplete: str = ""


def read_files(cluster: Cluster, peer: Peer, ids: Collection[str], *, copy: bool = True) -> StoreFiles:
    """Search a copy of the store files of a peer.

    With ``copy=False`` nothing is copied. A container without a store, for example after its disk was lost, counts as
    an empty one.
    """
    if not copy:
        return StoreFiles(read_error="its store may be too large to copy")
    try:
        with ExitStack() as stack:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix=temp_prefix()))
            store_folder = copy_store(cluster, peer, Path(folder))
            if not find_logs(store_folder):
                return StoreFiles(extent="it has no store")
            store = stack.enter_context(read_store(store_folder))
            extent = "; ".join((str(store), *(f"DAMAGED: {damage}" for damage in store.damage)))
            gap = ""
            if store.is_truncated:
                gap = "they are damaged"
            elif store.is_trimmed:
                gap = "the oldest were deleted"
            return StoreFiles(store.find(ids), extent, incomplete=gap)
    except RmqkitError as error:
        return StoreFiles(read_error=": ".join((error.what, *error.details[-1:])))


ByTopic = dict[str, SendInfo]
"""The results for one id by topic: the same id in two topics means two messages."""


def find_sends(history: History, ids: Sequence[str]) -> dict[str, ByTopic]:
    """Return the producer's result for each id: an acknowledgement if there was one, else the last outcome."""
    results: dict[str, ByTopic] = {}
    # Later sends replace earlier ones, so those with an acknowledgement and an offset are sorted last.
    sends = history.sends(frozenset(ids))
    for send in sorted(sends, key=lambda send: (send.outcome is Outcome.ACKNOWLEDGED, send.offset >= 0)):
        # The receipts of delayed and transactional messages name a place in an internal topic.
        place = (send.queue, send.offset) if not send.delay_ms and not send.transaction else (-1, -1)
        info = SendInfo(send.outcome.name.lower(), send.topic, *place, send.address, send.reason, send.log_position)
        results.setdefault(send.message_id, {})[send.topic] = info
    return results


def pair_by_topic(
    sent: ByTopic, received: ByTopic, *, topic: str = ""
) -> list[tuple[SendInfo | None, SendInfo | None]]:
    """Return the producer's and the consumer's result for each message with one id.

    There are several if the id was sent to several topics. ``topic`` selects one of them.
    """
    if topic in sent:
        sent = {topic: sent[topic]}
    elif len(sent) < 2:  # any received message with this id must be this one, whatever its topic
        delivery = max(received.values(), key=lambda info: info.offset, default=None)
        return [(next(iter(sent.values()), None), delivery)]
    return [(info, received.get(name)) for name, info in sent.items()]


def find_deliveries(history: History, ids: Sequence[str]) -> dict[str, ByTopic] | None:
    """Return the messages that consumers received, with their places, or None for a history without consumers."""
    if not history.receive_count and not history.consumers:
        return None
    received: dict[str, ByTopic] = {}
    for message in history.receives(frozenset(ids)):
        of_id = received.setdefault(message.message_id, {})
        # Redelivered messages and some clients do not report the place.
        if message.topic not in of_id or of_id[message.topic].offset < 0:
            of_id[message.topic] = SendInfo("", message.topic, message.queue, message.offset)
    return received


_QUERY_TIMEOUT_S: Final = 10.0
_MAX_FAILURES: Final = 2
"""Stop querying a broker after this many consecutive failures, because each may take the whole timeout."""

_INTERNAL_TOPICS: Final = (
    "SCHEDULE_TOPIC_XXXX",
    "rmq_sys_wheel_timer",
    "RMQ_SYS_TRANS_HALF_TOPIC",
    "TRANS_CHECK_MAX_TIME_TOPIC",
    "%RETRY%",
    "%DLQ%",
)
"""Prefixes of the topics in which brokers keep delayed, transactional and redelivered messages (TopicValidator,
TimerMessageStore, MixAll)."""


class ReplicaQuery:
    """Queries one replica about messages. Its files and status have already been read."""

    def __init__(self, pool: ChannelPool, status: PeerStatus, files: StoreFiles, *, leads: bool) -> None:
        self._pool = pool
        self._status = status
        self._files = files
        self._leads = leads
        self._failures = 0
        self._query_error = status.broker_error or ("" if status.peer.address else "it is not registered")

    def stop_querying(self, why: str) -> None:
        """Use only the replica's files from now on."""
        self._query_error = self._query_error or why

    def view(self, message_id: str, where: SendInfo | None) -> ReplicaView:
        """Return the state of a message on this replica. ``where`` is the topic, queue and offset to ask for."""
        log = tuple(self._log_places(message_id, where.topic if where is not None else ""))
        view = ReplicaView(
            self._status.peer.id,
            log,
            self._files.read_error,
            self._query_error,
            leads=self._leads,
            extent=self._files.extent,
        )
        if where is not None and where.topic and not self._query_error:
            view = replace(view, **self._query_broker(message_id, where))
        if self._files.incomplete and not log and view.served is None:
            view = replace(view, read_error=f"{self._files.incomplete}: {self._files.extent}")
        return view

    def _query_broker(self, message_id: str, where: SendInfo) -> dict[str, Any]:
        """Return the broker's answers, as fields of :class:`ReplicaView`. If a request fails, earlier ones are kept."""
        address = self._status.peer.address
        assert address is not None
        broker = BrokerClient(self._pool, address, timeout_s=_QUERY_TIMEOUT_S)
        answers: dict[str, Any] = {}
        try:
            if where.offset >= 0:
                answers["served"] = served = self._serves(address, message_id, where)
                answers["trimmed"] = not served and self._has_deleted(broker, where)
            answers["found_by_key"] = self._knows_key(broker, where.topic, message_id)
            self._failures = 0
        except RmqkitError as error:
            answers["query_error"] = error.what
            self._failures += 1
            if self._failures >= _MAX_FAILURES:
                self._query_error = f"skipped after {self._failures} failures in a row: {error.what}"
        return answers

    def _serves(self, address: str, message_id: str, where: SendInfo) -> bool:
        """Return whether a pull request at the offset returns this message."""
        messages = read_queue(
            self._pool,
            address,
            topic=where.topic,
            queue_id=where.queue,
            start=where.offset,
            end=where.offset + 1,
            timeout_s=_QUERY_TIMEOUT_S,
            on_gap=lambda _gap: None,
        )
        return any(message_id in ids_of(message) for message in messages)

    def _has_deleted(self, broker: BrokerClient, where: SendInfo) -> bool:
        """Return whether retention deleted the message. A damaged queue also begins late, but its log does not."""
        if broker.min_offset(where.topic, where.queue) <= where.offset:
            return False
        return broker.runtime_info().min_position > max(where.log_position, 0)

    def _knows_key(self, broker: BrokerClient, topic: str, message_id: str) -> bool:
        """Return whether a query by UNIQ_KEY or by KEYS finds the message. Some helpers put their own id into KEYS."""
        return any(
            message_id in ids_of(message)
            for unique in (True, False)
            for message in broker.query_messages(topic, message_id, unique=unique)
        )

    def _log_places(self, message_id: str, topic: str) -> Iterator[LogEntryLocation]:
        """Return the log entries of a message, including those in internal topics.

        An entry with the same id in another normal topic belongs to a different message.
        """
        for match in self._files.matches.get(message_id, ()):
            entry = match.entry
            message = match.message
            is_internal = topic not in ("", message.topic)
            if is_internal and not message.topic.startswith(_INTERNAL_TOPICS):
                continue
            yield LogEntryLocation(
                index=entry.index,
                term=entry.term,
                position=entry.position,
                queue=message.queue_id,
                offset=message.queue_offset,
                committed=self._committed(match),
                dispatched=match.dispatched and not is_internal,
                topic=message.topic if is_internal else "",
            )

    def _committed(self, match: StoreMatch) -> bool | None:
        """Return whether an entry is committed, according to the broker or its checkpoint. None if that is unknown."""
        runtime = self._status.runtime
        if match.committed or (runtime is not None and match.entry.position < runtime.committed_position):
            return True
        return False if runtime is not None and runtime.committed_position > 0 else None


DEFAULT_LIMIT: Final = 100
"""The default number of ids to ask brokers about. Each id takes several requests to every replica."""

MAX_IDS_IN_FILES: Final = 10_000
"""The maximum number of ids to search for in store files. Each adds 2 kB to the result, and millions may be missing."""


def locate(
    cluster: Cluster,
    ids: Sequence[str],
    history: History | None = None,
    *,
    group: str | None = None,
    topic: str = "",
    limit: int = DEFAULT_LIMIT,
    copy: bool = True,
) -> LocationReport:
    """Search every replica of ``group`` for messages; by default, of the group that acknowledged each of them.

    Searches the store files for up to :data:`MAX_IDS_IN_FILES` ids, then asks the brokers about the first ``limit`` of
    them. If no files can be read, the other ids are skipped.

    ``history``: the producers' and consumers' results. An id sent to several topics means several messages, and has
    several results.
    ``topic``: search for the message in this topic only. Also needed for ids that are not in the history.
    ``copy``: set it to False if the stores are too large to be copied.

    Peers that are down or whose files cannot be read are noted in the result. Raises NotFoundError if there is no such
    group.
    """
    # Read the files first: a request to a broker may create the folder of an empty queue.
    peers = cluster.peer_set.named(group)
    distinct = tuple(dict.fromkeys(ids))
    searched = distinct[: max(limit, MAX_IDS_IN_FILES)]
    files = {name: read_files(cluster, peer, searched, copy=copy) for name, peer in peers.items()}
    if all(store.read_error for store in files.values()):
        searched = searched[:limit]
    sends = find_sends(history, searched) if history is not None else {}
    received = find_deliveries(history, searched) if history is not None else None
    status = cluster.status(timeout_s=_QUERY_TIMEOUT_S, metrics=True)
    replicas: dict[str, ReplicaQuery] = {}
    for name, peer in peers.items():
        of_group = status.group(peer.group)
        view = next(view for view in of_group.peers if view.peer.id == peer.id)
        leads = view.peer == of_group.reported_leader
        replicas[name] = ReplicaQuery(cluster.pool, view, files[name], leads=leads)
    places = []
    mode = cluster.peer_set.replication
    for number, message_id in enumerate(searched):
        if number == limit:
            for replica in replicas.values():
                replica.stop_querying(f"skipped: the limit is {plural(limit, 'message')}")
        deliveries = (received or {}).get(message_id, {})
        for send, delivery in pair_by_topic(sends.get(message_id, {}), deliveries, topic=topic):
            was_received = None if received is None else delivery is not None
            address = send.address if send is not None and send.outcome == "acknowledged" else ""
            owners = [peer for peer in peers.values() if peer.address == address] or peers.values()
            found = []
            for names in map(cluster.peer_set.named, dict.fromkeys(peer.group for peer in owners)):
                where = _place_to_query(message_id, send, delivery, (files[name] for name in names), topic)
                views = [replace(replicas[name].view(message_id, where), peer=name) for name in names]
                found.append(classify(message_id, views, send=send, was_received=was_received, mode=mode))
            places.append(_likeliest(found))
    return LocationReport(tuple(places), len(distinct) - len(searched))


def _likeliest(found: Sequence[MessageLocation]) -> MessageLocation:
    """Return the result of the group that has a message, or else may have it. If none does, show every replica."""
    best = max(found, key=lambda place: (_copies(place), place.kind is not MessageState.DATA_LOSS))
    return best if _copies(best) else replace(best, views=tuple(view for place in found for view in place.views))


def _copies(place: MessageLocation) -> int:
    return sum(bool(view.holds) for view in place.views)


def _place_to_query(
    message_id: str, send: SendInfo | None, received: SendInfo | None, files: Iterable[StoreFiles], topic: str
) -> SendInfo | None:
    """Return the queue and offset to ask for: from the receipt, else from a log entry, else from a consumer."""
    if send is not None and send.offset >= 0:
        return send
    expected_topic = send.topic if send is not None else topic
    for store in files:
        for match in store.matches.get(message_id, ()):
            message = match.message
            if expected_topic in ("", message.topic):
                return SendInfo("", message.topic, message.queue_id, message.queue_offset)
    if received is not None and received.offset >= 0:
        return received
    if send is not None:
        return send
    return SendInfo("", topic) if topic else None
