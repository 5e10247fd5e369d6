"""UncheckedTransaction: a broker gives up a transaction only after checks that a producer could get."""

import pytest
from agents import COUNTS_ALL_CHECKS, NOW
from broker_group import eventually

from rmqkit.client.message import OutgoingMessage
from rmqkit.client.transactions import Decision, TransactionProducer
from rmqkit.cluster.topics import create_topic

pytestmark = pytest.mark.cluster

MOST_CHECKS = 3
CONFIG = {"transactionCheckInterval": "500", "transactionTimeOut": "2000", "transactionCheckMax": str(MOST_CHECKS)}
HALVES, DISCARDED = "RMQ_SYS_TRANS_HALF_TOPIC", "TRANS_CHECK_MAX_TIME_TOPIC"


@pytest.mark.parametrize("agent", [NOW, pytest.param(COUNTS_ALL_CHECKS, marks=pytest.mark.long)])
def test_a_transaction_waits_for_its_producer_but_not_for_its_decision(agents, agent):
    with agents.start(agent, peers=1, config=CONFIG) as group:
        master = group.master()
        broker = group.broker(master)
        create_topic(group.cluster, "Payments", queues=1)

        def producer(decision):
            nameservers = group.cluster.nameservers
            return TransactionProducer(nameservers, producer_group="pay", check=lambda _: decision, topics=["Payments"])

        with producer(Decision.UNKNOWN) as crashing:
            crashing.send(OutgoingMessage("Payments", b"paid"), lambda _: Decision.UNKNOWN)
        eventually(
            "many checks have found nobody",
            lambda: broker.max_offset(HALVES, 0) > 3 * MOST_CHECKS or broker.max_offset(DISCARDED, 0),
        )
        assert broker.max_offset(DISCARDED, 0) == (agent == COUNTS_ALL_CHECKS)
        if agent == NOW:
            with producer(Decision.COMMIT):
                eventually("the message is delivered", lambda: group.read(master, "Payments") == ["paid"])
            with producer(Decision.UNKNOWN) as undecided:
                undecided.send(OutgoingMessage("Payments", b"never"), lambda _: Decision.UNKNOWN)
                eventually("the undecided one is given up", lambda: broker.max_offset(DISCARDED, 0))
