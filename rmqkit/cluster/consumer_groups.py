"""The members and the lag of consumer groups, and the problems that keep messages from them. Changes nothing."""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import Any, Final

from rmqkit.client.broker import BrokerClient
from rmqkit.client.group import check_client_group
from rmqkit.client.message import DLQ_PREFIX, PRODUCER_GROUP, RETRY_PREFIX, retry_topic
from rmqkit.client.nameserver import fetch_cluster_infos
from rmqkit.client.protocol.bodies import (
    READ_PERMISSION,
    SPECIAL_TYPES,
    SQL92,
    WRITE_PERMISSION,
    BrokerData,
    ConsumerConnections,
    QueueRange,
    RunningInfo,
    Subscription,
    SubscriptionGroupConfig,
    parse_running_info,
)
from rmqkit.client.protocol.codes import RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.client.protocol.messages import StoredMessage
from rmqkit.client.pull import pull_once
from rmqkit.client.request import CREATE_GROUP_HINT, request_all
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.clock import unix_s
from rmqkit.cluster.topics import SYSTEM_TOPICS, creates_consumer_groups, name_queues, queue_offsets, queue_ranges
from rmqkit.errors import RequestTimeoutError, RmqkitError, error_summary, plural

ERROR: Final = "error"
WARNING: Final = "warning"
NO_MEMBER: Final = "no-member"
MESSAGE_TYPE: Final = "message-type"

TIMEOUT_S: Final = 3.0
STALLED_AFTER_S: Final = 60.0
"""A healthy member commits the offset of a message well within this time, even if its tags filter the message out."""
COMMIT_S: Final = 6.0
"""A member that makes progress commits an offset within this time (persistConsumerOffsetInterval)."""
REBALANCE_S: Final = 2.0
"""How long members may take to divide the queues again after one has joined or left."""
_QUEUES_PROBED: Final = 32
"""Brokers do not list the queues that were removed from a topic, so rmqkit asks for this many further ones."""
_BROADCASTING: Final = "BROADCASTING"
_PROXY_TOPIC: Final = "DefaultHeartBeatSyncerTopic"
"""A proxy in cluster mode creates this topic (HeartbeatSyncer). Brokers do not know the members behind it."""
_HALF_TOPIC: Final = "RMQ_SYS_TRANS_HALF_TOPIC"
_DECISIONS_TOPIC: Final = "RMQ_SYS_TRANS_OP_HALF_TOPIC"
_GIVEN_UP_TOPIC: Final = "TRANS_CHECK_MAX_TIME_TOPIC"
_TRANSACTIONS_READ: Final = 256


@dataclass(frozen=True, slots=True)
class Problem:
    """Something that keeps messages from consumers (an error), or that may do so (a warning)."""

    kind: str
    severity: str
    text: str
    remedy: str

    def lines(self) -> list[str]:
        """Return the problem and its remedy as text."""
        return [f"{self.severity}: {self.text}", f"  What to do: {self.remedy}"]


@dataclass(frozen=True, slots=True)
class Member:
    """The consumer with one client id. ``info`` is its own report, or None if ``error`` prevented that."""

    client_id: str
    addresses: tuple[str, ...]
    info: RunningInfo | None
    error: str = ""

    def __str__(self) -> str:
        said = _describe(self.info.subscriptions) if self.info else "subscription unknown"
        return f"member {self.client_id}: {said}"


@dataclass(frozen=True, slots=True)
class QueueProgress:
    """How far a consumer group has read a queue of the broker group ``group``.

    The queue has the offsets from ``start`` to before ``end``. ``lag`` is None if the members keep their own offsets.
    ``members`` are those that report that they hold the queue. Consumers cannot see a ``hidden`` queue.
    """

    topic: str
    group: str
    queue_id: int
    start: int
    end: int
    committed: int | None
    lag: int | None
    members: tuple[str, ...]
    hidden: bool


@dataclass(frozen=True, slots=True)
class ConsumerGroupStatus:
    """A consumer group as its brokers and its members see it.

    ``retries`` counts the redeliveries that the brokers still store, without those whose delay has not passed yet.
    """

    name: str
    members: tuple[Member, ...]
    queues: tuple[QueueProgress, ...]
    retries: int
    dead_letters: int
    problems: tuple[Problem, ...]

    @property
    def lag(self) -> int | None:
        """The number of messages after the committed offsets, or None if no queue has a known lag."""
        lags = [queue.lag for queue in self.queues if queue.lag is not None]
        return sum(lags) if lags else None

    @property
    def healthy(self) -> bool:
        """Whether no problem is an error."""
        return all(problem.severity != ERROR for problem in self.problems)

    @property
    def summary(self) -> str:
        """The group's numbers in one line."""
        members = plural(sum(len(member.addresses) for member in self.members), "member")
        retries = f"{self.retries} {'retry' if self.retries == 1 else 'retries'}"
        lag = "unknown" if self.lag is None else self.lag
        return (
            f"consumer group {self.name}: {members}, lag {lag}, {retries}, {plural(self.dead_letters, 'dead letter')}"
        )

    def as_dict(self) -> dict[str, Any]:
        """Return the status as plain values for ``--json``."""
        members = [
            {
                "client_id": member.client_id,
                "addresses": list(member.addresses),
                "subscriptions": _meanings(member.info.subscriptions) if member.info else None,
                "error": member.error or None,
            }
            for member in self.members
        ]
        return {"name": self.name, "healthy": self.healthy, "lag": self.lag, **asdict(self), "members": members}


@dataclass(frozen=True, slots=True)
class Backlog:
    """The messages that a consumer group has not consumed on one broker group.

    ``members`` is None if they may be behind a proxy. ``queues`` is by topic, and empty if the members broadcast.
    """

    consumer_group: str
    members: int | None
    queues: Mapping[str, Sequence[QueueProgress]]
    dead_letters: int


class _Master:
    """The master of one broker group. Its tables are requested once."""

    def __init__(self, pool: ChannelPool, name: str, address: str) -> None:
        self.name = name
        self.pool = pool
        self.client = BrokerClient(pool, address, timeout_s=TIMEOUT_S)
        self.config = self.client.config()
        self.topics = self.client.topic_configs()
        # Before the ends of the queues, so that no offset seems to be beyond its queue's end.
        self.offsets = self.client.consumer_offsets()

    @cached_property
    def consumer_groups(self) -> Mapping[str, SubscriptionGroupConfig]:
        return self.client.subscription_groups()

    @cached_property
    def undecided(self) -> tuple[list[StoredMessage], bool]:
        """Return the messages that the broker has asked about and that have no known decision, and whether that is all.

        For each check, it stores the message again. A decision lists offsets (TransactionalMessageServiceImpl.check).
        Before 5.0, the topic of the decisions has no configuration, so clients cannot read it.
        """
        halves, all_halves = self._read(_HALF_TOPIC)
        decisions, all_decisions = self._read(_DECISIONS_TOPIC)
        if not all_decisions:
            return [], False
        asked = {message.unique_key: message for message in halves if "TRANSACTION_CHECK_TIMES" in message.properties}
        decided = {int(at) for item in decisions for at in re.findall(rb"\d+", item.body)}
        return [item for item in asked.values() if item.queue_offset not in decided], all_halves

    @cached_property
    def given_up(self) -> list[StoredMessage]:
        return self._read(_GIVEN_UP_TOPIC, last=True)[0]

    def _read(self, topic: str, *, last: bool = False) -> tuple[list[StoredMessage], bool]:
        """Return the messages that the broker's next check reads, or the ``last``, and whether they reach the end."""
        messages: list[StoredMessage] = []
        if topic not in self.topics:
            return messages, True
        end = self.client.max_offset(topic, 0)
        offset = end - _TRANSACTIONS_READ if last else self.offsets.get((topic, "CID_RMQ_SYS_TRANS"), {}).get(0, 0)
        offset = max(offset, self.client.min_offset(topic, 0), 0)
        while offset < end and len(messages) < _TRANSACTIONS_READ:
            found = pull_once(self.pool, self.client.address, topic=topic, queue_id=0, offset=offset)
            if not found.messages:
                break
            messages += found.messages
            offset = found.next_offset
        return messages, offset >= end

    def hidden_queues(self, topics: Iterable[str], *, probed: int) -> dict[str, dict[int, QueueRange]]:
        """Return the queues of each topic that have messages, but that consumers cannot see.

        Looks at the write queues, at queues with committed offsets, and at ``probed`` further queues. After each queue
        with messages, it looks at :data:`_QUEUES_PROBED` more.
        """
        ids = {}
        for topic in self.topics.keys() & set(topics):
            config = self.topics[topic]
            ids[topic] = set(range(max(config.read_queues, config.write_queues) + probed))
        for (topic, _), committed in self.offsets.items():
            ids.get(topic, set()).update(committed)
        queues = {(topic, queue) for topic in ids for queue in ids[topic] if queue >= self.topics[topic].read_queues}
        hidden: dict[str, dict[int, QueueRange]] = defaultdict(dict)
        asked: set[tuple[str, int]] = set()
        while new := sorted(queues - asked):
            asked.update(new)
            for (topic, queue), end in queue_offsets(self.pool, self.client.address, new, timeout_s=TIMEOUT_S).items():
                if end:
                    hidden[topic][queue] = QueueRange(max(self.client.min_offset(topic, queue), 0), end)
                    further = range(self.topics[topic].read_queues, queue + 1 + _QUEUES_PROBED)
                    queues.update((topic, other) for other in further)
        return hidden

    def unread(self, topic: str, queue: int, extent: QueueRange, consumer_group: str = "") -> int:
        """Return how many messages of a hidden queue are unread: by this group if it has read there, else by any.

        A group without an offset may be younger than the removal of the queue, and has missed nothing then.
        """
        offsets = {
            key[1]: by_queue[queue] for key, by_queue in self.offsets.items() if key[0] == topic and queue in by_queue
        }
        committed = offsets.get(consumer_group, min(offsets.values(), default=0))
        return max(0, extent.max_offset - max(extent.min_offset, committed))

    def dead_letters(self, name: str) -> int:
        """Count a consumer group's dead letters by their offsets, because their topic may be write-only."""
        if DLQ_PREFIX + name not in self.topics:
            return 0
        ranges = self.client.topic_stats(DLQ_PREFIX + name).values()
        return sum(extent.max_offset - extent.min_offset for extent in ranges)

    def backlog(self, name: str) -> Backlog:
        online = self.client.consumer_connections(name)
        topics = {topic for topic, group in self.offsets if group == name}
        members = None if _PROXY_TOPIC in self.topics else 0
        if online:
            members = sum(map(len, online.members.values()))
            # A group keeps its offsets in topics that it no longer subscribes to.
            topics = {item.topic for item in online.subscriptions} or topics
            if online.message_model == _BROADCASTING:
                topics = set()
        queues = {
            topic: tuple(_progress(self, name, topic, hidden={}, members=()))
            for topic in sorted(topics & self.topics.keys())
            if topic.startswith(RETRY_PREFIX) or not SYSTEM_TOPICS.match(topic)
        }
        return Backlog(name, members, queues, self.dead_letters(name))


def fetch_backlogs(pool: ChannelPool, broker_group: str, address: str) -> tuple[list[Backlog], int]:
    """Return the backlog of each consumer group of a master, and how many unread messages its hidden queues have."""
    master = _Master(pool, broker_group, address)
    backlogs = map(master.backlog, sorted(master.consumer_groups))
    hidden = master.hidden_queues((name for name in master.topics if not SYSTEM_TOPICS.match(name)), probed=1)
    unread = sum(master.unread(topic, queue, extent) for topic in hidden for queue, extent in hidden[topic].items())
    return [backlog for backlog in backlogs if backlog.members or backlog.queues or backlog.dead_letters], unread


class Inspector:
    """One look at the masters that the NameServers list. Raises ClusterError if no NameServer answers."""

    def __init__(self, pool: ChannelPool, nameservers: Sequence[str]) -> None:
        self._pool = pool
        self._masters: list[_Master] = []
        self._unchecked: dict[str, str] = {}
        for broker in _registered_brokers(pool, nameservers):
            if broker.master is None:
                self._unchecked[broker.name] = "no master is registered"
                continue
            try:
                self._masters.append(_Master(pool, broker.name, broker.master))
            except RmqkitError as error:
                self._unchecked[broker.name] = error_summary(error)

    @property
    def requires_created_groups(self) -> bool:
        """Whether a master has autoCreateSubscriptionGroup=false."""
        return not all(creates_consumer_groups(master.config) for master in self._masters)

    def consumer_groups_of(self, topics: Collection[str]) -> set[str]:
        """Return the consumer groups that subscribe to one of ``topics``, or have committed an offset in it."""
        return {
            name for master in self._masters for topic in topics for name in master.client.consumer_groups_of(topic)
        }

    def topic_problems(self, topics: Collection[str] | None = None) -> tuple[Problem, ...]:
        """Return what keeps the messages of ``topics`` from every consumer. None is a quicker look at all topics."""
        problems = [] if topics is not None and not topics else list(self._not_checked(WARNING))
        for master in self._masters:
            names = [name for name in master.topics if not SYSTEM_TOPICS.match(name)] if topics is None else topics
            hidden = master.hidden_queues(names, probed=1 if topics is None else _QUEUES_PROBED)
            for topic in names:
                if topic in master.topics:
                    problems += _hidden_queue_problems(master, topic, hidden[topic])
                    if topics is not None:  # an operator may have closed a topic that nobody asked about
                        problems += (*_permission_problems(master, topic), *_type_problems(master, topic))
            problems += _transaction_problems(master, names)
            if topics is None and any(topic.startswith(RETRY_PREFIX) for topic in master.topics):
                try:
                    for name in master.consumer_groups:
                        problems += _retry_problems(master, name, if_none_unread=WARNING)
                except RmqkitError as error:
                    text = f"the retries on {master.name} were not checked: {error_summary(error)}"
                    problems.append(Problem("not-checked", WARNING, text, error.hint or "try again"))
        return tuple(problems)

    def consumer_group(self, name: str, *, topics: Collection[str] = ()) -> ConsumerGroupStatus:
        """Return the status of a consumer group in its own topics, and in ``topics``."""
        check_client_group(name)
        status = self._consumer_group(name, topics)
        if any(problem.kind in ("unassigned-queues", "shared-queues") for problem in status.problems):
            time.sleep(REBALANCE_S)
            status = self._consumer_group(name, topics)
        return status

    def _consumer_group(self, name: str, topics: Collection[str]) -> ConsumerGroupStatus:
        connections = {master: master.client.consumer_connections(name) for master in self._masters}
        online = {master: found for master, found in connections.items() if found}
        members = self._ask_members(name, online)
        infos = [member.info for member in members if member.info is not None]
        subscriptions = [item for found in online.values() for item in found.subscriptions]
        subscriptions += [item for info in infos for item in info.subscriptions]
        subscribed = {item.topic for item in subscriptions}
        # A group keeps its offsets in topics that it no longer subscribes to.
        read = subscribed or {topic for master in self._masters for topic, group in master.offsets if group == name}
        names = sorted(topic for topic in {*read, *topics} if not topic.startswith(RETRY_PREFIX))
        # In POP mode, a group has a retry topic for each of its topics (KeyBuilder).
        retry_topics = [retry_topic(name), *(f"{retry_topic(name)}{mark}{topic}" for topic in names for mark in "_+")]
        broadcasts = any(found.message_model == _BROADCASTING for found in online.values())

        problems = [
            *self._not_checked(ERROR),
            *self._config_problems(name, names, subscriptions, broadcasts=broadcasts),
        ]
        queues: list[QueueProgress] = []
        dead_letters = 0
        for master in self._masters:
            hidden = master.hidden_queues(names, probed=_QUEUES_PROBED)
            for topic in (*names, *retry_topics):
                if topic in master.topics:
                    queues += _progress(master, name, topic, hidden[topic], members)
                    problems += _hidden_queue_problems(master, topic, hidden[topic], name)
                    problems += _permission_problems(master, topic)
            problems += (*_retry_problems(master, name), *_transaction_problems(master, names))
            dead_letters += master.dead_letters(name)
        retries = sum(queue.end - queue.start for queue in queues if queue.topic in retry_topics)
        queues = [queue for queue in queues if queue.topic in names or queue.end]
        if broadcasts:
            queues = [replace(queue, committed=None, lag=None) for queue in queues]

        problems += self._member_problems(members)
        problems += _subscription_problems(members, online.values(), subscriptions)
        if not broadcasts:
            problems += _assignment_problems(members, [queue for queue in queues if queue.topic in subscribed])
            problems += _offset_problems(queues)
            problems += self._stalled(name, queues, members) if members else ()
        if dead_letters:
            text = f"{DLQ_PREFIX}{name} has {plural(dead_letters, 'dead letter')}: the members rejected every delivery"
            remedy = "look for the cause in the consumers' logs; brokers never deliver these messages again"
            problems.append(Problem("dead-letters", WARNING, text, remedy))
        problems.sort(key=lambda problem: problem.severity != ERROR)
        return ConsumerGroupStatus(name, members, tuple(queues), retries, dead_letters, tuple(problems))

    def _ask_members(self, name: str, online: Mapping[_Master, ConsumerConnections]) -> tuple[Member, ...]:
        """Ask each member for its own subscriptions, through a broker. The broker itself keeps only the latest."""
        addresses: dict[str, tuple[str, ...]] = {}
        requests = {}
        for master, connections in online.items():
            for client_id, connected in connections.members.items():
                addresses[client_id] = max(addresses.get(client_id, ()), connected, key=len)
                ext = {"consumerGroup": name, "clientId": client_id, "jstackEnable": False}
                command = Command.request(RequestCode.GET_CONSUMER_RUNNING_INFO, ext=ext)
                requests[client_id] = master.client.address, command
        members = []
        for client_id, ticket in sorted(request_all(self._pool, requests, timeout_s=TIMEOUT_S).items()):
            try:
                if isinstance(ticket, RmqkitError):
                    raise ticket
                members.append(Member(client_id, addresses[client_id], parse_running_info(ticket.answer().body)))
            except RequestTimeoutError:
                members.append(Member(client_id, addresses[client_id], None, f"no answer within {TIMEOUT_S:g} s"))
            except RmqkitError as error:
                members.append(Member(client_id, addresses[client_id], None, error_summary(error)))
        return tuple(members)

    def _not_checked(self, severity: str) -> Iterator[Problem]:
        for name, reason in self._unchecked.items():
            text = f"the topics and consumer groups of {name} were not checked: {reason}"
            yield Problem("not-checked", severity, text, "see whether the broker group is healthy: `rmqkit status`")

    def _config_problems(
        self, name: str, topics: Sequence[str], subscriptions: Sequence[Subscription], *, broadcasts: bool
    ) -> Iterator[Problem]:
        masters = [master for master in self._masters if not topics or master.topics.keys() & set(topics)]
        lacking = [master for master in masters if name not in master.consumer_groups]
        if strict := [master.name for master in lacking if not creates_consumer_groups(master.config)]:
            if topics or lacking == masters:  # else the group may not need these brokers
                text = f"the group does not exist on {', '.join(strict)}, so its members receive nothing from there"
                yield Problem("group-missing", ERROR, text, CREATE_GROUP_HINT.replace("NAME", name))
        elif lacking == masters and not topics and not self._unchecked:
            remedy = "check the name, and the NameServer address and the namespace of the consumers"
            yield Problem("group-missing", ERROR, "no broker has the group: no member has ever joined it", remedy)
        for master in masters:
            config = master.consumer_groups.get(name, SubscriptionGroupConfig())
            update = f"mqadmin updateSubGroup -b {master.client.address} -g {name}"
            if not config.may_consume:
                text = f"the group is disabled on {master.name} (consumeEnable=false), which refuses its pulls"
                yield Problem("group-disabled", ERROR, text, f"enable it: {update} -s true")
            if broadcasts and not config.may_broadcast:
                text = f"the members broadcast, which {master.name} forbids (consumeBroadcastEnable=false)"
                yield Problem("broadcast-disabled", ERROR, text, f"allow it: {update} -d true")
            if (
                any(item.kind == SQL92 for item in subscriptions)
                and master.config.get("enablePropertyFilter") != "true"
            ):
                text = f"the group filters with SQL92, which {master.name} refuses (enablePropertyFilter=false)"
                yield Problem("filter-disabled", ERROR, text, "set enablePropertyFilter=true, or filter by tags")
        for topic in sorted({item.topic for item in subscriptions} & set(topics)):
            if not self._unchecked and not any(topic in master.topics for master in self._masters):
                text = f"the group subscribes to {topic}, but no broker has this topic"
                yield Problem("topic-missing", ERROR, text, f"check the name, or run `rmqkit create-topic {topic}`")

    def _member_problems(self, members: Sequence[Member]) -> Iterator[Problem]:
        if not members and self._masters:
            severity = ERROR
            text = "no member is online, so nothing is consumed"
            remedy = "start the consumers, and check their group name, NameServer address and account"
            if any(_PROXY_TOPIC in master.topics for master in self._masters):
                severity = WARNING
                text = "no member is connected to a broker; members that use the proxy were not checked"
                remedy = "if the lag grows, check that the consumers are running"
            if any(master.config.get("aclEnable") == "true" for master in self._masters):
                remedy += (
                    ". The account needs SUB for the group and for every topic that the consumer subscribes to: one "
                    "forbidden topic keeps it out of the group"
                )
            if any(master.config.get("enablePropertyFilter") == "false" for master in self._masters):
                remedy += (
                    ". A consumer that filters with SQL92 starts only if the brokers have enablePropertyFilter=true"
                )
            yield Problem(NO_MEMBER, severity, text, remedy)
        for member in members:
            if member.info is None:
                text = f"the subscription and the queues of {member.client_id} were not checked: {member.error}"
                remedy = "check that its process is not frozen; some clients do not support this request"
                yield Problem("member-not-checked", WARNING, text, remedy)
        if len({member.info.message_model for member in members if member.info and member.info.message_model}) > 1:
            text = "some members broadcast and others share the queues, so some messages miss the sharing members"
            yield Problem("different-models", ERROR, text, "use one messageModel, or one group for each")

    def _stalled(self, name: str, queues: Sequence[QueueProgress], members: Sequence[Member]) -> Iterator[Problem]:
        """Report the oldest of the messages that the queues with the highest lag are waiting at."""
        brokers = {master.name: master.client for master in self._masters}
        waiting = [queue for queue in queues if queue.lag and not queue.hidden and queue.committed is not None]
        ages = {}
        ids = {}
        unreadable = {}
        for queue in sorted(waiting, key=lambda queue: queue.lag or 0)[-_QUEUES_PROBED:]:
            place: dict[str, Any] = {"topic": queue.topic, "queue_id": queue.queue_id}
            place["offset"] = queue.end - (queue.lag or 0)
            try:
                for message in pull_once(self._pool, brokers[queue.group].address, max_messages=1, **place).messages:
                    ages[queue] = unix_s() - message.store_ms / 1000
                    ids[queue] = message.unique_key
            except RmqkitError as error:
                unreadable[queue] = error_summary(error)
        if unreadable:
            text = f"the age of the next message in {_name(unreadable)} was not checked: {min(unreadable.values())}"
            yield Problem("age-not-checked", WARNING, text, "ask again, and see whether the committed offsets move")
        blocked = {(item.client_id, topic) for item in members if item.info for topic in item.info.blocked_topics}
        if suspects := [queue for queue in ages if any((member, queue.topic) in blocked for member in queue.members)]:
            time.sleep(COMMIT_S)
        for queue in suspects:
            committed = brokers[queue.group].query_consumer_offset(queue.topic, queue.queue_id, consumer_group=name)
            if committed == queue.committed:
                # The failure may have been at another message, and this one may only be slow.
                age_s = ages.pop(queue) + COMMIT_S
                text = (
                    f"{_name([queue])} stands at offset {committed}, whose message {ids[queue]} has waited for "
                    f"{age_s:.0f} s: {' and '.join(queue.members)} consumes in order, and "
                    "its listener has recently failed in this topic"
                )
                remedy = "fix the listener, or set maxReconsumeTimes, so that such a message becomes a dead letter"
                yield Problem("queue-blocked", ERROR if age_s > STALLED_AFTER_S else WARNING, text, remedy)
        age_s = max(ages.values(), default=0.0)
        if age_s > STALLED_AFTER_S:
            queue = max(ages, key=ages.__getitem__)
            yield Problem(
                "old-messages",
                WARNING,
                f"the next message in {_name([queue])} has waited for {age_s:.0f} s",
                f"if the offset does not move, look for a listener that hangs or keeps failing in "
                f"{' or '.join(queue.members) or 'the members'}; otherwise, the members are slow or catching up",
            )


def _registered_brokers(pool: ChannelPool, nameservers: Sequence[str]) -> list[BrokerData]:
    """Return the broker groups of all NameServers that answer: one that has just started lists only some."""
    brokers: dict[str, BrokerData] = {}
    infos, _ = fetch_cluster_infos(pool, nameservers, timeout_s=TIMEOUT_S)
    for info in infos:
        kept = {name: broker for name, broker in brokers.items() if broker.master or name not in info.brokers}
        brokers = {**info.brokers, **kept}
    return [brokers[name] for name in sorted(brokers)]


def _progress(
    master: _Master, name: str, topic: str, hidden: Mapping[int, QueueRange], members: Sequence[Member]
) -> Iterator[QueueProgress]:
    offsets = master.offsets.get((topic, name), {})
    config = master.topics[topic]
    ranges = queue_ranges(master.client, topic, range(config.write_queues, config.read_queues))
    for queue, extent in sorted({**ranges, **hidden}.items()):
        start = max(extent.min_offset, 0)
        end = max(extent.max_offset, 0)
        committed = offsets.get(queue)
        is_hidden = queue >= config.read_queues
        lag = master.unread(topic, queue, extent, name) if is_hidden else max(0, end - max(start, committed or 0))
        place = topic, master.name, queue
        holders = tuple(item.client_id for item in members if item.info and place in (item.info.queues or ()))
        if lag or not is_hidden:
            yield QueueProgress(*place, start, end, committed, lag, holders, is_hidden)


def _hidden_queue_problems(
    master: _Master, topic: str, hidden: Mapping[int, QueueRange], consumer_group: str = ""
) -> Iterator[Problem]:
    config = master.topics[topic]
    counts = {queue: master.unread(topic, queue, extent, consumer_group) for queue, extent in hidden.items()}
    unread = {queue: count for queue, count in counts.items() if count}
    shape = f"topic {topic} has {config.read_queues} read and {config.write_queues} write queues on {master.name}"
    waiting = f"{plural(sum(unread.values()), 'unread message')} in {name_queues(unread)}"
    remedy = (
        f"make the queues readable: mqadmin updateTopic -b {master.client.address} -t {topic} "
        f"-r {max([config.write_queues - 1, *unread]) + 1} -w {config.write_queues} -p {config.perm}"
    )
    if config.read_queues < config.write_queues and config.perm & WRITE_PERMISSION:
        written = name_queues(range(config.read_queues, config.write_queues))
        text = f"{shape}: producers send to {written}, which no consumer reads"
        yield Problem("fewer-read-queues", ERROR, text + (f" ({waiting})" if unread else ""), remedy)
    elif unread:
        # Unless this group has read there, the messages may be older than it, or those of a group that is not used.
        has_read = unread.keys() & master.offsets.get((topic, consumer_group), {}).keys()
        yield Problem("hidden-messages", ERROR if has_read else WARNING, f"{shape}, which hides {waiting}", remedy)


def _retry_problems(master: _Master, name: str, *, if_none_unread: str = ERROR) -> Iterator[Problem]:
    """A broker spreads retries over retryQueueNums queues, but does not enlarge a retry topic that exists."""
    topic = retry_topic(name)
    written = master.consumer_groups.get(name, SubscriptionGroupConfig()).retry_queues
    if topic in master.topics and master.topics[topic].read_queues < written:
        read = master.topics[topic].read_queues
        hidden = master.hidden_queues([topic], probed=written)[topic]
        unread = sum(master.unread(topic, queue, extent, name) for queue, extent in hidden.items())
        text = (
            f"{name} has retryQueueNums={written} on {master.name}, but {topic} has {plural(read, 'read queue')}: "
            f"retries in {name_queues(range(read, written))} are never delivered ({unread} so far)"
        )
        remedy = f"add the queues: mqadmin updateTopic -b {master.client.address} -t {topic} -r {written} -w {written}"
        yield Problem("hidden-retries", ERROR if unread else if_none_unread, text, remedy)


def _type_problems(master: _Master, topic: str) -> Iterator[Problem]:
    kind = master.topics[topic].message_type
    if kind in SPECIAL_TYPES:
        text = f"topic {topic} has the type {kind} on {master.name}: a proxy refuses other messages, unlike the broker"
        yield Problem(MESSAGE_TYPE, WARNING, text, f"through a proxy, send only {kind} messages, or use a NORMAL topic")


def _checks(message: StoredMessage) -> int:
    count = message.properties.get("TRANSACTION_CHECK_TIMES", "")
    return int(count) if count.isdecimal() else 0


def _by_sender(
    master: _Master, topics: Collection[str], messages: Iterable[StoredMessage]
) -> Iterator[tuple[str, str, int]]:
    found = defaultdict(list)
    for message in messages:
        found[message.properties.get(PRODUCER_GROUP, ""), message.properties.get("REAL_TOPIC")].append(message)
    for (sender, topic), items in found.items():
        if topic in topics:
            count = plural(len(items), "transaction")
            yield (
                sender,
                f"{count} of producer group {sender} for {topic} on {master.name}",
                max(map(_checks, items)),
            )


def _transaction_problems(master: _Master, topics: Collection[str]) -> Iterator[Problem]:
    try:
        undecided, complete = master.undecided
        for sender, subject, checks in _by_sender(master, topics, undecided):
            text = f"no decision after {checks} of {master.config.get('transactionCheckMax')} checks: {subject}"
            # 5.x records a decision some seconds late (TransactionalOpBatchService). A second check shows that the
            # first one brought none.
            if checks == 1 or _DECISIONS_TOPIC not in master.topics:
                text += ", which may have been decided since the last check"
            if not master.client.has_producer(sender):
                text += ". No producer of the group is connected"
                remedy = f"start a transactional producer of {sender}; it may connect only with its first send"
                yield Problem("transactions-unanswered", ERROR if checks > 1 else WARNING, text, remedy)
            elif checks > 1:
                remedy = "make the producers' check of the local transaction return a commit or a rollback"
                yield Problem("transactions-undecided", WARNING, text, remedy)
        if not complete:
            text = (
                f"not all transactions on {master.name} were checked: rmqkit reads only about {_TRANSACTIONS_READ} of "
                "the messages and of the decisions that wait for the broker's next check"
            )
            remedy = "this is normal on a busy broker; if messages are missing, read its transaction.log"
            yield Problem("transactions-not-checked", WARNING, text, remedy)
        for sender, subject, _ in _by_sender(master, topics, master.given_up):
            text = f"never delivered, because no check got a decision: {subject}"
            remedy = (
                f"keep a producer of {sender} running that answers checks. The messages are in {_GIVEN_UP_TOPIC}: send "
                "them again if their local transactions were committed"
            )
            yield Problem("transactions-given-up", WARNING, text, remedy)
    except RmqkitError as error:
        text = f"the transactions on {master.name} were not checked: {error_summary(error)}"
        yield Problem("transactions-not-checked", WARNING, text, error.hint or "try again")


def _permission_problems(master: _Master, topic: str) -> Iterator[Problem]:
    config = master.topics[topic]
    permission = master.config.get("brokerPermission", "")
    if not config.perm & READ_PERMISSION:
        update = f"mqadmin updateTopicPerm -b {master.client.address} -t {topic} -p 6"
        text = f"topic {topic} is not readable on {master.name} (perm={config.perm})"
        yield Problem("topic-not-readable", ERROR, text, f"allow reading: {update}")
    elif permission.isdecimal() and not int(permission) & READ_PERMISSION and not topic.startswith(RETRY_PREFIX):
        text = f"topic {topic} is not readable on {master.name} (brokerPermission={permission})"
        yield Problem("topic-not-readable", ERROR, text, "set brokerPermission=6")


def _subscription_problems(
    members: Sequence[Member], online: Iterable[ConsumerConnections], subscriptions: Sequence[Subscription]
) -> Iterator[Problem]:
    holders = defaultdict(list)
    for member in members:
        if member.info is not None and _meanings(member.info.subscriptions):  # a pull consumer may have none
            holders[_describe(member.info.subscriptions)].append(member.client_id)
    if any(member.info is None or len(member.addresses) > 1 for member in members):
        # The brokers' subscription is from one of the members, and not all of them have answered.
        for connections in online:
            if _meanings(connections.subscriptions):
                holders.setdefault(_describe(connections.subscriptions), ["another member"])
    if len(holders) > 1:
        versions = "; ".join(f"{', '.join(ids)}: {said}" for said, ids in holders.items())
        yield Problem(
            "different-subscriptions",
            ERROR,
            f"the members subscribe differently ({versions}). They share the queues, but a broker keeps one "
            "subscription for the whole group, so messages are skipped or stay unread",
            "give each subscription its own consumer group, or give all members the same topics and tags",
        )
    for tag in sorted({tag for item in subscriptions for tag in item.tags if re.search(r"[|,*]", tag)}):
        text = f"{tag!r} is one tag, and matches only messages with exactly this tag"
        yield Problem("suspicious-tag", WARNING, text, "separate tags with '||'; tags have no wildcards")


def _assignment_problems(members: Sequence[Member], queues: Sequence[QueueProgress]) -> Iterator[Problem]:
    queues = [queue for queue in queues if not queue.hidden and not queue.topic.startswith(RETRY_PREFIX)]
    is_known = all(member.info and member.info.queues is not None for member in members)
    # Where no queue is left unread, equal ids belong to one client with a pool of connections.
    unread = [queue for queue in queues if not queue.members and (is_known or queue.lag)]
    for member in members:
        if unread and len(member.addresses) > 1:
            yield Problem(
                "equal-client-ids",
                ERROR if is_known else WARNING,
                f"{len(member.addresses)} connections have the client id {member.client_id} "
                f"({', '.join(sorted(member.addresses))}). Members with the same id take the same queues, and "
                f"none reports that it reads {_name(unread)}",
                "give each member its own instanceName; containers often have the same IP address and process id. "
                "If a member has just reconnected, its old connection expires within 2 minutes",
            )
    if not members or any(item.info is None or len(item.addresses) > 1 for item in members):
        return  # reported above, or by _member_problems
    if pulling := [item.client_id for item in members if item.info and item.info.queues is None]:
        text = f"the assignment of queues was not checked: pull and POP members report none ({', '.join(pulling)})"
        yield Problem("assignment-not-checked", WARNING, text, "ask again, and see whether the lag of a queue grows")
        return
    if unassigned := [queue for queue in queues if queue.lag and not queue.members]:
        yield Problem(
            "unassigned-queues",
            ERROR,
            f"messages wait in {_name(unassigned)}, which no member holds",
            "fix any other error first. Members find new queues within 30 s; if they do not, check that they reach "
            "every broker and use the same allocation strategy",
        )
    if shared := [queue for queue in queues if len(queue.members) > 1]:
        text = f"several members hold {_name(shared)}, so messages are consumed more than once"
        yield Problem("shared-queues", WARNING, text, "give all members the same allocation strategy and NameServers")
    most = max((sum(queue.topic == topic for queue in queues) for topic in {item.topic for item in queues}), default=0)
    if 0 < most < len(members):
        text = (
            f"the group has {len(members)} members, but no topic has more than {plural(most, 'queue')}: some are idle"
        )
        yield Problem("idle-members", WARNING, text, "add queues with `rmqkit create-topic`, or run fewer members")


def _offset_problems(queues: Sequence[QueueProgress]) -> Iterator[Problem]:
    if ahead := [queue for queue in queues if (queue.committed or 0) > queue.end]:
        yield Problem(
            "offset-beyond-end",
            ERROR,
            f"the committed offset is beyond the end of {_name(ahead)}, so new messages may be skipped",
            "the topic was created again, or the broker lost messages: reset the offsets (mqadmin resetOffsetByTime)",
        )
    if expired := [queue for queue in queues if queue.committed is not None and queue.committed < queue.start]:
        count = sum(queue.start - (queue.committed or 0) for queue in expired)
        text = f"the broker deleted {plural(count, 'message')} in {_name(expired)} before the group read them"
        yield Problem("expired-messages", WARNING, text, "consume sooner, or raise fileReservedTime and the disk space")


def _name(queues: Iterable[QueueProgress]) -> str:
    ids = defaultdict(list)
    for queue in queues:
        ids[queue.topic, queue.group].append(queue.queue_id)
    return " and ".join(f"{name_queues(found)} of {topic} on {group}" for (topic, group), found in ids.items())


def _meanings(subscriptions: Iterable[Subscription]) -> dict[str, str]:
    """Return the expression of each topic, without the retry topic, which clients add by themselves."""
    return dict(sorted((item.topic, item.meaning) for item in subscriptions if not item.topic.startswith(RETRY_PREFIX)))


def _describe(subscriptions: Iterable[Subscription]) -> str:
    return ", ".join(f"{topic} [{meaning}]" for topic, meaning in _meanings(subscriptions).items()) or "no subscription"
