"""The outcome of a send, derived from its answer: stored, certainly not stored, or unknown.

The rules are for brokers in DLedger mode, from the source code of 4.5.1, 4.9.8 and 5.3.2. A rule says *refused* only if
the source shows that the leader did not append the entry. An appended entry may be committed later, whatever the answer
was.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum

from rmqkit.client.protocol.codes import ResponseCode
from rmqkit.client.request import ACCESS_ERRORS
from rmqkit.errors import printable
from rmqkit.history import Cause, Outcome


class RequestKind(Enum):
    """The kind of request. The same answer can mean different things for each."""

    SEND = "one message"
    BATCH = "a batch"
    END_TRANSACTION = "the end of a transaction"


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """One request of a send, and its result."""

    address: str
    queue_id: int
    outcome: Outcome
    reason: str
    latency_ms: float
    code: int | None = None
    remark: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Acknowledged:
    """Stored on as many brokers as the replication mode requires. Only such a message can be lost.

    ``message_id`` is the id that the sender chose. ``broker_message_id`` is the id in the answer: RocketMQ's
    offsetMsgId, or the client's own id if its library hides that one.
    """

    message_id: str
    address: str
    latency_ms: float
    broker_message_id: str
    queue_id: int
    queue_offset: int
    broker_name: str = ""
    attempts: tuple[Attempt, ...] = field(default=(), compare=False)

    @property
    def log_position(self) -> int:
        """The message's byte position in the commit log, or -1 if the client does not report it."""
        # An offsetMsgId has the broker's IPv4 or IPv6 address, its port and the position (MessageDecoder).
        if self.queue_offset >= 0 and len(self.broker_message_id) in (32, 56):
            with suppress(ValueError):
                return int.from_bytes(bytes.fromhex(self.broker_message_id[-16:]), signed=True)
        return -1


@dataclass(frozen=True, slots=True, kw_only=True)
class _NotAcknowledged:
    """``code`` is None if no broker answered."""

    message_id: str
    reason: str
    address: str = ""
    latency_ms: float = 0.0
    code: int | None = None
    remark: str = ""
    attempts: tuple[Attempt, ...] = field(default=(), compare=False)
    route_problem: Cause = Cause.OTHER

    @property
    def cause(self) -> Cause:
        """Why the send failed, for logic. ``reason`` says it to people."""
        if self.code == ResponseCode.TOPIC_NOT_EXIST:
            return Cause.UNKNOWN_TOPIC
        if self.code == ResponseCode.MESSAGE_ILLEGAL:
            return Cause.MESSAGE_ILLEGAL
        return self.route_problem

    @property
    def is_flow_control(self) -> bool:
        """Whether the broker says that it is overloaded. On 4.x, it may still have stored the message."""
        return is_flow_control(self.code, self.remark)


class Refused(_NotAcknowledged):
    """Certainly not stored."""

    __slots__ = ()


class OutcomeUnknown(_NotAcknowledged):
    """May or may not be stored, now or later."""

    __slots__ = ()


SendOutcome = Acknowledged | Refused | OutcomeUnknown


def combine_failures(message_id: str, attempts: Sequence[Attempt], *, latency_ms: float) -> Refused | OutcomeUnknown:
    """Return the outcome of a send without an acknowledged attempt: unknown if any attempt is, else refused."""
    decisive = next((attempt for attempt in reversed(attempts) if attempt.outcome is not Outcome.REFUSED), attempts[-1])
    kind: type[Refused | OutcomeUnknown] = Refused if decisive.outcome is Outcome.REFUSED else OutcomeUnknown
    return kind(
        message_id=message_id,
        reason=decisive.reason,
        address=decisive.address,
        latency_ms=latency_ms,
        code=decisive.code,
        remark=decisive.remark,
        attempts=tuple(attempts),
    )


@dataclass(frozen=True, slots=True)
class ResponseRule:
    """Maps a broker's answer, or an official client's exception, to the outcome of a send.

    ``error`` is the code of the answer, or the name of the exception; None matches all. ``text`` is a pattern for the
    remark or message. ``request_kind`` is the kind of request; None matches all. The comment above a rule names the
    source code that proves it.
    """

    error: int | str | None
    text: str
    outcome: Outcome
    reason: str
    request_kind: RequestKind | None = None

    def matches(self, error: int | str, text: str) -> bool:
        """Return whether ``error`` and ``text`` match."""
        return self.error in (None, error) and re.search(self.text, text) is not None


Code = ResponseCode
ACKNOWLEDGED = Outcome.ACKNOWLEDGED
REFUSED = Outcome.REFUSED
UNKNOWN = Outcome.UNKNOWN

_ACCESS: tuple[ResponseRule, ...] = (
    *(
        # NettyRemotingAbstract.processRequestCommand: hooks run first; PlainPermissionLoader.validate
        ResponseRule(
            Code.SYSTEM_ERROR, rf"^\S*AclException\b.*{cause.remark}", REFUSED, f"access control: {cause.reason}"
        )
        for cause in ACCESS_ERRORS
    ),
    # NettyRemotingAbstract.processRequestCommand: hooks run first
    ResponseRule(
        Code.SYSTEM_ERROR, r"^\S*AclException\b", REFUSED, "access control refused the request before it was processed"
    ),
)

# A batch is not atomic: an answer that proves that a single message was not appended proves nothing for a batch.
# SYSTEM_ERROR means refused or unknown, and only the remark tells them apart.
RULES: tuple[ResponseRule, ...] = (
    # DLedgerServer.handleAppend (dledger 0.3.1.2) appends a batch entry by entry, and answers position -1 for an
    # exception at any of them; the ones before it stay in the log
    ResponseRule(
        Code.SYSTEM_BUSY,
        r"^\[PC_SYNCHRONIZED\]",
        UNKNOWN,
        "the store refused the batch, or a part of it",
        RequestKind.BATCH,
    ),
    # DLedgerCommitLog.MessageSerializer.serialize(MessageExtBatch), before the append (4.9.8, 5.3.2)
    ResponseRule(
        Code.SYSTEM_ERROR,
        r"^java\.lang\.RuntimeException: (message( body)? size|Properties size of messageExtBatch) exceeded",
        REFUSED,
        "the batch is longer than the broker's maxMessageSize",
        RequestKind.BATCH,
    ),
    # DLedgerCommitLog.putMessage SUCCESS
    ResponseRule(Code.SUCCESS, "", ACKNOWLEDGED, "a majority of the group has it"),
    # SendMessageProcessor.sendMessage, first check: startAcceptSendRequestTimeStamp
    ResponseRule(
        Code.SYSTEM_ERROR, r"^broker unable to service, until", REFUSED, "the broker does not accept sends yet"
    ),
    # AbstractSendMessageProcessor.msgCheck (4.x)
    ResponseRule(
        Code.SYSTEM_ERROR, r"^request queueId\[\d+\] is illegal", REFUSED, "the topic has no such queue on this broker"
    ),
    # AbstractSendMessageProcessor.msgCheck (4.5.1)
    ResponseRule(
        Code.SYSTEM_ERROR,
        r"^the topic\[.*\] is conflict with system reserved words",
        REFUSED,
        "the topic name is reserved",
    ),
    # TopicValidator.validateTopic (4.9), called by AbstractSendMessageProcessor.msgCheck
    ResponseRule(
        Code.SYSTEM_ERROR,
        r"^The specified topic (is blank|is longer|contains illegal)",
        REFUSED,
        "the topic name is invalid",
    ),
    # SendMessageProcessor.handleRetryAndDLQ: topic[…] not exist
    ResponseRule(Code.SYSTEM_ERROR, r"^topic\[.*\] not exist", REFUSED, "the topic does not exist"),
    # HookUtils.handleScheduleMessage, before the store (5.x)
    ResponseRule(
        Code.SYSTEM_ERROR,
        r"^(accurate )?timer message is ",
        REFUSED,
        "the broker does not accept delays in milliseconds",
    ),
    *_ACCESS,
    # DLedgerCommitLog.putMessage: position -1, WAIT_QUORUM_ACK_TIMEOUT, LEADER_PENDING_FULL
    ResponseRule(
        Code.SYSTEM_ERROR,
        r"^\[PC_SYNCHRONIZED\]",
        UNKNOWN,
        "refused before the append (not leader, too many pending, disk full), or appended without a quorum in"
        " 2.5 s: 4.x says both with one text",
    ),
    # DLedgerCommitLog.asyncPutMessage WAIT_QUORUM_ACK_TIMEOUT (5.x)
    ResponseRule(
        Code.SYSTEM_ERROR, r"^in-sync replicas not enough", UNKNOWN, "appended on the leader, no quorum in 2.5 s"
    ),
    # SendMessageProcessor: UNKNOWN_ERROR and exceptions (TERM_CHANGED ends here, after the append)
    ResponseRule(Code.SYSTEM_ERROR, "", UNKNOWN, "the broker failed at an unknown step"),
    # SendMessageProcessor.rejectRequest: brokerRole is SLAVE (from 5.0 on), or isOSPageCacheBusy
    ResponseRule(
        Code.SYSTEM_BUSY,
        r"^\[REJECTREQUEST\]",
        REFUSED,
        "this broker is not the leader (5.x), or its page cache is busy",
    ),
    # BrokerFastFailure takes the task from its queue first
    ResponseRule(
        Code.SYSTEM_BUSY,
        r"^\[TIMEOUT_CLEAN_QUEUE\]",
        REFUSED,
        "the send waited longer than the broker's waitTimeMillsInSendQueue: check its disk, garbage collection and"
        " slaves, send less, or raise that limit",
    ),
    # NettyRemotingAbstract [OVERLOAD]; BrokerFastFailure [PCBUSY_CLEAN_QUEUE], as above;
    # [PC_SYNCHRONIZED] with this code (5.x) means position -1 or LEADER_PENDING_FULL
    ResponseRule(Code.SYSTEM_BUSY, "", REFUSED, "the broker rejected the request before it reached the store"),
    # NettyRemotingAbstract.processRequestCommand: no processor
    ResponseRule(Code.REQUEST_CODE_NOT_SUPPORTED, "", REFUSED, "this peer does not accept sends"),
    # CommitLog.handleDiskFlush. A DLedger leader never answers this or the next two.
    ResponseRule(Code.FLUSH_DISK_TIMEOUT, "", UNKNOWN, "stored, its flush was not confirmed"),
    # CommitLog.handleHA
    ResponseRule(Code.SLAVE_NOT_AVAILABLE, "", UNKNOWN, "stored, no slave was there to copy it"),
    # CommitLog.handleHA
    ResponseRule(Code.FLUSH_SLAVE_TIMEOUT, "", UNKNOWN, "stored, no slave confirmed it in time"),
    # HookUtils.transformTimerMessage, before the store (5.x)
    ResponseRule(
        Code.MESSAGE_ILLEGAL,
        r"^timer message illegal",
        REFUSED,
        "the delay is invalid, or longer than the broker's timerMaxDelaySec: shorten it, or raise that limit",
    ),
    # DefaultMessageStore.putMessage checks; DLedgerCommitLog.putMessages (4.5.1)
    ResponseRule(
        Code.MESSAGE_ILLEGAL, "", REFUSED, "the message is too long, or this version has no batches in DLedger mode"
    ),
    # DefaultMessageStore.putMessage: SLAVE role, shutdown, not writeable. DLedgerCommitLog could map NOT_LEADER to it
    # after the append, but dledger never reports that after it has assigned a position
    ResponseRule(
        Code.SERVICE_NOT_AVAILABLE, "", REFUSED, "this broker is not the leader, is stopping, or cannot write"
    ),
    # AbstractSendMessageProcessor.msgCheck
    ResponseRule(Code.NO_PERMISSION, "", REFUSED, "broker or topic do not allow sending"),
    # AbstractSendMessageProcessor.msgCheck
    ResponseRule(Code.TOPIC_NOT_EXIST, "", REFUSED, "the topic does not exist and is not created automatically"),
    # SendMessageProcessor.handleRetryAndDLQ
    ResponseRule(Code.SUBSCRIPTION_GROUP_NOT_EXIST, "", REFUSED, "the retry topic's group does not exist"),
    # AbstractSendMessageProcessor.msgCheck (5.x)
    ResponseRule(Code.INVALID_PARAMETER, "", REFUSED, "topic name or queue are not valid"),
)

# Here, "acknowledged" means that the broker carried out the decision.
END_RULES: tuple[ResponseRule, ...] = (
    # EndTransactionProcessor: sendFinalMessage answered PUT_OK, or checkPrepareMessage success
    ResponseRule(Code.SUCCESS, "", ACKNOWLEDGED, "the broker carried the decision out"),
    *_ACCESS,
    # EndTransactionProcessor.checkPrepareMessage, TransactionalMessageServiceImpl.getHalfMessageByOffset
    ResponseRule(
        Code.SYSTEM_ERROR,
        r"^(Find prepared transaction message failed|The producer group wrong|"
        r"The (transaction state table|commit log) offset wrong)",
        REFUSED,
        "the broker does not find the half message, or it is another one",
    ),
    # EndTransactionProcessor.sendFinalMessage
    ResponseRule(Code.SYSTEM_ERROR, "", UNKNOWN, "the broker failed at an unknown step"),
    # EndTransactionProcessor.processRequest, first check: in this place 11 means SLAVE
    ResponseRule(Code.SLAVE_NOT_AVAILABLE, "", REFUSED, "this broker is no longer the leader"),
    # NettyRemotingAbstract, BrokerFastFailure
    ResponseRule(Code.SYSTEM_BUSY, "", REFUSED, "the broker rejected the request"),
    # NettyRemotingAbstract: no processor
    ResponseRule(Code.REQUEST_CODE_NOT_SUPPORTED, "", REFUSED, "this peer does not accept sends"),
    # EndTransactionProcessor.sendFinalMessage
    ResponseRule(Code.MESSAGE_ILLEGAL, "", REFUSED, "the final message is too long"),
    # DefaultMessageStore.putMessage, as for a send
    ResponseRule(
        Code.SERVICE_NOT_AVAILABLE, "", REFUSED, "this broker is not the leader, is stopping, or cannot write"
    ),
    # EndTransactionProcessor.rejectCommitOrRollback (5.x)
    ResponseRule(
        Code.ILLEGAL_OPERATION,
        "",
        REFUSED,
        "the decision came after the message's immunity time: the broker will check it",
    ),
)

_UNKNOWN_ANSWER = ResponseRule(None, "", UNKNOWN, "an answer that rmqkit does not know")
_STORED = next(rule for rule in RULES if rule.outcome is Outcome.ACKNOWLEDGED)
_BUSY = re.compile(r"(system|broker|page ?cache) busy|flow control", re.IGNORECASE)


def classify(code: int, remark: str, request_kind: RequestKind = RequestKind.SEND) -> ResponseRule:
    """Return the first rule that matches the answer. An answer without a rule is unknown."""
    if request_kind is RequestKind.END_TRANSACTION:
        rules = END_RULES
    elif code == Code.SUCCESS:
        return _STORED
    else:
        rules = RULES
    for rule in rules:
        if rule.request_kind in (None, request_kind) and rule.matches(code, remark):
            return rule
    return _UNKNOWN_ANSWER


_QUEUE_FIGURES = re.compile(r", period in queue: .*")
_MAX_REMARK = 300


def with_remark(reason: str, remark: str) -> str:
    """Add the broker's own text to a reason. Failures are counted by reason, so figures of one request are left out."""
    text = " ".join(_QUEUE_FIGURES.sub("", remark.strip().partition("\n")[0]).split())
    return f'{reason}; the broker says "{printable(text[:_MAX_REMARK])}"' if text else reason


NOT_IN_SYNC = "in-sync replicas not enough"


def refuse_not_in_sync(outcome: OutcomeUnknown) -> Refused | OutcomeUnknown:
    """Return the outcome of a send that a broker without DLedger answered with ``NOT_IN_SYNC``.

    Such a broker counts its replicas before it stores anything (CommitLog.asyncPutMessage of 5.3.2), unlike DLedger.
    """
    reason = with_remark("too few in-sync replicas, so the message was not stored", outcome.remark)
    attempts = [replace(attempt, outcome=Outcome.REFUSED, reason=reason) for attempt in outcome.attempts]
    return combine_failures(outcome.message_id, attempts, latency_ms=outcome.latency_ms)


def is_flow_control(code: int | None, remark: str) -> bool:
    """Return whether an answer means that the broker is overloaded: code 2 or 215, or a remark that says so.

    Such remarks are [TIMEOUT_CLEAN_QUEUE]broker busy and [PCBUSY_CLEAN_QUEUE]broker busy (code 2), and
    [PC_SYNCHRONIZED]broker busy (code 1 on 4.x, whether the message was stored or not). [REJECTREQUEST]system busy does
    not count: from 5.0 on, every follower answers a send with it, so it usually means that the leader has changed.
    """
    if remark.startswith("[REJECTREQUEST]"):
        return False
    return code in (Code.SYSTEM_BUSY, Code.FLOW_CONTROL) or (code is not None and bool(_BUSY.search(remark)))
