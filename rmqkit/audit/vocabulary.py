"""Guess what a table, a column or a Redis key is for, from the words in its name."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final


@lru_cache(maxsize=4096)
def _words_of(name: str) -> list[str]:
    return [word.lower() for word in re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)]


class Words:
    """A set of related words. ``name in words`` is true if the name has one of them, or its plural."""

    def __init__(self, *lines: str, last_only: bool = False) -> None:
        singular = " ".join(lines).split()
        self._words = {word + ending for word in singular for ending in ("", "s", "es")}
        self._last_only = last_only

    def __contains__(self, name: str) -> bool:
        words = _words_of(name)
        if self._last_only:
            words = words[-1:]
        return not self._words.isdisjoint(words)

    def covers(self, name: str) -> bool:
        """Return whether the name has no other words."""
        return self._words.issuperset(_words_of(name))


_AMOUNTS: Final = (
    "amount amt balance bonus cash cent coin credit debit delta fee frozen integral inventory money point price qty",
    "quantity quota remaining reserved revenue sale score sold spent stock",
)
AMOUNT: Final = Words(*_AMOUNTS)
ENDS_IN_AMOUNT: Final = Words(*_AMOUNTS, last_only=True)
VALUABLE: Final = Words(
    *_AMOUNTS,
    "booking charge commission coupon email gift invoice ledger mail notification parcel payment payout refund",
    "reservation reward seat shipment sms ticket voucher wallet",
)

# Tables and keys
LOG: Final = Words("log audit trace history attempt")
METRIC: Final = Words("metric heartbeat ratelimit throttle admission seq sequence idgen")
_MARKS: Final = (
    "consume consumed consumption dedup dedupe deduplication done handled idem idempotence idempotency idempotent",
    "lease lock mark marker mutex processed processing seen",
)
MARK: Final = Words(*_MARKS)
TECHNICAL: Final = Words(*_MARKS, "consumer event history inbox key message msg record redis request sys t tb tbl")
"""A name with only these words says nothing about the business."""
MESSAGE_LOG: Final = Words("event inbound incoming message msg received request")
PLAIN_LOG: Final = Words("log audit trace attempt")
NEVER_WORK: Final = Words(
    "dedup dedupe deduplication heartbeat idem idempotence idempotency idempotent idgen metric mq mutex outbox",
    "ratelimit seq sequence throttle",
)
CACHE: Final = Words("cache cached")
MAILBOX: Final = Words("inbox outbox mq")
BACKLOG: Final = Words("inbox outbox job task pending queue stream")
OUTBOX: Final = Words("outbox mq message msg event job task pending retry resend unsent")
BUSINESS: Final = Words("order booking payment ticket registration shipment", last_only=True)
ADMISSION: Final = Words("door gate rate limit limiter token permit visit view hit request counter")
BUYERS: Final = Words("buyer bought purchased purchase")

# Columns
BOOKKEEPING: Final = Words(
    "version ver revision attempt retry retries tries reconsume redeliveries deliveries dup duplicate seen",
    "elapsed latency thread trace span offset",
)
ARRIVAL: Final = Words("callback consume delivery notify receive received")
IDENTIFIER: Final = Words("id no number sn uuid code token ref reference serial", last_only=True)
ENVELOPE: Final = Words("event message msg request correlation uuid")
LEASE: Final = Words("lease leased locked claimed until")
PAYLOAD: Final = Words("payload body content")
STATUS: Final = Words("status state type kind flag step stage phase result outcome deleted")
TIME: Final = Words("at time date timestamp ts created updated modified", last_only=True)
DEADLINE: Final = Words("deadline due exp expiration expire expiry until valid")
SENT_FLAG: Final = Words("sent send published publish notified notify synced dispatched relayed emitted cursor")
CREATION: Final = Words("create created creation inserted")
LAST_CHANGE: Final = Words("update updated modified")
TALLY: Final = Words("count cnt counter hit times")

# Values
UNSETTLED: Final = Words("fail failed failure error exception retry pending cancelled canceled rejected")
CANCELLED: Final = Words("cancel cancelled canceled closed aborted rejected void voided refunded reversed")
GIVEN_UP: Final = Words("fail failed failure error dead")
CLAIMED: Final = Words("sending publishing claimed")
WAITING: Final = Words("new pending unsent init")
