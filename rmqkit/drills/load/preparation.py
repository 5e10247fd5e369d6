"""Check a cluster before a load test, and create the topic and the consumer group."""

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress

from rmqkit.client.broker import BrokerClient, Capabilities
from rmqkit.client.nameserver import NameServerClient, no_nameserver_error
from rmqkit.client.protocol.bodies import ClusterInfo
from rmqkit.client.transport.connect import parse_address
from rmqkit.client.transport.pool import ChannelPool, Requester
from rmqkit.cluster import topics
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.consumer_groups import Inspector
from rmqkit.drills.load.plan import DEFAULT_GROUP, ReceivePlan, SendPlan
from rmqkit.drivers import Target
from rmqkit.errors import NoLeaderError, NotFoundError, RmqkitError, UsageError

logger = logging.getLogger(__name__)

ROUTE_TIMEOUT_S = 30.0
_STOCK_QUEUES = 8


def prepare_load(pool: ChannelPool, nameservers: Sequence[str], *, topic: str, plan: SendPlan | None) -> int:
    """Reject a load that cannot work, and create its topic if necessary. ``plan`` is None if nothing is sent.

    Returns the number of the topic's queues.
    Raises ClusterError (no NameServer answers), NoLeaderError (no master is registered), NotFoundError (the topic does
    not exist and is not created automatically) or NotSupportedError (the brokers' version has no batches).
    """
    if not nameservers:
        raise UsageError("no NameServer was given", hint="name one or more: host:port;host:port (stock port 9876)")
    for address in nameservers:
        parse_address(address)
    info = _cluster_info(pool, nameservers)
    masters = {broker.name: BrokerClient(pool, broker.master) for broker in info.brokers.values() if broker.master}
    if not masters:
        brokers = {broker.name: dict(broker.addresses) for broker in info.brokers.values()}
        raise NoLeaderError(
            f"no master is registered at {', '.join(nameservers)}; registered: {brokers or 'nothing'}",
            hint="wait for a leader: `rmqkit status --watch`",
        )
    if plan is not None and plan.batch > 1:
        capabilities = Capabilities(pool)
        for master in masters.values():
            facts = capabilities.of(master.address)
            if facts is not None:
                facts.check_batches()
    queues = _queues(pool, nameservers, topic)
    if not queues:
        if plan is None:
            raise NotFoundError(
                f"there is no topic {topic!r}", hint="name an existing topic, or send to this topic first"
            )
        # The brokers may have a topic that the NameServers do not know yet. Creating it again would change its queues.
        owners = {name for name, master in masters.items() if topic in master.topic_configs()}
        if not owners:
            _create_as_brokers_would(pool, nameservers, masters, topic)
        clients = [NameServerClient(pool, address) for address in nameservers]
        topics.wait_routed(clients, topic, owners or set(masters), timeout_s=ROUTE_TIMEOUT_S)
        queues = _queues(pool, nameservers, topic)
    return sum(queues.values())


def _cluster_info(pool: Requester, nameservers: Sequence[str]) -> ClusterInfo:
    errors = {}
    for address in nameservers:
        try:
            return NameServerClient(pool, address).cluster_info()
        except RmqkitError as error:
            errors[address] = error
    raise no_nameserver_error(errors)


def _queues(pool: Requester, nameservers: Sequence[str], topic: str) -> dict[str, int]:
    """Return the number of queues by master; empty if no NameServer has a route."""
    for address in nameservers:
        try:
            route = NameServerClient(pool, address).topic_route(topic)
        except RmqkitError:
            continue
        return {queue.broker_name: queue.read_queues for queue in route.queues}
    return {}


def _create_as_brokers_would(
    pool: ChannelPool, nameservers: Sequence[str], masters: Mapping[str, BrokerClient], topic: str
) -> None:
    configs = {name: master.config() for name, master in masters.items()}
    for name, config in configs.items():
        if config.get("autoCreateTopicEnable", "true") != "true":
            raise NotFoundError(
                f"there is no topic {topic!r}, and {name} at {masters[name].address} does not create topics "
                "automatically (autoCreateTopicEnable=false)",
                hint=f"create it first: rmqkit create-topic {topic}, with the same --namesrv or --cluster",
            )
    with Cluster.attach(nameservers, security=pool.security, timeout_s=ROUTE_TIMEOUT_S) as cluster:
        for name, config in configs.items():
            queues = int(config.get("defaultTopicQueueNums", _STOCK_QUEUES))
            topics.create_topic(cluster, topic, queues=queues, group=name, wait=False)


@contextmanager
def consumer_group_for(pool: ChannelPool, target: Target, plan: ReceivePlan) -> Iterator[None]:
    """Create the default consumer group for the block, if the brokers do not. Any other group must exist then."""
    name = plan.consumer_group
    if name != DEFAULT_GROUP:
        topics.require_consumer_group(pool, target.nameservers, name, topic=plan.topic)
        yield
        return
    lacking = topics.masters_without_consumer_group(pool, target.nameservers, name, topic=plan.topic)
    if not lacking:
        yield
        return
    # Attach first, because the group cannot be deleted without the cluster.
    with ExitStack() as stack:
        cluster = target.cluster or stack.enter_context(Cluster.attach(target.nameservers, security=target.security))
        groups = [group for group in cluster.peer_set.groups if group in lacking]
        try:
            logger.info("creating consumer group %s for this load; waiting until the followers have it", name)
            topics.prepare_consumer_group(cluster, name, topic=plan.topic)
            yield
        finally:
            with suppress(RmqkitError):
                if not Inspector(pool, target.nameservers).consumer_group(name).members:  # of another load
                    topics.delete_created_consumer_group(cluster, name, groups)
