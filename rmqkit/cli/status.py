"""``rmqkit status``: find running clusters, and show the status of one, once or every second."""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from rmqkit.cli.options import AsJson, ClusterOptions, Engines, read_settings
from rmqkit.cli.output import EXIT_FAILED, EXIT_OK, columns, say, show, show_json, table, terminal_width
from rmqkit.client.access import access_of
from rmqkit.client.broker import RuntimeInfo
from rmqkit.cluster.ownership import started_from
from rmqkit.cluster.peers import discover, from_spec
from rmqkit.cluster.security import security_for
from rmqkit.cluster.status import (
    ClusterStatus,
    LagTracker,
    PeerStatus,
    fetch_and_compare,
    fetch_status,
    find_group_problems,
    refill_hint,
)
from rmqkit.errors import NotFoundError, StoppedError, UsageError, printable
from rmqkit.replication import mode_of
from rmqkit.spec.spec import ClusterSpec
from rmqkit.transport.connect import NO_SECURITY, split_addresses
from rmqkit.transport.pool import ChannelPool

if TYPE_CHECKING:
    from rich.console import Console

    from rmqkit.cluster.backends.backend import RunningCluster
    from rmqkit.ops.site import Overview


def status(
    spec: Annotated[
        Path | None,
        typer.Argument(metavar="[SPEC]", help="cluster.yaml of a deployment; also shows the processes on its hosts"),
    ] = None,
    *,
    cluster: ClusterOptions,
    engine: Engines = None,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="refresh every second until Ctrl-C")] = False,
    wide: Annotated[bool, typer.Option("--wide", help="show all columns of mqadmin clusterList")] = False,
    list_clusters: Annotated[bool, typer.Option("--list", help="list the running rmqkit clusters")] = False,
    as_json: AsJson = False,
) -> int:
    """Asks Raft, the brokers and the NameServers who the leader is. The exit code is 0 if they agree and every broker
    is running and has caught up.
    """
    if as_json and watch:
        raise UsageError("--json and --watch cannot be used together", hint="run `rmqkit status --json` repeatedly")
    if spec is not None:
        if watch or list_clusters or (cluster.namesrv, cluster.cluster_name) != (None, None):
            raise UsageError(
                "with a cluster.yaml, status only takes --engine, --client-config, --wide and --json",
                hint="to watch a deployment, name its NameServers: rmqkit status --namesrv host:port --watch",
            )
        return _deployment_status(spec, engine, cluster, wide=wide, as_json=as_json)
    if engine:
        raise UsageError("--engine needs a cluster.yaml", hint="rmqkit status cluster.yaml --engine host=ssh://…")
    if list_clusters:
        if watch or as_json or (cluster.namesrv, cluster.cluster_name) != (None, None):
            raise UsageError("--list takes no other option", hint="rmqkit status --list")
        show([str(running) for running in running_clusters()] or ["no rmqkit cluster is running"])
        return EXIT_OK
    return _cluster_status(cluster, watch=watch, wide=wide, as_json=as_json)


def _cluster_status(options: ClusterOptions, *, watch: bool, wide: bool, as_json: bool) -> int:
    settings = options.settings()
    security, grpc_endpoint = access_of(settings), ""
    with ExitStack() as stack:
        if settings.namesrv is not None:
            running, nameservers = None, split_addresses(settings.namesrv)
            pool = stack.enter_context(ChannelPool(security=security))
            peer_set = discover(pool, nameservers)
        else:
            running = choose_cluster(options.cluster_name)
            spec = ClusterSpec.from_json(running.spec_json)
            pool = stack.enter_context(
                ChannelPool(security=security_for(spec) if security == NO_SECURITY else security)
            )
            peer_set, grpc_endpoint = from_spec(spec), spec.grpc_endpoint
            nameservers = [nameserver.address for nameserver in spec.nameservers]
        if watch:
            lag_tracker = LagTracker()
            return watch_status(lambda: lag_tracker.mark_behind(fetch_status(pool, peer_set, nameservers)), wide=wide)
        # Read the build info in parallel: it takes as long as fetching the status.
        pending_build = stack.enter_context(ThreadPoolExecutor()).submit(running.read_build) if running else None
        result = fetch_and_compare(lambda: fetch_status(pool, peer_set, nameservers))
        proxy_error = ""
        if grpc_endpoint:
            from rmqkit.cluster import readiness  # noqa: PLC0415 - most clusters have no proxy

            proxy_error = readiness.proxy_error(grpc_endpoint)
        build = pending_build.result() if pending_build else ""
    if as_json:
        proxy = {"proxy": {"address": grpc_endpoint, "error": proxy_error or None}} if grpc_endpoint else {}
        show_json({"build": build, **result.as_dict(), **proxy})
    else:
        show_status(result, wide=wide)
        if build:
            show([f"build: {build}"])
        if grpc_endpoint:
            state = f"does not answer gRPC clients: {proxy_error}" if proxy_error else "answers gRPC clients"
            show([f"proxy {grpc_endpoint} {state}"])
    return EXIT_OK if result.healthy and not proxy_error else EXIT_FAILED


def _deployment_status(
    spec: Path, engines: list[str] | None, options: ClusterOptions, *, wide: bool, as_json: bool
) -> int:
    from rmqkit.ops import deployment, site  # noqa: PLC0415 - other clusters need none of it

    plan = deployment.read_deployment(spec)
    with site.open_site(plan, engines=engines, security=access_of(options.settings())) as hosts:
        overview = site.fetch_overview(hosts)
    if as_json:
        show_json(overview.as_dict())
    else:
        show_overview(overview, wide=wide)
    return EXIT_OK if overview.healthy else EXIT_FAILED


# ---- running clusters ------------------------------------------------------------------------------------------------


def running_clusters() -> list[RunningCluster]:
    """Return rmqkit's running clusters, ordered by name."""
    from rmqkit.cluster.backends.choice import list_running  # noqa: PLC0415 - not needed with --namesrv

    return list_running(read_settings())


def choose_cluster(cluster_name: str | None, *, question: str = "") -> RunningCluster:
    """Return the running cluster of that name, or else the only one that the user started from this folder.

    A cluster that was not named is announced, with ``question`` on a terminal. Raises NotFoundError, which lists the
    running clusters.
    """
    clusters = {cluster.name: cluster for cluster in running_clusters()}
    if cluster_name in clusters:
        return clusters[cluster_name]
    if cluster_name is not None:
        names = ", ".join(clusters)
        hint = f"running clusters: {names}" if names else "no cluster is running: start one with `rmqkit up`"
        raise NotFoundError(f"there is no running cluster {cluster_name!r}", hint=hint)
    candidates = started_here((name, cluster.started_from, cluster.kept) for name, cluster in clusters.items())
    if len(candidates) == 1:
        announce(candidates[0], question=question)
        return clusters[candidates[0]]
    if not clusters:
        raise NotFoundError(
            "no rmqkit cluster is running",
            hint="start one with `rmqkit up`, or name another cluster with --namesrv host:port (status, kill-leader, "
            "load and locate have this option)",
        )
    count = f"{len(candidates)} running clusters were" if candidates else "none of the running clusters was"
    raise NotFoundError(
        f"{count} started by you from this folder",
        details=[str(clusters[name]) for name in candidates or clusters],
        hint="name one: --cluster NAME, or rmqkit down NAME",
    )


def started_here(clusters: Iterable[tuple[str, str, bool]]) -> list[str]:
    """Return the names of the clusters (name, started from, kept) that this user started from this folder.

    If some of them are kept, only those are returned: the others belong to running tests or drills.
    """
    this_folder = started_from()
    candidates = [(cluster, kept) for cluster, origin, kept in clusters if origin == this_folder]
    return [cluster for cluster, kept in candidates if kept] or [cluster for cluster, _ in candidates]


def announce(cluster_name: str, *, question: str = "") -> None:
    """Print the name of an automatically chosen cluster. On a terminal, also ask ``question``, if given.

    Raises StoppedError if the answer is no.
    """
    say(f"cluster {cluster_name}, which you started from this folder")
    if question:
        confirm(question)


def confirm(question: str, *, default: bool = True) -> None:
    """Ask a question if standard input is a terminal. Raises StoppedError if the answer is no."""
    if sys.stdin is None or not sys.stdin.isatty():
        return
    if not typer.confirm(question, default=default, err=True):
        raise StoppedError("nothing was done")


# ---- the table -------------------------------------------------------------------------------------------------------

COLUMNS = ("Broker", "Peer", "BID", "Addr", "Version", "Role", "Leader", "Term", "Behind")
WIDE_COLUMNS = ("Cluster", "InTPS(LOAD)", "OutTPS(LOAD)", "PCWait(ms)", "Hour", "SPACE", "Committed")
"""Further columns with ``--wide``."""
OPTIONAL_COLUMNS = ("Version", "Addr", "Behind")
"""Columns that are left out on a narrow terminal, the least important first."""
WATCH_INTERVAL_S = 1.0


def show_status(status: ClusterStatus, *, wide: bool = False) -> None:
    """Print the table and the views below it. ``wide`` adds columns, and keeps all of them on a narrow terminal."""
    rows = _table_rows(status, width=1000 if wide else terminal_width() or 1000, wide=wide)
    show([*table(rows), "", *view_lines(status)])


def show_overview(overview: Overview, *, wide: bool = False) -> None:
    """Print a row for each process on each host of a deployment, and then the status of its cluster."""
    rows = [("Host", "Process", "State", "Since", "Image", "A deploy would")]
    for process in overview.rows:
        container = process.container
        since = container.started_at[:19].replace("T", " ") if container else "-"
        image = container.image_id.removeprefix("sha256:")[:12] if container else "-"
        change = "-" if process.change is None else f"{process.change.action} it"
        rows.append((process.host, process.service, process.state, since, image, change))
    show([*table(rows), ""])
    show_status(overview.status, wide=wide)


def _table_rows(status: ClusterStatus, *, width: int, wide: bool) -> list[list[str]]:
    """Return the heading and a row for each peer, with as many columns as fit into ``width``."""
    peers = [
        {"Cluster": status.cluster_of(group.name) or "-", **_cells(view, group.end)}
        for group in status.groups
        for view in group.peers
    ]
    names = [*COLUMNS, *(WIDE_COLUMNS if wide else ())]
    for dispensable in (*(WIDE_COLUMNS if wide else ()), *OPTIONAL_COLUMNS, None):
        rows = [names, *([cells.get(name, "-") for name in names] for cells in peers)]
        if dispensable is None or max(map(len, columns(rows))) <= width:
            break
        names.remove(dispensable)
    return rows


def _rate_and_load(info: RuntimeInfo, rate: str, requests: str) -> str:
    """Format the messages per second over the last 10 s, and how many requests wait and for how long."""
    size, wait_ms = (info.number(f"{requests}ThreadPoolQueue{name}") for name in ("Size", "HeadWaitTimeMills"))
    return f"{info.number(rate):.2f}({size:.0f},{wait_ms:.0f}ms)"


def _cells(view: PeerStatus, end: int) -> dict[str, str]:
    """Return one peer's cells by column, as ``mqadmin clusterList`` computes them (ClusterListSubCommand).

    ``end`` is the end of the group's log. Columns that the peer did not report are missing.
    """
    peer, info = view.peer, view.runtime
    cells = {
        "Broker": peer.group,
        "Peer": peer.id,
        "BID": "-" if view.broker_id is None else str(view.broker_id),
        "Addr": peer.address or "?",
        "Role": view.role or "-",
        "Leader": view.reported_leader or ("no answer" if view.leadership_error else "none"),
        "Term": "-" if view.term is None else str(view.term),
    }
    if info is None:
        return cells
    oldest = info.earliest_message_ms
    delivered = "getTransferredTps" if "getTransferredTps" in info.table else "getTransferedTps"  # before 5.0
    return cells | {
        "Version": info.version,
        "Behind": str(end - (view.usable_position or 0)),
        "InTPS(LOAD)": _rate_and_load(info, "putTps", "send"),
        "OutTPS(LOAD)": _rate_and_load(info, delivered, "pull"),
        "PCWait(ms)": f"{info.number('pageCacheLockTimeMills'):.0f}",  # how long the current append has held the lock
        "Hour": "-" if oldest is None else f"{(time.time() - oldest / 1000) / 3600:.2f}",
        "SPACE": "-" if info.disk_ratio is None else f"{info.disk_ratio:.4f}",
        "Committed": str(view.position),
    }


def view_lines(status: ClusterStatus) -> list[str]:
    """Describe the view of each NameServer, and summarize each group."""
    lines = []
    for nameserver in status.nameservers:
        if nameserver.error:
            lines.append(f"NameServer {nameserver.address}: {nameserver.error}")
            continue
        for name, ids in nameserver.table.items():
            brokers = ", ".join(f"{number}={address}" for number, address in sorted(ids.items()))
            lines.append(f"NameServer {nameserver.address}: {name} {brokers}")
        if not nameserver.table:
            lines.append(f"NameServer {nameserver.address}: nothing is registered")
    lines += status.stray_controllers.values()
    if status.timing:
        lines.append(f"timing: {mode_of(status.mode).describe_timing(status.timing)}")
    addresses = [nameserver.address for nameserver in status.nameservers]
    for group in status.groups:
        if group.in_sync:
            lines.append(f"{group.name}: in the SyncStateSet: {', '.join(group.in_sync)}")
        lines.append(group.summary)
        if group.behind:
            lines.append(f"{group.name}: {refill_hint(group, group.behind, addresses)}")
    return lines


# ---- --watch ---------------------------------------------------------------------------------------------------------


def watch_status(
    fetch: Callable[[], ClusterStatus],
    *,
    pause: Callable[[float], None] = time.sleep,
    console: Console | None = None,
    wide: bool = False,
) -> int:
    """Poll every second until Ctrl-C. The last status decides the exit code; without one, Ctrl-C is re-raised.

    On a terminal the table is drawn in place, with the last changes below it. A pipe or a file gets only the changes.
    """
    status: ClusterStatus | None = None
    try:
        with _open_display(console, wide=wide) as display:
            while display(status := fetch()):
                pause(WATCH_INTERVAL_S)
    except KeyboardInterrupt:
        if status is None:
            raise
    return EXIT_OK if status is not None and status.healthy else EXIT_FAILED


class StatusChanges:
    """Tracks changes between consecutive statuses. ``last`` has the latest changes, with UTC times."""

    def __init__(self) -> None:
        self.last: deque[str] = deque(maxlen=10)
        self._previous: dict[str, object] = {}

    def update(self, status: ClusterStatus) -> list[str]:
        """Return the lines of ``status`` that have changed; all lines for the first one.

        The error of a dead peer's connection differs from second to second, and so do the bytes that a replica lacks.
        They are not compared.
        """
        current: dict[str, tuple[object, str]] = {}
        for group in status.groups:
            silent = {view.peer.id for view in group.peers if view.leadership_error or view.broker_error}
            problems = find_group_problems(group.name, group.peers, status.nameservers)
            absent = [(peer, "" if not peer or peer in silent else text) for peer, text in problems]
            current[group.name] = (group.reported_leader, group.disagreements, absent, set(group.behind)), group.summary
        for server in status.nameservers:
            if server.error:
                current[server.address] = (), f"NameServer {server.address}: {server.error}"
        new = [line for key, (state, line) in current.items() if self._previous.get(key) != state]
        new += [f"NameServer {key} answers again" for key in self._previous if key not in current]
        self._previous = {key: state for key, (state, _) in current.items()}
        stamp = time.strftime("%H:%M:%SZ", time.gmtime())
        stamped = [f"{stamp} {line}" for line in new]
        self.last += stamped
        return stamped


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
            rows = _table_rows(status, width=screen.width, wide=wide)
            lines = [*columns(rows), "", *view_lines(status), "", clock]
            lines += reversed(changes.last)  # a short terminal cuts off the oldest changes
            display.update(text.Text(printable("\n".join(lines))), refresh=True)
            return True

        yield draw
