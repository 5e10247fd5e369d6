"""The requests of consumers: pulls, offsets, lists of members and send-backs."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Any, Final

from rmqkit.client.message import RETRY_PREFIX
from rmqkit.errors import DamagedMessageError
from rmqkit.interceptor.addresses import with_own_ids, with_own_store_host
from rmqkit.interceptor.connection import Connection, Frame
from rmqkit.interceptor.exchange import Exchange, Queue, Trigger, is_internal, parse_int
from rmqkit.interceptor.groups import ConsumerGroups, Copy, Rewind
from rmqkit.interceptor.producers import SendFields, message_fields
from rmqkit.protocol.bodies import parse_consumer_ids
from rmqkit.protocol.codes import ResponseCode
from rmqkit.protocol.frames import sender_header
from rmqkit.protocol.messages import StoredMessage, decode_messages, split_records

COMMIT_TIMEOUT_S: Final = 10.0
"""How long a copy waits for the commit of its original. It holds up its queue meanwhile."""
_WITHOUT_COMMIT_S: Final = 0.3
"""The same for broadcast and pull consumers, which commit never or only every few seconds."""
_REFUSAL_S: Final = 0.2
"""A broker that has not refused a pull after this time is waiting for messages."""
_HAS_COMMIT: Final = 1  # PullSysFlag
_FIRST_LEVEL: Final = "1"
"""The delay level of every retry: 1 s, instead of 10 s to 2 h."""
_DEFAULT_MAX_RETRIES: Final = 16
_IS_CPP: Final = re.compile(rb'"language"\s*:\s*"CPP"')
_INVENTED_MEMBERS: Final = [f"!rebalance-{number:03}" for number in range(256)]
"""They sort before all real members, and so get all queues."""


def fields_of(message: StoredMessage) -> dict[str, Any]:
    """Return the fields of a ``ClientEvent`` that describe a stored message."""
    return {
        "topic": message.topic,
        "queue": message.queue_id,
        "offset": message.queue_offset,
        "attempt": message.reconsume_times + 1,
        **message_fields(message.stored_body, message.properties, message.sys_flag),
    }


class _QueueExchange(Exchange):
    """A request of a consumer group about one queue."""

    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame) -> None:
        super().__init__(groups.shared, connection, request)
        self.topic, self.client_group = self.ext["topic"], self.ext["consumerGroup"]
        self.queue = Queue(connection.endpoint.group, self.topic, parse_int(self.ext["queueId"]))
        self.groups, self.group = groups, groups.get(self.client_group)
        self.progress = self.group.progress(self.queue, connection)

    def note_commit(self) -> None:
        offset, progress = parse_int(self.ext["commitOffset"]), self.progress
        if offset not in (progress.committed, -1):
            progress.committed = offset
            reached = max(progress.reached, self.groups.looked_up.get(self.queue, 0)) if progress.position >= 0 else -1
            self.record("commit", queue=self.queue.queue, offset=offset, reached=reached)
            if progress.doubled_at is not None and offset >= progress.delivered_end:
                self.group.allow_for_copy(self.shared.clock.time() - progress.doubled_at)
                progress.doubled_at = None


class Commit(_QueueExchange):
    """A request that stores a group's offset."""

    def proceed(self) -> None:
        self.note_commit()
        super().proceed()


class OffsetQuery(_QueueExchange):
    """A request for a group's stored offset. A member sends it when it gets a queue."""

    def hide_offset(self) -> None:
        self.progress.hidden_by = self.trigger
        self.record_hit(self.trigger, queue=self.queue.queue)
        self.answer(ResponseCode.QUERY_NOT_FOUND, "Not found, V3_0_6_SNAPSHOT maybe this group consumer boot first")

    def reply(self, answer: Frame) -> None:
        progress = self.progress
        progress.has_no_offset = answer.command.code == ResponseCode.QUERY_NOT_FOUND
        if answer.command.code == ResponseCode.SUCCESS:
            offset = int(answer.command.ext["offset"])
            if progress.rewind:
                progress.rewind.is_known = True
                offset = progress.position = progress.committed = min(offset, progress.rewind.offset)
                answer = answer.with_ext(offset=str(offset))
            progress.reached = max(progress.reached, offset)
        super().reply(answer)


class OffsetLookup(Exchange):
    """A request for the end of a queue, or for its offset at some time."""

    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame) -> None:
        super().__init__(groups.shared, connection, request)
        self._queue = Queue(connection.endpoint.group, self.ext["topic"], parse_int(self.ext["queueId"]))
        self._looked_up = groups.looked_up

    def reply(self, answer: Frame) -> None:
        offset = int(answer.command.ext.get("offset", 0))
        self._looked_up[self._queue] = max(offset, self._looked_up.get(self._queue, 0))
        super().reply(answer)


class MemberQuery(Exchange):
    """A request for the members of a group, among which the client then divides the queues."""

    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame) -> None:
        super().__init__(groups.shared, connection, request)
        self.client_group = self.ext["consumerGroup"]
        self._group = groups.get(self.client_group)

    def reply(self, answer: Frame) -> None:
        # Go takes an error for an empty list, and gives its queues up for 20 s.
        if not self.connection.has_server and self.connection in self._group.members:
            answer = _with_members(answer, self._group.client_ids)
        if self._group.is_rebalancing and answer.command.code == ResponseCode.SUCCESS:
            answer = _with_members(answer, [*_INVENTED_MEMBERS, *parse_consumer_ids(answer.command.body)])
        super().reply(answer)


def _with_members(answer: Frame, client_ids: Iterable[str]) -> Frame:
    body = json.dumps({"consumerIdList": list(client_ids)}).encode()
    return answer.changed(code=int(ResponseCode.SUCCESS), remark="", body=body)


class Delivery(Exchange):
    """A request for messages. Triggers count the messages in its answer, and get it with those that they took."""

    can_rebalance = False
    taken: list[tuple[StoredMessage, bytes]]
    """The messages that the trigger took, with their records."""

    def begin(self) -> None:
        self.proceed()

    def offer(self, messages: list[tuple[StoredMessage, bytes]]) -> None:
        """Hand the messages to the first trigger that takes any of them, or else to the client.

        Retries are left out, or a message that always fails would double with each of them.
        """
        for trigger in () if is_internal(self.topic) else reversed(self.shared.triggers):
            self.taken = [item for item in messages if not item[0].reconsume_times and trigger.takes(self)]
            if self.taken:
                self.trigger = trigger
                trigger.action(self)
                return
        self.deliver()

    def deliver(self, *, with_copies: bool = False) -> None:
        """Pass the messages to the client; ``with_copies``, those that were taken twice."""
        raise NotImplementedError

    def deliver_again_later(self) -> None:
        """Pass the messages to the client, and those that were taken again once it has finished them."""
        raise NotImplementedError


class Pull(Delivery, _QueueExchange):
    """A pull of one queue. A push consumer sends the next one at once, with its commit, and the broker holds it."""

    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame) -> None:
        super().__init__(groups, connection, request)
        self._offset = parse_int(self.ext["queueOffset"])
        self._clock = self.shared.clock
        # After a rebalance, Java announces its unchanged subscription under a new version. It skips that heartbeat if
        # another is under way (sendHeartbeatToAllBrokerWithLock), and the broker then refuses its pulls for 30 s.
        if self.ext.get("subVersion", "") == self.progress.unknown_version and not self.is_signed:
            self.request = request.with_ext(subVersion="0")
        previous = self.progress.pulls.get(connection)
        self._accepted_at = self._clock.time() + (0 if previous and previous.is_accepted else _REFUSAL_S)

    @property
    def is_accepted(self) -> bool:
        return self._accepted_at <= self._clock.time()

    def proceed(self) -> None:
        progress = self.progress
        if progress.has_no_offset:
            progress.has_no_offset = False
            self.record("start", queue=self.queue.queue, offset=self._offset)
        if progress.rewind and progress.rewind.is_known:
            self.record_hit(progress.rewind.trigger, queue=self.queue.queue, offset=self._offset)
            progress.rewind = None
        progress.position, progress.reached = self._offset, max(progress.reached, self._offset)
        progress.pulls[self.connection] = self
        if int(self.ext["sysFlag"]) & _HAS_COMMIT:
            self.note_commit()
        is_handling = progress.committed < progress.delivered_end
        commits_in_pulls = self.group.is_push and not self.group.is_broadcast
        waited_s = self._clock.time() - progress.delivered_at
        if (copy := progress.copy) and copy.next_offset == self._offset:
            timeout_s = COMMIT_TIMEOUT_S if commits_in_pulls else _WITHOUT_COMMIT_S
            if copy.waits_for_commit and is_handling and waited_s < timeout_s:
                self._clock.call_later(min(0.005 + waited_s / 10, 0.1), self.end_wait)
                return
            self._deliver_copy(copy, handled_s=waited_s)
        progress.copy = None
        if self.is_answered:
            return
        self.forward(self._on_answer)
        if is_handling and commits_in_pulls and self._offset >= self.shared.ends.get(self.queue, 0):
            # In an idle queue, the next commit would take 5 to 10 s.
            self._clock.call_later(min(0.05 + waited_s / 4, 1.0), self.end_wait)

    def end_wait(self) -> None:
        if not self.is_answered:
            self._answer_here(ResponseCode.PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE")

    def _answer_here(self, code: int, remark: str, body: bytes = b"") -> None:
        end = max(self._offset, self.shared.ends.get(self.queue, 0))
        offsets = {"nextBeginOffset": self._offset, "minOffset": 0, "maxOffset": end}
        self.answer(code, remark, body=body, suggestWhichBrokerId=0, **offsets)

    def _on_answer(self, answer: Frame) -> None:
        if self.is_answered:
            return
        if not self.connection.has_server:  # after an error, clients would pause for 3 s
            self._clock.call_later(0.1, self.end_wait)
            return
        if answer.command.code == ResponseCode.SUBSCRIPTION_NOT_LATEST:
            self.progress.unknown_version = self.ext.get("subVersion")
        ext = answer.command.ext
        self._accepted_at = 0.0 if "nextBeginOffset" in ext else float("inf")
        self.progress.reached = max(self.progress.reached, int(ext.get("nextBeginOffset", -1)))
        self.shared.note_end(self.queue, int(ext.get("maxOffset", 0)))
        try:
            self._answer = with_own_store_host(answer, self.connection.endpoint)
            records = split_records(self._answer.command.body)
            self._messages = [(message, record) for record in records for message in decode_messages(record)]
        except DamagedMessageError:
            self.reply(answer)
            return
        self.can_rebalance = bool(self.group.members) and not (self.group.is_broadcast or self.group.is_rebalancing)
        self.offer(self._messages)

    def deliver(self, *, with_copies: bool = False) -> None:
        answer = self._answer
        if self._messages:
            self.progress.delivered_end = self._messages[-1][0].queue_offset + 1
            self.progress.delivered_at = self._clock.time()
            self._record_deliveries(self._messages)
        if with_copies and self.group.is_push:
            self.progress.doubled_at = self._clock.time()
        if with_copies and _IS_CPP.search(self.request.raw):  # it handles a whole answer in one thread
            self._keep_copy(waits_for_commit=False)
        elif with_copies:
            self._record_deliveries(self.taken, self.trigger)
            # Each copy follows its original, so that two threads start on them together.
            both = sorted([*self._messages, *self.taken], key=lambda item: item[0].queue_offset)
            answer = answer.changed(body=b"".join(record for _, record in both))
        self.reply(answer)

    def _keep_copy(self, *, waits_for_commit: bool) -> None:
        assert self.trigger is not None
        next_offset = int(self._answer.command.ext["nextBeginOffset"])
        self.progress.copy = Copy(self.trigger, self.taken, next_offset, waits_for_commit)

    def deliver_again_later(self) -> None:
        self._keep_copy(waits_for_commit=True)
        self.deliver()
        for pull in self.progress.pulls.values():
            pull.end_wait()

    def deliver_and_rebalance(self) -> None:
        """Pass the messages to the client, and take its queues away before its commit of them is stored."""
        assert self.trigger is not None
        self.deliver()
        self.group.force_rebalance(self.progress, Rewind(self.trigger, self.taken[0][0].queue_offset))

    def _deliver_copy(self, copy: Copy, *, handled_s: float) -> None:
        # A message that was sent back comes again anyway.
        if messages := [item for item in copy.messages if _identity(fields_of(item[0])) not in self.group.retrying]:
            self.group.allow_for_copy(handled_s)
            self._record_deliveries(messages, copy.trigger)
            self._answer_here(ResponseCode.SUCCESS, "FOUND", b"".join(record for _, record in messages))

    def _record_deliveries(
        self, messages: Iterable[tuple[StoredMessage, bytes]], trigger: Trigger | None = None
    ) -> None:
        for message, _ in () if is_internal(self.topic) else messages:
            fields = fields_of(message)
            self.shared.active_at = self._clock.time()
            topic = message.properties.get("RETRY_TOPIC", message.topic)
            self.groups.delivered[self.queue.broker_group, message.physical_offset] = topic, fields
            if message.reconsume_times:
                self.group.retrying.pop(_identity(fields), None)
            self.record("deliver", fault=self.record_hit(trigger, **fields), **fields)


def _identity(fields: dict[str, Any]) -> tuple[str, int]:
    return fields["message_id"], fields["checksum"]


class _Retry(Exchange):
    """A request to deliver a message again because its handler failed. After the last one, it is a dead letter."""

    _groups: ConsumerGroups
    _message: dict[str, Any]
    _is_last: bool
    _detail = ""

    def reply(self, answer: Frame) -> None:
        fault = self.record_hit(self.trigger, **self._message)
        self.record("send-back", code=answer.command.code, fault=fault, detail=self._detail, **self._message)
        if answer.command.code == ResponseCode.SUCCESS:
            if self._is_last:
                self.record("dead-letter", **self._message)
            elif self._message:
                self._groups.get(self.client_group).retrying[_identity(self._message)] = None
        super().reply(with_own_ids(answer, self.connection.endpoint))


class SendBack(_Retry):
    """The usual request for a retry. It names the message by its position in the log."""

    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame) -> None:
        super().__init__(groups.shared, connection, request)
        self._groups, self.client_group = groups, self.ext["group"]
        language = str(sender_header(request.raw).get("language"))
        self._detail = {"GO": "by a Go client", "CPP": "by a C++ client"}.get(language, "")  # both have known bugs
        position = connection.endpoint.group, int(self.ext["offset"])
        self.topic, self._message = groups.delivered.get(position, (self.ext.get("originTopic", ""), {}))
        level, limit = int(self.ext["delayLevel"]), int(self.ext.get("maxReconsumeTimes", _DEFAULT_MAX_RETRIES))
        self._is_last = level < 0 or self._message.get("attempt", 1) > limit
        if level >= 0 and not self.is_signed:
            self.request = request.with_ext(delayLevel=_FIRST_LEVEL)


class RetrySend(_Retry):
    """A send to a retry topic. Java uses it if a send-back fails, and when an orderly consumer gives a message up."""

    _detail = "as a new message"

    def __init__(self, groups: ConsumerGroups, connection: Connection, request: Frame, fields: SendFields) -> None:
        super().__init__(groups.shared, connection, request)
        self._groups, self.client_group = groups, fields.topic.removeprefix(RETRY_PREFIX)
        self.topic, self._message = fields.properties.get("RETRY_TOPIC", fields.topic), fields.messages[0]
        limit = int(fields.get("maxReconsumeTimes") or _DEFAULT_MAX_RETRIES)
        self._is_last = int(fields.get("reconsumeTimes") or 0) >= limit
        if not self.is_signed:
            self.request = fields.with_properties(
                re.sub(r"(?<=\bDELAY\x01)\d+", _FIRST_LEVEL, fields.get("properties"))
            )
