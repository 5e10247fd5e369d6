"""Promises of what rmqkit.client.broker asks about groups, of rmqkit.client.group, and about the lag."""

from __future__ import annotations

import pytest
from captured_answers import say
from scripted_pool import ScriptedPool

from rmqkit.client.broker import BrokerClient
from rmqkit.client.consumer import query_lag
from rmqkit.client.group import check_subscriptions
from rmqkit.client.message import MessageQueue
from rmqkit.errors import ClusterError, OtherSubscriptionError, RemoteError, UsageError
from rmqkit.protocol.bodies import Subscription, parse_consume_stats, parse_reset_offsets
from rmqkit.protocol.codes import RequestCode

ADDRESS, OTHER = "127.0.0.1:30911", "127.0.0.1:30921"

# As 4.9.8 answers 203, shortened.
ONLINE = (
    b'{"connectionSet":[{"clientAddr":"127.0.0.1:5","clientId":"c1","language":"JAVA","version":401}],'
    b'"consumeFromWhere":"CONSUME_FROM_LAST_OFFSET","consumeType":"CONSUME_PASSIVELY","messageModel":"CLUSTERING",'
    b'"subscriptionTable":{"T":{"classFilterMode":false,"codeSet":[65],"expressionType":"TAG","subString":"A",'
    b'"subVersion":17,"tagsSet":["A"],"topic":"T"}}}'
)
STATS = (
    b'{"consumeTps":0.0,"offsetTable":{{"brokerName":"b","queueId":1,"topic":"T"}:{"brokerOffset":9,"consumerOffset":4,'
    b'"lastTimestamp":0},{"brokerName":"b","queueId":0,"topic":"T"}:{"brokerOffset":5,"consumerOffset":5,'
    b'"lastTimestamp":7}}}'
)


@pytest.fixture
def pool() -> ScriptedPool:
    return ScriptedPool()


@pytest.fixture
def broker(pool: ScriptedPool) -> BrokerClient:
    return BrokerClient(pool, ADDRESS)


def test_a_group_without_members_is_no_error(pool: ScriptedPool, broker: BrokerClient) -> None:
    pool.on(
        ADDRESS,
        RequestCode.GET_CONSUMER_LIST_BY_GROUP,
        say(body=b'{"consumerIdList":["a","a","b"]}'),
        say(code=1, remark="no consumer for this group, g"),
        say(code=1, remark="something else"),
    )
    assert broker.consumer_ids("g") == ("a", "a", "b")
    assert broker.consumer_ids("g") == ()
    with pytest.raises(RemoteError, match="something else"):
        broker.consumer_ids("g")


def test_lag_joins_what_the_master_has_with_what_a_member_holds(pool: ScriptedPool, broker: BrokerClient) -> None:
    pool.on(ADDRESS, RequestCode.GET_CONSUME_STATS, say(body=STATS))
    own = {MessageQueue("T", "b", 1): 8}
    rows = query_lag([broker], "g", ("T",), own)
    assert [(row.queue.queue_id, row.committed, row.acknowledged, row.behind) for row in rows] == [
        (0, 5, None, 0),
        (1, 4, 8, 1),
    ]
    assert parse_consume_stats(STATS) == {("T", "b", 0): (5, 5), ("T", "b", 1): (9, 4)}


def test_a_queue_missing_in_the_answer_does_not_count_as_no_lag(pool: ScriptedPool, broker: BrokerClient) -> None:
    pool.on(ADDRESS, RequestCode.GET_CONSUME_STATS, say(body=b'{"offsetTable":{}}'))
    with pytest.raises(ClusterError, match="how far g is in T"):
        query_lag([broker], "g", ("T",), {})
    pool.on(ADDRESS, RequestCode.GET_CONSUME_STATS, say(body=STATS))
    with pytest.raises(ClusterError, match="T b/2"):
        query_lag([broker], "g", ("T",), {MessageQueue("T", "b", 2): 0})


@pytest.mark.parametrize(
    "body",
    [
        b'{"offsetTable":{{"brokerName":"b","queueId":1,"topic":"T"}:7}}',
        b'{"offsetTable":[{"brokerName":"b","offset":7,"queueId":1,"topic":"T"}]}',
    ],
    ids=["table", "list"],
)
def test_offsets_to_reset_are_read_in_both_forms(body: bytes) -> None:
    assert parse_reset_offsets(body) == {("T", "b", 1): 7}


def test_invalid_sql_is_a_usage_error_with_the_message_of_the_broker(pool: ScriptedPool, broker: BrokerClient) -> None:
    said = "The broker does not support consumer to filter message by SQL92"
    pool.on(ADDRESS, RequestCode.CHECK_CLIENT_CONFIG, say(code=1, remark=said), say(code=23, remark="bad"))
    for message in (said, "bad"):
        with pytest.raises(UsageError, match=message):
            check_subscriptions([broker], "me", "g", [Subscription("T", "a > 1", kind="SQL92")])


def test_another_subscription_of_the_group_is_refused(pool: ScriptedPool, broker: BrokerClient) -> None:
    pool.on(ADDRESS, RequestCode.GET_CONSUMER_CONNECTION_LIST, say(body=ONLINE))
    check_subscriptions([broker], "me", "g", [Subscription("T", "A"), Subscription("%RETRY%g")])
    check_subscriptions([broker], "c1", "g", [Subscription("T", "B")])  # only this member is online
    check_subscriptions([BrokerClient(pool, OTHER)], "me", "g", [Subscription("T", "B")])  # no answer
    with pytest.raises(OtherSubscriptionError, match="they have A, this consumer B"):
        check_subscriptions([broker], "me", "g", [Subscription("T", "B")])


def test_a_missing_retry_topic_counts_as_no_lag(pool: ScriptedPool, broker: BrokerClient) -> None:
    pool.on(ADDRESS, RequestCode.GET_CONSUME_STATS, say(code=17, remark="no topic"))
    assert query_lag([broker], "g", ("%RETRY%g",), {}) == ()
    with pytest.raises(RemoteError):
        query_lag([broker], "g", ("T",), {})
