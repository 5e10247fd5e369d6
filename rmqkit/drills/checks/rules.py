"""The rules of the verdict as SQL queries, each with its definition. The limit on outages is in ``verdict.py``.

Queries read the tables of the history (``rmqkit/history/database.py``) and those made from them (:data:`TABLES`). Every
row of a result is one occurrence. ``about`` names its subject, such as a replica. Rows with the same
``about`` become one finding, with a count and up to ten examples. The second column is optional:

* ``message``: the examples are the ids of these messages.
* ``example``: the examples are these strings.
* ``amount``: the row counts that many times, which may be 0.

``$names`` are the fields of :class:`Thresholds`. ``$settle_ns`` and ``$delay_grace_ns`` are ``settle_s`` and
``delay_grace_s`` in nanoseconds; ``_write_rows`` in ``verdict.py`` adds them.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum


@dataclass(frozen=True, slots=True)
class Thresholds:
    """The evidence that a verdict requires, and the limits that it applies.

    * ``min_acked_before`` and ``min_acked_after``: messages acknowledged before the first fault and after the last one.
      A message that a replica has deleted by its own retention does not count.
    * ``min_replicas``: replicas that were read to their ends. 0 means one for each broker address in the history
      (``inject`` and the fixture ``rmq_history`` record them all), and at least one.
    * ``min_consumers``: consumer groups that received everything.
    * ``ordered``: consumers must receive the messages of a queue, and of a sharding key, in order.
    * ``offsets_may_move_back``: a committed offset that moves back is only noted.
    * ``max_outage_s``: the longest time without an acknowledgement that is allowed; 0 allows any. The verdict lists all
      gaps of at least ``min_window_s``, or ``max_outage_s`` if that is shorter.
    * ``delay_grace_s``: the time allowed for a delayed message to appear after it is due.
    * ``settle_s``: the time allowed for a transactional message to appear after its half message.
    """

    min_acked_before: int = 20
    min_acked_after: int = 20
    min_replicas: int = 0
    fault_required: bool = True
    min_consumers: int = 0
    ordered: bool = False
    offsets_may_move_back: bool = False
    max_outage_s: float = 0.0
    min_window_s: float = 1.0
    delay_grace_s: float = 10.0
    settle_s: float = 180.0


LENIENT_THRESHOLDS = Thresholds(offsets_may_move_back=True)
"""The thresholds for a saved run that has none.

Every release moves committed offsets back when the leader changes (rocketmq #7790), so this is only noted.
"""


@dataclass(frozen=True, slots=True)
class Finding:
    """A finding that occurred ``count`` times. ``examples`` are the first ten message ids or locations."""

    kind: str
    count: int
    text: str
    examples: tuple[str, ...] = ()
    about: str = field(default="", compare=False)
    """The replica, group, topic or fault that a rule names."""


class Severity(Enum):
    """How a finding affects the verdict."""

    VIOLATION = "FAILED"
    DOUBT = "INCONCLUSIVE"
    """The evidence is not sufficient."""
    NOTE = "no effect"


VIOLATION = Severity.VIOLATION
DOUBT = Severity.DOUBT
NOTE = Severity.NOTE


@dataclass(frozen=True, slots=True)
class Rule:
    """A rule with the lines that the verdict prints: ``text`` for a finding, and below it ``advice``.

    ``text`` may contain ``{about}``, ``{count}``, the fields of :class:`Thresholds`, and the verdict's counts, such as
    ``{acknowledged}``. ``{count:message}`` becomes "1 message" or "2 messages".
    """

    kind: str
    severity: Severity
    sql: str
    text: str
    advice: str = ""
    only_note: Callable[[Thresholds], bool] = lambda _thresholds: False
    """Whether findings are only notes with these thresholds."""
    finds_lost: bool = False
    """Whether the examples are ids of lost messages, which a run then looks for in the stores."""
    compares_replicas: bool = False
    """Whether the rule compares the replicas of a group, which requires that their groups are known."""
    needs_rows_in: str = ""
    """A table, with an optional WHERE clause. Without such rows, the query can find nothing, and is skipped: for most
    histories, DuckDB needs longer to plan a query than to run it."""


@dataclass(frozen=True, slots=True)
class DerivedTable:
    """A query that creates a table, or adds rows to an earlier table with the same name."""

    name: str
    sql: str
    needs_rows_in: str = ""
    """As for a :class:`Rule`."""
    columns: str = ""
    """The columns of the empty table that other queries read if this one is skipped. Not for a query that adds rows."""


MACROS = """
CREATE MACRO never() AS 9223372036854775807;
-- Delays are capped at a century, because times are 64-bit nanoseconds.
CREATE MACRO to_ns(ms) AS least(ms, 3155760000000) * 1000000;
-- How much too early a delayed message may arrive (see delayed-early).
CREATE MACRO tolerance_ns(delay_ns) AS to_ns(10) + delay_ns // 1000;
CREATE MACRO readable_id(message) AS if(message = 0, 'a message without an id', message_id(message));
CREATE MACRO is_trimmed(queue_offset, kept_from) AS coalesce(queue_offset < nullif(kept_from, 0), false);
CREATE MACRO in_mask(replica_mask, number) AS coalesce((replica_mask >> number) & 1 = 1, false);
CREATE MACRO on_any_replica(replica_mask) AS coalesce(replica_mask <> 0, false);

-- Each broker group has its own queue 0, so ``broker_group`` is part of a position. It is '' if there is only one.
CREATE MACRO several_groups() AS (SELECT count(DISTINCT broker_group) > 1 FROM brokers);
CREATE MACRO group_key(name) AS if(several_groups(), name, ''::names);
CREATE MACRO of_group(name) AS if(several_groups(), ' of ' || name, '');

-- Each send with its possible effect: ``stored`` a message that consumers see, perhaps stored it (``maybe``), or
-- certainly not (``refused``). A half message is seen once it is committed, for which the broker may also ask the
-- producer later. A delayed message is due its delay after the acknowledgement; a delay of -1 is unknown.
-- Most clients get no answer to a commit. In a workload, it counts as stored if a replica shows the message.
CREATE VIEW send_effects AS
  SELECT *, outcome = 'ACKNOWLEDGED' AND transaction NOT IN ('half', 'rollback')
      OR outcome = 'UNKNOWN' AND transaction = 'commit' AND message IN (
        SELECT message FROM reads SEMI JOIN (FROM workloads WHERE workload = 'transaction') USING (topic)) AS stored,
    outcome = 'UNKNOWN' AND transaction NOT IN ('commit', 'rollback')
      OR outcome = 'ACKNOWLEDGED' AND transaction = 'half' AS maybe,
    outcome = 'REFUSED' AND transaction NOT IN ('commit', 'rollback') AS refused,
    to_ns(greatest(delay_ms, 0)) AS delay_ns, if(delay_ms < 0, never(), end_ns + delay_ns) AS due_ns
  FROM sends;

-- After a change of its clock, a broker may hold a message back for longer than a run waits.
CREATE MACRO clock_was_skewed() AS EXISTS (FROM fault_events WHERE kind = 'clock-skew');

-- The positions that receipts name. Receipts of delayed and half messages name an internal queue of the broker.
-- ``broker_group`` is NULL if the client does not say which of several groups answered.
CREATE VIEW receipts AS
  SELECT sends.*, group_key(broker_group) AS broker_group FROM sends LEFT JOIN brokers USING (address)
  WHERE outcome = 'ACKNOWLEDGED' AND queue_offset >= 0 AND delay_ms = 0 AND transaction = '';
CREATE VIEW acked_positions AS SELECT message, broker_group, topic, queue, queue_offset, end_ns AS at_ns FROM receipts;
"""
"""The macros and views that tables and rules use."""

TABLES = (
    DerivedTable(
        "queue_ranges",
        """
        -- The offsets of each queue on each replica, as it reported them. ``log_start``: where its commit log begins.
        -- ``end_offset``: the end when it was last asked. ``shrank``: the replica cut its log after it had been read.
        SELECT replica, topic, queue, max(first_offset) AS first_offset, max(log_start) AS log_start,
          arg_max(first_offset, (at_ns, seq)) AS last_first_offset,
          arg_max(end_offset, (at_ns, seq)) AS end_offset, max(at_ns) AS asked_ns,
          max(end_offset) > arg_max(end_offset, (at_ns, seq)) AS shrank
        FROM ranges GROUP BY replica, topic, queue
        """,
    ),
    DerivedTable(
        "replicas",
        """
        -- Every replica that was read. ``complete``: it was read to its end; NULL if that was not recorded.
        -- ``began_ns``: when it was first asked for a topic. A ``replica_mask`` is the sum of some ``bit`` values.
        SELECT replica, reached_end AS complete, reason, began_ns, row_number() OVER (ORDER BY replica) - 1 AS number,
          1::mask << number AS bit, coalesce(group_key(broker_group), ''::names) AS broker_group
        FROM (SELECT DISTINCT replica FROM reads UNION SELECT replica FROM readers UNION SELECT replica FROM ranges)
        LEFT JOIN readers USING (replica) LEFT JOIN brokers USING (address)
        LEFT JOIN (SELECT replica, min(asked_ns) AS began_ns
          FROM (SELECT replica, topic, max(asked_ns) AS asked_ns FROM queue_ranges GROUP BY ALL) GROUP BY ALL)
          USING (replica)
        """,
    ),
    DerivedTable(
        "locations",
        """
        -- Each message at each position, and the replicas that have it there. A read does not count if the message was
        -- cut off afterwards, or if the topic was read from that replica again.
        SELECT broker_group, topic, queue, queue_offset, message,
          bit_or(if(queue_offset >= end_offset OR seq <= reads_before, 0, bit)) AS replica_mask
        FROM reads JOIN replicas USING (replica)
        LEFT JOIN (SELECT replica, topic, max(reads_before) AS reads_before FROM ranges GROUP BY ALL)
          USING (replica, topic)
        LEFT JOIN (SELECT replica, topic, queue, end_offset FROM queue_ranges WHERE shrank)
          USING (replica, topic, queue) GROUP BY ALL
        """,
        needs_rows_in="reads",
        columns="broker_group names, topic names, queue BIGINT, queue_offset BIGINT, message HUGEINT, "
        "replica_mask mask",
    ),
    DerivedTable(
        "deletions",
        """
        -- The queues whose beginning retention has deleted: all offsets below ``kept_from``. A queue that begins after
        -- 0 is no evidence of that, because a damaged queue looks the same. Retention deletes the oldest files of the
        -- commit log. So the log must begin after 0, and after the position in the message's receipt. If the receipt
        -- has none, the replica must not have kept a message of the topic that was acknowledged before the send began.
        WITH shortened AS (FROM queue_ranges JOIN replicas USING (replica) WHERE first_offset > 0 AND log_start > 0),
        placed_sends AS (  -- without an offset in the receipt: where it was read, if it has one send and one position
          SELECT broker_group, topic, queue, queue_offset, log_position, start_ns, end_ns FROM receipts
          UNION ALL SELECT l.broker_group, topic, queue, queue_offset, log_position, start_ns, end_ns
          FROM (FROM receipts WHERE broker_group IS NULL) JOIN locations l USING (message, topic, queue, queue_offset)
          UNION ALL SELECT broker_group, topic, l.queue, l.queue_offset, log_position, start_ns, end_ns
          FROM (FROM sends SEMI JOIN shortened USING (topic)
            SEMI JOIN (FROM sends WHERE queue_offset < 0 AND outcome = 'ACKNOWLEDGED') USING (message)) s
          JOIN locations l USING (message, topic)
          QUALIFY count(*) OVER (PARTITION BY message, topic) = 1 AND s.queue_offset < 0
            AND outcome = 'ACKNOWLEDGED' AND delay_ms = 0 AND transaction = ''),
        oldest_kept AS (
          SELECT replica, topic, min(end_ns) AS kept_ns
          FROM (FROM queue_ranges SEMI JOIN shortened USING (replica, topic))
          JOIN replicas USING (replica) JOIN placed_sends USING (broker_group, topic, queue)
          WHERE queue_offset >= first_offset GROUP BY ALL)
        FROM (
          SELECT replica, topic, queue, least(first_offset, min(queue_offset) FILTER (
            if(log_position >= 0, log_position >= log_start, start_ns > kept_ns))) AS kept_from
          FROM shortened LEFT JOIN oldest_kept USING (replica, topic)
          LEFT JOIN placed_sends USING (broker_group, topic, queue)
          GROUP BY replica, topic, queue, first_offset)
        WHERE kept_from > 0
        """,
        needs_rows_in="queue_ranges WHERE first_offset > 0",
        columns="replica names, topic names, queue BIGINT, kept_from BIGINT",
    ),
    DerivedTable(
        "delayed_messages",
        """
        -- Each message that may have been stored with a delay. ``due_ns``: when its first acknowledged send is due.
        -- ``last_due_ns``: when its last send is due.
        SELECT message, min(due_ns) FILTER (stored) AS due_ns, max(due_ns) AS last_due_ns
        FROM send_effects SEMI JOIN (SELECT message FROM sends WHERE delay_ms <> 0) USING (message)
        WHERE NOT refused GROUP BY message HAVING bool_or(delay_ms <> 0)
        """,
        needs_rows_in="sends WHERE delay_ms <> 0",
        columns="message HUGEINT, due_ns BIGINT, last_due_ns BIGINT",
    ),
    DerivedTable(
        "messages",
        """
        -- Each message of this run, with its times and the replicas that have it. ``acknowledged``: it must exist.
        -- ``possible``: it may exist. ``attempts``: how many copies of it may exist.
        WITH expected AS (
          SELECT message, min(end_ns) FILTER (stored) AS acked_ns, bool_or(maybe) AS maybe,
            sum(if((stored OR maybe) AND transaction IN ('', 'half'), attempts, 0)) AS attempts,
            min(start_ns + delay_ns - tolerance_ns(delay_ns)) FILTER (NOT refused) AS soonest_ns
          FROM send_effects GROUP BY message),
        decisions AS (
          SELECT message, count(*) FILTER (transaction = 'commit' AND outcome <> 'REFUSED') AS commits,
            commits = 0 AND bool_or(transaction = 'rollback' AND outcome = 'ACKNOWLEDGED') AS rolled_back
          FROM sends WHERE transaction IN ('commit', 'rollback') GROUP BY message),
        found AS (
          SELECT message, bit_or(replica_mask) AS replica_mask, count(*) AS copies FROM locations
          WHERE message <> 0 AND on_any_replica(replica_mask) GROUP BY message)
        SELECT message, true AS sent, acked_ns IS NOT NULL AS acknowledged, rolled_back IS TRUE AS rolled_back,
          maybe AND rolled_back IS NOT TRUE AS possible, attempts + greatest(commits - 1, 0) AS attempts,
          acked_ns, soonest_ns, replica_mask, copies
        FROM expected LEFT JOIN decisions USING (message) LEFT JOIN found USING (message)
        """,
        needs_rows_in="sends",
        columns="message HUGEINT, sent BOOLEAN, acknowledged BOOLEAN, rolled_back BOOLEAN, possible BOOLEAN, "
        "attempts HUGEINT, acked_ns BIGINT, soonest_ns BIGINT, replica_mask mask, copies BIGINT",
    ),
    DerivedTable(
        "deliveries",
        """
        -- Each message that a consumer group received. ``sent`` and ``acknowledged``: as in ``messages``. ``early``: it
        -- was received before it could have existed. ``again``: it was received more often than it was sent.
        SELECT consumer_group, message, sent IS TRUE AS sent, acknowledged IS TRUE AS acknowledged,
          coalesce(first_ns < soonest_ns, false) AS early, message <> 0 AND times > greatest(1, attempts) AS again
        FROM (SELECT consumer_group, message, count(*) FILTER (retries = 0) AS times, min(at_ns) AS first_ns
          FROM receives GROUP BY ALL)
        LEFT JOIN messages USING (message)
        """,
        needs_rows_in="receives",
        columns="consumer_group names, message HUGEINT, sent BOOLEAN, acknowledged BOOLEAN, early BOOLEAN, "
        "again BOOLEAN",
    ),
    DerivedTable(
        "never_sent",
        """
        -- Messages with an id but without a send: a row for each position, and for each group that received one.
        FROM (SELECT message, replica_mask FROM locations ANTI JOIN messages USING (message)
          WHERE on_any_replica(replica_mask)
          UNION ALL SELECT message, NULL FROM deliveries WHERE NOT sent)
        WHERE message <> 0 AND message < ids()
        """,
    ),
    DerivedTable(
        "messages",
        """
        -- Adds the messages that were never sent, but have an id of this run.
        SELECT message, false AS sent, false AS acknowledged, false AS possible, false AS rolled_back, 0 AS attempts,
          bit_or(replica_mask) AS replica_mask, count(replica_mask) AS copies
        FROM never_sent WHERE EXISTS (FROM id_prefixes WHERE starts_with(message_id(message), prefix)) GROUP BY message
        """,
        needs_rows_in="never_sent",
    ),
    DerivedTable(
        "read_times",
        """
        -- When each replica was last asked for each topic that was sent to: 0 if it was not, never() if unknown.
        -- ``has_acknowledged``: a message of the topic was acknowledged.
        SELECT replica, topic, complete, has_acknowledged, CASE
            WHEN began_ns IS NULL OR asked_ns = 0 THEN never()
            WHEN asked_ns IS NOT NULL THEN asked_ns
            WHEN in_mask(shown_by, number) THEN never()
            ELSE 0 END AS at_ns
        FROM replicas CROSS JOIN (SELECT topic, bool_or(stored) AS has_acknowledged FROM send_effects GROUP BY topic)
        LEFT JOIN (SELECT replica, topic, max(asked_ns) AS asked_ns FROM queue_ranges GROUP BY ALL)
          USING (replica, topic)
        LEFT JOIN (SELECT topic, bit_or(replica_mask) AS shown_by FROM locations GROUP BY topic) USING (topic)
        """,
        needs_rows_in="sends",
        columns="replica names, topic names, complete BOOLEAN, has_acknowledged BOOLEAN, at_ns BIGINT",
    ),
    DerivedTable(
        "responsible_groups",
        """
        -- The broker groups that must have each acknowledged message: those that acknowledged it. If the client does
        -- not say, it is the group with the most copies. If there is no copy, it is every group, or NULL if one of them
        -- may have had it unseen. Messages that every replica has are left out if there is only one group.
        WITH promised AS (FROM messages WHERE acknowledged AND several_groups()),
        by_address AS (
          SELECT DISTINCT message, broker_group FROM send_effects JOIN brokers USING (address)
          WHERE several_groups() AND stored AND outcome = 'ACKNOWLEDGED'),
        searched AS (
          SELECT topic, min(at_ns) AS at_ns FROM read_times JOIN replicas r USING (replica)
          ANTI JOIN deletions USING (topic) WHERE r.complete AND at_ns > 0 GROUP BY topic
          HAVING count(DISTINCT broker_group) = (SELECT count(DISTINCT broker_group) FROM brokers))
        FROM by_address
        UNION ALL SELECT message, arg_max(broker_group, (bit_count(l.replica_mask), broker_group))
          FROM promised ANTI JOIN by_address USING (message) JOIN locations l USING (message)
          WHERE on_any_replica(l.replica_mask) GROUP BY message
        UNION ALL SELECT DISTINCT message, if(acked_ns <= at_ns, broker_group, NULL)
          FROM promised ANTI JOIN by_address USING (message) JOIN sends USING (message)
          LEFT JOIN searched USING (topic) CROSS JOIN replicas WHERE NOT on_any_replica(replica_mask)
        UNION ALL SELECT message, ''::names FROM messages
          WHERE NOT several_groups() AND acknowledged
            AND replica_mask IS DISTINCT FROM (SELECT bit_or(bit) FROM replicas)
        """,
        needs_rows_in="messages WHERE several_groups() "
        "OR acknowledged AND replica_mask IS DISTINCT FROM (SELECT bit_or(bit) FROM replicas)",
        columns="message HUGEINT, broker_group names",
    ),
    DerivedTable(
        "not_on_replica",
        """
        -- Each acknowledged message that a replica of its broker group does not have.
        SELECT replica, broker_group, complete, began_ns, m.*
        FROM responsible_groups JOIN messages m USING (message) JOIN replicas r USING (broker_group)
        WHERE NOT in_mask(m.replica_mask, r.number)
        """,
    ),
    DerivedTable(
        "groups_missing_messages",
        """
        -- The drained consumer groups that did not receive every acknowledged message.
        SELECT consumer_group, topics, at_ns AS ended_ns FROM consumer_ends
        LEFT JOIN (SELECT consumer_group, count(*) AS received FROM deliveries WHERE acknowledged GROUP BY ALL)
          USING (consumer_group)
        WHERE drained AND coalesce(received, 0) < (SELECT count(*) FROM messages WHERE acknowledged)
        """,
    ),
    DerivedTable(
        "missing",
        """
        -- Each acknowledged message that a replica or consumer group (``owner``) lacks, with the reason in ``why``.
        -- ``label`` names the owner in a finding. ``trimmed``: the replica has deleted the message, or may have.
        -- This query finds what replicas lack.
        WITH in_time AS (  -- had it been acknowledged when the replica was asked for its topic?
          SELECT replica, message, bool_or(end_ns <= at_ns) AS in_time, bool_or(at_ns = 0) AS not_asked
          FROM not_on_replica JOIN send_effects USING (message) JOIN read_times USING (replica, topic)
          WHERE stored GROUP BY ALL),
        positions AS (
          SELECT message, broker_group, topic, queue, queue_offset, true AS receipt FROM acked_positions
          UNION ALL SELECT message, broker_group, topic, queue, queue_offset, false FROM locations),
        placed AS (  -- receipts tell whether it was deleted; without any, the positions where other replicas have it
          SELECT replica, message, coalesce(bool_and(is_trimmed(queue_offset, kept_from)) FILTER (receipt),
            bool_and(is_trimmed(queue_offset, kept_from)) FILTER (NOT receipt)) AS deleted
          FROM not_on_replica JOIN positions USING (message, broker_group)
          LEFT JOIN deletions USING (replica, topic, queue) GROUP BY ALL),
        perhaps_deleted AS (SELECT DISTINCT replica, message FROM not_on_replica JOIN sends USING (message)
          JOIN deletions USING (replica, topic) WHERE outcome = 'ACKNOWLEDGED')
        SELECT 'missing on ' || replica AS label, replica AS owner, message, CASE
            WHEN complete AND NOT in_time THEN if(not_asked, 'not-asked', 'read-too-early')
            WHEN deleted THEN 'trimmed'
            WHEN complete IS NOT TRUE THEN 'not-read'
            WHEN deleted IS NULL AND p.message IS NOT NULL THEN 'possibly-trimmed'
            WHEN d.message IS NULL THEN 'acknowledged-lost'
            WHEN skewed THEN 'delayed-pending'
            WHEN due_ns > coalesce(nullif(began_ns, 0) - $delay_grace_ns, -1) THEN 'delayed-pending'
            ELSE 'delayed-lost' END AS why,
          why NOT IN ('not-asked', 'read-too-early') AND coalesce(deleted, p.message IS NOT NULL) AS trimmed,
          true AS owner_is_replica
        FROM not_on_replica LEFT JOIN in_time USING (replica, message) LEFT JOIN placed USING (replica, message)
        LEFT JOIN perhaps_deleted p USING (replica, message) LEFT JOIN delayed_messages d USING (message)
        CROSS JOIN (SELECT clock_was_skewed() AS skewed)
        """,
        needs_rows_in="not_on_replica",
        columns="label VARCHAR, owner names, message HUGEINT, why VARCHAR, trimmed BOOLEAN, owner_is_replica BOOLEAN",
    ),
    DerivedTable(
        "missing",
        """
        -- Adds the messages that consumer groups lack, unless they belong to a topic that the group did not consume.
        SELECT 'never received by ' || consumer_group AS label, consumer_group AS owner, message, CASE
            WHEN message IN (SELECT message FROM missing WHERE trimmed) THEN 'trimmed-before-delivery'
            WHEN message IN (SELECT message FROM responsible_groups WHERE broker_group IS NULL)
              AND EXISTS (FROM deletions) THEN 'trimmed-before-delivery'
            WHEN ended_ns > 0 AND acked_ns > ended_ns THEN 'group-ended-early'
            WHEN d.message IS NULL THEN 'consumer-lost'
            WHEN clock_was_skewed() THEN 'delayed-pending'
            WHEN due_ns > coalesce(nullif(ended_ns, 0) - $delay_grace_ns, -1) THEN 'delayed-pending'
            ELSE 'delayed-lost' END AS why, false AS trimmed, false AS owner_is_replica
        FROM groups_missing_messages CROSS JOIN (FROM messages WHERE acknowledged) m
        ANTI JOIN deliveries USING (consumer_group, message) LEFT JOIN delayed_messages d USING (message)
        WHERE len(topics) = 0
          OR EXISTS (FROM send_effects s WHERE s.message = m.message AND stored AND s.topic IN topics)
        """,
        needs_rows_in="groups_missing_messages",
    ),
    DerivedTable(
        "displaced",
        """
        -- Messages that some replica does not have at the position that a receipt names (``receipt``), or from which a
        -- consumer group received them.
        FROM (SELECT *, true AS receipt FROM acked_positions UNION ALL
          SELECT message, group_key(NULL), topic, queue, queue_offset, at_ns, false FROM receives
          WHERE queue_offset >= 0) e
        ANTI JOIN (FROM locations WHERE replica_mask IN (SELECT bit_or(bit) FROM replicas GROUP BY broker_group)) l
          ON l.message = e.message AND l.topic = e.topic AND l.queue = e.queue AND l.queue_offset = e.queue_offset
            AND coalesce(l.broker_group = e.broker_group, true)
        WHERE EXISTS (FROM replicas)
        """,
        needs_rows_in="replicas",
        columns="message HUGEINT, broker_group names, topic names, queue BIGINT, queue_offset BIGINT, at_ns BIGINT, "
        "receipt BOOLEAN",
    ),
    DerivedTable(
        "divergent_offsets",
        """
        -- Positions with several ``messages``, or where one replica that was read to its end has a message and another
        -- has none. ``mask_here``: the replicas that have a message there.
        WITH positions AS (
          SELECT broker_group, topic, queue, queue_offset, min(message) AS message, count(*) AS messages,
            bit_or(replica_mask) AS replica_mask
          FROM locations GROUP BY ALL)
        SELECT broker_group, topic, queue, queue_offset, message, messages, replica_mask & complete AS mask_here
        FROM positions JOIN (SELECT broker_group, bit_or(bit) FILTER (complete) AS complete FROM replicas GROUP BY 1)
          USING (broker_group)
        WHERE messages > 1 OR mask_here NOT IN (0, complete)
        """,
        needs_rows_in="locations",
        columns="broker_group names, topic names, queue BIGINT, queue_offset BIGINT, message HUGEINT, "
        "messages BIGINT, mask_here mask",
    ),
    DerivedTable(
        "replica_gaps",
        """
        -- The positions at which a replica that was read to its end has no message, while another replica has one, even
        -- from another run. Not counted: messages in "missing"; positions that the replica has deleted; delayed
        -- messages that may not have been due; and messages that may have been stored after the replica was read:
        -- these are beyond the end that it reported, and no other replica had them yet.
        SELECT u.broker_group, topic, queue, queue_offset, replica
        FROM (FROM divergent_offsets WHERE messages = 1) u
        JOIN (FROM replicas WHERE complete) r ON r.broker_group = u.broker_group AND NOT in_mask(mask_here, number)
        LEFT JOIN queue_ranges h USING (replica, topic, queue) LEFT JOIN deletions USING (replica, topic, queue)
        LEFT JOIN delayed_messages USING (message)
        WHERE (replica, message) NOT IN (SELECT (owner, message) FROM missing)
          AND NOT is_trimmed(queue_offset, kept_from)
          AND NOT coalesce(last_due_ns > coalesce(nullif(began_ns, 0) - $delay_grace_ns, -1), false)
          AND (h.end_offset IS NULL OR queue_offset < h.end_offset OR EXISTS (
            FROM (FROM replicas WHERE complete) o CROSS JOIN (SELECT DISTINCT topic, queue FROM divergent_offsets) q
            LEFT JOIN ranges e ON (e.replica, e.topic, e.queue) = (o.replica, q.topic, q.queue)
            LEFT JOIN queue_ranges l ON (l.replica, l.topic, l.queue) = (o.replica, q.topic, q.queue)
            WHERE (q.topic, q.queue) = (u.topic, u.queue) AND in_mask(u.mask_here, o.number)
              AND (coalesce(l.asked_ns, 0) <= h.asked_ns OR e.at_ns <= h.asked_ns AND e.end_offset > u.queue_offset)))
        """,
        needs_rows_in="divergent_offsets",
        columns="broker_group names, topic names, queue BIGINT, queue_offset BIGINT, replica names",
    ),
    DerivedTable(
        "unexpected_deliveries",
        """
        -- The messages of this run that a consumer group received early or again. ``by_several``: several of its
        -- members received them.
        SELECT consumer_group, message, early, again, message IN (SELECT message FROM delayed_messages) AS delayed,
          min(consumer) <> max(consumer) AS by_several
        FROM (FROM deliveries WHERE early OR again) SEMI JOIN messages USING (message)
        JOIN receives USING (consumer_group, message) GROUP BY ALL
        """,
        needs_rows_in="deliveries WHERE early OR again",
        columns="consumer_group names, message HUGEINT, early BOOLEAN, again BOOLEAN, delayed BOOLEAN, "
        "by_several BOOLEAN",
    ),
    DerivedTable(
        "received_not_stored",
        """
        -- Messages of unknown outcome that a consumer group received, and that no replica has.
        SELECT message FROM messages SEMI JOIN deliveries USING (message)
        WHERE possible AND NOT acknowledged AND NOT on_any_replica(replica_mask)
        """,
    ),
    DerivedTable(
        "keyed_messages",
        """
        -- Acknowledged messages with a sharding key, sent once and with no delay or transaction to reorder them.
        SELECT message, any_value(topic) AS topic, any_value(sharding_key) AS sharding_key,
          any_value(start_ns) AS start_ns, any_value(end_ns) AS end_ns
        FROM sends WHERE sharding_key <> '' AND delay_ms = 0 AND transaction = ''
        GROUP BY message HAVING count(*) = 1 AND bool_and(outcome = 'ACKNOWLEDGED')
        """,
    ),
    DerivedTable(
        "overtaking",
        """
        -- The messages that came before an earlier one with the same key. ``promised``: it is the workload ordered.
        WITH came AS (
          SELECT keyed_messages.*, consumer_group, min((at_ns, seq)) AS came
          FROM keyed_messages JOIN receives USING (message) GROUP BY ALL),
        so_far AS (
          SELECT consumer_group, topic, sharding_key, end_ns, max((came, message)) OVER (
            PARTITION BY consumer_group, topic, sharding_key ORDER BY end_ns) AS last FROM came)
        SELECT c.consumer_group AS about, format('{}: came before {}; both have the sharding key {}',
          message_id(c.message), message_id(last[2]), c.sharding_key) AS example,
          c.message, c.topic IN (SELECT topic FROM workloads WHERE workload = 'ordered') AS promised
        FROM came c ASOF JOIN so_far s ON c.consumer_group = s.consumer_group AND c.topic = s.topic
          AND c.sharding_key = s.sharding_key AND c.start_ns >= s.end_ns
        WHERE c.came < last[1]
        """,
        needs_rows_in="keyed_messages",
        columns="about names, example VARCHAR, message HUGEINT, promised BOOLEAN",
    ),
    DerivedTable(
        "unsettled_halves",
        """
        -- Stored half messages that were never seen, with no acknowledged commit and no decided rollback.
        -- ``overdue``: the broker should have asked the producer long before the read-back. For a workload, this time
        -- begins after the last fault, and ends when its consumer group was drained.
        WITH halves AS (
          SELECT message, min(end_ns) FILTER (transaction = 'half' AND outcome = 'ACKNOWLEDGED') AS half_ns,
            bool_or(transaction = 'rollback' OR transaction = 'commit' AND outcome = 'ACKNOWLEDGED') AS settled,
            bool_or(transaction = 'commit') AS decided, any_value(topic) AS topic
          FROM sends WHERE transaction <> '' GROUP BY message)
        SELECT message, decided AND NOT EXISTS (FROM deletions) AND NOT clock_was_skewed()
            AND if(workload IS NULL, half_ns + $settle_ns <= (SELECT coalesce(min(began_ns), 0) FROM replicas),
              greatest(half_ns, (SELECT max(end_ns) FROM faults)) + overdue_ns
                <= (SELECT coalesce(min(at_ns), 0) FROM consumer_ends WHERE drained AND topic IN topics)) AS overdue
        FROM halves LEFT JOIN workloads USING (topic) JOIN messages USING (message) ANTI JOIN deliveries USING (message)
        WHERE half_ns IS NOT NULL AND NOT settled AND NOT on_any_replica(replica_mask)
        """,
        needs_rows_in="sends WHERE transaction <> ''",
        columns="message HUGEINT, overdue BOOLEAN",
    ),
    DerivedTable(
        "groups_of_topics",
        """
        -- The groups of brokers that acknowledged messages of each topic.
        SELECT DISTINCT topic, broker_group FROM sends JOIN brokers USING (address) WHERE outcome = 'ACKNOWLEDGED'
        UNION SELECT topic, broker_group FROM sends JOIN responsible_groups USING (message) WHERE broker_group <> ''
        """,
        needs_rows_in="brokers",
        columns="topic names, broker_group names",
    ),
    DerivedTable(
        "groups_of_positions",
        """
        -- The broker group of a message at a queue and offset, if there are several. Consumers do not report it.
        SELECT message, queue, queue_offset, min(broker_group) AS broker_group
        FROM (FROM locations UNION ALL BY NAME FROM acked_positions) WHERE several_groups() AND broker_group <> ''
        GROUP BY ALL HAVING min(broker_group) = max(broker_group)
        """,
        needs_rows_in="brokers WHERE several_groups()",
        columns="message HUGEINT, queue BIGINT, queue_offset BIGINT, broker_group names",
    ),
    DerivedTable(
        "unordered_queues",
        """
        -- The queue numbers from which a consumer group received a message directly after one with a higher offset.
        SELECT DISTINCT consumer_group, topic, queue FROM receives WHERE queue_offset >= 0
        QUALIFY queue_offset < lag(queue_offset) OVER (PARTITION BY consumer_group, topic, queue ORDER BY at_ns, seq)
        """,
        needs_rows_in="receives",
        columns="consumer_group names, topic names, queue BIGINT",
    ),
    DerivedTable(
        "faults_without_sends",
        """
        -- The faults during which nothing was sent.
        SELECT *, kind || ' of ' || target AS fault FROM faults f WHERE NOT EXISTS (
          FROM sends s WHERE s.start_ns <= coalesce(f.end_ns, never()) AND s.end_ns >= f.start_ns)
          AND NOT EXISTS (
            FROM client_events e WHERE e.kind = 'send' AND e.at_ns BETWEEN f.start_ns AND coalesce(f.end_ns, never()))
        """,
    ),
    DerivedTable(
        "faults_without_effect",
        """
        -- The faults that may have gone unnoticed: those that say so (``Fault.is_noticeable``), and faults of a disk
        -- to which nothing was written. ``all_faults`` is true if this applies to every fault.
        WITH recorded AS (FROM fault_events WHERE step = 'no-effect')
        SELECT kind || ' of ' || target AS fault, count(*) OVER () >= (
          SELECT count(*) FROM fault_events WHERE step = 'injected') AS all_faults
        FROM (SELECT kind, target FROM recorded UNION ALL
          SELECT kind, target FROM faults_without_sends f WHERE kind IN ('disk-full', 'slow-disk') AND NOT EXISTS (
            FROM recorded r WHERE (r.kind, r.target) = (f.kind, f.target) AND r.at_ns BETWEEN f.start_ns AND f.end_ns))
        """,
        needs_rows_in="fault_events",
        columns="fault VARCHAR, all_faults BOOLEAN",
    ),
    DerivedTable(
        "evidence",
        """
        -- How many messages were acknowledged before the first fault and after the last one, and how many of these some
        -- replica has deleted. One row.
        SELECT count(*) AS acknowledged, count(*) FILTER (before) AS before, count(*) FILTER (after) AS after,
          count(*) FILTER (trimmed) AS unchecked,
          count(*) FILTER (before AND trimmed) AS trimmed_before, count(*) FILTER (after AND trimmed) AS trimmed_after
        FROM (SELECT message IN (SELECT message FROM missing WHERE trimmed) AS trimmed,
            coalesce(acked_ns < first_ns, true) AS before, coalesce(acked_ns >= last_ns, false) AS after
          FROM messages CROSS JOIN (
            SELECT min(start_ns) AS first_ns, if(bool_or(end_ns IS NULL), NULL, max(end_ns)) AS last_ns FROM faults)
          WHERE acknowledged)
        """,
    ),
    DerivedTable(
        "evidence_by_side",
        """
        -- The same counts as one row for "before" and one for "after", each with the number that is ``needed``.
        SELECT 'before' AS side, before AS acked, trimmed_before AS trimmed, $min_acked_before AS needed FROM evidence
        UNION ALL SELECT 'after', after, trimmed_after, $min_acked_after FROM evidence WHERE $fault_required
        """,
    ),
)
"""The tables that the rules read, besides those of the history. Each may read earlier ones."""

RULES = (
    # ---- Messages on replicas
    Rule(
        "acknowledged-lost",
        VIOLATION,
        """
        -- An acknowledged message is missing on a replica that was read to its end. Once all replicas have caught up,
        -- each of them must have every acknowledged message, unless retention has deleted it (see ``deletions``).
        SELECT owner AS about, message FROM missing WHERE why = 'acknowledged-lost'
        """,
        text="acknowledged-lost: {about} lacks {count} of {acknowledged:acknowledged message}",
        advice="to see where they are, run `rmqkit report -v DIR` (docs/verdict.md)",
        finds_lost=True,
        compares_replicas=True,
        needs_rows_in="missing",
    ),
    Rule(
        "delayed-lost",
        VIOLATION,
        """
        -- An acknowledged delayed message is missing on a replica, or a drained consumer group never received it,
        -- although it had been due for delay_grace_s when the replica was read or the group ended.
        SELECT label AS about, message FROM missing WHERE why = 'delayed-lost'
        """,
        text="delayed-lost: {count:overdue delayed message} {about}",
        advice="check delayOffset.json on the former leader; in 4.5, a follower does not load it when it is elected",
        finds_lost=True,
        compares_replicas=True,
        needs_rows_in="missing",
    ),
    Rule(
        "misplaced",
        VIOLATION,
        """
        -- A replica has a message, but not at the position that its receipt names; or it has a different message at the
        -- position from which a consumer group received it. So the log was rewritten. Positions that the replica has
        -- deleted do not count, nor messages that were acknowledged or received after the replica had been read.
        -- If the group of a position is unknown, it may be that of another copy, which was not read.
        SELECT DISTINCT replica AS about, format('{}: {} queue {} offset {} holds {}', message_id(e.message), e.topic,
          e.queue, e.queue_offset, coalesce(readable_id(other.message), 'nothing')) AS example
        FROM displaced e JOIN messages m USING (message)
        LEFT JOIN (SELECT message, queue, queue_offset, topic, bit_or(replica_mask) AS replica_mask,
            list(broker_group) AS broker_groups FROM locations SEMI JOIN displaced USING (message) GROUP BY ALL) here
          USING (message, topic, queue, queue_offset)
        JOIN (FROM replicas WHERE complete) r
          ON in_mask(m.replica_mask, r.number) AND NOT in_mask(here.replica_mask, r.number)
        JOIN read_times USING (replica, topic) LEFT JOIN deletions USING (replica, topic, queue)
        LEFT JOIN locations other ON (other.topic, other.queue, other.queue_offset) = (e.topic, e.queue, e.queue_offset)
          AND in_mask(other.replica_mask, r.number)
        WHERE (receipt OR other.message IS NOT NULL) AND NOT is_trimmed(e.queue_offset, kept_from)
          AND e.at_ns <= read_times.at_ns
          AND coalesce(r.broker_group = e.broker_group, r.broker_group IN here.broker_groups, m.attempts <= 1
            OR NOT EXISTS (FROM deletions) AND (SELECT count(*) FROM brokers)
              = (SELECT count(*) FROM read_times t WHERE t.topic = e.topic AND t.complete AND t.at_ns >= e.at_ns))
        """,
        text="misplaced: {about} does not have {count:message} at the queue and offset reported to the client",
        advice="the log was rewritten; check whether the broker reported the offset before a majority had the message",
        compares_replicas=True,
        needs_rows_in="displaced",
    ),
    Rule(
        "phantom",
        VIOLATION,
        """
        -- A message of this run is on a replica, or was received, although it was never sent, or every send of it was
        -- refused or rolled back.
        WITH impossible AS (FROM messages WHERE NOT acknowledged AND NOT possible AND message <> 0),
        seen AS (
          SELECT 'found' AS label, * FROM impossible WHERE on_any_replica(replica_mask)
          UNION ALL
          SELECT 'received by ' || consumer_group, impossible.* FROM impossible JOIN deliveries USING (message))
        SELECT format('{} that should not exist ({} never sent, {} refused, {} rolled back)', label,
          count(*) FILTER (NOT sent) OVER same, count(*) FILTER (sent AND NOT rolled_back) OVER same,
          count(*) FILTER (rolled_back) OVER same) AS about, message
        FROM seen WINDOW same AS (PARTITION BY label)
        """,
        text="phantom: {count:message} {about}",
        advice="check which attempt was reported as refused, and what the broker at that address logged",
        needs_rows_in="messages WHERE NOT acknowledged AND NOT possible",
    ),
    Rule(
        "duplicated",
        VIOLATION,
        """
        -- A replica has a message of this run at more positions than the client may have transmitted it. During the
        -- fault duplicate-send, the interceptor may have duplicated each transmission. Some workloads only count their
        -- copies, because the broker itself moves these messages to their topic at least once.
        -- The copies in other broker groups count, too.
        WITH sent_twice AS (
          SELECT message FROM sends s JOIN (FROM faults WHERE kind LIKE 'duplicate-send%') f
            ON s.end_ns >= f.start_ns AND s.start_ns <= coalesce(f.end_ns, never())),
        counted AS (SELECT replica, p.broker_group, message, allowed, count(*) AS copies
          FROM (SELECT message, greatest(1, attempts) * if(message IN (FROM sent_twice), 2, 1) AS allowed
            FROM messages WHERE copies > greatest(1, attempts)) m JOIN locations p USING (message)
          JOIN replicas ON in_mask(p.replica_mask, number)
          WHERE topic NOT IN (SELECT topic FROM workloads WHERE workload IN ('delayed', 'timer', 'transaction'))
          GROUP BY ALL)
        SELECT replica AS about, message FROM counted
        JOIN (SELECT message, broker_group, sum(max(copies)) OVER (PARTITION BY message) - max(copies) AS elsewhere
          FROM counted GROUP BY message, broker_group) USING (message, broker_group)
        WHERE copies + elsewhere > allowed
        """,
        text="duplicated: {about} has more copies of {count:message} than the client sent",
        advice="check the client's retries; if there are many, the replica may have dispatched its log twice",
        needs_rows_in="messages WHERE copies > 1",
    ),
    Rule(
        "divergent",
        VIOLATION,
        """
        -- Replicas have different messages at one position, or one of them has a gap there (see ``replica_gaps``).
        WITH contents AS (
          SELECT l.broker_group, topic, queue, queue_offset, replica, readable_id(message) AS content, false AS is_gap
          FROM (SELECT broker_group, topic, queue, queue_offset FROM replica_gaps
            UNION SELECT broker_group, topic, queue, queue_offset FROM divergent_offsets WHERE messages > 1)
          JOIN locations l USING (broker_group, topic, queue, queue_offset)
          LEFT JOIN replicas ON in_mask(replica_mask, number)
          UNION ALL SELECT *, 'nothing', true FROM replica_gaps),
        differing AS (
          SELECT broker_group, topic, queue, queue_offset, is_gap,
            concat_ws(' on ', content, string_agg(replica, ', ' ORDER BY replica)) AS part
          FROM contents GROUP BY broker_group, topic, queue, queue_offset, content, is_gap)
        SELECT '' AS about, format('{} queue {} offset {}: {}', topic, queue, queue_offset,
          string_agg(part, ' / ' ORDER BY is_gap, part)) AS example
        FROM differing GROUP BY broker_group, topic, queue, queue_offset
        """,
        text="divergent: the replicas differ at {count:offset}",
        advice="compare the replicas' DLedger logs there, and do not let the replica that differs become the leader",
        compares_replicas=True,
        needs_rows_in="divergent_offsets",
    ),
    Rule(
        "corrupt",
        VIOLATION,
        """
        -- The body of a message does not match the checksum that the broker stored with it, or the replica returns
        -- bytes that cannot be decoded in its place.
        SELECT DISTINCT '' AS about, format('{} at {} queue {} offset {} on {}', readable_id(message), topic, queue,
          queue_offset, replica) AS example
        FROM reads WHERE NOT intact
        """,
        text="corrupt: found {count:damaged message}",
        advice="read the message from another replica, and check the disk of this one",
        needs_rows_in="reads WHERE NOT intact",
    ),
    Rule(
        "vanished",
        VIOLATION,
        """
        -- A consumer group received a message of unknown outcome, and afterwards no replica has it. Brokers only
        -- deliver messages that a majority has, so it was committed and then lost. Nothing is reported if there may be
        -- another reason: a majority of a group was not read, a replica was not read to its end, or retention may
        -- have deleted the message on every replica of a group that has its topic.
        WITH readings AS (
          SELECT topic, broker_group, min(asked_ns) AS read_ns, list(replica) AS holders
          FROM (SELECT replica, topic, max(asked_ns) AS asked_ns FROM queue_ranges GROUP BY ALL)
          JOIN replicas USING (replica) GROUP BY ALL)
        SELECT DISTINCT '' AS about, message
        FROM received_not_stored JOIN receives r USING (message) JOIN readings USING (topic)
        GROUP BY message, seq
        HAVING bool_and(r.at_ns < read_ns AND len(holders) > (SELECT count(DISTINCT replica) FROM deletions d
            WHERE d.topic = r.topic AND replica IN holders
              AND (r.queue_offset < 0 OR d.queue = r.queue AND r.queue_offset < kept_from)))
          AND (NOT several_groups() OR message NOT IN (SELECT message
            FROM sends JOIN groups_of_topics USING (topic) ANTI JOIN readings USING (topic, broker_group)))
          AND NOT EXISTS (FROM replicas WHERE complete IS NOT TRUE)
          AND (SELECT count(*) FROM brokers) - (SELECT count(*) FROM readers)
            <= coalesce((SELECT min(size) FROM (SELECT count(*) AS size FROM brokers GROUP BY broker_group)), 0) // 2
        """,
        text="vanished: a consumer group received {count:message} that no replica has any more",
        advice="check where the replicas' logs were truncated; undo by hand what the group did with these messages",
        finds_lost=True,
        needs_rows_in="received_not_stored",
    ),
    Rule(
        "transaction-unresolved",
        VIOLATION,
        """
        -- The commit of a transactional message was decided, but settle_s after its half message was stored, the
        -- message is still missing. The broker should have asked the producer.
        SELECT '' AS about, message FROM unsettled_halves WHERE overdue
        """,
        text="transaction-unresolved: {count:committed transaction} never got a visible message",
        advice="keep a producer of the group running, so that the broker can check the transaction",
        needs_rows_in="unsettled_halves",
    ),
    # ---- Deliveries to consumer groups
    Rule(
        "consumer-lost",
        VIOLATION,
        """
        -- A consumer group that was drained never received an acknowledged message.
        SELECT owner AS about, message FROM missing WHERE why = 'consumer-lost'
        """,
        text="consumer-lost: {about} never received {count:acknowledged message}",
        advice="check whether the committed offset was ahead of the received messages when the queue was reassigned",
        finds_lost=True,
        needs_rows_in="missing",
    ),
    Rule(
        "delayed-early",
        VIOLATION,
        """
        -- A consumer group received a delayed message before its delay had passed since its first send began. 10 ms
        -- and a thousandth of the delay are tolerated: brokers count in milliseconds, and clocks are adjusted.
        SELECT consumer_group AS about, message FROM unexpected_deliveries WHERE early AND delayed
        """,
        text="delayed-early: {about} received {count:delayed message} too early",
        advice="compare the brokers' clocks, and check whether they have timerRocksDBEnable=true (docs/known-bugs.md)",
        needs_rows_in="unexpected_deliveries",
    ),
    Rule(
        "out-of-order",
        VIOLATION,
        """
        -- A consumer group received a message after one with a higher offset of the same queue. Only the first
        -- delivery from each position counts.
        WITH placed AS (
          SELECT * REPLACE (group_key(broker_group) AS broker_group)
          FROM unordered_queues JOIN receives USING (consumer_group, topic, queue)
          LEFT JOIN groups_of_positions USING (message, queue, queue_offset) WHERE queue_offset >= 0),
        so_far AS (
          SELECT *, max(queue_offset) OVER (PARTITION BY consumer_group, broker_group, topic, queue
            ORDER BY at_ns, seq ROWS UNBOUNDED PRECEDING) AS highest
          FROM placed WHERE broker_group IS NOT NULL)
        SELECT consumer_group AS about, format('{} queue {}{} offset {}: {} came after offset {}', topic, queue,
          of_group(late.broker_group), queue_offset, readable_id(message), highest) AS example
        FROM (FROM so_far WHERE queue_offset < highest) late
        WHERE NOT EXISTS (FROM placed first
          WHERE (first.consumer_group, first.broker_group, first.topic, first.queue, first.queue_offset)
            = (late.consumer_group, late.broker_group, late.topic, late.queue, late.queue_offset)
            AND (first.at_ns < late.at_ns OR first.at_ns = late.at_ns AND first.seq < late.seq))
        """,
        text="out-of-order: {about} received {count:message} after a later one from the same queue",
        advice="check whether two members had the queue at the same time, or a retry overtook the message",
        only_note=lambda thresholds: not thresholds.ordered,
        needs_rows_in="unordered_queues",
    ),
    Rule(
        "out-of-order",
        VIOLATION,
        """
        -- A consumer group received a message before an earlier message with the same topic and sharding key, although
        -- the earlier message was acknowledged before the later one was sent. Messages that were sent more than once
        -- have no such order.
        SELECT about, example FROM overtaking WHERE NOT promised
        """,
        text="out-of-order: {about} received {count:message} before an earlier one with the same sharding key",
        advice="check whether two members had the queue at the same time, or a retry overtook the message",
        only_note=lambda thresholds: not thresholds.ordered,
        needs_rows_in="overtaking",
    ),
    Rule(
        "offset-moved-back",
        VIOLATION,
        """
        -- The committed offset of a consumer group is lower than in an answer that arrived before this request was
        -- sent. A deliberate reset starts a new count; answers that were in flight during a reset are not compared.
        -- A record without a broker group applies to each of them.
        WITH samples AS (
          SELECT o.* REPLACE (coalesce(g.broker_group, '') AS broker_group) FROM committed_offsets o
          LEFT JOIN (SELECT DISTINCT topic, broker_group FROM committed_offsets WHERE broker_group <> '') g
            ON g.topic = o.topic AND o.broker_group IN ('', g.broker_group)),
        sure AS (
          SELECT *, count(*) FILTER (deliberate) OVER (
            PARTITION BY consumer_group, broker_group, topic, queue ORDER BY end_ns, seq) AS resets
          FROM samples o
          WHERE deliberate OR NOT EXISTS (FROM samples d
            WHERE d.deliberate AND (d.consumer_group, d.topic, d.queue) = (o.consumer_group, o.topic, o.queue)
              AND d.broker_group = o.broker_group AND d.start_ns < o.end_ns AND d.end_ns > o.start_ns)),
        so_far AS (
          SELECT *, max(committed_offset) OVER (
            PARTITION BY consumer_group, broker_group, topic, queue, resets ORDER BY end_ns) AS highest FROM sure)
        SELECT a.consumer_group AS about, format('{} queue {}{}: {} after {}', a.topic, a.queue,
          of_group(a.broker_group), a.committed_offset, s.highest) AS example
        FROM sure a ASOF JOIN so_far s ON a.consumer_group = s.consumer_group AND a.topic = s.topic
          AND a.broker_group = s.broker_group AND a.queue = s.queue AND a.resets = s.resets AND a.start_ns >= s.end_ns
        WHERE a.committed_offset < s.highest
        """,
        text="offset-moved-back: a committed offset of {about} had moved backwards in {count:sample}",
        advice="followers copy offsets every 10 s; messages received since the last copy are delivered again",
        only_note=lambda thresholds: thresholds.offsets_may_move_back,
        needs_rows_in="committed_offsets",
    ),
    # ---- Sufficient evidence
    Rule(
        "no-fault",
        DOUBT,
        """
        -- A fault is required, and none was recorded.
        SELECT '' AS about WHERE $fault_required AND NOT EXISTS (FROM faults)
        """,
        text="no fault was recorded, so nothing was tested",
        advice="inject a fault during the traffic, or set fault_required=False",
    ),
    Rule(
        "fault-without-effect",
        DOUBT,
        """
        -- A fault is required, and all faults may have gone unnoticed.
        SELECT string_agg(fault, ', ') AS about FROM faults_without_effect
        HAVING $fault_required AND bool_and(all_faults)
        """,
        text="nothing was tested: there is no sign that a broker or client noticed {about}",
        advice='let the fault last longer, and send during it; for damage, set restart and part="log" (docs/chaos.md)',
        needs_rows_in="faults_without_effect",
    ),
    Rule(
        "fault-without-effect",
        NOTE,
        """
        -- Some of the faults may have gone unnoticed, or none is required.
        SELECT fault AS about FROM faults_without_effect WHERE NOT ($fault_required AND all_faults)
        """,
        text="not tested: there is no sign that a broker or client noticed {about}",
        needs_rows_in="faults_without_effect",
    ),
    Rule(
        "no-sends-during-fault",
        DOUBT,
        """
        -- The length of outages is limited, but nothing was sent during a fault.
        SELECT '' AS about, fault AS example FROM faults_without_sends WHERE $fault_required AND $max_outage_s > 0
        """,
        text="nothing was sent during {count:fault}, so the length of the outage is unknown",
        advice="send steadily during faults, for example with SteadyTraffic, or judge without max_outage_s",
        needs_rows_in="faults_without_sends",
    ),
    Rule(
        "no-sends-during-fault",
        NOTE,
        """
        -- Nothing was sent during any fault. Messages that had been acknowledged before still have to survive.
        SELECT '' AS about FROM faults_without_sends
        HAVING $max_outage_s <= 0 AND count(*) > 0 AND count(*) = (SELECT count(*) FROM faults)
        """,
        text="nothing was sent during the faults, so their effect on sends is unknown",
        needs_rows_in="faults_without_sends",
    ),
    Rule(
        "fault-not-ended",
        DOUBT,
        """
        -- The history has no end for a fault, so it is unknown which messages were sent after it.
        SELECT kind || ' of ' || target AS about FROM faults WHERE end_ns IS NULL
        """,
        text="{about} has no recorded end, so it is unknown which messages were sent after it",
        advice="keep sending until the fault is undone",
    ),
    Rule(
        "nothing-acknowledged",
        DOUBT,
        """
        -- Nothing was acknowledged.
        SELECT '' AS about FROM evidence WHERE acknowledged = 0
        """,
        text="no message was acknowledged, so none could be lost",
        advice="check the route, the topic, and the column `reason` of the table `sends`",
    ),
    Rule(
        "too-little-traffic",
        DOUBT,
        """
        -- Fewer messages than required were acknowledged before the first fault, or after the end of the last one.
        SELECT format('{} messages acknowledged {} the fault; {} needed', acked, side, needed) AS about
        FROM evidence_by_side WHERE acked < needed
        """,
        text="only {about}",
        advice="send faster or for longer",
    ),
    Rule(
        "too-much-trimmed",
        DOUBT,
        """
        -- Enough messages were acknowledged, but replicas have deleted so many of them that too few are left as
        -- evidence.
        SELECT format('{} messages were acknowledged {} the fault, but retention may have deleted {},',
            acked, side, trimmed)
          || format(' which leaves {} to check; {} needed', acked - trimmed, needed) AS about
        FROM evidence_by_side WHERE acked >= needed AND acked - trimmed < needed
        """,
        text="{about}",
        advice="read back sooner, raise fileReservedTime, or use a larger disk",
    ),
    Rule(
        "negative-duration",
        DOUBT,
        """
        -- A send ended before it began.
        SELECT '' AS about FROM sends WHERE end_ns < start_ns
        """,
        text="{count:send} had a negative duration; the times come from different clocks",
        advice="record every operation with the monotonic clock of one machine",
    ),
    Rule(
        "clocks-differ",
        DOUBT,
        """
        -- A message was received before it was sent.
        SELECT consumer_group AS about, message FROM unexpected_deliveries WHERE early AND NOT delayed
        """,
        text="{about} received {count:message} before the send began; the times come from different clocks",
        advice="record every operation with the monotonic clock of one machine",
        needs_rows_in="unexpected_deliveries",
    ),
    Rule(
        "reader-incomplete",
        DOUBT,
        """
        -- A replica was not read to its end, or that was not recorded.
        SELECT concat_ws(': ', if(complete IS NULL, format('it is unknown whether {} was read to its end',
          replica), format('{} was not read to its end', replica)), nullif(reason, '')) AS about
        FROM replicas WHERE complete IS NOT TRUE
        """,
        text="{about}",
        advice="repair the replica or wait until it responds, then repeat the run",
    ),
    Rule(
        "too-few-replicas",
        DOUBT,
        """
        -- Fewer replicas than required were read to their ends.
        WITH required AS (SELECT if($min_replicas > 0, $min_replicas, greatest(1, count(*))) AS needed FROM brokers)
        SELECT format('only {} replicas were read back; {} needed', complete, needed) AS about
        FROM required, (SELECT count(*) AS complete FROM readers WHERE reached_end) WHERE complete < needed
        """,
        text="{about}",
        advice="read back every replica once all have caught up",
    ),
    Rule(
        "too-few-replicas",
        DOUBT,
        """
        -- A topic was read from fewer replicas than its only broker group has; if that is unknown, than required.
        WITH sizes AS (
          SELECT topic, count(*) AS size FROM groups_of_topics JOIN brokers USING (broker_group) GROUP BY topic)
        SELECT format('{} was read back from {} replicas only; {} needed', topic, count(*) FILTER (at_ns > 0), needed)
          AS about
        FROM (SELECT *, coalesce(size, greatest(1, $min_replicas)) AS needed
          FROM read_times LEFT JOIN sizes USING (topic))
        WHERE complete AND has_acknowledged AND NOT several_groups()
        GROUP BY topic, needed HAVING count(*) FILTER (at_ns > 0) < least(count(*), needed)
        """,
        text="{about}",
        advice="read back every replica once all have caught up",
        needs_rows_in="read_times WHERE at_ns <= 0",
    ),
    Rule(
        "reader-incomplete",
        DOUBT,
        """
        -- A replica that was read to its end showed fewer messages than it had reported, so there are gaps.
        WITH shown AS (
          SELECT h.*, count(mask_here) AS shown
          FROM queue_ranges h JOIN (FROM replicas WHERE complete) r USING (replica)
          LEFT JOIN (SELECT topic, queue, queue_offset, bit_or(replica_mask) AS mask_here FROM locations GROUP BY ALL) p
            ON (p.topic, p.queue) = (h.topic, h.queue) AND in_mask(mask_here, number)
              AND queue_offset >= last_first_offset AND queue_offset < end_offset
          WHERE h.topic IN (SELECT topic FROM read_times) GROUP BY ALL)
        SELECT replica AS about,
          format('{} queue {}: {} of {}', topic, queue, shown, end_offset - last_first_offset) AS example
        FROM shown WHERE shown < end_offset - last_first_offset
        """,
        text="{about} returned fewer messages than it reported to have",
        advice="repair the replica or wait until it responds, then repeat the run",
        needs_rows_in="queue_ranges",
    ),
    Rule(
        "read-too-early",
        DOUBT,
        """
        -- A message that a replica does not have was acknowledged only after the replica had been read.
        SELECT owner AS about, message FROM missing WHERE why = 'read-too-early'
        """,
        text="{about} was read too early to check {count:message} acknowledged later",
        advice="stop sending before you read the replicas back",
        needs_rows_in="missing",
    ),
    Rule(
        "read-before-fault",
        DOUBT,
        """
        -- A topic with acknowledged messages was last read from a replica before every fault had ended.
        SELECT topic AS about, replica AS example FROM read_times
        WHERE has_acknowledged AND at_ns > 0 AND at_ns < (SELECT max(coalesce(end_ns, start_ns)) FROM faults)
        """,
        text="{about} was not read back from {count:replica} after the last fault",
        advice="read every topic back after the last fault",
        needs_rows_in="faults",
    ),
    Rule(
        "delayed-pending",
        DOUBT,
        """
        -- A delayed message is missing, but it may not have been due when the replica was read or the group ended.
        SELECT label AS about, message FROM missing WHERE why = 'delayed-pending'
        """,
        text="{count:delayed message} {about} may not have been due yet",
        advice="wait for the longest delay before you read the replicas back",
        needs_rows_in="missing",
    ),
    Rule(
        "transaction-pending",
        DOUBT,
        """
        -- A half message was neither committed nor rolled back, but that may still have happened after the read-back.
        SELECT '' AS about, message FROM unsettled_halves WHERE NOT overdue
        """,
        text="{count:transaction} had no outcome yet when the replicas were read",
        advice="wait for the broker's transaction check before you read the replicas back",
        needs_rows_in="unsettled_halves",
    ),
    Rule(
        "all-trimmed",
        DOUBT,
        """
        -- A replica that was read to its end has deleted every acknowledged message of its broker group.
        SELECT replica AS about FROM missing JOIN replicas ON owner = replica
        WHERE complete AND owner_is_replica
          AND NOT in_mask((SELECT bit_or(replica_mask) FROM messages WHERE acknowledged), number)
        QUALIFY bool_and(why = 'trimmed') OVER (PARTITION BY replica)
        """,
        text="retention deleted every acknowledged message on {about}, so nothing is left to check",
        advice="read back sooner, raise fileReservedTime, or use a larger disk",
        needs_rows_in="missing",
    ),
    Rule(
        "unexplained-deletion",
        DOUBT,
        """
        -- A replica lacks messages as if retention had deleted them, but the run found no reason for retention.
        SELECT owner AS about, message FROM missing
        WHERE why = 'trimmed' AND owner IN (SELECT unnest(brokers) FROM fault_events WHERE step = 'log-cut')
        """,
        text="{about} lacks {count:acknowledged message}: its oldest log files are gone, and rmqkit found no reason "
        "for retention",
        advice="see the broker's store.log for what deleted the files",
        needs_rows_in="missing",
    ),
    Rule(
        "possibly-trimmed",
        DOUBT,
        """
        -- A replica has deleted messages of the topic, and neither a receipt nor another replica shows where the
        -- missing message was.
        SELECT owner AS about, message FROM missing WHERE why = 'possibly-trimmed'
        """,
        text="{about} lacks {count:acknowledged message} that retention may have deleted",
        advice="use a driver that reports queue and offset, or read back before anything is deleted",
        needs_rows_in="missing",
    ),
    Rule(
        "trimmed-before-delivery",
        DOUBT,
        """
        -- A replica has deleted a message that a drained group never received, perhaps before the group reached it.
        SELECT owner AS about, message FROM missing WHERE why = 'trimmed-before-delivery'
        """,
        text="{about} never received {count:message} that retention may have deleted first",
        advice="start the consumers sooner, raise fileReservedTime, or use a larger disk",
        needs_rows_in="missing",
    ),
    Rule(
        "group-ended-early",
        DOUBT,
        """
        -- A message that a consumer group never received was acknowledged only after the group had ended.
        SELECT owner AS about, message FROM missing WHERE why = 'group-ended-early'
        """,
        text="{about} ended too early to receive {count:message} acknowledged later",
        advice="keep the consumers running until all sends have ended",
        needs_rows_in="missing",
    ),
    Rule(
        "group-not-drained",
        DOUBT,
        """
        -- A consumer group did not receive everything, or that was not recorded.
        SELECT concat_ws(': ', consumer_group || ' was not drained', nullif(reason, '')) AS about
        FROM consumer_ends WHERE NOT drained
        UNION
        SELECT 'it is unknown whether ' || consumer_group || ' was drained' FROM deliveries
        WHERE consumer_group NOT IN (SELECT consumer_group FROM consumer_ends)
        """,
        text="{about}",
        advice="consume until the group's lag is 0, and record that with History.add_consumer_end",
    ),
    Rule(
        "too-few-consumer-groups-drained",
        DOUBT,
        """
        -- Fewer consumer groups than required were drained.
        SELECT count(*) FILTER (drained) AS about FROM consumer_ends HAVING count(*) FILTER (drained) < $min_consumers
        """,
        text="drained only {about:consumer group}; {min_consumers} needed",
        advice="consume until each group's lag is 0, and record that with History.add_consumer_end",
    ),
    Rule(
        "too-few-replicas",
        DOUBT,
        """
        -- One of several broker groups acknowledged messages of a topic, which was then read from none of its replicas,
        -- or only from some of those that were read.
        SELECT format('{} was read back from {} replicas of {} only', topic, count(*) FILTER (at_ns > 0), broker_group)
          AS about
        FROM groups_of_topics LEFT JOIN (FROM replicas WHERE complete) USING (broker_group)
        LEFT JOIN read_times USING (replica, topic) WHERE several_groups() AND EXISTS (FROM replicas)
        GROUP BY topic, broker_group HAVING count(*) FILTER (at_ns > 0) < count(*)
        """,
        text="{about}",
        advice="read back every replica once all have caught up",
        needs_rows_in="brokers WHERE several_groups()",
    ),
    Rule(
        "unknown-broker-group",
        DOUBT,
        """
        -- There are several broker groups, and the history does not say to which of them a replica belongs.
        SELECT '' AS about, replica AS example FROM replicas WHERE several_groups() AND broker_group = ''
        """,
        text="the broker group of {count:replica} is unknown, so the replicas cannot be compared",
        advice="give each replica its own name, and record its address and its group",
        needs_rows_in="brokers WHERE several_groups()",
    ),
    Rule(
        "possibly-in-another-group",
        DOUBT,
        """
        -- No replica showed a message, and its client does not say which broker group acknowledged it. One of them was
        -- not read in time, or has deleted messages.
        SELECT '' AS about, message FROM responsible_groups WHERE broker_group IS NULL
        """,
        text="no replica showed {count:acknowledged message}, but not every broker group could be checked",
        advice="read the topic back from every group before anything is deleted, or use the built-in or Java driver",
        needs_rows_in="responsible_groups",
    ),
    Rule(
        "broker-group-untested",
        DOUBT,
        """
        -- The workloads of a run span several broker groups. One group acknowledged no message of one workload, or none
        -- before or none after the last fault that hit the group.
        WITH served AS (
          SELECT broker_group, topic, min(acked_ns) AS first_ns, max(acked_ns) AS last_ns
          FROM responsible_groups JOIN messages USING (message) JOIN sends USING (message) GROUP BY ALL),
        hit AS (
          SELECT broker_group, max(start_ns) AS start_ns, max(end_ns) AS end_ns
          FROM replicas LEFT JOIN faults ON list_contains(broker_groups, broker_group::VARCHAR) GROUP BY ALL)
        SELECT broker_group || ' acknowledged no ' || workload || ' message' || CASE WHEN first_ns IS NULL THEN ''
          WHEN first_ns >= start_ns THEN ' before its last fault' ELSE ' after its last fault' END AS about
        FROM hit CROSS JOIN workloads LEFT JOIN served USING (broker_group, topic)
        WHERE several_groups() AND (first_ns IS NULL OR first_ns >= start_ns OR last_ns < end_ns)
        """,
        text="{about}",
        advice="check the topic's route, and allow more time with --timeout",
        needs_rows_in="brokers WHERE several_groups()",
    ),
    # ---- Notes
    Rule(
        "recovered",
        NOTE,
        """
        -- Some sends had an unknown outcome. Their messages may have been stored, which is allowed.
        SELECT '' AS about, count(*) AS amount FROM messages
        WHERE possible AND NOT acknowledged AND on_any_replica(replica_mask)
        HAVING (SELECT count(*) FROM message_sends WHERE outcome = 'UNKNOWN') > 0
        """,
        text="recovered: the brokers stored {count} of {unknown:send} with an unknown outcome",
        needs_rows_in="sends WHERE outcome = 'UNKNOWN'",
    ),
    Rule(
        "lost-at-power-cut",
        NOTE,
        """
        -- How long before a power failure each lost message was acknowledged. This is counted from the last
        -- acknowledgement before it, because a broker without power sends none. So a few ms are the time between two
        -- flushes of DLedger, and some hundred ms are ASYNC_FLUSH.
        WITH cuts AS (
          SELECT target, at_ns + took_ns AS cut_ns, (
            SELECT max(end_ns) FROM sends LEFT JOIN brokers USING (address)
            WHERE outcome = 'ACKNOWLEDGED' AND end_ns <= at_ns + took_ns
              AND (NOT several_groups() OR coalesce(list_contains(broker_groups, broker_group::VARCHAR), true))
          ) AS last_ns
          FROM fault_events WHERE kind = 'power-cut' AND step = 'injected'),
        lost AS (
          SELECT message, acked_ns FROM messages
          WHERE message IN (SELECT message FROM missing WHERE why = 'acknowledged-lost')),
        before AS (
          SELECT message, target, (last_ns - acked_ns) / 1e6 AS ms
          FROM lost ASOF LEFT JOIN cuts ON acked_ns <= cut_ns)
        SELECT coalesce(format('up to {:.0f} ms before the power failure of {}', max(ms) OVER (PARTITION BY target),
            target), 'after the last power failure') AS about,
          message_id(message) || coalesce(format(': {:.0f} ms', ms), '') AS example
        FROM before WHERE EXISTS (FROM cuts)
        """,
        text="{count:lost message} had been acknowledged {about}",
        needs_rows_in="fault_events WHERE kind = 'power-cut'",
    ),
    Rule(
        "exited",
        NOTE,
        """
        -- A broker or NameServer exited, and no fault of the run had stopped it.
        SELECT target AS about FROM fault_events WHERE step = 'exited'
        """,
        text="{about} exited by itself",
        advice="see the end of its log",
    ),
    Rule(
        "restarted",
        NOTE,
        """
        -- A replica stayed outside the SyncStateSet, so rmqkit restarted it. In production, an operator has to do that.
        SELECT target AS about FROM fault_events WHERE step = 'restarted'
        """,
        text="restarted: {about} did not rejoin the SyncStateSet by itself, so rmqkit restarted it",
    ),
    Rule(
        "trimmed",
        NOTE,
        """
        -- A replica has deleted an acknowledged message by its retention or disk rules: both its queue and its
        -- commit log begin after the message (see ``deletions``).
        SELECT owner AS about, message FROM missing WHERE why = 'trimmed'
        """,
        text="trimmed: retention deleted {count} of {acknowledged:acknowledged message} on {about}",
        needs_rows_in="missing",
    ),
    Rule(
        "queue-start-lost",
        NOTE,
        """
        -- A queue of a replica begins later than retention explains. Other rules report the messages that it lacks.
        SELECT replica AS about, format('{} queue {} begins at offset {}', topic, queue, first_offset) AS example
        FROM queue_ranges LEFT JOIN deletions USING (replica, topic, queue) WHERE first_offset > coalesce(kept_from, 0)
        """,
        text="queue-start-lost: {about} lacks the beginning of {count:queue}, and retention does not explain it",
        needs_rows_in="queue_ranges",
    ),
    Rule(
        "redelivered",
        NOTE,
        """
        -- One member of a consumer group received a message more often than it was sent. Delivery is at least once.
        SELECT consumer_group AS about, message FROM unexpected_deliveries WHERE again AND NOT by_several
        """,
        text="redelivered: a member of {about} received {count:message} again",
        needs_rows_in="unexpected_deliveries",
    ),
    Rule(
        "redelivered-elsewhere",
        NOTE,
        """
        -- The same, but several members of the group received it, as after a rebalance.
        SELECT consumer_group AS about, message FROM unexpected_deliveries WHERE again AND by_several
        """,
        text="redelivered-elsewhere: {count:message} went to more than one member of {about} (rebalance)",
        needs_rows_in="unexpected_deliveries",
    ),
)
"""Every rule, in the order in which findings are reported."""
