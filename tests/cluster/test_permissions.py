"""UncheckedRequest and UnknownBroker: what an account without rights gets, and a process without one.

No address is whitelisted. The tests with the marker ``stock`` are the controls.
"""

import json
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from broker_requests import OfficialPool, send_once

from rmqkit import AclSpec, start_cluster
from rmqkit.client.broker import BrokerClient
from rmqkit.client.group import heartbeat_command
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged
from rmqkit.client.protocol.bodies import Subscription
from rmqkit.client.protocol.codes import DLedgerCode, RequestCode, ResponseCode
from rmqkit.client.protocol.frames import Command, Credentials, Secret
from rmqkit.client.protocol.messages import encode_batch, encode_properties, encode_record, java_hash
from rmqkit.client.pull import pull_command, read_topic_from
from rmqkit.client.request import is_access_refusal
from rmqkit.client.transactions import Decision, TransactionProducer
from rmqkit.client.transport.channel import read_any
from rmqkit.client.transport.connect import ClientSecurity
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.topics import create_topic, wait_leaders
from rmqkit.waiting import Pending, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.scenario, pytest.mark.one_version]

ACCOUNTS = """\
accounts:
- {accessKey: operator, secretKey: secret-of-operator, admin: true}
- {accessKey: stranger, secretKey: secret-of-stranger}
- accessKey: neighbour
  secretKey: secret-of-neighbour
  defaultTopicPerm: PUB|SUB
  topicPerms: [Aa=DENY]
  groupPerms: [shop=SUB]
- accessKey: payroll
  secretKey: secret-of-payroll
  topicPerms: [Aa=PUB|SUB]
  groupPerms: [payroll=SUB]
"""
PRIVATE, PUBLIC = "Aa", "BB"
"""Java gives both names the same hash."""
SALARY = b"a salary"
HALVES = "RMQ_SYS_TRANS_HALF_TOPIC"
OPEN = {14, 21, 26, 28, 29, 30, 31, 32, 35, 43, 45, 46, 201, 202, 203, 204, 208, 300, 303, 305, 315, 317, 321, 328}
"""The requests for names, settings, offsets and statistics, and that of a producer that leaves."""
HEADER = 48
"""The bytes of an entry of DLedger before its message."""
REPEAT = (ResponseCode.SYSTEM_BUSY, ResponseCode.SERVICE_NOT_AVAILABLE)
LOCKS = (RequestCode.LOCK_BATCH_MQ, RequestCode.UNLOCK_BATCH_MQ)
GET_ENTRIES, OPEN_UPLINK = 50002, 51900


def account(name):
    return ClientSecurity(credentials=Credentials(name, Secret(f"secret-of-{name}")))


@pytest.fixture(scope="module")
def cluster(rmq_settings, rmq_backend, tmp_path_factory):
    file = tmp_path_factory.mktemp("acl") / "plain_acl.yml"
    file.write_text(ACCOUNTS)
    acl = AclSpec(file=str(file), unlisted_peers=not rmq_settings.fixes)
    config = {"transactionCheckInterval": "500", "transactionTimeOut": "500", "transactionCheckMax": "4"}
    options = {"settings": rmq_settings, "backend": rmq_backend, "version": "4.9.8"}
    with start_cluster(**options, acl=acl, config=config) as started:
        for topic in (PRIVATE, PUBLIC):
            create_topic(started, topic, queues=1, wait=False)
        yield started


def leader_of(cluster):
    return wait_leaders(cluster, cluster.peer_set.groups)[0]


def store(cluster, sender, message, *, peer=None):
    def probe():
        with OfficialPool(security=account(sender)) as pool:
            outcome = send_once(pool, (peer or leader_of(cluster)).address, message, queue_id=0)
        return outcome if isinstance(outcome, Acknowledged) else Pending(str(outcome))

    return wait_until(probe, label=f"a send of {sender}", timeout_s=60)


def find(cluster, sent):
    messages = read_topic_from(cluster.pool, sent.address, PUBLIC)
    return next((message for message in messages if message.physical_offset == sent.log_position), None)


def ask(cluster, name, request):
    def probe():
        with ChannelPool(security=account(name)) as pool:
            answer = pool.request(leader_of(cluster).address, request, timeout_s=30)
        return Pending(answer.remark) if answer.code in REPEAT else answer

    return wait_until(probe, label=f"an answer for {name}", timeout_s=60)


def send_request(code, topic, body=b"x", **properties):
    ext = {"a": "shop", "b": topic, "c": "TBW102", "d": 1, "e": 0, "f": 0, "g": int(time.time() * 1000), "h": 0}
    ext |= {"i": encode_properties(properties), "m": code == RequestCode.SEND_BATCH_MESSAGE}
    return Command.request(code, ext=ext, body=body)


def lock_request(code, group, topic):
    queue = {"topic": topic, "brokerName": "RaftNode00", "queueId": 0}
    return Command.request(code, body=json.dumps({"consumerGroup": group, "clientId": "c", "mqSet": [queue]}).encode())


def end_request(cluster, sender, topic, decision, **properties):
    """Send a message of the producer group ``pay``, and return the request that would end its transaction."""
    stored = ask(cluster, sender, send_request(RequestCode.SEND_MESSAGE_V2, topic, PGROUP="pay", **properties)).ext
    ext = {"producerGroup": "pay", "commitOrRollback": decision.value, "msgId": "x"}
    ext |= {"tranStateTableOffset": stored["queueOffset"], "commitLogOffset": int(stored["msgId"][-16:], 16)}
    return Command.request(RequestCode.END_TRANSACTION, ext=ext)


def send_back(group, position):
    return Command.request(
        RequestCode.CONSUMER_SEND_MSG_BACK, ext={"group": group, "offset": position, "delayLevel": -1}
    )


def requests_of_payroll(cluster):
    """Requests that only the account ``payroll`` may make."""
    salary = store(cluster, "payroll", OutgoingMessage(PRIVATE, SALARY))
    delayed = store(cluster, "payroll", OutgoingMessage(PRIVATE, SALARY, delay_level=18))
    member = {"consumerGroup": "payroll", "clientId": "c"}
    return {
        "batch": send_request(RequestCode.SEND_BATCH_MESSAGE, PRIVATE, encode_batch([(b"x", "")])),
        "reply": send_request(RequestCode.SEND_REPLY_MESSAGE_V2, PRIVATE),
        "lookup": Command.request(RequestCode.VIEW_MESSAGE_BY_ID, ext={"offset": salary.log_position}),
        "delayed lookup": Command.request(RequestCode.VIEW_MESSAGE_BY_ID, ext={"offset": delayed.log_position}),
        "lock": lock_request(RequestCode.LOCK_BATCH_MQ, "payroll", PRIVATE),
        "unlock": lock_request(RequestCode.UNLOCK_BATCH_MQ, "payroll", PRIVATE),
        "end of a transaction": end_request(cluster, "payroll", PRIVATE, Decision.ROLLBACK, TRAN_MSG="true"),
        "state of a consumer": Command.request(RequestCode.GET_CONSUMER_RUNNING_INFO, ext=member),
    }


def detours(cluster):
    """Requests with which the account ``neighbour`` would reach the private topic or group through its own."""
    salary = store(cluster, "payroll", OutgoingMessage(PRIVATE, SALARY))
    disguised = end_request(cluster, "neighbour", PUBLIC, Decision.ROLLBACK, REAL_TOPIC=PUBLIC, REAL_QID="0")
    return {
        "retry of a foreign message": send_back("shop", salary.log_position),
        "send to a foreign retry topic": send_request(RequestCode.SEND_MESSAGE_V2, "%RETRY%payroll"),
        "foreign dead letters": pull_command("shop", Subscription("%DLQ%payroll"), 0, 0),
        "delayed messages": pull_command("shop", Subscription("SCHEDULE_TOPIC_XXXX"), 17, 0),
        "half messages": pull_command("shop", Subscription(HALVES), 0, 0),
        "ordinary message as a half message": disguised,
        "lock of a foreign topic": lock_request(RequestCode.LOCK_BATCH_MQ, "shop", PRIVATE),
    }


def admitted(cluster, name, requests):
    return {label for label, request in requests.items() if not is_access_refusal(ask(cluster, name, request))}


def found_by_foreign_key(cluster):
    assert java_hash(f"{PRIVATE}#key") == java_hash(f"{PUBLIC}#key")
    store(cluster, "payroll", OutgoingMessage(PRIVATE, SALARY, keys=("key",)))
    store(cluster, "neighbour", OutgoingMessage(PUBLIC, b"an order", keys=("key",)))
    ext = {"topic": PUBLIC, "key": "key", "maxNum": 32, "beginTimestamp": 0, "endTimestamp": 2**62}

    def probe():
        body = ask(cluster, "neighbour", Command.request(RequestCode.QUERY_MESSAGE, ext=ext)).body
        return body if b"an order" in body else Pending("the index lacks it")

    return wait_until(probe, label="the neighbour finds its own message", timeout_s=30)


def producer_of_wages(cluster, name, decision):
    options = {"producer_group": "wages", "topics": [PRIVATE], "security": account(name)}
    return TransactionProducer(cluster.nameservers, check=lambda _: decision, **options)


@contextmanager
def intruder_beside_open_transaction(cluster):
    """The owner sends no heartbeat, so no check finds it."""
    half = send_request(RequestCode.SEND_MESSAGE_V2, PRIVATE, b"open", TRAN_MSG="true", PGROUP="wages", UNIQ_KEY="1")
    with producer_of_wages(cluster, "neighbour", Decision.UNKNOWN) as intruder:
        members = Command.request(RequestCode.GET_PRODUCER_CONNECTION_LIST, ext={"producerGroup": "wages"})
        wait_until(
            lambda: b"clientId" in ask(cluster, "operator", members).body or Pending("not yet"),
            label="the intruder has joined",
            timeout_s=60,
        )
        assert ask(cluster, "payroll", half).code == ResponseCode.SUCCESS
        yield intruder


def fields_that_a_consumer_sees(cluster):
    """An administrator asks a consumer for its state, as ``rmqkit status --consumer-group`` does."""
    seen = []

    def answer(_address, request):
        if request.code == RequestCode.GET_CONSUMER_RUNNING_INFO:
            seen.extend(request.ext)
            return Command.answer(request)
        return None

    with ChannelPool(on_request=answer, security=account("neighbour")) as pool:
        heartbeat = heartbeat_command("member", consumer_group="shop", subscriptions=[Subscription(PUBLIC)])
        (joined,) = pool.begin(leader_of(cluster).address, [heartbeat], timeout_s=30)
        assert joined.answer().code == ResponseCode.SUCCESS
        ext = {"consumerGroup": "shop", "clientId": "member"}
        question = Command.request(RequestCode.GET_CONSUMER_RUNNING_INFO, ext=ext)
        with ThreadPoolExecutor() as threads:
            asked = threads.submit(ask, cluster, "operator", question)
            while not asked.done():
                read_any([joined.channel], timeout_s=0.05)
    return set(seen)


def ask_raft(cluster, name, code, **ext):
    leader = leader_of(cluster)
    body = json.dumps({"group": leader.group, "remoteId": leader.id, "beginIndex": 0}).encode()
    with ChannelPool(security=account(name) if name else ClientSecurity()) as pool:
        return pool.request(leader.leadership_address, Command.request(code, ext=ext, body=body), timeout_s=30)


@pytest.mark.fixes
def test_every_request_has_a_rule_and_none_returns_a_secret(cluster):
    """These requests lack their fields, so they change nothing."""
    known, passed = set(), set()
    address = leader_of(cluster).address
    with ChannelPool(security=account("operator")) as admin, ChannelPool(security=account("stranger")) as stranger:
        for code in range(1, 400):
            request = Command.request(code, body=b"{}" if code in LOCKS else b"")
            answers = [pool.request(address, request, timeout_s=30) for pool in (admin, stranger)]
            assert "secret-of" not in repr([(answer.remark, answer.ext, answer.body) for answer in answers])
            if answers[0].code != ResponseCode.REQUEST_CODE_NOT_SUPPORTED:
                known.add(code)
                assert "No rule" not in answers[1].remark
                if not is_access_refusal(answers[1]):
                    passed.add(code)
    assert len(known) > 50
    assert passed == OPEN


@pytest.mark.fixes
def test_only_the_owner_reaches_a_private_topic(cluster):
    requests = requests_of_payroll(cluster)
    assert admitted(cluster, "neighbour", requests) == set()
    assert admitted(cluster, "payroll", requests) == requests.keys()
    assert admitted(cluster, "neighbour", detours(cluster)) == set()
    assert SALARY not in found_by_foreign_key(cluster)
    assert fields_that_a_consumer_sees(cluster) == {"consumerGroup", "clientId"}
    salary = store(cluster, "payroll", OutgoingMessage(PRIVATE, SALARY))
    assert ask(cluster, "payroll", send_back("payroll", salary.log_position)).code == ResponseCode.SUCCESS


@pytest.mark.fixes
def test_a_body_that_imitates_an_entry_is_not_a_message(cluster):
    """Otherwise its size could reach into the next messages."""
    before_body = 88
    filler = OutgoingMessage(PUBLIC, bytes(1000))
    first = store(cluster, "neighbour", filler)
    stored = wait_until(lambda: find(cluster, first) or Pending("not yet"), label="it is in its queue", timeout_s=30)

    def forge():
        """A record of the broker can come between two messages."""
        position = store(cluster, "neighbour", filler).log_position + stored.stored_bytes + HEADER + before_body
        record = encode_record(b"x", "", topic=PUBLIC, queue_id=0, physical_offset=position + HEADER, host=bytes(8))
        entry = struct.pack(">iiqqqiiii", 1, HEADER + len(record), 1, 1, position, 0, 0, 0, len(record)) + record
        forged = store(cluster, "neighbour", OutgoingMessage(PUBLIC, entry))
        return position + HEADER if forged.log_position + before_body == position else Pending("it is elsewhere")

    view = Command.request(
        RequestCode.VIEW_MESSAGE_BY_ID, ext={"offset": wait_until(forge, label="forged", timeout_s=30)}
    )
    assert ask(cluster, "operator", view).code == ResponseCode.SUCCESS
    assert "no message begins" in ask(cluster, "neighbour", view).remark


@pytest.mark.fixes
def test_a_transaction_is_checked_only_with_a_producer_that_may_send_it(cluster):
    def is_delivered():
        bodies = [message.body for message in read_topic_from(cluster.pool, leader.address, PRIVATE)]
        return b"open" in bodies or Pending("not yet")

    leader = cluster.broker(leader_of(cluster))
    with intruder_beside_open_transaction(cluster) as intruder:
        goal = leader.max_offset(HALVES, 0) + 6
        wait_until(lambda: leader.max_offset(HALVES, 0) > goal or Pending("few"), label="many checks", timeout_s=60)
        with producer_of_wages(cluster, "payroll", Decision.COMMIT):
            wait_until(is_delivered, label="the owner has committed", timeout_s=60)
        assert not intruder.checks


@pytest.mark.fixes
def test_the_raft_port_tells_a_stranger_only_who_leads(cluster):
    for name in (None, "stranger"):
        assert b"leaderId" in ask_raft(cluster, name, DLedgerCode.METADATA).body
        for code in (GET_ENTRIES, OPEN_UPLINK, DLedgerCode.HEART_BEAT, DLedgerCode.LEADERSHIP_TRANSFER):
            assert is_access_refusal(ask_raft(cluster, name, code, rmqkitMember="a guess")), code
    assert b"entries" in ask_raft(cluster, "operator", GET_ENTRIES).body


@pytest.mark.fixes
def test_brokers_know_each_other(cluster):
    """They elect, replicate, hand over and pass requests on. ``store`` asks as an official client does."""
    former, successor = leader_of(cluster), cluster.followers()[0]
    cluster.peer_set.replication.transfer_leadership(cluster.pool, successor, cluster.peers, timeout_s=60)
    cluster.wait_ready()
    store(cluster, "payroll", OutgoingMessage(PRIVATE, b"passed on"), peer=former)
    create_topic(cluster, "Unused", queues=1)
    BrokerClient(cluster.pool, cluster.followers()[0].address).delete_topic("Unused")
    assert "Unused" not in cluster.broker(leader_of(cluster)).topic_configs()


@pytest.mark.stock
def test_without_the_fixes_a_neighbour_reaches_a_private_topic(cluster):
    requests = requests_of_payroll(cluster)
    assert admitted(cluster, "neighbour", requests) == requests.keys()
    assert SALARY in found_by_foreign_key(cluster)
    assert "Signature" in fields_that_a_consumer_sees(cluster)
    assert b"entries" in ask_raft(cluster, None, GET_ENTRIES).body
    with intruder_beside_open_transaction(cluster) as intruder:
        wait_until(lambda: intruder.checks or Pending("none"), label="the intruder is asked", timeout_s=60)
    requests = detours(cluster)
    assert admitted(cluster, "neighbour", requests) == requests.keys()
