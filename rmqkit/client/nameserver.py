"""NameServers: topic routes and cluster information."""

import math
import time
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from rmqkit.client.protocol.bodies import (
    ClusterInfo,
    TopicRoute,
    parse_cluster_info,
    parse_properties,
    parse_route,
    parse_topic_list,
)
from rmqkit.client.protocol.codes import RequestCode, ResponseCode
from rmqkit.client.request import ServerClient
from rmqkit.client.transport.connect import parse_nameservers
from rmqkit.client.transport.pool import Requester
from rmqkit.errors import (
    ClusterError,
    NotFoundError,
    RemoteError,
    RmqkitError,
    TransportError,
    WireError,
    error_summary,
)


class NameServerClient(ServerClient):
    """One NameServer. Its routes may differ from those of other NameServers.

    Methods raise :class:`~rmqkit.errors.TransportError` if it does not answer.
    """

    def cluster_info(self) -> ClusterInfo:
        """Return all registered clusters and broker groups. Empty if nothing has registered."""
        return parse_cluster_info(self._request(RequestCode.GET_BROKER_CLUSTER_INFO).body)

    def topic_route(self, topic: str) -> TopicRoute:
        """Return the route of ``topic``. Raises :class:`NotFoundError` if this NameServer has none."""
        answer = self._request(
            RequestCode.GET_ROUTEINTO_BY_TOPIC,
            accept=(ResponseCode.TOPIC_NOT_EXIST,),
            topic=topic,
            acceptStandardJsonOnly=True,
        )
        if answer.code == ResponseCode.TOPIC_NOT_EXIST:
            raise NotFoundError(
                f"NameServer {self.address} has no route for topic {topic!r}",
                hint="create it with rmq_admin.create_topic or `rmqkit create-topic`; if it exists, no master that has "
                "it is registered at the moment",
            )
        return parse_route(answer.body)

    def config(self) -> Mapping[str, str]:
        """Return the NameServer's live configuration."""
        return parse_properties(self._request(RequestCode.GET_NAMESRV_CONFIG).body.decode(errors="replace"))

    def topics(self) -> tuple[str, ...]:
        """Return the names of all topics, including system topics."""
        return parse_topic_list(self._request(RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER).body)

    def delete_topic(self, topic: str) -> None:
        """Delete the route of ``topic``. A master that has the topic restores the route at its next registration."""
        self._request(RequestCode.DELETE_TOPIC_IN_NAMESRV, topic=topic)


FALLBACK_TIMEOUT_S: Final = 0.3
"""Timeout for the remaining NameServers after one has returned a route in which a group has no master."""


_PARTIAL_ROUTE_S = 1.0
"""How long a route is kept that lacks the master of a group."""


class Routes:
    """The last known route of each topic, from several NameServers. Thread-safe."""

    def __init__(self, pool: Requester, nameservers: str | Sequence[str], *, timeout_s: float = 3.0) -> None:
        self._pool = pool
        self._nameservers = parse_nameservers(nameservers)
        self._timeout_s = timeout_s
        self._routes: dict[str, TopicRoute] = {}
        self._failed_address: dict[str, str] = {}
        self._most_groups: dict[str, int] = {}
        self._expires_s: dict[str, float] = {}

    def get(self, topic: str) -> TopicRoute:
        """Return the last known route, or a new one. Raises the errors of :meth:`refresh`.

        A route that lacks a group expires. Sends to the other groups succeed, so no failure would ever replace it.
        """
        route = self._routes.get(topic)
        if route is None:
            return self.refresh(topic)
        now_s = time.monotonic()
        if now_s < self._expires_s.get(topic, math.inf):
            return route
        try:
            route = self.refresh(topic)
        except RmqkitError:
            self._routes[topic] = route
        # A frozen NameServer must not take more than a tenth of the sender's time.
        self._expires_s[topic] = max(self._expires_s[topic], now_s + _PARTIAL_ROUTE_S + 10 * (time.monotonic() - now_s))
        return route

    def forget(self, topic: str, *, failed: str = "") -> None:
        """Drop a route after a failure. The next :meth:`refresh` does not count ``failed`` as a master."""
        self._failed_address[topic] = failed  # first, because another thread refreshes as soon as the route is gone
        self._routes.pop(topic, None)

    def refresh(self, topic: str, *, doubted: Collection[str] = ()) -> TopicRoute:
        """Ask the NameServers for the route and return the first one with the most masters.

        Another NameServer is asked if one fails, has no route, or lists no master for a group: a NameServer that is cut
        off from some brokers lists only the others. Once there is a route, the timeout is ``FALLBACK_TIMEOUT_S``, so
        that a group without a leader and a dead NameServer do not delay sends to the other groups. A NameServer
        that does not answer is asked last from then on.

        The masters in ``doubted`` and the one that has just failed do not count. A NameServer that is cut off continues
        to list the old leader for two minutes, while the others list the new one.

        If there is no route, raises :class:`NotFoundError` if a NameServer does not know the topic, else the last
        error.
        """
        doubted = {*doubted, self._failed_address.pop(topic, "")}
        failures: list[RmqkitError] = []
        best_route: TopicRoute | None = None
        for address in self._nameservers:
            timeout_s = self._timeout_s if best_route is None else min(self._timeout_s, FALLBACK_TIMEOUT_S)
            try:
                route = NameServerClient(self._pool, address, timeout_s=timeout_s).topic_route(topic)
            except (NotFoundError, TransportError, RemoteError, WireError) as error:
                failures.append(error)
                if isinstance(error, TransportError):
                    self._nameservers = (*(other for other in self._nameservers if other != address), address)
                continue
            if best_route is None or _count_masters(route, doubted) > _count_masters(best_route, doubted):
                best_route = route
            if _count_masters(best_route, doubted) == len(best_route.brokers):
                break
        if best_route is None:
            self.forget(topic)
            unknown = [error for error in failures if isinstance(error, NotFoundError)]
            raise (unknown or failures)[-1]
        groups = max(len(best_route.brokers), self._most_groups.get(topic, 0))
        self._most_groups[topic] = groups
        is_partial = 0 < _count_masters(best_route, ()) < groups
        self._expires_s[topic] = time.monotonic() + _PARTIAL_ROUTE_S if is_partial else math.inf
        self._routes[topic] = best_route
        return best_route


def _count_masters(route: TopicRoute, doubted: Collection[str]) -> int:
    """Count the broker groups with a master that is not in ``doubted``."""
    return sum(broker.master is not None and broker.master not in doubted for broker in route.brokers)


def fetch_cluster_infos(
    pool: Requester, nameservers: Sequence[str], *, timeout_s: float = 3.0
) -> tuple[list[ClusterInfo], dict[str, RmqkitError]]:
    """Ask all NameServers at once. Returns their answers in order, and their errors by address.

    Raises :class:`ClusterError` if none answers.
    """
    clients = [NameServerClient(pool, address, timeout_s=timeout_s) for address in nameservers]
    with ThreadPoolExecutor(max(1, len(clients)), thread_name_prefix="rmqkit-ask") as threads:
        answers = {client.address: threads.submit(client.cluster_info) for client in clients}
    infos = []
    errors = {}
    for address, answer in answers.items():
        try:
            infos.append(answer.result())
        except RmqkitError as error:
            errors[address] = error
    if errors and not infos:
        raise no_nameserver_error(errors) from errors[nameservers[-1]]
    return infos, errors


def no_nameserver_error(errors: Mapping[str, RmqkitError]) -> ClusterError:
    """Return the error for a cluster in which no NameServer answers. ``errors`` has the error of each address."""
    summaries = {address: error_summary(error) for address, error in errors.items()}
    tls_hints = (error.hint for error in errors.values() if isinstance(error, TransportError) and error.tls_related)
    return ClusterError(
        "no NameServer answers",
        details=[text if address in text else f"{address}: {text}" for address, text in summaries.items()],
        hint=next(tls_hints, "is the cluster up? Check the port, and list all NameServers, as in 'a:9876;b:9876'"),
    )
