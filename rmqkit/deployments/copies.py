"""Compare what is not in the log: a leader's queues, topics, groups, offsets and settings with their copies and routes.

Copies always lag under traffic. So an entry agrees as soon as it has a value that the leader had during the comparison.
"""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import astuple
from functools import partial
from typing import Any, Final

from rmqkit.client.broker import BrokerClient
from rmqkit.client.message import DLQ_PREFIX, RETRY_PREFIX
from rmqkit.client.nameserver import NameServerClient
from rmqkit.client.protocol.bodies import parse_queue_positions, parse_route
from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.pull import OffsetGap, pull_once, retry_until_copied
from rmqkit.client.request import ask_each, is_access_refusal
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.readiness import PROBE_TOPIC
from rmqkit.cluster.replication import mode_of
from rmqkit.cluster.status import BrokerProblem, BrokerWarning, ClusterStatus, Findings, GroupStatus
from rmqkit.cluster.topics import SYSTEM_TOPICS, queue_offsets
from rmqkit.errors import ClusterError, RemoteError, RmqkitError, error_summary, first_few
from rmqkit.waiting import Deadline

COPIED_WITHIN_S: Final = 15.0
"""Followers copy topics, groups and offsets every 10 to 12 s (SlaveSynchronize)."""
PUSHED_WITHIN_S: Final = 5.0
"""A leader passes on messages and routes at once."""
TIMEOUT_S: Final = 10.0
NOT_COMPARED: Final = "not compared"
_DIFFERENCES: Final = (
    "routes-differ",
    "queues-differ",
    "topics-differ",
    "groups-differ",
    "offsets-differ",
    "topics-lost",
)
SHARED_SETTINGS: Final = (
    *("fileReservedTime", "deleteWhen", "cleanFileForciblyEnable", "maxMessageSize", "messageDelayLevel"),
    *("autoCreateTopicEnable", "autoCreateSubscriptionGroup", "brokerPermission", "enablePropertyFilter"),
    *("rejectTransactionMessage", "transactionTimeOut", "transactionCheckMax", "transactionCheckInterval"),
    *("slaveReadEnable", "longPollingEnable", "waitTimeMillsInSendQueue", "startAcceptSendRequestTimeStamp"),
)
"""If these differ in a group, a failover changes which messages it accepts, keeps or delivers."""
_SYSTEM_GROUPS: Final = re.compile(r"CID_RMQ_SYS_|CID_ONS|(TOOLS_CONSUMER|FILTERSRV_CONSUMER|SELF_TEST_C_GROUP)$")
_COPY_REMEDY: Final = (
    "do not stop the leader. After a start or an election, wait 40 s. Followers must reach the leader's brokerIP1; "
    "with accounts but no fixes, every host must be in globalWhiteRemoteAddresses (docs/operations.md)"
)

Offsets = Mapping[tuple[str, int], int]
Damage = dict[str, dict[tuple[str, int], str]]
"""What was seen in each damaged queue, by the address of its broker."""
Table = Mapping[Any, tuple[int, ...]]
"""A missing entry counts as (), which is less than any other value."""
Reader = Callable[[str, Collection[Any] | None], Table]
"""Returns a server's entries with at least the given keys; None means all."""


def compare_copies(pool: ChannelPool, status: ClusterStatus) -> ClusterStatus:
    """Add the differences to an examined status. Waits up to :data:`COPIED_WITHIN_S` while there are any."""
    mode = mode_of(status.mode)
    checks: list[Findings] = []
    for group in status.groups:
        checks.append(_compare_settings(group))
        if not group.healthy:
            checks.append([f"{NOT_COMPARED} in {group.name}: the replicas and routes, until the group is healthy"])
            continue
        copies = _Copies(pool, group)
        parts = {"routes": copies.compare_routes([server.address for server in status.nameservers])}
        if copies.followers:
            parts["queues"] = copies.compare_queues()
        if mode.has_raft or mode.has_controllers:  # the slaves of a fixed master never lead, and may copy once a minute
            parts["topics"] = copies.compare_table("topics", copies.topics, both_ways=True)
            parts["groups"] = copies.compare_table("groups", copies.groups, both_ways=True)
            parts["offsets"] = copies.compare_table("offsets", copies.offsets)  # followers never delete any
        checks += [_report_errors(group.name, part, findings) for part, findings in parts.items()]
    return status.with_findings(checks)


def _compare_settings(group: GroupStatus) -> Findings:
    """A difference is only a warning, because each rolling change of a setting causes one."""
    for key in SHARED_SETTINGS:
        values = {view.peer.id: view.config[key] for view in group.peers if key in view.config and not view.waiting}
        if len(set(values.values())) > 1:
            cause = f"{key} differs: {', '.join(f'{peer} has {value}' for peer, value in values.items())}"
            remedy = "Give all brokers the same value. `mqadmin updateBrokerConfig -c` may reach only the master."
            yield BrokerWarning("settings-differ", tuple(f"{group.name}/{peer}" for peer in values), cause, remedy)


def count_differences(status: ClusterStatus, group: GroupStatus) -> int | None:
    """Return how many differences :func:`compare_copies` found; None if it found none, but could not compare all."""
    is_partial = any(text.startswith(f"{NOT_COMPARED} in {group.name}:") for text in status.not_checked)
    count = sum(problem.kind in _DIFFERENCES for problem in group.problems)
    return None if is_partial and not count else count


def _report_errors(group: str, part: str, findings: Findings) -> Findings:
    """Whatever cannot be read may be damaged. So each error is a problem, unless a broker refuses access."""
    try:
        yield from findings
    except RmqkitError as error:
        yield f"{NOT_COMPARED} in {group}: the {part} ({error_summary(error)})"
        if not (isinstance(error, RemoteError) and is_access_refusal(error)):
            cause = f"the {part} could not be compared: {error_summary(error)}"
            remedy = 'ask again. If this lasts, see "Replicas differ" in docs/operations.md'
            yield BrokerProblem(group, "not-compared", part, cause, remedy)


def find_differences(
    read: Reader, leader: str, copies: Collection[str], *, within_s: float, both_ways: bool = False
) -> dict[str, Table]:
    """Return the entries of each copy that never agreed. With ``both_ways``, they include those that only it has."""
    first = read(leader, None)
    lowest, highest = dict(first), dict(first)
    tables = {copy: read(copy, None if both_ways else first) for copy in copies}
    pending = {copy: {*first, *(table if both_ways else ())} for copy, table in tables.items()}
    deadline = Deadline.after(within_s)
    is_last = deadline.passed
    while True:
        keys = set().union(*pending.values())
        latest = read(leader, keys)
        for key in keys:
            lowest[key] = min(lowest.get(key, ()), latest.get(key, ()))
            highest[key] = max(highest.get(key, ()), latest.get(key, ()))
        for copy, table in tables.items():
            pending[copy] = {key for key in pending[copy] if not lowest[key] <= table.get(key, ()) <= highest[key]}
        pending = {copy: keys for copy, keys in pending.items() if keys}
        if is_last or not pending:
            return {copy: {key: tables[copy].get(key, ()) for key in sorted(keys)} for copy, keys in pending.items()}
        time.sleep(0.3)
        is_last = deadline.passed
        tables = {copy: read(copy, keys) for copy, keys in pending.items()}


class _Copies:
    """The tables of a healthy group, without the topics and groups that brokers create themselves."""

    def __init__(self, pool: ChannelPool, group: GroupStatus) -> None:
        self.pool = pool
        self.name = group.name
        self.leader = next(str(view.peer.address) for view in group.peers if view.leads)
        self._ids = {str(view.peer.address): view.peer.id for view in group.peers}
        self.followers = [address for address in self._ids if address != self.leader]
        self._own_topics = {PROBE_TOPIC, group.name, *(view.config.get("brokerClusterName") for view in group.peers)}
        self._broker = partial(BrokerClient, pool, timeout_s=TIMEOUT_S)
        self._offsets = partial(queue_offsets, pool, timeout_s=TIMEOUT_S)
        self._starts = partial(self._offsets, code=RequestCode.GET_MIN_OFFSET)

    def _is_compared(self, topic: str) -> bool:
        return topic not in self._own_topics and not SYSTEM_TOPICS.match(topic)

    def _has_compared_queues(self, topic: str) -> bool:
        """A broker creates the topics of retries and dead letters by itself, but their queues must agree."""
        return self._is_compared(topic) or topic.startswith((RETRY_PREFIX, DLQ_PREFIX))

    def _queue_counts(self, address: str, include: Callable[[str], bool]) -> Table:
        topics = self._broker(address).topic_configs().values()
        return {topic.name: (topic.read_queues, topic.write_queues) for topic in topics if include(topic.name)}

    def topics(self, address: str, _keys: object = None) -> Table:
        return self._queue_counts(address, self._is_compared)

    def groups(self, address: str, _keys: object) -> Table:
        groups = self._broker(address).subscription_groups()
        return {name: astuple(config) for name, config in groups.items() if not _SYSTEM_GROUPS.match(name)}

    def offsets(self, address: str, _keys: object) -> Table:
        return {
            f"{group} in {topic}/{queue}": (offset,)
            for (topic, group), offsets in self._broker(address).consumer_offsets().items()
            if self._has_compared_queues(topic)
            for queue, offset in offsets.items()
        }

    def _routes(self, address: str, topics: Collection[str] | None) -> Table:
        if address == self.leader:
            return self.topics(address)
        topics = topics or NameServerClient(self.pool, address, timeout_s=TIMEOUT_S).topics()
        headers = {name: {"topic": name, "acceptStandardJsonOnly": True} for name in topics if self._is_compared(name)}
        code = RequestCode.GET_ROUTEINTO_BY_TOPIC
        answers = ask_each(
            self.pool, address, code, headers, accept=(ResponseCode.TOPIC_NOT_EXIST,), timeout_s=TIMEOUT_S
        )
        return {
            topic: (queues.read_queues, queues.write_queues)
            for topic, answer in answers
            if answer.body
            for queues in parse_route(answer.body).queues
            if queues.broker_name == self.name
        }

    def compare_table(self, part: str, read: Reader, *, both_ways: bool = False) -> Findings:
        found = find_differences(read, self.leader, self.followers, within_s=COPIED_WITHIN_S, both_ways=both_ways)
        for address, entries in found.items():
            peer = self._ids[address]
            names = [name if value else f"{name} (missing)" for name, value in entries.items()]
            cause = f"these {part} of {peer} differ from the leader's: {first_few(names)}"
            yield BrokerProblem(self.name, f"{part}-differ", peer, cause, _COPY_REMEDY)

    def compare_routes(self, nameservers: Sequence[str]) -> Findings:
        found = find_differences(self._routes, self.leader, nameservers, within_s=PUSHED_WITHIN_S, both_ways=True)
        topics = self.topics(self.leader) if found else {}
        for server, routes in found.items():
            if wrong := [topic for topic in routes if topic in topics]:
                cause = f"NameServer {server} has no route, or other queues than the leader, for {first_few(wrong)}"
                remedy = "run `rmqkit create-topic TOPIC --queues N` with the right number, which registers it again"
                yield BrokerProblem(self.name, "routes-differ", server, cause, remedy)
        lost = {topic: n for routes in found.values() for topic, n in routes.items() if n and topic not in topics}
        if not lost:
            return
        names = [f"{topic} (--queues {max(counts)})" for topic, counts in lost.items()]
        cause = f"the leader lacks topics that are routed to it: {first_few(names)}"
        remedy = "Run `rmqkit create-topic` with these queues. If you deleted a topic, repeat `mqadmin deleteTopic`."
        # Deleting a topic deletes the leader's queues, too.
        if stored := sum(self._offsets(self.leader, _queues_of(lost)).values()):
            yield BrokerProblem(
                self.name, "topics-lost", self.name, f"{cause}; up to {stored} messages are hidden", remedy
            )
        else:
            yield BrokerWarning("topics-lost", (self.name,), cause, remedy)

    def compare_queues(self) -> Findings:
        copy_deadline = Deadline.after(COPIED_WITHIN_S)
        first: dict[tuple[str, int], int] = {}
        ends: dict[str, dict[tuple[str, int], int]] = {address: {} for address in self._ids}

        def read(address: str, queues: Collection[tuple[str, int]] | None) -> Table:
            if queues is None:
                first.update(self._offsets(address, _queues_of(self._queue_counts(address, self._has_compared_queues))))
            ends[address] |= first if queues is None else self._offsets(address, queues)
            return {queue: (end,) for queue, end in ends[address].items()}

        found = find_differences(read, self.leader, self.followers, within_s=PUSHED_WITHIN_S)
        yield from self._explain_ends(found, ends)
        # A growing queue with a gap looks like one that lags, but has a later message at the same offset.
        growing = {queue for queue, end in ends[self.leader].items() if end > first[queue]}
        last = {
            address: {queue: ends[address][queue] - 1 for queue in growing.difference(found.get(address, ()))}
            for address in self.followers
        }
        yield from self._find_gaps(last, copy_deadline)

    def _explain_ends(self, found: Mapping[str, Table], ends: Mapping[str, Offsets]) -> Findings:
        """Explain why the followers' queues in ``found`` have other ends than the leader's."""
        original = ends[self.leader]
        damage: Damage = defaultdict(dict)
        for address, queues in found.items():
            own = ends[address]
            starts = self._starts(self.leader, queues)
            if expired := {queue for queue in queues if not own[queue] and starts[queue] >= original[queue]}:
                names = first_few(sorted({topic for topic, _ in expired}))
                cause = f"as the leader, it would count from 0 in queues whose messages have expired: {names}"
                broker = f"{self.name}/{self._ids[address]}"
                remedy = "Copy a store to it (docs/runbook.md), or let it lead only after each queue's next message."
                yield BrokerWarning("queues-expired", (broker,), cause, remedy)
            for queue in queues.keys() - expired:
                shorter, longer = sorted((own[queue], original[queue]))
                damaged = address if own[queue] == shorter else self.leader
                damage[damaged][queue] = f"ends at {shorter}, not {longer}"
        yield from self._describe_damage(damage)

    def _find_gaps(self, last: Mapping[str, Offsets], copy_deadline: Deadline) -> Findings:
        """Compare the messages at each follower's offsets with the leader's, unless either has expired."""
        damage: Damage = defaultdict(dict)
        for address, offsets in last.items():
            starts = [self._starts(each, offsets) for each in (self.leader, address)]
            stored = {queue: at for queue, at in offsets.items() if all(at >= start[queue] for start in starts)}
            expected, actual = (self._positions(each, stored, copy_deadline) for each in (self.leader, address))
            known = {queue for queue in stored if expected[queue] and actual[queue]}
            if refused := sorted(f"{topic}/{queue}" for topic, queue in stored.keys() - known):
                peer = self._ids[address]
                yield f"{NOT_COMPARED} in {self.name}: queues of {peer} that may not be read: {first_few(refused)}"
            for queue in known:
                if actual[queue] != expected[queue]:
                    damaged = address if actual[queue] > expected[queue] else self.leader
                    damage[damaged][queue] = f"a gap at or before offset {stored[queue]}"
        yield from self._describe_damage(damage)

    def _describe_damage(self, damage: Damage) -> Findings:
        for address, queues in damage.items():
            peer = self._ids[address]
            names = [f"{topic}/{queue} ({seen})" for (topic, queue), seen in sorted(queues.items())]
            cause = f"these queues of {peer} lack messages that another replica has: {first_few(names)}"
            remedy = f'repair {peer} at once: see "Replicas differ" in docs/operations.md'
            if address == self.leader:
                remedy = f"stop the producers, because {peer} leads. Then {remedy}"
            yield BrokerProblem(self.name, "queues-differ", peer, cause, remedy)

    def _positions(self, address: str, offsets: Offsets, copy_deadline: Deadline) -> Table:
        """Return where the log has the message at an offset of each queue, or () if access to it is refused."""
        headers = {key: {"topic": key[0], "queueId": key[1], "index": at, "count": 1} for key, at in offsets.items()}
        answers = ask_each(self.pool, address, RequestCode.QUERY_CONSUME_QUEUE, headers, timeout_s=TIMEOUT_S)
        positions = {key: parse_queue_positions(answer.body or b"{}") for key, answer in answers}
        # 4.5.1 answers without entries. A pull is only the second choice, because followers of 5.x may refuse it.
        for (topic, queue), offset in offsets.items():
            if positions[topic, queue]:
                continue
            pull = partial(pull_once, self.pool, address, topic=topic, queue_id=queue, offset=offset, max_messages=1)
            try:
                pulled = retry_until_copied(pull, deadline=copy_deadline)
            except RemoteError as error:
                if is_access_refusal(error):
                    continue
                raise
            if not pulled.messages:
                raise ClusterError(str(OffsetGap(address, topic, queue, offset, offset + 1)))
            positions[topic, queue] = (pulled.messages[0].physical_offset,)
        return positions


def _queues_of(topics: Table) -> list[tuple[str, int]]:
    return [(topic, queue) for topic, counts in topics.items() for queue in range(max(counts))]
