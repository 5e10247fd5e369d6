"""The rules for the clients that the interceptor recorded. ``rules.py`` describes the form of a rule.

The wire does not show what a service did with a message. So whatever a correct service may also do is only a note.
"""

from __future__ import annotations

from rmqkit.checks.rules import DOUBT, NOTE, VIOLATION, Rule

_MEMBER_PAIRS = """
-- ``pairs``: two members of a group at one broker at the same time. A shorter overlap may be a restart.
WITH changes AS (
  SELECT *, count(*) FILTER (kind = 'leave') OVER (PARTITION BY connection, client_group ORDER BY seq DESC) AS stay
  FROM client_events WHERE kind IN ('subscribe', 'leave')),
members AS (
  SELECT client_group, connection, address, any_value(client) AS client, min(at_ns) AS joined_ns,
    coalesce(max(at_ns) FILTER (kind = 'leave'), 9e18::BIGINT) AS left_ns,
    list((is_broadcast, subscription) ORDER BY seq) FILTER (subscription <> '') AS subscriptions,
    arg_max(is_broadcast, seq) FILTER (subscription <> '') AS is_broadcast,
    arg_max(if(is_broadcast, 'broadcast of ', '') || subscription, seq) FILTER (subscription <> '') AS description
  FROM changes GROUP BY client_group, connection, address, stay),
pairs AS (
  SELECT a.client_group, a, b FROM members a JOIN members b USING (client_group, address)
  WHERE a.connection < b.connection AND least(a.left_ns, b.left_ns) - greatest(a.joined_ns, b.joined_ns) > 1e8)
"""

_DROPPED = """
-- ``dropped``: a send-back was refused, nothing else happened to the message, and ``after_s`` later its group committed
-- past it. A client that retries by itself, which the wire does not show, waits for at least a second first.
WITH dropped AS (
  SELECT refusal.client_group, refusal.label, (min(commits.at_ns) - refusal.at_ns) / 1e9 AS after_s
  FROM client_events refusal JOIN client_events commits USING (client_group, broker_group, topic, queue)
  WHERE refusal.kind = 'send-back' AND refusal.code > 0
    AND commits.kind = 'commit' AND commits.seq > refusal.seq AND commits.queue_offset > refusal.queue_offset
    AND NOT EXISTS (
      FROM client_events later WHERE later.kind IN ('send-back', 'deliver') AND later.seq > refusal.seq
        AND later.client_group = refusal.client_group AND later.message_id = refusal.message_id
        AND later.checksum = refusal.checksum)
  GROUP BY refusal.seq, refusal.client_group, refusal.label, refusal.at_ns)
"""

CLIENT_RULES = (
    Rule(
        "different-subscriptions",
        VIOLATION,
        f"""{_MEMBER_PAIRS}
        -- Two members never had the same subscription. While they start, they may have different parts of it.
        SELECT DISTINCT client_group AS about,
          unnest([a.client || ': ' || a.description, b.client || ': ' || b.description]) AS example
        FROM pairs WHERE NOT list_has_any(a.subscriptions, b.subscriptions)
        """,
        text="the members of {about} have different subscriptions, so some messages reach none of them",
        advice="give each subscription its own consumer group",
    ),
    Rule(
        "duplicate-client-id",
        VIOLATION,
        f"""{_MEMBER_PAIRS}
        -- Two members that divide the queues have the same client id.
        SELECT DISTINCT client_group AS about, a.client AS example
        FROM pairs WHERE a.client = b.client AND NOT a.is_broadcast
        """,
        text="two members of {about} have the same client id, so both read the same queues and nobody reads the others",
        advice="give each process its own instance name",
    ),
    Rule(
        "commit-beyond-delivery",
        VIOLATION,
        """
        -- A group committed an offset that it had neither reached by pulling nor looked up.
        SELECT client_group AS about,
          format('queue {} of {}: committed {}, received up to {}', queue, topic, queue_offset, reached) AS example
        FROM client_events WHERE kind = 'commit' AND reached >= 0 AND queue_offset > reached
        """,
        text="{about} committed past messages that it had not received",
        advice="commit the nextBeginOffset of a pull, after its messages are handled",
    ),
    Rule(
        "lost-after-send-back",
        VIOLATION,
        f"{_DROPPED} SELECT client_group AS about, label AS example FROM dropped WHERE after_s < 1",
        text="{about} lost {count:message}: the handler failed, the send-back was refused, and the client went on",
        advice="retry inside the handler, or use a client without this bug (docs/known-bugs.md)",
    ),
    Rule(
        "send-back-refused",
        NOTE,
        f"{_DROPPED} SELECT client_group AS about, label AS example FROM dropped WHERE after_s >= 1",
        text="{about} lost {count:message} after a refused send-back, unless the client retried by itself",
    ),
    Rule(
        "dead-letter",
        NOTE,
        "SELECT client_group AS about, label AS example FROM client_events WHERE kind = 'dead-letter'",
        text="{about} gave up on {count:message}, now in the dead-letter topic %DLQ%{about}",
    ),
    Rule(
        "skipped-backlog",
        NOTE,
        """
        -- A group without a stored offset did not begin with the first message of a queue.
        SELECT client_group AS about, max(queue_offset) AS amount
        FROM client_events WHERE kind = 'start' AND queue_offset > 0 GROUP BY client_group, broker_group, topic, queue
        """,
        text="{about} had no stored offset, and skipped {count:message} sent before it started",
    ),
    Rule(
        "send-given-up",
        NOTE,
        """
        -- No send of a body was answered with SEND_OK. Ids cannot be compared, because a retry may have a new one.
        SELECT topic AS about, arg_max(label, seq) AS example FROM client_events
        WHERE kind = 'send' AND NOT is_oneway GROUP BY topic, checksum HAVING bool_and(code <> 0)
        """,
        text="{count:message} to {about} never got SEND_OK",
    ),
    Rule(
        "unknown-topic",
        NOTE,
        """
        -- Every answer of a NameServer about a topic was TOPIC_NOT_EXIST.
        SELECT topic AS about FROM client_events WHERE kind = 'route' AND fault = '' AND NOT starts_with(topic, '%')
        GROUP BY topic HAVING bool_and(code = 17)
        """,
        text="a client asked for the topic {about}, which does not exist",
    ),
    Rule(
        "connection-rejected",
        DOUBT,
        "SELECT '' AS about, any_value(detail) AS example, count(*) AS amount FROM client_events "
        "WHERE kind = 'rejected' GROUP BY detail",
        text="the interceptor closed {count:connection} that it could not read",
        advice="use a RocketMQ client without TLS; gRPC clients need the address of the proxy",
    ),
)
"""The rules for every history that has events of clients."""

EVIDENCE_RULES = (
    Rule(
        "no-client",
        DOUBT,
        "SELECT '' AS about WHERE NOT EXISTS (FROM client_events)",
        text="no client used a topic, so nothing was tested",
        advice="a test must send or receive through RocketMQ, without a mock or a direct call of the handler; if one "
        "does, let its clients take the NameServer from NAMESRV_ADDR or ROCKETMQ_NAME_SERVER",
    ),
    Rule(
        "no-messages",
        DOUBT,
        "SELECT '' AS about FROM client_events HAVING NOT bool_or(kind IN ('send', 'deliver'))",
        text="a client connected, but no message was sent or delivered",
        advice="create the topics that the service uses, and send a message",
    ),
    Rule(
        "fault-without-hit",
        DOUBT,
        "SELECT DISTINCT kind AS about, kind || ' on ' || target AS example FROM fault_events WHERE step = 'no-effect'",
        text="the fault {about} hit nothing, so it was not tested",
        advice="check its topic and group, and send or consume while it is active; a message whose first delivery "
        "fails gets no copy",
    ),
)
"""The evidence that a verdict on clients requires."""
