"""Print the status of a cluster or a deployment as a table."""

from __future__ import annotations

import time
from collections.abc import Container, Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

from rmqkit.cli.output import show, table, terminal_width
from rmqkit.client.broker import RuntimeInfo
from rmqkit.client.transport.connect import host_of
from rmqkit.cluster.replication import mode_of
from rmqkit.cluster.status import ClusterStatus, PeerStatus, refill_hint
from rmqkit.errors import installed_paths, plural
from rmqkit.system.terminal import display_width, table_lines

if TYPE_CHECKING:
    from rmqkit.deployments.processes import Process

COLUMNS = ("Broker", "Peer", "BID", "Addr", "Version", "Role", "Leader", "Term", "Behind")
WIDE_COLUMNS = ("Cluster", "InTPS(LOAD)", "OutTPS(LOAD)", "PCWait(ms)", "Hour", "SPACE", "Committed")
"""Further columns with ``--wide``."""
OPTIONAL_COLUMNS = ("Version", "Addr", "Behind")
"""Columns that are left out on a narrow terminal, the least important first."""
START_HINT = (
    "if a broker does not start after a power failure, its consumerOffset.json or delayOffset.json may be unreadable: "
    'see "A broker does not start" in docs/operations.md'
)


class Layout(NamedTuple):
    """``wide`` adds columns, also on a narrow terminal. ``verbose`` adds details to a healthy status."""

    wide: bool = False
    verbose: bool = False


def show_status(status: ClusterStatus, layout: Layout) -> None:
    """Print the table and the views below it."""
    rows = table_rows(status, width=1000 if layout.wide else terminal_width() or 1000, wide=layout.wide)
    if status.groups:
        show([*table(rows), ""])
    show(view_lines(status, is_brief=status.healthy and not layout.verbose))


def show_processes(processes: Sequence[Process], *, dead_hosts: Sequence[str] = ()) -> None:
    """Print a row for each process of a deployment, and the error of each engine whose host is not dead."""
    rows = [("Host", "Process", "State", "Since", "Image", "Differs from the file")]
    for process in processes:
        if process.error:
            continue
        container = process.container
        since = container.started_at[:19].replace("T", " ") if container else "-"
        image = container.image_id.removeprefix("sha256:")[:12] if container else "-"
        differences = ", ".join(process.differences) if process.expected else "should not run here"
        rows.append((process.host, process.service, process.state, since, image, differences or "-"))
    errors = dict.fromkeys(
        str(process.error) for process in processes if process.error and process.host not in dead_hosts
    )
    show([*table(rows), *errors, ""])


def table_rows(status: ClusterStatus, *, width: int, wide: bool) -> list[list[str]]:
    """Return the heading and a row for each peer, with as many columns as fit into ``width``."""
    dead_hosts = status.dead_hosts
    peers = [
        {"Cluster": status.cluster_of(group.name) or "-", **_cells(view, group.end, dead_hosts)}
        for group in status.groups
        for view in group.peers
    ]
    names = [*COLUMNS, *(WIDE_COLUMNS if wide else ())]
    for dispensable in (*(WIDE_COLUMNS if wide else ()), *OPTIONAL_COLUMNS, None):
        rows = [names, *([cells.get(name, "-") for name in names] for cells in peers)]
        if dispensable is None or display_width(table_lines(rows, None)) <= width:
            break
        names.remove(dispensable)
    return rows


def _rate_and_load(info: RuntimeInfo, rate: str, requests: str) -> str:
    """Format the messages per second over the last 10 s, and how many requests wait and for how long."""
    size, wait_ms = (info.number(f"{requests}ThreadPoolQueue{name}") for name in ("Size", "HeadWaitTimeMills"))
    return f"{info.number(rate):.2f}({size:.0f},{wait_ms:.0f}ms)"


def _cells(view: PeerStatus, end: int, dead_hosts: Container[str]) -> dict[str, str]:
    """Return one peer's cells by column, as ``mqadmin clusterList`` computes them (ClusterListSubCommand).

    ``end`` is the end of the group's log. Columns that the peer did not report are missing.
    """
    peer = view.peer
    info = view.runtime
    cells = {
        "Broker": peer.group,
        "Peer": peer.id,
        "BID": "-" if view.broker_id is None else str(view.broker_id),
        "Addr": "-" if view.host in dead_hosts else peer.address or "?",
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


def _broker_lines(status: ClusterStatus) -> Iterator[str]:
    mode = mode_of(status.mode)
    views = [view for group in status.groups for view in group.peers]
    if status.timing:
        yield f"timing: {mode.describe_timing(status.timing)}"
    if mode.has_raft:
        fixes = {f"{v.peer.group}/{v.peer.id}": ", ".join(v.fixes) or "none" for v in views if v.config}
        for names in sorted(set(fixes.values())):
            yield f"fixes on {', '.join(peer for peer in fixes if fixes[peer] == names)}: {names}"
    if any(view.silence for view in views) and not any(view.fixes for view in views):
        yield installed_paths(START_HINT)


def view_lines(status: ClusterStatus, *, is_brief: bool = False) -> list[str]:
    """Describe what has failed and the view of each NameServer, and summarize each group."""
    lines = status.failure_lines()
    dead_hosts = status.dead_hosts
    for nameserver in status.nameservers:
        if nameserver.error:
            continue
        for name, ids in nameserver.table.items():
            brokers = ", ".join(
                f"{number}={'(no answer)' if host_of(address) in dead_hosts else address}"
                for number, address in sorted(ids.items())
            )
            lines.append(f"NameServer {nameserver.address}: {name} {brokers}")
        if not nameserver.table:
            lines.append(f"NameServer {nameserver.address}: nothing is registered")
    if is_brief:
        lines.append(f"-v shows the timing, the fixes, and {plural(len(status.not_checked), 'point')} not checked")
    else:
        lines += [*_broker_lines(status), *(f"not checked: {text}" for text in status.not_checked)]
    lines += map(str, status.warnings)
    addresses = [nameserver.address for nameserver in status.nameservers if not nameserver.error]
    for group in status.groups:
        if group.in_sync:
            lines.append(f"{group.name}: in the SyncStateSet: {', '.join(group.in_sync)}")
        lines.append(status.summary_of(group))
        if group.leader and group.behind and mode_of(status.mode).has_raft and not group.problems:
            lines.append(f"{group.name}: {installed_paths(refill_hint(group, group.behind, addresses))}")
    for problem in status.problems:
        lines += [str(problem), f"What to do: {installed_paths(problem.remedy)}"]
    return lines
