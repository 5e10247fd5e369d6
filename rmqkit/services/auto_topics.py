"""Create each topic when a client first asks for its route.

A broker's own ``autoCreateTopicEnable`` acts only on a send. A consumer that starts first then waits for up to 30 s,
and gRPC clients cannot start at all.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from rmqkit.client.broker import MIXED, BrokerClient
from rmqkit.client.message import DLQ_PREFIX, check_topic
from rmqkit.client.nameserver import NameServerClient
from rmqkit.cluster.topics import DEFAULT_QUEUES, wait_routed
from rmqkit.errors import RemoteError, RmqkitError, TransportError, WaitTimeoutError, error_summary, printable
from rmqkit.waiting import Pending, wait_until

if TYPE_CHECKING:
    from rmqkit.cluster.cluster import Cluster

logger = logging.getLogger(__name__)

_PATIENCE_S: Final = 3.0
"""How long clients wait for a route."""


class AutoTopics:
    """The topics that were created on first use. With ``any_type``, gRPC clients may send them every message type.

    Followers need up to 10 s to copy a topic, which is too long for a client. So nothing waits for them, and
    :meth:`restore` gives a new master the topics that it has missed. Any thread may call the methods.
    """

    def __init__(self, cluster: Cluster, *, any_type: bool) -> None:
        self._cluster = cluster
        self._any_type = any_type
        self._nameservers = [NameServerClient(cluster.pool, address, timeout_s=1.0) for address in cluster.nameservers]
        self._created: set[str] = set()
        self._refused: set[str] = set()

    def ensure(self, topic: str) -> None:
        """Create a topic unless a master has it. After a failure, the client finds no route, and asks again."""
        try:
            check_topic(topic)
            wait_until(
                lambda: self._try_create(topic),
                label=f"the masters have topic {topic}",
                timeout_s=_PATIENCE_S,
                tolerate=(TransportError,),
            )
        except WaitTimeoutError as error:  # a fault has broken the cluster
            logger.debug("%s", error)
        except RmqkitError as error:
            if topic not in self._refused:
                self._refused.add(topic)
                logger.warning("warning: cannot create the topic %r: %s", topic, printable(error_summary(error)))

    def restore(self, master_address: str) -> None:
        """Create the topics that a new master has not copied. Raises the errors of :class:`BrokerClient`."""
        if not self._created:
            return
        master = BrokerClient(self._cluster.pool, master_address)
        for topic in self._created - set(master.topic_configs()):
            self._create_on(master, topic)

    def _try_create(self, topic: str) -> bool | Pending:
        masters = self._masters()
        if not masters:
            return Pending("no master is registered")
        lacking = [group for group, master in masters.items() if topic not in master.topic_configs()]
        if len(lacking) < len(masters) and topic not in self._created:
            return False
        self._created.add(topic)
        try:
            for group in lacking:
                self._create_on(masters[group], topic)
        except RemoteError:
            self._created.discard(topic)
            raise
        wait_routed(self._nameservers, topic, masters, timeout_s=_PATIENCE_S)
        return True

    def _masters(self) -> dict[str, BrokerClient]:
        """Return the master of each group that has one, according to the first NameServer that knows any."""
        for nameserver in self._nameservers:
            with suppress(TransportError):
                brokers = nameserver.cluster_info().brokers.values()
                masters = {each.name: BrokerClient(self._cluster.pool, each.master) for each in brokers if each.master}
                if masters:
                    return masters
        return {}

    def _create_on(self, master: BrokerClient, topic: str) -> None:
        queues = 1 if topic.startswith(DLQ_PREFIX) else DEFAULT_QUEUES
        if self._any_type:
            with suppress(RemoteError):  # the broker does not allow this type
                master.create_topic(topic, queues=queues, message_type=MIXED)
                return
        master.create_topic(topic, queues=queues)
