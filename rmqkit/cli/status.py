"""``rmqkit status``: list the running clusters, or show the status of one, once or every second."""

from __future__ import annotations

import logging
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from rmqkit.cli.attach import choose_cluster, chosen_name, running_clusters
from rmqkit.cli.consumer_groups import ConsumerGroups, Consumption, fetch_consumption
from rmqkit.cli.options import AsJson, ClusterOptions, Engines, Timeout, Verbose
from rmqkit.cli.output import EXIT_FAILED, EXIT_OK, show, show_json, show_unwrapped
from rmqkit.cli.status_table import Layout, show_processes, show_status, table_rows, view_lines
from rmqkit.client.access import access_of
from rmqkit.client.transport.connect import ClientSecurity, host_of
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster import readiness
from rmqkit.cluster.peers import PeerSet, discover, from_spec
from rmqkit.cluster.security import verify_access_control
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.cluster.status import ClusterStatus, LagTracker, fetch_status, find_group_problems
from rmqkit.deployments.attach import attach
from rmqkit.deployments.deployment import Deployment
from rmqkit.deployments.problems import examine
from rmqkit.deployments.rolling import describe_obstacles, poll_until_in_sync
from rmqkit.drills.bugs.risks import with_warnings
from rmqkit.errors import NotReadyError, UnusableBrokersError, UsageError, plural, printable
from rmqkit.system.terminal import table_lines
from rmqkit.waiting import Deadline

if TYPE_CHECKING:
    from rich.console import Console


logger = logging.getLogger(__name__)

HOSTS_NOT_CHECKED = "containers and access control. The same command without --wait checks them"


def status(
    spec: Annotated[
        Path | None,
        typer.Argument(metavar="[SPEC]", help="cluster.yaml of a deployment; also shows the processes on its hosts"),
    ] = None,
    *,
    cluster: ClusterOptions,
    engine: Engines = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="refresh every second until Ctrl-C")] = False,
    wait: Annotated[
        bool,
        typer.Option("--wait", help="wait until all replicas are in sync; with SPEC, fail unless any host may stop"),
    ] = False,
    timeout: Timeout = None,
    wide: Annotated[bool, typer.Option("--wide", help="show all columns of mqadmin clusterList")] = False,
    verbose: Verbose = False,
    list_clusters: Annotated[bool, typer.Option("--list", help="list the running rmqkit clusters")] = False,
    consumer_groups: ConsumerGroups = None,
    as_json: AsJson = False,
    prometheus: Annotated[
        bool, typer.Option("--prometheus", help="print metrics for Prometheus; exit with 0 even if unhealthy")
    ] = False,
) -> int:
    """Checks whether clients can send and receive, without writing anything. The exit code is 0 if Raft, the brokers
    and the NameServers agree on the leader, all replicas have its messages, topics and offsets, and nothing is seen
    that refuses messages. Warnings do not change it.
    """
    if prometheus and any((spec, watch, wait, wide, verbose, list_clusters, consumer_groups, as_json)):
        raise UsageError(
            "--prometheus cannot be used with a cluster.yaml, --wait, or another option that changes the output",
            hint="rmqkit status --prometheus --namesrv host:port",
        )
    if wait and (watch or list_clusters):
        raise UsageError("--wait cannot be used with --watch or --list", hint="rmqkit status --wait")
    if timeout is not None and not wait:
        raise UsageError("--timeout needs --wait", hint="rmqkit status --wait --timeout 2m")
    wait_s = cluster.settings(timeout_s=timeout).timeout_s if wait else 0.0
    if consumer_groups and (watch or list_clusters or spec):
        raise UsageError(
            "--consumer-group cannot be used with --watch, --list or a cluster.yaml",
            hint="rmqkit status --namesrv host:port --consumer-group NAME",
        )
    layout = Layout(wide=wide, verbose=verbose)
    if spec is not None:
        if watch or list_clusters or cluster.given:
            raise UsageError(
                "with a cluster.yaml, status only takes --engine, --client-config, --wait, --wide, -v and --json",
                hint="to watch a deployment, name its NameServers: rmqkit status --namesrv host:port --watch",
            )
        return _deployment_status(spec, engine, cluster, wait_s=wait_s, layout=layout, as_json=as_json)
    if engine:
        raise UsageError("--engine needs a cluster.yaml", hint="rmqkit status cluster.yaml --engine host=ssh://…")
    if list_clusters:
        if watch or as_json or cluster.given:
            raise UsageError("--list takes no other option", hint="rmqkit status --list")
        show([str(running) for running in running_clusters()] or ["no rmqkit cluster is running"])
        return EXIT_OK
    return _cluster_status(
        cluster, consumer_groups, watch=watch, wait_s=wait_s, layout=layout, as_json=as_json, prometheus=prometheus
    )


def _open_pool(security: ClientSecurity) -> ChannelPool:
    """A status asks each host on several ports, and several times. Only the first attempt waits long for a dead one."""
    return ChannelPool(security=security, silent_host_timeout_s=0.3)


def _show_headline(status: ClusterStatus, **is_healthy: bool) -> None:
    """Print the first sentence. ``is_healthy`` has the results of the checks that are not part of ``status``."""
    failed = " and the ".join(name for name, healthy in is_healthy.items() if not healthy)
    if status.healthy and failed:
        show([f"The brokers are healthy, but the check of the {failed} failed.", ""])
    else:
        show([status.headline, ""])


def _find_peers(pool: ChannelPool, nameservers: Sequence[str]) -> PeerSet:
    try:
        return discover(pool, nameservers)
    except UnusableBrokersError:  # the status names each of them as a problem
        return PeerSet(())


def _cluster_status(
    options: ClusterOptions,
    consumer_groups: list[str] | None,
    *,
    watch: bool,
    wait_s: float,
    layout: Layout,
    as_json: bool,
    prometheus: bool,
) -> int:
    if as_json and watch:
        raise UsageError("--json and --watch cannot be used together", hint="run `rmqkit status --json` repeatedly")
    settings = options.settings()
    name = chosen_name(options, settings)
    with ExitStack() as stack:
        cluster = stack.enter_context(attach(settings, options, name=name, find_peers=False))
        pool = stack.enter_context(_open_pool(cluster.pool.security))
        nameservers = cluster.nameservers
        grpc_endpoint = cluster.spec.grpc_endpoint if cluster.spec else ""
        peer_set = cluster.peer_set
        if watch and not peer_set.peers:
            peer_set = _find_peers(pool, nameservers)

        def fetch() -> ClusterStatus:
            return fetch_status(pool, peer_set if peer_set.peers else _find_peers(pool, nameservers), nameservers)

        if prometheus:
            from rmqkit.cli.metrics import collect_metrics  # noqa: PLC0415 - only this option needs prometheus_client

            show_unwrapped(collect_metrics(pool, peer_set, nameservers))
            return EXIT_OK
        if watch:
            return watch_status(_examiner(pool, fetch), wide=layout.wide)
        # Read the build info in parallel: it takes as long as fetching the status.
        pending_build = stack.enter_context(ThreadPoolExecutor()).submit(_read_build, name) if name else None
        deadline = Deadline.after(wait_s)
        result = with_warnings(poll_until_in_sync(pool, fetch, deadline), pool.certificate_ends)
        proxy_error = _proxy_error(grpc_endpoint, deadline)
        consumption = fetch_consumption(pool, nameservers, consumer_groups, result)
        build = pending_build.result() if pending_build else ""
    if as_json:
        proxy = {"proxy": {"address": grpc_endpoint, "error": proxy_error or None}} if grpc_endpoint else {}
        show_json({"build": build, **result.as_dict(), **proxy, **consumption.as_dict()})
    else:
        _show_headline(result, consumers=consumption.healthy, proxy=not proxy_error)
        show_status(result, layout)
        if build:
            show([f"build: {build}"])
        if grpc_endpoint:
            state = f"does not answer gRPC clients: {proxy_error}" if proxy_error else "answers gRPC clients"
            show([f"proxy {grpc_endpoint} {state}"])
        show(consumption.lines())
    _report_timeout(result, wait_s)
    return EXIT_OK if result.healthy and consumption.healthy and not proxy_error else EXIT_FAILED


def _read_build(name: str) -> str:
    return choose_cluster(name).read_build()


def _report_timeout(status: ClusterStatus, wait_s: float) -> None:
    if wait_s and not status.healthy:
        hint = "read the logs of these processes; a broker with a large store needs a longer --timeout"
        if status.dead_hosts:
            hint = f"check the power, the network and the containers of {', '.join(status.dead_hosts)}"
        error = NotReadyError(
            f"the cluster is not in sync after {wait_s:g} s: do not stop another host",
            details=describe_obstacles(status),
            hint=hint,
        )
        logger.error("%s", error)


def _check_hosts_may_stop(spec: ClusterSpec) -> int:
    """Report the hosts that a healthy cluster cannot do without, and return the exit code."""
    objections = []
    for group in spec.groups:
        for host, replicas in Counter(peer.host for peer in group.peers).items():
            if replicas * 2 >= len(group.peers):
                size = plural(len(group.peers), "replica")
                objections.append(f"host {host}: {group.name} has {size}: stopping {replicas} would lose the quorum")
    if not objections:
        return EXIT_OK
    error = NotReadyError(
        "the cluster is in sync, but a rolling change is not safe",
        details=objections,
        hint="clients can use the cluster; to change it, plan an outage, and check it without --wait",
    )
    logger.error("%s", error)
    return EXIT_FAILED


def _proxy_error(endpoint: str, deadline: Deadline) -> str:
    """Return why the proxy does not answer by the deadline; "" if it does, or if there is none."""
    if not endpoint:
        return ""
    error = readiness.proxy_error(endpoint)
    while error and not deadline.passed:
        time.sleep(WATCH_INTERVAL_S)
        error = readiness.proxy_error(endpoint)
    return error


def _deployment_status(
    spec: Path, engines: list[str] | None, options: ClusterOptions, *, wait_s: float, layout: Layout, as_json: bool
) -> int:
    from rmqkit.deployments import cluster_yaml, engine, processes  # noqa: PLC0415 - other clusters need none of it

    plan = cluster_yaml.read_deployment(spec)
    settings = options.settings()
    security = access_of(settings)
    # --wait ignores the containers: during a rolling change, those of the remaining hosts differ from the file.
    found = [] if wait_s else processes.fetch_processes(plan, engine.parse_engines(engines))
    nameservers = [server.address for server in plan.spec.nameservers]
    with _open_pool(security) as pool:
        fetch = partial(fetch_status, pool, from_spec(plan.spec), nameservers)
        result = with_warnings(poll_until_in_sync(pool, fetch, Deadline.after(wait_s)), pool.certificate_ends)
        consumption = fetch_consumption(pool, nameservers, None, result) if result.healthy else Consumption()
    are_running = all(process.healthy for process in found)
    healthy = result.healthy and consumption.healthy and are_running
    if wait_s:
        result = replace(result, not_checked=(*result.not_checked, HOSTS_NOT_CHECKED))
    elif healthy:
        verify_access_control(plan.spec, security, timeout_s=settings.timeout_s)
    if as_json:
        containers = [process.as_dict() for process in found]
        show_json({**result.as_dict(), **consumption.as_dict(), "healthy": healthy, "processes": containers})
    else:
        _show_headline(result, containers=are_running, consumers=consumption.healthy)
        if found:
            show_processes(found, dead_hosts=_dead_host_names(plan.deployment, result))
        show_status(result, layout)
        show(consumption.lines())
    _report_timeout(result, wait_s)
    if wait_s and healthy:
        return _check_hosts_may_stop(plan.spec)
    return EXIT_OK if healthy else EXIT_FAILED


def _dead_host_names(deployment: Deployment, status: ClusterStatus) -> list[str]:
    """Name the dead hosts of a deployment. If none answers, the cause may be on this machine, so none counts."""
    dead = [host.name for host in deployment.hosts if host.address in status.dead_hosts]
    return dead if len(dead) < len(deployment.hosts) else []


# ---- --watch ---------------------------------------------------------------------------------------------------------

WATCH_INTERVAL_S = 1.0


def _examiner(pool: ChannelPool, fetch: Callable[[], ClusterStatus]) -> Callable[[], ClusterStatus]:
    """Return a function that examines a new status, and compares it with the one before."""
    lag_tracker = LagTracker()
    latest: ClusterStatus | None = None

    def examine_next() -> ClusterStatus:
        nonlocal latest
        latest = examine(pool, lag_tracker.mark_behind(fetch()), earlier=latest, topics=False)
        return latest

    return examine_next


def watch_status(fetch: Callable[[], ClusterStatus], *, console: Console | None = None, wide: bool = False) -> int:
    """Poll every second until Ctrl-C. The last status decides the exit code; without one, Ctrl-C is re-raised.

    On a terminal the table is drawn in place, with the last changes below it. A pipe or a file gets only the changes.
    """
    status: ClusterStatus | None = None
    try:
        with _open_display(console, wide=wide) as display:
            while display(status := fetch()):
                time.sleep(WATCH_INTERVAL_S)
    except KeyboardInterrupt:
        if status is None:
            raise
    return EXIT_OK if status is not None and status.healthy else EXIT_FAILED


class StatusChanges:
    """Tracks changes between consecutive statuses. ``last`` has the latest changes, with UTC times."""

    def __init__(self) -> None:
        self.last: deque[str] = deque(maxlen=10)
        self._previous: dict[str | tuple[str, ...], object] = {}

    def update(self, status: ClusterStatus) -> list[str]:
        """Return the lines of ``status`` that have changed; all lines for the first one.

        The error of a dead peer's connection differs from second to second, and so do the bytes that a replica lacks.
        They are not compared.
        """
        current: dict[str | tuple[str, ...], tuple[object, str]] = {}
        current["headline"] = status.headline, status.headline
        for group in status.groups:
            silent = {view.peer.id for view in group.peers if view.leadership_error or view.broker_error}
            problems = find_group_problems(group.name, group.peers, status.nameservers)
            absent = [(peer, "" if not peer or peer in silent else text) for peer, text in problems]
            views = group.reported_leader, group.disagreements, absent, set(group.behind)
            current[group.name] = views, status.summary_of(group)
        dead_hosts = status.dead_hosts
        current |= {f"host {host}": ((), text) for host, text in dead_hosts.items()}
        for server in status.nameservers:
            if server.error:
                name = f"NameServer {server.address}"
                current[name] = (), dead_hosts.get(host_of(server.address), f"{name}: {server.error}")
        for problem in status.problems:
            current[problem.key] = problem.blocks, f"{problem}. What to do: {problem.remedy}"
        new = [line for key, (state, line) in current.items() if self._previous.get(key) != state]
        new += [_describe_end(key) for key in self._previous if key not in current]
        self._previous = {key: state for key, (state, _) in current.items()}
        stamp = time.strftime("%H:%M:%SZ", time.gmtime())
        stamped = [f"{stamp} {line}" for line in dict.fromkeys(new)]
        self.last += stamped
        return stamped


def _describe_end(key: str | tuple[str, ...]) -> str:
    return f"{key} answers again" if isinstance(key, str) else "{}: resolved: {} ({})".format(*key)


@contextmanager
def _open_display(screen: Console | None, *, wide: bool) -> Iterator[Callable[[ClusterStatus], bool]]:
    """Yield a function that shows a status, and returns False if the reader has closed the pipe."""
    from rich import console, live, text  # noqa: PLC0415 - costs 80 ms, and only --watch needs it

    screen = screen or console.Console(highlight=False)
    changes = StatusChanges()
    if not screen.is_terminal:
        yield lambda status: show(changes.update(status))
        return
    with live.Live(console=screen, auto_refresh=False) as display:

        def draw(status: ClusterStatus) -> bool:
            changes.update(status)
            clock = time.strftime("%H:%M:%SZ now; press Ctrl-C to stop", time.gmtime())
            rows = table_rows(status, width=screen.width, wide=wide)
            lines = [status.headline, "", *table_lines(rows, screen.width), "", *view_lines(status), "", clock]
            lines += reversed(changes.last)  # a short terminal cuts off the oldest changes
            display.update(text.Text(printable("\n".join(lines))), refresh=True)
            return True

        yield draw
